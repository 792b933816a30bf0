//! Expiry, length limits and dead-lettering of messages.

use super::dead_letter_budget::DeadLetterBudget;
use super::dispatch::QueueContext;
use super::event::{DeadLetter, Event};
use super::feature_state::PendingDeadLetter;
use super::store::{Amount, Body, FoundMessage, State, Transition};
use super::{DeadLetterReason, DeadLettering, Overflow, Queue, QueueKind};
use crate::body_reader::MemoryPurpose;
use crate::identity::ConnectionId;
use crate::limits::{CLOCK_LAG_MILLIS, DEAD_LETTER_RETRY_MILLIS, DELIVERY_RETRY_MILLIS};

/// Holder token of messages that the dead-letter router has.
pub(super) const HELD_BY_ROUTER: u32 = u32::MAX;

impl Queue {
    /// Returns true if removed messages go to the dead-letter router.
    pub(super) fn dead_letters_messages(&self) -> bool {
        self.settings.dead_lettering != DeadLettering::None
            || self.settings.kind == QueueKind::Delayed
    }

    /// Returns true if a message can leave the queue now. If only the shard's budget is exhausted,
    /// the queue waits for its turn.
    fn can_leave(&mut self, budget: &mut DeadLetterBudget) -> bool {
        if !self.dead_letters_messages() {
            return true;
        }
        let Some(features) = self
            .features
            .as_mut()
            .filter(|features| features.dead.has_room())
        else {
            return false;
        };
        let has_room = budget.has_room_for(self.id);
        if !has_room && !core::mem::replace(&mut features.dead.awaits_budget, true) {
            budget.push_waiting(self.id);
        }
        has_room
    }

    /// Marks that the queue no longer waits for the shard's budget.
    pub(super) fn budget_available(&mut self) {
        if let Some(features) = &mut self.features {
            features.dead.awaits_budget = false;
        }
    }

    pub(super) fn count_dead_letters(
        &mut self,
        reason: DeadLetterReason,
        count: u64,
        context: &mut QueueContext<'_>,
    ) {
        let kind = self.settings.kind;
        let dead_lettering = self.settings.dead_lettering;
        let counts = &mut context.budget.dead_letters;
        counts.add(kind, dead_lettering, reason, count);
        if count > 0
            && dead_lettering == DeadLettering::None
            && reason != DeadLetterReason::DelayElapsed
        {
            self.activity.record_drop(reason, context.now_ms);
        }
        match reason {
            DeadLetterReason::Expired => self.activity.record_expiry(context.now_ms),
            DeadLetterReason::MaxLength => self.activity.record_overflow(context.now_ms),
            _ => {}
        }
    }

    /// Removes the message at `position` from the queue. The message goes to the dead-letter
    /// router, or waits if too many dead letters are in flight. The queue deletes it if there is no
    /// dead-letter exchange.
    pub(super) fn dead_letter(
        &mut self,
        position: u64,
        from: State,
        reason: DeadLetterReason,
        context: &mut QueueContext<'_>,
    ) {
        if let Some(order) = self.key_order() {
            order.start_dead_letter(position);
        }
        // A waiting dead letter has been counted already.
        if from != State::DeadLetter {
            self.count_dead_letters(reason, 1, context);
        }
        if !self.dead_letters_messages() {
            // Quorum queues have a delivery limit by default, so their users may not expect this drop.
            if from == State::DeadLetter || reason == DeadLetterReason::DeliveryLimit {
                *context.out.dropped_dead_letters.entry(self.id).or_default() += 1;
            }
            self.remove(position, from, context);
        } else if self.can_leave(context.budget) {
            self.send_to_router(position, from, reason, context);
        } else if let Some(features) = &mut self.features
            && let Some(FoundMessage { bytes, .. }) =
                self.store
                    .transition(position, from, Transition::DeadLetter, context.settlements)
        {
            features.dead.push_waiting(PendingDeadLetter {
                position,
                bytes,
                reason,
            });
        }
    }

    /// Sends the message at `position` to the dead-letter router.
    fn send_to_router(
        &mut self,
        position: u64,
        from: State,
        reason: DeadLetterReason,
        context: &mut QueueContext<'_>,
    ) {
        let Some(found) = self.store.transition(
            position,
            from,
            Transition::Held(HELD_BY_ROUTER),
            context.settlements,
        ) else {
            return;
        };
        let FoundMessage {
            delivery_count,
            bytes,
            body,
            ..
        } = found;
        if !context
            .source
            .reserve(body.size(), MemoryPurpose::DeadLetter)
        {
            let dead_letter = PendingDeadLetter {
                position,
                bytes,
                reason,
            };
            return self.wait_for_memory(dead_letter, context);
        }
        if let Body::Log { location, .. } = body
            && !context.source.prepare(location)
        {
            let dead_letter = PendingDeadLetter {
                position,
                bytes,
                reason,
            };
            return self.schedule_retry(dead_letter, context);
        }
        let Some(message) = context.source.message(body) else {
            return self.remove_damaged(position, context);
        };
        if let Some(features) = &mut self.features {
            features.dead.start(
                PendingDeadLetter {
                    position,
                    bytes,
                    reason,
                },
                context.budget.reserve(&message),
            );
        }
        let queue = self.id;
        let at_ms = context.now_ms;
        let forward = DeadLetter {
            queue,
            position,
            reason,
            at_ms,
            delivery_count,
            may_be_duplicate: self.may_have_left_before(position, context.started_ms),
            message,
        };
        context
            .out
            .send(ConnectionId::NODE, Event::DeadLetter(forward));
    }

