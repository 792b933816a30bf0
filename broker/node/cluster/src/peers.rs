//! Outgoing connections to other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};
use warren_config::ClusterConfig;
use warren_contract::survey::NodeState;
use warren_engine::consensus::proof;
use warren_engine::node_log::format::Format;
use warren_engine::statistics::resources::NodeResources;
use warren_net::node_stream::NodeStream;
use warren_replication::{
    Listed, LostLeader, MemberFile, Message, NodeId, ProcessId, SharedMember,
};
use warren_telemetry::problems::{Problem, Problems};

use super::LocalNode;
use super::tls::NodeTls;
use super::wire::{self, Answer, Hello, MessageFrame, Purpose, VERSION, Welcome};

/// Timeout for connecting to another node, including the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// `TCP_USER_TIMEOUT` between nodes: how long sent data may stay unacknowledged before the kernel closes the connection.
const USER_TIMEOUT_MILLIS: u32 = 3_000;

/// `TCP_USER_TIMEOUT` for file transfers. It also limits how long the receiver may stop reading.
const TRANSFER_TIMEOUT_MILLIS: u32 = 60_000;

/// TCP keepalive idle time and probe interval between nodes.
const NODE_KEEPALIVE: Duration = Duration::from_secs(1);

/// TCP keepalive idle time and probe interval for forwarded client connections.
const CLIENT_KEEPALIVE: Duration = Duration::from_secs(10);

/// Maximum concurrent handshakes for forwarded clients. The leader drops the oldest connection when too many have yet to send a
/// [`Hello`].
const CLIENTS_AT_ONCE: usize = 64;

/// Delay between connection attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// How often to recheck an address that resolved to this node itself.
const OWN_ADDRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Capacity of the send queue for each peer. Further messages are dropped, which the consensus protocol tolerates.
const WAITING_MESSAGES: usize = 1_024;

/// Error: the leader has deleted records that this node still needs.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error(
    "the leader has already deleted the records that this node needs next, so this node has to copy the whole message log"
)]
pub(super) struct NeedsFiles;

/// Error: the node at this address has no data for this cluster.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0} has no data for this cluster")]
pub(super) struct EmptyNode(String);

/// Error: the node at this address belongs to another cluster.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0} belongs to another cluster")]
struct OtherCluster(String);

/// Error: the cluster has moved on to the given generation without this node.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the cluster has continued without this node, as generation {0}")]
struct LaterGeneration(u64);

/// How this node identifies itself to others.
#[derive(Debug, Clone, Copy)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    pub(super) cluster: u128,
    pub(super) generation: u64,
}

/// Opens connections to other nodes.
pub(super) struct Dialer {
    pub(super) tls: NodeTls,
    pub(super) identity: Identity,
    /// This node's health issues, which are sent to its peers.
    pub(super) problems: Problems,
    /// This node's latest resource usage, measured while it is a follower.
    pub(super) resources: watch::Sender<Option<NodeResources>>,
    pub(super) settings: watch::Receiver<ClusterConfig>,
    client_turns: Semaphore,
}

impl Dialer {
    pub(super) fn new(
        settings: &watch::Receiver<ClusterConfig>,
        file: &MemberFile,
        problems: Problems,
    ) -> Self {
        Self {
            tls: NodeTls::new(settings.borrow().clone()),
            identity: Identity {
                node: file.node,
                cluster: file.cluster,
                generation: file.generation,
            },
            problems,
            resources: watch::Sender::default(),
            settings: settings.clone(),
            client_turns: Semaphore::new(CLIENTS_AT_ONCE),
        }
    }

    /// Opens a connection to the node at `address`.
    ///
    /// # Errors
    /// Fails if the node does not respond or rejects the connection.
    pub(super) async fn open(
        &self,
        address: &str,
        purpose: Purpose,
    ) -> anyhow::Result<(NodeStream, Welcome)> {
        let _turn = match purpose {
            Purpose::Client(_) => Some(self.client_turns.acquire().await?),
            _ => None,
        };
        timeout(CONNECT_TIMEOUT, self.open_without_limit(address, purpose))
            .await
            .with_context(|| format!("{address} is not responding"))?
    }

    async fn open_without_limit(
        &self,
        address: &str,
        purpose: Purpose,
    ) -> anyhow::Result<(NodeStream, Welcome)> {
        let (stream, answer) = self.greet(address, purpose).await?;
        match answer {
            Answer::Welcome(welcome) => Ok((stream, welcome)),
            Answer::NeedsFiles => Err(NeedsFiles.into()),
            Answer::Empty => Err(EmptyNode(address.to_owned()).into()),
            Answer::OtherCluster => Err(OtherCluster(address.to_owned()).into()),
            Answer::LaterGeneration(generation) => Err(LaterGeneration(generation).into()),
            Answer::Refused(reason) => bail!("{address} refused the connection: {reason}"),
            Answer::State(_) => {
                bail!("{address} sent a survey response that this node did not request")
            }
        }
    }

