//! Messages that belong to a consumer, and wait to be sent.
//!
//! A message for a consumer with free prefetch can wait for delivery credit, memory, the disk or the claim window. It stays
//! ready meanwhile, so that other consumers can take it. RabbitMQ has delivered such a message, so a TTL or a length limit must
//! not drop it. Before the queue drops or rejects a message, it therefore *assigns* its first messages to such consumers.
//! It reads their bodies only when it can send them.
//!
//! ```text
//! ready ──▶ assigned ──▶ sent ──▶ settled
//!   ▲           │
//!   └───────────┘ the consumer ends, or its channel is at its prefetch limit
//! ```
//!
//! An assigned message counts as unacknowledged, like any delivery on its way to a client. It does not expire, and length
//! limits ignore it. Its acknowledgement timeout starts when it is sent. If it returns before that, it is not redelivered and
//! keeps its delivery count.

use alloc::collections::VecDeque;

use super::consumers::Consumers;
use super::dispatch::{
    MessageSource, QueueContext, RoundRobinRecipient, SkipReason, SkippedMessage,
};
use super::priority_store::PriorityStore;
use super::read_ahead::ReadAhead;
use super::settlement_log::SettlementLog;
use super::store::{AckMode, FoundMessage, Recipient, State, StopReason, Transition};
use super::{Queue, QueueKind};
use crate::limits::{ASSIGNED_DURING_ALARM, ASSIGNED_OF_QUEUE};
use crate::location::Location;

/// The assigned messages of one consumer.
#[derive(Debug, Default)]
pub(super) struct AssignedMessages {
    /// Positions in the order of delivery.
    pub(super) positions: VecDeque<u64>,
    read_ahead: ReadAhead,
}

impl AssignedMessages {
    /// Requests the next messages from the disk if recent ones were not in the page cache.
    fn read_ahead(&mut self, store: &PriorityStore, source: &mut MessageSource<'_>) {
        let locations = || {
            self.positions
                .iter()
                .filter_map(|position| store.peek_at(*position)?.body.location())
        };
        self.read_ahead
            .advance(&mut source.reads, source.bodies, locations);
    }
}

impl Queue {
    /// Makes the messages ready that consumers have given back.
    pub(super) fn requeue_unassigned(&mut self, context: &mut QueueContext<'_>) {
        for position in self.consumers.take_unassigned() {
            let to = self.returned(position, false);
            self.store
                .transition(position, State::Assigned, to, context.settlements);
        }
    }

    /// Assigns messages if one has expired since [`Self::assign_before_drops`]. The shard runs its deadlines before other
    /// inputs, so the consumers still have the prefetch that was free before the expiry.
    pub(super) fn assign_if_due(&mut self, context: &mut QueueContext<'_>) {
        if let Some(features) = &mut self.features
            && let Some(at_ms) = features.assign_at.take()
            && at_ms <= context.now_ms
        {
            let before_ms = at_ms - 1;
            let now_ms = context.now_ms;
            self.assign_while(before_ms, context, |queue| {
                queue.has_expiry_between(before_ms, now_ms)
            });
        }
    }

    /// Assigns messages if the queue is about to drop one, and sets the time for [`Self::assign_if_due`].
    pub(super) fn assign_before_drops(&mut self, context: &mut QueueContext<'_>) {
        if self.assignment_room(context) == 0 {
            return;
        }
        // Requeued messages may have expired long ago, and would use up the search below.
        self.expire_heads(false, context);
        let now_ms = context.now_ms;
        let mut expiry = None;
        self.assign_while(now_ms, context, |queue| {
            expiry = queue.store.next_expiry(now_ms);
            queue.has_excess() || expiry.is_some_and(|at_ms| at_ms <= now_ms)
        });
        if let Some(features) = &mut self.features {
            features.assign_at = expiry.filter(|at_ms| *at_ms > now_ms);
        }
    }

    fn has_expiry_between(&self, after_ms: u64, until_ms: u64) -> bool {
        let expiry = self.store.next_expiry(after_ms);
        expiry.is_some_and(|at_ms| at_ms <= until_ms)
    }

