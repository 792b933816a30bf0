//! Forwards messages from a source channel to a destination channel. Does no IO.
//!
//! The caller passes received bytes to [`Transfer::read_source`] and [`Transfer::read_destination`], calls
//! [`Transfer::publish`] and [`Transfer::write_acks`], and sends the bytes in [`Transfer::to_source`] and [`Transfer::to_destination`].
//!
//! ```text
//! source ─▶ incoming ─▶ waiting ─▶ outgoing ─▶ in flight ── confirmed ─▶ basic.ack to the source
//!                          ▲                       │
//!                          └───────────────────────┘ nacked, or the destination disconnected
//! ```
//!
//! Failed publishes are retried from memory rather than requeued at the source. A quorum queue would count each requeue
//! towards its delivery limit and eventually drop the message, and a stream would never redeliver it.

use std::collections::VecDeque;

use warren_amqp::{Frame, Header, ReplyCode, ToClient, ToServer, basic, connection, decode_frame};
use warren_node::alarms::MemoryLevel;

use super::definition::AckMode;
use super::memory::{Reservation, Shortage};
use super::message::{Message, Publishing};
use super::source_length::SourceLength;
use crate::amqp_client::{CHANNEL, ClientError, refuse_close};
use crate::limits::{SHOVEL_PENDING_BYTES, SHOVEL_WRITE_BYTES};

/// Capacity that a deque may keep when it empties.
const KEPT_ENTRIES: usize = 32;

/// The limits of a transfer.
#[derive(Debug, Clone, Copy)]
pub(super) struct TransferLimits {
    /// Messages to move, or `None` for no limit.
    pub(super) messages: Option<u64>,
    /// Maximum size of a body in bytes.
    pub(super) body_bytes: u64,
    /// Negotiated frame size of the source in bytes.
    pub(super) source_frame_max: u32,
    /// The stream position, if the consumer uses `x-stream-offset`.
    pub(super) stream: Option<StreamPlace>,
}

/// A shovel's position in a stream, preserved across reconnects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StreamPlace {
    /// Offset of the first unconfirmed message, or `None` if nothing has arrived yet.
    pub(super) next: Option<i64>,
    /// Highest offset received. The destination may already have everything up to here.
    newest: Option<i64>,
}

/// The state machine that forwards messages from the source channel to the destination channel.
#[derive(Debug)]
pub(super) struct Transfer {
    publishing: Publishing,
    /// `messages` decreases with each delivery.
    limits: TransferLimits,
    destination_frame_max: u32,
    /// Bytes for the source.
    pub(super) to_source: Vec<u8>,
    /// Bytes for the destination.
    pub(super) to_destination: Vec<u8>,
    /// The message currently being received.
    incoming: Option<Message>,
    /// Messages to publish, ordered by delivery tag.
    waiting: VecDeque<Message>,
    /// A partly encoded message, and the body offset to continue from.
    outgoing: Option<(Message, usize)>,
    /// Acks held back until `to_source` has been flushed.
    acks: VecDeque<basic::Ack>,
    memory: Reservation,
    /// Set if the header of `incoming` was left unconsumed for lack of memory.
    shortage: Option<Shortage>,
    /// Published messages in order, each with the destination's ack or nack once it arrives.
    in_flight: VecDeque<(Message, Option<Answer>)>,
    /// Number of publishes on the destination's channel that have left `in_flight`.
    answered: u64,
    /// Memory of the messages in `waiting`, `outgoing` and `in_flight`, in bytes.
    complete_bytes: usize,
    /// Up to this delivery tag, publish one message at a time so that none overtakes a nacked one.
    one_at_a_time_until: u64,
    /// Delivery tag of the last complete message.
    newest: u64,
    /// Size of the largest message so far, in bytes.
    largest_bytes: usize,
    forwarded: u64,
    is_blocked: bool,
    /// Set by a nack, and cleared by [`Self::resume`].
    is_paused: bool,
    /// Whether the destination closed the channel over a message's content.
    has_invalid_message: bool,
    /// Size of the next message in bytes, if it exceeds the limit.
    oversized: Option<u64>,
    /// Set if the transfer should also finish when the source queue is empty.
    source_length: Option<SourceLength>,
    /// Whether the source connection has ended, through [`Self::close`] or [`Self::lose_source`].
    pub(super) source_is_closed: bool,
    pub(super) destination_is_closed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Answer {
    Confirmed,
    Refused,
}

/// Lifecycle and accessors.
impl Transfer {
    /// Creates a transfer. Call [`Self::connect_destination`] before publishing.
    pub(super) fn new(publishing: Publishing, limits: TransferLimits, memory: Reservation) -> Self {
        Self {
            publishing,
            limits,
            destination_frame_max: 0,
            to_source: Vec::new(),
            to_destination: Vec::new(),
            incoming: None,
            waiting: VecDeque::new(),
            outgoing: None,
            acks: VecDeque::new(),
            memory,
            shortage: None,
            in_flight: VecDeque::new(),
            answered: 0,
            complete_bytes: 0,
            one_at_a_time_until: 0,
            newest: 0,
            largest_bytes: 0,
            forwarded: 0,
            is_blocked: false,
            is_paused: false,
            has_invalid_message: false,
            oversized: None,
            source_length: None,
            source_is_closed: false,
            destination_is_closed: false,
        }
    }

