//! Prevents a second cluster from forming among the configured nodes, and reports one if it does.
//!
//! Without this check, a node with `cluster.bootstrap` would create a new cluster after losing its volume. Clients behind a load
//! balancer would then reach different queues with the same names.

use futures::future::join_all;
use tokio::sync::watch;
use tracing::warn;
use warren_config::ClusterConfig;
use warren_contract::survey::LogState;
use warren_replication::MemberFile;
use warren_telemetry::problems::{ProblemKind, Problems};

use super::LocalNode;
use super::member_file::random_id;
use super::peers::Dialer;

/// Returns whether a new node may create a cluster, which requires that no configured node reports existing data.
pub(super) async fn may_bootstrap(
    settings: &watch::Receiver<ClusterConfig>,
    problems: &Problems,
) -> bool {
    let dialer = Dialer::new(settings, &MemberFile::new(random_id()), problems.clone());
    let addresses = settings.borrow().nodes.clone();
    let states = join_all(addresses.iter().map(|address| dialer.ask_state(address))).await;
    for (address, state) in addresses.iter().zip(states) {
        if state.is_some_and(|state| state.log != LogState::Empty) {
            warn!(
                address,
                "cluster.bootstrap is set, but another node has data; joining its cluster. Remove the setting"
            );
            return false;
        }
    }
    true
}

impl LocalNode {
    /// Records whether the node at `address` belongs to a different cluster, and updates the health issue that lists such nodes.
    pub(super) fn note_cluster_of(&self, address: &str, is_other: bool) {
        let mut foreign = self.peers.in_other_clusters.lock();
        if is_other {
            foreign.insert(address.to_owned());
        } else {
            foreign.remove(address);
        }
        foreign.retain(|address| self.dialer.settings.borrow().nodes.contains(address));
        let problems = &self.dialer.problems;
        if foreign.is_empty() {
            return problems.clear(ProblemKind::SecondCluster);
        }
        let addresses: Vec<&str> = foreign.iter().map(String::as_str).collect();
        let message = format!(
            "cluster.nodes lists nodes of another cluster, so clients can reach different queues with the same names: {}. \
             Choose the cluster to keep, and move the other cluster's messages to it with `warren move`. Then restart the \
             other cluster's nodes with empty data directories",
            addresses.join(", ")
        );
        problems.set(ProblemKind::SecondCluster, message);
    }
}
