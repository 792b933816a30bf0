//! Quarantining records and whole logs.

use bytes::Bytes;
use warren_consensus::RecordId;
use warren_storage::{
    Disk, FaultyDisk, LogError, Position, Random, Recovered, quarantine_log, quarantined_names,
    read_quarantined, remove_log,
};

use crate::replicas::{SEGMENT_LEN, content, leader, open};

fn records(disk: &FaultyDisk, name: &str) -> Vec<(RecordId, Position, Bytes)> {
    let mut found = Vec::new();
    read_quarantined(disk, name, |recovered| match recovered {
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
        let name = log.quarantine(after).unwrap();
        let durable = disk.crash(&mut |_| 0);
        assert_eq!(records(&durable, &name), all[kept..]);
        log.cut(after).unwrap();
        drop(log);
        assert_eq!(open(&disk, SEGMENT_LEN, 7).1.last, after);
        remove_log(&disk).unwrap();
        assert_eq!(records(&disk, &name), all[kept..]);
        assert_eq!(quarantined_names(&disk).unwrap(), [name]);
    }
}

#[test]
fn power_cut_while_records_are_quarantined_loses_none() {
    let (disk, mut log) = leader();
    log.sync().unwrap();
    let all = records_of_log(&disk);
    let begun = disk.changes();
    let name = log.quarantine(all[3].0).unwrap();
    let mut random = Random(1);
    for moment in begun..=disk.changes() {
        let crashed = disk.at(moment).crash(&mut |count| random.below(count));
        let (mut log, _) = open(&crashed, SEGMENT_LEN, 7);
        assert_eq!(log.quarantine(all[3].0).unwrap(), name);
        assert_eq!(records(&crashed, &name), all[4..], "at {moment}");
    }
}

#[test]
fn full_volume_delays_the_quarantine() {
    let (disk, mut log) = leader();
    let all = records_of_log(&disk);
    disk.set_capacity(0);
    let refused = log.quarantine(all[3].0);
    assert!(matches!(refused, Err(LogError::NoSpace { .. })));
    disk.set_capacity(1 << 30);
    let name = log.quarantine(all[3].0).unwrap();
    assert_eq!(records(&disk, &name), all[4..]);
}

#[test]
fn whole_log_is_quarantined_despite_a_power_cut_and_a_full_volume() {
    let (disk, mut log) = leader();
    log.sync().unwrap();
    drop(log);
    let all = records_of_log(&disk);
    let begun = disk.changes();
    let name = quarantine_log(&disk).unwrap().unwrap();
    let mut random = Random(1);
    for moment in begun..=disk.changes() {
        let crashed = disk.at(moment).crash(&mut |count| random.below(count));
        crashed.set_capacity(0);
        quarantine_log(&crashed).unwrap();
        assert_eq!(quarantined_names(&crashed).unwrap(), [name.as_str()]);
        assert_eq!(records(&crashed, &name), all, "at {moment}");
        assert_eq!(records_of_log(&crashed), []);
    }

    drop(open(&disk, SEGMENT_LEN, 7));
    let second = quarantine_log(&disk).unwrap().unwrap();
    assert_eq!(records(&disk, &name), all);
    for file in disk.names().iter().filter(|file| file.starts_with(&name)) {
        disk.remove(file).unwrap();
    }
    assert_eq!(quarantined_names(&disk).unwrap(), [second]);
}
