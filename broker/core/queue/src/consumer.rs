//! A consumer with its options and limits.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::ConsumerKey;

use super::QueueKind;
use super::assignment::AssignedMessages;
use super::statistics::{ConsumerStatistics, ConsumerStatus};
use crate::limits::{
    ASSIGNED_IN_CLASSIC_QUEUE, ASSIGNED_IN_QUORUM_QUEUE, DELIVERY_BYTES, DELIVERY_CREDIT_BYTES,
    DELIVERY_CREDIT_MESSAGES, DELIVERY_CREDIT_MIN_BYTES, UNRESERVED_DELIVERY_SHARE,
};

/// Options of a consumer (`basic.consume`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subscription {
    /// If set, messages need no acknowledgement.
    pub no_ack: bool,
    /// If set, the queue must have no other consumer.
    pub exclusive: bool,
    /// Limit of unacknowledged messages; 0 is unlimited (spec `basic.qos`). Ignored with `no_ack`.
    pub prefetch_count: u32,
    /// Argument `x-priority`. Consumers with a higher priority are served first.
    pub priority: i32,
    /// Argument `x-consumer-timeout`: acknowledgement timeout in milliseconds, which overrides the
    /// queue's.
    pub consumer_timeout: Option<u64>,
    /// Argument `x-acks-late`: the consumer promises to settle a message only after its job has ended.
    pub acks_late: bool,
    /// Options for streams.
    pub stream: Option<StreamSubscription>,
}

/// Options of a stream consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StreamSubscription {
    /// Argument `x-stream-offset`: position of the first message.
    pub from: StreamOffset,
    /// Argument `x-stream-filter`: filter values to deliver. Empty for all messages.
    pub filter: Vec<Bytes>,
    /// Argument `x-stream-match-unfiltered`: also deliver messages without a filter value.
    pub match_unfiltered: bool,
}

/// Start position in a stream.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StreamOffset {
    /// The oldest message.
    First,
    /// The newest chunk.
    Last,
    /// The next published message.
    #[default]
    Next,
    /// The message with this offset, or the next existing one.
    Number(u64),
    /// The first message at or after this time, in milliseconds since the Unix epoch.
    Timestamp(u64),
    /// The first message published within this many milliseconds before now.
    Interval(u64),
}

/// Memory budget for deliveries on their way to consumers' sockets. Unlimited by default.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeliveryRoom {
    /// Bytes still available, shared by all shards.
    free: u64,
    /// How much of `free` this shard may use without a reservation.
    unreserved: u64,
}

impl Default for DeliveryRoom {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl DeliveryRoom {
    /// Creates one shard's budget. Other shards run concurrently and see the same `free` bytes.
    pub(super) const fn new(free: u64) -> Self {
        Self {
            free,
            unreserved: free / UNRESERVED_DELIVERY_SHARE,
        }
    }

    /// Returns whether even a small message needs a reservation.
    pub(super) fn needs_reservation(self) -> bool {
        self.unreserved == 0
    }

    /// Returns the delivery credit per consumer.
    ///
    /// Each consumer may use an eighth of the remaining budget. That keeps the total within the limit however many
    /// clients stop reading, while the others carry on with less credit.
    fn credit(self) -> DeliveryCredit {
        const MESSAGE_BYTES: u64 = DELIVERY_CREDIT_BYTES / DELIVERY_CREDIT_MESSAGES as u64;
        let bytes = (self.free / 8).clamp(DELIVERY_CREDIT_MIN_BYTES, DELIVERY_CREDIT_BYTES);
        DeliveryCredit {
            messages: (bytes / MESSAGE_BYTES) as u32,
            bytes,
        }
    }

    /// Charges a message to the budget.
    pub(super) fn record_delivery(&mut self, bytes: usize) {
        let bytes = bytes as u64 + DELIVERY_BYTES;
        self.free = self.free.saturating_sub(bytes);
        self.unreserved = self.unreserved.saturating_sub(bytes);
    }
}

/// Limits how much may be buffered between a queue and one consumer's socket.
struct DeliveryCredit {
    messages: u32,
    bytes: u64,
}

/// Delivery state of a consumer.
///
/// In addition to the prefetch limit, delivery credit bounds how many messages the session buffers for the socket.
/// Messages for a slow client therefore stay in the queue, either ready or [assigned](super::assignment).
#[derive(Debug)]
pub(super) struct Consumer {
    subscription: Subscription,
    unsent_messages: u32,
    unsent_bytes: u64,
    /// `None` when no messages are assigned.
    assigned: Option<Box<AssignedMessages>>,
    /// Caches whether the consumer is a candidate for assignments, which saves a lookup on every acknowledgement.
    pub(super) is_candidate: bool,
    /// Set while the consumer is in the round-robin order.
    in_turn: bool,
    /// Set while the consumer's removal is waiting for a commit. It gets no more messages.
    leaving: bool,
    /// Set while the channel of the consumer is at its prefetch limit. The consumer gets no messages.
    paused: bool,
    /// Set while the connection is drained. The consumer gets only its assigned messages.
    drained: bool,
}

impl Consumer {
    /// Creates a consumer that is in the round-robin order.
    pub(super) fn new(subscription: Subscription) -> Self {
        Self {
            subscription,
            unsent_messages: 0,
            unsent_bytes: 0,
            assigned: None,
            is_candidate: true,
            in_turn: true,
            leaving: false,
            paused: false,
            drained: false,
        }
    }

