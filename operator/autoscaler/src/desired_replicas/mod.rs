//! Decides how many replicas a workload needs, without IO.
//!
//! Feed statistics to [`Demand::record`], call [`Demand::desired_replicas`], and report each scale-out with
//! [`Demand::record_scale_up`]. Demand is summed across queues in pods, because messages differ in cost.
//!
//! **Scale-out** happens in one step at the end of a burst, and again only after the new pods have had time to help. From zero,
//! the first message starts a pod unless it is part of a large burst.
//!
//! **Scale-in** goes to the peak demand of the last [`SHRINK_AFTER_MS`], and never happens while statistics are missing.
//!
//! `tests/simulation` replays typical loads against these rules.

use std::collections::BTreeSet;

use crate::backlog::Backlog;
use crate::history::History;
use crate::need::Need;
use crate::queue_load::Moment;
use crate::queue_selector::QueueSelector;
use crate::queues::{QueueProblem, Queues, Selected};
use crate::saturation::Saturation;
use crate::statistics::Line;
use crate::statistics::Statistics;
use crate::workload::{Entry, Goal, ScalingRule, Workload};
use warren_contract::scaling::Reason;

/// Discount on the arrival rate when scaling out, so that noise in a steady load doesn't make the replica count flap.
const GROW_PART: f64 = 0.95;

/// Stabilization window for scale-in.
pub(crate) const SHRINK_AFTER_MS: u64 = 15_000;

/// A scale-in is called off if no pod has taken a ready message for this long.
const DRAIN_STARVATION_MS: u64 = 3_000;

/// Delay between all new pods connecting and the next scale-out.
const GROW_AFTER_MS: u64 = 5_000;

/// Longest wait for new pods to start before scaling out again.
const START_MS: u64 = 30_000;

/// Idle time after which the arrival rate counts as zero. The average decays slowly and would keep pods up for minutes.
const QUIET_MS: u64 = 3_000;

/// Age in milliseconds after which statistics are too stale to use.
pub const STATISTICS_AGE_MAX_MS: u64 = 10_000;

/// Longest time a scale-out waits for a burst to end.
const BURST_MS: u64 = 5_000;

/// Like [`BURST_MS`], when scaling from zero.
const FIRST_BURST_MS: u64 = 2_000;

/// Below this queue depth, scale from zero without waiting for a burst: no more messages may be coming.
const BURST_MIN: u64 = 100;

/// Caps the wait for a burst at 1/N of `drainWithin`.
const BURST_PART: u64 = 10;

/// How long to wait before probing a saturated downstream with more pods.
const SATURATION_TEST_MS: u64 = 300_000;

/// A probe adds one pod per N current pods.
const TEST_PART: u32 = 4;

/// A replica count and the reason for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DesiredReplicas {
    /// Number of pods.
    pub replicas: u32,
    /// Reason for the number.
    pub reason: Reason,
}

impl DesiredReplicas {
    /// `replicas` pods for `reason`.
    pub fn new(replicas: u32, reason: Reason) -> Self {
        Self { replicas, reason }
    }
}

/// Combined traffic of the queues that one `consumers` entry selects.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Traffic {
    /// Waiting messages.
    pub ready: u64,
    /// Unacknowledged messages.
    pub unacked: u64,
    /// Arrivals per second.
    pub arrivals: f64,
    /// Completions per second.
    pub completions: f64,
    /// Age of the oldest message in seconds.
    pub oldest_seconds: Option<u64>,
}

/// Autoscaler state for one workload: load history and recent scaling decisions.
#[derive(Debug, Default)]
pub struct Demand {
    pub(crate) queues: Queues,
    /// Number of pods that have been up long enough to consume.
    pub started_pods: usize,
    /// True if fewer pods than requested have consumed for a while.
    pub has_pods_without_consumers: bool,
    /// The sum of all queues, or `None` if none of them exists.
    total: Option<Statistics>,
    history: History,
    backlog: Backlog,
    saturation: Saturation,
    /// The queues with waiting messages, whose throughput `saturation` compares.
    waiting: Vec<QueueSelector>,
    /// Time of the last report of the broker, by the clock of the operator.
    reported_ms: Option<u64>,
    /// The target's replica count at the last decision.
    current: u32,
    /// Time of the last scale-out, except from zero.
    grown_ms: Option<u64>,
    /// Time since which all requested pods have been connected.
    complete_since_ms: Option<u64>,
    last_shrink: Option<Shrink>,
}

