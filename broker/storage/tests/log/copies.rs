//! Replication: followers store the same records at the same offsets, and reject invalid pieces.

use std::io::ErrorKind;
use std::sync::mpsc::channel;

use warren_storage::segment::file_name;
use warren_storage::{
    CopyError, FaultyDisk, Log, LogError, LogWriter, Piece, PieceReader, Random, ReadError,
};

use crate::replicas::{
    Ends, SEGMENT_LEN, at_every_change, changed, content, copy_all, follower, id, leader, members,
    open, pieces_after,
};
use crate::world::{item, lead, record, small};

#[test]
fn copy_has_the_same_records_at_the_same_places() {
    let (disk, leader) = leader();
    let expected = content(&disk);
    for (max_bytes, segment_len) in [
        (1, SEGMENT_LEN),
        (1800, 2 * SEGMENT_LEN),
        (1 << 20, 4096 * 4),
    ] {
        let copy = FaultyDisk::new(512);
        let (mut follower, _) = open(&copy, segment_len, 2);
        let mut pieces = pieces_after(&leader, id(0, 0));
        copy_all(&mut pieces, &mut follower, max_bytes);
        assert_eq!(pieces.next(max_bytes).unwrap(), None);
        assert_eq!(follower.terms(), leader.terms());
        assert_eq!(open(&copy.crash(&mut |_| 0), segment_len, 3).1, expected);
        for seq in 0..6 {
            let len = |disk: &FaultyDisk| disk.contents(&file_name(seq)).unwrap().len();
            assert_eq!(len(&copy), len(&disk), "segment {seq}");
        }
    }
}

/// Returns a leader whose second record is 3 MB long.
fn leader_with_long_record() -> (FaultyDisk, Log<FaultyDisk>) {
    let (disk, mut log) = follower();
    lead(&mut log, 1);
    log.append(&record(&item(1, 3_000_001))).unwrap();
    log.append(&record(&item(2, 10))).unwrap();
    log.sync().unwrap();
    (disk, log)
}

#[test]
fn long_record_stays_in_its_file_until_it_is_sent() {
    let (disk, leader) = leader_with_long_record();
    let (copy, mut follower) = follower();
    let mut pieces = pieces_after(&leader, id(0, 0));
    while let Some(mut piece) = pieces.next(1 << 20).unwrap() {
        assert!(piece.records.len() <= 1 << 20);
        if let Some(rest) = piece.rest.take() {
            let rest = leader.reader().read_part(rest).unwrap();
            piece.records = [piece.records, rest].concat().into();
        }
        follower.append_copy(piece).unwrap();
    }
    follower.sync().unwrap();
    assert!(content(&copy) == content(&disk));
}

#[test]
fn corrupt_long_record_is_not_sent() {
    let (disk, leader) = leader_with_long_record();
    let mut pieces = pieces_after(&leader, id(0, 0));
    let mut bytes = disk.contents(&file_name(1)).unwrap();
    bytes[2_900_000] ^= 1;
    disk.set_contents(&file_name(1), &bytes);
    let error = std::iter::from_fn(|| pieces.next(1 << 20).transpose()).find_map(Result::err);
    assert!(
        matches!(error, Some(ReadError::Corrupt { .. })),
        "{error:?}"
    );
}

#[test]
fn pieces_end_before_another_term_and_after_members() {
    let (_, leader) = leader();
    let mut pieces = pieces_after(&leader, id(0, 0));
    let mut previous = id(0, 0);
    let mut found = Vec::new();
    while let Some(piece) = pieces.next(u32::MAX).unwrap() {
        assert_eq!(piece.previous, previous);
        assert!(leader.terms().contains(piece.last));
        assert!(
            leader
                .terms()
                .contains(id(piece.last.term, previous.index + 1))
        );
        previous = piece.last;
        found.extend(piece.members);
    }
    assert_eq!(previous, leader.last());
    assert_eq!(found, [members(1), members(2), members(3)]);
}

