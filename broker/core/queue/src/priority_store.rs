//! Messages of a queue, in one store per priority.
//!
//! The top byte of a position is the priority, so that a position identifies a message of any
//! store. Sequence numbers are unique in the queue.
//!
//! If the queue has a fairness key or an ordering key, this type also keeps the [key index](super::keys) in step with the
//! messages, and lets it choose the next one to deliver.

use alloc::boxed::Box;
use alloc::vec::Vec;

use warren_model::Location;
use warren_model::command::SequenceRange;
use warren_model::limits::PRIORITY_BYTES;

use super::keys::{KeyId, KeyIndex, KeyLabel, Stage};
use super::paging::Pager;
use super::settlement_log::SettlementLog;
use super::store::{
    AckMode, Amount, Body, Census, Extra, FoundMessage, Held, LoggedMessage, Recipient,
    SharedStore, State, StopReason, Store, Transition,
};
use super::{PositionRange, QueueSettings};
use crate::limits::{READ_AHEAD_MESSAGES, READ_AHEAD_SCAN};

/// Messages of one queue.
#[derive(Debug)]
pub(super) struct PriorityStore {
    /// Store of the default priority.
    base: Store,
    /// Stores of other priorities in use, highest first.
    others: Vec<Store>,
    next_sequence: u64,
    /// Messages with smaller sequence numbers may have been delivered in an earlier epoch.
    redelivered_below: u64,
    /// Set if the queue has a fairness key or an ordering key.
    keys: Option<Box<KeyIndex>>,
}

impl Default for PriorityStore {
    fn default() -> Self {
        Self {
            base: Store::new(0),
            others: Vec::new(),
            next_sequence: 0,
            redelivered_below: 0,
            keys: None,
        }
    }
}

impl PriorityStore {
    /// Creates an empty store for [`Self::restore`] to fill from a snapshot.
    pub(super) fn restored(next_sequence: u64, redelivered_below: u64) -> Self {
        Self {
            next_sequence,
            redelivered_below,
            ..Self::default()
        }
    }

    /// Sets the default priority. Has no effect once a message has been added.
    pub(super) fn set_base_priority(&mut self, priority: u8) {
        if self.base.is_new() && self.others.is_empty() {
            self.base = Store::new(priority);
        }
    }

    /// Number of ready messages.
    pub(super) fn ready(&self) -> u64 {
        self.stores().map(Store::ready).sum()
    }

    /// Size of the bodies of ready messages in bytes.
    pub(super) fn ready_bytes(&self) -> u64 {
        self.stores().map(Store::ready_bytes).sum()
    }

    /// Size of the bodies of the messages that are not ready, in bytes.
    pub(super) fn unready_bytes(&self) -> u64 {
        self.stores().map(Store::unready_bytes).sum()
    }

    /// Size of all messages including properties and names, plus the overhead of each extra priority in use.
    pub(super) fn stored_bytes(&self) -> u64 {
        let priorities = self.others.iter().filter(|store| store.live() > 0).count();
        let messages: u64 = self.stores().map(Store::stored_bytes).sum();
        messages + (priorities * PRIORITY_BYTES) as u64
    }

    /// Number and size of transient messages in memory.
    pub(super) fn in_memory(&self) -> Amount {
        self.stores()
            .map(Store::in_memory)
            .fold(Amount::default(), Amount::and)
    }

    /// Number and size of transient messages on disk.
    pub(super) fn paged(&self) -> Amount {
        self.stores()
            .map(Store::paged)
            .fold(Amount::default(), Amount::and)
    }

    /// Bytes that paging would free.
    #[inline]
    pub(super) fn pageable_bytes(&self) -> u64 {
        let others = self.others.iter().map(Store::pageable_bytes);
        self.base.pageable_bytes() + others.sum::<u64>()
    }

