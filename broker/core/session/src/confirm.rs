//! Per-channel tracking of publisher confirms.

use alloc::collections::VecDeque;

use warren_amqp::ReplyCode;
use warren_model::Exception;
use warren_model::spare_capacity::SpareCapacity;

use crate::{Client, ClientEvent, SessionOutput};

/// A channel's unconfirmed publishes.
///
/// Clients number publishes from 1 after [`Client::enable_confirms`]. Internally, each channel starts at a
/// different sequence number, so that a late response for a closed channel cannot match a publish
/// on a new channel with the same number.
///
/// Publishes are confirmed in order, once all target shards have responded. For a logged message,
/// [`Shard::committed`] responds after the fsync. Consecutive publishes with the same result share
/// one [`Confirm`].
///
/// [`Shard::committed`]: warren_queue::Shard::committed
#[derive(Debug)]
pub(super) struct Confirms {
    /// Internal sequence number of the client's first publish.
    first: u64,
    /// Sequence number of the oldest unconfirmed publish.
    oldest: u64,
    /// Unconfirmed publishes from `oldest` on.
    outstanding: VecDeque<Outstanding>,
}

/// Number of batches that one publish is still waiting for. The top bit is set if a shard refused
/// it.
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

    /// Records the response for one batch.
    fn answered(&mut self) {
        self.0 -= u16::from(!self.is_answered());
    }
}

impl Confirms {
    /// Creates an empty tracker. `generation` counts the connection's channels that have enabled
    /// confirms or transactions.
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

    /// Tracks a new publish that was added to `batches` batches (0 if it was unroutable).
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

    /// Forgets all publishes. Only valid if their batches were never sent to shards.
    pub(super) fn clear(&mut self) {
        self.outstanding = VecDeque::new();
    }

    /// Takes the next confirm to send, or `None` if the oldest publish is still pending.
    pub(super) fn due(&mut self) -> Option<Confirm> {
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
        Some(Confirm {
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

impl Client {
    /// Makes the broker confirm the channel's later publishes with [`ClientEvent::Confirm`].
    ///
    /// # Errors
    /// 406 if the channel is transactional.
    pub fn enable_confirms(&mut self, number: u16) -> Result<(), Exception> {
        let generation = self.confirm_generation;
        let channel = self.checked_channel(number)?;
        if channel.transaction.is_some() {
            let text = "cannot switch from tx to confirm mode";
            return Err(Exception::channel(ReplyCode::PreconditionFailed, text));
        }
        channel.reports_nacks = channel.publisher.is_none() || channel.confirms.is_some();
        if channel.confirms.is_none() {
            channel.confirms = Some(Confirms::new(generation));
            self.confirm_generation = generation.wrapping_add(1);
        }
        Ok(())
    }

    /// Records a shard's response to publishes, and schedules confirms for the channel.
    pub(crate) fn confirmed(&mut self, number: u16, answer: impl FnOnce(&mut Confirms)) {
        let Some(channel) = self.channel(number) else {
            return;
        };
        let committing = channel
            .transaction
            .as_mut()
            .map(|transaction| &mut transaction.answers);
        if let Some(confirms) = committing.or(channel.confirms.as_mut()) {
            answer(confirms);
            self.confirms_due(number);
        }
    }

    pub(crate) fn confirms_due(&mut self, number: u16) {
        if self.confirms_due.last() != Some(&number) {
            self.confirms_due.push(number);
        }
    }

    /// Emits the confirms that are due, and finishes a commit whose publishes have all been answered.
    pub(crate) fn release_confirms(&mut self, out: &mut SessionOutput) {
        while let Some(number) = self.confirms_due.pop() {
            let Some(channel) = self.channels.get_mut(number) else {
                continue;
            };
            while let Some(confirms) = &mut channel.confirms
                && let Some(confirm) = confirms.due()
            {
                let confirmed = if confirm.refused { 0 } else { confirm.count };
                out.counts.confirmed += confirmed;
                channel.counters.confirmed += confirmed;
                let next = confirms.oldest();
                self.confirm_watch.answered(number, next);
                if let Some(tracing) = &mut self.tracing {
                    tracing.answered(number, next, confirm.refused, out);
                }
                self.unconfirmed -= confirm.count;
                out.emit(ClientEvent::Confirm(number, confirm));
            }
            self.finish_commit(number, out);
        }
    }

    /// Starts watching the next publish on a confirm channel, unless one is already being watched.
    /// Poll [`Self::take_watched_confirm`] for the result.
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
    /// Records that all publishes before sequence number `next` on channel `answered` are
    /// confirmed.
    pub(super) fn answered(&mut self, answered: u16, next: u64) {
        if let Self::Watching { channel, number } = *self
            && channel == answered
            && number < next
        {
            *self = Self::Confirmed;
        }
    }

    /// Cancels the watch if it is on the channel that just closed.
    pub(super) fn forget(&mut self, forgotten: u16) {
        if matches!(*self, Self::Watching { channel, .. } if channel == forgotten) {
            *self = Self::Off;
        }
    }
}

/// The result of a run of consecutive publishes on a channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Confirm {
    /// Number of the last publish. A channel counts from 1 after [`Client::enable_confirms`].
    pub last: u64,
    /// Number of publishes.
    pub count: u64,
    /// A queue or the storage quota has refused the publishes.
    pub refused: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(last: u64, count: u64) -> Option<Confirm> {
        Some(Confirm {
            last,
            count,
            refused: false,
        })
    }

    fn nack(last: u64, count: u64) -> Option<Confirm> {
        Some(Confirm {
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
