//! The lease, during which no other node can lead.
//!
//! A leader whose lease has lapsed serves no clients, but keeps them until the election timeout. A majority that answers in its
//! term renews the lease. Only processes that count for commits belong to that majority (rule 2), because another one may have
//! forgotten a later election. So a renewal proves as much as the commit of a new record, and does not wait for a disk.

use core::time::Duration;

use super::{Node, Role};
use crate::event::Event;
use crate::timing::LEASE;

/// The last valid lease of a leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LastLease {
    /// Running time of its start, or of the election.
    start: Duration,
    /// Real time of its end. `None`: the leader has had no lease yet.
    end: Option<Duration>,
}

impl LastLease {
    /// Returns the state of a leader that is elected at this running time.
    pub(super) fn none(start: Duration) -> Self {
        Self { start, end: None }
    }
}

impl Node {
    /// Returns whether this node may serve clients at the time `now`.
    pub fn serves(&self, now: Duration) -> bool {
        self.committed() > 0 && now < self.lease_end()
    }

    /// Returns the end of this leader's lease. Do not send data to clients afterwards, unless a later call returns a higher value.
    /// [`Duration::MAX`]: the node needs no other one. Zero: the node has no lease.
    pub fn lease_end(&self) -> Duration {
        if !self.is_leader() {
            return Duration::ZERO;
        }
        // The latest time at which this leader sent a heartbeat that a majority answered.
        match self.reached(Some(Duration::MAX), |replica| replica.leased) {
            Some(start) => start.saturating_add(LEASE),
            None => Duration::ZERO,
        }
    }

    /// Remembers a valid lease, and reports the end of a lapse.
    pub(super) fn note_lease(&mut self) {
        let end = self.lease_end();
        let Role::Leader(leadership) = &mut self.role else {
            return;
        };
        // Answers that always come too late must not keep the leader in office.
        if end <= self.now {
            return;
        }
        let last = &mut leadership.last_lease;
        // A stall of this process has its own event.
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

    /// Returns whether this leader has waited for a new lease until the election timeout.
    pub(super) fn has_lost_majority(&self) -> bool {
        let Role::Leader(leadership) = &self.role else {
            return false;
        };
        leadership.last_lease.start + self.election_timeout <= self.running_time(self.now)
    }
}
