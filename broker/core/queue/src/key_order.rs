//! Preserves per-key message order across competing consumers (argument `x-ordering-key`).
//!
//! Messages start in the *line*, the queue's ordinary backlog. When a message reaches the front, its key becomes *busy*
//! until the message has left the queue. Later messages with that key are parked in [`State::BehindKey`], and the first
//! of them becomes *due* when the key is released:
//!
//! ```text
//! line        a1  b1  a2  a3  c1        consumers hold a1, b1 and c1
//! behind a            a2  a3            a2 is due when a1 is settled
//! ```
//!
//! Each message leaves the line only once, so the cost of a delivery doesn't depend on the backlog. Parked messages
//! need more memory than those in line, so during a memory alarm a shard stops looking for free keys once it has
//! [`KEY_ENTRIES_DURING_ALARM`] busy keys and parked messages. Busy keys are far more expensive, so they are
//! [limited](super::Shard::set_key_memory) at all times.
//!
//! None of this state is logged. After a restart all messages are back in line, including dead letters that the router
//! had not settled. A dead letter therefore keeps its key busy, so that each key's settlements reach the log in order.
//!
//! A policy can change the ordering key of a queue that is in use. The queue doesn't know the new keys of the messages
//! that consumers already hold, so it puts all other messages back in line and pauses until the held ones are settled
//! or requeued.

use alloc::boxed::Box;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use warren_model::command::Message;
use warren_model::queue_settings::OrderingKey;
use warren_model::spare_capacity::SpareCapacity;

use super::dispatch::QueueContext;
use super::ordering_key::KeyValue;
use super::settlement_log::SettlementLog;
use super::store::{Body, State, Transition};
use super::{DeadLetterReason, Delivery, PositionRange, Queue};
use crate::limits::{
    CLAIM_SCAN_BYTES, CLAIM_SCAN_MESSAGES, KEY_ENTRIES_DURING_ALARM, KEY_ENTRIES_OF_QUEUE,
};

/// The busy keys of a queue.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    /// Busy keys by hash. Colliding keys wait for each other, which is harmless for ordering.
    busy: BTreeMap<u64, BusyKey>,
    /// Key hashes, by the position of the message that keeps the key busy.
    by_position: BTreeMap<u64, u64>,
    /// Messages to deliver ahead of the line: undelivered ones that own their key, and requeued ones without a key.
    due: BTreeSet<u64>,
    /// `(position, key hash)` of the first message parked behind each key.
    fronts: BTreeSet<(u64, u64)>,
    /// Number of parked messages, excluding due ones.
    behind: u64,
    /// Set if the last dispatch stopped early after scanning [`SCANNED_AT_ONCE`] messages.
    pub(super) has_more: bool,
    /// Limit of [`Self::entries`]. `None` without a [memory alarm](super::Shard::set_memory_alarm).
    max_entries: Option<u64>,
    /// Limit of [`Self::key_bytes`].
    max_bytes: Option<u64>,
    /// Set while messages delivered before this ordering key took effect are still unacknowledged or in a retry delay.
    awaits_earlier_deliveries: bool,
    /// Position of the first message for each key. Built by the first [resume](Queue::claim_key), and dropped when the
    /// queue stops waiting for lost claimants.
    pub(super) claimable: Option<BTreeMap<u64, u64>>,
}

#[derive(Debug, Default)]
struct BusyKey {
    /// Human-readable key, for statistics. Empty until a message is parked behind it.
    name: Box<str>,
    /// Positions of the parked messages, ascending.
    behind: VecDeque<u64>,
}

/// Keys that hold up messages, for monitoring.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyStatistics {
    /// Number of busy keys.
    pub busy: u64,
    /// Messages that wait for an earlier message with their key.
    pub behind: u64,
    /// Up to three keys with the most waiting messages, and their counts.
    pub busiest: Vec<(Box<str>, u64)>,
}

/// Memory per busy key in `busy`, `by_position` and `due`, assuming B-tree nodes are two thirds full.
const BUSY_KEY_BYTES: u64 = 128;

/// Additional memory for a key with parked messages: its name, its list and its entry in `fronts`.
const AWAITED_KEY_BYTES: u64 = 192;

/// Number of keys in [`KeyStatistics::busiest`].
const BUSIEST: usize = 3;

/// Maximum messages that one dispatch or `basic.get` parks before yielding to other queues.
const SCANNED_AT_ONCE: usize = 2_000;

