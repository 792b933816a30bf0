//! The methods of a leader: records, commits, heartbeats, hand-over and changes of the members.

use alloc::vec::Vec;
use core::time::Duration;

use super::lease::LastLease;
use super::quorum::Candidacy;
use super::{Node, Output, Replica, Role};
use crate::event::{Event, Resignation};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{MEMBERS_MAX, Members};
use crate::message::{Body, ProcessId, Standing};
use crate::node_id::NodeId;
use crate::timing::{HEARTBEAT, LEASE};

/// The state of a leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Leadership {
    /// Index of the first record of the term.
    first: u64,
    pub(super) last_lease: LastLease,
    committed: u64,
    pub(super) heartbeat_at: Duration,
    pub(super) replicas: Vec<Replica>,
    /// The next leader, from the request until it has all records.
    successor: Option<NodeId>,
    /// Running time since which commits wait only because a follower is not proven.
    lacks_proof_since: Option<Duration>,
}

/// The error if another node has to handle a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node does not lead the cluster, or is handing over its leadership; ask the leader")]
pub struct NotLeader;

/// Errors from starting a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// The receiver of the request does not lead.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The node is not a member.
    #[error("node {} is not a member of this cluster; add it as a learner", .0.0)]
    NotMember(NodeId),
    /// The leader has deleted the next records of the follower.
    #[error("the leader's log begins behind the follower's; install a checkpoint")]
    NoCommonRecord,
}

/// Errors from changing the members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// The receiver of the request does not lead.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The leader has not committed its first record or the previous change yet.
    #[error("an earlier change is not committed yet; repeat the request later")]
    Pending,
    /// The change affects several voters.
    #[error("the request changes {0} voters; change one voter at a time")]
    SeveralVoters(usize),
    /// The change removes the leader.
    #[error("the leader cannot leave the voters; hand over the leadership first")]
    RemovesLeader,
    /// The change makes a voter a learner. See [`Node::change_members`].
    #[error("node {} is a voter and cannot become a learner; remove it, and add it with a new id", .0.0)]
    Demotion(NodeId),
    /// The cluster would have too many members.
    #[error("the cluster would have {0} members, but the limit is {MEMBERS_MAX}")]
    TooMany(usize),
}

impl Node {
    /// Assigns ids to the next `count` records of the log, and returns the first one. Write the
    /// records in this order, and send them to the followers. `count`: at least 1.
    ///
    /// # Errors
    /// This node does not lead, or is handing over its leadership.
    pub fn append(&mut self, count: u64) -> Result<RecordId, NotLeader> {
        self.leadership()?;
        self.is_cutting = false;
        let term = self.file.term;
        let index = self.log.end().index + 1;
        self.log.extend(RecordId {
            term,
            index: index + count - 1,
        });
        Ok(RecordId { term, index })
    }

    /// Starts the link with number `link` to a follower. `log`: the terms of the follower's log.
    /// Returns the last common record. The first batch of the link follows this record.
    ///
    /// The acknowledgements on the link count when the `process` is proven. For that it may [need a record](Self::needs_record).
    ///
    /// # Errors
    /// The follower cannot copy records from this node.
    pub fn connect(
        &mut self,
        from: NodeId,
        process: ProcessId,
        link: u64,
        log: &LogTerms,
    ) -> Result<RecordId, ConnectError> {
        // The follower would copy removed records that are still on the disk.
        if self.is_cutting {
            return Err(NotLeader.into());
        }
        let common = self.log.last_common(log);
        let next = self.log.end().index + 1;
        let replica = self.replica(from)?.ok_or(ConnectError::NotMember(from))?;
        let acknowledged = replica.synced;
        replica.connect(process, link, common.map_or(0, |it| it.index), next);
        let common = common.ok_or(ConnectError::NoCommonRecord)?;
        if common.index < acknowledged {
            self.report(Event::LostRecords {
                node: from,
                end: common.index,
                acknowledged,
            });
        }
        Ok(common)
    }

    /// Returns whether this leader has to append a record, because a follower needs a new one for its proof. The record may
    /// be empty. The answer is true until such a record is synced.
    pub fn needs_record(&self) -> bool {
        // An idle log ends with a record that it does not sync, so that record is never committed.
        self.replicas()
            .iter()
            .filter_map(Replica::awaited_proof)
            .any(|proof| proof > self.synced)
    }

