//! Heartbeats and timeouts for both the application and the broker.
//!
//! An unresponsive broker may only have stalled, and closing the connection would delete the
//! application's exclusive queues. The sidecar therefore keeps the connection until a broker
//! answers a second one, the *replacement*. If the first connection does close, an application that
//! lost temporary queues or direct replies gets an error.

use warren_amqp::ReplyCode;
use warren_amqp::frame::HEARTBEAT;

use super::application::ApplicationState;
use super::broker::BrokerState;
use super::{Connection, Output};
use crate::declarations::Declarations;
use crate::error::Refusal;
use crate::limits::{BROKER_HEARTBEAT_SECS, BROKER_SILENCE_MILLIS, OPEN_MILLIS};

/// The broker's heartbeat interval in milliseconds.
const BROKER_HEARTBEAT: u64 = BROKER_HEARTBEAT_SECS as u64 * 1_000;

/// Milliseconds without traffic after which the broker is considered unresponsive (AMQP 0-9-1
/// §4.2.7).
const SILENT_AFTER: u64 = 2 * BROKER_HEARTBEAT;

/// The pseudo-queue for direct reply-to. Its reply address changes with every broker connection.
const DIRECT_REPLY_TO: &str = "amq.rabbitmq.reply-to";

impl Connection {
    /// Returns the time of the next [`Self::tick`].
    pub fn next_deadline(&self) -> Option<u64> {
        let accept_deadline = if self.gives_up() {
            self.accept_deadline()
        } else {
            None
        };
        let deadlines = [
            (self.application_interval() > 0)
                .then(|| self.application_heartbeat + self.application_interval() / 2),
            (self.broker != BrokerState::Disconnected)
                .then(|| self.broker_heartbeat + BROKER_HEARTBEAT / 2),
            self.silence_deadline(),
            self.open_deadline(),
            accept_deadline,
            self.deadline,
            self.turn_deadline(),
            self.sync_deadline(),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Call this when the timer for [`Self::next_deadline`] fires. If it fired late, the sidecar
    /// itself stalled and couldn't read heartbeats, so the delay isn't counted against the
    /// application or the broker.
    pub fn discount_stall(&mut self, now: u64) {
        let delay = now.saturating_sub(self.next_deadline().unwrap_or(now));
        if delay > SILENT_AFTER {
            self.silent_until = Some(now);
        }
        self.application_read = now.min(self.application_read + delay);
        self.broker_read = now.min(self.broker_read + delay);
    }

    /// Sends any heartbeats that are due and handles expired timeouts.
    pub fn tick(&mut self, now: u64, out: &mut Output) {
        self.now = now;
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            out.notices.push(
                "timed out waiting for the application to complete the open or close handshake"
                    .into(),
            );
            self.end_application();
        }
        if self.open_deadline().is_some_and(|deadline| deadline <= now) {
            self.open_application(out);
        }
        if self.is_time_over() && self.gives_up() {
            self.refuse_after_waiting(out);
        }
        if !self.reads_application(out) {
            // The application can't send while the sidecar isn't reading, so don't count this time
            // against it.
            self.turn_progress = now;
        }
        if self.turn_deadline().is_some_and(|deadline| deadline <= now) {
            out.notices.push(
                "disconnecting the application: it stalled partway through a message while other connections were waiting for memory"
                    .into(),
            );
            self.application_left(out);
        }
        self.sync_if_due(out);
        self.application_heartbeats(out);
        self.broker_heartbeats(out);
    }

    /// Returns true if the accept timeout applies in the current state.
    fn gives_up(&self) -> bool {
        match self.application {
            ApplicationState::Running | ApplicationState::Closing => {
                !self.is_accepted || self.is_refused()
            }
            // A disconnected application's publishes wait indefinitely for an unreachable broker.
            ApplicationState::Left => self.is_refused() && !self.keeps_publishes(),
            _ => false,
        }
    }

    fn refuse_after_waiting(&mut self, out: &mut Output) {
        let reason = self.failure.clone().map_or_else(
            || "the broker did not respond".into(),
            |failure| failure.text,
        );
        let text = alloc::format!(
            "failed to connect to the broker within {} s: {reason}",
            self.settings.accept_millis / 1_000
        );
        let refusal = Refusal::new(ReplyCode::NotAllowed, text);
        if self.application == ApplicationState::Left {
            self.failure = None;
            self.drop_publishes(&refusal, out);
        } else if self.keeps_publishes() {
            self.refuse_but_keep_publishes(&refusal, out);
            out.notices.push(alloc::format!(
                "keeping publishes until the broker accepts them: {}",
                self.entrusted_publishes()
            ));
        } else {
            self.refuse_application(&refusal, out);
        }
    }

    /// Returns whether to keep buffered publishes after the broker refuses the connection, in case
    /// access is restored. They are dropped if they would block other connections or the pod's
    /// shutdown.
    fn keeps_publishes(&self) -> bool {
        self.is_accepted
            && self.entrusted_publishes() > 0
            && !self.is_buffer_full
            && !self.is_stopping
    }

    /// The application's heartbeat interval in milliseconds, or 0 if heartbeats are off.
    fn application_interval(&self) -> u64 {
        match self.application {
            ApplicationState::Opening | ApplicationState::Running | ApplicationState::Closing => {
                u64::from(self.tune.heartbeat) * 1_000
            }
            _ => 0,
        }
    }

    fn application_heartbeats(&mut self, out: &mut Output) {
        let interval = self.application_interval();
        if interval == 0 {
            return;
        }
        if self.now >= self.application_heartbeat + interval / 2 {
            self.application_heartbeat = self.now;
            if out.application.is_empty() {
                out.application.end().extend_from_slice(&HEARTBEAT);
            }
        }
        // Don't expect heartbeats while the sidecar isn't reading, unless the application has
        // stopped reading too.
        if !self.reads_application(out) && (self.reads_broker(out) || out.application.is_empty()) {
            self.application_read = self.now;
        }
        if self.now.saturating_sub(self.application_read) > 3 * interval {
            out.notices
                .push("disconnecting the application: missed heartbeats".into());
            self.application_left(out);
        }
    }

    fn broker_heartbeats(&mut self, out: &mut Output) {
        if self.broker == BrokerState::Disconnected {
            return;
        }
        if self.now >= self.broker_heartbeat + BROKER_HEARTBEAT / 2 {
            self.broker_heartbeat = self.now;
            if out.broker.is_empty() && self.broker.is_open() {
                out.broker.end().extend_from_slice(&HEARTBEAT);
            }
        }
        if !self.reads_broker(out) {
            self.end_silence(self.now);
        }
        let silence = self.now.saturating_sub(self.broker_read);
        if silence <= SILENT_AFTER {
            return;
        }
        let limit = *self.silence_limit.get_or_insert(BROKER_SILENCE_MILLIS);
        let is_in_use = self.application == ApplicationState::Running && self.broker.is_open();
        if !is_in_use || silence > limit {
            out.close_broker = Some("missed heartbeats from the broker".into());
        }
    }

    /// Returns true while the broker is unresponsive. The caller should then open a second
    /// connection and call [`Self::replacement_answered`] when a broker answers it.
    pub fn needs_replacement(&self) -> bool {
        self.silence_limit.is_some()
    }

    /// Gives the unresponsive connection one more heartbeat interval to recover. A broker that
    /// comes back from a stall may answer the two connections in either order, and TCP
    /// retransmissions can arrive later than new packets.
    pub fn replacement_answered(&mut self, now: u64) {
        if let Some(limit) = &mut self.silence_limit {
            *limit = now.saturating_sub(self.broker_read) + BROKER_HEARTBEAT;
        }
    }

    /// Resets the broker's heartbeat timeout at `now`.
    pub(super) fn end_silence(&mut self, now: u64) {
        if now.saturating_sub(self.broker_read) > SILENT_AFTER {
            self.silent_until = Some(now);
        }
        self.broker_read = now;
        self.silence_limit = None;
    }

    /// Closes the application's connection if a broker timeout cost it temporary queues or its
    /// direct reply-to address.
    ///
    /// Other clients kept sending to those during the timeout, and without the sidecar their
    /// messages would have arrived. The error closes the whole connection because client libraries
    /// recover from that, but not from a closed channel.
    pub(super) fn report_loss_after_silence(&mut self, out: &mut Output) {
        // When the network recovers, stale heartbeats arrive just before the connection closes.
        let was_silent = self
            .silent_until
            .take()
            .is_some_and(|until| self.now <= until + BROKER_HEARTBEAT);
        let was_in_use =
            self.application == ApplicationState::Running && self.waiting_since.is_none();
        if !was_silent || !was_in_use {
            return;
        }
        let mut consumers = self
            .channels
            .values()
            .flat_map(|channel| channel.consumers.values());
        let queue = match self.declarations.connection_bound_queue() {
            Some(queue) => queue,
            None if consumers.any(|consumer| consumer.reads(DIRECT_REPLY_TO)) => DIRECT_REPLY_TO,
            None => return,
        };
        let text = alloc::format!(
            "the connection to the broker timed out, so messages for '{queue}' may have been lost; reconnect and retry pending requests"
        );
        self.refuse_but_keep_publishes(&Refusal::new(ReplyCode::ConnectionForced, text), out);
    }

    /// Closes the application's connection, but still sends its buffered publishes and
    /// acknowledgements to the broker.
    fn refuse_but_keep_publishes(&mut self, refusal: &Refusal, out: &mut Output) {
        self.send_refusal(refusal, out);
        self.stop_consuming();
        // Don't restore exclusive queues, which the application's next connection may own by then.
        self.declarations = Declarations::default();
    }

    /// Returns when the broker will be considered unresponsive or, if it already is, when to give
    /// up on it.
    fn silence_deadline(&self) -> Option<u64> {
        if self.broker == BrokerState::Disconnected {
            return None;
        }
        Some(self.broker_read + self.silence_limit.unwrap_or(SILENT_AFTER) + 1)
    }

    /// Starts the accept timeout.
    pub(super) fn begin_opening(&mut self) {
        self.application = ApplicationState::Opening;
        self.deadline = None;
        self.waiting_since = Some(self.now);
    }

    /// Records why the broker refused the connection. The first refusal restarts the accept
    /// timeout.
    pub(super) fn record_refusal(&mut self, refusal: Refusal) {
        self.refused_since.get_or_insert(self.now);
        self.failure = Some(refusal);
    }

    /// Returns when to send the application `connection.open-ok` even if the broker hasn't accepted
    /// it yet.
    fn open_deadline(&self) -> Option<u64> {
        let since = self.waiting_since?;
        (self.application == ApplicationState::Opening).then(|| since.saturating_add(OPEN_MILLIS))
    }

    /// Returns true if the accept timeout has expired.
    pub(super) fn is_time_over(&self) -> bool {
        self.accept_deadline()
            .is_some_and(|deadline| deadline <= self.now)
    }

    /// Returns when the accept timeout expires.
    fn accept_deadline(&self) -> Option<u64> {
        let since = self.refused_since.or(self.waiting_since)?;
        Some(since.saturating_add(self.settings.accept_millis))
    }
}
