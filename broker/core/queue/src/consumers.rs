//! Tracks a queue's consumers and other *holders*: the owners of its unacknowledged messages.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use warren_model::{ChannelKey, ClaimToken, ConnectionId, ConsumerKey};

use super::QueueKind;
use super::assignment::AssignedMessages;
use super::consumer::{Consumer, DeliveryRoom, Subscription};
use super::consumer_timeout::{AGES, AckTimeout};
use super::number_table::NumberTable;
use super::round_robin::RoundRobin;
use super::statistics::{ConsumerStatistics, ConsumerStatus};
use super::turns::Turns;

/// A consumer, or a channel that holds messages without one (after `basic.cancel` or `basic.get`).
#[derive(Debug)]
struct ConsumerEntry {
    key: ConsumerKey,
    /// Number of unacknowledged messages, including assigned ones.
    held: u32,
    consumer: Option<Consumer>,
    /// Set if the messages have an acknowledgement timeout.
    ack_timeout: Option<Box<AckTimeout>>,
    /// Set if the client can resume after a reconnect.
    token: Option<ClaimToken>,
}

/// Identifies a message's holder in the store. The low [`NUMBER_BITS`] bits are the holder's number, and the rest are
/// the age group in its [`AckTimeout`].
pub(super) type HolderToken = u32;

/// Allows 134 million holders, more than fit in memory.
const NUMBER_BITS: u32 = 27;
const _: () = assert!(AGES <= 1 << (u32::BITS - NUMBER_BITS));

const HAS_ENTRY: &str = "an entry stays while it has a consumer or holds a message";

/// Returns the index of the holder.
fn number_of(token: HolderToken) -> u32 {
    token & ((1 << NUMBER_BITS) - 1)
}

/// Selects the consumers that get messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DispatchMode {
    /// Round-robin over all consumers.
    RoundRobin,
    /// All consumers, each up to its limits. Streams use it, because their consumers do not compete
    /// for messages.
    Readers,
    /// One consumer at a time (argument `x-single-active-consumer`).
    SingleActive {
        /// If set, a consumer with a higher priority replaces the active one as soon as that holds
        /// no messages. RabbitMQ does this in quorum queues only.
        takeover: bool,
    },
}

/// Consumers and holders of one queue. Messages refer to them by small numbers.
#[derive(Debug)]
pub(super) struct Consumers {
    entries: NumberTable<ConsumerEntry>,
    numbers: BTreeMap<ConsumerKey, u32>,
    consumers: usize,
    /// How many of the `consumers` have [`Subscription::acks_late`].
    acking_late: usize,
    /// Total unacknowledged messages. Cached because every input needs it.
    held: u64,
    /// How many of the `held` messages have not been sent yet.
    assigned: u64,
    dispatch_mode: DispatchMode,
    /// Consumers that can take a message. With a single active consumer, the ones that wait to
    /// become active.
    round_robin: RoundRobin,
    /// The single active consumer.
    active: Option<u32>,
    /// Lower bound for the next acknowledgement timeout.
    deadline: Option<u64>,
    /// Memory that deliveries may still use. The shard updates it before each dispatch.
    room: DeliveryRoom,
    /// Resume tokens of the entries removed since the last [`Self::take_former_claimants`].
    former_claimants: Vec<ClaimToken>,
    /// Consumers that may have room for an [assigned](super::assignment) message.
    candidates: Turns,
    /// Consumers with assigned messages that may have delivery credit.
    with_assigned: Turns,
    /// Positions of the assigned messages that consumers have given back since [`Self::take_unassigned`].
    unassigned: Vec<u64>,
}

impl Consumers {
    pub(super) const fn new() -> Self {
        Self {
            entries: NumberTable::new(),
            numbers: BTreeMap::new(),
            consumers: 0,
            acking_late: 0,
            held: 0,
            assigned: 0,
            dispatch_mode: DispatchMode::RoundRobin,
            round_robin: RoundRobin::new(),
            active: None,
            deadline: None,
            room: DeliveryRoom::new(u64::MAX),
            former_claimants: Vec::new(),
            candidates: Turns::new(),
            with_assigned: Turns::new(),
            unassigned: Vec::new(),
        }
    }