    /// Pages out at least `bytes`, or all messages, beginning with the lowest priority. Returns false if the pager
    /// accepts no more.
    pub(super) fn page_out(&mut self, mut bytes: u64, pager: &mut dyn Pager) -> bool {
        for store in self.stores_mut().rev() {
            let before = store.pageable_bytes();
            if !store.page_out(before.saturating_sub(bytes), pager) {
                return false;
            }
            bytes = bytes.saturating_sub(before - store.pageable_bytes());
        }
        true
    }

    /// Bytes of memory that the stores use, including transient messages.
    pub(super) fn memory_bytes(&self) -> u64 {
        let stores: u64 = self.stores().map(Store::memory_bytes).sum();
        stores + self.keys().map_or(0, KeyIndex::memory_bytes)
    }

    /// Number of messages that are not ready.
    pub(super) fn unready(&self) -> u64 {
        self.stores()
            .map(|store| store.live() - store.ready())
            .sum()
    }

    /// Sequence number of the next logged message.
    pub(super) fn next_sequence(&self) -> u64 {
        self.next_sequence
    }

    /// Messages with smaller sequence numbers may have been delivered in an earlier epoch.
    pub(super) fn redelivered_below(&self) -> u64 {
        self.redelivered_below
    }

    /// Flags all messages as redelivered. The queue must have no transient messages.
    pub(super) fn mark_redelivered(&mut self) {
        self.redelivered_below = self.next_sequence;
    }

    /// Appends a message whose body has `body_len` bytes, and returns its position.
    pub(super) fn push(&mut self, priority: u8, body: Body, body_len: u32, extra: Extra) -> u64 {
        let sequence = self.next_sequence;
        self.next_sequence += u64::from(matches!(body, Body::Log { .. }));
        self.level(priority).push(sequence, body, body_len, extra)
    }

    /// Consumes and returns the sequence number of a logged message that is not enqueued.
    pub(super) fn skip_sequence(&mut self) -> u64 {
        self.next_sequence += 1;
        self.next_sequence - 1
    }

    /// Appends a message of a snapshot without its key, and returns its position.
    pub(super) fn restore(&mut self, priority: u8, message: LoggedMessage) -> u64 {
        let LoggedMessage {
            sequence,
            location,
            body_len,
            shared,
            extra,
            ..
        } = message;
        self.level(priority)
            .push(sequence, Body::Log { location, shared }, body_len, extra)
    }

    /// Marks the start of a publish batch, see [`Store::begin_batch`].
    pub(super) fn begin_batch(&mut self) {
        self.stores_mut().for_each(Store::begin_batch);
    }

    /// Marks the end of a publish batch. For a transient batch, `pinned` is the size of its buffer; see
    /// [`Store::unpin`].
    pub(super) fn end_batch(&mut self, pinned: Option<usize>, now_ms: u64) {
        for store in self.stores_mut() {
            if let Some(pinned) = pinned {
                store.unpin(pinned);
            }
            store.end_batch(now_ms);
        }
    }

    /// Returns true if the message belongs to the current publish batch.
    pub(super) fn is_in_batch(&self, position: u64) -> bool {
        self.store(position)
            .is_some_and(|store| position >= store.batch_start())
    }

    /// Holds messages back, see [`Store::hold_back`].
    pub(super) fn hold_back(&mut self, below: u64) {
        self.stores_mut().for_each(|store| store.hold_back(below));
    }

    /// Ends [`Self::hold_back`].
    pub(super) fn release_held_back(&mut self) {
        self.stores_mut().for_each(Store::release_held_back);
    }

    pub(super) fn is_holding_back(&self) -> bool {
        self.stores().any(Store::is_holding_back)
    }

    /// Releases unused memory of empty stores.
    pub(super) fn shrink(&mut self) {
        self.stores_mut().for_each(Store::shrink);
        if let Some(keys) = &mut self.keys {
            keys.shrink();
        }
    }

    /// Delivers ready messages to `recipient`, highest priority first, and as the key index decides if there is one.
    /// Stops at an expired message, unless it belongs to the current publish batch.
    pub(super) fn deliver(
        &mut self,
        now_ms: u64,
        recipient: &mut impl Recipient,
        settlements: &mut SettlementLog,
    ) -> StopReason {
        if self.keys.is_some() {
            return self.deliver_by_key(now_ms, recipient, settlements);
        }
        let below = self.redelivered_below;
        for store in self.stores_mut().filter(|store| store.ready() > 0) {
            let stop = store.deliver(below, now_ms, recipient, settlements);
            if stop != StopReason::Empty {
                return stop;
            }
        }
        StopReason::Empty
    }

