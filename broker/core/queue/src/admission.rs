//! Decides whether and how a published message is enqueued: length limits, deduplication and priorities.

use warren_model::command::{Attributes, Message, Publish};
use warren_model::limits::QUORUM_PRIORITY_MAX;

use super::deduplication::{DeduplicationCache, KeyLookup, KeyState};
use super::dispatch::QueueContext;
use super::feature_state::FeatureState;
use super::settlement_log::{RefusedKey, SettlementLog};
use super::store::{Amount, Body, Extra, State, Transition};
use super::{DeadLetterReason, DeadLettering, Overflow, Queue, QueueKind};
use crate::limits::REFUSED_DEAD_LETTERS;

/// Default priority in quorum queues.
pub(super) const QUORUM_PRIORITY: u8 = 4;

/// A message that arrives at a queue.
pub(super) struct Arrival<'a> {
    pub(super) publish: Publish<'a>,
    /// The message that `publish` links to, if it is a link. Always `None` during a replay.
    pub(super) linked: Option<&'a Message>,
    pub(super) body: Body,
    /// Time of the log entry, or the current time for a transient message.
    pub(super) time_ms: u64,
}

impl Arrival<'_> {
    fn is_logged(&self) -> bool {
        matches!(self.body, Body::Log { .. })
    }
}

impl Queue {
    /// Returns true if messages without attributes can skip the admission checks.
    pub(super) fn is_plain(&self) -> bool {
        self.features.is_none() && self.stream.is_none()
    }

    /// Appends a message without attributes to a [plain](Self::is_plain) queue.
    #[inline]
    pub(super) fn push_plain(&mut self, publish: &Publish<'_>, body: Body) {
        let level = self.level(None);
        self.store
            .push(level, body, publish.body_len, Extra::default());
    }

    /// Admits a message, or returns false if the queue rejects it.
    ///
    /// A rejection that a replay would not reproduce is committed before the publisher is notified.
    pub(super) fn admit(&mut self, arrival: Arrival<'_>, context: &mut QueueContext<'_>) -> bool {
        let attributes = arrival.publish.attributes();
        if let Some(stream) = &mut self.stream {
            stream.push(&arrival.body, &attributes, arrival.time_ms);
            return true;
        }
        if attributes.dead_letter && self.settings.dead_lettering != DeadLettering::None {
            // Dead letters can arrive late, so a retry queue needs a full period to pass them on before it expires.
            self.record_use(context.now_ms);
        }
        let logged = arrival.is_logged();
        let known = self.check_key(&attributes, &arrival);
        let refused = match known.state {
            KeyState::New => self.is_full(&arrival, context),
            // A replay will drop the message too, so there is no need to log a settlement.
            state if known.by_log && logged => {
                self.store.skip_sequence();
                return state == KeyState::Duplicate;
            }
            KeyState::Duplicate => return true,
            KeyState::Refused => true,
        };
        if refused {
            self.activity.record_overflow(context.now_ms);
            self.refuse(arrival, &attributes, context);
        } else {
            self.enqueue(arrival, &attributes);
        }
        !refused
    }

    /// Admits a logged message during a replay, or returns false if it is a duplicate. Rejected messages are admitted
    /// too, and removed by later commands.
    pub(super) fn replay(&mut self, arrival: Arrival<'_>) -> bool {
        if arrival.publish.is_plain() && self.is_plain() {
            self.push_plain(&arrival.publish, arrival.body);
            return true;
        }
        let attributes = arrival.publish.attributes();
        if let Some(stream) = &mut self.stream {
            stream.push(&arrival.body, &attributes, arrival.time_ms);
            return true;
        }
        if self.check_key(&attributes, &arrival).by_log {
            self.store.skip_sequence();
            return false;
        }
        self.push(arrival, &attributes);
        true
    }

    fn enqueue(&mut self, arrival: Arrival<'_>, attributes: &Attributes<'_>) {
        let position = self.push(arrival, attributes);
        if self.settings.kind == QueueKind::Delayed
            && let Some(features) = &mut self.features
        {
            let due_ms = self.store.extra(position).time_ms;
            features.delayed.insert((due_ms, position));
        }
    }

    /// Appends a message to the store, and returns its position.
    fn push(&mut self, arrival: Arrival<'_>, attributes: &Attributes<'_>) -> u64 {
        let extra = self.extra(attributes, &arrival);
        let level = self.level(attributes.priority);
        let key = self.key_on_arrival(&arrival);
        let position = self
            .store
            .push(level, arrival.body, arrival.publish.body_len, extra);
        if let Some(key) = key {
            self.store.index(position, key.hash(), || key.label());
        }
        position
    }

    /// Maps a message's `priority` property to its level in the store.
    pub(super) fn level(&self, priority: Option<u8>) -> u8 {
        // Ignore priorities, because messages with the same ordering key must stay in order.
        let priority = if self.settings.ordering_key.is_some() {
            None
        } else {
            priority
        };
        match self.settings.kind {
            QueueKind::Quorum => priority.unwrap_or(QUORUM_PRIORITY).min(QUORUM_PRIORITY_MAX),
            QueueKind::Classic => priority.unwrap_or(0).min(self.settings.max_priority),
            QueueKind::Stream | QueueKind::Delayed => 0,
        }
    }

