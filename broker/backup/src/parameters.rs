//! Backup state that every node of a cluster needs, stored as global parameters: restore origin, demotion, disk loss
//! and divergence.
//!
//! Each value includes its cluster's id, so it has no effect in a cluster that restores or imports it.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow, ensure};
use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};
use tokio::sync::watch;
use tracing::warn;
use warren_config::{RestoreConfig, parse_time};
use warren_contract::backup::{RestoreOrigin, Takeover};
use warren_contract::names::{BACKUP_DIVERGED, BACKUP_LOSS, DEMOTED, RESTORED, SHOVELS_STOPPED};
use warren_engine::mailbox::metadata::MetadataHandle;
use warren_model::ConnectionId;
use warren_node::lifecycle::Handles;
use warren_platform::random::random;
use warren_platform::wall_clock::{rfc3339, wall_clock_ms};
use warren_session::MetadataRequest;
use warren_telemetry::problems::{ProblemKind, Problems};
use warren_topology::{Action, Administration, Identity, Request, Shovel, Topology, Vhost};

use crate::destination::last_manifest;
use crate::files::{remove_if_present, replace_file};
use crate::location::Location;
use crate::manifest::{Manifest, cluster_name};
use crate::restore_settings::{Effect, RestoreSettings};

/// File in the data directory that holds [`Restored`] until it is written to the log.
const RESTORED_FILE: &str = "restored.json";

/// Explains to the user why a restored cluster's shovels aren't running.
pub const SHOVELS_STOPPED_REASON: &str = "shovels are stopped after a restore, because the original broker may still \
    be running its own. If so, delete the restored shovels first, or they will take its messages. Then run `warren \
    backup start-shovels`";

/// The origin of a restored cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Restored {
    /// Id of the new cluster.
    pub(crate) cluster: String,
    /// Id of the cluster that wrote the restored recovery point.
    #[serde(default)]
    pub(crate) original: String,
    pub(crate) source: String,
    /// The restored recovery point, in RFC 3339.
    pub(crate) time: String,
    pub(crate) settings: RestoreSettings,
    pub(crate) takeover: Takeover,
    /// The first corruption that was accepted as a loss, or a recent loss on the writer's disk. If set, messages from
    /// before `time` may be missing too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) corruption: Option<String>,
    /// The time of the old writer's last known change in RFC 3339, if its backup didn't include that change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) missing_until: Option<String>,
    /// The end of the backup that this cluster may continue. With `None`, it needs an empty destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) predecessor: Option<Predecessor>,
}

/// The last record in the backup of a lost cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub(crate) cluster: String,
    pub(crate) index: u64,
}

impl Restored {
    pub(crate) fn save(&self, data_dir: &Path) -> anyhow::Result<()> {
        replace_file(data_dir, RESTORED_FILE, &serde_json::to_vec(self)?)
    }

    /// Returns `None` unless this is the first start after a restore.
    fn read(data_dir: &Path) -> anyhow::Result<Option<Self>> {
        let path = data_dir.join(RESTORED_FILE);
        let unreadable = || format!("cannot read {}", path.display());
        match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).with_context(unreadable),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(unreadable),
        }
    }
}

/// On the first start after a restore, returns the age of the restored recovery point in milliseconds; otherwise 0.
/// This time must not count towards message TTLs, because no consumer could have received the messages.
///
/// # Errors
/// `restored.json` in the data directory is unreadable or corrupt.
pub fn age_of_restore(data_dir: &Path) -> anyhow::Result<u64> {
    match Restored::read(data_dir)? {
        // Treat a switchover like a restart. Its last recovery point may be old merely because the broker was idle.
        Some(restored) if restored.takeover != Takeover::Switchover => {
            let time = parse_time(&restored.time)
                .map_err(|reason| anyhow!("the restored time {reason}"))?;
            Ok(wall_clock_ms().saturating_sub(time))
        }
        _ => Ok(0),
    }
}

/// Reads and updates this cluster's backup parameters.
pub struct Parameters {
    topology: Arc<ArcSwap<Topology>>,
    metadata: MetadataHandle,
    /// Signalled whenever the global parameters may have changed.
    changes: watch::Sender<()>,
    cluster_id: u128,
    /// Id of the demotion in effect when this process started.
    pub(crate) demotion: Option<String>,
}

impl Parameters {
    /// Creates the handle, and remembers whether the node started demoted.
    pub fn new(node: &Handles) -> Self {
        let cluster_id = node.log.cluster_id();
        Self {
            topology: Arc::clone(&node.topology),
            metadata: node.metadata.clone(),
            changes: node.shovel_changes.clone(),
            cluster_id,
            demotion: demotion(&node.topology.load(), cluster_id),
        }
    }