    /// Returns true if there are no consumers or holders, and no cleanup is pending for former ones.
    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty() && self.former_claimants.is_empty() && self.unassigned.is_empty()
    }

    /// Sets the delivery memory budget for the next dispatch.
    pub(super) fn set_room(&mut self, room: DeliveryRoom) {
        self.room = room;
    }

    /// Returns what is left of the delivery memory budget.
    pub(super) fn room(&self) -> DeliveryRoom {
        self.room
    }

    /// Number of consumers.
    pub(super) fn consumer_count(&self) -> usize {
        self.consumers
    }

    /// Returns true if there is at least one consumer and all have [`Subscription::acks_late`].
    pub(super) fn all_ack_late(&self) -> bool {
        self.acking_late > 0 && self.acking_late == self.consumers
    }

    /// Number of consumers and other holders.
    pub(super) fn count(&self) -> usize {
        self.numbers.len()
    }

    /// Returns true if a consumer or another holder has this number.
    pub(super) fn contains(&self, number: u32) -> bool {
        self.entries.get(number).is_some()
    }

    /// Number of unacknowledged messages.
    pub(super) fn held(&self) -> u64 {
        self.held
    }

    /// Keys of the consumers, ascending.
    pub(super) fn consumer_keys(&self) -> impl Iterator<Item = ConsumerKey> {
        self.numbers
            .iter()
            .filter(|(_, number)| self.entry(**number).consumer.is_some())
            .map(|(key, _)| *key)
    }

    pub(super) fn has_exclusive_consumer(&self) -> bool {
        self.exclusive_consumer().is_some()
    }

    /// Returns the exclusive consumer.
    pub(super) fn exclusive_consumer(&self) -> Option<ConsumerKey> {
        // The queue accepts no other consumer beside an exclusive one.
        if self.consumers != 1 {
            return None;
        }
        self.entries
            .values()
            .find(|holder| holder.consumer.as_ref().is_some_and(Consumer::is_exclusive))
            .map(|holder| holder.key)
    }

    /// Returns the single active consumer.
    pub(super) fn single_active(&self) -> Option<ConsumerKey> {
        self.active.map(|number| self.entry(number).key)
    }

    /// Numbers and statistics of the consumers, by key.
    pub(super) fn statistics(&self) -> impl Iterator<Item = (u32, ConsumerStatistics)> {
        self.numbers.iter().filter_map(|(key, number)| {
            let holder = self.entry(*number);
            let consumer = holder.consumer.as_ref()?;
            let status = match self.dispatch_mode {
                DispatchMode::SingleActive { .. } if self.active == Some(*number) => {
                    ConsumerStatus::SingleActive
                }
                DispatchMode::SingleActive { .. } => ConsumerStatus::Waiting,
                DispatchMode::RoundRobin | DispatchMode::Readers
                    if consumer.can_take(holder.held, self.room) =>
                {
                    ConsumerStatus::Up
                }
                DispatchMode::RoundRobin | DispatchMode::Readers => ConsumerStatus::Blocked,
            };
            Some((*number, consumer.statistics(*key, holder.held, status)))
        })
    }

    /// Holders without a consumer, with their numbers of unacknowledged messages.
    pub(super) fn other_holders(&self) -> Vec<(ConnectionId, u32)> {
        self.entries
            .values()
            .filter(|holder| holder.consumer.is_none())
            .map(|holder| (holder.key.connection, holder.held))
            .collect()
    }

    /// Returns true if a consumer may be able to take a message.
    pub(super) fn has_available(&self) -> bool {
        self.active.is_some() || !self.round_robin.is_empty()
    }

    /// Sets the dispatch mode. The queue must have no consumers.
    pub(super) fn set_dispatch_mode(&mut self, dispatch_mode: DispatchMode) {
        self.dispatch_mode = dispatch_mode;
    }

    /// Returns the number of `key` and adds an entry if there is none.
    fn number(&mut self, key: ConsumerKey) -> u32 {
        if let Some(number) = self.numbers.get(&key) {
            return *number;
        }
        let holder = ConsumerEntry {
            key,
            held: 0,
            consumer: None,
            ack_timeout: None,
            token: None,
        };
        let number = self.entries.insert(holder);
        self.numbers.insert(key, number);
        number
    }

    /// Adds a consumer and returns its number.
    pub(super) fn subscribe(&mut self, key: ConsumerKey, subscription: Subscription) -> u32 {
        let number = self.number(key);
        self.end_consumer(number);
        let timeout = if subscription.no_ack {
            None
        } else {
            subscription.consumer_timeout
        };
        let consumer = Consumer::new(subscription);
        let priority = consumer.priority();
        self.acking_late += usize::from(consumer.acks_late());
        let holder = self.entry_mut(number);
        holder.consumer = Some(consumer);
        let has_claimed = holder.held > 0;
        if !has_claimed {
            holder.ack_timeout = timeout.map(|millis| Box::new(AckTimeout::new(millis)));
        }
        if !has_claimed || !self.resume_active(number) {
            self.round_robin.push_back(number, priority);
        }
        self.candidates.insert(number);
        self.consumers += 1;
        self.activate();
        number
    }

    /// Makes a consumer that resumed with messages the single active consumer again. Returns false if the queue isn't
    /// in that mode, or if the current active consumer also holds messages.
    fn resume_active(&mut self, number: u32) -> bool {
        if !matches!(self.dispatch_mode, DispatchMode::SingleActive { .. }) {
            return false;
        }
        if let Some(active) = self.active {
            let holder = self.entry(active);
            match &holder.consumer {
                Some(consumer) if holder.held == 0 => {
                    self.round_robin.push_front(active, consumer.priority());
                }
                _ => return false,
            }
        }
        self.active = Some(number);
        true
    }

    /// Sets a holder's resume token, creating its entry if necessary.
    pub(super) fn add_claimant(&mut self, key: ConsumerKey, token: ClaimToken) {
        let number = self.number(key);
        let former = self.entry_mut(number).token.replace(token);
        self.former_claimants.extend(former);
    }

    /// Returns whether the holder with this number can resume.
    #[inline]
    pub(super) fn has_token(&self, number: u32) -> bool {
        self.entry(number).token.is_some()
    }

    /// Returns whether the holder with this key can resume.
    pub(super) fn is_claimant(&self, key: ConsumerKey) -> bool {
        let number = self.numbers.get(&key);
        number.is_some_and(|number| self.has_token(*number))
    }

    /// Returns up to `count` claimants of a connection that hold messages.
    pub(super) fn holding_claimants(
        &self,
        connection: ConnectionId,
        count: usize,
    ) -> Vec<(ConsumerKey, ClaimToken)> {
        self.keys_of(connection)
            .map(|(_, number)| self.entry(*number))
            .filter(|holder| holder.held > 0)
            .filter_map(|holder| Some((holder.key, holder.token?)))
            .take(count)
            .collect()
    }

    /// Cancels a holder's consumer and detaches the holder from its connection. Returns its new key, or `None` if it
    /// was removed because it held no messages.
    pub(super) fn disconnect(&mut self, key: ConsumerKey) -> Option<ConsumerKey> {
        self.unsubscribe(key);
        let number = self.numbers.remove(&key)?;
        let holder = self.entry_mut(number);
        holder.ack_timeout = None;
        holder.key = ConsumerKey {
            connection: ConnectionId::FAILED,
            channel: 1,
            serial: number,
        };
        let key = holder.key;
        self.numbers.insert(key, number);
        Some(key)
    }

    /// Removes a holder that has neither messages nor a consumer.
    pub(super) fn remove_if_idle(&mut self, key: ConsumerKey) {
        if let Some(number) = self.numbers.get(&key).copied() {
            self.free_if_idle(number);
        }
    }

    /// Takes the tokens of the holders that were removed since the last call.
    pub(super) fn take_former_claimants(&mut self) -> Vec<ClaimToken> {
        core::mem::take(&mut self.former_claimants)
    }

    /// Stops deliveries to consumers whose removal is waiting for a commit.
    pub(super) fn stop_deliveries(&mut self, leaves: impl Fn(&ConsumerKey) -> bool) {
        let leaving = self
            .entries
            .values_mut()
            .filter(|holder| leaves(&holder.key));
        leaving
            .filter_map(|holder| holder.consumer.as_mut())
            .for_each(Consumer::stop_deliveries);
    }

    /// Stops or resumes deliveries to the consumers of a connection.
    pub(super) fn drain(&mut self, connection: ConnectionId, drained: bool) {
        for number in self.of_connection(connection) {
            let waits = matches!(self.dispatch_mode, DispatchMode::SingleActive { .. })
                && self.active != Some(number);
            let Some(consumer) = &mut self.entry_mut(number).consumer else {
                continue;
            };
            consumer.drain(drained);
            if drained && waits {
                consumer.end_turn();
                let priority = consumer.priority();
                self.round_robin.remove(number, priority);
            }
            self.rejoin_turn(number);
        }
        self.activate();
    }

    /// Returns true if there is at least one consumer and all are drained.
    pub(super) fn are_all_drained(&self) -> bool {
        self.consumers > 0
            && self
                .numbers
                .values()
                .filter_map(|number| self.entry(*number).consumer.as_ref())
                .all(Consumer::is_drained)
    }

    /// Returns true if the connection has a consumer or unacknowledged messages.
    pub(super) fn has_connection(&self, connection: ConnectionId) -> bool {
        self.keys_of(connection).next().is_some()
    }

    /// Number of unacknowledged messages of a connection.
    pub(super) fn held_by(&self, connection: ConnectionId) -> u64 {
        self.keys_of(connection)
            .map(|(_, number)| u64::from(self.entry(*number).held))
            .sum()
    }

    /// Removes a consumer. Its channel keeps the unacknowledged messages.
    pub(super) fn unsubscribe(&mut self, key: ConsumerKey) {
        if let Some(number) = self.numbers.get(&key).copied() {
            self.end_consumer(number);
            self.free_if_idle(number);
        }
    }

    /// Removes the consumers of a connection and returns the number of its unacknowledged messages.
    ///
    /// The caller requeues these messages, which [`Self::is_held_by_connection`] identifies, and
    /// then calls [`Self::remove_connection`].
    pub(super) fn detach(&mut self, connection: ConnectionId) -> u64 {
        let mut held = 0;
        for number in self.of_connection(connection) {
            self.take_consumer(number);
            held += u64::from(self.entry(number).held);
        }
        self.round_robin.remove_all(|number| {
            let holder = self.entries.get(number);
            holder.is_none_or(|holder| holder.consumer.is_none())
        });
        self.activate();
        held
    }

    pub(super) fn is_held_by_connection(
        &self,
        token: HolderToken,
        connection: ConnectionId,
    ) -> bool {
        self.entry(number_of(token)).key.connection == connection
    }

    /// Removes the holders of a connection after their messages were requeued.
    pub(super) fn remove_connection(&mut self, connection: ConnectionId) {
        let keys: Vec<ConsumerKey> = self.keys_of(connection).map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.remove_holder(key));
    }

    /// Returns delivery credit to a consumer.
    pub(super) fn grant(&mut self, key: ConsumerKey, messages: u32, bytes: u64) {
        if let Some(number) = self.numbers.get(&key).copied() {
            if let Some(consumer) = &mut self.entry_mut(number).consumer {
                consumer.return_credit(messages, bytes);
                if consumer.assigned_mut().is_some() {
                    self.with_assigned.insert(number);
                }
            }
            self.rejoin_turn(number);
        }
    }

    /// Stops or resumes deliveries to a consumer.
    pub(super) fn set_paused(&mut self, key: ConsumerKey, paused: bool) {
        if let Some(number) = self.numbers.get(&key).copied() {
            if let Some(consumer) = &mut self.entry_mut(number).consumer {
                consumer.set_paused(paused);
            }
            if paused {
                self.unassign(number);
            }
            self.rejoin_turn(number);
        }
    }

    /// Changes the prefetch limit of a consumer.
    pub(super) fn set_prefetch(&mut self, key: ConsumerKey, prefetch_count: u32) {
        if let Some(number) = self.numbers.get(&key).copied() {
            if let Some(consumer) = &mut self.entry_mut(number).consumer {
                consumer.set_prefetch(prefetch_count);
            }
            self.rejoin_turn(number);
        }
    }

    /// Returns the number and no-ack flag of the next consumer that can take a message.
    #[inline]
    pub(super) fn next(&mut self) -> Option<(u32, bool)> {
        match self.dispatch_mode {
            DispatchMode::RoundRobin | DispatchMode::Readers => self.next_in_turn(),
            DispatchMode::SingleActive { takeover } => self.next_single_active(takeover),
        }
    }

    fn next_in_turn(&mut self) -> Option<(u32, bool)> {
        let room = self.room;
        while let Some((number, _)) = self.round_robin.front() {
            let holder = self.entry_mut(number);
            if let Some(consumer) = &mut holder.consumer {
                if consumer.can_take(holder.held, room) {
                    return Some((number, consumer.no_ack()));
                }
                consumer.end_turn();
            }
            self.round_robin.pop_front();
        }
        None
    }

    /// Returns the single active consumer if it can take a message. A consumer with a higher
    /// priority may replace it first.
    fn next_single_active(&mut self, takeover: bool) -> Option<(u32, bool)> {
        if takeover && !self.try_takeover() {
            return None;
        }
        let number = self.active?;
        let holder = self.entry(number);
        let consumer = holder
            .consumer
            .as_ref()
            .filter(|consumer| consumer.can_take(holder.held, self.room))?;
        Some((number, consumer.no_ack()))
    }

    /// Activates a waiting consumer with a higher priority. Returns false if the active consumer
    /// must first settle its messages.
    fn try_takeover(&mut self) -> bool {
        let (Some(active), Some((_, waiting))) = (self.active, self.round_robin.front()) else {
            return true;
        };
        let holder = self.entry(active);
        let priority = holder
            .consumer
            .as_ref()
            .map_or(i32::MIN, Consumer::priority);
        if waiting <= priority {
            return true;
        }
        let holds_nothing = holder.held == 0;
        if holds_nothing {
            self.round_robin.push_front(active, priority);
            self.active = None;
            self.activate();
        }
        holds_nothing
    }

    /// Activates the next waiting consumer if the queue needs an active one.
    fn activate(&mut self) {
        if matches!(self.dispatch_mode, DispatchMode::SingleActive { .. }) && self.active.is_none()
        {
            self.active = self.round_robin.pop_front().map(|(number, _)| number);
        }
    }

    /// Records a delivery of `bytes` to the consumer and returns its key.
    #[inline]
    pub(super) fn record_delivery(&mut self, number: u32, bytes: usize) -> ConsumerKey {
        let holder = self.entries.get_mut(number).expect(HAS_ENTRY);
        let key = holder.key;
        if let Some(consumer) = &mut holder.consumer {
            let needs_ack = !consumer.no_ack();
            holder.held += u32::from(needs_ack);
            self.held += u64::from(needs_ack);
            consumer.record_delivery(bytes);
            self.room.record_delivery(bytes);
            match self.dispatch_mode {
                DispatchMode::SingleActive { .. } => {}
                DispatchMode::RoundRobin if consumer.can_take(holder.held, self.room) => {
                    self.round_robin.rotate()
                }
                DispatchMode::Readers if consumer.can_take(holder.held, self.room) => {}
                DispatchMode::RoundRobin | DispatchMode::Readers => {
                    consumer.end_turn();
                    self.round_robin.pop_front();
                }
            }
        }
        key
    }

    /// Charges a message from `basic.get` or a resume request to `key`, and returns the holder token. `timeout` is the
    /// acknowledgement timeout in milliseconds.
    pub(super) fn record_get(
        &mut self,
        key: ConsumerKey,
        timeout: Option<u64>,
        now_ms: u64,
    ) -> HolderToken {
        let number = self.number(key);
        self.held += 1;
        let holder = self.entry_mut(number);
        holder.held += 1;
        if let (None, Some(millis)) = (&holder.ack_timeout, timeout) {
            holder.ack_timeout = Some(Box::new(AckTimeout::new(millis)));
        }
        self.start_holding(number, now_ms)
    }

    /// Returns the token for a message that the holder receives now, and starts its acknowledgement
    /// timeout.
    pub(super) fn start_holding(&mut self, number: u32, now_ms: u64) -> HolderToken {
        let Some(ack_timeout) = &mut self.entry_mut(number).ack_timeout else {
            return number;
        };
        let age = ack_timeout.start(now_ms);
        let deadline = ack_timeout.deadline_from(now_ms);
        self.deadline = Some(
            self.deadline
                .map_or(deadline, |before| before.min(deadline)),
        );
        number | age << NUMBER_BITS
    }

    /// Records that a message was settled or requeued.
    pub(super) fn release(&mut self, token: HolderToken) {
        let number = number_of(token);
        self.held -= 1;
        let holder = self.entry_mut(number);
        holder.held -= 1;
        if let Some(ack_timeout) = &mut holder.ack_timeout {
            ack_timeout.release(token >> NUMBER_BITS);
        }
        self.rejoin_turn(number);
        self.free_if_idle(number);
    }

    /// Like [`Self::release`], if `channel` holds the message. Returns false otherwise.
    pub(super) fn release_on(&mut self, token: HolderToken, channel: ChannelKey) -> bool {
        let is_holder = self.is_held_on(token, channel);
        if is_holder {
            self.release(token);
        }
        is_holder
    }

    /// Returns true if `channel` holds the message.
    pub(super) fn is_held_on(&self, token: HolderToken, channel: ChannelKey) -> bool {
        self.entry(number_of(token)).key.on_channel() == channel
    }

    /// Records that `channel` settled up to `count` messages of a holder, and returns the actual
    /// number.
    pub(super) fn release_count(&mut self, number: u32, count: u32, channel: ChannelKey) -> u32 {
        let Some(holder) = self.entries.get_mut(number) else {
            return 0;
        };
        if holder.held == 0 || holder.key.on_channel() != channel {
            return 0;
        }
        let released = count.min(holder.held);
        holder.held -= released;
        self.held -= u64::from(released);
        self.rejoin_turn(number);
        self.free_if_idle(number);
        released
    }

    /// Takes the next consumer out of the round-robin order because it has nothing to read.
    pub(super) fn skip_turn(&mut self, number: u32) {
        if let Some(consumer) = &mut self.entry_mut(number).consumer {
            consumer.end_turn();
        }
        self.round_robin.pop_front();
    }

    /// Restarts the acknowledgement timeouts of a channel.
    pub(super) fn extend(&mut self, channel: ChannelKey, now_ms: u64) {
        for number in self.of_connection(channel.connection) {
            let holder = self.entry_mut(number);
            if holder.key.on_channel() == channel
                && let Some(ack_timeout) = &mut holder.ack_timeout
            {
                ack_timeout.extend(now_ms);
            }
        }
    }

    /// Restarts all acknowledgement timeouts.
    pub(super) fn extend_all(&mut self, now_ms: u64) {
        let holders = self.entries.values_mut();
        holders
            .filter_map(|holder| holder.ack_timeout.as_mut())
            .for_each(|ack_timeout| ack_timeout.extend(now_ms));
    }

    /// Postpones all acknowledgement timeouts by `millis` milliseconds.
    pub(super) fn postpone_timeouts(&mut self, millis: u64) {
        for holder in self.entries.values_mut() {
            if let Some(ack_timeout) = &mut holder.ack_timeout {
                ack_timeout.postpone(millis);
            }
        }
    }

    /// Returns the time at which to call [`Self::timed_out`].
    pub(super) fn deadline(&self) -> Option<u64> {
        self.deadline
    }

    /// Returns the holders that exceeded their acknowledgement timeout.
    pub(super) fn timed_out(&mut self, now_ms: u64) -> Vec<ConsumerKey> {
        if self.deadline.is_none_or(|at| at > now_ms) {
            return Vec::new();
        }
        let mut timed_out = Vec::new();
        let mut next = None;
        for (key, number) in &self.numbers {
            match &self.entry(*number).ack_timeout {
                Some(ack_timeout) if ack_timeout.deadline().is_some_and(|at| at <= now_ms) => {
                    timed_out.push(*key)
                }
                Some(ack_timeout) => {
                    next = [next, ack_timeout.deadline()].into_iter().flatten().min()
                }
                None => {}
            }
        }
        self.deadline = next;
        timed_out
    }

    /// Removes a consumer and returns the number of its unacknowledged messages.
    ///
    /// The caller requeues these messages, which [`Self::is_held_by`] identifies, and then calls
    /// [`Self::remove_holder`].
    pub(super) fn remove(&mut self, key: ConsumerKey) -> u64 {
        self.numbers.get(&key).copied().map_or(0, |number| {
            self.end_consumer(number);
            u64::from(self.entry(number).held)
        })
    }

    pub(super) fn is_held_by(&self, token: HolderToken, key: ConsumerKey) -> bool {
        self.entry(number_of(token)).key == key
    }

    /// Removes a holder after its messages were requeued.
    pub(super) fn remove_holder(&mut self, key: ConsumerKey) {
        if let Some(number) = self.numbers.get(&key).copied() {
            let held = core::mem::take(&mut self.entry_mut(number).held);
            self.held -= u64::from(held);
            self.free_if_idle(number);
        }
    }

    /// Adds a consumer to the round-robin order again if it still exists and can take a message.
    pub(super) fn rejoin_turn(&mut self, number: u32) {
        let room = self.room;
        let Some(holder) = self.entries.get_mut(number) else {
            return;
        };
        if let Some(consumer) = &mut holder.consumer {
            if let Some(priority) = consumer.rejoin_turn(holder.held, room) {
                self.round_robin.push_back(number, priority);
            }
            if !consumer.is_candidate {
                consumer.is_candidate = true;
                self.candidates.insert(number);
            }
        }
        self.replace_drained(number);
    }

    /// Replaces the active consumer if it is drained and has settled all messages.
    fn replace_drained(&mut self, number: u32) {
        if self.active != Some(number) {
            return;
        }
        let holder = self.entry_mut(number);
        let has_finished = holder.held == 0;
        if let Some(consumer) = holder
            .consumer
            .as_mut()
            .filter(|consumer| has_finished && consumer.is_drained())
        {
            consumer.end_turn();
            self.active = None;
            self.activate();
        }
    }

    fn end_consumer(&mut self, number: u32) {
        if let Some(consumer) = self.take_consumer(number) {
            self.round_robin.remove(number, consumer.priority());
            self.activate();
        }
    }

    /// Ends a consumer, but leaves it in the round-robin order.
    fn take_consumer(&mut self, number: u32) -> Option<Consumer> {
        self.unassign(number);
        let consumer = self.entry_mut(number).consumer.take()?;
        self.candidates.remove(number);
        self.consumers -= 1;
        self.acking_late -= usize::from(consumer.acks_late());
        self.active = self.active.filter(|active| *active != number);
        Some(consumer)
    }

    fn free_if_idle(&mut self, number: u32) {
        let holder = self.entry(number);
        if holder.held == 0 && holder.consumer.is_none() {
            let key = holder.key;
            self.former_claimants.extend(holder.token);
            self.numbers.remove(&key);
            self.entries.remove(number);
        }
    }

    fn of_connection(&self, connection: ConnectionId) -> Vec<u32> {
        self.keys_of(connection)
            .map(|(_, number)| *number)
            .collect()
    }

    fn keys_of(&self, connection: ConnectionId) -> impl Iterator<Item = (&ConsumerKey, &u32)> {
        let least = ConsumerKey {
            connection,
            channel: 0,
            serial: 0,
        };
        self.numbers
            .range(least..)
            .take_while(move |(key, _)| key.connection == connection)
    }

    /// Asserts that the holders' counts match the store's: `held` per holder token, and `assigned` in total.
    pub(super) fn assert_holds(&self, held: &BTreeMap<HolderToken, u32>, assigned: u64) {
        let mut sent: BTreeMap<u32, u32> = BTreeMap::new();
        for (token, count) in held {
            *sent.entry(number_of(*token)).or_default() += count;
        }
        let (mut consumers, mut total_held, mut total_assigned) = (0, 0, 0);
        for (key, number) in &self.numbers {
            let entry = self.entry(*number);
            assert_eq!(entry.key, *key);
            let assigned = entry.consumer.as_ref().map_or(0, Consumer::assigned);
            let sent = sent.remove(number).unwrap_or(0);
            assert_eq!(entry.held, sent + assigned, "messages of {key:?}");
            consumers += usize::from(entry.consumer.is_some());
            total_held += u64::from(entry.held);
            total_assigned += u64::from(assigned);
        }
        assert!(sent.is_empty(), "messages without a holder: {sent:?}");
        assert_eq!(self.entries.values().count(), self.numbers.len());
        assert_eq!((self.consumers, self.held), (consumers, total_held));
        let all = self.entries.values().filter_map(|it| it.consumer.as_ref());
        assert_eq!(self.acking_late, all.filter(|it| it.acks_late()).count());
        assert_eq!((self.assigned, total_assigned), (assigned, assigned));
        assert_eq!(self.unassigned, [], "each dispatch requeues these");
    }

    /// Returns the channel that holds a message.
    #[cfg(test)]
    pub(super) fn channel_of(&self, token: HolderToken) -> Option<ChannelKey> {
        let holder = self.entries.get(number_of(token))?;
        Some(holder.key.on_channel())
    }

    fn entry(&self, number: u32) -> &ConsumerEntry {
        self.entries.get(number).expect(HAS_ENTRY)
    }

    fn entry_mut(&mut self, number: u32) -> &mut ConsumerEntry {
        self.entries.get_mut(number).expect(HAS_ENTRY)
    }
}

