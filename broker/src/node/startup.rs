//! Starts a node: opens its ports, recovers its state, and serves clients.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tracing::{info, warn};

use super::configured_content;
use super::follower::{Follower, FormerFollower};
use super::tasks::{Resources, start_tasks};
use super::{Node, Shared};
use crate::backup::parameters::record_restore;
use crate::backup::standby::{self, Standby};
use crate::cluster::consensus::Consensus;
use crate::cluster::{Cluster, ClusterHandle, MustRestart, StoredMember};
use crate::config::{AuthenticationConfig, Config, ConfigWatcher, ReloadedSettings, Sources};
use crate::definitions::Definitions;
use crate::migration::run_migration;
use crate::network::ports::{Ports, PortsTls, Servers, Service};
use crate::network::tls::TlsReloader;
use crate::node_log::data_folder;
use crate::node_log::log::{self, OpenedLog};
use crate::node_log::recovery::RecoveredState;
use crate::observability::http;
use crate::observability::metrics::Metrics;
use crate::overload::alarms::Alarms;
use crate::overload::alarms::memory_limit::process_memory_limit;
use crate::overload::vhost_quotas;
use crate::shovel::run_shovels;

/// A node that does not serve clients yet.
pub(super) struct Startup {
    config: Config,
    started: Instant,
    metrics: Metrics,
    tls: PortsTls,
    reloading: Option<JoinHandle<()>>,
    settings: ReloadedSettings,
    /// The task that reloads the configuration file.
    following: JoinHandle<()>,
    ports: Ports,
}

/// The state after a replay of the whole log. No other node can change it now.
pub(super) struct Recovered {
    pub(super) state: RecoveredState,
    pub(super) opened: OpenedLog,
    pub(super) consensus: Consensus,
    /// `None`: there are no other nodes.
    pub(super) follower: Option<FormerFollower>,
}

impl Startup {
    /// Loads the certificates and binds the ports.
    ///
    /// # Errors
    /// The certificates are invalid, or an address cannot be bound.
    pub(super) fn prepare(sources: Sources, config: Config) -> anyhow::Result<Self> {
        raise_file_limit();
        let started = Instant::now();
        let metrics = Metrics::new()?;
        let (tls, reloading) = load_tls(&config, &metrics)?;
        // An address that is in use ends the process before the replay of the log, which can take long.
        let ports = Ports::bind(&config, &metrics)?;
        let file = ConfigWatcher::new(sources, config.clone(), metrics.clone());
        Ok(Self {
            config,
            started,
            metrics,
            tls,
            reloading,
            settings: file.settings(),
            following: tokio::spawn(file.follow()),
            ports,
        })
    }

    /// Fills an empty data directory from a backup, if the configuration has one.
    ///
    /// # Errors
    /// [`MustRestart`] when the directory is filled, or when the section `[restore]` has changed.
    pub(super) async fn restore(mut self) -> anyhow::Result<Self> {
        let Some(restore) = standby::needed(&self.config)? else {
            return Ok(self);
        };
        let standby = Standby::new(restore.clone(), self.metrics.clone());
        let _servers = self.ports.serve_metrics(&self.tls, &standby.router());
        log_ports(&self.ports, self.started, "restoring a backup");
        // Clients would otherwise wait for a response.
        drop(self.ports);
        tokio::select! {
            restored = standby.run(&self.config.data_dir) => restored?,
            Ok(()) = self.settings.restore.changed() => {}
        }
        Err(MustRestart.into())
    }

    /// Replays the log. A member of a cluster first copies it from the leader, until this node leads.
    pub(super) async fn recover(&mut self) -> anyhow::Result<Recovered> {
        let config = &self.config;
        data_folder::create(&config.data_dir)?;
        let limits = config.limits.topology(process_memory_limit()?);
        let state = RecoveredState::empty(limits, config.cluster.is_some());
        if config.cluster.is_none() {
            return recover_alone(config, state).with_context(|| {
                format!(
                    "cannot open the data directory {}",
                    config.data_dir.display()
                )
            });
        }
        let follower = Follower {
            config,
            settings: self.settings.cluster.clone(),
            metrics: &self.metrics,
            tls: &self.tls,
            started: self.started,
        };
        follower.lead(&mut self.ports, state).await
    }

