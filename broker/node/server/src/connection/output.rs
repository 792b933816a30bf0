//! Acts on a session's output: shard inputs, direct replies, logins, metadata requests and
//! counters.

use std::pin::pin;

use futures::FutureExt;
use tracing::{info, warn};
use warren_amqp::ReplyCode;
use warren_budget::Class;
use warren_engine::mailbox::inbox::ShardMessage;
use warren_net::client_stream::ClientStream;
use warren_platform::limits::{CLOSE_TIMEOUT, SEND_TIMEOUT};
use warren_session::{Client, Misrouted, Notice, Phase};
use warren_telemetry::audit_log::{self, Object};

use super::publisher_pause::LaggingQueue;
use super::{Connection, HoldReason};
use crate::limits::INPUT_MEMORY_PAUSE;

impl<S: ClientStream> Connection<S> {
    /// Carries out the session's output: shard inputs, replies, logins and requests.
    pub(super) async fn perform_output(&mut self) {
        loop {
            self.resume_reading();
            self.trace();
            self.send_replies();
            let was_full = self.output.is_full();
            self.output.routing_cost = 0;
            if self.output.has_shard_inputs() {
                // Release or charge the write buffer first: thousands of connections may be waiting
                // for a busy shard, each with a large buffer.
                self.release_or_record_output();
            }
            self.send_shard_inputs().await;
            if !was_full || self.active_pause().is_some() {
                break;
            }
            // The session stopped partway through its input. Let other connections run before
            // continuing.
            tokio::task::yield_now().await;
            // Recheck the alarms: small messages fanned out to many queues can take a hundred times
            // their size in memory.
            if self.alarms.has_changed().unwrap_or(false) {
                self.apply_alarms();
            }
        }
        if let Some(login) = self.output.login.take() {
            self.authenticate(login);
        }
        if let Some(request) = self.output.request.take() {
            self.answer = Some(self.server.metadata.request(request));
        }
        self.count();
    }

    /// Records trace spans of the session's messages.
    pub(super) fn trace(&mut self) {
        if let Some(tracer) = &mut self.tracer
            && !self.output.traces.is_empty()
        {
            tracer.take(&mut self.output.traces, &self.server.topology.load());
        }
    }

    /// Sends direct replies to their connections.
    pub(super) fn send_replies(&mut self) {
        // Register reply addresses before publishing the requests that name them.
        for (address, waits) in self.output.reply_addresses.drain(..) {
            self.server.connections.set_reply_address(address, waits);
        }
        for reply in self.output.replies.drain(..) {
            self.server.connections.send_reply(reply);
        }
    }

    /// Sends due confirms. If the session reads again, passes it the bytes that were held back.
    pub(super) fn resume_reading(&mut self) {
        loop {
            self.session.send_confirms(&mut self.output);
            if self.session.client.take_watched_confirm() {
                self.server.metrics.confirmed(self.watched_at.elapsed());
            }
            if !self.held
                || !self.session.client.is_reading()
                || self.output.is_full()
                || self.active_pause().is_some()
            {
                return;
            }
            self.resume();
        }
    }

    /// Sends the shards their inputs and waits for busy shards. Shards never wait for connections.
    pub(super) async fn send_shard_inputs(&mut self) {
        let Self {
            server,
            facts,
            output,
            partial,
            session,
            lagging_messages,
            ..
        } = self;
        // Don't pause a connection that consumes, since that would also hold up its
        // acknowledgements.
        let may_wait = session.client.consumer_count() == 0;
        // Also charge any input that the session hasn't got to, since it is held up as well.
        let bytes = match output.publish_bytes() {
            0 => 0,
            bytes => bytes + partial.len(),
        };
        let in_transit = match facts.memory() {
            Some(account) if bytes > 0 => Some(account.charge(Class::Publishes, bytes as u64)),
            _ => None,
        };
        let mut lagging = None;
        while let Some((shard, inputs)) = output.next_shard_inputs() {
            if let Some(sender) = server.shards.get(usize::from(shard.0)) {
                if may_wait
                    && let Some((queue, messages)) = sender.lagging.find(&inputs)
                    && lagging_messages.add(messages)
                {
                    lagging = Some(LaggingQueue::new(shard, queue));
                }
                // Sending fails only when the node stops.
                let mut send = pin!(sender.send(ShardMessage::Inputs(inputs)));
                if send.as_mut().now_or_never().is_none() {
                    HoldReason::report(facts, Some(HoldReason::BusyQueues));
                    let _ = send.await;
                }
            }
        }
        drop(in_transit);
        if lagging.is_some() {
            self.lagging = lagging;
            self.wait_for_consumers();
        }
    }