    /// Returns the number of messages that were taken from the source.
    pub(super) fn forwarded(&self) -> u64 {
        self.forwarded
    }

    /// Returns the number of messages that the destination has not confirmed.
    pub(super) fn pending(&self) -> usize {
        self.waiting.len() + usize::from(self.outgoing.is_some()) + self.in_flight.len()
    }

    /// Returns whether any unconfirmed message is a redelivery.
    pub(super) fn has_redelivered(&self) -> bool {
        let outgoing = self.outgoing.iter().map(|(message, _)| message);
        let in_flight = self.in_flight.iter().map(|(message, _)| message);
        let mut pending = self.waiting.iter().chain(outgoing).chain(in_flight);
        pending.any(|message| message.is_redelivered)
    }

    /// Returns the number of messages fully dealt with.
    pub(super) fn moved(&self) -> u64 {
        self.forwarded - self.pending() as u64
    }

    /// Returns the number of messages left to consume, or `None` if there is no limit.
    pub(super) fn remaining(&self) -> Option<u64> {
        self.limits.messages
    }

    /// Returns the memory held by messages and output buffers, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let incoming = self.incoming.as_ref().map_or(0, Message::memory_bytes);
        let output = self.to_destination.capacity() + self.to_source.capacity();
        self.complete_bytes + incoming + output
    }

    /// Frees unused buffers and shrinks the reservation to match. `level` is the node's latest memory reading.
    pub(super) fn release_memory(&mut self, level: MemoryLevel) {
        // Most shovels are idle, so don't keep buffers around.
        if self.pending() == 0 && self.to_destination.is_empty() {
            self.to_destination = Vec::new();
        }
        if self.to_source.is_empty() {
            self.to_source = Vec::new();
        }
        shrink(&mut self.waiting);
        shrink(&mut self.in_flight);
        shrink(&mut self.acks);
        self.memory.level = level;
        self.memory.shrink_to(self.memory_bytes());
    }

    /// Returns why [`Self::read_source`] stopped short, if it did. The caller must pass the unconsumed bytes again
    /// later.
    pub(super) fn shortage(&self) -> Option<Shortage> {
        self.shortage
    }

    /// Returns the size of the largest message so far, in bytes.
    pub(super) fn largest_bytes(&self) -> usize {
        self.largest_bytes
    }

