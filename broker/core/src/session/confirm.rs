//! Publisher confirms of one channel.

use alloc::collections::VecDeque;

use warren_amqp::{ToClient, basic};

use super::Session;
use crate::spare_capacity::SpareCapacity;

/// Unconfirmed publishes of a channel.
///
/// Clients number publishes from 1 after `confirm.select`. Internally, each channel starts at a
/// different sequence number. A late answer for a closed channel therefore cannot match a publish
/// of a new channel with the same number.
///
/// A publish is confirmed after all its shards have answered, in the order of the publishes. For a
/// logged message, [`Shard::committed`] answers after the disk sync. Consecutive publishes with the
/// same result share one `basic.ack` or `basic.nack` with `multiple`.
///
/// [`Shard::committed`]: crate::queue::Shard::committed
#[derive(Debug)]
pub(super) struct Confirms {
    /// Sequence number of the client's publish 1.
    first: u64,
    /// Sequence number of the oldest unconfirmed publish.
    oldest: u64,
    /// Unconfirmed publishes from `oldest` on.
    outstanding: VecDeque<Outstanding>,
}

/// Number of publish batches without an answer. The top bit is set if a shard has refused the
/// publish.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Outstanding(u16);

impl Outstanding {
    const REFUSED: u16 = 1 << 15;

    fn is_answered(self) -> bool {
        self.0 & !Self::REFUSED == 0
    }

    fn is_refused(self) -> bool {
        self.0 & Self::REFUSED != 0
    }

    /// Counts the answer for one batch.
    fn answered(&mut self) {
        self.0 -= u16::from(!self.is_answered());
    }
}

impl Confirms {
    /// Creates the state of the `generation`th channel with confirms or transactions of a
    /// connection.
    pub(super) fn new(generation: u64) -> Self {
        // The ranges of two channels overlap only after 2^40 publishes on one channel.
        let first = (generation % (1 << 24)) << 40;
        Self {
            first,
            oldest: first,
            outstanding: VecDeque::new(),
        }
    }

    /// Returns the sequence number of the next publish.
    pub(super) fn next(&self) -> u64 {
        self.oldest + self.outstanding.len() as u64
    }

    /// Returns the number of publishes so far.
    pub(super) fn published_count(&self) -> u64 {
        self.next() - self.first
    }

    /// Returns the sequence number of the oldest unconfirmed publish.
    pub(super) fn oldest(&self) -> u64 {
        self.oldest
    }

    /// Returns the number of unconfirmed publishes.
    pub(super) fn outstanding(&self) -> u64 {
        self.outstanding.len() as u64
    }

    /// Adds the next publish with its number of publish batches, which is 0 for unroutable
    /// messages.
    pub(super) fn published(&mut self, batches: u16) {
        self.outstanding.push_back(Outstanding(batches));
    }

    /// Records that a shard has applied `len` publishes from `first` on.
    pub(super) fn applied(&mut self, first: u64, len: u64) {
        self.range(first, len).for_each(Outstanding::answered);
    }

    /// Records that a shard has refused `len` publishes from `first` on.
    pub(super) fn refused(&mut self, first: u64, len: u64) {
        for outstanding in self.range(first, len) {
            outstanding.answered();
            outstanding.0 |= Outstanding::REFUSED;
        }
    }

    /// Returns the publishes in a range. It is empty for sequence numbers of a closed channel.
    fn range(&mut self, first: u64, len: u64) -> impl Iterator<Item = &mut Outstanding> {
        let start = first
            .checked_sub(self.oldest)
            .and_then(|at| usize::try_from(at).ok());
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        self.outstanding
            .iter_mut()
            .skip(start.unwrap_or(usize::MAX))
            .take(len)
    }

    /// Removes all publishes. Their batches must not have been sent to shards.
    pub(super) fn clear(&mut self) {
        self.outstanding = VecDeque::new();
    }

    /// Takes the next confirm. Returns `None` if the oldest publish has no answer yet.
    pub(super) fn due(&mut self) -> Option<Answer> {
        let oldest = *self
            .outstanding
            .front()
            .filter(|oldest| oldest.is_answered())?;
        let count = self
            .outstanding
            .iter()
            .take_while(|next| **next == oldest)
            .count();
        self.outstanding.drain(..count);
        self.outstanding.release_spare();
        self.oldest += count as u64;
        let last = self.oldest - self.first;
        Some(Answer {
            last,
            count: count as u64,
            refused: oldest.is_refused(),
        })
    }
}

/// Watches the confirm of a single publish, so that the caller can measure its latency.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ConfirmWatch {
    /// No measurement is requested.
    #[default]
    Off,
    /// The next publish with a confirm will be watched.
    Requested,
    /// The publish with this sequence number is watched.
    Watching { channel: u16, number: u64 },
    /// The watched publish was confirmed.
    Confirmed,
}

