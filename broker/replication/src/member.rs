//! The role of a node in its cluster, and the records that are committed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use warren_consensus::{
    Body, ChangeError, CommitAuditor, ConnectError, Event, LogTerms, MemberFile, Members,
    Membership, Message, Node, NodeId, Output, RecordId, Replica, Start,
};
use warren_storage::{AppendedRecord, LogEnd, Space};

use crate::membership::{Newcomers, Timeouts};

/// Time for a sync of the leader's log. Beyond it, another node should lead.
const SYNC_TIMEOUT: Duration = Duration::from_millis(500);

/// Time for the leader's log to get disk space. A checkpoint usually frees some earlier, and the volumes of the other nodes can
/// be full, too.
const SPACE_TIMEOUT: Duration = Duration::from_secs(10);

/// Gives the threads of a node access to its [`Member`].
pub trait SharedMember {
    /// Changes the member, and performs the tasks that follow. Do not wait for the disk meanwhile.
    fn step<T>(&self, change: impl FnOnce(&mut Member) -> T) -> T;

    /// Returns a part of the member.
    fn read<T>(&self, read: impl FnOnce(&Member) -> T) -> T;

    /// Returns the current members.
    fn members(&self) -> Members {
        self.read(|member| member.node.members().clone())
    }

    /// Returns the members with their last change.
    fn membership(&self) -> Membership {
        self.read(|member| member.node.membership().clone())
    }

    /// Returns the last record of this node's log.
    fn last(&self) -> RecordId {
        self.read(|member| member.node.log().end())
    }
}

/// A node of a cluster. It decides who leads, when records are committed, and who is a member.
#[derive(Debug)]
pub struct Member {
    pub(crate) node: Node,
    pub(crate) now: Duration,
    pub(crate) newcomers: Newcomers,
    auditor: CommitAuditor,
    /// Records that this node has synced as the leader and that are not committed, oldest first.
    synced: VecDeque<AppendedRecord>,
    /// Ends of the log after each sync, from the first one that is not committed.
    ends: VecDeque<LogEnd>,
    committed_end: LogEnd,
    /// The last record that was returned to the caller, or replayed by all shards.
    released: RecordId,
    /// True if the shards accept committed records.
    serves: bool,
    /// The term in which this node has begun to lead. It leads at most once, because its shards do not know later records.
    leads_since: Option<u64>,
    /// True if this node has to copy the log of another one.
    must_copy: bool,
    /// True if a copied log still lacks records that this node once had.
    is_behind: bool,
    /// The members in the next record that changes them.
    pub(crate) next_members: Option<Members>,
    /// Index of the last record that followers had when they last connected or copied all files.
    connected_after: BTreeMap<NodeId, u64>,
    /// Nodes that copy all files, and have not connected since.
    copying: BTreeSet<NodeId>,
    /// Time since which a copied record waits for disk space.
    pub(crate) full_since: Option<Duration>,
    progress: Progress,
}

/// The role of the node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct View {
    /// The current term.
    pub term: u64,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    /// True if this node leads.
    pub leads: bool,
    /// True if this node leads, has committed the first record of its term, and has a lease.
    pub has_committed: bool,
    /// True if the last change of the members is committed, so that the next one can begin.
    pub can_change_members: bool,
    /// True if the process has to start again: this node has lost its leadership, or has to copy another log.
    pub must_restart: bool,
}

/// The progress of the log, which the links to followers wait for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last record that the log has written, or synced as a follower.
    pub written: RecordId,
    /// Number of checkpoints that this node has made.
    pub checkpoints: u64,
    /// Number of links that followers have begun. The sender of an older link to the same node notices that it is replaced.
    pub links: u64,
    /// True if the member file has all changes.
    pub is_saved: bool,
    /// True if a copied record waits for disk space.
    pub is_full: bool,
}

impl View {
    /// Returns the leader whose records this node has to copy.
    pub fn followed(&self) -> Option<NodeId> {
        self.leader.filter(|_| !self.leads && !self.must_restart)
    }
}

impl Progress {
    /// Returns whether a follower may install a checkpoint whose snapshots contain records up to `last`.
    ///
    /// The log then deletes records that have changed the members. Without the member file, a crash would make this node
    /// forget them.
    pub fn can_install(&self, last: RecordId) -> bool {
        self.written.index >= last.index && self.is_saved
    }
}