/// The consumers' side of [assigned messages](super::assignment).
impl Consumers {
    /// Number of assigned messages.
    pub(super) fn assigned(&self) -> u64 {
        self.assigned
    }

    /// Returns the next consumer with room for an assigned message in this `kind` of queue.
    pub(super) fn next_candidate(&mut self, kind: QueueKind) -> Option<u32> {
        if let DispatchMode::SingleActive { takeover } = self.dispatch_mode {
            if takeover && !self.try_takeover() {
                return None;
            }
            let number = self.active?;
            let holder = self.entry(number);
            let consumer = holder.consumer.as_ref()?;
            return consumer.can_assign(holder.held, kind).then_some(number);
        }
        while let Some(number) = self.candidates.current() {
            let holder = self.entry_mut(number);
            if let Some(consumer) = &mut holder.consumer {
                if consumer.can_assign(holder.held, kind) {
                    return Some(number);
                }
                consumer.is_candidate = false;
            }
            self.candidates.remove(number);
        }
        None
    }

    /// Assigns a message to the consumer that [`Self::next_candidate`] has returned.
    pub(super) fn assign(&mut self, number: u32, position: u64) {
        let holder = self.entries.get_mut(number).expect(HAS_ENTRY);
        if let Some(consumer) = &mut holder.consumer {
            consumer.assign(position);
            holder.held += 1;
            self.held += 1;
            self.assigned += 1;
            self.with_assigned.insert(number);
        }
        self.candidates.pass(number);
    }

