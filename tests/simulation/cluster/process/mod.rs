//! The process of a node, which takes one step at a time. It performs the tasks of
//! `broker/node/cluster/src/`.

mod copies;
mod leading;
mod member_file;
mod peers;
mod repair;

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::time::Duration;

use warren_replication::{
    Ballot, Body, CorruptLog, Event, FirstRecord, LogAtStart, LogTerms, MEMBERS_SHARD, Member,
    MemberFile, Members, Membership, Message, Node, NodeId, OfferedLog, Output, RecordId,
    SharedMember, Slots, Start, View, note_lost_synced_end,
};
use warren_storage::faulty::interleaved;
use warren_storage::{
    FaultyDisk, Kind, Log, LogError, OpenError, Options, Random, Recovered, Retention, is_no_space,
    last_readable_record,
};

pub(super) use self::member_file::{MEMBER_FILE, read_member_file, write_member_file};
use self::member_file::{Saving, write_or_sync};
use self::peers::Peer;
pub(super) use self::peers::{Presence, addresses};
pub(super) use self::repair::ReachableLogs;
use super::follower::Copier;
use super::links::{Link, Sender};
use super::network::{Endpoint, Frame, Network};
use crate::consensus::Consensus;
use crate::leader::Leader;
use crate::seeds::Coverage;

/// Time for the disk to write the first record of a leader. Beyond it, another node should lead.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

/// The network and the other machines, as the process sees them during one step.
pub(super) struct Environment<'a> {
    pub(super) network: &'a mut Network,
    pub(super) random: &'a mut Random,
    /// By number of the machine.
    pub(super) machines: &'a [Presence],
    /// Number of machines in the configuration.
    pub(super) listed: usize,
    /// Maximum duration of an operation of the log, in milliseconds.
    pub(super) log_delay: usize,
    /// The same for the member file.
    pub(super) member_file_delay: usize,
    pub(super) coverage: &'a mut Coverage,
}

/// An action of a process, which the world checks after the step.
pub(super) enum Report {
    /// An event of the consensus, and the end of the log at that time.
    Event(Event, RecordId),
    /// The process has sent a binding vote.
    Vote { term: u64, candidate: NodeId },
}

enum Stage {
    /// Asks other nodes for a checkpoint. The log ends with this record.
    RepairsCheckpoint(Retention<FaultyDisk>, RecordId),
    /// Asks other nodes for corrupt records.
    Repairs(Box<CorruptLog<FaultyDisk>>),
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
    /// Time on the clock of the machine.
    pub(super) now: Duration,
    disk: FaultyDisk,
    /// The synced records of the log.
    pub(super) durable: LogTerms,
    options: Options,
    slots: Slots,
    saving: VecDeque<Saving>,
    /// The synced content of the member file.
    pub(super) saved: MemberFile,
    peers: Vec<Peer>,
    pub(super) senders: Vec<(u64, Sender)>,
    pub(super) link: Option<Link>,
    pub(super) link_retry_at: Duration,
    /// The connection that asks the leader for its state.
    pub(super) status_request: Option<u64>,
    /// True if the node asks the leader for its history, to copy the whole log.
    pub(super) needs_files: bool,
    stage: Stage,
    offered_log: OfferedLog<FaultyDisk>,
    pub(super) reports: Vec<Report>,
    /// Time of the start, or of the last heartbeat from the node's leader.
    pub(super) heard_at: Duration,
    /// Terms with the leaders that this process has followed.
    followed: BTreeSet<(u64, NodeId)>,
    /// Time at which the current operation of the log ends.
    log_busy_until: Duration,
    /// Time since which a record of this leader waits for its sync.
    unsynced_since: Option<Duration>,
    /// Time of the next periodic tasks of this leader.
    leader_tasks_at: Duration,
    /// True if all needed records of the log are intact.
    pub(super) is_intact: bool,
    /// True if the process ends after this step, because of an error of the disk.
    pub(super) has_aborted: bool,
}

/// Opens the log, and updates the members with the last change in it.
pub(super) fn open_log(
    disk: &FaultyDisk,
    options: Options,
    membership: &mut Membership,
) -> Result<Log<FaultyDisk>, OpenError> {
    let mut changes = Vec::new();
    let log = Log::open(disk.clone(), options, |recovered| {
        let (id, payload) = match recovered {
            Recovered::Snapshot(it) if it.shard == MEMBERS_SHARD => (it.last, it.payload),
            Recovered::Record {
                tag, id, payload, ..
            } if tag.kind == Kind::Members => (id, payload),
            _ => return,
        };
        changes.push((id, Members::decode(&payload).expect("it contains members")));
    })?;
    membership.update(log.terms(), changes);
    Ok(log)
}

/// Returns a random time between 1 and 2 seconds. Equal times are frequent, so that votes split.
pub(super) fn election_delay(random: &mut Random) -> Duration {
    Duration::from_millis(1_000 + 100 * random.below(11) as u64)
}

