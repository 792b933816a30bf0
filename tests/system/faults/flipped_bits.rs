//! Flipped bits in the files of a broker. No changed message may be delivered, and each node starts again.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use warren_replication::SLOT_LEN;
use warren_storage::Random;
use warren_testkit::sample::sample_size;
use warren_testkit::{Broker, Cluster, Connection, DataDirectory, Settings, to_queue};

use crate::cluster::Trial;
use crate::kills::CONFIG;
use crate::load::MixedLoad;
use crate::shared_state::{body, next_confirm, start_seed};

/// Flipped bits before each restart of a node in a cluster.
pub(crate) const FLIPS: u64 = 50;

fn settings() -> Settings<'static> {
    Settings {
        config: CONFIG,
        ..Settings::default()
    }
}

/// Returns the files in the log directory whose names begin with `prefix`.
fn log_files(directory: &Path, prefix: &str) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory.join("log"))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(prefix) {
            files.push(entry.path());
        }
    }
    files.sort_unstable();
    Ok(files)
}

/// Returns the length of a file, or 0 if the broker has deleted it.
fn file_len(file: &Path) -> u64 {
    fs::metadata(file).map_or(0, |metadata| metadata.len())
}

/// Flips a random bit in the files of a node of a cluster. Returns false if the node has deleted the file meanwhile.
pub(crate) fn flip_bit(directory: &Path, random: &mut Random) -> Result<bool> {
    // No other node has a copy of the member file, so its second slot stays intact.
    let mut parts = vec![(directory.join("members"), SLOT_LEN as u64)];
    for prefix in ["wal-", "checkpoint", "synced-end"] {
        for file in log_files(directory, prefix)? {
            let len = file_len(&file);
            parts.push((file, len));
        }
    }
    let total: u64 = parts.iter().map(|(_, len)| len).sum();
    let mut at = random.below(usize::try_from(total)?) as u64;
    for (path, len) in parts {
        if at < len {
            return flip_bit_at(&path, at, random);
        }
        at -= len;
    }
    Ok(false)
}

/// Flips a random bit of the byte `at`. Returns false if the file does not exist.
fn flip_bit_at(path: &Path, at: u64, random: &mut Random) -> Result<bool> {
    let Ok(file) = File::options().read(true).write(true).open(path) else {
        return Ok(false);
    };
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    byte[0] ^= 1 << random.below(8);
    file.write_all_at(&byte, at)?;
    Ok(true)
}

/// Flips a bit in one copy of the checkpoint, and in one copy of each segment's header.
fn flip_bits_with_a_copy(directory: &Path, random: &mut Random) -> Result<()> {
    let checkpoints =
        ["checkpoint", "checkpoint.copy"].map(|name| directory.join("log").join(name));
    if checkpoints.iter().all(|file| file.exists()) {
        let file = &checkpoints[random.below(2)];
        let at = random.below(usize::try_from(file_len(file))?);
        flip_bit_at(file, at as u64, random)?;
    }
    for segment in log_files(directory, "wal-")? {
        let at = random.pick(&[0, 4096]) + random.below(84);
        flip_bit_at(&segment, at as u64, random)?;
    }
    Ok(())
}

/// Flips `count` bits in the bodies of messages, which are filled with one letter each.
fn flip_bits_of_bodies(directory: &Path, count: u64, random: &mut Random) -> Result<()> {
    let files = log_files(directory, "wal-")?;
    let contents: Vec<Vec<u8>> = files.iter().map(fs::read).collect::<Result<_, _>>()?;
    let mut flipped = 0;
    while flipped < count {
        let file = random.below(files.len());
        let at = random.below(contents[file].len() - 8);
        let bytes = &contents[file][at..at + 8];
        if bytes[0].is_ascii_lowercase() && bytes.iter().all(|byte| *byte == bytes[0]) {
            flip_bit_at(&files[file], at as u64 + 4, random)?;
            flipped += 1;
        }
    }
    Ok(())
}

#[test]
fn corruption_with_a_second_copy_costs_a_single_broker_nothing() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut random = Random(seed);
    let directory = DataDirectory::new()?;
    let mut broker = Broker::start_with(&directory, settings())?;
    let load = MixedLoad::start(vec![broker.address])?;
    let flips = sample_size(15, 1_000);
    for flip in 0..flips {
        load.wait_for_confirms(200)?;
        load.shared.broker_ends();
        if flip % 2 == 0 {
            broker.kill()?;
        } else {
            broker.stop()?;
        }
        flip_bits_with_a_copy(directory.path(), &mut random)?;
        broker = Broker::start_with(&directory, settings())
            .with_context(|| format!("after flip {flip} with seed {seed}"))?;
        load.shared.broker_runs(broker.address);
    }
    let verdict = load.stop(broker.address)?;
    ensure!(verdict.is_good(), "{verdict:?}");
    println!("{flips} starts with flipped bits: {verdict}");
    Ok(())
}

#[test]
fn heavy_corruption_costs_a_single_broker_only_corrupt_messages() -> Result<()> {
    const MESSAGES: u64 = 5_000;
    let seed = start_seed();
    println!("seed {seed}");
    let mut random = Random(seed);
    for round in 0..sample_size(3, 100) {
        let directory = DataDirectory::new()?;
        let broker = Broker::start_with(&directory, settings())?;
        let mut connection = Connection::with_channel(broker.address)?;
        connection.declare_queues(["corrupt"])?;
        connection.confirm_select()?;
        let numbers = 0..MESSAGES;
        connection
            .publish_all(numbers.map(|number| (to_queue("corrupt"), true, body(round, number))))?;
        while next_confirm(&mut connection)?.delivery_tag < MESSAGES {}
        broker.stop()?;
        flip_bits_of_bodies(directory.path(), 200, &mut random)?;

        let broker = Broker::start_with(&directory, settings())?;
        let mut connection = Connection::with_channel(broker.address)?;
        let mut next = 0;
        let mut missing = 0;
        connection.declare_queue("corrupt", true, true)?;
        while let Some(message) = connection.get_to_acknowledge("corrupt")? {
            while message.body != body(round, next) {
                next += 1;
                missing += 1;
                ensure!(next < MESSAGES, "a message has changed");
            }
            next += 1;
        }
        missing += MESSAGES - next;
        let corrupt = broker.metric("warren_log_corrupt_messages_total")?;
        let lost_parts = broker.metric("warren_log_lost_parts_total")?;
        println!(
            "{missing} of {MESSAGES} messages lost, {corrupt} reported, and {lost_parts} parts of the log"
        );
        ensure!(
            (1..=200).contains(&missing),
            "200 flipped bits have cost {missing} messages"
        );
        ensure!(corrupt + lost_parts > 0.0, "the loss is not reported");
    }
    Ok(())
}

#[test]
fn flipped_bits_of_one_node_cost_a_cluster_nothing() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut trial = Trial::start(Cluster::start_with(3, CONFIG, "")?, seed)?;
    let node = trial.random.below(3);
    let rounds = 5;
    for round in 0..rounds {
        trial.wait_for_next_fault()?;
        for _ in 0..FLIPS {
            let directory = trial.cluster.directory(node).path().to_owned();
            flip_bit(&directory, &mut trial.random)?;
        }
        if round % 2 == 0 {
            trial.cluster.kill(node)?;
            trial.check_majority()?;
            trial.cluster.start_node(node)?;
        } else {
            trial.check_majority()?;
        }
    }
    println!("{} flipped bits: {}", rounds * FLIPS, trial.stop()?);
    Ok(())
}