    /// Returns the attributes of a message.
    pub(super) fn extra(&self, position: u64) -> Extra {
        let store = self.store(position);
        store.map_or_else(Extra::default, |store| store.extra(position))
    }

    /// Ready messages by priority and age, without the first `skip`.
    pub(super) fn peek(&self, skip: u64) -> impl Iterator<Item = FoundMessage> {
        let mut left = skip;
        self.stores().flat_map(move |store| {
            let skipped = left.min(store.ready());
            left -= skipped;
            store.peek(skipped as usize, self.redelivered_below)
        })
    }

    /// Ready messages by priority and age, starting after `position`.
    pub(super) fn peek_after(&self, position: u64) -> impl Iterator<Item = FoundMessage> {
        let priority = Store::priority_of(position);
        self.stores()
            .skip_while(move |store| store.priority() > priority)
            .flat_map(move |store| {
                let first = if store.priority() == priority {
                    position.saturating_add(1)
                } else {
                    store.range().first
                };
                store.peek_from(first, self.redelivered_below)
            })
    }

    /// See [`Store::peek_ready`].
    pub(super) fn peek_ready(&self, position: u64) -> Option<FoundMessage> {
        self.store(position)?
            .peek_ready(position, self.redelivered_below)
    }

    /// See [`Store::contains`].
    pub(super) fn contains(&self, position: u64) -> bool {
        self.store(position)
            .is_some_and(|store| store.contains(position))
    }

    /// Returns one message, see [`Store::peek_at`].
    pub(super) fn peek_at(&self, position: u64) -> Option<FoundMessage> {
        self.store(position)?
            .peek_at(position, self.redelivered_below)
    }

    /// The earliest expiry of all priorities, see [`Store::next_expiry`].
    pub(super) fn next_expiry(&self, now_ms: u64) -> Option<u64> {
        self.stores()
            .filter_map(|store| store.next_expiry(now_ms))
            .min()
    }

    /// Locations of the next ready messages in the log, in the order of delivery.
    pub(super) fn upcoming(&self) -> impl Iterator<Item = Location> {
        let by_key = self.keys().map(|keys| {
            keys.upcoming(READ_AHEAD_MESSAGES.into())
                .take(READ_AHEAD_SCAN)
                .filter_map(|position| self.peek_at(position)?.body.location())
        });
        let in_order = by_key
            .is_none()
            .then(|| self.stores().flat_map(Store::upcoming));
        by_key
            .into_iter()
            .flatten()
            .chain(in_order.into_iter().flatten())
    }

    /// The oldest ready message of each priority, highest first.
    pub(super) fn heads(&mut self) -> impl Iterator<Item = (u64, Extra)> {
        self.stores_mut().filter_map(Store::head)
    }

    /// The oldest message of each priority, see [`Store::oldest`].
    pub(super) fn oldest(&self, ignored_holder: u32) -> impl Iterator<Item = (u64, Body)> {
        self.stores()
            .filter_map(move |store| store.oldest(ignored_holder))
    }

    /// The earliest arrival of all priorities, see [`Store::oldest_arrival_ms`].
    pub(super) fn oldest_arrival_ms(&self, ignored_holder: u32, restored_ms: u64) -> Option<u64> {
        self.stores()
            .filter_map(|store| store.oldest_arrival_ms(ignored_holder, restored_ms))
            .min()
    }

    /// Returns the next message of the lowest priority, which the length limit drops first.
    pub(super) fn lowest_head(&mut self) -> Option<u64> {
        self.heads().last().map(|(position, _)| position)
    }