    /// Assigns messages that had not expired at `at_ms`, while consumers have room and the queue `would_lose` a message.
    pub(super) fn assign_while(
        &mut self,
        at_ms: u64,
        context: &mut QueueContext<'_>,
        mut would_lose: impl FnMut(&Self) -> bool,
    ) {
        let assigned_before = self.consumers.assigned();
        loop {
            let room = self.assignment_room(context);
            if room == 0 || !would_lose(self) {
                return;
            }
            // The condition can search the queue, so each step doubles the number of new assignments.
            let step = (self.consumers.assigned() - assigned_before).clamp(1, room);
            let mut assigner = Assigner {
                kind: self.settings.kind,
                consumers: &mut self.consumers,
                read_ahead: &mut self.read_ahead,
                left: step,
                number: 0,
            };
            let stop = self
                .store
                .deliver(at_ms, &mut assigner, context.settlements);
            let has_assigned = assigner.left < step;
            let has_expired =
                stop == StopReason::Expired && self.expire_heads_at(at_ms, false, context);
            if !has_assigned && !has_expired {
                return;
            }
        }
    }

    /// Returns the number of messages that the queue may still assign. It is 0 if no consumer can get one now.
    fn assignment_room(&mut self, context: &QueueContext<'_>) -> u64 {
        // The queue has to read a message to know whether its ordering key is free.
        if self.store.ready() == 0 || self.is_stopped() || self.settings.ordering_key.is_some() {
            return 0;
        }
        if self.consumers.next_candidate(self.settings.kind).is_none() {
            return 0;
        }
        let limit = if context.alarms.memory {
            ASSIGNED_DURING_ALARM
        } else {
            ASSIGNED_OF_QUEUE
        };
        limit.saturating_sub(self.consumers.assigned())
    }
}

/// Assigns messages to the consumers with free prefetch in turn.
struct Assigner<'a> {
    consumers: &'a mut Consumers,
    read_ahead: &'a mut ReadAhead,
    kind: QueueKind,
    /// Number of messages that are still to be assigned.
    left: u64,
    /// The current consumer.
    number: u32,
}

impl Recipient for Assigner<'_> {
    fn next(&mut self, _: u32, _: Option<(Location, u64)>) -> Option<AckMode> {
        if self.left == 0 {
            return None;
        }
        self.number = self.consumers.next_candidate(self.kind)?;
        Some(AckMode::Later)
    }

    fn take(&mut self, found: FoundMessage) {
        self.left -= 1;
        if found.body.location().is_some() {
            self.read_ahead.skip_message();
        }
        self.consumers.assign(self.number, found.position);
    }
}

impl RoundRobinRecipient<'_, '_> {
    /// Sends assigned messages to the consumers with delivery credit in turn, until one message has to wait.
    pub(super) fn send_assigned(
        &mut self,
        store: &mut PriorityStore,
        settlements: &mut SettlementLog,
    ) {
        let is_queue_cold = self.source.reads.is_cold;
        while let Some((number, no_ack)) = self.consumers.next_with_assigned()
            && let Some(assigned) = self.consumers.assigned_mut(number)
            && let Some(position) = assigned.positions.front().copied()
        {
            self.number = number;
            self.no_ack = no_ack;
            self.source.reads.is_cold = is_queue_cold || assigned.read_ahead.is_cold();
            let is_sent = self.send_assigned_at(position, store, settlements);
            if let Some(assigned) = self.consumers.assigned_mut(number) {
                assigned.read_ahead(store, self.source);
            }
            if !is_sent {
                // Unlike a load, memory or a repair can take any time. The next attempt therefore begins with another consumer.
                if self.source.reads.awaited.is_none() {
                    self.consumers.pass_assigned_turn(number);
                }
                break;
            }
        }
        self.source.reads.is_cold = is_queue_cold;
    }

    /// Sends the first assigned message of the current consumer. Returns false if the message has to wait.
    fn send_assigned_at(
        &mut self,
        position: u64,
        store: &mut PriorityStore,
        settlements: &mut SettlementLog,
    ) -> bool {
        let found = store
            .peek_at(position)
            .expect("a message stays in the store while it is assigned");
        if !self.reserve(found.body.size(), store.sequence_of(position)) {
            return false;
        }
        if let Some(location) = found.body.location()
            && !self.source.prepare_now(location)
        {
            return false;
        }
        let to = if self.no_ack {
            Transition::Removed
        } else {
            Transition::Held(self.consumers.start_holding(self.number, self.now_ms))
        };
        store.transition(position, State::Assigned, to, settlements);
        let delivery = self.source.delivery(self.queue, found);
        let bytes = delivery.as_ref().map_or(0, |it| it.message.size());
        let consumer = self.consumers.record_assigned_delivery(self.number, bytes);
        match delivery {
            Some(delivery) => self.send(consumer, delivery),
            None => self.skipped.push(SkippedMessage {
                position,
                consumer,
                reason: SkipReason::Damaged,
            }),
        }
        true
    }
}
