//! Warnings about risks for jobs, as in `status.consumers`. Their messages contain no measured numbers, because each
//! change would cost a write.

use std::time::Duration;

use tokio::time::Instant;

use super::desired_replicas::Demand;
use super::report::shortened;
use super::workload::Workload;
use crate::api::ConsumerWarning;

/// Time that requested pods have to start before the status warns.
const START_TIME: Duration = Duration::from_secs(60);

/// The kind of a risk.
#[derive(Clone, Copy)]
enum WarningReason {
    EarlyAcknowledgements,
    GracePeriodTooShort,
    ConsumerTimedOut,
    PodsNotConsuming,
    DrainFailed,
    ProtectionFailed,
}

impl WarningReason {
    /// Name in the status.
    fn as_str(self) -> &'static str {
        match self {
            Self::EarlyAcknowledgements => "EarlyAcknowledgements",
            Self::GracePeriodTooShort => "GracePeriodTooShort",
            Self::ConsumerTimedOut => "ConsumerTimedOut",
            Self::PodsNotConsuming => "PodsNotConsuming",
            Self::DrainFailed => "DrainFailed",
            Self::ProtectionFailed => "ProtectionFailed",
        }
    }
}

/// The state of a target's pods.
#[derive(Default)]
pub(super) struct PodFacts {
    /// The shortest `terminationGracePeriodSeconds`, if the target has had pods.
    pub(super) grace_period: Option<Duration>,
    /// The reason why pods cannot be drained.
    pub(super) drain_error: Option<String>,
    /// The reason why busy pods cannot be protected.
    pub(super) protection_error: Option<String>,
    /// Time since which fewer pods consume than the target requests.
    pub(super) incomplete_since: Option<Instant>,
}

impl PodFacts {
    /// Returns whether fewer pods than requested have consumed for [`START_TIME`].
    pub(super) fn has_pods_without_consumers(&self) -> bool {
        self.incomplete_since
            .is_some_and(|since| since.elapsed() >= START_TIME)
    }

    /// Records the number of `consuming` pods, while the target requests `replicas`.
    pub(super) fn record_consuming(&mut self, consuming: usize, replicas: u32) {
        if consuming < replicas as usize {
            self.incomplete_since.get_or_insert_with(Instant::now);
        } else {
            self.incomplete_since = None;
        }
    }
}

/// Returns the warnings for a workload.
pub(super) fn warnings(
    demand: &Demand,
    workload: &Workload,
    pods: &PodFacts,
) -> Vec<ConsumerWarning> {
    let mut warnings = Vec::new();
    let Some(target) = &workload.target else {
        return warnings;
    };
    let mut warn = |reason: WarningReason, message: String| {
        warnings.push(ConsumerWarning {
            reason: reason.as_str().to_owned(),
            message: shortened(message),
        });
    };
    if demand.acknowledges_early(workload) {
        let message = format!(
            "the consumers of {target} acknowledge messages as soon as they get them. Unless their jobs are that short, the operator cannot see a \
             running job, and a scale-in can interrupt it. Acknowledge after the work; in Celery, set task_acks_late"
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
                "a message of queue {} was unacknowledged for longer than the terminationGracePeriodSeconds of {target}, which is {seconds}. \
                 If its job runs that long, a rollout or an eviction interrupts it: raise terminationGracePeriodSeconds",
                queue.text
            );
            warn(WarningReason::GracePeriodTooShort, message);
        }
    }
    let queues = demand.queues.selected(&workload.selectors);
    if let Some((queue, _)) = queues.iter().find(|(_, load)| load.has_timed_out()) {
        let message = format!(
            "a message of queue {} was unacknowledged for longer than the consumer timeout, so the broker has requeued it. \
             Such a job runs again, and a scale-in can interrupt it: raise consumer-timeout in the policy of the queue",
            queue.text
        );
        warn(WarningReason::ConsumerTimedOut, message);
    }
    if pods.has_pods_without_consumers() {
        let message = format!(
            "fewer pods of {target} consume than it requests, so messages can wait longer than their rule allows: check the events and logs of its pods. \
             They may lack an image, a node or a quota, wait for a terminating pod, crash or hang"
        );
        warn(WarningReason::PodsNotConsuming, message);
    }
    if let Some(error) = &pods.drain_error {
        warn(
            WarningReason::DrainFailed,
            format!("no pod of {target} is removed: {error}"),
        );
    }
    if let Some(error) = &pods.protection_error
        && workload.protects_busy_pods
    {
        warn(
            WarningReason::ProtectionFailed,
            format!("protectBusyPods has no effect on the pods of {target}: {error}"),
        );
    }
    warnings
}
