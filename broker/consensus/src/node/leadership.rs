//! Leader duties: appending and committing records, heartbeats, leadership transfer and membership changes.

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
    /// The target of a leadership transfer, while it catches up.
    successor: Option<NodeId>,
    /// When commits became blocked solely on an unproven follower, in running time.
    lacks_proof_since: Option<Duration>,
}

/// The request can only be handled by the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is not the leader, or is transferring leadership; retry on the leader")]
pub struct NotLeader;

/// Errors from opening a replication link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    /// This node is not the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The follower is not a member of the cluster.
    #[error("node {} is not a member of this cluster; add it as a learner first", .0.0)]
    NotMember(NodeId),
    /// The leader has already deleted the records that the follower needs next.
    #[error(
        "the leader no longer has the records that the follower needs; the follower must install a checkpoint"
    )]
    NoCommonRecord,
}

/// Errors from a membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader.
    #[error(transparent)]
    NotLeader(#[from] NotLeader),
    /// The leader has yet to commit the first record of its term, or the previous membership change.
    #[error("an earlier membership or leader change is not committed yet; try again shortly")]
    Pending,
    /// The change adds or removes more than one voter.
    #[error("cannot change {0} voters at once; add or remove one voter at a time")]
    SeveralVoters(usize),
    /// The change removes the leader.
    #[error("cannot remove the leader from the voters; transfer leadership first")]
    RemovesLeader,
    /// The change demotes a voter to a learner. See [`Node::change_members`].
    #[error("cannot demote voter {} to a learner; remove the node, then add it again with a new id", .0.0)]
    Demotion(NodeId),
    /// The cluster would have too many members.
    #[error("cannot grow the cluster to {0} members: the limit is {MEMBERS_MAX}")]
    TooMany(usize),
}

impl Node {
    /// Assigns ids to the next `count` records (at least 1) and returns the first id. The caller must write the records in that
    /// order and send them to the followers.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or is transferring leadership.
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