    /// Returns the stream position from which a new transfer should resume.
    pub(super) fn stream_place(&self) -> Option<StreamPlace> {
        let place = self.limits.stream?;
        let in_flight = self.in_flight.front().map(|(message, _)| message);
        let outgoing = self.outgoing.as_ref().map(|(message, _)| message);
        let pending = [self.waiting.front(), outgoing, in_flight];
        let first_pending = pending
            .into_iter()
            .filter_map(|message| message?.offset)
            .min();
        Some(StreamPlace {
            next: first_pending.or(place.next),
            ..place
        })
    }

    /// Returns whether to keep reading from the source. This is how a slow destination applies backpressure.
    pub(super) fn has_space(&self) -> bool {
        self.complete_bytes < SHOVEL_PENDING_BYTES
    }

    /// Returns whether the destination has sent `connection.blocked`.
    pub(super) fn is_blocked(&self) -> bool {
        self.is_blocked
    }

    /// Returns whether the transfer is waiting for [`Self::resume`] after a nack.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused && self.outgoing.is_none() && self.in_flight.is_empty()
    }

    /// Returns the size of the next message in bytes, if it exceeds the limit and all earlier ones are confirmed.
    pub(super) fn oversized(&self) -> Option<u64> {
        let bytes = self.oversized?;
        if self.pending() > 0 {
            return None;
        }
        Some(bytes)
    }

    /// Returns whether all the requested messages have been moved.
    pub(super) fn is_finished(&self) -> bool {
        self.remaining() == Some(0) && self.pending() == 0
    }

    /// Detaches from the source. The transfer finishes once the messages it already holds are confirmed.
    pub(super) fn lose_source(&mut self) {
        self.incoming = None;
        self.oversized = None;
        self.shortage = None;
        self.limits.messages = Some(0);
        self.source_is_closed = true;
    }

    /// Starts closing both connections. Unconfirmed messages stay at the source.
    pub(super) fn close(&mut self) {
        let close = ToServer::ConnectionClose(connection::Close {
            reply_code: 200,
            reply_text: "",
            class_id: 0,
            method_id: 0,
        });
        close.encode(0, &mut self.to_destination);
        self.encode_acks();
        close.encode(0, &mut self.to_source);
        self.waiting.clear();
        self.incoming = None;
        self.oversized = None;
        self.complete_bytes = 0;
        self.limits.messages = Some(0);
    }
}

/// Source side.
impl Transfer {
    /// Makes the transfer finish early if the source `queue` runs empty.
    pub(super) fn end_when_empty(&mut self, queue: String) {
        self.source_length = Some(SourceLength::new(queue));
    }

    /// Returns whether the transfer is idle, waiting for messages that may no longer exist.
    pub(super) fn needs_source_length(&self) -> bool {
        let Some(length) = &self.source_length else {
            return false;
        };
        let is_idle = self.pending() == 0 && self.incoming.is_none();
        is_idle && !self.ignores_deliveries() && !length.awaits_answer()
    }

    /// Asks the source for the length of its queue.
    pub(super) fn request_source_length(&mut self) {
        if let Some(length) = &mut self.source_length {
            length.request(&mut self.to_source);
        }
    }

    /// Processes the complete frames at the start of `bytes` and returns how many bytes were consumed. Stops early if
    /// there is no memory for a message; see [`Self::shortage`].
    ///
    /// # Errors
    /// Fails if the source closes the channel or sends invalid frames.
    pub(super) fn read_source(&mut self, bytes: &[u8]) -> Result<usize, ClientError> {
        let mut consumed = 0;
        self.shortage = None;
        while let Some((frame, length)) =
            next_frame(&bytes[consumed..], self.limits.source_frame_max)?
        {
            match frame {
                Frame::Method { payload, .. } => self.source_method(&ToClient::decode(payload)?)?,
                Frame::Heartbeat { .. } => {}
                _ if self.ignores_deliveries() => {}
                Frame::Header { payload, .. } => self.header(payload)?,
                Frame::Body { payload, .. } => self.incoming()?.add_body(payload)?,
            }
            if self.shortage.is_some() {
                break;
            }
            consumed += length;
            self.take_complete_message();
        }
        Ok(consumed)
    }

