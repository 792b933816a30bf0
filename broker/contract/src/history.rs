//! Recent samples for charts. Each field is an array with one value per sample, a third the size of an array of objects.

use serde::{Deserialize, Serialize};

/// Rates and queue depths over time.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MessageHistory {
    /// Sample times in Unix milliseconds.
    pub at: Vec<u64>,
    /// Messages published per second.
    pub publish: Vec<f64>,
    /// Messages delivered per second.
    pub deliver: Vec<f64>,
    /// Messages acknowledged per second.
    pub ack: Vec<f64>,
    /// Messages waiting for a consumer.
    pub messages_ready: Vec<u64>,
    /// Messages delivered but not yet acknowledged.
    pub messages_unacknowledged: Vec<u64>,
}

/// A queue's rates and totals over the last hour.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct QueueHistory {
    /// The queue's rates and depth.
    #[serde(flatten)]
    pub messages: MessageHistory,
    /// Pods of the queue's autoscaled consumers, or null where the count is unknown. Absent unless the queue is autoscaled.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pods: Vec<Option<u32>>,
}

/// The node's rates and totals over the last hour.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct NodeHistory {
    /// The time between samples.
    pub interval_ms: u64,
    /// Summed over all queues.
    #[serde(flatten)]
    pub messages: MessageHistory,
    /// Open connections.
    pub connections: Vec<u64>,
    /// Commit latency.
    pub commit_ms: Vec<f64>,
}
