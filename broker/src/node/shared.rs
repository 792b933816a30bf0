//! State that the tasks of a node share.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Instant, SystemTime};

use arc_swap::ArcSwap;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;
use warren_core::limits::MessageLimits;
use warren_core::topology::Topology;

use crate::authentication::{Authenticator, MetricsToken};
use crate::backup::Backup;
use crate::clock::Clock;
use crate::cluster::ClusterHandle;
use crate::metadata::MetadataHandle;
use crate::migration::Migration;
use crate::network::connections::Connections;
use crate::network::handshakes::Handshakes;
use crate::network::ports::ListeningPort;
use crate::node_log::damage_report::DamageReport;
use crate::observability::metrics::Metrics;
use crate::observability::scaling_report::ScalingReport;
use crate::observability::statistics::Statistics;
use crate::observability::traces::Traces;
use crate::overload::alarms::Alarms;
use crate::overload::input_memory::InputMemory;
use crate::overload::publish_volume::PublishVolumes;
use crate::overload::routing_budget::RoutingBudget;
use crate::overload::vhost_quotas::VhostQuotas;
use crate::shard::drains::Drains;
use crate::shard::inbox::InboxSender;
use crate::shovel::Shovels;

/// State that the tasks of a node share.
pub(crate) struct Shared {
    pub(crate) topology: Arc<ArcSwap<Topology>>,
    /// The shards' inboxes by shard number. The first one belongs to the metadata, which does not
    /// use it.
    pub(crate) shards: Vec<InboxSender>,
    pub(crate) metadata: MetadataHandle,
    pub(crate) connections: Arc<Connections>,
    pub(crate) authentication: Authenticator,
    pub(crate) metrics: Metrics,
    pub(crate) metrics_token: MetricsToken,
    pub(crate) damage: DamageReport,
    pub(crate) statistics: Arc<Statistics>,
    /// Maximum sizes of a message.
    pub(crate) message_limits: MessageLimits,
    /// Heartbeat interval that the node proposes to clients.
    pub(crate) heartbeat_secs: u16,
    /// True if AMQP clients can log in only with a certificate.
    pub(crate) requires_certificate_login: bool,
    pub(crate) tasks: TaskTracker,
    pub(crate) last_connection: AtomicU64,
    /// Addresses whose consumers get no new messages.
    pub(crate) drains: Drains,
    /// The consumers that the operator of Kubernetes scales.
    pub(crate) scaling: ScalingReport,
    /// Connections that have not opened a virtual host.
    pub(crate) handshakes: Handshakes,
    pub(crate) shovels: Shovels,
    pub(crate) migration: Migration,
    /// Changes whenever the topology may have other shovels, another migration or other global parameters.
    pub(crate) shovel_changes: watch::Sender<()>,
    /// The start of the monotonic time that sessions and queues use.
    pub(crate) started: Instant,
    /// The time of day that shards use.
    pub(crate) clock: Clock,
    /// All addresses on which the node listens.
    pub(crate) listening: Vec<ListeningPort>,
    pub(crate) cluster: ClusterHandle,
    pub(crate) cluster_id: u128,
    /// `None`: the node writes no backup.
    pub(crate) backup: Option<Arc<Backup>>,
    /// Id of the demotion with which this process has started. It then serves no clients.
    pub(crate) demotion: Option<String>,
    pub(super) stopping: watch::Sender<bool>,
    /// The memory and disk alarms.
    pub(crate) alarms: Arc<Alarms>,
    /// The publishes of each user, which the memory alarm depends on.
    pub(crate) publish_volumes: PublishVolumes,
    /// The limits of stored and published bytes of virtual hosts.
    pub(crate) quotas: Arc<VhostQuotas>,
    /// The CPU time of expensive routes.
    pub(crate) routing_budget: RoutingBudget,
    /// Partly received messages and open transactions of all connections.
    pub(crate) input_memory: InputMemory,
    /// The exporter of trace spans. `None` if traces are disabled.
    pub(crate) traces: Option<Traces>,
}

impl Shared {
    /// Returns a receiver that becomes true when the node stops.
    pub(crate) fn stopping(&self) -> watch::Receiver<bool> {
        self.stopping.subscribe()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        *self.stopping.borrow()
    }

    /// Returns the monotonic time since the node's start.
    pub(crate) fn now(&self) -> warren_core::Instant {
        warren_core::Instant(u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX))
    }

    /// Converts a time of day to monotonic time. A time in the past becomes the current time.
    pub(crate) fn machine_time(&self, at: SystemTime) -> warren_core::Instant {
        let ahead = at.duration_since(SystemTime::now()).unwrap_or_default();
        self.now()
            .after_millis(u64::try_from(ahead.as_millis()).unwrap_or(u64::MAX))
    }
}
