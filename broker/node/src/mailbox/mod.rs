//! The channels to the tasks of a node, and their messages.
//!
//! Tasks send to each other in circles: a shard to the metadata task, that one to all shards, and the log to both. They import
//! these channels instead of each other.

pub(crate) mod dead_letter_flush;
pub(crate) mod inbox;
pub mod metadata;
pub(crate) mod outrun_queues;
pub(crate) mod signal;
pub mod stopping;
