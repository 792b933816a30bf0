//! The role of a node in its cluster, and the records that are committed.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use warren_consensus::{
    Body, ChangeError, CommitAuditor, ConnectError, Event, History, Listed, LogTerms, MemberFile,
    Members, Membership, Message, Node, NodeId, Output, ProcessId, RecordId, Replica, Start, Stop,
    Wait,
};
use warren_storage::{AppendedRecord, LogEnd, Space};

mod membership;
mod slow_leader;
mod snapshot;
mod twins;

pub use membership::{Change, Timeouts};
pub use snapshot::MEMBERS_SHARD;
pub use twins::Rank;

use membership::Newcomers;
use slow_leader::SlowLeader;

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
    /// True if this node has given up its open log for a copy of the leader's.
    pub(crate) must_copy: bool,
    slow_leader: SlowLeader,
    /// The members in the next record that changes them.
    next_members: Option<Members>,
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
    /// True if this leader has to append an empty record. See [`Node::needs_record`].
    pub needs_record: bool,
    /// Present if this node takes no part in the cluster.
    pub stopped: Option<Stop>,
    /// True if the process has to start again: this node has lost its leadership, has to copy another log, or needs a new id.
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
        if self.leads || self.must_restart || self.stopped.is_some() {
            return None;
        }
        self.leader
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
            slow_leader: SlowLeader::default(),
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
            needs_record: self.node.needs_record(),
            stopped: self.node.stopped(),
            must_restart: self.must_restart() && !self.waits_for_member_file(),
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
        self.has_resigned() || self.must_copy || self.node.stopped() == Some(Stop::Twin)
    }

    /// Returns whether the next process needs a decision of this one that is not saved yet.
    fn waits_for_member_file(&self) -> bool {
        let has_decided = self.must_copy || self.node.stopped().is_some();
        has_decided && !self.node.is_saved()
    }

    fn leads(&self) -> bool {
        self.leads_since.is_some() && !self.has_resigned()
    }

    /// Returns whether this node has lost its leadership. [`Output::Resign`] can come later, because it waits until a slow
    /// disk has saved the member file. Another node may lead by then, so this one must not serve clients.
    fn has_resigned(&self) -> bool {
        let Some(led_term) = self.leads_since else {
            return false;
        };
        // A later election of the same node does not count, because a process leads at most once.
        self.node.term() != led_term || self.node.leader() != Some(self.node.id())
    }

    /// Returns whether this leader has committed the first record of its term, and has a lease.
    fn has_committed(&self) -> bool {
        let committed = self.node.committed();
        if !self.leads() || !self.node.serves(self.now) {
            return false;
        }
        // If a segment was full, a seal comes before the first record and can be committed alone.
        self.serves || self.ends.iter().all(|end| end.last.index <= committed)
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
        if self.must_restart() {
            return None;
        }
        self.node.next_tick()
    }

    /// Handles the timers that are due. See [`Node::tick`].
    pub fn tick(&mut self, election_delay: Duration) {
        self.node.tick(self.now, election_delay);
        self.resign_if_commits_stall();
    }

    /// Handles a message from another node.
    pub fn receive(&mut self, from: NodeId, message: Message) {
        // The auditor reads the acknowledgements itself, so that it does not depend on the count of the consensus.
        if let Body::Acknowledge { index, .. } = message.body
            && message.term == self.node.term()
        {
            self.update_auditor();
            self.auditor.matched(from, index);
        }
        // The request would start an election, but this process must not lead again.
        if message.body == Body::TakeOver && self.must_restart() {
            return;
        }
        self.node.receive(self.now, from, message);
    }

    /// Reports the addresses of all nodes in the configuration.
    pub fn configure(&mut self, addresses: &[String]) {
        self.node.configure(addresses);
    }

    /// See [`Node::set_election_timeout`].
    pub fn set_election_timeout(&mut self, timeout: Duration) {
        self.node.set_election_timeout(timeout);
    }

    /// See [`Node::set_wait_for_all_nodes`].
    pub fn set_wait_for_all_nodes(&mut self, waits: bool) {
        self.node.set_wait_for_all_nodes(waits);
    }

    /// Reports the answer from a listed address. See [`Node::found`].
    pub fn found(&mut self, address: &str, answer: Listed) {
        self.node.found(self.now, address, answer);
    }

    /// Reports the generation of another node of the same cluster. See [`Node::found_generation`].
    pub fn found_generation(&mut self, generation: u64) {
        self.node.found_generation(generation);
    }

    /// Returns the rule that keeps this node from electing a leader. See [`Node::waits_for`].
    pub fn waits_for(&self) -> Option<Wait> {
        self.node.waits_for()
    }

    /// Reports that the connection to the process that led `term` is closed, and that its machine refuses a new one.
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
        self.slow_leader.synced_at = self.now;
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
        self.serves = true;
        self.committed_end = end;
        self.released = end.last;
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
        // The end moves last, so that the caller has all records before it.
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
        let committed = self.node.committed();
        let audited = self.auditor.committed();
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
        process: ProcessId,
        log: &LogTerms,
    ) -> Result<(u64, RecordId), ConnectError> {
        self.progress.links += 1;
        let last = self.node.connect(from, process, self.progress.links, log)?;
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
    /// has all records. `None`: this node does not lead, or no other voter is proven.
    pub fn hand_over(&mut self) -> Option<NodeId> {
        self.hand_over_preferring(&[])
    }

    /// Like [`Self::hand_over`], but chooses another voter than the `preferred` ones only if none of them can lead.
    pub fn hand_over_preferring(&mut self, preferred: &[NodeId]) -> Option<NodeId> {
        let successor = self
            .successor(|replica, _| preferred.contains(&replica.node))
            .or_else(|| self.successor(|_, _| true))?;
        if !self.node.hand_over(successor) {
            return None;
        }
        Some(successor)
    }

    /// Returns the voter with the most records among those that are ready. `is_ready` gets the state of a member, and the
    /// index of the last record.
    fn successor(&self, is_ready: impl Fn(&Replica, u64) -> bool) -> Option<NodeId> {
        let last = self.node.log().end().index;
        let voters = &self.node.members().voters;
        let mut candidates = Vec::new();
        for replica in self.node.replicas() {
            // The vote of a process that is not proven does not count in a hand-over.
            if voters.contains(&replica.node) && replica.is_proven() && is_ready(replica, last) {
                candidates.push(replica);
            }
        }
        // Of two followers with the same records, one may have stopped.
        let best = candidates
            .into_iter()
            .max_by_key(|replica| (replica.synced, self.answers(replica.node)))?;
        Some(best.node)
    }
}

