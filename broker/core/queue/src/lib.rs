//! Queues: their messages, consumers and settings.
//!
//! A [`Shard`] owns a set of queues and is the entry point. It turns each [`ShardInput`] into events for connections
//! and commands for the message log ("the log" in this module). A *logged* message is stored in that log and survives a
//! restart; a *transient* one is not.
//!
//! # Positions and sequence numbers
//!
//! Each message gets a fixed *position* when it is enqueued. Requeued messages return to their position, as in
//! RabbitMQ. The top byte of a position is the message's priority.
//!
//! Logged messages also have a *sequence number*, which is the same on all replicas. Settlements in the log refer to
//! messages by this number.
//!
//! # Replay
//!
//! The leader decides when messages expire, are dropped or are dead-lettered, and logs the results as settlements. A
//! replay therefore needs neither a clock nor those rules. It restores publish times, delivery counts and deduplication
//! keys. Duplicates are the exception: they can be derived from the log, so a replay drops them again.
//!
//! Publishers are told about a rejected message only once the rejection is committed.

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod limits;

// The shard, which owns queues, with its inputs and outputs.
mod body_reader;
mod event;
mod input;
mod shard;

// Publishing.
mod admission;
mod deduplication;
mod flow_control;
mod publish_once;

// Stored messages.
mod contents;
mod message_cache;
mod message_id;
mod paging;
mod peek;
mod priority_store;
mod read_ahead;
mod store;

// Consumers.
mod consumer;
mod consumer_admission;
mod consumer_timeout;
mod consumers;
mod lazy_consumers;
mod round_robin;
mod turns;

// Deliveries and their settlement.
mod assignment;
mod dispatch;
mod retry_delays;
mod settlement;
mod throttle;

// Expiry and dead letters.
mod dead_letter_credit;
mod dead_letter_fifo;
mod dead_letter_flush;
mod dead_letters;
mod expiry;
mod idle_timer;
mod waiting_dead_letters;

// Optional features: resuming after a reconnect, fairness and ordering keys, and streams.
mod claim_window;
mod claimants;
mod claims;
mod feature_state;
mod keys;
mod stream;
mod stream_dispatch;

// Logging, replay and compaction.
mod compaction;
mod outbox;
mod replay;
mod replayed_duplicates;
mod settlement_log;
mod snapshot;

// Statistics and memory.
mod activity;
mod head_timestamp;
mod memory_use;
mod statistics;

// Compact collections.
mod number_table;
mod packed_pairs;
mod packed_ranges;

// Support for tests.
pub mod fake_log;
mod invariants;
#[cfg(test)]
mod tests;

pub use activity::{DeadLetterCounts, FirstSettlements, QueueCounters, QueueSample, Redeliveries};
pub use body_reader::{BodyReader, MemoryPurpose};
pub use compaction::{CompactionLimits, CompactionPlan, CompactionPlanner, RunLimits, live_bytes};
pub use consumer::{StreamOffset, StreamSubscription, Subscription};
pub use contents::Contents;
pub use event::{
    ClaimAnswer, DeadLetter, DeadLetterReason, DeleteError, Deleted, Event, Flushed, GotMessage,
    ShardOutput, SubscribeError,
};
pub use input::BatchKind;
pub use input::{
    Claim, ClaimantAction, ClaimantRequest, DeleteConditions, PublishBatch, Receipt, ShardInput,
};
pub use keys::{KeyLoad, KeyStatistics};
pub use message_id::{Cursor, MalformedId, MessageId};
pub use paging::{Page, PagedMessage, Pager};
pub use peek::{PeekError, PeekRange, Peeked, Selection};
pub use shard::{DrainScope, Shard, StoredMessage};
pub use snapshot::{LiveRecord, Snapshot, SnapshotError};
pub use statistics::{
    ConsumerStatistics, ConsumerStatus, OldestMessage, QueueFilter, QueueStatistics, ShardSummary,
    ShardTotals,
};
pub use store::Amount;
pub use throttle::LimitedBy;
pub use warren_model::queue_settings::{
    Backoff, DeadLettering, Deduplication, KeySource, Limits, Overflow, QueueKind, QueueSettings,
    Rate, RetryDelay, RetryType,
};

