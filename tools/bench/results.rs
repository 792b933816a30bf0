//! The raw results: a file with one line of JSON for each run. A line is complete in itself, so that a benchmark can be
//! interrupted and resumed, and the page can be written again without measuring.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use crate::product::Product;
use crate::scenario::{Parameters, Scenario};

/// One run of a scenario on a broker.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Run {
    pub(crate) scenario: Scenario,
    pub(crate) product: Product,
    /// Number of the round, from 1.
    pub(crate) round: u32,
    /// The measured values. Empty after a failure.
    pub(crate) values: Values,
    /// Why the broker didn't complete the scenario.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
    pub(crate) parameters: Parameters,
    /// Start of the run in UTC, as in RFC 3339.
    pub(crate) started: String,
    /// Duration in seconds, including the broker's start.
    pub(crate) duration: f64,
    /// Share of the CPUs' time that the host of a virtual machine withheld.
    pub(crate) steal_percent: f64,
    /// Version of the broker.
    pub(crate) version: String,
    /// Name and version of the load generator, unless it is our own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) generator: Option<String>,
    /// Description of the machine.
    pub(crate) machine: String,
    /// True if the values have no meaning.
    pub(crate) is_smoke_test: bool,
}

/// The values of a run.
pub(crate) type Values = BTreeMap<Metric, f64>;

/// A measured quantity. The name ends with its unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Metric {
    /// Messages that were both confirmed and delivered.
    MessagesPerSecond,
    /// CPU time of the broker's processes. Well below 100 for one CPU, the disk or the load generator was the limit.
    BrokerCpuPercent,
    ConfirmP50Ms,
    ConfirmP99Ms,
    ConfirmP999Ms,
    DeliveryP50Ms,
    DeliveryP99Ms,
    DeliveryP999Ms,
    /// Confirms while a backlog grows.
    FillPerSecond,
    /// Resident memory with the full backlog.
    MemoryMb,
    /// From the start of the process to the first delivery.
    FirstMessageSeconds,
    DrainPerSecond,
    /// Reads of the whole disk during restart and drain, which show that the backlog was cold.
    DiskReadMb,
    /// Longest time between two confirms around a failover.
    ConfirmPauseSeconds,
    /// Longest time between two deliveries around a failover.
    DeliveryPauseSeconds,
    /// Confirmed messages that were never delivered.
    LostMessages,
}

/// Reads all runs.
///
/// # Errors
/// The file is missing, or a line is not a run.
pub(crate) fn read(path: &Path) -> Result<Vec<Run>> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    let parse = |(line, number)| {
        serde_json::from_str(line).with_context(|| format!("line {number} of {}", path.display()))
    };
    text.lines().zip(1_u32..).map(parse).collect()
}

/// Adds a run to the file and syncs it.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn append(path: &Path, run: &Run) -> Result<()> {
    let line = serde_json::to_string(run)? + "\n";
    let mut file = File::options().create(true).append(true).open(path)?;
    file.write_all(line.as_bytes())?;
    Ok(file.sync_all()?)
}
