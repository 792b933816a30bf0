//! A shard owns a set of queues and applies their inputs in order.
//!
//! ```text
//! input ── transient ─────────────────────────────────▶ applied ──▶ events
//!    └──── logged ──▶ filling ──take_entry──▶ in flight ──committed──▶ applied ──▶ events
//! ```
//!
//! The caller advances the clock with [`Shard::tick`] and passes inputs to [`Shard::handle`]. It appends the results of
//! [`Shard::take_entry`] to the message log and reports each commit with [`Shard::committed`].
//!
//! A logged publish takes effect only once it is committed. Later inputs for logged queues, such as a get, a subscribe
//! or a transient publish, wait behind it so that a client's operations stay in order. Settlements and credit don't
//! wait, because they refer to messages that have already been delivered.

mod claims;
mod clients;
mod deadlines;
mod discard;
mod entries;
mod inputs;
mod lifecycle;
pub(super) mod publish;
mod restore;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use warren_model::{ConnectionId, ConsumerKey, Location, QueueId};

use super::activity::{ActivityBaseline, DeadLetterCounts, QueueCounters};
use super::consumer::DeliveryRoom;
use super::dead_letter_credit::DeadLetterCredit;
use super::dispatch::{MessageSource, QueueContext};
use super::event::ShardOutput;
use super::head_timestamp::HeadTimestamp;
use super::memory_use::MemoryUse;
use super::message_cache::MessageCache;
use super::outbox::{Outbox, PublishOutcome};
use super::publish_once::Publishers;
use super::replayed_duplicates::ReplayedDuplicates;
use super::settlement_log::SettlementLog;
use super::snapshot::LiveRecord;
use super::{Queue, QueueKind};
use crate::BatchKind;
use crate::body_reader::BodyReader;
use crate::limits::DELIVERY_RETRY_MILLIS;
pub use clients::DrainScope;
pub use restore::StoredMessage;

/// A set of queues, driven as one state machine.
#[derive(Debug, Default)]
pub struct Shard {
    pub(super) queues: BTreeMap<QueueId, Box<Queue>>,
    pub(super) epoch: u64,
    /// Time of the last [`Self::tick`], in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// Time of the first [`Self::tick`].
    pub(super) started_ms: u64,
    /// Next deadline of each queue that has one.
    pub(super) deadlines: BTreeSet<(u64, QueueId)>,
    epoch_starts: bool,
    /// The message that each queue is loading from disk; see [`Self::loaded`].
    loads: BTreeMap<QueueId, Location>,
    pub(super) outbox: Outbox,
    pub(super) message_cache: MessageCache,
    pub(super) dead_letter_credit: DeadLetterCredit,
    pub(super) dead_letter_counts: DeadLetterCounts,
    /// Scratch buffer for the settlements of the queue being visited. Empty between calls.
    settlements: SettlementLog,
    /// See [`Self::lagging_queues`].
    lagging: BTreeSet<QueueId>,
    /// See [`Self::sending_queues`].
    sending: BTreeSet<QueueId>,
    /// Scratch buffer for the queues that the current publish batch touches. Empty between calls.
    updated: Vec<QueueId>,
    /// Outcome of the publish batch that is being applied, without receipts.
    outcome: PublishOutcome,
    /// Set if the outcome must be committed before publishers are notified.
    outcome_waits: bool,
    /// Queues that were active since the last sample, with their previous counters.
    pub(super) used: BTreeMap<QueueId, ActivityBaseline>,
    /// Cached results of [`Self::add_head_timestamps`], for non-empty queues.
    pub(super) head_timestamps: BTreeMap<QueueId, Box<[HeadTimestamp]>>,
    /// Counters of deleted queues, by queue type.
    pub(super) deleted_counters: [QueueCounters; QueueKind::ALL.len()],
    /// Queues recently deleted under the `no_messages` condition, oldest first. Late publishes to them are rejected.
    deleted_without_messages: VecDeque<QueueId>,
    /// Active drains by connection; see [`Self::drain`].
    drained: BTreeMap<ConnectionId, Vec<Arc<dyn DrainScope>>>,
    /// See [`Self::set_delivery_room`].
    delivery_room: DeliveryRoom,
    /// `basic.get` requests waiting for enough memory to deliver a large message, oldest first.
    waiting_gets: Vec<WaitingGet>,
    /// When to retry `waiting_gets`.
    gets_due_ms: u64,
    /// See [`Self::set_claim_timeout`].
    claim_timeout: Option<u64>,
    /// See [`Self::set_memory_alarm`].
    memory_alarm: bool,
    /// Duplicate detection for numbered publishes. Kept per [`BatchKind`], because batches of different kinds may
    /// overtake each other.
    pub(super) publishers: [Publishers; BatchKind::ALL.len()],
    /// Memory totals over all queues.
    pub(super) memory_use: MemoryUse,
    /// Set once a replay has hit a lost entry. Sequence numbers in later settlements include the lost messages, so
    /// applying them would remove the wrong ones.
    pub(super) has_lost_entries: bool,
    /// See [`Self::take_undone_settlements`].
    pub(super) undone_settlements: BTreeMap<QueueId, u64>,
    /// Only used during a replay.
    pub(super) replayed_duplicates: ReplayedDuplicates,
}

