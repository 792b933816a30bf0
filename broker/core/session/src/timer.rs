//! Heartbeats and deadlines.

use warren_model::Instant;

use crate::client::Waiting;
use crate::close::Departure;
use crate::limits::CLOSE_MILLIS;
use crate::{Client, ClientEvent, Notice, Phase, SessionOutput};

/// The negotiated heartbeat interval, and when the next heartbeat is due.
#[derive(Debug)]
pub(super) struct Heartbeat {
    /// Zero if heartbeats are off.
    interval_millis: u64,
    next_send: Instant,
}

impl Heartbeat {
    pub(super) fn new(interval_secs: u16) -> Self {
        Self {
            interval_millis: u64::from(interval_secs) * 1_000,
            next_send: Instant(0),
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.interval_millis > 0
    }

    /// Schedules the next heartbeat. Like RabbitMQ, we send two per interval.
    pub(super) fn schedule(&mut self, now: Instant) {
        self.next_send = now.after_millis(self.interval_millis / 2);
    }

    /// Returns when a client that was last heard from at `now` counts as unresponsive.
    pub(super) fn timeout_after(&self, now: Instant) -> Instant {
        now.after_millis(3 * self.interval_millis)
    }
}

impl Client {
    /// Returns when [`Session::tick`](crate::Session::tick) should next be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let beats = self.is_open() && self.heartbeat.is_on();
        match self.phase {
            Phase::Closed | Phase::Left => None,
            Phase::Open => {
                let beat = beats.then(|| self.deadline.min(self.heartbeat.next_send));
                let deletions = match &self.waiting {
                    Some(Waiting::Deletions(it)) => Some(it.deadline.unwrap_or(Instant(0))),
                    _ => None,
                };
                let check = self.full_channels.deadline();
                let deadlines = [beat, deletions, self.expiry_deadline(), check];
                deadlines.into_iter().flatten().min()
            }
            Phase::Opening | Phase::Closing => Some(self.deadline),
        }
    }

    /// Records that the client is alive.
    pub(crate) fn record_input(&mut self, now: Instant) {
        if self.is_open() && self.heartbeat.is_on() {
            self.deadline = self.heartbeat.timeout_after(now);
        }
    }

    /// Extends the heartbeat deadline. Call this while not reading from the socket, since the
    /// client's heartbeats may be sitting there unread.
    pub fn extend_deadline(&mut self, now: Instant) {
        if self.is_open() && self.heartbeat.is_on() {
            self.deadline = self
                .deadline
                .max(now.after_millis(self.heartbeat.interval_millis));
        }
    }

    /// Sends heartbeats and handles deadlines that have passed.
    pub(crate) fn tick(&mut self, now: Instant, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(deletions)) = &mut self.waiting {
            let end = now.after_millis(CLOSE_MILLIS);
            if now >= *deletions.deadline.get_or_insert(end) {
                return self.skip_deletions(out);
            }
        }
        if matches!(self.phase, Phase::Closing) && self.deadline == Instant(0) {
            self.deadline = now.after_millis(CLOSE_MILLIS);
        }
        self.check_full_channels(now, out);
        if self.next_deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        if now >= self.deadline && self.is_open() && !self.is_reading() {
            // We stopped reading, so the client's heartbeats may be unread. Allow another interval.
            self.deadline = now.after_millis(self.heartbeat.interval_millis);
        } else if now >= self.deadline {
            // The client is unresponsive, so don't bother sending a close frame.
            out.notices.push(Notice::from(match self.phase {
                Phase::Opening => "the client did not finish its handshake in time",
                Phase::Open => "no data from the client for three heartbeat intervals",
                Phase::Closing | Phase::Closed | Phase::Left => {
                    "the client did not answer connection.close"
                }
            }));
            self.waiting = None;
            self.leave_queues(Departure::Failed, out);
            self.phase = Phase::Closed;
        } else {
            out.emit(ClientEvent::Heartbeat);
            self.heartbeat.schedule(now);
        }
    }
}