    /// Resigns if commits have waited for `timeout`, and an election would help. Call it with each heartbeat.
    pub fn resign_if_commits_stall(&mut self, timeout: Duration) {
        self.resign_if_records_do_not_arrive(timeout);
        self.resign_if_proof_is_missing(timeout);
    }

    /// A restarted follower needs a commit for its proof. If the other followers answer heartbeats but store no records,
    /// that commit needs the restarted one. Only an election that needs its vote lets it count (rule 2).
    fn resign_if_proof_is_missing(&mut self, timeout: Duration) {
        let stored = self.reached(self.synced, |replica| replica.synced);
        let counted = self.reached(self.synced, |replica| replica.counted);
        let now = self.running_time(self.now);
        let Role::Leader(leadership) = &mut self.role else {
            return;
        };
        if stored <= counted {
            leadership.lacks_proof_since = None;
            return;
        }
        let since = *leadership.lacks_proof_since.get_or_insert(now);
        if since + timeout <= now {
            // With this proof, the same nodes would elect a leader without the restarted one again.
            self.is_proven = false;
            self.resign(Resignation::ProofIsMissing);
        }
    }

    /// Heartbeats have their own connection, so they can arrive while records do not. If a majority without this leader
    /// waits for records, it can elect another one.
    fn resign_if_records_do_not_arrive(&mut self, timeout: Duration) {
        let voters = &self.members().voters;
        let mut starving = 0;
        for replica in self.replicas() {
            let has_waited = replica
                .starves_since
                .is_some_and(|it| it + timeout <= self.running_time(self.now));
            if has_waited && voters.contains(&replica.node) && self.answers(self.now, replica.node)
            {
                starving += 1;
            }
        }
        if starving > voters.len() / 2 {
            self.resign(Resignation::RecordsDoNotArrive);
        }
    }

    /// Returns the term of a link that [`connect`](Self::connect) has started. `None`: the leadership has
    /// ended, or a newer request of the same node has replaced the link. The caller then ends the link.
    pub fn link_term(&self, link: u64) -> Option<u64> {
        let is_current = self.replicas().iter().any(|replica| replica.link == link);
        is_current.then_some(self.file.term)
    }

    /// Returns the index of the last committed record, or 0 before the leader has committed a record
    /// of its own term.
    pub fn committed(&self) -> u64 {
        match &self.role {
            Role::Leader(leadership) => leadership.committed,
            _ => 0,
        }
    }

    /// Returns the state of the other members, if this node leads.
    pub fn replicas(&self) -> &[Replica] {
        match &self.role {
            Role::Leader(leadership) => &leadership.replicas,
            _ => &[],
        }
    }

    /// Returns whether a member has answered a heartbeat within [`LEASE`]. A learner that does not answer must
    /// not become a voter, because the leader could lose its majority.
    pub fn answers(&self, now: Duration, node: NodeId) -> bool {
        let Some(replica) = self.replicas().iter().find(|replica| replica.node == node) else {
            return false;
        };
        replica
            .answered
            .is_some_and(|answered| now < answered + LEASE)
    }

    /// Returns the members that have answered no heartbeat of the last `duration`, if this node has sent them
    /// heartbeats for that long. The stalls of this node do not count.
    pub fn silent_members(&self, now: Duration, duration: Duration) -> Vec<NodeId> {
        let mut silent = Vec::new();
        for replica in self.replicas() {
            if replica.silent_since + duration < self.running_time(now) {
                silent.push(replica.node);
            }
        }
        silent
    }

    /// Hands the leadership over to another voter, as soon as it has all records. Until then the
    /// node counts no new records, but the log may contain some and send them to the successor. The hand-over is complete with
    /// [`Output::Resign`].
    ///
    /// Returns false if this node does not lead, or `to` is not another voter.
    pub fn hand_over(&mut self, to: NodeId) -> bool {
        let is_voter = self.members().voters.contains(&to) && to != self.id();
        let Ok(leadership) = self.leadership() else {
            return false;
        };
        if is_voter {
            leadership.successor = Some(to);
            self.finish_hand_over();
        }
        is_voter
    }

    /// Returns whether this node leads and has committed its first record and the last change of the
    /// members. Only then can the members change.
    pub fn can_change_members(&self) -> bool {
        let changed_by = self.file.membership.changed_by.index;
        match &self.role {
            Role::Leader(leadership) => leadership.committed >= changed_by.max(leadership.first),
            _ => false,
        }
    }

