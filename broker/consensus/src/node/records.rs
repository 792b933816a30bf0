//! The follower's side of replication: appending, truncating, and replacing the whole log with a copy of the leader's (rule 5 of
//! the specification).
//!
//! A node never removes a record that it knows to be committed unless the leader has it. It stops instead. If the leader belongs
//! to a later [era](crate::is_later_era), other conflicting records may have been confirmed too, so the node quarantines them.

use serde::{Deserialize, Serialize};

use super::{Node, Role};
use crate::era::is_later_era;
use crate::event::{Resignation, Stop};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{COMMITTED_TERMS_MAX, Corruption, Membership, OldRecords};
use crate::message::{Batch, Body};
use crate::node_id::NodeId;

/// What the caller should do with a [`Batch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accepted {
    /// Write the records, sync them and call [`Node::synced`].
    Write,
    /// The log already contains the records.
    Known,
    /// Truncate the on-disk log after [`Batch::previous`], then offer the batch again. The node has already dropped those records
    /// from its own state, so that it can't be elected on the strength of them in the meantime.
    Cut(OldRecords),
    /// Discard the records: they come from a deposed leader or don't continue this node's log. Open a new link, unless the node
    /// has [stopped](Node::stopped).
    Refused,
}

/// Summarizes the records that a leader holds, including those already compacted into a checkpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The leader's term.
    pub term: u64,
    /// The last record that the leader knows to be committed.
    pub committed: RecordId,
    /// The most recent terms of the leader's log.
    pub records: LogTerms,
}

impl History {
    /// Returns whether the leader ever held `record`. That is always true for records from its own term.
    fn contains(&self, record: RecordId) -> bool {
        record.term == self.term || self.records.contains(record)
    }
}

/// The point at which this node's log diverges from the leader's.
struct Fork {
    /// The last record that both logs share.
    common: RecordId,
    /// The last record of this node's log.
    own_last: RecordId,
    /// The term of the leader's first record after `common`.
    next_term: u64,
}

impl Fork {
    /// Decides whether to delete or quarantine this node's records after the fork.
    fn old_records(&self, leader_term: u64) -> OldRecords {
        // This is the usual fork after a failover: a later leader, elected without the wait, replaced our records. It held every
        // record confirmed in earlier terms, so ours were never confirmed, whatever elections came afterwards.
        let is_replaced_safely =
            self.next_term > self.own_last.term && !is_later_era(self.next_term, self.common.term);
        if is_later_era(leader_term, self.common.term) && !is_replaced_safely {
            OldRecords::Quarantine
        } else {
            OldRecords::Delete
        }
    }
}

