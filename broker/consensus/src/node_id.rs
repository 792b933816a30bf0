//! Node identity.

use serde::{Deserialize, Serialize};

/// Identifies a cluster member. The id is stored on the node's volume, so a node with an empty volume always gets a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);
