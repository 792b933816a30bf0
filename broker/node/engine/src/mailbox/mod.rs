//! The channels between a node's tasks, and the messages they carry.
//!
//! Tasks communicate in cycles: shards send to the metadata task, it sends to all shards, and the
//! message log sends to both. They import this module instead of each other.

pub mod dead_letter_flush;
pub mod inbox;
pub(crate) mod lagging_queues;
pub mod metadata;
pub mod queue_messages;
pub mod signal;
pub mod stopping;
pub mod tail;
