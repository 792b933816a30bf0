//! The sequence numbers that a queue may deliver to claimants.
//!
//! A new leader must know which messages claimants can hold, but a log command for each delivery would make each one wait for
//! a commit. The queue therefore logs a bound ahead of its deliveries:
//!
//! ```text
//! sequence   ──── delivered ────┤──── ahead ────┤
//!                             wanted          logged
//! ```
//!
//! A claimant gets only messages below a committed bound. The distance grows with the rate of deliveries, so they rarely wait.

/// The smallest distance, which slow consumers have. After a restart, this many messages can wait although nobody holds them.
const AHEAD_MIN: u64 = 16;

const AHEAD_MAX: u64 = 1 << 16;

/// If a bound has lasted for fewer milliseconds, the next distance is larger.
const FAST_MILLIS: u64 = 100;

/// If a bound has lasted for more milliseconds, the next distance is the smallest.
const SLOW_MILLIS: u64 = 1_000;

/// The bounds of one queue in one epoch.
#[derive(Debug, Default)]
pub(super) struct ClaimWindow {
    /// The sequence number behind the highest one that a claimant has got or waits for.
    wanted: u64,
    logged: u64,
    committed: u64,
    ahead: u64,
    /// The time of the last [`Self::extend`] with a result, in milliseconds since the Unix epoch.
    extended_at: u64,
}

impl ClaimWindow {
    /// Returns the window of a replay whose last bound is `logged`.
    pub(super) fn replayed(logged: u64) -> Self {
        Self {
            logged,
            ..Self::default()
        }
    }

    /// Returns the last bound that the queue has logged.
    pub(super) fn logged(&self) -> u64 {
        self.logged
    }

    /// Records that a claimant is about to get the message with this sequence number.
    #[inline]
    pub(super) fn want(&mut self, sequence: u64) {
        self.wanted = self.wanted.max(sequence + 1);
    }

    /// Returns whether a committed bound covers this sequence number.
    #[inline]
    pub(super) fn contains(&self, sequence: u64) -> bool {
        sequence < self.committed
    }

    /// Returns the next bound to log, if the deliveries have used half of the distance.
    pub(super) fn extend(&mut self, now_ms: u64) -> Option<u64> {
        if self.wanted + self.ahead / 2 <= self.logged {
            return None;
        }
        let lasted = now_ms.saturating_sub(self.extended_at);
        if self.ahead == 0 || lasted > SLOW_MILLIS {
            self.ahead = AHEAD_MIN;
        } else if lasted < FAST_MILLIS {
            self.ahead = (4 * self.ahead).min(AHEAD_MAX);
        }
        self.extended_at = now_ms;
        self.logged = self.logged.max(self.wanted + self.ahead);
        Some(self.logged)
    }

    /// Records the commit of a bound.
    pub(super) fn commit(&mut self, below: u64) {
        self.committed = self.committed.max(below);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Delivers `count` messages, one in each `interval_micros`. Returns the number of bounds and the last distance.
    fn deliver(window: &mut ClaimWindow, count: u64, interval_micros: u64) -> (usize, u64) {
        let first = window.wanted;
        let began_ms = window.extended_at;
        let mut bounds = 0;
        for index in 0..count {
            window.want(first + index);
            if let Some(below) = window.extend(began_ms + index * interval_micros / 1_000) {
                window.commit(below);
                bounds += 1;
            }
            assert!(window.contains(first + index));
        }
        (bounds, window.ahead)
    }

    #[test]
    fn fast_deliveries_need_few_bounds() {
        let (bounds, _) = deliver(&mut ClaimWindow::default(), 100_000, 10);
        assert!(bounds <= 12, "{bounds} bounds in a second");
    }

    #[test]
    fn slow_deliveries_have_the_smallest_distance_also_after_fast_ones() {
        let mut window = ClaimWindow::default();
        deliver(&mut window, 10_000, 10);
        let (_, ahead) = deliver(&mut window, 100_000, 1_000_000);
        assert_eq!(ahead, AHEAD_MIN);
    }
}
