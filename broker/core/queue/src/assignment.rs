//! Reserves messages for consumers that can't be sent them yet.
//!
//! Even when a consumer has free prefetch, a message may have to wait for delivery credit, memory, the disk or the
//! resume window. It normally stays ready meanwhile, so that other consumers can take it. But RabbitMQ would already
//! have delivered it, so a TTL or length limit must not drop it. Before dropping or rejecting anything, the queue
//! therefore *assigns* the messages at its head to such consumers. Their bodies aren't read until they can be sent.
//!
//! ```text
//! ready ──▶ assigned ──▶ sent ──▶ settled
//!   ▲           │
//!   └───────────┘ the consumer ends, or its channel is at its prefetch limit
//! ```
//!
//! An assigned message counts as unacknowledged, like any delivery on its way to a client. It doesn't expire, and
//! length limits ignore it. Its acknowledgement timeout starts when it is sent. If it returns to the queue before then,
//! its redelivered flag and delivery count are unchanged.

use alloc::collections::VecDeque;

use warren_model::Location;

use super::consumers::Consumers;
use super::dispatch::{CorruptMessage, MessageSource, QueueContext, RoundRobinRecipient};
use super::priority_store::PriorityStore;
use super::read_ahead::ReadAhead;
use super::settlement_log::SettlementLog;
use super::store::{AckMode, FoundMessage, Recipient, State, StopReason, Transition};
use super::{Limits, Queue, QueueKind};
use crate::limits::{ASSIGNED_DURING_ALARM, ASSIGNED_OF_QUEUE};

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
    /// Returns messages to the queue that were assigned but never sent.
    pub(super) fn requeue_unassigned(&mut self, context: &mut QueueContext<'_>) {
        for position in self.consumers.take_unassigned() {
            let to = Transition::Ready { redelivered: false };
            self.store
                .transition(position, State::Assigned, to, context.settlements);
        }
    }

    /// Runs the assignment scheduled by [`Self::assign_before_drops`], if it is due. The shard handles deadlines before
    /// other inputs, so consumers still have the free prefetch that they had just before the expiry.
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

    /// Assigns messages if the queue is about to drop one, and schedules [`Self::assign_if_due`] for the next expiry.
    pub(super) fn assign_before_drops(&mut self, context: &mut QueueContext<'_>) {
        if self.assignment_room(context) == 0 {
            return;
        }
        // Requeued messages may have expired long ago. Remove them, or they would exhaust the bounded scan below.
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

    /// Assigns messages that were unexpired at `at_ms`, for as long as consumers have capacity and `would_lose` returns
    /// true.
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
            // `would_lose` may scan the queue, so double the number of assignments between calls.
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

    /// Returns how many more messages the queue may assign, or 0 if no consumer can take one.
    fn assignment_room(&mut self, context: &QueueContext<'_>) -> u64 {
        // Keys and limits decide at the time of delivery which message may go, so such queues never assign.
        let is_limited = self.store.keys().is_some() || self.settings.limits != Limits::NONE;
        if self.store.ready() == 0 || self.is_stopped() || is_limited {
            return 0;
        }
        if self.consumers.next_candidate(self.settings.kind).is_none() {
            return 0;
        }
        let limit = if context.memory_alarm {
            ASSIGNED_DURING_ALARM
        } else {
            ASSIGNED_OF_QUEUE
        };
        limit.saturating_sub(self.consumers.assigned())
    }
}

/// Assigns messages round-robin to consumers with free prefetch.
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
    /// Sends assigned messages round-robin to consumers with delivery credit, until one message has to wait.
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
                // A disk load finishes soon, but a wait for memory or a repair may not. In that case, start with
                // another consumer next time.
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
            None => self.corrupt.push(CorruptMessage { position, consumer }),
        }
        true
    }
}
