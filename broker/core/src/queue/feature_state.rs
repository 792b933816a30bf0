//! State of optional queue features. Queues without such features do not allocate it.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use super::dead_letter_budget::DeadLetterBudget;
use super::dead_letter_flush::Flushes;
use super::deduplication::DeduplicationCache;
use super::key_order::KeyOrder;
use super::retry_delays::{LoggedDelays, RetryDelays};
use super::store::{Amount, FoundMessage};
use super::waiting_dead_letters::WaitingDeadLetters;
use super::{DeadLetterReason, DeadLettering, QueueKind, QueueSettings};
use crate::limits::{
    DEAD_LETTER_RETRY_MILLIS, DEAD_LETTERS_IN_FLIGHT, DEAD_LETTERS_WAITING,
    DEAD_LETTERS_WAITING_MIN,
};
use crate::spare_capacity::SpareCapacity;

/// State of expiry, delays, retries, deduplication and dead-lettering.
#[derive(Debug, Default)]
pub(super) struct FeatureState {
    /// Last use of the queue, in milliseconds since the Unix epoch.
    used_at: u64,
    /// Set when the queue has reported its expiry. Any use resets it.
    expired: bool,
    /// The time at which a message expires that the queue could [assign](super::assignment).
    pub(super) assign_at: Option<u64>,
    pub(super) dead: PendingDeadLetters,
    pub(super) flushes: Flushes,
    pub(super) returning: RetryDelays,
    /// Size of the bodies of the messages in `returning`, in bytes.
    pub(super) returning_bytes: u64,
    /// Ends of retry delays by sequence number, until the replay ends.
    pub(super) replayed_delays: LoggedDelays,
    /// Messages with smaller sequence numbers are from earlier epochs.
    pub(super) replayed_below: u64,
    /// Messages of a delayed queue: the due time and the position.
    pub(super) delayed: BTreeSet<(u64, u64)>,
    /// Rejected messages that stay until the commit of their rejection.
    pub(super) refused: Amount,
    /// Set if the queue has an ordering key.
    pub(super) key_order: Option<Box<KeyOrder>>,
    /// Set if the queue drops duplicates.
    pub(super) deduplication_cache: Option<Box<DeduplicationCache>>,
}

/// A message that leaves its queue as a dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PendingDeadLetter {
    pub(super) position: u64,
    /// Size of the body in bytes.
    pub(super) bytes: u32,
    pub(super) reason: DeadLetterReason,
}

/// Dead letters that have not left the queue yet.
#[derive(Debug, Default)]
pub(super) struct PendingDeadLetters {
    /// Messages that the router has, by position, with their reserved budget in bytes.
    in_flight: BTreeMap<u64, (PendingDeadLetter, u64)>,
    /// Returned messages with the time of the next attempt. All wait equally long, so the first one
    /// is due first.
    retrying: VecDeque<(u64, PendingDeadLetter)>,
    /// Messages that wait because too many are in flight.
    waiting: WaitingDeadLetters,
    /// Total size of all messages.
    bytes: u64,
    /// Part of `waiting` that counts towards the queue length.
    waiting_load: Amount,
    /// Time at which the router last returned a message.
    returned_at: Option<u64>,
    /// Time of the next attempt, while the first waiting message is too large for the free memory.
    paused_until: Option<u64>,
    /// Set while the queue waits for the shard's budget.
    pub(super) awaits_budget: bool,
    /// This queue's share of the shard's waiting dead letters. `None` until the shard has set it.
    pub(super) waiting_share: Option<usize>,
}

impl PendingDeadLetter {
    /// Returns false for a rejected publish, which was never part of the queue.
    fn was_queued(&self) -> bool {
        self.reason != DeadLetterReason::MaxLength
    }
}

