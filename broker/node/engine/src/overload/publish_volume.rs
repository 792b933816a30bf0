//! Tracks each user's publish volume, so that low-volume publishers can be exempt from the memory
//! alarm.
//!
//! They publish too slowly to fill the memory between the watermark and the hard stop, so the alarm
//! only needs to block heavy publishers.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use lru::LruCache;
use parking_lot::Mutex;
use warren_resources::throttling::lru_cache;
use warren_session::Counts;

use crate::limits::{LOW_VOLUME_BYTES_PER_SECOND, PUBLISHING_USERS};

/// Memory that a message takes in each queue it is routed to.
const COPY_BYTES: u64 = 64;

/// Burst that a low-volume publisher may send, in microseconds' worth of
/// [`LOW_VOLUME_BYTES_PER_SECOND`].
const BURST_MICROS: u64 = 4_000_000;

/// Longest time that past publishes count against a user, in microseconds.
const MAX_DEBT_MICROS: u64 = 600_000_000;

/// Publish volumes by user.
#[derive(Debug)]
pub struct PublishVolumes {
    by_user: Mutex<LruCache<Arc<str>, Arc<PublishVolume>>>,
}

/// One user's publish volume across all connections.
#[derive(Debug)]
pub struct PublishVolume {
    began: Instant,
    /// When the user's publishes so far will have been paid off at the low-volume rate, in
    /// microseconds after `began`.
    used_until: AtomicU64,
}

impl Default for PublishVolumes {
    /// Creates an empty tracker. It holds a limited number of users and evicts the least recently used.
    fn default() -> Self {
        Self {
            by_user: Mutex::new(lru_cache(PUBLISHING_USERS)),
        }
    }
}

impl PublishVolumes {
    /// Returns a user's publish volume, which is common to all their connections and outlives them.
    pub fn of_user(&self, user: &str, now: Instant) -> Arc<PublishVolume> {
        let user = Arc::from(user);
        let mut by_user = self.by_user.lock();
        if let Some(volume) = by_user.get(&user) {
            return Arc::clone(volume);
        }
        let volume = Arc::new(PublishVolume::new(now));
        by_user.put(user, Arc::clone(&volume));
        volume
    }
}

impl PublishVolume {
    fn new(now: Instant) -> Self {
        Self {
            began: now,
            used_until: AtomicU64::new(0),
        }
    }

    /// Adds the publishes in `counts`.
    pub fn add(&self, counts: &Counts, now: Instant) {
        if counts.received == 0 {
            return;
        }
        let bytes = counts.received_bytes + counts.received_head_bytes + counts.routed * COPY_BYTES;
        let now = self.micros(now);
        let used_until = self.used_until.load(Ordering::Relaxed).max(now)
            + bytes * 1_000_000 / LOW_VOLUME_BYTES_PER_SECOND;
        // Not atomic: if two connections publish simultaneously, one update may be lost.
        self.used_until
            .store(used_until.min(now + MAX_DEBT_MICROS), Ordering::Relaxed);
    }

    /// Returns whether the user is a low-volume publisher, averaging at most
    /// [`LOW_VOLUME_BYTES_PER_SECOND`].
    pub fn is_low_volume(&self, now: Instant) -> bool {
        self.used_until.load(Ordering::Relaxed) <= self.micros(now) + BURST_MICROS
    }

    fn micros(&self, now: Instant) -> u64 {
        // The cast would overflow only after 500,000 years.
        now.saturating_duration_since(self.began).as_micros() as u64
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn publishes(received: u64, body: u64) -> Counts {
        Counts {
            received,
            received_bytes: received * body,
            routed: received,
            ..Counts::default()
        }
    }

    #[test]
    fn user_with_few_publishes_stays_light() {
        let begin = Instant::now();
        let volume = PublishVolumes::default().of_user("bob", begin);
        for second in 0..100 {
            let now = begin + Duration::from_secs(second);
            volume.add(&publishes(1_000, 16), now);
            assert!(volume.is_low_volume(now), "after {second} s");
        }
    }

    #[test]
    fn large_headers_fill_the_memory_too() {
        let begin = Instant::now();
        let volume = PublishVolumes::default().of_user("bob", begin);
        let with_stack_traces = Counts {
            received_head_bytes: 1_000 * 60_000,
            ..publishes(1_000, 0)
        };
        volume.add(&with_stack_traces, begin);
        assert!(!volume.is_low_volume(begin + Duration::from_secs(1)));
    }

    #[test]
    fn user_who_fills_the_memory_is_not_light_after_a_reconnect() {
        let volumes = PublishVolumes::default();
        let begin = Instant::now();
        volumes
            .of_user("bob", begin)
            .add(&publishes(1_000, 60_000), begin);
        let later = begin + Duration::from_secs(60);
        assert!(!volumes.of_user("bob", later).is_low_volume(later));
        assert!(volumes.of_user("carol", later).is_low_volume(later));
        let much_later = begin + Duration::from_secs(600);
        assert!(volumes.of_user("bob", much_later).is_low_volume(much_later));
    }
}