use alloc::borrow::Cow;
use alloc::boxed::Box;
use alloc::vec::Vec;

use warren_amqp::Failure;
use warren_model::command::Message;
use warren_model::header::for_delivery;
use warren_model::queue_settings::SharedSettings;
use warren_model::{ConsumerKey, QueueId};

use activity::Activity;
use admission::QUORUM_PRIORITY;
use claimants::Claimants;
use dead_letters::HELD_BY_ROUTER;
use dispatch::{CorruptMessage, DeliveredCounts, GetRecipient, QueueContext, RoundRobinRecipient};
use feature_state::FeatureState;
use lazy_consumers::LazyConsumers;
use memory_use::MemoryUse;
use priority_store::PriorityStore;
use read_ahead::ReadAhead;
use store::{AckMode, State, StopReason, Transition};
use stream::Stream;
use throttle::Pacer;

/// Outcome of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    /// The message was acknowledged.
    Ack,
    /// The message was rejected without requeue. The queue dead-letters or deletes it.
    Reject,
    /// The message was rejected with requeue. It returns to its position, flagged as redelivered.
    /// From the dead-letter router: the node has no room for the message now.
    Requeue,
    /// Like [`Self::Requeue`], but counts towards a delivery limit set by an argument or policy, as `basic.nack` does
    /// before RabbitMQ 4.3. The default limit doesn't apply, because RabbitMQ 3.13 has none.
    Nack,
    /// The consumer sent `basic.reject`, or its channel or connection closed. Like [`Self::Requeue`], but a quorum queue
    /// also increases the delivery count.
    Fail,
    /// Like [`Self::Reject`], with a cause for the dead letter (`job.fail`).
    RejectWith(Failure),
    /// Like [`Self::Fail`], with a cause for the dead letter if this exceeds the delivery limit (`job.fail`).
    FailWith(Failure),
    /// The message was not sent to the client. It returns to its position unchanged.
    /// From the dead-letter router: no queue accepts the message now.
    Return,
}

impl Settlement {
    /// Returns why the job failed, if the consumer said so.
    fn failure(self) -> Option<Failure> {
        match self {
            Self::RejectWith(failure) | Self::FailWith(failure) => Some(failure),
            _ => None,
        }
    }

    /// Returns true if the message was rejected without requeue.
    pub fn is_rejection(self) -> bool {
        matches!(self, Self::Reject | Self::RejectWith(_))
    }
}

/// Consecutive positions of one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PositionRange {
    /// First position.
    pub first: u64,
    /// Number of positions, at least 1.
    pub len: u64,
}

impl PositionRange {
    /// Returns the rest of the range after `last`, which must lie within it.
    fn after(self, last: u64) -> Option<Self> {
        let end = self.first.saturating_add(self.len);
        let first = last + 1;
        (first < end).then(|| Self {
            first,
            len: end - first,
        })
    }
}

/// A message that is delivered to a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The source queue.
    pub queue: QueueId,
    /// Position in the source queue, which settlements refer to.
    pub position: u64,
    /// Whether this queue has delivered the message before. For the flag that clients see, use
    /// [`Self::is_redelivered`].
    pub redelivered: bool,
    /// Number of failed deliveries (header `x-delivery-count`), if the queue counts them.
    pub delivery_count: u32,
    /// Offset in the stream (header `x-stream-offset`).
    pub offset: Option<u64>,
    /// Sequence number with which the receiver can resume this delivery after a reconnect, if it supports that.
    pub sequence: Option<u64>,
    /// The message.
    pub message: Message,
}

