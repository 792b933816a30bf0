//! Simulation of a queue, its publishers and its pods. Pods need time to start, and the broker can
//! stop sending statistics.

mod limits;
mod replay;

use proptest::prelude::*;

use super::*;
use limits::Limits;

/// A queue with its consumers, and the rules that scale them.
struct World {
    now_ms: u64,
    rule: ScalingRule,
    demand: OneQueue,
    /// Requested pods.
    replicas: u32,
    pods: Vec<Pod>,
    /// Consumers of the queue that do not belong to the target.
    others: Vec<Pod>,
    /// Time that a pod needs to start, and for a message.
    start_ms: u64,
    job_ms: f64,
    /// Messages per second that all pods together can complete.
    downstream: f64,
    prefetch: u64,
    /// Messages that a pod works on at once.
    processes: u64,
    limits: Option<Limits>,
    ready: u64,
    published: f64,
    completed: u64,
    unacked_message_ms: f64,
    is_silent: bool,
    patches: Vec<u32>,
    /// Reason for the last decision.
    reason: Reason,
    /// Largest number of pods that would have completed all messages in time.
    ideal: u32,
}

/// A consumer.
#[derive(Clone, Default)]
struct Pod {
    ready_at: u64,
    unacked: u64,
    /// Time at which the current message is completed.
    done_at: f64,
    /// Time of the last delivery from a queue with limits.
    delivered_at: f64,
    is_drained: bool,
}

impl Pod {
    /// Completes messages from `since` until `now` and takes the next ones. Returns the number of completed
    /// messages and the total time of work.
    fn work(
        &mut self,
        ready: &mut u64,
        job_ms: f64,
        processes: u64,
        mut since: f64,
        now: f64,
    ) -> (u64, f64) {
        let mut done = 0;
        let mut held_ms = 0.0;
        while self.unacked > 0 && self.done_at <= now {
            held_ms += self.unacked as f64 * (self.done_at - since);
            since = self.done_at;
            done += 1;
            let takes = u64::from(*ready > 0 && !self.is_drained);
            self.unacked = self.unacked - 1 + takes;
            *ready -= takes;
            self.done_at += job_ms / self.unacked.clamp(1, processes) as f64;
        }
        (done, held_ms + self.unacked as f64 * (now - since))
    }
}

/// Time between two reports of the broker.
const STEP_MS: u64 = 200;

impl World {
    fn new(rule: ScalingRule, rate: f64, pod_rate: Option<f64>) -> Self {
        Self {
            now_ms: T0,
            rule,
            demand: OneQueue::with_pod_rate(pod_rate),
            replicas: 0,
            pods: Vec::new(),
            others: Vec::new(),
            start_ms: 2_000,
            job_ms: 1_000.0 / rate,
            downstream: f64::INFINITY,
            prefetch: 1,
            processes: 1,
            limits: None,
            ready: 0,
            published: 0.0,
            completed: 0,
            unacked_message_ms: 0.0,
            is_silent: false,
            patches: Vec::new(),
            reason: Reason::Idle,
            ideal: 0,
        }
    }

    /// Publishes messages at once.
    fn publish(&mut self, messages: f64) {
        let before = whole(self.published);
        self.published += messages;
        self.ready += whole(self.published) - before;
    }

    /// Publishes messages within 0.6 s.
    fn burst(&mut self, messages: f64) {
        for _ in 0..600 / STEP_MS {
            self.publish(messages / 600.0 * STEP_MS as f64);
            self.step(0.0);
        }
    }

    fn depth(&self) -> u64 {
        whole(self.published) - self.completed
    }

    fn step(&mut self, arrivals: f64) {
        self.now_ms += STEP_MS;
        self.publish(arrivals * STEP_MS as f64 / 1_000.0);
        if self.limits.is_some() {
            self.work_within_limits();
        } else {
            self.work();
        }
        if let Goal::DrainWithin(within_ms) = self.rule.goal {
            let rate = arrivals + self.depth() as f64 * 1_000.0 / within_ms as f64;
            self.ideal = self.ideal.max(ceil(rate * self.job_ms / 1_000.0));
        }
        if !self.is_silent {
            let mut statistics = self.statistics();
            self.report_limits(&mut statistics);
            self.demand
                .record(Some(statistics), &self.rule, self.now_ms);
        }
        let wanted = self
            .demand
            .desired_replicas(&self.rule, self.replicas, self.now_ms);
        self.reason = wanted.reason;
        self.scale(wanted.replicas);
    }

