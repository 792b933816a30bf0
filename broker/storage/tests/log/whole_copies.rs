//! Copying a whole log to another node.

use warren_storage::{CheckpointPlan, FaultyDisk, Files, Log, receive_file, remove_log};

use crate::world::{item, open, record, small};

const SEGMENT_LEN: u32 = 12_288;

#[test]
fn copy_of_all_files_opens_with_the_same_records() {
    let (mut log, _) = open(FaultyDisk::new(512), small(SEGMENT_LEN, 0)).unwrap();
    for index in 0..40 {
        log.append(&record(&item(index, 500))).unwrap();
    }
    log.sync().unwrap();
    let copy = FaultyDisk::new(512);
    // Files of an earlier log.
    open(copy.clone(), small(SEGMENT_LEN, 9)).unwrap();
    remove_log(&copy).unwrap();
    assert_eq!(copy.list().unwrap(), Vec::<String>::new());
    for file in log.retention().files().unwrap() {
        let name = file.name().to_owned();
        let len = file.file_len();
        let used = file.used_len();
        receive_file(&copy, &name, len, used, file).unwrap();
    }
    let lost_power = copy.crash(&mut |_| 0);
    let (copied, found) = open(lost_power, small(SEGMENT_LEN, 1)).unwrap();
    assert_eq!(copied.last(), log.last());
    assert_eq!(found.len(), 40);
}

#[test]
fn listed_files_remain_readable_after_a_checkpoint_has_deleted_them() {
    let disk = FaultyDisk::new(512);
    let mut log = Log::open(disk.clone(), small(SEGMENT_LEN, 0), |_| {}).unwrap();
    for index in 0..40 {
        log.append(&record(&item(index, 500))).unwrap();
    }
    log.sync().unwrap();
    let before = disk.contents("wal-00000000").unwrap();
    let files = log.retention().files().unwrap();
    let plan = CheckpointPlan {
        replay_from: log.end(),
        snapshots: Vec::new(),
        live: Default::default(),
    };
    assert!(log.retention().checkpoint(plan).unwrap().deleted > 0);
    for index in 40..99 {
        log.append(&record(&item(index, 500))).unwrap();
    }
    log.sync().unwrap();
    let mut first = files.into_iter().next().expect("the log has segments");
    let mut read = Vec::new();
    std::io::Read::read_to_end(&mut first, &mut read).unwrap();
    assert_eq!(read, before);
}

#[test]
fn other_names_are_refused() {
    let disk = FaultyDisk::new(512);
    for (name, used) in [("../members", 4), ("lock", 4), ("wal-00000000", 9)] {
        assert!(
            receive_file(&disk, name, 8, used, &[0; 16][..]).is_err(),
            "{name}"
        );
    }
}