impl Delivery {
    /// Returns whether a client may have received the message before, from this queue or from the one that it was moved from.
    #[inline]
    pub fn is_redelivered(&self) -> bool {
        self.redelivered || self.message.extensions().is_redelivered()
    }

    /// Returns the content header payload to send to the client, with the delivery count and stream offset added.
    #[inline]
    pub fn header(&self) -> Cow<'_, [u8]> {
        for_delivery(self.message.header(), self.delivery_count, self.offset)
    }
}

#[derive(Debug)]
struct Queue {
    id: QueueId,
    settings: SharedSettings,
    store: PriorityStore,
    consumers: LazyConsumers,
    /// State of optional features. `None` for queues without any.
    features: Option<Box<FeatureState>>,
    /// Set for streams, whose `store` stays empty.
    stream: Option<Box<Stream>>,
    /// Set once a resumable client has used the queue in this epoch, or while one from an earlier epoch may return.
    claimants: Option<Box<Claimants>>,
    has_had_consumer: bool,
    /// Set when an attach command has been logged in this epoch.
    attached: bool,
    /// Number of settings changes that are not committed yet.
    configuring: u16,
    /// This queue's entry in the shard's `deadlines`.
    deadline: Option<u64>,
    /// Set while the shard applies a publish batch to this queue.
    in_batch: bool,
    /// What this queue currently contributes to the shard's memory totals.
    memory_use: MemoryUse,
    activity: Activity,
    read_ahead: ReadAhead,
}

impl Queue {
    fn new(id: QueueId, settings: QueueSettings, now_ms: u64) -> Self {
        let mut queue = Self {
            id,
            settings: SharedSettings::from(QueueSettings::default()),
            store: PriorityStore::default(),
            consumers: LazyConsumers::default(),
            features: None,
            stream: None,
            claimants: None,
            has_had_consumer: false,
            attached: false,
            configuring: 0,
            deadline: None,
            in_batch: false,
            memory_use: MemoryUse::default(),
            activity: Activity::default(),
            read_ahead: ReadAhead::default(),
        };
        queue.configure(settings, now_ms);
        queue
    }

    /// Applies new settings.
    fn configure(&mut self, settings: QueueSettings, now_ms: u64) {
        if FeatureState::is_needed(&settings) && self.features.is_none() {
            self.features = Some(Box::default());
        }
        if settings.kind == QueueKind::Stream && self.stream.is_none() {
            self.stream = Some(Box::default());
        }
        if settings.kind == QueueKind::Quorum {
            self.store.set_base_priority(QUORUM_PRIORITY);
        }
        if let (None, Some(features)) = (settings.deduplication, &mut self.features) {
            features.deduplication_cache = None;
        }
        if settings.limits.max_rate != self.settings.limits.max_rate
            && let Some(features) = &mut self.features
        {
            features.pacer = Pacer::default();
        }
        if settings.key_source() != self.settings.key_source() {
            self.store.clear_keys();
            if let Some(features) = &mut self.features {
                features.backfill = None;
            }
        }
        self.store.configure_keys(&settings);
        self.settings = settings.into();
        // As in RabbitMQ, changing any policy key restarts the queue's expiry timer.
        self.record_use(now_ms);
    }

    /// Restarts the queue's expiry timer (`x-expires`) after a consume, get or declare.
    fn record_use(&mut self, now_ms: u64) {
        if let Some(features) = &mut self.features {
            features.idle.record_use(now_ms);
        }
    }

    /// Returns the next time at which the queue must run, even without an input.
    fn next_deadline(&mut self, context: &QueueContext<'_>) -> Option<u64> {
        let stream = self
            .stream
            .as_ref()
            .and_then(|stream| stream.deadline(&self.settings));
        let claims = self.claimants.as_ref().and_then(|it| it.deadline());
        let others = [self.consumers.deadline(), stream, claims]
            .into_iter()
            .flatten()
            .min();
        let Some(features) = &self.features else {
            return others;
        };
        let expires = if self.has_clients() {
            None
        } else {
            features.idle.expires_at(&self.settings)
        };
        let returns = features.retry_delays.next_end();
        [
            others,
            expires,
            returns,
            features.assign_at,
            self.throttle_deadline(context.now_ms),
            self.backfill_deadline(context),
            self.next_time(),
        ]
        .into_iter()
        .flatten()
        .min()
    }

