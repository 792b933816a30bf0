//! Quarantining records and whole logs.

use bytes::Bytes;
use warren_consensus::RecordId;
use warren_storage::{
    Disk, FaultyDisk, LogError, Position, Random, Recovered, read_set_aside, remove_log,
    set_aside_log, set_aside_names,
};

use crate::replicas::{SEGMENT_LEN, content, leader, open};

fn records(disk: &FaultyDisk, name: &str) -> Vec<(RecordId, Position, Bytes)> {
    let mut found = Vec::new();
    read_set_aside(disk, name, |recovered| match recovered {
        Recovered::Record {
            id,
            position,
            payload,
            ..
        } => found.push((id, position, payload)),
        other => panic!("{other:?}"),
    })
    .unwrap();
    found
}

fn records_of_log(disk: &FaultyDisk) -> Vec<(RecordId, Position, Bytes)> {
    let records = content(disk).records.into_iter();
    records
        .map(|(id, position, _, payload)| (id, position, payload))
        .collect()
}

#[test]
fn records_survive_the_cut_and_the_removal_of_the_log() {
    let all = records_of_log(&leader().0);
    for kept in 1..all.len() {
        let (disk, mut log) = leader();
        let after = all[kept - 1].0;
        let name = log.set_aside(after).unwrap();
        let durable = disk.crash(&mut |_| 0);
        assert_eq!(records(&durable, &name), all[kept..]);
        log.cut(after).unwrap();
        drop(log);
        assert_eq!(open(&disk, SEGMENT_LEN, 7).1.last, after);
        remove_log(&disk).unwrap();
        assert_eq!(records(&disk, &name), all[kept..]);
        assert_eq!(set_aside_names(&disk).unwrap(), [name]);
    }
}

#[test]
fn power_cut_while_records_are_set_aside_loses_none() {
    let (disk, mut log) = leader();
    log.sync().unwrap();
    let all = records_of_log(&disk);
    let begun = disk.changes();
    let name = log.set_aside(all[3].0).unwrap();
    let mut random = Random(1);
    for moment in begun..=disk.changes() {
        let crashed = disk.at(moment).crash(&mut |count| random.below(count));
        let (mut log, _) = open(&crashed, SEGMENT_LEN, 7);
        assert_eq!(log.set_aside(all[3].0).unwrap(), name);
        assert_eq!(records(&crashed, &name), all[4..], "at {moment}");
    }
}

#[test]
fn full_volume_delays_setting_records_aside() {
    let (disk, mut log) = leader();
    let all = records_of_log(&disk);
    disk.set_capacity(0);
    let refused = log.set_aside(all[3].0);
    assert!(matches!(refused, Err(LogError::NoSpace { .. })));
    disk.set_capacity(1 << 30);
    let name = log.set_aside(all[3].0).unwrap();
    assert_eq!(records(&disk, &name), all[4..]);
}

#[test]
fn whole_log_is_set_aside_despite_a_power_cut_and_a_full_volume() {
    let (disk, mut log) = leader();
    log.sync().unwrap();
    drop(log);
    let all = records_of_log(&disk);
    let begun = disk.changes();
    let name = set_aside_log(&disk).unwrap().unwrap();
    let mut random = Random(1);
    for moment in begun..=disk.changes() {
        let crashed = disk.at(moment).crash(&mut |count| random.below(count));
        crashed.set_capacity(0);
        set_aside_log(&crashed).unwrap();
        assert_eq!(set_aside_names(&crashed).unwrap(), [name.as_str()]);
        assert_eq!(records(&crashed, &name), all, "at {moment}");
        assert_eq!(records_of_log(&crashed), []);
    }

    drop(open(&disk, SEGMENT_LEN, 7));
    let second = set_aside_log(&disk).unwrap().unwrap();
    assert_eq!(records(&disk, &name), all);
    for file in disk.names().iter().filter(|file| file.starts_with(&name)) {
        disk.remove(file).unwrap();
    }
    assert_eq!(set_aside_names(&disk).unwrap(), [second]);
}
