//! Inspection must find the same log end and faults as recovery, change nothing, and work while a
//! broker is writing.

use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;

use warren_consensus::RecordId;
use warren_storage::inspection::{FAULTS_MAX, Fault};
use warren_storage::segment::{SEGMENT_HEADER_LEN, file_name};
use warren_storage::{
    CheckpointPlan, FaultyDisk, Files, Inspection, Log, LogPoint, OpenError, Options, Position,
    Random, Recovered, Snapshot, inspect,
};

use crate::world::{for_each_seed, item, open, record, small};

const SEGMENT_LEN: u32 = 12_288;

fn inspected(disk: &FaultyDisk) -> Inspection {
    inspect(disk).unwrap()
}

/// Returns a log with synced records of 1000 bytes each, three in each segment.
fn filled(count: u64) -> (FaultyDisk, Log<FaultyDisk>, Vec<Position>) {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(disk.clone(), small(SEGMENT_LEN, 1)).unwrap();
    let positions = append(&mut log, 0..count);
    (disk, log, positions)
}

fn append(log: &mut Log<FaultyDisk>, items: std::ops::Range<u64>) -> Vec<Position> {
    let positions = items
        .map(|index| log.append(&record(&item(index, 1000))).unwrap())
        .collect();
    log.sync().unwrap();
    positions
}

fn checkpoint(log: &Log<FaultyDisk>, live: &[u32]) {
    let snapshot = |shard, len| Snapshot {
        shard,
        last: RecordId { term: 3, index: 7 },
        payload: item(9, len).1,
    };
    let live: BTreeMap<u32, u64> = live.iter().map(|seq| (*seq, 1)).collect();
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: vec![snapshot(1, 5000), snapshot(2, 70)],
        live,
    };
    log.retention().checkpoint(plan).unwrap();
}

fn corrupt(disk: &FaultyDisk, file: &str, change: impl FnOnce(&mut Vec<u8>)) -> FaultyDisk {
    let disk = disk.restart();
    let mut bytes = disk.contents(file).unwrap();
    change(&mut bytes);
    disk.set_contents(file, &bytes);
    disk
}

fn locations(faults: &[Fault]) -> Vec<(&str, u64)> {
    faults
        .iter()
        .map(|fault| (fault.file.as_str(), fault.offset))
        .collect()
}

#[test]
fn inspection_of_a_valid_log_writes_no_files() {
    let (disk, mut log, positions) = filled(20);
    log.mark().unwrap();
    let changes = disk.changes();
    let found = inspected(&disk);
    assert_eq!(disk.changes(), changes);
    assert_eq!(found.faults, []);
    let tail = found.tail.unwrap();
    // The mark is 40 bytes long.
    let offset = positions[19].offset + 1000 + 40;
    assert_eq!(tail.point, LogPoint { segment: 6, offset });
    assert_eq!((tail.last, tail.torn), (Some(log.last()), 0));
}

#[test]
fn empty_directory_is_valid() {
    assert_eq!(inspected(&FaultyDisk::new(512)), Inspection::default());
}

#[test]
fn corruption_before_the_checkpoint_is_reported() {
    let (disk, mut log, positions) = filled(20);
    checkpoint(&log, &[1, 4]);
    append(&mut log, 20..21);
    assert_eq!(inspected(&disk).faults, []);
    let at = positions[4];
    let disk = corrupt(&disk, &file_name(1), |bytes| {
        bytes[at.offset as usize + 500] ^= 1
    });
    assert_eq!(
        locations(&inspected(&disk).faults),
        [("wal-00000001", u64::from(at.offset) - 40)]
    );
    let opened = Log::open(disk, small(SEGMENT_LEN, 9), |_| {});
    assert!(opened.is_ok(), "opening does not read the corrupt segment");
}

#[test]
fn inspection_reports_the_offset_of_corruption_and_continues() {
    let (disk, mut log, positions) = filled(8);
    log.mark().unwrap();
    let end = inspected(&disk).tail;
    for (number, position) in positions.iter().enumerate() {
        for offset in [
            position.offset - 40,
            position.offset - 25,
            position.offset,
            position.offset + 999,
        ] {
            let file = file_name(position.segment);
            let found = inspected(&corrupt(&disk, &file, |bytes| bytes[offset as usize] ^= 4));
            assert_eq!(
                locations(&found.faults),
                [(file.as_str(), u64::from(position.offset) - 40)],
                "{number}"
            );
            assert_eq!(found.tail, end, "{number}");
        }
    }
}