/// A scale-in decision.
#[derive(Clone, Copy, Debug)]
struct Shrink {
    at_ms: u64,
    replicas: u32,
}

impl Demand {
    /// The sum of the last statistics, unless they have expired.
    pub fn current_statistics(&self, now_ms: u64) -> Option<&Statistics> {
        if self.has_expired(now_ms) {
            return None;
        }
        self.total.as_ref()
    }

    /// Returns the combined traffic of an entry's queues, or `None` without current statistics.
    pub fn traffic(&self, entry: &Entry, now_ms: u64) -> Option<Traffic> {
        if self.has_expired(now_ms) {
            return None;
        }
        let mut sum = None;
        for load in self.queues.selected(&entry.selectors).values() {
            let statistics = load.reported()?;
            let sum: &mut Traffic = sum.get_or_insert_default();
            sum.ready = sum.ready.saturating_add(statistics.ready);
            sum.unacked = sum.unacked.saturating_add(statistics.unacked);
            sum.arrivals += load.rates.arrivals();
            sum.completions += load.rates.completions();
            let age = statistics.oldest_age_ms().map(|age| age / 1_000);
            sum.oldest_seconds = sum.oldest_seconds.max(age);
        }
        sum
    }

    /// Returns the names of the existing queues that an entry selects.
    pub fn queue_names(&self, entry: &Entry) -> Vec<String> {
        let queues = self.queues.selected(&entry.selectors);
        queues.keys().map(|queue| queue.text.clone()).collect()
    }

    /// Returns one set for each of the workload's queues, with the clients that consume from it.
    pub fn consuming_clients(&self, workload: &Workload) -> Vec<BTreeSet<String>> {
        let queues = self.queues.selected(&workload.selectors);
        let reported = queues.values().filter_map(|load| load.reported());
        reported.map(Statistics::consuming_clients).collect()
    }

    /// Returns how many messages per second one pod completes from `queue`, once that has been measured.
    pub fn pod_rate(&self, queue: &QueueSelector) -> Option<f64> {
        self.queues.pod_rate(queue)
    }

    /// Restores a [`Self::pod_rate`] that was measured before the operator restarted.
    pub fn set_pod_rate(&mut self, queue: &QueueSelector, pod_rate: Option<f64>) {
        self.queues.set_pod_rate(queue, pod_rate);
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        self.reported_ms
            .is_none_or(|at| now_ms.saturating_sub(at) > STATISTICS_AGE_MAX_MS)
    }

    /// Time for which the queues have had no messages.
    pub fn idle_ms(&self, now_ms: u64) -> u64 {
        self.history.idle_ms(now_ms)
    }

    /// The first problem with a queue of the workload.
    pub fn problem(&self, workload: &Workload, now_ms: u64) -> Option<QueueProblem> {
        if self.has_expired(now_ms) {
            return None;
        }
        let mut problems = self.queues.problems(&workload.selectors);
        for (queue, load) in self.queues.selected(&workload.selectors) {
            if load.lacks_consumers && workload.target.is_some() && !workload.is_paused {
                problems.push(QueueProblem {
                    reason: Reason::ConsumersMissing,
                    queue: queue.clone(),
                });
            }
        }
        problems.into_iter().next()
    }

    /// Returns whether a pod can be running a job without holding an unacked message. Workers usually ack the same way on every
    /// queue, so one queue with late acks overrules others whose jobs may just be very short.
    pub fn acknowledges_early(&self, workload: &Workload) -> bool {
        let mut verdicts = Vec::new();
        for load in self.queues.selected(&workload.selectors).values() {
            if load.reported().is_some_and(|it| it.no_ack_consumers > 0) {
                return true;
            }
            verdicts.extend(load.seems_to_acknowledge_early());
        }
        !verdicts.is_empty() && !verdicts.contains(&false)
    }

    /// Returns a queue whose backlog seems to wait in prefetch buffers, where more pods can't reach it, and the prefetch count.
    pub(crate) fn hidden_backlog(&self, workload: &Workload) -> Option<(&QueueSelector, u64)> {
        for entry in &workload.entries {
            let Goal::DrainWithin(within_ms) = entry.rule.goal else {
                continue;
            };
            if self.current >= entry.rule.max_replicas || workload.is_paused {
                continue;
            }
            for (queue, load) in self.queues.selected(&entry.selectors) {
                if let Some(prefetch) = load.hiding_prefetch(within_ms) {
                    return Some((queue, prefetch));
                }
            }
        }
        None
    }

