//! The limits of this crate, and what happens when each is reached.

use warren_queue::limits::MESSAGE_BYTES;

/// Reduced `DELIVERY_CREDIT_MESSAGES` that applies while output memory is low. Sessions also
/// replenish delivery credit after sending this many messages.
pub const DELIVERY_CREDIT_MIN_MESSAGES: u32 = 256;

/// Maximum queues that a connection tracks individually for detaching on close. Beyond that, it
/// tracks whole shards and detaches from all queues in them.
pub const TRACKED_QUEUES: usize = 1_024;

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

/// Maximum bytes of commands and linked messages per publish batch. The last publish may overshoot.
pub const PUBLISH_BATCH_BYTES: usize = 64 << 10;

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

/// Maximum tracked dead letters that some target queues accepted and others rejected. At the limit,
/// the oldest is forgotten, so retrying it may create duplicates.
pub const PARTIAL_DELIVERIES: usize = 4_096;

/// Maximum total number of accepting queues recorded for [`PARTIAL_DELIVERIES`], with the same
/// eviction.
pub const PARTIAL_DELIVERY_QUEUES: usize = 1 << 18;

/// Maximum size of the `x-death` header. At the limit, the oldest entries are removed. If no entry
/// records a rejection, the message is dropped, because it may be in a cycle.
pub const X_DEATH_BYTES: usize = 64 << 10;

/// Maximum queues in the router's cache of dead-letter targets. The cache is cleared when full.
pub const DEAD_LETTER_TARGETS: usize = 1_024;

/// Default heartbeat interval in `connection.tune` in seconds, as in RabbitMQ.
pub const HEARTBEAT_SECS: u16 = 60;

/// Time allowed from accepting a connection to `connection.open`. Slower connections are dropped.
pub const HANDSHAKE_MILLIS: u64 = 10_000;

/// How long a connection may outlive its token while the broker validates the replacement. The
/// session reads no frames in the meantime.
pub const RENEWAL_GRACE_MILLIS: u64 = 30_000;

/// Time allowed for a client to answer `connection.close`.
pub const CLOSE_MILLIS: u64 = 5_000;

/// Interval between checks for channels stuck at their prefetch limit. Messages wait at most two
/// intervals for such a channel before going to other consumers.
pub const FULL_CHANNEL_MILLIS: u64 = 100;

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

/// Size of a connection's route cache. The oldest route is evicted first, and a topology change
/// clears the cache.
pub const CACHED_ROUTES: usize = 16;

/// Maximum queues in a cached route. Larger routes are looked up for each message.
pub const QUEUES_PER_CACHED_ROUTE: usize = 64;

/// Maximum routing keys in a message's `CC` and `BCC` headers, because each is routed like a
/// separate message. A message with more is rejected with 406.
pub const CC_BCC_ROUTING_KEYS: usize = 1_024;

/// Routing budget, in binding comparisons, after which a session yields to other connections. It
/// reads no more frames until the caller has drained the output.
pub const ROUTING_COST_OF_TURN: usize = 1_000;

/// Routes that need fewer comparisons don't count towards [`ROUTING_COST_OF_TURN`], so that cheap
/// publishes stay batched in one output.
pub const CHEAP_ROUTE: usize = 16;

/// Highest channel number of a connection.
pub use warren_amqp::limits::CHANNEL_MAX;

/// Frame sizes in bytes: the default in `connection.tune`, the maximum before `connection.open`,
/// and the smallest that a client may choose.
pub use warren_amqp::limits::{
    FRAME_MAX_BEFORE_OPEN, FRAME_MAX_DEFAULT as FRAME_MAX, FRAME_MIN_SIZE as FRAME_MIN,
};
