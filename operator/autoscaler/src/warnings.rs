//! Warnings in `status.consumers` about risks to jobs. The messages omit measured values, since each change costs a status write.

use std::time::Duration;

use crate::desired_replicas::Demand;
use crate::workload::Workload;
use warren_crds::ConsumerWarning;

/// Time that requested pods have to start before the status warns.
const START_MS: u64 = 60_000;

/// The kind of a risk. The status shows the variant's name.
#[derive(Clone, Copy, Debug)]
enum WarningReason {
    EarlyAcknowledgements,
    GracePeriodTooShort,
    ConsumerTimedOut,
    PrefetchHidesBacklog,
    PodsNotConsuming,
    DrainFailed,
    ProtectionFailed,
}

/// The state of a target's pods.
#[derive(Default)]
pub struct PodFacts {
    /// The shortest `terminationGracePeriodSeconds`, if the target has had pods.
    pub grace_period: Option<Duration>,
    /// The reason why pods cannot be drained.
    pub drain_error: Option<String>,
    /// The reason why busy pods cannot be protected.
    pub protection_error: Option<String>,
    /// Since when fewer pods than requested have been consuming.
    pub(crate) incomplete_since_ms: Option<u64>,
    /// True once that has lasted for a minute.
    pub(crate) has_pods_without_consumers: bool,
}

impl PodFacts {
    /// Returns whether some of the requested pods haven't consumed for a minute.
    pub fn has_pods_without_consumers(&self) -> bool {
        self.has_pods_without_consumers
    }

    /// Records that `consuming` pods have a consumer at `now_ms`, while the target requests `replicas`.
    pub fn record_consuming(&mut self, consuming: usize, replicas: u32, now_ms: u64) {
        if consuming < replicas as usize {
            let since_ms = *self.incomplete_since_ms.get_or_insert(now_ms);
            self.has_pods_without_consumers = now_ms.saturating_sub(since_ms) >= START_MS;
        } else {
            self.incomplete_since_ms = None;
            self.has_pods_without_consumers = false;
        }
    }
}

/// Returns the warnings for a workload.
pub fn warnings(demand: &Demand, workload: &Workload, pods: &PodFacts) -> Vec<ConsumerWarning> {
    let mut warnings = Vec::new();
    let Some(target) = &workload.target else {
        return warnings;
    };
    let mut warn = |reason: WarningReason, message: String| {
        warnings.push(ConsumerWarning {
            reason: format!("{reason:?}"),
            message,
        });
    };
    if demand.acknowledges_early(workload) {
        let message = format!(
            "the consumers of {target} acknowledge messages as soon as they receive them, so the operator cannot see running jobs and \
             a scale-in may interrupt them. Unless the jobs really are that short, acknowledge after the work is done; in Celery, set \
             task_acks_late"
        );
        warn(WarningReason::EarlyAcknowledgements, message);
    }
    if let Some(grace_period) = pods.grace_period {
        let mut queues = demand.queues.selected(&workload.selectors).into_iter();
        let seconds = grace_period.as_secs();
        if let Some((queue, _)) =
            queues.find(|(_, load)| load.longest_job_seconds() > seconds as f64)
        {
            let message = format!(
                "a message in queue {} stayed unacknowledged for longer than the terminationGracePeriodSeconds of {target}, which is \
                 {seconds}. A rollout or an eviction would interrupt a job that runs that long: raise terminationGracePeriodSeconds",
                queue.text
            );
            warn(WarningReason::GracePeriodTooShort, message);
        }
    }
    let queues = demand.queues.selected(&workload.selectors);
    if let Some((queue, _)) = queues.iter().find(|(_, load)| load.has_timed_out()) {
        let message = format!(
            "a message in queue {} stayed unacknowledged for longer than the consumer timeout, so the broker requeued it. The job will \
             run again, and a scale-in may interrupt it: raise consumer-timeout in the queue's policy",
            queue.text
        );
        warn(WarningReason::ConsumerTimedOut, message);
    }
    if let Some((queue, prefetch)) = demand.hidden_backlog(workload) {
        let count = match prefetch {
            0 => "no prefetch limit".to_owned(),
            count => format!("a prefetch count of {count}"),
        };
        let message = format!(
            "The pods of {target} have {count} and hold all messages of queue '{}' for longer than drainWithin, so more pods \
             would get no work. Lower the prefetch count to the number of jobs that a pod runs at once. In Celery, set \
             worker_prefetch_multiplier to 1.",
            queue.text
        );
        warn(WarningReason::PrefetchHidesBacklog, message);
    }
    if pods.has_pods_without_consumers() {
        let message = format!(
            "{target} has fewer consuming pods than requested, so messages may wait longer than the scaling rule allows. Check the \
             pods' events and logs for image pull errors, scheduling or quota failures, a pod stuck terminating, crashes or hangs"
        );
        warn(WarningReason::PodsNotConsuming, message);
    }
    if let Some(error) = &pods.drain_error {
        warn(
            WarningReason::DrainFailed,
            format!("cannot scale in {target}: {error}"),
        );
    }
    if let Some(error) = &pods.protection_error
        && workload.protects_busy_pods
    {
        warn(
            WarningReason::ProtectionFailed,
            format!("cannot apply protectBusyPods to the pods of {target}: {error}"),
        );
    }
    warnings
}
