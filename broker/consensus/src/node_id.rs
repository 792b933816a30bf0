//! The identity of a member of the cluster.

use serde::{Deserialize, Serialize};

/// A member of the cluster. Its number is stored with the data and never reused for an empty disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);
