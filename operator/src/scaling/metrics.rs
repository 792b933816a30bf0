//! Metrics of all consumers, for Prometheus.
//!
//! The series are built during each scrape. A deleted consumer therefore has none.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus::core::{Collector, Desc};
use prometheus::proto::MetricFamily;
use prometheus::{CounterVec, GaugeVec, Opts};

use super::ConsumerRef;
use super::report::Report;
use warren_crds::names::QueueRef;

/// Labels of all series. Their number is limited: a MessageQueue has at most 32 consumers.
const LABELS: [&str; 3] = ["namespace", "messagequeue", "consumer"];

/// Reads the value of a gauge, if the report contains it.
type ReadValue = fn(&Report) -> Option<f64>;

/// Name, help and value of each gauge.
const GAUGES: [(&str, &str, ReadValue); 7] = [
    (
        "warren_operator_consumer_wanted_replicas",
        "Pods that the consumer should have.",
        |report| Some(f64::from(report.desired.replicas)),
    ),
    (
        "warren_operator_consumer_current_replicas",
        "Pods that the target of the consumer requests.",
        |report| report.current.map(f64::from),
    ),
    (
        "warren_operator_consumer_messages_ready",
        "Messages that wait for the consumer.",
        |report| report.traffic.map(|traffic| traffic.ready as f64),
    ),
    (
        "warren_operator_consumer_messages_unacked",
        "Messages that the consumer has not acknowledged.",
        |report| report.traffic.map(|traffic| traffic.unacked as f64),
    ),
    (
        "warren_operator_consumer_arrivals_per_second",
        "Messages that arrive in the queue, per second.",
        |report| report.traffic.map(|traffic| traffic.arrivals),
    ),
    (
        "warren_operator_consumer_completions_per_second",
        "Messages that the consumer completes, per second.",
        |report| report.traffic.map(|traffic| traffic.completions),
    ),
    (
        "warren_operator_consumer_pod_completions_per_second",
        "Messages that one pod can complete, per second.",
        |report| report.pod_rate,
    ),
];

/// Metrics of all consumers. Clones share their state.
#[derive(Clone)]
pub struct ConsumerMetrics(Arc<State>);

struct State {
    consumers: Mutex<BTreeMap<ConsumerRef, ConsumerState>>,
    gauges: Vec<(GaugeVec, ReadValue)>,
    reason: GaugeVec,
    scales: CounterVec,
    /// Serializes scrapes, because each of them rebuilds all series.
    scrape: Mutex<()>,
}

#[derive(Default)]
struct ConsumerState {
    report: Option<Report>,
    scale_ups: u64,
    scale_downs: u64,
}

impl ConsumerMetrics {
    /// Creates metrics without consumers.
    ///
    /// # Errors
    /// A metric has an invalid name. The tests rule that out.
    pub fn new() -> Result<Self, prometheus::Error> {
        let mut gauges = Vec::new();
        for (name, help, value) in GAUGES {
            gauges.push((GaugeVec::new(Opts::new(name, help), &LABELS)?, value));
        }
        let reason = Opts::new(
            "warren_operator_consumer_reason",
            "Always 1. The label is the reason for the number of pods, as in the status.",
        );
        let scales = Opts::new(
            "warren_operator_consumer_scales_total",
            "Changes of the number of pods, by direction.",
        );
        Ok(Self(Arc::new(State {
            consumers: Mutex::default(),
            gauges,
            reason: GaugeVec::new(reason, &with(&LABELS, "reason"))?,
            scales: CounterVec::new(scales, &with(&LABELS, "direction"))?,
            scrape: Mutex::default(),
        })))
    }

    /// Replaces the report of a consumer.
    pub(crate) fn record(&self, consumer: &ConsumerRef, report: Report) {
        let mut consumers = self.consumers();
        consumers.entry(consumer.clone()).or_default().report = Some(report);
    }

    /// Counts a change of the number of pods.
    pub(crate) fn record_scale(&self, consumer: &ConsumerRef, from: u32, to: u32) {
        let mut consumers = self.consumers();
        let state = consumers.entry(consumer.clone()).or_default();
        if to > from {
            state.scale_ups += 1;
        } else {
            state.scale_downs += 1;
        }
    }

    /// Forgets all consumers of a MessageQueue that do not exist.
    pub fn retain(&self, queue: &QueueRef, exists: impl Fn(&str) -> bool) {
        self.consumers()
            .retain(|consumer, _| consumer.queue != *queue || exists(&consumer.name));
    }

    fn consumers(&self) -> MutexGuard<'_, BTreeMap<ConsumerRef, ConsumerState>> {
        self.0
            .consumers
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

fn with<'a>(labels: &[&'a str; 3], more: &'a str) -> [&'a str; 4] {
    let [namespace, queue, consumer] = *labels;
    [namespace, queue, consumer, more]
}

impl Collector for ConsumerMetrics {
    fn desc(&self) -> Vec<&Desc> {
        let gauges = self.0.gauges.iter().flat_map(|(gauge, _)| gauge.desc());
        gauges
            .chain(self.0.reason.desc())
            .chain(self.0.scales.desc())
            .collect()
    }

