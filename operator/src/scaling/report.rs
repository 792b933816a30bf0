//! Turns a consumer's scaling state into a status entry, and rate-limits status updates.

use tokio::time::{Duration, Instant};

use warren_autoscaler::QueueSelector;
use warren_autoscaler::Reason;
use warren_autoscaler::Workload;
use warren_autoscaler::{DesiredReplicas, ScalingRule, Traffic};
use warren_crds::{ConsumerStatus, ConsumerWarning, Target};

/// Time between status updates that only refresh rates and the age of the oldest message.
const STATISTICS_PERIOD: Duration = Duration::from_secs(60);

/// Time between status updates for a new reason or queue depth, both of which can change every second.
const DEPTH_PERIOD: Duration = Duration::from_secs(10);

/// Consecutive failures before the status reports an error. A busy server fails the odd request.
pub(super) const REPORTED_FAILURES: u32 = 3;

/// Limit for a message, in bytes. Messages can contain errors of the API server and the broker.
const MESSAGE_LENGTH_MAX: usize = 512;

/// State of a consumer at one moment.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Report {
    /// The object that is scaled.
    pub(crate) target: Option<Target>,
    /// The consumer's bounds and goal.
    pub(crate) rule: ScalingRule,
    /// Number of pods that the target requests, or `None` without a target.
    pub(crate) current: Option<u32>,
    /// Number of pods that the consumer should have.
    pub(crate) desired: DesiredReplicas,
    /// Traffic of the queue, if it is known.
    pub(crate) traffic: Option<Traffic>,
    /// Messages per second that one pod completes, if it was measured.
    pub(crate) pod_rate: Option<f64>,
    /// Explains a problem that a user must solve.
    pub(crate) message: Option<String>,
    /// Risks for jobs.
    pub(crate) warnings: Vec<ConsumerWarning>,
}

impl Report {
    /// The entry in `status.consumers`.
    pub(super) fn status(&self, name: &str) -> ConsumerStatus {
        let traffic = self.traffic.as_ref();
        ConsumerStatus {
            name: name.to_owned(),
            current_replicas: to_i32(self.current.unwrap_or(self.desired.replicas)),
            desired_replicas: to_i32(self.desired.replicas),
            reason: self.desired.reason.as_str().to_owned(),
            message: self.message.clone(),
            warnings: self.warnings.clone(),
            oldest_message_age_seconds: traffic.and_then(|it| it.oldest_seconds).map(to_i64),
            messages_ready: traffic.map(|traffic| to_i64(traffic.ready)),
            messages_unacked: traffic.map(|traffic| to_i64(traffic.unacked)),
            arrivals_per_second: traffic.map(|traffic| format_rate(traffic.arrivals)),
            completions_per_second: traffic.map(|traffic| format_rate(traffic.completions)),
            completions_per_second_per_pod: self.pod_rate.map(format_rate),
        }
    }

    /// Returns whether a replica count, problem or warning changed. These bypass the rate limit.
    fn has_urgent_change(&self, before: &Self) -> bool {
        self.current != before.current
            || self.desired.replicas != before.desired.replicas
            || self.problem() != before.problem()
            || self.message.is_some() != before.message.is_some()
            || self.warnings != before.warnings
    }

    fn problem(&self) -> Option<Reason> {
        Some(self.desired.reason).filter(|reason| reason.is_problem())
    }

    fn has_work(&self) -> bool {
        // The average arrival rate decays but never reaches zero.
        self.depth() > 0 || self.traffic.is_some_and(|traffic| traffic.arrivals >= 0.1)
    }

    fn depth(&self) -> u64 {
        self.traffic
            .map_or(0, |traffic| traffic.ready.saturating_add(traffic.unacked))
    }
}

/// The report in the status, and the time of its update.
#[derive(Debug)]
pub(super) struct PublishedReport {
    report: Report,
    at: Instant,
}

impl PublishedReport {
    pub(super) fn new(report: Report, at: Instant) -> Self {
        Self { report, at }
    }

