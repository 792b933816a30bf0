//! The name of the cluster, which administrators can change.

use warren_contract::node;
use warren_topology::Topology;

/// The global parameter with the cluster's name.
pub const CLUSTER_NAME: &str = "cluster_name";

/// Returns the cluster's name. The default is the node's name.
pub fn cluster_name(topology: &Topology) -> String {
    let given = topology
        .global_parameters()
        .find(|(name, _)| &***name == CLUSTER_NAME);
    let text = given.and_then(|(_, value)| serde_json::from_str::<String>(value).ok());
    text.unwrap_or_else(|| node::name().to_owned())
}
