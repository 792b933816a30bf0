//! Detects failed nodes in a RabbitMQ cluster.
//!
//! The remaining nodes keep answering, but their lists can omit the failed node's queues, bindings and clients. So during an
//! outage, a missing object hasn't necessarily been deleted, and a source that looks empty may still hold messages.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use serde::Deserialize;

use crate::source::Source;

/// The reason why the lists of the source may be incomplete.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Outage {
    #[error(
        "node {node} of the source is down or cut off, so its queues, bindings and clients are unknown. Start it, or remove it with \
         `rabbitmqctl forget_cluster_node`"
    )]
    Node { node: String },
    #[error(
        "virtual host '{vhost}' is not running on node {node} of the source, so its queues and bindings are unknown. Wait until the \
         node has started, or use `rabbitmqctl restart_vhost`"
    )]
    Vhost { vhost: String, node: String },
}

#[derive(Deserialize)]
struct Node {
    name: String,
    running: bool,
}

/// RabbitMQ lists a virtual host without any field while it deletes it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Vhost {
    name: String,
    /// The state on each running node.
    cluster_state: BTreeMap<String, String>,
}

impl Outage {
    /// Checks the nodes of the source and its `selected` virtual hosts, or all if there is none.
    pub(crate) async fn find(source: &Source, selected: &BTreeSet<String>) -> Result<Option<Self>> {
        // The leader of a Warren has all objects.
        if source.overview().await?.is_warren() {
            return Ok(None);
        }
        let nodes: Vec<Node> = source
            .list("/api/nodes?disable_stats=true&columns=name,running")
            .await?;
        if let Some(node) = nodes.into_iter().find(|it| !it.running) {
            return Ok(Some(Self::Node { node: node.name }));
        }
        // RabbitMQ 3 reports a node as running before it has recovered its queues and their bindings.
        let mut vhosts: Vec<Vhost> = source
            .list("/api/vhosts?disable_stats=true&columns=name,cluster_state")
            .await?;
        vhosts.retain(|it| selected.is_empty() || selected.contains(&it.name));
        for Vhost {
            name,
            cluster_state,
        } in vhosts
        {
            if let Some((node, _)) = cluster_state
                .into_iter()
                .find(|(_, state)| state != "running")
            {
                return Ok(Some(Self::Vhost { vhost: name, node }));
            }
        }
        Ok(None)
    }
}
