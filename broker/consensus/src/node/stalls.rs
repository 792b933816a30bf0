//! Tells the stalls of this process from the silence of other nodes.
//!
//! A process that stands still receives no messages. So it measures the silence of others in *running time*, which omits its
//! own stalls. Leases and the promise not to vote use the real time, because the other nodes may have continued.

use core::time::Duration;

use super::Node;
use crate::event::Event;
use crate::timing::HEARTBEAT;

/// Time without a tick after which the running time stops. Ticks are due every [`HEARTBEAT`].
const TICK_GAP_MAX: Duration = Duration::from_millis(500);

/// The sums of all interruptions since the start of a node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stalls {
    /// The sum of all [`Event::Stalled`].
    pub own: Duration,
    /// Time between the ends of a leader's leases and their renewals.
    pub without_lease: Duration,
}

/// Converts between the real time and the running time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RunningClock {
    ticked_at: Duration,
    /// The difference of both times at the last tick.
    omitted: Duration,
}

impl RunningClock {
    pub(super) fn new(now: Duration) -> Self {
        Self {
            ticked_at: now,
            omitted: Duration::ZERO,
        }
    }

    /// Returns the running time of a moment. For a moment before the last stall, the result is too early.
    pub(super) fn running(&self, real: Duration) -> Duration {
        // After a stall, other calls can come before the next tick.
        let limited = real.min(self.ticked_at + TICK_GAP_MAX);
        limited.saturating_sub(self.omitted)
    }

    /// Returns the moment at which the running time reaches a value, unless the process stalls again.
    pub(super) fn real(&self, running: Duration) -> Duration {
        running + self.omitted
    }

    pub(super) fn next_tick(&self) -> Duration {
        self.ticked_at + HEARTBEAT
    }

    /// Notes that the process runs. Returns the delay of this tick, if it counts as a stall.
    pub(super) fn tick(&mut self, now: Duration) -> Option<Duration> {
        let gap = now.saturating_sub(self.ticked_at);
        self.ticked_at = now;
        self.omitted += gap.checked_sub(TICK_GAP_MAX)?;
        gap.checked_sub(HEARTBEAT)
    }
}

impl Node {
    /// Returns the time `now` without the stalls of this process.
    pub fn running_time(&self, now: Duration) -> Duration {
        self.clock.running(now)
    }

    /// Returns the sums of all interruptions.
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
