//! The topology version, which lets a reconciling client skip its checks while nothing has changed.

use serde::{Deserialize, Serialize};

/// Returns the [`TopologyVersion`].
pub const PATH: &str = "/api/warren/topology";

/// Identifies the current set of declared objects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopologyVersion {
    /// Changes with each declaration, deletion and restart. Only compare it for equality.
    pub version: String,
}
