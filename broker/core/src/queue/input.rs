//! Inputs of a shard.

use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

#[cfg(doc)]
use super::event::{Event, ShardOutput};
use super::{PositionRange, QueueSettings, Settlement, Subscription};
use crate::command::{Publish, SharedMessage};
use crate::identity::{ChannelKey, ClaimToken, ConnectionId, ConsumerKey, QueueId};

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
    /// If set, a deleted queue refuses the publishes. Otherwise they are confirmed, as if the deletion had followed them.
    pub needs_queue: bool,
}

/// Conditions for the deletion of a queue. The default has none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DeleteConditions {
    /// The queue has no consumers.
    pub unused: bool,
    /// The queue has no messages that are ready, are in a retry delay, or wait as dead letters. Like in RabbitMQ,
    /// unacknowledged messages of classic queues do not count.
    pub empty: bool,
    /// The queue has no messages at all, including unacknowledged ones and dead letters. It then refuses the publishes that
    /// are still on their way to it.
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
    /// Concatenated publish commands, see [`crate::command`].
    pub commands: Bytes,
    /// The messages of the links in `commands`, in order.
    pub linked: Vec<SharedMessage>,
    /// Estimated memory that the queues will need for those messages that have several of them, in bytes.
    pub queue_bytes: usize,
    /// Number of commands.
    pub count: u32,
    /// Publishes to confirm.
    pub receipts: Vec<Receipt>,
    /// The target queues that belong to subscribers in other virtual hosts, ascending.
    pub copies: Vec<QueueId>,
}

impl PublishBatch {
    /// Returns true if the queue belongs to a subscriber. It can neither reject a publish nor slow the publisher down.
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

    /// Returns the bytes of the commands and of their linked messages, and those that their queues will need.
    pub fn size(&self) -> usize {
        let linked: usize = self.linked.iter().map(SharedMessage::size).sum();
        self.commands.len() + linked + self.queue_bytes
    }

    /// Returns the target queues of the first message.
    pub fn first_queues(&self) -> impl Iterator<Item = QueueId> {
        // A session of this process encoded the batch, so decoding does not fail.
        let first = Publish::decode(&self.commands).ok();
        first.into_iter().flat_map(|publish| publish.queues())
    }
}

/// A request of a consumer or channel that can claim its messages after a reconnect. Its queue is logged and not a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClaimantRequest {
    /// The queue.
    pub queue: QueueId,
    /// The consumer, or the channel that holds the messages.
    pub holder: ConsumerKey,
    /// The token for later claims of this holder's messages.
    pub token: ClaimToken,
    /// Messages of an earlier connection. The shard answers with [`Event::Claimed`], unless it refuses the consumer.
    pub claim: Option<Claim>,
    /// The step after the claim.
    pub action: ClaimantAction,
}

/// The messages that a client has received on an earlier connection, and still holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The token of their holder.
    pub token: ClaimToken,
    /// Their sequence numbers.
    pub sequences: Vec<u64>,
}

/// The purpose of a [`ClaimantRequest`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClaimantAction {
    /// Like [`ShardInput::Subscribe`].
    Subscribe(Subscription),
    /// Like [`ShardInput::Get`] with an acknowledgement.
    Get,
    /// The channel only holds the claimed messages.
    Hold,
}

/// An input of a shard, from a session, the topology or the dead-letter router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardInput {
    /// Requests [`ShardOutput::marks`] when all commands of earlier inputs are committed.
    Mark,
    /// Enqueues messages.
    Publish(PublishBatch),
    /// Forgets the numbers of publishers after the deletion of their virtual host.
    ForgetPublishers {
        /// Name of the virtual host.
        vhost: Arc<str>,
    },
    /// Settles deliveries. Messages that `holder` does not hold any more are skipped, because they
    /// may be with another consumer by now.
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
        /// Size of the messages in bytes, see [`crate::Message::size`].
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
    /// Waits until the present dead letters of a queue have reached their next queues, or have
    /// [stalled](crate::limits::DEAD_LETTER_STALL_MILLIS). Then `request` appears in [`ShardOutput::flushed`].
    FlushDeadLetters {
        /// The queue.
        queue: QueueId,
        /// Identifies the result.
        request: u64,
        /// The longest wait. `None`: as long as dead letters keep leaving.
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
    /// Like [`Self::Detach`], for a connection that has failed. The messages of its claimants wait for their claims.
    Disconnect {
        /// The connection.
        connection: ConnectionId,
        /// The queue to detach from, or `None` for all queues of the shard.
        queue: Option<QueueId>,
    },
    /// Like [`Self::Detach`], for a client of the node itself. Its messages return without a failed delivery.
    DetachInternal {
        /// The connection.
        connection: ConnectionId,
        /// The queue to detach from, or `None` for all queues of the shard.
        queue: Option<QueueId>,
    },
    /// Serves a client that can claim its messages.
    Claimant(Box<ClaimantRequest>),
    /// Requests [`Event::Synced`] when all commands of earlier inputs are committed.
    Sync {
        /// The requesting connection.
        connection: ConnectionId,
    },
    /// Lets claimants get further messages. The shard gives this input to itself, behind the command with this bound.
    ExtendClaimWindow {
        /// The queue.
        queue: QueueId,
        /// Claimants may get the messages with smaller sequence numbers.
        below: u64,
    },
}

/// Common property of the publishes in a batch.
///
/// Publishes to logged and to transient queues never share a batch. Otherwise transient queues
/// would wait for the log, or publishes would overtake earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BatchKind {
    /// The publishes are logged.
    Logged,
    /// The queues are logged, the publishes are not. They wait for earlier logged publishes.
    BehindLogged,
    /// Neither the publishes nor the queues are logged.
    Transient,
}

impl BatchKind {
    pub(crate) const ALL: [Self; 3] = [Self::Logged, Self::BehindLogged, Self::Transient];

    /// Returns the kind of a publish to a queue.
    pub(crate) fn for_queue(publish_logged: bool, queue_logged: bool) -> Self {
        match (publish_logged, queue_logged) {
            (true, _) => Self::Logged,
            (false, true) => Self::BehindLogged,
            (false, false) => Self::Transient,
        }
    }
}
