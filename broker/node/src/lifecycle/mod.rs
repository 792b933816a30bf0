//! Node startup and shutdown: recovering state from the message log, starting tasks, opening ports,
//! and stopping them again. This is the only module that knows every task and wires them together.

mod banner;
mod follower;
mod handles;
mod ports;
mod reload;
mod shutdown;
mod startup;
mod tasks;
#[cfg(test)]
mod tests;

use std::future::pending;

use tokio::task::JoinHandle;
use tracing::info;
use warren_cluster::{Cluster, MustRestart};
use warren_config::Config;
use warren_engine::node_log::log::CheckpointTrigger;
use warren_storage::LogWriter;

use follower::MetricsPorts;
use ports::{Ports, PortsTls, Servers};
use reload::ReloadedSettings;

pub use handles::Handles;
pub use startup::{Recovered, Startup, raise_file_limit};

/// A running node.
pub struct Node {
    handles: Handles,
    writer: LogWriter,
    checkpoint: CheckpointTrigger,
    /// The configuration at startup.
    config: Config,
    /// The settings that are reloaded at runtime.
    settings: ReloadedSettings,
    ports: Ports,
    /// Empty before [`serve`](Self::serve).
    servers: Servers,
    /// Metrics servers inherited from the follower phase. `None` if there was none, or once they
    /// have moved to `servers`.
    follower_pages: Option<MetricsPorts>,
    tls: PortsTls,
    /// The task that reloads certificates, if TLS is configured.
    reloading: Option<JoinHandle<()>>,
    /// The task that reloads the configuration file.
    following: JoinHandle<()>,
    /// The cluster that this node leads, or `None` for a standalone node.
    cluster: Option<Cluster>,
}

impl Node {
    /// Returns the node's handles, for features to clone the ones they need.
    pub fn handles(&self) -> &Handles {
        &self.handles
    }

    /// Spawns a task that must exit when the node [stops](Handles::stopping). Shutdown waits for it
    /// as it does for a connection.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.handles.amqp.tasks.spawn(task);
    }

    /// Runs `work` that depends on records being committed.
    ///
    /// # Errors
    /// The node lost leadership, so the work could never complete.
    pub async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Result<T, MustRestart> {
        match &self.cluster {
            Some(cluster) => cluster.while_leading(work).await,
            None => Ok(work.await),
        }
    }

    /// Waits until this node loses leadership. The caller should then call
    /// [`abandon`](Self::abandon) and restart the process. Never returns on a standalone node.
    pub async fn resigned(&self) {
        match &self.cluster {
            Some(cluster) => cluster.resigned().await,
            None => pending().await,
        }
    }

    /// Waits until the process must restart, either for a requested leadership transfer or because
    /// the configuration switched between standalone and clustered. The caller should then call
    /// [`stop_to_restart`](Self::stop_to_restart).
    pub async fn restart_requested(&self) {
        tokio::select! {
            () = self.leadership_transfer_requested() => {}
            () = self.cluster_section_changed() => {
                info!("the [cluster] section was added to or removed from the configuration file; restarting this node");
            }
        }
    }

    async fn leadership_transfer_requested(&self) {
        match &self.cluster {
            Some(cluster) => cluster.node.leadership_transfer_request.notified().await,
            None => pending().await,
        }
    }

    /// Waits until `[cluster]` is added to the configuration file, or is removed while this node is
    /// the only member.
    async fn cluster_section_changed(&self) {
        let mut has_section = self.settings.has_cluster.clone();
        loop {
            let differs = |has_section: &bool| *has_section != self.cluster.is_some();
            if has_section.wait_for(differs).await.is_err() {
                // The task that reads the file has ended.
                return pending().await;
            }
            let Some(cluster) = &self.cluster else {
                return;
            };
            tokio::select! {
                () = cluster.is_alone() => return,
                _ = has_section.changed() => {}
            }
        }
    }
}
