//! Writing and restoring checkpoints, deleting segments, and rejecting invalid plans and corrupt
//! files.

use std::io::ErrorKind;

use warren_consensus::RecordId;
use warren_storage::segment::file_name;
use warren_storage::{
    CheckpointPlan, Disk, FaultyDisk, Log, LogEnd, LogError, LogPoint, OpenError, Options,
    Position, Random, ReadError, Recovered, Retained, Snapshot,
};

use crate::world::{Item, item, record, small};

const SEGMENT_LEN: u32 = 12_288;

/// An opened log and all data that it recovered.
struct Opened {
    disk: FaultyDisk,
    log: Log<FaultyDisk>,
    snapshots: Vec<Snapshot>,
    records: Vec<Item>,
}

fn open_with(disk: &FaultyDisk, options: Options) -> Result<Opened, OpenError> {
    let mut snapshots = Vec::new();
    let mut records = Vec::new();
    let log = Log::open(disk.clone(), options, |recovered| match recovered {
        Recovered::Snapshot(snapshot) => snapshots.push(snapshot),
        Recovered::Record { tag, payload, .. } => records.push((tag, payload)),
        corrupt @ Recovered::Corrupt { .. } => panic!("{corrupt:?}"),
    })?;
    Ok(Opened {
        disk: disk.clone(),
        log,
        snapshots,
        records,
    })
}

fn reopen(disk: &FaultyDisk) -> Opened {
    open_with(&disk.restart(), small(SEGMENT_LEN, 77)).unwrap()
}

fn snapshot(shard: u16, len: usize) -> Snapshot {
    let payload = item(u64::from(shard) + 500, len).1;
    Snapshot {
        shard,
        last: RecordId {
            term: 3,
            index: 1000 + u64::from(shard),
        },
        payload,
    }
}

fn plan(replay_from: LogEnd, live: &[(u32, u64)]) -> CheckpointPlan {
    let snapshots = vec![snapshot(0, 0), snapshot(1, 10_000), snapshot(2, 7)];
    CheckpointPlan {
        replay_from,
        snapshots,
        live: live.iter().copied().collect(),
    }
}

/// Returns a log with records 0 to 19 of 1000 bytes each. Segments 0 to 6 contain three records
/// each, except for the last.
fn seven_segments() -> (FaultyDisk, Log<FaultyDisk>, Vec<Position>) {
    let disk = FaultyDisk::new(512);
    let mut log = open_with(&disk, small(SEGMENT_LEN, 1)).unwrap().log;
    let positions = (0..20)
        .map(|index| log.append(&record(&item(index, 1000))).unwrap())
        .collect();
    log.sync().unwrap();
    assert_eq!(log.retention().segments(), [0, 1, 2, 3, 4, 5, 6]);
    (disk, log, positions)
}

#[test]
fn checkpoint_restores_snapshots_and_later_records() {
    let (disk, mut log, positions) = seven_segments();
    let plan = plan(log.end(), &[]);
    log.append(&record(&item(20, 50))).unwrap();
    log.sync().unwrap();
    let reclaimed = log.retention().checkpoint(plan.clone()).unwrap();
    assert_eq!(
        (
            reclaimed.deleted,
            reclaimed.retained.len(),
            reclaimed.checkpoint.number
        ),
        (6, 0, 1)
    );
    assert_eq!(log.retention().segments(), [6]);
    assert!(matches!(
        log.reader().read(positions[0]),
        Err(ReadError::Deleted { segment: 0 })
    ));
    let opened = reopen(&disk);
    assert_eq!(opened.snapshots, plan.snapshots);
    assert_eq!(opened.records, [item(20, 50)]);
    assert_eq!(opened.log.bytes_since_checkpoint(), 40 + 56);
    assert_eq!(opened.log.checkpoint(), Some(reclaimed.checkpoint));
    // Earlier records in the same segment are still readable by their positions.
    assert_eq!(
        opened.log.reader().read(positions[19]).unwrap(),
        item(19, 1000).1
    );
}

