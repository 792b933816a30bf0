//! Compares the log with a model, a list of records.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_consensus::RecordId;
use warren_storage::{FaultyDisk, Kind, Log, Record, Recovered, Tag};

use crate::world::{Item, small};

fn open(disk: FaultyDisk, segment_len: u32, seed: u64) -> (Log<FaultyDisk>, Vec<(RecordId, Item)>) {
    let mut found = Vec::new();
    let log = Log::open(
        disk,
        small(segment_len, seed),
        |recovered| match recovered {
            Recovered::Record {
                tag, id, payload, ..
            } => found.push((id, (tag, payload))),
            other => panic!("a log without checkpoints and corruption gave {other:?}"),
        },
    );
    (log.unwrap(), found)
}

#[derive(Debug, Clone)]
enum Step {
    /// Appends a record. The payload consists of several parts.
    Append(Kind, u16, Vec<Vec<u8>>),
    Write,
    Sync,
    Mark,
    /// Closes and opens the log.
    Reopen,
    /// Kills the process. Staged records are lost, and written ones are not.
    Kill,
}

fn step() -> impl Strategy<Value = Step> {
    let kind = prop_oneof![
        Just(Kind::Entry),
        Just(Kind::Compaction),
        Just(Kind::Members)
    ];
    let payload = vec(vec(any::<u8>(), 0..900), 0..4);
    let append = (kind, any::<u16>(), payload)
        .prop_map(|(kind, shard, payload)| Step::Append(kind, shard, payload));
    prop_oneof![8 => append, 1 => Just(Step::Write), 2 => Just(Step::Sync), 1 => Just(Step::Mark),
        1 => Just(Step::Reopen), 1 => Just(Step::Kill)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn log_matches_a_model_of_a_list(writer in vec(step(), 1..60), segment_pages in 3u32..7) {
        let mut disk = FaultyDisk::new(512);
        let segment_len = 4096 * segment_pages;
        let (mut log, _) = open(disk.clone(), segment_len, 0);
        let mut model: Vec<(RecordId, Item)> = Vec::new();
        let mut places = Vec::new();
        let mut written = 0;
        for (number, step) in writer.into_iter().enumerate() {
            match step {
                Step::Append(kind, shard, parts) => {
                    let tag = Tag { kind, shard };
                    let parts: Vec<Bytes> = parts.into_iter().map(Bytes::from).collect();
                    let record = Record::new(tag, parts.clone()).unwrap();
                    let segment = log.active_segment();
                    places.push(log.append(&record).unwrap());
                    if log.active_segment() != segment {
                        written = model.len();
                    }
                    model.push((log.last(), (tag, parts.concat().into())));
                }
                Step::Write => {
                    log.write().unwrap();
                    written = model.len();
                }
                Step::Sync => {
                    log.sync().unwrap();
                    written = model.len();
                }
                Step::Mark => log.mark().unwrap(),
                Step::Reopen | Step::Kill => {
                    if matches!(step, Step::Reopen) {
                        log.write().unwrap();
                        written = model.len();
                    }
                    drop(log);
                    model.truncate(written);
                    places.truncate(written);
                    disk = disk.restart();
                    let (reopened, found) = open(disk.clone(), segment_len, 1 + number as u64);
                    prop_assert_eq!(&found, &model);
                    log = reopened;
                }
            }
        }
        log.sync().unwrap();
        for (place, (_, (_, payload))) in places.iter().zip(&model) {
            prop_assert_eq!(&log.reader().read(*place).unwrap(), payload);
        }
    }
}
