//! Gets messages into the key index: normally when they arrive, and otherwise by reading them in the background.
//!
//! A message misses the index if it was queued before a policy set the key, if the index was full, or if a replay saw
//! only a link to it. All later messages then wait for the backfill too. Within each priority, indexed messages are
//! therefore always older than unindexed ones, and the queue can keep delivering from the index without breaking the
//! order of any key.

use warren_model::queue_settings::KeySource;

use super::{KeyIndex, KeyValue};
use crate::Queue;
use crate::admission::Arrival;
use crate::dispatch::{MessageSource, QueueContext};
use crate::limits::{
    BACKFILL_FOR_CLAIM, BACKFILL_MIN_STEP, BACKFILL_STEP, DELIVERY_RETRY_MILLIS,
    INDEXED_DURING_ALARM,
};
use crate::read_ahead::ReadAhead;

/// A large message counts as one more message of a step for each this many bytes.
const BYTES_PER_MESSAGE: u32 = 4 << 10;

/// The state of a queue's backfill.
#[derive(Debug, Default)]
pub(crate) struct Backfill {
    read_ahead: ReadAhead,
    /// Earliest time for the next step, which leaves the shard time for other work.
    next_step_ms: u64,
}

impl<'a> Arrival<'a> {
    /// Returns the message's key, or `None` if the message itself isn't at hand.
    fn key(&self, source: KeySource) -> Option<KeyValue<'a>> {
        let (routing_key, header) = match self.linked {
            Some(message) => (message.routing_key(), message.header()),
            None => self.publish.routing_key_and_header()?,
        };
        Some(KeyValue::of(source, routing_key, header))
    }
}

impl Queue {
    /// Returns the key under which to index an arriving message, or `None` to leave it to the backfill.
    pub(crate) fn key_on_arrival<'a>(&self, arrival: &Arrival<'a>) -> Option<KeyValue<'a>> {
        let source = self.settings.key_source()?;
        if self.store.unindexed() > 0 || self.store.keys()?.is_full() {
            return None;
        }
        arrival.key(source)
    }

    /// Runs one step of the backfill, if the queue needs one. Doesn't wait for reads from the message log.
    pub(crate) fn backfill_keys(&mut self, context: &mut QueueContext<'_>) {
        let earlier = self.features.as_mut().and_then(|it| it.backfill.take());
        if self.store.unindexed() == 0 {
            return;
        }
        let mut backfill = earlier.unwrap_or_default();
        if context.now_ms >= backfill.next_step_ms {
            let is_queue_cold = context.source.reads.is_cold;
            context.source.reads.is_cold = backfill.read_ahead.is_cold();
            let step = (BACKFILL_STEP / context.backfills.max(1)).max(BACKFILL_MIN_STEP);
            if self.index_messages(step, false, context) == 0 {
                backfill.next_step_ms = context.now_ms + 1;
            }
            let upcoming = || {
                let unindexed = self.store.unindexed_messages();
                unindexed.filter_map(|found| found.body.location())
            };
            let MessageSource { reads, bodies, .. } = &mut context.source;
            backfill.read_ahead.advance(reads, *bodies, upcoming);
            reads.is_cold = is_queue_cold;
        }
        self.features.get_or_insert_default().backfill = Some(backfill);
    }

    /// Indexes the front of the backlog at once, because a client wants to resume messages and can't wait.
    pub(crate) fn backfill_for_claim(&mut self, context: &mut QueueContext<'_>) {
        if self.settings.ordering_key.is_some() && self.store.unindexed() > 0 {
            self.index_messages(BACKFILL_FOR_CLAIM, true, context);
        }
    }

    /// Reads up to `budget` unindexed messages and adds them to the index. Returns the unused budget.
    fn index_messages(
        &mut self,
        mut budget: u64,
        may_wait: bool,
        context: &mut QueueContext<'_>,
    ) -> u64 {
        while budget > 0
            && let Some(source) = self.settings.key_source()
            && self
                .store
                .keys()
                .is_some_and(|keys| keys.has_room(context.memory_alarm))
        {
            let Some(found) = self.store.unindexed_messages().next() else {
                break;
            };
            let is_readable = match found.body.location() {
                Some(at) if may_wait => context.source.prepare(at),
                Some(at) => context.source.prepare_now(at),
                None => true,
            };
            if !is_readable {
                break;
            }
            budget = budget.saturating_sub(u64::from(1 + found.body.size() / BYTES_PER_MESSAGE));
            // A corrupt message gets no key. It is reported and removed when its turn comes.
            let message = context.source.message(found.body);
            let key = message.as_ref().map_or(KeyValue::NONE, |message| {
                KeyValue::of(source, message.routing_key(), message.header())
            });
            self.store.index(found.position, key.hash(), || key.label());
        }
        budget
    }

    /// Returns when the backfill should continue. A full index needs no timer, because whatever frees a key also runs
    /// the queue.
    pub(crate) fn backfill_deadline(&self, context: &QueueContext<'_>) -> Option<u64> {
        let keys = self.store.keys()?;
        if self.store.unindexed() == 0 || keys.is_full() {
            return None;
        }
        let is_stuck = context.source.awaits_repair || !keys.has_room(context.memory_alarm);
        Some(context.now_ms + if is_stuck { DELIVERY_RETRY_MILLIS } else { 1 })
    }

    /// Returns whether deliveries must wait for the backfill, because an unindexed message that was delivered earlier
    /// may have its key at a limit.
    pub(crate) fn awaits_backfill(&self) -> bool {
        let (Some(keys), Some(features)) = (self.store.keys(), &self.features) else {
            return false;
        };
        let limits_keys =
            self.settings.ordering_key.is_some() || self.settings.key_limits.max_unacked.is_some();
        let indexed = keys.counts();
        let delivered = self.consumers.held() + features.retry_delays.count();
        limits_keys && indexed.unacked + indexed.delayed < delivered
    }
}

impl KeyIndex {
    /// Returns whether the backfill may add a message. It uses memory without any publisher's help, so the memory alarm
    /// wouldn't stop it.
    fn has_room(&self, has_memory_alarm: bool) -> bool {
        !self.is_full() && (!has_memory_alarm || self.counts.total() < INDEXED_DURING_ALARM)
    }
}