    /// Computes the message's expiry or due time, allocating the [`FeatureState`] needed to track it.
    fn extra(&mut self, attributes: &Attributes<'_>, arrival: &Arrival<'_>) -> Extra {
        let wait = match self.settings.kind {
            QueueKind::Delayed => Some(attributes.delay.unwrap_or(0)),
            _ => [self.settings.message_ttl, attributes.expiration]
                .into_iter()
                .flatten()
                .min(),
        };
        if wait.is_some() && self.features.is_none() {
            self.features = Some(FeatureState::default().into());
        }
        let time_ms = wait.map_or(0, |millis| arrival.time_ms.saturating_add(millis).max(1));
        Extra { time_ms, count: 0 }
    }

    /// Returns true if the queue must reject the message.
    fn is_full(&mut self, arrival: &Arrival<'_>, context: &mut QueueContext<'_>) -> bool {
        let message = Amount {
            messages: 1,
            bytes: arrival.publish.body_len.into(),
        };
        if self.settings.overflow == Overflow::DropHead || !self.would_exceed_limit(message) {
            return false;
        }
        // Free consumers may be able to make room, so deliver before rejecting.
        self.dispatch(context);
        self.assign_while(context.now_ms, context, |queue| {
            queue.would_exceed_limit(message)
        });
        self.would_exceed_limit(message)
    }

    /// Rejects a message and frees its deduplication key. With
    /// [`Overflow::RejectPublishDeadLetter`], the queue also dead-letters the message.
    fn refuse(
        &mut self,
        arrival: Arrival<'_>,
        attributes: &Attributes<'_>,
        context: &mut QueueContext<'_>,
    ) {
        let key = if self.settings.deduplication.is_some() {
            attributes.deduplication
        } else {
            None
        };
        if let (Some(key), Some(features)) = (key, &mut self.features) {
            features
                .deduplication_cache
                .get_or_insert_default()
                .refuse(key, arrival.is_logged());
        }
        let waiting = self
            .features
            .as_ref()
            .map_or(0, |features| features.dead_letters.waiting());
        let dead_letters_messages = self.settings.overflow == Overflow::RejectPublishDeadLetter
            && self.dead_letters_messages();
        let is_logged = arrival.is_logged();
        if dead_letters_messages && waiting < REFUSED_DEAD_LETTERS {
            let position = self.push(arrival, attributes);
            let reason = DeadLetterReason::MaxLength;
            self.dead_letter(position, State::Ready, reason, None, context);
            if is_logged && let Some(key) = key {
                context.settlements.forget_key(RefusedKey {
                    key,
                    number: attributes.number,
                    message: None,
                });
            }
        } else if is_logged {
            match key {
                Some(key) => self.refuse_after_commit(key, arrival, attributes, context),
                None => context.settlements.push_awaited(self.store.skip_sequence()),
            }
        }
    }

    /// Keeps a rejected message until its rejection is committed, so that message and key are
    /// removed together.
    fn refuse_after_commit(
        &mut self,
        key: u128,
        arrival: Arrival<'_>,
        attributes: &Attributes<'_>,
        context: &mut QueueContext<'_>,
    ) {
        let sequence = self.store.next_sequence();
        let body_len = arrival.publish.body_len;
        let position = self.push(arrival, attributes);
        self.store.transition(
            position,
            State::Ready,
            Transition::Refused,
            context.settlements,
        );
        if let Some(features) = &mut self.features {
            features.refused.add(body_len);
        }
        context.settlements.forget_key(RefusedKey {
            key,
            number: attributes.number,
            message: Some((sequence, position)),
        });
    }

    /// Removes a rejected message after the commit of its rejection.
    pub(super) fn finish_refusal(&mut self, refused_keys: RefusedKey) {
        self.forget_key(refused_keys.key);
        if let Some((_, position)) = refused_keys.message {
            // The rejection is already in the log, so discard the settlement.
            let removed = self.store.transition(
                position,
                State::Refused,
                Transition::Removed,
                &mut SettlementLog::default(),
            );
            if let (Some(removed), Some(features)) = (removed, &mut self.features) {
                features.refused.subtract(removed.bytes);
            }
        }
    }

    /// Removes a deduplication key after the commit of a rejection.
    pub(super) fn forget_key(&mut self, key: u128) {
        if let Some(cache) = self.deduplication_cache() {
            cache.forget_key(key);
        }
    }

    fn deduplication_cache(&mut self) -> Option<&mut DeduplicationCache> {
        self.features.as_mut()?.deduplication_cache.as_deref_mut()
    }

    /// Looks up a message's deduplication key, and remembers it for later messages.
    fn check_key(&mut self, attributes: &Attributes<'_>, arrival: &Arrival<'_>) -> KeyLookup {
        let (Some(key), Some(rule), Some(features)) = (
            attributes.deduplication,
            self.settings.deduplication,
            &mut self.features,
        ) else {
            return KeyLookup {
                state: KeyState::New,
                by_log: false,
            };
        };
        features
            .deduplication_cache
            .get_or_insert_default()
            .check_key(key, arrival.is_logged(), arrival.time_ms, rule)
    }
}
