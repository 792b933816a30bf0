//! The shards of both simulations: their queues, their recovery from the log, and the content of
//! checkpoints and compactions.

use std::collections::BTreeMap;

use bytes::Bytes;
use warren_model::command::{MovedMessage, encode_compaction};
use warren_model::{ConnectionId, Location, Message, Place, QueueId};
use warren_queue::{
    BodyReader, CompactionPlan, Event, LiveRecord, QueueKind, QueueSettings, Shard, ShardInput,
    ShardOutput, Snapshot, live_bytes,
};
use warren_replication::{MEMBERS_SHARD, RecordId};
use warren_storage::segment::file_name;
use warren_storage::{
    CheckpointPlan, FaultyDisk, Kind, Log, LogEnd, LogReader, Options, Position, Recovered,
};

/// All queues with their shards, by number. All queues are durable.
pub(crate) const QUEUES: [(u32, u16); 4] = [(1, 1), (2, 1), (3, 2), (4, 3)];

pub(crate) const SHARDS: [u16; 3] = [1, 2, 3];

/// Bytes of messages in one compaction record. A larger message has a record of its own.
const COMPACTION_BYTES: usize = 1_000;

/// Settings of a queue. The last queue has limits, so that the log and snapshots contain times,
/// body lengths and delivery counts. No message expires, because no time passes here.
fn settings(queue: u32) -> QueueSettings {
    let plain = QueueSettings {
        logged: true,
        ..QueueSettings::default()
    };
    if queue != 4 {
        return plain;
    }
    QueueSettings {
        kind: QueueKind::Quorum,
        message_ttl: Some(1 << 40),
        max_length_bytes: Some(1 << 40),
        delivery_limit: Some(1 << 30),
        ..plain
    }
}

pub(crate) fn shard_of(queue: u32) -> u16 {
    QUEUES
        .iter()
        .find(|(id, _)| *id == queue)
        .expect("the queue is one of the constants")
        .1
}

/// The state of all shards after a start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct State {
    /// Last record and encoded queues of each shard.
    shards: BTreeMap<u16, (RecordId, Vec<u8>)>,
}

impl State {
    /// The queues of every shard after the start of its next term.
    pub(crate) fn after_new_term(&self) -> BTreeMap<u16, Vec<u8>> {
        self.shards
            .iter()
            .map(|(shard, (_, queues))| (*shard, after_new_term(queues)))
            .collect()
    }
}

/// Shards with their last records, by number.
pub(crate) type Shards = BTreeMap<u16, (RecordId, Shard)>;

/// Returns the shards of an empty log.
pub(crate) fn empty_shards() -> Shards {
    SHARDS
        .into_iter()
        .map(|shard| (shard, Default::default()))
        .collect()
}

/// Applies a part of the log, as `broker/node/engine/src/node_log/log.rs` and `broker/node/engine/src/node_log/recovery.rs` do.
pub(crate) fn replay(found: Recovered, shards: &mut Shards) {
    match found {
        Recovered::Snapshot(snapshot) if snapshot.shard == MEMBERS_SHARD => {}
        Recovered::Snapshot(snapshot) => {
            let (last, shard) = shards.get_mut(&snapshot.shard).expect("all shards exist");
            *last = snapshot.last;
            *shard = Shard::restore(&snapshot.payload).expect("a snapshot can be read");
        }
        Recovered::Corrupt {
            tag,
            position,
            stamp,
            payload,
        } => {
            for (id, (_, shard)) in shards {
                // Compacted messages are still at their old place.
                if tag.is_none_or(|tag| tag.kind == Kind::Entry && tag.shard == *id) {
                    shard.salvage(location(position).stamped(stamp), &payload);
                }
            }
        }
        Recovered::Record { tag, .. } if matches!(tag.kind, Kind::Term | Kind::Members) => {}
        Recovered::Record {
            tag,
            position,
            payload,
            ..
        } if tag.kind == Kind::Compaction => {
            for (_, shard) in shards.values_mut() {
                shard
                    .apply_compaction(location(position), &payload)
                    .expect("a compaction can be read");
            }
        }
        Recovered::Record {
            tag,
            id,
            position,
            stamp,
            payload,
        } => {
            let (last, shard) = shards.get_mut(&tag.shard).expect("all shards exist");
            match tag.kind {
                Kind::Entry if id.index <= last.index => {}
                Kind::Entry => {
                    *last = id;
                    shard
                        .replay(location(position).stamped(stamp), &payload)
                        .expect("an entry can be applied");
                }
                kind => panic!("unexpected record {kind:?}"),
            }
        }
    }
}

/// Returns the state of all shards after a start on `disk`.
pub(crate) fn state(disk: &FaultyDisk, options: Options) -> State {
    let mut shards = empty_shards();
    let log = Log::open(disk.clone(), options, |found| replay(found, &mut shards));
    log.expect("what a crash leaves can be opened");
    let encoded =
        |(id, (last, shard)): (u16, (RecordId, Shard))| (id, (last, shard.snapshot().encode()));
    State {
        shards: shards.into_iter().map(encoded).collect(),
    }
}

