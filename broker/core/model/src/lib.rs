//! The vocabulary that the broker's state machines share: ids, messages, queue settings and the commands in the
//! message log.
//!
//! The crates built on it, `warren-topology`, `warren-queue`, `warren-session` and `warren-amqp091`, hold all of the
//! broker's rules. Like this one they are `no_std`: they do no I/O, and take time and random numbers as arguments.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | [`command`] | the format of a shard's commands in the log, and the [`Message`] in a publish command |
//! | [`queue_settings`] | the settings that the topology computes and a queue applies |
//! | [`header`], [`value_text`], [`stable_hash`], [`encoding`] | content header rewriting; formatting and hashing of field values; varints |
//! | [`limits`], [`time`], [`spare_capacity`] | shared limits, time, and the shrinking of lists |

#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod command;
pub mod encoding;
mod error;
pub mod header;
mod identity;
pub mod limits;
mod location;
pub mod queue_settings;
mod secret;
pub mod spare_capacity;
pub mod stable_hash;
pub mod time;
pub mod value_text;

pub use command::Message;
pub use error::Exception;
pub use identity::{ChannelKey, ClaimToken, ConnectionId, ConsumerKey, QueueId, ShardId};
pub use location::{Location, Place};
pub use secret::Secret;
pub use time::Instant;
