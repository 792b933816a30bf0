//! The operating system for the broker, its sidecar and its command line: threads, time, logs and sockets.
//!
//! This crate knows nothing of queues, and imports no other crate of Warren. A binary calls [`logging::init`] first, and keeps
//! the guard until it ends. The other modules need no setup.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `https_client`, `socket` | requests to other servers; reads and writes of a stream, with buffers that idle connections do not keep |
//! | `random` | random numbers for the state machines |
//! | `logging` | log lines on standard error, and their filter |
//! | `blocking`, `sync`, `timer`, `wall_clock` | threads for blocking work; locks without poisoning; a timer for deadlines that often change; the time of day |
//! | `limits` | sizes and timeouts of these modules |

pub mod blocking;
pub mod https_client;
pub mod limits;
pub mod logging;
pub mod random;
pub mod socket;
pub mod sync;
pub mod timer;
pub mod wall_clock;
