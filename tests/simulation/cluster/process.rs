//! The process of a node, which takes one step at a time. It performs the tasks of
//! `broker/src/cluster/`.

mod copies;
mod member_file;
mod repair;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use warren_replication::{
    Ballot, Body, Change, DamagedLog, Event, FirstRecord, LogAtStart, LogTerms, LostLeader, Member,
    MemberFile, Members, Membership, Message, Node, NodeId, OfferedLog, Output, RecordId,
    Resignation, SharedMember, Slots, View,
};
use warren_storage::faulty::interleaved;
use warren_storage::{
    FaultyDisk, Kind, Log, LogError, OpenError, Options, Random, Recovered, last_readable_record,
};

use self::member_file::{Saving, write_or_sync};
use super::Mistake;
use super::follower::Copier;
use super::links::{Link, Sender};
use super::network::{Endpoint, Frame, Network};
use crate::clock;
use crate::consensus::Consensus;
use crate::leader::Leader;
use crate::seeds::Coverage;

pub(super) use self::member_file::{MEMBER_FILE, read_member_file};
pub(super) use self::repair::ReachableLogs;

/// Time between two attempts to connect to a node.
const CONNECT_INTERVAL: Duration = Duration::from_millis(200);

/// State of a machine, as seen by a node that connects to it.
pub(super) enum Presence {
    /// The machine does not answer.
    Off,
    /// The machine refuses connections.
    NoProcess,
    Runs {
        process: u64,
        node: NodeId,
        membership: Membership,
        log: OfferedLog<FaultyDisk>,
    },
}

/// The network, the clock and the other machines, as the process sees them during one step.
pub(super) struct Environment<'a> {
    pub(super) network: &'a mut Network,
    pub(super) random: &'a mut Random,
    /// By number of the machine.
    pub(super) machines: &'a [Presence],
    /// Time on the clock of the process.
    pub(super) now: Duration,
    /// Maximum duration of an operation of the log, in milliseconds.
    pub(super) log_delay: usize,
    /// The same for the member file.
    pub(super) member_file_delay: usize,
    /// The last committed record.
    pub(super) committed: RecordId,
    pub(super) coverage: &'a mut Coverage,
}

/// The connection for messages to another machine.
#[derive(Default)]
struct Peer {
    /// The connection, and the process and node at its other end.
    connected: Option<(u64, u64, NodeId)>,
    /// The process at the other end of the last connection, if it was the leader.
    lost_leader: Option<LostLeader>,
    retry_at: Duration,
}

enum Stage {
    /// Asks other nodes for damaged records.
    Repairs(Box<DamagedLog<FaultyDisk>>),
    /// Copies all files of the leader on this connection. Without one, the process opens it when it knows the leader.
    Copies(Option<u64>),
    Follows(Box<Copier>),
    /// Writes the first record of its term, and waits for the commit.
    Begins(Box<Log<FaultyDisk>>, FirstRecord),
    Leads(Box<Leader>),
    /// Waits for the end of the process, which has lost its leadership or cannot open its log.
    Ends,
}

pub(super) struct Process {
    pub(super) endpoint: Endpoint,
    pub(super) node: NodeId,
    pub(super) consensus: Consensus,
    pub(super) disk: FaultyDisk,
    /// The synced records of the log.
    pub(super) durable: LogTerms,
    options: Options,
    slots: Slots,
    saving: VecDeque<Saving>,
    /// The synced content of the member file.
    pub(super) saved: MemberFile,
    peers: Vec<Peer>,
    pub(super) senders: Vec<(u64, Sender)>,
    /// The process of each node that last began to copy records from this one.
    pub(super) linked: BTreeMap<NodeId, Option<u64>>,
    pub(super) link: Option<Link>,
    pub(super) link_retry_at: Duration,
    /// The connection that asks the leader for its state.
    pub(super) status_request: Option<u64>,
    stage: Stage,
    offered_log: OfferedLog<FaultyDisk>,
    /// The last committed record that a leader has reported. `None`: the node has not heard a leader, and may have been
    /// removed.
    pub(super) known_commit: Option<RecordId>,
    /// True if the node has voted for another one since the last step.
    pub(super) has_voted: bool,
    /// The next leader, and the last record that it needs.
    pub(super) successor: Option<(NodeId, RecordId)>,
    /// Terms with the leaders that this process has followed.
    followed: BTreeSet<(u64, NodeId)>,
    /// Time at which the current operation of the log ends.
    log_busy_until: Duration,
    /// True if all needed records of the log are intact.
    pub(super) is_intact: bool,
}

