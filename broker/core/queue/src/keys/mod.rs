//! The key index, which decides whose message is delivered next in a queue with a fairness key or an ordering key.
//!
//! Messages stay in the queue's store, in arrival order, so TTLs, length limits and purges work as in any other queue.
//! The index lists the ready messages of each key, and keeps a *schedule* of the keys that may be served now:
//!
//! ```text
//! store       a1  a2  a3  b1  c1  c2        consumers hold a1 and c1
//!
//! key   unacked   ready     schedule
//! b     0         b1        1st             fewest unacknowledged messages
//! a     1         a2 a3     2nd             has waited longer than c
//! c     1         c2        3rd
//! ```
//!
//! A key leaves the schedule while it is at one of its limits. An ordering key is a key with a limit of one message.
//!
//! The [store](crate::priority_store) owns the index and reports every change of a message's [`Stage`] to it, so the
//! counts can't drift from the messages. Each message is indexed when it arrives, and snapshots record its key. Messages
//! that were already queued when a policy set the key are indexed by the [`backfill`].

mod backfill;
mod ready_positions;
mod saved;
mod statistics;
mod value;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::num::NonZeroU32;

use slab::Slab;
use warren_model::queue_settings::{Limits, QueueSettings};

use crate::limits::KEYS_PER_QUEUE;
use crate::store::Store;
use crate::throttle::{LimitedBy, Pacer};
pub(crate) use backfill::Backfill;
use ready_positions::ReadyPositions;
pub(crate) use saved::SavedKeys;
pub use statistics::{KeyLoad, KeyStatistics};
pub(crate) use value::{KeyLabel, KeyValue};

/// Identifies a key within its queue for as long as the key has messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyId(pub(crate) NonZeroU32);

impl KeyId {
    fn from_slot(slot: usize) -> Self {
        Self(NonZeroU32::MIN.saturating_add(slot as u32))
    }

    fn slot(self) -> usize {
        self.0.get() as usize - 1
    }
}

/// What a message is doing, as far as its key is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Waiting for a consumer.
    Ready,
    /// With a client, or on its way to one.
    Unacked,
    /// In a retry delay.
    Delayed,
    /// A dead letter or a rejected publish that is still in the store.
    Leaving,
}

/// Numbers of messages by [`Stage`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct StageCounts {
    pub(crate) ready: u64,
    pub(crate) unacked: u64,
    pub(crate) delayed: u64,
    pub(crate) leaving: u64,
}

impl StageCounts {
    pub(crate) fn total(&self) -> u64 {
        self.ready + self.unacked + self.delayed + self.leaving
    }

    fn of(&mut self, stage: Stage) -> &mut u64 {
        match stage {
            Stage::Ready => &mut self.ready,
            Stage::Unacked => &mut self.unacked,
            Stage::Delayed => &mut self.delayed,
            Stage::Leaving => &mut self.leaving,
        }
    }
}

/// The queue settings that apply to each key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Rules {
    is_ordered: bool,
    is_fair: bool,
    limits: Limits,
}

/// A key's place in the schedule. The smallest is served first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// Priority of the key's next message.
    priority: Reverse<u8>,
    /// The key's unacknowledged messages in a fair queue, otherwise 0.
    unacked: u64,
    /// In a fair queue, a ticket that the key drew when it got this place, so that ties take turns. Otherwise the
    /// position of its next message, so that the oldest message goes first.
    turn: u64,
    key: KeyId,
}

#[derive(Debug)]
struct Key {
    label: KeyLabel,
    counts: StageCounts,
    ready: ReadyPositions,
    /// Position of a message that became a dead letter when it was the key's turn for it. It blocks an ordering key
    /// until it is gone, because a restart would deliver it again. Messages dropped from further back block nothing, or
    /// a queue at its length limit would never deliver.
    dead_letter: Option<u64>,
    /// `None` while the key has no ready message or is at a limit.
    place: Option<Place>,
    pacer: Pacer,
    /// Set while the key is in [`KeyIndex::throttled`].
    is_throttled: bool,
}

impl Key {
    /// Returns whether the key's messages must be processed one at a time. Messages without a key are unordered.
    fn is_ordered(&self, rules: &Rules) -> bool {
        rules.is_ordered && self.label.name.is_some()
    }

    /// Returns whether an unfinished message makes the key's other messages wait.
    fn is_busy(&self, rules: &Rules) -> bool {
        let is_in_progress = self.counts.unacked + self.counts.delayed > 0;
        self.is_ordered(rules) && (is_in_progress || self.dead_letter.is_some())
    }

    /// Returns what would keep the key's next message from being delivered now.
    fn limited_by(&self, rules: &Rules) -> Option<LimitedBy> {
        let max_unacked = rules.limits.max_unacked;
        if self.is_busy(rules) {
            Some(LimitedBy::OrderingKey)
        } else if max_unacked.is_some_and(|max| self.counts.unacked >= u64::from(max)) {
            Some(LimitedBy::MaxUnackedPerKey)
        } else if self.is_throttled {
            Some(LimitedBy::MaxDeliveryRatePerKey)
        } else {
            None
        }
    }

