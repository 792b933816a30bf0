//! The sidecar's size limits and timeouts. Times are in milliseconds unless the name says
//! otherwise.

use warren_amqp::limits::FRAME_MAX_DEFAULT;

pub use warren_amqp::limits::CHANNEL_MAX;

/// Maximum frame size on both sides, in bytes.
pub const FRAME_MAX: u32 = FRAME_MAX_DEFAULT;

/// Heartbeat interval that the sidecar proposes to applications, in seconds, as in RabbitMQ.
pub const APPLICATION_HEARTBEAT_SECS: u16 = 60;

/// Heartbeat interval on broker connections, in seconds. Replacing an unresponsive connection takes
/// at least three intervals, which must be less than the 10 seconds that a new leader waits for
/// consumers to resume.
pub const BROKER_HEARTBEAT_SECS: u16 = 3;

/// How long to keep an unresponsive connection if no broker answers a new one: twice the longest
/// election timeout.
pub const BROKER_SILENCE_MILLIS: u64 = 60_000;

/// How long an application has to send `connection.open` after connecting.
pub const HANDSHAKE_MILLIS: u64 = 10_000;

/// How long to wait for the broker before sending the application `connection.open-ok` anyway.
/// Client libraries time out the handshake (pika after 15 seconds).
pub const OPEN_MILLIS: u64 = 2_000;

/// Default for [`crate::Settings::accept_millis`].
pub const ACCEPT_MILLIS: u64 = 60_000;

/// How long to wait after an outage for other applications to redeclare the queues and exchanges
/// that this one uses.
pub const DECLARED_MILLIS: u64 = 15_000;

/// Default for [`crate::Settings::message_bytes`], matching the broker's default.
pub const MESSAGE_BYTES: u64 = 16 << 20;

/// Maximum unconfirmed publishes per channel. The broker only remembers the outcome of this many
/// for deduplication, so the application has to wait once it reaches the limit.
pub const UNCONFIRMED_PUBLISHES: usize = 8_192;

/// Maximum deliveries per connection that can be resumed after a reconnect. Any beyond that are
/// redelivered.
pub const CLAIMABLE_DELIVERIES: usize = 8_192;

/// How long to batch settlements before sending `claim.sync`.
pub const SYNC_MILLIS: u64 = 100;

/// Number of settlements that triggers an immediate `claim.sync`.
pub(crate) const SYNC_SETTLEMENTS: usize = 1_024;

/// High-water mark for unsent output to one side. Above it, the sidecar stops reading from the
/// other side.
pub const OUTPUT_BYTES: usize = 64 << 10;

/// Higher output limit for an application that is waiting for confirms. It leaves room for the
/// deliveries that the broker sent ahead of those confirms.
pub const HELD_OUTPUT_BYTES: usize = 8 << 20;

/// Memory limit, shared by all connections, for the exchanges, queues, bindings and consumers to
/// restore after a reconnect.
pub const DECLARATION_BYTES: usize = 8 << 20;

/// How long an application may stall in the middle of a message while other connections are waiting
/// for memory.
pub(crate) const TURN_MILLIS: u64 = 10_000;

/// Estimated memory usage of a consumer in bytes.
pub(crate) const CONSUMER_BYTES: usize = 512;

/// Estimated overhead of a pending request or publish on top of its frames, in bytes.
pub(crate) const ENTRY_BYTES: usize = 64;
