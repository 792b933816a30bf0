//! Records of exchanges, queues, bindings and virtual hosts.

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use bytes::Bytes;
use warren_amqp::{Table, Value};
use warren_model::{ConnectionId, QueueId, ShardId};

use super::queue_type::QueueType;

/// Type of delayed exchanges.
pub(super) const DELAYED_TYPE: &str = "x-delayed-message";

/// Prefix of the internal queue of a delayed exchange, before the name of the exchange. Clients
/// cannot declare names with this prefix.
pub(super) const DELAYED_QUEUE_PREFIX: &str = "amq.delayed.";

/// Routing algorithm of an exchange (AMQP 0-9-1 §3.1.3, and RabbitMQ's plugins).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ExchangeKind {
    /// Uses the bindings whose key equals the routing key.
    Direct,
    /// Uses all bindings.
    Fanout,
    /// Uses the bindings whose wildcard pattern matches the routing key.
    Topic,
    /// Uses the bindings whose arguments match the headers of the message.
    Headers,
    /// Selects one binding by a hash of the message. The binding key is the weight.
    ConsistentHash,
    /// Selects one binding by the hash of the routing key, modulo the number of bindings.
    ModulusHash,
    /// Selects a random binding.
    Random,
    /// Selects a random binding to a queue on the publisher's node. On a single node, every queue
    /// qualifies.
    LocalRandom,
    /// Uses all bindings, unless the message would loop between federated brokers.
    FederationUpstream,
}

impl ExchangeKind {
    /// All kinds, in the order of their codes in the log.
    pub const ALL: [Self; 9] = [
        Self::Direct,
        Self::Fanout,
        Self::Topic,
        Self::Headers,
        Self::ConsistentHash,
        Self::ModulusHash,
        Self::Random,
        Self::LocalRandom,
        Self::FederationUpstream,
    ];

    /// Returns the type name used in `exchange.declare`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Direct => "direct",
            Self::Fanout => "fanout",
            Self::Topic => "topic",
            Self::Headers => "headers",
            Self::ConsistentHash => "x-consistent-hash",
            Self::ModulusHash => "x-modulus-hash",
            Self::Random => "x-random",
            Self::LocalRandom => "x-local-random",
            Self::FederationUpstream => "x-federation-upstream",
        }
    }

    /// Parses the type name used in `exchange.declare`.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl fmt::Display for ExchangeKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A declared exchange.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExchangeRecord {
    /// The virtual host.
    pub vhost: Arc<str>,
    /// Name, unique in the virtual host. The default exchange has the name `""`.
    pub name: Arc<str>,
    /// Routing algorithm. For delayed exchanges, the one from `x-delayed-type`.
    pub kind: ExchangeKind,
    /// True for the type `x-delayed-message`. Messages with the header `x-delay` first wait in the
    /// queue [`Self::delayed_queue_name`].
    pub delayed: bool,
    /// Whether the exchange was declared durable. As in RabbitMQ 4.2 and later, non-durable
    /// exchanges survive a restart too.
    pub durable: bool,
    /// Whether the exchange is deleted when its last binding is removed.
    pub auto_delete: bool,
    /// True if clients cannot publish to the exchange.
    pub internal: bool,
    /// The declared arguments as an encoded field table, without the length prefix.
    pub arguments: Bytes,
}

impl ExchangeRecord {
    /// Returns the type in `exchange.declare`.
    pub fn type_name(&self) -> &'static str {
        if self.delayed {
            DELAYED_TYPE
        } else {
            self.kind.name()
        }
    }

    /// Returns the name of the internal queue of a delayed exchange.
    pub fn delayed_queue_name(&self) -> Option<Arc<str>> {
        self.delayed
            .then(|| Arc::from([DELAYED_QUEUE_PREFIX, &self.name].concat()))
    }

    /// Returns the argument `alternate-exchange`, the exchange for unroutable messages.
    pub fn alternate(&self) -> Option<Arc<str>> {
        let value = Table::new(&self.arguments)
            .get("alternate-exchange")
            .ok()??;
        value.as_str().map(Arc::from)
    }
}

/// A declared queue and its shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueRecord {
    /// Queue id. Logged queues have ids below 2³¹, which are never reused.
    pub id: QueueId,
    /// Shard of the queue.
    pub shard: ShardId,
    /// The virtual host.
    pub vhost: Arc<str>,
    /// Name, unique in the virtual host.
    pub name: Arc<str>,
    /// True if the queue was declared as durable. As in RabbitMQ, exclusive queues are never
    /// durable.
    pub durable: bool,
    /// Whether the queue is deleted when its last consumer leaves.
    pub auto_delete: bool,
    /// Connection with exclusive access. The queue is deleted with the connection.
    pub exclusive_owner: Option<ConnectionId>,
    /// The declared arguments as an encoded field table, without the length prefix.
    pub arguments: Bytes,
}