    /// Returns whether further deliveries are discarded unacknowledged, which leaves them at the source. We keep
    /// reading because a source disconnects consumers that don't.
    fn ignores_deliveries(&self) -> bool {
        self.remaining() == Some(0) || self.oversized.is_some()
    }

    fn source_method(&mut self, method: &ToClient<'_>) -> Result<(), ClientError> {
        refuse_close(method)?;
        match method {
            // The previous message is incomplete, and a later multiple ack would cover it.
            ToClient::BasicDeliver(_) if self.incoming.is_some() => {
                return Err(ClientError::Malformed);
            }
            // Delivery tags must increase, or acks couldn't be coalesced.
            ToClient::BasicDeliver(deliver) if deliver.delivery_tag <= self.newest => {
                return Err(ClientError::Malformed);
            }
            ToClient::BasicDeliver(deliver) if !self.ignores_deliveries() => {
                self.incoming = Some(Message::new(deliver, &self.publishing));
            }
            ToClient::QueueDeclareOk(queue) => {
                if let Some(length) = &mut self.source_length
                    && length.record(queue.message_count, self.forwarded)
                    && self.oversized.is_none()
                {
                    self.limits.messages = Some(0);
                }
            }
            ToClient::ConnectionCloseOk(_) => self.source_is_closed = true,
            ToClient::BasicCancel(_) => return Err(deleted("source")),
            _ => {}
        }
        Ok(())
    }

    fn incoming(&mut self) -> Result<&mut Message, ClientError> {
        self.incoming.as_mut().ok_or(ClientError::Malformed)
    }

    fn header(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        let header = Header::decode(payload)?;
        if header.body_size > self.limits.body_bytes {
            self.incoming = None;
            self.oversized = Some(header.body_size);
            return Ok(());
        }
        let body = usize::try_from(header.body_size).map_err(|_| ClientError::Malformed)?;
        let bytes = payload.len() + body;
        let message_bytes = self.incoming()?.memory_bytes() + bytes;
        self.largest_bytes = self.largest_bytes.max(message_bytes);
        self.shortage = self.memory.grow_to(self.memory_bytes() + bytes).err();
        if self.shortage.is_some() {
            return Ok(());
        }
        if self.limits.stream.is_some() {
            let headers = header.properties.headers()?.unwrap_or_default();
            let offset = headers.get("x-stream-offset").ok().flatten();
            self.incoming()?.offset = offset.and_then(|offset| offset.as_integer());
        }
        self.incoming()?.add_header(payload)
    }

    fn take_complete_message(&mut self) {
        let is_complete = |message: &mut Message| message.missing_bytes() == Some(0);
        let Some(mut message) = self.incoming.take_if(is_complete) else {
            return;
        };
        if let (Some(place), Some(offset)) = (&mut self.limits.stream, message.offset) {
            message.is_redelivered |= place.newest >= Some(offset);
            place.newest = place.newest.max(Some(offset));
            place.next = offset.checked_add(1);
        }
        self.forwarded += 1;
        self.limits.messages = self.remaining().map(|remaining| remaining - 1);
        self.complete_bytes += message.memory_bytes();
        self.newest = message.delivery_tag;
        self.waiting.push_back(message);
    }

    /// Acknowledges a message. `multiple` includes all earlier ones.
    fn acknowledge(&mut self, delivery_tag: u64, multiple: bool) {
        if multiple {
            // Coalesce, so that the list stays short even if the source stops reading.
            self.acks.retain(|ack| ack.delivery_tag > delivery_tag);
        }
        self.acks.push_back(basic::Ack {
            delivery_tag,
            multiple,
        });
    }

    /// Encodes pending acks, once earlier output to the source has been flushed.
    pub(super) fn write_acks(&mut self) {
        if self.to_source.is_empty() {
            self.encode_acks();
        }
    }

