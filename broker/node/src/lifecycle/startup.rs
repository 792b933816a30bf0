//! Starts a node: opens its ports, recovers its state, and serves clients.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context;
use axum::Router;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};
use warren_auth::Authenticator;
use warren_cluster::{ClusterHandle, StoredMember, check_secret, permit_leading_alone};
use warren_config::{AuthenticationConfig, Config, Sources};
use warren_engine::consensus::Consensus;
use warren_engine::node_log::data_directory;
use warren_engine::node_log::log::{self, OpenedLog};
use warren_engine::node_log::quarantine;
use warren_engine::node_log::recovery::RecoveredState;
use warren_engine::overload::recent_drops::RecentDrops;
use warren_engine::overload::vhost_quotas::QuotaMeter;
use warren_net::port::Service;
use warren_net::socket_memory::SOCKET_MEMORY;
use warren_net::tls::TlsReloader;
use warren_resources::alarms::Alarms;
use warren_resources::alarms::memory_limit::process_memory_limit;
use warren_resources::clock::Clock;
use warren_server::Admission;
use warren_telemetry::metrics::Metrics;

use super::follower::{Follower, FormerFollower};
use super::tasks::{Resources, start_tasks};
use super::{Node, banner};
use crate::lifecycle::ports::{Ports, PortsTls, Servers};
use crate::lifecycle::reload::{ConfigWatcher, ReloadedSettings};
use crate::metrics_server;

/// A node whose tasks haven't started yet.
pub struct Startup {
    config: Config,
    started: Instant,
    clock: Clock,
    metrics: Metrics,
    tls: PortsTls,
    reloading: Option<JoinHandle<()>>,
    settings: ReloadedSettings,
    /// The task that reloads the configuration file.
    following: JoinHandle<()>,
    ports: Ports,
}

/// The state after a replay of the whole log. No other node can change it now.
pub struct Recovered {
    pub(super) state: RecoveredState,
    pub(super) opened: OpenedLog,
    pub(super) consensus: Consensus,
    /// `None` for a standalone node.
    pub(super) follower: Option<FormerFollower>,
}

