//! Assembles a broker from a node, its backup and its management API.

use std::sync::Arc;

use tracing::{info, warn};
use warren_backup::parameters::{Parameters, age_of_restore};
use warren_backup::standby::Standby;
use warren_backup::{Backup, start_archiver};
use warren_cluster::MustRestart;
use warren_config::{Config, Sources};
use warren_definitions::read_definitions;
use warren_management::Admin;
use warren_node::lifecycle::{Node, Startup};
use warren_server::Admission;

/// A broker that serves clients.
pub(crate) struct Broker {
    node: Node,
    parameters: Arc<Parameters>,
    /// `None`: the broker writes no backup.
    backup: Option<Arc<Backup>>,
}

impl Broker {
    /// Starts a broker with the settings `config` from `sources`. Its ports are open when this returns.
    ///
    /// A member of a cluster opens its ports at once and forwards clients to the leader. This returns when the node
    /// leads. Drop the future to stop a follower.
    ///
    /// # Errors
    /// The definitions are invalid, the data directory is in use or corrupt, or an address cannot be
    /// bound. [`MustRestart`] after a restore has filled the data directory.
    pub(crate) async fn start(sources: Sources, config: Config) -> anyhow::Result<Self> {
        let mut startup = Startup::prepare(sources, config.clone())?;
        if let Some(standby) = Standby::if_needed(&config, startup.metrics()).await? {
            startup
                .restore(&standby.router(), standby.run(&config.data_dir))
                .await?;
            return Err(MustRestart.into());
        }
        let mut recovered = startup.recover().await?;
        recovered.postpone_expiry(age_of_restore(&config.data_dir)?);
        let definitions = read_definitions(
            &config,
            recovered.has_records(),
            &startup.metrics().problems,
        )?;
        let mut node = startup.start_tasks(recovered).await?;

        let parameters = Arc::new(Parameters::new(node.handles()));
        // The shovels of a restored broker must not start, and its archiver has to know whose backup it may continue.
        let is_just_restored = node
            .while_leading(parameters.record_restore(&config.data_dir))
            .await??;
        if let Some(restore) = &config.restore {
            let problems = &node.handles().metrics.problems;
            parameters.check_restore(restore, problems)?;
            if !is_just_restored {
                parameters.check_source(restore, problems);
            }
        }
        let backup = match config.backup.clone() {
            Some(settings) => Some(start_archiver(
                settings,
                node.handles(),
                Arc::clone(&parameters),
            )?),
            None => None,
        };
        let admin = Admin::new(node.handles(), Arc::clone(&parameters), backup.clone());
        // Clients must find the definitions.
        node.while_leading(admin.create_configured(definitions, &config))
            .await?;

        let admission = if parameters.has_started_demoted() {
            warn!(
                "this broker is demoted and refuses clients; run `warren backup demote --end` to accept clients again"
            );
            Admission::Closed
        } else {
            Admission::Open
        };
        node.serve(&admin.router(&config.management), admission);
        admin.start_moves(&node);
        Ok(Self {
            node,
            parameters,
            backup,
        })
    }

    /// See [`Node::resigned`].
    pub(crate) async fn resigned(&self) {
        self.node.resigned().await;
    }

    /// Waits until the process has to start again: the [node requests it](Node::restart_requested), or a demotion begins or ends.
    pub(crate) async fn restart_requested(&self) {
        tokio::select! {
            () = self.node.restart_requested() => {}
            () = self.parameters.demotion_changed() => info!("the broker was demoted, or its demotion has ended; restarting this node"),
        }
    }

    /// See [`Node::abandon`].
    pub(crate) async fn abandon(&self) {
        self.node.abandon(flush(self.backup.clone())).await;
    }

    /// See [`Node::stop`].
    pub(crate) async fn stop(self) {
        self.node.stop(flush(self.backup)).await;
    }

    /// See [`Node::stop_to_restart`].
    pub(crate) async fn stop_to_restart(self) {
        self.node.stop_to_restart(flush(self.backup)).await;
    }
}

/// Returns false if the backup lacks records.
async fn flush(backup: Option<Arc<Backup>>) -> bool {
    match backup {
        Some(backup) => backup.flush().await,
        None => true,
    }
}
