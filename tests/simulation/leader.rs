//! The part of a node that serves clients: the log thread, the shards and the checkpoints.
//!
//! Each function is a step of a task or a thread of the broker. Any order of calls is a possible schedule.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use warren_model::ShardId;
use warren_model::command::{PendingLinks, place_compaction};
use warren_queue::{
    CompactionLimits, CompactionPlanner, RunLimits, Shard, ShardInput, ShardOutput, Snapshot,
};
use warren_replication::{Member, RecordId, SharedMember};
use warren_storage::faulty::interleaved;
use warren_storage::{
    AppendedRecord, CheckpointPlan, FaultyDisk, Kind, Log, LogEnd, LogError, LogReader, Position,
    Random, Reclaimed, Record, Recovered, Retention, Tag,
};

use crate::consensus::Consensus;
use crate::message::MessageId;
use crate::shards::{self, ClientEvents, LogBodies, Shards, location};

/// Maximum number of uncommitted entries of a shard.
const IN_FLIGHT_ENTRIES: u64 = 4;

/// Messages that a client has acknowledged, with their queues.
pub(crate) type Acknowledged = Vec<(u32, MessageId)>;

/// Results of a shard for the clients.
#[derive(Default)]
pub(crate) struct ShardResult {
    pub(crate) shard: u16,
    pub(crate) events: ClientEvents,
    /// Acknowledged messages whose settlements are committed.
    pub(crate) settled: Acknowledged,
}

/// An action that waits until all earlier commands of a shard are committed.
enum Mark {
    Snapshot(RecordId, Snapshot),
    Settled(Acknowledged),
}

/// A message to a shard. See `broker/node/engine/src/node_log/log.rs`.
enum ShardSignal {
    /// One of the shard's entries is committed, or a compaction record.
    Committed(AppendedRecord),
    /// Take a snapshot.
    Checkpoint,
}

struct ShardTask {
    shard: Shard,
    signals: VecDeque<ShardSignal>,
    in_flight: u64,
    /// The last committed record.
    committed: RecordId,
    marks: VecDeque<Mark>,
    compactions: VecDeque<Bytes>,
}

/// A checkpoint that waits for snapshots.
struct PendingCheckpoint {
    point: LogEnd,
    members: warren_storage::Snapshot,
    /// Bytes of messages whose links may follow the snapshots, by segment.
    links: BTreeMap<u32, u64>,
    /// Number of shards with a request for their snapshot.
    requested: usize,
    /// True if all shards had applied all compaction records before the first request.
    may_compact: bool,
    snapshots: BTreeMap<u16, (RecordId, Snapshot)>,
}

/// The thread that owns the log.
pub(crate) struct LogThread {
    log: Log<FaultyDisk>,
    consensus: Consensus,
    /// Records that wait for the thread.
    queue: VecDeque<Record>,
    /// Records that are written and not synced.
    written: Vec<AppendedRecord>,
    /// The end of the log after the last sync.
    synced: LogEnd,
    is_full: bool,
}

pub(crate) struct Leader {
    consensus: Consensus,
    /// Absent while [`Self::finish_checkpoint`] runs the thread between its own steps.
    thread: Option<LogThread>,
    reader: LogReader<FaultyDisk>,
    retention: Retention<FaultyDisk>,
    pub(crate) bodies: LogBodies,
    shards: BTreeMap<u16, ShardTask>,
    checkpoint: Option<PendingCheckpoint>,
    planner: CompactionPlanner,
    /// The time of the last plan in milliseconds.
    planned_ms: u64,
    /// Number of messages that compaction has selected because they were scattered.
    pub(crate) gathered: usize,
    pending_links: PendingLinks,
    /// The committed records that the shards have received.
    pub(crate) released: Vec<RecordId>,
    /// True if the replay has continued without corrupt records, and so without later settlements.
    pub(crate) has_skipped_corruption: bool,
}

