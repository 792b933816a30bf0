//! Connects the consensus state machine to the log: tracks this node's role, and releases records to the shards as they commit.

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

/// Shared access to a node's [`Member`] from multiple threads.
pub trait SharedMember {
    /// Runs `change` on the member, then performs any resulting actions. `change` must not block on the disk.
    fn step<T>(&self, change: impl FnOnce(&mut Member) -> T) -> T;

    /// Runs `read` on the member and returns the result.
    fn read<T>(&self, read: impl FnOnce(&Member) -> T) -> T;

    /// Returns the current members.
    fn members(&self) -> Members {
        self.read(|member| member.node.members().clone())
    }

    /// Returns the current and previous members.
    fn membership(&self) -> Membership {
        self.read(|member| member.node.membership().clone())
    }

    /// Returns the last record of this node's log.
    fn last(&self) -> RecordId {
        self.read(|member| member.node.log().end())
    }
}

/// One node's view of its cluster: who leads, which records are committed and who the members are.
#[derive(Debug)]
pub struct Member {
    pub(crate) node: Node,
    pub(crate) now: Duration,
    pub(crate) newcomers: Newcomers,
    auditor: CommitAuditor,
    /// Records that this leader has synced but not yet released as committed, oldest first.
    synced: VecDeque<AppendedRecord>,
    /// The end of the log after each sync that isn't committed yet, oldest first.
    ends: VecDeque<LogEnd>,
    committed_end: LogEnd,
    /// The last record returned to the caller or replayed by all shards.
    released: RecordId,
    /// True once the shards are ready for committed records.
    serves: bool,
    /// The term in which this process became the leader. A process leads at most once, because its shards don't see the records
    /// of later leaders.
    leads_since: Option<u64>,
    /// True if the open log must be replaced with a copy of the leader's.
    pub(crate) must_copy: bool,
    slow_leader: SlowLeader,
    /// The members in the prepared membership change, until its record is appended.
    next_members: Option<Members>,
    /// Each follower's last index when it last connected or requested a full copy of the log.
    connected_after: BTreeMap<NodeId, u64>,
    /// Nodes that requested a full copy of the log and haven't connected since.
    copying: BTreeSet<NodeId>,
    /// Since when replication has been blocked on disk space.
    pub(crate) full_since: Option<Duration>,
    progress: Progress,
}

/// A snapshot of this node's role in the cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct View {
    /// The current term.
    pub term: u64,
    /// The leader, if it is known.
    pub leader: Option<NodeId>,
    /// True if this node is the leader.
    pub leads: bool,
    /// True if this node is the leader, has committed the first record of its term and holds a lease.
    pub has_committed: bool,
    /// True if the last membership change is committed, so that another can start.
    pub can_change_members: bool,
    /// True if this leader has to append an empty record. See [`Node::needs_record`].
    pub needs_record: bool,
    /// Set if this node has stopped participating in the cluster.
    pub stopped: Option<Stop>,
    /// True if the process must restart, because it lost leadership, has to copy the leader's log or needs a new id.
    pub must_restart: bool,
}

/// The state of the log. Replication links watch it for changes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last record written as the leader, or synced as a follower.
    pub written: RecordId,
    /// Number of checkpoints that this node has made.
    pub checkpoints: u64,
    /// Number of links that followers have opened. A change wakes the sender on a superseded link, so that it can exit.
    pub links: u64,
    /// True if all changes to the member file are on disk.
    pub is_saved: bool,
    /// True if replication is blocked on disk space.
    pub is_full: bool,
}

impl View {
    /// Returns the leader that this node should replicate from, if any.
    pub fn followed(&self) -> Option<NodeId> {
        if self.leads || self.must_restart || self.stopped.is_some() {
            return None;
        }
        self.leader
    }
}

impl Progress {
    /// Returns whether a follower may install a checkpoint whose snapshots cover records up to `last`.
    ///
    /// Installing it deletes membership records from the log, so the member file must be saved first or a crash would lose them.
    pub fn can_install(&self, last: RecordId) -> bool {
        self.written.index >= last.index && self.is_saved
    }
}

impl Member {
    /// Starts a node from its member file and the terms of its log.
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

    /// Sets the current time. Call this before any other method.
    pub fn set_time(&mut self, now: Duration) {
        self.now = now;
    }

    /// Returns the consensus state machine.
    pub fn node(&self) -> &Node {
        &self.node
    }

    /// Returns a snapshot of this node's role.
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

