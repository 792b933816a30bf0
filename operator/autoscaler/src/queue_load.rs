//! Tracks the load on one queue and converts it to pods.
//!
//! [`QueueLoad::record`] takes each report, then [`QueueLoad::need`] applies the goal. For `drainWithin`:
//!
//! ```text
//! load      arrivals / (pod rate · 0.8)                        keep up with new messages
//! backlog   load + ready / remaining time / (pod rate · 0.8)   also clear the backlog in time
//! ```
//!
//! With either goal, a rate limit caps the result at `allowed rate / (pod rate · 0.8)`.

use crate::absence::ConsumerAbsence;
use crate::backlog::Backlog;
use crate::need::{Need, ceil};
use crate::postponed::PostponedJobs;
use crate::rate_limit::{Bottleneck, RateLimit};
use crate::rates::{Rates, SLOW_SECONDS, Throttle};
use crate::statistics::Statistics;
use crate::workload::Goal;
use warren_contract::scaling::Reason;

/// Target utilisation per pod. The headroom covers spikes and pod startup time.
const UTILISATION: f64 = 0.8;

/// Floor on the remaining time, as a fraction of `drainWithin`. Without it, demand is unbounded as the deadline nears.
const REMAINING_PART_MIN: f64 = 0.5;

/// Time over which arrivals are averaged without `drainWithin`, in seconds.
const HORIZON_SECONDS: f64 = 30.0;

/// Unfinished jobs can multiply the busy pods by at most this factor. One slow job among many short ones then costs just one
/// extra pod, which soon reveals the real rate.
const LONG_JOBS_FACTOR: f64 = 2.0;

/// Time for which the longest job and a consumer timeout are remembered.
const WARNING_MS: u64 = 24 * 3_600_000;

/// While a queue is starved, another spare pod is added at this interval, in case the previous one hangs.
const SPARE_POD_MS: u64 = 60_000;

/// Decay factor per settlement for the moving average in `immediate_part`.
const EARLIER_SETTLEMENTS: f64 = 0.75;

/// At this many messages per second per pod under backlog, jobs count as short no matter when they are acked.
const SHORT_JOBS_RATE: f64 = 10.0;

/// A pod that holds this many messages probably isn't working on all of them. Celery prefetches four for each process.
const BUFFERED_MIN: u64 = 4;

#[derive(Debug, Default)]
pub(crate) struct QueueLoad {
    /// The last statistics, with `ready` and `published` zeroed if the queue is paused. `None` if the queue doesn't exist.
    pub(crate) statistics: Option<Statistics>,
    /// The last statistics as the broker has sent them.
    reported: Option<Statistics>,
    /// Time of the last report by the clock of the operator, or `None` before the first one.
    pub(crate) reported_ms: Option<u64>,
    pub(crate) rates: Rates,
    /// This queue's fraction of its busy pods' time. Below 1 if they also work on other queues.
    pub(crate) share: Option<f64>,
    /// True if messages wait and no pod consumes them.
    pub(crate) lacks_consumers: bool,
    absence: ConsumerAbsence,
    backlog: Backlog,
    rate_limit: RateLimit,
    /// Pods that the target requested at the last report.
    replicas: u32,
    /// Time for which messages have waited while connected consumers took none.
    starved_ms: u64,
    longest_job: Job,
    postponed: PostponedJobs,
    /// Time of the last consumer timeout within [`WARNING_MS`].
    timed_out_ms: Option<u64>,
    /// Recent fraction of first settlements that were immediate, a sign of early acks.
    immediate_part: Option<f64>,
}

/// Duration of a job, and the time of its measurement.
#[derive(Clone, Copy, Debug, Default)]
struct Job {
    seconds: f64,
    at_ms: u64,
}

/// Context for recording a report.
#[derive(Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) now_ms: u64,
    /// False after a gap in the statistics.
    pub(crate) is_continuous: bool,
    /// Pods that the target requests.
    pub(crate) replicas: u32,
}

