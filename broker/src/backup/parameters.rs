//! The state of a restore, a demotion or a refused backup that all nodes of a cluster need. It is stored in global parameters.
//!
//! Each value contains the id of its cluster. So it has no effect in a cluster that has restored or imported it.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tracing::warn;
use warren_core::ConnectionId;
use warren_core::session::MetadataRequest;
use warren_core::topology::{Action, Administration, Identity, Request, Topology, Vhost};

use super::manifest::cluster_name;
use super::restore::{remove_if_present, replace_file};
use crate::node::Shared;
use crate::random::random;

/// The parameter with [`Restored`].
const RESTORED: &str = "warren_restored";

/// The parameter that keeps shovels and the migration from running after a restore.
pub const SHOVELS_STOPPED: &str = "warren_shovels_stopped";

/// The parameter of a cluster that serves no clients, because a standby takes over.
const DEMOTED: &str = "warren_demoted";

/// The parameter of a cluster whose log differs from its backup. Its nodes may delete the segment that proves it.
const DIVERGED: &str = "warren_backup_diverged";

/// The file in the data directory with [`Restored`], until the log has it.
const RESTORED_FILE: &str = "restored.json";

/// Reason why the shovels of a restored cluster do not run.
pub(crate) const SHOVELS_STOPPED_REASON: &str = "shovels are stopped after a restore, because those of the original broker may \
     still run. To start them, run `warren-broker backup start-shovels`";

/// The origin of a restored cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Restored {
    /// Id of the new cluster.
    pub(super) cluster: String,
    pub(super) source: String,
    /// The restored moment, in RFC 3339.
    pub(super) time: String,
    pub(super) takeover: Takeover,
}

/// The reason why a cluster began with the messages of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Takeover {
    /// A restore. The other cluster may still run.
    Restore,
    /// A standby has accepted the token of the other cluster, and has all its messages.
    Planned,
    /// A standby has taken over without a token.
    Forced,
}

impl Restored {
    pub(super) fn save(&self, data_dir: &Path) -> anyhow::Result<()> {
        replace_file(data_dir, RESTORED_FILE, &serde_json::to_vec(self)?)
    }
}

/// Writes the origin of a restored data directory to the log, at its first start.
///
/// # Errors
/// The parameters cannot be stored, so that the shovels would start.
pub(crate) async fn record_restore(data_dir: &Path, shared: &Shared) -> anyhow::Result<()> {
    let path = data_dir.join(RESTORED_FILE);
    let Ok(bytes) = fs::read(&path) else {
        return Ok(());
    };
    let restored: Restored = serde_json::from_slice(&bytes)
        .with_context(|| format!("cannot read {}", path.display()))?;
    let topology = shared.topology.load_full();
    let mut shovels = topology.vhosts().flat_map(Vhost::shovels);
    let moves_messages = shovels.next().is_some() || topology.migration().is_some();
    if moves_messages && restored.takeover == Takeover::Restore {
        let value = json!({"cluster": restored.cluster});
        change(shared, put(SHOVELS_STOPPED, &value)).await?;
        warn!("{SHOVELS_STOPPED_REASON}");
    }
    change(shared, put(RESTORED, &json!(restored))).await?;
    Ok(remove_if_present(&path)?)
}

/// Returns the origin of a restored cluster: `source`, `time` and `takeover`.
pub(crate) fn restored(topology: &Topology, cluster_id: u128) -> Option<Json> {
    let mut value = find(topology, RESTORED, cluster_id)?;
    value.as_object_mut()?.remove("cluster");
    Some(value)
}

/// Returns whether shovels and the migration must not run.
pub(crate) fn are_shovels_stopped(shared: &Shared) -> bool {
    let topology = shared.topology.load();
    shared.demotion.is_some() || find(&topology, SHOVELS_STOPPED, shared.cluster_id).is_some()
}

/// Returns the id of the cluster's demotion.
pub(crate) fn demotion(topology: &Topology, cluster_id: u128) -> Option<String> {
    let value = find(topology, DEMOTED, cluster_id)?;
    Some(value["id"].as_str()?.to_owned())
}

/// Returns the change that begins a demotion.
pub(crate) fn demote(cluster_id: u128) -> Administration {
    let id = format!("{:016x}", random() as u64);
    put(
        DEMOTED,
        &json!({"cluster": cluster_name(cluster_id), "id": id}),
    )
}

/// Returns the change that ends a demotion.
pub(crate) fn end_demotion() -> Administration {
    Administration::DeleteGlobalParameter {
        name: DEMOTED.to_owned(),
    }
}

/// Waits until a demotion begins or ends. The node then has to start again.
pub(crate) async fn demotion_changed(shared: &Shared) {
    let mut changes = shared.shovel_changes.subscribe();
    while demotion(&shared.topology.load(), shared.cluster_id) == shared.demotion {
        // The sender is a field of `shared`.
        let _ = changes.changed().await;
    }
}

/// Returns the destination whose backup differs from the cluster's log.
pub(super) fn diverged_from(shared: &Shared) -> Option<String> {
    let value = find(&shared.topology.load(), DIVERGED, shared.cluster_id)?;
    Some(value["destination"].as_str()?.to_owned())
}

/// Changes the result of [`diverged_from`] on all nodes.
pub(super) async fn set_diverged_from(
    shared: &Shared,
    destination: Option<&str>,
) -> anyhow::Result<()> {
    if diverged_from(shared).as_deref() == destination {
        return Ok(());
    }
    let cluster = cluster_name(shared.cluster_id);
    let administration = match destination {
        Some(destination) => put(
            DIVERGED,
            &json!({"cluster": cluster, "destination": destination}),
        ),
        None => Administration::DeleteGlobalParameter {
            name: DIVERGED.to_owned(),
        },
    };
    change(shared, administration).await
}

fn find(topology: &Topology, name: &str, cluster_id: u128) -> Option<Json> {
    let mut parameters = topology.global_parameters();
    let (_, value) = parameters.find(|(other, _)| &***other == name)?;
    let value: Json = serde_json::from_str(value).ok()?;
    (value["cluster"] == cluster_name(cluster_id)).then_some(value)
}

fn put(name: &str, value: &Json) -> Administration {
    Administration::PutGlobalParameter {
        name: name.to_owned(),
        value: value.to_string(),
    }
}

async fn change(shared: &Shared, change: Administration) -> anyhow::Result<()> {
    let request = Request {
        connection: ConnectionId::NODE,
        identity: Identity::Node(Arc::from("backup")),
        vhost: Arc::from("/"),
        action: Action::Administer(change),
    };
    let answer = shared.metadata.request(MetadataRequest::Topology(request));
    let answer = answer.await.context("the node stops")?;
    answer
        .map_err(|refusal| anyhow!("cannot store a global parameter of the backup: {refusal:?}"))?;
    Ok(())
}
