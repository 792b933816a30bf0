//! Logs in real directories, their permissions, and reading records by position.

use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use warren_storage::{DirectoryError, FaultyDisk, FileDisk, Options, ReadError};

use crate::world::{item, open, record, small};

/// A directory for one test, which is deleted when it is dropped.
pub(crate) struct Scratch(pub(crate) PathBuf);

impl Scratch {
    pub(crate) fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("warren-{name}-{}", std::process::id()));
        Self(path)
    }
}

impl Drop for Scratch {
    #[expect(clippy::disallowed_methods, reason = "the test's own directory")]
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[test]
fn second_process_on_one_directory_is_rejected() {
    let directory = Scratch::new("second_broker");
    let first = FileDisk::open(&directory.0).unwrap();
    let error = FileDisk::open(&directory.0).unwrap_err();
    assert!(matches!(error, DirectoryError::InUse { .. }));
    assert!(
        error.to_string().contains("in use by another broker"),
        "{error}"
    );
    drop(first);
    FileDisk::open(&directory.0).unwrap();
}

#[test]
fn closed_log_can_be_reopened_immediately() {
    struct IgnoreEvents;
    impl warren_storage::Completion for IgnoreEvents {
        fn synced(&mut self, _: warren_storage::Batch<'_>) {}
        fn failed(&mut self, error: warren_storage::LogError) {
            panic!("{error}");
        }
    }
    let directory = Scratch::new("closed_log");
    for index in 0..5 {
        let (log, found) = open(FileDisk::open(&directory.0).unwrap(), Options::default()).unwrap();
        assert_eq!(found.len(), index);
        let writer = warren_storage::LogWriter::spawn(log, IgnoreEvents).unwrap();
        writer
            .handle()
            .append(record(&item(index as u64, 10)))
            .unwrap();
        writer.close();
    }
}

#[test]
fn error_for_an_invalid_directory_contains_its_path() {
    let error = FileDisk::open("/proc/warren/data").unwrap_err();
    assert!(error.to_string().contains("/proc/warren/data"), "{error}");
}

/// Returns the permissions of a directory, and of the files in it without duplicates.
#[expect(clippy::disallowed_methods, reason = "the test's own directory")]
fn modes(directory: &Path) -> (u32, Vec<u32>) {
    let mode = |path: &Path| std::fs::metadata(path).unwrap().mode() & 0o7777;
    let files = std::fs::read_dir(directory)
        .unwrap()
        .map(|entry| mode(&entry.unwrap().path()));
    let mut files: Vec<_> = files.collect();
    files.sort_unstable();
    files.dedup();
    (mode(directory), files)
}

#[test]
fn new_directory_is_private() {
    let directory = Scratch::new("private");
    let inner = directory.0.join("data/log");
    let (mut log, _) = open(FileDisk::open(&inner).unwrap(), small(12_288, 1)).unwrap();
    for index in 0..20 {
        log.append(&record(&item(index, 1_000))).unwrap();
    }
    log.sync().unwrap();
    assert_eq!(modes(&inner), (0o700, vec![0o600]), "segments and lock");
    assert_eq!(
        modes(&directory.0.join("data")),
        (0o700, vec![0o700]),
        "the missing parent directories"
    );
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test's own directory")]
fn readable_directory_becomes_private() {
    let directory = Scratch::new("set_mode");
    let (mut log, _) = open(FileDisk::open(&directory.0).unwrap(), small(12_288, 1)).unwrap();
    log.append(&record(&item(0, 1_000))).unwrap();
    log.sync().unwrap();
    drop(log);
    let set_mode = |path: &Path, mode| {
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap()
    };
    for entry in std::fs::read_dir(&directory.0).unwrap() {
        set_mode(&entry.unwrap().path(), 0o644);
    }
    set_mode(&directory.0, 0o755);
    let target = Scratch::new("link_target");
    std::fs::write(&target.0, "data").unwrap();
    set_mode(&target.0, 0o644);
    std::os::unix::fs::symlink(&target.0, directory.0.join("link")).unwrap();
    let disk = FileDisk::open(&directory.0).unwrap();
    assert!(disk.is_private().unwrap());
    assert_eq!(
        std::fs::metadata(&target.0).unwrap().mode() & 0o777,
        0o644,
        "the target of a link must not change"
    );
    std::fs::remove_file(directory.0.join("link")).unwrap();
    std::fs::remove_file(&target.0).unwrap();
    assert_eq!(modes(&directory.0), (0o700, vec![0o600]));
}

#[test]
fn records_of_all_sizes_round_trip_on_disk() {
    let directory = Scratch::new("all_sizes");
    let options = || Options {
        segment_len: 64 << 20,
        ..Options::default()
    };
    let mut items = Vec::new();
    {
        let (mut log, found) = open(FileDisk::open(&directory.0).unwrap(), options()).unwrap();
        assert_eq!(found, []);
        let reader = log.reader();
        for (index, len) in [0, 1, 7, 8, 4095, 4096, 4097, 900_000, 16 << 20, 24 << 20, 3]
            .into_iter()
            .enumerate()
        {
            let next = item(index as u64, len);
            let position = log.append(&record(&next)).unwrap();
            log.sync().unwrap();
            assert_eq!(reader.read(position).unwrap(), next.1);
            items.push(next);
        }
        assert_eq!(log.retention().segments(), [0, 1]);
    }
    let (_, found) = open(FileDisk::open(&directory.0).unwrap(), options()).unwrap();
    assert!(found == items, "the payloads differ");
}

#[test]
fn many_parts_are_written_completely() {
    let directory = Scratch::new("many_parts");
    let (mut log, _) = open(FileDisk::open(&directory.0).unwrap(), Options::default()).unwrap();
    let whole = item(0, 1500 * 5000).1;
    let parts = (0..1500)
        .map(|part| whole.slice(part * 5000..(part + 1) * 5000))
        .collect();
    let position = log
        .append(&warren_storage::Record::new(item(0, 0).0, parts).unwrap())
        .unwrap();
    log.sync().unwrap();
    assert!(
        log.reader().read(position).unwrap() == whole,
        "the payloads differ"
    );
    let part = log
        .reader()
        .read_part(position.part(7_000_003, 64).unwrap())
        .unwrap();
    assert_eq!(part, whole.slice(7_000_003..7_000_067));
    assert_eq!(position.part(1500 * 5000, 1), None);
}

#[test]
fn foreign_position_is_rejected() {
    let (mut log, _) = open(FaultyDisk::new(512), small(12_288, 1)).unwrap();
    let good = log.append(&record(&item(0, 100))).unwrap();
    log.sync().unwrap();
    for position in [
        warren_storage::Position { offset: 0, ..good },
        warren_storage::Position {
            offset: u32::MAX,
            ..good
        },
        warren_storage::Position { len: 5000, ..good },
    ] {
        assert!(
            matches!(log.reader().read(position), Err(ReadError::Outside { .. })),
            "{position:?}"
        );
    }
    let shifted = warren_storage::Position {
        offset: good.offset + 8,
        len: good.len - 8,
        ..good
    };
    assert!(matches!(
        log.reader().read(shifted),
        Err(ReadError::Corrupt { .. })
    ));
}
