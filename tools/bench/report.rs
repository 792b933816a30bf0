//! Output of a run: lines for scripts, tables for readers, a JSON file, and a page for the
//! documentation.

use serde::Serialize;

use crate::machine::Machine;
use crate::machine_limits::Limits;
use crate::product::Product;
use crate::sample::{Failure, Metric, Row, Sample, Spread, rows};
use crate::scenario::{Group, Scenario};

/// The part of the page that explains the measurements.
const METHOD: &str = include_str!("method.txt");

/// All results of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: Machine,
    pub(crate) rows: Vec<Row>,
    pub(crate) samples: Vec<Sample>,
    /// The machine's limits at each measurement.
    pub(crate) limits: Vec<Limits>,
    pub(crate) failures: Vec<Failure>,
    #[serde(skip)]
    pub(crate) scenarios: Vec<Scenario>,
}

impl Report {
    /// Builds the report from all samples.
    pub(crate) fn new(
        machine: Machine,
        scenarios: Vec<Scenario>,
        samples: Vec<Sample>,
        limits: Vec<Limits>,
        failures: Vec<Failure>,
    ) -> Self {
        let mut rows = rows(&samples);
        // If the first broker fails a scenario, its rows begin with the samples of a later one.
        rows.sort_by_key(|row| {
            scenarios
                .iter()
                .position(|scenario| scenario.name == row.scenario)
        });
        Self {
            machine,
            rows,
            samples,
            limits,
            failures,
            scenarios,
        }
    }

    /// Returns a line for each number: its name, `warren=<n>`, `<peer>=<n>` and `<peer>-ratio=<r>` for each
    /// measured broker, and `limit=<n>`.
    ///
    /// A ratio above 1 means that Warren is better. Missing numbers are `-`.
    pub(crate) fn lines(&self) -> String {
        let number = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), plain);
        let mut lines = String::new();
        for row in &self.rows {
            let median = |product| number(row.values.get(&product).map(|spread| spread.median));
            let name = row.scenario;
            let suffix = row.metric.suffix();
            lines += &format!("{name}{suffix} warren={}", median(Product::Warren));
            for peer in self.peers() {
                let name = peer.name();
                let ratio = number(row.ratio(peer));
                lines += &format!(" {name}={} {name}-ratio={ratio}", median(peer));
            }
            lines += &format!(" limit={}\n", number(row.limit));
        }
        lines
    }

    /// Measured brokers other than Warren.
    fn peers(&self) -> impl Iterator<Item = Product> {
        let is_measured =
            |peer: &Product| self.rows.iter().any(|row| row.values.contains_key(peer));
        Product::PEERS.into_iter().filter(is_measured)
    }

    /// Returns whether `product` has a value in `row`, or has failed its scenario.
    fn has_run(&self, row: &Row, product: Product) -> bool {
        row.values.contains_key(&product) || self.has_failed(row, product)
    }

    fn has_failed(&self, row: &Row, product: Product) -> bool {
        self.failures
            .iter()
            .any(|failure| failure.scenario == row.scenario && failure.product == product)
    }

    /// A sentence with the number of runs behind `rows`.
    fn runs(&self, rows: &[&Row]) -> String {
        let samples = self
            .samples
            .iter()
            .filter(|sample| rows.iter().any(|row| row.scenario == sample.scenario));
        match samples.map(|sample| sample.repeat + 1).max() {
            Some(runs) if runs > 1 => format!("Medians of {runs} runs."),
            _ => "One run.".to_owned(),
        }
    }

    /// The section about scenarios that a broker did not complete, if there are any.
    fn failure_section(&self) -> String {
        if self.failures.is_empty() {
            return String::new();
        }
        let mut text = "\n## Failures\n\n".to_owned();
        for failure in &self.failures {
            let scenario = self.scenario(failure.scenario);
            text += &format!(
                "- {}, \"{}\", run {}: {}\n",
                failure.product.title(),
                scenario.map_or(failure.scenario, |scenario| scenario.title),
                failure.repeat + 1,
                failure.reason
            );
        }
        text
    }

    /// Tables in Markdown, one for each group.
    pub(crate) fn tables(&self) -> String {
        let mut text = String::new();
        for group in Group::ALL {
            let in_group = |row: &&Row| {
                self.scenario(row.scenario)
                    .is_some_and(|scenario| scenario.group == group)
            };
            let rows: Vec<&Row> = self.rows.iter().filter(in_group).collect();
            if rows.is_empty() {
                continue;
            }
            let mut peers = Product::PEERS.to_vec();
            peers.retain(|peer| rows.iter().any(|row| self.has_run(row, *peer)));
            let titles: String = peers
                .iter()
                .map(|peer| format!(" {} | times better |", peer.title()))
                .collect();
            text += &format!("\n### {}\n\n{}\n\n", heading(group), self.runs(&rows));
            text += &format!("| what | number | Warren |{titles} machine's limit |\n");
            text += &format!(
                "| --- | --- | ---: |{} ---: |\n",
                " ---: | ---: |".repeat(peers.len())
            );
            for row in rows {
                text += &self.line(row, &peers);
            }
        }
        text
    }

    /// A row of a table.
    fn line(&self, row: &Row, peers: &[Product]) -> String {
        let scenario = self.scenario(row.scenario);
        let title = scenario.map_or(row.scenario, |scenario| scenario.title);
        let value = |product| match row.values.get(&product) {
            Some(spread) => cell(*spread),
            None if self.has_failed(row, product) => "[failed](#failures)".to_owned(),
            None => "–".to_owned(),
        };
        let mut line = format!(
            "| {title} | {} | {} |",
            row.metric.title(),
            value(Product::Warren)
        );
        for peer in peers {
            let ratio = row.ratio(*peer).map(|ratio| format!("**{ratio:.1}**"));
            line += &format!(" {} | {} |", value(*peer), ratio.as_deref().unwrap_or("–"));
        }
        line + &format!(" {} |\n", row.limit.map_or_else(|| "–".to_owned(), grouped))
    }

    /// The page `docs/benchmarks.md`.
    pub(crate) fn page(&self) -> String {
        let Machine {
            date,
            processor,
            memory,
            kernel,
            file_system,
            cores,
            commit,
            program,
            rabbitmq,
            lavinmq,
            nats,
            perf_test,
        } = &self.machine;
        let lavinmq = lavinmq.as_deref().unwrap_or("not installed");
        let judge = perf_test.as_deref().unwrap_or("not run");
        let nats = nats.as_deref().unwrap_or("not run");
        let failures = self.failure_section();
        format!(
            "# Benchmarks

Written by `make bench PUBLISH=1`; not edited. All tables of this page come from one invocation.

![Warren beside RabbitMQ](benchmarks.svg)

| | |
| --- | --- |
| date | {date} UTC |
| machine | {processor}, {memory:.0} GB, Linux {kernel}, data on {file_system} |
| CPUs | {cores} |
| Warren | commit {commit}, binary {program} |
| RabbitMQ | {rabbitmq}; its defaults and `+sbwt none` |
| LavinMQ | {lavinmq} |
| NATS | {nats}; JetStream with `sync_interval: always` |
| PerfTest | {judge} |

{METHOD}
{}
## Numbers
{}{failures}",
            self.machine_limits(),
            self.tables(),
        )
    }

    /// Medians of the machine's limits during the run.
    fn machine_limits(&self) -> String {
        let of = |value: fn(&Limits) -> f64| {
            let mut values: Vec<f64> = self.limits.iter().map(value).collect();
            values.sort_by(f64::total_cmp);
            let at = |share: f64| {
                values
                    .get(((values.len().max(1) - 1) as f64 * share) as usize)
                    .copied()
                    .unwrap_or_default()
            };
            format!(
                "{} ({}–{})",
                grouped(at(0.5)),
                grouped(at(0.0)),
                grouped(at(1.0))
            )
        };
        let rows = [
            ("loopback, MB/s", of(|limits| limits.loopback / 1e6)),
            ("loopback round trip, µs", of(|limits| limits.round_trip)),
            (
                "write of 1 KiB and fdatasync, p50, µs",
                of(|limits| limits.sync_1k.p50),
            ),
            ("the same, p99, µs", of(|limits| limits.sync_1k.p99)),
            (
                "write of 200 KiB and fdatasync, p50, µs",
                of(|limits| limits.sync_200k.p50),
            ),
            ("the same, p99, µs", of(|limits| limits.sync_200k.p99)),
            ("memory copy, MB/s", of(|limits| limits.copy / 1e6)),
        ];
        let rows: String = rows
            .iter()
            .map(|(what, value)| format!("| {what} | {value} |\n"))
            .collect();
        format!("| the machine during the run | median (least–greatest) |\n| --- | ---: |\n{rows}")
    }

    fn scenario(&self, name: &str) -> Option<&Scenario> {
        self.scenarios.iter().find(|scenario| scenario.name == name)
    }

    /// The row of a metric.
    pub(crate) fn row(&self, scenario: &str, metric: Metric) -> Option<&Row> {
        self.rows
            .iter()
            .find(|row| row.scenario == scenario && row.metric == metric)
    }
}