    /// Changes one voter (thesis §4.1), or adds any number to the only voter. Returns the id of the record for the new members, and its
    /// payload is [`Members::encode`]. The new members count from now on.
    ///
    /// Close the link to a removed node before the record is sent. The node could otherwise have the
    /// longest log, refuse its vote to the others, and not lead itself.
    ///
    /// # Errors
    /// This node does not lead, or the change is not safe now.
    pub fn change_members(&mut self, members: Members) -> Result<RecordId, ChangeError> {
        self.check_change(self.now, &members)?;
        let record = self.append(1)?;
        if self.replicas().is_empty() {
            // This node has needed no ticks so far, so their gap is no stall.
            self.clock.tick(self.now);
        }
        self.change_membership(members, record);
        self.update_replicas();
        Ok(record)
    }

    /// Returns whether [`change_members`](Self::change_members) would succeed at the time `now`.
    ///
    /// # Errors
    /// See [`change_members`](Self::change_members).
    pub fn check_change(&mut self, now: Duration, members: &Members) -> Result<(), ChangeError> {
        self.now = self.now.max(now);
        self.leadership()?;
        if !self.can_change_members() {
            return Err(ChangeError::Pending);
        }
        self.check_members(members)
    }

    fn check_members(&self, members: &Members) -> Result<(), ChangeError> {
        let voters = &self.members().voters;
        let added = count_missing(&members.voters, voters);
        let removed = count_missing(voters, &members.voters);
        let changes = added + removed;
        // With several changes, the old and the new voters could each elect a leader. The only voter cannot: it needs the
        // votes of all listed nodes.
        if changes > 1 && voters.len() > 1 {
            return Err(ChangeError::SeveralVoters(changes));
        }
        if !members.voters.contains(&self.id()) {
            return Err(ChangeError::RemovesLeader);
        }
        if let Some(node) = members.learners.iter().find(|node| voters.contains(node)) {
            return Err(ChangeError::Demotion(*node));
        }
        let count = members.all().count();
        if count > MEMBERS_MAX {
            return Err(ChangeError::TooMany(count));
        }
        Ok(())
    }

    /// Begins the leadership after an election.
    pub(super) fn lead(&mut self, election: &Candidacy) {
        self.report(Event::BecameLeader {
            term: self.file.term,
            ballot: election.ballot,
            votes: election.votes.keys().copied().collect(),
        });
        let needs_unproven_votes = !self.has_proven_majority(election);
        self.role = Role::Leader(Leadership {
            first: self.log.end().index + 1,
            last_lease: LastLease::none(self.running_time(self.now)),
            committed: 0,
            heartbeat_at: self.now,
            replicas: Vec::new(),
            successor: None,
            lacks_proof_since: None,
        });
        self.outputs.push_back(Output::Lead);
        self.update_replicas();
        // Rule 2: the unproven processes that this election needed count for commits and for the lease.
        if needs_unproven_votes {
            for (node, vote) in &election.votes {
                if let Ok(Some(replica)) = self.replica(*node) {
                    replica.elector = Some(vote.process);
                }
            }
        }
        self.tick_leader();
    }

    /// Sends heartbeats. Resigns if no majority has answered within the election timeout.
    pub(super) fn tick_leader(&mut self) {
        self.note_lease();
        if self.has_lost_majority() {
            self.resign(Resignation::NoMajority);
            return;
        }
        let Role::Leader(leadership) = &mut self.role else {
            return;
        };
        if self.now >= leadership.heartbeat_at {
            leadership.heartbeat_at = self.now + HEARTBEAT;
            self.send_heartbeats();
        }
    }

    fn send_heartbeats(&mut self) {
        let committed = self.log.at(self.committed()).unwrap_or_default();
        for replica in self.replicas().to_vec() {
            let heartbeat = Body::Heartbeat {
                sent: self.now,
                committed,
                proves: replica.proven,
            };
            self.send(replica.node, heartbeat);
        }
    }

    /// Handles the answer to a heartbeat, which extends the lease.
    pub(super) fn count_answer(
        &mut self,
        from: NodeId,
        sent: Duration,
        process: ProcessId,
        standing: Standing,
        is_idle: bool,
    ) {
        let Role::Leader(leadership) = &self.role else {
            return;
        };
        // Before its first record is synced, the leader may still be waiting for its own disk.
        let offered = if self.synced >= leadership.first {
            self.synced
        } else {
            0
        };
        let now = self.running_time(self.now);
        let asked_at = self.running_time(sent);
        let Ok(Some(replica)) = self.replica(from) else {
            return;
        };
        replica.answer(sent, process, standing);
        replica.silent_since = replica.silent_since.max(asked_at);
        if is_idle && replica.synced < offered {
            replica.starves_since.get_or_insert(now);
        } else {
            replica.starves_since = None;
        }
        self.note_lease();
        self.update_commit();
    }

