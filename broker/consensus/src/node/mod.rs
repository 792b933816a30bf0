//! The per-node consensus state machine: elections, the leader lease, commits, leadership transfer and membership changes.
//!
//! It follows Raft, with these differences:
//! - The leader's own disk is part of every majority, because the shards read message bodies from it.
//! - A node doesn't vote for [`SILENCE`] after starting or hearing from a leader. The leader stops serving clients
//!   [`LEASE`](crate::LEASE) after sending the last heartbeat that a majority responded to. Together, these ensure that two nodes
//!   never serve at once.
//! - A leader change disconnects every client, so nodes tolerate an unresponsive leader for the [election
//!   timeout](Node::set_election_timeout), which is longer than the lease.
//! - A volume may be corrupt or stale, so only *proven* processes form an ordinary Raft majority. Any other election needs every
//!   node, or must wait first. The `spec` directory specifies these rules.
//!
//! The state machine has no threads, clock, randomness or IO, and never sees record payloads. The caller supplies the time and
//! random election delays, handles each [`Output`], and writes and sends the records. Any thread may call it under a lock.
//!
//! Modules, in reading order:
//! - `election`: timeouts, campaigning and voting.
//! - `stalls`: a clock that excludes this process's own pauses.
//! - `standing`: whether this node is proven, corrupt or stopped.
//! - `quorum`: which votes are enough to win an election.
//! - `wait`: why no leader can be elected.
//! - `leadership`: the leader's duties.
//! - `lease`: when the leader may serve clients.
//! - `replica`: the leader's view of each follower.
//! - `records`: the follower's side of replication.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU64;
use core::time::Duration;

use crate::event::{Event, Resignation, Stop};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{Corruption, MemberFile, Members, Membership};
use crate::message::{Ballot, Body, Message, ProcessId};
use crate::node_id::NodeId;
use crate::timing::{ELECTION_TIMEOUT, SILENCE};

mod election;
mod leadership;
mod lease;
mod quorum;
mod records;
mod replica;
mod stalls;
mod standing;
mod wait;

pub use leadership::{ChangeError, ConnectError, NotLeader};
pub use quorum::Listed;
pub use records::{Accepted, History};
pub use replica::Replica;
pub use stalls::Stalls;
pub use standing::Proof;

use leadership::Leadership;
use quorum::{Candidacy, Supporter};
use stalls::RunningClock;

/// How far ahead of ours a peer's term may be. Real elections can't produce a larger gap, and adopting a bogus term near
/// `u64::MAX` would leave no terms for future elections.
const TERMS_AHEAD_MAX: u64 = 1 << 60;

/// Number of recent events remembered for deduplication. Candidates resend their requests, which would otherwise flood the logs.
const RECENT_EVENTS: usize = 8;

/// An action that the caller of [`Node`] must perform.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write and sync a slot of the member file, then call [`Node::saved`]. Until then, the node only emits messages that don't
    /// depend on the file.
    Save(Box<MemberFile>),
    /// Send a message. Delivery doesn't have to be reliable.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// This node became the leader. [Append](Node::append) an empty record. Once that commits, the log is known to hold every
    /// committed record and the node may accept clients.
    Lead,
    /// This node is no longer the leader. Close all client connections.
    Resign,
}

/// Parameters for [`Node::start`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The current time.
    pub now: Duration,
    /// See [`Node::tick`].
    pub election_delay: Duration,
    /// The addresses of all configured nodes, including this one. Empty for a standalone broker.
    pub listed: Vec<String>,
    /// The id of this process.
    pub process: ProcessId,
    /// A number that identifies this node's host and port, and is stable across restarts. `None` for a standalone broker.
    pub location: Option<NonZeroU64>,
    /// Time since the Unix epoch. Only used to order [eras](crate::is_later_era), so it needn't be accurate.
    pub time_of_day: Duration,
    /// Randomness for picking the first term of a new era.
    pub random: u64,
    /// Set if the log is too corrupt to open. Call [`Node::open_log`] once it has been repaired or replaced.
    pub corruption: Option<Corruption>,
    /// The result of [`Node::proof`], if the broker re-executed itself within the same OS process.
    pub proof: Option<Proof>,
}