    /// Time for a message, including the wait for a saturated downstream.
    fn slowed_job_ms(&self) -> f64 {
        let busy = self
            .others
            .iter()
            .chain(&self.pods)
            .filter(|pod| pod.unacked > 0)
            .count() as f64;
        self.job_ms.max(busy * 1_000.0 / self.downstream)
    }

    /// Lets all pods complete their messages and take new ones.
    fn work(&mut self) {
        let now = self.now_ms as f64;
        let since = now - STEP_MS as f64;
        let job_ms = self.slowed_job_ms();
        for pod in self.others.iter_mut().chain(&mut self.pods) {
            let (done, held_ms) = pod.work(&mut self.ready, job_ms, self.processes, since, now);
            self.completed += done;
            self.unacked_message_ms += held_ms;
        }
        // Pods get messages in turn.
        let mut is_dealt = true;
        while std::mem::take(&mut is_dealt) {
            for pod in self.others.iter_mut().chain(&mut self.pods) {
                let has_room =
                    pod.ready_at <= self.now_ms && !pod.is_drained && pod.unacked < self.prefetch;
                if has_room && self.ready > 0 {
                    pod.done_at = if pod.unacked == 0 {
                        now + job_ms
                    } else {
                        pod.done_at
                    };
                    pod.unacked += 1;
                    self.ready -= 1;
                    is_dealt = true;
                }
            }
        }
    }

    fn statistics(&self) -> Statistics {
        let consumers = self.others.iter().chain(&self.pods).enumerate();
        let consumers = consumers.filter(|(_, pod)| pod.ready_at <= self.now_ms);
        let peer = |(number, pod): (usize, &Pod)| Peer {
            client: format!("{number}"),
            consumers: 1,
            prefetch: self.prefetch,
            unacked: pod.unacked,
        };
        Statistics {
            at_ms: self.now_ms,
            ready: self.ready,
            unacked: self.depth() - self.ready,
            published: whole(self.published),
            delivered: self.completed + self.depth() - self.ready,
            completed: self.completed,
            unacked_message_ms: whole(self.unacked_message_ms),
            peers: consumers.map(peer).collect(),
            ..Statistics::default()
        }
    }

    /// Removes pods that have no messages.
    fn scale(&mut self, wanted: u32) {
        let now_ms = self.now_ms;
        let wanted = wanted as usize;
        let ready_at = now_ms + self.start_ms;
        self.pods.resize(
            self.pods.len().max(wanted),
            Pod {
                ready_at,
                ..Pod::default()
            },
        );
        self.pods.sort_by_key(|pod| {
            (
                pod.ready_at <= now_ms,
                pod.unacked > 0,
                !pod.is_drained,
                pod.unacked,
            )
        });
        let surplus = self.pods.len() - wanted;
        for (number, pod) in self.pods.iter_mut().enumerate() {
            pod.is_drained = number < surplus;
        }
        self.pods.retain(|pod| !pod.is_drained || pod.unacked > 0);
        let replicas = u32::try_from(self.pods.len()).unwrap();
        if replicas > self.replicas {
            self.demand.record_scale_up(now_ms);
        }
        if replicas != self.replicas {
            self.patches.push(replicas);
        }
        self.replicas = replicas;
    }

    fn run(&mut self, arrivals: f64, seconds: u64) {
        self.run_for(arrivals, seconds * 1_000);
    }

    fn run_for(&mut self, arrivals: f64, milliseconds: u64) {
        for _ in 0..milliseconds / STEP_MS {
            self.step(arrivals);
        }
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a count of messages"
)]
fn whole(count: f64) -> u64 {
    count as u64
}

#[test]
fn a_burst_is_consumed_in_time_after_one_scaling_step() {
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), 10.0, Some(10.0));
    world.publish(10_000.0);
    world.run(0.0, 1);
    assert_eq!(
        world.patches,
        [21],
        "10,000 in 60 s at 10 a second, of which a fifth is for chance"
    );
    world.run(0.0, 59);
    assert_eq!(world.depth(), 0);
    world.run(0.0, 60);
    assert_eq!(world.replicas, 0, "{:?}", world.patches);
    assert!(world.patches.len() <= 5, "{:?}", world.patches);
}

#[test]
fn pods_without_a_measured_rate_consume_the_backlog() {
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), 10.0, None);
    world.publish(10_000.0);
    world.run(0.0, 60);
    assert_eq!(world.depth(), 0, "{:?}", world.patches);
}