    /// Opens replication link number `link` to a follower whose log has the terms `log`. Returns the last record that both logs
    /// share, after which replication starts.
    ///
    /// Acknowledgements on the link count once `process` is proven, which may [require a new record](Self::needs_record).
    ///
    /// # Errors
    /// Fails if the follower can't replicate from this node. See [`ConnectError`].
    pub fn connect(
        &mut self,
        from: NodeId,
        process: ProcessId,
        link: u64,
        log: &LogTerms,
    ) -> Result<RecordId, ConnectError> {
        // Truncated records are still on disk, and the follower would replicate them.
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

    /// Returns whether the leader must append a record, possibly an empty one, so that a follower can become proven. Stays true
    /// until such a record is synced.
    pub fn needs_record(&self) -> bool {
        // Compare with the synced index: an idle log ends with a record that isn't synced, and so won't be committed.
        self.replicas()
            .iter()
            .filter_map(Replica::awaited_proof)
            .any(|proof| proof > self.synced)
    }

    /// Steps down if commits have been stuck for `timeout` and an election would help. Call this on every heartbeat.
    pub fn resign_if_commits_stall(&mut self, timeout: Duration) {
        self.resign_if_records_do_not_arrive(timeout);
        self.resign_if_proof_is_missing(timeout);
    }

    /// Breaks a deadlock: a restarted follower needs a commit to become proven, but if the other followers respond to heartbeats
    /// without storing records, that commit needs the restarted follower. The only way out is an election that depends on its
    /// vote, after which it counts (rule 2 of the specification).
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
            // If we stayed proven, the same nodes would elect a leader without the restarted follower again.
            self.is_proven = false;
            self.resign(Resignation::ProofIsMissing);
        }
    }

    /// Steps down if a majority of voters responds to heartbeats but receives no records, so that it can elect another leader.
    /// This can happen because heartbeats use a separate connection.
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

    /// Returns the term of a link opened by [`connect`](Self::connect). Returns `None` if this node is no longer the leader or
    /// the follower has opened a newer link, in which case the caller should close this one.
    pub fn link_term(&self, link: u64) -> Option<u64> {
        let is_current = self.replicas().iter().any(|replica| replica.link == link);
        is_current.then_some(self.file.term)
    }

    /// Returns the commit index, or 0 unless this node is the leader and has committed a record from its own term.
    pub fn committed(&self) -> u64 {
        match &self.role {
            Role::Leader(leadership) => leadership.committed,
            _ => 0,
        }
    }

    /// Returns the replication state of the other members. Empty unless this node is the leader.
    pub fn replicas(&self) -> &[Replica] {
        match &self.role {
            Role::Leader(leadership) => &leadership.replicas,
            _ => &[],
        }
    }

    /// Returns whether a member has responded to a heartbeat within [`LEASE`]. Don't promote a learner that hasn't, because the
    /// leader could lose its majority.
    pub fn answers(&self, now: Duration, node: NodeId) -> bool {
        let Some(replica) = self.replicas().iter().find(|replica| replica.node == node) else {
            return false;
        };
        replica
            .answered
            .is_some_and(|answered| now < answered + LEASE)
    }

    /// Returns the members that have been sent heartbeats for at least `duration` without responding to any of them. Time during
    /// which this node was stalled doesn't count.
    pub fn silent_members(&self, now: Duration, duration: Duration) -> Vec<NodeId> {
        let mut silent = Vec::new();
        for replica in self.replicas() {
            if replica.silent_since + duration < self.running_time(now) {
                silent.push(replica.node);
            }
        }
        silent
    }

    /// Transfers leadership to the voter `to` as soon as it has caught up. [`Output::Resign`] signals completion. Meanwhile
    /// [`append`](Self::append) fails, although the log itself may still write records and send them to the successor.
    ///
    /// Returns false if this node is not the leader, or `to` is not another voter.
    pub fn transfer_leadership(&mut self, to: NodeId) -> bool {
        let is_voter = self.members().voters.contains(&to) && to != self.id();
        let Ok(leadership) = self.leadership() else {
            return false;
        };
        if is_voter {
            leadership.successor = Some(to);
            self.finish_leadership_transfer();
        }
        is_voter
    }

    /// Returns whether a membership change is allowed: this node must be the leader, and must have committed both the first
    /// record of its term and the previous change.
    pub fn can_change_members(&self) -> bool {
        let changed_by = self.file.membership.changed_by.index;
        match &self.role {
            Role::Leader(leadership) => leadership.committed >= changed_by.max(leadership.first),
            _ => false,
        }
    }

    /// Adds or removes one voter (Raft thesis §4.1), or adds any number of voters to a sole voter. The change takes effect
    /// immediately. Returns the id of the membership record, which the caller writes with [`Members::encode`] as its payload.
    ///
    /// Close the link to a removed node before sending the record. Otherwise that node could end up with the longest log and
    /// refuse to vote for the others, while being unable to lead itself.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or the change isn't currently safe.
    pub fn change_members(&mut self, members: Members) -> Result<RecordId, ChangeError> {
        self.check_change(self.now, &members)?;
        let record = self.append(1)?;
        if self.replicas().is_empty() {
            // A single node doesn't tick, so don't mistake the time since the last tick for a stall.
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
        // Changing several voters at once could let the old and new voters each elect a leader. A sole voter is exempt, because
        // it needs the votes of all configured nodes.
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

    /// Becomes the leader after winning `election`.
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
        // Rule 2 of the specification: unproven processes whose votes were needed to win count towards commits and the lease.
        if needs_unproven_votes {
            for (node, vote) in &election.votes {
                if let Ok(Some(replica)) = self.replica(*node) {
                    replica.elector = Some(vote.process);
                }
            }
        }
        self.tick_leader();
    }

    /// Sends heartbeats when due. Steps down if no majority has responded within the election timeout.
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

    /// Handles a heartbeat response, which may extend the lease.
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
        // Until our first record is synced, an idle follower may just be waiting for our own disk.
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
            self.finish_leadership_transfer();
        }
    }

    /// Advances the commit index to what a majority, including the leader, has synced. Records from earlier terms are only
    /// committed along with the first record of this term (Raft §5.4.2).
    pub(super) fn update_commit(&mut self) {
        let synced = self.reached(self.synced, |replica| replica.counted);
        let Role::Leader(leadership) = &mut self.role else {
            return;
        };
        // A membership change must be persisted before the new members can commit anything.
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
            // Tell the follower now. Until it knows that it is proven, it can't take part in a fast failover.
            self.send_heartbeats();
        }
        // This process wrote the committed record itself, which proves it (rule 3 of the specification).
        self.become_proven();
        let term = self.file.term;
        self.note_commit(RecordId { term, index });
    }

    fn finish_leadership_transfer(&mut self) {
        let end = self.log.end().index;
        let Role::Leader(leadership) = &self.role else {
            return;
        };
        let Some(successor) = leadership.successor else {
            return;
        };
        // Wait for the successor to catch up, because voters would reject a log shorter than their own.
        let has_all_records = leadership
            .replicas
            .iter()
            .any(|replica| replica.node == successor && replica.synced >= end);
        if has_all_records {
            self.send(successor, Body::TakeOver);
            self.resign(Resignation::Transferred(successor));
        }
    }

    /// Returns the highest value that a majority of voters, including this leader, has reached.
    pub(super) fn reached<T: Copy + Default + Ord>(&self, own: T, of: impl Fn(&Replica) -> T) -> T {
        let voters = &self.members().voters;
        // The leader plus half of the voters, rounded down, is a majority.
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

    /// Brings the list of replicas in line with the current members.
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