#[test]
fn pieces_in_memory_need_no_wait() {
    let (disk, leader) = leader();
    let [mut waiting, mut others] = [(); 2].map(|()| pieces_after(&leader, id(0, 0)));
    loop {
        let piece = waiting.next(1_800).unwrap();
        disk.set_uncached(true);
        let is_found = others.next_now(1_800).unwrap().is_some();
        assert_eq!(is_found, piece.is_none(), "only the end needs no data");
        disk.set_uncached(false);
        assert_eq!(others.next_now(1_800).unwrap().as_ref(), Some(&piece));
        if piece.is_none() {
            return;
        }
    }
}

#[test]
fn pieces_begin_after_every_record() {
    let (disk, leader) = leader();
    let last = leader.last();
    for index in 0..=last.index {
        let terms = [0, 2, 4, 6].map(|term| id(term, index));
        let contained: Vec<_> = terms
            .into_iter()
            .filter(|id| leader.reader().pieces_after(*id).unwrap().is_some())
            .collect();
        assert_eq!(contained.len(), 1, "index {index}");
        assert!(leader.terms().contains(contained[0]));
        let mut pieces = pieces_after(&leader, contained[0]);
        let next = pieces.next(1).unwrap();
        assert_eq!(
            next.map(|piece| piece.last.index),
            (index < last.index).then_some(index + 1)
        );
    }
    assert!(
        leader
            .reader()
            .pieces_after(id(6, last.index + 1))
            .unwrap()
            .is_none()
    );
    assert_eq!(disk.names().len(), 7);
}

#[test]
fn link_reads_records_as_soon_as_they_are_written() {
    let (disk, mut leader) = leader();
    let mut pieces = pieces_after(&leader, leader.last());
    for number in 0..30 {
        leader.append(&record(&item(number, 900))).unwrap();
        let segment = leader.active_segment();
        // Starting a segment flushes all earlier records, but not the new segment's first one.
        while let Some(piece) = pieces.next(u32::MAX).unwrap() {
            assert!(piece.last < leader.last() && piece.start.segment < segment);
        }
        leader.write().unwrap();
        let piece = pieces.next(u32::MAX).unwrap().unwrap();
        assert_eq!((piece.last, pieces.last()), (leader.last(), leader.last()));
        assert_eq!(pieces.next(u32::MAX).unwrap(), None);
    }
    assert!(disk.names().len() > 10);
    // Records are not readable before their write has succeeded.
    leader.append(&record(&item(1, 10))).unwrap();
    disk.fail_write_after(0, ErrorKind::Other);
    assert!(leader.write().is_err());
    assert_eq!(pieces.next(u32::MAX).unwrap(), None);
}

/// Returns a follower that has copied the leader's first `count - 1` pieces, and the next piece.
fn nearly_copied(count: usize) -> (FaultyDisk, Log<FaultyDisk>, Piece) {
    let (_, leader) = leader();
    let mut pieces = pieces_after(&leader, id(0, 0));
    let (disk, mut follower) = follower();
    for _ in 1..count {
        let piece = pieces.next(2000).unwrap().unwrap();
        follower.append_copy(piece).unwrap();
    }
    follower.sync().unwrap();
    (disk, follower, pieces.next(2000).unwrap().unwrap())
}

fn refusal(follower: &mut Log<FaultyDisk>, piece: Piece) -> String {
    match follower.append_copy(piece) {
        Err(CopyError::Refused { reason }) => reason,
        other => panic!("{other:?}"),
    }
}

