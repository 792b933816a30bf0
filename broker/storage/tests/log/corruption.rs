//! Corruption of synced data is an error, unless a redundant copy repairs it or the log accepts
//! loss. Only torn writes are silently discarded.

use warren_storage::segment::{SEGMENT_HEADER_LEN, file_name};
use warren_storage::{Disk, FaultyDisk, OpenError, Options, Random, last_readable_record};

use crate::replicas::leader;
use crate::world::{Item, item, open, record, small};

const SEGMENT_LEN: u32 = 20 << 10;

/// A valid log with five synced batches of three records each, and a mark at its end.
struct ValidLog {
    disk: FaultyDisk,
    items: Vec<Item>,
    /// Offsets of the record headers in the only segment.
    offsets: Vec<usize>,
}

fn valid_log() -> ValidLog {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(disk.clone(), small(SEGMENT_LEN, 1)).unwrap();
    let mut items = Vec::new();
    let mut offsets = Vec::new();
    for batch in 0..5 {
        for number in 0..3 {
            let next = item(batch * 3 + number, 10 + 37 * number as usize);
            offsets.push(log.append(&record(&next)).unwrap().offset as usize - 40);
            items.push(next);
        }
        log.sync().unwrap();
    }
    log.mark().unwrap();
    ValidLog {
        disk,
        items,
        offsets,
    }
}

impl ValidLog {
    fn with(&self, change: impl FnOnce(&mut Vec<u8>)) -> FaultyDisk {
        let mut bytes = self.disk.contents(&file_name(0)).unwrap();
        change(&mut bytes);
        let disk = FaultyDisk::new(512);
        disk.set_contents(&file_name(0), &bytes);
        disk
    }
}

fn assert_corrupt(disk: FaultyDisk, corruption: &str) {
    match open(disk, small(SEGMENT_LEN, 2)) {
        Err(OpenError::Corrupt { .. }) => {}
        Err(other) => panic!("{corruption}: unexpected error: {other}"),
        Ok((_, found)) => panic!("{corruption}: opened with {} records", found.len()),
    }
}

/// Checks that the log opens with all records, and that the file is restored to its original
/// content.
fn assert_repaired(valid_log: &ValidLog, disk: FaultyDisk, corruption: &str) {
    let (_, found) = open(disk.clone(), small(SEGMENT_LEN, 2)).expect(corruption);
    assert_eq!(found, valid_log.items, "{corruption}");
    let repaired = disk.contents(&file_name(0)) == valid_log.disk.contents(&file_name(0));
    assert!(repaired, "{corruption}");
}

#[test]
fn every_flipped_bit_of_a_record_is_detected() {
    let valid_log = valid_log();
    for (item, offset) in valid_log.items.iter().zip(&valid_log.offsets) {
        for bit in 0..(40 + item.1.len()) * 8 {
            let disk = valid_log.with(|bytes| bytes[offset + bit / 8] ^= 1 << (bit % 8));
            assert_corrupt(disk, &format!("record {}, bit {bit}", item.0.shard));
        }
    }
}

#[test]
fn segment_header_is_repaired_unless_both_copies_are_corrupt() {
    let valid_log = valid_log();
    for offset in (0..100).chain(4090..4200) {
        let disk = valid_log.with(|bytes| bytes[offset] ^= 1 << (offset % 8));
        assert_repaired(&valid_log, disk, &format!("segment header, byte {offset}"));
    }
    let other_segment = four_segments(1).0.contents(&file_name(1)).unwrap();
    for block in [0, 4096] {
        for content in [&[0; 4096], &other_segment[..4096]] {
            let disk = valid_log.with(|bytes| bytes[block..][..4096].copy_from_slice(content));
            assert_repaired(&valid_log, disk, &format!("block at {block}"));
        }
    }
    let disk = valid_log.with(|bytes| bytes[..8192].fill(0));
    assert_corrupt(disk, "no copy is left");
}

#[test]
fn log_of_an_earlier_version_is_refused_and_stays_unchanged() {
    for version in [1, 2] {
        let disk = valid_log().with(|bytes| {
            bytes[8] = version;
            bytes[4096..8192].fill(0);
        });
        let before = disk.contents(&file_name(0));
        let options = Options {
            accepts_loss: true,
            ..small(SEGMENT_LEN, 2)
        };
        let error = open(disk.clone(), options).err().unwrap();
        assert!(matches!(error, OpenError::Version { .. }), "{error}");
        assert_eq!(disk.names(), [file_name(0)]);
        assert_eq!(disk.contents(&file_name(0)), before);
    }
}

