//! Settlement of deliveries, delivery counts and retry delays.

use alloc::vec::Vec;

use warren_amqp::Failure;
use warren_model::{ChannelKey, ConnectionId};

use super::consumers::{Consumers, HolderToken};
use super::dead_letters::HELD_BY_ROUTER;
use super::dispatch::QueueContext;
use super::store::{Held, State, Transition};
use super::{DeadLetterReason, PositionRange, Queue, QueueKind, RetryType, Settlement};

/// Number of held messages to collect at a time while settling, which bounds temporary memory.
const SETTLED_AT_ONCE: usize = 1_000;

impl Queue {
    /// Settles the messages in `ranges` that `channel` holds.
    ///
    /// Other positions are skipped. The message may have been requeued and be with another
    /// consumer, or the queue may have been deleted and declared again.
    pub(super) fn settle(
        &mut self,
        channel: ChannelKey,
        ranges: &[PositionRange],
        settlement: Settlement,
        context: &mut QueueContext<'_>,
    ) {
        if self.stream.is_some() {
            return self.settle_stream(channel, ranges, settlement);
        }
        if self.features.is_none() {
            return self.settle_without_features(channel, ranges, settlement, context);
        }
        if settlement == Settlement::Ack {
            return self.acknowledge(channel, ranges, context);
        }
        for range in ranges {
            let is_holder = |consumers: &Consumers, held: &Held| match held.holder {
                HELD_BY_ROUTER => channel == ChannelKey::NODE,
                holder => consumers.is_held_on(holder, channel),
            };
            let mut rest = Some(*range);
            while let Some(held) = self.next_held(&mut rest, is_holder) {
                for held in held {
                    self.settle_one(held, settlement, context);
                    if held.holder != HELD_BY_ROUTER {
                        self.consumers.release(held.holder);
                        self.activity.counters_mut().rejected +=
                            u64::from(settlement.is_rejection());
                    }
                }
            }
        }
    }

    /// Collects the next batch of unacknowledged messages in `rest` that match `is_holder`, and advances `rest` past
    /// them. Works in batches because a client can settle millions of messages at once.
    fn next_held(
        &self,
        rest: &mut Option<PositionRange>,
        is_holder: impl Fn(&Consumers, &Held) -> bool,
    ) -> Option<Vec<Held>> {
        let range = rest.take()?;
        let held: Vec<Held> = self
            .store
            .held_in(range)
            .filter(|held| is_holder(&self.consumers, held))
            .take(SETTLED_AT_ONCE)
            .collect();
        if held.len() == SETTLED_AT_ONCE
            && let Some(last) = held.last()
        {
            *rest = range.after(last.position);
        }
        Some(held)
    }

    /// Acknowledges the messages in `ranges` that `channel` holds.
    fn acknowledge(
        &mut self,
        channel: ChannelKey,
        ranges: &[PositionRange],
        context: &mut QueueContext<'_>,
    ) {
        let Some(features) = &mut self.features else {
            return;
        };
        let mut acknowledged = 0;
        for range in ranges {
            self.store.finish(
                *range,
                context.settlements,
                |position, holder| match holder {
                    HELD_BY_ROUTER if channel == ChannelKey::NODE => {
                        features.dead_letters.finish(position, context.credit);
                        features.flushes.record_departure(context.now_ms);
                        true
                    }
                    HELD_BY_ROUTER => false,
                    _ => {
                        let is_holder = self.consumers.release_on(holder, channel);
                        acknowledged += u64::from(is_holder);
                        is_holder
                    }
                },
            );
        }
        self.activity.counters_mut().acknowledged += acknowledged;
    }

    fn settle_without_features(
        &mut self,
        channel: ChannelKey,
        ranges: &[PositionRange],
        settlement: Settlement,
        context: &mut QueueContext<'_>,
    ) {
        let mut finished = 0;
        for range in ranges {
            match settlement {
                Settlement::Ack | Settlement::Reject | Settlement::RejectWith(_) => {
                    self.store.finish(*range, context.settlements, |_, holder| {
                        let is_holder = self.consumers.release_on(holder, channel);
                        finished += u64::from(is_holder);
                        is_holder
                    });
                }
                Settlement::Requeue
                | Settlement::Nack
                | Settlement::Fail
                | Settlement::FailWith(_)
                | Settlement::Return => {
                    let redelivered = settlement != Settlement::Return;
                    self.store.requeue(*range, redelivered, |holder| {
                        self.consumers.release_on(holder, channel)
                    });
                }
            }
        }
        let counters = self.activity.counters_mut();
        if settlement == Settlement::Ack {
            counters.acknowledged += finished;
        } else {
            counters.rejected += finished;
            self.count_dead_letters(DeadLetterReason::Rejected, finished, context);
        }
    }

    /// Removes a connection and requeues its messages.
    pub(super) fn detach(
        &mut self,
        connection: ConnectionId,
        settlement: Settlement,
        context: &mut QueueContext<'_>,
    ) {
        if self.consumers.consumer_count() > 0 {
            self.record_use(context.now_ms);
        }
        let count = self.consumers.detach(connection);
        self.requeue_held(count, settlement, context, |consumers, token| {
            consumers.is_held_by_connection(token, connection)
        });
        self.consumers.remove_connection(connection);
    }

