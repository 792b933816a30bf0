//! Measures the time in which clients could not reach this leader, so that queues don't count it as their absence.
//!
//! A task [checks in](Downtime::track) twice a second, as long as the process runs, holds the lease and can write its log. Once a check-in is
//! overdue, all further time counts as downtime. Readers work that out themselves: after a stall, a queue's timer may fire
//! before the task has had a chance to run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use tokio::time::sleep;
use warren_storage::LogHandle;

use super::lease::Lease;

const CHECK_IN_INTERVAL: Duration = Duration::from_millis(500);

/// The time after a check-in until the next one is overdue. A stall is underestimated by at most this much.
const OVERDUE_AFTER: Duration = Duration::from_secs(1);

/// The total downtime of this leader. Clones share their state.
#[derive(Debug, Clone)]
pub struct Downtime(Arc<ArcSwap<CheckIn>>);

#[derive(Debug, Clone, Copy)]
struct CheckIn {
    at: Instant,
    /// The downtime up to `at`.
    total: Duration,
}

impl Downtime {
    /// Starts counting. The node is down until [`Self::track`] runs.
    pub fn start() -> Self {
        Self(Arc::new(ArcSwap::from_pointee(CheckIn {
            at: Instant::now(),
            total: Duration::ZERO,
        })))
    }

    /// Returns the downtime so far in milliseconds.
    ///
    /// It is rounded up to whole seconds, so that a shard reacts to an ongoing outage only once a second.
    pub fn millis(&self) -> u64 {
        let total = self.0.load().total_at(Instant::now());
        super::millis(total).next_multiple_of(1_000)
    }

    /// Records that clients can reach the node whenever it holds the lease and its disk responds. Never returns.
    pub async fn track(self, lease: Lease, log: LogHandle) {
        loop {
            // Shards stop processing acks and resume requests while their records back up, unless the cause is a full disk.
            let disk_stalls = log.unsynced_for() > Some(OVERDUE_AFTER) && !log.waits_for_space();
            if lease.is_valid() && !disk_stalls {
                let at = Instant::now();
                let total = self.0.load().total_at(at);
                self.0.store(Arc::new(CheckIn { at, total }));
            }
            sleep(CHECK_IN_INTERVAL).await;
        }
    }
}

impl CheckIn {
    fn total_at(&self, now: Instant) -> Duration {
        self.total + now.saturating_duration_since(self.at + OVERDUE_AFTER)
    }
}
