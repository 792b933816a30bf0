//! Identifiers that sessions, shards and the metadata exchange.

/// A client connection, unique in the process. Later connections have higher numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// The node itself, which publishes dead letters and delayed messages.
    pub const NODE: Self = Self(0);

    /// Stands for the failed connections whose messages wait for claims.
    pub(crate) const FAILED: Self = Self(u64::MAX);
}

/// The secret with which a client claims the messages of a consumer after a reconnect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClaimToken(pub u64);

impl ClaimToken {
    /// Stands for no token, in a refused claim and in snapshots.
    pub(crate) const NONE: Self = Self(0);
}

/// A queue of the node. The number of a deleted logged queue is not reused. The number of a deleted
/// transient queue is reused after all unused numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

/// A set of queues that share one log. Shard 0 contains the metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The shard with virtual hosts, exchanges, queue records and bindings. It has no messages.
    pub const METADATA: Self = Self(0);
}

/// A channel, which holds the messages that were delivered on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelKey {
    /// The connection.
    pub connection: ConnectionId,
    /// Number of the channel.
    pub channel: u16,
}

impl ChannelKey {
    /// The node itself.
    pub const NODE: Self = Self {
        connection: ConnectionId::NODE,
        channel: 0,
    };
}

/// A consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerKey {
    /// The connection that receives the deliveries.
    pub connection: ConnectionId,
    /// The channel of the `basic.consume`.
    pub channel: u16,
    /// Number of the consumer on its connection. Unlike a consumer tag, it is not reused.
    pub serial: u32,
}

impl ConsumerKey {
    /// Returns the channel of the consumer.
    pub fn on_channel(self) -> ChannelKey {
        ChannelKey {
            connection: self.connection,
            channel: self.channel,
        }
    }
}