/// Opens the log, and updates the members with the last change in it.
pub(super) fn open_log(
    disk: &FaultyDisk,
    options: Options,
    membership: &mut Membership,
) -> Result<Log<FaultyDisk>, OpenError> {
    let mut changes = Vec::new();
    let log = Log::open(disk.clone(), options, |recovered| {
        if let Recovered::Record {
            tag, id, payload, ..
        } = recovered
            && tag.kind == Kind::Members
        {
            changes.push((id, Members::decode(&payload).expect("it contains members")));
        }
    })?;
    membership.update(log.terms(), changes);
    Ok(log)
}

impl Process {
    /// Starts a process at the time `now`. Returns `None` if the volume is full, so that the process ends.
    pub(super) fn start(
        disk: &FaultyDisk,
        endpoint: Endpoint,
        options: Options,
        machines: usize,
        now: Duration,
    ) -> Option<Self> {
        let (slots, saved) = read_member_file(disk);
        write_or_sync(disk, None);
        let mut content = saved.clone();
        let log_options = Options {
            accepts_loss: Mistake::IgnoreDamage.is_planted(),
            ..options.clone()
        };
        let found = LogAtStart::find(
            &mut content,
            |membership| open_log(disk, log_options, membership),
            |error| match error {
                OpenError::Corrupt { .. } => {
                    Ok(last_readable_record(disk).expect("the disk works"))
                }
                error => Err(error),
            },
        );
        let found = match found {
            Err(OpenError::Disk(LogError::NoSpace { .. })) => return None,
            found => found.expect("the disk works"),
        };
        let terms = found.opened().map(|log| log.terms().clone());
        clock::set(now);
        let mut process = Self {
            endpoint,
            node: saved.node,
            consensus: Consensus::new(content, terms.unwrap_or_default(), machines),
            disk: disk.clone(),
            durable: LogTerms::default(),
            options: options.clone(),
            slots,
            saving: VecDeque::new(),
            saved,
            peers: (0..machines).map(|_| Peer::default()).collect(),
            senders: Vec::new(),
            linked: BTreeMap::new(),
            link: None,
            link_retry_at: Duration::ZERO,
            status_request: None,
            stage: Stage::Copies(None),
            offered_log: OfferedLog::Closed,
            known_commit: None,
            has_voted: false,
            successor: None,
            followed: BTreeSet::new(),
            log_busy_until: Duration::ZERO,
            is_intact: false,
        };
        if let LogAtStart::Opened(log) = found {
            process.follow_with(log);
        } else if let LogAtStart::Damaged(last) = found
            && let Some(damaged) = DamagedLog::open(disk.clone(), options, last).expect("it reads")
        {
            process.offered_log = OfferedLog::Readable(damaged.reader());
            process.stage = Stage::Repairs(Box::new(damaged));
        }
        Some(process)
    }

    fn follow_with(&mut self, log: Log<FaultyDisk>) {
        self.durable = log.terms().clone();
        self.offered_log = OfferedLog::Readable(log.reader());
        self.stage = Stage::Follows(Box::new(Copier::new(log, self.consensus.clone())));
    }

    /// Describes the process to nodes that connect to it.
    pub(super) fn presence(&self) -> Presence {
        Presence::Runs {
            process: self.endpoint.process,
            node: self.node,
            membership: self.consensus.membership(),
            log: self.offered_log.clone(),
        }
    }

    pub(super) fn ends(&self) -> bool {
        matches!(self.stage, Stage::Ends) || self.view().must_restart
    }

    pub(super) fn view(&self) -> View {
        self.consensus.view()
    }

    /// Returns the log, unless the node copies the files of another one.
    pub(super) fn log(&self) -> Option<&Log<FaultyDisk>> {
        match &self.stage {
            Stage::Copies(_) | Stage::Repairs(_) | Stage::Ends => None,
            Stage::Follows(copier) => Some(copier.log.log()),
            Stage::Begins(log, _) => Some(log),
            Stage::Leads(leader) => Some(leader.log()),
        }
    }

    /// Returns whether the process may send data to clients.
    pub(super) fn has_lease(&self, now: Duration) -> bool {
        now < self.consensus.read(Member::lease_end)
    }

    /// Notes the records that the leader has synced during a checkpoint.
    pub(super) fn update_durable(&mut self) {
        if let Stage::Leads(leader) = &self.stage {
            self.durable.clone_from(leader.log().terms());
            self.durable.cut(leader.synced());
        }
    }

    /// Returns the part that serves clients. `None` if the process does not accept any.
    pub(super) fn serving(&mut self) -> Option<&mut Leader> {
        let must_restart = self.view().must_restart;
        match &mut self.stage {
            Stage::Leads(leader) if !must_restart => Some(leader),
            _ => None,
        }
    }

    pub(super) fn copier(&mut self) -> Option<&mut Copier> {
        match &mut self.stage {
            Stage::Follows(copier) => Some(copier),
            _ => None,
        }
    }