    pub(super) fn no_ack(&self) -> bool {
        self.subscription.no_ack
    }

    pub(super) fn acks_late(&self) -> bool {
        self.subscription.acks_late
    }

    pub(super) fn priority(&self) -> i32 {
        self.subscription.priority
    }

    pub(super) fn is_exclusive(&self) -> bool {
        self.subscription.exclusive
    }

    /// Returns the statistics of the consumer.
    pub(super) fn statistics(
        &self,
        key: ConsumerKey,
        held: u32,
        status: ConsumerStatus,
    ) -> ConsumerStatistics {
        let Subscription {
            no_ack,
            exclusive,
            prefetch_count,
            consumer_timeout: timeout,
            ..
        } = self.subscription;
        ConsumerStatistics {
            key,
            ack_required: !no_ack,
            exclusive,
            prefetch_count,
            held,
            timeout,
            status,
            stream_lag: None,
        }
    }

    pub(super) fn set_prefetch(&mut self, prefetch_count: u32) {
        self.subscription.prefetch_count = prefetch_count;
    }

    pub(super) fn stop_deliveries(&mut self) {
        self.leaving = true;
    }

    pub(super) fn set_paused(&mut self, paused: bool) {
        self.paused = paused;
    }

    pub(super) fn drain(&mut self, drained: bool) {
        self.drained = drained;
    }

    pub(super) fn is_drained(&self) -> bool {
        self.drained
    }

    /// Returns true if the consumer can take a message while it holds `held` unacknowledged ones.
    pub(super) fn can_take(&self, held: u32, room: DeliveryRoom) -> bool {
        // A ready message must not overtake the assigned ones.
        self.wants_message(held) && self.assigned.is_none() && self.has_credit(room)
    }

    /// Returns true if the client, holding `held` unacknowledged messages, may be given another. Ignores delivery
    /// credit.
    fn wants_message(&self, held: u32) -> bool {
        if self.leaving || self.paused || self.drained {
            return false;
        }
        let prefetch = self.subscription.prefetch_count;
        self.no_ack() || prefetch == 0 || held < prefetch
    }

    fn has_credit(&self, room: DeliveryRoom) -> bool {
        let credit = room.credit();
        self.unsent_messages < credit.messages && self.unsent_bytes < credit.bytes
    }

    /// Returns true if the consumer has an assigned message and delivery credit for it.
    pub(super) fn can_send_assigned(&self, room: DeliveryRoom) -> bool {
        self.assigned.is_some() && !self.leaving && self.has_credit(room)
    }

    /// Returns true if the consumer has free prefetch, and is below its limit of assigned messages in this `kind` of queue.
    pub(super) fn can_assign(&self, held: u32, kind: QueueKind) -> bool {
        let count = self.assigned.as_ref().map_or(0, |it| it.positions.len());
        let has_room = match kind {
            QueueKind::Quorum if self.no_ack() || self.subscription.prefetch_count > 0 => true,
            QueueKind::Quorum => count < ASSIGNED_IN_QUORUM_QUEUE.into(),
            _ => count < ASSIGNED_IN_CLASSIC_QUEUE.into(),
        };
        has_room && self.wants_message(held)
    }

    pub(super) fn assign(&mut self, position: u64) {
        let assigned = self.assigned.get_or_insert_default();
        assigned.positions.push_back(position);
    }

    /// Returns the number of assigned messages.
    pub(super) fn assigned(&self) -> u32 {
        self.assigned
            .as_ref()
            .map_or(0, |it| it.positions.len() as u32)
    }

    pub(super) fn assigned_mut(&mut self) -> Option<&mut AssignedMessages> {
        self.assigned.as_deref_mut()
    }

    /// Removes the first assigned message.
    pub(super) fn pop_assigned(&mut self) {
        if let Some(assigned) = &mut self.assigned {
            assigned.positions.pop_front();
            if assigned.positions.is_empty() {
                self.assigned = None;
            }
        }
    }

    /// Removes all assigned messages, and returns their positions.
    pub(super) fn take_assigned(&mut self) -> VecDeque<u64> {
        self.assigned
            .take()
            .map(|it| it.positions)
            .unwrap_or_default()
    }

    /// Uses delivery credit for a message.
    pub(super) fn record_delivery(&mut self, bytes: usize) {
        self.unsent_messages += 1;
        self.unsent_bytes += bytes as u64;
    }

    /// Returns delivery credit of messages that were written to the socket.
    pub(super) fn return_credit(&mut self, messages: u32, bytes: u64) {
        self.unsent_messages = self.unsent_messages.saturating_sub(messages);
        self.unsent_bytes = self.unsent_bytes.saturating_sub(bytes);
    }

    /// If the consumer can rejoin the round-robin order, marks it as rejoined and returns its priority.
    pub(super) fn rejoin_turn(&mut self, held: u32, room: DeliveryRoom) -> Option<i32> {
        let joins = !self.in_turn && self.can_take(held, room);
        self.in_turn |= joins;
        joins.then(|| self.priority())
    }

    /// Marks the consumer as removed from the round-robin order.
    pub(super) fn end_turn(&mut self) {
        self.in_turn = false;
    }
}
