//! Closes channels and connections, and detaches them from their queues.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use warren_amqp::limits::SHORT_STRING_MAX;
use warren_amqp::{ReplyCode, ToClient, connection};

use super::confirm::ConfirmWatch;
use super::origin::Origin;
use super::{MetadataRequest, Session, SessionOutput, State, Waiting, deliver};
use crate::error::Exception;
use crate::identity::ChannelKey;
use crate::queue::ShardInput;
use crate::time::Instant;
use crate::topology::{Action, Request};

/// Queues that are deleted with a channel or the connection.
///
/// As in RabbitMQ, the client learns of the end after the deletion. It can then declare the queues again.
#[derive(Debug)]
pub(super) struct Deletions {
    /// Consumers of auto-delete queues that are not removed yet, by serial number.
    consumers: BTreeSet<u32>,
    /// True until the exclusive queues are deleted.
    has_exclusive: bool,
    /// Time at which the session does not wait any more. The log may be full. `None` until the next [`Session::tick`].
    pub(super) deadline: Option<Instant>,
    /// The last frame of the channel or connection.
    frame: Vec<u8>,
    /// State of the connection after this frame.
    state: State,
}

/// The reason for which a connection leaves its queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    /// The client has closed the connection, or has made an error.
    Closed,
    /// The socket or the node has ended it. The client may connect again and claim its messages.
    Failed,
}

impl Session {
    pub(super) fn finish_close(&mut self, out: &mut SessionOutput) {
        out.send(0, &ToClient::ConnectionCloseOk(connection::CloseOk));
        self.state = State::Left;
    }

    /// Closes a channel or the connection after an error of the client.
    pub(super) fn fail(&mut self, origin: Origin, exception: Exception, out: &mut SessionOutput) {
        match exception {
            Exception::Channel { code, text } if self.channels.contains(origin.channel) => {
                self.close_channel(origin, code, &text, out);
            }
            Exception::Channel { code, text } | Exception::Connection { code, text } => {
                self.close(origin, code, &text, out);
            }
        }
    }

    /// Sends `last` as the last frame of a channel. `consumers`: its consumers on auto-delete queues.
    pub(super) fn end_channel(
        &mut self,
        channel: u16,
        consumers: BTreeSet<u32>,
        last: &ToClient<'_>,
        out: &mut SessionOutput,
    ) {
        if self.waiting.is_some() {
            // The channel ends for another reason than a frame of the client, whose request has no answer yet.
            return out.send(channel, last);
        }
        let mut frame = Vec::new();
        last.encode(channel, &mut frame);
        let deletions = Deletions {
            consumers,
            has_exclusive: false,
            deadline: None,
            frame,
            state: State::Running,
        };
        self.finish_deletions(deletions, out);
    }

    /// Leaves all queues, and sends `last` as the last frame of the connection.
    pub(super) fn end_connection(
        &mut self,
        last: &ToClient<'_>,
        state: State,
        out: &mut SessionOutput,
    ) {
        let mut consumers = BTreeSet::new();
        for (serial, consumer) in self.consumers.iter() {
            if consumer.is_on_auto_delete {
                consumers.insert(serial);
                out.send_to_shard(consumer.shard, consumer.unsubscribe(self.id, serial));
            }
        }
        self.leave_queues(Departure::Closed, out);
        let has_exclusive = core::mem::take(&mut self.owns_queues);
        if has_exclusive {
            out.request = Some(self.release());
        }
        let mut frame = Vec::new();
        last.encode(0, &mut frame);
        let deletions = Deletions {
            consumers,
            has_exclusive,
            deadline: None,
            frame,
            state,
        };
        self.finish_deletions(deletions, out);
    }

    /// Sends the last frame of a channel or connection, or waits for the deletion of queues.
    fn finish_deletions(&mut self, deletions: Deletions, out: &mut SessionOutput) {
        if deletions.has_exclusive || !deletions.consumers.is_empty() {
            self.waiting = Some(Waiting::Deletions(deletions));
            return;
        }
        self.send_last_frame(deletions, out);
    }

    fn send_last_frame(&mut self, deletions: Deletions, out: &mut SessionOutput) {
        out.frames.extend_from_slice(&deletions.frame);
        self.state = deletions.state;
    }

