//! Measures the nodes and the clients throughout the soak, and decides whether the measurements level off.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use warren_testkit::Broker;

use super::ledger::Ledger;
use super::nemesis::Fault;
use super::{NODES, Site};

const INTERVAL: Duration = Duration::from_secs(5);

/// One quantity, with a column in the CSV file and a line in the plot for each of its series.
pub(super) struct Panel {
    pub(super) title: &'static str,
    /// The start of its column names.
    column: &'static str,
    pub(super) series: &'static [&'static str],
    pub(super) is_logarithmic: bool,
    /// `None` if the quantity needn't level off.
    rule: Option<Rule>,
}

/// A quantity has levelled off if its `quantile` in the second half of a period is at most `factor` times that in the first
/// half, plus `slack`. A panel is judged by its highest line, so that it doesn't matter which node leads.
struct Rule {
    quantile: f64,
    factor: f64,
    slack: f64,
}

const fn panel(
    title: &'static str,
    column: &'static str,
    series: &'static [&'static str],
    rule: Option<Rule>,
) -> Panel {
    Panel {
        title,
        column,
        series,
        is_logarithmic: false,
        rule,
    }
}

const fn rule(quantile: f64, factor: f64, slack: f64) -> Option<Rule> {
    Some(Rule {
        quantile,
        factor,
        slack,
    })
}

const EACH_NODE: &[&str] = &["node0", "node1", "node2"];

/// Checkpoints and full backups give disk use a sawtooth shape, so it is judged by its peaks. The rest is judged by its median.
pub(super) const PANELS: [Panel; 6] = [
    panel(
        "Memory (anonymous resident set), MB",
        "memory_mb",
        EACH_NODE,
        rule(0.5, 1.1, 10.0),
    ),
    panel("Open files", "open_files", EACH_NODE, rule(0.5, 1.0, 10.0)),
    panel(
        "Data directory, MB",
        "disk_mb",
        EACH_NODE,
        rule(1.0, 1.1, 100.0),
    ),
    panel("Backup, MB", "backup_mb", &["size"], rule(1.0, 1.1, 20.0)),
    Panel {
        is_logarithmic: true,
        ..panel(
            "Confirm latency, ms",
            "latency_ms",
            &["p50", "p99"],
            rule(0.5, 2.0, 20.0),
        )
    },
    panel(
        "Confirmed messages per second",
        "confirmed",
        &["rate"],
        None,
    ),
];

/// The measurements at one time.
pub(super) struct Sample {
    pub(super) seconds: f64,
    /// By panel and series. A value is missing while its node is stopped, or if nothing was confirmed.
    pub(super) values: [Vec<Option<f64>>; PANELS.len()],
}

/// The clock of a run, and the faults so far.
pub(super) struct Recorder {
    start: Instant,
    faults: Mutex<Vec<(f64, Fault)>>,
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self {
            start: Instant::now(),
            faults: Mutex::default(),
        }
    }

    pub(super) fn seconds(&self) -> f64 {
        self.start.elapsed().as_secs_f64()
    }

    /// Prints the progress of the run.
    pub(super) fn say(&self, text: &str) {
        println!("{:6.0} s  {text}", self.seconds());
    }

    pub(super) fn mark(&self, fault: Fault) {
        self.say(&format!("{fault:?}"));
        let mut faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        faults.push((self.seconds(), fault));
    }

    pub(super) fn faults(&self) -> Vec<(f64, Fault)> {
        let faults = self.faults.lock().unwrap_or_else(PoisonError::into_inner);
        faults.clone()
    }

    /// Takes samples until the sender of `end` is dropped, and appends each to the file `csv` at once.
    pub(super) fn sample(
        &self,
        site: &Site,
        ledger: &Ledger,
        csv: &Path,
        end: Receiver<()>,
    ) -> Result<Vec<Sample>> {
        let mut file = File::create(csv)?;
        write!(file, "seconds")?;
        for Panel { column, series, .. } in &PANELS {
            series
                .iter()
                .try_for_each(|it| write!(file, ",{column}_{it}"))?;
        }
        writeln!(file, ",faults")?;

        let mut samples = Vec::new();
        let mut last = (0.0, 0);
        let mut written_faults = 0;
        while end.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let (seconds, confirmed) = (self.seconds(), ledger.confirmed());
            let rate = (confirmed - last.1) as f64 / (seconds - last.0);
            last = (seconds, confirmed);
            let values = measure(site, ledger, rate);
            let mut line = format!("{seconds:.0},");
            for value in values.iter().flatten() {
                line += &value.map_or_else(|| ",".to_owned(), |it| format!("{it:.1},"));
            }
            for (_, fault) in &self.faults()[written_faults..] {
                line += &format!("{fault:?} ");
                written_faults += 1;
            }
            writeln!(file, "{}", line.trim_end())?;
            samples.push(Sample { seconds, values });
        }
        Ok(samples)
    }
}

