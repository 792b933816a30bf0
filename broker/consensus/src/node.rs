//! The consensus state machine of a node: elections, the leader's lease, commits, hand-over and
//! changes of the members.
//!
//! The machine follows Raft, with these differences:
//! - The leader's own disk is part of every majority, because the shards read message bodies from
//!   it.
//! - A node grants no vote within [`SILENCE`] after it heard from a leader or started. The leader
//!   stops serving clients [`LEASE`] after it sent the last heartbeat that a majority answered. So
//!   two nodes never serve at once.
//! - Heartbeats contain the last committed record. A node whose volume lost this record votes for no candidate
//!   without it.
//! - A node may start with an old copy of its volume. So the only voter of a cluster asks the other configured
//!   nodes before it leads.
//!
//! The machine has no thread, clock, randomness or IO. Its caller passes the time and random election
//! timeouts, handles each [`Output`], and writes and sends the records. Any thread may call it under
//! a lock. The payloads of records do not pass through it.
//!
//! Modules: `election` has the votes, `leadership` has the methods of a leader, `lone_voter` has the rule for old copies.

use std::collections::VecDeque;
use std::time::Duration;

use crate::auditor::NodeId;
use crate::event::{Event, Resignation};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{MemberFile, Members, Membership, UNKNOWN_END};
use crate::message::{Ballot, Batch, Body, Message};

mod election;
mod leadership;
mod lone_voter;

pub use leadership::{ChangeError, ConnectError, NotLeader, Replica};

use leadership::Leadership;
use lone_voter::LoneVoter;

/// Interval between the heartbeats of a leader.
pub const HEARTBEAT: Duration = Duration::from_millis(200);

/// Time for which a heartbeat permits the leader to serve clients, if a majority answers it.
pub const LEASE: Duration = Duration::from_millis(900);

/// Time without a leader after which a node may vote. It is longer than [`LEASE`] for clocks that
/// differ in speed.
pub const SILENCE: Duration = Duration::from_secs(1);

/// Maximum number of terms by which another node can be ahead. No number of elections explains more, and after the highest
/// term the cluster could not elect a leader.
const TERMS_AHEAD_MAX: u64 = 1 << 32;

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

/// The answer to a [`Batch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accepted {
    /// Write the records, sync them and call [`Node::synced`].
    Write,
    /// The log already contains the records.
    Known,
    /// Remove all records behind [`Batch::previous`] from the disk, and offer the batch again. The node has already
    /// removed them from its state, because it could be elected for them meanwhile.
    Cut,
    /// Ignore the records, because they are from an old leader or do not follow this node's log.
    /// Start a new link.
    Refused,
}

/// The conditions under which a node starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    /// The current time.
    pub now: Duration,
    /// See [`Node::tick`].
    pub election_timeout: Duration,
    /// Number of nodes in the configuration, with this one. 0 or 1: there are no others.
    pub configured_nodes: usize,
    /// Random number of terms to skip if the node becomes a candidate before it hears from a leader.
    ///
    /// The volumes of a majority may be old copies. Without this number, their next leader could use a term for a second
    /// time, and different records would have the same ids.
    pub skipped_terms: u64,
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
    /// The last committed record that a leader has reported. The log may lack it.
    required: RecordId,
    /// `None`: the node need not ask others before it leads.
    lone_voter: Option<LoneVoter>,
    skipped_terms: u64,
    role: Role,
    now: Duration,
    /// The node grants no votes before this time.
    silent_until: Duration,
    /// Term of the last heartbeat. `None`: no heartbeat since the start.
    heard: Option<u64>,
    /// Time of the next election, unless the node hears from a leader.
    election_at: Duration,
    election_timeout: Duration,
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
    /// The last event, which is not repeated.
    last_event: Option<Event>,
    /// Number of [`Output::Save`] that are not complete.
    unsaved: usize,
    /// True while the caller writes the member file.
    is_saving: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Role {
    Follower { leader: Option<NodeId> },
    Candidate { ballot: Ballot, votes: Vec<NodeId> },
    Leader(Leadership),
}

