//! `warren log`: checks a node's message log for corruption, and prints messages that the node has quarantined.

use std::io;
use std::path::Path;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use warren_cli::data_directory::DataDirectory;
use warren_cli::error::CommandError;
use warren_cli::output::{Format, OutputFlags};
use warren_cli::stdout;
use warren_management::{Omitted, export_quarantined};
use warren_storage::inspection::Tail;
use warren_storage::segment::file_name;
use warren_storage::{Inspection, OpenError, ReadOnlyDirectory, inspect, quarantined_names};

const EXAMPLES: &str = "\
Examples:
  warren log inspect --data-dir /var/lib/warren
  warren log inspect -o json

This command is read-only, so it is safe to use while the node is running.

Exit codes: 0 the log is intact, 1 data is corrupt or missing, 2 usage, 3 no log found, 4 another version wrote the log, \
5 access denied.";

const EXPORT_EXAMPLES: &str = "\
Examples:
  warren log export quarantined-1201-1400-term-3 --data-dir /var/lib/warren

This command is read-only, so it is safe to use while the node is running.

Exit codes: 0 success, 1 some records are unreadable, 2 usage, 3 no such records, 4 another version wrote them, \
5 access denied.";

const WHAT: &str = "cannot inspect the message log";

#[derive(Debug, Subcommand)]
pub(super) enum LogCommand {
    /// Show where the message log ends and list any corruption. Exits with 1 if there is some.
    #[command(after_help = EXAMPLES)]
    Inspect(Inspect),
    /// Print the messages in a node's quarantined records, as JSON lines.
    #[command(after_help = EXPORT_EXAMPLES)]
    Export(Export),
}

#[derive(Debug, Args)]
pub(super) struct Export {
    /// Name of the quarantined records, as shown by `warren log inspect`.
    name: String,
    #[command(flatten)]
    data_directory: DataDirectory,
}

#[derive(Debug, Args)]
pub(super) struct Inspect {
    #[command(flatten)]
    data_directory: DataDirectory,
    #[command(flatten)]
    output: OutputFlags,
}

impl LogCommand {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Inspect(inspect) => inspect.run(),
            Self::Export(export) => export.run(),
        }
    }
}

impl Export {
    fn run(&self) -> anyhow::Result<()> {
        let directory = self.data_directory.path()?.join("log");
        let files =
            ReadOnlyDirectory::open(&directory).map_err(|error| missing(&directory, &error))?;
        let names = quarantined_names(&files).map_err(|error| missing(&directory, &error))?;
        if !names.contains(&self.name) {
            let why = format!(
                "{} has no quarantined records named {:?}",
                directory.display(),
                self.name
            );
            let hint = "run `warren log inspect` to list the names";
            return Err(CommandError::new("no messages were exported", 3, why, hint).into());
        }
        let mut printed = Ok(());
        let print = |message: Value| {
            if printed.is_ok() {
                printed = stdout::print(format!("{message}\n").as_bytes());
            }
        };
        let omitted = export_quarantined(&files, &self.name, print).map_err(unreadable)?;
        printed?;
        if omitted == Omitted::default() {
            return Ok(());
        }
        let Omitted { records, messages } = omitted;
        let why = format!(
            "records that are corrupt or in an unsupported format: {records}; messages whose body is stored with another \
             queue's copy: {messages}"
        );
        let hint = "the output contains every message that could still be read";
        Err(CommandError::new("some messages are unreadable", 1, why, hint).into())
    }
}

impl Inspect {
    fn run(&self) -> anyhow::Result<()> {
        let directory = self.data_directory.path()?.join("log");
        let files =
            ReadOnlyDirectory::open(&directory).map_err(|error| missing(&directory, &error))?;
        let found = inspect(&files).map_err(unreadable)?;
        let quarantined = quarantined_names(&files).map_err(|error| missing(&directory, &error))?;
        let report = match self.output.format() {
            Format::Text => text(&directory, &found, &quarantined),
            Format::Json => format!("{:#}\n", report_json(&directory, &found, &quarantined)),
        };
        stdout::print(report.as_bytes())?;
        if found.fault_count == 0 {
            return Ok(());
        }
        let why = format!("corrupt or missing sections: {}", found.fault_count);
        let hint = "back up the data directory, then start the node: it will repair the message log, or continue without the \
            corrupt records";
        Err(CommandError::new("the message log is corrupt", 1, why, hint).into())
    }
}

fn missing(directory: &Path, error: &io::Error) -> CommandError {
    let why = format!(
        "cannot read the message log in {}: {error}",
        directory.display()
    );
    if error.kind() == io::ErrorKind::NotFound {
        let hint =
            "set --data-dir to the node's data directory, which contains the `log` directory";
        return CommandError::new(WHAT, 3, why, hint);
    }
    CommandError::new(
        WHAT,
        5,
        why,
        "run the command as the user that the node runs as",
    )
}

fn unreadable(error: OpenError) -> CommandError {
    let (code, hint) = match error {
        OpenError::Version { .. } => (4, "use the version of warren that wrote the message log"),
        _ => (5, "run the command as the user that the node runs as"),
    };
    CommandError::new(WHAT, code, error, hint)
}

fn text(directory: &Path, found: &Inspection, quarantined: &[String]) -> String {
    let end = found
        .tail
        .as_ref()
        .map_or_else(|| "unknown".to_owned(), end_text);
    let corruption = match found.fault_count {
        0 => "none".to_owned(),
        count => count.to_string(),
    };
    let mut text = format!(
        "directory  {}\nend        {end}\ncorruption {corruption}\n",
        directory.display()
    );
    for fault in &found.faults {
        text += &format!("  {} at {}: {}\n", fault.file, fault.offset, fault.reason);
    }
    for name in quarantined {
        text += &format!("quarantine {name}\n");
    }
    text
}

fn end_text(tail: &Tail) -> String {
    let mut text = format!("{} at {}", file_name(tail.point.segment), tail.point.offset);
    if let Some(last) = tail.last {
        text += &format!(", after record {last}");
    }
    if tail.torn > 0 {
        text += &format!("; a crash interrupted the write of {} more", tail.torn);
    }
    text
}

fn report_json(directory: &Path, found: &Inspection, quarantined: &[String]) -> Value {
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
            "directory": directory.display().to_string(),
            "sound": found.fault_count == 0,
            "tail": tail,
            "fault_count": found.fault_count,
            "faults": faults,
            "quarantined": quarantined,
        },
    })
}
