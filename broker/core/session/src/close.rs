//! Closes channels and connections, and detaches them from their queues.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use warren_amqp::limits::SHORT_STRING_MAX;
use warren_amqp::{ReplyCode, ToClient, connection};
use warren_model::{ChannelKey, Exception, Instant};
use warren_queue::ShardInput;
use warren_topology::{Action, Request};

use super::confirm::ConfirmWatch;
use super::origin::Origin;
use super::{MetadataRequest, Session, SessionOutput, State, Waiting, deliver};

/// Queue deletions that must finish before a channel or connection closes.
///
/// As in RabbitMQ, the final frame is held back until the queues are gone, so that the client can
/// redeclare them straight away.
#[derive(Debug)]
pub(super) struct Deletions {
    /// Serial numbers of consumers on auto-delete queues that are still being removed.
    consumers: BTreeSet<u32>,
    /// True until the exclusive queues are deleted.
    has_exclusive: bool,
    /// When to give up waiting, since a full message log can stall deletions. `None` until the next
    /// [`Session::tick`].
    pub(super) deadline: Option<Instant>,
    /// The final frame to send on the channel or connection.
    frame: Vec<u8>,
    /// Connection state to enter after sending `frame`.
    state: State,
}

/// Why a connection is detaching from its queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Departure {
    /// The client closed the connection or caused an error.
    Closed,
    /// The socket failed or the node closed the connection. The client may reconnect and resume.
    Failed,
}

impl Session {
    pub(super) fn finish_close(&mut self, out: &mut SessionOutput) {
        out.send(0, &ToClient::ConnectionCloseOk(connection::CloseOk));
        self.state = State::Left;
    }

    /// Closes the channel or the connection in response to a client error.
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

    /// Sends `last` as a channel's final frame, once `consumers` have been removed from their
    /// auto-delete queues.
    pub(super) fn end_channel(
        &mut self,
        channel: u16,
        consumers: BTreeSet<u32>,
        last: &ToClient<'_>,
        out: &mut SessionOutput,
    ) {
        if self.waiting.is_some() {
            // The broker is closing the channel while another request is pending, and the session
            // can only wait for one thing at a time.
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

    /// Detaches from all queues and sends `last` as the connection's final frame.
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

    /// Sends the final frame if no deletions are pending, and otherwise keeps waiting.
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

    /// Gives up waiting for queue deletions and sends the final frame.
    pub(super) fn skip_deletions(&mut self, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(deletions)) = self.waiting.take() {
            self.send_last_frame(deletions, out);
            if matches!(self.state, State::Closing) {
                self.deadline = Instant(0);
            }
        }
    }

    /// Returns whether closing a channel or the connection is waiting for this consumer's removal.
    pub(super) fn awaits_removal(&self, serial: u32) -> bool {
        matches!(&self.waiting, Some(Waiting::Deletions(deletions)) if deletions.consumers.contains(&serial))
    }

    /// Continues closing after a shard has removed a consumer and reported its auto-delete queue as
    /// unused.
    pub(super) fn consumer_removed(&mut self, serial: u32, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(mut deletions)) = self.waiting.take() {
            deletions.consumers.remove(&serial);
            self.finish_deletions(deletions, out);
        }
    }

    /// Continues closing after the connection's exclusive queues have been deleted.
    pub(super) fn exclusive_queues_deleted(
        &mut self,
        mut deletions: Deletions,
        out: &mut SessionOutput,
    ) {
        deletions.has_exclusive = false;
        self.finish_deletions(deletions, out);
    }

    /// Sends `connection.close`. From then on, everything but the reply is ignored.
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
                // The shards may no longer respond, so don't wait for consumers to be removed.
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

    /// Cancels the connection's consumers and releases its unacknowledged messages, in every queue
    /// it has used.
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
            } else if self.options.is_internal {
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

/// Formats a reply text such as `NOT_FOUND - no queue …`. As in RabbitMQ, text that doesn't fit a
/// short string is truncated with three dots.
pub(super) fn reply_text(code: ReplyCode, text: &str) -> String {
    const DOTS: &str = "...";
    let mut text = format!("{} - {text}", code.name());
    if text.len() > SHORT_STRING_MAX {
        text.truncate(text.floor_char_boundary(SHORT_STRING_MAX - DOTS.len()));
        text.push_str(DOTS);
    }
    text
}
