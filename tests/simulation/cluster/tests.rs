//! Random simulations of clusters.

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::world::World;
use super::{Mistake, PLANTED};
use crate::seeds::{Coverage, run_all, seeds};

/// Number of simulated clusters.
const SEEDS: u64 = 200;

/// Number of simulated clusters with slow disks.
const SLOW_DISKS: u64 = 20;

/// Number of steps with faults. A step takes 8 ms of simulated time on average.
const STEPS: usize = 1_500;

/// Maximum number of simulations that may miss a planted mistake.
const MISSES_MAX: u64 = 2_000;

fn run(seed: u64) -> Coverage {
    let machines = if seed.is_multiple_of(4) { 5 } else { 3 };
    let mut world = World::new(seed, machines);
    world.run(STEPS);
    world.coverage
}

#[test]
fn clusters_lose_no_confirmed_message() {
    let seeds = seeds(SEEDS);
    let is_complete = seeds.start == 0 && seeds.end >= SEEDS;
    let coverage = run_all(seeds, "clusters_lose_no_confirmed_message", run);
    let hours = coverage.of("seconds") / 3_600;
    eprintln!("{hours} simulated hours: {coverage:?}");
    let is_enough = coverage.of("confirmed") > 5_000
        && coverage.of("redelivered") > 2_000
        && coverage.of("installed") > 500
        && coverage.of("copied logs") > 5
        && coverage.of("changed members") > 20;
    assert!(is_enough || !is_complete, "too few events: {coverage:?}");
}

/// Checks that disks which need seconds for a sync do not prevent elections, and do not end a leadership.
#[test]
fn clusters_with_slow_disks_keep_their_leader() {
    run_all(
        seeds(SLOW_DISKS),
        "clusters_with_slow_disks_keep_their_leader",
        |seed| {
            let mut world = World::new(seed, 3 + 2 * (seed % 2) as usize);
            world.check_slow_disks();
            world.coverage
        },
    );
}

/// Checks that a simulation finds each planted mistake.
///
/// Each search begins with the seed that finds the mistake in the present code. After a change of the code another seed may
/// find it. The search then takes longer, and prints the next value.
#[test]
fn planted_mistakes_are_found() {
    for (mistake, first) in [
        (Mistake::AcknowledgeBeforeSync, 0),
        (Mistake::VoteBeforeSync, 61),
        (Mistake::ReplayFromSyncedEnd, 72),
        (Mistake::IgnoreDamage, 970),
    ] {
        PLANTED.set(Some(mistake));
        let fails = |seed: &u64| catch_unwind(AssertUnwindSafe(|| run(*seed))).is_err();
        let found = (first..first + MISSES_MAX).find(fails);
        eprintln!("{mistake:?} is found by seed {found:?}");
        assert!(found.is_some(), "no simulation finds {mistake:?}");
    }
}