/// Maximum number of segments whose messages are rewritten after a checkpoint. As in the broker, they need an eighth of the
/// space that publishers leave free.
const COMPACTED_SEGMENTS: usize = 3;

/// Maximum number of references in one compaction.
const COMPACTED_REFERENCES: usize = 200;

/// Bytes of scattered messages in one compaction, if the volume has [`GATHERING_SPACE`] free bytes.
const GATHERED_BYTES: u64 = 2_000;
const GATHERING_SPACE: u64 = 100_000;

/// The definition of scattered messages for short queues in small segments.
const RUNS: RunLimits = RunLimits {
    gap: 40,
    messages: 3,
    bytes: 1_000,
};

impl LogThread {
    /// Appends up to `count` waiting records, and writes them to the disk. A record without space keeps waiting.
    pub(crate) fn write(&mut self, count: usize) {
        self.is_full = false;
        for _ in 0..count {
            let Some(record) = self.queue.pop_front() else {
                break;
            };
            match self.log.append(&record) {
                Ok(position) => self.add_written(record.tag(), position),
                Err(LogError::NoSpace { .. }) => {
                    self.queue.push_front(record);
                    self.is_full = true;
                    break;
                }
                Err(error) => panic!("the log fails on a working disk: {error}"),
            }
        }
        self.log.write().expect("the disk works");
        let last = self.log.last();
        self.consensus.step(|member| member.written(last));
    }

    fn add_written(&mut self, tag: Tag, position: Position) {
        let id = self.log.last();
        if tag.kind == Kind::Members {
            self.consensus.step(|member| member.change_members(id));
        }
        self.written.push(AppendedRecord { tag, id, position });
    }

    /// Returns whether no record waits for the thread.
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty()
    }

    /// Returns whether the next record waits for disk space.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full
    }

    pub(crate) fn has_unsynced_records(&self) -> bool {
        !self.written.is_empty()
    }

    pub(crate) fn sync(&mut self) {
        if self.written.is_empty() {
            return;
        }
        self.log.sync().expect("the disk works");
        self.synced = self.log.end();
        self.consensus
            .step(|member| member.synced(&self.written, self.synced));
        self.written.clear();
    }

    /// Records that all data of the idle log is synced.
    pub(crate) fn mark(&mut self) {
        self.log.mark().expect("the disk works");
        let last = self.log.last();
        self.consensus.step(|member| member.written(last));
    }
}

/// The thread runs between all calls of the other functions.
fn running(thread: &mut Option<LogThread>) -> &mut LogThread {
    thread.as_mut().expect("no checkpoint is written now")
}

impl Leader {
    /// Replays the log and starts the shards.
    pub(crate) fn start(mut log: Log<FaultyDisk>, consensus: Consensus) -> Self {
        let mut replayed = shards::empty_shards();
        let mut has_skipped_corruption = false;
        log.replay(|found| {
            has_skipped_corruption |= matches!(found, Recovered::Corrupt { .. });
            shards::replay(found, &mut replayed);
        })
        .expect("the log of a new leader is readable");
        let mut bodies = LogBodies {
            log: log.reader(),
            others: Vec::new(),
            corrupt: 0,
        };
        let shards = start_shards(replayed, &mut bodies);
        consensus.step(|member| member.serve(log.end()));
        Self {
            reader: log.reader(),
            retention: log.retention(),
            thread: Some(LogThread {
                synced: log.end(),
                log,
                consensus: consensus.clone(),
                queue: VecDeque::new(),
                written: Vec::new(),
                is_full: false,
            }),
            consensus,
            bodies,
            shards,
            checkpoint: None,
            planner: CompactionPlanner::default(),
            planned_ms: 0,
            gathered: 0,
            pending_links: PendingLinks::default(),
            released: Vec::new(),
            has_skipped_corruption,
        }
    }

    pub(crate) fn log(&self) -> &Log<FaultyDisk> {
        &self.idle_thread().log
    }