#[test]
fn long_jobs_get_pods_before_the_first_one_ends() {
    let mut world = World::new(rule(Goal::DrainWithin(720_000)), 1.0 / 360.0, None);
    world.publish(50.0);
    world.run(0.0, 350);
    assert_eq!(world.completed, 0);
    assert!(world.replicas >= 20, "{:?}", world.patches);
    world.run(0.0, 370);
    assert_eq!(world.ready, 0, "{:?}", world.patches);
}

#[test]
fn single_long_job_starts_one_pod() {
    let rate = 1.0 / 600.0;
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), rate, Some(rate));
    world.run(0.0, 10);
    world.publish(1.0);
    world.run(0.0, 700);
    assert_eq!(world.patches, [1, 0]);
}

#[test]
fn long_jobs_after_short_ones_are_no_saturated_downstream() {
    let mut world = World::new(rule(Goal::DrainWithin(600_000)), 10.0, Some(10.0));
    world.publish(2_000.0);
    world.run(0.0, 60);
    assert_eq!(world.replicas, 1);
    world.job_ms = 1_800_000.0;
    world.run(0.0, 240);
    assert_eq!(world.replicas, 50, "{:?}", world.patches);
}

#[test]
fn one_long_job_among_short_ones_adds_one_pod() {
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), 100.0, Some(100.0));
    world.publish(2_000.0);
    world.run(0.0, 5);
    world.pods[0].done_at += 60_000.0;
    world.run(0.0, 60);
    assert_eq!(world.ready, 0);
    assert_eq!(world.patches.iter().max(), Some(&2), "{:?}", world.patches);
}

#[test]
fn a_steady_load_keeps_the_number_of_pods() {
    let mut world = World::new(rule(Goal::DrainWithin(10_000)), 10.0, None);
    world.run(97.0, 120);
    let settled = world.patches.len();
    world.run(97.0, 600);
    assert_eq!(world.patches.len(), settled, "{:?}", world.patches);
    assert!((11..=16).contains(&world.replicas), "{}", world.replicas);
    assert!(world.depth() < 30);
}

#[test]
fn a_saturated_downstream_gets_no_more_pods() {
    let mut world = World::new(rule(Goal::DrainWithin(20_000)), 10.0, Some(10.0));
    world.downstream = 30.0;
    world.run(25.0, 60);
    world.run(100.0, 120);
    assert!(world.replicas < 50, "{:?}", world.patches);
    let wanted = world
        .demand
        .desired_replicas(&world.rule, world.replicas, world.now_ms);
    assert_eq!(wanted.reason, Reason::DownstreamSaturated);
}

proptest! {
    #[test]
    fn missing_statistics_remove_no_pod(
        arrivals in prop::collection::vec(0.0_f64..300.0, 1..20), silent_from in 0_usize..20,
    ) {
        let mut world = World::new(rule(Goal::DrainWithin(10_000)), 10.0, Some(10.0));
        for (number, rate) in arrivals.into_iter().enumerate() {
            world.is_silent = number >= silent_from;
            let before = world.replicas;
            world.run(rate, 15);
            prop_assert!(!world.is_silent || world.replicas >= before);
        }
    }

    #[test]
    fn the_number_stays_within_its_bounds_and_the_backlog_is_consumed(
        arrivals in prop::collection::vec(0.0_f64..400.0, 1..10), rate in 1.0_f64..50.0, min in 0_u32..3,
    ) {
        let rule = ScalingRule { min_replicas: min, max_replicas: 20, ..rule(Goal::DrainWithin(10_000)) };
        let mut world = World::new(rule, rate, None);
        for arrivals in arrivals {
            world.run(arrivals, 20);
            prop_assert!((min..=20).contains(&world.replicas));
        }
        // At most 4,000 messages per second for 200 s, and pods that complete at least one per
        // second.
        let enough = world.depth() / whole(rate.floor() * 20.0).max(1) + 120;
        world.run(0.0, enough);
        prop_assert_eq!(world.depth(), 0);
        prop_assert_eq!(world.replicas, min);
    }

    #[test]
    fn unacknowledged_messages_keep_their_pods_with_depth_per_replica(depths in prop::collection::vec(0_u64..5_000, 1..50)) {
        let rule = rule(Goal::DepthPerReplica(100));
        let mut demand = OneQueue::default();
        let mut current = 0;
        for (step, depth) in depths.into_iter().enumerate() {
            let now_ms = T0 + step as u64 * 1_000;
            demand.record(Some(statistics(now_ms, depth, 0)), &rule, now_ms);
            let wanted = demand.desired_replicas(&rule, current, now_ms);
            let is_enough = u64::from(wanted.replicas) >= depth.div_ceil(100).min(50);
            prop_assert!(is_enough || wanted.reason == Reason::Gathering);
            current = wanted.replicas;
        }
    }
}