impl Member {
    /// Starts a node with the content of its member file and the terms of its log.
    pub fn start(file: MemberFile, log: LogTerms, start: Start, timeouts: Timeouts) -> Self {
        Self {
            now: start.now,
            newcomers: Newcomers::new(timeouts),
            auditor: CommitAuditor::new(file.membership.current.voters.clone()),
            node: Node::start(file, log, start),
            synced: VecDeque::new(),
            ends: VecDeque::new(),
            committed_end: LogEnd::default(),
            released: RecordId::default(),
            serves: false,
            leads_since: None,
            must_copy: false,
            is_behind: false,
            next_members: None,
            connected_after: BTreeMap::new(),
            copying: BTreeSet::new(),
            full_since: None,
            progress: Progress::default(),
        }
    }

    /// Sets the time of the next call.
    pub fn set_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// Returns the state machine of the elections.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns the role of the node.
    pub fn view(&self) -> View {
        View {
            term: self.node.term(),
            leader: self.node.leader(),
            leads: self.leads(),
            has_committed: self.has_committed(),
            can_change_members: self.next_members.is_none() && self.node.can_change_members(),
            must_restart: self.must_restart() && (!self.must_copy() || self.node.is_saved()),
        }
    }

    /// Returns the progress of the log.
    pub fn progress(&self) -> Progress {
        Progress {
            is_saved: self.node.is_saved(),
            is_full: self.full_since.is_some(),
            ..self.progress
        }
    }

    /// Returns the time until which this node may send data to clients.
    pub fn lease_end(&self) -> Duration {
        self.node.lease_end()
    }

    /// Returns whether the process has to start again. [`View::must_restart`] can follow later, when the member file is
    /// saved.
    fn must_restart(&self) -> bool {
        self.has_resigned() || self.must_copy
    }

    fn leads(&self) -> bool {
        self.leads_since.is_some() && !self.has_resigned()
    }

    /// Returns whether this node has lost its leadership. [`Output::Resign`] can come later, because it waits until a slow
    /// disk has saved the member file. Another node may lead by then, so this one must not serve clients.
    fn has_resigned(&self) -> bool {
        let leader = (Some(self.node.term()), self.node.leader());
        self.leads_since.is_some() && leader != (self.leads_since, Some(self.node.id()))
    }

    /// Returns whether this node has to copy the log of another one, also because both have led the same term.
    fn must_copy(&self) -> bool {
        self.must_copy || (self.has_resigned() && self.node.stored_end().is_some())
    }

    /// Returns whether this leader has committed the first record of its term, and has a lease.
    fn has_committed(&self) -> bool {
        let committed = self.node.committed();
        if !self.leads() || !self.node.serves(self.now) {
            return false;
        }
        // If a segment was full, a seal comes before the first record and can be committed alone.
        let mut ends = self.ends.iter();
        self.serves || ends.all(|end| end.last.index <= committed)
    }
}

/// Tasks, messages and timers.
impl Member {
    /// Returns the next task for this node. See [`Node::next_output`].
    pub fn next_output(&mut self) -> Option<Output> {
        let output = self.node.next_output();
        if output == Some(Output::Lead) {
            self.leads_since.get_or_insert_with(|| self.node.term());
        }
        output
    }

    /// Returns the next event for the log.
    pub fn next_event(&mut self) -> Option<Event> {
        self.node.next_event()
    }

    /// Reports that the member file is saved.
    pub fn saved(&mut self) {
        self.node.saved(self.now);
    }

    /// Performs all tasks of a node without others, which has no messages to send. `save` writes and syncs the member file.
    ///
    /// # Errors
    /// Returns the error of `save`.
    pub fn save_with<E>(
        &mut self,
        mut save: impl FnMut(&MemberFile) -> Result<(), E>,
    ) -> Result<(), E> {
        while let Some(output) = self.next_output() {
            if let Output::Save(content) = output {
                save(&content)?;
                self.saved();
            }
        }
        Ok(())
    }

    /// Returns the time of the next [`tick`](Self::tick).
    pub fn next_tick(&self) -> Option<Duration> {
        // The log still belongs to the old term. This process must not lead again before it ends.
        self.node.next_tick().filter(|_| !self.must_restart())
    }

