//! Model of a queue: a list of messages without stores, positions, deadlines or a log.

use std::collections::{BTreeMap, BTreeSet};

use warren_model::ConsumerKey;
use warren_queue::limits::{DEAD_LETTER_RETRY_MILLIS, DEAD_LETTERS_IN_FLIGHT};
use warren_queue::{
    DeadLetterReason, DeadLettering, Overflow, QueueKind, QueueSettings, RetryType, Settlement,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Ready,
    Held(ConsumerKey),
    /// Ready again at this time.
    Returning(u64),
    /// With the dead-letter router.
    Leaving(DeadLetterReason),
    /// Returned by the router. Contains the time of the retry, the order among equal times, and the
    /// reason.
    Retrying(u64, u64, DeadLetterReason),
    /// Waits because too many dead letters are in flight. Contains the order and the reason.
    Waiting(u64, DeadLetterReason),
}

#[derive(Debug, Clone)]
pub(crate) struct Message {
    pub(crate) id: u64,
    pub(crate) logged: bool,
    pub(crate) level: u8,
    /// Expiry time.
    pub(crate) time_ms: Option<u64>,
    /// Size of the body.
    pub(crate) size: u64,
    pub(crate) count: u32,
    /// Set after a requeue.
    pub(crate) redelivered: bool,
    /// Set if an earlier process may have delivered the message.
    pub(crate) old: bool,
    pub(crate) state: State,
    /// Position as the shard reported it.
    pub(crate) position: u64,
}

/// Expected event of a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum QueueEvent {
    /// Message, redelivered flag, delivery count.
    Delivered(u64, bool, u32),
    /// Message, reason, delivery count.
    DeadLettered(u64, DeadLetterReason, u32),
    Unused,
}

/// A published message.
#[derive(Debug, Clone)]
pub(crate) struct Incoming {
    pub(crate) id: u64,
    pub(crate) logged: bool,
    pub(crate) priority: Option<u8>,
    pub(crate) expiration: Option<u64>,
    pub(crate) key: Option<u128>,
    pub(crate) delay: Option<u64>,
    pub(crate) body: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Model {
    pub(crate) settings: QueueSettings,
    /// Messages in order of arrival.
    pub(crate) messages: Vec<Message>,
    /// Prefetch limits by consumer.
    pub(crate) consumers: BTreeMap<ConsumerKey, u32>,
    /// Arrival times of deduplication keys, for logged and transient messages.
    pub(crate) keys: [BTreeMap<u128, u64>; 2],
    pub(crate) used_at: u64,
    pub(crate) expired: bool,
    pub(crate) attached: bool,
    /// Settled messages, and returned ones with their delivery count and state, that are not in the log.
    pub(crate) gone: Vec<u64>,
    pub(crate) failed: Vec<(u64, u32, State)>,
    /// Keys of rejected messages whose rejection is not in the log, and the message unless it
    /// became a dead letter.
    pub(crate) refusing: Vec<(u128, Option<u64>)>,
    /// Set if publishers wait for the commit of a rejection.
    pub(crate) awaits: bool,
    /// Number of dead letters that were returned or had to wait.
    turns: u64,
    /// Messages of the current batch.
    fresh: BTreeSet<u64>,
    pub(crate) events: Vec<QueueEvent>,
    pub(crate) now: u64,
}

impl Model {
    pub(crate) fn new(settings: QueueSettings, now: u64) -> Self {
        Self {
            settings,
            messages: Vec::new(),
            consumers: BTreeMap::new(),
            keys: Default::default(),
            used_at: now,
            expired: false,
            attached: false,
            gone: Vec::new(),
            failed: Vec::new(),
            refusing: Vec::new(),
            awaits: false,
            turns: 0,
            fresh: BTreeSet::new(),
            events: Vec::new(),
            now,
        }
    }

    pub(crate) fn used(&mut self) {
        self.used_at = self.now;
        self.expired = false;
    }

    pub(crate) fn ready(&self) -> usize {
        self.messages
            .iter()
            .filter(|message| message.state == State::Ready)
            .count()
    }

    pub(crate) fn held(&self) -> Vec<usize> {
        self.which(|message| matches!(message.state, State::Held(_)))
    }

    pub(crate) fn leaving(&self) -> Vec<usize> {
        self.which(|message| matches!(message.state, State::Leaving(_)))
    }

    fn which(&self, is: impl Fn(&Message) -> bool) -> Vec<usize> {
        (0..self.messages.len())
            .filter(|at| is(&self.messages[*at]))
            .collect()
    }

    /// First ready message of each priority, highest first.
    fn heads(&self) -> Vec<usize> {
        let mut heads: BTreeMap<u8, usize> = BTreeMap::new();
        for at in self.which(|message| message.state == State::Ready) {
            heads.entry(self.messages[at].level).or_insert(at);
        }
        heads.into_values().rev().collect()
    }

