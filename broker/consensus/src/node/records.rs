//! The log of a follower: new records, cuts, and copies of the leader's whole log (rule 5 of the specification).
//!
//! A node never removes a record that it knows to be committed, unless the leader has it. It stops instead. Other records can
//! be confirmed, too, if the leader belongs to a later [era](crate::is_later_era). The node sets these aside.

use serde::{Deserialize, Serialize};

use super::{Node, Role};
use crate::era::is_later_era;
use crate::event::{Resignation, Stop};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{COMMITTED_TERMS_MAX, Damage, Membership, OldRecords};
use crate::message::{Batch, Body};
use crate::node_id::NodeId;

/// The answer to a [`Batch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accepted {
    /// Write the records, sync them and call [`Node::synced`].
    Write,
    /// The log already contains the records.
    Known,
    /// Remove all records behind [`Batch::previous`] from the disk, and offer the batch again. The node has already
    /// removed them from its state, because it could be elected for them meanwhile.
    Cut(OldRecords),
    /// Ignore the records, because they are from an old leader or do not follow this node's log.
    /// Start a new link, unless the node has [stopped](Node::stopped).
    Refused,
}

/// The records that a leader has, or had before a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The leader's term.
    pub term: u64,
    /// The last record that the leader knows to be committed.
    pub committed: RecordId,
    /// The last terms of its log.
    pub records: LogTerms,
}

impl History {
    /// Returns whether the leader has had this record. It has all records of its own term.
    fn contains(&self, record: RecordId) -> bool {
        record.term == self.term || self.records.contains(record)
    }
}

/// The place at which this node's log differs from its leader's.
struct Fork {
    /// The last record of both logs.
    common: RecordId,
    /// The last record of this node's log.
    own_last: RecordId,
    /// The term of the leader's record behind `common`.
    next_term: u64,
}

impl Fork {
    /// Returns the fate of this node's records behind the fork.
    fn old_records(&self, leader_term: u64) -> OldRecords {
        // A later leader that was elected without the wait had all confirmed records of the terms before it. This is the usual
        // fork after a failover, whatever elections have followed.
        let is_replaced_safely =
            self.next_term > self.own_last.term && !is_later_era(self.next_term, self.common.term);
        if is_later_era(leader_term, self.common.term) && !is_replaced_safely {
            OldRecords::SetAside
        } else {
            OldRecords::Delete
        }
    }
}

impl Node {
    /// Decides about records from a leader, before they are written. Offer the batches of a link in
    /// their order, and then those of the next link. A late batch could remove acknowledged records.
    pub fn accept(&mut self, from: NodeId, batch: &Batch) -> Accepted {
        self.is_cutting = false;
        if self.stopped().is_some() || !self.has_log() {
            return Accepted::Refused;
        }
        if !self.check_term(from, batch.term, true) || !self.follow(from) {
            return Accepted::Refused;
        }
        self.link = batch.link;
        // Two logs with the same record are equal up to it (Raft §5.3), so the last record decides for the whole batch.
        if self.log.contains(batch.last) {
            self.agreed = self.agreed.max(batch.last.index);
            self.acknowledge();
            return Accepted::Known;
        }
        if !self.log.contains(batch.previous) {
            return Accepted::Refused;
        }
        if self.replaces_committed_record(batch) {
            self.stop_for_lost_records();
            return Accepted::Refused;
        }
        if batch.previous != self.log.end() {
            return self.cut_before(batch);
        }
        self.log.extend(batch.last);
        self.agreed = batch.last.index;
        if let Some(members) = &batch.members {
            self.change_membership(members.clone(), batch.last);
        }
        Accepted::Write
    }

    /// Returns whether a batch has another record in the place of one that this node knows to be committed.
    fn replaces_committed_record(&self, batch: &Batch) -> bool {
        let committed = &self.file.committed;
        let index = committed.end().index.min(batch.last.index);
        if index <= batch.previous.index {
            return false;
        }
        // The member file keeps only the last terms. The log can still know an earlier one.
        let Some(known) = committed.at(index).or_else(|| self.log.at(index)) else {
            return false;
        };
        // All records of a batch have the same term.
        known.term != batch.last.term
    }

    fn cut_before(&mut self, batch: &Batch) -> Accepted {
        let committed = self.file.committed.end();
        if committed.index > batch.previous.index && self.log.contains(committed) {
            // The batch begins with records that this log has. The next link begins behind them.
            return Accepted::Refused;
        }
        let fork = Fork {
            common: batch.previous,
            own_last: self.log.end(),
            next_term: batch.last.term,
        };
        self.end_log(batch.previous);
        Accepted::Cut(fork.old_records(batch.term))
    }