#[test]
fn a_burst_requests_the_needed_pods_once() {
    for within in [10, 29, 60, 600, 3_600] {
        let mut world = World::new(rule(Goal::DrainWithin(within * 1_000)), 10.0, Some(10.0));
        world.rule = ScalingRule {
            max_replicas: 10_000,
            min_replicas: 1,
            ..world.rule
        };
        world.run(0.0, 60);
        world.burst(10_000.0);
        world.run(0.0, within + 2);
        let most = world.patches.iter().max().copied().unwrap();
        assert!(
            world.depth() <= 10,
            "{} are left after {within} s: {:?}",
            world.depth(),
            world.patches
        );
        assert!(
            most <= world.ideal * 4 / 3 + 1,
            "{most} pods and not {} for {within} s: {:?}",
            world.ideal,
            world.patches
        );
    }
}

#[test]
fn a_burst_without_pods_gets_its_pods_in_one_step() {
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), 10.0, Some(10.0));
    world.run(0.0, 60);
    world.burst(10_000.0);
    world.run(0.0, 1);
    assert_eq!(
        world.patches,
        [21],
        "10,000 in 60 s at 10 a second, of which a fifth is for chance"
    );
}

/// For a slow client, the operator once requested new pods for each part of a burst.
#[test]
fn an_interrupted_burst_gets_its_pods_in_one_step_after_the_first_pod() {
    for (parts, pause_ms) in [(5, 400), (10, 200), (20, 0)] {
        let mut world = World::new(rule(Goal::DrainWithin(60_000)), 100.0, Some(100.0));
        world.run(0.0, 60);
        world.publish(1.0);
        world.step(0.0);
        for _ in 0..parts {
            world.publish(10_000.0 / f64::from(parts));
            world.run_for(0.0, STEP_MS + pause_ms);
        }
        world.run(0.0, 5);
        // Three pods are enough. The scaler can treat a part of the burst as backlog and as load.
        assert!(
            matches!(world.patches[..], [1, 3..=5]),
            "{parts} parts, {pause_ms} ms after each other: {:?}",
            world.patches
        );
    }
}

#[test]
fn continuous_arrivals_request_pods_before_their_end() {
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), 10.0, Some(10.0));
    world.run(10_000.0, 3);
    assert_eq!(world.replicas, 50, "{:?}", world.patches);
}

#[test]
fn unacknowledged_messages_of_other_consumers_need_no_pods() {
    let mut world = World::new(rule(Goal::DepthPerReplica(1_000)), 0.001, None);
    world.others = vec![Pod::default(); 10];
    world.publish(1_500.0);
    world.run(0.0, 120);
    assert_eq!(world.replicas, 2, "{:?}", world.patches);
}

#[test]
fn a_lower_maximum_applies_while_messages_wait() {
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), 1.0, Some(1.0));
    world.publish(100_000.0);
    world.run(0.0, 30);
    assert_eq!(world.replicas, 50);
    world.rule.max_replicas = 10;
    world.run(0.0, 5);
    assert_eq!(world.replicas, 10, "{:?}", world.patches);
}

#[test]
fn a_saturated_downstream_is_tested_with_more_pods() {
    let mut world = World::new(rule(Goal::DrainWithin(20_000)), 10.0, Some(10.0));
    world.downstream = 30.0;
    world.run(25.0, 60);
    world.run(100.0, 60);
    let before = world.replicas;
    world.run(100.0, 900);
    // Each test adds a quarter of the pods, and at least one.
    assert!(
        world.replicas <= before * 9 / 4,
        "it was tried more than three times: {:?}",
        world.patches
    );
    world.downstream = f64::INFINITY;
    world.run(100.0, 600);
    assert!(
        world.depth() < 100,
        "it is found out that more pods help again: {:?}",
        world.patches
    );
}

#[test]
fn pods_with_simultaneous_jobs_are_not_saturated() {
    for job_ms in [1_000.0, 5_000.0, 20_000.0] {
        let mut world = World::new(rule(Goal::DepthPerReplica(1)), 1_000.0 / job_ms, None);
        world.publish(100_000.0);
        for most in 1..20 {
            world.rule.max_replicas = most;
            world.run(0.0, 100);
            assert_eq!(world.replicas, most, "{job_ms} ms");
        }
    }
}