    /// Changes the state of the message at `position`, which must be `from`, and returns the message.
    ///
    /// In any other state, a debug build panics. A release build changes nothing and returns `None`.
    #[track_caller]
    pub(super) fn transition(
        &mut self,
        position: u64,
        from: State,
        to: Transition,
        settlements: &mut SettlementLog,
    ) -> Option<FoundMessage> {
        let found = self.try_transition(position, from, to, settlements);
        debug_assert!(found.is_some(), "message {position} is not {from:?}");
        found
    }

    /// Like [`Self::transition`], for a message that may be in another state.
    pub(super) fn try_transition(
        &mut self,
        position: u64,
        from: State,
        to: Transition,
        settlements: &mut SettlementLog,
    ) -> Option<FoundMessage> {
        let indexed = self.indexed(position);
        let found = self
            .store_mut(position)?
            .transition(position, from, to, settlements)?;
        if let Some((key, before)) = indexed {
            let after = self.indexed(position).map(|(_, stage)| stage);
            self.store_mut(position)?.split_if_sparse(position);
            self.keys_mut()?.record_change(key, position, before, after);
        }
        Some(found)
    }

    /// Returns the holder token of an unacknowledged message.
    pub(super) fn token_mut(&mut self, position: u64) -> Option<&mut u32> {
        self.store_mut(position)?.token_mut(position)
    }

    /// Sets the delivery count of a message.
    pub(super) fn set_count(&mut self, position: u64, count: u32) {
        if let Some(store) = self.store_mut(position) {
            store.set_count(position, count);
        }
    }

    /// Raises the delivery count of logged messages to at least `count`.
    pub(super) fn raise_count(&mut self, range: SequenceRange, count: u32) {
        let len = range
            .len
            .min(self.next_sequence.saturating_sub(range.first));
        let range = SequenceRange { len, ..range };
        self.stores_mut()
            .for_each(|store| store.raise_count(range, count));
    }

    /// See [`Store::postpone_expiry`].
    pub(super) fn postpone_expiry(&mut self, millis: u64) -> bool {
        let mut has_changed = false;
        for store in self.stores_mut() {
            has_changed |= store.postpone_expiry(millis);
        }
        has_changed
    }

    /// Removes unacknowledged messages, see [`Store::finish`].
    pub(super) fn finish(
        &mut self,
        range: PositionRange,
        settlements: &mut SettlementLog,
        mut release: impl FnMut(u64, u32) -> bool,
    ) {
        if self.keys.is_none() {
            if let Some(store) = self.store_mut(range.first) {
                store.finish(range, settlements, release);
            }
            return;
        }
        let mut rest = Some(range);
        while let Some(held) = rest.and_then(|rest| self.held_in(rest).next()) {
            if release(held.position, held.holder) {
                self.transition(held.position, State::Held, Transition::Removed, settlements);
            }
            rest = range.after(held.position);
        }
    }

    /// Requeues unacknowledged messages in a queue without keys, see [`Store::requeue`].
    pub(super) fn requeue(
        &mut self,
        range: PositionRange,
        redelivered: bool,
        release: impl FnMut(u32) -> bool,
    ) {
        debug_assert!(self.keys.is_none());
        if let Some(store) = self.store_mut(range.first) {
            store.requeue(range, redelivered, release);
        }
    }

    /// Requeues the `count` messages for whose holder `is_holder` returns true, in a queue without keys.
    pub(super) fn requeue_held(&mut self, count: u64, is_holder: impl Fn(u32) -> bool) {
        debug_assert!(self.keys.is_none());
        let mut left = count;
        self.stores_mut()
            .for_each(|store| store.requeue_held(&mut left, &is_holder));
    }

    /// See [`Store::pack_returned`].
    pub(super) fn pack_returned(&mut self, count: u64) {
        self.stores_mut()
            .for_each(|store| store.pack_returned(count));
    }

    /// Unacknowledged messages in `range`.
    pub(super) fn held_in(&self, range: PositionRange) -> impl Iterator<Item = Held> {
        self.store(range.first)
            .into_iter()
            .flat_map(move |store| store.held_in(range))
    }