/// Returns variants of `piece` that are inconsistent with its records or with the log.
fn invalid_pieces(piece: &Piece) -> Vec<Piece> {
    let with = |change: &dyn Fn(&mut Piece)| {
        let mut piece = piece.clone();
        change(&mut piece);
        piece
    };
    let mut invalid = vec![
        with(&|piece| piece.records.truncate(piece.records.len() - 8)),
        with(&|piece| piece.records.clear()),
        with(&|piece| piece.last.index += 1),
        with(&|piece| piece.previous.term += 9),
        with(&|piece| piece.members = Some(members(9))),
        with(&|piece| piece.start.offset += 8),
    ];
    if let Some(header) = &piece.header {
        invalid.push(with(&|piece| piece.header = None));
        for at in [0, 12, 17, 40, 50, 60, 70, 4095] {
            invalid.push(with(&|piece| piece.header = Some(changed(header, at))));
        }
    }
    invalid
}

#[test]
fn invalid_piece_is_refused_without_a_change() {
    // Covers pieces that start the log, continue a segment, and start a segment.
    let mut begins = 0;
    for count in 1..12 {
        let (disk, mut follower, piece) = nearly_copied(count);
        let changes = disk.changes();
        let last = follower.last();
        // Padding after a payload has no checksum.
        let used = piece.records.len() - 7;
        for at in 0..used {
            let records = changed(&piece.records, at);
            let result = follower.append_copy(Piece {
                records,
                ..piece.clone()
            });
            assert!(
                matches!(result, Err(CopyError::Refused { .. })),
                "byte {at} of piece {count}"
            );
        }
        begins += usize::from(piece.header.is_some());
        for piece in invalid_pieces(&piece) {
            refusal(&mut follower, piece);
        }
        assert_eq!((disk.changes(), follower.last()), (changes, last));
        follower.append_copy(piece.clone()).unwrap();
        assert!(refusal(&mut follower, piece).contains("follow record"));
    }
    assert!(begins > 2);
}

#[test]
fn segment_of_another_cluster_is_refused() {
    let (_, leader) = leader();
    let mut pieces = pieces_after(&leader, id(0, 0));
    let disk = FaultyDisk::new(512);
    let mut follower = Log::open(disk, small(SEGMENT_LEN, 2), |_| {}).unwrap();
    let reason = refusal(&mut follower, pieces.next(1).unwrap().unwrap());
    assert!(
        reason.contains("wal-00000000 does not continue the log"),
        "{reason}"
    );
}

#[test]
fn copy_continues_after_a_full_disk() {
    let (disk, leader) = leader();
    let copy = FaultyDisk::new(512);
    copy.set_capacity(2 * u64::from(SEGMENT_LEN));
    let (mut follower, _) = open(&copy, SEGMENT_LEN, 2);
    let mut pieces = pieces_after(&leader, id(0, 0));
    let mut refused = 0;
    while let Some(piece) = pieces.next(2000).unwrap() {
        if let Err(error) = follower.append_copy(piece.clone()) {
            assert!(
                matches!(error, CopyError::Log(LogError::NoSpace { .. })),
                "{error}"
            );
            refused += 1;
            copy.set_capacity(1 << 20);
            follower.append_copy(piece).unwrap();
        }
    }
    follower.sync().unwrap();
    assert_eq!(refused, 1);
    assert_eq!(content(&copy), content(&disk));
}

/// Returns a follower that has copied the leader's first segment, with its disk and the next pieces.
fn with_first_segment(
    leader: &Log<FaultyDisk>,
) -> (FaultyDisk, Log<FaultyDisk>, PieceReader<FaultyDisk>) {
    let (disk, mut follower) = follower();
    let mut pieces = pieces_after(leader, id(0, 0));
    while follower.last() != id(2, 7) {
        let piece = pieces.next(1 << 20).unwrap().unwrap();
        follower.append_copy(piece).unwrap();
    }
    (disk, follower, pieces)
}

#[test]
fn copied_seal_is_synced_before_the_next_segment() {
    let (_, leader) = leader();
    let (copy, mut follower, _) = with_first_segment(&leader);
    // The follower becomes the leader. Its first record is in the next segment.
    assert_eq!(lead(&mut follower, 3), id(3, 8));
    assert_eq!(follower.active_segment(), 1);
    let found = open(&copy.crash(&mut |_| 0), SEGMENT_LEN, 3).1;
    assert_eq!(found.last, id(3, 8));
}

