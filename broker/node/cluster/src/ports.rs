//! The cluster port, and the state behind the client ports of a node that is not yet the leader.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Notify, watch};
use warren_config::ClusterConfig;
use warren_contract::survey::Survey;
use warren_engine::node_log::log::OpenedLog;
use warren_engine::statistics::node::NodeProbe;
use warren_net::client::ClientSenders;
use warren_net::limits::LISTEN_BACKLOG;
use warren_net::port::{bind_socket, cannot_listen};
use warren_net::stalled_clients::StalledClients;
use warren_resources::clock::Clock;
use warren_telemetry::metrics::Metrics;
use warren_telemetry::problems::Problems;

use super::LocalNode;
use super::forwarding::Forwarder;
use crate::limits::MEMORY_PER_STALLED_CLIENT;

/// Connects a node's ports with the cluster.
pub struct ClusterPorts {
    /// The cluster port, bound but not yet listening. It refuses connections while the log is being opened, so that peers don't
    /// mistake this node for a running one.
    socket: Mutex<Option<TcpSocket>>,
    listener: OnceLock<Arc<TcpListener>>,
    /// Hands connections to this node's own protocol servers.
    pub(super) clients: ClientSenders,
    /// `None` until this node is a member.
    pub node: watch::Sender<Option<Arc<LocalNode>>>,
    /// Why this node's join requests have been rejected so far.
    pub refusals: Arc<Mutex<String>>,
    /// The latest survey. `None` if some node has a leader, or before the first survey completes.
    pub survey: Arc<Mutex<Option<Survey>>>,
    /// Notified to restart the process for recovery.
    pub recovery: Arc<Notify>,
    pub(super) problems: Problems,
    /// Set when the log is open.
    pub probe: Arc<OnceLock<NodeProbe>>,
    started: Instant,
    pub(super) clock: Clock,
}

impl ClusterPorts {
    /// Binds the cluster port to `listen`. `started` is the process start time.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub fn bind(
        listen: SocketAddr,
        clients: ClientSenders,
        problems: Problems,
        started: Instant,
        clock: Clock,
    ) -> anyhow::Result<Self> {
        let socket = bind_socket(listen).map_err(|error| cannot_listen(listen, error))?;
        Ok(Self {
            socket: Mutex::new(Some(socket)),
            listener: OnceLock::new(),
            clients,
            node: watch::Sender::new(None),
            refusals: Arc::default(),
            survey: Arc::default(),
            recovery: Arc::default(),
            problems,
            probe: Arc::default(),
            started,
            clock,
        })
    }

    /// Starts listening on the cluster port, or returns the existing listener.
    pub(super) fn listen(&self) -> io::Result<Arc<TcpListener>> {
        if let Some(listener) = self.listener.get() {
            return Ok(Arc::clone(listener));
        }
        let socket = self.socket.lock().take().ok_or(io::ErrorKind::AddrInUse)?;
        let listener = Arc::new(socket.listen(LISTEN_BACKLOG)?);
        Ok(Arc::clone(self.listener.get_or_init(|| listener)))
    }

    /// Starts reporting usage of the log's volume.
    pub(super) fn set_log(&self, opened: &OpenedLog) {
        let retention = opened.log.retention();
        let reserve = opened.bounds.reserve_bytes;
        let probe = NodeProbe::new(retention, reserve, self.started);
        // Only set once per process.
        let _ = self.probe.set(probe);
    }

    /// Returns the forwarder for this node's clients.
    pub fn forwarder(
        &self,
        metrics: &Metrics,
        settings: watch::Receiver<ClusterConfig>,
        memory_limit: u64,
    ) -> Forwarder {
        let stalled =
            usize::try_from(memory_limit / MEMORY_PER_STALLED_CLIENT).unwrap_or(usize::MAX);
        Forwarder {
            settings,
            node: self.node.subscribe(),
            clients: self.clients.clone(),
            metrics: metrics.clone(),
            memory_limit,
            stalled: Arc::new(StalledClients::new(stalled)),
        }
    }
}
