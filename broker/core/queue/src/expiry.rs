//! Decides when messages expire, exceed a length limit, or come due in a delayed queue.

use super::dispatch::QueueContext;
use super::keys::KeyIndex;
use super::store::{Amount, State};
use super::{DeadLetterReason, Overflow, Queue, QueueKind};

impl Queue {
    /// Passes the due messages of a delayed queue on to their exchange. They travel like dead letters.
    pub(super) fn route_due_messages(&mut self, context: &mut QueueContext<'_>) {
        while let Some(features) = &mut self.features
            && features.has_due(context.now_ms)
            && let Some((_, position)) = features.delayed.pop_first()
        {
            self.push_dead_letter(
                position,
                State::Ready,
                DeadLetterReason::DelayElapsed,
                None,
                context,
            );
        }
    }

    /// Removes expired messages at the head of each priority and returns true if there were any.
    ///
    /// `in_batch` includes messages of the current publish batch.
    pub(super) fn expire_heads(&mut self, in_batch: bool, context: &mut QueueContext<'_>) -> bool {
        self.expire_heads_at(context.now_ms, in_batch, context)
    }

    /// Like [`Self::expire_heads`], for the messages that had expired at `at_ms`.
    pub(super) fn expire_heads_at(
        &mut self,
        at_ms: u64,
        in_batch: bool,
        context: &mut QueueContext<'_>,
    ) -> bool {
        let mut expired = false;
        while let Some(position) = self.expired_head(at_ms)
            && (in_batch || !self.store.is_in_batch(position))
        {
            let reason = DeadLetterReason::Expired;
            self.dead_letter(position, State::Ready, reason, None, context);
            expired = true;
        }
        expired
    }

    /// Drops the oldest messages of the lowest priority while the queue exceeds its length limits.
    /// Returns true if it dropped any.
    pub(super) fn enforce_length(&mut self, context: &mut QueueContext<'_>) -> bool {
        let mut dropped = false;
        while self.has_excess()
            && let Some(position) = self.store.lowest_head()
        {
            let reason = DeadLetterReason::MaxLength;
            self.dead_letter(position, State::Ready, reason, None, context);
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

    /// Returns the position of an expired message at the head of a priority, or that the key index would deliver next.
    fn expired_head(&mut self, now_ms: u64) -> Option<u64> {
        if let Some((_, position)) = self.store.keys().and_then(KeyIndex::next)
            && self.store.extra(position).is_expired(now_ms)
            && !self.store.is_holding_back()
        {
            return Some(position);
        }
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
            .and_then(|features| features.dead_letters.retry_at());
        let next = if self.settings.kind == QueueKind::Delayed {
            let first = self.features.as_ref().and_then(|it| it.delayed.first());
            first.map(|(due, _)| *due)
        } else {
            self.store
                .heads()
                .map(|(_, extra)| extra.time_ms)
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