    /// Returns true if a client keeps the queue from expiring. As in RabbitMQ, unacknowledged messages count only in
    /// quorum queues. A disconnected sidecar counts for as long as it may still resume.
    fn has_clients(&self) -> bool {
        self.consumers.consumer_count() > 0
            || self.absent_claimants() > 0
            || self.settings.kind == QueueKind::Quorum && self.consumers.held() > 0
    }

    /// Reports the queue as unused if it has no clients and its expiry timer has run out.
    fn expire(&mut self, context: &mut QueueContext<'_>) {
        let unused = !self.has_clients();
        if let Some(features) = &mut self.features
            && features
                .idle
                .expires_at(&self.settings)
                .is_some_and(|at| unused && at <= context.now_ms)
        {
            features.idle.expire();
            context.out.unused.push(self.id);
        }
    }

    /// Brings the queue up to date after an input: delivers ready messages, then applies TTLs and the length limit.
    fn dispatch(&mut self, context: &mut QueueContext<'_>) {
        if let Some(mut stream) = self.stream.take() {
            self.dispatch_stream(&mut stream, context);
            self.stream = Some(stream);
            return;
        }
        if self.features.is_none() {
            self.deliver_ready(context);
            return;
        }
        // Put returning messages back first, so that later messages don't overtake them.
        self.requeue_unassigned(context);
        // Assign before anything expires: a consumer that had free prefetch in time is owed the message.
        self.assign_if_due(context);
        self.end_retry_delays(context);
        self.update_keys(context);
        self.resume_dead_letters(context);
        if self.settings.kind == QueueKind::Delayed {
            return self.route_due_messages(context);
        }
        // Delivery stops at an expired message. Remove it and carry on with the ones after it.
        while self.deliver_ready(context) == StopReason::Expired
            && self.expire_heads(false, context)
        {}
        // RabbitMQ would already have delivered to any consumer with free prefetch. Assign those messages now, so that
        // the TTL and the length limit below can't drop them.
        self.assign_before_drops(context);
        // Every free consumer has now been offered these messages, so those with a TTL of 0 can expire too.
        self.expire_heads(true, context);
        // The length limit comes last, so that delivered and expired messages don't count towards it. Dropping the head
        // can expose more expired messages.
        if self.enforce_length(context) {
            self.expire_heads(true, context);
        }
    }

    /// Brings the key index up to date before a delivery.
    fn update_keys(&mut self, context: &mut QueueContext<'_>) {
        if let Some(keys) = self.store.keys_mut() {
            keys.end_throttling(context.now_ms);
            self.backfill_keys(context);
        }
    }

    /// Delivers ready messages while a consumer can take one.
    fn deliver_ready(&mut self, context: &mut QueueContext<'_>) -> StopReason {
        loop {
            let mut corrupt = Vec::new();
            let stop = self.deliver_once(&mut corrupt, context);
            if corrupt.is_empty() {
                return stop;
            }
            for message in corrupt {
                self.remove_corrupt(message.position, context);
                // Sessions return credit only for messages they send, so return the credit for this one here.
                self.consumers.grant(message.consumer, 1, 0);
            }
        }
    }

