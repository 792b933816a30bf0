//! The sidecar: a proxy that accepts plain AMQP from a pod's applications on loopback, and connects
//! to the broker over TLS.
//!
//! The protocol logic lives in [`warren_sidecar_protocol::Connection`], and this crate does the IO
//! for it. Both `warren-sidecar` and `warren sidecar` parse [`Flags`] and call [`Flags::run`],
//! which returns after shutdown.
//!
//! This crate depends on the protocol crates and `warren-platform`, but not on any of the server's
//! crates.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `command` | command-line flags and signal handling |
//! | `listener` | the listening sockets for applications |
//! | `relay` | one task per application connection |
//! | `upstream`, `buffer` | connections to the broker; the shared memory budget |
//! | `token` | the pod's token |

mod buffer;
mod command;
mod listener;
mod relay;
mod token;
mod upstream;

pub use command::Flags;