impl QueueLoad {
    /// Records statistics, or that the queue does not exist. Returns whether the broker has restarted.
    pub(crate) fn record(
        &mut self,
        reported: Option<Statistics>,
        goal: Goal,
        moment: Moment,
    ) -> bool {
        let Moment {
            now_ms, replicas, ..
        } = moment;
        let before_ms = self.reported_ms.replace(now_ms).unwrap_or(now_ms);
        let last = self.reported.take();
        self.statistics = None;
        let Some(reported) = reported else {
            self.lacks_consumers = false;
            return false;
        };
        let has_restarted = last
            .as_ref()
            .is_some_and(|last| last.since_ms != reported.since_ms);
        let mut statistics = reported.clone();
        if statistics.paused {
            statistics.ready = 0;
        }
        let horizon = match goal {
            Goal::DepthPerReplica(_) => HORIZON_SECONDS,
            Goal::DrainWithin(within_ms) => within_ms as f64 / 1000.0,
        };
        let is_continuous = moment.is_continuous && !has_restarted;
        let passed_ms = if is_continuous {
            now_ms.saturating_sub(before_ms)
        } else {
            0
        };
        if is_continuous && let Some(last) = &last {
            self.rate_limit
                .record(last, &statistics, passed_ms as f64 / 1000.0);
        }
        let share = self.share.unwrap_or(1.0);
        self.rates
            .record(&statistics, horizon, share, self.throttle());
        if statistics.paused {
            statistics.published = 0;
        }
        self.replicas = replicas;
        self.backlog
            .record(&statistics, replicas, passed_ms, now_ms);
        let is_starved = last
            .as_ref()
            .is_some_and(|last| is_starved(last, &statistics));
        self.starved_ms = if is_starved {
            self.starved_ms + passed_ms
        } else {
            0
        };
        self.lacks_consumers = self.absence.update(&statistics, replicas, now_ms);
        if self.postponed.record(&statistics) {
            self.longest_job = Job::default();
        }
        if !self.postponed.are_held() {
            self.record_job(now_ms);
        }
        // The counters of a restarted broker begin at zero.
        let baseline = if has_restarted {
            Statistics::default()
        } else {
            last.unwrap_or_default()
        };
        self.record_settlements(&baseline, &statistics);
        self.record_timeouts(&baseline, &statistics, now_ms);
        self.statistics = Some(statistics);
        self.reported = Some(reported);
        has_restarted
    }

    /// Records that the statistics are unchanged since the last report.
    pub(crate) fn record_unchanged(&mut self, goal: Goal, moment: Moment) {
        if let (Some(statistics), Some(reported_ms)) = (&self.reported, self.reported_ms) {
            let passed_ms = moment.now_ms.saturating_sub(reported_ms);
            let statistics = Statistics {
                at_ms: statistics.at_ms.saturating_add(passed_ms),
                ..statistics.clone()
            };
            self.record(Some(statistics), goal, moment);
        }
    }

    fn throttle(&self) -> Throttle {
        if self.rate_limit.bottleneck() == Bottleneck::Pods {
            Throttle::Off
        } else if self.acknowledges_at_once() == Some(true) && self.rates.backlog_rate().is_some() {
            Throttle::HidesJobs
        } else {
            Throttle::On
        }
    }

    /// Returns whether idle consumers mostly settle a message immediately, or `None` before the first settlement.
    fn acknowledges_at_once(&self) -> Option<bool> {
        Some(self.immediate_part? >= 0.5)
    }

    fn record_job(&mut self, now_ms: u64) {
        let seconds = self.rates.job_seconds_min();
        let is_forgotten = now_ms.saturating_sub(self.longest_job.at_ms) > WARNING_MS;
        if seconds > self.longest_job.seconds || is_forgotten {
            self.longest_job = Job {
                seconds,
                at_ms: now_ms,
            };
        }
    }

    fn record_settlements(&mut self, last: &Statistics, now: &Statistics) {
        let growth =
            |counter: fn(&Statistics) -> u64| counter(now).saturating_sub(counter(last)) as f64;
        let immediate = growth(|statistics| statistics.immediate_first_settlements);
        let all = immediate + growth(|statistics| statistics.later_first_settlements);
        if all > 0.0 {
            let part = immediate / all;
            let earlier = self.immediate_part.unwrap_or(part);
            self.immediate_part = Some(part + (earlier - part) * EARLIER_SETTLEMENTS.powf(all));
        }
    }

    fn record_timeouts(&mut self, last: &Statistics, now: &Statistics, now_ms: u64) {
        if now.consumer_timeouts > last.consumer_timeouts {
            self.timed_out_ms = Some(now_ms);
        } else if self
            .timed_out_ms
            .is_some_and(|at| now_ms.saturating_sub(at) > WARNING_MS)
        {
            self.timed_out_ms = None;
        }
    }

    /// Returns whether a client has exceeded the consumer timeout in the last day.
    pub(crate) fn has_timed_out(&self) -> bool {
        self.timed_out_ms.is_some()
    }

    /// The last statistics as the broker has sent them.
    pub(crate) fn reported(&self) -> Option<&Statistics> {
        self.reported.as_ref()
    }