    fn collect(&self) -> Vec<MetricFamily> {
        let State {
            gauges,
            reason,
            scales,
            scrape,
            ..
        } = &*self.0;
        let _scrape = scrape.lock().unwrap_or_else(PoisonError::into_inner);
        gauges.iter().for_each(|(gauge, _)| gauge.reset());
        reason.reset();
        scales.reset();
        for (consumer, state) in &*self.consumers() {
            let ConsumerRef { queue, name } = consumer;
            let labels = [queue.namespace.as_str(), &queue.name, name];
            let Some(report) = &state.report else {
                continue;
            };
            for (gauge, value) in gauges {
                if let Some(value) = value(report) {
                    gauge.with_label_values(&labels).set(value);
                }
            }
            let reason_label = with(&labels, report.desired.reason.as_str());
            reason.with_label_values(&reason_label).set(1.0);
            if report.current.is_some() {
                for (direction, count) in [("up", state.scale_ups), ("down", state.scale_downs)] {
                    scales
                        .with_label_values(&with(&labels, direction))
                        .inc_by(count as f64);
                }
            }
        }
        let families = gauges.iter().flat_map(|(gauge, _)| gauge.collect());
        families
            .chain(reason.collect())
            .chain(scales.collect())
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use prometheus::{Encoder, Registry, TextEncoder};

    use super::*;
    use warren_autoscaler::DesiredReplicas;
    use warren_autoscaler::Reason;
    use warren_autoscaler::Traffic;

    fn consumer(name: &str) -> ConsumerRef {
        ConsumerRef {
            queue: QueueRef::new("shop", "hello"),
            name: name.into(),
        }
    }

    fn report(replicas: u32, reason: Reason, traffic: Option<Traffic>) -> Report {
        Report {
            current: Some(1),
            desired: DesiredReplicas { replicas, reason },
            traffic,
            pod_rate: Some(2.5),
            warnings: Vec::new(),
        }
    }

    fn lines(metrics: &ConsumerMetrics) -> Vec<String> {
        let registry = Registry::new();
        registry.register(Box::new(metrics.clone())).unwrap();
        let mut text = Vec::new();
        TextEncoder::new()
            .encode(&registry.gather(), &mut text)
            .unwrap();
        let text = String::from_utf8(text).unwrap();
        text.lines()
            .filter(|line| !line.starts_with('#'))
            .map(ToOwned::to_owned)
            .collect()
    }

    #[test]
    fn each_consumer_has_its_series_and_one_reason() {
        let metrics = ConsumerMetrics::new().unwrap();
        let traffic = Traffic {
            ready: 300,
            unacked: 4,
            arrivals: 7.5,
            completions: 6.0,
            oldest_seconds: None,
        };
        metrics.record(&consumer("c"), report(0, Reason::Idle, None));
        metrics.record(&consumer("c"), report(3, Reason::Depth, Some(traffic)));
        metrics.record_scale(&consumer("c"), 0, 1);
        let of = r#"consumer="c",messagequeue="hello",namespace="shop""#;
        let expected = [
            format!("warren_operator_consumer_arrivals_per_second{{{of}}} 7.5"),
            format!("warren_operator_consumer_completions_per_second{{{of}}} 6"),
            format!("warren_operator_consumer_current_replicas{{{of}}} 1"),
            format!("warren_operator_consumer_messages_ready{{{of}}} 300"),
            format!("warren_operator_consumer_messages_unacked{{{of}}} 4"),
            format!("warren_operator_consumer_pod_completions_per_second{{{of}}} 2.5"),
            format!("warren_operator_consumer_reason{{{of},reason=\"Depth\"}} 1"),
            r#"warren_operator_consumer_scales_total{consumer="c",direction="down",messagequeue="hello",namespace="shop"} 0"#.to_owned(),
            r#"warren_operator_consumer_scales_total{consumer="c",direction="up",messagequeue="hello",namespace="shop"} 1"#.to_owned(),
            format!("warren_operator_consumer_wanted_replicas{{{of}}} 3"),
        ];
        assert_eq!(lines(&metrics), expected);
        assert_eq!(lines(&metrics), expected, "it was read, and is the same");
    }

    #[test]
    fn unknown_values_and_deleted_consumers_have_no_series() {
        let metrics = ConsumerMetrics::new().unwrap();
        metrics.record(
            &consumer("c"),
            Report {
                current: None,
                ..report(3, Reason::StatisticsMissing, None)
            },
        );
        let names = lines(&metrics)
            .iter()
            .map(|line| line.split_once('{').unwrap().0.to_owned())
            .collect::<Vec<_>>();
        let known = ["pod_completions_per_second", "reason", "wanted_replicas"];
        assert_eq!(
            names,
            known.map(|name| format!("warren_operator_consumer_{name}"))
        );
        metrics.record(&consumer("d"), report(1, Reason::Idle, None));
        metrics.retain(&QueueRef::new("shop", "hello"), |name| name == "d");
        metrics.retain(&QueueRef::new("shop", "other"), |_| false);
        assert!(
            lines(&metrics)
                .iter()
                .all(|line| line.contains("consumer=\"d\""))
        );
        metrics.retain(&QueueRef::new("shop", "hello"), |_| false);
        assert_eq!(lines(&metrics), Vec::<String>::new());
    }
}
