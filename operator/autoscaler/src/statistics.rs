//! The broker's queue statistics: the autoscaler's input.

pub use warren_contract::statistics::{Peer, Statistics};

use crate::queue_selector::QueueSelector;

/// A line in the stream of statistics.
#[derive(Clone, Debug, PartialEq)]
pub enum Line {
    /// The statistics of a queue changed.
    Queue {
        /// Virtual host of the queue.
        vhost: String,
        /// Name of the queue.
        name: String,
        /// Statistics of the queue, or `None` if it does not exist.
        statistics: Option<Statistics>,
    },
    /// The set of queues matching a pattern changed. Sent after the statistics of any new queues.
    Pattern {
        /// The pattern.
        selector: QueueSelector,
        /// Names of its queues.
        queues: Vec<String>,
        /// True if more queues match than the broker reports.
        is_truncated: bool,
    },
    /// The statistics of all queues are unchanged.
    Alive,
}

impl Line {
    /// Returns whether the line is about one of these queues, or about all queues.
    pub fn concerns<'a>(&self, queues: impl IntoIterator<Item = &'a QueueSelector>) -> bool {
        let mut queues = queues.into_iter();
        match self {
            Self::Alive => true,
            Self::Queue { vhost, name, .. } => queues.any(|queue| queue.matches(vhost, name)),
            Self::Pattern { selector, .. } => queues.any(|queue| queue == selector),
        }
    }
}