    /// Returns whether an earlier leader may have routed the message at `position` to its next queues.
    ///
    /// The log gets the removal from this queue later than the copies, and a leader can stop in between. It does not
    /// show which messages were on their way, so each one counts that had a possible reason to leave.
    fn may_have_left_before(&self, position: u64, started_ms: u64) -> bool {
        let replayed_below = self.features.as_ref().map_or(0, |it| it.replayed_below);
        let sequence = self.store.sequence_of(position);
        let Some(sequence) = sequence.filter(|sequence| *sequence < replayed_below) else {
            return false;
        };
        let had_consumer = sequence < self.store.redelivered_below();
        let leader_stopped_by = started_ms.saturating_add(CLOCK_LAG_MILLIS);
        let was_due = self.store.extra(position).is_expired(leader_stopped_by);
        had_consumer || was_due || self.dead_letters_at_length_limit()
    }

    fn dead_letters_at_length_limit(&self) -> bool {
        let settings = &self.settings;
        let has_limit = settings.max_length.is_some() || settings.max_length_bytes.is_some();
        has_limit && settings.overflow != Overflow::RejectPublish
    }

    /// Takes a large message back from the router until other dead letters have freed their memory.
    fn wait_for_memory(&mut self, dead_letter: PendingDeadLetter, context: &mut QueueContext<'_>) {
        self.store.transition(
            dead_letter.position,
            State::Held,
            Transition::DeadLetter,
            context.settlements,
        );
        if let Some(features) = &mut self.features {
            features
                .dead
                .pause(context.now_ms + DELIVERY_RETRY_MILLIS, dead_letter);
        }
    }

    /// Schedules another attempt for a message that the router returned. It frees its budget until
    /// then.
    pub(super) fn retry_later(&mut self, position: u64, context: &mut QueueContext<'_>) {
        let Some(features) = &mut self.features else {
            return;
        };
        let Some(dead_letter) = features.dead.finish(position, context.budget) else {
            return;
        };
        features.dead.record_return(context.now_ms);
        self.schedule_retry(dead_letter, context);
    }

    /// Takes a message from the router until its next attempt.
    fn schedule_retry(&mut self, dead_letter: PendingDeadLetter, context: &mut QueueContext<'_>) {
        let Some(features) = &mut self.features else {
            return;
        };
        let position = dead_letter.position;
        if self
            .store
            .transition(
                position,
                State::Held,
                Transition::DeadLetter,
                context.settlements,
            )
            .is_some()
        {
            features.dead.push_retry(
                context.now_ms.saturating_add(DEAD_LETTER_RETRY_MILLIS),
                dead_letter,
            );
        }
    }

    /// Sends waiting dead letters to the router, as far as the limits allow.
    pub(super) fn resume_dead_letters(&mut self, context: &mut QueueContext<'_>) {
        let dead_letters_messages = self.dead_letters_messages();
        if let Some(features) = &mut self.features {
            // Without a dead-letter exchange there is no reason to wait for a retry.
            features.dead.resume(if dead_letters_messages {
                context.now_ms
            } else {
                u64::MAX
            });
        }
        while self
            .features
            .as_ref()
            .is_some_and(|features| features.dead.waiting() > 0)
            && self.can_leave(context.budget)
            && let Some(dead_letter) = self
                .features
                .as_mut()
                .and_then(|features| features.dead.pop_waiting())
        {
            self.dead_letter(
                dead_letter.position,
                State::DeadLetter,
                dead_letter.reason,
                context,
            );
        }
    }

    /// Sends due messages of a delayed queue to the router, as far as the limits allow.
    pub(super) fn route_due_messages(&mut self, context: &mut QueueContext<'_>) {
        let now_ms = context.now_ms;
        while self
            .features
            .as_deref()
            .is_some_and(|features| features.has_due(now_ms))
            && self.can_leave(context.budget)
            && let Some((_, position)) = self
                .features
                .as_mut()
                .and_then(|features| features.delayed.pop_first())
        {
            self.send_to_router(
                position,
                State::Ready,
                DeadLetterReason::DelayElapsed,
                context,
            );
        }
    }

