//! Requests and responses for cluster membership.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::problems::Problem;

/// Lists the [`Member`]s. `DELETE` on `{PATH}/{node}` removes one.
pub const PATH: &str = "/api/warren/members";

/// Takes a [`MembersLimit`].
pub const LIMIT_PATH: &str = "/api/warren/members-limit";

/// Transfers leadership.
pub const LEADERSHIP_TRANSFER_PATH: &str = "/api/warren/transfer-leadership";

/// A node of the cluster, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Member {
    /// The node ID. A string, because JavaScript can't represent 64-bit integers.
    pub node: String,
    /// Such as `warren@orders-2`.
    #[serde(default)]
    pub name: String,
    /// Host and port, as in `cluster.nodes`. Unknown until the node has connected to this leader.
    pub address: Option<String>,
    /// The Warren version that the node runs, if known.
    pub release: Option<String>,
    /// The node's part in replication.
    pub role: Role,
    /// How many records the node is behind the leader.
    pub lag: u64,
    /// Whether the node responds to heartbeats.
    pub answers: bool,
    /// Whether the node has stored a record since it started, and so counts towards the quorum.
    #[serde(default)]
    pub is_proven: bool,
    /// The node's health issues.
    #[serde(default)]
    pub problems: Vec<Problem>,
    /// The length of `cluster.nodes`. Only the leader reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listed_nodes: Option<usize>,
}

/// A node's part in replication.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(feature = "schema", schemars(rename = "MemberRole"))]
pub enum Role {
    /// Serves all clients.
    Leader,
    /// Replicates the log and votes.
    Follower,
    /// Is still catching up, and doesn't vote.
    Learner,
    /// A value that only a newer broker knows.
    #[serde(other)]
    #[cfg_attr(feature = "schema", schemars(skip))]
    Unknown,
}

impl fmt::Display for Role {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

/// The body of a `PUT` to `/api/warren/members-limit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MembersLimit {
    /// The maximum number of nodes, or 0 for as many as `cluster.nodes` lists.
    pub value: u64,
}
