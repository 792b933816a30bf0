//! Events and other outputs of a shard.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use warren_amqp::Failure;
use warren_model::command::Message;
use warren_model::{ClaimToken, ConnectionId, ConsumerKey, QueueId};

use super::Delivery;
#[cfg(doc)]
use crate::limits::STREAM_CONSUMERS;

/// An event that a shard sends to one connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// Delivers a message to a consumer.
    Deliver(ConsumerKey, Delivery),
    /// Confirms publishes of a channel.
    Confirmed {
        /// The channel.
        channel: u16,
        /// First publish sequence number.
        first: u64,
        /// Number of publishes.
        len: u64,
    },
    /// Rejects publishes of a channel because a target queue is full.
    Refused {
        /// The channel.
        channel: u16,
        /// First publish sequence number.
        first: u64,
        /// Number of publishes.
        len: u64,
    },
    /// Answers a subscribe.
    Subscribed(ConsumerKey, Result<(), SubscribeError>),
    /// Answers a resume request. Sent before [`Self::Subscribed`].
    Claimed(ConsumerKey, ClaimAnswer),
    /// Answers a sync.
    Synced,
    /// Answers an unsubscribe.
    Unsubscribed(ConsumerKey),
    /// Answers a get. `None` if the queue is empty.
    Got(Option<GotMessage>),
    /// Answers a count with ready messages and consumers. `None` if the queue does not exist.
    Counted(Option<(u64, u64)>),
    /// Answers a purge with the number of deleted messages.
    Purged(u64),
    /// The queue of the consumer was deleted.
    ConsumerCancelled(ConsumerKey),
    /// The consumer exceeded its acknowledgement timeout and was removed, and its messages from this queue were
    /// requeued. Serial 0 stands for messages from `basic.get`.
    ConsumerTimedOut(ConsumerKey, QueueId),
    /// Answers a pause. No delivery to the consumer follows.
    ConsumerPaused(ConsumerKey),
    /// Answers a request to unpause, after any deliveries that were ready for the consumer.
    ConsumerResumed(ConsumerKey),
    /// A message must go to the dead-letter exchange or leave a delayed queue. Only
    /// [`ConnectionId::NODE`] receives this event. The queue keeps the message until the router
    /// settles it.
    DeadLetter(DeadLetter),
}

/// The reply to a resume request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimAnswer {
    /// The queue.
    pub queue: QueueId,
    /// The token to present the next time the client resumes.
    pub token: ClaimToken,
    /// The position of each requested message, or `None` if it could not be resumed. Empty if the queue doesn't exist.
    pub positions: Vec<Option<u64>>,
}

/// The answer to `basic.get`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GotMessage {
    /// The message.
    pub delivery: Delivery,
    /// Messages that remain ready in the queue.
    pub ready: u64,
}

/// A message for the dead-letter router to route to its target queues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    /// The source queue.
    pub queue: QueueId,
    /// Position in the source queue, which settlements refer to.
    pub position: u64,
    /// Why the message is leaving its queue.
    pub reason: DeadLetterReason,
    /// Why the last attempt failed, if a worker said so. It isn't logged, so a restart loses it.
    pub failure: Option<Failure>,
    /// Time of the event in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Number of failed deliveries.
    pub delivery_count: u32,
    /// Set if an earlier leader may already have routed the message. The target queues then flag it as redelivered.
    pub may_be_duplicate: bool,
    /// The message.
    pub message: Message,
}

/// Reason for routing a message from its queue to other queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DeadLetterReason {
    /// A consumer rejected the message (`rejected` in `x-death`).
    Rejected,
    /// The message expired (`expired`).
    Expired,
    /// The queue exceeded its length limit (`maxlen`).
    MaxLength,
    /// The message exceeded the delivery limit (`delivery_limit`).
    DeliveryLimit,
    /// The delay of a message in a delayed queue is over.
    DelayElapsed,
}

/// A consumer could not be added.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubscribeError {
    /// This consumer or another one of the queue is exclusive.
    ExclusiveUse,
    /// The queue was deleted.
    QueueGone,
    /// The stream already has the maximum of [`STREAM_CONSUMERS`] consumers.
    TooManyConsumers,
    /// The queue has an ordering key or limits its unacknowledged messages, and the consumer does not acknowledge messages.
    NoAcknowledgements,
}