    /// Runs one delivery pass: assigned messages first, then ready ones.
    ///
    /// Messages that turn out to be `corrupt` stay charged to their consumers until the caller removes them.
    fn deliver_once(
        &mut self,
        corrupt: &mut Vec<CorruptMessage>,
        context: &mut QueueContext<'_>,
    ) -> StopReason {
        let has_ready = self.store.ready() > 0 && !self.is_stopped();
        let may_send_ready = has_ready && self.consumers.has_available();
        if !may_send_ready && !self.consumers.may_send_assigned() {
            return StopReason::NoRecipient;
        }
        let QueueContext {
            now_ms,
            source,
            out,
            settlements,
            ..
        } = context;
        let now_ms = *now_ms;
        let is_urgent = self.claimants.is_some() && self.drops_waiting_messages(now_ms);
        let allowance = self.rate_allowance(now_ms);
        let max_unacked = self.max_unacked();
        let mut recipient = RoundRobinRecipient {
            queue: self.id,
            consumers: &mut self.consumers,
            source,
            out,
            now_ms,
            number: 0,
            no_ack: false,
            window: self.claimants.as_mut().map(|it| &mut it.window),
            is_urgent,
            sequence: None,
            delivered: DeliveredCounts::default(),
            allowance,
            max_unacked,
            corrupt,
        };
        recipient.send_assigned(&mut self.store, settlements);
        // Assigned messages were promised before a policy set any limit, so they don't count towards the rate.
        let assigned = recipient.delivered.messages;
        recipient.allowance = allowance.saturating_add(assigned);
        let stop = if has_ready {
            self.store.deliver(now_ms, &mut recipient, settlements)
        } else {
            StopReason::NoRecipient
        };
        let delivered = recipient.delivered;
        delivered.count(self.activity.counters_mut());
        self.pace_deliveries(delivered.messages - assigned, now_ms);
        if let Some(position) = delivered.first_redelivered {
            self.count_redelivery(position, now_ms);
        }
        stop
    }

    /// Returns whether delivery of ready messages is suspended.
    fn is_stopped(&self) -> bool {
        self.settings.paused || self.awaits_claims() || self.awaits_backfill()
    }

    /// Removes a corrupt message, unless a no-ack delivery has already removed it, and reports the corruption.
    fn remove_corrupt(&mut self, position: u64, context: &mut QueueContext<'_>) {
        let range = PositionRange {
            first: position,
            len: 1,
        };
        self.store.finish(range, context.settlements, |_, holder| {
            if holder != HELD_BY_ROUTER {
                self.consumers.release(holder);
            }
            true
        });
        context.out.corrupt.push(self.id);
    }

    /// Takes the next message for `basic.get`. Returns `None` if the connection `is_drained` or a limit is reached.
    fn get(
        &mut self,
        holder: ConsumerKey,
        no_ack: bool,
        is_drained: bool,
        context: &mut QueueContext<'_>,
    ) -> Option<Delivery> {
        self.record_use(context.now_ms);
        // A delayed queue stores due times, which the code below would mistake for expiry times.
        if self.settings.kind == QueueKind::Delayed {
            return None;
        }
        if self.features.is_some() {
            // A get that was waiting for memory is retried before the queue's own deadline runs, so catch up here.
            self.assign_if_due(context);
            self.update_keys(context);
            self.expire_heads(true, context);
        }
        // Check this before the placeholder below counts as an unacknowledged message.
        let may_deliver =
            !is_drained && !self.is_stopped() && self.is_within_limits(context.now_ms);
        // A claimant is removed as soon as it holds no messages, which can happen partway through the search below.
        // Hold a placeholder to keep it alive.
        let is_claimant = self.consumers.is_claimant(holder);
        let timeout = self.settings.consumer_timeout;
        let now_ms = context.now_ms;
        let search = if is_claimant {
            Some(self.consumers.record_get(holder, timeout, now_ms))
        } else {
            None
        };
        let mut got = None;
        while may_deliver && got.is_none() && self.store.ready() > 0 {
            if !self.take_next(holder, no_ack, &mut got, context) {
                break;
            }
        }
        self.pace_deliveries(got.is_some().into(), now_ms);
        if let Some(token) = search {
            self.consumers.release(token);
        }
        if let (Some(delivery), Some(claimants)) = (&mut got, &mut self.claimants)
            && is_claimant
            && let Some(sequence) = self.store.sequence_of(delivery.position)
        {
            // The client is waiting for this reply, so don't wait for the resume window to be committed. The window
            // normally covers the message already, unless other consumers have just taken a large number.
            claimants.window.want(sequence);
            delivery.sequence = Some(sequence);
        }
        if !context.source.awaits_memory {
            self.count_get(got.as_ref(), no_ack);
        }
        got
    }

