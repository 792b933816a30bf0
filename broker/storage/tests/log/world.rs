//! Shared helpers: logs with small segments, records with predictable content, and seeded
//! randomness.

use bytes::Bytes;
use warren_consensus::RecordId;
use warren_storage::{Disk, Kind, Log, OpenError, Options, Random, Record, Recovered, Tag};

/// A record without its position, for comparisons after a restart.
pub(crate) type Item = (Tag, Bytes);

/// Options for a log with small segments. `seed` must differ each time a directory is opened, as it
/// does in a broker.
pub(crate) fn small(segment_len: u32, seed: u64) -> Options {
    Options {
        segment_len,
        first_segment_len: segment_len,
        reserve: 0,
        epoch_seed: seed,
        ..Options::default()
    }
}

pub(crate) fn open<D: Disk>(disk: D, options: Options) -> Result<(Log<D>, Vec<Item>), OpenError> {
    let mut found = Vec::new();
    let log = Log::open(disk, options, |recovered| match recovered {
        Recovered::Record { tag, payload, .. } => found.push((tag, payload)),
        other => panic!("a log without checkpoints and corruption gave {other:?}"),
    })?;
    Ok((log, found))
}

/// Returns record number `index`. Its shard is the number, so that tests can identify it in
/// reports. Its payload of `len` bytes depends on the number, too.
pub(crate) fn item(index: u64, len: usize) -> Item {
    let tag = Tag {
        kind: Kind::Entry,
        shard: index as u16,
    };
    let mut random = Random(index);
    let mut payload = Vec::with_capacity(len + 8);
    while payload.len() < len {
        payload.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    payload.truncate(len);
    (tag, payload.into())
}

pub(crate) fn record(item: &Item) -> Record {
    Record::new(item.0, vec![item.1.clone()]).unwrap()
}

/// Begins a term, and returns its first record.
pub(crate) fn lead<D: Disk>(log: &mut Log<D>, term: u64) -> RecordId {
    log.begin_term(term);
    log.append(&Record::first_of_term()).unwrap();
    log.sync().unwrap();
    log.last()
}

/// Returns `count` seeds, from 0 or from the one in `WARREN_SEED`.
pub(crate) fn seeds(count: u64) -> std::ops::Range<u64> {
    let first = match std::env::var("WARREN_SEED") {
        Ok(seed) => seed.parse().expect("WARREN_SEED is a number"),
        Err(_) => 0,
    };
    first..first + count
}

/// Runs a test for each seed. If it fails, prints the command that repeats the failure.
pub(crate) fn for_each_seed(count: u64, test: &str, run: impl Fn(u64) + std::panic::RefUnwindSafe) {
    for seed in seeds(count) {
        if let Err(panic) = std::panic::catch_unwind(|| run(seed)) {
            println!(
                "seed {seed} fails; replay: WARREN_SEED={seed} cargo test -p warren-storage --test log {test}"
            );
            std::panic::resume_unwind(panic);
        }
    }
}
