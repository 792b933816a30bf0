//! Limits of the broker's state machines and the behaviour at each limit.

/// Messages between a queue and the socket of one consumer. Further messages wait in the queue.
pub const DELIVERY_CREDIT_MESSAGES: u32 = 8_192;

/// Bytes between a queue and the socket of one consumer. The message that reaches the limit is the
/// last one.
pub const DELIVERY_CREDIT_BYTES: u64 = 1 << 20;

/// Messages between a queue and the socket of one consumer while memory for output is low. Sessions
/// return delivery credit for this number of messages.
pub const DELIVERY_CREDIT_MIN_MESSAGES: u32 = 256;

/// Bytes between a queue and the socket of one consumer while memory for output is low. Sessions
/// return delivery credit for this number of bytes.
pub const DELIVERY_CREDIT_MIN_BYTES: u64 = 32 << 10;

/// Messages that a classic queue assigns to one consumer, so that they do not expire or overflow before it can send them.
/// RabbitMQ's classic queues allow as many unsent messages for a channel.
pub const ASSIGNED_IN_CLASSIC_QUEUE: u16 = 200;

/// Like [`ASSIGNED_IN_CLASSIC_QUEUE`], but only for a consumer that acknowledges and has no prefetch limit. RabbitMQ's quorum
/// queues give such a consumer this prefetch.
pub const ASSIGNED_IN_QUORUM_QUEUE: u16 = 2_000;

/// Assigned messages of all consumers of a queue.
pub const ASSIGNED_OF_QUEUE: u64 = 65_536;

/// Replaces [`ASSIGNED_OF_QUEUE`] during a memory alarm, because each assigned message needs 8 more bytes.
pub const ASSIGNED_DURING_ALARM: u64 = 64;

/// Positions of one priority that a queue examines to find the next expiry of a message that it could assign.
pub const EXPIRY_SCAN: usize = 2_000;

/// Share of the free memory for deliveries that one turn of a shard may use for small messages without a reservation. A node
/// has 32 shards.
pub const UNRESERVED_DELIVERY_SHARE: u64 = 32;

/// Estimated memory of a delivery on its way to a session, without its message.
pub const DELIVERY_BYTES: u64 = 128;

/// Milliseconds after which a queue tries again to deliver a message that was too large for the
/// memory of deliveries.
pub const DELIVERY_RETRY_MILLIS: u64 = 20;

/// Default milliseconds for which a queue keeps the messages of a sidecar after its connection has failed, or after a new leader has
/// begun. Then other consumers get them.
pub const CLAIM_TIMEOUT_MILLIS: u64 = 10_000;

/// Consumers of failed connections whose messages a shard keeps for their claims. The messages of further ones return to their
/// queues at once.
pub const DISCONNECTED_CLAIMANTS: usize = 4_096;

/// Messages that a queue with an ordering key reads after a restart, to find the first one of each key. Later ones cannot be claimed.
pub const CLAIM_SCAN_MESSAGES: usize = 16_384;

/// The same limit in bytes. Other queues wait for these reads.
pub const CLAIM_SCAN_BYTES: usize = 32 << 20;

/// Busy ordering keys and messages behind them that the queues of a shard keep during a memory alarm. Later messages stay in
/// line, even if their key is free.
pub const KEY_ENTRIES_DURING_ALARM: u64 = 16_384;

/// Share of a shard's [memory for busy keys](crate::queue::Shard::set_key_memory) that they may use during a memory alarm.
pub const KEY_MEMORY_SHARE_DURING_ALARM: u64 = 4;

/// Busy ordering keys that each queue may have, also if others have used up the limits of the shard.
pub const KEY_ENTRIES_OF_QUEUE: u64 = 8;

/// Arrival times that a queue keeps for each priority, for the age of its oldest message. Each needs 16 bytes. A queue that
/// needs more merges two of them, and the age becomes less exact.
pub const ARRIVAL_MARKS: usize = 32;

/// Messages that arrive within this time share one of [`ARRIVAL_MARKS`].
pub const ARRIVAL_MARK_MILLIS: u64 = 1_000;

/// A first settlement within this time after the delivery counts as immediate. It allows for the network and for the
/// dispatch in the client.
pub const IMMEDIATE_SETTLEMENT_MILLIS: u64 = 50;

/// Bytes at the start of a message on disk that statistics read for its property `timestamp`. The second length applies if
/// the header is longer than the first. A message whose header ends behind both has no `head_message_timestamp`.
pub const HEAD_READ_BYTES: [u32; 2] = [4 << 10, 256 << 10];

