//! What a node's memory is used for, and by whom. All sizes are in bytes.

use serde::{Deserialize, Serialize};

/// The memory of the node that serves the queues.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemoryReport {
    /// The memory limit of the process.
    pub limit: u64,
    /// The memory alarm starts when `in_use` and `backlog_reserve` add up to this.
    pub watermark: u64,
    /// Resident memory, without the allocator's free pages.
    pub in_use: u64,
    /// How much queued messages can still grow when they are delivered, requeued or checkpointed.
    pub backlog_reserve: u64,
    /// The classes of the memory budget.
    pub classes: Vec<ClassMemory>,
    /// The virtual hosts that use the most, largest first.
    pub vhosts: Vec<VhostMemory>,
    /// The connections that use the most, largest first.
    pub connections: Vec<ConnectionMemory>,
}

/// One purpose for which memory is budgeted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClassMemory {
    /// The name of the class, such as `output`.
    pub name: String,
    /// What it holds.
    pub used: u64,
    /// What it may hold right now. This shrinks as the node fills up.
    pub limit: u64,
}

/// The memory of a virtual host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct VhostMemory {
    /// The virtual host.
    pub name: String,
    /// Its queued messages.
    pub messages: u64,
    /// Its exchanges, queues and bindings.
    pub topology: u64,
    /// Its connections and shovels, with their buffers.
    pub clients: u64,
}

/// The memory of a connection, including its channels, consumers and buffers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ConnectionMemory {
    /// The connection's name.
    pub name: String,
    /// Its virtual host.
    pub vhost: String,
    /// Its user.
    pub user: String,
    /// What it holds.
    pub used: u64,
}