    fn idle_thread(&self) -> &LogThread {
        let thread = self.thread.as_ref();
        thread.expect("no checkpoint is written now")
    }

    /// Appends and writes the waiting records, or syncs the written ones. Returns whether the log
    /// has synced.
    pub(crate) fn work(&mut self) -> bool {
        let thread = running(&mut self.thread);
        let has_written = !thread.written.is_empty();
        if has_written {
            thread.sync();
        } else if thread.queue.is_empty() {
            thread.mark();
        } else {
            thread.write(usize::MAX);
        }
        has_written
    }

    pub(crate) fn thread(&mut self) -> &mut LogThread {
        running(&mut self.thread)
    }

    /// Returns the last synced record.
    pub(crate) fn synced(&self) -> RecordId {
        self.idle_thread().synced.last
    }

    /// Appends a record that belongs to no shard.
    pub(crate) fn append(&mut self, record: Record) {
        running(&mut self.thread).queue.push_back(record);
    }

    /// Returns whether publishers may publish. Behind a slow disk, they would otherwise fill the volume.
    pub(crate) fn accepts_messages(&self) -> bool {
        let mut tasks = self.shards.values();
        tasks.all(|task| task.in_flight < IN_FLIGHT_ENTRIES)
    }

    /// Handles an input of a client.
    pub(crate) fn input(&mut self, shard: u16, input: ShardInput) -> ShardResult {
        let mut output = ShardOutput::default();
        let task = task(&mut self.shards, shard);
        task.shard.handle(input, &mut self.bodies, &mut output);
        self.result(shard, output)
    }

    /// Reports these messages in [`ShardResult::settled`] when all earlier settlements are committed.
    pub(crate) fn mark_settled(&mut self, shard: u16, messages: Acknowledged) -> ShardResult {
        task(&mut self.shards, shard)
            .marks
            .push_back(Mark::Settled(messages));
        self.input(shard, ShardInput::Mark)
    }

    /// Handles the next signal of a shard. Returns `None` if there is none.
    pub(crate) fn handle_signal(&mut self, shard: u16) -> Option<ShardResult> {
        self.release_committed();
        let task = task(&mut self.shards, shard);
        let mut output = ShardOutput::default();
        match task.signals.pop_front()? {
            ShardSignal::Committed(record) if record.tag.kind == Kind::Compaction => {
                let payload = task
                    .compactions
                    .pop_front()
                    .expect("the log has the record");
                task.shard
                    .apply_compaction(location(record.position), &payload)
                    .expect("a compaction can be read");
                task.committed = record.id;
                self.planner.add_record(location(record.position));
            }
            ShardSignal::Committed(record) => {
                task.in_flight -= 1;
                task.committed = record.id;
                task.shard
                    .committed(location(record.position), &mut self.bodies, &mut output);
            }
            ShardSignal::Checkpoint => {
                let snapshot = Mark::Snapshot(task.committed, task.shard.snapshot());
                task.marks.push_back(snapshot);
                task.shard
                    .handle(ShardInput::Mark, &mut self.bodies, &mut output);
            }
        }
        Some(self.result(shard, output))
    }

    /// Sends committed records to their shards.
    fn release_committed(&mut self) {
        while let Some(record) = self.consensus.step(Member::next_committed) {
            let receivers = match record.tag.kind {
                Kind::Entry => &[record.tag.shard][..],
                Kind::Compaction => &shards::SHARDS,
                _ => continue,
            };
            self.released.push(record.id);
            for shard in receivers {
                let signals = &mut task(&mut self.shards, *shard).signals;
                signals.push_back(ShardSignal::Committed(record));
            }
        }
    }