impl FeatureState {
    /// Returns true if queues with these settings need this state.
    pub(super) fn is_needed(settings: &QueueSettings) -> bool {
        let QueueSettings {
            kind,
            message_ttl,
            expires,
            max_length,
            max_length_bytes,
            delivery_limit,
            ..
        } = settings;
        let numbers = [message_ttl, expires, max_length, max_length_bytes];
        matches!(kind, QueueKind::Quorum | QueueKind::Delayed)
            || numbers.into_iter().any(Option::is_some)
            || delivery_limit.is_some()
            || settings.dead_lettering != DeadLettering::None
            || settings.retry_delay.is_some()
            || settings.deduplication.is_some()
            || settings.ordering_key.is_some()
    }

    /// Records a consume, get or declare.
    pub(super) fn record_use(&mut self, now_ms: u64) {
        self.used_at = now_ms;
        self.expired = false;
    }

    /// Lets the unused queue expire `millis` milliseconds later.
    pub(super) fn postpone_expiry(&mut self, millis: u64) {
        self.used_at = self.used_at.saturating_add(millis);
    }

    /// Returns true if the queue has reported its expiry and has not been used since.
    pub(super) fn has_expired(&self) -> bool {
        self.expired
    }

    /// Returns the time at which an unused queue expires.
    pub(super) fn expires_at(&self, settings: &QueueSettings) -> Option<u64> {
        if self.expired {
            return None;
        }
        let expires = settings.expires?;
        Some(self.used_at.saturating_add(expires))
    }

    /// Returns true if the delay of a message has elapsed.
    pub(super) fn has_due(&self, now_ms: u64) -> bool {
        self.delayed
            .first()
            .is_some_and(|(due_ms, _)| *due_ms <= now_ms)
    }

    /// Records that the queue has reported its expiry.
    pub(super) fn expire(&mut self) {
        self.expired = true;
    }

    /// Records that a message waits for the `end` of its retry delay.
    pub(super) fn start_retry_delay(&mut self, end: u64, message: &FoundMessage) {
        self.returning.insert(end, message.position);
        self.returning_bytes += u64::from(message.bytes);
    }
}

impl PendingDeadLetters {
    /// Returns true if another message can be in flight. Returned messages count until their retry.
    pub(super) fn has_room(&self) -> bool {
        self.paused_until.is_none()
            && self.in_flight.len() + self.retrying.len() < DEAD_LETTERS_IN_FLIGHT
    }

    /// Total number of messages.
    pub(super) fn count(&self) -> u64 {
        (self.in_flight.len() + self.retrying.len() + self.waiting.len()) as u64
    }

    /// Size of the bodies of all messages in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the dead letters that count towards the queue length.
    ///
    /// Like in RabbitMQ, at-least-once dead letters count until they arrive. Otherwise a queue
    /// whose dead letters are undeliverable would grow without limit. At-most-once dead letters
    /// count only while they wait.
    pub(super) fn load(&self, dead_lettering: DeadLettering) -> Amount {
        match dead_lettering {
            DeadLettering::AtLeastOnce => Amount {
                messages: self.count(),
                bytes: self.bytes,
            },
            DeadLettering::AtMostOnce | DeadLettering::None => self.waiting_load,
        }
    }

    /// Returns true if another expired message can wait outside the queue.
    pub(super) fn has_room_to_wait(&self) -> bool {
        let share = self.waiting_share.unwrap_or(DEAD_LETTERS_WAITING);
        self.waiting.len() < share.clamp(DEAD_LETTERS_WAITING_MIN, DEAD_LETTERS_WAITING)
    }

    /// Records a message that was sent to the router.
    pub(super) fn start(&mut self, dead_letter: PendingDeadLetter, budget_bytes: u64) {
        self.bytes += u64::from(dead_letter.bytes);
        self.in_flight
            .insert(dead_letter.position, (dead_letter, budget_bytes));
    }

    /// Records that the router settled a message, and returns the message.
    pub(super) fn finish(
        &mut self,
        position: u64,
        budget: &mut DeadLetterBudget,
    ) -> Option<PendingDeadLetter> {
        let (dead_letter, budget_bytes) = self.in_flight.remove(&position)?;
        budget.release(budget_bytes);
        self.bytes -= u64::from(dead_letter.bytes);
        Some(dead_letter)
    }