    /// Asks the node at `address` for its state. Returns `None` if it doesn't respond.
    pub(super) async fn ask_state(&self, address: &str) -> Option<NodeState> {
        match timeout(CONNECT_TIMEOUT, self.greet(address, Purpose::Survey)).await {
            Ok(Ok((_, Answer::State(state)))) => Some(state),
            _ => None,
        }
    }

    /// Connects, sends a [`Hello`], and receives the answer.
    pub(super) async fn greet(
        &self,
        address: &str,
        purpose: Purpose,
    ) -> anyhow::Result<(NodeStream, Answer)> {
        let stream = TcpStream::connect(address)
            .await
            .with_context(|| format!("cannot connect to {address}"))?;
        set_options(&stream)?;
        let mut stream = self.tls.connect(address, stream).await?;
        let hello = Hello {
            version: VERSION,
            cluster: self.identity.cluster,
            generation: self.identity.generation,
            node: self.identity.node,
            process: proof::process(),
            purpose,
        };
        wire::send(&mut stream, &hello).await?;
        let answer = wire::receive(&mut stream).await?;
        Ok((stream, answer))
    }
}

/// Returns whether the remote host, or a proxy in front of it, actively refused the connection. Other errors, such as a timeout,
/// may only mean that the process is stalled.
fn is_refusal(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| {
        matches!(
            error.kind(),
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof
        )
    })
}

/// Sets the socket options for a connection between nodes.
///
/// The user timeout only closes the sending side, without telling the peer. A node that only receives needs keepalive probes to
/// notice.
pub(super) fn set_options(stream: &TcpStream) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_user_timeout(stream, USER_TIMEOUT_MILLIS)?;
    set_keepalive(stream, NODE_KEEPALIVE)
}

/// Sets the socket options for a file transfer.
///
/// The receiver stops reading while it waits for its disk, which would soon trip the timeout from [`set_options`].
pub(super) fn set_transfer_options(stream: &TcpStream) -> anyhow::Result<()> {
    Ok(sockopt::set_tcp_user_timeout(
        stream,
        TRANSFER_TIMEOUT_MILLIS,
    )?)
}

/// Sets the socket options for a forwarded client connection.
///
/// A client may stop reading for hours, so this disables the timeout from [`set_options`] and relies on keepalive probes to
/// detect a dead node.
pub(super) fn set_client_options(stream: &mut NodeStream, client: IpAddr) -> anyhow::Result<()> {
    stream.limit_buffers(client)?;
    let socket = stream.socket().tcp();
    sockopt::set_tcp_user_timeout(&*socket, 0)?;
    set_keepalive(&socket, CLIENT_KEEPALIVE)
}

/// Enables TCP keepalive, closing the connection after two unanswered probes.
fn set_keepalive(stream: &TcpStream, interval: Duration) -> anyhow::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, interval)?;
    sockopt::set_tcp_keepintvl(stream, interval)?;
    sockopt::set_tcp_keepcnt(stream, 2)?;
    Ok(())
}

/// Every node that this process has connected to, including itself.
#[derive(Default)]
pub(super) struct Peers {
    nodes: Mutex<BTreeMap<NodeId, Peer>>,
    /// For each address, the last process seen there with the same id as another connected node.
    twins: Mutex<BTreeMap<Arc<str>, ProcessId>>,
    /// Configured addresses at which a node of a different cluster responds.
    pub(super) in_other_clusters: Mutex<BTreeSet<String>>,
    /// The health issues last reported by each node.
    pub(super) problems: Mutex<BTreeMap<NodeId, Vec<Problem>>>,
    /// The resource usage last reported by each follower.
    pub(super) resources: Mutex<BTreeMap<NodeId, NodeResources>>,
}

struct Peer {
    address: Arc<str>,
    process: ProcessId,
    release: Arc<str>,
    backup_destination: String,
    format: Format,
    connected_at: Instant,
    /// `None` while the node is disconnected.
    messages: Option<mpsc::Sender<Message>>,
}

impl Peers {
    /// Sends a message, or drops it if the node is disconnected or its queue is full.
    pub(super) fn send(&self, to: NodeId, message: Message) {
        if let Some(Some(messages)) = self.nodes.lock().get(&to).map(|peer| &peer.messages) {
            let _ = messages.try_send(message);
        }
    }

    /// Returns the address of a connected node.
    pub(super) fn address(&self, node: NodeId) -> Option<Arc<str>> {
        self.nodes
            .lock()
            .get(&node)
            .filter(|peer| peer.is_connected())
            .map(|peer| Arc::clone(&peer.address))
    }