    /// Returns when the lease expires. This node must not send data to clients after that.
    pub fn lease_end(&self) -> Duration {
        self.node.lease_end()
    }

    /// Returns whether the process must restart. [`View::must_restart`] may lag behind this until the member file is saved.
    fn must_restart(&self) -> bool {
        self.has_resigned() || self.must_copy || self.node.stopped() == Some(Stop::Twin)
    }

    /// Returns whether the restart must wait for a decision to be persisted in the member file.
    fn waits_for_member_file(&self) -> bool {
        let has_decided = self.must_copy || self.node.stopped().is_some();
        has_decided && !self.node.is_saved()
    }

    fn leads(&self) -> bool {
        self.leads_since.is_some() && !self.has_resigned()
    }

    /// Returns whether this node has lost leadership. This doesn't rely on [`Output::Resign`], which can be queued behind a slow
    /// member file write. Another node may be the leader by then, so we must stop serving clients right away.
    fn has_resigned(&self) -> bool {
        let Some(led_term) = self.leads_since else {
            return false;
        };
        // Winning a later term doesn't count, because a process leads at most once.
        self.node.term() != led_term || self.node.leader() != Some(self.node.id())
    }

    /// Returns whether this leader has committed the first record of its term and holds a lease.
    fn has_committed(&self) -> bool {
        let committed = self.node.committed();
        if !self.leads() || !self.node.serves(self.now) {
            return false;
        }
        // If the segment was full, a seal record precedes the first record and may be committed without it.
        self.serves || self.ends.iter().all(|end| end.last.index <= committed)
    }
}

/// Outputs, messages and timers.
impl Member {
    /// Returns the next action to perform. See [`Node::next_output`].
    pub fn next_output(&mut self) -> Option<Output> {
        let output = self.node.next_output();
        if output == Some(Output::Lead) {
            self.leads_since.get_or_insert_with(|| self.node.term());
        }
        output
    }

    /// Returns the next event to log.
    pub fn next_event(&mut self) -> Option<Event> {
        self.node.next_event()
    }

    /// Reports that the member file is saved.
    pub fn saved(&mut self) {
        self.node.saved(self.now);
    }

    /// Handles all pending outputs for a standalone node, which has no messages to send. `save` must write and sync the member
    /// file.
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
        // The log still belongs to the old term, so this process must not campaign again before it exits.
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
        // Feed acknowledgements to the auditor directly, so that it doesn't depend on the state machine's bookkeeping.
        if let Body::Acknowledge { index, .. } = message.body
            && message.term == self.node.term()
        {
            self.update_auditor();
            self.auditor.matched(from, index);
        }
        // `TakeOver` would start an election, but this process must not lead again.
        if message.body == Body::TakeOver && self.must_restart() {
            return;
        }
        self.node.receive(self.now, from, message);
    }

    /// Sets the addresses of all configured nodes.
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

    /// Reports the result of probing a configured address. See [`Node::found`].
    pub fn found(&mut self, address: &str, answer: Listed) {
        self.node.found(self.now, address, answer);
    }

    /// Reports the generation of another node of the same cluster. See [`Node::found_generation`].
    pub fn found_generation(&mut self, generation: u64) {
        self.node.found_generation(generation);
    }

    /// Returns what is blocking an election. See [`Node::waits_for`].
    pub fn waits_for(&self) -> Option<Wait> {
        self.node.waits_for()
    }

    /// Reports that the connection to the leader of `term` has closed and that reconnecting was refused.
    pub fn leader_disconnected(&mut self, term: u64) {
        self.node.leader_disconnected(self.now, term);
    }

    /// Reports that the leader of `term` has definitely exited.
    pub fn leader_ended(&mut self, term: u64) {
        self.node.leader_ended(self.now, term);
    }
}

/// The leader's side of replication.
impl Member {
    /// Reports that all records up to `last` are written, so that followers can replicate them.
    pub fn written(&mut self, last: RecordId) {
        self.count_appended(last);
        self.progress.written = last;
    }

