//! Warnings about risks for running jobs, as in `status.consumers`. Their messages contain no measured numbers, because each
//! change would cost a write.

use std::time::Duration;

use super::desired_replicas::Demand;
use super::report::shortened;
use super::workload::Workload;
use crate::api::ConsumerWarning;

/// The kind of a risk.
#[derive(Clone, Copy)]
enum WarningReason {
    EarlyAcknowledgements,
    GracePeriodTooShort,
    ProtectionFailed,
}

impl WarningReason {
    /// Name in the status.
    fn as_str(self) -> &'static str {
        match self {
            Self::EarlyAcknowledgements => "EarlyAcknowledgements",
            Self::GracePeriodTooShort => "GracePeriodTooShort",
            Self::ProtectionFailed => "ProtectionFailed",
        }
    }
}

/// The state of a target's pods.
#[derive(Default)]
pub(super) struct PodFacts {
    /// The shortest `terminationGracePeriodSeconds`, if the target has had pods.
    pub(super) grace_period: Option<Duration>,
    /// The reason why busy pods cannot be protected.
    pub(super) protection_error: Option<String>,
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