/// Reads for `head_message_timestamp` that may wait for the disk, in one request to a shard. Further queues have no
/// timestamp until a later request.
pub const HEAD_READ_WAITS: u32 = 16;

/// Bytes of commands and linked messages in one log entry. The command that reaches the limit is the last one.
pub const ENTRY_BYTES: usize = 256 << 10;

/// Commands in one log entry. The publish batch that reaches the limit is the last one.
pub const ENTRY_COMMANDS: u32 = 1_024;

/// Ranges in one settle command. Further ranges go into another command.
pub const SETTLE_RANGES: usize = 4_096;

/// Dead letters and due messages of one queue that are in flight or wait for a retry. Further ones
/// wait in the queue.
pub const DEAD_LETTERS_IN_FLIGHT: usize = 256;

/// Dead letters of one queue that wait to be in flight, at 16 bytes each. Expired messages beyond
/// the limit stay in the queue and block the messages behind them. Rejected messages may exceed the
/// limit.
pub const DEAD_LETTERS_WAITING: usize = 64 << 10;

/// The least of that limit, for a queue in a shard with many queues and little memory.
pub const DEAD_LETTERS_WAITING_MIN: usize = 16;

/// Waiting dead letters of a full queue. Publishes that are rejected beyond the limit are not
/// dead-lettered.
pub const REFUSED_DEAD_LETTERS: usize = 4_096;

/// Deduplication keys of one queue, for logged and for transient messages. A new key replaces the
/// oldest one.
pub const DEDUPLICATION_KEYS: usize = 1 << 20;

/// Highest priority in a quorum queue, as in RabbitMQ 4.3. Higher ones are reduced to it.
pub const QUORUM_PRIORITY_MAX: u8 = 31;

/// Bytes of recently committed messages that a shard caches. Older messages are read from the log.
pub const MESSAGE_CACHE_BYTES: usize = 1 << 20;

/// Messages that a cold queue first requests from the disk. Each further batch may have twice as many.
pub const READ_AHEAD_MIN_MESSAGES: u16 = 16;

/// Maximum messages that a cold queue requests from the disk at once. It is at most two batches ahead of its consumers.
pub const READ_AHEAD_MESSAGES: u16 = 512;

/// Bytes of a batch for each message that it may have, so at most 1 MiB. The message that reaches the limit is the last one.
pub const READ_AHEAD_BYTES_PER_MESSAGE: u32 = 2 << 10;

/// Messages of one priority or of a stream that a queue examines to find the next batch.
pub const READ_AHEAD_SCAN: usize = 8_192;

/// Used queues that a connection tracks individually. Beyond the limit it tracks shards, and
/// detaches from all their queues.
pub const TRACKED_QUEUES: usize = 1_024;

/// Consumers of one stream. The broker rejects further ones with 406.
pub const STREAM_CONSUMERS: u32 = 1 << 16;

/// Messages or chunks that a stream scans at a time for a consumer with a filter. The scan
/// continues after other consumers.
pub const STREAM_SCAN: u32 = 1 << 14;

/// Traced publishes and traced deliveries of a connection that are not settled. Further ones are
/// not traced.
pub const OPEN_SPANS: usize = 1_024;

/// Bytes of the header `tracestate`. Longer ones are ignored (W3C Trace Context §3.3.1.5).
pub const TRACESTATE_BYTES: usize = 512;

/// Bytes of incomplete messages on all channels of a connection, with their headers. The limit is at
/// least one message of the maximum size. The broker closes the connection with 506 beyond it.
pub const UNFINISHED_BYTES: u64 = 64 << 20;

/// Factor by which the buffer of an incomplete body grows, up to the announced size.
pub const BODY_GROWTH: usize = 16;

/// Bytes of publishes that wait for `tx.commit` on all channels of a connection. The broker closes
/// the channel with 406 beyond the limit. A single publish may exceed it.
pub const TRANSACTION_BYTES: u64 = 64 << 20;

/// Maximum size of a message that each of its shards gets a copy of, in bytes with names, properties and the ids
/// of its queues. A link would not be much shorter. A larger message exists once for all its queues.
pub const COPIED_MESSAGE_BYTES: usize = 256;

/// Estimated memory of a new message in a queue, without the message itself.
pub const SLOT_BYTES: usize = 32;

/// Estimated memory that a queue keeps in its shard after its last message and consumer.
///
/// It includes the state of optional features, because a policy can add them at any time.
pub const IDLE_QUEUE_BYTES: usize = 1_200;