impl KeyOrder {
    /// Returns true if the message at `position` may be delivered, and marks its key busy. Otherwise parks the message
    /// behind its key.
    pub(super) fn admit(&mut self, position: u64, message: &Message, by: OrderingKey) -> bool {
        if self.due.remove(&position) {
            return true;
        }
        let Some(value) = KeyValue::of(message, by) else {
            return true;
        };
        let hash = value.hash();
        let key = match self.busy.entry(hash) {
            Entry::Vacant(entry) => {
                entry.insert(BusyKey::default());
                self.by_position.insert(position, hash);
                return true;
            }
            Entry::Occupied(entry) => entry.into_mut(),
        };
        if key.behind.is_empty() {
            key.name = value.name();
            self.fronts.insert((position, hash));
        }
        key.behind.push_back(position);
        self.behind += 1;
        false
    }

    /// Returns the number of messages in the state [`State::BehindKey`].
    pub(super) fn waiting(&self) -> u64 {
        self.behind + self.due.len() as u64
    }

    /// Records that a message has become a dead letter. It keeps its key until [`Self::finish`].
    pub(super) fn start_dead_letter(&mut self, position: u64) {
        self.due.remove(&position);
    }

    /// Records that a message has left the queue, making the next one with its key due.
    pub(super) fn finish(&mut self, position: u64) {
        self.due.remove(&position);
        let Some(hash) = self.by_position.remove(&position) else {
            return;
        };
        match self.take_front(hash) {
            Some(next) => {
                self.by_position.insert(next, hash);
                self.due.insert(next);
            }
            None => drop(self.busy.remove(&hash)),
        }
    }

    fn take_front(&mut self, hash: u64) -> Option<u64> {
        let behind = &mut self.busy.get_mut(&hash)?.behind;
        let front = behind.pop_front()?;
        behind.release_spare();
        self.behind -= 1;
        self.fronts.remove(&(front, hash));
        self.fronts.extend(behind.front().map(|next| (*next, hash)));
        Some(front)
    }

    /// Forgets the parked messages among `positions`, which the caller is about to remove. Scans all parked messages.
    pub(super) fn unpark(&mut self, positions: &BTreeSet<u64>) {
        for (_, hash) in core::mem::take(&mut self.fronts) {
            let Some(BusyKey { behind, .. }) = self.busy.get_mut(&hash) else {
                continue;
            };
            let before = behind.len();
            behind.retain(|position| !positions.contains(position));
            behind.release_spare();
            self.behind -= (before - behind.len()) as u64;
            self.fronts.extend(behind.front().map(|next| (*next, hash)));
        }
    }

    /// Forgets a due message that left the queue without being delivered.
    pub(super) fn forget_due(&mut self, position: u64) {
        if self.due.contains(&position) {
            self.finish(position);
        }
    }

    /// Number of messages that wait for an earlier one with their key.
    pub(super) fn behind(&self) -> u64 {
        self.behind
    }

    /// Returns whether messages may leave the line. Otherwise the queue delivers only due messages.
    pub(super) fn may_scan(&self) -> bool {
        !self.awaits_earlier_deliveries && !self.is_full()
    }

    /// Returns whether [`Self::entries`] or [`Self::key_bytes`] has reached its limit.
    pub(super) fn is_full(&self) -> bool {
        if self.max_entries.is_some_and(|max| self.entries() >= max) {
            return true;
        }
        self.busy.len() as u64 >= KEY_ENTRIES_OF_QUEUE
            && self.max_bytes.is_some_and(|max| self.key_bytes() >= max)
    }

    /// Estimated memory of the busy keys.
    pub(super) fn key_bytes(&self) -> u64 {
        self.busy.len() as u64 * BUSY_KEY_BYTES + self.fronts.len() as u64 * AWAITED_KEY_BYTES
    }

    /// Number of busy keys and of messages behind them.
    pub(super) fn entries(&self) -> u64 {
        self.busy.len() as u64 + self.behind
    }

    /// Sets the limit on [`Self::entries`], given the entries used by the shard's other queues and its number of
    /// `queues`.
    pub(super) fn limit_entries(&mut self, has_memory_alarm: bool, others: u64, queues: u64) {
        let max = part_of_queue(KEY_ENTRIES_DURING_ALARM, others, queues);
        self.max_entries = has_memory_alarm.then_some(max.max(KEY_ENTRIES_OF_QUEUE));
    }

    /// Sets the limit on [`Self::key_bytes`]. The shard's ordered `queues` share `of_shard` bytes, of which the other
    /// queues use `others`.
    pub(super) fn limit_bytes(&mut self, of_shard: u64, others: u64, queues: u64) {
        self.max_bytes = Some(part_of_queue(of_shard, others, queues));
    }

