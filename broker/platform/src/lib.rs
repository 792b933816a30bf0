//! Operating system services shared by the broker, the sidecar and the CLI: threads, time, logging
//! and sockets.
//!
//! This crate knows nothing about queues and depends on no other Warren crate. A binary should call
//! [`logging::init`] first and hold the guard until it exits. The other modules need no setup.
//!
//! # Modules
//!
//! | modules | purpose |
//! | --- | --- |
//! | `https_client`, `socket` | outgoing HTTP requests; stream I/O with buffers shared between connections |
//! | `random` | random numbers for the state machines |
//! | `logging` | filtered logging to standard error |
//! | `blocking`, `timer`, `wall_clock` | threads for blocking work; a timer for frequently changing deadlines; wall-clock time |
//! | `duration` | parsing durations in flags |
//! | `limits` | sizes and timeouts for these modules |

pub mod blocking;
pub mod duration;
pub mod https_client;
pub mod limits;
pub mod logging;
pub mod random;
pub mod socket;
pub mod timer;
pub mod wall_clock;