    fn is_over(&self, at: usize) -> bool {
        self.messages[at]
            .time_ms
            .is_some_and(|time| time <= self.now)
    }

    /// Admits a message that arrived at `time`. Returns false if the queue rejects it.
    pub(crate) fn admit(&mut self, incoming: &Incoming, time: u64) -> bool {
        let mut message = self.message(incoming, time);
        if let (Some(key), Some(rule)) = (incoming.key, self.settings.deduplication) {
            let recent = |came: &u64| rule.cache_millis.is_none_or(|millis| came + millis > time);
            let by_log = self.is_known_by_log(incoming, time);
            // A logged message is no duplicate of a transient one, because a restart would lose
            // both.
            let known = by_log || !incoming.logged && self.keys[1].get(&key).is_some_and(recent);
            let own = &mut self.keys[usize::from(!incoming.logged)];
            own.retain(|_, came| recent(came));
            own.entry(key).or_insert(time);
            let is_refused = self.refusing.iter().any(|(refused, _)| *refused == key);
            if by_log && incoming.logged {
                return !is_refused;
            }
            if is_refused {
                self.refuse(incoming, message);
                return false;
            }
            if known {
                return true;
            }
        }
        let full = |model: &Self| {
            let (dead, bytes) = model.dead();
            model.would_be_too_long(1 + dead, incoming.body + bytes)
        };
        if self.settings.overflow != Overflow::DropHead && full(self) {
            self.dispatch();
            if full(self) {
                self.refuse(incoming, message);
                return false;
            }
        }
        self.fresh.insert(incoming.id);
        message.state = State::Ready;
        self.messages.push(message);
        true
    }

    /// Returns true if the earlier log contains the key of the message.
    pub(crate) fn is_known_by_log(&self, incoming: &Incoming, time: u64) -> bool {
        let (Some(key), Some(rule)) = (incoming.key, self.settings.deduplication) else {
            return false;
        };
        let recent = |came: &u64| rule.cache_millis.is_none_or(|millis| came + millis > time);
        self.keys[0].get(&key).is_some_and(recent)
    }

    /// The message as a replay restores it.
    pub(crate) fn message(&self, incoming: &Incoming, time: u64) -> Message {
        let Incoming {
            id,
            logged,
            priority,
            ..
        } = *incoming;
        let level = match self.settings.kind {
            QueueKind::Quorum => priority.unwrap_or(4).min(31),
            QueueKind::Classic => priority.unwrap_or(0).min(self.settings.max_priority),
            _ => 0,
        };
        let wait = match self.settings.kind {
            QueueKind::Delayed => Some(incoming.delay.unwrap_or(0)),
            _ => [self.settings.message_ttl, incoming.expiration]
                .into_iter()
                .flatten()
                .min(),
        };
        let size = incoming.body;
        let time_ms = wait.map(|wait| time + wait);
        let count = 0;
        let redelivered = false;
        let old = false;
        Message {
            id,
            logged,
            level,
            time_ms,
            size,
            count,
            redelivered,
            old,
            state: State::Ready,
            position: 0,
        }
    }

    fn refuse(&mut self, incoming: &Incoming, message: Message) {
        let key = incoming
            .key
            .filter(|_| self.settings.deduplication.is_some());
        let goes_on =
            self.settings.overflow == Overflow::RejectPublishDeadLetter && self.forwards();
        match key {
            Some(key) if incoming.logged => {
                self.refusing.push((key, (!goes_on).then_some(message.id)))
            }
            Some(key) => drop(self.keys[1].remove(&key)),
            None if !goes_on => self.note_gone(&message),
            None => {}
        }
        self.awaits |= incoming.logged && (key.is_some() || !goes_on);
        if goes_on {
            self.messages.push(message);
            self.dead_letter(self.messages.len() - 1, DeadLetterReason::MaxLength);
        }
    }

    /// Commits rejections and returns the rejected messages.
    pub(crate) fn conclude(&mut self) -> Vec<u64> {
        self.awaits = false;
        let refused = std::mem::take(&mut self.refusing);
        refused
            .iter()
            .for_each(|(key, _)| _ = self.keys[0].remove(key));
        refused.into_iter().filter_map(|(_, id)| id).collect()
    }

    fn would_be_too_long(&self, messages: usize, total_bytes: u64) -> bool {
        let ready = self
            .messages
            .iter()
            .filter(|message| message.state == State::Ready);
        let bytes = ready.map(|message| message.size).sum::<u64>() + total_bytes;
        self.settings
            .max_length
            .is_some_and(|most| (self.ready() + messages) as u64 > most)
            || self
                .settings
                .max_length_bytes
                .is_some_and(|most| bytes > most)
    }