#[test]
fn error_names_file_offset_and_remedy() {
    let valid_log = valid_log();
    let disk = valid_log.with(|bytes| bytes[valid_log.offsets[1] + 40..][..4].fill(0));
    let text = open(disk, small(SEGMENT_LEN, 2)).err().unwrap().to_string();
    assert!(text.contains("wal-00000000 at byte 8248"), "{text}");
    assert!(text.contains("restore a backup"), "{text}");
}

#[test]
fn torn_tail_keeps_all_complete_records() {
    let valid_log = valid_log();
    let end = valid_log.offsets.last().unwrap() + 40 + valid_log.items.last().unwrap().1.len() + 64;
    for cut in 8192..end {
        let whole = |(item, offset): &(&Item, &usize)| **offset + 40 + item.1.len() <= cut;
        let kept: Vec<Item> = valid_log
            .items
            .iter()
            .zip(&valid_log.offsets)
            .take_while(whole)
            .map(|(item, _)| item.clone())
            .collect();
        for (accepts_loss, disk) in [
            (true, valid_log.with(|bytes| bytes.truncate(cut))),
            (false, valid_log.with(|bytes| bytes[cut..].fill(0))),
        ] {
            let options = |seed| Options {
                accepts_loss,
                ..small(SEGMENT_LEN, seed)
            };
            let (mut log, found) = open(disk.clone(), options(2)).unwrap();
            // If the last bytes of a record are zeros, the record is complete without them.
            assert!(found.len() >= kept.len(), "cut at {cut}");
            assert_eq!(found, valid_log.items[..found.len()], "cut at {cut}");
            log.append(&record(&item(99, 50))).unwrap();
            log.sync().unwrap();
            drop(log);
            let (_, again) = open(disk.restart(), options(3)).unwrap();
            assert_eq!(again.len(), found.len() + 1, "cut at {cut}");
        }
    }
    let short_file = valid_log.with(|bytes| bytes.truncate(end));
    assert_corrupt(short_file, "another node may have more records");
}

#[test]
fn reopening_does_not_change_the_log() {
    let valid_log = valid_log();
    let disk = valid_log.with(|bytes| bytes[valid_log.offsets[14]..].fill(0x5a));
    let (_, found) = open(disk.clone(), small(SEGMENT_LEN, 2)).unwrap();
    assert_eq!(found, valid_log.items[..14]);
    let once = disk.contents(&file_name(0));
    let (_, again) = open(disk.clone(), small(SEGMENT_LEN, 3)).unwrap();
    assert_eq!(again, found);
    assert_eq!(disk.contents(&file_name(0)), once);
}

/// Returns a log with four segments, and the number of its records.
fn four_segments(seed: u64) -> (FaultyDisk, usize) {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(disk.clone(), small(SEGMENT_LEN, seed)).unwrap();
    let mut count = 0;
    while log.active_segment() < 3 {
        log.append(&record(&item(count, 1000))).unwrap();
        count += 1;
    }
    log.sync().unwrap();
    (disk, count as usize)
}

#[test]
fn corruption_in_a_finished_segment_is_rejected() {
    let (disk, _) = four_segments(1);
    let valid_log = disk.contents(&file_name(1)).unwrap();
    let mut random = Random(7);
    // The segment contains eleven records of 1040 bytes and the seal.
    let used = 8192 + 11 * 1040 + 40;
    for _ in 0..300 {
        let offset = 8192 + random.below(used - 8192);
        let bit = random.below(8);
        let mut bytes = valid_log.clone();
        bytes[offset] ^= 1 << bit;
        disk.set_contents(&file_name(1), &bytes);
        assert_corrupt(disk.restart(), &format!("byte {offset}, bit {bit}"));
    }
    let mut bytes = valid_log.clone();
    bytes[8192..used].rotate_left(8);
    disk.set_contents(&file_name(1), &bytes);
    assert_corrupt(disk.restart(), "moved bytes");
    for cut in [0, 100, 8192, 13_000, used - 20] {
        disk.set_contents(&file_name(1), &valid_log[..cut]);
        assert_corrupt(disk.restart(), &format!("cut at {cut}"));
    }
}