#[test]
fn unschedulable_pods_cause_no_more_requests() {
    let mut world = World::new(rule(Goal::DrainWithin(60_000)), 10.0, Some(10.0));
    world.start_ms = 300_000;
    world.publish(10_000.0);
    world.run(0.0, 290);
    assert_eq!(world.patches, [21]);
}

/// Each case simulates many minutes. `PROPTEST_CASES` selects another number of cases.
fn few_cases() -> ProptestConfig {
    let default = ProptestConfig::default();
    if std::env::var_os("PROPTEST_CASES").is_some() {
        return default;
    }
    ProptestConfig {
        cases: 16,
        ..default
    }
}

/// Properties of jobs and pods.
#[derive(Clone, Copy, Debug)]
struct Jobs {
    within: u64,
    job_ms: f64,
    start_ms: u64,
    prefetch: u64,
    others: usize,
}

impl Jobs {
    fn any() -> impl Strategy<Value = Self> {
        let numbers = (
            1_u64..120,
            20.0_f64..5_000.0,
            0_u64..60_000,
            1_u64..50,
            0_usize..5,
        );
        numbers.prop_map(|(within, job_ms, start_ms, prefetch, others)| Self {
            within,
            job_ms,
            start_ms,
            prefetch,
            others,
        })
    }

    /// Messages per second that one pod completes.
    fn rate(self) -> f64 {
        1_000.0 / self.job_ms
    }

    fn world(self) -> World {
        let rule = ScalingRule {
            max_replicas: 10_000,
            ..rule(Goal::DrainWithin(self.within * 1_000))
        };
        let world = World::new(rule, self.rate(), Some(self.rate()));
        World {
            start_ms: self.start_ms,
            prefetch: self.prefetch,
            others: vec![Pod::default(); self.others],
            ..world
        }
    }
}

/// All pods start after the first messages, and those that connect first prefetch most of them. The
/// others are idle. The operator once kept them for minutes.
#[test]
fn idle_pods_are_removed_although_others_have_prefetched_messages() {
    let jobs = Jobs {
        within: 15,
        job_ms: 4_119.7,
        start_ms: 30_601,
        prefetch: 31,
        others: 0,
    };
    let mut world = jobs.world();
    world.rule.min_replicas = 1;
    world.run(18.27 * jobs.rate(), 90);
    let most = world.patches.iter().max().copied().unwrap();
    assert!(most > 50, "{:?}", world.patches);
    assert!(world.replicas < 30, "{:?}", world.patches);
}

/// Some messages have waited for 14 s when a burst arrives. The operator once planned these seconds as
/// lost for the burst too. It also measured a low rate, because the pods complete their messages
/// together. It requested 325 pods instead of 133.
#[test]
fn waiting_messages_do_not_shorten_the_time_for_a_burst() {
    let jobs = Jobs {
        within: 41,
        job_ms: 4_699.66,
        start_ms: 185,
        prefetch: 1,
        others: 0,
    };
    let mut world = jobs.world();
    world.burst(34.678);
    world.run(5.094 * jobs.rate(), 14);
    world.burst(803.79);
    world.run(6.58 * jobs.rate(), 29);
    assert!(
        world.replicas <= world.ideal * 3 / 2,
        "not {}: {:?}",
        world.ideal,
        world.patches
    );
}

proptest! {
    #![proptest_config(few_cases())]

    #[test]
    fn the_number_of_pods_never_exceeds_the_need_by_much(
        jobs in Jobs::any(), loads in prop::collection::vec((0.0_f64..20.0, 0.0_f64..1_000.0, 10_u64..120), 1..6),
    ) {
        let mut world = jobs.world();
        for (pods, burst, seconds) in loads {
            // A steady load for this number of pods, after a burst.
            world.burst(burst);
            world.run(pods * jobs.rate(), seconds);
            // The scaler can treat the same messages as backlog and as load. A fifth is reserved for random peaks.
            prop_assert!(world.replicas <= world.ideal * 5 / 2 + 2, "not {}: {:?}", world.ideal, world.patches);
        }
    }

    #[test]
    fn a_steady_load_does_not_change_the_number(jobs in Jobs::any(), pods in 0.1_f64..20.0) {
        let mut world = jobs.world();
        let arrivals = pods * jobs.rate();
        world.rule.min_replicas = 1;
        world.run(arrivals, 300 + 6 * jobs.within);
        let settled = world.patches.len();
        world.run(arrivals, 300);
        prop_assert!(world.patches.len() <= settled + 1, "{:?} for {pods}", world.patches);
    }
}
