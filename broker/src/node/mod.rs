//! The node: recovers its state from the log, starts its tasks, opens its ports, and stops them
//! again.

mod configured_content;
mod follower;
mod shared;
mod shutdown;
mod startup;
mod tasks;

use std::future::pending;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::info;
use warren_core::queue::ShardInput;
use warren_core::topology::{QueueRecord, Topology};
use warren_storage::LogWriter;

use crate::backup::parameters::demotion_changed;
use crate::cluster::Cluster;
use crate::config::{Config, Sources};
use crate::network::ports::{PortsTls, Servers};

use configured_content::{read_definitions, usable_definitions};
pub(crate) use shared::Shared;
use startup::Startup;

/// The number of shards with queues. Each queue's record contains its shard, so this number may
/// grow but not shrink.
pub(crate) const SHARDS: NonZeroU16 = NonZeroU16::new(32).expect("32 is not 0");

/// A running node.
pub struct Node {
    shared: Arc<Shared>,
    writer: LogWriter,
    servers: Servers,
    /// The maximum time for a shutdown.
    grace: Duration,
    /// The data directory, which has a token for commands on this host.
    data_dir: PathBuf,
    tls: PortsTls,
    /// The task that reloads certificates. `None`: there are none.
    reloading: Option<JoinHandle<()>>,
    /// The task that reloads the configuration file.
    following: JoinHandle<()>,
    /// True if the configuration file has a section `[cluster]`.
    has_cluster_section: watch::Receiver<bool>,
    /// The cluster that this node leads. `None`: there are no other nodes.
    cluster: Option<Cluster>,
}

impl Node {
    /// Starts a node. Its ports are open when this returns.
    ///
    /// A member of a cluster opens its ports at once and forwards clients to the leader. This returns when the node
    /// leads. Drop the future to stop a follower.
    ///
    /// `config`: the settings from `sources`. The node reads the configuration file again while it runs, because some
    /// settings may change.
    ///
    /// # Errors
    /// The definitions are invalid, the data directory is in use or damaged, or an address cannot be
    /// bound.
    pub async fn start(sources: Sources, config: Config) -> anyhow::Result<Self> {
        let definitions = read_definitions(&config);
        let mut startup = Startup::prepare(sources, config)?.restore().await?;
        let recovered = startup.recover().await?;
        let definitions = usable_definitions(definitions, &recovered.opened)?;
        startup.serve(recovered, definitions).await
    }

    /// Waits until this node does not lead its cluster any more. Then call [`abandon`](Self::abandon) and start
    /// the process again. Never returns for a node without others.
    pub async fn resigned(&self) {
        match &self.cluster {
            Some(cluster) => cluster.resigned().await,
            None => pending().await,
        }
    }

    /// Waits until the process has to start again: an administrator wants another node to lead, a demotion begins
    /// or ends, or the configuration file makes this node a member of a cluster, or a node without others. Then call
    /// [`stop_to_restart`](Self::stop_to_restart).
    pub async fn restart_requested(&self) {
        tokio::select! {
            () = self.hand_over_requested() => {}
            () = demotion_changed(&self.shared) => info!("a demotion begins or ends; this node restarts"),
            () = self.cluster_section_changed() => {
                info!("the configuration file adds or removes the section [cluster]; this node restarts");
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
        let mut has_section = self.has_cluster_section.clone();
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

    /// Returns the state that the node's tasks share.
    #[cfg(test)]
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }
}

/// The RabbitMQ version whose management API and metrics the node imitates. Tools choose their
/// requests by it.
pub const RABBITMQ_VERSION: &str = "4.3.6";

/// Returns the node's name in RabbitMQ's format `program@host`.
pub fn name() -> &'static str {
    static NAME: LazyLock<String> = LazyLock::new(|| {
        let uname = rustix::system::uname();
        format!("warren@{}", uname.nodename().to_string_lossy())
    });
    &NAME
}

/// Returns the input that creates a queue in its shard.
pub(crate) fn create(queue: &QueueRecord, topology: &Topology) -> ShardInput {
    ShardInput::Create {
        queue: queue.id,
        settings: topology.settings(queue),
    }
}
