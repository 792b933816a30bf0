//! Measures group commit on a disk, with different numbers of records in flight, and compares it
//! with `fdatasync` alone. Also measures the latency of single records without their sync.
//!
//! Run it with `cargo run --release -p warren-storage --example group_commit [DIRECTORY]`. The default
//! is a temporary subdirectory of `target/`. Each measurement is the best of
//! three rounds of two seconds, because other users of the disk can only make it slower. The last
//! column shows all rounds.

#![expect(clippy::print_stdout, reason = "the example prints a table")]

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use warren_storage::{
    Batch, Completion, Disk, FileDisk, Kind, Log, LogError, LogWriter, Options, Record, Recovered,
    Tag,
};

const ROUND: Duration = Duration::from_secs(2);
const ROUNDS: usize = 3;

/// Forwards the number of records of each sync.
struct Counter(Sender<Synced>);

struct Synced {
    records: usize,
    sync: Duration,
    at: Instant,
}

impl Completion for Counter {
    fn synced(&mut self, batch: Batch<'_>) {
        // The receiver is gone when a round is over.
        let _ = self.0.send(Synced {
            records: batch.records.len(),
            sync: batch.sync_duration,
            at: Instant::now(),
        });
    }

    fn failed(&mut self, error: LogError) {
        eprintln!("{error}");
        std::process::abort();
    }
}

fn main() -> anyhow::Result<()> {
    let default = || PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../target/group_commit");
    let directory = std::env::args_os()
        .nth(1)
        .map_or_else(default, PathBuf::from);
    let directory = directory.join(format!("{}", std::process::id()));
    let result = measure(&directory);
    remove(&directory)?;
    result
}

fn measure(directory: &Path) -> anyhow::Result<()> {
    opening(directory)?;
    bare_syncs(directory)?;
    single_records(directory)?;
    println!(
        "\n{:>8} {:>9} {:>12} {:>9} {:>8} {:>9} {:>12}   records/s of all rounds",
        "payload", "in flight", "records/s", "MB/s", "syncs/s", "sync µs", "reopen MB/s"
    );
    for len in [64, 1024, 16 << 10] {
        for in_flight in [1, 16, 256, 4096] {
            let mut rounds = Vec::new();
            for number in 0..ROUNDS {
                rounds.push(round(
                    &directory.join(format!("log-{len}-{in_flight}-{number}")),
                    len,
                    in_flight,
                )?);
            }
            print_rounds(len, in_flight, rounds);
        }
    }
    Ok(())
}

/// Measures the time for opening an empty directory, and for opening it again.
fn opening(directory: &Path) -> anyhow::Result<()> {
    for description in ["an empty directory", "it again"] {
        let begun = Instant::now();
        let log = Log::open(
            FileDisk::open(directory.join("open"))?,
            Options::default(),
            |_| {},
        )?;
        println!(
            "opening {description}: {:.1} ms",
            begun.elapsed().as_secs_f64() * 1e3
        );
        drop(log);
    }
    Ok(())
}

/// Measures sequential writes with one sync each. This is the upper limit for one record in flight.
fn bare_syncs(directory: &Path) -> anyhow::Result<()> {
    let disk = FileDisk::open(directory.join("bare"))?;
    for (name, filled) in [("new", false), ("zero-filled", true)] {
        let len = 8 << 20;
        let file = disk.create(name, len)?;
        if filled {
            disk.write_at(&file, &mut [IoSlice::new(&vec![0; len as usize])], 0)?;
        }
        disk.sync_data(&file)?;
        let mut times = Vec::new();
        let begun = Instant::now();
        for offset in (0..len)
            .step_by(104)
            .take_while(|_| begun.elapsed() < ROUND)
        {
            let one = Instant::now();
            disk.write_at(&file, &mut [IoSlice::new(&[7; 104])], offset)?;
            disk.sync_data(&file)?;
            times.push(one.elapsed());
        }
        times.sort_unstable();
        let rate = times.len() as f64 / begun.elapsed().as_secs_f64();
        let at = |part: f64| times[(times.len() as f64 * part) as usize].as_micros();
        println!(
            "fdatasync alone, {name} file: {rate:.0}/s, p50 {} µs, p99 {} µs",
            at(0.5),
            at(0.99)
        );
    }
    Ok(())
}

