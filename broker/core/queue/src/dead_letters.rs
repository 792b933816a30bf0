//! Turns messages into dead letters and sends them to the dead-letter router.
//!
//! A message that dies joins its queue's [FIFO](super::dead_letter_fifo) at once, so TTLs and length limits are exact
//! however slow the router is. The message stays in the queue's store, and in the log, until the router acknowledges it.

use warren_amqp::Failure;
use warren_model::ConnectionId;

use super::dispatch::QueueContext;
use super::event::{DeadLetter, Event};
use super::store::{Body, State, Transition};
use super::waiting_dead_letters::PendingDeadLetter;
use super::{DeadLetterReason, DeadLettering, Overflow, Queue, QueueKind};
use crate::body_reader::MemoryPurpose;
use crate::limits::CLOCK_LAG_MILLIS;

/// Holder token of the messages that the dead-letter router has.
pub(super) const HELD_BY_ROUTER: u32 = u32::MAX;

impl Queue {
    /// Returns true if removed messages go to the dead-letter router.
    pub(super) fn dead_letters_messages(&self) -> bool {
        self.settings.dead_lettering != DeadLettering::None
            || self.settings.kind == QueueKind::Delayed
    }

    /// Dead-letters the message at `position`, or deletes it if the queue has no dead-letter exchange.
    pub(super) fn dead_letter(
        &mut self,
        position: u64,
        from: State,
        reason: DeadLetterReason,
        failure: Option<Failure>,
        context: &mut QueueContext<'_>,
    ) {
        self.count_dead_letters(reason, 1, context);
        if self.dead_letters_messages() {
            return self.push_dead_letter(position, from, reason, failure, context);
        }
        // Quorum queues have a delivery limit by default, so their users may not expect this drop.
        if reason == DeadLetterReason::DeliveryLimit {
            *context.out.dropped_dead_letters.entry(self.id).or_default() += 1;
        }
        self.remove(position, from, context);
    }

    pub(super) fn count_dead_letters(
        &mut self,
        reason: DeadLetterReason,
        count: u64,
        context: &mut QueueContext<'_>,
    ) {
        let kind = self.settings.kind;
        let dead_lettering = self.settings.dead_lettering;
        let counts = &mut *context.dead_letter_counts;
        counts.add(kind, dead_lettering, reason, count);
        if count > 0 && dead_lettering == DeadLettering::None {
            self.activity.record_drop(reason, context.now_ms);
        }
        match reason {
            DeadLetterReason::Expired => self.activity.record_expiry(context.now_ms),
            DeadLetterReason::MaxLength => self.activity.record_overflow(context.now_ms),
            _ => {}
        }
    }

    /// Appends a message to the FIFO, and sends it right away if there is credit.
    pub(super) fn push_dead_letter(
        &mut self,
        position: u64,
        from: State,
        reason: DeadLetterReason,
        failure: Option<Failure>,
        context: &mut QueueContext<'_>,
    ) {
        let to = Transition::DeadLetter;
        let Some(found) = self
            .store
            .transition(position, from, to, context.settlements)
        else {
            return;
        };
        let fifo = &mut self.features.get_or_insert_default().dead_letters;
        fifo.push_back(PendingDeadLetter {
            position,
            bytes: found.bytes,
            reason,
            failure,
        });
        if !fifo.is_head_blocked {
            self.send_dead_letters(context);
        }
    }

    /// Takes back a message that the router returned.
    pub(super) fn take_back_dead_letter(
        &mut self,
        position: u64,
        is_unroutable: bool,
        context: &mut QueueContext<'_>,
    ) {
        self.store.transition(
            position,
            State::Held,
            Transition::DeadLetter,
            context.settlements,
        );
        if let Some(features) = &mut self.features {
            features.dead_letters.take_back(
                position,
                is_unroutable,
                context.now_ms,
                context.credit,
            );
        }
    }

    /// Continues dead-lettering after an input or a deadline.
    pub(super) fn resume_dead_letters(&mut self, context: &mut QueueContext<'_>) {
        let has_exchange = self.dead_letters_messages();
        let Some(features) = &mut self.features else {
            return;
        };
        features.dead_letters.is_head_blocked = false;
        if has_exchange {
            features.dead_letters.requeue_returned(context.now_ms);
            return self.send_dead_letters(context);
        }
        // A policy has removed the dead-letter exchange, so the remaining messages have nowhere to go.
        features.dead_letters.requeue_returned(u64::MAX);
        while let Some(dead_letter) = self
            .features
            .as_mut()
            .and_then(|it| it.dead_letters.pop_front())
        {
            *context.out.dropped_dead_letters.entry(self.id).or_default() += 1;
            self.remove(dead_letter.position, State::DeadLetter, context);
        }
    }

    /// Sends waiting dead letters to the router for as long as there is credit.
    fn send_dead_letters(&mut self, context: &mut QueueContext<'_>) {
        while let Some(features) = &mut self.features
            && !features.dead_letters.is_head_blocked
            && features.dead_letters.is_ready()
            && context.credit.request(self.id)
            && let Some(dead_letter) = features.dead_letters.pop_front()
        {
            self.send_to_router(dead_letter, context);
        }
    }

    /// Reads a message and sends it. If it can't be read yet, it goes back into the FIFO.
    fn send_to_router(&mut self, dead_letter: PendingDeadLetter, context: &mut QueueContext<'_>) {
        let position = dead_letter.position;
        let to = Transition::Held(HELD_BY_ROUTER);
        let Some(found) =
            self.store
                .transition(position, State::DeadLetter, to, context.settlements)
        else {
            return;
        };
        let fifo = &mut self.features.get_or_insert_default().dead_letters;
        let has_memory = context
            .source
            .reserve(found.body.size(), MemoryPurpose::DeadLetter);
        let awaits_repair = has_memory
            && matches!(found.body, Body::Log { location, .. } if !context.source.prepare(location));
        if !has_memory || awaits_repair {
            if awaits_repair {
                fifo.retry_later(dead_letter, false, context.now_ms);
            } else {
                // Memory frees up as soon as other large messages have arrived, so keep the order.
                fifo.push_front(dead_letter);
                fifo.is_head_blocked = true;
            }
            self.store.transition(
                position,
                State::Held,
                Transition::DeadLetter,
                context.settlements,
            );
            return;
        }
        let Some(message) = context.source.message(found.body) else {
            return self.remove_corrupt(position, context);
        };
        fifo.start(dead_letter, context.credit.take(&message));
        let event = Event::DeadLetter(DeadLetter {
            queue: self.id,
            position,
            reason: dead_letter.reason,
            failure: dead_letter.failure,
            at_ms: context.now_ms,
            delivery_count: found.delivery_count,
            may_be_duplicate: self.may_have_left_before(position, context.started_ms),
            message,
        });
        context.out.send(ConnectionId::NODE, event);
    }

    /// Returns whether an earlier leader may already have routed the message at `position`.
    ///
    /// The copies in the target queues are logged before the removal from this queue, and a leader can crash in between.
    /// The log doesn't say which messages were in flight, so every message that had a reason to leave is suspect.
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
}
