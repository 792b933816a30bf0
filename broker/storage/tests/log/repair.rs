//! Repairing corrupt records from a peer.

use std::collections::BTreeMap;

use warren_consensus::RecordId;
use warren_storage::segment::file_name;
use warren_storage::{
    CheckpointPlan, FaultyDisk, Log, Missing, Options, Recovered, reader_of_segments,
};

use crate::world::{item, lead, open, record, small};

const SEGMENT_LEN: u32 = 20 << 10;

/// Two nodes with the same 40 records in several segments.
fn two_nodes() -> [(FaultyDisk, Log<FaultyDisk>); 2] {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(disk.clone(), small(SEGMENT_LEN, 1)).unwrap();
    lead(&mut log, 3);
    for number in 0..40 {
        log.append(&record(&item(number, 900))).unwrap();
    }
    log.sync().unwrap();
    let other = disk.restart();
    let (other_log, _) = open(other.clone(), small(SEGMENT_LEN, 2)).unwrap();
    [(disk, log), (other, other_log)]
}

fn corrupt(disk: &FaultyDisk, segment: u32, offset: usize, len: usize) {
    let mut bytes = disk.contents(&file_name(segment)).unwrap();
    bytes[offset..offset + len].fill(0xa5);
    disk.set_contents(&file_name(segment), &bytes);
}

#[test]
fn two_nodes_repair_each_other() {
    let [(disk, log), (other_disk, other_log)] = two_nodes();
    let reader = log.reader();
    let other = other_log.reader();
    let before = disk.contents(&file_name(1)).unwrap();
    for (disk, offset, len) in [
        (&disk, 9_096, 10),
        (&disk, 12_096, 1_500),
        (&other_disk, 16_096, 700),
    ] {
        corrupt(disk, 1, offset, len);
    }
    for (corrupt, intact, count) in [(&reader, &other, 2), (&other, &reader, 1)] {
        let parts = corrupt.corrupt_parts(1).unwrap();
        assert_eq!(parts.len(), count);
        for part in parts {
            let records = intact.intact_records(&part).unwrap().expect("it has them");
            assert_eq!(corrupt.intact_records(&part).unwrap(), None);
            let mut changed = records.to_vec();
            changed[50] ^= 1;
            corrupt.replace(&part, &changed).unwrap();
            assert_eq!(corrupt.corrupt_parts(1).unwrap()[0].start, part.start);
            assert!(corrupt.replace(&part, &records).unwrap());
        }
        assert_eq!(corrupt.corrupt_parts(1).unwrap(), []);
    }
    assert_eq!(disk.contents(&file_name(1)).unwrap(), before);
}

/// Deletes all segments before the last one, except segment 1.
fn delete_next_segment(log: &Log<FaultyDisk>) {
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: Vec::new(),
        live: BTreeMap::from([(1, 1)]),
    };
    log.retention().checkpoint(plan).unwrap();
}

#[test]
fn end_of_a_segment_is_repaired_with_its_seal() {
    for (is_deleted, is_deleted_there) in
        [(false, false), (true, false), (false, true), (true, true)]
    {
        let [(disk, log), (_, other_log)] = two_nodes();
        if is_deleted {
            delete_next_segment(&log);
        }
        if is_deleted_there {
            delete_next_segment(&other_log);
        }
        let before = disk.contents(&file_name(1)).unwrap();
        corrupt(&disk, 1, 18_096, before.len() - 18_096);
        let reader = log.reader();
        let other = other_log.reader();
        let parts = reader.corrupt_parts(1).unwrap();
        assert_eq!(parts.len(), 1);
        let records = other.intact_records(&parts[0]).unwrap();
        let records = records.expect("it has them");
        assert!(reader.replace(&parts[0], &records).unwrap());
        assert_eq!(reader.corrupt_parts(1).unwrap(), []);
        assert_eq!(disk.contents(&file_name(1)).unwrap(), before);
    }
}

#[test]
fn end_of_a_segment_is_not_repaired_with_records_of_a_former_leader() {
    let [(disk, mut log), (_, other_log)] = two_nodes();
    let reader = log.reader();
    let other = other_log.reader();
    // The next leader has only the first records of segment 1, and appends different ones after
    // them.
    let index = reader.end_of_segment(0).unwrap().index + 3;
    log.cut(RecordId { term: 3, index }).unwrap();
    lead(&mut log, 4);
    for number in 100..160 {
        log.append(&record(&item(number, 900))).unwrap();
    }
    log.sync().unwrap();
    delete_next_segment(&log);
    corrupt(&disk, 1, 9_096, SEGMENT_LEN as usize - 9_096);
    let parts = reader.corrupt_parts(1).unwrap();
    assert_eq!((parts.len(), parts[0].last, parts[0].next), (1, None, None));
    assert_eq!(other.intact_records(&parts[0]).unwrap(), None);
}