#[test]
fn empty_segment_of_another_leader_is_replaced() {
    let (disk, leader) = leader();
    let (copy, mut follower, mut pieces) = with_first_segment(&leader);
    // The follower briefly becomes the leader, and loses power just after creating a segment.
    let begun = copy.changes();
    lead(&mut follower, 3);
    let is_created = |changes: &usize| copy.at(*changes).names().contains(&file_name(1));
    let created = (begun..copy.changes()).find(is_created).unwrap();
    let copy = copy.at(created + 1).crash(&mut |_| 0);
    let (mut follower, found) = open(&copy, SEGMENT_LEN, 3);
    assert_eq!((follower.active_segment(), found.last), (1, id(2, 7)));

    copy_all(&mut pieces, &mut follower, 1 << 20);
    assert_eq!(
        open(&copy.crash(&mut |_| 0), SEGMENT_LEN, 4).1,
        content(&disk)
    );
}

#[test]
fn power_cut_during_a_copy_keeps_synced_records() {
    let (disk, leader) = leader();
    let expected = content(&disk);
    let (copy, mut follower) = follower();
    let mut pieces = pieces_after(&leader, id(0, 0));
    let mut synced = vec![(0, id(0, 0))];
    for number in 0.. {
        let Some(piece) = pieces.next(1500).unwrap() else {
            break;
        };
        follower.append_copy(piece).unwrap();
        follower.write().unwrap();
        if number % 3 == 0 {
            follower.sync().unwrap();
            synced.push((copy.changes(), follower.last()));
        }
    }
    let mut random = Random(1);
    for _ in 0..5 {
        at_every_change(&copy, 0, &mut random, |found, moment, crashed| {
            found.assert_begins(&expected);
            let reported = synced.iter().rfind(|(changes, _)| *changes <= moment);
            assert!(found.last >= reported.unwrap().1, "{:?}", found.last);
            let (mut log, _) = open(&crashed, SEGMENT_LEN, 6);
            let mut pieces = pieces_after(&leader, log.last());
            copy_all(&mut pieces, &mut log, 1 << 20);
            assert_eq!(open(&crashed.crash(&mut |_| 0), SEGMENT_LEN, 7).1, expected);
        });
    }
}

#[test]
fn link_copies_a_log_while_its_thread_writes() {
    const COUNT: u64 = 2000;
    let disk = FaultyDisk::new(4096);
    let (leader, _) = open(&disk, 8 * SEGMENT_LEN, 1);
    let copy = FaultyDisk::new(4096);
    let (mut follower, _) = open(&copy, 8 * SEGMENT_LEN, 2);
    let mut pieces = pieces_after(&leader, id(0, 0));
    let (sender, ends) = channel();
    // A short queue leads to many writes.
    let writer = LogWriter::spawn_bounded(leader, Ends(sender), 2000).unwrap();
    let handle = writer.handle();
    let appending = std::thread::spawn(move || {
        for number in 0..COUNT {
            handle.append(record(&item(number, 500))).unwrap();
        }
    });
    // Read in a tight loop, so that reads often race with a write in progress.
    let mut copied = 0;
    while copied < COUNT {
        while let Some(piece) = pieces.next(3000).unwrap() {
            follower.append_copy(piece).unwrap();
        }
        copied += ends.try_iter().map(|(count, _)| count as u64).sum::<u64>();
    }
    appending.join().unwrap();
    writer.close();
    copy_all(&mut pieces, &mut follower, 1 << 20);
    let expected = open(&disk.restart(), 8 * SEGMENT_LEN, 3).1;
    assert_eq!(expected.records.len() as u64, COUNT);
    assert_eq!(open(&copy.restart(), 8 * SEGMENT_LEN, 4).1, expected);
}
