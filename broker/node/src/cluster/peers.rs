//! Connections to the other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::net::sockopt;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, info, warn};
use warren_config::ClusterConfig;
use warren_contract::survey::NodeState;
use warren_platform::sync::Mutex;
use warren_replication::{
    Listed, LostLeader, MemberFile, Message, NodeId, ProcessId, SharedMember,
};

use super::LocalNode;
use super::tls::NodeTls;
use super::wire::{self, Answer, Hello, MessageFrame, Purpose, VERSION, Welcome};
use crate::consensus::proof;
use crate::network::node_stream::NodeStream;
use crate::observability::problems::{Problem, Problems};
use crate::statistics::resources::NodeResources;

/// Time to open a connection to another node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Time after which the kernel closes a connection whose data is not acknowledged, in milliseconds.
const USER_TIMEOUT_MILLIS: u32 = 3_000;

/// The same time for a connection that transfers files. It also limits how long the receiver may stop reading.
const TRANSFER_TIMEOUT_MILLIS: u32 = 60_000;

/// Time without data until the first keepalive probe of a connection between nodes, and between two probes.
const NODE_KEEPALIVE: Duration = Duration::from_secs(1);

/// The same times for a connection that forwards a client.
const CLIENT_KEEPALIVE: Duration = Duration::from_secs(10);

/// Connections for clients that a node opens at the same time. The leader ends the oldest if it has too many without a
/// [`Hello`].
const CLIENTS_AT_ONCE: usize = 64;

/// Time between two attempts to connect to a node.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Time between two checks of an address that led to this node itself.
const OWN_ADDRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Messages that may wait for a connection. Further ones get lost, which consensus tolerates.
const WAITING_MESSAGES: usize = 1_024;

/// The error if the leader has deleted records that this node lacks.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the leader has deleted the next records, so this node has to copy the whole log")]
pub(super) struct NeedsFiles;

/// The error if a node has no data of this node's cluster.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0} has no data of this cluster")]
pub(super) struct EmptyNode(String);

/// The error if the node at this address belongs to another cluster.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0} belongs to another cluster")]
struct OtherCluster(String);

/// The error if the cluster has continued without this node, in this generation.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the cluster has continued without this node, as generation {0}")]
struct LaterGeneration(u64);

/// This node as others see it.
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
    /// The problems of this node, which the other nodes receive.
    pub(super) problems: Problems,
    /// The last resources that this node has measured as a follower.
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
    /// The node does not answer, or refuses the connection.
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
            .with_context(|| format!("{address} does not answer"))?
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
            Answer::Refused(reason) => bail!("{address} refuses the connection: {reason}"),
            Answer::State(_) => bail!("{address} answers a survey that this node has not begun"),
        }
    }

    /// Asks the node at `address` for its state. `None`: it does not answer.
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

/// Returns whether the other machine, or a proxy before it, has refused a connection. After other errors, such as a timeout,
/// its process may only stall.
fn is_refusal(error: &anyhow::Error) -> bool {
    error.downcast_ref::<io::Error>().is_some_and(|error| {
        matches!(
            error.kind(),
            ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset | ErrorKind::UnexpectedEof
        )
    })
}

/// Sets the options of a connection between nodes.
///
/// The user timeout ends only the side that sends, and does not notify the other one. A node that only receives
/// needs probes to notice it.
pub(super) fn set_options(stream: &TcpStream) -> anyhow::Result<()> {
    stream.set_nodelay(true)?;
    sockopt::set_tcp_user_timeout(stream, USER_TIMEOUT_MILLIS)?;
    set_keepalive(stream, NODE_KEEPALIVE)
}

/// Sets the options of a connection that transfers files.
///
/// The receiver does not read while it waits for its disk, which [`set_options`] would soon treat as a failure.
pub(super) fn set_transfer_options(stream: &TcpStream) -> anyhow::Result<()> {
    Ok(sockopt::set_tcp_user_timeout(
        stream,
        TRANSFER_TIMEOUT_MILLIS,
    )?)
}

/// Sets the options of a connection that forwards a client.
///
/// A client may stop reading for hours, which [`set_options`] would treat as a failure. Keepalive probes detect a
/// node that does not respond any more.
pub(super) fn set_client_options(stream: &mut NodeStream, client: IpAddr) -> anyhow::Result<()> {
    stream.limit_buffers(client)?;
    let socket = stream.socket().tcp();
    sockopt::set_tcp_user_timeout(&*socket, 0)?;
    set_keepalive(&socket, CLIENT_KEEPALIVE)
}

