//! Reloads `[authentication]`, `[restore]` and the nodes in `[cluster]` while the node runs. Other settings apply after a restart.

use std::mem;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use toml::{Table, Value};
use tracing::{error, info, warn};
use warren_config::{
    AuthenticationConfig, ClusterConfig, Config, ConfigError, RestoreConfig, Settings, Sources,
};
use warren_platform::blocking;
use warren_telemetry::metrics::Metrics;

use crate::limits::CONFIG_POLL_INTERVAL;

/// Settings that change while the node runs.
#[derive(Debug, Clone)]
pub(super) struct ReloadedSettings {
    pub(super) authentication: watch::Receiver<AuthenticationConfig>,
    /// The latest `[cluster]` section. Only some of its settings are reloaded.
    pub(super) cluster: watch::Receiver<ClusterConfig>,
    /// True if the file has a section `[cluster]`.
    pub(super) has_cluster: watch::Receiver<bool>,
    /// The `[restore]` section, which has no effect once the data directory is populated.
    pub(super) restore: watch::Receiver<Option<RestoreConfig>>,
}

/// Reads the configuration file every [`CONFIG_POLL_INTERVAL`], and updates the [`ReloadedSettings`]. An invalid
/// file is refused as a whole.
pub(super) struct ConfigWatcher {
    sources: Arc<Sources>,
    /// The settings in use.
    current: Config,
    /// The file's contents at the last poll, so that each change is reported once. `None` before
    /// the first poll.
    seen: Option<Result<Vec<u8>, String>>,
    /// Changed sections that apply after a restart.
    waiting: Vec<String>,
    is_refused: bool,
    authentication: watch::Sender<AuthenticationConfig>,
    cluster: watch::Sender<ClusterConfig>,
    has_cluster: watch::Sender<bool>,
    restore: watch::Sender<Option<RestoreConfig>>,
    metrics: Metrics,
}

impl ConfigWatcher {
    /// Creates a watcher. `current` is the configuration loaded from `sources` at startup.
    pub(super) fn new(sources: Sources, current: Config, metrics: Metrics) -> Self {
        let cluster = current.cluster.clone();
        Self {
            sources: Arc::new(sources),
            seen: None,
            waiting: Vec::new(),
            is_refused: false,
            authentication: watch::Sender::new(current.authentication.clone()),
            has_cluster: watch::Sender::new(cluster.is_some()),
            cluster: watch::Sender::new(cluster.unwrap_or_default()),
            restore: watch::Sender::new(current.restore.clone()),
            current,
            metrics,
        }
    }

    /// Returns the settings that this watcher updates.
    pub(super) fn settings(&self) -> ReloadedSettings {
        ReloadedSettings {
            authentication: self.authentication.subscribe(),
            cluster: self.cluster.subscribe(),
            has_cluster: self.has_cluster.subscribe(),
            restore: self.restore.subscribe(),
        }
    }

    /// Polls the file for ever.
    pub(super) async fn follow(mut self) {
        let Some(path) = self.sources.file.clone() else {
            return;
        };
        let mut looks = interval(CONFIG_POLL_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            looks.tick().await;
            match self.read_if_changed(path.clone()).await {
                Some(Ok(next)) => self.apply(&next),
                Some(Err(error)) => self.reject(error),
                None => {}
            }
        }
    }

    /// Returns the settings if the file has changed.
    async fn read_if_changed(&mut self, path: PathBuf) -> Option<Result<Config, ConfigError>> {
        let sources = Arc::clone(&self.sources);
        let seen = self.seen.take();
        // The volume may be slow.
        let looked = blocking::run(move || {
            let found = std::fs::read(path).map_err(|error| error.to_string());
            let is_new = seen.as_ref() != Some(&found);
            (
                found,
                is_new.then(|| Settings::load(&sources).map(|settings| settings.config)),
            )
        });
        match looked.await {
            Ok((found, loaded)) => {
                // If the second read of the file failed, retry at the next poll.
                let is_half_read =
                    found.is_ok() && matches!(loaded, Some(Err(ConfigError::Read { .. })));
                self.seen = if is_half_read { None } else { Some(found) };
                loaded
            }
            Err(error) => {
                error!(%error, "failed to read the configuration file");
                None
            }
        }
    }

    /// Applies the settings that can change while the node runs, and logs all changes.
    fn apply(&mut self, next: &Config) {
        if mem::take(&mut self.is_refused) {
            self.metrics.config.refused.set(0);
            info!("the configuration file is valid again");
        }
        let mut changes = self.apply_authentication(&next.authentication);
        changes.extend(self.apply_cluster(next.cluster.as_ref()));
        if self.current.restore != next.restore {
            self.current.restore.clone_from(&next.restore);
            self.restore.send_replace(next.restore.clone());
            changes.push("restore changed".to_owned());
        }
        if !changes.is_empty() {
            self.metrics.config.reloads_taken.inc();
            info!(
                ?changes,
                "the configuration file has changed; applied the new settings"
            );
        }
        let waiting = sections_that_differ(&self.current, next);
        if waiting != self.waiting && !waiting.is_empty() {
            warn!(sections = ?waiting, "some changed settings take effect only after a restart");
        }
        self.waiting = waiting;
    }

