//! The account of a virtual host's `max-stored-bytes`.
//!
//! A full virtual host has to be emptied by consumers, and many of them cannot work without publishing. Rejected messages also
//! grow on their way to a dead-letter queue. So a full virtual host has a *reserve* of a quarter of its limit:
//!
//! ```text
//!  0                     limit           + 1/8           + 1/4
//!  ├───────────────────────┼───────────────┼───────────────┤
//!      all publishers       Claim::Backlog  Claim::Transit
//! ```
//!
//! The reserve belongs to the virtual host, so neither time nor more connections enlarge it. It becomes free when
//! messages leave any queue. If publishes that were on their way have exceeded the limit, the reserve begins behind them.

use tokio::time::Instant;

use crate::limits::QUOTA_INTERVAL;

/// Bytes that a queue may count for a message besides its names, header and body.
const MESSAGE_OVERHEAD: u64 = 64;

/// The unmeasured bytes of a virtual host before its first measurement. The value is so large that a measurement is due at
/// once, and no space is granted until then.
pub(super) const UNKNOWN: u64 = u64::MAX / 4;

/// The part of the reserve that a request may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Claim {
    /// The first half, for messages that may stay in their queues.
    Backlog,
    /// All of it, for messages that will probably leave their queues soon. Slow publishers to a backlog cannot take the
    /// second half from them.
    Transit,
}

/// The stored bytes of a virtual host, and the bytes on their way to its queues.
#[derive(Debug, Default)]
pub(super) struct StoredBytes {
    /// `None`: there is no limit.
    limit: Option<u64>,
    /// Size of the messages at the last measurement.
    measured: u64,
    /// Bytes that went to queues after that measurement began.
    unmeasured: u64,
    /// An earlier value of `unmeasured`, with its time.
    mark: Option<(Instant, u64)>,
    /// Granted bytes that have not gone to their queues yet.
    reserved: u64,
    /// The size at which the reserve begins, at least the limit.
    reserve_start: u64,
    /// An upper bound of the granted bytes since the virtual host was last below its limit.
    granted: u64,
    is_full: bool,
}

impl StoredBytes {
    pub(super) fn new(limit: Option<u64>, measured: u64) -> Self {
        let mut account = Self {
            limit,
            ..Self::default()
        };
        account.set_measured(measured, 0);
        account
    }

    pub(super) fn measured(&self) -> u64 {
        self.measured
    }

    /// Returns the bytes that went to queues after the last measurement began, or are about to.
    pub(super) fn unmeasured(&self) -> u64 {
        self.unmeasured + self.reserved
    }

