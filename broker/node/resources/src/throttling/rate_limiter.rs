//! Rate limits for events and bytes.
//!
//! They use the generic cell rate algorithm. A limiter's only state is the time until which its
//! rate is used up. Each event pushes that time forward, and the burst bounds how far ahead of now
//! it may get.

use std::hash::Hash;
use std::time::Duration;

use crate::throttling::lru_cache;
use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;

/// A rate limit in events per second, with a burst allowance.
#[derive(Debug, Clone, Copy)]
pub struct Rate {
    interval: Duration,
    burst: Duration,
}

impl Rate {
    /// `per_second` and `burst` are at least 1.
    pub fn new(per_second: u32, burst: u32) -> Self {
        let interval = Duration::from_secs(1) / per_second.max(1);
        Self {
            interval,
            burst: interval * burst.saturating_sub(1),
        }
    }

    /// Returns the time of the next permitted event, which may be in the past.
    pub fn next_event_at(self, used_until: Instant) -> Instant {
        used_until.checked_sub(self.burst).unwrap_or(used_until)
    }

    /// Returns the time until which the rate is used up after an event at `now`.
    pub fn after_event(self, used_until: Instant, now: Instant) -> Instant {
        used_until.max(now) + self.interval
    }
}

/// Limits the events of each key, such as the requests of a user.
///
/// It remembers a bounded number of keys. An evicted key gets its whole burst again.
#[derive(Debug)]
pub struct KeyedRateLimiter<K: Hash + Eq> {
    rate: Rate,
    used_until: LruCache<K, Instant>,
}

impl<K: Hash + Eq + Clone> KeyedRateLimiter<K> {
    /// Creates a limiter that remembers up to `keys` keys.
    pub fn new(rate: Rate, keys: usize) -> Self {
        Self {
            rate,
            used_until: lru_cache(keys),
        }
    }

    /// Returns whether an event is permitted, and counts it if so.
    pub fn admit(&mut self, key: K, now: Instant) -> bool {
        let used_until = self.used_until.get(&key).copied().unwrap_or(now);
        let is_admitted = self.rate.next_event_at(used_until) <= now;
        if is_admitted {
            let used_until = self.rate.after_event(used_until, now);
            self.used_until.put(key, used_until);
        }
        is_admitted
    }
}

/// A byte rate limit for all connections of a user or virtual host, with a one-second burst.
#[derive(Debug)]
pub struct ByteRateLimiter {
    per_second: u64,
    used_until: Mutex<Instant>,
}

impl ByteRateLimiter {
    /// Creates a limiter for `per_second` bytes per second, with the full burst available. The rate must not be zero.
    pub fn new(per_second: u64, now: Instant) -> Self {
        Self {
            per_second,
            used_until: Mutex::new(now),
        }
    }

    /// Counts received bytes. Returns when reading may resume, or `None` if there is no need to
    /// wait.
    ///
    /// One read may exceed the rest of the burst. The excess delays the next read by at most
    /// `MAX_DEBT`.
    pub fn consume(&self, bytes: usize, now: Instant) -> Option<Instant> {
        let mut used_until = self.used_until.lock();
        let duration = Duration::from_secs_f64(bytes as f64 / self.per_second as f64);
        *used_until = ((*used_until).max(now) + duration).min(now + BYTE_BURST + MAX_DEBT);
        exhausted_until(*used_until, now)
    }

    /// Returns when reading may resume, or `None` if there is no need to wait.
    pub fn exhausted_until(&self, now: Instant) -> Option<Instant> {
        exhausted_until(*self.used_until.lock(), now)
    }

    /// Returns the bytes that may be read now.
    pub fn available(&self, now: Instant) -> usize {
        let used = self.used_until.lock().saturating_duration_since(now);
        let left = BYTE_BURST.saturating_sub(used);
        (left.as_secs_f64() * self.per_second as f64) as usize
    }
}