#[test]
fn missing_segment_is_rejected() {
    let (disk, _) = four_segments(1);
    Disk::remove(&disk, &file_name(1)).unwrap();
    assert_corrupt(disk, "a missing segment");
}

#[test]
fn segment_of_another_log_is_rejected() {
    let (disk, _) = four_segments(1);
    let (other, _) = four_segments(2);
    disk.set_contents(&file_name(1), &other.contents(&file_name(1)).unwrap());
    assert_corrupt(disk, "a segment of another log");
}

#[test]
fn directory_of_another_cluster_is_rejected() {
    let (disk, _) = four_segments(1);
    let options = Options {
        cluster_id: 7,
        ..small(SEGMENT_LEN, 2)
    };
    let error = open(disk, options).err().unwrap();
    assert!(
        matches!(error, OpenError::Foreign { expected: 7, .. }),
        "{error}"
    );
}

#[test]
fn payload_may_contain_encoded_records() {
    // The payload of a corrupt record contains a copy of this log's records. Recovery must not read
    // them as records.
    let valid_log = valid_log();
    let image = valid_log.disk.contents(&file_name(0)).unwrap()[8192..10_000].to_vec();
    let (mut log, _) = open(valid_log.disk.clone(), small(SEGMENT_LEN, 2)).unwrap();
    let torn = (item(15, 0).0, image.into());
    let offset = log.append(&record(&torn)).unwrap().offset as usize - 40;
    log.sync().unwrap();
    drop(log);
    let disk = valid_log.with(|bytes| bytes[offset..offset + 4].fill(0));
    let (_, found) = open(disk, small(SEGMENT_LEN, 3)).unwrap();
    assert_eq!(found, valid_log.items);
}

#[test]
fn corrupt_log_ends_where_recovery_would_end_it() {
    let log = valid_log();
    let mark = last_readable_record(&log.disk).unwrap().unwrap();
    let synced = log.offsets[4];
    let unsynced = log.offsets[13];
    let last_after = |corrupt: &[usize]| {
        let disk = log.with(|bytes| {
            // Without the mark, no record shows that the last batch was synced.
            bytes[log.offsets[14] + 40 + 88..].fill(0);
            corrupt.iter().for_each(|at| bytes[*at..][..4].fill(0xa5));
        });
        last_readable_record(&disk).unwrap().unwrap().index
    };
    assert_eq!(last_after(&[]), mark.index - 1);
    assert_eq!(last_after(&[unsynced]), mark.index - 3, "a lost header");
    assert_eq!(
        last_after(&[unsynced + 48]),
        mark.index - 3,
        "a lost payload"
    );
    assert_eq!(
        last_after(&[synced, unsynced]),
        mark.index - 1,
        "more corruption"
    );
}

#[test]
fn end_of_a_log_without_its_last_segment_is_unknown() {
    let (disk, mut leader) = leader();
    leader.sync().unwrap();
    let last = leader.last();
    let segment = leader.end().point.segment;
    drop(leader);
    let disk = disk.restart();
    assert_eq!(last_readable_record(&disk).unwrap(), Some(last));
    let name = file_name(segment);
    let mut contents = disk.contents(&name).unwrap();
    disk.set_contents(&name, &contents[..contents.len() / 2]);
    assert_eq!(last_readable_record(&disk).unwrap(), None, "a short file");
    contents[..8192].fill(0);
    disk.set_contents(&name, &contents);
    assert_eq!(last_readable_record(&disk).unwrap(), None, "no header");
    Disk::remove(&disk, &name).unwrap();
    assert_eq!(last_readable_record(&disk).unwrap(), None, "no file");
}

#[test]
fn records_behind_a_corrupt_one_are_found() {
    let (disk, mut leader) = leader();
    leader.sync().unwrap();
    let last = leader.last();
    let end = leader.end();
    let reader = leader.reader();
    assert!(reader.pieces_after(last).unwrap().is_some());
    let name = file_name(end.point.segment);
    let mut contents = disk.contents(&name).unwrap();
    contents[SEGMENT_HEADER_LEN as usize..][..64].fill(0xa5);
    disk.set_contents(&name, &contents);
    let mut pieces = reader.pieces_after(last).unwrap().unwrap();
    leader.append(&record(&item(7, 10))).unwrap();
    leader.sync().unwrap();
    assert_eq!(pieces.next(1_000).unwrap().unwrap().last, leader.last());
}
