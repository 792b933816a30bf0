//! The size and the seed of random samples.

/// The environment variable that selects full samples. `make test-long` sets it.
const VARIABLE: &str = "WARREN_FULL_SAMPLES";

/// Returns whether `WARREN_FULL_SAMPLES` is set.
#[must_use]
pub fn is_full() -> bool {
    std::env::var_os(VARIABLE).is_some_and(|value| !value.is_empty())
}

/// Returns `full` if `WARREN_FULL_SAMPLES` is set, else `quick`.
///
/// `make test` runs after each change with quick samples. Full samples find rare faults.
#[must_use]
pub fn sample_size(quick: u64, full: u64) -> u64 {
    if is_full() { full } else { quick }
}

/// The environment variable that replaces the fixed seeds of random tests.
const SEED_VARIABLE: &str = "WARREN_SEED";

/// Returns the first seed of a random test: the number in `WARREN_SEED`, or else `fixed`.
///
/// A test that needs several seeds counts up from this one. So the seed of a failed run, given as `WARREN_SEED`, runs first.
///
/// # Panics
/// The variable is set to something other than a number.
#[must_use]
pub fn first_seed(fixed: u64) -> u64 {
    let Ok(seed) = std::env::var(SEED_VARIABLE) else {
        return fixed;
    };
    seed.parse()
        .unwrap_or_else(|_| panic!("{SEED_VARIABLE} is {seed:?}; set it to a whole number"))
}
