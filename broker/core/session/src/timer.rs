//! Heartbeats and deadlines.

use super::close::Departure;
use super::{Notice, Session, SessionOutput, State, Waiting};
use crate::limits::CLOSE_MILLIS;
use crate::time::Instant;

impl Session {
    /// Returns when [`Self::tick`] should next be called.
    pub fn next_deadline(&self) -> Option<Instant> {
        let beats = self.is_open() && self.heartbeat_millis > 0;
        match self.state {
            State::Closed | State::Left => None,
            State::Running => {
                let beat = beats.then(|| self.deadline.min(self.next_heartbeat));
                let deletions = match &self.waiting {
                    Some(Waiting::Deletions(it)) => Some(it.deadline.unwrap_or(Instant(0))),
                    _ => None,
                };
                let check = self
                    .may_have_full_channel
                    .then_some(self.next_channel_check);
                let deadlines = [beat, deletions, self.expiry_deadline(), check];
                deadlines.into_iter().flatten().min()
            }
            State::Opening(_) | State::Closing => Some(self.deadline),
        }
    }

    /// Extends the heartbeat deadline. Call this while not reading from the socket, since the
    /// client's heartbeats may be sitting there unread.
    pub fn extend_deadline(&mut self, now: Instant) {
        if self.is_open() && self.heartbeat_millis > 0 {
            self.deadline = self.deadline.max(now.after_millis(self.heartbeat_millis));
        }
    }

    /// Sends heartbeats and handles deadlines that have passed.
    pub fn tick(&mut self, now: Instant, out: &mut SessionOutput) {
        if let Some(Waiting::Deletions(deletions)) = &mut self.waiting {
            let end = now.after_millis(CLOSE_MILLIS);
            if now >= *deletions.deadline.get_or_insert(end) {
                return self.skip_deletions(out);
            }
        }
        if matches!(self.state, State::Closing) && self.deadline == Instant(0) {
            self.deadline = now.after_millis(CLOSE_MILLIS);
        }
        self.close_if_expired(now, out);
        self.check_full_channels(now, out);
        if self.next_deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        if now >= self.deadline && self.is_open() && !self.is_reading() {
            // We stopped reading, so the client's heartbeats may be unread. Allow another interval.
            self.deadline = now.after_millis(self.heartbeat_millis);
        } else if now >= self.deadline {
            // The client is unresponsive, so don't bother sending a close frame.
            out.notices.push(Notice::from(match self.state {
                State::Opening(_) => "the client did not finish its handshake in time",
                State::Running => "no data from the client for three heartbeat intervals",
                State::Closing | State::Closed | State::Left => {
                    "the client did not answer connection.close"
                }
            }));
            self.waiting = None;
            self.leave_queues(Departure::Failed, out);
            self.state = State::Closed;
        } else {
            out.frames.extend_from_slice(&warren_amqp::frame::HEARTBEAT);
            self.next_heartbeat = now.after_millis(self.heartbeat_millis / 2);
        }
    }
}