impl Process {
    /// Starts the process of a node that has joined the cluster. Returns `None` if the volume is full, so that the process ends.
    pub(super) fn start(
        disk: &FaultyDisk,
        machine: usize,
        options: Options,
        mut start: Start,
    ) -> Option<Self> {
        let (_, mut stored) = read_member_file(disk).expect("the node has joined");
        if note_lost_synced_end(&mut stored, disk).expect("the disk works") {
            write_member_file(disk, &stored);
        }
        let (slots, saved) = read_member_file(disk).expect("the node has joined");
        write_or_sync(disk, None);
        let mut content = saved.clone();
        let log_options = Options {
            accepts_loss: saved.is_alone(start.listed.len()),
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
            // The repair of a shortened file needs space.
            Err(OpenError::Disk(LogError::Io { source, .. })) if is_no_space(&source) => {
                return None;
            }
            found => found.expect("the disk works"),
        };
        let terms = found.opened().map(|log| log.terms().clone());
        start.corruption = found.corruption();
        let mut process = Self {
            endpoint: Endpoint {
                machine,
                process: start.process.0,
            },
            node: saved.node,
            now: start.now,
            heard_at: start.now,
            consensus: Consensus::new(content, terms.unwrap_or_default(), start),
            disk: disk.clone(),
            durable: LogTerms::default(),
            options,
            slots,
            saving: VecDeque::new(),
            saved,
            peers: Vec::new(),
            senders: Vec::new(),
            link: None,
            link_retry_at: Duration::ZERO,
            status_request: None,
            needs_files: false,
            stage: Stage::Copies(None),
            offered_log: OfferedLog::Closed,
            reports: Vec::new(),
            followed: BTreeSet::new(),
            log_busy_until: Duration::ZERO,
            unsynced_since: None,
            leader_tasks_at: Duration::ZERO,
            is_intact: false,
            has_aborted: false,
        };
        match found {
            LogAtStart::Opened(log) => process.follow_with(log),
            LogAtStart::Corrupt(last) => process.begin_repair(last),
            LogAtStart::Unreadable | LogAtStart::Replaced => {}
        }
        Some(process)
    }

    fn follow_with(&mut self, log: Log<FaultyDisk>) {
        self.durable = log.terms().clone();
        self.offered_log = OfferedLog::Readable(log.reader());
        self.stage = Stage::Follows(Box::new(Copier::new(log, self.consensus.clone())));
    }

    /// Sets the time on the clock of the machine.
    pub(super) fn set_time(&mut self, now: Duration) {
        self.now = now;
        self.consensus.step(|member| member.set_time(now));
    }

    /// Returns whether the program replaces itself.
    pub(super) fn ends(&self) -> bool {
        matches!(self.stage, Stage::Ends) || self.view().must_restart
    }

    pub(super) fn view(&self) -> View {
        self.consensus.view()
    }

    /// Returns the log, unless the node repairs it or copies the files of another one.
    pub(super) fn log(&self) -> Option<&Log<FaultyDisk>> {
        match &self.stage {
            Stage::RepairsCheckpoint(..) | Stage::Repairs(_) | Stage::Copies(_) | Stage::Ends => {
                None
            }
            Stage::Follows(copier) => Some(copier.log.log()),
            Stage::Begins(log, _) => Some(log),
            Stage::Leads(leader) => Some(leader.log()),
        }
    }

    /// Returns whether the process may send data to clients.
    pub(super) fn has_lease(&self) -> bool {
        self.now < self.consensus.read(Member::lease_end)
    }

