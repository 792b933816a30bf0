//! The connections for messages to the other nodes. See `peers.rs` and `listener.rs` in `broker/node/cluster/src/`.

use std::time::Duration;

use warren_replication::{
    Listed, LostLeader, Member, NodeId, OfferedLog, ProcessId, Rank, SharedMember, Stop,
};
use warren_storage::{FaultyDisk, Log, Retention};

use super::{Environment, Process};
use crate::cluster::network::{Endpoint, Frame};
use crate::consensus::Consensus;

/// Time between two attempts to connect to a node.
const CONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// State of a machine, as seen by a node that connects to it.
pub(in crate::cluster) enum Presence {
    /// The machine does not answer.
    Off,
    /// The machine refuses connections.
    NoProcess,
    /// The node has not joined the cluster yet. Its disk has a log if it has lost its id.
    Empty(FaultyDisk),
    Runs(Box<Listener>),
}

/// A process that accepts connections.
pub(in crate::cluster) struct Listener {
    process: u64,
    node: NodeId,
    generation: u64,
    /// The latest generation that the node has met.
    latest_generation: u64,
    rank: Rank,
    /// The processes that it refuses, because another one has their id.
    twins: Vec<u64>,
    pub(super) consensus: Consensus,
    pub(super) log: OfferedLog<FaultyDisk>,
    /// Present if the log is open.
    pub(super) retention: Option<Retention<FaultyDisk>>,
}

/// The connection for messages to another machine.
#[derive(Default)]
pub(super) struct Peer {
    connected: Option<Connected>,
    /// The last process on the machine that had the id of another one.
    twin: Option<u64>,
    /// The process at the other end of the last connection, if it was the leader.
    lost_leader: Option<LostLeader>,
    retry_at: Duration,
}

#[derive(Clone, Copy)]
struct Connected {
    connection: u64,
    process: u64,
    node: NodeId,
}

/// The result of an attempt to connect.
enum Answer<'a> {
    /// The attempt times out.
    None,
    Refused,
    Empty,
    LaterGeneration(u64),
    Welcome(&'a Listener),
}

/// Returns the configured addresses of the first `count` machines.
pub(in crate::cluster) fn addresses(count: usize) -> Vec<String> {
    (0..count).map(|machine| machine.to_string()).collect()
}

impl Process {
    /// Describes the process to nodes that connect to it.
    pub(in crate::cluster) fn presence(&self) -> Presence {
        let generation = self.saved.generation;
        let latest_generation = match self.view().stopped {
            Some(Stop::Superseded { generation }) => generation,
            _ => generation,
        };
        Presence::Runs(Box::new(Listener {
            process: self.endpoint.process,
            node: self.node,
            generation,
            latest_generation,
            rank: self.consensus.read(Member::rank),
            twins: self.peers.iter().filter_map(|peer| peer.twin).collect(),
            consensus: self.consensus.clone(),
            log: self.offered_log.clone(),
            retention: self.log().map(Log::retention),
        }))
    }

    /// Returns the connection for messages to a node, and its other end.
    pub(in crate::cluster) fn peer(&self, node: NodeId) -> Option<(u64, Endpoint)> {
        for (machine, peer) in self.peers.iter().enumerate() {
            if let Some(connected) = peer.connected
                && connected.node == node
            {
                let process = connected.process;
                return Some((connected.connection, Endpoint { machine, process }));
            }
        }
        None
    }

