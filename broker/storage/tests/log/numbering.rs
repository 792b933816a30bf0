//! Record IDs continue across restarts, and an out-of-order record counts as corruption.

use warren_consensus::RecordId;
use warren_storage::inspection::Fault;
use warren_storage::segment::file_name;
use warren_storage::{CheckpointPlan, FaultyDisk, Log, LogError, OpenError, Recovered, inspect};

use crate::files::{ENTRY, Header, SEAL, SegmentFile};
use crate::world::{item, lead, record, small};

const SEGMENT_LEN: u32 = 12_288;

fn id(term: u64, index: u64) -> RecordId {
    RecordId { term, index }
}

fn open(disk: &FaultyDisk, seed: u64) -> (Log<FaultyDisk>, Vec<RecordId>) {
    let mut ids = Vec::new();
    let log = Log::open(disk.clone(), small(SEGMENT_LEN, seed), |recovered| {
        if let Recovered::Record { id, .. } = recovered {
            ids.push(id);
        }
    });
    (log.unwrap(), ids)
}

fn append(log: &mut Log<FaultyDisk>, len: usize) -> RecordId {
    log.append(&record(&item(1, len))).unwrap();
    log.sync().unwrap();
    log.last()
}

fn checkpoint(log: &Log<FaultyDisk>) {
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: Vec::new(),
        live: [].into(),
    };
    log.retention().checkpoint(plan).unwrap();
}

#[test]
fn ids_continue_after_a_restart() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    assert_eq!(log.last(), id(0, 0));
    assert_eq!(lead(&mut log, 3), id(3, 1));
    assert_eq!(append(&mut log, 10), id(3, 2));
    log.mark().unwrap();
    let disk = disk.restart();
    let (mut log, ids) = open(&disk, 2);
    assert_eq!((log.last(), ids), (id(3, 3), vec![id(3, 1), id(3, 2)]));
    assert_eq!(append(&mut log, 10), id(3, 4));
    checkpoint(&log);
    let disk = disk.restart();
    let (mut log, ids) = open(&disk, 3);
    assert_eq!((log.last(), ids), (id(3, 4), vec![]));
    assert_eq!(log.terms().oldest(), id(3, 4));
    assert_eq!(lead(&mut log, 7), id(7, 5));
    let (log, _) = open(&disk.restart(), 4);
    assert_eq!(log.last(), id(7, 5));
    assert!(log.terms().contains(id(3, 4)) && !log.terms().contains(id(3, 5)));
}

/// A node that guessed the wrong terms would miss membership changes.
#[test]
fn terms_of_corrupt_records_are_unknown() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    let mut ids: Vec<RecordId> = (0..4).map(|_| append(&mut log, 500)).collect();
    ids.push(lead(&mut log, 4));
    while log.end().point.segment < 2 {
        ids.push(append(&mut log, 500));
    }
    // A follower has only the first record.
    log.retention().keep_after(&[1], 1 << 20);
    checkpoint(&log);
    let disk = disk.restart();
    let file = file_name(0);
    let mut bytes = disk.contents(&file).unwrap();
    // The header of the second record.
    bytes[8192 + 40 + 504] ^= 0xff;
    disk.set_contents(&file, &bytes);
    let (log, _) = open(&disk, 2);
    let known = ids.iter().filter_map(|id| log.terms().at(id.index));
    let known: Vec<RecordId> = known.collect();
    assert!(ids.ends_with(&known), "{known:?}");
    assert!(log.terms().oldest().index < log.last().index);
}

/// Returns a log that ends with a seal, because the disk is full.
fn sealed_log() -> (FaultyDisk, Log<FaultyDisk>) {
    let disk = FaultyDisk::new(512);
    disk.set_capacity(u64::from(SEGMENT_LEN) + 1000);
    let (mut log, _) = open(&disk, 1);
    assert_eq!(append(&mut log, 3000), id(1, 1));
    let full = log.append(&record(&item(2, 3000)));
    assert!(matches!(full, Err(LogError::NoSpace { .. })));
    (disk, log)
}

