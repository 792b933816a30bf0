//! Inputs of a shard.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use warren_model::command::{Publish, SharedMessage};
use warren_model::{ChannelKey, ClaimToken, ConnectionId, ConsumerKey, QueueId};

#[cfg(doc)]
use super::event::{Event, ShardOutput};
use super::{PositionRange, QueueSettings, Settlement, Subscription};

/// Publishes of one channel, which the shard confirms after it has applied them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Receipt {
    /// Connection of the publisher.
    pub connection: ConnectionId,
    /// Channel of the publisher.
    pub channel: u16,
    /// Publish sequence number of the first publish on the channel.
    pub first: u64,
    /// Number of consecutive publishes.
    pub len: u64,
    /// Index of the first publish in the batch.
    pub index: u32,
    /// If set, publishes to a deleted queue are rejected. Otherwise they are confirmed, as if they had arrived just
    /// before the deletion.
    pub needs_queue: bool,
}

impl Receipt {
    /// Merges a receipt that directly follows this one. Returns false if it does not.
    #[inline]
    pub fn extend(&mut self, next: Self) -> bool {
        let follows = self.channel == next.channel
            && self.needs_queue == next.needs_queue
            && self.first + self.len == next.first
            && u64::from(self.index) + self.len == u64::from(next.index);
        self.len += if follows { next.len } else { 0 };
        follows
    }
}

/// Conditions for the deletion of a queue. The default has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeleteConditions {
    /// The queue has no consumers.
    pub unused: bool,
    /// The queue has no ready messages, delayed retries or pending dead letters. As in RabbitMQ, unacknowledged
    /// messages don't count in classic queues.
    pub empty: bool,
    /// The queue has no messages at all, including unacknowledged ones and dead letters. Publishes still in flight to
    /// it are rejected after the deletion.
    pub no_messages: bool,
    /// The queue has not been used since [`ShardOutput::unused`] reported it.
    pub still_unused: bool,
    /// The queue is not sending dead letters. Omit this condition after a [flush](ShardInput::FlushDeadLetters).
    pub no_dead_letters: bool,
}

/// Encoded publishes of one connection, in order. The target queues are either all logged or all
/// transient, so that transient queues never wait for the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishBatch {
    /// If set, publishes are confirmed after their commit.
    pub logged: bool,
    /// Concatenated publish commands, see [`warren_model::command`].
    pub commands: Bytes,
    /// The shared messages that the links in `commands` refer to, in order.
    pub linked: Vec<SharedMessage>,
    /// Estimated bytes of queue memory needed for the messages that go to several queues.
    pub queue_bytes: usize,
    /// Number of commands.
    pub count: u32,
    /// Publishes to confirm.
    pub receipts: Vec<Receipt>,
    /// The target queues that belong to subscribers in other virtual hosts, ascending.
    pub copies: Vec<QueueId>,
}

impl PublishBatch {
    /// Returns true if `queue` belongs to a subscriber, and so can neither reject a publish nor slow the publisher
    /// down.
    pub fn is_copy(&self, queue: QueueId) -> bool {
        self.copies.binary_search(&queue).is_ok()
    }

    /// Returns [`Receipt::needs_queue`] for the publish at `index`.
    pub(super) fn needs_queue(&self, index: u32) -> bool {
        self.receipts.iter().any(|receipt| {
            let first = u64::from(receipt.index);
            receipt.needs_queue && (first..first + receipt.len).contains(&u64::from(index))
        })
    }

    /// Returns the batch's memory cost in bytes: its commands, linked messages and `queue_bytes`.
    pub fn size(&self) -> usize {
        let linked: usize = self.linked.iter().map(SharedMessage::size).sum();
        self.commands.len() + linked + self.queue_bytes
    }

    /// Returns the target queues of the first message.
    pub fn first_queues(&self) -> impl Iterator<Item = QueueId> {
        // The batch was encoded by this process, so decoding cannot fail.
        let first = Publish::decode(&self.commands).ok();
        first.into_iter().flat_map(|publish| publish.queues())
    }
}

/// A request from a consumer or channel that can resume after a reconnect. The queue must be logged and not a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimantRequest {
    /// The queue.
    pub queue: QueueId,
    /// The consumer, or the channel that holds the messages.
    pub holder: ConsumerKey,
    /// The token with which this holder can resume later.
    pub token: ClaimToken,
    /// Deliveries to resume from an earlier connection. The shard replies with [`Event::Claimed`], unless it refuses
    /// the consumer.
    pub claim: Option<Claim>,
    /// What to do after resuming.
    pub action: ClaimantAction,
}

/// A resume request: the messages that a client received on an earlier connection and still holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The token that the client held the messages under.
    pub token: ClaimToken,
    /// The messages' sequence numbers, some of them flagged with [`warren_amqp::CLAIM_IF_HELD`].
    pub sequences: Vec<u64>,
}

/// The purpose of a [`ClaimantRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimantAction {
    /// Like [`ShardInput::Subscribe`].
    Subscribe(Subscription),
    /// Like [`ShardInput::Get`] with an acknowledgement.
    Get,
    /// Only hold the resumed messages, without consuming more.
    Hold,
}

