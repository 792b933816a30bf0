//! Recovery that accepts the loss of corrupt records, as on a single node.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_storage::segment::file_name;
use warren_storage::{
    CheckpointPlan, Disk, FaultyDisk, Log, Options, Position, Random, Recovered, Snapshot,
};

use crate::world::{for_each_seed, item, record, small};

const SEGMENT_LEN: u32 = 20 << 10;

/// Content of a log that was opened.
#[derive(Debug, Default)]
struct Found {
    snapshots: usize,
    /// Numbers of the records.
    records: BTreeSet<u16>,
    corrupt: Vec<Position>,
}

impl Found {
    /// Returns which of the first `count` records are missing.
    fn lost(&self, count: u16) -> Vec<u16> {
        (0..count)
            .filter(|number| !self.records.contains(number))
            .collect()
    }
}

fn open(disk: &FaultyDisk, seed: u64) -> (Log<FaultyDisk>, Found) {
    let options = Options {
        accepts_loss: true,
        ..small(SEGMENT_LEN, seed)
    };
    let mut found = Found::default();
    let log = Log::open(disk.clone(), options, |recovered| match recovered {
        Recovered::Snapshot(_) => found.snapshots += 1,
        Recovered::Record { tag, payload, .. } => {
            assert_eq!(payload, item(tag.shard.into(), payload.len()).1);
            found.records.insert(tag.shard);
        }
        Recovered::Corrupt { position, .. } => found.corrupt.push(position),
    });
    (log.expect("it opens with any corruption"), found)
}

/// Appends `count` records numbered from `first`, and returns their positions.
fn fill(log: &mut Log<FaultyDisk>, first: u16, count: u16) -> BTreeMap<u16, Position> {
    let places = (first..first + count).map(|number| {
        let position = log.append(&record(&item(number.into(), 900))).unwrap();
        log.sync().unwrap();
        (number, position)
    });
    places.collect()
}

fn corrupt(disk: &FaultyDisk, file: &str, offset: usize, len: usize) {
    let mut bytes = disk.contents(file).unwrap();
    let end = bytes.len().min(offset + len);
    bytes[offset..end].fill(0xa5);
    disk.set_contents(file, &bytes);
}

fn checkpoint(log: &Log<FaultyDisk>) {
    let snapshot = Snapshot {
        shard: 1,
        last: log.last(),
        payload: Bytes::from(vec![7; 5_000]),
    };
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: vec![snapshot],
        live: BTreeMap::new(),
    };
    log.retention().checkpoint(plan).unwrap();
}

#[test]
fn only_the_corrupt_records_are_lost() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    let places = fill(&mut log, 0, 50);
    drop(log);
    // Corrupt the payload of record 5, the header of record 20, and the boundary between 30 and 31.
    for (number, start, len) in [(5, 100, 8), (20, -40, 40), (30, 890, 60)] {
        let place = places[&number];
        let offset = (i64::from(place.offset) + start) as usize;
        corrupt(&disk, &file_name(place.segment), offset, len);
    }
    let (mut log, found) = open(&disk, 2);
    assert_eq!(found.lost(50), [5, 20, 30, 31]);
    assert!(found.corrupt.len() >= 3, "{found:?}");

    fill(&mut log, 100, 50);
    drop(log);
    let (_, found) = open(&disk, 3);
    assert_eq!(
        found.records.len(),
        96,
        "the log continues behind the corruption"
    );
}

#[test]
fn bad_sectors_cost_their_own_records() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    let places = fill(&mut log, 0, 30);
    drop(log);
    let place = places[&7];
    let start = u64::from(place.offset) + 100;
    disk.fail_reads(&file_name(place.segment), start..start + 1);
    let (log, found) = open(&disk, 2);
    assert_eq!(found.lost(30), [7]);
    let parts = log.reader().corrupt_parts(place.segment).unwrap();
    assert_eq!(parts.len(), 1, "{parts:?}");
}

#[test]
fn bad_sectors_of_headers_and_checkpoints_do_not_prevent_a_start() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    fill(&mut log, 0, 50);
    checkpoint(&log);
    let places = fill(&mut log, 50, 50);
    drop(log);
    let corrupt = log_segment_between(&places);
    disk.fail_reads("checkpoint", 100..101);
    disk.fail_reads(&file_name(corrupt), 0..1);
    let (_, found) = open(&disk, 2);
    assert_eq!(found.snapshots, 1);
    assert_eq!(found.records.len(), places.len());
}

/// Returns a segment that is neither the first nor the last one of these records.
fn log_segment_between(places: &BTreeMap<u16, Position>) -> u32 {
    let segments: BTreeSet<u32> = places.values().map(|place| place.segment).collect();
    *segments.iter().nth(1).expect("several segments")
}

#[test]
fn missing_and_unreadable_segments_cost_their_own_records() {
    for remove in [true, false] {
        let disk = FaultyDisk::new(512);
        let (mut log, _) = open(&disk, 1);
        let places = fill(&mut log, 0, 60);
        drop(log);
        let name = file_name(2);
        if remove {
            disk.remove(&name).unwrap();
        } else {
            corrupt(&disk, &name, 0, 8_192);
        }
        let (_, found) = open(&disk, 2);
        for (number, place) in places {
            assert_eq!(
                found.records.contains(&number),
                place.segment != 2,
                "{number}"
            );
        }
        assert_eq!(found.corrupt[0].segment, 2);
    }
}

