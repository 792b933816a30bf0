//! Random numbers of the runs, from one seed.

use proptest::test_runner::{Config, RngSeed};

/// Random numbers from a seed (SplitMix64).
#[derive(Debug, Clone)]
pub(crate) struct Dice(pub(crate) u64);

impl Dice {
    pub(crate) fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `end`.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.roll() % end
    }

    /// Returns true once in `times`.
    pub(crate) fn once_in(&mut self, times: u64) -> bool {
        self.below(times) == 0
    }

    /// Returns one of the elements.
    pub(crate) fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len() as u64) as usize].clone()
    }

    /// Returns a number below `end` in half of the calls.
    pub(crate) fn maybe(&mut self, end: u64) -> Option<u64> {
        (!self.once_in(2)).then(|| self.below(end))
    }
}

/// Returns `$WARREN_SEED` or else a fixed seed, and prints it.
pub(crate) fn seed() -> u64 {
    let seed = match std::env::var("WARREN_SEED") {
        Ok(seed) => seed.parse().expect("WARREN_SEED is a number"),
        Err(_) => 1,
    };
    println!("WARREN_SEED={seed}");
    seed
}

/// Settings of tests whose steps have a seed each. After a failure, proptest leaves out the steps that it does not
/// need.
pub(crate) fn config() -> Config {
    Config {
        rng_seed: RngSeed::Fixed(seed()),
        failure_persistence: None,
        ..Config::default()
    }
}
