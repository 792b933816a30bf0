//! Helpers for replication tests: building leader and follower logs, and comparing their content.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::mpsc::Sender;

use bytes::Bytes;
use warren_consensus::{Members, NodeId, RecordId};
use warren_storage::{
    Batch, CheckpointPlan, Completion, FaultyDisk, Kind, Log, LogEnd, LogError, Options,
    PieceReader, Position, Random, Record, Recovered, Snapshot, Tag,
};

use crate::world::{item, lead, record, small};

/// Length of a segment in bytes.
pub(crate) const SEGMENT_LEN: u32 = 12_288;

const CLUSTER: u128 = 5;

pub(crate) fn id(term: u64, index: u64) -> RecordId {
    RecordId { term, index }
}

/// The content of a log directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Content {
    /// The record before the first replayed one.
    pub(crate) previous: RecordId,
    pub(crate) last: RecordId,
    pub(crate) snapshots: Vec<Snapshot>,
    pub(crate) records: Vec<(RecordId, Position, Tag, Bytes)>,
}

impl Content {
    pub(crate) fn add(&mut self, recovered: Recovered) {
        match recovered {
            Recovered::Snapshot(snapshot) => self.snapshots.push(snapshot),
            Recovered::Record {
                tag,
                id,
                position,
                payload,
                ..
            } => self.records.push((id, position, tag, payload)),
            corrupt @ Recovered::Corrupt { .. } => panic!("{corrupt:?}"),
        }
    }

    /// Returns the records of this log after `previous` and up to `last`.
    fn between(
        &self,
        previous: RecordId,
        last: RecordId,
    ) -> Vec<&(RecordId, Position, Tag, Bytes)> {
        let indexes = previous.index + 1..=last.index;
        self.records
            .iter()
            .filter(|record| indexes.contains(&record.0.index))
            .collect()
    }

    /// Checks that this log is a prefix of `other`, with records at the same offsets. Their
    /// checkpoints may differ.
    pub(crate) fn assert_begins(&self, other: &Self) {
        let previous = self.previous.max(other.previous);
        assert!(self.last <= other.last, "{:?} {:?}", self.last, other.last);
        assert_eq!(
            self.between(previous, self.last),
            other.between(previous, self.last)
        );
    }
}

pub(crate) fn open(disk: &FaultyDisk, segment_len: u32, seed: u64) -> (Log<FaultyDisk>, Content) {
    let options = Options {
        cluster_id: CLUSTER,
        ..small(segment_len, seed)
    };
    let mut content = Content {
        previous: id(0, 0),
        last: id(0, 0),
        snapshots: Vec::new(),
        records: Vec::new(),
    };
    let log = Log::open(disk.clone(), options, |recovered| content.add(recovered)).unwrap();
    if let Some(checkpoint) = log.checkpoint() {
        content.previous = checkpoint.replay_from.last;
    }
    content.last = log.last();
    (log, content)
}

/// Returns what recovery would find if the process were killed now.
pub(crate) fn content(disk: &FaultyDisk) -> Content {
    open(&disk.restart(), SEGMENT_LEN, 9999).1
}

pub(crate) fn members(count: u64) -> Members {
    Members {
        voters: (1..=count).map(NodeId).collect(),
        learners: Vec::new(),
        limit: 0,
    }
}

pub(crate) fn members_record(count: u64) -> Record {
    let tag = Tag {
        kind: Kind::Members,
        shard: 0,
    };
    Record::new(tag, vec![members(count).encode().into()]).unwrap()
}

/// Returns a leader with three terms, six segments, a long record and two membership changes.
pub(crate) fn leader() -> (FaultyDisk, Log<FaultyDisk>) {
    let disk = FaultyDisk::new(512);
    let (mut log, _) = open(&disk, SEGMENT_LEN, 1);
    for term in 1..4 {
        lead(&mut log, term * 2);
        log.append(&members_record(term)).unwrap();
        for number in 0..5 {
            log.append(&record(&item(term * 10 + number, 800))).unwrap();
        }
        log.sync().unwrap();
        log.mark().unwrap();
        log.append(&record(&item(term * 10 + 5, 6000 * (term as usize % 2))))
            .unwrap();
    }
    log.append(&record(&item(99, 10))).unwrap();
    log.write().unwrap();
    assert_eq!(log.active_segment(), 5);
    (disk, log)
}

/// Returns an empty log with its disk.
pub(crate) fn follower() -> (FaultyDisk, Log<FaultyDisk>) {
    let disk = FaultyDisk::new(512);
    let (log, _) = open(&disk, SEGMENT_LEN, 2);
    (disk, log)
}

/// Returns the records after `last`, which the log must contain.
pub(crate) fn pieces_after(log: &Log<FaultyDisk>, last: RecordId) -> PieceReader<FaultyDisk> {
    log.reader().pieces_after(last).unwrap().unwrap()
}

/// Replicates all pieces, at most `max_bytes` at a time, and syncs the follower.
pub(crate) fn copy_all(
    pieces: &mut PieceReader<FaultyDisk>,
    follower: &mut Log<FaultyDisk>,
    max_bytes: u32,
) {
    while let Some(piece) = pieces.next(max_bytes).unwrap() {
        assert_eq!(piece.header.is_some(), piece.start.offset == 8192);
        let last = piece.last;
        follower.append_copy(piece).unwrap();
        assert_eq!(follower.last(), last);
    }
    follower.sync().unwrap();
}

/// Returns `bytes` with one bit flipped at offset `at`.
pub(crate) fn changed(bytes: &Bytes, at: usize) -> Bytes {
    let mut bytes = bytes.to_vec();
    bytes[at] ^= 1;
    bytes.into()
}

/// Simulates a power cut at every disk change since `begun`, and recovers the log from each result.
pub(crate) fn at_every_change(
    disk: &FaultyDisk,
    begun: usize,
    random: &mut Random,
    mut check: impl FnMut(Content, usize, FaultyDisk),
) {
    for moment in begun..=disk.changes() {
        let crashed = disk
            .at(moment)
            .crash(&mut |outcomes| random.below(outcomes));
        let found = open(&crashed, SEGMENT_LEN, 5000).1;
        check(found, moment, crashed);
    }
}

/// Checks that a log replays the content that a restart finds.
pub(crate) fn assert_replays_everything(log: &mut Log<FaultyDisk>, disk: &FaultyDisk) {
    let expected = content(disk);
    let mut found = Content {
        snapshots: Vec::new(),
        records: Vec::new(),
        ..expected
    };
    log.replay(|recovered| found.add(recovered)).unwrap();
    assert_eq!(found, expected);
}

/// Returns a checkpoint without snapshots, whose live records are in segment 0 and after `replay_from`.
pub(crate) fn plan_with_segment_0(replay_from: LogEnd) -> CheckpointPlan {
    CheckpointPlan {
        replay_from,
        snapshots: Vec::new(),
        live: BTreeMap::from([(0, 1)]),
    }
}

/// Returns the file of the log's last checkpoint.
pub(crate) fn checkpoint_file(log: &Log<FaultyDisk>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut file = log.retention().checkpoint_file().unwrap().unwrap();
    assert_eq!(
        file.read_to_end(&mut bytes).unwrap() as u64,
        file.used_len()
    );
    bytes
}

/// Sends the number of records and the end of each batch.
pub(crate) struct Ends(pub(crate) Sender<(usize, RecordId)>);

impl Completion for Ends {
    fn synced(&mut self, batch: Batch<'_>) {
        self.0.send((batch.records.len(), batch.end.last)).unwrap();
    }

    fn failed(&mut self, error: LogError) {
        panic!("{error}");
    }
}
