//! Flow control: slows publishers down while they outpace a queue's consumers.
//!
//! Without it, latency keeps growing even though the consumers run at full speed. It applies only to queues whose
//! consumers are fast and could clear the backlog within a second. Any other queue acts as a buffer and never slows its
//! publishers.

use super::Queue;

/// Interval in which completed messages are counted, in milliseconds.
const INTERVAL_MILLIS: u64 = 100;

/// Rate in messages per second at which consumers count as fast. Such consumers do little but receive, so their
/// throughput rises when publishers leave them more CPU.
const FAST: u64 = 50_000;

/// Minimum backlog for flow control. Consumers need some messages to work on while publishers are paused.
const BACKLOG: u64 = 10_000;

/// The rate at which consumers complete messages: acknowledge them, reject them without requeue, or take them with
/// automatic acknowledgement.
#[derive(Debug, Default)]
pub(super) struct CompletionRate {
    /// Start of the current interval in milliseconds since the Unix epoch.
    since_ms: u64,
    /// Number of completed messages before the current interval.
    before: u64,
    /// Messages per second in the last two complete intervals.
    per_second: [u64; 2],
}

impl CompletionRate {
    /// Updates the rate. `completed` is the running total since the process started.
    pub(super) fn update(&mut self, completed: u64, now_ms: u64) {
        let elapsed = now_ms.saturating_sub(self.since_ms);
        if elapsed < INTERVAL_MILLIS {
            return;
        }
        let rate = (completed - self.before) * 1_000 / elapsed;
        self.per_second = [self.per_second[1], rate];
        self.since_ms = now_ms;
        self.before = completed;
    }

    /// Returns the lower of the last two intervals' rates, because a slow consumer that acknowledges in bulk looks fast
    /// for a single interval.
    pub(super) fn per_second(&self) -> u64 {
        self.per_second[0].min(self.per_second[1])
    }
}

impl Queue {
    /// Returns whether the queue's publishers should be slowed down.
    pub(super) fn is_lagging(&self, now_ms: u64) -> bool {
        let ready = self.store.ready();
        if ready < BACKLOG || !self.is_stalled(now_ms) {
            return false;
        }
        let rate = self.activity.completions_per_second();
        rate >= FAST && rate >= ready
    }
}