/// The log of a follower.
impl Member {
    /// Reports that the log has synced all copied records up to `last`.
    pub fn copied(&mut self, last: RecordId) {
        self.node.synced(last.index);
        // After a cut, the disk can have more records for a moment.
        self.progress.written = last.min(self.node.log().end());
    }

    /// Decides to replace the log by a copy of the leader's. Returns false if this is not possible: see [`Node::begin_copy`].
    ///
    /// If the log is open, the process then has to start again. Otherwise wait for [`Progress::is_saved`], and remove the log as
    /// [`Node::pending_copy`] says.
    pub fn begin_copy(&mut self, leader: &History) -> bool {
        let is_open = self.node.has_log();
        let has_begun = self.node.begin_copy(leader);
        if is_open && has_begun {
            self.must_copy = true;
        }
        has_begun
    }

    /// See [`Node::old_log_is_set_aside`].
    pub fn old_log_is_set_aside(&mut self) {
        self.node.old_log_is_set_aside();
    }

    /// Continues with a log that was repaired or copied, so that this node can acknowledge records and become the leader.
    /// `log`: its terms. `membership`: its members.
    pub fn open_log(&mut self, log: LogTerms, membership: Membership) {
        self.node.open_log(log, membership);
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

    /// Returns the running time since this node started, led or heard from a leader.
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
        // The consensus appends the record of the change itself, so it first has to count all earlier ones.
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
    use warren_consensus::{Ballot, Proof, Standing, Support};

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
            election_delay: Duration::from_secs(1),
            listed: members.all().map(|node| node.0.to_string()).collect(),
            process: ProcessId(1),
            location: None,
            time_of_day: Duration::ZERO,
            random: 0,
            damage: None,
            proof: Some(Proof {
                node: NodeId(1),
                synced: RecordId::default(),
            }),
        };
        let mut member = Member::start(file, LogTerms::default(), start, Timeouts::default());
        save(&mut member);
        member
    }

    pub(crate) fn save(member: &mut Member) {
        let Ok(()) = member.save_with(|_| Ok::<_, core::convert::Infallible>(()));
    }

    /// Passes a message of the current term to the member.
    pub(crate) fn receive(member: &mut Member, from: u64, body: Body) {
        let term = member.node.term();
        member.receive(NodeId(from), Message { term, body });
        save(member);
    }

    /// Returns node 1 as the leader of the voters 2 and 3, which are proven and connected.
    pub(crate) fn leader() -> Member {
        let mut member = member(&[2, 3], &[]);
        receive(&mut member, 2, Body::TakeOver);
        let support = Support {
            process: ProcessId(2),
            is_proven: true,
            may_omit_others: true,
            has_compared: true,
        };
        let ballot = Ballot::HandOver;
        receive(&mut member, 2, Body::Vote { ballot, support });
        for node in [2, 3] {
            let connected = member.connect(NodeId(node), ProcessId(node), &LogTerms::default());
            connected.expect("it leads");
            answer(&mut member, node);
        }
        member
    }

    /// Lets a proven and idle follower answer a heartbeat that the member has just sent.
    pub(crate) fn answer(member: &mut Member, node: u64) {
        let answer = Body::HeartbeatAnswer {
            sent: member.now,
            process: ProcessId(node),
            standing: Standing::Proven,
            is_idle: true,
        };
        receive(member, node, answer);
    }

    /// Lets a follower acknowledge records on its first link. The followers connect in the order of their ids.
    pub(crate) fn acknowledge(member: &mut Member, node: u64, index: u64) {
        let link = node - 1;
        receive(member, node, Body::Acknowledge { link, index });
    }

    /// Reports that the leader's log has synced all records up to `index`.
    pub(crate) fn sync(member: &mut Member, index: u64) {
        let term = member.node.term();
        let end = LogEnd {
            last: RecordId { term, index },
            ..LogEnd::default()
        };
        member.synced(&[], end);
        save(member);
    }

    /// Snapshots depend on this until the process of a resigned leader ends.
    #[test]
    fn node_that_does_not_lead_still_has_others() {
        let member = member(&[2, 3], &[]);
        assert!(!member.view().leads && member.has_others());
    }

    #[test]
    fn full_follower_copies_a_log_that_needs_no_more_space() {
        let committed = RecordId { term: 1, index: 7 };
        let mut records = LogTerms::default();
        records.extend(committed);
        let history = History {
            term: 1,
            committed,
            records,
        };
        for (log_bytes, copies) in [(None, false), (Some(9), false), (Some(8), true)] {
            let mut member = member(&[2, 3], &[]);
            let body = Body::Heartbeat {
                sent: Duration::ZERO,
                committed,
                proves: None,
            };
            member.receive(NodeId(2), Message { term: 1, body });
            member.full_since = Some(Duration::ZERO);
            member.now = Timeouts::default().full;
            let must_copy = member.copy_without_space(&history, log_bytes, 8);
            assert_eq!(must_copy, copies, "the leader has {log_bytes:?}");
        }
    }
}
