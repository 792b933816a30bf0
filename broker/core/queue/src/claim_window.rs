//! The resume window bounds which sequence numbers a queue may deliver to claimants.
//!
//! A new leader must know which messages claimants might hold, but logging each delivery would make it wait for a
//! commit. Instead, the queue logs an upper bound that runs ahead of its deliveries:
//!
//! ```text
//! sequence   ──── delivered ────┤──── ahead ────┤
//!                             wanted          logged
//! ```
//!
//! Claimants get only messages below a committed bound. The lead grows with the delivery rate, so they rarely wait.

/// Minimum lead, used for slow consumers. After a restart, this many messages may be held back even though no client
/// has them.
const AHEAD_MIN: u64 = 16;

const AHEAD_MAX: u64 = 1 << 16;

/// The lead grows if a bound is used up faster than this.
const FAST_MILLIS: u64 = 100;

/// The lead is reset to the minimum if a bound lasts longer than this.
const SLOW_MILLIS: u64 = 1_000;

/// The resume window of one queue in one epoch.
#[derive(Debug, Default)]
pub(super) struct ClaimWindow {
    /// One past the highest sequence number that a claimant has received or is waiting for.
    wanted: u64,
    logged: u64,
    committed: u64,
    ahead: u64,
    /// When the bound was last raised, in milliseconds since the Unix epoch.
    extended_at: u64,
}

impl ClaimWindow {
    /// Restores a window from the last bound found in the log.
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

    /// Returns a new bound to log once deliveries have used up half of the lead.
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

    /// Delivers `count` messages, one every `interval_micros`. Returns the number of bounds logged and the final lead.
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
