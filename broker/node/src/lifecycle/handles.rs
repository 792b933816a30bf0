//! The handles of a node whose tasks run.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use warren_config::MetricsConfig;
use warren_core::topology::Topology;
use warren_storage::{FileDisk, Retention};

use crate::alarms::Alarms;
use crate::amqp_server::AmqpServer;
use crate::authentication::{Authenticator, MetricsToken};
use crate::clock::Clock;
use crate::clock::downtime::Downtime;
use crate::cluster::ClusterHandle;
use crate::connections::Connections;
use crate::mailbox::metadata::MetadataHandle;
use crate::mailbox::stopping::Stopping;
use crate::metrics_server::{MonitoringHandles, VhostMetrics};
use crate::network::port::ListeningPort;
use crate::node_log::backup_needs::BackupNeeds;
use crate::observability::metrics::Metrics;
use crate::overload::vhost_quotas::VhostQuotas;
use crate::shard::drains::Drains;
use crate::statistics::Statistics;

/// The handles that a node offers. The code that starts a feature clones the few that the feature uses, and keeps no others.
///
/// It is neither `Clone` nor shared, so no task can hold it.
pub struct Handles {
    /// The latest snapshot of the topology.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Changes the topology.
    pub metadata: MetadataHandle,
    /// Changes whenever the topology may have other shovels, another migration or other global parameters.
    pub shovel_changes: watch::Sender<()>,
    /// Serves AMQP connections, also those inside this process.
    pub amqp: Arc<AmqpServer>,
    /// The open AMQP connections.
    pub connections: Arc<Connections>,
    /// Checks credentials, and hashes passwords.
    pub authentication: Arc<Authenticator>,
    /// Addresses whose consumers get no new messages.
    pub drains: Arc<Drains>,
    /// The memory and disk alarms.
    pub alarms: Arc<Alarms>,
    /// The limits of stored and published bytes of virtual hosts.
    pub quotas: Arc<VhostQuotas>,
    /// Counters, gauges and problems.
    pub metrics: Metrics,
    /// Collects the statistics of queues and connections.
    pub statistics: Arc<Statistics>,
    /// The time of day that shards use.
    pub clock: Clock,
    /// The time in which clients could not reach this node.
    pub(crate) downtime: Downtime,
    /// All addresses on which the node listens.
    pub listening: Vec<ListeningPort>,
    /// The cluster that this node leads.
    pub cluster: ClusterHandle,
    /// The files of the log.
    pub log: Retention<FileDisk>,
    /// The records that checkpoints keep for a backup.
    pub backup_needs: BackupNeeds,
    /// Set when the node stops.
    pub stopping: Stopping,
}

impl Handles {
    /// Returns the metrics of single virtual hosts. The caller authorises the request.
    pub fn vhost_metrics(&self) -> VhostMetrics {
        VhostMetrics(self.monitoring(&MetricsConfig::default()))
    }

    pub(super) fn monitoring(&self, config: &MetricsConfig) -> Arc<MonitoringHandles> {
        Arc::new(MonitoringHandles {
            topology: Arc::clone(&self.topology),
            connections: Arc::clone(&self.connections),
            statistics: Arc::clone(&self.statistics),
            metrics: self.metrics.clone(),
            alarms: Arc::clone(&self.alarms),
            quotas: Arc::clone(&self.quotas),
            cluster: self.cluster.clone(),
            stopping: self.stopping.clone(),
            per_object: config.per_object,
            metrics_token: MetricsToken::new(config),
            authentication: Arc::clone(&self.authentication),
        })
    }
}