fn heading(group: Group) -> &'static str {
    match group {
        Group::OneQueue => "One queue, one producer, one consumer (our generator)",
        Group::PerfTest => "The same, driven by PerfTest",
        Group::Wide => "Other shapes",
        Group::AllCpus => "All CPUs for the broker (the load runs on half of them)",
        Group::Limited => "Large messages and backlogs with a memory limit of 512 MiB",
        Group::Backlog => "A long queue",
        Group::Connections => "Many idle connections (10,000 to Warren, 2,000 to the others)",
        Group::Queues => "Many idle durable queues (50,000 in Warren, 2,000 in the others)",
        Group::Cluster => {
            "Three servers with the same messages, on the same CPUs (sums of CPU time and written bytes)"
        }
        Group::Sidecar => "Warren's sidecar, beside direct connections to the same broker",
    }
}

fn cell(spread: Spread) -> String {
    let Spread { median, min, max } = spread;
    if min >= max {
        return grouped(median);
    }
    format!("{} ({}–{})", grouped(median), grouped(min), grouped(max))
}

/// Formats a number for scripts, with a useful number of digits.
fn plain(value: f64) -> String {
    if value.abs() < 100.0 {
        format!("{value:.2}")
    } else {
        format!("{value:.0}")
    }
}

/// Formats a number for readers, with separated thousands and at least three digits.
pub(crate) fn grouped(value: f64) -> String {
    if value < 0.0 {
        return format!("-{}", grouped(-value));
    }
    if value < 10.0 {
        return format!("{value:.2}");
    }
    if value < 100.0 {
        return format!("{value:.1}");
    }
    let digits = format!("{value:.0}");
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_for_readers_have_separated_thousands() {
        let check = |value, expected| assert_eq!(grouped(value), expected);
        check(0.5, "0.50");
        check(12.34, "12.3");
        check(123.4, "123");
        check(1234.0, "1,234");
        check(1_234_567.0, "1,234,567");
        check(-123.4, "-123");
        check(-1234.0, "-1,234");
    }
}
