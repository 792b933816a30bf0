//! The consensus state machine of a node: elections, the leader's lease, commits, hand-over and
//! changes of the members.
//!
//! The machine follows Raft, with these differences:
//! - The leader's own disk is part of every majority, because the shards read message bodies from
//!   it.
//! - A node grants no vote within [`SILENCE`] after it heard from a leader or started. The leader
//!   stops serving clients [`LEASE`](crate::LEASE) after it sent the last heartbeat that a majority answered. So
//!   two nodes never serve at once.
//! - A change of the leader disconnects all clients. So nodes wait for a silent one until the
//!   [election timeout](Node::set_election_timeout), which is longer than the lease.
//! - A volume may be damaged, or an old copy. So Raft's majorities consist only of *proven* processes, and other
//!   elections need all nodes or a wait. The directory `spec` specifies these rules.
//!
//! The machine has no thread, clock, randomness or IO. Its caller passes the time and random election
//! delays, handles each [`Output`], and writes and sends the records. Any thread may call it under
//! a lock. The payloads of records do not pass through it.
//!
//! Modules, in reading order:
//! - `election`: timeouts, candidates and voters.
//! - `stalls`: the time in which the silence of other nodes counts.
//! - `standing`: proven, damaged and stopped nodes.
//! - `quorum`: the votes that elect a leader.
//! - `wait`: the reasons for which no leader is elected.
//! - `leadership`: the methods of a leader.
//! - `lease`: the time in which a leader serves clients, or waits for a majority.
//! - `replica`: the followers, as their leader knows them.
//! - `records`: the log of a follower.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::num::NonZeroU64;
use core::time::Duration;

use crate::event::{Event, Resignation, Stop};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{Damage, MemberFile, Members, Membership};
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

/// Maximum number of terms by which another node can be ahead. No number of elections explains more, and after the highest
/// term the cluster could not elect a leader.
const TERMS_AHEAD_MAX: u64 = 1 << 60;

/// Number of recent events that a node does not report again. Candidates repeat their requests.
const RECENT_EVENTS: usize = 8;

/// A task for the caller of [`Node`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Write and sync a slot of the member file, then call [`Node::saved`]. Before that, the node returns only messages
    /// that do not depend on the file.
    Save(Box<MemberFile>),
    /// Send a message. It may get lost.
    Send {
        /// The receiver.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// This node is the leader. [Append](Node::append) an empty record. When it is committed, the
    /// log contains all committed records, and the node may accept clients.
    Lead,
    /// This node does not lead any more. Close all client connections.
    Resign,
}

/// The conditions under which a node starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Start {
    /// The current time.
    pub now: Duration,
    /// See [`Node::tick`].
    pub election_delay: Duration,
    /// The addresses of all nodes in the configuration, with this one. Empty for a broker without others.
    pub listed: Vec<String>,
    /// The id of this process.
    pub process: ProcessId,
    /// A number for the host and the port of this node, which a restart keeps. `None` for a broker without others.
    pub location: Option<NonZeroU64>,
    /// The time since 1970. It only orders [eras](crate::is_later_era), and may be wrong.
    pub time_of_day: Duration,
    /// A random number, from which the node chooses the term that begins an era.
    pub random: u64,
    /// Present if the log cannot be opened. The node continues after [`Node::open_log`].
    pub damage: Option<Damage>,
    /// The result of [`Node::proof`], if the program has replaced itself in a running process.
    pub proof: Option<Proof>,
}

/// The consensus state of a node.
///
/// Times are durations since a fixed moment, from a clock that never goes back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    file: MemberFile,
    log: LogTerms,
    /// Index of the last synced record.
    synced: u64,
    /// Index up to which the log is equal to that of the current term's leader.
    agreed: u64,
    /// The link of the last accepted batch.
    link: u64,
    /// True while the caller removes records behind the end of this log from the disk.
    is_cutting: bool,
    /// The last committed record that a heartbeat has named. The log may lack it.
    reported_commit: RecordId,
    process: ProcessId,
    /// See [`Start::location`].
    location: Option<NonZeroU64>,
    is_proven: bool,
    /// Damage that has prevented the log from opening. It is not saved, so that a complete repair leaves no trace.
    damage_at_start: Option<Damage>,
    stop: Option<Stop>,
    /// The addresses in the configuration, with their last answers.
    listed: BTreeMap<String, Listed>,
    /// The nodes that have given this one their pre-votes since it last had a leader.
    supporters: BTreeMap<NodeId, Supporter>,
    /// The newest log that another node has shown since this one last had a leader.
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
    /// Term of the last heartbeat. `None`: no heartbeat since the start.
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
    /// Running time before which this node starts no election against its leader. `None`: the leader seems to have ended.
    awaits_leader_until: Option<Duration>,
    /// Number of terms without a heartbeat. The more elections fail, the longer the node waits for the next one, because the
    /// disks may be slow.
    failed_elections: u32,
    /// Time at which a candidate repeats its requests.
    repeat_at: Duration,
    /// Outputs in their order. Those behind a [`Output::Save`] wait for it.
    outputs: VecDeque<Output>,
    /// Messages that do not depend on a saved member file.
    messages: VecDeque<Output>,
    events: VecDeque<Event>,
    /// The last events, which are not repeated.
    recent_events: VecDeque<Event>,
    /// Number of [`Output::Save`] that are not complete.
    unsaved: usize,
    /// True while the caller writes the member file.
    is_saving: bool,
}