    /// Returns whether `report` must replace this one at `now`. The statistics of an idle consumer
    /// need no update.
    pub(super) fn is_outdated_by(&self, report: &Report, now: Instant) -> bool {
        let age = now.duration_since(self.at);
        let has_work = report.has_work() || self.report.has_work();
        let has_changed = self.report.desired != report.desired
            || self.report.depth() != report.depth()
            || self.report.message != report.message;
        report.has_urgent_change(&self.report)
            || (has_changed && age >= DEPTH_PERIOD)
            || (has_work && age >= STATISTICS_PERIOD)
    }
}

fn to_i32(number: u32) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn to_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Formats a rate with at least three significant digits, since hour-long jobs give tiny rates.
fn format_rate(rate: f64) -> String {
    let decimals = (3..=12)
        .find(|decimals| rate * 10_f64.powi(*decimals) >= 100.0)
        .unwrap_or(3);
    format!("{rate:.*}", decimals.unsigned_abs() as usize)
}

/// Message for users, if `reason` is a problem. `queue` is the name or pattern with the problem. `detail` is the error of the API
/// server or the broker.
pub(super) fn message(
    workload: &Workload,
    reason: Reason,
    queue: Option<&QueueSelector>,
    detail: Option<&str>,
) -> Option<String> {
    let selector = queue.or_else(|| workload.selectors.first())?;
    let QueueSelector {
        vhost,
        text: queue,
        is_pattern,
    } = selector;
    let target = workload
        .target
        .as_ref()
        .map(Target::to_string)
        .unwrap_or_default();
    let detail = detail
        .map(|detail| format!(": {detail}"))
        .unwrap_or_default();
    let message = match reason {
        Reason::StatisticsMissing => {
            format!(
                "scale-in is suspended because the broker is not sending statistics for queue {queue}{detail}"
            )
        }
        Reason::QueueMissing if *is_pattern => format!(
            "the pattern {queue} matches no queue in virtual host {vhost}: declare one, or fix the queues and vhost fields. The only \
             wildcard is *, and patterns never match temporary queues or streams"
        ),
        Reason::QueueMissing => format!(
            "queue {queue} does not exist in virtual host {vhost}: declare it, for example in the worker or in spec.topology.queues, \
             or fix the queue and vhost fields"
        ),
        Reason::TooManyQueues => format!(
            "the pattern {queue} matches more than 256 queues, so the extra queues cannot trigger a scale-out, and scale-in is \
             suspended: use several narrower patterns"
        ),
        Reason::StreamQueue => format!(
            "cannot scale on queue {queue} because it is a stream, which keeps consumed messages and has no backlog: remove it from \
             consumers, and scale its workers on another metric"
        ),
        Reason::TargetMissing => {
            format!(
                "{target} does not exist in this namespace, or has no scale subresource: create it, or fix the target field"
            )
        }
        Reason::TargetTaken => {
            format!(
                "another consumer already scales {target}{detail}. A target can only be shared among the spec.consumers entries of one \
                 MessageQueue, or among the Queues of one MessageQueue: remove the target from the others"
            )
        }
        Reason::TargetContested => format!(
            "something else is also changing the replica count of {target}. Only one autoscaler can scale a target: delete its \
             HorizontalPodAutoscaler or ScaledObject, and remove `replicas` from its manifest in Git"
        ),
        Reason::RolloutFailed => format!(
            "The rollout of {target} has exceeded its progress deadline. Until it completes, the workers scale in only while the queue is empty, and to zero only if you pause the consumer. Check the new pods, then fix the template or run `kubectl rollout undo`."
        ),
        Reason::ConsumersMissing => format!(
            "messages are waiting in queue {queue}, but no pod of {target} is consuming them. Check the pods' status and logs: they \
             may be crashing, or connected to another broker, virtual host or queue"
        ),
        Reason::ScaleRefused => format!(
            "{target} cannot be scaled{detail}. For kinds other than Deployment and StatefulSet, add the kind to the chart value \
             consumers.scaleTargets"
        ),
        _ => return None,
    };
    Some(shortened(message))
}