impl Node {
    /// Decides what to do with a batch from the leader. Call this before writing the records.
    ///
    /// Offer batches in order, and finish one link before starting the next. A late batch could truncate acknowledged records.
    pub fn accept(&mut self, from: NodeId, batch: &Batch) -> Accepted {
        self.is_cutting = false;
        if self.stopped().is_some() || !self.has_log() {
            return Accepted::Refused;
        }
        if !self.check_term(from, batch.term, true) || !self.follow(from) {
            return Accepted::Refused;
        }
        self.link = batch.link;
        // Logs that share a record are identical up to it (Raft §5.3), so checking the last record covers the whole batch.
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

    /// Returns whether `batch` conflicts with a record that this node knows to be committed.
    fn replaces_committed_record(&self, batch: &Batch) -> bool {
        let committed = &self.file.committed;
        let index = committed.end().index.min(batch.last.index);
        if index <= batch.previous.index {
            return false;
        }
        // The member file only keeps recent terms, so fall back to the log for older ones.
        let Some(known) = committed.at(index).or_else(|| self.log.at(index)) else {
            return false;
        };
        // All records of a batch have the same term.
        known.term != batch.last.term
    }

    fn cut_before(&mut self, batch: &Batch) -> Accepted {
        let committed = self.file.committed.end();
        if committed.index > batch.previous.index && self.log.contains(committed) {
            // The batch starts with committed records that we already have. A new link will resume after them.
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

    /// Truncates the log after `last` because the later records couldn't be written to disk. If this node was elected on the
    /// strength of those records, it steps down.
    pub fn cut(&mut self, last: RecordId) {
        self.resign(Resignation::LostRecords);
        self.end_log(last);
    }

    /// Truncates the in-memory log after `last`. Followers can't connect until the next [`accept`](Self::accept) or
    /// [`append`](Self::append), because they would replicate the truncated records that are still on disk.
    fn end_log(&mut self, last: RecordId) {
        self.is_cutting = true;
        self.log.cut(last);
        self.synced = self.synced.min(last.index);
        self.restore_members();
    }

    /// Returns whether this node has stored every record it received and is ready for more.
    pub(super) fn is_idle(&self) -> bool {
        let has_stored_all = self.synced == self.log.end().index && self.is_saved();
        has_stored_all && self.has_log() && !self.is_cutting && self.stopped().is_none()
    }

    /// Returns whether a [truncation](Accepted::Cut) may not have reached the disk yet.
    pub fn is_cutting(&self) -> bool {
        self.is_cutting
    }

    /// Returns the last record that this node knows to be committed, which may not be in its log yet.
    pub fn known_commit(&self) -> RecordId {
        self.reported_commit.max(self.file.committed.end())
    }

    /// Reports that `record` is committed. Has no effect unless this node has synced it.
    pub fn note_commit(&mut self, record: RecordId) {
        let before = self.file.committed.end();
        if record <= before || record.index > self.synced || !self.log.contains(record) {
            return;
        }
        let committed = &mut self.file.committed;
        committed.extend_from(&self.log, record, COMMITTED_TERMS_MAX);
        // Saving once per term is enough for the commit history. A standalone broker has no task that would perform the save.
        if record.term != before.term && self.members().voters.len() > 1 {
            self.save();
        }
    }

    /// Returns the index of the last synced record on this node.
    pub fn last_synced(&self) -> u64 {
        self.synced
    }

    /// Returns the index of the last synced record known to match the current leader's log, or 0 if that leader hasn't sent any
    /// records yet.
    pub fn last_shared(&self) -> u64 {
        self.synced.min(self.agreed)
    }

    /// Reports that all records up to `index` are synced on this node.
    pub fn synced(&mut self, index: u64) {
        // During a truncation, the disk can briefly hold more records than `self.log`.
        self.synced = index.min(self.log.end().index);
        self.acknowledge();
        self.update_commit();
    }

    /// Reports that the log has deleted all records before `oldest`.
    pub fn trimmed(&mut self, oldest: RecordId) {
        self.log.trim(oldest);
    }

    /// Returns the history of this node's log, or `None` unless it is the leader.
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

    /// Starts replacing the log with a full copy of the leader's. Returns false if `leader` isn't the current leader's history,
    /// or if this node has stopped.
    ///
    /// After the next [`Output::Save`](super::Output::Save), the caller may delete or quarantine the old log, as directed by
    /// [`pending_copy`](Self::pending_copy).
    pub fn begin_copy(&mut self, leader: &History) -> bool {
        if leader.term != self.file.term || self.is_leader() || self.stopped().is_some() {
            return false;
        }
        if self.file.pending_copy.is_some() {
            return true;
        }
        let committed = self.file.committed.end();
        // The history says nothing about records before its oldest one, so only check those within its range.
        if committed.index >= leader.records.oldest().index && !leader.contains(committed) {
            self.stop_for_lost_records();
            return false;
        }
        let old_records = self.fate_of_log(leader);
        // If a record that we never had is committed, a majority committed it without us. That majority holds all earlier records
        // too, so the cluster needs nothing from our log.
        let is_behind = leader.committed > committed && !self.log.contains(leader.committed);
        if is_behind && self.corruption_at_start.is_none() {
            self.replace_log(old_records);
        } else {
            self.abandon_log(old_records);
        }
        true
    }

    /// Decides whether to delete or quarantine this node's log when a copy of the leader's replaces it.
    fn fate_of_log(&self, leader: &History) -> OldRecords {
        if self.last_held().is_some_and(|last| leader.contains(last)) {
            return OldRecords::Delete;
        }
        if self.corruption_at_start.is_none()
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
        // We can't locate the fork, but it can't be before the last known commit.
        if is_later_era(leader.term, self.file.committed.end().term) {
            OldRecords::Quarantine
        } else {
            OldRecords::Delete
        }
    }

    /// Like [`begin_copy`](Self::begin_copy), but for an unusable log that may hold records the cluster needs. The node is marked
    /// as corrupt, because it will be missing records that it acknowledged.
    pub fn abandon_log(&mut self, old_records: OldRecords) {
        self.file.merge_corruption(Corruption {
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

    /// Returns the last record on this node's disk, or `None` if the end of the log is unreadable.
    fn last_held(&self) -> Option<RecordId> {
        match self.corruption_at_start {
            Some(corruption) => corruption.last,
            None => Some(self.log.end()),
        }
    }

    /// Returns what to do with the old log, if this node has to copy the leader's.
    pub fn pending_copy(&self) -> Option<OldRecords> {
        self.file.pending_copy
    }

    /// Reports that the old log has been quarantined. Start copying after the next [`Output::Save`](super::Output::Save).
    pub fn old_log_is_quarantined(&mut self) {
        self.file.pending_copy = Some(OldRecords::Delete);
        self.save();
    }

    /// Resumes with a repaired or freshly copied log, and the membership found in it.
    pub fn open_log(&mut self, log: LogTerms, membership: Membership) {
        self.corruption_at_start = None;
        self.file.pending_copy = None;
        self.synced = log.end().index;
        self.log = log;
        self.file.membership = membership;
        self.raise_term_to_log();
        self.compare_log_with_commits();
        self.restore_members();
        self.save();
    }

    /// Acknowledges the synced records that match the leader's log.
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