    fn apply_authentication(&mut self, next: &AuthenticationConfig) -> Vec<String> {
        let changes = authentication_changes(&self.current.authentication, next);
        if !changes.is_empty() {
            self.current.authentication = next.clone();
            self.authentication.send_replace(next.clone());
        }
        changes
    }

    /// Applies the reloadable cluster settings. Adding or removing the section restarts the node,
    /// which applies the rest.
    fn apply_cluster(&mut self, next: Option<&ClusterConfig>) -> Option<String> {
        let change = match (&mut self.current.cluster, next) {
            (None, None) => return None,
            (Some(current), Some(next)) => {
                let before = current.clone();
                current.nodes.clone_from(&next.nodes);
                current.compression = next.compression;
                current.election_timeout_seconds = next.election_timeout_seconds;
                current.wait_for_all_nodes = next.wait_for_all_nodes;
                if *current == before {
                    return None;
                }
                "cluster changed"
            }
            (current, next) => {
                *current = next.cloned();
                if next.is_some() {
                    "cluster added"
                } else {
                    "cluster removed"
                }
            }
        };
        if let Some(cluster) = &self.current.cluster {
            self.cluster.send_replace(cluster.clone());
        }
        self.has_cluster.send_replace(next.is_some());
        Some(change.to_owned())
    }

    fn reject(&mut self, error: ConfigError) {
        let error = format!("{:#}", anyhow::Error::new(error)).replace('\n', "; ");
        error!(
            error,
            "the changed configuration file is invalid; the previous settings stay in use"
        );
        self.metrics.config.reloads_refused.inc();
        self.metrics.config.refused.set(1);
        self.is_refused = true;
    }
}

/// Returns the sections and top-level keys that differ.
fn sections_that_differ(one: &Config, other: &Config) -> Vec<String> {
    let one = restart_settings(one);
    let other = restart_settings(other);
    let mut keys: Vec<_> = one.keys().chain(other.keys()).collect();
    keys.sort();
    keys.dedup();
    keys.into_iter()
        .filter(|key| one.get(*key) != other.get(*key))
        .cloned()
        .collect()
}

/// Returns the settings to compare when deciding whether a restart is needed. This omits
/// `cluster.bootstrap`, which is removed after a cluster's first start.
fn restart_settings(config: &Config) -> Table {
    let mut settings = Table::try_from(config).unwrap_or_default();
    if let Some(cluster) = settings.get_mut("cluster").and_then(Value::as_table_mut) {
        cluster.remove("bootstrap");
    }
    settings
}

/// Describes the changes of `[authentication]`.
fn authentication_changes(
    before: &AuthenticationConfig,
    after: &AuthenticationConfig,
) -> Vec<String> {
    let removed = before
        .issuers
        .iter()
        .filter(|issuer| !after.has_issuer(&issuer.issuer))
        .map(|issuer| format!("issuer {} removed", issuer.issuer));
    let changed = after
        .issuers
        .iter()
        .filter(|issuer| !before.issuers.contains(issuer))
        .map(|issuer| {
            let what = if before.has_issuer(&issuer.issuer) {
                "changed"
            } else {
                "added"
            };
            format!("issuer {} {what}", issuer.issuer)
        });
    let kubernetes = match (&before.kubernetes, &after.kubernetes) {
        (before, after) if before == after => None,
        (None, _) => Some("kubernetes added"),
        (_, None) => Some("kubernetes removed"),
        _ => Some("kubernetes changed"),
    };
    let loopback_users =
        (before.loopback_users != after.loopback_users).then_some("loopback_users changed");
    removed
        .chain(changed)
        .chain(
            [kubernetes, loopback_users]
                .into_iter()
                .flatten()
                .map(String::from),
        )
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The settings of a member, which the watcher applies one after the other.
    fn member(port: u16, bootstrap: bool, node: &str) -> Config {
        Config {
            cluster: Some(ClusterConfig {
                listen: ([127, 0, 0, 1], port).into(),
                bootstrap,
                nodes: vec![node.to_owned()],
                ..ClusterConfig::default()
            }),
            ..Config::default()
        }
    }

    #[test]
    fn nodes_of_the_cluster_change_without_a_restart() {
        let metrics = Metrics::new().expect("the names are valid");
        let mut watcher = ConfigWatcher::new(Sources::default(), Config::default(), metrics);
        let settings = watcher.settings();
        watcher.apply(&member(1, true, "a:1"));
        assert!(*settings.has_cluster.borrow());
        watcher.apply(&member(1, false, "b:1"));
        assert_eq!(settings.cluster.borrow().nodes, ["b:1"]);
        assert_eq!(watcher.waiting, [""; 0]);
        watcher.apply(&member(2, false, "b:1"));
        assert_eq!(watcher.waiting, ["cluster"], "the port needs a restart");
        watcher.apply(&Config::default());
        assert!(!*settings.has_cluster.borrow());
        assert_eq!(settings.cluster.borrow().nodes, ["b:1"]);
    }
}