    fn encode_acks(&mut self) {
        for ack in self.acks.drain(..) {
            ToServer::BasicAck(ack).encode(CHANNEL, &mut self.to_source);
        }
    }
}

/// Destination side.
impl Transfer {
    /// Switches to a new destination channel. Unconfirmed messages are republished, flagged as redelivered.
    pub(super) fn connect_destination(&mut self, frame_max: u32) {
        while let Some((mut message, _)) = self.in_flight.pop_front() {
            message.is_redelivered = true;
            self.publish_again(message);
        }
        if let Some((message, _)) = self.outgoing.take() {
            self.publish_again(message);
        }
        self.to_destination.clear();
        self.destination_frame_max = frame_max;
        self.answered = 0;
        self.has_invalid_message = false;
        self.is_blocked = false;
        self.is_paused = false;
    }

    /// Returns whether the destination closed the channel because of an unconfirmed message.
    pub(super) fn has_invalid_message(&self) -> bool {
        self.has_invalid_message && (self.outgoing.is_some() || !self.in_flight.is_empty())
    }

    /// Lends out the offending message, which the caller must hand back through [`Self::end_loan`].
    ///
    /// Returns `None` if there are several candidates. The next channel then publishes them one at a time to find the
    /// culprit.
    pub(super) fn lend_invalid_message(&mut self) -> Option<Message> {
        match (self.in_flight.len(), &self.outgoing) {
            (0, Some(_)) => self.outgoing.take().map(|(message, _)| message),
            (1, None) => self.in_flight.pop_front().map(|(message, _)| message),
            _ => None,
        }
    }

    /// Takes back a lent message: acks it if it was quarantined, and republishes it otherwise.
    pub(super) fn end_loan(&mut self, message: Message, is_quarantined: bool) {
        if is_quarantined {
            self.complete_bytes -= message.memory_bytes();
            self.acknowledge(message.delivery_tag, false);
        } else {
            self.publish_again(message);
        }
    }

    /// Resumes publishing after a nack.
    pub(super) fn resume(&mut self) {
        self.is_paused = false;
    }

    /// Encodes as many waiting messages as flow control allows.
    ///
    /// # Errors
    /// Fails if the source sent invalid properties.
    pub(super) fn publish(&mut self) -> Result<(), ClientError> {
        while self.to_destination.len() < SHOVEL_WRITE_BYTES {
            if let Some((message, offset)) = self.outgoing.take() {
                self.publish_body(message, offset);
            } else if self.may_publish()
                && let Some(message) = self.waiting.pop_front()
            {
                message.encode_head(&self.publishing.changes, &mut self.to_destination)?;
                self.publish_body(message, 0);
            } else {
                break;
            }
        }
        Ok(())
    }

    /// Encodes the next chunk of a body. Chunking avoids holding a second copy of a large message.
    fn publish_body(&mut self, message: Message, offset: usize) {
        let frame_max = self.destination_frame_max;
        if let Some(next) = message.encode_body(offset, frame_max, &mut self.to_destination) {
            self.outgoing = Some((message, next));
            return;
        }
        if self.publishing.ack_mode == AckMode::OnConfirm {
            self.in_flight.push_back((message, None));
            return;
        }
        self.complete_bytes -= message.memory_bytes();
        if self.publishing.ack_mode == AckMode::OnPublish {
            self.acknowledge(message.delivery_tag, true);
        }
    }

    fn may_publish(&self) -> bool {
        let last = self.in_flight.back();
        let waits = last.is_some_and(|(last, _)| last.delivery_tag <= self.one_at_a_time_until);
        !self.is_paused && !waits
    }

    fn publish_again(&mut self, message: Message) {
        let is_earlier = |other: &Message| other.delivery_tag < message.delivery_tag;
        self.waiting
            .insert(self.waiting.partition_point(is_earlier), message);
        self.one_at_a_time_until = self.newest;
    }