/// The same for an empty stream.
pub const IDLE_STREAM_BYTES: usize = 1_600;

/// Estimated memory of the first message of a priority in a queue, without the message itself.
pub const PRIORITY_BYTES: usize = 512;

/// Bytes of commands and linked messages in one publish batch. The publish that reaches the limit is the last one.
pub const PUBLISH_BATCH_BYTES: usize = 64 << 10;

/// Default maximum size of a message body in bytes. The broker closes the channel with 406 when the
/// header of a larger message arrives.
pub const MESSAGE_BYTES: u64 = 16 << 20;

/// Largest configurable maximum size of a message body, in bytes.
pub const MESSAGE_BYTES_MAX: u64 = 128 << 20;

/// Maximum sizes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageLimits {
    /// Bytes of the body. The broker closes the channel with 406 when the header of a larger message
    /// arrives.
    pub body_bytes: u64,
    /// Bytes of the table `headers`. The broker closes the channel with 406 beyond the limit.
    pub header_bytes: usize,
}

impl Default for MessageLimits {
    fn default() -> Self {
        Self {
            body_bytes: MESSAGE_BYTES,
            header_bytes: FRAME_MAX as usize,
        }
    }
}

/// Bytes of publishes that a session encodes for shards before it stops reading. The publish that
/// reaches the limit is the last one. Without the limit, one read of small publishes to a topic with
/// many subscribers could fill the memory.
pub const OUTPUT_BYTES: usize = 1 << 20;

/// Body size in bytes that a content header may announce. The broker closes the connection with 501
/// beyond the limit, as in RabbitMQ.
pub const ANNOUNCED_BODY_BYTES: u64 = 512 << 20;

/// Queues that a shard remembers after their deletion with the condition `no_messages`, so that it can refuse late publishes.
/// A publish to a queue that it has forgotten is confirmed, as after any other deletion.
pub const REMEMBERED_DELETIONS: usize = 64;

/// Delay in milliseconds before an undeliverable at-least-once dead letter is retried.
pub const DEAD_LETTER_RETRY_MILLIS: u64 = 5_000;

/// Milliseconds for which no dead letter of a queue has found room, after which a deletion or another change no longer
/// waits for them.
pub const DEAD_LETTER_STALL_MILLIS: u64 = 3 * DEAD_LETTER_RETRY_MILLIS;

/// Dead letters that were delivered to some of their queues and rejected by others. Beyond the
/// limit, the oldest is forgotten, and its retry may duplicate the message.
pub const PARTIAL_DELIVERIES: usize = 4_096;

/// Queues that have accepted these dead letters, in total. The same applies beyond this limit.
pub const PARTIAL_DELIVERY_QUEUES: usize = 1 << 18;

/// Milliseconds by which a shard's clock moves forward at once only if it was corrected. Queue expiry and
/// consumer timeouts then start again.
pub const CLOCK_JUMP_MILLIS: u64 = 300_000;

/// Milliseconds by which a shard's clock can be behind that of the previous leader, whose time it continues.
pub const CLOCK_LAG_MILLIS: u64 = 1_000;

/// Bytes of the header `x-death`. Beyond the limit, its oldest entries are removed. Without an
/// entry for a rejection, the message is then dropped, because it may be in a cycle.
pub const X_DEATH_BYTES: usize = 64 << 10;

/// Binary logarithm of the number of copies that dead-lettering may make of one message without a
/// client, which is 16,384 copies. Beyond the limit, the message is dropped. Queues that dead-letter
/// expired messages to each other through a fanout exchange would otherwise fill the memory with
/// copies of a single message. The first dead-letter exchange may have more queues.
pub const DEAD_LETTER_DOUBLINGS: u8 = 14;

/// Bytes of dead letters in flight from one shard. The message that reaches the limit is the last
/// one. Further messages wait in their queues.
pub const DEAD_LETTERS_IN_FLIGHT_BYTES: u64 = 2 << 20;

/// Queues whose dead-letter targets the router caches. The cache is cleared at the limit.
pub const DEAD_LETTER_TARGETS: usize = 1_024;

/// Maximum of the property `expiration` in milliseconds: ten years, as in RabbitMQ. The broker
/// rejects larger values with 406.
pub const EXPIRATION_MILLIS: u64 = 315_360_000_000;

/// Highest channel number of a connection.
pub use warren_amqp::limits::CHANNEL_MAX;