#[test]
fn live_segments_are_readable_despite_gaps() {
    let (disk, log, positions) = seven_segments();
    let reclaimed = log
        .retention()
        .checkpoint(plan(log.end(), &[(1, 1000), (4, 17), (6, 5)]))
        .unwrap();
    let expected = [(1, 1000), (4, 17)].map(|(segment, live)| Retained {
        segment,
        len: SEGMENT_LEN,
        live,
    });
    assert_eq!(
        (reclaimed.deleted, reclaimed.retained.as_slice()),
        (4, expected.as_slice())
    );
    drop(log);
    let opened = reopen(&disk);
    assert_eq!(opened.log.retention().segments(), [1, 4, 6]);
    assert_eq!(opened.records, []);
    for (number, position) in (0..).zip(&positions) {
        match (position.segment, opened.log.reader().read(*position)) {
            (1 | 4 | 6, read) => assert_eq!(read.unwrap(), item(number, 1000).1),
            (segment, read) => {
                assert!(
                    matches!(read, Err(ReadError::Deleted { segment: deleted }) if deleted == segment)
                )
            }
        }
    }
    let reclaimed = opened
        .log
        .retention()
        .checkpoint(plan(opened.log.end(), &[(4, 17)]))
        .unwrap();
    assert_eq!((reclaimed.deleted, reclaimed.checkpoint.number), (1, 2));
    assert_eq!(reopen(&opened.disk).log.retention().segments(), [4, 6]);
}

#[test]
fn plan_that_would_lose_records_is_rejected() {
    let (disk, mut log, _) = seven_segments();
    let end = log.end();
    let retention = log.retention();
    retention.checkpoint(plan(end, &[(3, 1)])).unwrap();
    log.append(&record(&item(20, 50))).unwrap();
    log.write().unwrap();
    let at = |segment, offset| LogEnd {
        point: LogPoint { segment, offset },
        ..end
    };
    let LogPoint { segment, offset } = end.point;
    let unsynced = LogEnd {
        last: log.last(),
        ..at(segment, offset + 40 + 56)
    };
    let rejected = [
        (plan(unsynced, &[]), "is not synced yet"),
        (plan(at(9, 8192), &[]), "does not exist"),
        (plan(at(5, 8192), &[]), "does not exist"),
        (plan(at(3, 8192), &[]), "before the last checkpoint"),
        (
            plan(at(segment, offset - 8), &[]),
            "before the last checkpoint",
        ),
        (
            plan(at(segment, offset + 4), &[]),
            "is not at a record boundary",
        ),
        (plan(at(segment, 64), &[]), "is not at a record boundary"),
        (plan(end, &[(2, 10)]), "live segment 2 was already deleted"),
    ];
    let changes = disk.changes();
    for (plan, reason) in rejected {
        match retention.checkpoint(plan) {
            Err(LogError::Plan { reason: found }) if found.contains(reason) => {}
            other => panic!("{reason}: {other:?}"),
        }
    }
    assert_eq!(disk.changes(), changes);
    log.sync().unwrap();
    retention.checkpoint(plan(unsynced, &[(3, 1)])).unwrap();
    assert_eq!(reopen(&disk).records, []);
}

#[test]
fn replay_may_start_at_an_earlier_point() {
    let disk = FaultyDisk::new(512);
    let mut log = open_with(&disk, small(SEGMENT_LEN, 1)).unwrap().log;
    let mut ends = vec![log.end()];
    for index in 0..20 {
        log.append(&record(&item(index, 1000))).unwrap();
        log.sync().unwrap();
        ends.push(log.end());
    }
    for (first, end) in (0..).zip(ends) {
        log.retention().checkpoint(plan(end, &[])).unwrap();
        let opened = reopen(&disk);
        let expected: Vec<Item> = (first..20).map(|index| item(index, 1000)).collect();
        assert_eq!(opened.records, expected);
        assert_eq!(opened.snapshots, plan(end, &[]).snapshots);
        assert_eq!(opened.log.retention().segments()[0], end.point.segment);
    }
}