    /// Records a scale-out, which delays the next one.
    pub fn record_scale_up(&mut self, now_ms: u64) {
        // Scaling from zero only covers the messages seen so far, so it doesn't delay the next scale-out.
        if self.current > 0 {
            self.grown_ms = Some(now_ms);
            self.complete_since_ms = None;
        }
        self.saturation.record_scale_up(now_ms);
    }

    /// Records a batch of statistics lines received at `now_ms`.
    pub fn record<'a>(
        &mut self,
        lines: impl IntoIterator<Item = &'a Line>,
        workload: &Workload,
        now_ms: u64,
    ) {
        let moment = Moment {
            now_ms,
            is_continuous: !self.has_expired(now_ms),
            replicas: self.current,
        };
        self.reported_ms = Some(now_ms);
        let mut has_restarted = false;
        for line in lines {
            has_restarted |= self.queues.record(line, workload, moment);
        }
        self.queues.divide_pod_time();
        let queues = self.queues.selected(&workload.selectors);
        let total = sum(&queues);
        let has_queues = !queues.is_empty();
        // A queue without statistics could need any number of pods. Resetting the history blocks scale-in.
        let problems = self.queues.problems(&workload.selectors);
        let lacks_statistics = problems.iter().any(QueueProblem::hides_messages);
        if !moment.is_continuous || has_restarted || lacks_statistics || !has_queues {
            self.history.interrupt();
            self.saturation.interrupt();
        }
        if has_queues {
            self.record_total(&total, workload, now_ms);
            self.total = Some(total);
        } else {
            self.total = None;
        }
    }

    fn record_total(&mut self, total: &Statistics, workload: &Workload, now_ms: u64) {
        self.history.record(total, now_ms);
        if (total.peers.len() as u64) < u64::from(self.current) {
            self.complete_since_ms = None;
        } else {
            self.complete_since_ms.get_or_insert(now_ms);
        }
        // This backlog only detects bursts, so pass no elapsed time. Each queue tracks its own `served_ms`.
        self.backlog.record(total, self.current, 0, now_ms);
        self.record_throughput(workload, now_ms);
        let need = self.need(workload, 1.0, now_ms);
        self.history
            .record_need(need.replicas, SHRINK_AFTER_MS, now_ms);
    }

    /// Feeds the saturation detector. Only queues with a backlog count, since more pods can't speed up the others.
    fn record_throughput(&mut self, workload: &Workload, now_ms: u64) {
        let mut queues = self.queues.selected(&workload.selectors);
        queues.retain(|_, load| load.statistics.as_ref().is_some_and(|it| it.ready > 0));
        // A shift to long jobs lowers throughput just like saturation, but here more pods do help.
        if queues.values().any(|load| load.has_long_jobs()) {
            self.saturation = Saturation::default();
        }
        // Job durations differ between queues, so throughput is only comparable for the same set.
        if !queues.keys().copied().eq(&self.waiting) {
            self.waiting = queues.keys().map(|&queue| queue.clone()).collect();
            self.saturation.interrupt();
        }
        let statistics = sum(&queues);
        let rates = queues.values().filter_map(|load| load.rates.pod_rate());
        self.saturation
            .record(&statistics, rates.reduce(f64::min), now_ms);
        // A limit flattens throughput just like saturation, but more pods help as soon as it is raised.
        if queues.values().any(|load| load.is_at_limit()) {
            self.saturation.dismiss();
        }
    }

    /// Returns the replica count the workload should have at `now_ms`, given its `current` one.
    pub fn desired_replicas(
        &mut self,
        workload: &Workload,
        current: u32,
        now_ms: u64,
    ) -> DesiredReplicas {
        self.current = current;
        if workload.is_paused {
            return self.paused(workload, now_ms);
        }
        let rule = &workload.rule();
        let (Some(reported_ms), false) = (self.reported_ms, self.has_expired(now_ms)) else {
            return keep(current, rule, Reason::StatisticsMissing);
        };
        let Some(statistics) = &self.total else {
            let problem = self.problem(workload, now_ms);
            let reason = problem.map_or(Reason::StatisticsMissing, |problem| problem.reason);
            return keep(current.max(self.pods_to_declare(workload)), rule, reason);
        };
        if current > rule.max_replicas {
            return DesiredReplicas::new(rule.max_replicas, Reason::MaxReplicas);
        }
        let need = self.need(workload, GROW_PART, now_ms);
        if need.replicas >= current {
            return self.grow(need, statistics, rule, now_ms);
        }
        let queues = self.queues.selected(&workload.selectors);
        let with_messages = queues
            .values()
            .map(|load| load.pods_with_messages())
            .max()
            .unwrap_or(0);
        if with_messages >= current {
            return DesiredReplicas::new(current, Reason::Unacked);
        }
        // Messages are stuck, and a drained pod may have spare capacity, for example if it only holds a task due in an hour.
        if queues
            .values()
            .any(|load| load.is_starved_by_all(current, DRAIN_STARVATION_MS))
        {
            return DesiredReplicas::new(current, Reason::Unacked);
        }
        // The window ends at the last report, so a gap in statistics can't trigger a scale-in.
        let largest = self
            .history
            .largest_need(SHRINK_AFTER_MS, reported_ms)
            .map(|replicas| replicas.max(with_messages));
        match largest {
            Some(replicas) if replicas < current => self.shrink(
                DesiredReplicas::new(replicas, need.reason),
                rule,
                reported_ms,
            ),
            _ => DesiredReplicas::new(current, Reason::Stabilizing),
        }
    }

    /// Scales to zero, unless missing statistics could hide a running job from the caller's drain.
    fn paused(&self, workload: &Workload, now_ms: u64) -> DesiredReplicas {
        let problems = self.queues.problems(&workload.selectors);
        if self.has_expired(now_ms) || problems.iter().any(QueueProblem::hides_messages) {
            return DesiredReplicas::new(self.current, Reason::StatisticsMissing);
        }
        DesiredReplicas::new(0, Reason::Paused)
    }

    /// Replicas needed for the load, clamped to the rules' bounds. `arrivals_part` scales the steady arrival rate.
    fn need(&self, workload: &Workload, arrivals_part: f64, now_ms: u64) -> DesiredReplicas {
        let is_quiet = self.history.idle_ms(now_ms) >= QUIET_MS;
        let arrivals_part = if is_quiet { 0.0 } else { arrivals_part };
        let mut need = Need::none(Reason::Idle);
        let mut counted = BTreeSet::new();
        let mut spare_pods: u64 = 0;
        let are_pods_full = self
            .queues
            .selected(&workload.selectors)
            .values()
            .any(|load| load.awaits_free_pod());
        for entry in &workload.entries {
            let mut queues = self.queues.selected(&entry.selectors);
            queues.retain(|queue, _| counted.insert(*queue));
            let mut of_entry = Need::none(Reason::Idle);
            for load in queues.values() {
                let mut of_queue = load.need(entry.rule.goal, arrivals_part);
                if are_pods_full {
                    of_queue.raise(load.occupied_pods(), Reason::Unacked);
                }
                of_entry.add(of_queue);
            }
            let of_queues = queues
                .values()
                .map(|load| load.pods_against_starvation(entry.rule.goal));
            if let Some(pods @ 1..) = of_queues.max() {
                let room =
                    u64::from(entry.rule.max_replicas).saturating_sub(sum(&queues).holders());
                spare_pods = spare_pods.max(pods.min(room));
            }
            of_entry.limit(entry.rule.max_replicas, Reason::MaxReplicas);
            need.add(of_entry);
        }
        if spare_pods > 0
            && let Some(total) = &self.total
        {
            need.raise((total.busy_peers() + spare_pods) as f64, Reason::Backlog);
        }
        let rule = workload.rule();
        let replicas = need.replicas().max(rule.min_replicas).max(1);
        // An extra pod helps if another hangs, crashes or is slow to terminate. Add only one: misconfigured workers look the
        // same.
        if self.started_pods >= replicas as usize && self.lacks_consumers(workload) {
            need.raise(f64::from(replicas) + 1.0, Reason::Backlog);
        }
        need.limit(rule.max_replicas, Reason::MaxReplicas);
        if need.replicas() < rule.min_replicas {
            return DesiredReplicas::new(rule.min_replicas, Reason::MinReplicas);
        }
        if need.replicas() < self.pods_to_declare(workload) {
            return DesiredReplicas::new(1, Reason::QueueMissing);
        }
        DesiredReplicas::new(need.replicas(), need.reason)
    }

    /// Returns whether messages wait for pods that do not consume.
    fn lacks_consumers(&self, workload: &Workload) -> bool {
        let queues = self.queues.selected(&workload.selectors);
        let has_waiting = self.total.as_ref().is_some_and(|total| total.ready > 0);
        (has_waiting && self.has_pods_without_consumers)
            || queues.values().any(|load| load.lacks_consumers)
    }

    /// Returns 1 if a queue is missing and the operator won't declare it, otherwise 0. Many workers declare their queues on
    /// startup, and published messages are lost until they do.
    fn pods_to_declare(&self, workload: &Workload) -> u32 {
        let problems = self.queues.problems(&workload.selectors);
        let is_missing = problems.iter().any(|problem| {
            problem.reason == Reason::QueueMissing && !workload.declared.contains(&problem.queue)
        });
        u32::from(is_missing)
    }

    /// Scales out to `need`, unless a burst is still arriving, the last scale-out is too recent, or the downstream is saturated.
    fn grow(
        &self,
        need: DesiredReplicas,
        statistics: &Statistics,
        rule: &ScalingRule,
        now_ms: u64,
    ) -> DesiredReplicas {
        let current = self.current;
        let is_first_message = current == 0 && statistics.depth() < BURST_MIN;
        if need.replicas == current || current < rule.min_replicas || is_first_message {
            return need;
        }
        if self.backlog.has_burst(burst_max_ms(rule, current), now_ms) {
            return DesiredReplicas::new(current, Reason::Gathering);
        }
        if current == 0 {
            return need;
        }
        if !self.may_scale_up(now_ms) {
            return DesiredReplicas::new(current, Reason::Stabilizing);
        }
        match self.saturation.age_ms(now_ms) {
            None => need,
            Some(age_ms) if age_ms < SATURATION_TEST_MS => {
                DesiredReplicas::new(current, Reason::DownstreamSaturated)
            }
            // Probe with a few more pods to see whether the downstream is still saturated.
            Some(_) => {
                let limit = current + current.div_ceil(TEST_PART);
                DesiredReplicas::new(need.replicas.min(limit), need.reason)
            }
        }
    }

    /// Returns whether the last requested pods have had time to help.
    fn may_scale_up(&self, now_ms: u64) -> bool {
        let has_passed = |since_ms: u64, ms| now_ms.saturating_sub(since_ms) >= ms;
        self.grown_ms.is_none_or(|at| has_passed(at, START_MS))
            || !self.saturation.is_measuring()
                && self
                    .complete_since_ms
                    .is_some_and(|at| has_passed(at, GROW_AFTER_MS))
    }

    /// Scales in at most once per [`SHRINK_AFTER_MS`], and to zero only after the cooldown.
    fn shrink(&mut self, to: DesiredReplicas, rule: &ScalingRule, now_ms: u64) -> DesiredReplicas {
        let DesiredReplicas { replicas, reason } = to;
        let replicas = match self.last_shrink {
            Some(last) if now_ms.saturating_sub(last.at_ms) < SHRINK_AFTER_MS => {
                replicas.max(last.replicas)
            }
            _ => {
                self.last_shrink = Some(Shrink {
                    at_ms: now_ms,
                    replicas,
                });
                replicas
            }
        };
        if replicas >= self.current {
            return DesiredReplicas::new(self.current, Reason::Stabilizing);
        }
        if replicas == 0 && self.history.idle_ms(now_ms) < rule.cooldown_ms {
            return DesiredReplicas::new(1, Reason::CoolingDown);
        }
        DesiredReplicas::new(replicas, reason)
    }
}

fn sum(queues: &Selected<'_>) -> Statistics {
    Statistics::sum(queues.values().filter_map(|load| load.statistics.as_ref()))
}

/// Holds the replica count while statistics are unusable, but still enforces `minReplicas`.
fn keep(current: u32, rule: &ScalingRule, problem: Reason) -> DesiredReplicas {
    DesiredReplicas::new(current.max(rule.min_replicas), problem)
}

/// How long a scale-out from `current` replicas may wait for a burst to end.
fn burst_max_ms(rule: &ScalingRule, current: u32) -> u64 {
    let limit_ms = if current == 0 {
        FIRST_BURST_MS
    } else {
        BURST_MS
    };
    match rule.goal {
        Goal::DepthPerReplica(_) => limit_ms,
        Goal::DrainWithin(within_ms) => limit_ms.min(within_ms / BURST_PART),
    }
}

#[cfg(test)]
mod tests;