/// An input of a shard, from a session, the topology or the dead-letter router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardInput {
    /// Increments [`ShardOutput::marks`] once the commands of all earlier inputs are committed.
    Mark,
    /// Enqueues messages.
    Publish(PublishBatch),
    /// Forgets the publish numbers of a deleted virtual host's publishers.
    ForgetPublishers {
        /// Name of the virtual host.
        vhost: Arc<str>,
    },
    /// Settles deliveries. Skips messages that `holder` no longer holds, since another consumer may have them by now.
    Settle {
        /// Source queue of the deliveries.
        queue: QueueId,
        /// The channel that received them.
        holder: ChannelKey,
        /// Positions of the messages.
        ranges: Vec<PositionRange>,
        /// Outcome of the deliveries.
        settlement: Settlement,
    },
    /// Adds a consumer (`basic.consume`). The shard answers with [`Event::Subscribed`].
    Subscribe {
        /// The queue.
        queue: QueueId,
        /// The new consumer.
        consumer: ConsumerKey,
        /// Options of the consumer.
        subscription: Subscription,
    },
    /// Removes a consumer (`basic.cancel`). The shard answers with [`Event::Unsubscribed`] after
    /// the last delivery.
    Unsubscribe {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerKey,
    },
    /// Returns delivery credit after messages were written to the socket of a consumer.
    GrantCredit {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerKey,
        /// Number of messages.
        messages: u32,
        /// Size of the messages in bytes, see [`warren_model::Message::size`].
        bytes: u64,
    },
    /// Changes the prefetch limit of a consumer.
    SetPrefetch {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerKey,
        /// The new value of [`Subscription::prefetch_count`].
        prefetch_count: u32,
    },
    /// Fetches a message (`basic.get`). The shard answers with [`Event::Got`].
    Get {
        /// The queue.
        queue: QueueId,
        /// The requesting channel, with serial 0, which no consumer has.
        holder: ConsumerKey,
        /// If set, the message needs no acknowledgement.
        no_ack: bool,
    },
    /// Gives an unused queue another full period before it expires.
    RestartExpiry {
        /// The queue.
        queue: QueueId,
    },
    /// Counts ready messages and consumers. The shard answers with [`Event::Counted`].
    Count {
        /// The queue.
        queue: QueueId,
        /// The requesting connection.
        connection: ConnectionId,
    },
    /// Deletes ready messages (`queue.purge`). The shard answers with [`Event::Purged`].
    Purge {
        /// The queue.
        queue: QueueId,
        /// The requesting connection.
        connection: ConnectionId,
    },
    /// Restarts the acknowledgement timeout of a channel, because its client is active.
    ExtendAckTimeout {
        /// The queue.
        queue: QueueId,
        /// The channel.
        channel: ChannelKey,
    },
    /// Stops deliveries to a consumer whose channel is at its prefetch limit. The shard answers with
    /// [`Event::ConsumerPaused`].
    PauseConsumer {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerKey,
    },
    /// Ends a pause. The shard answers with [`Event::ConsumerResumed`].
    ResumeConsumer {
        /// The queue.
        queue: QueueId,
        /// The consumer.
        consumer: ConsumerKey,
    },
    /// Creates a queue or changes the settings of an existing one.
    Create {
        /// The queue.
        queue: QueueId,
        /// The new settings.
        settings: QueueSettings,
    },
    /// Waits until the queue's current dead letters have reached their target queues or
    /// [stalled](crate::limits::DEAD_LETTER_STALL_MILLIS), then reports `request` in [`ShardOutput::flushed`].
    FlushDeadLetters {
        /// The queue.
        queue: QueueId,
        /// Identifies the result.
        request: u64,
        /// Maximum time to wait. With `None`, waits for as long as the dead letters make progress.
        timeout_ms: Option<u64>,
    },
    /// Deletes a queue. The result appears in [`ShardOutput::deleted`] under `request`.
    Delete {
        /// The queue.
        queue: QueueId,
        /// Conditions that must hold.
        conditions: DeleteConditions,
        /// Identifies the result.
        request: u64,
    },
    /// Removes the consumers of a connection and requeues its unacknowledged messages.
    Detach {
        /// The connection.
        connection: ConnectionId,
        /// The queue to detach from, or `None` for all queues of the shard.
        queue: Option<QueueId>,
    },
    /// Like [`Self::Detach`], for a failed connection. Its claimants keep their messages so that they can resume.
    Disconnect {
        /// The connection.
        connection: ConnectionId,
        /// The queue to detach from, or `None` for all queues of the shard.
        queue: Option<QueueId>,
    },
    /// Like [`Self::Detach`], for a client inside the node. The requeued messages don't count as failed deliveries.
    DetachInternal {
        /// The connection.
        connection: ConnectionId,
        /// The queue to detach from, or `None` for all queues of the shard.
        queue: Option<QueueId>,
    },
    /// Handles a request from a client that can resume.
    Claimant(Box<ClaimantRequest>),
    /// Requests [`Event::Synced`] when all commands of earlier inputs are committed.
    Sync {
        /// The requesting connection.
        connection: ConnectionId,
    },
    /// Extends the resume window. The shard queues this input for itself, to run once the new bound is committed.
    ExtendClaimWindow {
        /// The queue.
        queue: QueueId,
        /// Exclusive upper bound on the sequence numbers that claimants may receive.
        below: u64,
    },
}

/// How a batch's publishes relate to the message log.
///
/// Publishes to logged and transient queues never share a batch. Otherwise transient queues would wait for the log, or
/// publishes would overtake earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BatchKind {
    /// The publishes are logged.
    Logged,
    /// The queues are logged, the publishes are not. They wait for earlier logged publishes.
    BehindLogged,
    /// Neither the publishes nor the queues are logged.
    Transient,
}

impl BatchKind {
    /// Every kind, in declaration order.
    pub const ALL: [Self; 3] = [Self::Logged, Self::BehindLogged, Self::Transient];

    /// Returns the kind of a publish to a queue.
    pub(crate) fn for_queue(publish_logged: bool, queue_logged: bool) -> Self {
        match (publish_logged, queue_logged) {
            (true, _) => Self::Logged,
            (false, true) => Self::BehindLogged,
            (false, false) => Self::Transient,
        }
    }
}