/// One node has since become the leader, so no other log has its next record.
#[test]
fn end_of_the_log_is_repaired_before_and_after_a_new_term() {
    for is_leader in [false, true] {
        let [(disk, mut log), (_, other_log)] = two_nodes();
        let end = log.end();
        if is_leader {
            lead(&mut log, 9);
        }
        let segment = end.point.segment;
        let offset = end.point.offset as usize;
        let before = disk.contents(&file_name(segment)).unwrap();
        corrupt(&disk, segment, 9_096, offset - 9_096);
        let reader = log.reader();
        let mut parts = reader.corrupt_parts(segment).unwrap();
        assert_eq!(parts.len(), 1);
        parts[0].last = log.terms().at(end.last.index);
        let records = other_log.reader().intact_records(&parts[0]).unwrap();
        let records = records.expect("it has them");
        assert!(reader.replace(&parts[0], &records).unwrap());
        assert_eq!(disk.contents(&file_name(segment)).unwrap(), before);
        let other = RecordId {
            term: 2,
            ..end.last
        };
        parts[0].last = Some(other);
        assert!(other_log.reader().is_before(&parts[0]));
    }
}

#[test]
fn check_of_an_open_log_repairs_the_header_of_a_segment() {
    let [(disk, log), _] = two_nodes();
    let before = disk.contents(&file_name(1)).unwrap();
    corrupt(&disk, 1, 0, 8_192);
    assert_eq!(log.reader().corrupt_parts(1).unwrap(), []);
    assert_eq!(disk.contents(&file_name(1)).unwrap(), before);
}

/// The logs have diverged: they hold different records at the same offset.
#[test]
fn records_of_a_different_log_are_refused() {
    let [(disk, mut log), (_, mut other_log)] = two_nodes();
    let mut place = None;
    for (log, term, number) in [(&mut log, 4, 50), (&mut other_log, 5, 60)] {
        lead(log, term);
        place = Some(log.append(&record(&item(number, 900))).unwrap());
        log.append(&record(&item(number, 900))).unwrap();
        log.sync().unwrap();
    }
    let place = place.unwrap();
    corrupt(&disk, place.segment, place.offset as usize + 100, 10);
    let parts = log.reader().corrupt_parts(place.segment).unwrap();
    assert_eq!(parts.len(), 1);
    assert_eq!(other_log.reader().intact_records(&parts[0]).unwrap(), None);
}

#[test]
fn log_that_cannot_be_opened_has_records_for_others() {
    let [(disk, log), (other_disk, other_log)] = two_nodes();
    delete_next_segment(&other_log);
    other_disk.set_contents("checkpoint", &[0xa5; 100]);
    let options = small(SEGMENT_LEN, 3);
    assert!(open(other_disk.restart(), options.clone()).is_err());
    let other = reader_of_segments(other_disk.restart(), &options).unwrap();

    let reader = log.reader();
    for (segment, has_it) in [(1, true), (0, false)] {
        corrupt(&disk, segment, 12_096, 1_500);
        let part = reader.corrupt_parts(segment).unwrap()[0];
        assert!(!other.is_before(&part), "it gets no further records");
        let records = other.intact_records(&part).unwrap();
        let is_repaired = records.is_some_and(|it| reader.replace(&part, &it).unwrap());
        assert_eq!(is_repaired, has_it);
    }
}

/// Repairs segment 1 of `log` as far as `other` has the records. Returns the answers for the remaining parts.
fn repair_from(log: &Log<FaultyDisk>, other: &Log<FaultyDisk>) -> Vec<Missing> {
    let reader = log.reader();
    let other = other.reader();
    for part in reader.corrupt_parts(1).unwrap() {
        if let Ok(records) = other.offer(&part).unwrap() {
            assert!(reader.replace(&part, &records).unwrap());
        }
    }
    let parts = reader.corrupt_parts(1).unwrap();
    let answers = parts.iter().map(|part| other.offer(part).unwrap());
    answers.map(Result::unwrap_err).collect()
}

#[test]
fn overlapping_corruption_costs_only_the_records_that_no_log_has() {
    let [(disk, log), (other_disk, other_log)] = two_nodes();
    // Records are 944 bytes long. Corrupt records 1 to 4 of the segment in one log, and 4 to 7 in
    // the other.
    corrupt(&disk, 1, 8_192 + 944, 4 * 944);
    corrupt(&other_disk, 1, 8_192 + 4 * 944, 4 * 944);
    assert_eq!(repair_from(&log, &other_log), [Missing::Corrupt]);
    assert_eq!(repair_from(&other_log, &log), [Missing::Corrupt]);
    let lost_parts = log.reader().corrupt_parts(1).unwrap();
    assert_eq!(lost_parts[0].len(), 944);
    assert!(!log.reader().is_intact_behind_checkpoint().unwrap());

    let options = Options {
        lost_parts: lost_parts.clone(),
        ..small(SEGMENT_LEN, 3)
    };
    let mut records = 0;
    let count = |found| records += usize::from(matches!(found, Recovered::Record { .. }));
    Log::open(disk.restart(), options.clone(), count).unwrap();
    assert_eq!(records, 40, "the first record of the term and 39 others");
    let more_corrupt = disk.restart();
    corrupt(&more_corrupt, 2, 9_000, 10);
    assert!(Log::open(more_corrupt, options, |_| {}).is_err());

    delete_next_segment(&other_log);
    assert!(other_log.reader().is_intact_behind_checkpoint().unwrap());
    assert_eq!(repair_from(&log, &other_log), [Missing::Checkpointed]);
}
