//! Handles to the parts of a running node.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::watch;
use warren_auth::{Authenticator, MetricsToken};
use warren_cluster::ClusterHandle;
use warren_config::MetricsConfig;
use warren_engine::connections::Connections;
use warren_engine::mailbox::metadata::MetadataHandle;
use warren_engine::mailbox::queue_messages::QueueMessages;
use warren_engine::mailbox::stopping::Stopping;
use warren_engine::node_log::backup_needs::BackupNeeds;
use warren_engine::overload::vhost_quotas::VhostQuotas;
use warren_engine::shard::drains::Drains;
use warren_engine::statistics::Statistics;
use warren_net::port::ListeningPort;
use warren_resources::alarms::Alarms;
use warren_resources::clock::Clock;
use warren_resources::clock::downtime::Downtime;
use warren_server::AmqpServer;
use warren_storage::{FileDisk, Retention};
use warren_telemetry::metrics::Metrics;
use warren_topology::Topology;

use crate::metrics_server::{MonitoringHandles, VhostMetrics};

/// Handles to the parts of a running node. Code that starts a feature clones only the ones that the
/// feature needs.
///
/// The struct is deliberately not `Clone`, so that no task can hold all of them.
pub struct Handles {
    /// The latest snapshot of the topology.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Changes the topology.
    pub metadata: MetadataHandle,
    /// Signalled whenever shovels, the migration or global parameters may have changed.
    pub shovel_changes: watch::Sender<()>,
    /// Serves AMQP connections, including in-process ones.
    pub amqp: Arc<AmqpServer>,
    /// The open AMQP connections.
    pub connections: Arc<Connections>,
    /// Checks credentials, and hashes passwords.
    pub authentication: Arc<Authenticator>,
    /// Pods and addresses whose consumers get no new messages.
    pub drains: Arc<Drains>,
    /// The memory and disk alarms, and the memory budget.
    pub alarms: Arc<Alarms>,
    /// Storage quotas and publish rate limits of virtual hosts.
    pub quotas: Arc<VhostQuotas>,
    /// Counters, gauges and health issues.
    pub metrics: Metrics,
    /// Collects the statistics of queues and connections.
    pub statistics: Arc<Statistics>,
    /// Reads and deletes queued messages for administrators.
    pub messages: QueueMessages,
    /// The time of day that shards use.
    pub clock: Clock,
    /// How long clients have been unable to reach this node.
    pub(crate) downtime: Downtime,
    /// All addresses on which the node listens.
    pub listening: Vec<ListeningPort>,
    /// The cluster that this node leads.
    pub cluster: ClusterHandle,
    /// The message log's files.
    pub log: Retention<FileDisk>,
    /// The records that checkpoints keep for a backup.
    pub backup_needs: BackupNeeds,
    /// Set when the node stops.
    pub stopping: Stopping,
}

impl Handles {
    /// Returns the source of per-virtual-host metrics. The caller must authorize each request.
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