    /// Returns the process of a node, if it accepts a new connection now.
    pub(in crate::cluster) fn dial<'a>(
        &self,
        node: NodeId,
        env: &Environment<'a>,
    ) -> Option<&'a Listener> {
        let (_, peer) = self.peer(node)?;
        match self.answer(peer.machine, env) {
            Answer::Welcome(listener) if listener.process == peer.process => Some(listener),
            _ => None,
        }
    }

    /// Sends a request to the leader on a new connection, and returns this one. `None`: the leader does not accept it.
    pub(in crate::cluster) fn ask_leader(
        &self,
        request: Frame,
        env: &mut Environment<'_>,
    ) -> Option<u64> {
        let leader = self.view().followed()?;
        self.dial(leader, env)?;
        let (_, server) = self.peer(leader)?;
        let connection = env.network.open(self.endpoint, server);
        env.network.send(connection, self.endpoint, request);
        Some(connection)
    }

    /// Keeps a connection to every other listed node.
    pub(super) fn keep_connected(&mut self, env: &mut Environment<'_>) {
        self.peers.resize_with(env.listed, Peer::default);
        for machine in 0..env.listed {
            let peer = &mut self.peers[machine];
            if let Some(connected) = peer.connected {
                if env.network.is_open(connected.connection) {
                    continue;
                }
                let process = ProcessId(connected.process);
                peer.connected = None;
                peer.lost_leader = LostLeader::new(connected.node, process, &self.consensus);
                self.report(machine, Listed::Silent);
            } else if self.now < peer.retry_at {
                continue;
            }
            self.peers[machine].retry_at = self.now + CONNECT_INTERVAL;
            let listed = if machine == self.endpoint.machine {
                Listed::Node(self.node)
            } else {
                self.connect(machine, env)
            };
            self.report(machine, listed);
        }
    }

    fn report(&self, machine: usize, listed: Listed) {
        self.consensus
            .step(|member| member.found(&machine.to_string(), listed));
    }

    fn connect(&mut self, machine: usize, env: &mut Environment<'_>) -> Listed {
        let answer = self.answer(machine, env);
        let found = match answer {
            Answer::None => return Listed::Silent,
            Answer::Welcome(listener) => Some((listener.node, ProcessId(listener.process))),
            _ => None,
        };
        let peer = &mut self.peers[machine];
        if let Some(lost_leader) = peer.lost_leader {
            peer.lost_leader = lost_leader.check(found, &self.consensus);
        }
        match answer {
            Answer::Welcome(listener) => self.add_peer(machine, listener, env),
            Answer::Empty => Listed::Empty,
            Answer::LaterGeneration(generation) => {
                self.consensus
                    .step(|member| member.found_generation(generation));
                Listed::Silent
            }
            Answer::None | Answer::Refused => Listed::Silent,
        }
    }

    /// Connects to a node, unless it has the id of this one or of a connected one.
    fn add_peer(
        &mut self,
        machine: usize,
        listener: &Listener,
        env: &mut Environment<'_>,
    ) -> Listed {
        let Listener { process, node, .. } = *listener;
        if node == self.node {
            self.consensus
                .step(|member| member.found_twin(listener.rank));
        }
        if node == self.node || self.peer(node).is_some() {
            self.peers[machine].twin = Some(process);
            return Listed::Silent;
        }
        let server = Endpoint { machine, process };
        let peer = &mut self.peers[machine];
        peer.twin = None;
        peer.connected = Some(Connected {
            connection: env.network.open(self.endpoint, server),
            process,
            node,
        });
        Listed::Node(node)
    }

    /// Returns the answer of a machine to a new connection from this process.
    fn answer<'a>(&self, machine: usize, env: &Environment<'a>) -> Answer<'a> {
        if !env.network.reaches(self.endpoint.machine, machine) {
            if env.network.refuses {
                return Answer::Refused;
            }
            return Answer::None;
        }
        let listener = match &env.machines[machine] {
            Presence::Off => return Answer::None,
            Presence::NoProcess => return Answer::Refused,
            Presence::Empty(_) => return Answer::Empty,
            Presence::Runs(listener) => listener,
        };
        let generation = self.saved.generation;
        let is_twin = listener.node != self.node && listener.twins.contains(&self.endpoint.process);
        if generation < listener.latest_generation {
            Answer::LaterGeneration(listener.latest_generation)
        } else if listener.generation < listener.latest_generation {
            Answer::Empty
        } else if generation != listener.generation || is_twin {
            Answer::Refused
        } else {
            Answer::Welcome(listener)
        }
    }
}
