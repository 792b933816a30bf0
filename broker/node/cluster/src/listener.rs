//! Accepts and serves connections from other nodes.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::block_in_place;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};
use warren_contract::survey::NodeState;
use warren_engine::consensus::proof;
use warren_engine::node_log::format::Format;
use warren_engine::node_log::repair::LogRepair;
use warren_net::client::{Client, ClientSenders, ClientSocket};
use warren_net::node_handshakes::{NodeHandshake, NodeHandshakes};
use warren_net::node_stream::NodeStream;
use warren_replication::{
    ConnectError, LogTerms, Member, NodeId, OfferedLog, ProcessId, RecordSender, SharedMember, Stop,
};
use warren_storage::{FileDisk, Retention};

use super::peers::{Dialer, set_client_options, set_options};
use super::wire::{
    self, Answer, ForwardedClient, Hello, LeaderStatus, MessageFrame, Purpose, VERSION, Welcome,
};
use super::{LocalNode, sender};

/// How long a connecting node has to send its [`Hello`].
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);

/// Delay after a failed `accept`, for example when out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Runs the accept loop, passing forwarded client connections to `clients`. Never returns.
pub(super) async fn listen(
    listener: Arc<TcpListener>,
    node: Arc<LocalNode>,
    clients: ClientSenders,
) {
    let handshakes = NodeHandshakes::default();
    loop {
        handshakes.wait_for_place().await;
        match listener.accept().await {
            Ok((stream, peer)) => {
                let node = Arc::clone(&node);
                let clients = clients.clone();
                let handshake = handshakes.add(peer.ip());
                tokio::spawn(async move {
                    if let Err(error) = node.serve(stream, handshake, &clients).await {
                        debug!(%peer, error = format!("{error:#}"), "a connection from another node has ended");
                    }
                });
            }
            Err(error) => {
                warn!(%error, "cannot accept a connection from another node");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// Tells other nodes that this one has no data yet, so that they can elect a leader without waiting for it. Never returns.
///
/// Surveys are answered with `state`. If this node has lost its id but still has a log, `log` serves repair requests.
pub(super) async fn answer_as_empty(
    listener: &TcpListener,
    dialer: &Arc<Dialer>,
    state: &NodeState,
    log: &Arc<Mutex<OfferedLog<FileDisk>>>,
) -> ! {
    let handshakes = NodeHandshakes::default();
    loop {
        handshakes.wait_for_place().await;
        let Ok((stream, peer)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let mut handshake = handshakes.add(peer.ip());
        let dialer = Arc::clone(dialer);
        let state = state.clone();
        let log = Arc::clone(log);
        tokio::spawn(async move {
            let answer = async {
                let (mut stream, hello) = dialer.receive_hello(stream).await?;
                let answer = match hello.purpose {
                    Purpose::Survey => Answer::State(state),
                    _ => Answer::Empty,
                };
                wire::send(&mut stream, &answer).await?;
                anyhow::Ok((stream, hello.purpose))
            };
            // Failures are harmless, because the other node retries.
            let (stream, purpose) = tokio::select! {
                () = handshake.ended() => return Ok(()),
                answered = timeout(HELLO_TIMEOUT, answer) => answered??,
            };
            drop(handshake);
            if let Purpose::IntactRecords(part) = purpose {
                let found = block_in_place(|| log.lock().records(&part, false))?;
                sender::send_intact_records(stream, found).await?;
            }
            anyhow::Ok(())
        });
    }
}

impl Dialer {
    async fn receive_hello(&self, stream: TcpStream) -> anyhow::Result<(NodeStream, Hello)> {
        let mut stream = self.tls.accept(stream).await?;
        let hello: Hello = wire::receive(&mut stream).await?;
        Ok((stream, hello))
    }
}

impl LocalNode {
    async fn serve(
        self: &Arc<Self>,
        stream: TcpStream,
        mut handshake: NodeHandshake,
        clients: &ClientSenders,
    ) -> anyhow::Result<()> {
        set_options(&stream)?;
        let (mut stream, hello) = tokio::select! {
            biased;
            () = handshake.ended() => bail!("too many connections have not sent a Hello yet"),
            received = timeout(HELLO_TIMEOUT, self.dialer.receive_hello(stream)) => received??,
        };
        drop(handshake);
        let from = hello.node;
        let is_survey = matches!(hello.purpose, Purpose::Survey);
        if !is_survey && let Some(answer) = self.refusal(&hello) {
            wire::send(&mut stream, &answer).await?;
            bail!("refused node {}: {answer:?}", from.0);
        }
        let process = hello.process;
        match hello.purpose {
            Purpose::Messages => {
                self.welcome(&mut stream).await?;
                self.receive_messages(stream, from).await
            }
            Purpose::Records(log) => self.send_records(stream, from, process, &log, false).await,
            Purpose::CompressedRecords(log) => {
                self.send_records(stream, from, process, &log, true).await
            }
            Purpose::Checkpoint => {
                let (repair, retention) = self.log()?;
                self.welcome(&mut stream).await?;
                sender::send_checkpoint(stream, &self.consensus, retention, repair).await
            }
            Purpose::Files => {
                let (repair, retention) = self.log()?;
                self.consensus.step(|member| member.files_requested(from));
                self.welcome(&mut stream).await?;
                sender::send_files(stream, &self.consensus, retention, repair).await
            }
            Purpose::IntactRecords(part) => {
                let leads = self.consensus.view().borrow().leader == Some(from);
                let found = self.read_offered_log(|log| log.records(&part, leads))?;
                self.welcome(&mut stream).await?;
                sender::send_intact_records(stream, found).await
            }
            Purpose::StoredMessage(position) => {
                let found = self.read_offered_log(|log| log.bytes(position));
                self.welcome(&mut stream).await?;
                sender::send_intact_records(stream, found).await
            }
            Purpose::Status => {
                self.welcome(&mut stream).await?;
                let log = self.log.get();
                let status = LeaderStatus {
                    last: self.consensus.last().index,
                    log_bytes: log.map(|(_, retention)| retention.segment_bytes()),
                    history: self.consensus.read(|member| member.node().history()),
                    local_token: self.local_token.get().cloned(),
                };
                Ok(wire::send(&mut stream, &status).await?)
            }
            Purpose::Survey => Ok(wire::send(&mut stream, &Answer::State(self.state())).await?),
            Purpose::ProbeDisk => {
                self.probe_disk().await?;
                self.welcome(&mut stream).await
            }
            Purpose::Client(client) => self.serve_client(stream, from, client, clients).await,
            Purpose::Join(nodes) => {
                let answer = match self.add_member(from, nodes).await {
                    Ok(()) => Answer::Welcome(self.description()),
                    Err(reason) => Answer::Refused(reason),
                };
                Ok(wire::send(&mut stream, &answer).await?)
            }
        }
    }

    /// Passes a forwarded client to the server of the same port on this node.
    async fn serve_client(
        &self,
        mut stream: NodeStream,
        from: NodeId,
        client: ForwardedClient,
        clients: &ClientSenders,
    ) -> anyhow::Result<()> {
        let ForwardedClient {
            protocol,
            peer,
            local,
        } = client;
        // Reject rather than queue: the follower retries for a few seconds, and another node may be the leader by then.
        let leads = self.consensus.view().borrow().leads;
        let Some(service) = clients.running_service(&protocol).filter(|_| leads) else {
            let reason = format!("this node is not serving {protocol} clients at the moment");
            return Ok(wire::send(&mut stream, &Answer::Refused(reason)).await?);
        };
        self.welcome(&mut stream).await?;
        set_client_options(&mut stream, peer.ip())?;
        let client = Client {
            stream: ClientSocket::Forwarded(stream),
            peer,
            local,
            via: Some(from),
        };
        clients.send(service, client).await;
        Ok(())
    }

    async fn send_records(
        &self,
        mut stream: NodeStream,
        from: NodeId,
        process: ProcessId,
        log: &LogTerms,
        compresses: bool,
    ) -> anyhow::Result<()> {
        let (consensus, (repair, _)) = (&self.consensus, self.log()?);
        let answer = match RecordSender::connect(
            consensus.clone(),
            repair.reader().clone(),
            from,
            process,
            log,
        ) {
            Ok(records) => {
                self.welcome(&mut stream).await?;
                return sender::send_records(stream, consensus, repair, records, compresses).await;
            }
            Err(ConnectError::NoCommonRecord) => Answer::NeedsFiles,
            Err(error) => Answer::Refused(error.to_string()),
        };
        Ok(wire::send(&mut stream, &answer).await?)
    }

    /// Reads the local log on behalf of a node that is repairing corruption. Blocks on disk I/O.
    fn read_offered_log<T>(&self, read: impl FnOnce(&OfferedLog<FileDisk>) -> T) -> T {
        block_in_place(|| match self.log.get() {
            Some((log, _)) => read(&OfferedLog::Readable(log.reader().clone())),
            None => read(&self.offered_log.lock()),
        })
    }

    fn log(&self) -> anyhow::Result<&(LogRepair, Retention<FileDisk>)> {
        self.log.get().context("this node has no message log yet")
    }

    /// Returns the rejection to send if the connection must not be accepted.
    fn refusal(&self, hello: &Hello) -> Option<Answer> {
        let own = self.dialer.identity;
        let is_same_cluster = hello.cluster == own.cluster;
        if is_same_cluster && hello.generation > own.generation {
            self.consensus
                .step(|member| member.found_generation(hello.generation));
        }
        let latest = match self.consensus.view().borrow().stopped {
            Some(Stop::Superseded { generation }) => generation,
            _ => own.generation,
        };
        if is_same_cluster && hello.generation < latest {
            return Some(Answer::LaterGeneration(latest));
        }
        if latest > own.generation {
            return Some(Answer::Empty);
        }
        // A joining node doesn't know the cluster id yet.
        let joins = matches!(hello.purpose, Purpose::Join(_)) && hello.cluster == 0;
        if !is_same_cluster && !joins {
            return Some(Answer::OtherCluster);
        }
        // Let a process with this node's own id through, because it needs this node's rank to settle who keeps the id.
        if hello.node != own.node && self.peers.is_twin(hello.process) {
            let reason = "another running node has the same id".to_owned();
            return Some(Answer::Refused(reason));
        }
        self.objection(hello).map(Answer::Refused)
    }

    /// Returns why the peer is incompatible, if its protocol version or cluster generation doesn't match.
    fn objection(&self, hello: &Hello) -> Option<String> {
        let own = self.dialer.identity;
        if hello.version.abs_diff(VERSION) > 1 {
            return Some(format!(
                "the remote node uses protocol version {VERSION}, but the connecting node uses version {}: upgrade one \
                 release at a time",
                hello.version
            ));
        }
        if hello.cluster == own.cluster && hello.generation != own.generation {
            return Some(format!(
                "the remote node belongs to cluster generation {}, but the connecting node belongs to generation {}",
                own.generation, hello.generation
            ));
        }
        None
    }

    async fn welcome(&self, stream: &mut NodeStream) -> anyhow::Result<()> {
        Ok(wire::send(stream, &Answer::Welcome(self.description())).await?)
    }

    fn description(&self) -> Welcome {
        let own = self.dialer.identity;
        Welcome {
            node: own.node,
            process: proof::process(),
            rank: self.consensus.read(Member::rank),
            cluster: own.cluster,
            generation: own.generation,
            membership: self.consensus.membership(),
            release: env!("CARGO_PKG_VERSION").into(),
            backup_destination: self.backup_destination.clone(),
            format: Format::CURRENT,
        }
    }

    async fn receive_messages(&self, mut stream: NodeStream, from: NodeId) -> anyhow::Result<()> {
        loop {
            let frame: MessageFrame = wire::receive(&mut stream).await?;
            if let Some(time) = frame.time {
                self.clock.adopt(time);
            }
            if let Some(problems) = frame.problems {
                self.peers.problems.lock().insert(from, problems);
            }
            if let Some(resources) = frame.resources {
                self.peers.resources.lock().insert(from, resources);
            }
            self.consensus
                .step(|member| member.receive(from, frame.message));
        }
    }
}