    /// Returns a node's last known address, even if it is now disconnected.
    pub(super) fn last_address(&self, node: NodeId) -> Option<Arc<str>> {
        let peers = self.nodes.lock();
        peers.get(&node).map(|peer| Arc::clone(&peer.address))
    }

    /// Returns the release that a node reported when it last connected.
    pub(super) fn release(&self, node: NodeId) -> Option<Arc<str>> {
        Some(Arc::clone(&self.nodes.lock().get(&node)?.release))
    }

    /// Returns the log format that a connected node has announced.
    pub(super) fn format(&self, node: NodeId) -> Option<Format> {
        let nodes = self.nodes.lock();
        let peer = nodes.get(&node).filter(|peer| peer.is_connected())?;
        Some(peer.format)
    }

    /// Returns the address and backup destination of a connected node whose destination differs from `own`.
    pub(super) fn other_backup_destination(&self, own: &str) -> Option<(Arc<str>, String)> {
        for peer in self.nodes.lock().values() {
            let other = &peer.backup_destination;
            if peer.is_connected() && other.trim_end_matches('/') != own.trim_end_matches('/') {
                return Some((Arc::clone(&peer.address), other.clone()));
            }
        }
        None
    }

    /// Returns whether any current peer connection was established within the last `age`.
    pub(super) fn has_new_connection(&self, age: Duration) -> bool {
        let nodes = self.nodes.lock();
        nodes
            .values()
            .any(|peer| peer.is_connected() && peer.connected_at.elapsed() < age)
    }

    /// Returns whether `process` uses the same node id as another connected process.
    pub(super) fn is_twin(&self, process: ProcessId) -> bool {
        self.twins.lock().values().any(|twin| *twin == process)
    }

    /// Returns the address and the process of a connected node.
    pub(super) fn connected(&self, node: NodeId) -> Option<(Arc<str>, ProcessId)> {
        let nodes = self.nodes.lock();
        let peer = nodes.get(&node).filter(|peer| peer.is_connected())?;
        Some((Arc::clone(&peer.address), peer.process))
    }

    fn add(&self, welcome: &Welcome, address: &Arc<str>, messages: Option<mpsc::Sender<Message>>) {
        let peer = Peer {
            address: Arc::clone(address),
            process: welcome.process,
            release: Arc::from(welcome.release.as_str()),
            backup_destination: welcome.backup_destination.clone(),
            format: welcome.format,
            connected_at: Instant::now(),
            messages,
        };
        self.nodes.lock().insert(welcome.node, peer);
    }

    fn disconnected(&self, node: NodeId) {
        if let Some(peer) = self.nodes.lock().get_mut(&node) {
            peer.messages = None;
        }
    }
}

impl Peer {
    fn is_connected(&self) -> bool {
        // The receiver is dropped when the node is removed from `cluster.nodes`.
        self.messages
            .as_ref()
            .is_some_and(|messages| !messages.is_closed())
    }
}

impl LocalNode {
    /// Opens a connection to another node.
    pub(super) async fn open(&self, node: NodeId, purpose: Purpose) -> anyhow::Result<NodeStream> {
        let address = self
            .peers
            .address(node)
            .with_context(|| format!("node {} is not connected", node.0))?;
        Ok(self.dialer.open(&address, purpose).await?.0)
    }

    /// Maintains a consensus connection to each node in `cluster.nodes`, and applies configuration changes to the state machine.
    /// Never returns.
    pub(super) async fn keep_all_connected(self: Arc<Self>) {
        let mut settings = self.dialer.settings.clone();
        let mut connections = BTreeMap::new();
        loop {
            let current = settings.borrow_and_update().clone();
            self.consensus.step(|member| {
                member.configure(&current.nodes);
                member.set_election_timeout(current.election_timeout());
                member.set_wait_for_all_nodes(current.wait_for_all_nodes);
            });
            let nodes = current.nodes;
            connections.retain(|address, _| nodes.contains(address));
            for address in nodes {
                connections.entry(address).or_insert_with_key(|address| {
                    let connected = Arc::clone(&self).keep_connected(Arc::from(&**address));
                    AbortOnDropHandle::new(tokio::spawn(connected))
                });
            }
            if settings.changed().await.is_err() {
                // The configuration reload task has exited. Keep the existing connections.
                pending::<()>().await;
            }
        }
    }

