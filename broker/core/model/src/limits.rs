//! Resource limits of the broker's state machines, and what happens when each is reached.

/// Maximum messages in flight from a queue to one consumer's socket. The rest wait in the queue.
pub const DELIVERY_CREDIT_MESSAGES: u32 = 8_192;

/// Maximum bytes in flight from a queue to one consumer's socket. The last message may overshoot.
pub const DELIVERY_CREDIT_BYTES: u64 = 1 << 20;

/// Reduced [`DELIVERY_CREDIT_MESSAGES`] that applies while output memory is low. Sessions also
/// replenish delivery credit after sending this many messages.
pub const DELIVERY_CREDIT_MIN_MESSAGES: u32 = 256;

/// Reduced [`DELIVERY_CREDIT_BYTES`] that applies while output memory is low. Sessions also
/// replenish delivery credit after sending this many bytes.
pub const DELIVERY_CREDIT_MIN_BYTES: u64 = 32 << 10;

/// Maximum messages that a classic queue assigns to one consumer ahead of sending them, which
/// protects them from expiry and overflow. Matches RabbitMQ's limit on unsent messages per channel.
pub const ASSIGNED_IN_CLASSIC_QUEUE: u16 = 200;

/// The quorum queue counterpart of [`ASSIGNED_IN_CLASSIC_QUEUE`]. Applies only to consumers with
/// manual acknowledgement and no prefetch limit, to which RabbitMQ gives this prefetch.
pub const ASSIGNED_IN_QUORUM_QUEUE: u16 = 2_000;

/// Maximum assigned messages across all consumers of a queue.
pub const ASSIGNED_OF_QUEUE: u64 = 65_536;

/// Replaces [`ASSIGNED_OF_QUEUE`] during a memory alarm, because each assigned message needs 8 more bytes.
pub const ASSIGNED_DURING_ALARM: u64 = 64;

/// Maximum positions per priority that a queue scans for the next assignable message to expire.
pub const EXPIRY_SCAN: usize = 2_000;

/// In one pass, a shard may spend 1/N of the free delivery memory on small messages without
/// reserving it. N matches the 32 shards of a node.
pub const UNRESERVED_DELIVERY_SHARE: u64 = 32;

/// Estimated memory overhead of a delivery in flight to a session, excluding the message.
pub const DELIVERY_BYTES: u64 = 128;

/// Delay before a queue retries a delivery that did not fit into the delivery memory budget.
pub const DELIVERY_RETRY_MILLIS: u64 = 20;

/// Default time that a sidecar has to resume its unacknowledged messages after a connection failure
/// or a leader change. After that, they go to other consumers.
pub const CLAIM_TIMEOUT_MILLIS: u64 = 10_000;

/// Maximum disconnected consumers per shard whose messages are held for a resume. Beyond that,
/// messages are requeued immediately.
pub const DISCONNECTED_CLAIMANTS: usize = 4_096;

/// Maximum messages that a queue with an ordering key scans after a restart to find the first
/// message for each key. Messages beyond the scan cannot be resumed.
pub const CLAIM_SCAN_MESSAGES: usize = 16_384;

/// Like [`CLAIM_SCAN_MESSAGES`], in bytes. The scan blocks other queues.
pub const CLAIM_SCAN_BYTES: usize = 32 << 20;

/// Maximum busy ordering keys, plus messages waiting on them, that a shard tracks during a memory
/// alarm. Later messages wait even if their key is free.
pub const KEY_ENTRIES_DURING_ALARM: u64 = 16_384;

/// During a memory alarm, a shard's
/// [memory budget for busy keys](crate::queue::Shard::set_key_memory) is divided by this number.
pub const KEY_MEMORY_SHARE_DURING_ALARM: u64 = 4;

/// Busy ordering keys guaranteed to each queue, even if other queues have exhausted the shard's
/// budget.
pub const KEY_ENTRIES_OF_QUEUE: u64 = 8;

/// Maximum arrival timestamps (16 bytes each) that a queue keeps per priority to report the age of
/// its oldest message. At the limit, two are merged and the age loses precision.
pub const ARRIVAL_MARKS: usize = 32;