/// The consensus state machine of one node.
///
/// All times are durations since a fixed origin, read from a monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    file: MemberFile,
    log: LogTerms,
    /// Index of the last synced record.
    synced: u64,
    /// Index up to which our log is known to match the current leader's.
    agreed: u64,
    /// The link on which the last accepted batch arrived.
    link: u64,
    /// True while the caller is truncating the on-disk log to match `log`.
    is_cutting: bool,
    /// The latest commit announced in a heartbeat. Our log may not contain that record yet.
    reported_commit: RecordId,
    process: ProcessId,
    /// See [`Start::location`].
    location: Option<NonZeroU64>,
    is_proven: bool,
    /// Corruption that kept the log from opening. Not persisted, so that a full repair leaves no trace.
    corruption_at_start: Option<Corruption>,
    stop: Option<Stop>,
    /// The configured addresses, with the latest probe result for each.
    listed: BTreeMap<String, Listed>,
    /// The nodes that have granted us a pre-vote since we last had a leader.
    supporters: BTreeMap<NodeId, Supporter>,
    /// The newest log seen on another node since we last had a leader.
    newest_log: Option<NewestLog>,
    /// Time at which this process started.
    started: Duration,
    /// See [`Start::time_of_day`].
    started_at_time_of_day: Duration,
    /// See [`Start::random`].
    random: u64,
    role: Role,
    now: Duration,
    clock: RunningClock,
    stalls: Stalls,
    /// The node grants no votes before this time.
    silent_until: Duration,
    /// Term of the last heartbeat received, or `None` if there has been none since startup.
    heard: Option<u64>,
    /// Running time at which this node last started, led or received a heartbeat.
    had_leader_at: Duration,
    /// Time of the next election, unless the node hears from a leader.
    election_at: Duration,
    /// See [`Node::tick`].
    election_delay: Duration,
    election_timeout: Duration,
    /// See [`Node::set_wait_for_all_nodes`].
    waits_for_all_nodes: bool,
    /// The running time at which we give up on the current leader. `None` if the leader appears to have exited.
    awaits_leader_until: Option<Duration>,
    /// Number of terms since the last heartbeat. Drives the election backoff, in case slow disks are making elections fail.
    failed_elections: u32,
    /// When a candidate next resends its vote requests.
    repeat_at: Duration,
    /// Ordered outputs. Anything queued after an [`Output::Save`] waits for that save to complete.
    outputs: VecDeque<Output>,
    /// Messages that can be sent without waiting for the member file.
    messages: VecDeque<Output>,
    events: VecDeque<Event>,
    /// The latest events, kept to suppress duplicates.
    recent_events: VecDeque<Event>,
    /// Number of [`Output::Save`]s that are queued or in progress.
    unsaved: usize,
    /// True while the caller is writing the member file.
    is_saving: bool,
}

/// The end of another node's log. While that node is reachable, no election may go ahead without it for an older log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NewestLog {
    end: RecordId,
    /// The running time after which the other node counts as unreachable.
    until: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Role {
    Follower { leader: Option<NodeId> },
    Candidate(Candidacy),
    Leader(Leadership),
}