/// Burst size of a byte rate limit, as the time's worth of unused rate that can be saved up.
const BYTE_BURST: Duration = Duration::from_secs(1);

/// Longest pause that a byte rate limit imposes, so that the node still notices heartbeats and
/// closed sockets.
const MAX_DEBT: Duration = Duration::from_secs(2);

fn exhausted_until(used_until: Instant, now: Instant) -> Option<Instant> {
    used_until
        .checked_sub(BYTE_BURST)
        .filter(|exhausted_until| *exhausted_until > now)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admitted(limiter: &mut KeyedRateLimiter<u32>, key: u32, events: u32, now: Instant) -> u32 {
        (0..events)
            .map(|_| u32::from(limiter.admit(key, now)))
            .sum()
    }

    #[test]
    fn port_accepts_its_burst_and_then_its_rate() {
        let rate = Rate::new(200, 2_000);
        let start = Instant::now();
        let mut used_until = start;
        for _ in 0..2_000 {
            assert!(rate.next_event_at(used_until) <= start);
            used_until = rate.after_event(used_until, start);
        }
        let next = rate.next_event_at(used_until);
        assert_eq!(next - start, Duration::from_millis(5));
    }

    #[test]
    fn key_has_its_burst_and_then_its_rate() {
        let mut limiter = KeyedRateLimiter::new(Rate::new(100, 100), 10);
        let now = Instant::now();
        assert_eq!(admitted(&mut limiter, 1, 1_000, now), 100);
        assert_eq!(admitted(&mut limiter, 2, 1, now), 1, "keys are independent");
        let later = now + Duration::from_millis(500);
        assert_eq!(
            admitted(&mut limiter, 1, 1_000, later),
            50,
            "refused events do not use up the rate"
        );
    }

    #[test]
    fn remembered_keys_are_bounded() {
        let mut limiter = KeyedRateLimiter::new(Rate::new(1, 1), 10);
        let now = Instant::now();
        for key in 0..1_000 {
            assert_eq!(admitted(&mut limiter, key, 2, now), 1);
            assert!(limiter.used_until.len() <= 20);
        }
        assert_eq!(admitted(&mut limiter, 0, 1, now), 1, "key 0 was evicted");
    }

    #[test]
    fn user_sends_a_burst_of_one_second_and_then_the_rate() {
        let begin = Instant::now();
        let limiter = ByteRateLimiter::new(1_000, begin);
        assert_eq!(limiter.consume(1_000, begin), None, "the burst");
        let mut now = limiter.consume(500, begin).expect("the burst is used up");
        assert_eq!(now, begin + Duration::from_millis(500));
        let mut bytes = 1_500;
        while now < begin + Duration::from_secs(60) {
            bytes += 100;
            now = limiter.consume(100, now).unwrap_or(now);
        }
        assert!((60_500..=61_200).contains(&bytes), "{bytes} in a minute");
        let later = now + Duration::from_secs(3_600);
        assert_eq!(limiter.consume(1_000, later), None);
        assert!(
            limiter.consume(1, later).is_some(),
            "unused rate is saved for one second only"
        );
    }

    #[test]
    fn large_reads_delay_the_next_one_by_two_seconds_at_most() {
        let now = Instant::now();
        let limiter = ByteRateLimiter::new(64 << 10, now);
        assert_eq!(limiter.available(now), 64 << 10);
        assert_eq!(limiter.exhausted_until(now), None);
        let delays = (0..1_000).filter_map(|_| limiter.consume(128 << 10, now));
        assert!(delays.into_iter().all(|until| until <= now + MAX_DEBT));
        assert_eq!(limiter.available(now), 0);
        assert_eq!(limiter.exhausted_until(now), Some(now + MAX_DEBT));
        let later = now + MAX_DEBT + BYTE_BURST / 2;
        assert_eq!(limiter.available(later), 32 << 10);
    }
}
