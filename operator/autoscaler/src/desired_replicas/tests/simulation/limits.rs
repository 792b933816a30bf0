//! Backlogs in queues with delivery limits.
//!
//! `cargo test -p warren-autoscaler limits -- --nocapture` prints the outcome of each load.

use proptest::test_runner::{RngAlgorithm, TestRng};

use super::replay::poisson;
use super::*;

/// Time between two chances to deliver. It is shorter than a step, so that deliveries are evenly spaced.
const TICK_MS: u64 = 20;

/// A queue's limits, and the broker's state for them.
#[derive(Clone, Copy, Default)]
pub(super) struct Limits {
    max_unacked: Option<u64>,
    /// The rate limit for the key that has the backlog.
    per_second: Option<f64>,
    /// Time at which the rate allows the next delivery.
    due_at: f64,
    /// Ready messages that each have a key of their own, so that the rate doesn't delay them.
    ready_keys: u64,
    /// Mean number of such messages in progress.
    busy_keys: f64,
    /// Set if pods acknowledge a message when its job starts. It sums the time of these jobs, which the broker doesn't see.
    hidden_ms: Option<u64>,
}

impl World {
    pub(super) fn work_within_limits(&mut self) {
        for now_ms in (self.now_ms - STEP_MS + TICK_MS..=self.now_ms).step_by(TICK_MS as usize) {
            let now = now_ms as f64;
            let since = now - TICK_MS as f64;
            let job_ms = self.slowed_job_ms();
            for pod in &mut self.pods {
                if let Some(hidden_ms) = &mut self.limits.as_mut().unwrap().hidden_ms {
                    // The acknowledgement itself takes a moment.
                    *hidden_ms += pod.unacked.min(self.processes) * (TICK_MS - 1);
                }
                let (done, held_ms) = pod.work(&mut 0, job_ms, self.processes, since, now);
                self.completed += done;
                self.unacked_message_ms += held_ms;
            }
            while self.deliver(now_ms, job_ms) {}
        }
    }

    /// Delivers a message to the pod whose turn it is. Returns false if that isn't possible.
    fn deliver(&mut self, now_ms: u64, job_ms: f64) -> bool {
        let now = now_ms as f64;
        let unacked = self.depth() - self.ready;
        let limits = self.limits.as_mut().unwrap();
        let is_due = limits.ready_keys > 0 || limits.due_at <= now;
        if self.ready == 0 || !is_due || limits.max_unacked.is_some_and(|max| unacked >= max) {
            return false;
        }
        let free = self.pods.iter_mut().filter(|pod| {
            let has_room = self.prefetch == 0 || pod.unacked < self.prefetch;
            pod.ready_at <= now_ms && !pod.is_drained && has_room
        });
        let Some(pod) = free.min_by(|a, b| a.delivered_at.total_cmp(&b.delivered_at)) else {
            return false;
        };
        if pod.unacked == 0 {
            pod.done_at = now + job_ms;
        } else if pod.unacked < self.processes {
            // With one more process at work, the next completion comes sooner.
            let busy = pod.unacked as f64;
            pod.done_at = now + (pod.done_at - now) * busy / (busy + 1.0);
        }
        pod.unacked += 1;
        pod.delivered_at = now;
        self.ready -= 1;
        if limits.ready_keys > 0 {
            limits.ready_keys -= 1;
        } else if let Some(per_second) = limits.per_second {
            limits.due_at = limits.due_at.max(now - TICK_MS as f64) + 1_000.0 / per_second;
        }
        true
    }

    /// Adds what the broker reports about a queue with limits.
    pub(super) fn report_limits(&self, statistics: &mut Statistics) {
        let Some(limits) = self.limits else {
            return;
        };
        let keys = 1.0 + limits.ready_keys as f64 + limits.busy_keys;
        let is_due = limits.ready_keys > 0 || limits.due_at <= self.now_ms as f64;
        statistics.parallel = limits.max_unacked.map(|max| max.min(self.depth()));
        statistics.parallel_is_limit = limits.max_unacked.is_some();
        statistics.max_per_second = limits.per_second.map(|per_second| per_second * keys);
        statistics.rate_limited = self.ready > 0 && !is_due;
        if let Some(hidden_ms) = limits.hidden_ms {
            for peer in &mut statistics.peers {
                let running = peer.unacked.min(self.processes);
                peer.unacked -= running;
                peer.prefetch -= self.processes;
                statistics.unacked -= running;
                statistics.completed += running;
            }
            statistics.unacked_message_ms -= hidden_ms.min(statistics.unacked_message_ms);
            statistics.immediate_first_settlements = statistics.completed;
        }
    }

