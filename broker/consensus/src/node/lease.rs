//! The leader lease, during which no other node can be elected.
//!
//! When the lease expires, the leader stops serving clients but keeps them connected until the election timeout. It renews the
//! lease as soon as a majority responds in its term. Only processes that count towards commits count here (rule 2 of the
//! specification), because any other may have forgotten a later election. A renewal is therefore as strong a guarantee as
//! committing a new record, without waiting for a disk.

use core::time::Duration;

use super::{Node, Role};
use crate::event::Event;
use crate::timing::LEASE;

/// The most recent valid lease that a leader held.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastLease {
    /// When the lease started, in running time. Before the first lease, the time of the election.
    start: Duration,
    /// When the lease expires, in real time. `None` before the first lease.
    end: Option<Duration>,
}

impl LastLease {
    /// Returns the initial state for a leader elected at running time `start`.
    pub(super) fn none(start: Duration) -> Self {
        Self { start, end: None }
    }
}

impl Node {
    /// Returns whether this node may serve clients at the time `now`.
    pub fn serves(&self, now: Duration) -> bool {
        self.committed() > 0 && now < self.lease_end()
    }

    /// Returns when this leader's lease expires. Don't send data to clients after that, unless a later call returns a later time.
    /// Returns [`Duration::MAX`] for a sole voter, and zero if the node has no lease.
    pub fn lease_end(&self) -> Duration {
        if !self.is_leader() {
            return Duration::ZERO;
        }
        // The lease starts at the send time of the latest heartbeat that a majority responded to.
        match self.reached(Some(Duration::MAX), |replica| replica.leased) {
            Some(start) => start.saturating_add(LEASE),
            None => Duration::ZERO,
        }
    }

    /// Records the current lease if it is valid, and reports a renewal if the previous one had expired.
    pub(super) fn note_lease(&mut self) {
        let end = self.lease_end();
        let Role::Leader(leadership) = &mut self.role else {
            return;
        };
        // Responses that always arrive too late must not keep the leader from stepping down.
        if end <= self.now {
            return;
        }
        let last = &mut leadership.last_lease;
        // Don't report an expiry caused by our own stall, which has a separate event.
        let were_others_silent = last.start + LEASE <= self.clock.running(self.now);
        let start = end.saturating_sub(LEASE).min(self.now);
        last.start = last.start.max(self.clock.running(start));
        if let Some(last_end) = last.end.replace(end)
            && let Some(after) = self.now.checked_sub(last_end)
        {
            self.stalls.without_lease += after;
            if were_others_silent {
                self.events.push_back(Event::LeaseRenewed { after });
            }
        }
    }

    /// Returns whether this leader has gone a full election timeout without renewing its lease.
    pub(super) fn has_lost_majority(&self) -> bool {
        let Role::Leader(leadership) = &self.role else {
            return false;
        };
        leadership.last_lease.start + self.election_timeout <= self.running_time(self.now)
    }
}
