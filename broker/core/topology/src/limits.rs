//! The limits of this crate, and what happens when each is reached.

/// Estimated shard memory used by a queue with no messages or consumers.
///
/// Includes the state of optional features, because a policy can enable them at any time.
pub const IDLE_QUEUE_BYTES: usize = 1_200;

/// Estimated shard memory used by an empty stream.
pub const IDLE_STREAM_BYTES: usize = 1_600;

/// Maximum `expiration` property: ten years, as in RabbitMQ. Larger values are rejected with 406.
pub const EXPIRATION_MILLIS: u64 = 315_360_000_000;

/// Default consumer timeout of quorum queues in milliseconds: 30 minutes, as in RabbitMQ.
pub const CONSUMER_TIMEOUT_MILLIS: u64 = 1_800_000;

/// Maximum bindings of one subscriber that a message is matched against. Beyond that, the
/// subscriber's copies are dropped, so that it cannot slow down publishers in another virtual host.
pub const SUBSCRIBER_ROUTING_COST: usize = 500;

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

/// Each exchange that inspects headers charges one binding comparison per this many header bytes.
pub const HEADER_BYTES_PER_BINDING: usize = 256;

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