    /// A backlog that would need more than the maximum of 50 pods without `limits`.
    fn limited(goal: Goal, limits: Limits, workers: Workers) -> Self {
        let mut world = Self {
            limits: Some(limits),
            prefetch: workers.prefetch,
            processes: workers.processes,
            start_ms: 5_000,
            ..Self::new(rule(goal), 1_000.0 / workers.job_ms, None)
        };
        world.publish(1_000_000.0);
        world
    }

    /// Runs for `seconds`, and returns the completions per second.
    fn throughput(&mut self, seconds: u64) -> f64 {
        let before = self.completed;
        for _ in 0..seconds * 1_000 / STEP_MS {
            self.step(0.0);
            assert!(
                self.replicas > 0 || self.patches.is_empty(),
                "no pod is left"
            );
            assert_ne!(
                self.reason,
                Reason::DownstreamSaturated,
                "{:?}",
                self.patches
            );
        }
        (self.completed - before) as f64 / seconds as f64
    }

    /// Lets the pods settle, then checks that at most `pods` complete `per_second`, without further scaling.
    #[track_caller]
    fn check_settles(&mut self, name: &str, per_second: f64, pods: u32) {
        // Leave time for a few jobs, and for enough deliveries to measure.
        let seconds = whole((self.job_ms / 200.0).max(40.0 / per_second)).max(120);
        self.throughput(seconds);
        let settled = self.patches.len();
        let found = self.throughput(seconds);
        let outcome = format!(
            "{name}: {found:.3}/s, {:?}, pods {:?}",
            self.reason, self.patches
        );
        println!("{outcome}");
        assert!(found >= per_second * 0.95, "{outcome}");
        assert!(self.replicas <= pods, "{outcome}");
        assert_eq!(self.patches.len(), settled, "{outcome}");
        assert_eq!(self.reason, Reason::QueueLimits, "{outcome}");
    }

    fn most_pods(&self) -> u32 {
        self.patches.iter().max().copied().unwrap()
    }
}

#[derive(Clone, Copy)]
struct Workers {
    job_ms: f64,
    processes: u64,
    prefetch: u64,
}

const fn workers(job_ms: f64, processes: u64, prefetch: u64) -> Workers {
    Workers {
        job_ms,
        processes,
        prefetch,
    }
}

fn rate(per_second: f64) -> Limits {
    Limits {
        per_second: Some(per_second),
        ..Limits::default()
    }
}

fn max_unacked(messages: u64) -> Limits {
    Limits {
        max_unacked: Some(messages),
        ..Limits::default()
    }
}

const DRAIN: Goal = Goal::DrainWithin(30_000);

#[test]
fn rate_limit_is_reached_with_few_pods() {
    // The last column is the most pods that may remain.
    let loads = [
        ("short jobs", 90.0, workers(100.0, 1, 1), 13),
        (
            "one process that prefetches",
            10.0,
            workers(1_000.0, 1, 4),
            14,
        ),
        ("large prefetch count", 10.0, workers(1_000.0, 1, 100), 14),
        ("no prefetch limit", 10.0, workers(1_000.0, 1, 0), 14),
        ("eight processes", 90.0, workers(1_000.0, 8, 8), 16),
        (
            "eight processes that prefetch",
            90.0,
            workers(1_000.0, 8, 32),
            16,
        ),
        ("one pod is enough", 4.0, workers(1_000.0, 8, 8), 1),
        ("mostly idle pod", 0.5, workers(100.0, 1, 4), 1),
        (
            "deliveries further apart than drainWithin",
            1.0 / 120.0,
            workers(1_000.0, 1, 1),
            1,
        ),
        ("long jobs", 0.2, workers(60_000.0, 1, 1), 16),
        (
            "long jobs in four processes",
            1.0,
            workers(40_000.0, 4, 4),
            16,
        ),
    ];
    for (name, per_second, workers, pods) in loads {
        for goal in [DRAIN, Goal::DepthPerReplica(10)] {
            let mut world = World::limited(goal, rate(per_second), workers);
            world.check_settles(name, per_second, pods);
            // The first step relies on a short measurement of a single pod.
            assert!(
                world.most_pods() <= pods * 3 / 2,
                "{name}: {:?}",
                world.patches
            );
        }
    }
}

