//! Publishes of the application and their confirms.

use alloc::vec::Vec;

use bytes::Bytes;
use warren_amqp::{Frame, ReplyCode, ToClient, ToServer, basic, confirm, connection};

use super::application::ApplicationState;
use super::{Connection, Output};
use crate::channel::{Answer, Channel, Mode, Publish};
use crate::content::{Assembly, content_len, unexpected_content};
use crate::error::{Refusal, channel_not_open};
use crate::limits::FRAME_MAX;

impl Connection {
    /// Handles `basic.publish`, whose frame is at the start of `bytes`. Returns the consumed bytes.
    pub(super) fn publish_method(
        &mut self,
        number: u16,
        method_frame: &[u8],
        bytes: &[u8],
        out: &mut Output,
    ) -> Result<usize, Refusal> {
        let channel = self
            .channels
            .get_mut(&number)
            .ok_or_else(|| channel_not_open(number))?;
        if channel.publish.is_some() {
            return Err(unexpected_content());
        }
        let content = &bytes[method_frame.len()..];
        if let Some(len) = content_len(content, number, FRAME_MAX, self.settings.message_bytes) {
            let len = method_frame.len() + len;
            let frames = Bytes::copy_from_slice(&bytes[..len]);
            self.publish(number, frames, Vec::new(), out);
            return Ok(len);
        }
        // The content of a publish on a closed channel is ignored, too.
        if channel.is_usable() {
            channel.publish = Some(Assembly::new(method_frame));
        }
        Ok(method_frame.len())
    }

    pub(super) fn content_frame(
        &mut self,
        number: u16,
        frame: Frame<'_>,
        raw: &[u8],
        out: &mut Output,
    ) -> Result<(), Refusal> {
        let message_bytes = self.settings.message_bytes;
        self.check_incomplete(raw.len())?;
        let channel = self
            .channels
            .get_mut(&number)
            .ok_or_else(unexpected_content)?;
        if !channel.is_usable() {
            return Ok(());
        }
        let assembly = channel.publish.as_mut().ok_or_else(unexpected_content)?;
        match assembly.push(frame, raw, message_bytes) {
            Ok(false) => {}
            Ok(true) => {
                let mut parts = channel
                    .publish
                    .take()
                    .map(Assembly::into_parts)
                    .into_iter()
                    .flatten()
                    .map(Bytes::from);
                let first = parts.next().unwrap_or_default();
                self.publish(number, first, parts.collect(), out);
            }
            // The message is too large, which only ends the channel.
            Err(refusal) if refusal.code == ReplyCode::PreconditionFailed => {
                channel.refusal = Some(refusal.caused_by(basic::Publish::ID));
                self.end_channel(number, out);
            }
            Err(refusal) => return Err(refusal),
        }
        Ok(())
    }

    /// Limits the memory for incomplete messages on all channels together, before `more` bytes are
    /// added. One message of the maximum size must be possible.
    fn check_incomplete(&self, more: usize) -> Result<(), Refusal> {
        let incomplete = self.channels.values().filter_map(|it| it.publish.as_ref());
        let bytes = incomplete.map(Assembly::len).sum::<usize>() + more;
        let frame_max = u64::from(FRAME_MAX);
        if bytes as u64 <= self.settings.message_bytes + 2 * frame_max {
            return Ok(());
        }
        let text = "unfinished messages on this connection are too large; complete them before you start more";
        Err(Refusal::new(ReplyCode::ResourceError, text))
    }

    /// Sends a publish to the broker and keeps it until the confirm.
    fn publish(
        &mut self,
        number: u16,
        first_part: Bytes,
        other_parts: Vec<Bytes>,
        out: &mut Output,
    ) {
        self.messages += 1;
        let Some(channel) = self.channels.get_mut(&number) else {
            return;
        };
        if !channel.is_usable() {
            return;
        }
        self.enable_confirms(number, out);
        let publish = Publish {
            order: self.next_order(),
            first_part,
            other_parts,
            is_confirmed: false,
        };
        if self.broker.is_open() {
            publish.parts().for_each(|part| out.broker.push(part));
        }
        if let Some(channel) = self.channels.get_mut(&number)
            && channel.mode == Mode::Confirms
        {
            self.buffered += publish.size();
            self.publishing = number;
            channel.publishes.push_back(publish);
        }
        self.block_if_full(out);
    }

    /// Enables confirms for the sidecar's own use, unless the channel has them or uses transactions.
    ///
    /// The application's `confirm.select` follows as a second one. Only then may the broker nack a publish for lack of space,
    /// because the sidecar can't pass a nack to an application without confirms.
    pub(super) fn enable_confirms(&mut self, number: u16, out: &mut Output) {
        if let Some(channel) = self.channels.get_mut(&number)
            && channel.mode == Mode::Undecided
        {
            channel.mode = Mode::Confirms;
            let select = ToServer::ConfirmSelect(confirm::Select { no_wait: false });
            self.request(number, &select, Answer::Drop, out);
        }
    }

    /// Returns true if the broker has to confirm publishes before the application sends more.
    pub(super) fn is_full(&self) -> bool {
        self.is_buffer_full || self.is_channel_full()
    }

    pub(super) fn is_channel_full(&self) -> bool {
        let channel = self.channels.get(&self.publishing);
        channel.is_some_and(Channel::is_full)
    }

    /// Forwards a confirm for a publish that the application wants confirmed.
    pub(super) fn confirm(
        &mut self,
        number: u16,
        ack: basic::Ack,
        is_refused: bool,
        out: &mut Output,
    ) -> Result<(), Refusal> {
        let Some(channel) = self.channels.get_mut(&number) else {
            return Ok(());
        };
        let Some(confirmed) = channel.confirm(ack) else {
            let text = alloc::format!("there is no publish {} to confirm", ack.delivery_tag);
            return Err(Refusal::new(ReplyCode::UnexpectedFrame, text));
        };
        self.buffered -= confirmed.freed;
        self.turn_progress = self.now;
        let multiple = ack.multiple;
        match confirmed.tag {
            Some(delivery_tag) if is_refused => {
                let nack = basic::Nack {
                    delivery_tag,
                    multiple,
                    requeue: false,
                };
                ToClient::BasicNack(nack).encode(number, out.application.end());
            }
            Some(delivery_tag) => {
                let ack = basic::Ack {
                    delivery_tag,
                    multiple,
                };
                ToClient::BasicAck(ack).encode(number, out.application.end());
            }
            None => {}
        }
        self.close_channel_if_settled(number, out);
        self.unblock(out);
        self.close_broker_if_settled(out);
        Ok(())
    }

    /// Sends `connection.blocked` when the buffer is full during an outage.
    pub(super) fn block_if_full(&mut self, out: &mut Output) {
        let is_running = self.application == ApplicationState::Running && !self.broker.is_open();
        if is_running && self.is_full() && !self.is_blocked && self.capabilities.connection_blocked
        {
            self.is_blocked = true;
            let reason = "the broker is not reachable, and the sidecar's buffer is full";
            ToClient::ConnectionBlocked(connection::Blocked { reason })
                .encode(0, out.application.end());
        }
    }

    /// Ends `connection.blocked` of the sidecar when the buffer has room again.
    pub(super) fn unblock(&mut self, out: &mut Output) {
        if self.is_blocked && !self.is_full() {
            self.is_blocked = false;
            ToClient::ConnectionUnblocked(connection::Unblocked).encode(0, out.application.end());
        }
    }
}