#[test]
fn unfinished_deletion_is_completed_when_opening() {
    let (disk, log, _) = seven_segments();
    disk.set_contents("new-9", &[1; 4096]);
    disk.set_contents("checkpoint.new", &[1; 4096]);
    disk.set_contents("spare-7-12288", &[1; 12_288]);
    disk.set_contents("spare-8-4096", &[1; 4096]);
    disk.set_contents("lock", &[]);
    let before: Vec<_> = (0..6)
        .map(|seq| disk.contents(&file_name(seq)).unwrap())
        .collect();
    log.retention()
        .checkpoint(plan(log.end(), &[(2, 1)]))
        .unwrap();
    for (seq, bytes) in (0..6).zip(&before) {
        // Restore the deleted files. Opening the log ignores their contents.
        disk.set_contents(
            &file_name(seq),
            if seq == 2 { bytes } else { &bytes[100..] },
        );
    }
    let opened = reopen(&disk);
    let names = opened.disk.names();
    let segments: Vec<&String> = names
        .iter()
        .filter(|name| name.starts_with("wal-"))
        .collect();
    assert_eq!(segments, ["wal-00000002", "wal-00000006"]);
    for deleted in ["new-9", "checkpoint.new", "spare-8-4096"] {
        assert!(
            !names.iter().any(|name| name == deleted),
            "{deleted} remains: {names:?}"
        );
    }
    assert!(
        names.iter().any(|name| name == "lock"),
        "a file that is not the log's was deleted"
    );
    assert!(
        names
            .iter()
            .filter(|name| name.starts_with("spare-"))
            .count()
            <= 2,
        "{names:?}"
    );
}

/// Opens a corrupt directory and returns the error message.
fn corruption_error(disk: &FaultyDisk) -> String {
    let names = disk.names();
    match open_with(disk, small(SEGMENT_LEN, 78)) {
        Err(error @ OpenError::Corrupt { .. }) => {
            assert_eq!(
                disk.names(),
                names,
                "a failed opening changed the directory"
            );
            error.to_string()
        }
        Err(other) => panic!("unexpected error: {other}"),
        Ok(opened) => panic!("opened with {} records", opened.records.len()),
    }
}

/// Returns a log whose checkpoint retains segments 2 and 4. Replay starts in segment 6.
fn valid_log() -> FaultyDisk {
    let (disk, log, _) = seven_segments();
    log.retention()
        .checkpoint(plan(log.end(), &[(2, 1), (4, 1)]))
        .unwrap();
    for name in disk
        .names()
        .iter()
        .filter(|name| name.starts_with("spare-"))
    {
        Disk::remove(&disk, name).unwrap();
    }
    disk.restart()
}

#[test]
fn missing_files_are_reported_by_name() {
    for name in ["wal-00000002", "wal-00000004", "wal-00000006", "checkpoint"] {
        let disk = valid_log();
        Disk::remove(&disk, name).unwrap();
        let text = corruption_error(&disk);
        assert!(
            text.contains(&format!("{name} at byte 0: the file is missing")),
            "{text}"
        );
    }
}

#[test]
fn segments_of_another_log_are_rejected() {
    let other = FaultyDisk::new(512);
    let mut log = open_with(&other, small(SEGMENT_LEN, 1000)).unwrap().log;
    for index in 0..20 {
        log.append(&record(&item(index, 1000))).unwrap();
    }
    log.sync().unwrap();
    for seq in [2, 4, 6] {
        let disk = valid_log();
        disk.set_contents(&file_name(seq), &other.contents(&file_name(seq)).unwrap());
        let text = corruption_error(&disk);
        assert!(
            text.contains(&file_name(seq)) && text.contains("another log"),
            "{text}"
        );
    }
}

#[test]
fn truncated_replay_segment_is_rejected() {
    let (disk, mut log, _) = seven_segments();
    log.append(&record(&item(20, 20_000))).unwrap();
    log.sync().unwrap();
    log.retention().checkpoint(plan(log.end(), &[])).unwrap();
    // Shorten the segment and the length in its header, so that the replay position is after its
    // end.
    let mut short = disk.contents(&file_name(7)).unwrap()[..12_288].to_vec();
    short[12..16].copy_from_slice(&12_288u32.to_le_bytes());
    let crc = crc32c::crc32c(&short[..80]);
    short[80..84].copy_from_slice(&crc.to_le_bytes());
    disk.set_contents(&file_name(7), &short);
    assert!(corruption_error(&disk.restart()).contains("after the end of wal-00000007"));
}