impl Node {
    /// Starts a node with the content of its member file and of its log, which is synced.
    ///
    /// The only voter of a cluster leads at once, unless the configuration lists others that it has to ask.
    pub fn start(mut file: MemberFile, log: LogTerms, start: Start) -> Self {
        // The log can be on disk before the member file. The node may have voted in this term.
        if file.term < log.end().term {
            file.term = log.end().term;
            file.vote = Some(file.node);
        }
        let Start {
            now,
            election_timeout,
            ..
        } = start;
        let mut node = Self {
            file,
            synced: log.end().index,
            log,
            agreed: 0,
            link: 0,
            is_cutting: false,
            required: RecordId::default(),
            lone_voter: None,
            skipped_terms: start.skipped_terms,
            role: Role::Follower { leader: None },
            now,
            silent_until: now + SILENCE,
            heard: None,
            election_at: now + election_timeout,
            election_timeout,
            failed_elections: 0,
            repeat_at: now,
            outputs: VecDeque::new(),
            messages: VecDeque::new(),
            events: VecDeque::new(),
            last_event: None,
            unsaved: 0,
            is_saving: false,
        };
        node.restore_members();
        // The last process may have ended before it saved the members of its last records, which a checkpoint can delete. An
        // unknown end of the log has to be saved, too.
        node.save();
        if node.is_only_voter() {
            node.begin_alone(start.configured_nodes);
        }
        node
    }

    /// Returns the next task. Handle the tasks in this order.
    pub fn next_output(&mut self) -> Option<Output> {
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
        if !self.is_current(from, message.term, message.body.is_request()) {
            return;
        }
        match message.body {
            Body::RequestVote { ballot, end } => self.consider_vote(from, ballot, end),
            Body::Vote { ballot } => self.count_vote(from, ballot),
            Body::Heartbeat { sent, committed } => self.hear(from, sent, committed),
            Body::HeartbeatAnswer { sent } => self.extend_lease(from, sent),
            Body::Acknowledge { link, index } => self.count_synced(from, link, index),
            Body::TakeOver if self.can_lead() => self.campaign(Ballot::HandOver),
            Body::TakeOver | Body::Outdated => {}
        }
    }

    /// Decides about records from a leader, before they are written. Offer the batches of a link in
    /// their order, and then those of the next link. A late batch could remove acknowledged records.
    pub fn accept(&mut self, from: NodeId, batch: &Batch) -> Accepted {
        self.is_cutting = false;
        if !self.is_current(from, batch.term, true) || !self.follow(from) {
            return Accepted::Refused;
        }
        self.link = batch.link;
        if self.log.contains(batch.last) {
            self.agreed = self.agreed.max(batch.last.index);
            self.acknowledge();
            return Accepted::Known;
        }
        if !self.log.contains(batch.previous) {
            return Accepted::Refused;
        }
        if batch.previous != self.log.end() {
            self.end_log(batch.previous);
            return Accepted::Cut;
        }
        self.log.extend(batch.last);
        self.agreed = batch.last.index;
        if let Some(members) = &batch.members {
            self.change_membership(members.clone(), batch.last);
        }
        Accepted::Write
    }

    /// Ends the log with `last`, because the disk has not accepted the records behind it. Ends the leadership of a node that
    /// was elected for them.
    pub fn cut(&mut self, last: RecordId) {
        self.resign(Resignation::LostRecords);
        self.end_log(last);
    }

    /// Until the next [`accept`](Self::accept) or [`append`](Self::append), no follower can connect, because it would copy
    /// the removed records from the disk.
    fn end_log(&mut self, last: RecordId) {
        self.is_cutting = true;
        self.log.cut(last);
        self.synced = self.synced.min(last.index);
        self.restore_members();
    }

    /// Returns the last committed record that a heartbeat of any leader has named. The log may lack it.
    pub fn reported_commit(&self) -> RecordId {
        self.required
    }

    /// Returns the index of the last synced record on this node.
    pub fn last_synced(&self) -> u64 {
        self.synced
    }

    /// Returns the index of the last synced record that this node shares with the current leader. 0: this node has not
    /// received records from that leader yet.
    pub fn last_shared(&self) -> u64 {
        self.synced.min(self.agreed)
    }

    /// Reports that all records up to `index` are synced on this node.
    pub fn synced(&mut self, index: u64) {
        // After a cut, the disk can have more records than this log for a moment.
        self.synced = index.min(self.log.end().index);
        self.acknowledge();
        self.update_commit();
    }

