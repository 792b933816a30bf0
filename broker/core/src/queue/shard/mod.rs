//! The queues of one shard and the order of their inputs.
//!
//! ```text
//! input ── transient ─────────────────────────────────▶ applied ──▶ events
//!    └──── logged ──▶ filling ──take_entry──▶ in flight ──committed──▶ applied ──▶ events
//! ```
//!
//! A publish to a logged queue takes effect after its commit. Later inputs for logged queues, such
//! as get, subscribe or a transient publish, wait behind it, so that a publisher's inputs keep
//! their order. Settlements and credit do not wait, because they concern messages that were already
//! delivered.

mod claims;
mod clients;
mod deadlines;
mod entries;
mod inputs;
mod lifecycle;
pub(super) mod publish;
mod restore;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::activity::{ActivityBaseline, QueueCounters};
use super::consumer::DeliveryRoom;
use super::dead_letter_budget::DeadLetterBudget;
use super::dispatch::{ActiveAlarms, MessageSource, QueueContext};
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
use crate::body_reader::BodyReader;
use crate::identity::{ConnectionId, ConsumerKey, QueueId};
use crate::limits::{DELIVERY_RETRY_MILLIS, KEY_MEMORY_SHARE_DURING_ALARM};
use crate::location::Location;
use crate::queue::BatchKind;
pub use clients::DrainScope;
pub use restore::StoredMessage;

/// The queues of one shard.
#[derive(Debug, Default)]
pub struct Shard {
    pub(super) queues: BTreeMap<QueueId, Box<Queue>>,
    pub(super) epoch: u64,
    /// Clock of the last [`Self::tick`], in milliseconds since the Unix epoch.
    pub(super) now_ms: u64,
    /// Clock of the first [`Self::tick`].
    pub(super) started_ms: u64,
    /// Next deadline of each queue that has one.
    pub(super) deadlines: BTreeSet<(u64, QueueId)>,
    epoch_starts: bool,
    /// The messages that queues wait for, see [`Self::loaded`].
    loads: BTreeMap<QueueId, Location>,
    pub(super) outbox: Outbox,
    pub(super) message_cache: MessageCache,
    pub(super) budget: DeadLetterBudget,
    /// Settlements of the current queue. The buffer is empty between calls.
    settlements: SettlementLog,
    /// See [`Self::outrun_queues`].
    outrun: BTreeSet<QueueId>,
    /// See [`Self::sending_queues`].
    sending: BTreeSet<QueueId>,
    /// Queues of the current publish batch. The buffer is empty between calls.
    updated: Vec<QueueId>,
    /// Outcome of the publish batch that is being applied, without receipts.
    outcome: PublishOutcome,
    /// Set if the outcome must be committed before publishers are notified.
    outcome_waits: bool,
    /// Queues that were active since the last sample, with their previous counters.
    pub(super) used: BTreeMap<QueueId, ActivityBaseline>,
    /// The results of the last [`Self::add_head_timestamps`] for queues with messages.
    pub(super) head_timestamps: BTreeMap<QueueId, Box<[HeadTimestamp]>>,
    /// Counters of deleted queues, by queue type.
    pub(super) deleted_counters: [QueueCounters; QueueKind::ALL.len()],
    /// The last queues that were deleted on the condition `no_messages`, oldest first. They refuse publishes.
    deleted_without_messages: VecDeque<QueueId>,
    /// The drains of each connection that has some, see [`Self::drain`].
    drained: BTreeMap<ConnectionId, Vec<Arc<dyn DrainScope>>>,
    /// See [`Self::set_delivery_room`].
    delivery_room: DeliveryRoom,
    /// Requests of `basic.get` whose large messages wait for memory, oldest first.
    waiting_gets: Vec<WaitingGet>,
    /// The time at which they are repeated.
    gets_due_ms: u64,
    /// See [`Self::set_waiting_dead_letters`].
    waiting_dead_letters: Option<usize>,
    /// See [`Self::set_key_memory`].
    key_memory: Option<u64>,
    /// See [`Self::set_claim_timeout`].
    claim_timeout: Option<u64>,
    /// See [`Self::set_memory_alarm`] and [`Self::set_disk_alarm`].
    alarms: ActiveAlarms,
    /// Publishers that number their publishes, by [`BatchKind`]. Batches of different kinds may
    /// overtake each other.
    pub(super) publishers: [Publishers; BatchKind::ALL.len()],
    /// The sum of all queues.
    pub(super) memory_use: MemoryUse,
    /// True during a replay after a lost entry. Later settlements count the messages in it, so they would remove other ones.
    pub(super) has_lost_entries: bool,
    /// Empty after the replay.
    pub(super) replayed_duplicates: ReplayedDuplicates,
}

