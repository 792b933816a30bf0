//! Power cuts under a small message store that uses the log as a broker does.
//!
//! Message bodies stay where they were written, and snapshots contain their positions. Checkpoints
//! delete segments without live records, and compaction moves live records. After any power cut the
//! log must open with the old or the new checkpoint, and with every synced record after it. All
//! stored bodies must be readable.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use warren_consensus::RecordId;
use warren_storage::{
    CheckpointPlan, FaultyDisk, Kind, Log, LogEnd, LogReader, Position, Random, Record, Recovered,
    Snapshot, Tag,
};

use crate::crash::Outcomes;
use crate::world::{for_each_seed, item, record, small};

const SHARDS: u16 = 3;

/// Position of each stored body, by ID.
type State = BTreeMap<u64, Position>;

/// Command byte at the start of a payload, followed by an 8-byte body ID and the body.
const PUT: u8 = 1;
const REMOVE: u8 = 2;

fn payload(command: u8, id: u64, body: &[u8]) -> Bytes {
    [&[command], id.to_be_bytes().as_slice(), body]
        .concat()
        .into()
}

/// A record of the log and its position.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Logged {
    id: RecordId,
    tag: Tag,
    position: Position,
    payload: Bytes,
}

impl Logged {
    /// Returns the ID of the stored or removed body.
    fn body(&self) -> u64 {
        (&self.payload[1..]).get_u64()
    }

    fn is_put(&self) -> bool {
        self.tag.kind == Kind::Entry && self.payload[0] == PUT
    }

    fn apply(&self, state: &mut State) {
        let body = self.body();
        if self.is_put() {
            state.insert(body, self.position);
        } else if self.tag.kind == Kind::Entry {
            state.remove(&body);
        } else {
            state
                .entry(body)
                .and_modify(|position| *position = self.position);
        }
    }
}

/// Returns a snapshot of each shard.
fn snapshots(state: &State) -> Vec<Snapshot> {
    let of_shard = |shard: u16| {
        let mut payload = Vec::new();
        for (id, position) in state
            .iter()
            .filter(|(id, _)| *id % u64::from(SHARDS) == u64::from(shard))
        {
            payload.put_u64(*id);
            payload.put_u32(position.segment);
            payload.put_u32(position.offset);
            payload.put_u32(position.len);
        }
        Snapshot {
            shard,
            last: RecordId {
                term: 7,
                index: state.len() as u64,
            },
            payload: payload.into(),
        }
    };
    (0..SHARDS).map(of_shard).collect()
}

fn restored(snapshots: &[Snapshot]) -> State {
    let mut state = State::new();
    for mut payload in snapshots.iter().map(|snapshot| snapshot.payload.clone()) {
        while payload.has_remaining() {
            let id = payload.get_u64();
            let segment = payload.get_u32();
            let offset = payload.get_u32();
            let len = payload.get_u32();
            state.insert(
                id,
                Position {
                    segment,
                    offset,
                    len,
                },
            );
        }
    }
    state
}

fn live(state: &State) -> BTreeMap<u32, u64> {
    let mut live = BTreeMap::new();
    for position in state.values() {
        *live.entry(position.segment).or_default() += u64::from(position.len);
    }
    live
}

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Stores a body with this number of bytes.
    Put(usize),
    /// Removes a stored body. The number selects it.
    Remove(usize),
    /// Copies the oldest body to the end of the log.
    Compact,
    Write,
    Sync,
    /// Writes a checkpoint at an earlier synced position. The number selects it, and 0 is the last
    /// one.
    Checkpoint(usize),
}
use Step::{Checkpoint, Compact, Put, Remove, Sync, Write};

/// A synced position, and the number of changes of the disk when it was reported.
#[derive(Clone, Copy)]
struct SyncedPoint {
    changes: usize,
    /// Number of synced records.
    records: usize,
    end: LogEnd,
}

