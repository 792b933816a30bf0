//! Limits on the deliveries of a whole queue (`max-unacked` and `max-delivery-rate`), across all its consumers.
//!
//! The same limits for each key are applied by the [key index](crate::keys). Neither needs any state in the log: the
//! unacknowledged messages are counted anyway, and a restart only forgets the time of the last delivery.

use warren_model::queue_settings::Rate;

use super::Queue;
use crate::keys::KeyIndex;
use crate::limits::RATE_CATCH_UP_MILLIS;

const NANOS_PER_MILLI: u64 = 1_000_000;

/// A setting that keeps ready messages from being delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitedBy {
    /// Clients hold as many messages as the queue allows.
    MaxUnacked,
    /// The queue's rate limit doesn't allow the next delivery yet.
    MaxDeliveryRate,
    /// Clients hold as many messages as the queue allows for one key.
    MaxUnackedPerKey,
    /// The key's rate limit doesn't allow the next delivery yet.
    MaxDeliveryRatePerKey,
    /// An earlier message with the same ordering key is unfinished.
    OrderingKey,
}

impl LimitedBy {
    /// Returns the setting's policy key.
    pub const fn name(self) -> &'static str {
        match self {
            Self::MaxUnacked => "max-unacked",
            Self::MaxDeliveryRate => "max-delivery-rate",
            Self::MaxUnackedPerKey => "max-unacked-per-key",
            Self::MaxDeliveryRatePerKey => "max-delivery-rate-per-key",
            Self::OrderingKey => "ordering-key",
        }
    }
}

/// Spaces deliveries evenly at a [`Rate`].
///
/// Unlike a token bucket, it saves nothing up while idle. A downstream API that allows 90 calls a second would reject a
/// burst of 90 that is followed by the regular 90.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Pacer {
    /// When the next delivery is due, in nanoseconds since the Unix epoch.
    due_nanos: u64,
}

impl Pacer {
    /// Returns how many deliveries are due at `now_ms`.
    fn allowance(self, rate: Rate, now_ms: u64) -> u64 {
        match nanos(now_ms).checked_sub(self.next_nanos(now_ms)) {
            Some(late) => 1 + late / rate.interval_nanos(),
            None => 0,
        }
    }

    /// Records `count` deliveries at `now_ms`.
    pub(super) fn record(&mut self, rate: Rate, count: u64, now_ms: u64) {
        let spent = rate.interval_nanos().saturating_mul(count);
        self.due_nanos = self.next_nanos(now_ms).saturating_add(spent);
    }

    /// Returns when the next delivery is due, if that is after `now_ms`.
    pub(super) fn waits_until(self, now_ms: u64) -> Option<u64> {
        Some(self.due_nanos.div_ceil(NANOS_PER_MILLI)).filter(|due_ms| *due_ms > now_ms)
    }

    /// Returns the time from which to count the next deliveries. Timers are always a little late, so a short delay is
    /// made up for. After a longer one, the schedule starts afresh.
    fn next_nanos(self, now_ms: u64) -> u64 {
        if self.due_nanos >= nanos(now_ms.saturating_sub(RATE_CATCH_UP_MILLIS)) {
            self.due_nanos
        } else {
            nanos(now_ms)
        }
    }
}

fn nanos(millis: u64) -> u64 {
    millis.saturating_mul(NANOS_PER_MILLI)
}

impl Queue {
    /// Returns how many more messages the queue's rate limit allows it to deliver at `now_ms`.
    #[inline]
    pub(super) fn rate_allowance(&self, now_ms: u64) -> u64 {
        match (self.settings.limits.max_rate, &self.features) {
            (Some(rate), Some(features)) => features.pacer.allowance(rate, now_ms),
            _ => u64::MAX,
        }
    }

    #[inline]
    pub(super) fn max_unacked(&self) -> u64 {
        self.settings.limits.max_unacked.map_or(u64::MAX, u64::from)
    }

    /// Returns whether both of the queue's limits allow a delivery at `now_ms`.
    #[inline]
    pub(super) fn is_within_limits(&self, now_ms: u64) -> bool {
        self.consumers.held() < self.max_unacked() && self.rate_allowance(now_ms) > 0
    }

    /// Counts deliveries towards the queue's rate limit.
    #[inline]
    pub(super) fn pace_deliveries(&mut self, count: u64, now_ms: u64) {
        if let (Some(rate), Some(features)) = (self.settings.limits.max_rate, &mut self.features)
            && count > 0
        {
            features.pacer.record(rate, count, now_ms);
        }
    }

    /// Returns when a rate limit next allows a delivery that it refuses now.
    pub(super) fn throttle_deadline(&self, now_ms: u64) -> Option<u64> {
        let pacer = self.features.as_ref()?.pacer;
        let of_queue = pacer.waits_until(now_ms).filter(|_| self.store.ready() > 0);
        let of_keys = self.store.keys().and_then(KeyIndex::deadline);
        of_queue.into_iter().chain(of_keys).min()
    }

    /// Returns whether keys and limits would let the queue deliver a ready message, if a consumer were free.
    #[inline]
    pub(super) fn has_deliverable(&self, now_ms: u64) -> bool {
        let has_next = match self.store.keys() {
            Some(keys) => keys.next().is_some(),
            None => self.store.ready() > 0,
        };
        has_next && self.is_within_limits(now_ms)
    }

    /// Returns the setting that keeps all ready messages from being delivered, if one does.
    pub(super) fn limited_by(&self, now_ms: u64) -> Option<LimitedBy> {
        if self.store.ready() == 0 {
            None
        } else if self.consumers.held() >= self.max_unacked() {
            Some(LimitedBy::MaxUnacked)
        } else if let Some(of_keys) = self.store.keys().and_then(KeyIndex::limited_by) {
            Some(of_keys)
        } else if self.rate_allowance(now_ms) == 0 {
            Some(LimitedBy::MaxDeliveryRate)
        } else {
            None
        }
    }

    /// See [`QueueStatistics::max_parallel`](crate::QueueStatistics::max_parallel).
    pub(super) fn max_parallel(&self) -> Option<u64> {
        let of_queue = self.settings.limits.max_unacked.map(u64::from);
        let of_keys = self.store.keys().and_then(KeyIndex::max_parallel);
        of_queue.into_iter().chain(of_keys).min()
    }

    /// See [`QueueStatistics::max_per_second`](crate::QueueStatistics::max_per_second).
    pub(super) fn max_per_second(&self) -> Option<f64> {
        let of_queue = self.settings.limits.max_rate.map(Rate::per_second);
        let of_keys = self.store.keys().and_then(KeyIndex::max_per_second);
        of_queue.into_iter().chain(of_keys).reduce(f64::min)
    }
}
