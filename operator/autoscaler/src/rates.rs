//! Estimates a queue's arrival rate and per-pod service rate from consecutive statistics, passed to [`Rates::record`].
//!
//! By Little's law, mean service time is Δ`unacked_message_ms` / Δ`completed`, so no per-message timing is needed. A pod's
//! capacity is only observable under backlog. Without one, throughput is limited by arrivals, so the estimate may only rise.
//!
//! Long jobs delay the first measurement. Until they finish, their age gives an upper bound on the rate.

use crate::backlog::has_grown;
use crate::statistics::Statistics;

/// Time constant for values that must follow a burst, in seconds.
const FAST_SECONDS: f64 = 2.0;

/// Time constant for long-term averages, in seconds.
pub(crate) const SLOW_SECONDS: f64 = 30.0;

/// Minimum number of messages per pod to average over. Pods in lockstep finish together, so one sample can be half the real rate.
const RATE_MESSAGES: f64 = 3.0;

/// Fraction of failed redeliveries above which we assume poison messages, whose service times say nothing about pod speed.
/// Successful redeliveries, as after a broker restart or a pod deletion, don't count.
const POISONED_PART: f64 = 0.1;

/// Seconds without a completion before unfinished jobs bound the pod rate. Shorter pauses also happen with short jobs.
const STALLED_SECONDS: f64 = 3.0;

/// Whether a backlog waits for a rate limit, which changes what it reveals about the pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Throttle {
    /// If there is a backlog, it waits for pods.
    Off,
    /// Pods wait for the limit, so they could complete more.
    On,
    /// Like `On`, but the pods may acknowledge before the work. Their jobs would seem to take no time, so the known rate stays.
    HidesJobs,
}

/// An exponentially weighted mean of values with different durations.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Mean(Option<f64>);

impl Mean {
    fn add(&mut self, value: f64, seconds: f64, time_constant: f64) {
        let weight = 1.0 - (-seconds / time_constant).exp();
        self.0 = Some(self.0.map_or(value, |mean| mean + (value - mean) * weight));
    }
}

/// A sample in progress. It is complete once there are as many completions as busy pods.
#[derive(Clone, Copy, Debug, Default)]
struct Measurement {
    seconds: f64,
    completed: f64,
    /// Sum of the times for which consumers held each message.
    held_seconds: f64,
    /// Sum of the times for which each pod was busy.
    pod_seconds: f64,
    /// Upper bound of `pod_seconds`. It includes pods that were busy only between two reports.
    pod_seconds_max: f64,
    /// True if pods waited for messages, so that they could have completed more.
    has_idle_pods: bool,
    /// Time for which pods have held messages and completed none.
    stalled_seconds: f64,
    /// Upper bound on the pod rate: assumes all held messages finished right at the end of the longest stall.
    rate_max: Option<f64>,
}

impl Measurement {
    fn add(&mut self, more: Self) {
        self.seconds += more.seconds;
        self.completed += more.completed;
        self.held_seconds += more.held_seconds;
        self.pod_seconds += more.pod_seconds;
        self.pod_seconds_max += more.pod_seconds_max;
        self.has_idle_pods |= more.has_idle_pods;
        if more.completed > 0.0 {
            self.stalled_seconds = 0.0;
        } else {
            self.stalled_seconds += more.stalled_seconds;
        }
    }