impl Startup {
    /// Loads the certificates and binds the ports.
    ///
    /// `config` must have been loaded from `sources`, which the node keeps polling for reloadable
    /// settings.
    ///
    /// # Errors
    /// The certificates are invalid, or an address can't be bound.
    pub fn prepare(sources: Sources, config: Config) -> anyhow::Result<Self> {
        raise_file_limit();
        let started = Instant::now();
        let metrics = Metrics::new()?;
        SOCKET_MEMORY
            .start(metrics.socket_memory.clone())
            .context("cannot limit socket memory")?;
        let (tls, reloading) = load_tls(&config, &metrics)?;
        // Bind before the potentially long log replay, so that an address in use fails fast.
        let ports = Ports::bind(&config, &metrics)?;
        let file = ConfigWatcher::new(sources, config.clone(), metrics.clone());
        Ok(Self {
            clock: Clock::start(&config.data_dir),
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

    /// Returns the node's metrics.
    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// Runs `restoring` to populate the data directory, giving up if `[restore]` changes first. The
    /// process must restart afterwards. Meanwhile the metrics ports serve `pages` and all other
    /// ports are closed.
    ///
    /// `restoring` returns whether the node may lead without the other listed nodes.
    ///
    /// # Errors
    /// `restoring` fails, or the data directory can't be modified.
    pub async fn restore(
        mut self,
        pages: &Router,
        restoring: impl Future<Output = anyhow::Result<bool>>,
    ) -> anyhow::Result<()> {
        let _servers = self.ports.serve_metrics(&self.tls, pages);
        log_ports(&self.ports, self.started, "restoring a backup");
        // Close the other ports, so that clients fail fast instead of hanging.
        drop(self.ports);
        tokio::select! {
            may_lead_alone = restoring => {
                if may_lead_alone? {
                    permit_leading_alone(&self.config.data_dir)?;
                }
            }
            Ok(()) = self.settings.restore.changed() => {}
        }
        Ok(())
    }

    /// Replays the message log. A cluster member first runs as a follower, replicating the log and
    /// forwarding clients, until it is elected. Drop the future to stop a follower.
    ///
    /// # Errors
    /// The data directory is in use or corrupt, or the process must restart.
    pub async fn recover(&mut self) -> anyhow::Result<Recovered> {
        let config = &self.config;
        data_directory::create(&config.data_dir)?;
        let problems = self.metrics.problems.clone();
        tokio::spawn(quarantine::report_files(
            problems,
            config.data_dir.join("log"),
        ));
        let state = RecoveredState::empty(
            &config.limits,
            process_memory_limit()?,
            config.cluster.is_some(),
        )
        .with_queue_defaults(config);
        let Some(cluster) = &config.cluster else {
            return recover_alone(config, state).with_context(|| {
                format!(
                    "cannot open the data directory {}",
                    config.data_dir.display()
                )
            });
        };
        check_secret(cluster)?;
        let follower = Follower {
            config,
            settings: self.settings.cluster.clone(),
            metrics: &self.metrics,
            tls: &self.tls,
            started: self.started,
            clock: self.clock.clone(),
        };
        let _clock = AbortOnDropHandle::new(tokio::spawn(self.clock.clone().follow_wall_clock()));
        follower.lead(&mut self.ports, state).await
    }

    /// Starts the tasks of the node. It serves no clients before [`Node::serve`].
    ///
    /// # Errors
    /// A thread cannot be started, or the memory of the process cannot be measured.
    pub async fn start_tasks(self, recovered: Recovered) -> anyhow::Result<Node> {
        let Recovered {
            mut state,
            opened,
            consensus,
            follower,
        } = recovered;
        state.lead(&mut opened.bodies());
        let (cluster, follower_pages) = match follower {
            Some(follower) => (Some(follower.cluster), Some(follower.pages)),
            None => (None, None),
        };
        let resources = Resources {
            clock: self.clock.clone().lead(),
            started: self.started,
            alarms: Arc::new(Alarms::new(self.metrics.clone())),
            metrics: self.metrics.clone(),
            listening: self.ports.listening(),
            cluster: ClusterHandle {
                consensus,
                node: cluster.as_ref().map(|cluster| Arc::clone(&cluster.node)),
            },
        };
        let (handles, writer, checkpoint) = start_tasks(&self.config, state, opened, resources)?;
        if let Some(cluster) = &cluster {
            cluster.serve(
                writer.handle(),
                Arc::clone(&handles.connections),
                Arc::clone(&handles.alarms),
            );
        }
        // Start enforcing quotas now, because dead letters already flow while the definitions are
        // being applied.
        let meter = QuotaMeter {
            quotas: Arc::clone(&handles.quotas),
            topology: Arc::clone(&handles.topology),
            connections: Arc::clone(&handles.connections),
            statistics: Arc::clone(&handles.statistics),
        };
        meter.start(&handles.amqp.tasks, &handles.stopping).await;
        let drops = RecentDrops {
            quotas: Arc::clone(&handles.quotas),
            topology: Arc::clone(&handles.topology),
            metadata: handles.metadata.clone(),
        };
        drops.start(&handles.amqp.tasks, &handles.stopping);
        Ok(Node {
            handles,
            writer,
            checkpoint,
            config: self.config,
            ports: self.ports,
            servers: Servers::default(),
            follower_pages,
            tls: self.tls,
            reloading: self.reloading,
            following: self.following,
            settings: self.settings,
            cluster,
        })
    }
}

impl Recovered {
    /// Postpones message expiry by `millis`.
    pub fn postpone_expiry(&mut self, millis: u64) {
        self.state.expiry_pause_ms = millis;
    }

    /// Returns whether the node has run before.
    pub fn has_records(&self) -> bool {
        !self.opened.replayed.last.is_empty()
    }
}

impl Node {
    /// Starts the servers of all ports. `management`: the routes of the management ports.
    pub fn serve(&mut self, management: &Router, admission: Admission) {
        self.offer_local_access();
        tokio::spawn(apply_authentication(
            self.settings.authentication.clone(),
            Arc::clone(&self.handles.authentication),
        ));
        let pages = self.monitoring_router();
        let metrics_servers = match self.follower_pages.take() {
            Some(follower) => {
                follower.router.replace(pages);
                follower.servers
            }
            None => self.ports.serve_metrics(&self.tls, &pages),
        };
        let amqp = &self.handles.amqp;
        self.servers = self.ports.serve(&self.tls, amqp, admission, management);
        self.servers.http.extend(metrics_servers);
        if admission == Admission::Open {
            let downtime = self.handles.downtime.clone();
            tokio::spawn(downtime.track(amqp.lease.clone(), self.writer.handle()));
        }
        log_ports(&self.ports, amqp.started, "ready");
        banner::print(
            &self.config,
            &self.ports,
            Some(&self.handles.authentication),
        );
    }

    /// Gives CLI commands on this host and on the followers' hosts access to the management API.
    fn offer_local_access(&self) {
        if let Some(address) = self.ports.addresses(Service::Management).first() {
            let access = self.handles.authentication.local_access(address.port());
            if let Some(cluster) = &self.cluster {
                // The token does not change while the process runs.
                let _ = cluster.node.local_token.set(access.token.clone());
            }
            access.offer(&self.config.data_dir);
        }
    }

    /// Returns the routes of the metrics ports.
    pub(super) fn monitoring_router(&self) -> Router {
        metrics_server::router(self.handles.monitoring(&self.config.metrics))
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

/// Applies changes to `[authentication]` until the configuration watcher stops.
async fn apply_authentication(
    mut settings: watch::Receiver<AuthenticationConfig>,
    authentication: Arc<Authenticator>,
) {
    while settings.changed().await.is_ok() {
        let config = settings.borrow_and_update().clone();
        authentication.apply_config(config);
    }
}

/// Replays a standalone node's message log into `state`.
fn recover_alone(config: &Config, mut state: RecoveredState) -> anyhow::Result<Recovered> {
    let member = StoredMember::open(&config.data_dir, true, false)?;
    member.check_log_exists(&config.data_dir)?;
    let mut opened = log::open(config, member.cluster_id(), true, Vec::new(), &mut state)?;
    let consensus = member.lead_alone(&mut opened.log)?;
    opened.quarantine_skipped(&consensus)?;
    Ok(Recovered {
        state,
        opened,
        consensus,
        follower: None,
    })
}

/// Logs `message` with the version and the addresses of all ports.
pub(super) fn log_ports(ports: &Ports, started: Instant, message: &str) {
    let open = |service| {
        let addresses = ports.addresses(service);
        (!addresses.is_empty()).then_some(tracing::field::debug(addresses))
    };
    info!(
        version = %env!("CARGO_PKG_VERSION"),
        amqp = open(Service::Amqp),
        amqps = open(Service::Amqps),
        metrics = open(Service::Metrics),
        metrics_https = open(Service::MetricsHttps),
        management = open(Service::Management),
        management_https = open(Service::ManagementHttps),
        elapsed = ?started.elapsed(),
        "{message}"
    );
}

/// Raises the limit of open files to its maximum. Each connection needs a file descriptor, and the
/// usual limit of 1,024 is meant for programs that use `select`.
pub fn raise_file_limit() {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let raised = rustix::process::Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(error) = rustix::process::setrlimit(rustix::process::Resource::Nofile, raised) {
        warn!(%error, limit = ?limit.current, "cannot raise the open file limit");
    }
}
