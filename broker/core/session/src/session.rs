//! Drives a [`Protocol`] and its [`Client`].

use alloc::string::ToString;
use alloc::sync::Arc;

use warren_amqp::ReplyCode;
use warren_model::spare_capacity::SpareCapacity;
use warren_model::{Exception, Instant, ShardId};
use warren_queue::Event;
use warren_topology::Topology;

use crate::output::Notification;
use crate::{
    Client, ClientEvent, DirectReply, LoginResult, MetadataAnswer, Protocol, SessionContext,
    SessionOutput,
};

/// State machine of one connection that speaks the protocol `P`.
///
/// Every input that can produce frames goes through a method of this type. Each method leaves its frames and its requests
/// for the rest of the broker in a [`SessionOutput`].
#[derive(Debug)]
pub struct Session<P> {
    /// The state that all protocols share. The owner reads memory use, deadlines and statistics from it.
    pub client: Client,
    /// The state of the wire protocol.
    pub protocol: P,
}

impl<P: Protocol> Session<P> {
    /// Processes complete frames from `bytes` and returns the number of bytes consumed.
    ///
    /// Call this again with the remainder once more data arrives, or once the response that the
    /// session is waiting for has been handled. If `out` is full, drain its shard inputs first.
    pub fn receive(
        &mut self,
        context: &mut SessionContext<'_>,
        bytes: &[u8],
        out: &mut SessionOutput,
    ) -> usize {
        if !bytes.is_empty() {
            self.client.record_input(context.now);
        }
        out.reserve(bytes.len());
        let mut taken = 0;
        while self.client.is_reading() && !out.is_full() {
            let len = self
                .protocol
                .receive(&mut self.client, context, &bytes[taken..], out);
            out.routing_cost += self.client.routes.take_routing_cost();
            let is_consumed = len > 0 && !self.client.is_blocked();
            if is_consumed {
                // This frame may have been blocked on storage quota, even if its channel has since closed.
                self.client.notify_unblocked(out);
            }
            self.notify(out);
            if !is_consumed {
                break;
            }
            taken += len;
        }
        self.client.routes.release_buffer();
        taken
    }

    /// Handles an event from a shard. Call [`Self::send_confirms`] after each batch of events.
    pub fn handle_shard_event(&mut self, shard: ShardId, event: Event, out: &mut SessionOutput) {
        if let Event::Deliver(key, delivery) = &event {
            if let Some(message) = self.client.deliver(shard, *key, delivery, out) {
                self.protocol.deliver(&message, &mut out.frames);
            }
        } else {
            self.client.handle_shard_event(shard, event, out);
            self.notify(out);
        }
    }

    /// Sends confirms for all publishes that their shards have answered.
    pub fn send_confirms(&mut self, out: &mut SessionOutput) {
        self.client.release_confirms(out);
        self.notify(out);
    }

    /// Handles the answer to [`SessionOutput::request`].
    pub fn handle_metadata_answer(
        &mut self,
        answer: Result<MetadataAnswer, Exception>,
        out: &mut SessionOutput,
    ) {
        self.client.handle_metadata_answer(answer, out);
        self.notify(out);
    }

    /// Handles the answer to [`SessionOutput::login`].
    pub fn handle_login_result(
        &mut self,
        result: LoginResult,
        topology: &Topology,
        out: &mut SessionOutput,
    ) {
        self.client.handle_login_result(result, topology, out);
        self.notify(out);
    }

    /// Sends a direct reply to its consumer on this connection. A reply without a consumer is
    /// dropped.
    pub fn deliver_direct_reply(&mut self, reply: &DirectReply, out: &mut SessionOutput) {
        if let Some(message) = self.client.deliver_direct_reply(reply, out) {
            self.protocol.deliver(&message, &mut out.frames);
        }
    }

    /// Sends heartbeats and handles deadlines that have passed. See [`Client::next_deadline`].
    pub fn tick(&mut self, now: Instant, out: &mut SessionOutput) {
        self.close_if_expired(now, out);
        self.client.tick(now, out);
        self.notify(out);
    }

    /// Closes the connection if its credentials have expired. Call this method after
    /// [`Client::next_deadline`], even on a busy connection.
    pub fn close_if_expired(&mut self, now: Instant, out: &mut SessionOutput) {
        if self.client.has_expired(now) {
            self.close(ReplyCode::ConnectionForced, "credential expired", out);
        }
    }

    /// Sends a heartbeat, even if none is due or the client hasn't asked for them.
    pub fn send_heartbeat(&mut self, out: &mut SessionOutput) {
        out.emit(ClientEvent::Heartbeat);
        self.notify(out);
    }

    /// Raises a resource alarm with a reason such as `low on disk`, or clears it with `None`. After
    /// clearing it, call [`Self::receive`] again with the unread input.
    pub fn set_alarm(&mut self, reason: Option<&'static str>, out: &mut SessionOutput) {
        self.client.set_alarm(reason, out);
        self.notify(out);
    }

    /// Blocks the connection until the alarm ends, without waiting for its next publish. Has no effect without an alarm.
    pub fn block(&mut self, out: &mut SessionOutput) {
        self.client.block(out);
        self.notify(out);
    }

    /// Closes the connection if its user or virtual host was deleted, as in RabbitMQ. Token users
    /// are not affected by the deletion of a user with the same name.
    pub fn close_if_deleted(
        &mut self,
        users: &[Arc<str>],
        vhosts: &[Arc<str>],
        out: &mut SessionOutput,
    ) {
        if let Some(text) = self.client.deleted_owner(users, vhosts) {
            self.close(ReplyCode::ConnectionForced, &text, out);
        }
    }

    /// Closes the connection on behalf of the server, usually with [`ReplyCode::ConnectionForced`]. The client may
    /// reconnect and resume its deliveries.
    pub fn shut_down(&mut self, code: ReplyCode, text: &str, out: &mut SessionOutput) {
        if self.client.shut_down(out) {
            self.close(code, text, out);
        }
    }

    /// Detaches the connection from its queues after the socket was closed.
    ///
    /// If the connection has exclusive queues, `out` contains a request to release them, whose answer can be ignored.
    pub fn disconnect(&mut self, out: &mut SessionOutput) {
        self.client.disconnect(out);
        self.notify(out);
    }

    fn close(&mut self, code: ReplyCode, text: &str, out: &mut SessionOutput) {
        out.emit(ClientEvent::Close(code, text.to_string()));
        self.notify(out);
    }

    /// Passes the pending notifications to the protocol, including those that it causes meanwhile.
    #[inline]
    fn notify(&mut self, out: &mut SessionOutput) {
        if !out.notifications.is_empty() {
            self.notify_all(out);
        }
    }

    #[inline(never)]
    fn notify_all(&mut self, out: &mut SessionOutput) {
        while let Some(notification) = out.notifications.pop_front() {
            match notification {
                Notification::Event(event) => self.protocol.handle(&mut self.client, event, out),
                Notification::SendDeferred(channel) => self.send_deferred(channel, out),
            }
        }
        out.notifications.release_spare();
    }

    /// Sends a channel's deferred deliveries, up to its prefetch limit.
    fn send_deferred(&mut self, channel: u16, out: &mut SessionOutput) {
        while let Some(deferred) = self.client.next_deferred(channel) {
            let (shard, serial) = (deferred.shard, deferred.serial);
            if let Some(message) = self.client.send(shard, serial, &deferred.delivery, out) {
                self.protocol.deliver(&message, &mut out.frames);
            }
        }
        self.client.unpause_next(channel, out);
    }
}
