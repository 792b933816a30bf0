//! The channels between a node's tasks, and the messages they carry.
//!
//! Tasks communicate in cycles: shards send to the metadata task, it sends to all shards, and the
//! message log sends to both. They import this module instead of each other.

pub(crate) mod dead_letter_flush;
pub(crate) mod inbox;
pub mod metadata;
pub(crate) mod outrun_queues;
pub(crate) mod signal;
pub mod stopping;
