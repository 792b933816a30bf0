//! The ports of a node that does not lead yet, and its port for other nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::{Notify, watch};
use warren_config::ClusterConfig;
use warren_contract::survey::Survey;
use warren_platform::sync::Mutex;

use super::LocalNode;
use super::forwarding::Forwarder;
use crate::clock::Clock;
use crate::limits::LISTEN_BACKLOG;
use crate::limits::MEMORY_PER_STALLED_CLIENT;
use crate::network::client::ClientSenders;
use crate::network::port::{bind_socket, cannot_listen};
use crate::network::stalled_clients::StalledClients;
use crate::node_log::log::OpenedLog;
use crate::observability::metrics::Metrics;
use crate::observability::problems::Problems;
use crate::statistics::node::NodeProbe;

/// Connects a node's ports with the cluster.
pub(crate) struct ClusterPorts {
    /// The port for other nodes. It refuses connections while the log is opened, because an open port would look like a
    /// running process.
    socket: Mutex<Option<TcpSocket>>,
    listener: OnceLock<Arc<TcpListener>>,
    /// The servers of this node's ports.
    pub(super) clients: ClientSenders,
    /// `None`: this node is not a member yet.
    pub(crate) node: watch::Sender<Option<Arc<LocalNode>>>,
    /// Reasons why no node has added this one to the cluster yet.
    pub(crate) refusals: Arc<Mutex<String>>,
    /// The last survey of the nodes. `None`: one of them has a leader, or no survey has ended yet.
    pub(crate) survey: Arc<Mutex<Option<Survey>>>,
    /// Notified when the process has to start again for a recovery.
    pub(crate) recovery: Arc<Notify>,
    pub(super) problems: Problems,
    /// Set when the log is open.
    pub(crate) probe: Arc<OnceLock<NodeProbe>>,
    started: Instant,
    pub(super) clock: Clock,
}

impl ClusterPorts {
    /// Binds `listen`, the port for other nodes. `started`: the time at which the process began.
    ///
    /// # Errors
    /// The address cannot be bound.
    pub(crate) fn bind(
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

    /// Opens the port for other nodes, unless it is open.
    pub(super) fn listen(&self) -> io::Result<Arc<TcpListener>> {
        if let Some(listener) = self.listener.get() {
            return Ok(Arc::clone(listener));
        }
        let socket = self.socket.lock().take().ok_or(io::ErrorKind::AddrInUse)?;
        let listener = Arc::new(socket.listen(LISTEN_BACKLOG)?);
        Ok(Arc::clone(self.listener.get_or_init(|| listener)))
    }

    /// Reports the volume of the log from now on.
    pub(super) fn set_log(&self, opened: &OpenedLog) {
        let retention = opened.log.retention();
        let reserve = opened.bounds.reserve_bytes;
        let probe = NodeProbe::new(retention, reserve, self.started);
        // A node opens its log once.
        let _ = self.probe.set(probe);
    }

    /// Returns the forwarder for this node's clients.
    pub(crate) fn forwarder(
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
