//! Stale records: those with valid checksums that a former leader or another cluster wrote at the
//! same offset.

use bytes::Bytes;
use warren_storage::segment::file_name;
use warren_storage::{
    CheckpointPlan, FaultyDisk, Log, OpenError, Options, Position, Record, Recovered, change_owner,
    last_readable_record,
};

use crate::world::{item, lead, open, record, small};

const SEGMENT_LEN: u32 = 40 << 10;

fn append(log: &mut Log<FaultyDisk>, count: u64, len: usize) -> Vec<Position> {
    let append = |number| log.append(&record(&item(number, len))).unwrap();
    let positions = (0..count).map(append).collect();
    log.sync().unwrap();
    positions
}

fn reopen(disk: FaultyDisk, seed: u64) -> Log<FaultyDisk> {
    Log::open(disk, small(SEGMENT_LEN, seed), |_| {}).unwrap()
}

/// Writes a checkpoint that retains segment 0, so that recovery doesn't replay its records.
fn checkpoint(log: &Log<FaultyDisk>) {
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: Vec::new(),
        live: [(0, 1)].into(),
    };
    log.retention().checkpoint(plan).unwrap();
}

#[test]
fn blocks_from_before_a_cut_are_repaired() {
    // With the second length, the new records start at the same offsets as the old ones.
    for (len, restarts) in [(700, false), (864, false), (700, true), (864, true)] {
        let disk = FaultyDisk::new(512);
        let mut log = reopen(disk.clone(), 1);
        let common = lead(&mut log, 1);
        append(&mut log, 1, 904);
        append(&mut log, 30, 864);
        let old = disk.contents(&file_name(0)).unwrap();
        log.cut(common).unwrap();
        lead(&mut log, 2);
        let first = append(&mut log, 70, len)[0];
        let other = reopen(disk.restart(), 2).reader();
        let intact = disk.contents(&file_name(0)).unwrap();
        if restarts {
            checkpoint(&log);
            drop(log);
            log = reopen(disk.clone(), 3);
        }
        let reader = log.reader();
        for first_block in 2..8 {
            let blocks = first_block * 4096..(first_block + 2) * 4096;
            let mut bytes = intact.clone();
            bytes[blocks.clone()].copy_from_slice(&old[blocks]);
            disk.set_contents(&file_name(0), &bytes);
            if first_block == 2 && !restarts {
                let mut pieces = reader.pieces_after(common).unwrap().unwrap();
                assert!(pieces.next(1_000).is_err(), "a follower gets old records");
                assert!(reader.read(first).is_err());
            }
            for part in reader.corrupt_parts(0).unwrap() {
                let records = other.offer(&part).unwrap().expect("it has them");
                assert!(reader.replace(&part, &records).unwrap());
            }
            let is_repaired = disk.contents(&file_name(0)).unwrap() == intact;
            assert!(is_repaired, "{len} bytes, block {first_block}, {restarts}");
        }
    }
}

/// Appends a record whose payload is its stamp.
fn append_stamp(log: &mut Log<FaultyDisk>) -> (Position, u32) {
    let record = Record::placed(item(0, 0).0, 4, |_, stamp| {
        vec![Bytes::copy_from_slice(&stamp.to_le_bytes())]
    });
    let position = log.append(&record.unwrap()).unwrap();
    log.sync().unwrap();
    let payload = log.reader().read(position).unwrap();
    (
        position,
        u32::from_le_bytes(*payload.first_chunk().unwrap()),
    )
}

#[test]
fn stamp_of_a_place_differs_between_terms_and_logs() {
    let mut found = Vec::new();
    for seed in [1, 2] {
        let mut log = reopen(FaultyDisk::new(512), seed);
        let common = lead(&mut log, 1);
        for term in [2, 3] {
            log.cut(common).unwrap();
            lead(&mut log, term);
            let (position, stamp) = append_stamp(&mut log);
            assert_eq!(log.reader().stamp(position).unwrap().stamp, stamp);
            assert!(
                found
                    .iter()
                    .all(|(at, other)| *at == position && *other != stamp)
            );
            found.push((position, stamp));
        }
    }
}

