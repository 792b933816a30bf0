//! Distinguishes a pause of this process from other nodes being unresponsive.
//!
//! A paused process receives no messages, and shouldn't blame its peers for that. Peer timeouts are therefore measured in
//! *running time*, which excludes this process's own stalls. Leases and the promise not to vote use real time, because the other
//! nodes may have kept running.

use core::time::Duration;

use super::Node;
use crate::event::Event;
use crate::timing::HEARTBEAT;

/// Running time stops advancing after this long without a tick. Ticks are due every [`HEARTBEAT`].
const TICK_GAP_MAX: Duration = Duration::from_millis(500);

/// The total length of interruptions since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stalls {
    /// Total time for which this process was stalled, as reported by [`Event::Stalled`].
    pub own: Duration,
    /// Total time between this leader's lease expiring and being renewed.
    pub without_lease: Duration,
}

/// Converts between real time and running time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunningClock {
    ticked_at: Duration,
    /// How far running time lagged behind real time at the last tick.
    omitted: Duration,
}

impl RunningClock {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            ticked_at: now,
            omitted: Duration::ZERO,
        }
    }

    /// Converts real time to running time. The result is too early for times before the last stall.
    pub(super) fn running(&self, real: Duration) -> Duration {
        // After a stall, other calls can arrive before the tick that detects it.
        let limited = real.min(self.ticked_at + TICK_GAP_MAX);
        limited.saturating_sub(self.omitted)
    }

    /// Converts running time to real time, assuming no further stalls.
    pub(super) fn real(&self, running: Duration) -> Duration {
        running + self.omitted
    }

    pub(super) fn next_tick(&self) -> Duration {
        self.ticked_at + HEARTBEAT
    }

    /// Records a tick. Returns how late it was, if that is long enough to count as a stall.
    pub(super) fn tick(&mut self, now: Duration) -> Option<Duration> {
        let gap = now.saturating_sub(self.ticked_at);
        self.ticked_at = now;
        self.omitted += gap.checked_sub(TICK_GAP_MAX)?;
        gap.checked_sub(HEARTBEAT)
    }
}

impl Node {
    /// Converts `now` to running time, which excludes the time for which this process was stalled.
    pub fn running_time(&self, now: Duration) -> Duration {
        self.clock.running(now)
    }

    /// Returns the total length of interruptions so far.
    pub fn stalls(&self) -> Stalls {
        self.stalls
    }

    /// Advances the running time, and reports a stall that has just ended.
    pub(super) fn tick_clock(&mut self) {
        if let Some(duration) = self.clock.tick(self.now) {
            self.stalls.own += duration;
            self.events.push_back(Event::Stalled { duration });
        }
        if self.is_leader() {
            self.had_leader_at = self.running_time(self.now);
        }
    }
}
