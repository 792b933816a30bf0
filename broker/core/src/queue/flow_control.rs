//! Flow control: publishers wait while they outrun the consumers of a queue.
//!
//! Otherwise each message waits longer than the one before, although consumers take messages as fast as they can. This
//! concerns only queues whose consumers are fast, and would need at most a second for the backlog. All other queues are
//! buffers, and slow no publisher.

use super::Queue;

/// Interval in which completed messages are counted, in milliseconds.
const INTERVAL_MILLIS: u64 = 100;

/// Messages per second from which consumers are fast. Such consumers do little besides receiving, so they get more
/// messages if publishers leave them the CPU.
const FAST: u64 = 50_000;

/// Number of ready messages below which publishers do not wait. Consumers need some during the pause of a publisher.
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
    /// Updates the rate. `completed`: the number of messages since the process started.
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

    /// Returns the lower rate of two intervals. Slow consumers that acknowledge many messages at once are fast in one
    /// interval only.
    pub(super) fn per_second(&self) -> u64 {
        self.per_second[0].min(self.per_second[1])
    }
}

impl Queue {
    /// Returns whether publishers have to wait for the consumers.
    pub(super) fn is_outrun(&self) -> bool {
        let ready = self.store.ready();
        if ready < BACKLOG || !self.is_stalled() {
            return false;
        }
        let rate = self.activity.completions_per_second();
        rate >= FAST && rate >= ready
    }
}
