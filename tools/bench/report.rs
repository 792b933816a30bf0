//! Output of a run: lines for scripts, tables for readers, a JSON file, and a page for the
//! documentation.

use serde::Serialize;

use crate::broker::Product;
use crate::machine::Machine;
use crate::machine_limits::Limits;
use crate::sample::{Metric, Row, Sample, Spread, rows};
use crate::scenario::{Group, Scenario};

/// All results of a run.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: Machine,
    pub(crate) rows: Vec<Row>,
    pub(crate) samples: Vec<Sample>,
    /// The machine's limits at each measurement.
    pub(crate) limits: Vec<Limits>,
    pub(crate) failures: Vec<String>,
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
        failures: Vec<String>,
    ) -> Self {
        Self {
            machine,
            rows: rows(&samples),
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
            let (name, suffix) = (row.scenario, row.metric.suffix());
            lines += &format!("{name}{suffix} warren={}", median(Product::Warren));
            for peer in self.peers() {
                let (name, ratio) = (peer.name(), number(row.ratio(peer)));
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
            let peers: Vec<_> = self.peers().filter(|peer| group.includes(*peer)).collect();
            let titles: String = peers
                .iter()
                .map(|peer| format!(" {} | times better |", peer.title()))
                .collect();
            text += &format!("\n### {}\n\n", heading(group));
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
        let value = |product| cell(row.values.get(&product).copied());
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
            perf_test,
        } = &self.machine;
        let lavinmq = lavinmq.as_deref().unwrap_or("not installed");
        let judge = perf_test.as_deref().unwrap_or("not run");
        let failures = if self.failures.is_empty() {
            String::new()
        } else {
            format!(
                "\n## What failed\n\n{}\n",
                self.failures
                    .iter()
                    .map(|line| format!("- {line}\n"))
                    .collect::<String>()
            )
        };
        format!(
            "# Benchmarks

Written by `make bench PUBLISH=1`; not edited. All numbers of this page come from one run.

![Warren beside RabbitMQ](benchmarks.svg)

| | |
| --- | --- |
| date | {date} UTC |
| machine | {processor}, {memory:.0} GB, Linux {kernel}, data on {file_system} |
| CPUs | {cores} |
| Warren | commit {commit}, binary {program} |
| RabbitMQ | {rabbitmq}; its defaults and `+sbwt none` |
| LavinMQ | {lavinmq} |
| PerfTest | {judge} |

## How to read it

Each broker runs alone, with an empty directory on the same file system, the same CPUs and the same network namespace. Numbers are
medians of the repeats, with minimum and maximum in parentheses. \"Times better\" compares the medians: above 1, Warren is better.
Persistent messages go to quorum queues in RabbitMQ, because its classic queues confirm before the data is on disk. All brokers get the
same queue arguments. \"Window\" is the maximum number of unconfirmed messages.

\"Machine's limit\" is what minimal code reaches on the same machine immediately before:

- messages per second: bytes through one loopback connection, divided by the bytes that a message needs in both directions. For persistent
  messages, it is the rate of writing one window with `fdatasync` (the mean of several hundred), if that is lower
- latencies: one write of 1 KiB with its `fdatasync`, at the same rate
- bytes written: the body

\"Bytes written\" is the disk's own counter. It includes the journal of the file system and the writes of other processes.

\"Our generator\" is `bench load`. It uses one thread for each connection, encodes its frames once, and checks that every message arrives.
PerfTest is RabbitMQ's load generator. With small messages it needs more CPU time than the broker, which limits the results.

[Warren's sidecar](kubernetes/sidecar.md) shares the CPUs of the load, because it runs in the pod of the client. It connects to the
broker over TLS. The direct connections beside it have no TLS.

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
        Group::Backlog => "A long queue",
        Group::Connections => "Many idle connections (10,000 to Warren, 2,000 to the others)",
        Group::Queues => "Many idle durable queues (50,000 in Warren, 2,000 in the others)",
        Group::Cluster => {
            "Three servers with the same messages, on the same CPUs (sums of CPU time and written bytes)"
        }
        Group::Sidecar => "Warren's sidecar, beside direct connections to the same broker",
    }
}

fn cell(spread: Option<Spread>) -> String {
    match spread {
        None => "–".to_owned(),
        Some(Spread { median, min, max }) if min >= max => grouped(median),
        Some(Spread { median, min, max }) => {
            format!("{} ({}–{})", grouped(median), grouped(min), grouped(max))
        }
    }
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