/// A [`ShardInput::Get`](super::ShardInput::Get) to retry later.
#[derive(Debug)]
struct WaitingGet {
    queue: QueueId,
    holder: ConsumerKey,
    no_ack: bool,
}

/// The message reader and output buffer that the caller lends to the shard for one call.
struct ShardContext<'a> {
    bodies: &'a mut dyn BodyReader,
    out: &'a mut ShardOutput,
}

impl Shard {
    /// Creates a shard without queues.
    pub fn new() -> Self {
        Self::default()
    }

    /// Ends the replay and starts a new epoch on this node.
    pub fn become_leader(&mut self) {
        self.epoch = self.epoch.saturating_add(1);
        self.replayed_duplicates = ReplayedDuplicates::default();
        for queue in self.queues.values_mut() {
            queue.end_replay();
            queue.count_memory(&mut self.memory_use);
        }
        if self.queues.values().any(|queue| queue.attached) {
            for queue in self.queues.values_mut() {
                queue.start_epoch();
            }
            self.epoch_starts = true;
        }
    }

    /// Ids of all queues, ascending.
    pub fn queue_ids(&self) -> impl Iterator<Item = QueueId> {
        self.queues.keys().copied()
    }

    /// Returns the queues whose consumers are fast but still falling behind. Apply flow control to their publishers.
    pub fn lagging_queues(&self) -> &BTreeSet<QueueId> {
        &self.lagging
    }

    /// Returns the queues that are sending dead letters, or due messages of a delayed exchange.
    pub fn sending_queues(&self) -> impl Iterator<Item = QueueId> {
        self.sending.iter().copied()
    }

    /// Sets how many bytes are `free` for deliveries to all consumers combined, until the next call. Consumers get less
    /// delivery credit as this shrinks. Unlimited by default.
    pub fn set_delivery_room(&mut self, free: u64) {
        self.delivery_room = DeliveryRoom::new(free);
    }

    /// Returns the size in bytes of this shard's dead letters that have not reached their target queues.
    pub fn dead_letter_bytes(&self) -> u64 {
        self.dead_letter_credit.used()
    }

    /// Sets how long queues keep messages for a client that may resume, in milliseconds. Defaults to
    /// [`CLAIM_TIMEOUT_MILLIS`](crate::limits::CLAIM_TIMEOUT_MILLIS).
    pub fn set_claim_timeout(&mut self, millis: u64) {
        self.claim_timeout = Some(millis);
    }

    /// Tells the shard whether the memory alarm is on. During an alarm, queues index only the front of an existing
    /// backlog by key, and every call also clears the message cache, which only duplicates the log.
    pub fn set_memory_alarm(&mut self, is_on: bool) {
        self.memory_alarm = is_on;
        if is_on {
            self.message_cache = MessageCache::default();
        }
    }

    /// Resumes dead-lettering in queues that are waiting for credit.
    fn resume_dead_lettering(&mut self, shard_context: &mut ShardContext<'_>) {
        while let Some(id) = self.dead_letter_credit.next_turn() {
            self.update(id, shard_context, |_, _| ());
        }
    }

