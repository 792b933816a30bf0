//! Accounting for a virtual host's storage quota, `max-stored-bytes`.
//!
//! Consumers have to drain a full virtual host, and many can't work without publishing. Rejected
//! messages also grow on their way to a dead-letter queue. A virtual host therefore has a *reserve*
//! of another quarter on top of its quota.
//!
//! The reserve is per virtual host, so neither waiting nor opening more connections enlarges it. It
//! is replenished as messages leave any queue. If in-flight publishes overshot the quota, the
//! reserve starts above them.

use tokio::time::Instant;

use crate::limits::QUOTA_INTERVAL;

/// Per-message overhead that a queue may count on top of the names, header and body.
const MESSAGE_OVERHEAD: u64 = 64;

/// Placeholder for a virtual host's unmeasured bytes before its first measurement. It is large
/// enough to trigger a measurement immediately and to refuse all reservations until then.
pub(super) const UNKNOWN: u64 = u64::MAX / 4;

/// How far a request may fill the virtual host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Up to the limit, for ordinary publishers.
    Limit,
    /// Up to the end of the reserve, for workers, short queues, dead letters and replays. The last message may exceed it,
    /// because a large one would otherwise never fit.
    Reserve,
}

/// The stored bytes of a virtual host, and the bytes on their way to its queues.
#[derive(Debug, Default)]
pub(super) struct StoredBytes {
    /// `None`: there is no limit.
    limit: Option<u64>,
    /// Size of the messages at the last measurement.
    measured: u64,
    /// Bytes routed to queues since the last measurement began.
    unmeasured: u64,
    /// An earlier value of `unmeasured`, with its time.
    mark: Option<(Instant, u64)>,
    /// Granted bytes that have not gone to their queues yet.
    reserved: u64,
    /// The size at which the reserve begins, at least the limit.
    reserve_start: u64,
    /// Upper bound on the bytes granted since the virtual host was last below its quota.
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

    /// Returns whether a measurement is due, because half of the space that was free at the last
    /// one has been used.
    pub(super) fn is_due(&self) -> bool {
        self.limit
            .is_some_and(|limit| self.unmeasured > limit.saturating_sub(self.measured) / 2)
    }

    /// Returns whether there is certainly space for `bytes`.
    pub(super) fn fits(&self, bytes: u64, access: Access) -> bool {
        self.fits_beside(self.measured + self.unmeasured(), bytes, access)
    }

    /// Returns whether there is space for `bytes` if the unmeasured messages have already been consumed.
    pub(super) fn may_fit(&self, bytes: u64, access: Access) -> bool {
        self.fits_beside(self.measured, bytes, access)
    }

    fn fits_beside(&self, used: u64, bytes: u64, access: Access) -> bool {
        let Some(limit) = self.limit else {
            return true;
        };
        match access {
            Access::Limit => !self.is_full && used + bytes <= limit,
            Access::Reserve => used < self.reserve_start.saturating_add(limit / 4),
        }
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

    /// Records a measurement, with `covered` from [`Self::begin_measurement`]. Returns whether the
    /// virtual host changed between full and not full.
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
        // The start of the reserve follows the size down, but rises only for growth that grants
        // don't explain.
        let without_grants = bytes.saturating_sub(self.granted);
        self.reserve_start = self.reserve_start.clamp(without_grants, bytes).max(limit);
        self.is_full != was_full
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Publishes messages of 10 bytes, which stay, for as long as they fit.
    fn fill(account: &mut StoredBytes, access: Access) -> u64 {
        while account.fits(10, access) {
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
        assert_eq!(fill(&mut account, Access::Limit), 800);
        assert_eq!(fill(&mut account, Access::Reserve), 1_000);
        assert!(!account.may_fit(1, Access::Reserve));
        account.set_measured(870, 0);
        assert_eq!(fill(&mut account, Access::Reserve), 1_000);
    }

    #[test]
    fn reserve_begins_behind_publishes_that_were_on_their_way() {
        let mut account = StoredBytes::new(Some(800), 800);
        account.set_measured(5_000, 0);
        assert_eq!(fill(&mut account, Access::Reserve), 5_200);
        account.set_measured(2_000, 0);
        assert_eq!(fill(&mut account, Access::Reserve), 2_200);
    }

    #[test]
    fn granted_bytes_count_until_they_arrive() {
        let mut account = StoredBytes::new(Some(800), 800);
        account.reserve(200);
        account.set_measured(800, 0);
        assert!(!account.fits(1, Access::Reserve) && account.may_fit(1, Access::Reserve));
        account.release(200);
        account.set_measured(800, 200);
        assert!(
            account.fits(1, Access::Reserve),
            "a consumer has taken them"
        );
    }
}
