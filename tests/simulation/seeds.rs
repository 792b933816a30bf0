//! Random simulations, each with a seed of its own.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::{Duration, Instant};

/// Numbers of events, which show that the simulations cover enough.
#[derive(Debug, Clone, Default)]
pub(crate) struct Coverage(BTreeMap<String, usize>);

impl Coverage {
    pub(crate) fn add(&mut self, event: &str, count: usize) {
        *self.0.entry(event.to_owned()).or_default() += count;
    }

    pub(crate) fn of(&self, event: &str) -> usize {
        self.0.get(event).copied().unwrap_or_default()
    }
}

/// Returns `count` seeds from 0. `WARREN_SEED` sets another first seed, and `WARREN_SEEDS` another count.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    let first = warren_testkit::sample::first_seed(0);
    first..first + variable("WARREN_SEEDS").unwrap_or(count)
}

/// Returns the number in an environment variable.
fn variable(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().expect("the variable is a number"))
}

/// Runs the simulation `run` of the test `name` with each seed, and adds the numbers of events. Ends after `WARREN_HOURS`, if
/// that is set. If a simulation fails, prints the command that repeats it.
pub(crate) fn run_all(seeds: Range<u64>, name: &str, run: impl Fn(u64) -> Coverage) -> Coverage {
    let mut coverage = Coverage::default();
    let begin = Instant::now();
    let limit = variable("WARREN_HOURS").map(Duration::from_hours);
    for seed in seeds {
        if limit.is_some_and(|limit| begin.elapsed() >= limit) {
            break;
        }
        let more = catch_unwind(AssertUnwindSafe(|| run(seed))).unwrap_or_else(|panic| {
            eprintln!(
                "repeat with: WARREN_SEED={seed} WARREN_SEEDS=1 cargo test -p warren-tests --test simulation {name}"
            );
            resume_unwind(panic)
        });
        for (event, count) in more.0 {
            coverage.add(&event, count);
        }
    }
    coverage
}