    /// Like [`Self::read_source`], for the destination.
    ///
    /// # Errors
    /// Fails if the destination closes the channel, loses its queue or sends invalid frames.
    pub(super) fn read_destination(&mut self, bytes: &[u8]) -> Result<usize, ClientError> {
        let consumed = self.destination_frames(bytes);
        self.has_invalid_message = self.publishing.ack_mode == AckMode::OnConfirm
            && consumed.as_ref().is_err_and(ClientError::is_about_content);
        // Settle even on error: confirms that arrived before it are still valid.
        self.settle();
        consumed
    }

    fn destination_frames(&mut self, bytes: &[u8]) -> Result<usize, ClientError> {
        let mut consumed = 0;
        let frame_max = self.destination_frame_max;
        while let Some((frame, length)) = next_frame(&bytes[consumed..], frame_max)? {
            consumed += length;
            // Content frames can only belong to returned messages, so skip them.
            if let Frame::Method { payload, .. } = frame {
                self.destination_method(&ToClient::decode(payload)?)?;
            }
        }
        Ok(consumed)
    }

    fn destination_method(&mut self, method: &ToClient<'_>) -> Result<(), ClientError> {
        refuse_close(method)?;
        match method {
            ToClient::BasicAck(ack) => {
                self.answer(ack.delivery_tag, ack.multiple, Answer::Confirmed)?
            }
            ToClient::BasicNack(nack) => {
                self.answer(nack.delivery_tag, nack.multiple, Answer::Refused)?
            }
            ToClient::BasicReturn(_) => return Err(deleted("destination")),
            ToClient::ConnectionCloseOk(_) => self.destination_is_closed = true,
            ToClient::ConnectionBlocked(_) => self.is_blocked = true,
            ToClient::ConnectionUnblocked(_) => self.is_blocked = false,
            _ => {}
        }
        Ok(())
    }

    /// Records an ack or nack for one publish, or with `multiple` for all up to it.
    fn answer(&mut self, number: u64, multiple: bool, answer: Answer) -> Result<(), ClientError> {
        // Publish numbers start at 1, so `in_flight` starts with the number `answered + 1`.
        let last = number
            .checked_sub(self.answered + 1)
            .and_then(|index| usize::try_from(index).ok())
            .ok_or(ClientError::Malformed)?;
        if last >= self.in_flight.len() {
            return Err(ClientError::Malformed);
        }
        let first = if multiple { 0 } else { last };
        for (_, known) in self.in_flight.range_mut(first..=last) {
            known.get_or_insert(answer);
        }
        self.is_paused |= answer == Answer::Refused;
        Ok(())
    }

    /// Acks confirmed messages at the source, and queues nacked ones for republishing.
    fn settle(&mut self) {
        let mut all_confirmed_until = None;
        while let Some((message, answer)) = self.in_flight.pop_front_if(|(_, it)| it.is_some()) {
            self.answered += 1;
            if answer == Some(Answer::Refused) {
                self.publish_again(message);
                continue;
            }
            self.complete_bytes -= message.memory_bytes();
            let tag = message.delivery_tag;
            let refused = self.waiting.front();
            if refused.is_some_and(|refused| refused.delivery_tag < tag) {
                self.acknowledge(tag, false);
            } else {
                all_confirmed_until = Some(tag);
            }
        }
        if let Some(tag) = all_confirmed_until {
            self.acknowledge(tag, true);
        }
    }
}

/// Releases the excess capacity of a deque.
fn shrink<T>(list: &mut VecDeque<T>) {
    let needed = list.len().max(KEPT_ENTRIES);
    if list.capacity() > 4 * needed {
        list.shrink_to(2 * needed);
    }
}

fn deleted(side: &str) -> ClientError {
    ClientError::Closed {
        code: ReplyCode::NotFound,
        text: format!("the {side} queue was deleted"),
    }
}

fn next_frame(bytes: &[u8], frame_max: u32) -> Result<Option<(Frame<'_>, usize)>, ClientError> {
    decode_frame(bytes, frame_max).map_err(|_| ClientError::Malformed)
}