#[test]
fn lost_segment_with_live_records_does_not_prevent_checkpoints() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    fill(&mut log, 0, 60);
    drop(log);
    disk.remove(&file_name(2)).unwrap();
    let (log, _) = open(&disk, 2);
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: Vec::new(),
        live: BTreeMap::from([(1, 900), (2, 900)]),
    };
    let reclaimed = log.retention().checkpoint(plan.clone()).unwrap();
    let retained: Vec<u32> = reclaimed.retained.iter().map(|it| it.segment).collect();
    assert_eq!(retained, [1]);
    drop(log);
    assert_eq!(open(&disk, 3).1.corrupt, []);

    // The node now has peers, and a stream still has messages in the lost segment.
    let log = Log::open(disk, small(SEGMENT_LEN, 4), |_| {}).unwrap();
    log.retention().checkpoint(plan).unwrap();
}

#[test]
fn log_without_a_segment_of_its_checkpoint_is_not_intact() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    fill(&mut log, 0, 60);
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: Vec::new(),
        live: BTreeMap::from([(1, 900)]),
    };
    log.retention().checkpoint(plan.clone()).unwrap();
    drop(log);
    disk.remove(&file_name(1)).unwrap();
    let (mut log, _) = open(&disk, 2);
    log.refuse_loss();
    assert!(!log.reader().is_intact_behind_checkpoint().unwrap());
    assert!(log.replay(|_| {}).is_err());

    log.retention().checkpoint(plan).unwrap();
    assert!(log.reader().is_intact_behind_checkpoint().unwrap());
    log.replay(|_| {}).unwrap();
}

#[test]
fn earlier_checkpoint_in_place_of_the_last_one_is_corruption() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    fill(&mut log, 0, 5);
    checkpoint(&log);
    let earlier = disk.contents("checkpoint").unwrap();
    fill(&mut log, 5, 5);
    checkpoint(&log);
    assert!(log.retention().check_checkpoint().unwrap());
    disk.set_contents("checkpoint", &earlier);
    assert!(!log.retention().check_checkpoint().unwrap());
}

#[test]
fn either_copy_of_the_checkpoint_is_sufficient() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    fill(&mut log, 0, 50);
    checkpoint(&log);
    fill(&mut log, 50, 5);
    drop(log);
    // Each start repairs the corrupt file, so the next round can corrupt the other one.
    for (start, file) in ["checkpoint", "checkpoint.copy"]
        .into_iter()
        .cycle()
        .take(6)
        .enumerate()
    {
        corrupt(&disk, file, 1_000 * start, 600);
        let (_, found) = open(&disk, 2 + start as u64);
        assert_eq!((found.snapshots, found.records.len()), (1, 5), "{file}");
        assert_eq!(
            disk.contents("checkpoint"),
            disk.contents("checkpoint.copy")
        );
    }
    disk.remove("checkpoint").unwrap();
    assert_eq!(open(&disk, 9).1.snapshots, 1);
}

#[test]
fn copies_of_the_checkpoint_with_different_corruption_are_combined() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    fill(&mut log, 0, 50);
    checkpoint(&log);
    drop(log);
    let intact = disk.contents("checkpoint");
    corrupt(&disk, "checkpoint", 2_048, 512);
    corrupt(&disk, "checkpoint.copy", 50, 1);
    assert_eq!(open(&disk, 2).1.snapshots, 1);
    assert_eq!(disk.contents("checkpoint"), intact);
    assert_eq!(disk.contents("checkpoint.copy"), intact);

    corrupt(&disk, "checkpoint", 2_048, 1);
    corrupt(&disk, "checkpoint.copy", 3_000, 1);
    let changes = disk.changes();
    let options = Options {
        accepts_loss: true,
        ..small(SEGMENT_LEN, 3)
    };
    assert!(Log::open(disk.clone(), options, |_| {}).is_err());
    assert_eq!(disk.changes(), changes + 1, "only the directory is synced");
}

#[test]
fn full_volume_needs_no_second_copy_of_the_checkpoint() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    fill(&mut log, 0, 50);
    checkpoint(&log);
    drop(log);
    disk.remove("checkpoint.copy").unwrap();
    disk.set_capacity(0);
    let (log, found) = open(&disk, 2);
    assert_eq!(found.snapshots, 1);
    assert!(log.retention().check_checkpoint().unwrap());
}

/// Whatever the corruption, recovery must succeed and return every intact record.
#[test]
fn log_opens_after_random_corruption() {
    for_each_seed(300, "log_opens_after_random_corruption", |seed| {
        let mut random = Random(seed);
        let disk = FaultyDisk::new(512);
        let mut places = BTreeMap::new();
        let mut number = 0;
        let mut lost = BTreeSet::new();
        for start in 0..5 {
            let (mut log, found) = open(&disk, 1_000 * seed + start);
            for (number, place) in &places {
                let is_lost = lost.contains(number);
                assert!(
                    is_lost || found.records.contains(number),
                    "record {number} at {place:?}"
                );
            }
            let count = 1 + random.below(40) as u16;
            places.append(&mut fill(&mut log, number, count));
            number += count;
            drop(log);
            let files: Vec<String> = disk
                .names()
                .into_iter()
                .filter(|name| name.starts_with("wal-"))
                .collect();
            let file = &files[random.below(files.len())];
            let offset = 8_192 + random.below(12_000);
            let len = 1 + random.below(700);
            corrupt(&disk, file, offset, len);
            for (number, place) in &places {
                let record = place.offset as usize - 40..(place.offset + place.len) as usize;
                if file_name(place.segment) == *file
                    && record.start < offset + len
                    && offset < record.end
                {
                    lost.insert(*number);
                }
            }
        }
    });
}