    /// Returns the position of the key's next message, if it may be delivered now.
    fn deliverable(&self, rules: &Rules) -> Option<u64> {
        match self.limited_by(rules) {
            Some(_) => None,
            None => self.ready.first(),
        }
    }
}

/// The keys of a queue's messages.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    rules: Rules,
    keys: Slab<Key>,
    /// Keys by hash. Keys whose hashes collide act as one, which breaks no guarantee.
    by_hash: BTreeMap<u64, KeyId>,
    /// The keys that have a message to deliver now.
    schedule: BTreeSet<Place>,
    /// Keys that wait for their rate limit, by the time at which the wait ends. They stay in the index even without
    /// messages, or a tenant could beat the limit by publishing one message at a time.
    throttled: BTreeSet<(u64, KeyId)>,
    /// The last [`Place::turn`] that was drawn.
    last_turn: u64,
    /// Sums over all keys.
    counts: StageCounts,
}

impl KeyIndex {
    /// Applies the queue's settings to all keys. The source of the keys must not have changed.
    pub(crate) fn configure(&mut self, settings: &QueueSettings) {
        let rules = Rules {
            is_ordered: settings.ordering_key.is_some(),
            is_fair: settings.fairness_key.is_some(),
            limits: settings.key_limits,
        };
        if rules == self.rules {
            return;
        }
        let keeps_rate = rules.limits.max_rate == self.rules.limits.max_rate;
        self.rules = rules;
        if !keeps_rate {
            self.throttled.clear();
        }
        let ids: Vec<KeyId> = self.by_hash.values().copied().collect();
        for id in ids {
            if !keeps_rate {
                let key = &mut self.keys[id.slot()];
                key.pacer = Pacer::default();
                key.is_throttled = false;
            }
            self.unschedule(id);
            self.reschedule(id);
        }
    }

    /// Returns the numbers of indexed messages.
    pub(crate) fn counts(&self) -> StageCounts {
        self.counts
    }

    /// Returns whether the index has no room for another key.
    pub(crate) fn is_full(&self) -> bool {
        self.keys.len() >= KEYS_PER_QUEUE
    }

    /// Adds the message at `position`, and returns its key. `label` is called only if no key has this `hash` yet.
    pub(crate) fn insert(
        &mut self,
        position: u64,
        stage: Stage,
        hash: u64,
        label: impl FnOnce() -> KeyLabel,
    ) -> KeyId {
        let id = *self.by_hash.entry(hash).or_insert_with(|| {
            KeyId::from_slot(self.keys.insert(Key {
                label: label(),
                counts: StageCounts::default(),
                ready: ReadyPositions::default(),
                dead_letter: None,
                place: None,
                pacer: Pacer::default(),
                is_throttled: false,
            }))
        });
        self.enter(id, position, stage);
        self.reschedule(id);
        id
    }

    /// Records that the message at `position` has changed its stage. `to` is `None` if it has left the queue.
    pub(crate) fn record_change(
        &mut self,
        id: KeyId,
        position: u64,
        from: Stage,
        to: Option<Stage>,
    ) {
        let key = &mut self.keys[id.slot()];
        let had_turn = match from {
            Stage::Ready => !key.is_busy(&self.rules) && key.ready.first() == Some(position),
            Stage::Unacked => true,
            Stage::Delayed | Stage::Leaving => false,
        };
        match to {
            Some(Stage::Leaving) if had_turn => key.dead_letter = Some(position),
            None if key.dead_letter == Some(position) => key.dead_letter = None,
            _ => {}
        }
        *key.counts.of(from) -= 1;
        *self.counts.of(from) -= 1;
        if from == Stage::Ready {
            key.ready.remove(position);
        }
        if let Some(to) = to {
            self.enter(id, position, to);
        }
        self.reschedule(id);
    }

    /// Returns the key and position of the message to deliver next.
    pub(crate) fn next(&self) -> Option<(KeyId, u64)> {
        let id = self.schedule.first()?.key;
        Some((id, self.keys[id.slot()].ready.first()?))
    }

    /// Like [`Self::record_change`], for a delivery. It ends the key's turn and counts towards its rate limit.
    pub(crate) fn record_delivery(
        &mut self,
        id: KeyId,
        position: u64,
        to: Option<Stage>,
        now_ms: u64,
    ) {
        self.unschedule(id);
        if let Some(rate) = self.rules.limits.max_rate {
            let key = &mut self.keys[id.slot()];
            key.pacer.record(rate, 1, now_ms);
            if let Some(until_ms) = key.pacer.waits_until(now_ms) {
                key.is_throttled = true;
                self.throttled.insert((until_ms, id));
            }
        }
        self.record_change(id, position, Stage::Ready, to);
    }

    /// Returns when the next key has waited long enough for its rate limit.
    pub(crate) fn deadline(&self) -> Option<u64> {
        self.throttled.first().map(|(until_ms, _)| *until_ms)
    }