    /// Maintains the consensus connection to the node at `address`, reconnecting as needed.
    async fn keep_connected(self: Arc<Self>, address: Arc<str>) {
        let consensus = &self.consensus;
        let report = |answer| consensus.step(|member| member.found(&address, answer));
        let mut lost_leader: Option<LostLeader> = None;
        loop {
            let opened = self.dialer.open(&address, Purpose::Messages).await;
            let found = opened
                .as_ref()
                .ok()
                .map(|(_, welcome)| (welcome.node, welcome.process));
            if found.is_some() || opened.as_ref().is_err_and(is_refusal) {
                lost_leader = lost_leader.and_then(|leader| leader.check(found, consensus));
            }
            let is_other = opened
                .as_ref()
                .is_err_and(|error| error.is::<OtherCluster>());
            self.note_cluster_of(&address, is_other);
            match opened {
                Ok((_, welcome)) if welcome.process == proof::process() => {
                    report(Listed::Node(welcome.node));
                    self.peers.add(&welcome, &address, None);
                    // Recheck later: another node's name can briefly resolve to this node's address.
                    sleep(OWN_ADDRESS_INTERVAL).await;
                }
                Ok((_, welcome)) if self.is_duplicate(&welcome, &address) => report(Listed::Silent),
                Ok((stream, welcome)) => {
                    let node = welcome.node;
                    info!(node = node.0, %address, "connected to a node");
                    consensus.step(|member| member.found_rank(node, welcome.rank));
                    report(Listed::Node(node));
                    let ended = self.send_messages(stream, &welcome, &address).await;
                    self.peers.disconnected(node);
                    report(Listed::Silent);
                    info!(node = node.0, %address, "disconnected from a node");
                    lost_leader = LostLeader::new(node, welcome.process, consensus);
                    // Treat a clean close as a process exit: a container's address can vanish with it, leaving nothing to refuse
                    // the next attempt. A reset is weaker evidence, because it also follows a stall of the machine.
                    if ended.is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof) {
                        lost_leader = lost_leader.and_then(|leader| leader.check(None, consensus));
                    }
                    // Reconnect immediately to find out whether the process has exited.
                    continue;
                }
                Err(error) if error.is::<EmptyNode>() => report(Listed::Empty),
                Err(error) => {
                    if let Some(LaterGeneration(generation)) = error.downcast_ref() {
                        consensus.step(|member| member.found_generation(*generation));
                    }
                    report(Listed::Silent);
                    debug!(%address, error = format!("{error:#}"), "cannot connect to a node");
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns whether the node at `address` has the same id as this node, or as a node connected at another address.
    ///
    /// When two such processes connect to each other, one gives up the id. Until then, other nodes use whichever they reached
    /// first.
    fn is_duplicate(&self, welcome: &Welcome, address: &Arc<str>) -> bool {
        let first = if welcome.node == self.dialer.identity.node {
            self.consensus
                .step(|member| member.found_twin(welcome.rank));
            Some(("this node".into(), proof::process()))
        } else {
            self.peers.connected(welcome.node)
        };
        let mut twins = self.peers.twins.lock();
        let Some((first_address, first_process)) = first else {
            twins.remove(address);
            return false;
        };
        // If the process is the same, these are just two names for one node.
        if first_process != welcome.process
            && twins.insert(Arc::clone(address), welcome.process) != Some(welcome.process)
        {
            warn!(
                node = welcome.node.0,
                "{address} has the same node id as {first_address}: one volume is a copy of the other. One of the nodes will \
                 rejoin with a new id"
            );
        }
        true
    }

    /// Sends consensus messages until the connection closes, piggybacking this node's health issues whenever they change.
    async fn send_messages(
        &self,
        mut stream: NodeStream,
        welcome: &Welcome,
        address: &Arc<str>,
    ) -> io::Result<()> {
        let problems = &self.dialer.problems;
        let (messages, mut waiting) = mpsc::channel(WAITING_MESSAGES);
        self.peers.add(welcome, address, Some(messages));
        let mut changes = problems.subscribe();
        changes.mark_changed();
        // Attach the resource usage to the first message, which may be a vote: a new leader needs this volume's size for its disk
        // alarm.
        let mut measured = self.dialer.resources.subscribe();
        measured.mark_changed();
        loop {
            tokio::select! {
                message = waiting.recv() => {
                    let Some(message) = message else {
                        return Ok(());
                    };
                    let has_changed = changes.has_changed().is_ok_and(|changed| changed);
                    if has_changed {
                        // Mark before reading the list, so that a concurrent change goes out with the next frame.
                        changes.mark_unchanged();
                    }
                    let problems = has_changed.then(|| problems.list());
                    let resources = match measured.has_changed() {
                        Ok(true) => measured.borrow_and_update().clone(),
                        _ => None,
                    };
                    let time = self.clock.reading();
                    let frame = MessageFrame { message, problems, resources, time };
                    wire::send(&mut stream, &frame).await?;
                }
                // The peer never sends on this connection, so this only completes when it closes.
                received = wire::receive::<Message>(&mut stream) => return received.map(drop),
            }
        }
    }
}