    /// Handles the timers that are due. See [`Node::tick`].
    pub fn tick(&mut self, election_timeout: Duration) {
        self.node.tick(self.now, election_timeout);
    }

    /// Handles a message from another node.
    pub fn receive(&mut self, from: NodeId, message: Message) {
        if let Body::Acknowledge { index, .. } = message.body
            && message.term == self.node.term()
        {
            self.update_auditor();
            self.auditor.matched(from, index);
        }
        if !(self.must_restart() && message.body == Body::TakeOver) {
            self.node.receive(self.now, from, message);
        }
    }

    /// Reports a new number of configured nodes.
    pub fn configure(&mut self, nodes: usize) {
        self.node.configure(self.now, nodes);
    }

    /// Reports the members that another node knows. See [`Node::learn_members`].
    pub fn learn_members(&mut self, from: NodeId, known: Option<&Membership>) {
        self.node.learn_members(self.now, from, known);
    }

    /// Reports that the connection to the process that led `term` is closed and cannot be opened again.
    pub fn leader_disconnected(&mut self, term: u64) {
        self.node.leader_disconnected(self.now, term);
    }

    /// Reports proof that the process that led `term` has ended.
    pub fn leader_ended(&mut self, term: u64) {
        self.node.leader_ended(self.now, term);
    }
}

/// The log of a leader, and its followers.
impl Member {
    /// Reports that the log contains all records up to `last`. Followers can copy them.
    pub fn written(&mut self, last: RecordId) {
        self.count_appended(last);
        self.progress.written = last;
    }

    /// Reports that the log has synced `records`, and all others up to `end`.
    pub fn synced(&mut self, records: &[AppendedRecord], end: LogEnd) {
        self.synced.extend(records);
        self.ends.push_back(end);
        self.count_appended(end.last);
        self.node.synced(end.last.index);
        self.update_auditor();
        self.auditor.matched(self.node.id(), end.last.index);
    }

    fn count_appended(&mut self, last: RecordId) {
        let count = last.index.saturating_sub(self.node.log().end().index);
        if count > 0 {
            // After the end of the leadership, the process ends.
            let _ = self.node.append(count);
        }
    }

    /// Returns committed records from now on. `end`: the end of the log, whose records the shards have replayed.
    pub fn serve(&mut self, end: LogEnd) {
        (self.serves, self.committed_end, self.released) = (true, end, end.last);
    }

    /// Returns the next committed record for the shards.
    pub fn next_committed(&mut self) -> Option<AppendedRecord> {
        if self.ends.is_empty() || !self.serves {
            return None;
        }
        let committed = self.committed();
        let next = self
            .synced
            .pop_front_if(|record| record.id.index <= committed);
        if let Some(record) = next {
            self.released = record.id;
            return next;
        }
        while let Some(end) = self.ends.pop_front_if(|end| end.last.index <= committed) {
            self.committed_end = end;
        }
        None
    }

    /// Returns the index of the last committed record. Both the consensus and its auditor have to agree
    /// on it.
    ///
    /// # Panics
    /// The consensus has committed a record that no majority has synced. No later confirm could be
    /// trusted, and a panic here ends the process.
    fn committed(&mut self) -> u64 {
        self.update_auditor();
        let (committed, audited) = (self.node.committed(), self.auditor.committed());
        assert!(
            committed <= audited,
            "consensus has committed record {committed}, but a majority has only {audited}. The node must stop, \
             because it cannot trust later confirms"
        );
        committed
    }

    fn update_auditor(&mut self) {
        let voters = &self.node.members().voters;
        if self.auditor.voters() != voters {
            self.auditor.set_voters(voters.clone());
        }
    }

    /// Returns the end of the committed part of the log. The caller has all records before it.
    pub fn committed_end(&self) -> LogEnd {
        self.committed_end
    }

    /// Returns the last committed record that the shards may know. Their snapshots contain no later one.
    /// Index 0: this node serves no clients.
    pub fn last_released(&self) -> RecordId {
        self.released
    }

