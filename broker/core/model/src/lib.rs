//! The broker's core logic, as sans-I/O state machines.
//!
//! This crate does no I/O, never reads a clock or generates random numbers, and spawns no tasks.
//! Callers pass in whatever it needs as plain values. It is `no_std`, and `warren-amqp` is the only
//! Warren crate it depends on.
//!
//! # Order of calls
//!
//! Each state machine has a single owner, which forwards its outputs to the others. A persistent
//! message takes this path:
//!
//! 1. [`Session::receive`](session::Session::receive) decodes the bytes of a connection, and routes the publish with a
//!    snapshot of the [`Topology`](topology::Topology).
//! 2. [`SessionOutput::next_shard_inputs`](session::SessionOutput::next_shard_inputs) returns the inputs for each shard. The
//!    owner of the shard calls [`Shard::tick`](queue::Shard::tick) with the time, and then [`Shard::handle`](queue::Shard::handle).
//! 3. [`Shard::take_entry`](queue::Shard::take_entry) returns the commands for the log. After their commit,
//!    [`Shard::committed`](queue::Shard::committed) enqueues the message and delivers it.
//! 4. [`Session::handle_shard_event`](session::Session::handle_shard_event) turns the shard's
//!    events into confirms and deliveries.
//!
//! A declaration goes from the session to [`Topology::prepare`](topology::Topology::prepare). Its caller logs and
//! [applies](topology::Topology::apply) the changes, and answers with
//! [`Session::handle_metadata_answer`](session::Session::handle_metadata_answer).
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | [`dead_letter`] | the router that takes dead letters and delayed messages to their next queues |
//! | [`session`] | one AMQP connection. Its outputs are frames, shard inputs and topology requests |
//! | `shard_inputs` | the batches in which sessions and the router publish to shards |
//! | [`topology`], [`queue`] | virtual hosts, exchanges, bindings and permissions; the queues of one shard with their messages and consumers |
//! | `body_reader` | [`BodyReader`], through which a shard reads the log |
//! | [`command`] | the format of a shard's commands in the log, and the [`Message`] in a publish command |
//! | `queue_settings`, `location` | the settings that the topology computes and a queue applies; places in the log |
//! | `header`, `value_text`, `stable_hash`, `encoding` | content header rewriting; formatting and hashing of field values; varints |
//! | `identity`, `error`, [`limits`], `time`, `secret`, `spare_capacity` | ids, AMQP exceptions, limits, time, passwords, and the shrinking of lists |

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod body_reader;
pub mod command;
pub mod dead_letter;
mod encoding;
mod error;
#[cfg(test)]
mod fake_log;
mod header;
mod identity;
pub mod limits;
mod location;
pub mod queue;
mod queue_settings;
mod secret;
pub mod session;
mod shard_inputs;
mod spare_capacity;
mod stable_hash;
mod time;
pub mod topology;
mod value_text;

pub use body_reader::{BodyReader, MemoryPurpose};
pub use command::Message;
pub use error::Exception;
pub use identity::{ChannelKey, ClaimToken, ConnectionId, ConsumerKey, QueueId, ShardId};
pub use location::{Location, Place};
pub use secret::Secret;
pub use time::Instant;