impl QueueRecord {
    /// Returns the name of the delayed exchange if this is its internal queue.
    pub fn delayed_exchange(&self) -> Option<&str> {
        self.name.strip_prefix(DELAYED_QUEUE_PREFIX)
    }

    /// Returns true if the queue and its persistent messages are logged. Transient and exclusive
    /// queues exist only in memory.
    pub fn is_logged(&self) -> bool {
        self.durable && self.exclusive_owner.is_none()
    }

    /// Returns true if the queue is deleted with its connection or last consumer, as reply and
    /// control queues are.
    pub fn is_temporary(&self) -> bool {
        self.auto_delete || self.exclusive_owner.is_some()
    }

    /// Returns the queue type as in `x-queue-type`.
    pub fn queue_type(&self) -> &'static str {
        QueueType::of(&self.arguments).name()
    }

    /// Returns an argument by name.
    pub fn argument(&self, name: &str) -> Option<Value<'_>> {
        Table::new(&self.arguments).get(name).ok().flatten()
    }
}

/// A virtual host with its settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VhostRecord {
    /// The name.
    pub name: Arc<str>,
    /// Description for administrators.
    pub description: Arc<str>,
    /// Tags for administrators.
    pub tags: Vec<Arc<str>>,
    /// Type of durable queues that are declared without `x-queue-type`: `classic`, `quorum` or
    /// `stream`. `None` means the [node's default](super::Topology::default_queue_type).
    pub default_queue_type: Option<Arc<str>>,
    /// True if the virtual host cannot be deleted.
    pub protected: bool,
    /// Limits of the virtual host.
    pub limits: VhostLimits,
}

impl VhostRecord {
    /// Returns the initial record of the default virtual host.
    pub(super) fn default_vhost() -> Self {
        Self {
            name: Arc::from(super::DEFAULT_VHOST),
            description: Arc::from("Default virtual host"),
            tags: Vec::new(),
            default_queue_type: None,
            protected: false,
            limits: VhostLimits::default(),
        }
    }
}

/// Limits of a virtual host. `None` means the default limit of the broker.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VhostLimits {
    /// Maximum number of connections. Further connections get 530.
    pub max_connections: Option<u32>,
    /// Maximum number of queues. Further declarations get 406.
    pub max_queues: Option<u32>,
    /// Total size of queued messages, in bytes, at which publishers are blocked.
    pub max_stored_bytes: Option<u64>,
    /// Combined publish rate limit in bytes per second. Publishers are throttled above it.
    pub max_published_bytes_per_second: Option<u64>,
}

impl VhostLimits {
    /// Names of the limits in definitions and the management API. Only the first two exist in
    /// RabbitMQ.
    pub const NAMES: [&str; 4] = [
        "max-connections",
        "max-queues",
        "max-stored-bytes",
        "max-published-bytes-per-second",
    ];

    /// Returns the limits with these values, in the order of [`Self::NAMES`].
    pub fn from_values([connections, queues, stored, published]: [Option<u64>; 4]) -> Self {
        let count = |limit: u64| u32::try_from(limit).unwrap_or(u32::MAX);
        Self {
            max_connections: connections.map(count),
            max_queues: queues.map(count),
            max_stored_bytes: stored,
            max_published_bytes_per_second: published,
        }
    }

    /// Returns the values in the order of [`Self::NAMES`].
    pub fn values(&self) -> [Option<u64>; 4] {
        [
            self.max_connections.map(u64::from),
            self.max_queues.map(u64::from),
            self.max_stored_bytes,
            self.max_published_bytes_per_second,
        ]
    }

    /// Returns whether stored or published bytes are limited.
    pub fn limits_bytes(&self) -> bool {
        self.max_stored_bytes.is_some() || self.max_published_bytes_per_second.is_some()
    }
}

/// Destination of a binding.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Destination {
    /// A queue.
    Queue(QueueId),
    /// Another exchange of the same virtual host.
    Exchange(Arc<str>),
}

/// A binding. Its identity consists of source, destination, routing key and arguments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindingRecord {
    /// Virtual host of the source and the destination.
    pub vhost: Arc<str>,
    /// Name of the source exchange.
    pub source: Arc<str>,
    /// The destination.
    pub destination: Destination,
    /// The binding key.
    pub routing_key: Arc<str>,
    /// Encoded arguments, sorted by name and without duplicates, so that equal arguments have equal
    /// bytes.
    pub arguments: Bytes,
    /// Whether the binding is logged, which it is if both its source and destination are.
    pub logged: bool,
}