    /// Runs `work` on a queue, then delivers messages and logs settlements. Returns `None` if the queue doesn't exist.
    fn update<R>(
        &mut self,
        id: QueueId,
        shard_context: &mut ShardContext<'_>,
        work: impl FnOnce(&mut Queue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        self.visit::<true, R>(id, shard_context, work)
    }

    /// Implements [`Self::update`]. With `ACTIVE` false the visit doesn't count as activity, so an idle queue allocates
    /// nothing for sampling.
    fn visit<const ACTIVE: bool, R>(
        &mut self,
        id: QueueId,
        shard_context: &mut ShardContext<'_>,
        work: impl FnOnce(&mut Queue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        let queue = self.queues.get_mut(&id)?;
        if ACTIVE {
            // Before `work`, because the sample baseline and the holding times need the old message counts.
            queue.prepare_activity(&mut self.used, self.now_ms);
        }
        let mut source = MessageSource::new(&mut self.message_cache, shard_context.bodies);
        source.reads.is_cold = queue.read_ahead.is_cold();
        source.reads.loading = self.loads.get(&id).copied();
        let mut context = QueueContext {
            now_ms: self.now_ms,
            started_ms: self.started_ms,
            claim_timeout: self.claim_timeout,
            memory_alarm: self.memory_alarm,
            backfills: self.memory_use.backfills,
            source,
            out: shard_context.out,
            settlements: &mut self.settlements,
            credit: &mut self.dead_letter_credit,
            dead_letter_counts: &mut self.dead_letter_counts,
        };
        // The queue can't see the rest of the shard, so pass it the shared budget before it delivers anything.
        queue.consumers.set_room(self.delivery_room);
        let had_clients = queue.has_clients();
        let result = work(queue, &mut context);
        if had_clients && !queue.has_clients() {
            // The queue's expiry timer starts when its last client leaves.
            queue.record_use(self.now_ms);
        }
        // Almost any input can make a delivery possible, so always dispatch. That can change the pending dead letters,
        // so check the flushes afterwards.
        queue.dispatch(&mut context);
        queue.advance_flushes(&mut context);
        if queue.is_sending_dead_letters() {
            self.sending.insert(id);
        } else {
            self.sending.remove(&id);
        }
        // Only now do we know which message the dispatch stopped at. A queue has at most one load in flight.
        let MessageSource { reads, bodies, .. } = &mut context.source;
        if let (Some(at), None) = (reads.awaited, reads.loading) {
            self.loads.insert(id, at);
            bodies.load(id, at);
        }
        queue
            .read_ahead
            .advance(reads, *bodies, || queue.store.upcoming());
        self.delivery_room = queue.consumers.room();
        // The messages have stopped changing. Update the shard's totals, and then the deadline, from the final state.
        queue.updated_claimants();
        queue.count_memory(&mut self.memory_use);
        if ACTIVE {
            queue.record_activity(self.now_ms);
            if queue.is_lagging(self.now_ms) {
                self.lagging.insert(id);
            } else {
                self.lagging.remove(&id);
            }
        } else {
            // `sample` normally frees these, but it only visits active queues.
            queue.consumers.shrink();
        }
        // No input signals that memory is free, a repair is done or a flush has stalled, so poll.
        let retry = context.source.awaits_memory
            || context.source.awaits_repair
            || queue.polls_dead_letters();
        let retry_at = retry.then(|| self.now_ms + DELIVERY_RETRY_MILLIS);
        let deadline = retry_at
            .into_iter()
            .chain(queue.next_deadline(&context))
            .min();
        if deadline != queue.deadline {
            if let Some(at) = queue.deadline {
                self.deadlines.remove(&(at, id));
            }
            if let Some(at) = deadline {
                self.deadlines.insert((at, id));
            }
            queue.deadline = deadline;
        }
        let has_claimants = queue.claimants.is_some();
        self.log_settled(id);
        if has_claimants {
            self.log_claimants(id);
        }
        Some(result)
    }

    /// Continues a queue's deliveries once its [load](BodyReader::load) has finished.
    pub fn loaded(&mut self, queue: QueueId, bodies: &mut dyn BodyReader, out: &mut ShardOutput) {
        let loaded = self.loads.remove(&queue);
        self.update(queue, &mut ShardContext { bodies, out }, |_, context| {
            context.source.reads.loaded = loaded;
        });
    }

    /// Removes the corrupt messages in a log segment that are ready for delivery. Streams keep theirs, and their
    /// consumers skip them.
    pub fn remove_corrupt(
        &mut self,
        segment: u32,
        bodies: &mut dyn BodyReader,
        out: &mut ShardOutput,
    ) {
        let live_records = self.snapshot().live_records(&BTreeSet::from([segment]));
        for LiveRecord {
            location,
            references,
        } in live_records
        {
            if bodies.read(location).is_some() || bodies.awaits_repair(location) {
                continue;
            }
            let shard_context = &mut ShardContext { bodies, out };
            for reference in references {
                self.update(reference.queue, shard_context, |queue, context| {
                    queue.remove_ready(reference.sequence, context);
                });
            }
        }
    }
}
