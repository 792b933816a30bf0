//! `[cluster]`: the other nodes of the cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::InvalidSettings;

/// The nodes of a cluster. All of them have the same log, and one of them serves clients.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ClusterConfig {
    /// Address for the connections of other nodes. Default: 127.0.0.1:5680.
    pub listen: SocketAddr,
    /// Names and ports of all nodes, such as `orders-0.orders-nodes:5680`. The list may contain this node.
    pub nodes: Vec<String>,
    /// True to bootstrap a new cluster if the data directory is empty. Set it on one node, and only at its first start.
    /// Other nodes join the cluster. Default: false.
    pub bootstrap: bool,
    /// True to receive the leader's records compressed with LZ4. This saves traffic between zones, and needs CPU
    /// time on both nodes. Default: false.
    pub compression: bool,
    /// Seconds for which nodes wait for a silent leader, and a leader for a silent majority, 1 to 30. Clients keep their
    /// connections during a shorter stall. Default: 5.
    pub election_timeout_seconds: u64,
    /// If a restarted node can't prove that its volume is current, elect no leader until all nodes answer or an administrator
    /// recovers the cluster. Default: false, which continues with a majority after 15 seconds.
    pub wait_for_all_nodes: bool,
    /// Certificate of this node for connections between nodes, followed by its intermediate certificates. Required
    /// unless all nodes run on this host.
    pub certificate: Option<PathBuf>,
    /// The private key of the certificate.
    pub key: Option<PathBuf>,
    /// The CA of all nodes' certificates. Use a CA that signs no other certificates.
    pub ca: Option<PathBuf>,
    /// A file with the secret by which nodes without certificates authenticate each other. A node creates a missing
    /// file. Default: `.warren/cluster-secret` in the home directory.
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
                "needs cluster.key and cluster.ca, too",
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
            0 => "a silent leader can still serve clients for one second",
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
