//! The node: recovers its state from the log, starts its tasks, opens its ports, and stops them
//! again. Only this module knows all tasks, and gives each one its handles.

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
use warren_config::Config;
use warren_storage::LogWriter;

use crate::cluster::{Cluster, MustRestart};
use follower::MetricsPorts;
use ports::{Ports, PortsTls, Servers};
use reload::ReloadedSettings;

pub use handles::Handles;
pub use startup::{Recovered, Startup, raise_file_limit};

/// A node whose tasks run.
pub struct Node {
    handles: Handles,
    writer: LogWriter,
    /// The settings at the start.
    config: Config,
    /// The settings that change while the node runs.
    settings: ReloadedSettings,
    ports: Ports,
    /// Empty before [`serve`](Self::serve).
    servers: Servers,
    /// `None`: the node was no follower, or `servers` has the servers of these ports.
    follower_pages: Option<MetricsPorts>,
    tls: PortsTls,
    /// The task that reloads certificates. `None`: there are none.
    reloading: Option<JoinHandle<()>>,
    /// The task that reloads the configuration file.
    following: JoinHandle<()>,
    /// The cluster that this node leads. `None`: there are no other nodes.
    cluster: Option<Cluster>,
}

impl Node {
    /// Returns the handles from which features take theirs.
    pub fn handles(&self) -> &Handles {
        &self.handles
    }

    /// Starts a task that ends when the node [stops](Handles::stopping). The shutdown waits for it as for a connection.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.handles.amqp.tasks.spawn(task);
    }

    /// Waits for work whose records have to be committed.
    ///
    /// # Errors
    /// The leadership has ended, so the work would never be complete.
    pub async fn while_leading<T>(&self, work: impl Future<Output = T>) -> Result<T, MustRestart> {
        match &self.cluster {
            Some(cluster) => cluster.while_leading(work).await,
            None => Ok(work.await),
        }
    }

    /// Waits until this node does not lead its cluster any more. Then call [`abandon`](Self::abandon) and start
    /// the process again. Never returns for a node without others.
    pub async fn resigned(&self) {
        match &self.cluster {
            Some(cluster) => cluster.resigned().await,
            None => pending().await,
        }
    }

    /// Waits until the process has to start again: an administrator wants another node to lead, or
    /// the configuration file makes this node a member of a cluster, or a node without others. Then call
    /// [`stop_to_restart`](Self::stop_to_restart).
    pub async fn restart_requested(&self) {
        tokio::select! {
            () = self.hand_over_requested() => {}
            () = self.cluster_section_changed() => {
                info!("the [cluster] section was added to or removed from the configuration file; restarting this node");
            }
        }
    }

    async fn hand_over_requested(&self) {
        match &self.cluster {
            Some(cluster) => cluster.node.hand_over_request.notified().await,
            None => pending().await,
        }
    }

    /// Waits until the configuration file has a section `[cluster]`, or none for a member without others.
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