    fn result(&mut self, shard: u16, mut output: ShardOutput) -> ShardResult {
        let mut settled = Acknowledged::new();
        let marks = std::mem::take(&mut output.marks);
        for mark in task(&mut self.shards, shard).marks.drain(..marks) {
            match mark {
                Mark::Settled(messages) => settled.extend(messages),
                Mark::Snapshot(last, snapshot) => {
                    if let Some(pending) = &mut self.checkpoint {
                        pending.snapshots.insert(shard, (last, snapshot));
                    }
                }
            }
        }
        let events = shards::events(output);
        ShardResult {
            shard,
            events,
            settled,
        }
    }

    /// Sends the shard's waiting commands to the log, or only those that a client waits for.
    pub(crate) fn propose(&mut self, shard: u16, mut is_due: bool) {
        let task = task(&mut self.shards, shard);
        while task.in_flight < IN_FLIGHT_ENTRIES && (is_due || task.shard.has_urgent()) {
            let Some(entry) = task.shard.take_entry(0) else {
                break;
            };
            let kind = Kind::Entry;
            let entry = entry.seal();
            self.pending_links.add(&entry);
            let record = Record::placed(Tag { kind, shard }, entry.len(), move |at, stamp| {
                entry.place(location(at).stamped(stamp))
            });
            let record = record.expect("it is short");
            task.in_flight += 1;
            running(&mut self.thread).queue.push_back(record);
            is_due = false;
        }
    }

    /// Begins a checkpoint, unless one waits for snapshots. After a restart, the replay begins at the present end of the
    /// committed records.
    pub(crate) fn begin_checkpoint(&mut self) {
        if self.checkpoint.is_some() {
            return;
        }
        self.release_committed();
        self.retention.use_spare_segment(true);
        let point = self.consensus.read(Member::committed_end);
        self.checkpoint = Some(PendingCheckpoint {
            point,
            members: self.consensus.read(Member::members_snapshot),
            links: self.pending_links.live(),
            requested: 0,
            may_compact: self.shards.values().all(|task| task.compactions.is_empty()),
            snapshots: BTreeMap::new(),
        });
    }

    /// Requests a snapshot from the next shard. The log may have committed more records by then. Returns false if all shards
    /// have a request.
    pub(crate) fn request_snapshot(&mut self) -> bool {
        let Some(pending) = &mut self.checkpoint else {
            return false;
        };
        let Some(task) = self.shards.values_mut().nth(pending.requested) else {
            return false;
        };
        pending.requested += 1;
        task.signals.push_back(ShardSignal::Checkpoint);
        true
    }

    /// Writes the checkpoint if all shards have sent their snapshots. Then compacts the old segments that `compacted`
    /// accepts. Returns the deleted and retained segments.
    ///
    /// `meanwhile` is the seed for the work of the log thread between the changes of the disk. With 0, it is idle.
    pub(crate) fn finish_checkpoint(
        &mut self,
        compacted: impl FnMut(&u32) -> bool,
        meanwhile: u64,
    ) -> Option<Reclaimed> {
        let shards = self.shards.len();
        let pending = self
            .checkpoint
            .take_if(|pending| pending.snapshots.len() == shards)?;
        let space = self.retention.space().expect("the disk works");
        let oldest = self.retention.oldest();
        let (followers, limit) = self
            .consensus
            .read(|member| (member.last_of_followers(oldest), member.kept_bytes(space)));
        self.retention.keep_after(&followers, limit);
        let mut plan = shards::checkpoint_plan(pending.point, &pending.snapshots);
        plan.snapshots.push(pending.members.clone());
        for (segment, bytes) in &pending.links {
            *plan.live.entry(*segment).or_default() += bytes;
        }
        let written = self.write_checkpoint(plan, meanwhile);
        self.retention.use_spare_segment(false);
        let reclaimed = match written {
            Err(LogError::NoSpace { .. }) => return None,
            done => done.expect("the checkpoint fits the log"),
        };
        let oldest = self.retention.oldest();
        self.consensus.step(|member| member.add_checkpoint(oldest));
        let retained = reclaimed.retained.iter().map(|retained| retained.segment);
        let compacted = retained.filter(compacted).take(COMPACTED_SEGMENTS);
        self.compact(compacted.collect(), &pending);
        Some(reclaimed)
    }