    /// Lets every task of the process work for a moment.
    pub(super) fn step(&mut self, env: &mut Environment<'_>) {
        clock::set(env.now);
        self.receive(env);
        let is_due = |member: &Member| member.next_tick().is_some_and(|at| at <= env.now);
        if self.consensus.read(is_due) {
            self.consensus.step(|it| it.tick(clock::election_timeout()));
            assert!(!self.consensus.read(is_due), "a timer has no effect");
        }
        if self.saving.is_empty() && env.random.once_in(200) {
            self.begin_save(None, env);
        }
        self.handle_outputs(env);
        self.connect(env);
        self.follow(env);
        self.send_records(env);
        self.copy_files(env);
        if !self.is_intact && env.random.once_in(10) {
            self.repair(env);
        }
        self.advance();
        if env.random.once_in(8) {
            self.change_members(&Change::Promote);
        }
        if self.log_busy_until <= env.now {
            // The power can fail before each change of the disk.
            let (member, synced) = (
                self.consensus.clone(),
                self.consensus.node(Node::last_synced),
            );
            let check = move || assert!(member.node(Node::last_synced) <= synced, "not synced yet");
            interleaved(check, || self.work());
            let delay = env.random.below(env.log_delay + 1) as u64;
            self.log_busy_until = env.now + Duration::from_millis(delay);
        }
    }

    /// Handles messages, and the requests of new connections.
    fn receive(&mut self, env: &mut Environment<'_>) {
        for (from, message) in env.network.receive_late(self.endpoint.machine) {
            self.consensus.step(|member| member.receive(from, message));
        }
        for connection in env.network.to(self.endpoint) {
            while let Some(frame) = env.network.receive(connection, self.endpoint) {
                match frame {
                    Frame::Message(from, message) => {
                        let Message { term, body } = message.clone();
                        self.consensus.step(|member| member.receive(from, message));
                        if let Body::Heartbeat { committed, .. } = body
                            && (self.view().term, self.view().leader) == (term, Some(from))
                        {
                            self.known_commit = self.known_commit.max(Some(committed));
                        }
                    }
                    request => self.accept(connection, request, env),
                }
            }
        }
    }

    /// See `broker/src/cluster/driver.rs`.
    fn handle_outputs(&mut self, env: &mut Environment<'_>) {
        while let Some(event) = self.consensus.step(Member::next_event) {
            self.has_voted |= matches!(event, Event::Voted { .. });
            match event {
                Event::Follows { term, leader } => _ = self.followed.insert((term, leader)),
                Event::SteppedDown {
                    reason: Resignation::HandedOver(node),
                    ..
                } => self.successor = Some((node, self.consensus.last())),
                _ => {}
            }
        }

        loop {
            match self.consensus.step(Member::next_output) {
                Some(Output::Save(content)) => {
                    self.begin_save(Some(content), env);
                    if Mistake::VoteBeforeSync.is_planted() {
                        self.consensus.step(Member::saved);
                    }
                }
                Some(Output::Send { to, message }) => self.send(to, message, env.network),
                Some(Output::Lead | Output::Resign) => {}
                None if self.save(env) => {}
                None => return,
            }
        }
    }

    fn send(&self, to: NodeId, message: Message, network: &mut Network) {
        self.check_promise(to, &message);
        if let Some((connection, _)) = self.peer(to) {
            let frame = Frame::Message(self.node, message);
            network.send(connection, self.endpoint, frame);
        }
    }

    /// Checks that a vote or an acknowledgement is on the disk before the node sends it, and that a lease ends before a hand-over.
    fn check_promise(&self, to: NodeId, message: &Message) {
        let saved = &self.saved;
        match message.body {
            // A vote for a node that already leads has no effect.
            Body::Vote { ballot }
                if ballot != Ballot::PreVote && !self.followed.contains(&(message.term, to)) =>
            {
                let vote = (saved.term, saved.vote);
                assert_eq!(
                    vote,
                    (message.term, Some(to)),
                    "{:?} votes before its vote is saved",
                    self.node
                );
            }
            Body::TakeOver => assert!(
                !self.has_lease(clock::now()),
                "a lease outlasts a hand-over"
            ),
            Body::Acknowledge { index, .. } => {
                let end = self.durable.end();
                // A restarted node also reads its term from the log.
                let is_saved = saved.term.max(end.term) >= message.term;
                // The log can have changed in a later term, while the message waited for the member file.
                let is_synced = index <= end.index || message.term < self.view().term;
                assert!(
                    is_saved && saved.stored_end.is_none() && is_synced,
                    "{:?} acknowledges record {index} with {saved:?}, synced up to {end}",
                    self.node
                );
            }
            _ => {}
        }
    }