    /// Reports that the log has deleted all records before `oldest`.
    pub fn trimmed(&mut self, oldest: RecordId) {
        self.log.trim(oldest);
    }

    /// Begins to replace the log by copies of the leader's segments, which end with `log`. The node
    /// votes by its old end, acknowledges no records and cannot lead, until
    /// [`finish_installation`](Self::finish_installation).
    ///
    /// The caller may delete segments after the next [`Output::Save`].
    pub fn begin_installation(&mut self, log: LogTerms, membership: Membership) {
        self.store_end();
        self.synced = log.end().index;
        self.log = log;
        self.file.membership = membership;
        self.save();
    }

    /// Ends an installation. Returns false if the new log is still behind the old one.
    pub fn finish_installation(&mut self) -> bool {
        let stored_end = self.file.stored_end.filter(|end| *end != UNKNOWN_END);
        if stored_end.is_some_and(|end| self.log.end() < end) {
            return false;
        }
        self.file.stored_end = None;
        self.save();
        self.acknowledge();
        true
    }

    /// Saves the end of the log by which this node votes until it has another log.
    pub fn save_end(&mut self) {
        let before = self.file.stored_end.filter(|_| !self.file.is_repairing);
        self.store_end();
        if self.file.stored_end != before {
            self.save();
        }
    }

    /// The node may have lost committed records that a leader has reported. A restart would forget them.
    fn store_end(&mut self) {
        let end = self.file.stored_end.unwrap_or_else(|| self.log.end());
        self.file.stored_end = Some(end.max(self.required));
        self.file.is_repairing = false;
    }

    /// Returns the end of the log by which the node votes until it has copied another one. `None`: it votes by its own log,
    /// and can lead and acknowledge records.
    pub fn stored_end(&self) -> Option<RecordId> {
        self.file.stored_end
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
            Role::Candidate { .. } => None,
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
        if self.file.stored_end.is_some() && self.log.end().index == 0 {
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
    fn is_current(&mut self, from: NodeId, term: u64, is_request: bool) -> bool {
        if term > self.file.term.saturating_add(TERMS_AHEAD_MAX) {
            self.report(Event::IgnoredTerm { node: from, term });
            return false;
        }
        if term > self.file.term {
            self.resign(Resignation::HigherTerm { node: from, term });
            self.begin_term(term, None);
        }
        if term < self.file.term && is_request {
            self.send(from, Body::Outdated);
        }
        term == self.file.term
    }

    fn begin_term(&mut self, term: u64, vote: Option<NodeId>) {
        self.file.term = term;
        self.file.vote = vote;
        self.file.may_lead_alone = false;
        self.agreed = 0;
        self.failed_elections = self.failed_elections.saturating_add(1);
        self.save();
    }

    /// Follows the leader of the current term. Returns false if this node leads the same term.
    fn follow(&mut self, leader: NodeId) -> bool {
        if self.is_leader() {
            self.end_second_leadership(leader);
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

    /// Ends one of two leaderships of the same term, which only old copies of volumes can cause. The records of both leaders
    /// can have the same ids, so the node has to copy the whole log of the other one.
    fn end_second_leadership(&mut self, other: NodeId) {
        if self.id() < other {
            self.resign(Resignation::SecondLeader(other));
            self.save_end();
        }
    }

    /// Acknowledges the synced records that the leader has, too.
    fn acknowledge(&mut self) {
        let Role::Follower {
            leader: Some(leader),
        } = self.role
        else {
            return;
        };
        let index = self.last_shared();
        if index > 0 && self.file.stored_end.is_none() {
            let link = self.link;
            self.send(leader, Body::Acknowledge { link, index });
        }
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
        let mut file = Box::new(self.file.clone());
        file.stored_end.take_if(|_| self.file.is_repairing);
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

    /// Adds an event, unless it repeats the last one. Candidates repeat their requests.
    fn report(&mut self, event: Event) {
        if self.last_event.as_ref() != Some(&event) {
            self.events.push_back(event.clone());
            self.last_event = Some(event);
        }
    }
}

#[cfg(test)]
mod tests;
