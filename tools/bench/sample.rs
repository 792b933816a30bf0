//! Measured values and their summary.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::product::Product;

/// The meaning of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    /// Messages per second that consumers received.
    Rate,
    /// Messages per second that were published and confirmed.
    PublishRate,
    /// Messages per second from a long queue.
    DrainRate,
    /// Median time to the confirm, in microseconds.
    ConfirmP50,
    /// 99th percentile of the time to the confirm, in microseconds.
    ConfirmP99,
    /// Median time from sending to delivery, in microseconds.
    DeliveryP50,
    /// 99th percentile of the time from sending to delivery, in microseconds.
    DeliveryP99,
    /// CPU time of the broker for each message, in microseconds.
    Processor,
    /// CPU time of the sidecar for each message, in microseconds.
    SidecarProcessor,
    /// Difference of the medians of the delivery latency with and without a sidecar, in
    /// microseconds.
    AddedP50,
    /// Difference of the 99th percentiles of the delivery latency with and without a sidecar, in
    /// microseconds.
    AddedP99,
    /// Bytes written to the disk for each message.
    Written,
    /// Bytes read from the disk for each message.
    Read,
    /// Steal time of the machine during a load, in percent. It describes the machine and not the broker.
    Steal,
    /// Milliseconds from the start to the open port.
    Start,
    /// Milliseconds from a start with a long queue until its length is known.
    Restart,
    /// Resident memory of the broker or sidecar in megabytes.
    Resident,
    /// Resident memory without mapped files, in megabytes.
    Anonymous,
    /// Bytes of memory for each connection, queue or queued message.
    PerThing,
}

/// A measured value.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Sample {
    pub(crate) scenario: &'static str,
    pub(crate) metric: Metric,
    pub(crate) product: Product,
    /// Number of the run, from 0.
    pub(crate) repeat: u32,
    pub(crate) value: f64,
    /// Best possible value within the machine's limits, measured just before.
    pub(crate) limit: Option<f64>,
    /// Load average of the machine at the start.
    pub(crate) load_average: f64,
}

/// A run of a scenario that a broker did not complete.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct Failure {
    pub(crate) scenario: &'static str,
    pub(crate) product: Product,
    /// Number of the run, from 0.
    pub(crate) repeat: u32,
    /// The reason, in one line.
    pub(crate) reason: String,
}

/// Median, minimum and maximum of several values.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Spread {
    pub(crate) median: f64,
    pub(crate) min: f64,
    pub(crate) max: f64,
}

/// All samples of one metric of one scenario.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub(crate) struct Row {
    pub(crate) scenario: &'static str,
    pub(crate) metric: Metric,
    /// Values of the brokers that were measured.
    pub(crate) values: BTreeMap<Product, Spread>,
    /// Median of the limits for Warren's samples.
    pub(crate) limit: Option<f64>,
}

impl Row {
    /// Returns the ratio of the medians of Warren and `peer`. Above 1, Warren is better.
    pub(crate) fn ratio(&self, peer: Product) -> Option<f64> {
        let ours = self.values.get(&Product::Warren)?.median;
        let theirs = self.values.get(&peer)?.median;
        if self.metric == Metric::Steal || ours <= 0.0 {
            return None;
        }
        Some(if self.metric.is_better_if_larger() {
            ours / theirs
        } else {
            theirs / ours
        })
    }
}