    /// Reports that the log has synced everything up to `end`, including `records`.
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
            // This only fails once leadership is ending, and then the process is about to exit.
            let _ = self.node.append(count);
        }
    }

    /// Starts releasing committed records. `end` is the end of the log, up to which the shards have already replayed.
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
        // Advance the committed end last, once the caller has received every record before it.
        while let Some(end) = self.ends.pop_front_if(|end| end.last.index <= committed) {
            self.committed_end = end;
        }
        None
    }

    /// Returns the commit index, after cross-checking it with the auditor.
    ///
    /// # Panics
    /// Panics if the state machine has committed a record that no majority has synced. No later confirm could be trusted, so this
    /// deliberately ends the process.
    fn committed(&mut self) -> u64 {
        self.update_auditor();
        let committed = self.node.committed();
        let audited = self.auditor.committed();
        assert!(
            committed <= audited,
            "record {committed} was committed, but a majority has only synced up to record {audited}. Stopping this node, \
             because further confirms could not be trusted"
        );
        committed
    }

    fn update_auditor(&mut self) {
        let voters = &self.node.members().voters;
        if self.auditor.voters() != voters {
            self.auditor.set_voters(voters.clone());
        }
    }

    /// Returns the end of the committed part of the log. Every record before it has already been released to the caller.
    pub fn committed_end(&self) -> LogEnd {
        self.committed_end
    }

    /// Returns the last committed record released to the shards, which is an upper bound for their snapshots. Its index is 0 if
    /// this node isn't serving clients.
    pub fn last_released(&self) -> RecordId {
        self.released
    }

    /// Opens a link to a follower, and returns the link number and the last common record. See [`Node::connect`].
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

    /// Returns each follower's last index. A follower that hasn't connected to this leader yet is assumed to be at `oldest`, the
    /// record just before the first one that this node retains.
    pub fn last_of_followers(&self, oldest: RecordId) -> Vec<u64> {
        let mut followers = Vec::new();
        for replica in self.node.replicas() {
            let first = self.connected_after.get(&replica.node).copied();
            followers.push(replica.synced.max(first.unwrap_or(oldest.index)));
        }
        followers
    }

    /// Reports that a node has started a full copy of the log files, and will need the records that follow them.
    pub fn files_requested(&mut self, from: NodeId) {
        let committed = self.node.committed();
        // Before its first commit, a leader can't tell which records the copy will include.
        if committed > 0 {
            self.connected_after.insert(from, committed);
        }
        self.copying.insert(from);
    }

    /// Returns how many bytes of old segments to retain for lagging followers, given the `space` on the log's volume.
    ///
    /// The limit is higher while a node is making a full copy. Under constant load, the copy would otherwise keep starting over.
    pub fn kept_bytes(&self, space: Space) -> u64 {
        let limit = space.total / 8;
        if self.copying.is_empty() {
            limit
        } else {
            limit.max(space.available / 2)
        }
    }

    /// Reports a new checkpoint for the followers to install. For `oldest`, see [`trimmed`](Self::trimmed).
    pub fn add_checkpoint(&mut self, oldest: RecordId) {
        self.trimmed(oldest);
        self.progress.checkpoints += 1;
    }

    /// Reports that the log has deleted all records up to `oldest`.
    pub fn trimmed(&mut self, oldest: RecordId) {
        if self.node.log().contains(oldest) {
            self.node.trimmed(oldest);
        }
    }

    /// Starts a leadership transfer to the most up-to-date proven voter, and returns that voter. It takes over once it has caught
    /// up. Returns `None` if this node is not the leader, or no other voter is proven.
    pub fn transfer_leadership(&mut self) -> Option<NodeId> {
        self.leadership_transfer_preferring(&[])
    }

    /// Like [`Self::transfer_leadership`], but picks one of the `preferred` voters if any of them is eligible.
    pub fn leadership_transfer_preferring(&mut self, preferred: &[NodeId]) -> Option<NodeId> {
        let successor = self
            .successor(|replica, _| preferred.contains(&replica.node))
            .or_else(|| self.successor(|_, _| true))?;
        if !self.node.transfer_leadership(successor) {
            return None;
        }
        Some(successor)
    }

    /// Returns the most up-to-date proven voter that satisfies `is_ready`, which is given the replica and the leader's last
    /// index.
    fn successor(&self, is_ready: impl Fn(&Replica, u64) -> bool) -> Option<NodeId> {
        let last = self.node.log().end().index;
        let voters = &self.node.members().voters;
        let mut candidates = Vec::new();
        for replica in self.node.replicas() {
            // An unproven process's vote doesn't count in a leadership transfer.
            if voters.contains(&replica.node) && replica.is_proven() && is_ready(replica, last) {
                candidates.push(replica);
            }
        }
        // Break ties in favour of a follower that is still responding.
        let best = candidates
            .into_iter()
            .max_by_key(|replica| (replica.synced, self.answers(replica.node)))?;
        Some(best.node)
    }
}

