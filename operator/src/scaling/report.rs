//! Reports about a consumer, for the status of its MessageQueue and for metrics.

use tokio::time::{Duration, Instant};

use super::desired_replicas::{Demand, DesiredReplicas};
use super::reason::Reason;
use crate::api::{Consumer, ConsumerStatus, Target};

/// Time between two updates of the figures in the status, while the consumer has work.
const FIGURES_PERIOD: Duration = Duration::from_secs(60);

/// Shortest time between two updates of the reason alone. Without a problem, it can change every
/// second.
const REASON_PERIOD: Duration = Duration::from_secs(10);

/// Limit for a message, in bytes. Messages can contain errors of the API server and the broker.
const MESSAGE_LENGTH_MAX: usize = 512;

/// State of a consumer at one moment.
#[derive(Clone, Debug, PartialEq)]
pub struct Report {
    /// Number of pods that the target requests, or `None` without a target.
    pub current: Option<u32>,
    /// Number of pods that the consumer should have.
    pub desired: DesiredReplicas,
    /// Traffic of the queue, if it is known.
    pub traffic: Option<Traffic>,
    /// Messages per second that one pod completes, if it was measured.
    pub pod_rate: Option<f64>,
}

/// Traffic of a queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Traffic {
    /// Waiting messages.
    pub ready: u64,
    /// Unacknowledged messages.
    pub unacked: u64,
    /// Arrivals per second.
    pub arrivals: f64,
    /// Completions per second.
    pub completions: f64,
}

impl Report {
    /// Combines the state of the queue at `now_ms` with numbers of pods.
    pub(super) fn new(
        demand: &Demand,
        current: Option<u32>,
        desired: DesiredReplicas,
        now_ms: u64,
    ) -> Self {
        let traffic = demand.current_figures(now_ms).map(|figures| Traffic {
            ready: figures.ready,
            unacked: figures.unacked,
            arrivals: demand.rates.arrivals(),
            completions: demand.rates.completions(),
        });
        Self {
            current,
            desired,
            traffic,
            pod_rate: demand.rates.pod_rate(),
        }
    }

    /// The entry in `status.consumers`.
    pub(super) fn status(&self, name: &str, message: Option<String>) -> ConsumerStatus {
        let traffic = self.traffic.as_ref();
        ConsumerStatus {
            name: name.to_owned(),
            current_replicas: to_i32(self.current.unwrap_or(self.desired.replicas)),
            wanted_replicas: to_i32(self.desired.replicas),
            reason: self.desired.reason.as_str().to_owned(),
            message,
            messages_ready: traffic.map(|traffic| to_i64(traffic.ready)),
            messages_unacked: traffic.map(|traffic| to_i64(traffic.unacked)),
            arrivals_per_second: traffic.map(|traffic| format_rate(traffic.arrivals)),
            completions_per_second: traffic.map(|traffic| format_rate(traffic.completions)),
            messages_per_second_and_pod: self.pod_rate.map(format_rate),
        }
    }

    /// Returns whether a number of pods or a problem has changed. The status must contain such
    /// changes at once.
    fn has_urgent_change(&self, before: &Self) -> bool {
        self.current != before.current
            || self.desired.replicas != before.desired.replicas
            || self.problem() != before.problem()
    }

    fn problem(&self) -> Option<Reason> {
        Some(self.desired.reason).filter(|reason| reason.is_problem())
    }

    fn has_work(&self) -> bool {
        self.traffic
            .is_some_and(|traffic| traffic.ready > 0 || traffic.unacked > 0)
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

    /// Returns whether `report` must replace this one at `now`. The figures of an idle consumer
    /// need no update.
    pub(super) fn is_outdated_by(&self, report: &Report, now: Instant) -> bool {
        let age = now.duration_since(self.at);
        let has_work = report.has_work() || self.report.has_work();
        report.has_urgent_change(&self.report)
            || self.report.desired != report.desired && age >= REASON_PERIOD
            || has_work && age >= FIGURES_PERIOD
    }
}

fn to_i32(number: u32) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}