/// Returns the encoded queues of a shard after the start of its next term, for comparisons.
///
/// Before that, a snapshot may flag more messages as redelivered than the log, if the log did not
/// contain the attach of a consumer yet.
pub(crate) fn after_new_term(snapshot: &[u8]) -> Vec<u8> {
    let mut shard = Shard::restore(snapshot).expect("a snapshot can be read");
    shard.become_leader();
    let mut encoded = shard.snapshot().encode();
    // Remove the version and the epoch. The log contains an epoch only if the epoch has entries.
    encoded.drain(..2);
    encoded
}

/// Completes a shard's replay, as `broker/node/engine/src/node_log/recovery.rs` does.
pub(crate) fn begin_term(id: u16, shard: &mut Shard, bodies: &mut LogBodies) {
    shard.become_leader();
    for (queue, _) in QUEUES.into_iter().filter(|(_, shard)| *shard == id) {
        let create = ShardInput::Create {
            queue: QueueId(queue),
            settings: settings(queue),
        };
        shard.handle(create, bodies, &mut ShardOutput::default());
    }
}

/// Events for clients, in order for each connection.
pub(crate) type ClientEvents = Vec<(ConnectionId, Event)>;

pub(crate) fn events(mut output: ShardOutput) -> ClientEvents {
    let by_connection = output.take_events().into_iter();
    by_connection
        .flat_map(|(connection, events)| events.into_iter().map(move |event| (connection, event)))
        .collect()
}

pub(crate) fn location(position: Position) -> Location {
    Location {
        segment: position.segment,
        offset: position.offset,
        len: position.len,
    }
}

fn position(location: Location) -> Position {
    Position {
        segment: location.segment,
        offset: location.offset,
        len: location.len,
    }
}

/// Reads bodies back from the log.
pub(crate) struct LogBodies {
    pub(crate) log: LogReader<FaultyDisk>,
    /// The volumes of the other nodes, which supply corrupt messages. The broker waits until it reaches them.
    pub(crate) others: Vec<FaultyDisk>,
    /// Number of messages that have failed their check.
    pub(crate) corrupt: usize,
}

impl BodyReader for LogBodies {
    fn read(&mut self, at: Location) -> Option<Message> {
        if let Some((_, message)) = read_intact(&self.log, at) {
            return Some(message);
        }
        self.corrupt += 1;
        self.others.iter().find_map(|disk| {
            let segment = disk.contents(&file_name(at.segment))?;
            let command = segment.get(at.offset as usize..)?.get(..at.len as usize)?;
            Message::from_log(&Bytes::copy_from_slice(command), place(&self.log, at)?).ok()
        })
    }
}

fn place(log: &LogReader<FaultyDisk>, at: Location) -> Option<Place> {
    Some(at.stamped(log.stamp(position(at))?.stamp))
}

/// Returns a publish command and its message. `None`: it is corrupt.
fn read_intact(log: &LogReader<FaultyDisk>, at: Location) -> Option<(Bytes, Message)> {
    let command = log.read_part(position(at)).ok()?;
    let message = Message::from_log(&command, place(log, at)?).ok()?;
    Some((command, message))
}

/// Reads the messages of a plan. Returns the payloads of its compaction records.
pub(crate) fn compactions(reader: &LogReader<FaultyDisk>, mut plan: CompactionPlan) -> Vec<Bytes> {
    let mut payloads = Vec::new();
    while let Some(messages) = plan.next_record(COMPACTION_BYTES) {
        let intact = messages.into_iter().filter_map(|message| {
            let (command, _) = read_intact(reader, message.location)?;
            Some((message, command))
        });
        let batch: Vec<(LiveRecord, Bytes)> = intact.collect();
        if !batch.is_empty() {
            payloads.push(compaction_payload(reader, &batch));
        }
    }
    payloads
}

fn compaction_payload(log: &LogReader<FaultyDisk>, batch: &[(LiveRecord, Bytes)]) -> Bytes {
    let mut payload = Vec::new();
    let items = batch.iter().map(|(record, command)| MovedMessage {
        references: &record.references,
        from: place(log, record.location).expect("the message was read"),
        command,
    });
    encode_compaction(items, &mut payload);
    Bytes::from(payload)
}

/// Returns the content of a checkpoint.
pub(crate) fn checkpoint_plan(
    replay_from: LogEnd,
    snapshots: &BTreeMap<u16, (RecordId, Snapshot)>,
) -> CheckpointPlan {
    let live = live_bytes(snapshots.values().map(|(_, snapshot)| snapshot));
    let encoded = |(shard, (last, snapshot)): (&u16, &(RecordId, Snapshot))| {
        let payload = Bytes::from(snapshot.encode());
        warren_storage::Snapshot {
            shard: *shard,
            last: *last,
            payload,
        }
    };
    CheckpointPlan {
        replay_from,
        snapshots: snapshots.iter().map(encoded).collect(),
        live,
    }
}
