//! Forwards messages from a source channel to a destination channel. Does no IO.
//!
//! The caller passes received bytes to [`Transfer::read_source`] and [`Transfer::read_destination`], calls
//! [`Transfer::publish`] and [`Transfer::write_acks`], and sends the bytes in [`Transfer::to_source`] and [`Transfer::to_destination`].
//!
//! ```text
//! source ─▶ incoming ─▶ publisher ── confirmed ─▶ basic.ack to the source
//! ```
//!
//! Failed publishes are retried from memory rather than requeued at the source. A quorum queue would count each requeue
//! towards its delivery limit and eventually drop the message, and a stream would never redeliver it.

use std::collections::VecDeque;

use warren_amqp::{Frame, Header, ReplyCode, ToClient, ToServer, basic, connection, decode_frame};
use warren_amqp_client::{CHANNEL, ClientError, refuse_close};

use super::definition::AckMode;
use super::memory::{Reservation, Shortage};
use super::publishing::Publishing;
use super::source_length::SourceLength;
use crate::limits::SHOVEL_PENDING_BYTES;
use crate::message::Message;
use crate::publisher::{Answer, Publisher, shrink};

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
    ack_mode: AckMode,
    /// `messages` decreases with each delivery.
    limits: TransferLimits,
    destination_frame_max: u32,
    /// Bytes for the source.
    pub(super) to_source: Vec<u8>,
    /// Bytes for the destination.
    pub(super) to_destination: Vec<u8>,
    /// The message currently being received.
    incoming: Option<Message>,
    /// Bytes of its body that are still to come, once its header has arrived.
    missing_bytes: Option<usize>,
    /// The complete messages that the destination has not confirmed.
    publisher: Publisher,
    /// Acks held back until `to_source` has been flushed.
    acks: VecDeque<basic::Ack>,
    memory: Reservation,
    /// Set if the header of `incoming` was left unconsumed for lack of memory.
    shortage: Option<Shortage>,
    /// Memory of the complete messages, in bytes.
    complete_bytes: usize,
    /// Delivery tag of the last complete message.
    newest: u64,
    /// Size of the largest message so far, in bytes.
    largest_bytes: usize,
    forwarded: u64,
    is_blocked: bool,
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

/// Lifecycle and accessors.
impl Transfer {
    /// Creates a transfer. Call [`Self::connect_destination`] before publishing.
    pub(super) fn new(
        publishing: Publishing,
        ack_mode: AckMode,
        limits: TransferLimits,
        memory: Reservation,
    ) -> Self {
        Self {
            publishing,
            ack_mode,
            limits,
            destination_frame_max: 0,
            to_source: Vec::new(),
            to_destination: Vec::new(),
            incoming: None,
            missing_bytes: None,
            publisher: match ack_mode {
                AckMode::OnConfirm => Publisher::default(),
                AckMode::OnPublish | AckMode::NoAck => Publisher::without_confirms(),
            },
            acks: VecDeque::new(),
            memory,
            shortage: None,
            complete_bytes: 0,
            newest: 0,
            largest_bytes: 0,
            forwarded: 0,
            is_blocked: false,
            has_invalid_message: false,
            oversized: None,
            source_length: None,
            source_is_closed: false,
            destination_is_closed: false,
        }
    }

    pub(super) fn publishing(&self) -> &Publishing {
        &self.publishing
    }

    /// Returns the number of messages that were taken from the source.
    pub(super) fn forwarded(&self) -> u64 {
        self.forwarded
    }

    /// Returns the number of messages that the destination has not confirmed.
    pub(super) fn pending(&self) -> usize {
        self.publisher.pending()
    }

