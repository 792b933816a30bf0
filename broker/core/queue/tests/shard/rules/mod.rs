//! Compares queue features with a model of each queue: expiry, length limits, dead letters, delays,
//! retries, priorities and deduplication.
//!
//! The test prints its seed. `WARREN_SEED=<seed> cargo test -p warren-queue --test shard rules`
//! repeats the run.

mod model;
mod world;

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};

use crate::dice::Dice;
use world::World;

/// 300 runs of 400 steps.
const RUNS: u64 = 300;
const STEPS: usize = 400;

/// Runs the steps of a seed. Returns a hash of all events and the kinds of events.
fn trace(seed: u64) -> (u64, BTreeSet<String>) {
    let mut world = World::new(Dice(seed));
    let mut hash = DefaultHasher::new();
    for _ in 0..STEPS {
        world.step().hash(&mut hash);
    }
    world.restart();
    (hash.finish(), std::mem::take(&mut world.seen))
}

#[test]
fn queue_features_match_their_models() {
    let seed = crate::dice::seed();
    println!("WARREN_SEED={seed} cargo test -p warren-queue --test shard rules");
    let mut seen = BTreeSet::new();
    for run in 0..RUNS {
        seen.append(&mut trace(seed.wrapping_add(run << 32)).1);
    }
    let reasons = [
        "DelayElapsed",
        "DeliveryLimit",
        "Expired",
        "MaxLength",
        "Rejected",
    ];
    let others = [
        "confirmed",
        "given back",
        "redelivered false",
        "redelivered true",
        "refused",
        "unused",
        "waits",
    ];
    assert!(
        seen.iter().eq(reasons.iter().chain(&others)),
        "what has happened: {seen:?}"
    );
}

#[test]
fn same_seed_gives_the_same_trace() {
    let seed = crate::dice::seed();
    assert_eq!(trace(seed), trace(seed));
    assert_ne!(trace(seed).0, trace(seed.wrapping_add(1)).0);
}
