//! Identifiers shared between sessions, shards and the topology.

/// Identifies a client connection within the process. Later connections get higher ids.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

impl ConnectionId {
    /// The node itself, which publishes dead letters and delayed messages.
    pub const NODE: Self = Self(0);

    /// Placeholder that holds the messages of failed connections until their consumers resume.
    pub const FAILED: Self = Self(u64::MAX);
}

/// The secret that a reconnecting client presents to resume a consumer and get its unacknowledged
/// messages back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClaimToken(pub u64);

impl ClaimToken {
    /// Encodes "no token" in snapshots and in the reply to a refused resume.
    pub const NONE: Self = Self(0);
}

/// Identifies a queue on this node. Ids of logged queues are never reused. Ids of transient queues
/// are reused only once the fresh ones run out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId(pub u32);

/// Identifies a shard: a set of queues that share one command log. Shard 0 holds the metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u16);

impl ShardId {
    /// The shard that stores virtual hosts, exchanges, queue records and bindings, but no messages.
    pub const METADATA: Self = Self(0);
}

/// Identifies a channel. Unacknowledged messages belong to the channel they were delivered on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ChannelKey {
    /// The connection.
    pub connection: ConnectionId,
    /// Number of the channel.
    pub channel: u16,
}

impl ChannelKey {
    /// Pseudo-channel for operations by the node itself.
    pub const NODE: Self = Self {
        connection: ConnectionId::NODE,
        channel: 0,
    };
}

/// Identifies a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerKey {
    /// The connection that receives the deliveries.
    pub connection: ConnectionId,
    /// The channel of the `basic.consume`.
    pub channel: u16,
    /// Serial number within the connection. Unlike a consumer tag, it is never reused.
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
