//! All limits of the sidecar. Times are in milliseconds.

use warren_amqp::limits::FRAME_MAX_DEFAULT;

pub use warren_amqp::limits::CHANNEL_MAX;

/// Frame size for both sides in bytes.
pub const FRAME_MAX: u32 = FRAME_MAX_DEFAULT;

/// Heartbeat interval that the sidecar proposes to applications, in seconds, as in RabbitMQ.
pub const APPLICATION_HEARTBEAT_SECS: u16 = 60;

/// Heartbeat interval to the broker, in seconds. The sidecar replaces a silent connection after three intervals at the earliest.
/// That must be less than the 10 seconds for which a new leader waits for claims.
pub const BROKER_HEARTBEAT_SECS: u16 = 3;

/// Time for which the sidecar keeps a silent connection while no broker answers a new one. It is twice the longest
/// election timeout.
pub const BROKER_SILENCE_MILLIS: u64 = 60_000;

/// Time for an application from its connect to `connection.open`.
pub const HANDSHAKE_MILLIS: u64 = 10_000;

/// Time after which an application gets `connection.open-ok` although the broker has not accepted it yet.
/// Client libraries limit the time of the handshake, pika to 15 seconds.
pub const OPEN_MILLIS: u64 = 2_000;

/// Default for [`crate::Settings::accept_millis`].
pub const ACCEPT_MILLIS: u64 = 60_000;

/// Time after an outage in which other applications can declare the queues and exchanges that an
/// application uses.
pub const DECLARED_MILLIS: u64 = 15_000;

/// Default for [`crate::Settings::message_bytes`], the default of the broker.
pub const MESSAGE_BYTES: u64 = 16 << 20;

/// Unconfirmed publishes of a channel. The broker remembers the outcome of this number of publishes,
/// so an application that has more of them waits.
pub const UNCONFIRMED_PUBLISHES: usize = 8_192;

/// Deliveries of a connection that the sidecar can claim after a reconnect. The broker delivers further ones again.
pub const CLAIMABLE_DELIVERIES: usize = 8_192;

/// Time after a settlement at which the sidecar asks the broker for its commit.
pub const SYNC_MILLIS: u64 = 100;

/// Settlements for whose commit the sidecar asks at once.
pub(crate) const SYNC_SETTLEMENTS: usize = 1_024;

/// Unsent output to one side. Above it, the sidecar stops reading from the other side.
pub const OUTPUT_BYTES: usize = 64 << 10;

/// Unsent output to an application that has to wait for confirms. It covers the deliveries that the broker
/// sends before the confirms.
pub const HELD_OUTPUT_BYTES: usize = 8 << 20;

/// Memory for exchanges, queues, bindings and consumers that a reconnect restores. All connections share it.
pub const DECLARATION_BYTES: usize = 8 << 20;

/// Time in which an application has to send more of an incomplete message, while others wait for its memory.
pub(crate) const TURN_MILLIS: u64 = 10_000;

/// Estimated memory of a consumer in bytes.
pub(crate) const CONSUMER_BYTES: usize = 512;

/// Estimated memory of a request or publish besides its frames, in bytes.
pub(crate) const ENTRY_BYTES: usize = 64;
