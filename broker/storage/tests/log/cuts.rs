//! Truncation: a follower removes records that its leader doesn't have.

use warren_storage::segment::file_name;
use warren_storage::{CopyError, LogError, Random};

use crate::replicas::{
    SEGMENT_LEN, at_every_change, content, copy_all, id, leader, open, pieces_after,
    plan_with_segment_0,
};
use crate::world::{item, lead, record};

#[test]
fn cut_removes_all_later_records() {
    let (disk, leader) = leader();
    let expected = content(&disk);
    for index in 0..=leader.last().index {
        let last = [0, 2, 4, 6]
            .map(|term| id(term, index))
            .into_iter()
            .find(|id| leader.terms().contains(*id))
            .unwrap();
        let disk = disk.restart();
        let (mut log, _) = open(&disk, SEGMENT_LEN, 2);
        log.cut(last).unwrap();
        assert_eq!(log.last(), last);
        let end = log.end();
        for crashed in [disk.crash(&mut |_| 0), disk.restart()] {
            let (reopened, found) = open(&crashed, SEGMENT_LEN, 3);
            assert_eq!(found.last, last);
            found.assert_begins(&expected);
            assert_eq!((reopened.end(), reopened.terms()), (end, log.terms()));
        }
        // After truncation, the log accepts either the same records again or different ones.
        let mut pieces = pieces_after(&leader, last);
        if index % 2 == 0 {
            copy_all(&mut pieces, &mut log, 3000);
            assert_eq!(content(&disk), expected);
        } else {
            assert_eq!(lead(&mut log, 9).term, 9);
            log.append(&record(&item(5, 3000))).unwrap();
            log.sync().unwrap();
            let (_, found) = open(&disk.crash(&mut |_| 0), SEGMENT_LEN, 4);
            assert_eq!(found.last, log.last());
            assert_eq!(found.records.last().unwrap().3, item(5, 3000).1);
        }
    }
}

#[test]
fn cut_refuses_unknown_records_and_those_before_the_checkpoint() {
    let (disk, mut leader) = leader();
    leader.sync().unwrap();
    let last = leader.last();
    let plan = plan_with_segment_0(leader.end());
    leader.retention().checkpoint(plan).unwrap();
    let changes = disk.changes();
    for record in [
        id(5, last.index),
        id(6, last.index + 1),
        id(6, last.index - 1),
        id(2, 2),
        id(0, 0),
    ] {
        assert!(
            matches!(leader.cut(record), Err(CopyError::Refused { .. })),
            "{record}"
        );
    }
    assert_eq!(disk.changes(), changes);
    leader.cut(last).unwrap();
    leader.append(&record(&item(1, 10))).unwrap();
    leader.cut(last).unwrap();
    assert_eq!(content(&disk).last, last);
}

#[test]
fn cut_works_on_a_full_disk() {
    let (disk, leader) = leader();
    let last = id(6, leader.last().index - 1);
    drop(leader);
    let disk = disk.restart();
    let (mut log, _) = open(&disk, SEGMENT_LEN, 2);
    let used: usize = disk
        .names()
        .iter()
        .map(|name| disk.contents(name).unwrap().len())
        .sum();
    disk.set_capacity(used as u64);
    assert!(matches!(
        log.cut(last),
        Err(CopyError::Log(LogError::NoSpace { .. }))
    ));
    assert_eq!(disk.names().len(), 7, "an unfinished file remains");
    // Room for one file is enough, even if a spare file is occupying it.
    let len = disk.contents(&file_name(5)).unwrap().len();
    disk.set_contents("spare-1-12288", &[1; SEGMENT_LEN as usize]);
    drop(log);
    let disk = disk.restart();
    disk.set_capacity((used + len) as u64);
    let (mut log, _) = open(&disk, SEGMENT_LEN, 3);
    log.cut(last).unwrap();
    assert_eq!(content(&disk).last, last);
}

#[test]
fn power_cut_during_a_cut_leaves_the_first_records() {
    let (disk, leader) = leader();
    let expected = content(&disk);
    let mut random = Random(1);
    for last in [
        id(2, 1),
        id(2, 4),
        id(4, 13),
        id(6, leader.last().index - 2),
    ] {
        assert!(leader.terms().contains(last), "{last}");
        let disk = disk.restart();
        let (mut log, _) = open(&disk, SEGMENT_LEN, 2);
        let begun = disk.changes();
        log.cut(last).unwrap();
        let done = disk.changes();
        for _ in 0..5 {
            at_every_change(&disk, begun, &mut random, |found, moment, _| {
                found.assert_begins(&expected);
                assert!(found.last >= last);
                assert!(
                    moment < done || found.last == last,
                    "removed records returned"
                );
            });
        }
    }
}
