//! Installing the leader's checkpoint on followers, and keeping segments for lagging followers.

use std::collections::BTreeMap;
use std::sync::mpsc::channel;

use warren_consensus::RecordId;
use warren_storage::segment::RECORD_HEADER_LEN;
use warren_storage::{
    CheckpointPlan, CopyError, FaultyDisk, Log, LogWriter, Random, ReadError, Snapshot,
};

use crate::replicas::{
    Ends, SEGMENT_LEN, assert_replays_everything, at_every_change, changed, checkpoint_file,
    content, copy_all, follower, id, leader, open, pieces_after, plan_with_segment_0,
};
use crate::world::{item, lead, record};

/// Writes a checkpoint on the leader that retains segments 1 and 3. Returns it and the last record
/// that it waits for.
fn checkpoint(leader: &mut Log<FaultyDisk>) -> (Vec<u8>, RecordId) {
    leader.sync().unwrap();
    let end = leader.end();
    leader.append(&record(&item(50, 10))).unwrap();
    leader.sync().unwrap();
    let snapshot = Snapshot {
        shard: 3,
        last: leader.last(),
        payload: item(7, 3000).1,
    };
    let plan = CheckpointPlan {
        replay_from: end,
        snapshots: vec![snapshot],
        live: BTreeMap::from([(1, 10), (3, 10)]),
    };
    leader.retention().checkpoint(plan).unwrap();
    (checkpoint_file(leader), leader.last())
}

#[test]
fn installed_checkpoint_deletes_the_same_segments() {
    let (disk, mut leader) = leader();
    let (copy, mut follower) = follower();
    let mut pieces = pieces_after(&leader, id(0, 0));
    copy_all(&mut pieces, &mut follower, 1 << 20);
    let before = content(&copy);
    let (bytes, last) = checkpoint(&mut leader);
    let retention = follower.retention();
    let install = |bytes: &[u8], last| retention.install(bytes, bytes.len() as u64, last);

    let early = install(&bytes, last);
    assert!(matches!(early, Err(CopyError::Refused { reason }) if reason.contains("is synced")));
    copy_all(&mut pieces, &mut follower, 1 << 20);
    for at in 0..bytes.len() {
        let corrupt = changed(&bytes.clone().into(), at);
        assert!(
            matches!(install(&corrupt, last), Err(CopyError::Refused { .. })),
            "byte {at}"
        );
    }
    let interrupted = retention.install(&bytes[..2000], bytes.len() as u64, last);
    assert!(matches!(interrupted, Err(CopyError::Read(_))));
    assert_eq!(content(&copy).previous, before.previous);
    assert_eq!(copy.names().len(), 7, "an unfinished file remains");

    let begun = copy.changes();
    let installed = install(&bytes, last).unwrap();
    assert_eq!(Some(installed), leader.checkpoint());
    assert_eq!(retention.segments(), leader.retention().segments());
    assert_eq!(content(&copy), content(&disk));
    at_every_change(&copy, begun, &mut Random(1), |found, moment, _| {
        let is_new = !found.snapshots.is_empty();
        assert!(is_new || moment < copy.changes());
        assert_eq!(found.last, last);
        found.assert_begins(&content(&copy));
    });
}

#[test]
fn copy_reuses_the_files_of_deleted_segments() {
    let (_, mut leader) = leader();
    let (copy, mut follower) = follower();
    let mut pieces = pieces_after(&leader, id(0, 0));
    copy_all(&mut pieces, &mut follower, 1 << 20);
    let (bytes, last) = checkpoint(&mut leader);
    copy_all(&mut pieces, &mut follower, 1 << 20);
    let spares = || {
        let names = copy.names();
        names
            .iter()
            .filter(|name| name.starts_with("spare-"))
            .count()
    };
    assert_eq!(spares(), 0);
    let installed = follower
        .retention()
        .install(bytes.as_slice(), bytes.len() as u64, last);
    installed.unwrap();
    // Segment 2 is longer than usual, because it has a long record.
    assert_eq!(spares(), 2, "the files of segments 0 and 4");
    for expected in [1, 0] {
        let segment = leader.active_segment();
        while leader.active_segment() == segment {
            leader.append(&record(&item(60, 800))).unwrap();
        }
        leader.sync().unwrap();
        copy_all(&mut pieces, &mut follower, 1 << 20);
        assert_eq!(spares(), expected);
    }
}