    /// Bounds the rate of a pod by the age of the unfinished jobs.
    fn bound_rate(&mut self, now: &Statistics) {
        if self.stalled_seconds < STALLED_SECONDS || now.unacked == 0 {
            return;
        }
        // A pod may work on all its messages at the same time.
        let held_by_pod = now.unacked as f64 / now.busy_peers().max(1) as f64;
        let rate = held_by_pod / self.stalled_seconds;
        self.rate_max = Some(self.rate_max.map_or(rate, |before| before.min(rate)));
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Rates {
    last: Option<Statistics>,
    arrivals: Mean,
    steady_arrivals: Mean,
    completions: Mean,
    pod_rate: Mean,
    /// Like `pod_rate`, but only from times in which messages waited.
    backlog_rate: Mean,
    job_seconds: Mean,
    measurement: Measurement,
}

impl Rates {
    /// Starts from a known pod rate, such as one restored from the status.
    pub(crate) fn with_pod_rate(pod_rate: Option<f64>) -> Self {
        Self {
            pod_rate: Mean(pod_rate.filter(|rate| rate.is_finite() && *rate > 0.0)),
            ..Self::default()
        }
    }

    /// Current arrivals per second.
    pub(crate) fn arrivals(&self) -> f64 {
        self.arrivals.0.unwrap_or(0.0)
    }

    /// Long-term arrivals per second. Excludes bursts, which count as backlog instead.
    pub(crate) fn steady_arrivals(&self) -> f64 {
        self.steady_arrivals.0.unwrap_or(0.0)
    }

    /// Current completions per second.
    pub(crate) fn completions(&self) -> f64 {
        self.completions.0.unwrap_or(0.0)
    }

    /// Messages per second that one pod can complete, or `None` before the first measurement.
    pub(crate) fn pod_rate(&self) -> Option<f64> {
        self.pod_rate.0
    }

    /// Upper bound for the rate of a pod, while jobs take longer than a measurement has shown so far.
    pub(crate) fn pod_rate_max(&self) -> Option<f64> {
        self.measurement.rate_max
    }

    /// Messages per second that one pod completes while messages wait. Early acknowledgements do not raise this rate.
    pub(crate) fn backlog_rate(&self) -> Option<f64> {
        let rate = self.backlog_rate.0?;
        Some(rate.min(self.pod_rate_max().unwrap_or(rate)))
    }

    /// Lower bound on the duration of the current jobs, in seconds.
    pub(crate) fn job_seconds_min(&self) -> f64 {
        let work = &self.measurement;
        let running = self.last.as_ref().map_or(0, Statistics::busy_peers) as f64;
        let mean = work.pod_seconds / (work.completed + running).max(1.0);
        work.stalled_seconds.max(mean)
    }

    /// Updates the rates, ignoring stale statistics. `horizon` is the averaging window for arrivals in seconds, and `share` is
    /// this queue's fraction of its busy pods' time.
    pub(crate) fn record(
        &mut self,
        statistics: &Statistics,
        horizon: f64,
        share: f64,
        throttle: Throttle,
    ) {
        let Some(last) = self.last.replace(statistics.clone()) else {
            return;
        };
        if last.since_ms != statistics.since_ms {
            self.measurement = Measurement::default();
            return;
        }
        if statistics.at_ms <= last.at_ms {
            self.last = Some(last);
            return;
        }
        let seconds = (statistics.at_ms - last.at_ms) as f64 / 1000.0;
        let arrivals = statistics.published.saturating_sub(last.published) as f64 / seconds;
        self.arrivals.add(arrivals, seconds, FAST_SECONDS);
        if !has_grown(last.depth(), statistics.depth()) {
            // Seed the average with 0, so the first few messages aren't mistaken for a sustained rate.
            self.steady_arrivals.0.get_or_insert(0.0);
            let time_constant = horizon.clamp(FAST_SECONDS, SLOW_SECONDS);
            self.steady_arrivals.add(arrivals, seconds, time_constant);
        }
        self.record_work(&last, statistics, seconds, share, throttle);
    }

    fn record_work(
        &mut self,
        last: &Statistics,
        now: &Statistics,
        seconds: f64,
        share: f64,
        throttle: Throttle,
    ) {
        let completed = now.completed.saturating_sub(last.completed) as f64;
        let delivered = now.delivered.saturating_sub(last.delivered) as f64;
        let redelivered = now.redelivered.saturating_sub(last.redelivered) as f64;
        let held_ms = now
            .unacked_message_ms
            .saturating_sub(last.unacked_message_ms);
        self.completions
            .add(completed / seconds, seconds, FAST_SECONDS);
        let is_poisoned =
            redelivered - completed > POISONED_PART * delivered && !has_other_jobs(last, now);
        // Check `unacked` too: a repeated report adds no held time even though jobs are running.
        let is_idle = completed == 0.0 && held_ms == 0 && now.unacked == 0;
        if is_poisoned || is_idle || throttle == Throttle::HidesJobs {
            self.measurement = Measurement::default();
            return;
        }
        let busy = (last.busy_peers() + now.busy_peers()) as f64 / 2.0;
        let held_seconds = held_ms as f64 / 1000.0;
        let busy_max = last.busy_peers().max(now.busy_peers()) as f64;
        // With short jobs, pods can be busy between two reports that show them idle.
        let pod_seconds_max = if completed <= busy_max {
            held_seconds.min(busy_max * seconds)
        } else {
            held_seconds
        };
        self.measurement.add(Measurement {
            seconds,
            completed,
            held_seconds,
            pod_seconds: busy * seconds * share,
            pod_seconds_max: pod_seconds_max * share,
            has_idle_pods: last.ready == 0
                || now.ready == 0
                || busy == 0.0
                || throttle == Throttle::On,
            stalled_seconds: held_seconds / last.unacked.max(now.unacked).max(1) as f64,
            rate_max: None,
        });
        self.measurement.bound_rate(now);
        if self.measurement.completed >= busy.max(1.0) {
            self.finish_measurement();
        }
    }

    /// Updates the rates from the current measurement, and starts another one.
    fn finish_measurement(&mut self) {
        let work = std::mem::take(&mut self.measurement);
        let job_seconds = work.pod_seconds_max / work.completed;
        self.job_seconds
            .add(job_seconds, work.seconds, SLOW_SECONDS);
        if !work.has_idle_pods {
            let rate = work.completed / work.pod_seconds;
            let time_constant = FAST_SECONDS.max(RATE_MESSAGES / rate);
            self.pod_rate.add(rate, work.seconds, time_constant);
            self.backlog_rate.add(rate, work.seconds, time_constant);
            return;
        }
        // A pod handles at least one message at a time, so 1 / mean job time is a lower bound on its rate. Using the shortest job
        // time would be too optimistic.
        let rate_min = self
            .job_seconds
            .0
            .filter(|seconds| *seconds > 0.0)
            .map(|seconds| 1.0 / seconds);
        if let Some(rate) = rate_min
            && self.pod_rate.0.is_none_or(|known| rate > known)
        {
            self.pod_rate.add(rate, work.seconds, FAST_SECONDS);
        }
    }
}

/// Returns whether consumers hold more messages than are in a redelivery loop.
fn has_other_jobs(last: &Statistics, now: &Statistics) -> bool {
    let redelivered = now.redelivered.saturating_sub(last.redelivered);
    // Looping messages take turns, so each comes back about as often as the oldest.
    let rounds = now
        .oldest_redeliveries
        .saturating_sub(last.oldest_redeliveries);
    rounds > 0 && last.unacked.min(now.unacked) > redelivered.div_ceil(rounds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statistics::Peer;

    impl Rates {
        /// Records statistics that cover ten seconds.
        fn record_ten_seconds(&mut self, statistics: Statistics) {
            self.record(&statistics, 10.0, 1.0, Throttle::Off);
        }
    }

    fn busy(pods: usize) -> Vec<Peer> {
        let peer = |number| Peer {
            client: format!("10.0.0.{number}"),
            consumers: 1,
            prefetch: 1,
            unacked: 1,
        };
        (0..pods).map(peer).collect()
    }

    /// `pods` pods work off a queue that is never empty, each a message in `service_ms`, while
    /// `arrivals` come in a second.
    fn saturated(rates: &mut Rates, pods: usize, service_ms: u64, arrivals: u64, seconds: u64) {
        let first = rates.last.clone().unwrap_or_default();
        for step in 1..=seconds * 5 {
            let elapsed = step * 200;
            let done = pods as u64 * elapsed / service_ms;
            rates.record_ten_seconds(Statistics {
                at_ms: first.at_ms + elapsed,
                ready: 1_000,
                unacked: pods as u64,
                published: first.published + arrivals * elapsed / 1000,
                delivered: first.delivered + done,
                completed: first.completed + done,
                unacked_message_ms: first.unacked_message_ms + pods as u64 * elapsed,
                peers: busy(pods),
                ..Statistics::default()
            });
        }
    }

    fn is_near(found: f64, expected: f64) -> bool {
        (found - expected).abs() <= expected * 0.05
    }

    #[test]
    fn the_rate_of_a_pod_is_measured_while_messages_wait() {
        let mut rates = Rates::default();
        saturated(&mut rates, 4, 100, 70, 20);
        assert!(is_near(rates.pod_rate().unwrap(), 10.0), "{rates:?}");
        assert!(is_near(rates.completions(), 40.0), "{rates:?}");
        assert!(is_near(rates.arrivals(), 70.0), "{rates:?}");
    }

    #[test]
    fn a_lower_rate_of_pods_is_measured_while_messages_wait() {
        let mut rates = Rates::default();
        saturated(&mut rates, 4, 100, 70, 20);
        saturated(&mut rates, 4, 500, 70, 20);
        assert!(is_near(rates.pod_rate().unwrap(), 2.0), "{rates:?}");
    }

    #[test]
    fn idle_pods_do_not_lower_the_measured_rate() {
        let mut rates = Rates::default();
        saturated(&mut rates, 4, 100, 70, 20);
        let last = rates.last.clone().unwrap();
        for step in 1..=50 {
            rates.record_ten_seconds(Statistics {
                at_ms: last.at_ms + step * 1_000,
                ready: 0,
                unacked: 0,
                published: last.published + step,
                delivered: last.delivered + step,
                completed: last.completed + step,
                // A small load lets the pods keep their messages for long.
                unacked_message_ms: last.unacked_message_ms + step * 900,
                peers: busy(4),
                ..Statistics::default()
            });
        }
        assert!(is_near(rates.pod_rate().unwrap(), 10.0), "{rates:?}");
        assert!(is_near(rates.arrivals(), 1.0), "{rates:?}");
    }

    /// A pod that has a job for 5 s, one after the other, told when one ends and each second,
    /// `ready` of them waiting.
    fn long_jobs(ready: u64) -> Rates {
        let mut rates = Rates::default();
        for step in 0..=60 {
            let done = step / 5;
            let now = Statistics {
                at_ms: step * 1_000,
                ready,
                unacked: 1,
                published: ready + done + 1,
                delivered: done + 1,
                completed: done,
                unacked_message_ms: step * 1_000,
                peers: busy(1),
                ..Statistics::default()
            };
            rates.record_ten_seconds(now.clone());
            rates.record_ten_seconds(Statistics {
                at_ms: now.at_ms + 300,
                unacked_message_ms: now.unacked_message_ms + 300,
                ..now
            });
        }
        rates
    }

    #[test]
    fn time_without_completions_counts_for_later_completions() {
        for ready in [0, 100] {
            let rates = long_jobs(ready);
            assert!(is_near(rates.pod_rate().unwrap(), 0.2), "{rates:?}");
        }
    }

    #[test]
    fn repeated_reports_do_not_restart_the_measurement_of_a_long_job() {
        let mut rates = Rates::default();
        for second in 0..=100 {
            let now = Statistics {
                at_ms: second * 1_000,
                ready: 100,
                unacked: 1,
                completed: second / 100,
                unacked_message_ms: second * 1_000,
                peers: busy(1),
                ..Statistics::default()
            };
            if second == 100 {
                assert!(is_near(rates.pod_rate_max().unwrap(), 0.01), "{rates:?}");
                assert!(is_near(rates.job_seconds_min(), 100.0), "{rates:?}");
            }
            rates.record_ten_seconds(now.clone());
            rates.record_ten_seconds(Statistics {
                at_ms: now.at_ms + 1,
                ..now
            });
        }
        assert!(is_near(rates.pod_rate().unwrap(), 0.01), "{rates:?}");
        assert_eq!(rates.pod_rate_max(), None);
    }

    #[test]
    fn prefetched_messages_do_not_lower_the_measured_rate() {
        let mut rates = Rates::default();
        for second in 0..=60 {
            let done = second / 5;
            rates.record_ten_seconds(Statistics {
                at_ms: second * 1_000,
                unacked: 10,
                published: done + 10,
                delivered: done + 10,
                completed: done,
                unacked_message_ms: second * 10_000,
                peers: busy(1),
                ..Statistics::default()
            });
        }
        assert!(is_near(rates.pod_rate().unwrap(), 0.2), "{rates:?}");
    }

    #[test]
    fn the_first_completed_job_does_not_set_the_rate() {
        let mut rates = Rates::default();
        let at = |at_ms, done| Statistics {
            at_ms,
            ready: 100,
            unacked: 4,
            delivered: done + 4,
            completed: done,
            unacked_message_ms: at_ms * 4,
            peers: busy(4),
            ..Statistics::default()
        };
        for (at_ms, done) in [(0, 0), (400, 1), (1_000, 1)] {
            rates.record_ten_seconds(at(at_ms, done));
        }
        assert_eq!(rates.pod_rate(), None);
        rates.record_ten_seconds(at(1_200, 4));
        assert!(is_near(rates.pod_rate().unwrap(), 4.0 / 4.8), "{rates:?}");
    }

    #[test]
    fn redelivered_messages_do_not_change_the_measured_rate() {
        let mut rates = Rates::default();
        saturated(&mut rates, 4, 100, 70, 20);
        let last = rates.last.clone().unwrap();
        for step in 1..=50 {
            rates.record_ten_seconds(Statistics {
                at_ms: last.at_ms + step * 1_000,
                ready: 100,
                delivered: last.delivered + step * 100,
                redelivered: last.redelivered + step * 90,
                completed: last.completed + step,
                unacked_message_ms: last.unacked_message_ms + step,
                published: last.published,
                unacked: 4,
                peers: busy(4),
                ..Statistics::default()
            });
        }
        assert!(is_near(rates.pod_rate().unwrap(), 10.0), "{rates:?}");
    }

    #[test]
    fn redelivered_messages_after_a_restart_measure_the_rate_of_a_pod() {
        let mut rates = Rates::default();
        for step in 0..=50 {
            rates.record_ten_seconds(Statistics {
                at_ms: step * 1_000,
                since_ms: 1,
                ready: 1_000,
                unacked: 4,
                delivered: 4 + step * 40,
                redelivered: 4 + step * 40,
                completed: step * 40,
                unacked_message_ms: step * 4_000,
                peers: busy(4),
                ..Statistics::default()
            });
        }
        assert!(is_near(rates.pod_rate().unwrap(), 10.0), "{rates:?}");
    }

    #[test]
    fn a_restart_of_the_broker_and_statistics_out_of_order_change_no_rate() {
        let mut rates = Rates::default();
        saturated(&mut rates, 4, 100, 70, 20);
        let before = (rates.arrivals(), rates.completions(), rates.pod_rate());
        let last = rates.last.clone().unwrap();
        rates.record_ten_seconds(Statistics {
            at_ms: last.at_ms - 1,
            published: 1 << 40,
            ..last.clone()
        });
        rates.record_ten_seconds(Statistics {
            at_ms: last.at_ms + 1_000,
            since_ms: last.at_ms,
            published: 3,
            ..Statistics::default()
        });
        assert_eq!(
            (rates.arrivals(), rates.completions(), rates.pod_rate()),
            before
        );
    }
}