    fn stop_for_lost_records(&mut self) {
        let committed = self.file.committed.end();
        self.stop(Stop::LeaderLacksRecords { committed });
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

    /// Returns whether this node has stored all received records, and could store more.
    pub(super) fn is_idle(&self) -> bool {
        let has_stored_all = self.synced == self.log.end().index && self.is_saved();
        has_stored_all && self.has_log() && !self.is_cutting && self.stopped().is_none()
    }

    /// Returns whether the disk may still have records that a [cut](Accepted::Cut) has removed from this node's state.
    pub fn is_cutting(&self) -> bool {
        self.is_cutting
    }

    /// Returns the last record that this node knows to be committed. The log may lack it.
    pub fn known_commit(&self) -> RecordId {
        self.reported_commit.max(self.file.committed.end())
    }

    /// Reports that a record is committed. Has no effect unless the log has synced it.
    pub fn note_commit(&mut self, record: RecordId) {
        let before = self.file.committed.end();
        if record <= before || record.index > self.synced || !self.log.contains(record) {
            return;
        }
        let committed = &mut self.file.committed;
        committed.extend_from(&self.log, record, COMMITTED_TERMS_MAX);
        // One write for each term is sufficient for the history. A single broker runs no task that would save the file.
        if record.term != before.term && self.members().voters.len() > 1 {
            self.save();
        }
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

    /// Returns the history of this node's log. `None`: this node does not lead.
    pub fn history(&self) -> Option<History> {
        if !self.is_leader() {
            return None;
        }
        let mut records = self.file.committed.clone();
        records.extend_from(&self.log, self.log.end(), 2 * COMMITTED_TERMS_MAX);
        Some(History {
            term: self.file.term,
            committed: self.known_commit(),
            records,
        })
    }

    /// Decides to replace the log by a copy of the leader's. Returns false if the history is not that of the current leader,
    /// or if the node has stopped.
    ///
    /// The caller may remove the log after the next [`Output::Save`](super::Output::Save), as [`pending_copy`](Self::pending_copy) says.
    pub fn begin_copy(&mut self, leader: &History) -> bool {
        if leader.term != self.file.term || self.is_leader() || self.stopped().is_some() {
            return false;
        }
        if self.file.pending_copy.is_some() {
            return true;
        }
        let committed = self.file.committed.end();
        // The history cannot show the absence of a record before its oldest one.
        if committed.index >= leader.records.oldest().index && !leader.contains(committed) {
            self.stop_for_lost_records();
            return false;
        }
        let old_records = self.fate_of_log(leader);
        // A record that this node has never had was committed by a majority without it. That majority has all earlier
        // records, too, so the cluster needs nothing of this log.
        let is_behind = leader.committed > committed && !self.log.contains(leader.committed);
        if is_behind && self.damage_at_start.is_none() {
            self.replace_log(old_records);
        } else {
            self.abandon_log(old_records);
        }
        true
    }

    /// Returns the fate of this node's whole log, if a copy of the leader's replaces it.
    fn fate_of_log(&self, leader: &History) -> OldRecords {
        if self.last_held().is_some_and(|last| leader.contains(last)) {
            return OldRecords::Delete;
        }
        if self.damage_at_start.is_none()
            && let Some(common) = leader.records.last_common(&self.log)
            && let Some(next) = leader.records.at(common.index + 1)
        {
            let fork = Fork {
                common,
                own_last: self.log.end(),
                next_term: next.term,
            };
            return fork.old_records(leader.term);
        }
        // The fork is unknown, but not before the last known commit.
        if is_later_era(leader.term, self.file.committed.end().term) {
            OldRecords::SetAside
        } else {
            OldRecords::Delete
        }
    }

    /// As [`begin_copy`](Self::begin_copy), for a log that the cluster may need but cannot use. The node counts as damaged,
    /// because it will lack records that it has acknowledged.
    pub fn abandon_log(&mut self, old_records: OldRecords) {
        self.file.merge_damage(Damage {
            last: self.last_held(),
        });
        self.replace_log(old_records);
    }

    fn replace_log(&mut self, old_records: OldRecords) {
        self.file.pending_copy = Some(old_records);
        self.is_proven = false;
        if matches!(self.role, Role::Candidate(_)) {
            self.role = Role::Follower { leader: None };
        }
        self.save();
    }

    /// Returns the last record on this node's disk. `None`: the end of the log is unreadable.
    fn last_held(&self) -> Option<RecordId> {
        match self.damage_at_start {
            Some(damage) => damage.last,
            None => Some(self.log.end()),
        }
    }

    /// Returns the fate of the old log, if the node has to copy the leader's.
    pub fn pending_copy(&self) -> Option<OldRecords> {
        self.file.pending_copy
    }

    /// Reports that the old log is set aside. Begin the copy after the next [`Output::Save`](super::Output::Save).
    pub fn old_log_is_set_aside(&mut self) {
        self.file.pending_copy = Some(OldRecords::Delete);
        self.save();
    }

    /// Continues with a log that was repaired or copied, and with its members.
    pub fn open_log(&mut self, log: LogTerms, membership: Membership) {
        self.damage_at_start = None;
        self.file.pending_copy = None;
        self.synced = log.end().index;
        self.log = log;
        self.file.membership = membership;
        self.raise_term_to_log();
        self.compare_log_with_commits();
        self.restore_members();
        self.save();
    }

    /// Acknowledges the synced records that the leader has, too.
    pub(super) fn acknowledge(&mut self) {
        let Role::Follower {
            leader: Some(leader),
        } = self.role
        else {
            return;
        };
        let index = self.last_shared();
        if index > 0 && self.has_log() && self.stopped().is_none() {
            let link = self.link;
            self.send(leader, Body::Acknowledge { link, index });
        }
    }
}
