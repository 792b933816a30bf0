//! Connections between processes. Each one keeps the order of its frames, and different ones do not.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use warren_replication::{
    Body, FromLeader, History, LogTerms, Membership, Message, NodeId, RecordId,
};
use warren_storage::Random;

/// Maximum delay of a message that arrives twice, in milliseconds.
const LATE_MAX: usize = 8_000;

/// Time after which the kernel closes a connection whose data does not arrive.
const USER_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum length of a frame that a [narrow](Network::narrow) link passes, in bytes.
const SMALL_FRAME: usize = 1_400;

/// [`Network::delay_max`] without faults.
const USUAL_DELAY_MAX: usize = 5;

/// A process on a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) machine: usize,
    /// Number of the process, which no other process has.
    pub(super) process: u64,
}

/// A part of a connection's data. See `broker/node/cluster/src/wire.rs`.
#[derive(Debug)]
pub(super) enum Frame {
    Message(NodeId, Message),
    RequestRecords(NodeId, LogTerms),
    RequestCheckpoint,
    RequestFiles(NodeId),
    RequestStatus,
    /// The length of the leader's segments, and its history.
    Status(u64, Option<History>),
    /// The leader has deleted records that the follower lacks.
    NeedsFiles,
    Refused,
    FromLeader(FromLeader),
    /// The last checkpoint, and the last record that its snapshots can contain.
    Checkpoint(RecordId, Vec<u8>),
    BeginOfFiles,
    /// The name of a file, its length and its used part.
    File(String, u64, Vec<u8>),
    /// The members at the begin of the files.
    EndOfFiles(Membership),
}

impl Frame {
    fn is_small(&self) -> bool {
        let len = match self {
            Self::FromLeader(FromLeader::Piece(received)) => received.piece.records.len(),
            Self::Checkpoint(_, bytes) | Self::File(_, _, bytes) => bytes.len(),
            _ => 0,
        };
        len <= SMALL_FRAME
    }
}

struct Connection {
    client: Endpoint,
    server: Endpoint,
    is_broken: bool,
    to_client: VecDeque<(Duration, Frame)>,
    to_server: VecDeque<(Duration, Frame)>,
}

impl Connection {
    fn is_between(&self, a: usize, b: usize) -> bool {
        let ends = [self.client.machine, self.server.machine];
        ends == [a, b] || ends == [b, a]
    }
}

/// All connections.
pub(super) struct Network {
    pub(super) now: Duration,
    random: Random,
    connections: BTreeMap<u64, Connection>,
    opened: u64,
    /// Copies of messages, which arrive again at a later time. TCP does not do this, but the consensus does not rely on it.
    late: Vec<(Duration, Endpoint, NodeId, Message)>,
    /// Senders and receivers whose data does not arrive, with the time at which their connections time out.
    cut: BTreeMap<(usize, usize), Option<Duration>>,
    /// Machines whose large packets get lost, as with a wrong MTU.
    pub(super) narrow: BTreeSet<usize>,
    /// True if machines without contact refuse each other's connections, as a firewall does.
    pub(super) refuses: bool,
    /// Maximum delay of a frame in milliseconds.
    pub(super) delay_max: usize,
    /// True if the next piece of a log changes on its way.
    pub(super) corrupts_piece: bool,
}

