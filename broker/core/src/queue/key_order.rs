//! Order for each key with many consumers (argument `x-ordering-key`).
//!
//! A message makes its key *busy* from its turn until it has left the queue. Later messages with this key wait behind it in
//! the state [`State::BehindKey`]:
//!
//! ```text
//! line        a1  b1  a2  a3  c1        consumers hold a1, b1 and c1
//! behind a            a2  a3            a2 is due when a1 is settled
//! ```
//!
//! A message leaves the line once, so a delivery costs the same with any backlog. It needs more memory behind its key than
//! in line. During a memory alarm, the queues of a shard therefore stop looking for free keys when they have
//! [`KEY_ENTRIES_DURING_ALARM`] busy keys and messages behind them. Busy keys need much more, so they have a
//! [limit](super::Shard::set_key_memory) at all times.
//!
//! The log does not contain this state. After a restart, all messages are in line again, including dead letters that the router
//! had not settled. A dead letter therefore keeps its key busy, so that the log has the settlements of a key in their order.
//!
//! A policy can change the ordering key of a queue in use. The queue does not know the new keys of the messages that consumers
//! hold then. It therefore puts all other messages back in line, and delivers none until those are settled or in line, too.

use alloc::boxed::Box;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use super::dispatch::QueueContext;
use super::ordering_key::KeyValue;
use super::settlement_log::SettlementLog;
use super::store::{Body, State, Transition};
use super::{DeadLetterReason, Delivery, PositionRange, Queue};
use crate::command::Message;
use crate::limits::{
    CLAIM_SCAN_BYTES, CLAIM_SCAN_MESSAGES, KEY_ENTRIES_DURING_ALARM, KEY_ENTRIES_OF_QUEUE,
};
use crate::queue_settings::OrderingKey;
use crate::spare_capacity::SpareCapacity;

/// The busy keys of a queue.
#[derive(Debug, Default)]
pub(super) struct KeyOrder {
    /// By hash. Two keys with the same hash wait for each other, which breaks no order.
    busy: BTreeMap<u64, BusyKey>,
    /// The keys by the position of the message that makes them busy.
    by_position: BTreeMap<u64, u64>,
    /// Positions of those messages that no client holds, and of returned messages without a key.
    due: BTreeSet<u64>,
    /// The first position behind each key, with the key.
    fronts: BTreeSet<(u64, u64)>,
    /// Messages behind keys, without those that are due.
    behind: u64,
    /// Set if the queue has looked at [`SCANNED_AT_ONCE`] messages in one dispatch.
    pub(super) has_more: bool,
    /// Limit of [`Self::entries`]. `None` without a [memory alarm](super::Shard::set_memory_alarm).
    max_entries: Option<u64>,
    /// Limit of [`Self::key_bytes`].
    max_bytes: Option<u64>,
    /// Set while messages that were delivered before this ordering key applied are with a client or in a retry delay.
    awaits_earlier_deliveries: bool,
    /// The position of the first message of each key, from the first [claim](Queue::claim_key) until the wait for claims ends.
    pub(super) claimable: Option<BTreeMap<u64, u64>>,
}

#[derive(Debug, Default)]
struct BusyKey {
    /// The key for people. Empty until messages wait.
    name: Box<str>,
    /// Positions, ascending.
    behind: VecDeque<u64>,
}

/// Keys that hold up messages, for monitoring.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyStatistics {
    /// Number of busy keys.
    pub busy: u64,
    /// Messages that wait for an earlier message with their key.
    pub behind: u64,
    /// The keys with the most waiting messages, at most three, with these numbers.
    pub busiest: Vec<(Box<str>, u64)>,
}

/// Memory of a busy key in `busy`, `by_position` and `due`, whose nodes are two thirds full.
const BUSY_KEY_BYTES: u64 = 128;

/// Further memory of a key with messages behind it: its name, its list, and its entry in `fronts`.
const AWAITED_KEY_BYTES: u64 = 192;

/// Number of keys in [`KeyStatistics::busiest`].
const BUSIEST: usize = 3;

/// Messages that one dispatch or one `basic.get` puts behind keys. Other queues have their turn before the next ones.
const SCANNED_AT_ONCE: usize = 2_000;

impl KeyOrder {
    /// Returns true if the message at `position` may be delivered, and makes its key busy. Otherwise adds the message behind
    /// the key.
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

    /// Records that a message has left the queue. The next one with its key is due.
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

