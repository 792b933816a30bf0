//! Order for each key with many consumers (argument `x-ordering-key`).
//!
//! The queue delivers a message after all earlier ones with the same key are settled. Until then, the key is *busy*, and the
//! message waits behind it in the state [`State::BehindKey`]:
//!
//! ```text
//! line        a1  b1  a2  a3  c1        consumers hold a1, b1 and c1
//! behind a            a2  a3            a2 is due when a1 is settled
//! ```
//!
//! A message leaves the line once, so a delivery costs the same with any backlog. It needs more memory behind its key than
//! in line. During a memory alarm, the queue therefore stops looking for free keys at [`BEHIND_KEYS_DURING_ALARM`] messages.
//!
//! The log does not contain this state. After a restart, all messages are in line again.

use alloc::boxed::Box;
use alloc::collections::btree_map::Entry;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use warren_amqp::{Header, Value};

use super::dispatch::QueueContext;
use super::store::{State, Transition};
use super::{DeadLetterReason, Delivery, PositionRange, Queue};
use crate::limits::BEHIND_KEYS_DURING_ALARM;
use crate::message::Message;
use crate::topology::{hash_name, hash_value, shown};

/// The part of a message that is its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderingKey(
    /// 1 for the routing key, or a hash of the header's name. The settings in the log are numbers.
    pub(super) u64,
);

impl OrderingKey {
    /// The routing key.
    pub const ROUTING_KEY: Self = Self(1);

    /// The value of a header.
    pub fn header(name: &str) -> Self {
        Self(hash_name(name) | 1 << 63)
    }

    /// Returns the key of a message. `None`: the message has none, and needs no order.
    fn of(self, message: &Message) -> Option<Value<'_>> {
        if self == Self::ROUTING_KEY {
            return Some(Value::LongString(message.routing_key()));
        }
        let headers = Header::decode(message.header()).ok()?.properties.headers();
        let mut headers = headers.ok()??.iter().map_while(Result::ok);
        let value = headers.find(|(name, _)| Self::header(name) == self);
        value.map(|(_, value)| value)
    }
}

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
    /// See [`super::Shard::set_memory_alarm`].
    pub(super) has_memory_alarm: bool,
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
        let Some(value) = by.of(message) else {
            return true;
        };
        let hash = hash_value(value);
        let key = match self.busy.entry(hash) {
            Entry::Vacant(entry) => {
                entry.insert(BusyKey::default());
                self.by_position.insert(position, hash);
                return true;
            }
            Entry::Occupied(entry) => entry.into_mut(),
        };
        if key.behind.is_empty() {
            key.name = shown(value).into();
            self.fronts.insert((position, hash));
        }
        key.behind.push_back(position);
        self.behind += 1;
        false
    }

    /// Records that a message has left the queue or waits for the dead-letter router. The next one with its key is due.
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
        !self.has_memory_alarm || self.behind < BEHIND_KEYS_DURING_ALARM
    }

    /// Position of the next message to deliver before those in line.
    pub(super) fn next_due(&self) -> Option<u64> {
        self.due.first().copied()
    }

    /// Removes the oldest message that waits for its key, if it is older than `line`, and returns its position.
    fn take_older(&mut self, line: u64) -> Option<u64> {
        let front = self.fronts.first().copied();
        let (due, behind) = (self.next_due(), front.map(|(position, _)| position));
        let oldest = due
            .into_iter()
            .chain(behind)
            .min()
            .filter(|oldest| *oldest <= line)?;
        match front {
            Some((position, hash)) if position == oldest => self.take_front(hash),
            // The caller removes a due message, and [`Self::finish`] handles its key.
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
        let named = |key: &BusyKey| (key.name.clone(), key.behind.len() as u64);
        KeyStatistics {
            busy: self.busy.len() as u64,
            behind: self.behind,
            busiest: busiest.into_iter().map(named).collect(),
        }
    }
}

impl Queue {
    pub(super) fn key_order(&mut self) -> Option<&mut KeyOrder> {
        self.features.as_mut()?.key_order.as_deref_mut()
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
            self.remove_behind_key(position, context);
        }
    }

    fn remove_behind_key(&mut self, position: u64, context: &mut QueueContext<'_>) {
        let (from, to) = (State::BehindKey, Transition::Removed);
        self.store
            .transition(position, from, to, context.settlements);
        self.finish_key(position);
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