/// Messages that arrive within this time share one of [`ARRIVAL_MARKS`].
pub const ARRIVAL_MARK_MILLIS: u64 = 1_000;

/// A message first settled within this time of delivery counts as settled immediately. The margin
/// covers network latency and dispatch in the client.
pub const IMMEDIATE_SETTLEMENT_MILLIS: u64 = 50;

/// How much of an on-disk message is read to find its `timestamp` property for statistics. The
/// second size is tried if the header exceeds the first. If it exceeds both, the queue reports no
/// `head_message_timestamp`.
pub const HEAD_READ_BYTES: [u32; 2] = [4 << 10, 256 << 10];

/// Maximum blocking disk reads for `head_message_timestamp` per shard request. The remaining queues
/// report no timestamp until a later request.
pub const HEAD_READ_WAITS: u32 = 16;

/// Maximum bytes of commands and linked messages per log entry. The last command may overshoot.
pub const ENTRY_BYTES: usize = 256 << 10;

/// Maximum commands per log entry. The last publish batch may overshoot.
pub const ENTRY_COMMANDS: u32 = 1_024;

/// Maximum ranges per settle command. Longer lists are split across commands.
pub const SETTLE_RANGES: usize = 4_096;

/// Maximum dead letters and due delayed messages per queue that are in flight or awaiting a retry.
/// The rest wait in the queue.
pub const DEAD_LETTERS_IN_FLIGHT: usize = 256;

/// Once a full queue has this many dead letters waiting, the publishes it rejects are no longer
/// dead-lettered.
pub const REFUSED_DEAD_LETTERS: usize = 4_096;

/// Maximum deduplication keys per queue, for logged and transient messages. At the limit, the
/// oldest key is evicted.
pub const DEDUPLICATION_KEYS: usize = 1 << 20;

/// Highest priority in a quorum queue, as in RabbitMQ 4.3. Higher priorities are clamped.
pub const QUORUM_PRIORITY_MAX: u8 = 31;

/// Size of a shard's cache of recently committed messages. Older ones are read from the message
/// log.
pub const MESSAGE_CACHE_BYTES: usize = 1 << 20;

/// Size of a cold queue's first read-ahead batch. Each subsequent batch may double.
pub const READ_AHEAD_MIN_MESSAGES: u16 = 16;

/// Maximum size of a cold queue's read-ahead batch. The queue reads at most two batches ahead of
/// its consumers.
pub const READ_AHEAD_MESSAGES: u16 = 512;

/// Byte budget of a read-ahead batch per requested message, so at most 1 MiB in total. The last
/// message may overshoot.
pub const READ_AHEAD_BYTES_PER_MESSAGE: u32 = 2 << 10;

/// Maximum messages scanned, per priority or stream, to find the next read-ahead batch.
pub const READ_AHEAD_SCAN: usize = 8_192;

/// Maximum queues that a connection tracks individually for detaching on close. Beyond that, it
/// tracks whole shards and detaches from all queues in them.
pub const TRACKED_QUEUES: usize = 1_024;

/// Maximum consumers per stream. More are rejected with 406.
pub const STREAM_CONSUMERS: u32 = 1 << 16;

/// Messages or chunks that a stream scans for a filtering consumer before yielding to other
/// consumers.
pub const STREAM_SCAN: u32 = 1 << 14;

/// Maximum open publish spans, and separately delivery spans, per connection. Further messages are
/// not traced.
pub const OPEN_SPANS: usize = 1_024;

/// Maximum length of the `tracestate` header. Longer ones are ignored (W3C Trace Context §3.3.1.5).
pub const TRACESTATE_BYTES: usize = 512;

/// Maximum bytes of partially received messages per connection, including headers. Raised if
/// necessary to fit one maximum-size message. Exceeding it closes the connection with 506.
pub const UNFINISHED_BYTES: u64 = 64 << 20;

/// Growth factor of the buffer for a partially received body, capped at the announced size.
pub const BODY_GROWTH: usize = 16;