/// The log of another node, which no election may omit while that node is present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NewestLog {
    end: RecordId,
    /// Running time from which the other node counts as absent.
    until: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Role {
    Follower { leader: Option<NodeId> },
    Candidate(Candidacy),
    Leader(Leadership),
}

impl Node {
    /// Starts a node with the content of its member file and of its log, which is synced.
    ///
    /// The only voter of a cluster leads at once, unless the configuration lists others that it has to ask.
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
            damage_at_start: start.damage,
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
            // The last process may have answered a heartbeat just before its end, so a leader can still have a lease.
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
        // The last process may have ended before it saved the members of its last records, which a checkpoint can delete.
        node.save();
        if let Some(proof) = start.proof {
            node.inherit(proof);
        }
        if is_alone && node.can_lead() {
            node.campaign(Candidacy::new(Ballot::Alone));
        }
        node
    }

    /// The log can be on disk before the member file. The node may have voted in the term of its last record.
    fn raise_term_to_log(&mut self) {
        let term = self.log.end().term;
        if self.file.term < term {
            self.file.term = term;
            self.file.vote = Some(self.id());
            self.role = Role::Follower { leader: None };
        }
    }

    /// Returns the next task. Handle the tasks in this order.
    pub fn next_output(&mut self) -> Option<Output> {
        // These messages overtake a save, because the leader's lease must not depend on a slow disk.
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

    /// Returns the next event for the log.
    pub fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Reports that the member file of the last [`Output::Save`] is synced.
    pub fn saved(&mut self, now: Duration) {
        self.now = self.now.max(now);
        self.is_saving = false;
        self.unsaved -= 1;
        if self.unsaved == 0 {
            self.vote_is_saved();
        }
        self.update_commit();
    }

    /// Returns whether the member file has all changes.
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
            Body::TakeOver if self.can_lead() => self.campaign(Candidacy::new(Ballot::HandOver)),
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

    /// Returns the terms of this node's log. A follower sends them at the start of a link.
    pub fn log(&self) -> &LogTerms {
        &self.log
    }

    /// Returns the members with their last change.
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

    /// Returns whether the log contains the last change of the members.
    fn has_last_change(&self) -> bool {
        // Until the log is repaired or copied, only the member file has the members.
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

    /// Returns whether a message with this term counts. Adopts a higher term, which ends any
    /// leadership.
    fn check_term(&mut self, from: NodeId, term: u64, is_request: bool) -> bool {
        if term > self.file.term.saturating_add(TERMS_AHEAD_MAX) {
            self.report(Event::IgnoredTerm { node: from, term });
            return false;
        }
        if term > self.file.term {
            self.resign(Resignation::HigherTerm { node: from, term });
            self.begin_term(term, None);
        }
        // The answer has the current term, which the sender adopts.
        if term < self.file.term && is_request {
            self.send(from, Body::Outdated);
        }
        term == self.file.term
    }

    fn begin_term(&mut self, term: u64, vote: Option<NodeId>) {
        self.file.term = term;
        self.file.vote = vote;
        self.file.may_lead_alone = false;
        // The next leader can have other records than the last one.
        self.agreed = 0;
        self.awaits_leader_until = None;
        self.failed_elections = self.failed_elections.saturating_add(1);
        self.save();
    }

    /// Follows the leader of the current term. Returns false if this node leads the same term.
    fn follow(&mut self, leader: NodeId) -> bool {
        if self.is_leader() {
            return false;
        }
        if self.leader() != Some(leader) {
            let term = self.file.term;
            self.report(Event::Follows { term, leader });
        }
        // No other node can lead this term, even if an old copy of this volume has forgotten its vote.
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

    /// Stores the previous members as the current ones, if the log has lost the record that changed
    /// them.
    fn restore_members(&mut self) {
        if !self.has_last_change() {
            self.file.membership = self.file.membership.without_last_change();
            self.save();
        }
    }

    fn save(&mut self) {
        self.file.revision += 1;
        let file = Box::new(self.file.clone());
        // No output waits for a save at the end of the queue, so one write is sufficient for both changes.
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

    /// Adds an event, unless it repeats a recent one.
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