#[test]
fn stamps_are_the_same_on_a_follower_after_a_restart_and_after_a_restore() {
    let disk = FaultyDisk::new(512);
    let mut log = reopen(disk.clone(), 1);
    let mut follower = reopen(FaultyDisk::new(512), 2);
    let mut pieces = log.reader().pieces_after(log.last()).unwrap().unwrap();
    let mut stamps = Vec::new();
    for term in 1..=6 {
        lead(&mut log, term);
        stamps.push(append_stamp(&mut log));
        append(&mut log, 10, 900);
    }
    let check = |log: &Log<FaultyDisk>| {
        for (position, stamp) in &stamps {
            assert_eq!(log.reader().stamp(*position).unwrap().stamp, *stamp);
        }
    };
    while let Some(piece) = pieces.next(5_000).unwrap() {
        follower.append_copy(piece).unwrap();
    }
    check(&follower);

    let mut replayed = Vec::new();
    let restarted = Log::open(disk.restart(), small(SEGMENT_LEN, 3), |found| match found {
        Recovered::Record {
            position, stamp, ..
        } if position.len == 4 => replayed.push((position, stamp)),
        _ => {}
    });
    check(&restarted.unwrap());
    assert_eq!(replayed, stamps);

    checkpoint(&log);
    let restored = disk.restart();
    change_owner(&restored, 7).unwrap();
    let options = Options {
        cluster_id: 7,
        ..small(SEGMENT_LEN, 4)
    };
    check(&Log::open(restored, options, |_| {}).unwrap());
}

#[test]
fn one_file_of_another_cluster_is_corruption() {
    let disks = [0, 7].map(|cluster_id| {
        let disk = FaultyDisk::new(512);
        let options = Options {
            cluster_id,
            ..small(SEGMENT_LEN, cluster_id as u64)
        };
        let (mut log, _) = open(disk.clone(), options).unwrap();
        append(&mut log, 60, 900);
        checkpoint(&log);
        disk
    });
    for name in [file_name(0), file_name(1), "checkpoint".to_owned()] {
        let disk = disks[0].restart();
        disk.set_contents(&name, &disks[1].contents(&name).unwrap());
        let error = Log::open(disk.clone(), small(SEGMENT_LEN, 2), |_| {}).err();
        assert!(
            matches!(&error, Some(OpenError::Corrupt { file, .. }) if *file == name),
            "{error:?}"
        );
        if name == file_name(1) {
            assert_eq!(last_readable_record(&disk).unwrap(), None);
        }
    }
}

#[test]
fn segment_from_before_a_cut_does_not_open_although_it_has_more_records() {
    let disk = FaultyDisk::new(512);
    let mut log = reopen(disk.clone(), 1);
    let common = lead(&mut log, 1);
    append(&mut log, 10, 900);
    let old = disk.contents(&file_name(0)).unwrap();
    log.cut(common).unwrap();
    let last = lead(&mut log, 2);
    disk.set_contents(&file_name(0), &old);
    let opened = open(disk.restart(), small(SEGMENT_LEN, 2));
    assert!(matches!(opened, Err(OpenError::Corrupt { .. })));
    assert_eq!(last_readable_record(&disk).unwrap(), Some(last));
}

#[test]
fn records_that_were_lost_between_two_terms_get_their_stamps_with_a_repair() {
    let disk = FaultyDisk::new(512);
    let mut log = reopen(disk.clone(), 1);
    let mut positions = Vec::new();
    for term in [1, 2] {
        lead(&mut log, term);
        positions.extend(append(&mut log, 6, 900));
    }
    let corrupt = disk.restart();
    let mut bytes = corrupt.contents(&file_name(0)).unwrap();
    bytes[12_288..16_384].fill(0);
    corrupt.set_contents(&file_name(0), &bytes);
    let options = Options {
        accepts_loss: true,
        ..small(SEGMENT_LEN, 2)
    };
    let reader = Log::open(corrupt, options, |_| {}).unwrap().reader();
    assert_eq!(reader.stamp(positions[6]), None);
    for part in reader.corrupt_parts(0).unwrap() {
        let records = log.reader().offer(&part).unwrap().expect("it has them");
        assert!(reader.replace(&part, &records).unwrap());
    }
    for position in positions {
        assert_eq!(reader.stamp(position), log.reader().stamp(position));
    }
}