impl Session {
    /// Watches the next publish with a confirm, unless a publish is already watched.
    /// [`Self::take_watched_confirm`] reports its confirm.
    pub fn watch_confirm(&mut self) {
        if !self.is_watching_confirm() {
            self.confirm_watch = ConfirmWatch::Requested;
        }
    }

    /// Returns true while a watched publish is unconfirmed.
    pub fn is_watching_confirm(&self) -> bool {
        matches!(self.confirm_watch, ConfirmWatch::Watching { .. })
    }

    /// Returns true if the watched publish was answered since the last call.
    pub fn take_watched_confirm(&mut self) -> bool {
        let confirmed = self.confirm_watch == ConfirmWatch::Confirmed;
        if confirmed {
            self.confirm_watch = ConfirmWatch::Off;
        }
        confirmed
    }
}

impl ConfirmWatch {
    /// Records that all publishes of a channel before the sequence number `next` are confirmed.
    pub(super) fn answered(&mut self, answered: u16, next: u64) {
        if let Self::Watching { channel, number } = *self
            && channel == answered
            && number < next
        {
            *self = Self::Confirmed;
        }
    }

    /// Stops watching a publish of a closed channel.
    pub(super) fn forget(&mut self, forgotten: u16) {
        if matches!(*self, Self::Watching { channel, .. } if channel == forgotten) {
            *self = Self::Off;
        }
    }
}

/// Common result of consecutive publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Answer {
    /// Client's number of the last publish.
    last: u64,
    /// Number of publishes.
    pub(super) count: u64,
    /// A queue has refused the publishes.
    pub(super) refused: bool,
}

impl Answer {
    pub(super) fn method(self) -> ToClient<'static> {
        let Self {
            last: delivery_tag,
            count,
            refused,
        } = self;
        let multiple = count > 1;
        if refused {
            ToClient::BasicNack(basic::Nack {
                delivery_tag,
                multiple,
                requeue: false,
            })
        } else {
            ToClient::BasicAck(basic::Ack {
                delivery_tag,
                multiple,
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(last: u64, count: u64) -> Option<Answer> {
        Some(Answer {
            last,
            count,
            refused: false,
        })
    }

    fn nack(last: u64, count: u64) -> Option<Answer> {
        Some(Answer {
            last,
            count,
            refused: true,
        })
    }

    #[test]
    fn range_is_confirmed_by_one_ack() {
        let mut confirms = Confirms::new(0);
        (0..3).for_each(|_| confirms.published(1));
        confirms.applied(0, 3);
        assert_eq!(confirms.due(), ack(3, 3));
        assert_eq!(confirms.due(), None);
        assert_eq!(confirms.next(), 3);
    }

    #[test]
    fn publish_to_two_shards_waits_for_both() {
        let mut confirms = Confirms::new(0);
        confirms.published(2);
        confirms.applied(0, 1);
        assert_eq!(confirms.due(), None);
        confirms.applied(0, 1);
        assert_eq!(confirms.due(), ack(1, 1));
    }

    #[test]
    fn confirms_are_sent_in_order() {
        let mut confirms = Confirms::new(0);
        confirms.published(1);
        confirms.published(0);
        assert_eq!(confirms.due(), None);
        confirms.applied(0, 1);
        assert_eq!(confirms.due(), ack(2, 2));
    }

    #[test]
    fn publish_rejected_by_one_shard_is_nacked_after_all_answers() {
        for refused_first in [true, false] {
            let mut confirms = Confirms::new(0);
            confirms.published(2);
            if refused_first {
                confirms.refused(0, 1);
                assert_eq!(confirms.due(), None);
                confirms.applied(0, 1);
            } else {
                confirms.applied(0, 1);
                assert_eq!(confirms.due(), None);
                confirms.refused(0, 1);
            }
            assert_eq!(confirms.due(), nack(1, 1));
            assert_eq!(confirms.due(), None);
        }
    }

    #[test]
    fn adjacent_publishes_with_equal_results_share_an_answer() {
        let mut confirms = Confirms::new(3);
        let first = confirms.next();
        (0..6).for_each(|_| confirms.published(1));
        confirms.applied(first, 2);
        confirms.refused(first + 2, 3);
        confirms.applied(first + 5, 1);
        assert_eq!(
            [confirms.due(), confirms.due(), confirms.due()],
            [ack(2, 2), nack(5, 3), ack(6, 1)]
        );
        assert_eq!((confirms.due(), confirms.outstanding()), (None, 0));
    }

    #[test]
    fn late_confirm_does_not_affect_a_reopened_channel() {
        let mut closed = Confirms::new(1);
        closed.published(1);
        let late = closed.next() - 1;
        let mut reopened = Confirms::new(2);
        reopened.published(1);
        reopened.applied(late, 1);
        reopened.refused(late, 1);
        assert_eq!(reopened.due(), None);
        reopened.applied(reopened.next() - 1, 1);
        assert_eq!(reopened.due(), ack(1, 1));
    }
}