#[test]
fn corrupt_or_missing_files_are_reported() {
    let (disk, log, _) = filled(20);
    checkpoint(&log, &[1, 4]);
    let header = inspected(&corrupt(&disk, &file_name(4), |bytes| bytes[17] ^= 1));
    assert_eq!(locations(&header.faults), [("wal-00000004", 0)]);
    let head = inspected(&corrupt(&disk, "checkpoint", |bytes| bytes[30] ^= 1));
    assert_eq!(locations(&head.faults), [("checkpoint", 0)]);
    assert!(
        head.tail.is_some(),
        "the segments are inspected nevertheless"
    );
    let snapshot = inspected(&corrupt(&disk, "checkpoint", |bytes| bytes[248] ^= 1));
    assert_eq!(
        locations(&snapshot.faults),
        [("checkpoint", 96 + 2 * 12 + 3 * 16)]
    );
    let end = inspected(&corrupt(&disk, "checkpoint", |bytes| {
        *bytes.last_mut().unwrap() ^= 1
    }));
    assert_eq!(end.fault_count, 1);
    for seq in [1, 6] {
        let disk = disk.restart();
        warren_storage::Disk::remove(&disk, &file_name(seq)).unwrap();
        assert_eq!(
            locations(&inspected(&disk).faults),
            [(file_name(seq).as_str(), 0)]
        );
    }
    let (disk, _, _) = filled(20);
    warren_storage::Disk::remove(&disk, &file_name(2)).unwrap();
    assert_eq!(locations(&inspected(&disk).faults), [("wal-00000002", 0)]);
}

#[test]
fn torn_tail_is_not_corruption() {
    let (disk, mut log, positions) = filled(1);
    for index in 1..3 {
        log.append(&record(&item(index, 1000))).unwrap();
    }
    log.write().unwrap();
    let end = positions[0].offset as usize + 1000;
    let torn = corrupt(&disk, &file_name(0), |bytes| bytes[end + 40 + 700] ^= 1);
    let found = inspected(&torn);
    assert_eq!(found.faults, []);
    let tail = found.tail.unwrap();
    assert_eq!((tail.point.offset as usize, tail.torn), (end, 2));
}

#[test]
fn inspection_agrees_with_opening() {
    for_each_seed(300, "inspection::inspection_agrees_with_opening", |seed| {
        let mut random = Random(seed);
        let (disk, mut log, _) = filled(1 + seed % 7);
        let unsynced = seed % 3;
        for index in 0..unsynced {
            log.append(&record(&item(50 + index, 300))).unwrap();
        }
        log.write().unwrap();
        let disk = disk.crash(&mut |outcomes| random.next_u64() as usize % outcomes);
        let names: Vec<_> = disk
            .names()
            .into_iter()
            .filter(|name| name.starts_with("wal-"))
            .collect();
        let name = &names[random.next_u64() as usize % names.len()];
        // Leave the segment header alone: recovery would repair it, whereas inspection reports it.
        let start = 8192 + random.below(SEGMENT_LEN as usize - 8192);
        let len = 2 + random.below(4096);
        let disk = corrupt(&disk, name, |bytes| {
            let end = bytes.len().min(start + len);
            bytes[start..end].fill(0xa5);
        });
        let found = inspected(&disk);
        match open(disk.restart(), small(SEGMENT_LEN, 9)) {
            Ok((log, _)) => {
                assert_eq!(found.faults, []);
                assert_eq!(found.tail.unwrap().last, Some(log.last()));
            }
            Err(error) => assert_ne!(found.fault_count, 0, "{error}"),
        }
    });
}

#[test]
fn last_segment_without_its_end_is_corruption() {
    let (disk, _, positions) = filled(5);
    let end = positions[4].offset as usize;
    let disk = corrupt(&disk, &file_name(1), |bytes| bytes.truncate(end));
    let found = inspected(&disk);
    let Err(OpenError::Corrupt { reason, .. }) = open(disk, small(SEGMENT_LEN, 9)) else {
        panic!("the log was opened")
    };
    assert_eq!(locations(&found.faults), [("wal-00000001", end as u64)]);
    assert_eq!(found.faults[0].reason, reason);
}

/// A disk that calls `write` after each read, passing the number of bytes read.
struct BusyDisk<W> {
    disk: FaultyDisk,
    write: Mutex<W>,
}

impl<W: FnMut(usize) + Send + 'static> Files for BusyDisk<W> {
    type File = <FaultyDisk as Files>::File;

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        self.disk.open(name)
    }

    fn len(&self, file: &Self::File) -> io::Result<u64> {
        self.disk.len(file)
    }

    fn read_at(&self, file: &Self::File, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.disk.read_at(file, buf, offset)?;
        (self.write.lock().unwrap())(buf.len());
        Ok(())
    }
}

