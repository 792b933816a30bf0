//! The sidecar's AMQP state machine, which hides broker outages from applications.
//!
//! ```text
//! application ──AMQP on loopback──▶ Connection ──AMQP over TLS──▶ broker
//!                               keeps what the broker has not confirmed
//! ```
//!
//! A [`Connection`] represents one application connection and outlives its connections to the
//! broker. After a reconnect it reopens the channels, restores declarations, prefetch limits and
//! consumers, and replays all pending requests and publishes. The broker deduplicates replayed
//! publishes using each channel's publisher ID and publish numbers. Consumers also resume the
//! deliveries that the application still holds, so that the broker doesn't redeliver them.
//!
//! The crate is sans-IO: the caller supplies the bytes, the time and the random seed.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `connection` | the state machine: frame dispatch, handshakes, publishes, requests, deliveries, settlements and reconnects |
//! | `channel` | per-channel state, including pending publishes and requests |
//! | `claims`, `declarations`, `content`, `send_queue` | deliveries to resume; exchanges, queues and bindings to redeclare; message reassembly; socket output buffers |
//! | `error` | errors that close a channel or a connection |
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