/// The fields of a [`ShardInput::Get`](super::ShardInput::Get).
#[derive(Debug)]
struct WaitingGet {
    queue: QueueId,
    holder: ConsumerKey,
    no_ack: bool,
}

/// Dependencies of a call that are not part of the shard.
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

    /// Returns the queues whose consumers are fast, and still fall behind. Their publishers should wait.
    pub fn outrun_queues(&self) -> &BTreeSet<QueueId> {
        &self.outrun
    }

    /// Returns the queues that are sending dead letters, or due messages of a delayed exchange.
    pub fn sending_queues(&self) -> impl Iterator<Item = QueueId> {
        self.sending.iter().copied()
    }

    /// Limits the memory of deliveries to all consumers together, until the next call. With few
    /// `free` bytes, consumers get less delivery credit. Initially there is no limit.
    pub fn set_delivery_room(&mut self, free: u64) {
        self.delivery_room = DeliveryRoom::new(free);
    }

    /// Returns the bytes of this shard's dead letters that have not reached their next queues.
    pub fn dead_letter_bytes(&self) -> u64 {
        self.budget.bytes()
    }

    /// Limits the expired messages that wait to be dead-lettered, in all queues together. They need more memory than
    /// ready ones, and expire without a client whom an alarm could block. Initially only each queue has a limit.
    pub fn set_waiting_dead_letters(&mut self, count: usize) {
        self.waiting_dead_letters = Some(count);
    }

    /// Limits the bytes for the busy ordering keys of all queues together. A busy key needs many times the memory of its
    /// waiting message, and consumers cause this growth, whom no alarm blocks. Initially there is no limit.
    pub fn set_key_memory(&mut self, bytes: u64) {
        self.key_memory = Some(bytes);
    }

    /// Sets the milliseconds for which queues keep messages for their claims. Default:
    /// [`CLAIM_TIMEOUT_MILLIS`](crate::limits::CLAIM_TIMEOUT_MILLIS).
    pub fn set_claim_timeout(&mut self, millis: u64) {
        self.claim_timeout = Some(millis);
    }

    /// Records whether the memory alarm is on. Queues with an ordering key then keep few messages behind their keys.
    /// During an alarm, each call also empties the cache of recent messages, because the log has them.
    pub fn set_memory_alarm(&mut self, is_on: bool) {
        self.alarms.memory = is_on;
        if is_on {
            self.message_cache = MessageCache::default();
        }
    }

    /// Records whether the disk alarm is on. The router may then hold dead letters for any time.
    pub fn set_disk_alarm(&mut self, is_on: bool) {
        self.alarms.disk = is_on;
    }

    /// Resumes dead-lettering in queues that waited for the shared budget.
    fn resume_dead_lettering(&mut self, shard_context: &mut ShardContext<'_>) {
        while let Some(id) = self.budget.next_waiting() {
            self.update(id, shard_context, |queue, _| queue.budget_available());
        }
    }

    /// Runs `work` on a queue, then delivers messages and logs settlements.
    fn update<R>(
        &mut self,
        id: QueueId,
        shard_context: &mut ShardContext<'_>,
        work: impl FnOnce(&mut Queue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        self.visit::<true, R>(id, shard_context, work)
    }

    /// Like [`Self::update`]. If `ACTIVE` is false, the call is not recorded as activity. An idle
    /// queue then needs no memory for samples.
    fn visit<const ACTIVE: bool, R>(
        &mut self,
        id: QueueId,
        shard_context: &mut ShardContext<'_>,
        work: impl FnOnce(&mut Queue, &mut QueueContext<'_>) -> R,
    ) -> Option<R> {
        let queue_count = self.queues.len();
        let queue = self.queues.get_mut(&id)?;
        if let Some(features) = &mut queue.features {
            features.dead.waiting_share = self.waiting_dead_letters.map(|all| all / queue_count);
        }
        if ACTIVE {
            queue.prepare_activity(&mut self.used, self.now_ms);
        }
        let mut source = MessageSource::new(&mut self.message_cache, shard_context.bodies);
        source.reads.is_cold = queue.read_ahead.is_cold();
        source.reads.loading = self.loads.get(&id).copied();
        let mut context = QueueContext {
            now_ms: self.now_ms,
            started_ms: self.started_ms,
            claim_timeout: self.claim_timeout,
            alarms: self.alarms,
            source,
            out: shard_context.out,
            settlements: &mut self.settlements,
            budget: &mut self.budget,
        };
        queue.consumers.set_room(self.delivery_room);
        let other_key_entries = self.memory_use.key_entries - queue.memory_use.key_entries;
        let other_key_bytes = self.memory_use.key_bytes - queue.memory_use.key_bytes;
        if let Some(order) = queue.key_order() {
            order.limit_entries(self.alarms.memory, other_key_entries, queue_count as u64);
            if let Some(mut bytes) = self.key_memory {
                if self.alarms.memory {
                    bytes /= KEY_MEMORY_SHARE_DURING_ALARM;
                }
                // The total does not contain a new queue yet.
                let queues = self.memory_use.ordered_queues.max(1);
                order.limit_bytes(bytes, other_key_bytes, queues);
            }
        }
        let had_clients = queue.has_clients();
        let result = work(queue, &mut context);
        if had_clients && !queue.has_clients() {
            queue.record_use(self.now_ms);
        }
        queue.dispatch(&mut context);
        queue.advance_flushes(&mut context);
        if queue.is_sending_dead_letters() {
            self.sending.insert(id);
        } else {
            self.sending.remove(&id);
        }
        let MessageSource { reads, bodies, .. } = &mut context.source;
        if let (Some(at), None) = (reads.awaited, reads.loading) {
            self.loads.insert(id, at);
            bodies.load(id, at);
        }
        queue
            .read_ahead
            .advance(reads, *bodies, || queue.store.upcoming());
        self.delivery_room = queue.consumers.room();
        queue.updated_claimants();
        queue.count_memory(&mut self.memory_use);
        if ACTIVE {
            queue.record_activity(self.now_ms);
            if queue.is_outrun() {
                self.outrun.insert(id);
            } else {
                self.outrun.remove(&id);
            }
        } else {
            // No sample follows that would free them.
            queue.consumers.shrink();
        }
        // No input tells a flush that its dead letters have stalled.
        let retry =
            context.source.awaits_memory || context.source.awaits_repair || queue.is_flushing();
        let could_deliver = queue.consumers.has_available() && queue.store.ready() > 0;
        let retry_at = match queue.key_order() {
            // Other queues may free keys, or the alarm may end.
            Some(order) if order.is_full() && could_deliver => {
                Some(self.now_ms + DELIVERY_RETRY_MILLIS)
            }
            Some(order) if order.has_more => Some(self.now_ms + 1),
            _ => retry.then(|| self.now_ms + DELIVERY_RETRY_MILLIS),
        };
        let deadline = retry_at.into_iter().chain(queue.next_deadline()).min();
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

    /// Continues the deliveries of a queue after its [load](BodyReader::load) has ended.
    pub fn loaded(&mut self, queue: QueueId, bodies: &mut dyn BodyReader, out: &mut ShardOutput) {
        let loaded = self.loads.remove(&queue);
        self.update(queue, &mut ShardContext { bodies, out }, |_, context| {
            context.source.reads.loaded = loaded;
        });
    }

    /// Removes the ready messages in a segment of the log that are damaged. Consumers of streams skip such
    /// messages instead.
    pub fn remove_damaged(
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