/// Measures the latency of single records, in total and without the sync.
fn single_records(directory: &Path) -> anyhow::Result<()> {
    let log = Log::open(
        FileDisk::open(directory.join("single"))?,
        Options::default(),
        |_| {},
    )?;
    let (sender, synced) = channel();
    let writer = LogWriter::spawn(log, Counter(sender))?;
    let handle = writer.handle();
    let mut whole = Vec::new();
    let mut without_sync = Vec::new();
    let begun = Instant::now();
    while begun.elapsed() < ROUND {
        let tag = Tag {
            kind: Kind::Entry,
            shard: 0,
        };
        let one = Instant::now();
        handle.append(Record::new(tag, vec![Bytes::from_static(&[7; 64])])?)?;
        let Synced { sync, at, .. } = synced.recv().context("the log thread has stopped")?;
        whole.push(at - one);
        without_sync.push((at - one).saturating_sub(sync));
    }
    writer.close();
    for (name, times) in [
        ("total", &mut whole),
        ("without the sync", &mut without_sync),
    ] {
        times.sort_unstable();
        let at = |part: f64| times[(times.len() as f64 * part) as usize].as_micros();
        println!(
            "a single record, {name}: p50 {} µs, p90 {} µs, p99 {} µs",
            at(0.5),
            at(0.9),
            at(0.99)
        );
    }
    Ok(())
}

struct Measurements {
    records: f64,
    bytes: f64,
    syncs: f64,
    sync: Duration,
    /// Payload bytes that recovery reads per second.
    reopened: f64,
}

fn round(directory: &Path, len: usize, in_flight: usize) -> anyhow::Result<Measurements> {
    let log = Log::open(FileDisk::open(directory)?, Options::default(), |_| {})?;
    let (sender, synced) = channel();
    let writer = LogWriter::spawn(log, Counter(sender))?;
    let (records, elapsed) = keep_in_flight(&writer, &synced, &vec![7; len].into(), in_flight)?;
    let counters = writer.handle().statistics();
    writer.close();
    let begun = Instant::now();
    let mut found = 0;
    drop(Log::open(
        FileDisk::open(directory)?,
        Options::default(),
        |recovered| found += payload_len(&recovered),
    )?);
    let reopened = found as f64 / begun.elapsed().as_secs_f64();
    remove(directory)?;
    Ok(Measurements {
        records: records as f64 / elapsed,
        bytes: (records * len) as f64 / elapsed,
        syncs: counters.syncs as f64 / elapsed,
        sync: counters.sync_duration / counters.syncs.max(1) as u32,
        reopened,
    })
}

fn payload_len(recovered: &Recovered) -> usize {
    match recovered {
        Recovered::Record { payload, .. } => payload.len(),
        Recovered::Snapshot(_) | Recovered::Corrupt { .. } => 0,
    }
}

fn keep_in_flight(
    writer: &LogWriter,
    synced: &Receiver<Synced>,
    payload: &Bytes,
    in_flight: usize,
) -> anyhow::Result<(usize, f64)> {
    let handle = writer.handle();
    let mut sent = 0;
    let mut done = 0;
    let begun = Instant::now();
    while begun.elapsed() < ROUND {
        while sent < done + in_flight {
            let tag = Tag {
                kind: Kind::Entry,
                shard: 0,
            };
            handle.append(Record::new(tag, vec![payload.clone()])?)?;
            sent += 1;
        }
        done += synced.recv().context("the log thread has stopped")?.records;
    }
    Ok((done, begun.elapsed().as_secs_f64()))
}

fn print_rounds(len: usize, in_flight: usize, mut rounds: Vec<Measurements>) {
    rounds.sort_by(|one, other| other.records.total_cmp(&one.records));
    let all: Vec<String> = rounds
        .iter()
        .map(|round| format!("{:.0}", round.records))
        .collect();
    let best = &rounds[0];
    println!(
        "{len:>8} {in_flight:>9} {:>12.0} {:>9.1} {:>8.0} {:>9} {:>12.0}   {}",
        best.records,
        best.bytes / 1e6,
        best.syncs,
        best.sync.as_micros(),
        best.reopened / 1e6,
        all.join(" ")
    );
}

#[expect(clippy::disallowed_methods, reason = "the example's own directory")]
fn remove(directory: &Path) -> anyhow::Result<()> {
    std::fs::remove_dir_all(directory)
        .with_context(|| format!("cannot remove {}", directory.display()))
}
