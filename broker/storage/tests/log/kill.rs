//! Kills a real process at random while it writes to a real directory.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use warren_storage::{Batch, Completion, FileDisk, Log, LogError, LogWriter, Options, Random};

use crate::directory::Scratch;
use crate::world::{item, open, record};

const DIRECTORY: &str = "WARREN_KILL_TEST_DIRECTORY";
const ROUNDS: usize = 20;

/// A small limit leads to many batches and a short log.
const QUEUE_BYTES_MAX: usize = 128 << 10;

/// Prints the number of the last record in each synced batch.
struct Printer {
    /// Number of synced records in the log.
    synced: usize,
}

impl Completion for Printer {
    fn synced(&mut self, batch: Batch<'_>) {
        self.synced += batch.records.len();
        let last = self.synced - 1;
        // Write to the pipe directly, because the test harness captures the output of `println!`.
        writeln!(std::io::stdout().lock(), "\nsynced {last}")
            .expect("the parent reads until it kills this process");
    }

    fn failed(&mut self, error: LogError) {
        panic!("{error}");
    }
}

/// Returns record number `index`. Its length depends on the number.
fn numbered(index: u64) -> crate::world::Item {
    item(
        index,
        Random(index).below(if index.is_multiple_of(50) {
            100_000
        } else {
            2000
        }),
    )
}

/// Small segments, so that many kills happen while the log starts a new one.
fn options() -> Options {
    Options {
        segment_len: 1 << 20,
        first_segment_len: 64 << 10,
        ..Options::default()
    }
}

/// Code of the child process: appends records after the existing ones until it is killed.
fn append_until_killed(directory: &Path) {
    let mut synced = 0;
    let log = Log::open(FileDisk::open(directory).unwrap(), options(), |_| {
        synced += 1
    })
    .unwrap();
    let writer = LogWriter::spawn_bounded(log, Printer { synced }, QUEUE_BYTES_MAX).unwrap();
    let handle = writer.handle();
    for index in synced as u64..u64::MAX {
        handle.append(record(&numbered(index))).unwrap();
    }
}

#[test]
fn killed_process_keeps_all_reported_records() {
    if let Some(directory) = std::env::var_os(DIRECTORY) {
        return append_until_killed(Path::new(&directory));
    }
    let directory = Scratch::new("killed_process");
    let seed = crate::world::seeds(1).start;
    println!("seed {seed}");
    let mut random = Random(seed);
    let mut reported = 0;
    for round in 0..ROUNDS {
        reported = reported.max(run_until_killed(&directory.0, 1 + random.below(40)));
        let (_, found) = open(FileDisk::open(&directory.0).unwrap(), options()).unwrap();
        assert!(
            found.len() as u64 > reported,
            "round {round}: {} of {} are there",
            found.len(),
            reported + 1
        );
        for (index, found) in found.iter().enumerate() {
            assert!(
                *found == numbered(index as u64),
                "round {round}: record {index} differs"
            );
        }
    }
}

/// Runs the child process until it has reported `batches` batches, and kills it. Returns the last
/// reported number.
fn run_until_killed(directory: &Path, batches: usize) -> u64 {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "kill::killed_process_keeps_all_reported_records",
            "--nocapture",
        ])
        .env(DIRECTORY, directory)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut reports = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok)
        .filter_map(|line| line.strip_prefix("synced ")?.parse::<u64>().ok());
    let mut last = reports
        .by_ref()
        .take(batches)
        .last()
        .expect("the child reports");
    child.kill().unwrap();
    // Include the reports that the child wrote before the kill.
    last = reports.last().unwrap_or(last);
    child.wait().unwrap();
    last
}