impl Node {
    /// Starts a node from its member file and its log, which must already be synced.
    ///
    /// A sole voter becomes the leader immediately, unless other nodes are configured that it has to ask first.
    pub fn start(file: MemberFile, log: LogTerms, start: Start) -> Self {
        let now = start.now;
        let mut node = Self {
            file,
            synced: log.end().index,
            log,
            agreed: 0,
            link: 0,
            is_cutting: false,
            reported_commit: RecordId::default(),
            process: start.process,
            location: start.location,
            is_proven: false,
            corruption_at_start: start.corruption,
            stop: None,
            listed: BTreeMap::new(),
            supporters: BTreeMap::new(),
            newest_log: None,
            started: now,
            started_at_time_of_day: start.time_of_day,
            random: start.random,
            role: Role::Follower { leader: None },
            now,
            clock: RunningClock::new(now),
            stalls: Stalls::default(),
            // The previous process may have responded to a heartbeat just before exiting, so a leader may still hold a lease.
            silent_until: now + SILENCE,
            heard: None,
            had_leader_at: now,
            election_at: now + start.election_delay,
            election_delay: start.election_delay,
            election_timeout: ELECTION_TIMEOUT,
            waits_for_all_nodes: false,
            awaits_leader_until: None,
            failed_elections: 0,
            repeat_at: now,
            outputs: VecDeque::new(),
            messages: VecDeque::new(),
            events: VecDeque::new(),
            recent_events: VecDeque::new(),
            unsaved: 0,
            is_saving: false,
        };
        node.file.location = node.file.location.or(start.location);
        node.configure(&start.listed);
        node.raise_term_to_log();
        let is_alone = node.is_only_voter() && (node.listed.len() <= 1 || node.file.may_lead_alone);
        if is_alone && node.has_log() {
            node.accept_own_log();
        }
        node.compare_log_with_commits();
        node.restore_members();
        // The previous process may have exited before persisting a membership change in the log. Save it now, before a checkpoint
        // can delete that record.
        node.save();
        if let Some(proof) = start.proof {
            node.inherit(proof);
        }
        if is_alone && node.can_lead() {
            node.campaign(Candidacy::new(Ballot::Alone));
        }
        node
    }

    /// Raises the term to that of the last record, because the log can reach the disk before the member file. The node may
    /// already have voted in that term, so its vote is treated as spent.
    fn raise_term_to_log(&mut self) {
        let term = self.log.end().term;
        if self.file.term < term {
            self.file.term = term;
            self.file.vote = Some(self.id());
            self.role = Role::Follower { leader: None };
        }
    }

    /// Returns the next action to perform. Actions must be handled in order.
    pub fn next_output(&mut self) -> Option<Output> {
        // These messages bypass a pending save, so that a slow disk can't cost the leader its lease.
        if let Some(message) = self.messages.pop_front() {
            return Some(message);
        }
        if self.is_saving {
            return None;
        }
        let output = self.outputs.pop_front();
        self.is_saving = matches!(output, Some(Output::Save(_)));
        output
    }

    /// Returns the next event to log.
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Reports that the last [`Output::Save`] has been written and synced.
    pub fn saved(&mut self, now: Duration) {
        self.now = self.now.max(now);
        self.is_saving = false;
        self.unsaved -= 1;
        if self.unsaved == 0 {
            self.vote_is_saved();
        }
        self.update_commit();
    }

    /// Returns whether all changes to the member file are on disk.
    pub fn is_saved(&self) -> bool {
        self.unsaved == 0
    }

    /// Handles a message from another node of the cluster.
    pub fn receive(&mut self, now: Duration, from: NodeId, message: Message) {
        self.now = self.now.max(now);
        if self.has_left() {
            return;
        }
        if !self.check_term(from, message.term, message.body.is_request()) {
            return;
        }
        match message.body {
            Body::RequestVote {
                ballot,
                end,
                is_voter,
            } => self.consider_vote(from, ballot, end, is_voter),
            Body::Vote { ballot, support } => self.count_vote(from, ballot, support),
            Body::Heartbeat {
                sent,
                committed,
                proves,
            } => self.hear(from, sent, committed, proves),
            Body::HeartbeatAnswer {
                sent,
                process,
                standing,
                is_idle,
            } => self.count_answer(from, sent, process, standing, is_idle),
            Body::Acknowledge { link, index } => self.count_synced(from, link, index),
            Body::TakeOver if self.can_lead() => {
                self.campaign(Candidacy::new(Ballot::LeadershipTransfer))
            }
            Body::Resigned => self.leader_disconnected(now, message.term),
            Body::TakeOver | Body::Outdated => {}
        }
    }

    /// Returns the id of this process.
    pub fn process(&self) -> ProcessId {
        self.process
    }

    /// Returns this node's id.
    pub fn id(&self) -> NodeId {
        self.file.node
    }