/// Maximum bytes of uncommitted publishes per connection. Exceeding it closes the channel with 406,
/// unless there is only one such publish.
pub const TRANSACTION_BYTES: u64 = 64 << 20;

/// Messages up to this size, including names, properties and queue IDs, are copied to each target
/// shard, because a link would save little. Larger messages are stored once and shared by all
/// queues.
pub const COPIED_MESSAGE_BYTES: usize = 256;

/// Estimated per-message memory overhead in a queue.
pub const SLOT_BYTES: usize = 32;

/// Estimated shard memory used by a queue with no messages or consumers.
///
/// Includes the state of optional features, because a policy can enable them at any time.
pub const IDLE_QUEUE_BYTES: usize = 1_200;

/// Estimated shard memory used by an empty stream.
pub const IDLE_STREAM_BYTES: usize = 1_600;

/// Estimated memory overhead of the first message at each priority in a queue.
pub const PRIORITY_BYTES: usize = 512;

/// Maximum bytes of commands and linked messages per publish batch. The last publish may overshoot.
pub const PUBLISH_BATCH_BYTES: usize = 64 << 10;

/// Default maximum size of a message body in bytes. The broker closes the channel with 406 when the
/// header of a larger message arrives.
pub const MESSAGE_BYTES: u64 = 16 << 20;

/// Largest configurable maximum size of a message body, in bytes.
pub const MESSAGE_BYTES_MAX: u64 = 128 << 20;

/// Maximum sizes of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageLimits {
    /// Maximum body size. A content header that announces a larger body closes the channel with
    /// 406.
    pub body_bytes: u64,
    /// Maximum size of the `headers` table. Exceeding it closes the channel with 406.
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

/// A session stops reading once it has buffered this many bytes of publishes for shards. The last
/// publish may overshoot. Without this limit, a single read of small publishes to a topic with many
/// subscribers could exhaust memory.
pub const OUTPUT_BYTES: usize = 1 << 20;

/// Largest body size that a content header may announce. Exceeding it closes the connection with
/// 501, as in RabbitMQ.
pub const ANNOUNCED_BODY_BYTES: u64 = 512 << 20;

/// Number of queues deleted under the `no_messages` condition that a shard remembers in order to
/// nack late publishes. Once a queue is forgotten, such publishes are confirmed, as after any
/// deletion.
pub const REMEMBERED_DELETIONS: usize = 64;

/// Delay in milliseconds before an undeliverable at-least-once dead letter is retried.
pub const DEAD_LETTER_RETRY_MILLIS: u64 = 5_000;

/// If a queue's dead letters make no progress for this long, a deletion or other change stops
/// waiting for them.
pub const DEAD_LETTER_STALL_MILLIS: u64 = 3 * DEAD_LETTER_RETRY_MILLIS;

/// Maximum tracked dead letters that some target queues accepted and others rejected. At the limit,
/// the oldest is forgotten, so retrying it may create duplicates.
pub const PARTIAL_DELIVERIES: usize = 4_096;

/// Maximum total number of accepting queues recorded for [`PARTIAL_DELIVERIES`], with the same
/// eviction.
pub const PARTIAL_DELIVERY_QUEUES: usize = 1 << 18;

/// A shard treats a larger forward jump as a clock correction, and restarts queue expiry and
/// consumer timeouts.
pub const CLOCK_JUMP_MILLIS: u64 = 300_000;

/// Maximum time by which a shard's clock may lag behind that of the previous leader, from which it
/// continues.
pub const CLOCK_LAG_MILLIS: u64 = 1_000;

/// Maximum size of the `x-death` header. At the limit, the oldest entries are removed. If no entry
/// records a rejection, the message is dropped, because it may be in a cycle.
pub const X_DEATH_BYTES: usize = 64 << 10;

/// Base-2 logarithm of the maximum copies (16,384) that dead-lettering may make of one message
/// without client involvement. Beyond that, the message is dropped. Otherwise, queues that
/// dead-letter expired messages to each other through a fanout exchange would exhaust memory. The
/// first dead-letter exchange may fan out further.
pub const DEAD_LETTER_DOUBLINGS: u8 = 14;

