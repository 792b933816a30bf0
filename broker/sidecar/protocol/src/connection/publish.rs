//! Buffers the application's publishes until the broker confirms them, and forwards the confirms.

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
    /// Handles the `basic.publish` frame at the start of `bytes`. Returns the number of bytes
    /// consumed.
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
        // On a closed channel, ignore the publish and its content frames.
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
            // An oversized message closes only the channel, not the connection.
            Err(refusal) if refusal.code == ReplyCode::PreconditionFailed => {
                channel.refusal = Some(refusal.caused_by(basic::Publish::ID));
                self.end_channel(number, out);
            }
            Err(refusal) => return Err(refusal),
        }
        Ok(())
    }

    /// Checks that partially received messages on all channels stay within their memory limit if
    /// `more` bytes are added. The limit leaves room for one message of the maximum size.
    fn check_incomplete(&self, more: usize) -> Result<(), Refusal> {
        let incomplete = self.channels.values().filter_map(|it| it.publish.as_ref());
        let bytes = incomplete.map(Assembly::len).sum::<usize>() + more;
        let frame_max = u64::from(FRAME_MAX);
        if bytes as u64 <= self.settings.message_bytes + 2 * frame_max {
            return Ok(());
        }
        let text = "partially sent messages on this connection exceed the size limit; finish sending one message before starting another";
        Err(Refusal::new(ReplyCode::ResourceError, text))
    }

    /// Sends a publish to the broker and buffers it until it is confirmed.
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

    /// Enables publisher confirms for the sidecar's own use, unless the channel already uses
    /// confirms or transactions.
    ///
    /// If the application enables confirms too, the broker sees a second `confirm.select`. Only
    /// then may it nack a publish for lack of space, because the sidecar can't pass a nack to an
    /// application without confirms.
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

    /// Handles a publisher confirm (a nack if `is_refused`), and forwards it if the application
    /// enabled confirms.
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
            let text = alloc::format!(
                "received a confirm for unknown publish {}",
                ack.delivery_tag
            );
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
            let reason = "the broker is unreachable and the sidecar's buffer is full";
            ToClient::ConnectionBlocked(connection::Blocked { reason })
                .encode(0, out.application.end());
        }
    }

    /// Lifts the sidecar's own `connection.blocked` once the buffer has space again.
    pub(super) fn unblock(&mut self, out: &mut Output) {
        if self.is_blocked && !self.is_full() {
            self.is_blocked = false;
            ToClient::ConnectionUnblocked(connection::Unblocked).encode(0, out.application.end());
        }
    }
}
