//! Wires the management API, shovels and migration to a node.

use std::sync::Arc;

use axum::Router;
use parking_lot::Mutex;
use warren_backup::Backup;
use warren_backup::parameters::Parameters;
use warren_config::{Config, ManagementConfig};
use warren_definitions::{Definitions, Importer};
use warren_migration::{Migration, MigrationHandles};
use warren_node::lifecycle::{Handles, Node};
use warren_resources::throttling::permits::KeyedPermits;
use warren_transfer::shovel::{ShovelHandles, Shovels};

use crate::handles::ApiHandles;
use crate::limits::INTERNAL_CLIENTS;
use crate::router::router;
use crate::scaling_report::ScalingReport;
use crate::sessions::Sessions;

/// The management API, the shovels and the migration of a node.
pub struct Admin {
    pub(crate) api: Arc<ApiHandles>,
}

impl Admin {
    /// Attaches to a node without starting anything. `backup` is `None` if backups are not configured.
    pub fn new(node: &Handles, parameters: Arc<Parameters>, backup: Option<Arc<Backup>>) -> Self {
        let importer = Importer {
            topology: Arc::clone(&node.topology),
            metadata: node.metadata.clone(),
            authentication: Arc::clone(&node.authentication),
        };
        let shovels = Arc::new(Shovels::new(ShovelHandles {
            topology: Arc::clone(&node.topology),
            changes: node.shovel_changes.clone(),
            metadata: node.metadata.clone(),
            amqp: Arc::clone(&node.amqp),
            connections: Arc::clone(&node.connections),
            alarms: Arc::clone(&node.alarms),
            problems: node.metrics.problems.clone(),
            parameters: Arc::clone(&parameters),
        }));
        let migration = Arc::new(Migration::new(MigrationHandles {
            topology: Arc::clone(&node.topology),
            importer: importer.clone(),
            amqp: Arc::clone(&node.amqp),
            connections: Arc::clone(&node.connections),
            quotas: Arc::clone(&node.quotas),
            problems: node.metrics.problems.clone(),
            statistics: Arc::clone(&node.statistics),
            alarms: Arc::clone(&node.alarms),
            parameters: Arc::clone(&parameters),
        }));
        let api = Arc::new(ApiHandles {
            topology: Arc::clone(&node.topology),
            metadata: node.metadata.clone(),
            authentication: Arc::clone(&node.authentication),
            amqp: Arc::clone(&node.amqp),
            connections: Arc::clone(&node.connections),
            drains: Arc::clone(&node.drains),
            alarms: Arc::clone(&node.alarms),
            quotas: Arc::clone(&node.quotas),
            metrics: node.metrics.clone(),
            vhost_metrics: node.vhost_metrics(),
            statistics: Arc::clone(&node.statistics),
            messages: node.messages.clone(),
            clock: node.clock.clone(),
            listening: node.listening.clone(),
            cluster: node.cluster.clone(),
            stopping: node.stopping.clone(),
            importer,
            shovels,
            migration,
            parameters,
            backup,
            queue_restore: Mutex::new(None),
            scaling: ScalingReport::default(),
            sessions: Sessions::default(),
            move_destinations: KeyedPermits::new(INTERNAL_CLIENTS, 1),
            move_sources: KeyedPermits::new(INTERNAL_CLIENTS, 1),
            parameter_creation: tokio::sync::Mutex::default(),
        });
        Self { api }
    }

    /// Creates the configured virtual host and user, and applies `definitions`. Invalid entries are logged and skipped.
    pub async fn create_configured(&self, definitions: Definitions, config: &Config) {
        warren_definitions::create_configured(
            definitions,
            config,
            &self.api.importer,
            &self.api.metrics.problems,
        )
        .await;
    }

    /// Runs the shovels and the migration until `node` stops.
    pub fn start_moves(&self, node: &Node) {
        let stopping = &self.api.stopping;
        node.spawn(Arc::clone(&self.api.shovels).run(stopping.clone()));
        node.spawn(Arc::clone(&self.api.migration).run(stopping.clone()));
    }

    /// Returns the routes of the management API and UI.
    pub fn router(&self, config: &ManagementConfig) -> Router {
        router(Arc::clone(&self.api), config)
    }
}