    /// Lower bound on the longest job of the last 24 hours, in seconds.
    pub(crate) fn longest_job_seconds(&self) -> f64 {
        self.longest_job.seconds
    }

    /// Returns whether consumers seem to acknowledge messages before their work, or `None` before the first acknowledgement.
    /// Very short jobs look the same until a backlog shows their rate.
    pub(crate) fn seems_to_acknowledge_early(&self) -> Option<bool> {
        let has_short_jobs = self
            .rates
            .backlog_rate()
            .is_some_and(|rate| rate >= SHORT_JOBS_RATE);
        Some(self.acknowledges_at_once()? && !has_short_jobs)
    }

    /// Returns the prefetch count of a pod that has taken all waiting messages and let one get older than `within_ms`.
    /// 0 means unlimited.
    pub(crate) fn hiding_prefetch(&self, within_ms: u64) -> Option<u64> {
        let statistics = self.reported.as_ref()?;
        let is_late = statistics.oldest_age_ms()? > within_ms;
        if statistics.ready > 0 || !is_late || self.postponed.are_held() {
            return None;
        }
        let fullest = statistics.peers.iter().max_by_key(|peer| peer.unacked)?;
        (fullest.unacked >= BUFFERED_MIN).then_some(fullest.prefetch)
    }

    /// Pods needed to meet `goal`. `arrivals_part` scales the steady arrival rate.
    pub(crate) fn need(&self, goal: Goal, arrivals_part: f64) -> Need {
        let Some(statistics) = &self.statistics else {
            return Need::none(Reason::Idle);
        };
        if statistics.paused {
            return match statistics.unacked {
                0 => Need::none(Reason::Paused),
                _ => Need::any_pod(Reason::Unacked),
            };
        }
        let mut need = match goal {
            Goal::DepthPerReplica(depth) => need_for_depth(statistics, depth),
            Goal::DrainWithin(within_ms) => {
                let arrivals = self.rates.steady_arrivals() * arrivals_part;
                self.need_to_drain(statistics, within_ms, arrivals)
            }
        };
        if statistics.single_active_consumer {
            need.limit(1, Reason::SingleActiveConsumer);
        }
        if let Some(parallel) = statistics.parallel.and_then(|it| u32::try_from(it).ok()) {
            // Don't divide by the prefetch count: a pod may work on only one of the messages that it holds.
            if !statistics.parallel_is_limit {
                need.limit(parallel, Reason::OrderingKeys);
            } else if u64::from(parallel) < statistics.depth() {
                need.limit(parallel, Reason::QueueLimits);
            }
        }
        if statistics.ready > 0
            && let Some(max_per_second) = statistics.max_per_second
        {
            self.apply_rate_limit(&mut need, max_per_second, arrivals_part);
        }
        need
    }

    /// Lowers `need` to the pods that the allowed deliveries keep busy.
    fn apply_rate_limit(&self, need: &mut Need, max_per_second: f64, arrivals_part: f64) {
        let current = f64::from(self.replicas.max(1));
        let per_second = match self.rate_limit.bottleneck() {
            Bottleneck::Pods => max_per_second,
            Bottleneck::Limit => {
                // The pods keep up, so their measured rate is only a lower bound and no reason to add more.
                need.lower(current, Reason::QueueLimits);
                max_per_second
            }
            // This rate follows the arrivals for the other keys, so it is just as noisy.
            Bottleneck::SomeKeys { per_second } => per_second * arrivals_part,
        };
        let rates = [self.rates.pod_rate(), self.rates.pod_rate_max()];
        match rates.into_iter().flatten().reduce(f64::min) {
            Some(rate) => need.lower(per_second / (rate * UTILISATION), Reason::QueueLimits),
            None => need.lower(current, Reason::Measuring),
        }
        if self.rate_limit.is_measuring() {
            need.lower(current, Reason::Measuring);
        }
    }

    /// Returns whether the queue delivers as much as its limits allow.
    pub(crate) fn is_at_limit(&self) -> bool {
        let has_max_unacked = self.statistics.as_ref().is_some_and(|it| {
            it.parallel_is_limit && it.parallel.is_some_and(|parallel| it.unacked >= parallel)
        });
        has_max_unacked || self.rate_limit.bottleneck() != Bottleneck::Pods
    }

    /// Returns whether the running jobs outlast the time over which rates are averaged.
    pub(crate) fn has_long_jobs(&self) -> bool {
        self.rates.job_seconds_min() > SLOW_SECONDS
    }

    /// Returns whether messages are waiting only because all consumers are at capacity.
    pub(crate) fn awaits_free_pod(&self) -> bool {
        self.statistics.as_ref().is_some_and(awaits_free_pod)
    }

