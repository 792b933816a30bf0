//! Health issues, as `/api/warren/problems` lists them.

use serde::{Deserialize, Serialize};

/// Lists the [`Problem`]s of all nodes.
pub const PATH: &str = "/api/warren/problems";

/// A health issue that an administrator has to fix. Followers also send these to their leader.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Problem {
    /// The affected node, such as `warren@orders-2`. Left out inside a node's own list of problems.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Such as `volume_full`. A string, because each release may add kinds.
    pub kind: String,
    /// What is affected, why, and how to fix it.
    pub message: String,
    /// When the issue began, in Unix seconds.
    pub since: i64,
    /// Whether the node has stopped storing new messages. If so, no other node should be stopped.
    #[serde(default)]
    pub lacks_messages: bool,
}