    /// Returns the position of the first due message. Due messages are delivered ahead of the line.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.due.first().copied()
    }

    /// Takes the oldest parked or due message, if it is older than position `line`, and returns its position.
    fn take_older(&mut self, line: u64) -> Option<u64> {
        let front = self.fronts.first().copied();
        let due = self.next_due();
        let behind = front.map(|(position, _)| position);
        let oldest = due
            .into_iter()
            .chain(behind)
            .min()
            .filter(|oldest| *oldest <= line)?;
        match front {
            Some((position, hash)) if position == oldest => self.take_front(hash),
            // The caller will remove or dead-letter the due message, which also updates its key.
            _ => due,
        }
    }

    fn statistics(&self) -> KeyStatistics {
        let mut busiest: Vec<&BusyKey> = Vec::with_capacity(BUSIEST + 1);
        for key in self.busy.values().filter(|key| !key.behind.is_empty()) {
            let rank = busiest.partition_point(|other| other.behind.len() >= key.behind.len());
            busiest.insert(rank, key);
            busiest.truncate(BUSIEST);
        }
        KeyStatistics {
            busy: self.busy.len() as u64,
            behind: self.behind,
            busiest: busiest
                .into_iter()
                .map(|key| (key.name.clone(), key.behind.len() as u64))
                .collect(),
        }
    }
}

/// Returns how much of a shard-wide `limit` one queue may use when the other queues use `others`.
///
/// Every queue is guaranteed an equal share, so that one queue's backlog can't starve the consumers of another.
fn part_of_queue(limit: u64, others: u64, queues: u64) -> u64 {
    limit.saturating_sub(others).max(limit / queues)
}

impl Queue {
    pub(super) fn key_order(&mut self) -> Option<&mut KeyOrder> {
        self.features.as_mut()?.key_order.as_deref_mut()
    }

    /// Applies a new ordering key setting: forgets all keys and puts parked messages back in line.
    pub(super) fn change_ordering_key(&mut self) {
        let awaits_earlier_deliveries = self.has_unsettled_deliveries();
        let Some(features) = &mut self.features else {
            return;
        };
        if let Some(old) = features.key_order.take() {
            let behind = old.busy.into_values().flat_map(|key| key.behind);
            for position in old.due.into_iter().chain(behind) {
                // This transition keeps an existing redelivered flag and produces no settlement.
                let to = Transition::Ready { redelivered: false };
                let settlements = &mut SettlementLog::default();
                self.store
                    .transition(position, State::BehindKey, to, settlements);
            }
        }
        if self.settings.ordering_key.is_some() {
            features.key_order = Some(Box::new(KeyOrder {
                awaits_earlier_deliveries,
                ..KeyOrder::default()
            }));
        }
    }

    /// Restarts deliveries after an ordering key change, once all earlier deliveries are finished.
    pub(super) fn end_ordering_key_change(&mut self) {
        if self
            .key_order()
            .is_some_and(|order| order.awaits_earlier_deliveries)
            && !self.has_unsettled_deliveries()
            && let Some(order) = self.key_order()
        {
            order.awaits_earlier_deliveries = false;
        }
    }

    /// Returns whether any message is with a client or in a retry delay. Dead letters don't count, or a full target
    /// queue would block every key.
    fn has_unsettled_deliveries(&self) -> bool {
        let features = self.features.as_ref();
        self.consumers.held() > 0
            || features.is_some_and(|features| features.retry_delays.count() > 0)
    }

    /// Returns false if a message that `basic.get` has taken must wait for its key.
    pub(super) fn admits(&mut self, delivery: &Delivery) -> bool {
        let by = self.settings.ordering_key;
        let order = self.key_order().zip(by);
        order.is_none_or(|(order, by)| order.admit(delivery.position, &delivery.message, by))
    }

    /// Releases the ordering key owned by the message at `position`.
    pub(super) fn finish_key(&mut self, position: u64) {
        if let Some(order) = self.key_order() {
            order.finish(position);
        }
    }

    /// Statistics of the keys. `None`: the queue has no ordering key.
    pub(super) fn key_statistics(&self) -> Option<KeyStatistics> {
        let order = self.features.as_ref()?.key_order.as_ref()?;
        Some(order.statistics())
    }

    /// Returns the transition for a message that is being requeued.
    pub(super) fn returned(&mut self, position: u64, redelivered: bool) -> Transition {
        let Some(order) = self.key_order() else {
            return Transition::Ready { redelivered };
        };
        if order.awaits_earlier_deliveries {
            // The message doesn't own its key, so it has to go through the line.
            return Transition::Ready { redelivered };
        }
        // Make the message due. Putting it back in line would make the next dispatch rescan all parked messages.
        order.due.insert(position);
        Transition::BehindKey { redelivered }
    }