/// Ends a connection if the other node does not answer two probes.
fn set_keepalive(stream: &TcpStream, interval: Duration) -> anyhow::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, interval)?;
    sockopt::set_tcp_keepintvl(stream, interval)?;
    sockopt::set_tcp_keepcnt(stream, 2)?;
    Ok(())
}

/// The nodes that have been connected since this process started, and this node.
#[derive(Default)]
pub(super) struct Peers {
    nodes: Mutex<BTreeMap<NodeId, Peer>>,
    /// By address, the last process that had the id of another connected node.
    twins: Mutex<BTreeMap<Arc<str>, ProcessId>>,
    /// The listed addresses at which a node of another cluster answers.
    pub(super) in_other_clusters: Mutex<BTreeSet<String>>,
    /// The last problems that each node has reported.
    pub(super) problems: Mutex<BTreeMap<NodeId, Vec<Problem>>>,
    /// The last resources that each follower has reported.
    pub(super) resources: Mutex<BTreeMap<NodeId, NodeResources>>,
}

struct Peer {
    address: Arc<str>,
    process: ProcessId,
    release: Option<Arc<str>>,
    backup_destination: Option<String>,
    connected_at: Instant,
    /// `None`: the node is not connected.
    messages: Option<mpsc::Sender<Message>>,
}

impl Peers {
    /// Sends a message. It gets lost if the node is not connected.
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

    /// Returns the last address of a node, even if it is not connected any more.
    pub(super) fn last_address(&self, node: NodeId) -> Option<Arc<str>> {
        let peers = self.nodes.lock();
        peers.get(&node).map(|peer| Arc::clone(&peer.address))
    }

    /// Returns the release of a node that has been connected, if the node reports it.
    pub(super) fn release(&self, node: NodeId) -> Option<Arc<str>> {
        self.nodes.lock().get(&node)?.release.clone()
    }

    /// Returns the address and the backup destination of a connected node whose destination is not `own`.
    pub(super) fn other_backup_destination(&self, own: &str) -> Option<(Arc<str>, String)> {
        for peer in self.nodes.lock().values() {
            if peer.is_connected()
                && let Some(other) = &peer.backup_destination
                && other.trim_end_matches('/') != own.trim_end_matches('/')
            {
                return Some((Arc::clone(&peer.address), other.clone()));
            }
        }
        None
    }

    /// Returns whether the connection to another node is younger than `age`.
    pub(super) fn has_new_connection(&self, age: Duration) -> bool {
        let nodes = self.nodes.lock();
        nodes
            .values()
            .any(|peer| peer.is_connected() && peer.connected_at.elapsed() < age)
    }

    /// Returns whether this process has the id of another one, which is connected.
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
            release: welcome.release.as_deref().map(Arc::from),
            backup_destination: welcome.backup_destination.clone(),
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
        // The receiver is dropped when `cluster.nodes` does not contain the node any more.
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

    /// Keeps a connection for messages to each node in `cluster.nodes`, and passes changed settings to the consensus.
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
                // The task that reads the configuration file has ended.
                pending::<()>().await;
            }
        }
    }

    /// Keeps a connection for messages to the node at `address`.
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
                    // The name of another node can have the address of this one for a moment.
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
                    // The address of a container can vanish with its process, so that nobody refuses the next attempt.
                    // A reset means less, because it also follows a stall of the machine.
                    if ended.is_err_and(|error| error.kind() == ErrorKind::UnexpectedEof) {
                        lost_leader = lost_leader.and_then(|leader| leader.check(None, consensus));
                    }
                    // The next attempt shows at once whether the process has ended.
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

    /// Returns whether the node at `address` has the id of this node, or of one that is connected at another address.
    ///
    /// Of two such processes, one gives up the id when they meet. Until then the other nodes use the first that they reached.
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
        // Otherwise two names lead to the same node.
        if first_process != welcome.process
            && twins.insert(Arc::clone(address), welcome.process) != Some(welcome.process)
        {
            warn!(
                node = welcome.node.0,
                "{address} has the same node id as {first_address}: one volume is a copy of the other. One of them \
                 joins again with a new id"
            );
        }
        true
    }

    /// Sends messages until the connection ends, and the problems of this node when they have changed.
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
        // A new leader needs the size of this volume for its disk alarm, and gets it with the vote.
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
                        // The next frame contains later changes.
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
                // The other node never sends a message here, so a result means that the connection has ended.
                received = wire::receive::<Message>(&mut stream) => return received.map(drop),
            }
        }
    }
}
