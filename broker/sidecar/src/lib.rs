//! The sidecar: plain AMQP on loopback addresses for the applications of a pod, and TLS to the broker.
//!
//! [`warren_sidecar_protocol::Connection`] decides, and this crate moves its bytes. A binary parses [`Flags`] and calls
//! [`Flags::run`], which returns when the sidecar has stopped. Both `warren-sidecar` and `warren sidecar` do so.
//!
//! This crate imports the protocol and `warren-platform`, and no crate of the server.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `command` | the flags, and the signals that stop the sidecar |
//! | `listener` | the ports for applications |
//! | `relay` | a task for each connection of an application |
//! | `upstream`, `buffer` | connections to the broker; the limit of memory |
//! | `token` | the pod's token |

mod buffer;
mod command;
mod listener;
mod relay;
mod token;
mod upstream;

pub use command::Flags;