    /// Returns whether the cluster was demoted when this process started, in which case it serves no clients.
    pub fn has_started_demoted(&self) -> bool {
        self.demotion.is_some()
    }

    /// Returns whether `topology` contains a demotion of this cluster.
    pub fn is_demoted(&self, topology: &Topology) -> bool {
        demotion(topology, self.cluster_id).is_some()
    }

    /// On the first start after a restore, writes the restore's origin to the log and returns true.
    ///
    /// # Errors
    /// The parameters cannot be stored. The node must not continue, or the restored shovels would start.
    pub async fn record_restore(&self, data_dir: &Path) -> anyhow::Result<bool> {
        let Some(restored) = Restored::read(data_dir)? else {
            return Ok(false);
        };
        let topology = self.topology.load_full();
        let mut shovels = topology.vhosts().flat_map(Vhost::shovels);
        let is_migrating = topology.migration().is_some_and(|it| !it.vhosts.is_empty());
        let moves_messages = shovels.next().is_some() || is_migrating;
        // A restored `warren move` is indistinguishable from a new one, so if there is one, no move may run.
        let has_move = topology
            .vhosts()
            .flat_map(Vhost::shovels)
            .any(|it| is_move(it));
        let were_stopped = u128::from_str_radix(&restored.original, 16)
            .is_ok_and(|original| find(&topology, SHOVELS_STOPPED, original).is_some());
        if moves_messages && (restored.takeover != Takeover::Switchover || were_stopped) {
            let value = json!({"cluster": restored.cluster, "permits_moves": !has_move});
            self.change(put(SHOVELS_STOPPED, &value)).await?;
            warn!("{SHOVELS_STOPPED_REASON}");
        }
        self.change(put(RESTORED, &json!(restored))).await?;
        remove_if_present(&data_dir.join(RESTORED_FILE))?;
        Ok(true)
    }

    /// Raises a health issue if `[restore]` asks for a different recovery point from the one that this cluster started
    /// with.
    ///
    /// # Errors
    /// `[restore]` asks for a promotion that this cluster never made, so clients would get stale messages.
    pub fn check_restore(&self, config: &RestoreConfig, problems: &Problems) -> anyhow::Result<()> {
        let used = match self.origin() {
            Some(restored) => restored.settings,
            None => RestoreSettings::default(),
        };
        let effect = used.effect_of(config);
        if effect == Effect::Applied {
            return Ok(());
        }
        let message = format!(
            "the restore or promotion from {} has no effect, because this broker already had data when it got these \
             settings. To restore that backup, use empty volumes. To keep the current messages, remove the [restore] \
             section (spec.restore or spec.standbyOf) and restart the broker",
            config.source
        );
        ensure!(effect == Effect::Ignored, message);
        problems.set(ProblemKind::RestoreFailed, message);
        Ok(())
    }

    /// Reports a problem if `config` asks for the latest data of a backup that has grown since this cluster was restored from it.
    ///
    /// Either the volume is left from a drill, or the original broker is running again. A broker can't tell these apart, and
    /// in the second case it must keep serving. The check runs in the background, because the store may be in a lost region.
    pub fn check_source(&self, config: &RestoreConfig, problems: &Problems) {
        let Some(restored) = self.origin().filter(|_| config.time.is_none()) else {
            return;
        };
        let Ok(restored_ms) = parse_time(&restored.time) else {
            return;
        };
        let source = Location::of_restore(config);
        let problems = problems.clone();
        tokio::spawn(async move {
            if let Ok(Some(last)) = last_manifest(&source).await
                && last.end.time > restored_ms
                && last.demotion.is_none()
            {
                let message = format!(
                    "this volume was restored to {}, but {} now has data up to {}. A restore happens only once, so \
                     use empty volumes to get that data. To keep this volume, make sure that no client uses the \
                     original broker, remove the [restore] section (spec.restore or spec.standbyOf), and restart",
                    restored.time,
                    source.url,
                    rfc3339(last.end.time)
                );
                problems.set(ProblemKind::RestoreFailed, message);
            }
        });
    }

    fn origin(&self) -> Option<Restored> {
        serde_json::from_value(find(&self.topology.load(), RESTORED, self.cluster_id)?).ok()
    }

    /// Returns whether this cluster was restored from the end of `manifest`, and so may write the next one.
    pub(crate) fn is_successor_of(&self, manifest: &Manifest) -> bool {
        self.origin()
            .and_then(|restored| restored.predecessor)
            .is_some_and(|it| it.cluster == manifest.cluster && it.index == manifest.end.index)
    }

    /// Returns the backup that this cluster was restored from, if any.
    pub fn restored(&self, topology: &Topology) -> Option<RestoreOrigin> {
        serde_json::from_value(find(topology, RESTORED, self.cluster_id)?).ok()
    }