    /// Returns the position range of each priority, highest first.
    pub(super) fn ranges(&self) -> Vec<PositionRange> {
        self.stores().map(Store::range).collect()
    }

    /// Deletes all ready messages and returns their number.
    pub(super) fn purge(&mut self, settlements: &mut SettlementLog) -> u64 {
        let count = self.ready();
        if self.keys.is_none() {
            self.deliver(0, &mut Discard, settlements);
        } else {
            while let Some(position) = self.lowest_head() {
                self.transition(position, State::Ready, Transition::Removed, settlements);
            }
        }
        count
    }

    /// Deletes ready messages by sequence number.
    pub(super) fn forget(&mut self, range: SequenceRange) {
        if self.keys.is_none() {
            return self.stores_mut().for_each(|store| store.forget(range));
        }
        let end = range
            .first
            .saturating_add(range.len)
            .min(self.next_sequence);
        for sequence in range.first..end {
            if let Some(position) = self.position_of(sequence) {
                // The settlement is already in the log.
                let settlements = &mut SettlementLog::default();
                self.try_transition(position, State::Ready, Transition::Removed, settlements);
            }
        }
    }

    /// Returns the position of a logged message.
    pub(super) fn position_of(&self, sequence: u64) -> Option<u64> {
        self.stores().find_map(|store| store.position_of(sequence))
    }

    /// Returns the sequence number of a logged message.
    pub(super) fn sequence_of(&self, position: u64) -> Option<u64> {
        self.store(position)?.sequence_of(position)
    }

    /// Updates the location of a message that compaction has moved.
    pub(super) fn set_location(&mut self, sequence: u64, location: Location) {
        self.stores_mut()
            .for_each(|store| store.set_location(sequence, location));
    }

    /// Returns `(expiry or due time, position)` for each ready message.
    pub(super) fn times(&self) -> impl Iterator<Item = (u64, u64)> {
        self.stores().flat_map(Store::times)
    }

    /// Shares the messages with a snapshot, by priority.
    pub(super) fn share(&self) -> Vec<(u8, SharedStore)> {
        let mut levels: Vec<_> = self
            .stores()
            .filter(|store| store.live() > 0)
            .map(|store| (store.priority(), store.share()))
            .collect();
        levels.sort_unstable_by_key(|(priority, _)| *priority);
        levels
    }

    /// Counts all messages one by one, see [`Store::count`].
    pub(super) fn census(&self) -> Census {
        let mut census = Census::default();
        self.stores().for_each(|store| store.count(&mut census));
        census
    }

    #[cfg(test)]
    pub(super) fn base(&self) -> &Store {
        &self.base
    }

    #[cfg(test)]
    pub(super) fn base_mut(&mut self) -> &mut Store {
        &mut self.base
    }

    /// Returns the store of a priority and adds it if there is none.
    #[inline]
    fn level(&mut self, priority: u8) -> &mut Store {
        if self.base.priority() == priority {
            return &mut self.base;
        }
        let at = self
            .others
            .partition_point(|store| store.priority() > priority);
        if self
            .others
            .get(at)
            .is_none_or(|store| store.priority() != priority)
        {
            let mut store = Store::new(priority);
            if self.base.batch_start() != u64::MAX {
                store.begin_batch();
            }
            self.others.insert(at, store);
        }
        &mut self.others[at]
    }

    /// Returns the store of the message at `position`.
    fn store(&self, position: u64) -> Option<&Store> {
        let priority = Store::priority_of(position);
        self.stores().find(|store| store.priority() == priority)
    }

    fn store_mut(&mut self, position: u64) -> Option<&mut Store> {
        let priority = Store::priority_of(position);
        if self.base.priority() == priority {
            return Some(&mut self.base);
        }
        self.others
            .iter_mut()
            .find(|store| store.priority() == priority)
    }

    /// All stores, highest priority first.
    fn stores(&self) -> impl Iterator<Item = &Store> {
        let (above, below) = self.others.split_at(self.above());
        above.iter().chain([&self.base]).chain(below)
    }