#[test]
fn every_flipped_bit_of_a_checkpoint_is_rejected() {
    let valid_log = valid_log();
    let bytes = valid_log.contents("checkpoint").unwrap();
    for at in 0..bytes.len() {
        let disk = valid_log.restart();
        let mut flipped = bytes.clone();
        flipped[at] ^= 1 << (at % 8);
        disk.set_contents("checkpoint", &flipped);
        let text = corruption_error(&disk);
        assert!(
            text.contains("the message log is corrupt: checkpoint at byte"),
            "byte {at}: {text}"
        );
    }
}

#[test]
fn truncated_or_extended_checkpoint_is_rejected() {
    let valid_log = valid_log();
    let bytes = valid_log.contents("checkpoint").unwrap();
    for len in (0..bytes.len()).chain([bytes.len() + 1, bytes.len() + 16, bytes.len() + 4096]) {
        let disk = valid_log.restart();
        let mut cut = bytes.clone();
        cut.resize(len, 0);
        disk.set_contents("checkpoint", &cut);
        let text = corruption_error(&disk);
        assert!(
            text.contains("the message log is corrupt: checkpoint at byte"),
            "cut to {len}: {text}"
        );
    }
}

#[test]
fn parts_of_two_checkpoints_are_rejected() {
    let (disk, mut log, _) = seven_segments();
    log.retention().checkpoint(plan(log.end(), &[])).unwrap();
    let one = disk.contents("checkpoint").unwrap();
    log.append(&record(&item(20, 50))).unwrap();
    log.sync().unwrap();
    log.retention().checkpoint(plan(log.end(), &[])).unwrap();
    let other = disk.contents("checkpoint").unwrap();
    assert_eq!(one.len(), other.len());
    // After the head, both files contain the same snapshots.
    for at in (512..one.len()).step_by(512).chain([80]) {
        disk.set_contents("checkpoint", &[&other[..at], &one[at..]].concat());
        corruption_error(&disk.restart());
    }
}

#[test]
fn checkpoint_of_another_cluster_or_newer_version_is_rejected() {
    let disk = valid_log();
    let error = open_with(
        &disk,
        Options {
            cluster_id: 7,
            ..small(SEGMENT_LEN, 2)
        },
    )
    .err()
    .unwrap();
    assert!(
        matches!(&error, OpenError::Foreign { file, .. } if file == "checkpoint"),
        "{error}"
    );
    let mut bytes = disk.contents("checkpoint").unwrap();
    bytes[8] = 9;
    let head_len = usize::from(u16::from_le_bytes([bytes[12], bytes[13]]));
    let crc = crc32c::crc32c(&bytes[..head_len - 4]);
    bytes[head_len - 4..head_len].copy_from_slice(&crc.to_le_bytes());
    disk.set_contents("checkpoint", &bytes);
    let error = open_with(&disk, small(SEGMENT_LEN, 2)).err().unwrap();
    assert!(
        matches!(&error, OpenError::Version { file, .. } if file == "checkpoint"),
        "{error}"
    );
}

#[test]
fn corruption_after_the_checkpoint_is_rejected() {
    let (disk, mut log, _) = seven_segments();
    let end = log.end();
    for index in 20..25 {
        log.append(&record(&item(index, 50))).unwrap();
        log.sync().unwrap();
    }
    log.retention().checkpoint(plan(end, &[])).unwrap();
    let valid_log = disk.contents(&file_name(6)).unwrap();
    let mut corrupt = valid_log.clone();
    corrupt[end.point.offset as usize + 44..][..4].fill(0);
    disk.set_contents(&file_name(6), &corrupt);
    assert!(corruption_error(&disk.restart()).contains("it had synced record"));
    disk.remove("synced-end").unwrap();
    assert!(corruption_error(&disk.restart()).contains("shows that it was synced"));
    corrupt = valid_log;
    corrupt[end.point.offset as usize - 4] ^= 1;
    disk.set_contents(&file_name(6), &corrupt);
    assert_eq!(reopen(&disk).records.len(), 5);
}