    /// Takes the next message for `basic.get` and stores it in `got`. Returns false if there is none. Returns true but
    /// leaves `got` empty if the message was corrupt.
    fn take_next(
        &mut self,
        holder: ConsumerKey,
        no_ack: bool,
        got: &mut Option<Delivery>,
        context: &mut QueueContext<'_>,
    ) -> bool {
        let timeout = self.settings.consumer_timeout;
        let now_ms = context.now_ms;
        let token = (!no_ack).then(|| self.consumers.record_get(holder, timeout, now_ms));
        let ack_mode = token.map_or(AckMode::Automatic, AckMode::Hold);
        let mut getter = GetRecipient {
            queue: self.id,
            ack_mode: Some(ack_mode),
            source: &mut context.source,
            got: None,
            corrupt: None,
        };
        self.store.deliver(now_ms, &mut getter, context.settlements);
        let corrupt = getter.corrupt;
        *got = getter.got;
        if let Some(position) = corrupt {
            self.remove_corrupt(position, context);
            return true;
        }
        if let (None, Some(token)) = (&got, token) {
            // No message was available, for example because the head must be dead-lettered first.
            self.consumers.release(token);
        }
        got.is_some()
    }

    /// Removes a corrupt message if it is in the ready state.
    fn remove_ready(&mut self, sequence: u64, context: &mut QueueContext<'_>) {
        let removed = self.store.position_of(sequence).and_then(|position| {
            let from = State::Ready;
            let to = Transition::Removed;
            self.store
                .try_transition(position, from, to, context.settlements)
        });
        if removed.is_some() {
            context.out.corrupt.push(self.id);
        }
    }

    fn subscribe(&mut self, key: ConsumerKey, subscription: Subscription, now_ms: u64) {
        self.record_use(now_ms);
        self.add_consumer(key, subscription, now_ms);
        self.has_had_consumer = true;
    }

    /// Removes a consumer. Its unacknowledged messages stay with its channel (spec `basic.cancel`).
    fn unsubscribe(&mut self, key: ConsumerKey, now_ms: u64) {
        self.consumers.unsubscribe(key);
        self.record_use(now_ms);
    }

    /// Returns true if the queue is auto-delete and has lost its last consumer.
    fn is_unused(&self) -> bool {
        self.settings.auto_delete && self.has_had_consumer && self.consumers.consumer_count() == 0
    }

    /// Returns true if the queue was reported as expired and has not been used since.
    fn has_expired(&self) -> bool {
        self.consumers.consumer_count() == 0
            && self
                .features
                .as_ref()
                .is_some_and(|features| features.idle.has_expired())
    }

    /// Flags all messages as redelivered if the previous leader may have delivered some.
    fn start_epoch(&mut self) {
        if core::mem::take(&mut self.attached) {
            self.store.mark_redelivered();
        }
        if let Some(claimants) = &mut self.claimants {
            claimants.end_epoch(self.store.next_sequence());
        }
    }

    /// Finishes a replay: restarts the delays and frees the state that only the replay needed.
    fn end_replay(&mut self) {
        // Hold back before restoring delays, while all messages are still ready: a claimant may hold a message whose
        // last retry delay is still in the log.
        self.hold_back_for_claims();
        self.restore_delays();
        if let Some(features) = &mut self.features {
            features.replayed_below = self.store.next_sequence();
            if self.settings.kind == QueueKind::Delayed {
                features.delayed = self.store.times().collect();
            }
        }
    }
}