    /// Checks that the member knows the end of the log. During a hand-over, the log of the leader can be longer.
    pub(super) fn check_log(&self) {
        let end = self.consensus.last();
        // A log that cannot remove its last records keeps them until a copy replaces it.
        let awaits_copy = |it: &Member| it.node().stored_end().is_some() && !it.is_behind();
        let is_equal = match &self.stage {
            Stage::Follows(copier) if !copier.log.waits_for_space() => {
                let log = copier.log.log();
                log.last() == end || self.consensus.read(awaits_copy) && log.terms().contains(end)
            }
            Stage::Leads(leader) if self.view().leads => leader.log().terms().contains(end),
            _ => true,
        };
        assert!(is_equal, "{:?} has another log", self.node);
    }

    /// Returns the connection for messages to a node, and its other end.
    pub(super) fn peer(&self, node: NodeId) -> Option<(u64, Endpoint)> {
        self.peers.iter().enumerate().find_map(|(machine, peer)| {
            let (connection, process, connected) = peer.connected?;
            (connected == node).then_some((connection, Endpoint { machine, process }))
        })
    }

    /// Sends a request to the leader on a new connection, and returns this one. `None`: the leader is not connected.
    pub(super) fn ask_leader(&self, request: Frame, env: &mut Environment<'_>) -> Option<u64> {
        let (_, leader) = self.peer(self.view().leader?)?;
        let connection = env.network.open(self.endpoint, leader);
        env.network.send(connection, self.endpoint, request);
        Some(connection)
    }

    /// Keeps a connection to every other node. See `broker/src/cluster/peers.rs`.
    fn connect(&mut self, env: &mut Environment<'_>) {
        for machine in (0..self.peers.len()).filter(|machine| *machine != self.endpoint.machine) {
            let peer = &mut self.peers[machine];
            if let Some((connection, process, node)) = peer.connected {
                if env.network.is_open(connection) {
                    continue;
                }
                peer.connected = None;
                peer.lost_leader = LostLeader::new(node, process.into(), &self.consensus);
                peer.retry_at = env.now;
            }
            let reaches = env.network.reaches(self.endpoint.machine, machine);
            if env.now < peer.retry_at || !(reaches || env.network.refuses) {
                continue;
            }
            peer.retry_at = env.now + CONNECT_INTERVAL;
            let found = match &env.machines[machine] {
                _ if !reaches => None,
                Presence::Off => continue,
                Presence::NoProcess => None,
                Presence::Runs {
                    process,
                    node,
                    membership,
                    ..
                } => {
                    self.consensus
                        .step(|member| member.learn_members(*node, Some(membership)));
                    Some((*process, *node))
                }
            };
            let answer = found.map(|(process, node)| (node, process.into()));
            let lost_leader = peer.lost_leader.take();
            peer.lost_leader = lost_leader.and_then(|lost| lost.check(answer, &self.consensus));
            peer.connected = found.map(|(process, node)| {
                let server = Endpoint { machine, process };
                (env.network.open(self.endpoint, server), process, node)
            });
        }
    }

    /// Enters the next stage when the consensus permits it. See `broker/src/cluster/mod.rs`.
    fn advance(&mut self) {
        let view = self.view();
        self.stage = match mem::replace(&mut self.stage, Stage::Ends) {
            Stage::Follows(copier) if view.leads && copier.has_ended() => {
                let mut log = Box::new(copier.log.into_log());
                let first = FirstRecord::begin(&mut log, &self.consensus);
                first.map_or(Stage::Ends, |first| Stage::Begins(log, first))
            }
            // The broker repairs a damaged message when it reads it.
            Stage::Begins(log, _) if view.has_committed && self.is_intact => {
                log.retention().use_spare_segment(false);
                let leader = Leader::start(*log, self.consensus.clone());
                Stage::Leads(Box::new(leader))
            }
            stage => stage,
        };
    }

    /// Performs the next operation of the log.
    fn work(&mut self) {
        let has_synced = match &mut self.stage {
            Stage::Copies(_) | Stage::Repairs(_) | Stage::Ends => return,
            Stage::Follows(copier) => copier.work(),
            Stage::Leads(leader) => leader.work(),
            Stage::Begins(log, first) => {
                let advanced = first.advance(log, &self.consensus);
                assert!(!advanced.is_err_and(|it| it.is_final()), "the disk works");
                *first == FirstRecord::Synced
            }
        };
        let Some(terms) = self.log().map(|log| log.terms().clone()) else {
            return;
        };
        if has_synced {
            self.durable = terms;
        } else if let Some(common) = self.durable.last_common(&terms) {
            // The log may have removed records.
            self.durable.cut(common);
        }
    }
}
