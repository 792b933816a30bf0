//! Requests and responses for drains, which stop deliveries to one client so that it can shut down cleanly.

use serde::{Deserialize, Serialize};

/// Lists the [`Drain`]s. `PUT` on `{PATH}/{client}` takes a [`DrainRequest`], and `DELETE` ends the drain.
pub const PATH: &str = "/api/warren/drains";

/// Starts or renews a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrainRequest {
    /// Deliveries resume after this long.
    pub seconds: u64,
    /// The queues to drain. By default, all except exclusive and auto-delete queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queues: Option<Vec<SelectedQueues>>,
}

/// Selects queues by either `name` or `pattern`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SelectedQueues {
    /// The virtual host.
    pub vhost: String,
    /// The exact name of a queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// A name in which `*` is a wildcard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pattern: Option<String>,
}

impl SelectedQueues {
    /// Selects by pattern or by name.
    pub fn new(vhost: &str, text: &str, is_pattern: bool) -> Self {
        Self {
            vhost: vhost.to_owned(),
            name: (!is_pattern).then(|| text.to_owned()),
            pattern: is_pattern.then(|| text.to_owned()),
        }
    }
}

/// The response to starting or renewing a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DrainProgress {
    /// The pod UID or IP address.
    pub client: String,
    /// Deliveries resume after this long.
    pub seconds: u64,
    /// Whether the client was already being drained.
    pub renewed: bool,
    /// Messages from the drained queues that the client still holds.
    pub unacked: u64,
    /// The client's open connections.
    pub connections: usize,
    /// Changes with a restart or leader change, which ends all drains.
    pub node_started_ms: u64,
}

/// An active drain.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Drain {
    /// The pod UID or IP address.
    pub client: String,
    /// Time until deliveries resume, rounded up.
    pub seconds: f64,
}