/// A completed checkpoint.
#[derive(Clone)]
struct TakenCheckpoint {
    /// Number of changes of the disk before and after it.
    begun: usize,
    done: usize,
    plan: CheckpointPlan,
    /// Number of records before its replay position.
    records: usize,
}

/// The records, synced positions and checkpoints that were written to a disk.
#[derive(Clone)]
struct Store {
    disk: FaultyDisk,
    segment_len: u32,
    logged: Vec<Logged>,
    synced_points: Vec<SyncedPoint>,
    checkpoints: Vec<TakenCheckpoint>,
}

/// Result of opening a log.
#[derive(PartialEq, Eq, Debug)]
struct Found {
    checkpoint: u64,
    snapshots: Vec<Snapshot>,
    logged: Vec<Logged>,
}

fn open(disk: &FaultyDisk, segment_len: u32, seed: u64) -> (Log<FaultyDisk>, Found) {
    let mut found = Found {
        checkpoint: 0,
        snapshots: Vec::new(),
        logged: Vec::new(),
    };
    let log = Log::open(
        disk.clone(),
        small(segment_len, seed),
        |recovered| match recovered {
            Recovered::Snapshot(snapshot) => found.snapshots.push(snapshot),
            Recovered::Record {
                tag,
                id,
                position,
                payload,
                ..
            } => found.logged.push(Logged {
                id,
                tag,
                position,
                payload,
            }),
            corrupt @ Recovered::Corrupt { .. } => panic!("{corrupt:?}"),
        },
    );
    let log = log.unwrap();
    found.checkpoint = log.checkpoint().map_or(0, |checkpoint| checkpoint.number);
    (log, found)
}

impl Store {
    fn new(block_len: usize, segment_len: u32) -> Self {
        let disk = FaultyDisk::new(block_len);
        Self {
            disk,
            segment_len,
            logged: Vec::new(),
            synced_points: Vec::new(),
            checkpoints: Vec::new(),
        }
    }

    /// Opens the disk and runs the steps.
    fn run(&mut self, seed: u64, steps: &[Step]) {
        let (mut log, found) = open(&self.disk, self.segment_len, seed);
        self.check_found(&found, 0);
        self.synced_point(&log);
        for step in steps {
            self.step(&mut log, *step);
        }
    }

    fn step(&mut self, log: &mut Log<FaultyDisk>, step: Step) {
        let state = self.state(self.logged.len());
        let oldest = state.iter().min_by_key(|(_, position)| **position);
        match step {
            Put(len) => {
                let puts = self.logged.iter().filter(|logged| logged.is_put());
                let id = puts.map(|logged| logged.body() + 1).max().unwrap_or(0);
                self.append(log, Kind::Entry, payload(PUT, id, &item(id, len).1));
            }
            Remove(which) => {
                if let Some(id) = state.keys().nth(which % state.len().max(1)) {
                    self.append(log, Kind::Entry, payload(REMOVE, *id, &[]));
                }
            }
            Compact => {
                if let Some((_, position)) = oldest {
                    log.sync().unwrap();
                    let payload = log.reader().read(*position).unwrap();
                    self.append(log, Kind::Compaction, payload);
                }
            }
            Write => log.write().unwrap(),
            Sync => {
                log.sync().unwrap();
                self.synced_point(log);
            }
            Checkpoint(back) => self.checkpoint(log, back),
        }
    }

    fn append(&mut self, log: &mut Log<FaultyDisk>, kind: Kind, payload: Bytes) {
        let tag = Tag { kind, shard: 0 };
        let position = log
            .append(&Record::new(tag, vec![payload.clone()]).unwrap())
            .unwrap();
        self.logged.push(Logged {
            id: log.last(),
            tag,
            position,
            payload,
        });
    }

    fn synced_point(&mut self, log: &Log<FaultyDisk>) {
        let changes = self.disk.changes();
        let records = self.logged.len();
        self.synced_points.push(SyncedPoint {
            changes,
            records,
            end: log.end(),
        });
    }

