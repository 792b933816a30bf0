//! The AMQP state machine of the sidecar.
//!
//! ```text
//! application ──AMQP on loopback──▶ Connection ──AMQP over TLS──▶ broker
//!                               keeps what the broker has not confirmed
//! ```
//!
//! A [`Connection`] belongs to one connection of an application and outlives its connections to the
//! broker. After a reconnect it opens the channels again, restores declarations, prefetch limits and
//! consumers, and repeats all requests and publishes without an answer. The broker applies each
//! publish once, because every channel has a publisher ID and numbers its publishes.
//! The consumers also claim the messages that the application still holds, so that the broker does not deliver them again.
//!
//! The crate does no IO, reads no clock and draws no random numbers.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `connection` | the state of a connection and its inputs: the frames of either side, handshakes, publishes, requests, deliveries, settlements, and the frames after a reconnect |
//! | `channel` | the state of a channel, with unanswered publishes and requests |
//! | `claims`, `declarations`, `content`, `send_queue` | deliveries to claim after a reconnect; exchanges, queues and bindings that the broker can lose; messages that arrive in several frames; output for a socket |
//! | `error` | the reasons for which the sidecar closes a channel or a connection |
//! | [`limits`] | sizes and timeouts |

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod channel;
mod claims;
mod connection;
mod content;
mod declarations;
mod error;
pub mod limits;
mod send_queue;

pub use connection::{Connection, Output, Settings, UsedMemory};
pub use send_queue::SendQueue;
pub use warren_amqp::frame::PROTOCOL_HEADER;
