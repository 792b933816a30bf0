//! Out-of-band signals to a shard, and its replies.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use warren_budget::Charge;
use warren_model::command::Moves;
use warren_model::{ConnectionId, Location, QueueId, ShardId};
use warren_queue::{
    DrainScope, MessageId, PeekError, PeekRange, Peeked, QueueFilter, QueueSample, QueueStatistics,
    Shard, ShardSummary, Snapshot,
};
use warren_replication::RecordId;
use warren_storage::AppendedRecord;

use crate::mailbox::tail::TailSender;

/// A message that bypasses a shard's inbox, which the shard may not be reading. It is either a
/// result from the message log or a request that must not wait.
#[derive(Debug)]
pub enum ShardSignal {
    /// One of the shard's entries, or a compaction record, was committed.
    Committed(AppendedRecord),
    /// The message log is accepting entries again after refusing one.
    Writable,
    /// Send a snapshot that contains all entries that were committed before.
    Checkpoint(UnboundedSender<Contribution>),
    /// A checkpoint contains the shard's entries up to this one.
    Checkpointed(RecordId),
    /// This compaction record is on its way to the log.
    Compact(Arc<Compaction>),
    /// Send the shard's totals.
    Summary(oneshot::Sender<ShardReport>),
    /// Send the statistics of the selected queues.
    Statistics(QueueFilter, oneshot::Sender<Vec<QueueStatistics>>),
    /// Start or stop draining these connections, and reply with the number of messages they hold
    /// from the shard's queues.
    Drain {
        /// The connections of the pod or address that the drain applies to.
        connections: Arc<[ConnectionId]>,
        /// Selects the queues that stop delivering to these connections. To end a drain, pass the
        /// same `Arc` that started it.
        scope: Arc<dyn DrainScope>,
        /// True to start the drain, false to end it.
        drained: bool,
        /// Receives the number of unacknowledged messages that the connections hold from the
        /// shard's queues in `scope`, plus one for each disconnected client that may still resume
        /// deliveries from those queues.
        reply: oneshot::Sender<u64>,
    },
    /// Load the requested messages into the page cache in the background, then continue with [`Self::Peek`].
    LoadAndPeek(Box<PeekRequest>),
    /// Reply with a queue's ready messages without delivering them.
    Peek(Box<PeekRequest>),
    /// Delete these ready messages. Once that is committed, reply with the IDs of those that were not ready.
    Discard(QueueId, Vec<MessageId>, oneshot::Sender<Vec<MessageId>>),
    /// Send copies of the messages that are routed to this queue.
    Tail(QueueId, TailSender),
    /// Send the activity of each queue since the last sample.
    Sample(oneshot::Sender<Vec<QueueSample>>),
    /// Remove the corrupt messages in this segment of the message log.
    RemoveCorrupt(u32),
    /// The message that this queue waits for is in the page cache.
    Loaded(QueueId),
    /// Memory is short. Page out transient messages beyond this number of bytes.
    PageOut(u64),
}

/// A request for [`Shard::peek`].
#[derive(Debug)]
pub struct PeekRequest {
    pub(crate) queue: QueueId,
    pub(crate) range: PeekRange,
    pub(crate) reply: oneshot::Sender<Result<Peeked, PeekError>>,
}

/// A shard's part of a checkpoint.
#[derive(Debug)]
pub struct Contribution {
    pub(crate) shard: ShardId,
    /// The shard's last record in `state`.
    pub(crate) last: RecordId,
    pub(crate) state: ShardState,
}

/// The state of a shard after its entry `last`.
#[derive(Debug)]
pub(crate) enum ShardState {
    /// The encoded topology.
    Metadata(Bytes),
    /// The shard's queues.
    Queues(Snapshot),
}

/// The totals of a shard.
#[derive(Debug, Clone, Copy)]
pub struct ShardReport {
    /// The shard that sent the report.
    pub shard: ShardId,
    pub(crate) summary: ShardSummary,
    /// How far the shard's records have been committed and checkpointed.
    pub raft: RaftReport,
}

/// Progress of a shard's records in the log.
#[derive(Debug, Clone, Copy, Default)]
pub struct RaftReport {
    /// The last committed record of the shard.
    pub committed: RecordId,
    /// Index of the last record in a checkpoint.
    pub snapshot: u64,
    /// The time from proposal to commit of the last entry.
    pub commit_latency: Duration,
}

/// A compaction record in flight. It completes when the last shard drops it.
#[derive(Debug)]
pub struct Compaction {
    moves: Moves,
    /// The location of the record after its commit.
    at: OnceLock<Location>,
    /// Receives `at` on completion.
    applied: UnboundedSender<Location>,
    _in_flight: OwnedSemaphorePermit,
    _memory: Charge,
}

impl Compaction {
    /// `in_flight` and `memory` are freed when the compaction ends.
    pub(crate) fn new(
        moves: Moves,
        applied: UnboundedSender<Location>,
        in_flight: OwnedSemaphorePermit,
        memory: Charge,
    ) -> Self {
        Self {
            moves,
            at: OnceLock::new(),
            applied,
            _in_flight: in_flight,
            _memory: memory,
        }
    }

    /// Updates the locations in a shard after the record was committed at `at`.
    pub(crate) fn apply(&self, at: Location, shard: &mut Shard) {
        shard.move_messages(at, &self.moves);
        self.at.get_or_init(|| at);
    }
}

impl Drop for Compaction {
    fn drop(&mut self) {
        if let Some(at) = self.at.get() {
            // The compactor stops with the node.
            let _ = self.applied.send(*at);
        }
    }
}