    /// Returns this cluster's id as it appears in backups. A restore or promotion creates a cluster with a new id.
    pub fn cluster(&self) -> String {
        cluster_name(self.cluster_id)
    }

    /// Returns whether this cluster took over in a switchover, and so has all of its predecessor's changes.
    pub fn is_planned_successor(&self) -> bool {
        self.origin()
            .is_some_and(|it| matches!(it.takeover, Takeover::Switchover))
    }

    /// Returns whether a demotion or restore has stopped shovels and the migration. For a single shovel, use
    /// [`Self::may_run`].
    pub fn are_shovels_stopped(&self) -> bool {
        let topology = self.topology.load();
        self.demotion.is_some() || find(&topology, SHOVELS_STOPPED, self.cluster_id).is_some()
    }

    /// Returns whether a shovel may run. `warren move` is exempt, so that users can move messages out of a restored
    /// copy without starting its other shovels.
    pub fn may_run(&self, shovel: &Shovel) -> bool {
        if self.demotion.is_some() {
            return false;
        }
        match find(&self.topology.load(), SHOVELS_STOPPED, self.cluster_id) {
            Some(stop) => stop["permits_moves"] == true && is_move(shovel),
            None => true,
        }
    }

    /// Returns the topology change that demotes this cluster.
    pub fn demote(&self) -> Administration {
        let id = format!("{:016x}", random() as u64);
        put(
            DEMOTED,
            &json!({"cluster": cluster_name(self.cluster_id), "id": id}),
        )
    }

    /// Waits until a demotion starts or ends, after which the node has to restart.
    pub async fn demotion_changed(&self) {
        let mut changes = self.changes.subscribe();
        while demotion(&self.topology.load(), self.cluster_id) == self.demotion {
            // Can't fail, because `self` holds the sender.
            let _ = changes.changed().await;
        }
    }

    /// Returns the destination whose backup has diverged from this cluster's log, if any.
    pub(crate) fn diverged_from(&self) -> Option<String> {
        let value = find(&self.topology.load(), BACKUP_DIVERGED, self.cluster_id)?;
        Some(value["destination"].as_str()?.to_owned())
    }

    /// Sets [`Self::diverged_from`] on all nodes.
    pub(crate) async fn set_diverged_from(&self, destination: Option<&str>) -> anyhow::Result<()> {
        if self.diverged_from().as_deref() == destination {
            return Ok(());
        }
        let cluster = cluster_name(self.cluster_id);
        let administration = match destination {
            Some(destination) => put(
                BACKUP_DIVERGED,
                &json!({"cluster": cluster, "destination": destination}),
            ),
            None => Administration::DeleteGlobalParameter {
                name: BACKUP_DIVERGED.to_owned(),
            },
        };
        self.change(administration).await
    }

    /// Returns an id for the last time that corrupt records were dropped.
    pub(crate) fn loss(&self) -> Option<String> {
        let value = find(&self.topology.load(), BACKUP_LOSS, self.cluster_id)?;
        Some(value["id"].as_str()?.to_owned())
    }

    /// Gives [`Self::loss`] a new id on all nodes.
    pub(crate) async fn record_loss(&self) -> anyhow::Result<()> {
        let id = format!("{:016x}", random() as u64);
        let value = json!({"cluster": cluster_name(self.cluster_id), "id": id});
        self.change(put(BACKUP_LOSS, &value)).await
    }

    async fn change(&self, change: Administration) -> anyhow::Result<()> {
        let request = Request {
            connection: ConnectionId::NODE,
            identity: Identity::Node(Arc::from("backup")),
            vhost: Arc::from("/"),
            action: Action::Administer(change),
        };
        let answer = self
            .metadata
            .request(MetadataRequest::Topology(request))
            .await
            .context("the node is shutting down")?;
        answer.map_err(|refusal| anyhow!("cannot store a backup parameter: {refusal:?}"))?;
        Ok(())
    }
}

/// Returns whether a shovel drains a local queue once, as those created by `warren move` do.
fn is_move(shovel: &Shovel) -> bool {
    let definition: Json = serde_json::from_str(&shovel.definition.0).unwrap_or_default();
    let source = definition["src-uri"].as_str().unwrap_or_default();
    source.starts_with("amqp:///") && definition["src-delete-after"] == "queue-length"
}

/// Returns the id of the cluster's demotion.
fn demotion(topology: &Topology, cluster_id: u128) -> Option<String> {
    let value = find(topology, DEMOTED, cluster_id)?;
    Some(value["id"].as_str()?.to_owned())
}

/// Returns the topology change that cancels a demotion.
pub fn end_demotion() -> Administration {
    Administration::DeleteGlobalParameter {
        name: DEMOTED.to_owned(),
    }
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