/// Frame sizes in bytes: the default in `connection.tune`, the maximum before `connection.open`,
/// and the smallest that a client may choose.
pub use warren_amqp::limits::{
    FRAME_MAX_BEFORE_OPEN, FRAME_MAX_DEFAULT as FRAME_MAX, FRAME_MIN_SIZE as FRAME_MIN,
};

/// Default consumer timeout of quorum queues in milliseconds: 30 minutes, as in RabbitMQ.
pub const CONSUMER_TIMEOUT_MILLIS: u64 = 1_800_000;

/// Default heartbeat interval in `connection.tune` in seconds, as in RabbitMQ.
pub const HEARTBEAT_SECS: u16 = 60;

/// Time in milliseconds from accept to `connection.open`. The broker drops slower connections.
pub const HANDSHAKE_MILLIS: u64 = 10_000;

/// Time in milliseconds by which a connection may outlive its token while the broker checks a newer
/// one. The session handles no frames of the client meanwhile.
pub(crate) const RENEWAL_GRACE_MILLIS: u64 = 30_000;

/// Time in milliseconds in which a client must answer `connection.close`.
pub const CLOSE_MILLIS: u64 = 5_000;

/// Time in milliseconds between two checks for channels that stay at their prefetch limit. Messages wait for such a channel
/// at most twice as long, and then go to other consumers.
pub const FULL_CHANNEL_MILLIS: u64 = 100;

/// Bindings of one subscriber that a message may compare. Beyond them, its copies are dropped, so that a subscriber cannot
/// slow down the publishers of another virtual host.
pub const SUBSCRIBER_ROUTING_COST: usize = 500;

/// Consumers of one channel. The broker rejects further ones with 406.
pub const CONSUMERS_PER_CHANNEL: usize = 10_000;

/// Consumers of one connection. The broker rejects further ones with 406. Together with the
/// delivery credit, this bounds the deliveries in flight to a connection.
pub const CONSUMERS_PER_CONNECTION: usize = 65_536;

/// Values in the argument `x-stream-filter`. The broker rejects more with 406.
pub const STREAM_FILTERS: usize = 64;

/// Unconfirmed publishes of one connection. At the limit, the broker stops reading until some are
/// confirmed.
pub const UNCONFIRMED_PUBLISHES: u64 = 131_072;

/// Publishers whose repeated publishes a shard detects, separately for logged messages, transient
/// messages and transient messages in logged queues. Beyond the limit, the shard forgets those of the
/// virtual host with the most that published longest ago. A power of two.
pub const PUBLISHERS: usize = 4_096;

/// Publishers for which a shard knows exactly which publishes its queues have rejected, at 1 KiB each.
/// Further ones may get `basic.nack` for a repeated publish that was accepted.
pub const REFUSING_PUBLISHERS: usize = 64;

/// Milliseconds after its last publish for which a shard remembers a publisher at least, unless
/// there are more than [`PUBLISHERS`].
pub const PUBLISHER_MILLIS: u64 = 86_400_000;

/// Publishes that a publisher may repeat after a reconnect. A shard forgets earlier rejections.
pub const REPEATED_PUBLISHES: u64 = 8_192;

/// Numbered duplicates that a shard remembers during a replay, once for each queue. A repetition of an earlier one gets
/// `basic.nack`.
pub const REPLAYED_DUPLICATES: usize = 1_024;

/// Routes that a connection caches until the topology changes. A new route replaces the oldest one.
pub const CACHED_ROUTES: usize = 16;

/// Queues of a cached route. Longer routes are looked up for each message.
pub const QUEUES_PER_CACHED_ROUTE: usize = 64;

/// Queues that one step deletes with their connection or virtual host. Other requests are handled between
/// the steps.
pub const QUEUES_DELETED_AT_ONCE: usize = 100;

/// Bytes of the name of an exchange, queue or virtual host and of a binding key (a short string,
/// AMQP 0-9-1 §4.2.5.3).
pub const NAME_BYTES: usize = 255;

/// Bytes of the arguments of an exchange, queue or binding. The broker rejects more with 406.
pub const ARGUMENTS_BYTES: usize = 16 << 10;

/// Maximum of the argument `x-stream-max-segment-size-bytes`. The broker rejects larger values with
/// 406, as in RabbitMQ.
pub const STREAM_SEGMENT_BYTES: i64 = 3_000_000_000;

/// Default number of deduplication keys of a queue.
pub const DEDUPLICATION_KEYS_DEFAULT: u32 = 128;

