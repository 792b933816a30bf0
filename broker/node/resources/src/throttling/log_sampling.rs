//! Limits repeated log lines. The first events of each cause are logged one by one, the others as a
//! count.

use std::collections::HashMap;
use std::hash::Hash;

use parking_lot::Mutex;

use crate::limits::SAMPLED_CAUSES;

/// Selects the events of each cause `K` that get a log line, and counts the others.
///
/// It distinguishes [`SAMPLED_CAUSES`] causes. Events of further causes share one count.
#[derive(Debug)]
pub struct LogSampler<K>(Mutex<State<K>>);

#[derive(Debug)]
struct State<K> {
    by_cause: HashMap<K, Count>,
    /// Events of causes beyond the limit.
    other_causes: u64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Count {
    logged: u32,
    suppressed: u64,
}

/// The number of events of one cause that got no log line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suppressed<K> {
    /// `None` for the shared count of the causes beyond the limit.
    pub cause: Option<K>,
    /// Events suppressed since the previous call to [`LogSampler::take_suppressed`].
    pub count: u64,
}

impl<K: Hash + Eq> Default for LogSampler<K> {
    /// Creates a sampler that hasn't seen any events. Its first sampling period starts now.
    fn default() -> Self {
        Self(Mutex::new(State {
            by_cause: HashMap::new(),
            other_causes: 0,
        }))
    }
}

impl<K: Hash + Eq> LogSampler<K> {
    /// Returns true for the first `limit` events of a cause, which the caller logs. Counts the
    /// others.
    pub fn should_log(&self, cause: K, limit: u32) -> bool {
        let mut state = self.0.lock();
        if state.by_cause.len() >= SAMPLED_CAUSES && !state.by_cause.contains_key(&cause) {
            state.other_causes += 1;
            return false;
        }
        let count = state.by_cause.entry(cause).or_default();
        let should_log = count.logged < limit;
        if should_log {
            count.logged += 1;
        } else {
            count.suppressed += 1;
        }
        should_log
    }

    /// Returns the counts of suppressed events and starts a new period.
    pub fn take_suppressed(&self) -> Vec<Suppressed<K>> {
        let state = std::mem::replace(
            &mut *self.0.lock(),
            State {
                by_cause: HashMap::new(),
                other_causes: 0,
            },
        );
        let known = state.by_cause.into_iter().map(|(cause, count)| Suppressed {
            cause: Some(cause),
            count: count.suppressed,
        });
        known
            .chain([Suppressed {
                cause: None,
                count: state.other_causes,
            }])
            .filter(|suppressed| suppressed.count > 0)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_events_of_a_cause_are_logged_and_others_counted() {
        let sampler = LogSampler::default();
        let logged = (0..1_000).filter(|_| sampler.should_log("one", 60));
        assert_eq!(logged.count(), 60);
        assert!(sampler.should_log("other", 60), "causes are independent");
        let suppressed = Suppressed {
            cause: Some("one"),
            count: 940,
        };
        assert_eq!(sampler.take_suppressed(), [suppressed]);
        assert!(sampler.take_suppressed().is_empty());
        assert!(sampler.should_log("one", 60), "a new period has begun");
    }

    #[test]
    fn causes_beyond_the_limit_share_one_count() {
        let sampler = LogSampler::default();
        let logged = (0..=SAMPLED_CAUSES).filter(|number| sampler.should_log(*number, 1));
        assert_eq!(logged.count(), SAMPLED_CAUSES);
        let suppressed = Suppressed {
            cause: None,
            count: 1,
        };
        assert_eq!(sampler.take_suppressed(), [suppressed]);
    }
}