    /// Starts a link to a follower. Returns its number, and the last common record. See [`Node::connect`].
    pub(crate) fn connect(
        &mut self,
        from: NodeId,
        log: &LogTerms,
    ) -> Result<(u64, RecordId), ConnectError> {
        self.progress.links += 1;
        let last = self.node.connect(from, self.progress.links, log)?;
        let mut replicas = self.node.replicas().iter();
        // The follower had acknowledged a record that its log does not contain any more.
        if replicas.any(|replica| replica.node == from && replica.has_lost_records()) {
            self.auditor.lost(from, last.index);
        }
        self.connected_after.insert(from, last.index);
        self.copying.remove(&from);
        Ok((self.progress.links, last))
    }

    /// Returns the index of the last record of each follower. `oldest`: the last record before those that the log
    /// of this node still has. A follower that has not connected since this node leads may have only that one.
    pub fn last_of_followers(&self, oldest: RecordId) -> Vec<u64> {
        let mut followers = Vec::new();
        for replica in self.node.replicas() {
            let first = self.connected_after.get(&replica.node).copied();
            followers.push(replica.synced.max(first.unwrap_or(oldest.index)));
        }
        followers
    }

    /// Reports that a node copies all files of the log now. It needs the next records afterwards.
    pub fn files_requested(&mut self, from: NodeId) {
        let committed = self.node.committed();
        // Before its first commit, a leader does not know which records the copy will contain.
        if committed > 0 {
            self.connected_after.insert(from, committed);
        }
        self.copying.insert(from);
    }

    /// Returns the maximum length of the segments that the log keeps for followers, in bytes. `space`: the space on its
    /// volume.
    ///
    /// While a node copies all files, the limit is higher. Under constant load, the copy would otherwise begin again and
    /// again.
    pub fn kept_bytes(&self, space: Space) -> u64 {
        let limit = space.total / 8;
        if self.copying.is_empty() {
            limit
        } else {
            limit.max(space.available / 2)
        }
    }

    /// Reports a new checkpoint, so that the followers install it. `oldest`: see [`trimmed`](Self::trimmed).
    pub fn add_checkpoint(&mut self, oldest: RecordId) {
        self.trimmed(oldest);
        self.progress.checkpoints += 1;
    }

    /// Reports that the log has no records up to `oldest` any more.
    pub fn trimmed(&mut self, oldest: RecordId) {
        if self.node.log().contains(oldest) {
            self.node.trimmed(oldest);
        }
    }

    /// Begins to hand the leadership to the voter with the most records, and returns it. It takes over when it
    /// has all records. `None`: this node does not lead, or there is no other voter.
    pub fn hand_over(&mut self) -> Option<NodeId> {
        self.hand_over_if(|_, _| true)
    }

    /// Hands the leadership over if the log has waited too long for a sync or for disk space, and returns the successor.
    ///
    /// The successor has synced all records in less than half of `unsynced_for`. If all disks are slow, the leadership would
    /// otherwise move in circles.
    pub fn leave_slow_disk(&mut self, unsynced_for: Duration, is_full: bool) -> Option<NodeId> {
        let limit = if is_full { SPACE_TIMEOUT } else { SYNC_TIMEOUT };
        if unsynced_for <= limit {
            return None;
        }
        let synced_before = self.now.saturating_sub(unsynced_for / 2);
        self.hand_over_if(|replica, last| {
            replica.synced == last && replica.synced_at <= synced_before
        })
    }

    /// `is_ready` gets the state of a member, and the index of the last record.
    fn hand_over_if(&mut self, is_ready: impl Fn(&Replica, u64) -> bool) -> Option<NodeId> {
        let last = self.node.log().end().index;
        let voters = &self.node.members().voters;
        let others = self.node.replicas().iter();
        let candidates =
            others.filter(|replica| voters.contains(&replica.node) && is_ready(replica, last));
        let successor = candidates.max_by_key(|replica| replica.synced)?.node;
        self.node.hand_over(successor).then_some(successor)
    }
}

/// The log of a follower.
impl Member {
    /// Reports that the log has synced all copied records up to `last`.
    pub fn copied(&mut self, last: RecordId) {
        self.node.synced(last.index);
        if self.is_behind {
            self.is_behind = !self.node.finish_installation();
        }
        // After a cut, the disk can have more records for a moment.
        self.progress.written = last.min(self.node.log().end());
    }