#[test]
fn recycled_segments_do_not_show_old_records() {
    const SEGMENT_LEN: u32 = 20 << 10;
    // Each record fills a page, so that the next page still has an old record of the recycled file.
    let disk = FaultyDisk::new(512);
    let mut random = Random(3);
    let mut log = open_with(&disk, small(SEGMENT_LEN, 1)).unwrap().log;
    let mut recycled = 0;
    let mut ends = vec![log.end()];
    for index in 0..120 {
        let before = disk.changes();
        log.append(&record(&item(index, 4056))).unwrap();
        log.sync().unwrap();
        ends.push(log.end());
        let from = ends[ends.len().saturating_sub(5)];
        log.retention().checkpoint(plan(from, &[])).unwrap();
        recycled += usize::from(disk.names().iter().any(|name| name.starts_with("spare-")));
        let changes = disk.changes();
        // Cut the power after the last change, and at a random change during deletion, recycling
        // and creation of segments.
        for moment in [changes, changes - random.below(changes - before)] {
            let crashed = disk
                .at(moment)
                .crash(&mut |outcomes| random.below(outcomes));
            let found = open_with(&crashed, small(SEGMENT_LEN, 5000 + index))
                .unwrap()
                .records;
            let numbers: Vec<u64> = found.iter().map(|(tag, _)| tag.shard.into()).collect();
            let synced = if moment == changes {
                index
            } else {
                index.saturating_sub(1)
            };
            assert!(
                index == 0 || numbers.last() >= Some(&synced),
                "{synced} is lost: {numbers:?}"
            );
            for (number, found) in (numbers.first().copied().unwrap_or(0)..).zip(&found) {
                assert_eq!(*found, item(number, 4056));
            }
        }
    }
    assert!(recycled > 0, "no segment was recycled");
}

#[test]
fn failed_checkpoint_leaves_a_valid_one() {
    let faults: [fn(&FaultyDisk, u64); 2] = [
        |disk, count| disk.fail_write_after(count, ErrorKind::Other),
        |disk, count| disk.fail_sync_after(count, ErrorKind::Other),
    ];
    for (fail, count) in faults
        .into_iter()
        .flat_map(|fail| (0..3).map(move |count| (fail, count)))
    {
        let (disk, log, positions) = seven_segments();
        let retention = log.retention();
        let long = CheckpointPlan {
            snapshots: vec![snapshot(1, 5 << 20)],
            ..plan(log.end(), &[])
        };
        retention.checkpoint(plan(log.end(), &[(2, 1)])).unwrap();
        fail(&disk, count);
        assert!(matches!(
            retention.checkpoint(long.clone()),
            Err(LogError::Io { .. })
        ));
        let changes = disk.changes();
        assert!(matches!(retention.checkpoint(long), Err(LogError::Stopped)));
        assert_eq!(disk.changes(), changes, "a failed log changed the disk");
        let opened = open_with(&disk.crash(&mut |_| 0), small(SEGMENT_LEN, 2)).unwrap();
        assert_eq!(opened.snapshots, plan(log.end(), &[]).snapshots);
        assert!(opened.log.reader().read(positions[6]).is_ok());
    }
}

#[test]
fn checkpoint_on_a_full_disk_fails_without_changes() {
    let set: [fn(&FaultyDisk, u64); 2] = [FaultyDisk::set_capacity, FaultyDisk::set_quota];
    for set in set {
        let (disk, mut log, _) = seven_segments();
        let retention = log.retention();
        retention.checkpoint(plan(log.end(), &[(2, 1)])).unwrap();
        let used: u64 = disk
            .names()
            .iter()
            .map(|name| disk.contents(name).unwrap().len() as u64)
            .sum();
        assert_eq!(
            disk.names()
                .iter()
                .filter(|name| name.starts_with("spare-"))
                .count(),
            2
        );
        let long = CheckpointPlan {
            snapshots: vec![snapshot(1, 50_000)],
            ..plan(log.end(), &[])
        };
        set(&disk, used + 1000);
        let error = retention.checkpoint(long.clone()).unwrap_err();
        assert!(
            matches!(error, LogError::NoSpace { .. }) && error.to_string().contains("no space"),
            "{error}"
        );
        let names = ["checkpoint", "synced-end", "wal-00000002", "wal-00000006"];
        assert_eq!(
            disk.names(),
            names,
            "spare files are deleted first, and no unfinished file remains"
        );
        assert_eq!(reopen(&disk).snapshots, plan(log.end(), &[]).snapshots);
        log.append(&record(&item(20, 50))).unwrap();
        log.sync().unwrap();
        set(&disk, used + 100_000);
        assert_eq!(retention.checkpoint(long).unwrap().deleted, 1);
        assert_eq!(reopen(&disk).records, [item(20, 50)]);
    }
}