    /// Sends the last frame of a channel or connection, although queues are not deleted yet.
    pub(super) fn skip_deletions(&mut self, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(deletions)) = self.waiting.take() {
            self.send_last_frame(deletions, out);
            if matches!(self.state, State::Closing) {
                self.deadline = Instant(0);
            }
        }
    }

    /// Returns whether a channel or the connection ends with this consumer.
    pub(super) fn awaits_removal(&self, serial: u32) -> bool {
        matches!(&self.waiting, Some(Waiting::Deletions(deletions)) if deletions.consumers.contains(&serial))
    }

    /// Continues after a shard has removed a consumer, and has reported its auto-delete queue as unused.
    pub(super) fn consumer_removed(&mut self, serial: u32, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(mut deletions)) = self.waiting.take() {
            deletions.consumers.remove(&serial);
            self.finish_deletions(deletions, out);
        }
    }

    /// Continues after the metadata has deleted the exclusive queues.
    pub(super) fn exclusive_queues_deleted(
        &mut self,
        mut deletions: Deletions,
        out: &mut SessionOutput,
    ) {
        deletions.has_exclusive = false;
        self.finish_deletions(deletions, out);
    }

    /// Sends `connection.close` and ignores all further frames but its answer.
    pub(super) fn close(
        &mut self,
        origin: Origin,
        code: ReplyCode,
        text: &str,
        out: &mut SessionOutput,
    ) {
        let text = reply_text(code, text);
        out.notices
            .push(origin.notice(format!("connection closed: {text}"), code));
        let close = connection::Close {
            reply_code: code.code(),
            reply_text: &text,
            class_id: origin.class_id,
            method_id: origin.method_id,
        };
        self.waiting = None;
        self.state = State::Closing;
        self.end_connection(&ToClient::ConnectionClose(close), State::Closing, out);
        // The current time is unknown here. The next `tick` sets the deadline.
        self.deadline = Instant(0);
    }

    /// Closes the connection on behalf of the server, usually with [`ReplyCode::ConnectionForced`].
    pub fn shut_down(&mut self, code: ReplyCode, text: &str, out: &mut SessionOutput) {
        match self.state {
            State::Running => {
                // The shards may not answer any more, so the session does not wait for its consumers.
                self.leave_queues(Departure::Failed, out);
                self.close(Origin::none(0), code, text, out);
            }
            State::Opening(_) => {
                // A login that is still being checked must not open the connection.
                self.waiting = None;
                self.state = State::Closed;
            }
            State::Closing | State::Closed | State::Left => {}
        }
    }

    /// Detaches the connection from its queues after the socket was closed.
    ///
    /// If the connection has exclusive queues, `out` contains a [`Action::ReleaseConnection`] whose
    /// answer can be ignored.
    pub fn disconnect(&mut self, out: &mut SessionOutput) {
        self.leave_queues(Departure::Failed, out);
        self.waiting = None;
        self.state = State::Closed;
        if core::mem::take(&mut self.owns_queues) {
            out.request = Some(self.release());
        }
    }

    pub(super) fn release(&self) -> MetadataRequest {
        MetadataRequest::Topology(Request {
            connection: self.id,
            identity: self.identity.clone(),
            vhost: self.vhost.clone(),
            action: Action::ReleaseConnection,
        })
    }

    /// Removes consumers and requeues messages in all queues that the connection has used.
    pub(super) fn leave_queues(&mut self, departure: Departure, out: &mut SessionOutput) {
        let consumers = &self.consumers;
        for deferred in self
            .channels
            .values_mut()
            .flat_map(|channel| channel.deferred.take())
        {
            if let Some(consumer) = consumers.get(deferred.serial) {
                let holder = ChannelKey {
                    connection: self.id,
                    channel: consumer.channel,
                };
                deliver::return_delivery(deferred.shard, holder, &deferred.delivery, out);
            }
        }
        let connection = self.id;
        let may_claim = self.capabilities.claims && departure == Departure::Failed;
        for (shard, queue) in core::mem::take(&mut self.used_queues).into_parts() {
            let input = if may_claim {
                ShardInput::Disconnect { connection, queue }
            } else if self.is_internal {
                ShardInput::DetachInternal { connection, queue }
            } else {
                ShardInput::Detach { connection, queue }
            };
            out.send_to_shard(shard, input);
        }
        out.counts.channels_closed += self
            .channels
            .iter()
            .filter(|(_, channel)| channel.is_open())
            .count() as u64;
        if let Some(tracing) = &mut self.tracing {
            tracing.abandon(None, out);
        }
        self.channels.clear();
        self.publishers = 0;
        self.confirm_watch = ConfirmWatch::Off;
        self.unfinished_bytes = 0;
        self.unconfirmed = 0;
        self.uncommitted_bytes = 0;
        self.consumers.clear();
        self.client_table_bytes = self.client_properties.len();
    }
}

/// Returns a text such as `NOT_FOUND - no queue …` for a short string. Like in RabbitMQ, longer
/// texts end with three dots.
pub(super) fn reply_text(code: ReplyCode, text: &str) -> String {
    const DOTS: &str = "...";
    let mut text = format!("{} - {text}", code.name());
    if text.len() > SHORT_STRING_MAX {
        text.truncate(text.floor_char_boundary(SHORT_STRING_MAX - DOTS.len()));
        text.push_str(DOTS);
    }
    text
}
