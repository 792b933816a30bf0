//! The setting `default_queue_type`.

use serde::{Deserialize, Serialize};

/// The queue type to use when a client declares a queue without one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DefaultQueueType {
    /// Classic queues.
    #[default]
    Classic,
    /// Quorum queues.
    Quorum,
    /// Streams.
    Stream,
}