/// Maximum bytes of dead letters in flight per shard. The last message may overshoot, and the rest
/// wait in their queues.
pub const DEAD_LETTERS_IN_FLIGHT_BYTES: u64 = 2 << 20;

/// Maximum queues in the router's cache of dead-letter targets. The cache is cleared when full.
pub const DEAD_LETTER_TARGETS: usize = 1_024;

/// Maximum `expiration` property: ten years, as in RabbitMQ. Larger values are rejected with 406.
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

/// Time allowed from accepting a connection to `connection.open`. Slower connections are dropped.
pub const HANDSHAKE_MILLIS: u64 = 10_000;

/// How long a connection may outlive its token while the broker validates the replacement. The
/// session reads no frames in the meantime.
pub(crate) const RENEWAL_GRACE_MILLIS: u64 = 30_000;

/// Time allowed for a client to answer `connection.close`.
pub const CLOSE_MILLIS: u64 = 5_000;

/// Interval between checks for channels stuck at their prefetch limit. Messages wait at most two
/// intervals for such a channel before going to other consumers.
pub const FULL_CHANNEL_MILLIS: u64 = 100;

/// Maximum bindings of one subscriber that a message is matched against. Beyond that, the
/// subscriber's copies are dropped, so that it cannot slow down publishers in another virtual host.
pub const SUBSCRIBER_ROUTING_COST: usize = 500;

/// Maximum consumers per channel. More are rejected with 406.
pub const CONSUMERS_PER_CHANNEL: usize = 10_000;

/// Maximum consumers per connection. More are rejected with 406. Together with delivery credit,
/// this bounds the deliveries in flight to a connection.
pub const CONSUMERS_PER_CONNECTION: usize = 65_536;

/// Maximum values in the `x-stream-filter` argument. More are rejected with 406.
pub const STREAM_FILTERS: usize = 64;

/// Maximum unconfirmed publishes per connection. At the limit, the broker stops reading until some
/// are confirmed.
pub const UNCONFIRMED_PUBLISHES: u64 = 131_072;

/// Maximum publishers that a shard tracks to detect retransmissions, counted separately for logged
/// messages, transient messages, and transient messages in logged queues. At the limit, the shard
/// evicts the least recently active publishers of the virtual host that has the most. Must be a
/// power of two.
pub const PUBLISHERS: usize = 4_096;

/// Maximum publishers for which a shard records exactly which publishes were rejected, at 1 KiB
/// each. Others may get `basic.nack` when they retransmit a publish that was accepted.
pub const REFUSING_PUBLISHERS: usize = 64;

/// Minimum time that a shard remembers an idle publisher, unless [`PUBLISHERS`] is exceeded.
pub const PUBLISHER_MILLIS: u64 = 86_400_000;

/// Maximum publishes that a publisher may retransmit after a reconnect. Shards forget rejections
/// older than this window.
pub const REPEATED_PUBLISHES: u64 = 8_192;

/// Maximum numbered duplicates that a shard remembers during replay, counted once per queue.
/// Retransmitting an older one gets `basic.nack`.
pub const REPLAYED_DUPLICATES: usize = 1_024;

/// Size of a connection's route cache. The oldest route is evicted first, and a topology change
/// clears the cache.
pub const CACHED_ROUTES: usize = 16;

/// Maximum queues in a cached route. Larger routes are looked up for each message.
pub const QUEUES_PER_CACHED_ROUTE: usize = 64;

/// Batch size for deleting the queues of a connection or virtual host. Other requests are handled
/// between batches.
pub const QUEUES_DELETED_AT_ONCE: usize = 100;

/// Maximum length of an exchange, queue or virtual host name, or of a binding key (a short string,
/// AMQP 0-9-1 §4.2.5.3).
pub const NAME_BYTES: usize = 255;

/// Maximum size of the arguments of an exchange, queue or binding. Larger ones are rejected with
/// 406.
pub const ARGUMENTS_BYTES: usize = 16 << 10;

