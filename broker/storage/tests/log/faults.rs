//! A failed write or sync stops the log, but a full disk doesn't. Synced records survive either
//! way.

use std::io::ErrorKind;

use warren_storage::{FaultyDisk, LogError, Random};

use crate::world::{Item, item, open, record, small};

/// Appends and syncs batches of two records until an error occurs. Returns the number of synced
/// records, all appended records, and the error.
fn run_until_failure(disk: &FaultyDisk) -> (usize, Vec<Item>, LogError) {
    let (mut log, _) = open(disk.clone(), small(12_288, 1)).unwrap();
    let mut appended = Vec::new();
    let mut synced = 0;
    let error = loop {
        let next = item(appended.len() as u64, 300);
        appended.push(next.clone());
        if let Err(error) = log.append(&record(&next)) {
            break error;
        }
        if appended.len().is_multiple_of(2) {
            if let Err(error) = log.sync() {
                break error;
            }
            synced = appended.len();
        }
    };
    let changes = disk.changes();
    assert!(matches!(
        log.append(&record(&item(0, 1))),
        Err(LogError::Stopped)
    ));
    assert!(matches!(log.write(), Err(LogError::Stopped)));
    assert!(matches!(log.sync(), Err(LogError::Stopped)));
    assert_eq!(disk.changes(), changes, "a failed log changed the disk");
    (synced, appended, error)
}

fn assert_synced_records_remain(disk: &FaultyDisk, synced: usize, appended: &[Item]) {
    let mut random = Random(5);
    for _ in 0..20 {
        let crashed = disk.crash(&mut |outcomes| random.below(outcomes));
        let (_, found) = open(crashed, small(12_288, 2)).unwrap();
        assert!(found.len() >= synced);
        assert_eq!(found, appended[..found.len()]);
    }
}

#[test]
fn failed_write_stops_the_log() {
    for count in 0..40 {
        let disk = FaultyDisk::new(512);
        drop(open(disk.clone(), small(12_288, 0)).unwrap());
        disk.fail_write_after(count, ErrorKind::Other);
        let (synced, appended, error) = run_until_failure(&disk);
        assert!(matches!(error, LogError::Io { source, .. } if source.kind() == ErrorKind::Other));
        assert_synced_records_remain(&disk, synced, &appended);
    }
}

#[test]
fn failed_sync_stops_the_log_without_retry() {
    // Opening the log needs the first sync.
    for count in 1..40 {
        let disk = FaultyDisk::new(512);
        drop(open(disk.clone(), small(12_288, 0)).unwrap());
        disk.fail_sync_after(count, ErrorKind::Other);
        let (synced, appended, error) = run_until_failure(&disk);
        assert!(matches!(error, LogError::Io { source, .. } if source.kind() == ErrorKind::Other));
        assert_synced_records_remain(&disk, synced, &appended);
    }
}

#[test]
fn log_continues_after_a_full_disk() {
    let set: [fn(&FaultyDisk, u64); 2] = [FaultyDisk::set_capacity, FaultyDisk::set_quota];
    for (segments, set) in (1..5).flat_map(|segments| set.map(|set| (segments, set))) {
        let disk = FaultyDisk::new(512);
        set(&disk, segments * 12_288 + 100);
        let (mut log, _) = open(disk.clone(), small(12_288, 1)).unwrap();
        let items: Vec<Item> = (0..200).map(|index| item(index, 300)).collect();
        let full = items
            .iter()
            .position(|item| match log.append(&record(item)) {
                Ok(_) => false,
                Err(LogError::NoSpace { .. }) => true,
                Err(error) => panic!("{error}"),
            });
        let full = full.expect("the disk is smaller than the records");
        assert!(
            full as u64 >= segments * 10,
            "only {full} records in {segments} segments"
        );
        let changes = disk.changes();
        assert!(matches!(
            log.append(&record(&items[full])),
            Err(LogError::NoSpace { .. })
        ));
        assert_eq!(disk.changes(), changes, "the retry changed the disk");
        assert_eq!(
            disk.names().len() as u64,
            segments + 1,
            "an unfinished file remains"
        );
        log.mark().unwrap();
        // The failed append has synced all earlier records.
        assert_eq!(
            open(disk.crash(&mut |_| 0), small(12_288, 2)).unwrap().1,
            items[..full]
        );
        set(&disk, 1 << 20);
        for item in &items[full..] {
            log.append(&record(item)).unwrap();
        }
        log.sync().unwrap();
        assert_eq!(
            open(disk.crash(&mut |_| 0), small(12_288, 2)).unwrap().1,
            items
        );
    }
}

#[test]
fn long_record_gets_its_own_segment() {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(disk.clone(), small(12_288, 1)).unwrap();
    let items = [
        item(0, 100),
        item(1, 50_000),
        item(2, 100),
        item(3, 4016),
        item(4, 4017),
    ];
    let positions: Vec<_> = items
        .iter()
        .map(|item| log.append(&record(item)).unwrap())
        .collect();
    log.sync().unwrap();
    for (position, item) in positions.iter().zip(&items) {
        assert_eq!(log.reader().read(*position).unwrap(), item.1);
    }
    let len = |seq| {
        disk.contents(&warren_storage::segment::file_name(seq))
            .unwrap()
            .len()
    };
    assert_eq!(
        [len(0), len(1), len(2), len(3)],
        [12_288, 61_440, 12_288, 16_384]
    );
    drop(log);
    assert_eq!(open(disk.restart(), small(12_288, 2)).unwrap().1, items);
}
