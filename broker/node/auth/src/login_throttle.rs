//! Slows down password guessing.
//!
//! Failed logins are counted per user and source address, and per source address alone. The per-address count doesn't delay users
//! who have logged in from that address before, so they aren't locked out while someone else guesses names.
//!
//! A few failures per minute cause no delay. Beyond that, attempts are spaced 0.5 to 5 seconds apart, and any that would have to
//! wait longer are rejected. Successful logins are not counted.

use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use lru::LruCache;
use parking_lot::Mutex;
use tokio::time::Instant;
use warren_resources::throttling::{lru_cache, source_network};

use crate::limits::{
    FAILURE_PAUSE_MAX, FAILURE_PAUSE_MIN, FAILURE_SOURCES, FAILURES_PER_MINUTE,
    FAILURES_PER_MINUTE_AND_SOURCE,
};

/// Delays logins for users and source addresses with recent failures. Tracks up to [`FAILURE_SOURCES`] of them.
pub(crate) struct LoginThrottle {
    failures: Mutex<LruCache<Key, Failures>>,
    /// Randomly keyed hasher for user names, which are chosen by clients and may be long.
    names: RandomState,
}

/// The priority of a login.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Priority {
    /// The user has logged in from this address before.
    Known,
    /// Any other login.
    Unknown,
}

/// A hashed user name and a source address. `None` stands for all users at that address.
type Key = (Option<u64>, IpAddr);

/// The failures of one key.
#[derive(Debug, Clone, Copy)]
struct Failures {
    /// The failure count as of `since`. It decays over time.
    count: f64,
    since: Instant,
    /// When the last delayed attempt was scheduled to run.
    last_turn: Instant,
}

impl LoginThrottle {
    pub(crate) fn new() -> Self {
        Self {
            failures: Mutex::new(lru_cache(FAILURE_SOURCES)),
            names: RandomState::new(),
        }
    }

    /// Schedules a login attempt and returns when it may run, or `None` if the wait would be too long.
    pub(crate) fn reserve_turn(
        &self,
        user: &str,
        peer: IpAddr,
        priority: Priority,
        now: Instant,
    ) -> Option<Instant> {
        let mut all = self.failures.lock();
        let keys = self.keys(user, peer);
        let keys = match priority {
            Priority::Known => &keys[..1],
            Priority::Unknown => &keys,
        };
        let mut turn = now;
        for (key, free) in keys {
            if let Some(failures) = all.get_mut(key) {
                turn = turn.max(failures.next_turn(*free, now));
            }
        }
        if turn > now + FAILURE_PAUSE_MAX {
            return None;
        }
        for (key, free) in keys.iter().copied() {
            if let Some(failures) = all.get_mut(&key)
                && failures.count(free, now) >= free
            {
                failures.last_turn = turn;
            }
        }
        Some(turn)
    }

    /// Counts a failed login.
    pub(crate) fn record_failure(&self, user: &str, peer: IpAddr, now: Instant) {
        let mut all = self.failures.lock();
        for (key, free) in self.keys(user, peer) {
            match all.get_mut(&key) {
                Some(failures) => failures.add(free, now),
                None => {
                    all.put(
                        key,
                        Failures {
                            count: 1.0,
                            since: now,
                            last_turn: now,
                        },
                    );
                }
            }
        }
    }

    /// Returns the keys that a login counts against, each with the failures per minute that it allows without delay.
    fn keys(&self, user: &str, peer: IpAddr) -> [(Key, f64); 2] {
        let source = source_network(peer);
        [
            (
                (Some(self.names.hash_one(user)), source),
                f64::from(FAILURES_PER_MINUTE),
            ),
            ((None, source), f64::from(FAILURES_PER_MINUTE_AND_SOURCE)),
        ]
    }
}

impl Failures {
    /// Returns the current failure count, which decays by `free` per minute.
    fn count(&self, free: f64, now: Instant) -> f64 {
        let minutes = now.saturating_duration_since(self.since).as_secs_f64() / 60.0;
        (self.count - minutes * free).max(0.0)
    }

    fn next_turn(&self, free: f64, now: Instant) -> Instant {
        if self.count(free, now) < free {
            now
        } else {
            self.last_turn.max(now) + self.pause(free, now)
        }
    }

    /// Returns the delay between attempts, which doubles with each failure.
    fn pause(&self, free: f64, now: Instant) -> Duration {
        let beyond = (self.count(free, now) - free).clamp(0.0, 16.0);
        FAILURE_PAUSE_MIN
            .mul_f64(beyond.floor().exp2())
            .min(FAILURE_PAUSE_MAX)
    }

