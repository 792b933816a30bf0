//! The migration's access to its own node.

use std::sync::Arc;

use arc_swap::ArcSwap;
use warren_backup::parameters::Parameters;
use warren_definitions::Importer;
use warren_engine::connections::Connections;
use warren_engine::overload::vhost_quotas::VhostQuotas;
use warren_engine::statistics::Statistics;
use warren_resources::alarms::Alarms;
use warren_server::AmqpServer;
use warren_telemetry::problems::Problems;
use warren_topology::Topology;

/// The name under which the migration appears in this broker's audit log and connection list.
pub(crate) const MIGRATION_USER: &str = "warren-migration";

/// The parts of the node that a migration uses.
pub struct MigrationHandles {
    /// The current topology, which also stores the migration's state.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Applies the source's definitions.
    pub importer: Importer,
    /// Opens the movers' in-process connections.
    pub amqp: Arc<AmqpServer>,
    /// The open client connections.
    pub connections: Arc<Connections>,
    /// A virtual host that is over its quota pauses the transfer.
    pub quotas: Arc<VhostQuotas>,
    /// Where to report a stuck migration or lost messages.
    pub problems: Problems,
    /// Queue depths.
    pub statistics: Arc<Statistics>,
    /// A memory or disk alarm pauses the transfer.
    pub alarms: Arc<Alarms>,
    /// Tells whether a restore or a demotion has stopped the migration.
    pub parameters: Arc<Parameters>,
}