    fn stores_mut(&mut self) -> impl DoubleEndedIterator<Item = &mut Store> {
        let above = self.above();
        let (above, below) = self.others.split_at_mut(above);
        above.iter_mut().chain([&mut self.base]).chain(below)
    }

    /// Number of stores in `others` with a higher priority than `base`.
    fn above(&self) -> usize {
        self.others
            .partition_point(|store| store.priority() > self.base.priority())
    }
}

/// The key index.
impl PriorityStore {
    #[inline]
    pub(super) fn keys(&self) -> Option<&KeyIndex> {
        self.keys.as_deref()
    }

    pub(super) fn keys_mut(&mut self) -> Option<&mut KeyIndex> {
        self.keys.as_deref_mut()
    }

    /// Creates the index if the settings have a key, and applies them to it.
    pub(super) fn configure_keys(&mut self, settings: &QueueSettings) {
        if settings.key_source().is_some() {
            self.keys.get_or_insert_default().configure(settings);
        }
    }

    /// Drops the index and the keys of all messages.
    pub(super) fn clear_keys(&mut self) {
        self.keys = None;
        self.stores_mut().for_each(Store::clear_keys);
    }

    /// Number of messages that are missing from the index. 0 if there is no index.
    #[inline]
    pub(super) fn unindexed(&self) -> u64 {
        let Some(keys) = self.keys() else {
            return 0;
        };
        self.stores().map(Store::live).sum::<u64>() - keys.counts().total()
    }

    /// The messages that are missing from the index, highest priority first.
    pub(super) fn unindexed_messages(&self) -> impl Iterator<Item = FoundMessage> {
        self.stores()
            .flat_map(|store| store.unindexed(self.redelivered_below))
    }

    /// Adds the first unindexed message of its priority to the index; see [`KeyIndex::insert`].
    pub(super) fn index(&mut self, position: u64, hash: u64, label: impl FnOnce() -> KeyLabel) {
        let found = self
            .store(position)
            .and_then(|store| store.stage_and_key(position));
        if let (Some((stage, None)), Some(keys)) = (found, &mut self.keys) {
            let key = keys.insert(position, stage, hash, label);
            self.level(Store::priority_of(position))
                .set_key(position, key);
        }
    }

    /// See [`KeyIndex::is_in_order`]. Returns false for an unindexed message, whose key is unknown.
    pub(super) fn is_in_order(&self, position: u64) -> bool {
        match (self.indexed(position), self.keys()) {
            (Some((key, _)), Some(keys)) => keys.is_in_order(key, position),
            _ => false,
        }
    }

    /// Returns the key and stage of the message at `position`, if it is indexed.
    #[inline]
    fn indexed(&self, position: u64) -> Option<(KeyId, Stage)> {
        self.keys()?;
        let (stage, key) = self.store(position)?.stage_and_key(position)?;
        Some((key?, stage))
    }

    /// Like [`Self::deliver`], in the order that the index chooses.
    fn deliver_by_key(
        &mut self,
        now_ms: u64,
        recipient: &mut impl Recipient,
        settlements: &mut SettlementLog,
    ) -> StopReason {
        let below = self.redelivered_below;
        while let Some((key, position)) = self.keys().and_then(KeyIndex::next) {
            let store = self.level(Store::priority_of(position));
            let stop = store.deliver_at(position, below, now_ms, recipient, settlements);
            if stop != StopReason::Empty {
                return stop;
            }
            let stage = store.stage_and_key(position).map(|(stage, _)| stage);
            store.split_if_sparse(position);
            debug_assert_ne!(
                stage,
                Some(Stage::Ready),
                "message {position} was delivered"
            );
            if let Some(keys) = &mut self.keys {
                keys.record_delivery(key, position, stage, now_ms);
            }
        }
        StopReason::Empty
    }
}

/// Drops all messages.
struct Discard;

impl Recipient for Discard {
    fn next(&mut self, _: u32, _: Option<(Location, u64)>) -> Option<AckMode> {
        Some(AckMode::Automatic)
    }

    fn take(&mut self, _: FoundMessage) {}
}
