//! Recognises messages that a worker holds for later, so that they don't cause warnings about long jobs.
//!
//! Celery keeps a task with an ETA or a retry countdown unacknowledged until it is due, and raises its prefetch count by one
//! in the meantime. Stopping such a worker interrupts nothing.

use crate::statistics::Statistics;

#[derive(Debug, Default)]
pub(crate) struct PostponedJobs {
    /// The prefetch count of a worker without postponed jobs, as far as we know.
    base_prefetch: Option<u64>,
    are_held: bool,
}

impl PostponedJobs {
    /// Returns whether workers have postponed a job since they last held no messages.
    pub(crate) fn are_held(&self) -> bool {
        self.are_held
    }

    /// Records new statistics. Returns true if they reveal that earlier ones included postponed jobs.
    pub(crate) fn record(&mut self, statistics: &Statistics) -> bool {
        let counts = statistics.peers.iter().map(|peer| peer.prefetch);
        let counts = counts.filter(|count| *count > 0);
        let lowest = counts.clone().min();
        if statistics.unacked == 0 {
            self.are_held = false;
            self.base_prefetch = lowest.or(self.base_prefetch);
            return false;
        }
        let Some(lowest) = lowest else {
            return false;
        };
        // A worker that starts with a postponed job shows its base only when that job is due.
        let was_raised = self.base_prefetch.is_some_and(|base| lowest < base);
        let base = self.base_prefetch.unwrap_or(lowest).min(lowest);
        self.base_prefetch = Some(base);
        self.are_held |= was_raised || counts.max() > Some(base);
        was_raised
    }
}