#[test]
fn spare_files_are_deleted_for_a_checkpoint() {
    let (disk, log, _) = seven_segments();
    let retention = log.retention();
    retention.checkpoint(plan(log.end(), &[])).unwrap();
    let used: u64 = disk
        .names()
        .iter()
        .map(|name| disk.contents(name).unwrap().len() as u64)
        .sum();
    disk.set_capacity(used + 5000);
    assert_eq!(
        retention.space().unwrap().available,
        5000 + 2 * u64::from(SEGMENT_LEN)
    );
    assert_eq!(retention.space().unwrap().total, used + 5000);
    let longer = CheckpointPlan {
        snapshots: vec![snapshot(1, 12_000)],
        ..plan(log.end(), &[])
    };
    assert_eq!(retention.checkpoint(longer).unwrap().checkpoint.number, 2);
}

#[test]
fn log_reserves_space_for_a_checkpoint() {
    let disk = FaultyDisk::new(512);
    disk.set_capacity(10 * u64::from(SEGMENT_LEN));
    let options = |seed| Options {
        reserve: 12_000,
        ..small(SEGMENT_LEN, seed)
    };
    let mut log = open_with(&disk, options(1)).unwrap().log;
    for round in 0..5 {
        let full = (0..)
            .find_map(|index| log.append(&record(&item(index, 1000))).err())
            .unwrap();
        assert!(matches!(full, LogError::NoSpace { .. }), "{full}");
        assert!(log.retention().space().unwrap().available >= 12_000);
        // A new process must also be able to free space on the full volume.
        drop(log);
        log = open_with(&disk, options(2 + round)).unwrap().log;
        assert!(matches!(
            log.append(&record(&item(0, 1000))),
            Err(LogError::NoSpace { .. })
        ));
        assert!(
            log.retention()
                .checkpoint(plan(log.end(), &[]))
                .unwrap()
                .deleted
                >= 5
        );
        log.append(&record(&item(0, 1000))).unwrap();
        log.sync().unwrap();
    }
}

#[test]
fn full_log_continues_in_its_spare_segment_while_a_checkpoint_waits() {
    let disk = FaultyDisk::new(512);
    disk.set_capacity(10 * u64::from(SEGMENT_LEN));
    let options = Options {
        reserve: 12_000,
        has_spare_segment: true,
        ..small(SEGMENT_LEN, 1)
    };
    let mut log = open_with(&disk, options).unwrap().log;
    let retention = log.retention();
    let mut fill = || (0..).find(|index| log.append(&record(&item(*index, 1000))).is_err());
    assert!(fill() > Some(0));
    assert_eq!(fill(), Some(0));
    retention.use_spare_segment(true);
    assert!(fill() > Some(0));
    retention.use_spare_segment(false);
    assert_eq!(fill(), Some(0));
    assert!(retention.space().unwrap().available >= 12_000);
}

#[test]
fn part_is_read_immediately_only_if_cached() {
    let (disk, log, positions) = seven_segments();
    let part = positions[3].part(100, 30).unwrap();
    let expected = item(3, 1000).1.slice(100..130);
    assert_eq!(
        log.reader().read_part_now(part).unwrap(),
        Some(expected.clone())
    );
    disk.set_uncached(true);
    assert_eq!(log.reader().read_part_now(part).unwrap(), None);
    assert_eq!(log.reader().read_part(part).unwrap(), expected);
    log.retention().checkpoint(plan(log.end(), &[])).unwrap();
    assert!(matches!(
        log.reader().read_part_now(part),
        Err(ReadError::Deleted { segment: 1 })
    ));
}
