//! Retries with exponential delays and jitter: [`Backoff`] for reconciles, [`Retry`] for a single
//! operation.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use aws_lc_rs::rand;
use tokio::time::Instant;

/// Delay after the first failure.
const DELAY_MIN: Duration = Duration::from_millis(500);

const DELAY_MAX: Duration = Duration::from_secs(300);

/// Consecutive failures of each object, by a key `K`.
pub(crate) struct Backoff<K> {
    failures: Mutex<HashMap<K, u32>>,
}

impl<K> Default for Backoff<K> {
    fn default() -> Self {
        Self {
            failures: Mutex::default(),
        }
    }
}

impl<K: Clone + Eq + Hash> Backoff<K> {
    /// Records a failure and returns the delay until the next attempt.
    pub(crate) fn failed(&self, object: &K) -> Duration {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        let count = failures.entry(object.clone()).or_default();
        *count = count.saturating_add(1);
        jittered(delay(*count))
    }

    /// Resets the failures of an object.
    pub(crate) fn succeeded(&self, object: &K) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.remove(object);
    }

    /// Drops every object for which `exists` returns false.
    pub(crate) fn retain(&self, exists: impl Fn(&K) -> bool) {
        let mut failures = self.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.retain(|object, _| exists(object));
    }
}

/// Consecutive failures of one operation, and the time of its next attempt.
#[derive(Debug)]
pub(crate) struct Retry {
    failures: u32,
    due: Option<Instant>,
    delay_max: Duration,
}

impl Retry {
    /// An operation without failures, whose delays are at most `delay_max`.
    pub(crate) fn at_least_every(delay_max: Duration) -> Self {
        Self {
            failures: 0,
            due: None,
            delay_max,
        }
    }

    /// Returns whether the next attempt is due.
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due.is_none_or(|due| now >= due)
    }

    /// Records a failure and returns the delay until the next attempt.
    pub(crate) fn failed(&mut self, now: Instant) -> Duration {
        self.failures = self.failures.saturating_add(1);
        let wait = jittered(delay(self.failures).min(self.delay_max));
        self.due = Some(now + wait);
        wait
    }

    /// Number of consecutive failures.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Resets the failures.
    pub(crate) fn succeeded(&mut self) {
        self.failures = 0;
        self.due = None;
    }
}

/// A random duration between three quarters of `duration` and all of it, so that objects do not all
/// retry at the same time.
pub(crate) fn jittered(duration: Duration) -> Duration {
    let mut byte = [0];
    // Without random bytes there is no jitter, but the operation still works.
    let share = rand::fill(&mut byte).map_or(0, |()| u32::from(byte[0]));
    duration - duration / 4 * share / 255
}

fn delay(failures: u32) -> Duration {
    // Ten doublings reach DELAY_MAX. The limit only prevents an overflow of the shift.
    let doublings = failures.saturating_sub(1).min(16);
    DELAY_MIN.saturating_mul(1 << doublings).min(DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_longest() {
        let seconds: Vec<_> = [1, 2, 3, 10, 11, u32::MAX]
            .map(|failures| delay(failures).as_secs_f32())
            .to_vec();
        assert_eq!(seconds, [0.5, 1.0, 2.0, 256.0, 300.0, 300.0]);
    }

    #[test]
    fn success_resets_the_delay_of_one_object() {
        let backoff = Backoff::default();
        for _ in 0..10 {
            backoff.failed(&"a");
        }
        assert!(backoff.failed(&"a") > Duration::from_secs(200));
        assert!(backoff.failed(&"b") <= DELAY_MIN);
        backoff.succeeded(&"a");
        assert!(backoff.failed(&"a") <= DELAY_MIN);
    }

    #[test]
    fn the_delay_of_an_operation_doubles_up_to_its_limit_until_it_succeeds() {
        let mut retry = Retry::at_least_every(Duration::from_secs(30));
        let mut now = Instant::now();
        assert!(retry.is_due(now));
        for expected in [0.5, 1.0, 2.0, 4.0, 8.0, 16.0, 30.0, 30.0] {
            let wait = retry.failed(now);
            assert!(
                (expected * 0.75..=expected).contains(&wait.as_secs_f64()),
                "{wait:?} instead of {expected} s"
            );
            assert!(!retry.is_due(now));
            now += wait;
            assert!(retry.is_due(now));
        }
        retry.failed(now);
        retry.succeeded();
        assert!(retry.is_due(now));
        assert!(retry.failed(now) <= DELAY_MIN);
    }

    #[test]
    fn jitter_takes_at_most_a_quarter() {
        for _ in 0..100 {
            let wait = jittered(Duration::from_secs(4));
            assert!(
                (Duration::from_secs(3)..=Duration::from_secs(4)).contains(&wait),
                "{wait:?}"
            );
        }
    }
}