/// Maximum `x-stream-max-segment-size-bytes`. Larger values are rejected with 406, as in RabbitMQ.
pub const STREAM_SEGMENT_BYTES: i64 = 3_000_000_000;

/// Default number of deduplication keys per queue.
pub const DEDUPLICATION_KEYS_DEFAULT: u32 = 128;

/// Maximum weight of a binding to a consistent-hash exchange. The broker rejects larger values with
/// 406, as in RabbitMQ.
pub const HASH_WEIGHT: i64 = 10_000;

/// Maximum `#` wildcards in a topic binding key. More are rejected with 406, as in RabbitMQ 4.3.
pub const TOPIC_MULTI_WILDCARDS: usize = 2;

/// Maximum global parameters. More are rejected with 406. The operator needs about one per
/// namespace that uses the broker.
pub const GLOBAL_PARAMETERS: usize = 1_024;

/// Maximum JSON size of a global parameter. Larger ones are rejected with 406.
pub const GLOBAL_PARAMETER_BYTES: usize = 16 << 10;

/// Maximum shovels across all virtual hosts. More are rejected with 406.
pub const SHOVELS: usize = 1_000;

/// Maximum shovels per policymaker.
pub const USER_SHOVELS: usize = 50;

/// Maximum JSON size of a shovel definition. Larger ones are rejected with 406.
pub const SHOVEL_BYTES: usize = 16 << 10;

/// Maximum length of a virtual host's description.
pub const DESCRIPTION_BYTES: usize = 1_024;

/// Maximum tags per user or virtual host.
pub const TAGS: usize = 64;

/// Maximum length of a permission or policy pattern.
pub const PATTERN_BYTES: usize = 1_024;

/// Size of a compiled pattern's match cache. The cache is cleared when full.
pub const PATTERN_CACHE_BYTES: usize = 64 << 10;

/// Maximum size of a compiled pattern. Patterns that exceed it through repetition are rejected.
pub const PATTERN_PROGRAM_BYTES: usize = 128 << 10;

/// Maximum comparisons, of bindings and binding key segments, to route one message. Topic bindings
/// and messages that would need more are rejected with 406.
pub const ROUTING_COST: usize = 250_000;

/// Maximum routing keys in a message's `CC` and `BCC` headers, because each is routed like a
/// separate message. A message with more is rejected with 406.
pub const CC_BCC_ROUTING_KEYS: usize = 1_024;

/// Each exchange that inspects headers charges one binding comparison per this many header bytes.
pub const HEADER_BYTES_PER_BINDING: usize = 256;

/// Routing budget, in binding comparisons, after which a session yields to other connections. It
/// reads no more frames until the caller has drained the output.
pub const ROUTING_COST_OF_TURN: usize = 1_000;

/// Routes that need fewer comparisons don't count towards [`ROUTING_COST_OF_TURN`], so that cheap
/// publishes stay batched in one output.
pub const CHEAP_ROUTE: usize = 16;

/// Limits on the size of the topology. Objects that exceed them are rejected with 406.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TopologyLimits {
    /// Maximum queues per virtual host.
    pub queues: usize,
    /// Maximum exchanges per virtual host, including predeclared ones.
    pub exchanges: usize,
    /// Maximum bindings per virtual host.
    pub bindings: usize,
    /// Maximum bindings that one message can match at one exchange: all bindings of a fanout, topic
    /// or headers exchange, or those with the same key at a direct exchange.
    pub matching_bindings: usize,
    /// Maximum estimated memory for all exchanges, queues and bindings.
    pub memory_bytes: u64,
    /// Maximum number of virtual hosts.
    pub vhosts: usize,
    /// Maximum number of users.
    pub users: usize,
    /// Maximum permissions and topic permissions across all users.
    pub permissions: usize,
    /// Maximum policies and operator policies per virtual host.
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

/// Maximum scopes in a token that apply to this broker. Tokens with more are rejected, because each
/// permission check may scan them all.
pub const TOKEN_SCOPES: usize = 512;