    fn write_checkpoint(
        &mut self,
        plan: CheckpointPlan,
        meanwhile: u64,
    ) -> Result<Reclaimed, LogError> {
        let thread = Rc::new(RefCell::new(self.thread.take()));
        let running_thread = Rc::clone(&thread);
        let mut random = Random(meanwhile);
        let between = move || {
            let mut thread = running_thread.borrow_mut();
            match random.below(4) {
                _ if meanwhile == 0 => {}
                0 | 1 => running(&mut thread).write(1 + random.below(3)),
                2 => running(&mut thread).sync(),
                _ => {}
            }
        };
        let written = interleaved(between, || self.retention.checkpoint(plan));
        self.thread = thread.take();
        written
    }

    /// Empties `segments` and gathers scattered messages, as `broker/node/engine/src/node_log/compactor.rs` does.
    fn compact(&mut self, segments: BTreeSet<u32>, pending: &PendingCheckpoint) {
        if !pending.may_compact {
            return;
        }
        let space = self.retention.space().expect("the disk works");
        let has_space = space.available > GATHERING_SPACE;
        let limits = CompactionLimits {
            segments,
            gathered_bytes: if has_space { GATHERED_BYTES } else { 0 },
            references: COMPACTED_REFERENCES,
            runs: RUNS,
        };
        let snapshots: Vec<_> = pending.snapshots.values().map(|(_, it)| it).collect();
        // An hour passes between two plans, so that all queues wait.
        self.planned_ms += 3_600_000;
        let plan = self.planner.plan(&snapshots, &limits, self.planned_ms);
        self.gathered += plan.gathered_messages as usize;
        for payload in shards::compactions(&self.reader, plan) {
            let tag = Tag {
                kind: Kind::Compaction,
                shard: ShardId::METADATA.0,
            };
            let parts = [payload.clone()];
            let record = Record::placed(tag, payload.len(), move |at, stamp| {
                place_compaction(&parts, location(at).stamped(stamp))
            });
            self.append(record.expect("it is short"));
            for task in self.shards.values_mut() {
                task.compactions.push_back(payload.clone());
            }
        }
    }

    /// Returns whether all records are committed and all signals are handled.
    pub(crate) fn is_settled(&self) -> bool {
        let is_settled = |task: &ShardTask| task.shard.is_flushed() && task.signals.is_empty();
        let thread = self.idle_thread();
        thread.queue.is_empty() && thread.written.is_empty() && self.shards.values().all(is_settled)
    }

    /// Returns the queues of every shard after the start of its next term.
    pub(crate) fn after_new_term(&self) -> BTreeMap<u16, Vec<u8>> {
        let queues = |task: &ShardTask| shards::after_new_term(&task.shard.snapshot().encode());
        self.shards
            .iter()
            .map(|(shard, task)| (*shard, queues(task)))
            .collect()
    }

    /// Returns the number of ready messages.
    pub(crate) fn ready(&self) -> u64 {
        let totals = self.shards.values().map(|task| task.shard.totals());
        totals.map(|totals| totals.messages.ready).sum()
    }
}

fn task(shards: &mut BTreeMap<u16, ShardTask>, shard: u16) -> &mut ShardTask {
    shards.get_mut(&shard).expect("the shard exists")
}

fn start_shards(replayed: Shards, bodies: &mut LogBodies) -> BTreeMap<u16, ShardTask> {
    let mut shards = BTreeMap::new();
    for (id, (committed, mut shard)) in replayed {
        shards::begin_term(id, &mut shard, bodies);
        let task = ShardTask {
            shard,
            signals: VecDeque::new(),
            in_flight: 0,
            committed,
            marks: VecDeque::new(),
            compactions: VecDeque::new(),
        };
        shards.insert(id, task);
    }
    shards
}