    /// Requeues the `count` messages for whose holder `is_holder` returns true. The caller updates
    /// the holders.
    pub(super) fn requeue_held(
        &mut self,
        count: u64,
        settlement: Settlement,
        context: &mut QueueContext<'_>,
        is_holder: impl Fn(&Consumers, HolderToken) -> bool,
    ) {
        if self.features.is_none() {
            self.store
                .requeue_held(count, |token| is_holder(&self.consumers, token));
        } else if count > 0 {
            let is_holder = |consumers: &Consumers, held: &Held| {
                held.holder != HELD_BY_ROUTER && is_holder(consumers, held.holder)
            };
            for range in self.store.ranges() {
                let mut rest = Some(range);
                while let Some(held) = self.next_held(&mut rest, is_holder) {
                    for held in held {
                        self.settle_one(held, settlement, context);
                    }
                }
            }
            self.store.pack_returned(count);
        }
    }

    /// Applies `settlement` to one message. The caller updates the holder.
    fn settle_one(&mut self, held: Held, settlement: Settlement, context: &mut QueueContext<'_>) {
        let Held {
            position, holder, ..
        } = held;
        if holder == HELD_BY_ROUTER {
            return match settlement {
                Settlement::Ack | Settlement::Reject | Settlement::RejectWith(_) => {
                    self.features.as_mut().and_then(|features| {
                        features.dead_letters.finish(position, context.credit)
                    });
                    self.remove(position, State::Held, context);
                }
                Settlement::Requeue
                | Settlement::Nack
                | Settlement::Fail
                | Settlement::FailWith(_)
                | Settlement::Return => {
                    self.take_back_dead_letter(position, settlement != Settlement::Requeue, context)
                }
            };
        }
        match settlement {
            Settlement::Ack => self.remove(position, State::Held, context),
            Settlement::Reject | Settlement::RejectWith(_) => {
                let reason = DeadLetterReason::Rejected;
                self.dead_letter(position, State::Held, reason, settlement.failure(), context);
            }
            Settlement::Return => {
                let to = Transition::Ready { redelivered: false };
                self.store
                    .transition(position, State::Held, to, context.settlements);
            }
            Settlement::Nack if self.settings.has_explicit_delivery_limit => {
                self.fail(held, RetryType::Returned, None, context);
            }
            Settlement::Requeue | Settlement::Nack => {
                self.requeue(held, RetryType::Returned, false, context);
            }
            Settlement::Fail | Settlement::FailWith(_) => {
                self.fail(held, RetryType::Failed, settlement.failure(), context);
            }
        }
    }

    /// Handles a failed delivery. Quorum queues count it and apply their delivery limit.
    fn fail(
        &mut self,
        held: Held,
        returned: RetryType,
        failure: Option<Failure>,
        context: &mut QueueContext<'_>,
    ) {
        if self.settings.kind != QueueKind::Quorum {
            return self.requeue(held, returned, false, context);
        }
        self.activity.count_failed_delivery();
        let delivery_count = held.delivery_count.saturating_add(1);
        self.store.set_count(held.position, delivery_count);
        let limit = self.settings.delivery_limit;
        if limit.is_some_and(|limit| delivery_count > limit) {
            if let Some(sequence) = held.sequence {
                context.settlements.fail(sequence, delivery_count, 0);
            }
            let reason = DeadLetterReason::DeliveryLimit;
            return self.dead_letter(held.position, State::Held, reason, failure, context);
        }
        let held = Held {
            delivery_count,
            ..held
        };
        self.requeue(held, returned, true, context);
    }

    /// Requeues a message, after a retry delay if one applies. `is_counted` says whether its delivery count has
    /// increased and must be logged.
    fn requeue(
        &mut self,
        held: Held,
        returned: RetryType,
        is_counted: bool,
        context: &mut QueueContext<'_>,
    ) {
        let Held {
            position,
            sequence,
            delivery_count,
            ..
        } = held;
        let delay = self
            .settings
            .retry_delay
            .filter(|delay| match delay.retry_type {
                RetryType::All => true,
                RetryType::Failed => is_counted,
                RetryType::Returned => returned == RetryType::Returned,
            });
        let ready_at = delay.map(|delay| {
            let millis = delay.millis(delivery_count, position);
            context.now_ms.saturating_add(millis)
        });
        if (is_counted || ready_at.is_some())
            && let Some(sequence) = sequence
        {
            let ready_at = ready_at.unwrap_or_default();
            context.settlements.fail(sequence, delivery_count, ready_at);
        }
        let to = match ready_at {
            Some(_) => Transition::RetryDelay,
            None => Transition::Ready { redelivered: true },
        };
        let found = self
            .store
            .transition(position, State::Held, to, context.settlements);
        if let (Some(found), Some(end), Some(features)) = (found, ready_at, &mut self.features) {
            features.start_retry_delay(end, &found);
        }
    }

    /// Requeues the messages whose retry delay has ended.
    pub(super) fn end_retry_delays(&mut self, context: &mut QueueContext<'_>) {
        let now_ms = context.now_ms;
        while let Some(features) = &mut self.features
            && let Some(position) = features.retry_delays.pop_ended(now_ms)
        {
            let to = Transition::Ready { redelivered: true };
            let found = self
                .store
                .transition(position, State::RetryDelay, to, context.settlements);
            if let (Some(found), Some(features)) = (found, &mut self.features) {
                features.retry_bytes -= u64::from(found.bytes);
            }
        }
    }
}