/// The follower's side of replication.
impl Member {
    /// Reports that all replicated records up to `last` are synced.
    pub fn copied(&mut self, last: RecordId) {
        self.node.synced(last.index);
        // During a truncation, the disk can briefly hold more records than the state machine knows about.
        self.progress.written = last.min(self.node.log().end());
    }

    /// Starts replacing the log with a full copy of the leader's. Returns false if that isn't possible (see
    /// [`Node::begin_copy`]).
    ///
    /// If the log is open, the process must then restart. Otherwise, wait for [`Progress::is_saved`], then delete or quarantine
    /// the log as directed by [`Node::pending_copy`].
    pub fn begin_copy(&mut self, leader: &History) -> bool {
        let is_open = self.node.has_log();
        let has_begun = self.node.begin_copy(leader);
        if is_open && has_begun {
            self.must_copy = true;
        }
        has_begun
    }

    /// See [`Node::old_log_is_quarantined`].
    pub fn old_log_is_quarantined(&mut self) {
        self.node.old_log_is_quarantined();
    }

    /// Resumes with a repaired or freshly copied log, given its terms and membership. The node can then acknowledge records and
    /// be elected again.
    pub fn open_log(&mut self, log: LogTerms, membership: Membership) {
        self.node.open_log(log, membership);
    }
}

/// Membership.
impl Member {
    /// Returns whether the cluster has other members, any of which may become the leader later.
    pub fn has_others(&self) -> bool {
        // Check the members rather than the replicas, which only a current leader tracks.
        let own = self.node.id();
        self.node.members().all().any(|member| member != own)
    }

    /// Returns whether this node is a voter, as far as it knows.
    pub fn votes(&self) -> bool {
        self.node.members().voters.contains(&self.node.id())
    }

    /// Returns the running time since this node last started, led or heard from a leader.
    pub fn silence(&self) -> Duration {
        self.node.silence(self.now)
    }

    /// Returns whether a member is responding to heartbeats.
    pub fn answers(&self, node: NodeId) -> bool {
        self.node.answers(self.now, node)
    }

    /// Returns the members that have responded to a heartbeat within `duration`, or that haven't been sent heartbeats for that
    /// long yet.
    pub fn answering_members(&self, duration: Duration) -> Vec<NodeId> {
        let silent = self.node.silent_members(self.now, duration);
        let mut members: Vec<NodeId> = self.node.members().all().collect();
        members.retain(|member| !silent.contains(member));
        members
    }

    /// Applies the prepared membership change, which the log has just appended as `record`.
    pub fn change_members(&mut self, record: RecordId) {
        // The state machine assigns the membership record's id itself, so it must first catch up with all earlier records.
        self.count_appended(RecordId {
            index: record.index - 1,
            ..record
        });
        if let Some(members) = self.next_members.take() {
            // This fails if the leader has just stepped down, in which case the members stay as they are.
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
            corruption: None,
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

    /// Delivers a message in the current term to the member.
    pub(crate) fn receive(member: &mut Member, from: u64, body: Body) {
        let term = member.node.term();
        member.receive(NodeId(from), Message { term, body });
        save(member);
    }

    /// Returns node 1 as the leader, with voters 2 and 3 proven and connected.
    pub(crate) fn leader() -> Member {
        let mut member = member(&[2, 3], &[]);
        receive(&mut member, 2, Body::TakeOver);
        let support = Support {
            process: ProcessId(2),
            is_proven: true,
            may_omit_others: true,
            has_compared: true,
        };
        let ballot = Ballot::LeadershipTransfer;
        receive(&mut member, 2, Body::Vote { ballot, support });
        for node in [2, 3] {
            let connected = member.connect(NodeId(node), ProcessId(node), &LogTerms::default());
            connected.expect("it leads");
            answer(&mut member, node);
        }
        member
    }

    /// Delivers an immediate heartbeat response from a proven, idle follower.
    pub(crate) fn answer(member: &mut Member, node: u64) {
        let answer = Body::HeartbeatAnswer {
            sent: member.now,
            process: ProcessId(node),
            standing: Standing::Proven,
            is_idle: true,
        };
        receive(member, node, answer);
    }

    /// Delivers an acknowledgement on a follower's first link, assuming that the followers connected in id order.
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

    /// Snapshots rely on this between a leader stepping down and its process exiting.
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