    /// Parks a message that was just taken for delivery but whose key is busy.
    pub(super) fn put_behind_key(
        &mut self,
        position: u64,
        redelivered: bool,
        context: &mut QueueContext<'_>,
    ) {
        if let Some(token) = self.store.token_mut(position).copied() {
            self.consumers.release(token);
        }
        let behind = Transition::BehindKey { redelivered };
        self.store
            .transition(position, State::Held, behind, context.settlements);
    }

    /// Marks the key of a message busy when a client resumes it after a restart. Returns false if the message can't be
    /// resumed.
    ///
    /// Only the first message of each key can be resumed. A request for a later one means that an earlier
    /// acknowledgement was lost in the restart. That earlier message will be redelivered, and the later one must follow
    /// it again.
    pub(super) fn claim_key(
        &mut self,
        position: u64,
        body: Body,
        context: &mut QueueContext<'_>,
    ) -> bool {
        let Some(by) = self.settings.ordering_key else {
            return true;
        };
        let Some(message) = context.source.message(body) else {
            return false;
        };
        let Some(hash) = KeyValue::of(&message, by).map(|value| value.hash()) else {
            return true;
        };
        let known = self.key_order().and_then(|order| order.claimable.take());
        let claimable = known.unwrap_or_else(|| self.first_positions(by, context));
        let is_first = claimable.get(&hash) == Some(&position);
        self.key_order().is_some_and(|order| {
            order.claimable = Some(claimable);
            is_first && order.admit(position, &message, by)
        })
    }

    /// Reads the held-back messages and returns the position of the first one for each key.
    fn first_positions(
        &self,
        by: OrderingKey,
        context: &mut QueueContext<'_>,
    ) -> BTreeMap<u64, u64> {
        let below = self.held_back_below();
        let is_held_back = |position| {
            self.store
                .sequence_of(position)
                .is_some_and(|it| it < below)
        };
        let mut first = BTreeMap::new();
        let mut bytes = 0;
        let ready = self.store.peek(0).take(CLAIM_SCAN_MESSAGES);
        for found in ready.filter(|found| is_held_back(found.position)) {
            // An unreadable message could have any key, so nothing after it is known to be first.
            let Some(message) = context.source.message(found.body) else {
                break;
            };
            if let Some(value) = KeyValue::of(&message, by) {
                first.entry(value.hash()).or_insert(found.position);
            }
            bytes += message.size();
            if bytes > CLAIM_SCAN_BYTES {
                break;
            }
        }
        first
    }

    /// Returns whether `basic.get` may try another message after skipping `scanned` of them.
    pub(super) fn may_get(&mut self, scanned: usize) -> bool {
        self.key_order().is_none_or(|order| {
            order.next_due().is_some() || scanned < SCANNED_AT_ONCE && order.may_scan()
        })
    }

    /// Returns whether the dispatch should yield after skipping `scanned` messages, and records that more work remains.
    pub(super) fn ends_dispatch(&mut self, scanned: usize) -> bool {
        let Some(order) = self.key_order() else {
            return false;
        };
        order.has_more = scanned >= SCANNED_AT_ONCE;
        order.has_more
    }

    /// Removes expired messages that are due. Returns true if there were any.
    pub(super) fn expire_due(&mut self, context: &mut QueueContext<'_>) -> bool {
        let mut expired = false;
        while let Some(position) = self.key_order().and_then(|order| order.next_due())
            && self.store.extra(position).is_expired(context.now_ms)
        {
            let reason = DeadLetterReason::Expired;
            self.dead_letter(position, State::BehindKey, reason, context);
            expired = true;
        }
        expired
    }

    /// Drops the oldest message for the length limit. Returns false if there is none.
    pub(super) fn drop_oldest(&mut self, context: &mut QueueContext<'_>) -> bool {
        let line = self.store.lowest_head();
        let behind = self
            .key_order()
            .and_then(|order| order.take_older(line.unwrap_or(u64::MAX)));
        let reason = DeadLetterReason::MaxLength;
        match (behind, line) {
            (Some(position), _) => self.dead_letter(position, State::BehindKey, reason, context),
            (None, Some(position)) => self.dead_letter(position, State::Ready, reason, context),
            (None, None) => return false,
        }
        true
    }

    /// Deletes the messages that wait for their keys.
    pub(super) fn purge_behind_keys(&mut self, context: &mut QueueContext<'_>) {
        while let Some(position) = self
            .key_order()
            .and_then(|order| order.take_older(u64::MAX))
        {
            self.remove(position, State::BehindKey, context);
        }
    }

    /// Settles a message taken by a no-ack `basic.get`.
    pub(super) fn settle_get(&mut self, position: u64, context: &mut QueueContext<'_>) {
        let range = PositionRange {
            first: position,
            len: 1,
        };
        self.store.finish(range, context.settlements, |_, holder| {
            self.consumers.release(holder);
            true
        });
        self.finish_key(position);
    }
}
