//! The sidecar: a proxy that accepts plain AMQP from a pod's applications on loopback, and connects
//! to the broker over TLS.
//!
//! The protocol logic lives in [`warren_sidecar_protocol::Connection`], and this crate does the IO
//! for it. Both `warren-sidecar` and `warren sidecar` parse [`Flags`] and call [`Flags::run`],
//! which returns after shutdown.
//!
//! `warren work` ([`WorkFlags`]) is here too, because it reaches the broker through the same relay.
//!
//! This crate doesn't depend on any of the server's crates.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `command`, `process` | command-line flags; signal handling |
//! | `listener` | the listening sockets for applications |
//! | `relay` | one task per application connection |
//! | `upstream`, `buffer` | connections to the broker; the shared memory budget |
//! | `token` | the pod's token |
//! | `work`, `http_delivery`, `worker` | `warren work`; the sidecar's own worker; how both connect |

mod buffer;
mod command;
mod http_delivery;
mod listener;
mod process;
mod relay;
mod token;
mod upstream;
mod work;
mod worker;

pub use command::Flags;
pub use work::WorkFlags;