    pub(super) fn count(&mut self) {
        let counts = std::mem::take(&mut self.output.counts);
        self.publishes |= counts.received > 0;
        self.consumes |= self.session.client.consumer_count() > 0;
        self.has_returns |= counts.unroutable_returned > 0;
        self.unacked.update(&counts, &self.session.client);
        self.accounting
            .record_publishes(&counts, &self.session.client);
        self.server.metrics.count(&counts);
        let unroutable = counts.unroutable_dropped + counts.unroutable_returned;
        if unroutable > 0 {
            let dropped = &self.server.quotas.dropped;
            if let Some(Misrouted {
                exchange,
                routing_key,
            }) = self.output.misrouted.take()
            {
                dropped.record_misrouted(
                    self.session.client.vhost(),
                    &exchange,
                    Some(&routing_key),
                );
            }
            dropped.record_unroutable(self.session.client.vhost(), unroutable);
        }
        for notice in self.output.notices.drain(..) {
            log_notice(&notice, &self.session.client, self.user.as_deref());
        }
        for queue in self.output.purges.drain(..) {
            audit_log::purged(
                self.session.client.user(),
                self.session.client.vhost(),
                &queue,
            );
        }
        // A connection that closes before login keeps its pre-login slot, because it can still fill
        // buffers until the socket is closed.
        if self.session.client.is_open() {
            self.accounting.end_handshake();
        }
        self.accounting.record_objects(&self.session.client);
        self.accounting
            .record_deferred(self.session.client.deferred_bytes());
        if self.accounting.record_input(self.input_bytes()) {
            self.pause(HoldReason::InputMemory, INPUT_MEMORY_PAUSE);
        }
        if self.session.client.is_closed() {
            // A client that closes the connection gets more time to read the reply, for slow links.
            let time_limit = if self.session.client.phase() == Phase::Left {
                SEND_TIMEOUT
            } else {
                CLOSE_TIMEOUT
            };
            self.socket.finish_within(time_limit);
            // Stop counting the connection against the limits before the client sees `close-ok`,
            // because it may reconnect immediately.
            self.accounting.opened = None;
        } else if let Some(opened) = &mut self.accounting.opened {
            opened.keep_channels(self.session.client.channel_count());
        }
    }

    /// Adds the session's publishes to the statistics of their exchanges.
    pub(super) fn count_exchanges(&mut self) {
        let counts = self.session.client.take_exchange_counts();
        self.server
            .statistics
            .exchanges
            .add(self.session.client.vhost(), counts);
    }
}

/// Logs why the session closed a channel or the connection. `claimed` is the unauthenticated user
/// name.
fn log_notice(notice: &Notice, client: &Client, claimed: Option<&str>) {
    let user = if client.user().is_empty() {
        claimed.unwrap_or_default()
    } else {
        client.user()
    };
    match notice.cause {
        // Failed logins are already in the audit log.
        Some((method, ReplyCode::AccessRefused)) if !client.user().is_empty() => {
            let object = Object {
                vhost: client.vhost(),
                name: "",
            };
            audit_log::refused(user, method, object, &notice.text);
        }
        Some((method @ "connection.open", ReplyCode::NotAllowed)) => {
            audit_log::refused(user, method, Object::default(), &notice.text)
        }
        // A shutdown or an administrator has closed the connection, so the client has done nothing wrong.
        Some((_, ReplyCode::ConnectionForced)) => info!(user, reason = notice.text, "closed"),
        _ => warn!(user, reason = notice.text, "closed"),
    }
}