impl Metric {
    /// Title in tables.
    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::Rate => "messages/s",
            Self::PublishRate => "published/s",
            Self::DrainRate => "drained/s",
            Self::ConfirmP50 => "confirm p50, µs",
            Self::ConfirmP99 => "confirm p99, µs",
            Self::DeliveryP50 => "delivery p50, µs",
            Self::DeliveryP99 => "delivery p99, µs",
            Self::Processor => "CPU µs/message",
            Self::SidecarProcessor => "sidecar's CPU µs/message",
            Self::AddedP50 => "added to delivery p50, µs",
            Self::AddedP99 => "added to delivery p99, µs",
            Self::Written => "bytes written/message",
            Self::Read => "bytes read/message",
            Self::Steal => "machine's steal time, %",
            Self::Start => "start, ms",
            Self::Restart => "restart, ms",
            Self::Resident => "resident, MB",
            Self::Anonymous => "resident without binary, MB",
            Self::PerThing => "bytes each",
        }
    }

    /// Suffix of names, for scenarios with more than one metric.
    pub(crate) fn suffix(self) -> &'static str {
        match self {
            Self::Rate => "",
            Self::PublishRate => "-published",
            Self::DrainRate => "-drained",
            Self::ConfirmP50 => "-confirm-p50-us",
            Self::ConfirmP99 => "-confirm-p99-us",
            Self::DeliveryP50 => "-delivery-p50-us",
            Self::DeliveryP99 => "-delivery-p99-us",
            Self::Processor => "-cpu-us",
            Self::SidecarProcessor => "-sidecar-cpu-us",
            Self::AddedP50 => "-added-p50-us",
            Self::AddedP99 => "-added-p99-us",
            Self::Written => "-written-bytes",
            Self::Read => "-read-bytes",
            Self::Steal => "-steal-percent",
            Self::Start => "-ms",
            Self::Restart => "-restart-ms",
            Self::Resident => "-resident-mb",
            Self::Anonymous => "-anonymous-mb",
            Self::PerThing => "-bytes-each",
        }
    }

    fn is_better_if_larger(self) -> bool {
        matches!(self, Self::Rate | Self::PublishRate | Self::DrainRate)
    }
}

impl Spread {
    fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        let min = *values.first()?;
        let max = *values.last()?;
        let median = f64::midpoint(values[(values.len() - 1) / 2], values[values.len() / 2]);
        Some(Self { median, min, max })
    }
}

/// Returns a row for each metric of each scenario, in the order of measurement.
pub(crate) fn rows(samples: &[Sample]) -> Vec<Row> {
    let mut rows: Vec<Row> = Vec::new();
    for Sample {
        scenario, metric, ..
    } in samples
    {
        if !rows
            .iter()
            .any(|row| (row.scenario, row.metric) == (*scenario, *metric))
        {
            rows.push(row(samples, scenario, *metric));
        }
    }
    rows
}

fn row(samples: &[Sample], scenario: &'static str, metric: Metric) -> Row {
    let mut values = BTreeMap::<Product, Vec<f64>>::new();
    let mut limits = Vec::new();
    let is_in_row = |sample: &&Sample| (sample.scenario, sample.metric) == (scenario, metric);
    for sample in samples.iter().filter(is_in_row) {
        values.entry(sample.product).or_default().push(sample.value);
        if sample.product == Product::Warren {
            limits.extend(sample.limit);
        }
    }
    let spreads = values
        .into_iter()
        .filter_map(|(product, values)| Some((product, Spread::of(values)?)));
    Row {
        scenario,
        metric,
        values: spreads.collect(),
        limit: Spread::of(limits).map(|limit| limit.median),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(product: Product, metric: Metric, value: f64) -> Sample {
        Sample {
            scenario: "s",
            metric,
            product,
            repeat: 0,
            value,
            limit: Some(10.0 * value),
            load_average: 0.0,
        }
    }

    #[test]
    fn ratio_above_one_means_that_warren_is_better() {
        let samples = [
            sample(Product::Warren, Metric::Rate, 30.0),
            sample(Product::RabbitMq, Metric::Rate, 10.0),
            sample(Product::Warren, Metric::ConfirmP50, 30.0),
            sample(Product::RabbitMq, Metric::ConfirmP50, 60.0),
        ];
        let ratios: Vec<_> = rows(&samples)
            .iter()
            .map(|row| (row.metric, row.ratio(Product::RabbitMq)))
            .collect();
        assert_eq!(
            ratios,
            [(Metric::Rate, Some(3.0)), (Metric::ConfirmP50, Some(2.0))]
        );
    }

    #[test]
    fn median_and_extremes_include_all_repeats() {
        let samples =
            [5.0, 1.0, 4.0, 2.0].map(|value| sample(Product::Warren, Metric::Rate, value));
        let row = rows(&samples).remove(0);
        let spread = Spread {
            median: 3.0,
            min: 1.0,
            max: 5.0,
        };
        assert_eq!(row.values, BTreeMap::from([(Product::Warren, spread)]));
        assert_eq!(
            (row.ratio(Product::RabbitMq), row.limit),
            (None, Some(30.0))
        );
    }
}