#[test]
fn ids_continue_after_a_seal_on_a_full_disk() {
    for (has_checkpoint, is_reopened) in
        [(false, false), (false, true), (true, false), (true, true)]
    {
        let (mut disk, mut log) = sealed_log();
        assert_eq!((log.last(), log.end().last), (id(1, 2), id(1, 1)));
        if has_checkpoint {
            checkpoint(&log);
        }
        if is_reopened {
            drop(log);
            disk = disk.restart();
            log = open(&disk, 2).0;
            assert_eq!((log.last(), log.end().last), (id(1, 2), id(1, 1)));
        }
        disk.set_capacity(1 << 20);
        assert_eq!(append(&mut log, 3000), id(1, 3));
        let expected = if has_checkpoint {
            vec![id(1, 3)]
        } else {
            vec![id(1, 1), id(1, 3)]
        };
        assert_eq!(open(&disk.restart(), 3).1, expected);
    }
}

#[test]
fn seal_before_the_first_record_of_a_term_belongs_to_it() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, 1);
    // The segment has space for a seal only.
    assert_eq!(append(&mut log, 12_288 - 8192 - 2 * 40), id(1, 1));
    assert_eq!(lead(&mut log, 2), id(2, 3));
    assert!(log.terms().contains(id(2, 2)));
}

#[test]
fn checkpoint_does_not_begin_in_an_empty_segment() {
    let (disk, mut log) = sealed_log();
    disk.set_capacity(1 << 20);
    let before = disk.changes();
    log.append(&record(&item(2, 3000))).unwrap();
    log.write().unwrap();
    // The power is cut after the segment was created and before its first record was written.
    let created = (before..disk.changes())
        .find(|changes| disk.at(*changes).names().contains(&file_name(1)))
        .unwrap();
    let disk = disk.at(created + 1).crash(&mut |_| 0);
    let (mut log, _) = open(&disk, 2);
    assert_eq!((log.active_segment(), log.last()), (1, id(1, 2)));
    assert_eq!((log.end().point.segment, log.end().last), (0, id(1, 1)));
    checkpoint(&log);
    assert_eq!(log.retention().segments(), [0, 1]);
    assert_eq!(append(&mut log, 10), id(1, 3));
    assert_eq!(open(&disk.restart(), 3).1, [id(1, 3)]);
}

fn segment(seq: u32, previous: RecordId) -> SegmentFile {
    let header = Header {
        version: 3,
        seq,
        epoch: 10 + u64::from(seq),
        prev_epoch: if seq == 0 { 0 } else { 10 },
        previous,
    };
    SegmentFile::new(header, SEGMENT_LEN as usize)
}

/// Checks that opening the log fails, and that the inspection reports the same corruption.
fn assert_corrupt(disk: &FaultyDisk, expected: &Fault) {
    let error = Log::open(disk.restart(), small(SEGMENT_LEN, 1), |_| {}).err();
    let Some(OpenError::Corrupt {
        file,
        offset,
        reason,
    }) = error
    else {
        panic!("{expected:?}: {error:?}")
    };
    let found = Fault {
        file,
        offset,
        reason,
    };
    assert_eq!(found, *expected);
    let inspection = inspect(disk).unwrap();
    assert_eq!(inspection.faults.first(), Some(expected));
}

#[test]
fn record_out_of_order_is_corruption() {
    for (next, text) in [
        (
            id(2, 2),
            "records are out of order: record 2 of term 2 follows record 2 of term 2",
        ),
        (
            id(2, 4),
            "records are out of order: record 4 of term 2 follows record 2 of term 2",
        ),
        (
            id(1, 3),
            "records are out of order: record 3 of term 1 follows record 2 of term 2",
        ),
    ] {
        let mut file = segment(0, RecordId::default());
        file.append(ENTRY, 0, id(1, 1), b"one");
        file.append(ENTRY, 0, id(2, 2), b"two");
        let offset = file.end as u64;
        file.append(ENTRY, 0, next, b"three");
        let disk = FaultyDisk::new(512);
        disk.set_contents(&file_name(0), &file.bytes);
        let fault = Fault {
            file: file_name(0),
            offset,
            reason: text.to_owned(),
        };
        assert_corrupt(&disk, &fault);
    }
}

#[test]
fn segment_that_begins_after_another_record_is_corruption() {
    let disk = FaultyDisk::new(512);
    let mut first = segment(0, RecordId::default());
    first.append(ENTRY, 0, id(1, 1), b"one");
    first.append(SEAL, 0, id(1, 2), b"");
    disk.set_contents(&file_name(0), &first.bytes);
    disk.set_contents(&file_name(1), &segment(1, id(1, 3)).bytes);
    let reason = "the segment starts after record 3 of term 1, but the previous segment ends with record 2 of term 1";
    let fault = Fault {
        file: file_name(1),
        offset: 0,
        reason: reason.to_owned(),
    };
    assert_corrupt(&disk, &fault);
}
