//! Runs a cluster member as a follower until it becomes leader.

use std::future::pending;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::block_in_place;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;
use warren_cluster::{Cluster, ClusterPorts, LocalNode, MustRecover, MustRestart, StoredMember};
use warren_config::{ClusterConfig, Config, MemoryWatermark};
use warren_contract::local_access::LocalAccess;
use warren_engine::limits::SAMPLE_INTERVAL;
use warren_engine::node_log::log::OpenedLog;
use warren_engine::node_log::recovery::RecoveredState;
use warren_engine::statistics::node::NodeProbe;
use warren_engine::statistics::resources::NodeResources;
use warren_net::http::server::HttpServer;
use warren_net::port::{ListeningPort, Service};
use warren_resources::alarms::memory::resident_bytes;
use warren_resources::alarms::memory_limit::process_memory_limit;
use warren_resources::clock::Clock;
use warren_storage::OpenError;
use warren_telemetry::metrics::Metrics;

use super::banner;
use super::startup::{Recovered, log_ports};
use crate::lifecycle::ports::{Ports, PortsTls};
use crate::metrics_server::MetricsRouter;
use crate::metrics_server::follower_probes::{self, FollowerPages};

/// A node that replicates the leader's message log.
pub(super) struct Follower<'a> {
    pub(super) config: &'a Config,
    /// The section `[cluster]`.
    pub(super) settings: watch::Receiver<ClusterConfig>,
    pub(super) metrics: &'a Metrics,
    pub(super) tls: &'a PortsTls,
    pub(super) started: Instant,
    pub(super) clock: Clock,
}

/// What a newly elected leader keeps from its time as a follower.
pub(super) struct FormerFollower {
    pub(super) cluster: Cluster,
    pub(super) pages: MetricsPorts,
}

/// The metrics ports of a follower, which stay open when it leads.
pub(super) struct MetricsPorts {
    pub(super) servers: Vec<HttpServer>,
    /// The router behind these servers, which is replaced on becoming leader.
    pub(super) router: MetricsRouter,
}

impl Follower<'_> {
    /// Serves the ports as a follower until this node is elected, then replays the message log into
    /// `state`.
    ///
    /// # Errors
    /// The inter-node port can't be bound, the message log is corrupt, or the process must restart
    /// ([`MustRestart`], [`MustRecover`]).
    pub(super) async fn lead(
        self,
        ports: &mut Ports,
        state: RecoveredState,
    ) -> anyhow::Result<Recovered> {
        let listen = self.settings.borrow().listen;
        let nodes = ClusterPorts::bind(
            listen,
            ports.clients.clone(),
            self.metrics.problems.clone(),
            self.started,
            self.clock.clone(),
        )?;
        let pages = FollowerPages {
            metrics: self.metrics.clone(),
            node: nodes.node.subscribe(),
            refusals: Arc::clone(&nodes.refusals),
            survey: Arc::clone(&nodes.survey),
            probe: Arc::clone(&nodes.probe),
            goal: Mutex::default(),
        };
        let router = MetricsRouter::new(follower_probes::router(Arc::new(pages)));
        let metrics_servers = ports.serve_metrics(self.tls, &router.current());
        log_ports(
            ports,
            self.started,
            "the ports are open; this node forwards clients to the cluster leader",
        );
        banner::print(self.config, ports, None);
        let local_access = keep_local_access(
            nodes.node.subscribe(),
            ports.addresses(Service::Management),
            &self.config.data_dir,
        );
        let watermark = self.config.memory.high_watermark;
        let reports = report_resources(
            nodes.node.subscribe(),
            nodes.probe.clone(),
            watermark,
            ports.listening(),
        );
        let forwarder =
            nodes.forwarder(self.metrics, self.settings.clone(), process_memory_limit()?);
        let recovery = Arc::clone(&nodes.recovery);
        // Log I/O blocks, so give it its own task to keep signals, probes and clients responsive.
        let copying = tokio::spawn(copy_log(self.config.clone(), self.settings, nodes, state));
        let (cluster, opened, state) = tokio::select! {
            led = AbortOnDropHandle::new(copying) => led??,
            () = recovery.notified() => return Err(MustRecover.into()),
            never = ports.forward(&forwarder) => never,
            never = local_access => never,
            never = reports => never,
        };
        Ok(Recovered {
            state,
            opened,
            consensus: cluster.node.consensus.clone(),
            follower: Some(FormerFollower {
                cluster,
                pages: MetricsPorts {
                    servers: metrics_servers,
                    router,
                },
            }),
        })
    }
}

/// Keeps local CLI commands supplied with a token for the current leader's management API.
async fn keep_local_access(
    mut node: watch::Receiver<Option<Arc<LocalNode>>>,
    addresses: Vec<SocketAddr>,
    data_dir: &Path,
) -> ! {
    // A token left by a previous process is no longer valid.
    LocalAccess::remove(data_dir);
    let node = match node.wait_for(Option::is_some).await {
        Ok(node) => node.clone(),
        Err(_) => None,
    };
    if let (Some(node), Some(address)) = (node, addresses.first()) {
        while let Some((token, view)) = node.leader_token().await {
            LocalAccess::new(*address, token).offer(data_dir);
            node.leader_changed(view).await;
        }
    }
    pending().await
}

/// How often a starting follower checks whether the message log is open, so that it can measure the
/// volume.
const START_INTERVAL: Duration = Duration::from_millis(100);

/// Reports memory, disk space and ports to the leader, for its disk alarm and its management API.
async fn report_resources(
    node: watch::Receiver<Option<Arc<LocalNode>>>,
    probe: Arc<OnceLock<NodeProbe>>,
    watermark: MemoryWatermark,
    listening: Vec<ListeningPort>,
) -> ! {
    loop {
        let node = node.borrow().clone();
        let (Some(node), Some(probe)) = (node, probe.get()) else {
            sleep(START_INTERVAL).await;
            continue;
        };
        let report = probe.read().await;
        node.report_resources(NodeResources {
            memory_used: resident_bytes().unwrap_or_default(),
            memory_watermark: process_memory_limit().map_or(0, |limit| watermark.bytes(limit)),
            listening: listening.clone(),
            ..NodeResources::of(&report)
        });
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Joins the cluster if necessary, replicates the leader's message log until this node is elected,
/// and replays it into `state`.
async fn copy_log(
    config: Config,
    settings: watch::Receiver<ClusterConfig>,
    nodes: ClusterPorts,
    mut state: RecoveredState,
) -> anyhow::Result<(Cluster, OpenedLog, RecoveredState)> {
    let member = StoredMember::join(&config.data_dir, &settings, &nodes).await?;
    let (led, mut opened) = Cluster::lead(&config, settings, nodes, member).await?;
    if let Err(error) = block_in_place(|| opened.replay(&mut state)) {
        if !matches!(error.downcast_ref(), Some(OpenError::Corrupt { .. })) {
            return Err(error);
        }
        // Restart, because a node repairs its log from its peers at startup.
        warn!(
            error = format!("{error:#}"),
            "this node was elected, but its message log is corrupt; restarting to repair it"
        );
        return Err(MustRestart.into());
    }
    led.quarantine_skipped(&mut opened).await?;
    Ok((led, opened, state))
}
