//! Random simulations of clusters.

use super::world::{World, fault_names};
use crate::seeds::{Coverage, run_all, seeds};

/// Number of simulated clusters with many faults.
const SEEDS: u64 = 160;

/// Number of simulated clusters for each lasting fault.
const LASTING_FAULT_SEEDS: u64 = 8;

/// Events that the first [`SEEDS`] clusters must reach, with their minimum numbers. They must also reach each fault.
const EVENTS_MIN: [(&str, usize); 22] = [
    ("confirmed", 5_000),
    ("redelivered", 2_000),
    ("installed", 500),
    ("copied logs", 50),
    ("recovered volumes", 100),
    ("corruption on all nodes", 1),
    ("removed nodes", 5),
    ("renewed leases", 50),
    ("hand-overs", 10),
    ("repaired logs", 10),
    ("repaired checkpoints", 2),
    ("corrupt messages", 1),
    ("twins with a new id", 5),
    ("growths after a loss", 3),
    ("recoveries with returning nodes", 3),
    ("superseded nodes", 5),
    ("elections after the wait", 20),
    ("remaining cases", 10),
    ("lost and reported records", 20),
    ("stops for lost records", 5),
    ("records quarantined", 10),
    ("logs quarantined", 1),
];

fn machines(seed: u64) -> usize {
    if seed.is_multiple_of(4) { 5 } else { 3 }
}

fn run(seed: u64) -> Coverage {
    let founders = if seed.is_multiple_of(3) {
        1
    } else {
        machines(seed)
    };
    let mut world = World::new(seed, machines(seed), founders);
    world.run();
    world.coverage
}

#[test]
fn clusters_lose_no_confirmed_message() {
    let seeds = seeds(SEEDS);
    let is_complete = seeds.start == 0 && seeds.end >= SEEDS;
    let coverage = run_all(seeds, "clusters_lose_no_confirmed_message", run);
    let hours = coverage.of("seconds") / 3_600;
    eprintln!("{hours} simulated hours: {coverage:?}");
    if !is_complete {
        return;
    }
    for (event, min) in EVENTS_MIN {
        assert!(coverage.of(event) >= min, "too few events: {event}");
    }
    for fault in fault_names() {
        assert!(coverage.of(&fault) >= 3, "too few events: {fault}");
    }
}

/// Runs the `check` of the test `name` on clusters of three and five nodes.
fn check_lasting_fault(name: &str, check: fn(&mut World)) {
    run_all(seeds(LASTING_FAULT_SEEDS), name, |seed| {
        let mut world = World::new(seed, machines(seed), machines(seed));
        check(&mut world);
        world.coverage
    });
}

#[test]
fn clusters_with_slow_disks_keep_their_leader() {
    check_lasting_fault("clusters_with_slow_disks", World::check_slow_disks);
}

#[test]
fn clusters_keep_their_leader_through_short_stalls() {
    check_lasting_fault("through_short_stalls", World::check_stalls);
}

#[test]
fn leader_with_a_slow_disk_hands_over() {
    check_lasting_fault("leader_with_a_slow_disk", World::check_slow_leader);
}

#[test]
fn leader_whose_large_packets_get_lost_is_replaced() {
    check_lasting_fault("leader_whose_large_packets", World::check_small_packets);
}

#[test]
fn majority_elects_a_leader_while_the_others_stay_away() {
    check_lasting_fault("majority_elects_a_leader", World::check_absent_minority);
}

#[test]
fn nodes_restart_beside_followers_with_full_volumes() {
    check_lasting_fault("followers_with_full_volumes", World::check_full_followers);
}

#[test]
fn nodes_restart_beside_followers_with_stalled_disks() {
    check_lasting_fault(
        "followers_with_stalled_disks",
        World::check_stalled_followers,
    );
}

#[test]
fn checkpoint_keeps_the_messages_of_a_late_shard() {
    check_lasting_fault("messages_of_a_late_shard", World::check_late_shard);
}