/// Maximum weight of a binding to a consistent-hash exchange. The broker rejects larger values with
/// 406, as in RabbitMQ.
pub const HASH_WEIGHT: i64 = 10_000;

/// Wildcards `#` in a binding key of a topic exchange. The broker rejects more with 406, as in
/// RabbitMQ 4.3.
pub const TOPIC_MULTI_WILDCARDS: usize = 2;

/// Number of global parameters. The broker rejects further ones with 406. The operator needs about one for each
/// namespace that uses the broker.
pub const GLOBAL_PARAMETERS: usize = 1_024;

/// Bytes of a global parameter as JSON. The broker rejects longer ones with 406.
pub const GLOBAL_PARAMETER_BYTES: usize = 16 << 10;

/// Shovels of all virtual hosts. The broker rejects further ones with 406.
pub const SHOVELS: usize = 1_000;

/// Maximum number of shovels of one policymaker.
pub const USER_SHOVELS: usize = 50;

/// Bytes of the definition of a shovel as JSON. The broker rejects longer ones with 406.
pub const SHOVEL_BYTES: usize = 16 << 10;

/// Bytes of the description of a virtual host. The broker rejects longer ones.
pub const DESCRIPTION_BYTES: usize = 1_024;

/// Tags of a user or virtual host. The broker rejects more.
pub const TAGS: usize = 64;

/// Bytes of a pattern of a permission or policy. The broker rejects longer ones.
pub const PATTERN_BYTES: usize = 1_024;

/// Bytes of memory that a compiled pattern uses to match names faster. Beyond them, it starts again with
/// an empty cache.
pub const PATTERN_CACHE_BYTES: usize = 64 << 10;

/// Bytes of a compiled pattern. The broker rejects patterns with more repetitions.
pub const PATTERN_PROGRAM_BYTES: usize = 128 << 10;

/// Bindings, and parts of binding keys, that one message may be compared with. The broker rejects
/// topic bindings that would need more, with 406, and messages that do, with 406.
pub const ROUTING_COST: usize = 250_000;

/// Routing keys in the headers `CC` and `BCC` of a message. Each one is routed like a message of its own. The broker rejects
/// a message with more, with 406.
pub const CC_BCC_ROUTING_KEYS: usize = 1_024;

/// Bytes of headers that count as one compared binding, at each exchange that reads the headers.
pub const HEADER_BYTES_PER_BINDING: usize = 256;

/// Work of routing in one turn, as compared bindings. After it, the session handles no further frames
/// until the caller has taken the output, so that other connections have their turn.
pub const ROUTING_COST_OF_TURN: usize = 1_000;

/// Compared bindings from which a route counts for [`ROUTING_COST_OF_TURN`]. Messages with cheaper routes
/// stay together in one output.
pub const CHEAP_ROUTE: usize = 16;

/// Limits of the topology. The broker rejects objects beyond them with 406.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopologyLimits {
    /// Queues of one virtual host.
    pub queues: usize,
    /// Exchanges of one virtual host, including predeclared ones.
    pub exchanges: usize,
    /// Bindings of one virtual host.
    pub bindings: usize,
    /// Bindings that one message can match at one exchange: all bindings of a fanout, topic or
    /// headers exchange, or those of one binding key at a direct exchange.
    pub matching_bindings: usize,
    /// Estimated bytes of memory for all exchanges, queues and bindings.
    pub memory_bytes: u64,
    /// Virtual hosts.
    pub vhosts: usize,
    /// Users.
    pub users: usize,
    /// Permissions and topic permissions of all users.
    pub permissions: usize,
    /// Policies and operator policies of one virtual host.
    pub policies: usize,
    /// Default limit of connections per user. It does not apply to the broker's own user.
    pub user_connections: u32,
    /// Default limit of channels per user. It does not apply to the broker's own user.
    pub user_channels: u32,
    /// Default limit of connections per virtual host.
    pub vhost_connections: u32,
}

impl Default for TopologyLimits {
    fn default() -> Self {
        Self {
            queues: 200_000,
            exchanges: 50_000,
            bindings: 1_000_000,
            matching_bindings: 50_000,
            memory_bytes: u64::MAX,
            vhosts: 10_000,
            users: 100_000,
            permissions: 200_000,
            policies: 1_000,
            user_connections: 10_000,
            user_channels: 100_000,
            vhost_connections: 50_000,
        }
    }
}

/// Scopes of a token that apply to this broker. Tokens with more are rejected, because each check
/// may scan all scopes.
pub const TOKEN_SCOPES: usize = 512;
