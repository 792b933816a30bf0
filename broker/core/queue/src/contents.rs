//! The messages that a queue holds, by state. Statistics, length limits, purges and deletions all use these definitions.
//!
//! | state | [total](Contents::total) | [length](Queue::length) | purge |
//! | --- | --- | --- | --- |
//! | ready, also if its key or a limit makes it wait | yes | yes | yes |
//! | unacknowledged, also if only [assigned](super::assignment) | yes | no | no |
//! | in a retry delay | yes | unless the overflow is `drop-head` | yes |
//! | at-least-once dead letter | yes | yes | yes |
//! | at-most-once dead letter | yes | while it waits for the router, unless the overflow is `drop-head` | while the router returns dead letters, or they have stalled |
//!
//! A rejected publish can stay in the store until its rejection is committed. It is in none of these states.

use super::dispatch::QueueContext;
use super::store::{Amount, State, Transition};
use super::{Overflow, Queue};

/// Message counts by state, or the corresponding sizes in bytes.
///
/// Sizes cover only the bodies, except in streams, where they cover whole messages as stored in the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Contents {
    /// Messages that wait for a consumer. For a stream, all messages; for a delayed exchange, those that are not due.
    pub ready: u64,
    /// Messages that clients hold, or that are on their way to clients.
    pub unacked: u64,
    /// Messages in a retry delay.
    pub delayed: u64,
    /// Dead letters that have not reached their target queues. For a delayed exchange, due messages being routed.
    pub dead_letters: u64,
}

impl Contents {
    /// Returns the sum over all states.
    pub const fn total(&self) -> u64 {
        self.ready + self.unacked + self.delayed + self.dead_letters
    }

    /// Returns the total without unacknowledged messages.
    pub const fn waiting(&self) -> u64 {
        self.total() - self.unacked
    }

    /// Adds the contents of another queue.
    pub const fn add(&mut self, more: &Self) {
        self.ready += more.ready;
        self.unacked += more.unacked;
        self.delayed += more.delayed;
        self.dead_letters += more.dead_letters;
    }
}

impl Queue {
    /// Returns the message counts.
    #[inline]
    pub(super) fn messages(&self) -> Contents {
        if let Some(stream) = &self.stream {
            return Contents {
                ready: stream.messages.len(),
                unacked: self.consumers.held(),
                ..Contents::default()
            };
        }
        let mut messages = Contents {
            ready: self.store.ready(),
            unacked: self.store.unready(),
            ..Contents::default()
        };
        if let Some(features) = &self.features {
            messages.delayed = features.retry_delays.count();
            messages.dead_letters = features.dead_letters.count();
            messages.unacked -=
                messages.delayed + messages.dead_letters + features.refused.messages;
        }
        messages
    }

    /// Returns the message sizes. This scans the messages that are not ready.
    pub(super) fn bytes(&self) -> Contents {
        if let Some(stream) = &self.stream {
            return Contents {
                ready: stream.messages.bytes(),
                ..Contents::default()
            };
        }
        let mut bytes = Contents {
            ready: self.store.ready_bytes(),
            unacked: self.store.unready_bytes(),
            ..Contents::default()
        };
        if let Some(features) = &self.features {
            bytes.delayed = features.retry_bytes;
            bytes.dead_letters = features.dead_letters.bytes();
            bytes.unacked -= bytes.delayed + bytes.dead_letters + features.refused.bytes;
        }
        bytes
    }

    /// Returns what counts towards the length limits. Streams use retention instead.
    pub(super) fn length(&self) -> Amount {
        // Only ready messages can be dropped. If others counted, newer messages would be dropped in their place.
        if self.settings.overflow == Overflow::DropHead {
            return self.ready_amount();
        }
        self.backlog()
    }

    /// Returns the messages that the queue still has to deliver and no client holds. Always zero for a stream.
    fn backlog(&self) -> Amount {
        let Some(features) = &self.features else {
            return self.ready_amount();
        };
        let delayed = Amount {
            messages: features.retry_delays.count(),
            bytes: features.retry_bytes,
        };
        let dead_letters = features.dead_letters.load(self.settings.dead_lettering);
        self.ready_amount().and(delayed).and(dead_letters)
    }

    fn ready_amount(&self) -> Amount {
        Amount {
            messages: self.store.ready(),
            bytes: self.store.ready_bytes(),
        }
    }

    /// Deletes the messages that no client holds, and returns their number. Pending dead letters stay, as in RabbitMQ,
    /// because they belong to their target queues.
    pub(super) fn purge(&mut self, context: &mut QueueContext<'_>) -> u64 {
        if let Some(stream) = &mut self.stream {
            return stream.messages.purge(context.settlements);
        }
        if let Some(features) = &mut self.features {
            features.delayed.clear();
        }
        self.end_lost_claimants(context);
        let before = self.messages().total();
        self.purge_retry_delays(context);
        self.store.purge(context.settlements);
        context.source.reads.has_skipped = true;
        before - self.messages().total()
    }

    fn purge_retry_delays(&mut self, context: &mut QueueContext<'_>) {
        let Some(features) = &mut self.features else {
            return;
        };
        features.retry_bytes = 0;
        for (_, position) in core::mem::take(&mut features.retry_delays).iter() {
            self.remove(position, State::RetryDelay, context);
        }
    }

    /// Deletes the message at `position`, whose state is `from`.
    pub(super) fn remove(&mut self, position: u64, from: State, context: &mut QueueContext<'_>) {
        self.store
            .transition(position, from, Transition::Removed, context.settlements);
    }
}