    /// Schedules the keys that have waited long enough for their rate limit.
    pub(crate) fn end_throttling(&mut self, now_ms: u64) {
        while self.deadline().is_some_and(|until_ms| until_ms <= now_ms)
            && let Some((_, id)) = self.throttled.pop_first()
        {
            self.keys[id.slot()].is_throttled = false;
            self.reschedule(id);
        }
    }

    /// Returns whether a client may take the ready message at `position` without breaking the order of its key.
    pub(crate) fn is_in_order(&self, id: KeyId, position: u64) -> bool {
        let key = &self.keys[id.slot()];
        if !key.is_ordered(&self.rules) {
            return true;
        }
        !key.is_busy(&self.rules) && key.ready.first() == Some(position)
    }

    /// Predicts the positions of the next deliveries, for reading ahead. Assumes that the first `keys` of the schedule
    /// take turns.
    pub(crate) fn upcoming(&self, keys: usize) -> impl Iterator<Item = u64> {
        let places = self.schedule.iter().take(keys);
        let mut waiting: VecDeque<_> = places
            .map(|place| self.keys[place.key.slot()].ready.iter())
            .collect();
        core::iter::from_fn(move || {
            while let Some(mut positions) = waiting.pop_front() {
                if let Some(position) = positions.next() {
                    waiting.push_back(positions);
                    return Some(position);
                }
            }
            None
        })
    }

    /// Releases memory after the number of keys has dropped.
    pub(crate) fn shrink(&mut self) {
        if self.keys.len() < self.keys.capacity() / 4 {
            self.keys.shrink_to_fit();
        }
    }

    fn enter(&mut self, id: KeyId, position: u64, stage: Stage) {
        let key = &mut self.keys[id.slot()];
        *key.counts.of(stage) += 1;
        *self.counts.of(stage) += 1;
        if stage == Stage::Ready {
            key.ready.insert(position);
        }
    }

    fn unschedule(&mut self, id: KeyId) {
        if let Some(place) = self.keys[id.slot()].place.take() {
            self.schedule.remove(&place);
        }
    }

    /// Updates a key's place after any change, and forgets the key if nothing is left to remember.
    fn reschedule(&mut self, id: KeyId) {
        let key = &self.keys[id.slot()];
        let Some(position) = key.deliverable(&self.rules) else {
            let is_unused = key.counts.total() == 0 && !key.is_throttled;
            self.unschedule(id);
            if is_unused {
                let key = self.keys.remove(id.slot());
                self.by_hash.remove(&key.label.hash);
            }
            return;
        };
        let mut place = Place {
            priority: Reverse(Store::priority_of(position)),
            unacked: 0,
            turn: position,
            key: id,
        };
        if self.rules.is_fair {
            place.unacked = key.counts.unacked;
            place.turn = match key.place {
                Some(old) if (old.priority, old.unacked) == (place.priority, place.unacked) => {
                    old.turn
                }
                _ => {
                    self.last_turn += 1;
                    self.last_turn
                }
            };
        }
        if key.place != Some(place) {
            self.unschedule(id);
            self.schedule.insert(place);
            self.keys[id.slot()].place = Some(place);
        }
    }

    /// Compares the index with `messages`: the key, position and stage of each indexed message in the store, by
    /// priority and age.
    ///
    /// # Panics
    /// Panics if they disagree.
    pub(crate) fn assert_describes(&self, messages: &[(KeyId, u64, Stage)]) {
        let mut totals = StageCounts::default();
        let mut expected: BTreeMap<KeyId, (StageCounts, Vec<u64>)> = BTreeMap::new();
        for &(id, position, stage) in messages {
            let (counts, ready) = expected.entry(id).or_default();
            *counts.of(stage) += 1;
            *totals.of(stage) += 1;
            if stage == Stage::Ready {
                ready.push(position);
            }
        }
        assert_eq!(self.counts, totals, "messages of all keys");
        let mut schedule = BTreeSet::new();
        let mut throttled = 0;
        for (slot, key) in &self.keys {
            let id = KeyId::from_slot(slot);
            let (counts, ready) = expected.remove(&id).unwrap_or_default();
            assert_eq!(key.counts, counts, "messages of {key:?}");
            assert!(key.ready.iter().eq(ready), "ready messages of {key:?}");
            assert!(counts.total() > 0 || key.is_throttled, "{key:?} is unused");
            assert!(key.dead_letter.is_none() || counts.leaving > 0);
            assert_eq!(self.by_hash.get(&key.label.hash), Some(&id));
            assert_eq!(key.place.is_some(), key.deliverable(&self.rules).is_some());
            schedule.extend(key.place);
            throttled += usize::from(key.is_throttled);
        }
        assert!(expected.is_empty(), "messages have unknown keys");
        assert_eq!(self.by_hash.len(), self.keys.len());
        assert_eq!(self.schedule, schedule);
        assert_eq!(self.throttled.len(), throttled);
    }
}