    /// Returns the current term.
    pub fn term(&self) -> u64 {
        self.file.term
    }

    /// Returns the leader, if it is known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower { leader } => *leader,
            Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    /// Returns the terms of this node's log, which a follower sends when it opens a link.
    pub fn log(&self) -> &LogTerms {
        &self.log
    }

    /// Returns the current and previous members.
    pub fn membership(&self) -> &Membership {
        &self.file.membership
    }

    /// Returns the current members.
    pub fn members(&self) -> &Members {
        if self.has_last_change() {
            &self.file.membership.current
        } else {
            &self.file.membership.previous
        }
    }

    /// Returns whether the log contains the last membership change.
    fn has_last_change(&self) -> bool {
        // Until the log is repaired or replaced, the member file is the only source for the members.
        if !self.has_log() {
            return true;
        }
        self.file.membership.is_in(&self.log)
    }

    fn is_only_voter(&self) -> bool {
        self.members().voters == [self.id()]
    }

    fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns whether a message with `term` should be processed. A higher term is adopted, which makes a leader step down.
    fn check_term(&mut self, from: NodeId, term: u64, is_request: bool) -> bool {
        if term > self.file.term.saturating_add(TERMS_AHEAD_MAX) {
            self.report(Event::IgnoredTerm { node: from, term });
            return false;
        }
        if term > self.file.term {
            self.resign(Resignation::HigherTerm { node: from, term });
            self.begin_term(term, None);
        }
        // The reply carries our term, so the sender catches up.
        if term < self.file.term && is_request {
            self.send(from, Body::Outdated);
        }
        term == self.file.term
    }

    fn begin_term(&mut self, term: u64, vote: Option<NodeId>) {
        self.file.term = term;
        self.file.vote = vote;
        self.file.may_lead_alone = false;
        // The new leader's log may differ from the previous leader's.
        self.agreed = 0;
        self.awaits_leader_until = None;
        self.failed_elections = self.failed_elections.saturating_add(1);
        self.save();
    }

    /// Follows `leader` in the current term. Returns false if this node is itself the leader of that term.
    fn follow(&mut self, leader: NodeId) -> bool {
        if self.is_leader() {
            return false;
        }
        if self.leader() != Some(leader) {
            let term = self.file.term;
            self.report(Event::Follows { term, leader });
        }
        // Treat our vote as spent, even if a stale volume has forgotten it, so that this term can't get a second leader.
        self.file.vote.get_or_insert(leader);
        self.role = Role::Follower {
            leader: Some(leader),
        };
        true
    }

    fn change_membership(&mut self, current: Members, changed_by: RecordId) {
        self.restore_members();
        self.file.membership.apply(current, changed_by);
        self.save();
    }

    /// Rolls back the last membership change if its record is no longer in the log.
    fn restore_members(&mut self) {
        if !self.has_last_change() {
            self.file.membership = self.file.membership.without_last_change();
            self.save();
        }
    }

    fn save(&mut self) {
        self.file.revision += 1;
        let file = Box::new(self.file.clone());
        // If a save is last in the queue, nothing is waiting behind it, so both changes can share one write.
        if let Some(Output::Save(last)) = self.outputs.back_mut() {
            *last = file;
        } else {
            self.outputs.push_back(Output::Save(file));
            self.unsaved += 1;
        }
    }

    fn send(&mut self, to: NodeId, body: Body) {
        let term = self.file.term;
        let outputs = if body.is_binding() {
            &mut self.outputs
        } else {
            &mut self.messages
        };
        let message = Message { term, body };
        outputs.push_back(Output::Send { to, message });
    }

    /// Queues an event, unless it duplicates a recent one.
    fn report(&mut self, event: Event) {
        if self.recent_events.contains(&event) {
            return;
        }
        if self.recent_events.len() == RECENT_EVENTS {
            self.recent_events.pop_front();
        }
        self.recent_events.push_back(event.clone());
        self.events.push_back(event);
    }
}

#[cfg(test)]
mod tests;