    /// Returns whether any unconfirmed message is a redelivery.
    pub(super) fn has_redelivered(&self) -> bool {
        self.publisher.messages().any(|it| it.is_redelivered)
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

    /// Frees unused buffers and shrinks the reservation to match.
    pub(super) fn release_memory(&mut self) {
        // Most shovels are idle, so don't keep buffers around.
        if self.pending() == 0 && self.to_destination.is_empty() {
            self.to_destination = Vec::new();
        }
        if self.to_source.is_empty() {
            self.to_source = Vec::new();
        }
        self.publisher.shrink();
        shrink(&mut self.acks);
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
        let first_pending = self.publisher.messages().filter_map(Message::offset).min();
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
        self.publisher.is_paused()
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
        self.publisher.clear_waiting();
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
                Frame::Body { payload, .. } => self.body(payload)?,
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
            ToClient::BasicDeliver(_) if !self.ignores_deliveries() => {
                self.incoming = Message::announced_by(method);
                self.missing_bytes = None;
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
            ToClient::BasicCancel(_) => {
                return Err(ClientError::Closed {
                    code: ReplyCode::NotFound,
                    text: "the source queue was deleted".to_owned(),
                });
            }
            _ => {}
        }
        Ok(())
    }

    fn incoming(&mut self) -> Result<&mut Message, ClientError> {
        self.incoming.as_mut().ok_or(ClientError::Malformed)
    }

    fn header(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        if self.missing_bytes.is_some() {
            return Err(ClientError::Malformed);
        }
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
        let message = self.incoming()?;
        message.header = payload.to_vec();
        message.body.reserve_exact(body);
        self.missing_bytes = Some(body);
        Ok(())
    }

    fn body(&mut self, payload: &[u8]) -> Result<(), ClientError> {
        let missing = self
            .missing_bytes
            .and_then(|it| it.checked_sub(payload.len()));
        self.missing_bytes = Some(missing.ok_or(ClientError::Malformed)?);
        self.incoming()?.body.extend_from_slice(payload);
        Ok(())
    }

    fn take_complete_message(&mut self) {
        let Some(mut message) = self.incoming.take_if(|_| self.missing_bytes == Some(0)) else {
            return;
        };
        if let Some(place) = &mut self.limits.stream
            && let Some(offset) = message.offset()
        {
            message.is_redelivered |= place.newest >= Some(offset);
            place.newest = place.newest.max(Some(offset));
            place.next = offset.checked_add(1);
        }
        self.forwarded += 1;
        self.limits.messages = self.remaining().map(|remaining| remaining - 1);
        self.complete_bytes += message.memory_bytes();
        self.newest = message.tag;
        self.publisher.push(message);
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
        self.publisher.reconnect();
        self.to_destination.clear();
        self.destination_frame_max = frame_max;
        self.has_invalid_message = false;
        self.is_blocked = false;
    }

    /// Returns whether the destination closed the channel because of an unconfirmed message.
    pub(super) fn has_invalid_message(&self) -> bool {
        self.has_invalid_message && self.publisher.has_published()
    }

    /// Lends out the offending message, which the caller must hand back through [`Self::end_loan`].
    /// See [`Publisher::take_culprit`].
    pub(super) fn lend_invalid_message(&mut self) -> Option<Message> {
        self.publisher.take_culprit()
    }

    /// Takes back a lent message: acks it if it was quarantined, and republishes it otherwise.
    pub(super) fn end_loan(&mut self, message: Message, is_quarantined: bool) {
        if is_quarantined {
            self.complete_bytes -= message.memory_bytes();
            self.acknowledge(message.tag, false);
        } else {
            self.publisher.retry(message);
        }
    }

    /// Resumes publishing after a nack.
    pub(super) fn resume(&mut self) {
        self.publisher.resume();
    }

    /// Encodes as many waiting messages as flow control allows.
    ///
    /// # Errors
    /// Fails if the source sent invalid properties.
    pub(super) fn publish(&mut self) -> Result<(), ClientError> {
        let frame_max = self.destination_frame_max;
        self.publisher
            .encode(&self.publishing, frame_max, &mut self.to_destination)?;
        // Without confirms, a message is done as soon as it is encoded.
        self.settle();
        Ok(())
    }

    /// Like [`Self::read_source`], for the destination.
    ///
    /// # Errors
    /// Fails if the destination closes the channel, loses its queue or sends invalid frames.
    pub(super) fn read_destination(&mut self, bytes: &[u8]) -> Result<usize, ClientError> {
        let consumed = self.destination_frames(bytes);
        self.has_invalid_message = self.ack_mode == AckMode::OnConfirm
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
            ToClient::ConnectionCloseOk(_) => self.destination_is_closed = true,
            ToClient::ConnectionBlocked(_) => self.is_blocked = true,
            ToClient::ConnectionUnblocked(_) => self.is_blocked = false,
            _ => self.publisher.handle_method(method)?,
        }
        Ok(())
    }

    /// Acks confirmed messages at the source, and queues nacked ones for republishing.
    fn settle(&mut self) {
        let mut all_confirmed_until = None;
        while let Some((message, answer)) = self.publisher.pop() {
            if answer == Answer::Nacked {
                self.publisher.retry(message);
                continue;
            }
            self.complete_bytes -= message.memory_bytes();
            if self.ack_mode == AckMode::NoAck {
                continue;
            }
            // A multiple ack would also cover an earlier message that is waiting for a retry.
            let retry = self.publisher.next_waiting();
            if retry.is_some_and(|retry| retry.tag < message.tag) {
                self.acknowledge(message.tag, false);
            } else {
                all_confirmed_until = Some(message.tag);
            }
        }
        if let Some(tag) = all_confirmed_until {
            self.acknowledge(tag, true);
        }
    }
}

fn next_frame(bytes: &[u8], frame_max: u32) -> Result<Option<(Frame<'_>, usize)>, ClientError> {
    decode_frame(bytes, frame_max).map_err(|_| ClientError::Malformed)
}
