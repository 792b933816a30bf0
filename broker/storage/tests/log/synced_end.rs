//! Detecting the loss of the last synced records.

use warren_consensus::RecordId;
use warren_storage::segment::file_name;
use warren_storage::synced_end::{FILE_NAME, is_lost};
use warren_storage::{
    CheckpointPlan, Disk, FaultyDisk, Log, LogEnd, OpenError, Options, Random, Recovered, inspect,
    last_readable_record,
};

use crate::world::{item, open, record, small};

const SEGMENT_LEN: u32 = 20 << 10;

/// Returns a log with `count` records in a single batch, so that no record proves that another was
/// synced.
fn synced_log(count: u64) -> (FaultyDisk, Log<FaultyDisk>) {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(disk.clone(), small(SEGMENT_LEN, 1)).unwrap();
    for number in 0..count {
        log.append(&record(&item(number, 900))).unwrap();
    }
    log.sync().unwrap();
    (disk, log)
}

fn zero_last_block(disk: &FaultyDisk, end: LogEnd) {
    let name = file_name(end.point.segment);
    let mut bytes = disk.contents(&name).unwrap();
    let block = (end.point.offset as usize - 1) / 4096 * 4096;
    bytes[block..block + 4096].fill(0);
    disk.set_contents(&name, &bytes);
}

fn assert_detected(disk: &FaultyDisk) {
    let opened = Log::open(disk.restart(), small(SEGMENT_LEN, 2), |_| {});
    assert!(matches!(opened, Err(OpenError::Corrupt { .. })));
    assert_eq!(inspect(disk).unwrap().fault_count, 1);
}

/// Checks that a log that accepts loss reports it and keeps new records. Returns the first new
/// record.
fn assert_continues(disk: &FaultyDisk) -> RecordId {
    let open = |seed| {
        let options = Options {
            accepts_loss: true,
            ..small(SEGMENT_LEN, seed)
        };
        let mut found = Vec::new();
        let log = Log::open(disk.clone(), options, |recovered| found.push(recovered));
        (log.unwrap(), found)
    };
    let (mut log, found) = open(3);
    assert!(
        found
            .iter()
            .any(|it| matches!(it, Recovered::Corrupt { .. }))
    );
    log.append(&record(&item(99, 900))).unwrap();
    log.replay(|_| {}).unwrap();
    let appended = log.last();
    drop(log);
    let (_, found) = open(4);
    assert!(matches!(found.last(), Some(Recovered::Record { id, .. }) if *id == appended));
    appended
}

#[test]
fn zeroed_last_block_is_detected() {
    for count in 1..30 {
        let (disk, log) = synced_log(count);
        zero_last_block(&disk, log.end());
        assert_detected(&disk);
        assert_eq!(last_readable_record(&disk).unwrap(), Some(log.last()));
        assert!(assert_continues(&disk) > log.last());
    }
}

#[test]
fn deleted_last_segment_is_detected() {
    for has_checkpoint in [false, true] {
        let (disk, log) = synced_log(30);
        if has_checkpoint {
            let plan = CheckpointPlan {
                replay_from: log.end(),
                snapshots: Vec::new(),
                live: [(0, 1)].into(),
            };
            log.retention().checkpoint(plan).unwrap();
        }
        disk.remove(&file_name(log.active_segment())).unwrap();
        assert_detected(&disk);
        assert!(assert_continues(&disk) > log.last());
        assert_eq!(disk.contents(&file_name(log.active_segment())), None);
    }
}

#[test]
fn deleted_only_segment_is_detected() {
    let (disk, _) = synced_log(3);
    disk.remove(&file_name(0)).unwrap();
    assert_detected(&disk);
    assert_continues(&disk);
}

#[test]
fn lost_seal_at_the_end_is_detected() {
    let (disk, mut log) = synced_log(12);
    disk.set_capacity(0);
    log.append(&record(&item(12, 900))).unwrap_err();
    disk.set_capacity(1 << 20);
    zero_last_block(&disk, log.end());
    assert_detected(&disk);
    assert!(assert_continues(&disk) > log.last());
}

#[test]
fn lost_end_is_repaired_by_another_node() {
    let (disk, log) = synced_log(20);
    let corrupt = disk.restart();
    zero_last_block(&corrupt, log.end());
    let options = Options {
        accepts_loss: true,
        ..small(SEGMENT_LEN, 2)
    };
    let reader = Log::open(corrupt.clone(), options, |_| {})
        .unwrap()
        .reader();
    for part in reader.corrupt_parts(log.active_segment()).unwrap() {
        let records = log.reader().intact_records(&part).unwrap().unwrap();
        assert!(reader.replace(&part, &records).unwrap());
    }
    assert_eq!(open(corrupt, small(SEGMENT_LEN, 3)).unwrap().1.len(), 20);
}

#[test]
fn log_opens_with_a_corrupt_or_missing_file_on_a_full_volume() {
    for is_missing in [false, true] {
        let (disk, _) = synced_log(3);
        if is_missing {
            disk.remove(FILE_NAME).unwrap();
        } else {
            disk.set_contents(FILE_NAME, &[0xff; 40]);
        }
        disk.set_capacity(0);
        let (mut log, found) = open(disk.clone(), small(SEGMENT_LEN, 2)).unwrap();
        assert_eq!(found.len(), 3);
        log.append(&record(&item(3, 900))).unwrap();
        log.sync().unwrap();

        disk.set_capacity(1 << 20);
        for number in 4..20 {
            log.append(&record(&item(number, 900))).unwrap();
        }
        log.sync().unwrap();
        zero_last_block(&disk, log.end());
        assert_detected(&disk);
    }
}

#[test]
fn only_corruption_loses_the_file() {
    assert!(!is_lost(&FaultyDisk::new(512)).unwrap());
    for is_missing in [false, true] {
        let (disk, _) = synced_log(3);
        if is_missing {
            disk.remove(FILE_NAME).unwrap();
        } else {
            disk.set_contents(FILE_NAME, &[0; 40]);
        }
        assert!(is_lost(&disk).unwrap());

        let (mut log, _) = open(disk.clone(), small(SEGMENT_LEN, 2)).unwrap();
        let mut random = Random(1);
        for number in 3..40 {
            for _ in 0..8 {
                let crashed = disk.crash(&mut |outcomes| random.below(outcomes));
                assert!(!is_lost(&crashed).unwrap());
            }
            log.append(&record(&item(number, 900))).unwrap();
            log.sync().unwrap();
        }
    }
}