    /// Returns the unmeasured bytes that a measurement covers if it begins now.
    ///
    /// A queue counts a message only after its commit. In a full virtual host, bytes therefore count for at least
    /// [`QUOTA_INTERVAL`]. Otherwise each measurement before the commit would give their part of the reserve to others.
    pub(super) fn begin_measurement(&mut self, now: Instant) -> u64 {
        if !self.is_full || self.unmeasured >= UNKNOWN {
            self.mark = None;
            return self.unmeasured;
        }
        let covered = match self.mark {
            Some((at, _)) if now < at + QUOTA_INTERVAL => return 0,
            Some((_, bytes)) => bytes,
            None => 0,
        };
        self.mark = Some((now, self.unmeasured - covered));
        covered
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns whether half of the bytes that were free at the last measurement have gone to queues.
    pub(super) fn is_due(&self) -> bool {
        self.limit
            .is_some_and(|limit| self.unmeasured > limit.saturating_sub(self.measured) / 2)
    }

    /// Returns the bytes that are free for a claim, below the limit and in the reserve.
    pub(super) fn free(&self, claim: Claim) -> u64 {
        let used = self.measured + self.unmeasured + self.reserved;
        self.end(claim).saturating_sub(used)
    }

    /// Returns whether the measured messages fill the whole reserve, so that waiting for a measurement frees no space.
    pub(super) fn is_exhausted(&self) -> bool {
        self.measured >= self.end(Claim::Transit)
    }

    /// Returns the size up to which a claim gets space.
    fn end(&self, claim: Claim) -> u64 {
        let Some(limit) = self.limit else {
            return u64::MAX;
        };
        let reserve = match claim {
            Claim::Backlog => limit / 8,
            Claim::Transit => limit / 4,
        };
        self.reserve_start.saturating_add(reserve)
    }

    /// Counts granted bytes until [`Self::release`].
    pub(super) fn reserve(&mut self, bytes: u64) {
        self.reserved += bytes;
        self.granted += bytes;
    }

    /// Records that granted bytes have gone to their queues, or never will. They count until the next measurement.
    pub(super) fn release(&mut self, bytes: u64) {
        self.reserved -= bytes;
        self.unmeasured += bytes;
    }

    /// Counts publishes until the next measurement.
    pub(super) fn add_routed(&mut self, bytes: u64) {
        self.unmeasured += bytes;
    }

    /// Records the real size of granted publishes. It exceeds the grant if their bindings have changed in between.
    pub(super) fn add_granted(&mut self, bytes: u64, messages: u64) {
        self.granted += bytes + messages * MESSAGE_OVERHEAD;
    }

    /// Records a measurement. `covered`: the result of [`Self::begin_measurement`]. Returns true if the virtual host
    /// has become full, or is no longer full.
    pub(super) fn set_measured(&mut self, bytes: u64, covered: u64) -> bool {
        self.measured = bytes;
        self.unmeasured -= covered;
        let Some(limit) = self.limit else {
            return false;
        };
        let was_full = self.is_full;
        // Without the margin, each acknowledgement would unblock all publishers for one message.
        let margin = if was_full { limit / 20 } else { 0 };
        self.is_full = bytes >= limit - margin;
        if !self.is_full {
            self.granted = self.granted.min(self.reserved + self.unmeasured);
        }
        // The start follows the size down, but up only as far as grants cannot explain the size.
        let without_grants = bytes.saturating_sub(self.granted);
        self.reserve_start = self.reserve_start.clamp(without_grants, bytes).max(limit);
        self.is_full != was_full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Publishes messages of 10 bytes, which stay, for as long as the claim has space.
    fn fill(account: &mut StoredBytes, claim: Claim) -> u64 {
        while account.free(claim) >= 10 {
            account.reserve(10);
            account.release(10);
            account.set_measured(account.measured() + 10, 10);
        }
        account.measured()
    }

    #[test]
    fn publishers_are_blocked_at_the_limit_and_unblocked_a_twentieth_below() {
        let mut account = StoredBytes::new(Some(1_000), 0);
        let changes =
            [999, 1_000, 2_000, 950, 949, 999].map(|bytes| account.set_measured(bytes, 0));
        assert_eq!(changes, [false, true, false, false, true, false]);
    }

    #[test]
    fn reserve_ends_at_a_quarter_of_the_limit_and_consumers_free_it() {
        let mut account = StoredBytes::new(Some(800), 800);
        assert_eq!(fill(&mut account, Claim::Backlog), 900);
        assert!(!account.is_exhausted());
        assert_eq!(fill(&mut account, Claim::Transit), 1_000);
        assert!(account.is_exhausted());
        account.set_measured(870, 0);
        assert_eq!(account.free(Claim::Backlog), 30);
        assert_eq!(fill(&mut account, Claim::Transit), 1_000);
    }

    #[test]
    fn reserve_begins_behind_publishes_that_were_on_their_way() {
        let mut account = StoredBytes::new(Some(800), 800);
        account.set_measured(5_000, 0);
        assert_eq!(fill(&mut account, Claim::Transit), 5_200);
        account.set_measured(2_000, 0);
        assert_eq!(fill(&mut account, Claim::Transit), 2_200);
    }

    #[test]
    fn granted_bytes_count_until_they_arrive() {
        let mut account = StoredBytes::new(Some(800), 800);
        account.reserve(100);
        account.set_measured(800, 0);
        assert_eq!(account.free(Claim::Backlog), 0);
        account.release(100);
        account.set_measured(800, 100);
        assert_eq!(
            account.free(Claim::Backlog),
            100,
            "a consumer has taken them"
        );
    }
}