    /// Pods tied up by this queue's last long jobs. Its goal no longer requires them, but other queues can't use them yet.
    pub(crate) fn occupied_pods(&self) -> f64 {
        match &self.statistics {
            Some(statistics) if statistics.ready == 0 && self.has_long_jobs() => {
                statistics.holders() as f64 * self.share.unwrap_or(1.0)
            }
            _ => 0.0,
        }
    }

    /// Returns whether all `replicas` pods are connected, yet none has taken a ready message for more than `ms`.
    pub(crate) fn is_starved_by_all(&self, replicas: u32, ms: u64) -> bool {
        let peers = self.statistics.as_ref().map_or(0, |it| it.peers.len());
        self.starved_ms > ms && peers >= replicas as usize
    }

    /// Extra pods to start once no ready message has been taken for half of `drainWithin`. Rates are meaningless at that point,
    /// because the pods are busy with other jobs.
    pub(crate) fn pods_against_starvation(&self, goal: Goal) -> u64 {
        match goal {
            Goal::DrainWithin(within_ms) if self.starved_ms > within_ms / 2 => {
                let ready = self.statistics.as_ref().map_or(0, |it| it.ready);
                1 + ready.min((self.starved_ms - within_ms / 2) / SPARE_POD_MS)
            }
            _ => 0,
        }
    }

    fn need_to_drain(&self, statistics: &Statistics, within_ms: u64, arrivals: f64) -> Need {
        let rate = self.rates.pod_rate();
        let mut need = match (statistics.depth(), rate) {
            (0, _) => Need::none(Reason::Idle),
            (_, None) => Need::any_pod(Reason::Measuring),
            (_, Some(_)) => Need::any_pod(Reason::Unacked),
        };
        if let Some(rate) = rate {
            let mut pods = arrivals / (rate * UTILISATION);
            // With jobs longer than the averaging window, a single arrival looks like load for many pods.
            if 1.0 / rate > SLOW_SECONDS {
                pods = pods.min(statistics.depth() as f64);
            }
            need.raise(pods, Reason::Load);
        }
        if statistics.ready == 0 {
            return need;
        }
        let within = within_ms.max(1) as f64 / 1000.0;
        let served = self.backlog.served_ms() as f64 / 1000.0;
        let remaining = (within - served).max(within * REMAINING_PART_MIN);
        let per_second = arrivals + statistics.ready as f64 / remaining;
        // Never ask for more pods than there are messages.
        let pods_at =
            |rate: f64| (per_second / (rate * UTILISATION)).min(statistics.depth() as f64);
        if let Some(rate) = rate {
            need.raise(pods_at(rate), Reason::Backlog);
        }
        if let Some(rate_max) = self.rates.pod_rate_max() {
            let pods = pods_at(rate_max).min(statistics.busy_peers() as f64 * LONG_JOBS_FACTOR);
            need.raise(pods * self.share.unwrap_or(1.0), Reason::Backlog);
        }
        need
    }

    /// Smallest number of pods that can hold the unacknowledged messages.
    pub(crate) fn pods_with_messages(&self) -> u32 {
        let Some(statistics) = &self.statistics else {
            return 0;
        };
        let capacities = statistics
            .peers
            .iter()
            .map(|peer| peer.unacked.max(peer.prefetch));
        match capacities.max().unwrap_or(0) {
            0 => u32::from(statistics.unacked > 0),
            capacity => ceil(statistics.unacked as f64 / capacity as f64),
        }
    }
}

/// Returns whether a message that a free pod could take has waited between two reports without any delivery.
fn is_starved(last: &Statistics, now: &Statistics) -> bool {
    // `delivered` does not count the messages of `basic.get`.
    let has_consumers = now.peers.iter().any(|peer| peer.consumers > 0);
    awaits_free_pod(now) && has_consumers && last.ready > 0 && last.delivered == now.delivered
}

fn awaits_free_pod(statistics: &Statistics) -> bool {
    let is_available = !statistics.single_active_consumer
        && !statistics.rate_limited
        && statistics
            .parallel
            .is_none_or(|keys| keys > statistics.unacked);
    is_available && statistics.ready > 0 && !statistics.peers.is_empty()
}

fn need_for_depth(statistics: &Statistics, depth_per_replica: u64) -> Need {
    if statistics.depth() == 0 {
        return Need::none(Reason::Idle);
    }
    let mut need = Need::any_pod(Reason::Depth);
    let pods = statistics.depth() as f64 / depth_per_replica.max(1) as f64;
    need.raise(pods, Reason::Depth);
    need
}
