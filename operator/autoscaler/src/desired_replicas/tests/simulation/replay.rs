//! Replay of typical loads. It measures late messages, the time of pods, and the number of changes.
//!
//! `cargo test -p warren-autoscaler replay -- --nocapture` prints the statistics of each load.
//! Compare them before and after a change of the rules.

use std::f64::consts::TAU;

use proptest::test_runner::{RngAlgorithm, TestRng};

use super::*;

/// An hour of messages and their consumers.
struct Load {
    name: &'static str,
    /// Messages per second at a time in seconds. Each message arrives at random.
    arrivals: fn(f64) -> f64,
    job_ms: f64,
    within_s: u64,
    prefetch: u64,
    start_ms: u64,
    /// Messages per second that all pods together can complete.
    downstream: f64,
    /// Largest permitted results.
    limits: Outcome,
}

/// Result of a replay.
#[derive(Debug, Default)]
struct Outcome {
    /// Time in which a message waited longer than `drainWithin`.
    late_s: u64,
    /// Sum of the times of all pods.
    pod_minutes: u64,
    /// Changes of the number of pods.
    changes: usize,
}

const fn at_most(late_s: u64, pod_minutes: u64, changes: usize) -> Outcome {
    Outcome {
        late_s,
        pod_minutes,
        changes,
    }
}

const USUAL: Load = Load {
    name: "steady",
    arrivals: |_| 100.0,
    job_ms: 100.0,
    within_s: 30,
    prefetch: 10,
    start_ms: 5_000,
    downstream: f64::INFINITY,
    limits: at_most(0, 850, 20),
};

const LOADS: [Load; 10] = [
    USUAL,
    Load {
        name: "short waiting times",
        within_s: 2,
        prefetch: 1,
        limits: at_most(20, 1_000, 110),
        ..USUAL
    },
    Load {
        name: "long jobs",
        arrivals: |_| 0.5,
        job_ms: 20_000.0,
        prefetch: 1,
        limits: at_most(20, 850, 300),
        ..USUAL
    },
    Load {
        name: "jobs of five minutes",
        arrivals: |_| 0.03,
        job_ms: 300_000.0,
        within_s: 60,
        prefetch: 1,
        limits: at_most(60, 700, 200),
        ..USUAL
    },
    Load {
        name: "a day in an hour",
        arrivals: |second| 105.0 - 100.0 * (second / 3_600.0 * TAU).cos(),
        limits: at_most(5, 900, 70),
        ..USUAL
    },
    Load {
        name: "bursts",
        arrivals: |second| if second % 300.0 < 1.0 { 5_000.0 } else { 0.0 },
        limits: at_most(10, 220, 70),
        ..USUAL
    },
    Load {
        name: "bursts with a large prefetch count",
        arrivals: |second| if second % 600.0 < 2.0 { 5_000.0 } else { 0.0 },
        prefetch: 1_000,
        limits: at_most(20, 180, 50),
        ..USUAL
    },
    Load {
        name: "peaks with slow starts of pods",
        arrivals: |second| if second % 180.0 < 10.0 { 300.0 } else { 20.0 },
        start_ms: 40_000,
        within_s: 60,
        limits: at_most(60, 450, 160),
        ..USUAL
    },
    Load {
        name: "batch of long jobs",
        arrivals: |second| if second % 1_800.0 < 2.0 { 100.0 } else { 0.0 },
        job_ms: 60_000.0,
        within_s: 300,
        prefetch: 1,
        limits: at_most(20, 500, 30),
        ..USUAL
    },
    Load {
        name: "slow database",
        arrivals: |second| {
            if second % 1_800.0 < 600.0 {
                100.0
            } else {
                10.0
            }
        },
        downstream: 50.0,
        prefetch: 1,
        limits: at_most(2_700, 2_500, 60),
        ..USUAL
    },
];

impl Load {
    fn replay(&self) -> Outcome {
        let within_ms = self.within_s * 1_000;
        let rule = ScalingRule {
            max_replicas: 100,
            ..rule(Goal::DrainWithin(within_ms))
        };
        let mut world = World {
            start_ms: self.start_ms,
            prefetch: self.prefetch,
            downstream: self.downstream,
            ..World::new(rule, 1_000.0 / self.job_ms, None)
        };
        let mut random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let mut late_steps = 0;
        let mut pod_steps = 0;
        let mut published = Vec::new();
        for step in 0..3_600_000 / STEP_MS {
            let seconds = (step * STEP_MS) as f64 / 1_000.0;
            let mean = (self.arrivals)(seconds) * STEP_MS as f64 / 1_000.0;
            world.publish(poisson(mean, &mut random));
            world.step(0.0);
            published.push(whole(world.published));
            let delivered = whole(world.published) - world.ready;
            let due = published.iter().rev().nth((within_ms / STEP_MS) as usize);
            late_steps += u64::from(due.is_some_and(|due| *due > delivered));
            pod_steps += u64::from(world.replicas);
        }
        Outcome {
            late_s: late_steps * STEP_MS / 1_000,
            pod_minutes: pod_steps * STEP_MS / 60_000,
            changes: world.patches.len(),
        }
    }
}

/// Returns a random number of independent events, of which `mean` are expected.
pub(super) fn poisson(mean: f64, random: &mut TestRng) -> f64 {
    let mut events = 0.0;
    let mut rest = mean;
    loop {
        rest += random.random_range(f64::MIN_POSITIVE..1.0).ln();
        if rest < 0.0 {
            return events;
        }
        events += 1.0;
    }
}

#[test]
fn typical_loads_are_consumed_in_time_with_few_pods_and_changes() {
    for load in &LOADS {
        let outcome = load.replay();
        println!("{}: {outcome:?}", load.name);
        assert!(
            outcome.late_s <= load.limits.late_s
                && outcome.pod_minutes <= load.limits.pod_minutes
                && outcome.changes <= load.limits.changes,
            "{}: {outcome:?} exceeds {:?}",
            load.name,
            load.limits
        );
    }
}