impl Network {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            now: Duration::ZERO,
            random: Random(seed),
            connections: BTreeMap::new(),
            opened: 0,
            late: Vec::new(),
            cut: BTreeMap::new(),
            narrow: BTreeSet::new(),
            refuses: false,
            delay_max: USUAL_DELAY_MAX,
            corrupts_piece: false,
        }
    }

    /// Lets time pass, which ends connections without contact.
    pub(super) fn advance(&mut self, duration: Duration) {
        self.now += duration;
        let now = self.now;
        let mut timed_out = Vec::new();
        for (machines, timeout) in &mut self.cut {
            if timeout.take_if(|at| *at <= now).is_some() {
                timed_out.push(*machines);
            }
        }
        for (a, b) in timed_out {
            self.connections
                .retain(|_, connection| !connection.is_between(a, b));
        }
    }

    /// Returns whether two machines reach each other.
    pub(super) fn reaches(&self, a: usize, b: usize) -> bool {
        !self.cut.contains_key(&(a, b)) && !self.cut.contains_key(&(b, a))
    }

    /// Opens a connection, and returns its number.
    pub(super) fn open(&mut self, client: Endpoint, server: Endpoint) -> u64 {
        self.opened += 1;
        let connection = Connection {
            client,
            server,
            is_broken: false,
            to_client: VecDeque::new(),
            to_server: VecDeque::new(),
        };
        self.connections.insert(self.opened, connection);
        self.opened
    }

    /// Returns whether the connection works, as far as its ends know.
    pub(super) fn is_open(&self, connection: u64) -> bool {
        let connection = self.connections.get(&connection);
        connection.is_some_and(|connection| !connection.is_broken)
    }

    /// Sends a frame. It gets lost if the connection is broken.
    pub(super) fn send(&mut self, connection: u64, from: Endpoint, mut frame: Frame) {
        if let Frame::FromLeader(FromLeader::Piece(received)) = &mut frame
            && !received.piece.records.is_empty()
            && mem::take(&mut self.corrupts_piece)
        {
            let mut records = received.piece.records.to_vec();
            let byte = self.random.below(records.len());
            records[byte] ^= 1 << self.random.below(8);
            received.piece.records = records.into();
        }
        // A node drops messages if too many wait. The loss of an acknowledgement matters most, because it can be the last one.
        if let Frame::Message(
            _,
            Message {
                body: Body::Acknowledge { .. },
                ..
            },
        ) = &frame
            && self.random.once_in(8)
        {
            return;
        }
        let delay = Duration::from_millis(self.random.below(self.delay_max + 1) as u64);
        let arrival = self.now + delay;
        let Some(connection) = self.connections.get_mut(&connection) else {
            return;
        };
        if connection.is_broken {
            return;
        }
        let frames = if connection.client == from {
            &mut connection.to_server
        } else {
            &mut connection.to_client
        };
        let last = frames.back().map_or(arrival, |(last, _)| *last);
        frames.push_back((arrival.max(last), frame));
    }

    /// Returns the next frame that has arrived on a connection.
    pub(super) fn receive(&mut self, connection: u64, at: Endpoint) -> Option<Frame> {
        let connection = self.connections.get_mut(&connection)?;
        let (from, frames) = if connection.client == at {
            (connection.server, &mut connection.to_client)
        } else {
            (connection.client, &mut connection.to_server)
        };
        // A process can read the data of a broken connection that had arrived before.
        if !connection.is_broken && self.cut.contains_key(&(from.machine, at.machine)) {
            return None;
        }
        let now = self.now;
        let (arrival, frame) = frames.front()?;
        if self.narrow.contains(&from.machine) && !frame.is_small() {
            if *arrival + USER_TIMEOUT <= now {
                frames.clear();
                connection.is_broken = true;
            }
            return None;
        }
        let (_, frame) = frames.pop_front_if(|(arrival, _)| *arrival <= now)?;
        if let Frame::Message(from, message) = &frame
            && self.random.once_in(8)
        {
            let arrival = now + Duration::from_millis(self.random.below(LATE_MAX) as u64);
            self.late.push((arrival, at, *from, message.clone()));
        }
        Some(frame)
    }

    /// Returns the process that has opened a connection.
    pub(super) fn client(&self, connection: u64) -> Option<u64> {
        let connection = self.connections.get(&connection)?;
        Some(connection.client.process)
    }

    /// Returns all connections to a process.
    pub(super) fn to(&self, server: Endpoint) -> Vec<u64> {
        let connections = self.connections.iter();
        connections
            .filter(|(_, connection)| connection.server == server)
            .map(|(number, _)| *number)
            .collect()
    }

    /// Closes a connection. Frames on their way get lost.
    pub(super) fn close(&mut self, connection: u64) {
        self.connections.remove(&connection);
    }

    /// Closes all connections of a process that has ended.
    pub(super) fn end_process(&mut self, process: Endpoint) {
        self.connections
            .retain(|_, connection| connection.client != process && connection.server != process);
        self.late.retain(|(_, to, ..)| *to != process);
    }

    /// Returns the messages that a process receives again now, with their senders.
    pub(super) fn receive_late(&mut self, process: Endpoint) -> Vec<(NodeId, Message)> {
        let now = self.now;
        let late = self
            .late
            .extract_if(.., |(arrival, to, ..)| *to == process && *arrival <= now);
        late.map(|(.., from, message)| (from, message)).collect()
    }

    /// Cuts the contact of two machines.
    pub(super) fn cut(&mut self, a: usize, b: usize) {
        self.cut_direction(a, b);
        self.cut_direction(b, a);
    }

    /// Cuts the contact of two machines, which notice it at once.
    pub(super) fn reject(&mut self, a: usize, b: usize) {
        self.cut(a, b);
        self.refuses = true;
        for connection in self.connections.values_mut() {
            connection.is_broken |= connection.is_between(a, b);
        }
    }

    /// Stops all data from one machine to another.
    pub(super) fn cut_direction(&mut self, from: usize, to: usize) {
        let timeout = self.now + USER_TIMEOUT;
        self.cut.entry((from, to)).or_insert(Some(timeout));
    }

    /// Restores the contact of a machine to all others.
    pub(super) fn reconnect(&mut self, machine: usize) {
        self.cut
            .retain(|(from, to), _| *from != machine && *to != machine);
    }

    /// Restores the contact of all machines, and the usual delay.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        self.narrow.clear();
        self.refuses = false;
        self.delay_max = USUAL_DELAY_MAX;
    }

    /// Breaks some connections. The receiver has already received some of their data, which it may
    /// handle later than the data of the next connection.
    pub(super) fn break_some(&mut self) {
        self.connections
            .retain(|_, connection| !connection.is_broken || !connection.to_server.is_empty());
        for connection in self.connections.values_mut() {
            if !self.random.once_in(3) {
                continue;
            }
            connection.is_broken = true;
            connection.to_client.clear();
            let received = self.random.below(connection.to_server.len() + 1);
            connection.to_server.truncate(received);
            let delay = Duration::from_millis(self.random.below(1_500) as u64);
            for (arrival, _) in &mut connection.to_server {
                *arrival += delay;
            }
        }
    }
}
