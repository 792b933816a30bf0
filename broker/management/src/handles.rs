//! The parts of the broker available to handlers.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use warren_auth::Authenticator;
use warren_backup::Backup;
use warren_backup::parameters::Parameters;
use warren_cluster::ClusterHandle;
use warren_contract::queue_restore::Report;
use warren_definitions::Importer;
use warren_engine::connections::Connections;
use warren_engine::mailbox::metadata::MetadataHandle;
use warren_engine::mailbox::queue_messages::QueueMessages;
use warren_engine::mailbox::stopping::Stopping;
use warren_engine::overload::vhost_quotas::VhostQuotas;
use warren_engine::shard::drains::Drains;
use warren_engine::statistics::Statistics;
use warren_migration::Migration;
use warren_model::QueueId;
use warren_net::port::ListeningPort;
use warren_node::metrics_server::VhostMetrics;
use warren_resources::alarms::Alarms;
use warren_resources::clock::Clock;
use warren_resources::throttling::permits::KeyedPermits;
use warren_server::AmqpServer;
use warren_telemetry::metrics::Metrics;
use warren_topology::Topology;
use warren_transfer::shovel::Shovels;

use crate::scaling_report::ScalingReport;
use crate::sessions::Sessions;

/// Handles to everything the API reads or changes.
pub(crate) struct ApiHandles {
    pub(crate) topology: Arc<ArcSwap<Topology>>,
    pub(crate) metadata: MetadataHandle,
    pub(crate) authentication: Arc<Authenticator>,
    pub(crate) amqp: Arc<AmqpServer>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) drains: Arc<Drains>,
    pub(crate) alarms: Arc<Alarms>,
    pub(crate) quotas: Arc<VhostQuotas>,
    pub(crate) metrics: Metrics,
    pub(crate) vhost_metrics: VhostMetrics,
    pub(crate) statistics: Arc<Statistics>,
    pub(crate) messages: QueueMessages,
    pub(crate) clock: Clock,
    pub(crate) listening: Vec<ListeningPort>,
    pub(crate) cluster: ClusterHandle,
    pub(crate) stopping: Stopping,
    pub(crate) importer: Importer,
    pub(crate) shovels: Arc<Shovels>,
    pub(crate) migration: Arc<Migration>,
    /// The state of a restore or a demotion.
    pub(crate) parameters: Arc<Parameters>,
    /// `None` if backups are not configured.
    pub(crate) backup: Option<Arc<Backup>>,
    /// Progress of the most recent queue restore.
    pub(crate) queue_restore: Mutex<Option<Report>>,
    /// The Kubernetes operator's latest autoscaling report.
    pub(crate) scaling: ScalingReport,
    pub(crate) sessions: Sessions,
    /// One permit per destination queue, held while a move checks capacity for a batch and publishes it.
    pub(crate) move_destinations: KeyedPermits<QueueId>,
    /// One permit per source queue, held while selected messages are copied and removed.
    pub(crate) move_sources: KeyedPermits<QueueId>,
    /// Makes the check-then-create of a `no-replace` parameter atomic.
    pub(crate) parameter_creation: tokio::sync::Mutex<()>,
}