#[test]
fn pods_follow_a_changed_rate_limit() {
    for workers in [
        workers(1_000.0, 1, 1),
        workers(1_000.0, 1, 4),
        workers(4_000.0, 4, 4),
    ] {
        let mut world = World::limited(DRAIN, rate(10.0), workers);
        world.check_settles("at first", 10.0, 14);
        world.limits = Some(rate(30.0));
        world.check_settles("raised", 30.0, 40);
        world.limits = Some(rate(2.0));
        world.check_settles("lowered", 2.0, 3);
        world.limits = None;
        world.run(0.0, 30);
        assert_eq!(world.replicas, 50, "{:?}", world.patches);
        world.limits = Some(rate(10.0));
        world.check_settles("added", 10.0, 14);
    }
}

#[test]
fn pods_follow_the_job_duration_under_a_rate_limit() {
    for prefetch in [1, 4] {
        let mut world = World::limited(DRAIN, rate(10.0), workers(1_000.0, 1, prefetch));
        world.check_settles("at first", 10.0, 14);
        world.job_ms = 1_600.0;
        world.check_settles("slower jobs", 10.0, 21);
        world.job_ms = 200.0;
        // Without a backlog for the pods, a higher rate is learned slowly.
        world.run(0.0, 120);
        world.check_settles("faster jobs", 10.0, 3);
    }
}

#[test]
fn early_acknowledgements_keep_the_pods_that_reach_the_rate_limit() {
    let limits = Limits {
        hidden_ms: Some(0),
        ..rate(10.0)
    };
    let mut world = World::limited(DRAIN, limits, workers(1_000.0, 1, 5));
    world.check_settles("early acknowledgements", 10.0, 20);
}

/// The statistics allow the full rate for every key, but only one key uses it.
#[test]
fn backlog_of_one_limited_key_gets_few_pods() {
    for workers in [
        workers(1_000.0, 1, 1),
        workers(1_000.0, 1, 4),
        workers(4_000.0, 4, 4),
    ] {
        let limits = Limits {
            busy_keys: 5.0 * workers.job_ms / 1_000.0,
            ..rate(10.0)
        };
        let mut world = World::limited(DRAIN, limits, workers);
        let mut random = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
        let steps = 600_000 / STEP_MS;
        let mut pod_steps = 0;
        for _ in 0..steps {
            let messages = poisson(5.0 * STEP_MS as f64 / 1_000.0, &mut random);
            world.publish(messages);
            world.limits.as_mut().unwrap().ready_keys += whole(messages);
            world.step(0.0);
            pod_steps += u64::from(world.replicas);
        }
        let (per_second, pods) = (world.completed as f64 / 600.0, pod_steps / steps);
        let outcome = format!(
            "one key: {per_second:.1}/s, {pods} pods on average, {:?}",
            world.patches
        );
        println!("{outcome}");
        assert!(per_second >= 14.0 && pods <= 25, "{outcome}");
    }
}

#[test]
fn max_unacked_gets_a_pod_for_each_message_and_follows_a_raise() {
    for workers in [
        workers(1_000.0, 1, 1),
        workers(1_000.0, 1, 4),
        workers(1_000.0, 4, 4),
    ] {
        let mut world = World::limited(DRAIN, max_unacked(4), workers);
        world.check_settles("max-unacked", 4.0, 4);
        world.limits = Some(max_unacked(20));
        world.check_settles("raised", 20.0, 20);
        assert_eq!(world.most_pods(), 20);
    }
}

#[test]
fn generous_limits_do_not_delay_a_burst() {
    for limits in [rate(1_000.0), max_unacked(1_000)] {
        let mut world = World::new(rule(Goal::DrainWithin(60_000)), 10.0, Some(10.0));
        world.limits = Some(limits);
        world.publish(10_000.0);
        world.run(0.0, 1);
        assert_eq!(world.patches, [21]);
        world.run(0.0, 59);
        assert_eq!(world.depth(), 0);
        world.run(0.0, 60);
        assert_eq!(world.replicas, 0, "{:?}", world.patches);
    }
}

#[test]
fn saturated_downstream_is_found_below_the_rate_limit() {
    let mut world = World::new(rule(Goal::DrainWithin(20_000)), 10.0, Some(10.0));
    world.limits = Some(rate(200.0));
    world.rule.max_replicas = 500;
    world.downstream = 30.0;
    world.run(25.0, 60);
    world.run(100.0, 120);
    assert_eq!(
        world.reason,
        Reason::DownstreamSaturated,
        "{:?}",
        world.patches
    );
}