    /// Number and size of the messages that are not ready, and count towards the queue length.
    fn dead(&self) -> (usize, u64) {
        let must_arrive = self.settings.dead_lettering == DeadLettering::AtLeastOnce;
        let dead = self.which(|message| match message.state {
            State::Leaving(_) | State::Retrying(..) => must_arrive,
            State::Waiting(_, reason) => must_arrive || reason != DeadLetterReason::MaxLength,
            State::Returning(_) => true,
            State::Ready | State::Held(_) => false,
        });
        (
            dead.len(),
            dead.iter().map(|at| self.messages[*at].size).sum(),
        )
    }

    fn forwards(&self) -> bool {
        self.settings.dead_lettering != DeadLettering::None
            || self.settings.kind == QueueKind::Delayed
    }

    fn note_gone(&mut self, message: &Message) {
        if message.logged {
            self.gone.push(message.id);
        }
    }

    pub(crate) fn remove(&mut self, at: usize) {
        let message = self.messages.remove(at);
        self.note_gone(&message);
    }

    /// Returns true if another dead letter may be in flight.
    fn has_room(&self) -> bool {
        let under_way =
            self.which(|message| matches!(message.state, State::Leaving(_) | State::Retrying(..)));
        !self.forwards() || under_way.len() < DEAD_LETTERS_IN_FLIGHT
    }

    fn dead_letter(&mut self, at: usize, reason: DeadLetterReason) {
        if !self.has_room() {
            self.turns += 1;
            self.messages[at].state = State::Waiting(self.turns, reason);
        } else if self.forwards() {
            let message = &mut self.messages[at];
            message.state = State::Leaving(reason);
            self.events
                .push(QueueEvent::DeadLettered(message.id, reason, message.count));
        } else {
            self.remove(at);
        }
    }

    /// Runs all consequences of an input.
    pub(crate) fn dispatch(&mut self) {
        for at in self.which(|message| matches!(message.state, State::Returning(_))) {
            let message = &mut self.messages[at];
            if matches!(message.state, State::Returning(due) if due <= self.now) {
                message.state = State::Ready;
            }
        }
        self.forward_waiting();
        if self.settings.kind == QueueKind::Delayed {
            let now = self.now;
            let mut due =
                self.which(|message| message.state == State::Ready && message.time_ms <= Some(now));
            due.sort_by_key(|at| self.messages[*at].time_ms);
            for at in due {
                self.dead_letter(at, DeadLetterReason::DelayElapsed);
            }
            return;
        }
        while let Some(key) = self.taker() {
            let Some(head) = self.heads().first().copied() else {
                break;
            };
            if self.is_over(head) && !self.fresh.contains(&self.messages[head].id) {
                self.expire(false);
                continue;
            }
            self.hand(head, key);
        }
        self.expire(true);
        while self.settings.overflow == Overflow::DropHead
            && self.would_be_too_long(0, 0)
            && let Some(head) = self.heads().last()
        {
            self.dead_letter(*head, DeadLetterReason::MaxLength);
        }
        self.expire(true);
    }

    /// Retries returned dead letters and sends waiting ones, or drops them without a dead-letter
    /// exchange.
    fn forward_waiting(&mut self) {
        let due = |model: &Self, time: u64| time <= model.now || !model.forwards();
        while let Some((at, reason)) = self.first_in_turn(|model, state| match state {
            State::Retrying(time, turn, reason) if due(model, time) => Some(((time, turn), reason)),
            _ => None,
        }) {
            self.turns += 1;
            self.messages[at].state = State::Waiting(self.turns, reason);
        }
        while self.has_room()
            && let Some((at, reason)) = self.first_in_turn(|_, state| match state {
                State::Waiting(turn, reason) => Some(((0, turn), reason)),
                _ => None,
            })
        {
            self.dead_letter(at, reason);
        }
    }

    fn first_in_turn(
        &self,
        turn: impl Fn(&Self, State) -> Option<((u64, u64), DeadLetterReason)>,
    ) -> Option<(usize, DeadLetterReason)> {
        let turns = self.messages.iter().enumerate();
        let turns = turns.filter_map(|(at, message)| {
            turn(self, message.state).map(|(turn, reason)| (turn, at, reason))
        });
        turns
            .min_by_key(|(turn, ..)| *turn)
            .map(|(_, at, reason)| (at, reason))
    }

    fn expire(&mut self, fresh: bool) {
        let over = |model: &Self| model.heads().into_iter().find(|at| model.is_over(*at));
        while let Some(at) =
            over(self).filter(|at| fresh || !self.fresh.contains(&self.messages[*at].id))
        {
            self.dead_letter(at, DeadLetterReason::Expired);
        }
    }