fn to_i64(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// Formats a rate with three significant digits. A pod with jobs of an hour completes few messages
/// per second.
fn format_rate(rate: f64) -> String {
    let decimals = (3..=12)
        .find(|decimals| rate * 10_f64.powi(*decimals) >= 100.0)
        .unwrap_or(3);
    format!("{rate:.*}", decimals.unsigned_abs() as usize)
}

/// Message for users, if `reason` is a problem. `detail` is the error of the API server or the
/// broker.
pub(super) fn message(consumer: &Consumer, reason: Reason, detail: Option<&str>) -> Option<String> {
    let Consumer { vhost, queue, .. } = consumer;
    let target = consumer
        .target
        .as_ref()
        .map(Target::to_string)
        .unwrap_or_default();
    let detail = detail
        .map(|detail| format!(": {detail}"))
        .unwrap_or_default();
    let mut message = match reason {
        Reason::StatisticsMissing => {
            format!(
                "the broker sends no statistics for queue {queue}, so the number of pods stays the same{detail}"
            )
        }
        Reason::QueueMissing => format!(
            "queue {queue} does not exist in virtual host {vhost}: declare it, for example in spec.topology.queues, or correct queue and vhost"
        ),
        Reason::StreamQueue => format!(
            "queue {queue} is a stream, which keeps consumed messages and has no backlog. The number of pods stays the same; scale its consumers by another metric"
        ),
        Reason::TargetMissing => {
            format!(
                "{target} does not exist in this namespace, or has no scale subresource: create it, or correct target"
            )
        }
        Reason::TargetTaken => {
            format!(
                "another consumer already scales {target}{detail}. Only one consumer can scale a target: remove the target from the others"
            )
        }
        Reason::TargetContested => format!(
            "another client also changes the number of pods of {target}. Only one autoscaler can scale a target: delete its HorizontalPodAutoscaler or ScaledObject, and remove `replicas` from its manifest in Git"
        ),
        Reason::ConsumersMissing => format!(
            "messages wait in queue {queue}, and no pod of {target} consumes them: check the state and the logs of its pods. They may crash, or connect to another broker, virtual host or queue"
        ),
        Reason::ScaleRefused => format!(
            "{target} cannot be scaled{detail}. For kinds other than Deployment and StatefulSet, add the kind to consumers.scaleTargets of the chart"
        ),
        _ => return None,
    };
    message.truncate(message.floor_char_boundary(MESSAGE_LENGTH_MAX));
    Some(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(replicas: u32, reason: Reason, ready: u64) -> Report {
        let traffic = Some(Traffic {
            ready,
            unacked: 0,
            arrivals: 0.0,
            completions: 0.0,
        });
        Report {
            current: Some(replicas),
            desired: DesiredReplicas { replicas, reason },
            traffic,
            pod_rate: None,
        }
    }

    #[test]
    fn figures_are_published_once_a_minute_while_there_is_work() {
        let start = Instant::now();
        let is_told = |before: Report, after: Report, seconds| {
            PublishedReport::new(before, start)
                .is_outdated_by(&after, start + Duration::from_secs(seconds))
        };
        let busy = |ready| report(3, Reason::Depth, ready);
        assert!(!is_told(busy(300), busy(299), 59));
        assert!(is_told(busy(300), busy(299), 60));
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
    fn a_status_has_the_figures_that_are_known() {
        let status = report(3, Reason::Depth, 300).status("c", None);
        assert_eq!(
            (status.messages_ready, status.arrivals_per_second.as_deref()),
            (Some(300), Some("0.000"))
        );
        let silent = Report {
            traffic: None,
            current: None,
            ..report(3, Reason::StatisticsMissing, 0)
        }
        .status("c", None);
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
        let consumer: Consumer = serde_json::from_value(consumer).unwrap();
        assert_eq!(message(&consumer, Reason::Idle, Some("x")), None);
        let queue = message(&consumer, Reason::QueueMissing, None).unwrap();
        assert!(
            queue.starts_with("queue q does not exist in virtual host /: declare it"),
            "{queue}"
        );
        let silent = message(
            &consumer,
            Reason::StatisticsMissing,
            Some(&"ü".repeat(1_000)),
        )
        .unwrap();
        assert!(
            (MESSAGE_LENGTH_MAX - 1..=MESSAGE_LENGTH_MAX).contains(&silent.len()),
            "a character has two bytes"
        );
    }
}