#[test]
fn checkpoint_of_a_different_log_is_refused() {
    let (_, mut leader) = leader();
    let (bytes, last) = checkpoint(&mut leader);
    let (_, mut other) = self::leader();
    other.cut(id(6, leader.last().index - 3)).unwrap();
    lead(&mut other, 6);
    for number in 0..5 {
        other.append(&record(&item(number, 100))).unwrap();
    }
    other.sync().unwrap();
    let refused = other
        .retention()
        .install(bytes.as_slice(), bytes.len() as u64, last);
    assert!(
        matches!(refused, Err(CopyError::Refused { .. })),
        "{refused:?}"
    );
}

#[test]
fn segments_for_a_slow_follower_are_kept() {
    let (disk, mut leader) = leader();
    leader.sync().unwrap();
    let retention = leader.retention();
    let slow = id(4, 13);
    let replay_from = leader.end();
    let checkpoint = || {
        retention
            .checkpoint(plan_with_segment_0(replay_from))
            .unwrap();
        retention.segments()
    };
    assert!(retention.keep_after(&[slow.index, leader.last().index], 1 << 20));
    assert_eq!(checkpoint(), [0, 2, 3, 4, 5]);
    let disk = disk.restart();
    let (reopened, _) = open(&disk, SEGMENT_LEN, 2);
    for log in [&leader, &reopened] {
        assert_eq!(log.retention().segments(), [0, 2, 3, 4, 5]);
        assert!(log.terms().contains(slow) && log.terms().contains(id(2, 11)));
        let mut pieces = pieces_after(log, slow);
        assert_eq!(pieces.next(1).unwrap().unwrap().previous, slow);
        assert!(log.reader().pieces_after(id(2, 1)).unwrap().is_none());
        assert!(!log.retention().keep_after(&[1], 1 << 20));
    }
    assert_eq!(reopened.terms().oldest(), retention.oldest());

    // A follower that has only record 1 has to copy the whole log. The other one can still continue.
    assert!(!retention.keep_after(&[1, slow.index], 1 << 20));
    assert_eq!(checkpoint(), [0, 2, 3, 4, 5]);

    let mut pieces = pieces_after(&leader, slow);
    assert!(!retention.keep_after(&[slow.index], 20_000));
    assert_eq!(checkpoint(), [0, 5]);
    let deleted = std::iter::from_fn(|| pieces.next(1 << 20).transpose()).find_map(Result::err);
    assert!(matches!(deleted, Some(ReadError::Deleted { .. })));
    assert!(leader.reader().pieces_after(slow).unwrap().is_none());
}

#[test]
fn follower_becomes_leader_without_closing_its_log() {
    let (_, mut leader) = leader();
    let (bytes, last) = checkpoint(&mut leader);
    let (copy, mut follower) = follower();
    let (_, full) = self::leader();
    let mut pieces = pieces_after(&full, id(0, 0));
    copy_all(&mut pieces, &mut follower, 1 << 20);
    let mut pieces = pieces_after(&leader, follower.last());
    copy_all(&mut pieces, &mut follower, 1 << 20);
    follower
        .retention()
        .install(bytes.as_slice(), bytes.len() as u64, last)
        .unwrap();

    lead(&mut follower, 8);
    assert_replays_everything(&mut follower, &copy);
    // After the checkpoint come a 10-byte record and the first record of the new term.
    let expected = 2 * RECORD_HEADER_LEN + 10_u32.next_multiple_of(8);
    assert_eq!(follower.bytes_since_checkpoint(), u64::from(expected));

    let (sender, ends) = channel();
    let reader = follower.reader();
    let next = id(8, follower.last().index + 1);
    let mut pieces = reader.pieces_after(follower.last()).unwrap().unwrap();
    let writer = LogWriter::spawn(follower, Ends(sender)).unwrap();
    writer.handle().append(record(&item(1, 10))).unwrap();
    assert_eq!(ends.recv().unwrap(), (1, next));
    assert_eq!(pieces.next(1 << 20).unwrap().unwrap().last, next);
    writer.close();
}
