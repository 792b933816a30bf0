//! A queue's dead letters, from the moment they die until the router has acknowledged them.
//!
//! ```text
//! push ──▶ waiting ── credit ──▶ in flight ── ack ──▶ removed
//!             ▲                      │
//!             └──── returned ◀───────┘  no room, or no queue accepts it yet
//! ```
//!
//! The router works like a consumer with a prefetch limit of [`DEAD_LETTERS_IN_FLIGHT`]. A returned message keeps its
//! prefetch slot until it is retried, so a blocked queue retries at a bounded rate. It gives its
//! [shard credit](super::dead_letter_credit) back, so it doesn't hold up other queues.

use alloc::collections::{BTreeMap, VecDeque};

use warren_model::spare_capacity::SpareCapacity;

use super::dead_letter_credit::DeadLetterCredit;
use super::store::Amount;
use super::waiting_dead_letters::{PendingDeadLetter, WaitingDeadLetters};
use super::{DeadLetterReason, DeadLettering};
use crate::limits::{DEAD_LETTER_RETRY_MILLIS, DEAD_LETTERS_IN_FLIGHT};

/// The dead letters that are still stored in their source queue.
#[derive(Debug, Default)]
pub(super) struct DeadLetterFifo {
    waiting: WaitingDeadLetters,
    /// Messages that the router has, by position, with the shard credit that each one uses.
    in_flight: BTreeMap<u64, (PendingDeadLetter, u64)>,
    /// Messages that are waiting for another attempt, earliest first.
    returned: VecDeque<Retry>,
    /// Size of all bodies.
    bytes: u64,
    /// The part of `waiting` that counts towards the queue length.
    waiting_load: Amount,
    /// When the router last returned a message.
    returned_at: Option<u64>,
    /// Set while the first waiting message is too large for the free memory.
    pub(super) is_head_blocked: bool,
}

#[derive(Debug)]
struct Retry {
    at_ms: u64,
    is_unroutable: bool,
    dead_letter: PendingDeadLetter,
}

impl DeadLetterFifo {
    /// Returns the number of messages in all states.
    pub(super) fn count(&self) -> u64 {
        (self.waiting.len() + self.in_flight.len() + self.returned.len()) as u64
    }

    /// Returns the size of all bodies in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number of messages that are waiting for credit.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Returns the dead letters that count towards the queue length.
    ///
    /// As in RabbitMQ, at-least-once dead letters count until they arrive. Otherwise a queue whose dead letters are
    /// undeliverable would grow without limit. At-most-once dead letters count only while they wait.
    pub(super) fn load(&self, dead_lettering: DeadLettering) -> Amount {
        match dead_lettering {
            DeadLettering::AtLeastOnce => Amount {
                messages: self.count(),
                bytes: self.bytes,
            },
            DeadLettering::AtMostOnce | DeadLettering::None => self.waiting_load,
        }
    }

    /// Returns the shard credit that the messages in flight use, in bytes.
    pub(super) fn credit_used(&self) -> u64 {
        self.in_flight.values().map(|(_, bytes)| bytes).sum()
    }

    /// Returns true if a message is waiting and the prefetch limit allows sending it.
    pub(super) fn is_ready(&self) -> bool {
        self.waiting.len() > 0
            && self.in_flight.len() + self.returned.len() < DEAD_LETTERS_IN_FLIGHT
    }

    /// Returns when the next returned message is due for a retry.
    pub(super) fn retry_at(&self) -> Option<u64> {
        self.returned.front().map(|retry| retry.at_ms)
    }

    /// Returns true if the router keeps returning messages. This stays true during the next attempt.
    pub(super) fn are_undeliverable(&self, now_ms: u64) -> bool {
        let is_recent = |at_ms: u64| now_ms.saturating_sub(at_ms) < 2 * DEAD_LETTER_RETRY_MILLIS;
        self.count() > 0 && self.returned_at.is_some_and(is_recent)
    }

    pub(super) fn push_back(&mut self, dead_letter: PendingDeadLetter) {
        self.count_waiting(dead_letter);
        self.waiting.push_back(dead_letter);
    }

    pub(super) fn push_front(&mut self, dead_letter: PendingDeadLetter) {
        self.count_waiting(dead_letter);
        self.waiting.push_front(dead_letter);
    }

    fn count_waiting(&mut self, dead_letter: PendingDeadLetter) {
        self.bytes += u64::from(dead_letter.bytes);
        if adds_to_length(dead_letter) {
            self.waiting_load.add(dead_letter.bytes);
        }
    }

    pub(super) fn pop_front(&mut self) -> Option<PendingDeadLetter> {
        let dead_letter = self.waiting.pop_front()?;
        self.bytes -= u64::from(dead_letter.bytes);
        if adds_to_length(dead_letter) {
            self.waiting_load.subtract(dead_letter.bytes);
        }
        Some(dead_letter)
    }

    /// Records that a popped message was sent to the router, using `credit_bytes` of the shard's credit.
    pub(super) fn start(&mut self, dead_letter: PendingDeadLetter, credit_bytes: u64) {
        self.bytes += u64::from(dead_letter.bytes);
        self.in_flight
            .insert(dead_letter.position, (dead_letter, credit_bytes));
    }

    /// Removes a message in flight and releases its credit.
    pub(super) fn finish(
        &mut self,
        position: u64,
        credit: &mut DeadLetterCredit,
    ) -> Option<PendingDeadLetter> {
        let (dead_letter, credit_bytes) = self.in_flight.remove(&position)?;
        credit.release(credit_bytes);
        self.bytes -= u64::from(dead_letter.bytes);
        Some(dead_letter)
    }

    /// Takes back a message in flight that the router returned, and releases its credit.
    pub(super) fn take_back(
        &mut self,
        position: u64,
        is_unroutable: bool,
        now_ms: u64,
        credit: &mut DeadLetterCredit,
    ) {
        if let Some(dead_letter) = self.finish(position, credit) {
            self.returned_at = Some(now_ms);
            self.retry_later(dead_letter, is_unroutable, now_ms);
        }
    }

    /// Schedules another attempt for a message that was popped or finished.
    pub(super) fn retry_later(
        &mut self,
        dead_letter: PendingDeadLetter,
        is_unroutable: bool,
        now_ms: u64,
    ) {
        self.bytes += u64::from(dead_letter.bytes);
        self.returned.push_back(Retry {
            at_ms: now_ms.saturating_add(DEAD_LETTER_RETRY_MILLIS),
            is_unroutable,
            dead_letter,
        });
    }

    /// Returns true if a message is waiting for a queue that accepts it, as opposed to room on the node.
    pub(super) fn has_unroutable(&self) -> bool {
        self.returned.iter().any(|retry| retry.is_unroutable)
    }

    /// Moves the returned messages that are due at `now_ms` to the back of the line. At the front, a window full of
    /// messages for one blocked target would keep all others from ever being tried.
    pub(super) fn requeue_returned(&mut self, now_ms: u64) {
        while let Some(retry) = self.returned.pop_front_if(|it| it.at_ms <= now_ms) {
            self.bytes -= u64::from(retry.dead_letter.bytes);
            self.push_back(retry.dead_letter);
        }
        self.returned.release_spare();
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.waiting.capacity()
    }
}

/// A message that was dropped or rejected for the length limit must not count towards that limit.
fn adds_to_length(dead_letter: PendingDeadLetter) -> bool {
    dead_letter.reason != DeadLetterReason::MaxLength
}