    /// Returns true if [`Self::next_with_assigned`] may find a consumer.
    pub(super) fn may_send_assigned(&self) -> bool {
        !self.with_assigned.is_empty()
    }

    /// Returns the number and no-ack flag of the next consumer that has an assigned message and credit to send it.
    pub(super) fn next_with_assigned(&mut self) -> Option<(u32, bool)> {
        while let Some(number) = self.with_assigned.current() {
            if let Some(consumer) = &self.entry(number).consumer
                && consumer.can_send_assigned(self.room)
            {
                return Some((number, consumer.no_ack()));
            }
            // The next credit or assignment adds the consumer again.
            self.with_assigned.remove(number);
        }
        None
    }

    /// Makes [`Self::next_with_assigned`] continue with another consumer.
    pub(super) fn pass_assigned_turn(&mut self, number: u32) {
        self.with_assigned.pass(number);
    }

    pub(super) fn assigned_mut(&mut self, number: u32) -> Option<&mut AssignedMessages> {
        self.entry_mut(number).consumer.as_mut()?.assigned_mut()
    }

    /// Like [`Self::record_delivery`], for the first assigned message of the consumer.
    pub(super) fn record_assigned_delivery(&mut self, number: u32, bytes: usize) -> ConsumerKey {
        let holder = self.entries.get_mut(number).expect(HAS_ENTRY);
        let key = holder.key;
        if let Some(consumer) = &mut holder.consumer {
            consumer.pop_assigned();
            self.assigned -= 1;
            if consumer.no_ack() {
                holder.held -= 1;
                self.held -= 1;
            }
            consumer.record_delivery(bytes);
            self.room.record_delivery(bytes);
        }
        self.rejoin_turn(number);
        key
    }

    /// Takes back a consumer's assigned messages. The next dispatch makes them ready again.
    fn unassign(&mut self, number: u32) {
        let holder = self.entries.get_mut(number).expect(HAS_ENTRY);
        let Some(consumer) = &mut holder.consumer else {
            return;
        };
        let positions = consumer.take_assigned();
        holder.held -= positions.len() as u32;
        self.held -= positions.len() as u64;
        self.assigned -= positions.len() as u64;
        self.unassigned.extend(positions);
        self.with_assigned.remove(number);
    }

    /// Takes the positions of the assigned messages that consumers have given back since the last call.
    pub(super) fn take_unassigned(&mut self) -> Vec<u64> {
        core::mem::take(&mut self.unassigned)
    }
}