    /// Returns whether the process serves clients now.
    pub(super) fn serves(&self) -> bool {
        matches!(self.stage, Stage::Leads(_)) && self.has_lease() && !self.view().must_restart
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
        match &mut self.stage {
            Stage::Leads(leader) if !self.consensus.view().must_restart => Some(leader),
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
        self.receive(env);
        self.keep_connected(env);
        let now = self.now;
        let is_due = |member: &Member| member.next_tick().is_some_and(|at| at <= now);
        if self.consensus.read(is_due) {
            let timeout = election_delay(env.random);
            self.consensus.step(|member| member.tick(timeout));
            assert!(!self.consensus.read(is_due), "a timer has no effect");
        }
        if self.saving.is_empty() && env.random.once_in(200) {
            self.begin_save(None, env);
        }
        self.handle_outputs(env);
        self.follow(env);
        self.send_records(env);
        self.copy_files(env);
        if !self.is_intact && env.random.once_in(10) {
            self.repair(env);
        }
        self.advance();
        self.lead(env);
        if self.log_busy_until <= now {
            self.use_disk(env);
        }
    }

    /// Handles messages, and the requests of new connections.
    fn receive(&mut self, env: &mut Environment<'_>) {
        for (from, message) in env.network.receive_late(self.endpoint) {
            self.receive_message(from, message);
        }
        for connection in env.network.to(self.endpoint) {
            while let Some(frame) = env.network.receive(connection, self.endpoint) {
                match frame {
                    Frame::Message(from, message) => self.receive_message(from, message),
                    request => self.accept(connection, request, env),
                }
            }
        }
    }

    fn receive_message(&mut self, from: NodeId, message: Message) {
        let is_heartbeat = matches!(message.body, Body::Heartbeat { .. });
        let term = message.term;
        self.consensus.step(|member| member.receive(from, message));
        if is_heartbeat && self.consensus.node(Node::term) == term {
            self.heard_at = self.now;
        }
        self.report_events();
    }

    fn report_events(&mut self) {
        while let Some(event) = self.consensus.step(Member::next_event) {
            if let Event::Follows { term, leader } = event {
                self.followed.insert((term, leader));
            }
            self.reports
                .push(Report::Event(event, self.consensus.last()));
        }
    }

    /// See `broker/node/cluster/src/driver.rs`.
    fn handle_outputs(&mut self, env: &mut Environment<'_>) {
        loop {
            self.report_events();
            match self.consensus.step(Member::next_output) {
                Some(Output::Save(content)) => self.begin_save(Some(content), env),
                Some(Output::Send { to, message }) => self.send(to, message, env.network),
                Some(Output::Lead | Output::Resign) => {}
                None if self.save(env) => {}
                None => return,
            }
        }
    }

    fn send(&mut self, to: NodeId, message: Message, network: &mut Network) {
        self.check_promise(to, &message);
        if matches!(message.body, Body::Vote { ballot, .. } if ballot != Ballot::PreVote) {
            self.reports.push(Report::Vote {
                term: message.term,
                candidate: to,
            });
        }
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
            Body::Vote { ballot, .. }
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
            Body::TakeOver => assert!(!self.has_lease(), "a lease outlasts a hand-over"),
            Body::Acknowledge { index, .. } => {
                let end = self.durable.end();
                // A restarted node also reads its term from the log.
                let is_saved = saved.term.max(end.term) >= message.term;
                // The log can have changed in a later term, while the message waited for the member file.
                let is_synced = index <= end.index || message.term < self.view().term;
                assert!(
                    is_saved && is_synced,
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
        let is_equal = match &self.stage {
            Stage::Follows(copier) if !copier.log.waits_for_space() => {
                // A log that cannot remove its last records keeps them until a copy replaces it.
                copier.log.log().last() == end || !self.consensus.node(Node::has_log)
            }
            Stage::Leads(leader) if self.view().leads => leader.log().terms().contains(end),
            _ => true,
        };
        assert!(is_equal, "{:?} has another log", self.node);
    }

    /// Enters the next stage when the consensus permits it. See `broker/node/cluster/src/take_over.rs`.
    fn advance(&mut self) {
        let view = self.view();
        if view.leads
            && !matches!(
                self.stage,
                Stage::Leads(_) | Stage::Begins(_, FirstRecord::Synced)
            )
        {
            let since = *self.unsynced_since.get_or_insert(self.now);
            if since + DISK_TIMEOUT < self.now && self.consensus.members().voters.len() > 1 {
                self.stage = Stage::Ends;
            }
        }
        self.stage = match mem::replace(&mut self.stage, Stage::Ends) {
            Stage::Follows(copier) if view.leads && copier.has_ended() => {
                let mut log = Box::new(copier.log.into_log());
                let first = FirstRecord::begin(&mut log, &self.consensus);
                first.map_or(Stage::Ends, |first| Stage::Begins(log, first))
            }
            Stage::Begins(log, _) if view.has_committed => {
                log.retention().use_spare_segment(false);
                let leader = Leader::start(*log, self.consensus.clone());
                Stage::Leads(Box::new(leader))
            }
            stage => stage,
        };
    }

    /// Performs the next operation of the log, and keeps the disk busy for some time.
    fn use_disk(&mut self, env: &mut Environment<'_>) {
        // The power can fail before each change of the disk.
        let member = self.consensus.clone();
        let synced = member.node(Node::last_synced);
        let check = move || assert!(member.node(Node::last_synced) <= synced, "not synced yet");
        let has_synced = interleaved(check, || self.work());

        let waits_for_sync = match &mut self.stage {
            Stage::Leads(leader) => leader.thread().has_unsynced_records(),
            _ => !has_synced,
        };
        if waits_for_sync {
            let delay = env.random.below(env.log_delay + 1) as u64;
            self.log_busy_until = self.now + Duration::from_millis(delay);
        }
        let Some(terms) = self.log().map(Log::terms) else {
            return;
        };
        if has_synced {
            self.durable = terms.clone();
            self.unsynced_since = None;
        } else if let Some(common) = self.durable.last_common(terms) {
            // The log may have removed records.
            self.durable.cut(common);
        }
    }

    /// Writes to the log, or syncs it. Returns whether it has synced.
    fn work(&mut self) -> bool {
        match &mut self.stage {
            Stage::RepairsCheckpoint(..) | Stage::Repairs(_) | Stage::Copies(_) | Stage::Ends => {
                false
            }
            Stage::Follows(copier) => copier.work(),
            Stage::Leads(leader) => leader.work(),
            Stage::Begins(log, first) => {
                let advanced = first.advance(log, &self.consensus);
                assert!(!advanced.is_err_and(|it| it.is_final()), "the disk works");
                *first == FirstRecord::Synced
            }
        }
    }
}