fn inspected_during(disk: &FaultyDisk, write: impl FnMut(usize) + Send + 'static) -> Inspection {
    let disk = BusyDisk {
        disk: disk.clone(),
        write: Mutex::new(write),
    };
    inspect(&disk).unwrap()
}

#[test]
fn log_in_use_is_valid() {
    let (disk, mut log, _) = filled(20);
    checkpoint(&log, &[0, 1, 2, 3, 4, 5]);
    let mut next = 20;
    let found = inspected_during(&disk, move |_| {
        if next < 60 {
            append(&mut log, next..next + 2);
            next += 2;
        }
        if next == 40 {
            checkpoint(&log, &[0, 3]);
        }
    });
    assert_eq!(found.faults, []);
    assert!(!disk.names().contains(&file_name(1)), "the log is not used");
}

/// The inspection reads 1 MiB at a time, so these segments need several reads.
#[test]
fn concurrent_writes_are_not_corruption() {
    const LEN: u32 = 2 << 20;
    let large = |index| record(&item(index, 300_000));
    for deleted in [false, true] {
        let disk = FaultyDisk::new(4096);
        let (mut log, _) = open(disk.clone(), small(LEN, 1)).unwrap();
        for index in 0..if deleted { 13 } else { 1 } {
            log.append(&large(index)).unwrap();
        }
        log.sync().unwrap();
        let mut is_written = false;
        let found = inspected_during(&disk, move |bytes| {
            let reads_records = bytes > SEGMENT_HEADER_LEN as usize;
            if is_written || !reads_records {
                return;
            }
            is_written = true;
            if deleted {
                checkpoint(&log, &[]);
            }
            for index in 20..24 {
                log.append(&large(index)).unwrap();
                log.sync().unwrap();
            }
            for index in (24..36).filter(|_| deleted) {
                log.append(&large(index)).unwrap();
            }
        });
        assert_eq!(found.faults, [], "deleted: {deleted}");
        if !deleted {
            assert_eq!(found, inspected(&disk), "the inspection missed records");
        }
    }
}

#[test]
fn foreign_segment_does_not_continue_the_log() {
    let (disk, log, _) = filled(20);
    checkpoint(&log, &[1]);
    let other = FaultyDisk::new(512);
    let (mut log, _) = open(other.clone(), small(SEGMENT_LEN, 2)).unwrap();
    append(&mut log, 0..20);
    for seq in [1, 6] {
        let disk = disk.restart();
        disk.set_contents(&file_name(seq), &other.contents(&file_name(seq)).unwrap());
        assert_eq!(
            locations(&inspected(&disk).faults),
            [(file_name(seq).as_str(), 0)]
        );
    }
}

#[test]
fn foreign_segment_is_a_fault_and_newer_format_an_error() {
    let (disk, _, _) = filled(1);
    let other = FaultyDisk::new(512);
    let options = Options {
        cluster_id: 5,
        ..small(SEGMENT_LEN, 2)
    };
    append(
        &mut Log::open(other.clone(), options, |_: Recovered| {}).unwrap(),
        0..4,
    );
    disk.set_contents(&file_name(1), &other.contents(&file_name(1)).unwrap());
    let found = inspected(&disk);
    // Segment 1 exists, so segment 0 should have a seal.
    let unfinished = u64::from(SEGMENT_HEADER_LEN) + 1040;
    assert_eq!(
        locations(&found.faults),
        [
            ("wal-00000000", unfinished),
            ("wal-00000001", 0),
            ("wal-00000001", 0)
        ]
    );
    assert!(
        found.faults[1]
            .reason
            .contains("cluster 00000000000000000000000000000005")
    );

    let newer = corrupt(&disk, &file_name(0), |bytes| {
        bytes[8] = 4;
        let crc = crc32c::crc32c(&bytes[..80]);
        bytes[80..84].copy_from_slice(&crc.to_le_bytes());
        bytes.copy_within(..4096, 4096);
    });
    assert!(inspect(&newer).is_err());
}

#[test]
fn first_thousand_faults_are_listed() {
    const LEN: u32 = 256 << 10;
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(disk.clone(), small(LEN, 1)).unwrap();
    let positions: Vec<_> = (0..2_100)
        .map(|index| log.append(&record(&item(index, 8))).unwrap())
        .collect();
    log.sync().unwrap();
    log.mark().unwrap();
    for count in [FAULTS_MAX, FAULTS_MAX + 1] {
        let every_other = positions.iter().step_by(2).take(count);
        let disk = corrupt(&disk, &file_name(0), |bytes| {
            every_other.for_each(|position| bytes[position.offset as usize] ^= 1);
        });
        let found = inspected(&disk);
        assert_eq!(
            (found.faults.len(), found.fault_count),
            (FAULTS_MAX, count as u64)
        );
    }
}