/// Limits a message to [`MESSAGE_LENGTH_MAX`].
pub(super) fn shortened(mut message: String) -> String {
    message.truncate(message.floor_char_boundary(MESSAGE_LENGTH_MAX));
    message
}

#[cfg(test)]
mod tests {
    use warren_autoscaler::Goal;

    use super::*;

    fn report(replicas: u32, reason: Reason, ready: u64) -> Report {
        let traffic = Some(Traffic {
            ready,
            ..Traffic::default()
        });
        Report {
            target: None,
            rule: ScalingRule {
                min_replicas: 0,
                max_replicas: 9,
                goal: Goal::DrainWithin(30_000),
                cooldown_ms: 0,
            },
            current: Some(replicas),
            desired: DesiredReplicas { replicas, reason },
            traffic,
            pod_rate: None,
            message: None,
            warnings: Vec::new(),
        }
    }

    #[test]
    fn statistics_are_published_at_a_limited_rate_and_not_while_idle() {
        let start = Instant::now();
        let is_told = |before: Report, after: Report, seconds| {
            PublishedReport::new(before, start)
                .is_outdated_by(&after, start + Duration::from_secs(seconds))
        };
        let busy = |ready| report(3, Reason::Depth, ready);
        assert!(!is_told(busy(300), busy(299), 9));
        assert!(is_told(busy(300), busy(299), 10));
        assert!(!is_told(busy(300), busy(300), 59));
        assert!(is_told(busy(300), busy(300), 60));
        assert!(
            is_told(busy(300), busy(0), 60),
            "the end of the work is published too"
        );
        assert!(!is_told(busy(0), busy(0), 1_000_000));
        assert!(is_told(busy(300), report(4, Reason::Depth, 300), 0));
        assert!(is_told(busy(300), report(3, Reason::QueueMissing, 300), 0));
        let stabilizing = || report(3, Reason::Stabilizing, 300);
        assert!(
            !is_told(busy(300), stabilizing(), 9),
            "the reason changes often"
        );
        assert!(is_told(busy(300), stabilizing(), 10));
    }

    #[test]
    fn a_status_has_the_statistics_that_are_known() {
        let status = report(3, Reason::Depth, 300).status("c");
        assert_eq!(
            (status.messages_ready, status.arrivals_per_second.as_deref()),
            (Some(300), Some("0.000"))
        );
        let silent = Report {
            traffic: None,
            current: None,
            ..report(3, Reason::StatisticsMissing, 0)
        }
        .status("c");
        assert_eq!(
            (
                silent.messages_ready,
                silent.arrivals_per_second,
                silent.current_replicas
            ),
            (None, None, 3)
        );
    }

    #[test]
    fn small_rates_keep_three_digits() {
        let texts = [0.0, 1234.5678, 0.5, 0.05, 1.0 / 600.0, 1.0 / 36_000.0].map(format_rate);
        assert_eq!(
            texts,
            [
                "0.000",
                "1234.568",
                "0.500",
                "0.0500",
                "0.00167",
                "0.0000278"
            ]
        );
    }

    #[test]
    fn only_problems_have_a_message_and_its_length_is_limited() {
        let consumer =
            serde_json::json!({"name": "c", "queue": "q", "maxReplicas": 1, "depthPerReplica": 1});
        let consumer = Workload::all(&[serde_json::from_value(consumer).unwrap()], &[]).remove(0);
        assert_eq!(message(&consumer, Reason::Idle, None, Some("x")), None);
        let queue = message(&consumer, Reason::QueueMissing, None, None).unwrap();
        assert!(
            queue.starts_with("queue q does not exist in virtual host /: declare it"),
            "{queue}"
        );
        let silent = message(
            &consumer,
            Reason::StatisticsMissing,
            None,
            Some(&"ü".repeat(1_000)),
        )
        .unwrap();
        assert!(
            (MESSAGE_LENGTH_MAX - 1..=MESSAGE_LENGTH_MAX).contains(&silent.len()),
            "a character has two bytes"
        );
    }
}
