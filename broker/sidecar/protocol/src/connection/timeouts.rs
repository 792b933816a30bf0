//! Heartbeats, and the time in which application and broker have to answer.
//!
//! A silent broker may only have paused, and the end of its connection deletes the application's exclusive queues. So the
//! sidecar keeps a silent connection until a broker has answered a second one, its *replacement*. If it does end, an application that has lost
//! temporary queues or direct replies gets an error.

use warren_amqp::ReplyCode;
use warren_amqp::frame::HEARTBEAT;

use super::application::ApplicationState;
use super::broker::BrokerState;
use super::{Connection, Output};
use crate::declarations::Declarations;
use crate::error::Refusal;
use crate::limits::{BROKER_HEARTBEAT_SECS, BROKER_SILENCE_MILLIS, OPEN_MILLIS};

/// Milliseconds between heartbeats of the broker.
const BROKER_HEARTBEAT: u64 = BROKER_HEARTBEAT_SECS as u64 * 1_000;

/// Milliseconds without data after which the broker counts as silent (AMQP 0-9-1 §4.2.7).
const SILENT_AFTER: u64 = 2 * BROKER_HEARTBEAT;

/// The pseudo-queue for direct replies. Its address changes with each connection to the broker.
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

    /// Reports that the timer for [`Self::next_deadline`] has ended at `now`. If that is late, the sidecar has stalled and could
    /// not read heartbeats. The delay therefore does not count as silence of the application or the broker.
    pub fn discount_stall(&mut self, now: u64) {
        let delay = now.saturating_sub(self.next_deadline().unwrap_or(now));
        if delay > SILENT_AFTER {
            self.silent_until = Some(now);
        }
        self.application_read = now.min(self.application_read + delay);
        self.broker_read = now.min(self.broker_read + delay);
    }

    /// Sends heartbeats that are due and ends connections whose time has passed.
    pub fn tick(&mut self, now: u64, out: &mut Output) {
        self.now = now;
        if self.deadline.is_some_and(|deadline| deadline <= now) {
            out.notices
                .push("the application has not answered in time".into());
            self.end_application();
        }
        if self.open_deadline().is_some_and(|deadline| deadline <= now) {
            self.open_application(out);
        }
        if self.is_time_over() && self.gives_up() {
            self.refuse_after_waiting(out);
        }
        if !self.reads_application(out) {
            // The application waits for the broker, and cannot send more.
            self.turn_progress = now;
        }
        if self.turn_deadline().is_some_and(|deadline| deadline <= now) {
            out.notices.push(
                "the application has not finished a message in time, and others wait for its memory"
                    .into(),
            );
            self.application_left(out);
        }
        self.sync_if_due(out);
        self.application_heartbeats(out);
        self.broker_heartbeats(out);
    }

    /// Returns true if the application gets an error when the broker does not accept it in time.
    fn gives_up(&self) -> bool {
        match self.application {
            ApplicationState::Running | ApplicationState::Closing => {
                !self.is_accepted || self.is_refused()
            }
            // The last publishes wait until the broker is reachable.
            ApplicationState::Left => self.is_refused() && !self.keeps_publishes(),
            _ => false,
        }
    }

    fn refuse_after_waiting(&mut self, out: &mut Output) {
        let reason = self.failure.clone().map_or_else(
            || "the broker does not answer".into(),
            |failure| failure.text,
        );
        let text = alloc::format!(
            "no connection to the broker within {} s: {reason}",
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

    /// Returns whether publishes outlast a refusal, because their permission may return. They must not block the other
    /// connections, or the end of the pod.
    fn keeps_publishes(&self) -> bool {
        self.is_accepted
            && self.entrusted_publishes() > 0
            && !self.is_buffer_full
            && !self.is_stopping
    }

    /// Milliseconds between heartbeats of the application, or 0 without heartbeats.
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
        // An application that neither reads nor can be read ends like one without heartbeats.
        if !self.reads_application(out) && (self.reads_broker(out) || out.application.is_empty()) {
            self.application_read = self.now;
        }
        if self.now.saturating_sub(self.application_read) > 3 * interval {
            out.notices
                .push("the application has sent no heartbeat in time".into());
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
            out.close_broker = Some("the broker has sent no heartbeat in time".into());
        }
    }

    /// Returns true while the broker is silent. The caller then opens a second connection, and calls
    /// [`Self::replacement_answered`] when a broker answers it.
    pub fn needs_replacement(&self) -> bool {
        self.silence_limit.is_some()
    }

    /// Limits the wait for the silent connection to one more heartbeat interval. A broker that continues after a pause
    /// answers both connections in any order, and TCP repeats lost packets later than it sends new ones.
    pub fn replacement_answered(&mut self, now: u64) {
        if let Some(limit) = &mut self.silence_limit {
            *limit = now.saturating_sub(self.broker_read) + BROKER_HEARTBEAT;
        }
    }

    /// Counts the silence of the broker from `now` on.
    pub(super) fn end_silence(&mut self, now: u64) {
        if now.saturating_sub(self.broker_read) > SILENT_AFTER {
            self.silent_until = Some(now);
        }
        self.broker_read = now;
        self.silence_limit = None;
    }

    /// Closes the application's connection if the broker connection has ended because of a silence, and has taken temporary
    /// queues or the direct reply address with it. Other clients kept sending there, and would have reached the application
    /// without the sidecar. Client libraries recover from a lost connection, but not from a lost channel.
    pub(super) fn report_loss_after_silence(&mut self, out: &mut Output) {
        // When the network returns, old heartbeats arrive before the end of the connection.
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
            "the connection to the broker timed out, so messages for '{queue}' may be lost; reconnect and repeat pending requests"
        );
        self.refuse_but_keep_publishes(&Refusal::new(ReplyCode::ConnectionForced, text), out);
    }

    /// Closes the application's connection, but still delivers its publishes and acknowledgements.
    fn refuse_but_keep_publishes(&mut self, refusal: &Refusal, out: &mut Output) {
        self.send_refusal(refusal, out);
        self.stop_consuming();
        // The next connection of the application may own its exclusive queues by then.
        self.declarations = Declarations::default();
    }

    /// Returns the time at which the broker becomes silent, or has been silent for too long.
    fn silence_deadline(&self) -> Option<u64> {
        if self.broker == BrokerState::Disconnected {
            return None;
        }
        Some(self.broker_read + self.silence_limit.unwrap_or(SILENT_AFTER) + 1)
    }

    /// Starts the time in which the broker has to accept the application.
    pub(super) fn begin_opening(&mut self) {
        self.application = ApplicationState::Opening;
        self.deadline = None;
        self.waiting_since = Some(self.now);
    }

    /// Keeps the reason why the broker refuses the connection. The first refusal starts the time
    /// limit again.
    pub(super) fn record_refusal(&mut self, refusal: Refusal) {
        self.refused_since.get_or_insert(self.now);
        self.failure = Some(refusal);
    }

    /// Returns the time at which the application gets `connection.open-ok`, also without a broker.
    fn open_deadline(&self) -> Option<u64> {
        let since = self.waiting_since?;
        (self.application == ApplicationState::Opening).then(|| since.saturating_add(OPEN_MILLIS))
    }

    /// Returns true if the broker has not accepted the connection in time.
    pub(super) fn is_time_over(&self) -> bool {
        self.accept_deadline()
            .is_some_and(|deadline| deadline <= self.now)
    }

    /// Returns the time until which the broker has to accept the connection.
    fn accept_deadline(&self) -> Option<u64> {
        let since = self.refused_since.or(self.waiting_since)?;
        Some(since.saturating_add(self.settings.accept_millis))
    }
}