    /// Forgets a due message that has left the queue in another way.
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

    /// Sets the limit of [`Self::entries`]. `others`: the entries of the shard's other queues. `queues`: the number of its queues.
    pub(super) fn limit_entries(&mut self, has_memory_alarm: bool, others: u64, queues: u64) {
        let max = part_of_queue(KEY_ENTRIES_DURING_ALARM, others, queues);
        self.max_entries = has_memory_alarm.then_some(max.max(KEY_ENTRIES_OF_QUEUE));
    }

    /// Sets the limit of [`Self::key_bytes`]. `of_shard`: the limit of the shard's ordered `queues` together. `others`: the
    /// bytes of the other ones.
    pub(super) fn limit_bytes(&mut self, of_shard: u64, others: u64, queues: u64) {
        self.max_bytes = Some(part_of_queue(of_shard, others, queues));
    }

    /// Position of the next message to deliver before those in line.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.due.first().copied()
    }

    /// Removes the oldest message that waits for its key, if it is older than `line`, and returns its position.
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
            // The caller removes or dead-letters a due message, which also handles its key.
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

/// Returns the part of a shard's `limit` that one of its `queues` may use beside the `others`.
///
/// Each queue keeps an equal share, or the backlog of another one could stop its consumers.
fn part_of_queue(limit: u64, others: u64, queues: u64) -> u64 {
    limit.saturating_sub(others).max(limit / queues)
}

impl Queue {
    pub(super) fn key_order(&mut self) -> Option<&mut KeyOrder> {
        self.features.as_mut()?.key_order.as_deref_mut()
    }

    /// Forgets all keys after a change of the ordering key in the settings, and puts the messages behind them back in line.
    pub(super) fn change_ordering_key(&mut self) {
        let awaits_earlier_deliveries = self.has_unsettled_deliveries();
        let Some(features) = &mut self.features else {
            return;
        };
        if let Some(old) = features.key_order.take() {
            let behind = old.busy.into_values().flat_map(|key| key.behind);
            for position in old.due.into_iter().chain(behind) {
                // The transition keeps a redelivered flag, and settles nothing.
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

    /// Resumes deliveries after a change of the ordering key, if all earlier ones have ended.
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

    /// Returns whether a message is with a client or in a retry delay. Dead letters do not count, because a full target would
    /// then stop all keys.
    fn has_unsettled_deliveries(&self) -> bool {
        let features = self.features.as_ref();
        self.consumers.held() > 0 || features.is_some_and(|features| features.returning.count() > 0)
    }

    /// Returns false if a message that `basic.get` has taken must wait for its key.
    pub(super) fn admits(&mut self, delivery: &Delivery) -> bool {
        let by = self.settings.ordering_key;
        let order = self.key_order().zip(by);
        order.is_none_or(|(order, by)| order.admit(delivery.position, &delivery.message, by))
    }

    /// Records that the message at `position` no longer makes its key busy.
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

    /// Returns the state of a message that returns to the queue.
    pub(super) fn returned(&mut self, position: u64, redelivered: bool) -> Transition {
        let Some(order) = self.key_order() else {
            return Transition::Ready { redelivered };
        };
        if order.awaits_earlier_deliveries {
            // The message has not made its key busy, so it needs its turn in line.
            return Transition::Ready { redelivered };
        }
        // Back in line, the message would make the next dispatch scan all messages behind keys again.
        order.due.insert(position);
        Transition::BehindKey { redelivered }
    }

    /// Puts a message that a dispatch has just taken behind its key.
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

    /// Makes the key of a message busy that a client claims after a restart. Returns false if the claim must fail.
    ///
    /// Only the first message of a key can be claimed. Before a later one, an acknowledgement was lost in the restart. If that
    /// earlier message is delivered again, the later one must follow it again.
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

    /// Reads the messages that are held back for claims. Returns the position of the first one of each key.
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
            // An unreadable message can have any key.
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

    /// Returns whether `basic.get` may take another message after it has put `scanned` messages behind keys.
    pub(super) fn may_get(&mut self, scanned: usize) -> bool {
        self.key_order().is_none_or(|order| {
            order.next_due().is_some() || scanned < SCANNED_AT_ONCE && order.may_scan()
        })
    }

    /// Returns whether the dispatch has looked at enough messages.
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
            && self.has_room_to_wait()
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

    /// Acknowledges a message that `basic.get` has taken without acknowledgement.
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