    /// Counts one more failure. The count is capped, so that it decays in little more than a minute.
    fn add(&mut self, free: f64, now: Instant) {
        // Four more failures reach the longest pause.
        self.count = (self.count(free, now) + 1.0).min(free + 4.0);
        self.since = now;
    }
}

#[cfg(test)]
mod tests {
    use super::Priority::{Known, Unknown};
    use super::*;
    use std::net::Ipv4Addr;

    const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const OTHER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    /// Makes simultaneous failing attempts until one is rejected, and returns their delays.
    fn waits(throttle: &LoginThrottle, user: &str, peer: IpAddr, now: Instant) -> Vec<Duration> {
        let attempt = || {
            let turn = throttle.reserve_turn(user, peer, Unknown, now)?;
            throttle.record_failure(user, peer, now);
            Some(turn.duration_since(now))
        };
        std::iter::from_fn(attempt).take(100).collect()
    }

    #[test]
    fn sixth_failure_and_later_ones_wait_longer_each_time() {
        let throttle = LoginThrottle::new();
        let now = Instant::now();
        let waited = waits(&throttle, "bob", PEER, now);
        let millis: Vec<_> = waited.iter().map(Duration::as_millis).collect();
        assert_eq!(millis, [0, 0, 0, 0, 0, 500, 1_500, 3_500]);
        assert_eq!(
            throttle.reserve_turn("carol", PEER, Unknown, now),
            Some(now),
            "another user"
        );
        assert_eq!(
            throttle.reserve_turn("bob", OTHER, Unknown, now),
            Some(now),
            "another source"
        );
        assert_eq!(
            throttle.reserve_turn("bob", PEER, Unknown, now + Duration::from_secs(120)),
            Some(now + Duration::from_secs(120))
        );
    }

    #[test]
    fn source_address_has_ten_times_the_free_failures_of_a_user() {
        let throttle = LoginThrottle::new();
        let now = Instant::now();
        let free = usize::try_from(FAILURES_PER_MINUTE_AND_SOURCE).expect("a few");
        for user in 0..free {
            assert_eq!(
                throttle.reserve_turn(&user.to_string(), PEER, Unknown, now),
                Some(now)
            );
            throttle.record_failure(&user.to_string(), PEER, now);
        }
        assert_eq!(
            throttle.reserve_turn("another", PEER, Unknown, now),
            Some(now + FAILURE_PAUSE_MIN)
        );
        assert_eq!(
            throttle.reserve_turn("another", PEER, Known, now),
            Some(now),
            "known users do not wait for guesses of names"
        );
        assert_eq!(
            throttle.reserve_turn("another", OTHER, Unknown, now),
            Some(now)
        );
    }

    #[test]
    fn simultaneous_attempts_wait_one_behind_the_other() {
        let throttle = LoginThrottle::new();
        let now = Instant::now();
        (0..FAILURES_PER_MINUTE).for_each(|_| throttle.record_failure("bob", PEER, now));
        let turns: Vec<_> = std::iter::from_fn(|| throttle.reserve_turn("bob", PEER, Unknown, now))
            .take(1_000)
            .collect();
        assert_eq!(turns.len(), 10, "half a second apart, up to five seconds");
        assert!(turns.is_sorted_by(|one, other| one < other));
        let later = now + FAILURE_PAUSE_MAX;
        throttle.record_failure("bob", PEER, later);
        assert_eq!(
            throttle.reserve_turn("bob", PEER, Unknown, later),
            Some(later + FAILURE_PAUSE_MIN),
            "one after the other again"
        );
    }

    #[test]
    fn addresses_of_one_ipv6_network_are_one_source() {
        let throttle = LoginThrottle::new();
        let now = Instant::now();
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");
        waits(&throttle, "bob", address("2001:db8:1:2::1"), now);
        assert_eq!(
            throttle.reserve_turn("bob", address("2001:db8:1:2:ffff::2"), Unknown, now),
            None
        );
        assert_eq!(
            throttle.reserve_turn("bob", address("2001:db8:1:3::1"), Unknown, now),
            Some(now)
        );
        waits(&throttle, "bob", address("::ffff:192.0.2.9"), now);
        assert_eq!(
            throttle.reserve_turn("bob", address("192.0.2.9"), Unknown, now),
            None
        );
    }
}
