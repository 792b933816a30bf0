//! `[cluster]`: the other nodes of the cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;

/// Clustering. Every node holds a replica of the message log, and the leader serves all clients.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterConfig {
    /// Address to listen on for connections from other nodes. Default: 127.0.0.1:5680.
    pub listen: SocketAddr,
    /// Host names and ports of all nodes, such as `orders-0.orders-nodes:5680`. The list may include this node.
    pub nodes: Vec<String>,
    /// Creates a new cluster if the data directory is empty. Set this on exactly one node, for its first start only;
    /// the other nodes join it. Default: false.
    pub bootstrap: bool,
    /// Asks the leader to compress replication traffic to this node with LZ4. Saves cross-zone traffic at the cost of
    /// CPU on both nodes. Default: false.
    pub compression: bool,
    /// How long followers wait for an unresponsive leader, and a leader for an unresponsive majority, in seconds.
    /// Clients stay connected through shorter stalls. Range: 1 to 30. Default: 5.
    pub election_timeout_seconds: u64,
    /// If a restarted node can't prove that its volume is current, elect no leader until all nodes answer or an administrator
    /// recovers the cluster. Default: false, which continues with a majority after 15 seconds.
    pub wait_for_all_nodes: bool,
    /// This node's certificate for connections between nodes, followed by any intermediates. Required unless all nodes
    /// run on the same host.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key.
    pub key: Option<PathBuf>,
    /// The CA that signs the node certificates. Use a dedicated CA, because any certificate that it signs is trusted as
    /// a node.
    pub ca: Option<PathBuf>,
    /// File with the shared secret that nodes without certificates use to authenticate each other. Created if missing.
    /// Default: `.warren/cluster-secret` in the home directory.
    pub secret_file: Option<PathBuf>,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        Self {
            listen: (Ipv4Addr::LOCALHOST, 5680).into(),
            nodes: Vec::new(),
            bootstrap: false,
            compression: false,
            election_timeout_seconds: 5,
            wait_for_all_nodes: false,
            certificate: None,
            key: None,
            ca: None,
            secret_file: None,
        }
    }
}

impl ClusterConfig {
    /// Returns [`Self::election_timeout_seconds`] as a duration.
    pub fn election_timeout(&self) -> Duration {
        Duration::from_secs(self.election_timeout_seconds)
    }

    pub(super) fn check(&self, invalid: &mut InvalidSettings) {
        self.check_election_timeout(invalid);
        let Self {
            listen,
            nodes,
            certificate,
            key,
            ca,
            secret_file,
            ..
        } = self;
        for node in nodes {
            if !is_address(node) {
                let text = format!(
                    "contains {node:?}; must be a host name and a port, such as orders-0:5680"
                );
                invalid.add("cluster.nodes", text);
            }
        }
        let files = [certificate, key, ca];
        let count = files.iter().filter(|file| file.is_some()).count();
        if count > 0 && count < files.len() {
            invalid.add(
                "cluster.certificate",
                "needs both cluster.key and cluster.ca",
            );
        }
        if count > 0 && secret_file.is_some() {
            let text = "has no effect with cluster.certificate; remove one of them";
            invalid.add("cluster.secret_file", text);
        }
        if count == 0 && !listen.ip().is_loopback() {
            let text = "must be a loopback address, because cluster.certificate is not set";
            invalid.add("cluster.listen", text);
        }
    }

    fn check_election_timeout(&self, invalid: &mut InvalidSettings) {
        let seconds = self.election_timeout_seconds;
        let reason = match seconds {
            0 => "an unresponsive leader may keep serving clients for one second",
            1..=30 => return,
            _ => "clients and probes do not wait longer for a leader",
        };
        let text = format!("is {seconds}; must be from 1 to 30, because {reason}");
        invalid.add("cluster.election_timeout_seconds", text);
    }
}

fn is_address(node: &str) -> bool {
    node.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
}