    /// Removes expired messages at the head of each priority and returns true if there were any.
    ///
    /// `in_batch` includes messages of the current publish batch. If too many dead letters wait,
    /// expired messages stay and block the messages behind them.
    pub(super) fn expire_heads(&mut self, in_batch: bool, context: &mut QueueContext<'_>) -> bool {
        let has_expired_due = self.expire_due(context);
        self.expire_heads_at(context.now_ms, in_batch, context) || has_expired_due
    }

    /// Like [`Self::expire_heads`], for the messages in line that had expired at `at_ms`.
    pub(super) fn expire_heads_at(
        &mut self,
        at_ms: u64,
        in_batch: bool,
        context: &mut QueueContext<'_>,
    ) -> bool {
        let mut expired = false;
        while self.has_room_to_wait()
            && let Some(position) = self.expired_head(at_ms)
            && (in_batch || !self.store.is_in_batch(position))
        {
            self.dead_letter(position, State::Ready, DeadLetterReason::Expired, context);
            expired = true;
        }
        expired
    }

    /// Returns true if an expired message can be removed, at least to the list of waiting dead
    /// letters.
    pub(super) fn has_room_to_wait(&self) -> bool {
        self.features
            .as_ref()
            .is_none_or(|features| features.dead.has_room_to_wait())
    }

    /// Drops the oldest messages of the lowest priority while the queue exceeds its length limits.
    /// Returns true if it dropped any. Messages stay if too many dead letters are in flight.
    pub(super) fn enforce_length(&mut self, context: &mut QueueContext<'_>) -> bool {
        let mut dropped = false;
        while self.has_excess() && self.can_leave(context.budget) && self.drop_oldest(context) {
            dropped = true;
        }
        dropped
    }

    /// Returns true if the queue has to drop a message for its length limits.
    pub(super) fn has_excess(&self) -> bool {
        // Messages that are held back count as ready, but may be with consumers. The queue would drop newer ones for them.
        self.settings.overflow == Overflow::DropHead
            && !self.store.is_holding_back()
            && self.is_too_long()
    }

    /// Returns true if a message is *overdue*: it is still ready only because too many dead letters are on their way.
    pub(super) fn has_overdue(&mut self, now_ms: u64) -> bool {
        if self.settings.kind == QueueKind::Delayed {
            return self.features.as_ref().is_some_and(|it| it.has_due(now_ms));
        }
        self.has_excess() || self.expired_head(now_ms).is_some()
    }

    /// Dead-letters all overdue messages, beyond the limit of waiting dead letters. The backlog reserve has their memory.
    pub(super) fn dead_letter_overdue(&mut self, context: &mut QueueContext<'_>) {
        loop {
            if let Some(position) = self.expired_head(context.now_ms) {
                self.dead_letter(position, State::Ready, DeadLetterReason::Expired, context);
            } else if !self.has_excess() || !self.drop_oldest(context) {
                return;
            }
        }
    }

    /// Returns the position of an expired message at the head of a priority.
    fn expired_head(&mut self, now_ms: u64) -> Option<u64> {
        self.store
            .heads()
            .find(|(_, extra)| extra.is_expired(now_ms))
            .map(|(position, _)| position)
    }

    /// Returns whether the queue is about to drop messages that it does not deliver now.
    pub(super) fn drops_waiting_messages(&mut self, now_ms: u64) -> bool {
        self.is_too_long() || self.expired_head(now_ms).is_some()
    }

    fn is_too_long(&self) -> bool {
        self.would_exceed_limit(Amount::default())
    }

    /// Returns true if the queue would exceed a length limit with these messages.
    pub(super) fn would_exceed_limit(&self, more: Amount) -> bool {
        let settings = &self.settings;
        if settings.max_length.is_none() && settings.max_length_bytes.is_none() {
            return false;
        }
        let length = self.length().and(more);
        exceeds(settings.max_length, length.messages)
            || exceeds(settings.max_length_bytes, length.bytes)
    }

    /// Returns the time of the next expiry, delay or retry.
    pub(super) fn next_time(&mut self) -> Option<u64> {
        let retry = self
            .features
            .as_ref()
            .and_then(|features| features.dead.retry_at());
        let next = if self.settings.kind == QueueKind::Delayed {
            // Due messages without budget are handled when the budget is available.
            self.features
                .as_deref()
                .filter(|features| !features.dead.awaits_budget && features.dead.has_room())
                .and_then(|features| features.delayed.first())
                .map(|(due, _)| *due)
        } else if !self.has_room_to_wait() {
            // The same applies to expired messages.
            None
        } else {
            let due = self
                .key_order()
                .and_then(|order| order.next_due())
                .map(|position| self.store.extra(position));
            let heads = self.store.heads().map(|(_, extra)| extra);
            heads
                .chain(due)
                .map(|extra| extra.time_ms)
                .filter(|time_ms| *time_ms != 0)
                .min()
        };
        retry.into_iter().chain(next).min()
    }
}

/// Returns true if `used` exceeds the limit.
fn exceeds(limit: Option<u64>, used: u64) -> bool {
    limit.is_some_and(|limit| used > limit)
}