    /// Starts the tasks of the node, applies the definitions and serves clients.
    pub(super) async fn serve(
        mut self,
        recovered: Recovered,
        definitions: Definitions,
    ) -> anyhow::Result<Node> {
        let Recovered {
            mut state,
            opened,
            consensus,
            follower,
        } = recovered;
        state.lead(&mut opened.bodies());
        let cluster = follower.as_ref().map(|follower| &follower.cluster);
        let resources = Resources {
            started: self.started,
            alarms: Arc::new(Alarms::new(self.metrics.clone())),
            metrics: self.metrics.clone(),
            listening: self.ports.listening(),
            cluster: ClusterHandle {
                consensus,
                node: cluster.map(|cluster| Arc::clone(&cluster.node)),
            },
        };
        let (shared, writer) = start_tasks(&self.config, state, opened, resources)?;
        if let Some(cluster) = cluster {
            cluster.serve(writer.handle(), Arc::clone(&shared.connections));
        }
        let created = async {
            record_restore(&self.config.data_dir, &shared).await?;
            configured_content::create(definitions, &self.config, &shared).await;
            anyhow::Ok(())
        };
        match cluster {
            Some(cluster) => cluster.while_leading(created).await??,
            None => created.await?,
        }
        vhost_quotas::start(&shared).await;
        self.offer_local_access(cluster, &shared);
        tokio::spawn(apply_authentication(
            self.settings.authentication.clone(),
            Arc::clone(&shared),
        ));
        let (cluster, servers) = self.serve_ports(follower, &shared);
        shared.tasks.spawn(run_shovels(Arc::clone(&shared)));
        shared.tasks.spawn(run_migration(Arc::clone(&shared)));
        if shared.demotion.is_some() {
            warn!(
                "this broker is demoted and refuses clients; `warren-broker backup demote --end` ends that"
            );
        }
        log_ports(&self.ports, self.started, "ready");
        Ok(Node {
            shared,
            writer,
            servers,
            grace: self.config.shutdown.grace(),
            data_dir: self.config.data_dir,
            tls: self.tls,
            reloading: self.reloading,
            following: self.following,
            has_cluster_section: self.settings.has_cluster,
            cluster,
        })
    }

    /// Gives commands on this host access to the management API, and on the hosts of all followers in `cluster`.
    fn offer_local_access(&self, cluster: Option<&Cluster>, shared: &Shared) {
        if let Some(address) = self.ports.addresses(Service::Management).first() {
            let access = shared.authentication.local_access(address.port());
            if let Some(cluster) = cluster {
                // The token does not change while the process runs.
                let _ = cluster.node.local_token.set(access.token.clone());
            }
            access.offer(&self.config.data_dir);
        }
    }

    /// Starts the servers of all ports. A former follower already has those of its metrics ports.
    fn serve_ports(
        &mut self,
        follower: Option<FormerFollower>,
        shared: &Arc<Shared>,
    ) -> (Option<Cluster>, Servers) {
        let router = http::router(shared.clone());
        let (cluster, metrics_servers) = match follower {
            Some(follower) => {
                follower.router.replace(router);
                (Some(follower.cluster), follower.metrics_servers)
            }
            None => (None, self.ports.serve_metrics(&self.tls, &router)),
        };
        let mut servers = self.ports.serve(&self.tls, &self.config.management, shared);
        servers.http.extend(metrics_servers);
        (cluster, servers)
    }
}

/// Loads the certificates, and starts to reload them.
fn load_tls(
    config: &Config,
    metrics: &Metrics,
) -> anyhow::Result<(PortsTls, Option<JoinHandle<()>>)> {
    let Some(tls) = config.tls.clone() else {
        return Ok((PortsTls::default(), None));
    };
    let reloader = TlsReloader::load(tls, metrics.clone())?;
    let tls = PortsTls {
        amqps: Some(reloader.amqps()),
        https: Some(reloader.https()),
    };
    Ok((tls, Some(tokio::spawn(reloader.watch()))))
}

/// Applies each new section `[authentication]` until the configuration file is not read any more.
async fn apply_authentication(
    mut settings: watch::Receiver<AuthenticationConfig>,
    shared: Arc<Shared>,
) {
    while settings.changed().await.is_ok() {
        let config = settings.borrow_and_update().clone();
        shared.authentication.apply_config(config);
    }
}

/// Replays the log of a node without others into `state`.
fn recover_alone(config: &Config, mut state: RecoveredState) -> anyhow::Result<Recovered> {
    let member = StoredMember::open(&config.data_dir, true, false)?;
    let mut opened = log::open(config, member.cluster_id(), true, &mut state)?;
    let consensus = member.lead_alone(&mut opened.log)?;
    Ok(Recovered {
        state,
        opened,
        consensus,
        follower: None,
    })
}

/// Logs `message` with the addresses of all ports.
pub(super) fn log_ports(ports: &Ports, started: Instant, message: &str) {
    info!(
        amqp = ?ports.addresses(Service::Amqp),
        amqps = ?ports.addresses(Service::Amqps),
        metrics = ?ports.addresses(Service::Metrics),
        metrics_https = ?ports.addresses(Service::MetricsHttps),
        management = ?ports.addresses(Service::Management),
        management_https = ?ports.addresses(Service::ManagementHttps),
        elapsed = ?started.elapsed(),
        "{message}"
    );
}

/// Raises the limit of open files to its maximum. Each connection needs a file descriptor, and the
/// usual limit of 1,024 is meant for programs that use `select`.
fn raise_file_limit() {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let raised = rustix::process::Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = rustix::process::setrlimit(rustix::process::Resource::Nofile, raised) {
        warn!(%error, limit = ?limit.current, "cannot raise the limit of open files");
    }
}