    fn checkpoint(&mut self, log: &Log<FaultyDisk>, back: usize) {
        let last = self
            .checkpoints
            .last()
            .map(|checkpoints| checkpoints.plan.replay_from);
        let possible: Vec<SyncedPoint> = self
            .synced_points
            .iter()
            .copied()
            .filter(|synced_point| Some(synced_point.end) >= last)
            .collect();
        let SyncedPoint { records, end, .. } = possible[possible.len() - 1 - back % possible.len()];
        let state = self.state(records);
        let plan = CheckpointPlan {
            replay_from: end,
            snapshots: snapshots(&state),
            live: live(&state),
        };
        let begun = self.disk.changes();
        log.retention().checkpoint(plan.clone()).unwrap();
        self.checkpoints.push(TakenCheckpoint {
            begun,
            done: self.disk.changes(),
            plan,
            records,
        });
    }

    /// Returns the state after the first `records` records.
    fn state(&self, records: usize) -> State {
        let mut state = State::new();
        self.logged[..records]
            .iter()
            .for_each(|logged| logged.apply(&mut state));
        state
    }

    /// Checks that `found` contains what was written, and all records that were synced after
    /// `changes` changes. Returns the number of records that have an effect.
    fn check_found(&self, found: &Found, changes: usize) -> usize {
        let done = self
            .checkpoints
            .iter()
            .filter(|checkpoints| checkpoints.done <= changes)
            .count() as u64;
        let begun = self
            .checkpoints
            .iter()
            .filter(|checkpoints| checkpoints.begun < changes)
            .count() as u64;
        let number = found.checkpoint;
        assert!(
            (done..=begun.max(done)).contains(&number),
            "checkpoint {number}, but {done} of {begun} were finished"
        );
        let checkpoints = number
            .checked_sub(1)
            .map(|index| &self.checkpoints[index as usize]);
        assert_eq!(
            found.snapshots,
            checkpoints.map_or_else(Vec::new, |checkpoints| checkpoints.plan.snapshots.clone())
        );
        let first = checkpoints.map_or(0, |checkpoints| checkpoints.records);
        let all = first + found.logged.len();
        let synced = self
            .synced_points
            .iter()
            .filter(|synced_point| synced_point.changes <= changes);
        let synced = synced
            .map(|synced_point| synced_point.records)
            .max()
            .unwrap_or(0);
        assert!(all >= synced, "{all} of {synced} synced records are there");
        assert_eq!(found.logged, self.logged[first..all]);
        all
    }

    /// Checks that all bodies in the state after `records` records are readable.
    fn check_bodies(&self, reader: &LogReader<FaultyDisk>, records: usize) {
        for (id, position) in self.state(records) {
            let mut puts = self.logged[..records].iter();
            let put = puts
                .find(|logged| logged.is_put() && logged.body() == id)
                .expect("it was put before");
            assert_eq!(reader.read(position).unwrap(), put.payload, "body {id}");
        }
    }

    /// Opens the log after a power cut, checks its content, and continues to use it.
    fn check(&self, crashed: &FaultyDisk, changes: usize, random: &mut Random) {
        let untouched = crashed.restart();
        let (mut log, found) = open(crashed, self.segment_len, 1001);
        let records = self.check_found(&found, changes);
        assert_eq!(
            restored(&found.snapshots),
            self.state(records - found.logged.len())
        );
        self.check_bodies(&log.reader(), records);
        self.check_segments(&log, &found);
        // Cut the power at every point during and after recovery.
        for moment in 0..=crashed.changes() {
            let again = crashed
                .at(moment)
                .crash(&mut |outcomes| random.below(outcomes));
            assert_eq!(
                open(&again, self.segment_len, 1002).1,
                found,
                "the second opening returns different data"
            );
        }
        assert_eq!(
            open(&untouched, self.segment_len, 1003).1,
            found,
            "the second opening returns different data"
        );
        // Append a record, write a checkpoint and cut the power again.
        let next = item(1_000_000, 700);
        log.append(&record(&next)).unwrap();
        log.sync().unwrap();
        let plan = CheckpointPlan {
            replay_from: log.end(),
            snapshots: snapshots(&self.state(records)),
            live: live(&self.state(records)),
        };
        log.retention().checkpoint(plan.clone()).unwrap();
        drop(log);
        let (log, again) = open(&crashed.crash(&mut |_| 0), self.segment_len, 1004);
        assert_eq!(
            (again.snapshots, again.logged),
            (plan.snapshots, Vec::new())
        );
        self.check_bodies(&log.reader(), records);
    }

