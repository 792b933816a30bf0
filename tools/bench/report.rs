//! The page `benchmarks.md`. Its prose is in `page.txt`, and all its numbers come from the raw results.

use std::fmt::Write;

use anyhow::Result;

use crate::product::Product;
use crate::results::{Metric, Run};
use crate::scenario::{Parameters, Scenario};

/// A line of a table. The title may contain `{rate}`, `{consumers}` and `{backlog}`.
type Row = (Scenario, Metric, &'static str);

/// The tables and their titles.
#[rustfmt::skip]
const TABLES: [(&str, &[Row]); 2] = [
    ("One node", &[
        (Scenario::Throughput, Metric::MessagesPerSecond, "Throughput, messages/s"),
        (Scenario::PerfTest, Metric::MessagesPerSecond, "Throughput with PerfTest, messages/s"),
        (Scenario::Tls, Metric::MessagesPerSecond, "Throughput over TLS, messages/s"),
        (Scenario::Workers, Metric::MessagesPerSecond, "{consumers} workers with a prefetch of 1, messages/s"),
        (Scenario::Latency, Metric::DeliveryP50Ms, "Latency at {rate}/s, p50, ms"),
        (Scenario::Latency, Metric::DeliveryP99Ms, "Latency at {rate}/s, p99, ms"),
        (Scenario::Latency, Metric::DeliveryP999Ms, "Latency at {rate}/s, p99.9, ms"),
        (Scenario::Sidecar, Metric::DeliveryP50Ms, "Latency through the sidecar, p50, ms"),
        (Scenario::Sidecar, Metric::DeliveryP99Ms, "Latency through the sidecar, p99, ms"),
        (Scenario::ColdBacklog, Metric::MemoryMb, "Memory with a {backlog} backlog, MB"),
        (Scenario::ColdBacklog, Metric::FirstMessageSeconds, "Cold {backlog} backlog, start to first message, s"),
        (Scenario::ColdBacklog, Metric::DrainPerSecond, "Cold {backlog} backlog, drain, messages/s"),
    ]),
    ("Three nodes", &[
        (Scenario::ClusterThroughput, Metric::MessagesPerSecond, "Throughput, messages/s"),
        (Scenario::ClusterLatency, Metric::DeliveryP50Ms, "Latency at {rate}/s, p50, ms"),
        (Scenario::ClusterLatency, Metric::DeliveryP99Ms, "Latency at {rate}/s, p99, ms"),
        (Scenario::ClusterLatency, Metric::DeliveryP999Ms, "Latency at {rate}/s, p99.9, ms"),
        (Scenario::Failover, Metric::ConfirmPauseSeconds, "Failover with {backlog}, pause in confirms, s"),
        (Scenario::Failover, Metric::DeliveryPauseSeconds, "Failover with {backlog}, pause in deliveries, s"),
        (Scenario::Failover, Metric::LostMessages, "Confirmed messages lost in all failovers"),
    ]),
];

/// The brokers' results for one line of a table.
#[derive(Debug)]
pub(crate) struct Comparison {
    pub(crate) scenario: Scenario,
    pub(crate) metric: Metric,
    /// Title of the table.
    pub(crate) table: &'static str,
    pub(crate) title: String,
    /// The brokers with at least one result, from the best median to the worst.
    pub(crate) ranking: Vec<Series>,
}

/// The results of one broker.
#[derive(Debug)]
pub(crate) struct Series {
    pub(crate) product: Product,
    /// The value of each completed run, from best to worst. Not empty.
    pub(crate) values: Vec<f64>,
}

impl Series {
    /// The median of the runs.
    pub(crate) fn median(&self) -> f64 {
        let len = self.values.len();
        self.values[(len - 1) / 2].midpoint(self.values[len / 2])
    }

    fn best(&self) -> f64 {
        self.values[0]
    }

    fn worst(&self) -> f64 {
        self.values[self.values.len() - 1]
    }
}

impl Comparison {
    /// Returns the lines of all tables for which `runs` has the scenario.
    pub(crate) fn all(runs: &[Run]) -> Vec<Self> {
        let mut comparisons = Vec::new();
        for (table, rows) in TABLES {
            for &(scenario, metric, title) in rows {
                let Some(Parameters { load, backlog }) = parameters(runs, scenario) else {
                    continue;
                };
                let gigabytes = (backlog * load.size as u64) as f64 / 1e9;
                let title = title
                    .replace("{rate}", &whole(load.rate.unwrap_or(0)))
                    .replace("{consumers}", &whole(load.consumers))
                    .replace(
                        "{backlog}",
                        &format!("{} GB", (gigabytes * 10.0).round() / 10.0),
                    );
                let mut comparison = Self {
                    scenario,
                    metric,
                    table,
                    title,
                    ranking: Vec::new(),
                };
                comparison.rank(runs);
                comparisons.push(comparison);
            }
        }
        comparisons
    }

    fn rank(&mut self, runs: &[Run]) {
        let sign = if self.is_higher_better() { -1.0 } else { 1.0 };
        let order = |a: f64, b: f64| (sign * a).total_cmp(&(sign * b));
        for product in Product::ALL {
            let mut values: Vec<f64> = runs
                .iter()
                .filter(|run| (run.scenario, run.product) == (self.scenario, product))
                .filter_map(|run| run.values.get(&self.metric).copied())
                .collect();
            values.sort_by(|a, b| order(*a, *b));
            if !values.is_empty() {
                self.ranking.push(Series { product, values });
            }
        }
        self.ranking.sort_by(|a, b| order(a.median(), b.median()));
    }

    /// Returns whether the metric is a rate, as opposed to a cost.
    pub(crate) fn is_higher_better(&self) -> bool {
        matches!(
            self.metric,
            Metric::MessagesPerSecond | Metric::DrainPerSecond
        )
    }

    /// Returns Warren and the rival with the best median, if both have results.
    pub(crate) fn duel(&self) -> Option<(&Series, &Series)> {
        let is_warren = |series: &&Series| series.product == Product::Warren;
        let warren = self.ranking.iter().find(is_warren)?;
        Some((
            warren,
            self.ranking.iter().find(|series| !is_warren(series))?,
        ))
    }

    /// Returns the broker whose worst run is better than all runs of the others.
    fn clear_winner(&self) -> Option<Product> {
        let (first, others) = self.ranking.split_first()?;
        let is_beaten = |other: &Series| {
            if self.is_higher_better() {
                first.worst() > other.best()
            } else {
                first.worst() < other.best()
            }
        };
        (!others.is_empty() && others.iter().all(is_beaten)).then_some(first.product)
    }

    fn cell(&self, product: Product, runs: &[Run]) -> String {
        let Some(series) = self.ranking.iter().find(|series| series.product == product) else {
            let is_tried = |run: &Run| (run.scenario, run.product) == (self.scenario, product);
            return if runs.iter().any(is_tried) {
                "failed"
            } else {
                "–"
            }
            .to_owned();
        };
        // A count of lost messages must not be rounded or hidden behind a median.
        if self.metric == Metric::LostMessages {
            return whole(series.values.iter().sum::<f64>() as u64);
        }
        let mut median = number(series.median());
        if self.clear_winner() == Some(product) {
            median = format!("**{median}**");
        }
        let low = number(series.best().min(series.worst()));
        let high = number(series.best().max(series.worst()));
        format!("{median} ({low}–{high})")
    }
}

/// Returns the page.
///
/// # Errors
/// Never, in practice: it only writes to a string.
pub(crate) fn page(runs: &[Run]) -> Result<String> {
    let comparisons = Comparison::all(runs);
    let usual = parameters(runs, Scenario::Throughput).map(|parameters| parameters.load);
    let paced = parameters(runs, Scenario::Latency).map(|parameters| parameters.load);
    let steal = runs
        .iter()
        .filter(|run| run.parameters.load.rate.is_some())
        .map(|run| run.steal_percent);
    let read = runs
        .iter()
        .filter_map(|run| run.values.get(&Metric::DiskReadMb).copied());
    let counts = comparisons
        .iter()
        .flat_map(|comparison| &comparison.ranking)
        .map(|series| series.values.len());
    let rounds = match (counts.clone().min(), counts.max()) {
        (Some(least), Some(most)) if least < most => Some(format!("{least} to {most}")),
        (_, most) => most.map(|most| most.to_string()),
    };
    let warning = if runs.iter().any(|run| run.is_smoke_test) {
        "\n**This is a smoke test. Its numbers have no meaning.**\n"
    } else {
        ""
    };
    let mut page = include_str!("page.txt").to_owned();
    // A value is missing if its scenario was left out.
    for (name, value) in [
        ("{warning}", Some(warning.to_owned())),
        ("{rounds}", rounds),
        ("{tables}", Some(tables(&comparisons, runs)?)),
        ("{losses}", Some(losses(&comparisons))),
        ("{setup}", Some(setup(runs))),
        ("{size}", usual.map(|load| whole(load.size as u64))),
        ("{seconds}", usual.map(|load| whole(load.seconds))),
        ("{window}", usual.map(|load| whole(load.window))),
        ("{prefetch}", usual.map(|load| whole(load.prefetch.into()))),
        ("{ack}", usual.map(|load| whole(load.ack))),
        (
            "{samples}",
            paced.and_then(|load| Some(whole(load.rate? * load.seconds))),
        ),
        (
            "{steal}",
            steal.reduce(f64::max).map(|steal| format!("{steal:.1}")),
        ),
        (
            "{read}",
            read.reduce(f64::min).map(|read| whole(read as u64)),
        ),
    ] {
        page = page.replace(name, value.as_deref().unwrap_or("?"));
    }
    Ok(page)
}

/// Returns the tables, and a list of the failed runs.
fn tables(comparisons: &[Comparison], runs: &[Run]) -> Result<String> {
    let mut text = Vec::new();
    for rows in comparisons.chunk_by(|a, b| a.table == b.table) {
        let mut products = Product::ALL.to_vec();
        products.retain(|product| {
            let is_in_table = |run: &Run| rows.iter().any(|row| row.scenario == run.scenario);
            runs.iter()
                .any(|run| run.product == *product && is_in_table(run))
        });
        let mut table = format!("| {} |", rows[0].table);
        for product in &products {
            write!(table, " {product} |")?;
        }
        writeln!(table, "\n| --- |{}", " ---: |".repeat(products.len()))?;
        for row in rows {
            write!(table, "| {} |", row.title)?;
            for product in &products {
                write!(table, " {} |", row.cell(*product, runs))?;
            }
            writeln!(table)?;
        }
        text.push(table);
    }
    for run in runs {
        if let Some(reason) = run
            .failure
            .as_ref()
            .and_then(|failure| failure.lines().next())
        {
            text.push(format!(
                "{} failed round {} of `{}`: {reason}\n",
                run.product, run.round, run.scenario
            ));
        }
    }
    Ok(text.join("\n"))
}

/// Lists the lines in which a rival has the better median, or Warren's lead is within the spread.
fn losses(comparisons: &[Comparison]) -> String {
    let mut lines = Vec::new();
    for comparison in comparisons {
        let Some((warren, rival)) = comparison.duel() else {
            continue;
        };
        let is_flawless = comparison.metric == Metric::LostMessages && warren.worst() == 0.0;
        if is_flawless || comparison.clear_winner() == Some(Product::Warren) {
            continue;
        }
        let title = format!("{} ({})", comparison.title, comparison.table.to_lowercase());
        let ours = number(warren.median());
        let theirs = number(rival.median());
        let rival = rival.product;
        lines.push(if comparison.ranking[0].product == Product::Warren {
            format!("- {title}: Warren's lead is within the spread, with {ours} against {theirs}.")
        } else {
            format!("- {title}: {rival} is ahead, with {theirs} against {ours}.")
        });
    }
    if lines.is_empty() {
        return "No other broker came out ahead in these runs.".to_owned();
    }
    lines.join("\n")
}

/// Names the dates, machines and versions. A resumed benchmark can have several of each.
fn setup(runs: &[Run]) -> String {
    let distinct = |mut texts: Vec<String>, separator: &str| {
        texts.sort();
        texts.dedup();
        texts.join(separator)
    };
    let dates = runs
        .iter()
        .map(|run| run.started.chars().take(10).collect());
    let machines = runs.iter().map(|run| run.machine.clone());
    let brokers = runs
        .iter()
        .map(|run| format!("{} ({})", run.product, run.version));
    let generators = runs.iter().filter_map(|run| run.generator.clone());
    format!(
        "Measured on {} on {}. Versions: {}.",
        distinct(dates.collect(), " and "),
        distinct(machines.collect(), ", and on "),
        distinct(brokers.chain(generators).collect(), ", ")
    )
}

fn parameters(runs: &[Run], scenario: Scenario) -> Option<Parameters> {
    let run = runs.iter().find(|run| run.scenario == scenario)?;
    Some(run.parameters)
}

/// Formats a value with three significant digits, since further ones would be noise.
pub(crate) fn number(value: f64) -> String {
    if value <= 0.0 {
        return "0".to_owned();
    }
    let exponent = value.log10().floor() as i32 - 2;
    if exponent < 0 {
        return format!("{value:.*}", exponent.unsigned_abs() as usize);
    }
    let step = 10_f64.powi(exponent);
    whole(((value / step).round() * step) as u64)
}

/// Formats a number with commas between the thousands.
pub(crate) fn whole(value: u64) -> String {
    if value < 1000 {
        value.to_string()
    } else {
        format!("{},{:03}", whole(value / 1000), value % 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Values;

    fn runs(scenario: Scenario, metric: Metric, results: &[(Product, [f64; 3])]) -> Vec<Run> {
        let mut runs = Vec::new();
        for (product, values) in results {
            for (round, value) in (1..).zip(values) {
                let run = Run {
                    scenario,
                    product: *product,
                    round,
                    values: Values::from([(metric, *value)]),
                    failure: None,
                    parameters: scenario.parameters(false),
                    started: "2027-01-01T00:00:00Z".to_owned(),
                    duration: 1.0,
                    steal_percent: 0.0,
                    version: "1".to_owned(),
                    generator: None,
                    machine: "a machine".to_owned(),
                    is_smoke_test: false,
                };
                // The page must be derivable from the file.
                runs.push(serde_json::from_str(&serde_json::to_string(&run).unwrap()).unwrap());
            }
        }
        runs
    }

    #[test]
    fn only_a_lead_beyond_the_spread_is_a_win() {
        let page_with = |best_of_rival| {
            let results = [
                (Product::Warren, [3000.0, 1000.0, 2000.0]),
                (Product::RabbitMq, [100.0, 200.0, best_of_rival]),
            ];
            page(&runs(
                Scenario::Throughput,
                Metric::MessagesPerSecond,
                &results,
            ))
            .unwrap()
        };
        let clear = page_with(999.0);
        assert!(
            clear.contains("| **2,000** (1,000–3,000) | 200 (100–999) |"),
            "{clear}"
        );
        assert!(clear.contains("No other broker came out ahead"), "{clear}");
        let close = page_with(1001.0);
        assert!(close.contains("| 2,000 (1,000–3,000) |"), "{close}");
        assert!(
            close.contains("within the spread, with 2,000 against 200."),
            "{close}"
        );
    }

    #[test]
    fn loss_names_the_strongest_rival() {
        let results = [
            (Product::Warren, [5.0; 3]),
            (Product::LavinMq, [4.0; 3]),
            (Product::RabbitMq, [2.0; 3]),
        ];
        let page = page(&runs(Scenario::Latency, Metric::DeliveryP99Ms, &results)).unwrap();
        assert!(
            page.contains("RabbitMQ is ahead, with 2.00 against 5.00."),
            "{page}"
        );
    }

    #[test]
    fn numbers_have_three_significant_digits() {
        let numbers = [0.0, 0.012_34, 1.234, 123.4, 1_234_567.0].map(number);
        assert_eq!(numbers, ["0", "0.0123", "1.23", "123", "1,230,000"]);
    }
}