/// Returns the values in the order of [`PANELS`].
fn measure(site: &Site, ledger: &Ledger, rate: f64) -> [Vec<Option<f64>>; PANELS.len()] {
    let cluster = site.cluster();
    let megabytes = |bytes: Result<u64>| Some(bytes.ok()? as f64 / 1e6);
    let each_broker = |value: &dyn Fn(&Broker) -> Option<f64>| {
        Vec::from_iter((0..NODES).map(|node| value(cluster.node(node).ok()?)))
    };
    let disk_use = |node| megabytes(cluster.directory(node).occupied_bytes());
    let latencies = ledger.take_latencies();
    let latencies = Vec::from_iter(latencies.iter().map(|it| it.as_secs_f64() * 1e3));
    [
        each_broker(&|broker| megabytes(broker.anonymous_bytes())),
        each_broker(&|broker| Some(open_files(broker).ok()? as f64)),
        (0..NODES).map(disk_use).collect(),
        vec![megabytes(site.backup.occupied_bytes())],
        vec![quantile(latencies.clone(), 0.5), quantile(latencies, 0.99)],
        vec![Some(rate)],
    ]
}

/// Counts the broker's file descriptors, except for each segment's second one.
///
/// The broker opens a segment again when it first reads a message from it. After a leader change, the plain count therefore
/// climbs until the new leader has read the whole backlog once, which would look like a leak.
fn open_files(broker: &Broker) -> Result<usize> {
    let pid = broker.pid()?.as_raw_nonzero();
    let mut descriptors = HashMap::<PathBuf, usize>::new();
    for entry in fs::read_dir(format!("/proc/{pid}/fd"))? {
        // The descriptor may have been closed since the directory was read.
        if let Ok(target) = fs::read_link(entry?.path()) {
            *descriptors.entry(target).or_default() += 1;
        }
    }
    let mut total = 0;
    for (path, count) in descriptors {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_reopened_segment = name.starts_with("wal-") && count > 1;
        total += count - usize::from(is_reopened_segment);
    }
    Ok(total)
}

fn quantile(mut values: Vec<f64>, quantile: f64) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let last = values.len().checked_sub(1)?;
    Some(values[(last as f64 * quantile).round() as usize])
}

/// Checks each panel's [`Rule`] in `period`, which is in seconds, and prints the compared values.
pub(super) fn check_level(samples: &[Sample], period: &Range<f64>) -> Result<()> {
    let middle = period.start.midpoint(period.end);
    let mut growing = Vec::new();
    for (index, Panel { title, rule, .. }) in PANELS.iter().enumerate() {
        let Some(rule) = rule else { continue };
        let level = |half: Range<f64>| {
            let samples = samples.iter().filter(|it| half.contains(&it.seconds));
            let highest = |it: &Sample| it.values[index].iter().flatten().copied().reduce(f64::max);
            let level = quantile(samples.filter_map(highest).collect(), rule.quantile);
            level.with_context(|| format!("no samples of '{title}'"))
        };
        let (first, second) = (level(period.start..middle)?, level(middle..period.end)?);
        let limit = first * rule.factor + rule.slack;
        println!("{title}: {first:.0}, then {second:.0} (limit {limit:.0})");
        if second > limit {
            growing.push(title);
        }
    }
    ensure!(
        growing.is_empty(),
        "these haven't levelled off: {growing:?}"
    );
    Ok(())
}

#[test]
fn steady_growth_does_not_count_as_level() {
    let run = |growth_per_second: f64| {
        let sample = |seconds| Sample {
            seconds,
            values: PANELS.map(|_| vec![None, Some(100.0 + growth_per_second * seconds)]),
        };
        let samples = Vec::from_iter((0..1_800).map(f64::from).map(sample));
        check_level(&samples, &(0.0..1_800.0))
    };
    run(0.0).unwrap();
    let error = run(0.03).unwrap_err().to_string();
    assert!(
        error.contains("Memory") && error.contains("Open files"),
        "{error}"
    );
}