    /// Checks that all remaining segments are needed.
    fn check_segments(&self, log: &Log<FaultyDisk>, found: &Found) {
        let Some(index) = found.checkpoint.checked_sub(1) else {
            return;
        };
        let plan = &self.checkpoints[index as usize].plan;
        for seq in log.retention().segments() {
            let needed = seq >= plan.replay_from.point.segment || plan.live.contains_key(&seq);
            assert!(needed, "segment {seq} remains, but is not needed");
        }
    }

    /// Continues with the disk after a crash.
    fn continue_with(&mut self, disk: FaultyDisk, changes: usize) {
        let (log, found) = open(&disk, self.segment_len, 3000 + self.logged.len() as u64);
        let records = self.check_found(&found, changes);
        self.logged.truncate(records);
        self.checkpoints.truncate(found.checkpoint as usize);
        self.synced_points.retain(|synced_point| {
            synced_point.records <= records && synced_point.changes <= changes
        });
        self.synced_points.push(SyncedPoint {
            changes: 0,
            records,
            end: log.end(),
        });
        drop(log);
        // Recovery has synced everything.
        self.disk = disk.crash(&mut |_| 0);
        self.synced_points
            .iter_mut()
            .for_each(|synced_point| synced_point.changes = 0);
        self.checkpoints
            .iter_mut()
            .for_each(|checkpoints| (checkpoints.begun, checkpoints.done) = (0, 0));
    }
}

/// Tests every possible result of a power cut at every point in these steps. Returns the number of
/// tested crashes.
fn test_every_crash(block_len: usize, segment_len: u32, steps: &[Step]) -> usize {
    let mut store = Store::new(block_len, segment_len);
    store.run(1, steps);
    let mut random = Random(1);
    let mut crashes = 0;
    for changes in 0..=store.disk.changes() {
        let then = store.disk.at(changes);
        let mut outcomes = Outcomes::default();
        loop {
            let crashed = then.crash(&mut |count| outcomes.choose(count));
            store.check(&crashed, changes, &mut random);
            crashes += 1;
            if !outcomes.advance() {
                break;
            }
        }
    }
    crashes
}

/// Returns steps that store and sync one body at a time, so that each power cut affects few blocks.
fn synced_puts(count: usize, len: usize) -> Vec<Step> {
    (0..count).flat_map(|_| [Put(len), Sync]).collect()
}

#[test]
fn crash_around_a_checkpoint_leaves_a_valid_one() {
    let steps = [
        Put(20),
        Put(300),
        Sync,
        Put(50),
        Checkpoint(0),
        Put(40),
        Sync,
        Checkpoint(1),
        Checkpoint(0),
        Put(9),
    ];
    let crashes = [512, 4096].map(|block_len| test_every_crash(block_len, 12_288, &steps));
    assert!(crashes[0] > 100 && crashes[1] > 50, "{crashes:?}");
}