    /// Stores that this node has to copy the log of another one. The process then has to start again.
    pub fn begin_copy(&mut self) {
        let (log, membership) = (self.node.log().clone(), self.node.membership().clone());
        self.node.begin_installation(log, membership);
        self.must_copy = true;
    }

    /// Prepares to replace a damaged log by a copy. Returns whether the caller may delete its files.
    ///
    /// After a crash, this node would otherwise vote as if it had never had the records.
    pub fn prepare_copy(&mut self) -> bool {
        self.node.save_end();
        self.node.is_saved()
    }

    /// Ends the copy of another node's log, so that this node can acknowledge records and become the leader.
    /// `log`: the terms of the copied log. `membership`: the members that were copied with it.
    pub fn finish_copy(&mut self, log: LogTerms, membership: Membership) {
        self.node.begin_installation(log, membership);
        self.is_behind = !self.node.finish_installation();
    }

    /// Returns whether a copied log still lacks records that this node once had.
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }
}

/// Changes of the members.
impl Member {
    /// Returns whether the cluster has other nodes, which may lead later.
    pub fn has_others(&self) -> bool {
        // A node that has lost its leadership knows no replicas, but still its members.
        let own = self.node.id();
        self.node.members().all().any(|member| member != own)
    }

    /// Returns whether this node counts for majorities, as far as it knows.
    pub fn votes(&self) -> bool {
        self.node.members().voters.contains(&self.node.id())
    }

    /// Returns the time since this node started or heard from a leader.
    pub fn silence(&self) -> Duration {
        self.node.silence(self.now)
    }

    /// Returns whether a member answers heartbeats.
    pub fn answers(&self, node: NodeId) -> bool {
        self.node.answers(self.now, node)
    }

    /// Returns the members that have answered a heartbeat of the last `duration`, or to which this node has not sent
    /// heartbeats for that long.
    pub fn answering_members(&self, duration: Duration) -> Vec<NodeId> {
        let silent = self.node.silent_members(self.now, duration);
        let mut members: Vec<NodeId> = self.node.members().all().collect();
        members.retain(|member| !silent.contains(member));
        members
    }

    /// Changes the members with `record`, which the log has just appended.
    pub fn change_members(&mut self, record: RecordId) {
        self.count_appended(RecordId {
            index: record.index - 1,
            ..record
        });
        if let Some(members) = self.next_members.take() {
            // A leader that has just resigned does not change its members.
            let _: Result<RecordId, ChangeError> = self.node.change_members(members);
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns node 1 of a cluster with these other voters and learners.
    pub(crate) fn member(voters: &[u64], learners: &[u64]) -> Member {
        let mut file = MemberFile::new(NodeId(1));
        file.found(1);
        let members = &mut file.membership.current;
        members.voters.extend(voters.iter().copied().map(NodeId));
        members
            .learners
            .extend(learners.iter().copied().map(NodeId));
        let start = Start {
            now: Duration::ZERO,
            election_timeout: Duration::from_secs(1),
            configured_nodes: 1 + voters.len(),
            skipped_terms: 0,
        };
        let mut member = Member::start(file, LogTerms::default(), start, Timeouts::default());
        let Ok(()) = member.save_with(|_| Ok::<_, std::convert::Infallible>(()));
        member
    }

    /// Snapshots depend on this until the process of a resigned leader ends.
    #[test]
    fn node_that_does_not_lead_still_has_others() {
        let member = member(&[2, 3], &[]);
        assert!(!member.view().leads && member.has_others());
    }

    #[test]
    fn full_follower_copies_a_log_that_needs_no_more_space() {
        let (sent, committed) = (Duration::ZERO, RecordId { term: 1, index: 7 });
        for (log_bytes, copies) in [(None, false), (Some(9), false), (Some(8), true)] {
            let mut member = member(&[2, 3], &[]);
            let body = Body::Heartbeat { sent, committed };
            member.receive(NodeId(2), Message { term: 1, body });
            (member.full_since, member.now) = (Some(Duration::ZERO), Timeouts::default().full);
            let must_copy = member.copy_without_space(log_bytes, 8);
            assert_eq!(must_copy, copies, "the leader has {log_bytes:?}");
        }
    }
}