    pub(crate) fn end_batch(&mut self) {
        self.fresh.clear();
    }

    /// Returns a consumer that can take a message. The shard decides which one gets it.
    fn taker(&self) -> Option<ConsumerKey> {
        let held = |key: &ConsumerKey| {
            self.which(|message| message.state == State::Held(*key))
                .len()
        };
        self.consumers
            .iter()
            .find(|(key, most)| held(key) < **most as usize)
            .map(|(key, _)| *key)
    }

    fn hand(&mut self, at: usize, key: ConsumerKey) {
        let message = &mut self.messages[at];
        message.state = State::Held(key);
        self.events.push(QueueEvent::Delivered(
            message.id,
            message.redelivered || message.old,
            message.count,
        ));
    }

    /// Applies a `basic.get`.
    pub(crate) fn get(&mut self, key: ConsumerKey, no_ack: bool) {
        self.used();
        if self.settings.kind == QueueKind::Delayed {
            return;
        }
        self.expire(true);
        if let Some(head) = self.heads().first().copied() {
            self.hand(head, key);
            if no_ack {
                self.remove(head);
            }
        }
    }

    /// Applies the settlement of a client.
    pub(crate) fn settle(&mut self, at: usize, settlement: Settlement) {
        let quorum = self.settings.kind == QueueKind::Quorum;
        if quorum {
            self.used();
        }
        let is_failure = settlement == Settlement::Fail
            || (settlement == Settlement::Nack && self.settings.has_explicit_delivery_limit);
        let is_counted = quorum && is_failure;
        let message = &mut self.messages[at];
        match settlement {
            Settlement::Ack => return self.remove(at),
            Settlement::Reject => return self.dead_letter(at, DeadLetterReason::Rejected),
            Settlement::RejectWith(_) | Settlement::FailWith(_) => {
                unreachable!("the model's clients report no causes")
            }
            Settlement::Return => return message.state = State::Ready,
            Settlement::Requeue | Settlement::Nack | Settlement::Fail => {
                message.count += u32::from(is_counted)
            }
        }
        message.redelivered = true;
        let count = message.count;
        let id = message.id;
        let limit = self.settings.delivery_limit.filter(|_| is_counted);
        if limit.is_some_and(|limit| count > limit) {
            if message.logged {
                self.failed.push((id, count, State::Ready));
            }
            return self.dead_letter(at, DeadLetterReason::DeliveryLimit);
        }
        let delay = self
            .settings
            .retry_delay
            .filter(|delay| match delay.retry_type {
                RetryType::All => true,
                RetryType::Failed => is_counted,
                RetryType::Returned => settlement != Settlement::Fail,
            });
        let state = delay.map_or(State::Ready, |delay| {
            State::Returning(
                self.now + (delay.min_millis * u64::from(count.max(1))).min(delay.max_millis),
            )
        });
        let message = &mut self.messages[at];
        message.state = state;
        if message.logged && (is_counted || delay.is_some()) {
            self.failed.push((id, count, state));
        }
    }

    /// Applies the settlement of the dead-letter router.
    pub(crate) fn settle_dead_letters(&mut self, at: usize, done: bool) {
        match self.messages[at].state {
            State::Leaving(reason) if !done => {
                self.turns += 1;
                self.messages[at].state =
                    State::Retrying(self.now + DEAD_LETTER_RETRY_MILLIS, self.turns, reason);
            }
            _ => self.remove(at),
        }
    }

    /// Reports an unused queue whose expiry time is over.
    pub(crate) fn check_expiry(&mut self) {
        if self.expires_at().is_some_and(|at| at <= self.now) {
            self.expired = true;
            self.events.push(QueueEvent::Unused);
        }
    }

    fn expires_at(&self) -> Option<u64> {
        let is_held = self.settings.kind == QueueKind::Quorum && !self.held().is_empty();
        let unused = self.consumers.is_empty() && !is_held && !self.expired;
        self.settings
            .expires
            .filter(|_| unused)
            .map(|expires| self.used_at + expires)
    }

    /// Returns the next time at which the queue changes without an input.
    pub(crate) fn deadline(&self) -> Option<u64> {
        let returning = self
            .messages
            .iter()
            .filter_map(|message| match message.state {
                State::Returning(due) | State::Retrying(due, ..) => Some(due),
                _ => None,
            });
        let heads = match self.settings.kind {
            QueueKind::Delayed => self.which(|message| message.state == State::Ready),
            _ => self.heads(),
        };
        let times = heads.into_iter().filter_map(|at| self.messages[at].time_ms);
        returning.chain(times).chain(self.expires_at()).min()
    }
}