#[test]
fn crash_around_segment_deletion_keeps_live_records() {
    // Segments 0, 1 and 2 contain two bodies each. The first checkpoint needs only segment 1, and
    // the last one needs none of them.
    let remove = [
        Remove(0),
        Remove(0),
        Remove(2),
        Remove(2),
        Sync,
        Checkpoint(0),
        Put(1500),
        Sync,
    ];
    let then = [
        Remove(0),
        Remove(0),
        Sync,
        Checkpoint(1),
        Put(1900),
        Sync,
        Put(1900),
        Sync,
        Checkpoint(0),
    ];
    let steps = [synced_puts(6, 1900).as_slice(), &remove, &then].concat();
    let crashes = test_every_crash(4096, 12_288, &steps);
    assert!(crashes > 100, "{crashes}");
}

#[test]
fn crash_around_compaction_keeps_moved_messages() {
    let then = [
        Remove(1),
        Remove(1),
        Sync,
        Checkpoint(0),
        Compact,
        Checkpoint(0),
        Sync,
        Checkpoint(0),
        Put(30),
        Sync,
    ];
    let steps = [&[Put(20), Sync], synced_puts(9, 450).as_slice(), &then].concat();
    let crashes = test_every_crash(512, 12_288, &steps);
    assert!(crashes > 100, "{crashes}");
}

#[test]
fn records_synced_after_a_kill_survive_a_power_loss() {
    let then = [
        Remove(0),
        Remove(0),
        Remove(2),
        Remove(2),
        Sync,
        Checkpoint(0),
        Put(1900),
        Sync,
        Put(1900),
        Sync,
        Put(9),
    ];
    let steps = [synced_puts(6, 1900).as_slice(), &then].concat();
    let mut store = Store::new(512, 12_288);
    store.run(1, &steps);
    for changes in 0..=store.disk.changes() {
        let killed = store.disk.at(changes).restart();
        let (mut log, found) = open(&killed, 12_288, 1001);
        let records = store.check_found(&found, changes);
        let next = item(1_000_000, 10);
        log.append(&record(&next)).unwrap();
        log.sync().unwrap();
        drop(log);
        let (log, again) = open(&killed.crash(&mut |_| 0), 12_288, 1002);
        assert_eq!(
            again.logged.last().map(|logged| &logged.payload),
            Some(&next.1),
            "after {changes} changes"
        );
        assert_eq!(again.logged[..again.logged.len() - 1], found.logged);
        store.check_bodies(&log.reader(), records);
    }
}

fn random_steps(random: &mut Random) -> Vec<Step> {
    let long = 1 + random.below(3000);
    let step = |random: &mut Random| match random.below(22) {
        0..8 => Put(random.below(long)),
        8..13 => Remove(random.below(1000)),
        13 => Compact,
        14 => Write,
        15 => Put(random.below(12_000)),
        16..20 => Sync,
        20 => Checkpoint(random.below(3)),
        _ => Checkpoint(0),
    };
    (0..10 + random.below(150)).map(|_| step(random)).collect()
}

#[test]
fn random_crashes_keep_checkpoints_records_and_messages() {
    for_each_seed(
        20,
        "store::random_crashes_keep_checkpoints_records_and_messages",
        |seed| {
            let mut random = Random(seed);
            let block_len = [512, 4096][random.below(2)];
            let mut store = Store::new(block_len, 4096 * (3 + random.below(4) as u32));
            for generation in 0..5 {
                let steps = random_steps(&mut random);
                store.run(seed * 10 + generation, &steps);
                for _ in 0..8 {
                    let changes = random.below(store.disk.changes() + 1);
                    let crashed = store
                        .disk
                        .at(changes)
                        .crash(&mut |outcomes| random.below(outcomes));
                    store.check(&crashed, changes, &mut random);
                }
                let changes = random.below(store.disk.changes() + 1);
                let then = store.disk.at(changes);
                let left = if random.below(3) == 0 {
                    then.restart()
                } else {
                    then.crash(&mut |outcomes| random.below(outcomes))
                };
                store.continue_with(left, changes);
            }
        },
    );
}
