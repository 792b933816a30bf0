//! `warren-broker log inspect`: checks a node's message log for damage and prints where it ends.

use std::io;
use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use warren_storage::inspection::Tail;
use warren_storage::segment::file_name;
use warren_storage::{Inspection, OpenError, ReadOnlyFolder, inspect};

use super::data_folder::DataFolder;
use super::error::CommandError;
use super::output::{Format, OutputFlags};
use super::stdout;

const EXAMPLES: &str = "\
Examples:
  warren-broker log inspect --data-dir /var/lib/warren
  warren-broker log inspect -o json

The command only reads, so the node may be running.

Exit codes: 0 the log is undamaged, 1 data is damaged or missing, 2 usage, 3 no log found, 4 a newer version wrote the log, \
5 access refused.";

const WHAT: &str = "the log cannot be inspected";

#[derive(Debug, Subcommand)]
pub(super) enum LogCommand {
    /// Print the end of the log and each damaged place. Exits with 1 if the log is damaged.
    #[command(after_help = EXAMPLES)]
    Inspect(Inspect),
}

#[derive(Debug, Args)]
pub(super) struct Inspect {
    #[command(flatten)]
    data_folder: DataFolder,
    #[command(flatten)]
    output: OutputFlags,
}

impl LogCommand {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        let Self::Inspect(inspect) = self;
        inspect.run()
    }
}

impl Inspect {
    fn run(&self) -> anyhow::Result<()> {
        let folder = self.data_folder.path()?.join("log");
        let files = ReadOnlyFolder::open(&folder).map_err(|error| missing(&folder, &error))?;
        let found = inspect(&files).map_err(unreadable)?;
        let report = match self.output.format() {
            Format::Text => text(&folder, &found),
            Format::Json => format!("{:#}\n", report_json(&folder, &found)),
        };
        stdout::print(report.as_bytes())?;
        if found.fault_count == 0 {
            return Ok(());
        }
        let why = format!("{} places are damaged or missing", found.fault_count);
        let hint = "copy the data directory, then start the node: it repairs the log, or continues without the damaged records";
        Err(CommandError::new("the log is damaged", 1, why, hint).into())
    }
}

fn missing(folder: &Path, error: &io::Error) -> CommandError {
    let why = format!("cannot read the log in {}: {error}", folder.display());
    if error.kind() == io::ErrorKind::NotFound {
        let hint =
            "set --data-dir to the data directory of the node, which contains the directory `log`";
        return CommandError::new(WHAT, 3, why, hint);
    }
    CommandError::new(WHAT, 5, why, "run the command as the user of the node")
}

fn unreadable(error: OpenError) -> CommandError {
    let (code, hint) = match error {
        OpenError::Newer { .. } => (
            4,
            "use the version of warren-broker that wrote the log, or a newer one",
        ),
        _ => (5, "run the command as the user of the node"),
    };
    CommandError::new(WHAT, code, error, hint)
}

fn text(folder: &Path, found: &Inspection) -> String {
    let end = found
        .tail
        .as_ref()
        .map_or_else(|| "unknown".to_owned(), end_text);
    let damage = match found.fault_count {
        0 => "none".to_owned(),
        count => count.to_string(),
    };
    let mut text = format!(
        "directory  {}\nend        {end}\ndamage     {damage}\n",
        folder.display()
    );
    for fault in &found.faults {
        text += &format!("  {} at {}: {}\n", fault.file, fault.offset, fault.reason);
    }
    text
}

fn end_text(tail: &Tail) -> String {
    let mut text = format!("{} at {}", file_name(tail.point.segment), tail.point.offset);
    if let Some(last) = tail.last {
        text += &format!(", after record {last}");
    }
    if tail.torn > 0 {
        text += &format!("; a crash has interrupted the write of {} more", tail.torn);
    }
    text
}

fn report_json(folder: &Path, found: &Inspection) -> Value {
    let tail = found.tail.map(|tail| {
        json!({
            "file": file_name(tail.point.segment),
            "offset": tail.point.offset,
            "term": tail.last.map(|last| last.term),
            "index": tail.last.map(|last| last.index),
            "torn_records": tail.torn,
        })
    });
    let faults: Vec<_> = found
        .faults
        .iter()
        .map(|fault| json!({"file": fault.file, "offset": fault.offset, "reason": fault.reason}))
        .collect();
    json!({
        "apiVersion": "warren/v1",
        "log": {
            "directory": folder.display().to_string(),
            "sound": found.fault_count == 0,
            "tail": tail,
            "fault_count": found.fault_count,
            "faults": faults,
        },
    })
}