/// A queue could not be deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeleteError {
    /// The queue has consumers or was used again.
    InUse,
    /// The queue has messages.
    NotEmpty,
    /// The queue is still sending dead letters.
    SendsDeadLetters,
}

/// Result of a deletion: the number of ready messages that were deleted with the queue.
pub type Deleted = Result<u64, DeleteError>;

/// Result of a [flush](super::ShardInput::FlushDeadLetters).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flushed {
    /// The dead letters have left, except for at-least-once ones that no queue accepts.
    Completely,
    /// Some dead letters remain, because they stalled or the flush timed out.
    Partly,
}

/// Maximum number of connections for a linear search. An index is faster for more connections.
const LINEAR_SEARCH_MAX: usize = 8;

/// Outputs of a shard, in order.
#[derive(Debug, Default)]
pub struct ShardOutput {
    events: Vec<(ConnectionId, Vec<Event>)>,
    /// Index into `events` of the connection that got the last event.
    last: usize,
    index: BTreeMap<ConnectionId, usize>,
    /// Queues to delete: auto-delete queues that lost their last consumer, and expired queues.
    pub unused: Vec<QueueId>,
    /// Results of deletions, by request.
    pub deleted: Vec<(u64, Deleted)>,
    /// The [flushes](super::ShardInput::FlushDeadLetters) that have ended, by request.
    pub flushed: Vec<(u64, Flushed)>,
    /// Number of pending at-most-once dead letters lost to a deletion, by queue.
    pub removed_dead_letters: Vec<(QueueId, u64)>,
    /// Number of [marks](super::ShardInput::Mark) whose earlier commands are committed.
    pub marks: usize,
    /// One entry per corrupt message, naming the queue that dropped it.
    pub corrupt: Vec<QueueId>,
    /// Number of message copies that subscriber queues rejected, by queue.
    pub dropped_copies: BTreeMap<QueueId, u64>,
    /// Number of messages dropped for lack of a dead-letter exchange, by queue. They either exceeded the delivery limit
    /// or were still pending when the queue lost its exchange.
    pub dropped_dead_letters: BTreeMap<QueueId, u64>,
}

impl ShardOutput {
    /// Takes the events, grouped by connection. Events of one connection are in order.
    pub fn take_events(&mut self) -> Vec<(ConnectionId, Vec<Event>)> {
        self.index.clear();
        core::mem::take(&mut self.events)
    }

    #[inline]
    pub(super) fn send(&mut self, connection: ConnectionId, event: Event) {
        if self
            .events
            .get(self.last)
            .is_none_or(|(last, _)| *last != connection)
        {
            self.last = self.find(connection);
        }
        let events = &mut self.events[self.last].1;
        if events.len() == events.capacity() {
            // Most connections get one event or hundreds, so grow in few steps.
            events.reserve(3 * events.len().max(1));
        }
        events.push(event);
    }

    /// Returns the index of the events for `connection`, and adds an empty list if there is none.
    fn find(&mut self, connection: ConnectionId) -> usize {
        let next = self.events.len();
        if next < LINEAR_SEARCH_MAX {
            let known = self.events.iter().position(|(to, _)| *to == connection);
            return known.unwrap_or_else(|| self.begin(connection));
        }
        if self.index.is_empty() {
            self.index.extend(
                self.events
                    .iter()
                    .enumerate()
                    .map(|(at, (to, _))| (*to, at)),
            );
        }
        let known = self.index.get(&connection).copied();
        known.unwrap_or_else(|| {
            self.index.insert(connection, next);
            self.begin(connection)
        })
    }

    fn begin(&mut self, connection: ConnectionId) -> usize {
        self.events.push((connection, Vec::new()));
        self.events.len() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_in_order_for_each_connection() {
        let mut out = ShardOutput::default();
        for _ in 0..2 {
            for count in 0..500 {
                out.send(ConnectionId(count % 7 % 5), Event::Purged(count));
                out.send(ConnectionId(count % 50), Event::Purged(count));
                out.send(ConnectionId(count % 50), Event::Purged(count));
            }
            let events = out.take_events();
            assert_eq!(events.len(), 50);
            assert_eq!(
                events.iter().map(|(_, events)| events.len()).sum::<usize>(),
                1_500
            );
            for (connection, events) in events {
                let numbers = events.iter().map(|event| match event {
                    Event::Purged(count) => *count,
                    other => panic!("unexpected event {other:?}"),
                });
                assert!(numbers.is_sorted(), "{connection:?}");
            }
        }
    }
}