    pub(super) fn count_synced(&mut self, from: NodeId, link: u64, index: u64) {
        let now = self.now;
        if let Ok(Some(replica)) = self.replica(from)
            && replica.link == link
        {
            replica.acknowledge(index, now);
            self.update_commit();
            self.finish_hand_over();
        }
    }

    /// Commits the records that a majority with this leader has synced. Records of earlier terms wait
    /// for the first record of this term (Raft §5.4.2).
    pub(super) fn update_commit(&mut self) {
        let synced = self.reached(self.synced, |replica| replica.counted);
        let Role::Leader(leadership) = &mut self.role else {
            return;
        };
        // New members have to be durable before they commit records.
        if self.unsaved == 0 && synced >= leadership.first {
            leadership.committed = leadership.committed.max(synced);
        }
        let index = leadership.committed;
        if index == 0 {
            return;
        }
        let mut has_new_proof = false;
        for replica in &mut leadership.replicas {
            has_new_proof |= replica.prove(index);
        }
        if has_new_proof {
            // Until the follower knows its proof, it cannot help to replace this leader at once.
            self.send_heartbeats();
        }
        // The leader has written the committed record itself, so the record is newer than its process (rule 3).
        self.become_proven();
        let term = self.file.term;
        self.note_commit(RecordId { term, index });
    }

    fn finish_hand_over(&mut self) {
        let end = self.log.end().index;
        let Role::Leader(leadership) = &self.role else {
            return;
        };
        let Some(successor) = leadership.successor else {
            return;
        };
        // The voters would refuse a successor with a shorter log than theirs.
        let has_all_records = leadership
            .replicas
            .iter()
            .any(|replica| replica.node == successor && replica.synced >= end);
        if has_all_records {
            self.send(successor, Body::TakeOver);
            self.resign(Resignation::HandedOver(successor));
        }
    }

    /// Returns the highest value that a majority of voters, including this leader, has reached.
    pub(super) fn reached<T: Copy + Default + Ord>(&self, own: T, of: impl Fn(&Replica) -> T) -> T {
        let voters = &self.members().voters;
        // The leader and half of the voters, rounded down, are a majority.
        let needed = voters.len() / 2;
        if needed == 0 {
            return own;
        }
        let mut values = Vec::new();
        for replica in self.replicas() {
            if voters.contains(&replica.node) {
                values.push(of(replica));
            }
        }
        values.sort_unstable();
        values.reverse();
        let reached = values.get(needed - 1).copied();
        // The leader is part of every majority, because its shards read message bodies from its own disk.
        own.min(reached.unwrap_or_default())
    }

    fn leadership(&mut self) -> Result<&mut Leadership, NotLeader> {
        match &mut self.role {
            Role::Leader(leadership) if leadership.successor.is_none() => Ok(leadership),
            _ => Err(NotLeader),
        }
    }

    fn replica(&mut self, node: NodeId) -> Result<Option<&mut Replica>, NotLeader> {
        let Role::Leader(Leadership { replicas, .. }) = &mut self.role else {
            return Err(NotLeader);
        };
        Ok(replicas.iter_mut().find(|replica| replica.node == node))
    }

    /// Adds and removes replicas according to the members.
    fn update_replicas(&mut self) {
        let own_id = self.id();
        let now = self.now;
        let running_time = self.running_time(now);
        let members: Vec<NodeId> = self.members().all().collect();
        let Role::Leader(leadership) = &mut self.role else {
            return;
        };
        let replicas = &mut leadership.replicas;
        replicas.retain(|replica| members.contains(&replica.node));
        for node in members {
            let is_known = replicas.iter().any(|replica| replica.node == node);
            if node != own_id && !is_known {
                replicas.push(Replica::new(node, now, running_time));
            }
        }
    }
}

/// Counts the nodes that `others` does not contain.
fn count_missing(nodes: &[NodeId], others: &[NodeId]) -> usize {
    nodes.iter().filter(|node| !others.contains(node)).count()
}