    /// Budget that messages in flight have reserved.
    pub(super) fn budget_bytes(&self) -> u64 {
        self.in_flight.values().map(|(_, bytes)| bytes).sum()
    }

    /// Number of messages that wait because too many are in flight.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a message that has to wait.
    pub(super) fn push_waiting(&mut self, dead_letter: PendingDeadLetter) {
        self.bytes += u64::from(dead_letter.bytes);
        self.append_waiting(dead_letter);
    }

    fn append_waiting(&mut self, dead_letter: PendingDeadLetter) {
        self.add_waiting_load(dead_letter);
        self.waiting.push_back(dead_letter);
    }

    fn add_waiting_load(&mut self, dead_letter: PendingDeadLetter) {
        if dead_letter.was_queued() {
            self.waiting_load.add(dead_letter.bytes);
        }
    }

    /// Puts a message before the waiting ones, and sends none of them before `at_ms`.
    pub(super) fn pause(&mut self, at_ms: u64, dead_letter: PendingDeadLetter) {
        self.bytes += u64::from(dead_letter.bytes);
        self.add_waiting_load(dead_letter);
        self.waiting.push_front(dead_letter);
        self.paused_until = Some(at_ms);
    }

    /// Records that no queue has accepted a message.
    pub(super) fn record_return(&mut self, now_ms: u64) {
        self.returned_at = Some(now_ms);
    }

    /// Returns true if the router keeps returning messages. This stays true during the next attempt.
    pub(super) fn are_undeliverable(&self, now_ms: u64) -> bool {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < 2 * DEAD_LETTER_RETRY_MILLIS;
        self.count() > 0 && self.returned_at.is_some_and(is_recent)
    }

    /// Removes all messages. Returns the positions of those that the router has, and of the others.
    pub(super) fn take_all(
        &mut self,
        budget: &mut DeadLetterBudget,
    ) -> (
        impl Iterator<Item = u64> + use<>,
        impl Iterator<Item = u64> + use<>,
    ) {
        budget.release(self.budget_bytes());
        let empty = Self {
            awaits_budget: self.awaits_budget,
            waiting_share: self.waiting_share,
            ..Self::default()
        };
        let taken = core::mem::replace(self, empty);
        let retrying = taken.retrying.into_iter().map(|(_, it)| it);
        let others = retrying.chain(taken.waiting.drain()).map(|it| it.position);
        (taken.in_flight.into_keys(), others)
    }

    /// Removes the next waiting message.
    pub(super) fn pop_waiting(&mut self) -> Option<PendingDeadLetter> {
        let dead_letter = self.waiting.pop_front()?;
        self.bytes -= u64::from(dead_letter.bytes);
        if dead_letter.was_queued() {
            self.waiting_load.subtract(dead_letter.bytes);
        }
        Some(dead_letter)
    }

    /// Schedules another attempt at `at_ms`, which never decreases between calls.
    pub(super) fn push_retry(&mut self, at_ms: u64, dead_letter: PendingDeadLetter) {
        self.bytes += u64::from(dead_letter.bytes);
        self.retrying.push_back((at_ms, dead_letter));
    }

    /// Returns the time of the next attempt.
    pub(super) fn retry_at(&self) -> Option<u64> {
        let retry = self.retrying.front().map(|(at_ms, _)| *at_ms);
        retry.into_iter().chain(self.paused_until).min()
    }

    /// Moves messages whose retry is due behind the waiting ones.
    pub(super) fn resume(&mut self, now_ms: u64) {
        if self.paused_until.is_some_and(|at_ms| at_ms <= now_ms) {
            self.paused_until = None;
        }
        while let Some((_, dead_letter)) = self.retrying.pop_front_if(|(at_ms, _)| *at_ms <= now_ms)
        {
            self.append_waiting(dead_letter);
        }
        self.retrying.release_spare();
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.waiting.capacity()
    }
}
