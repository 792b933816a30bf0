//! Tracks whether this node's volume can be trusted (rule 3 of the specification).
//!
//! A node can't tell whether its volume was restored from an old snapshot, so every process starts unproven. It becomes *proven*
//! once it holds a committed record that the leader wrote after the process started.

use super::{Node, Role};
use crate::event::{Event, Resignation, Stop};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{Corruption, OldRecords};
use crate::message::{Standing, Support};
use crate::node_id::NodeId;

/// Carries a process's proven status across a re-exec of the broker. That is safe because the volume stays mounted, so it can't
/// have been swapped for a stale one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Proof {
    /// The id of the node.
    pub node: NodeId,
    /// The last synced record.
    pub synced: RecordId,
}

impl Node {
    /// Returns whether this process is *proven*: known to hold every record that the node has ever acknowledged.
    pub fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Returns whether the volume came from another [location](super::Start::location) and hasn't been proven at this one yet.
    pub fn has_moved(&self) -> bool {
        self.location.is_some() && self.location != self.file.location
    }

    pub(super) fn standing(&self) -> Standing {
        if self.stopped().is_some() {
            Standing::Stopped
        } else if self.is_proven {
            Standing::Proven
        } else {
            Standing::Unproven
        }
    }

    /// Returns the value to pass as [`Start::proof`](super::Start::proof) after a re-exec, or `None` if this process is unproven.
    pub fn proof(&self) -> Option<Proof> {
        if !self.is_proven {
            return None;
        }
        Some(Proof {
            node: self.id(),
            synced: self.log.at(self.synced)?,
        })
    }

    /// Returns any corruption that this node has detected. It clears once the log is repaired or the process is proven.
    pub fn corruption(&self) -> Option<Corruption> {
        match (self.file.corruption, self.corruption_at_start) {
            (Some(earlier), Some(new)) => Some(earlier.and(new)),
            (earlier, new) => earlier.or(new),
        }
    }

    /// Returns whether the log is open and complete. Until it is, the node can't lead or acknowledge records.
    pub fn has_log(&self) -> bool {
        self.corruption_at_start.is_none() && self.file.pending_copy.is_none()
    }

    /// Returns why this node has stopped participating in the cluster, if it has.
    pub fn stopped(&self) -> Option<Stop> {
        if let Some(generation) = self.file.later_generation {
            return Some(Stop::Superseded { generation });
        }
        if self.file.needs_new_id {
            return Some(Stop::Twin);
        }
        self.stop
    }

    /// Returns whether this node ignores all messages. That excludes a node that stopped because of lost records, which still
    /// responds to heartbeats so that the leader can report the issue.
    pub(super) fn has_left(&self) -> bool {
        self.file.later_generation.is_some() || self.file.needs_new_id
    }

    /// Reports another node's cluster generation. A newer generation means that the cluster was force-recovered without this
    /// node, which then stops permanently.
    pub fn found_generation(&mut self, generation: u64) {
        if generation > self.file.generation && self.file.later_generation.is_none() {
            self.file.later_generation = Some(generation);
            self.stop(Stop::Superseded { generation });
        }
    }

    /// Gives up this node's id because another running node has the same one. On the next start, the node rejoins under a new id
    /// and handles its old log as `old_records` specifies.
    pub fn give_up_id(&mut self, old_records: OldRecords) {
        if !self.has_left() {
            self.file.pending_copy.get_or_insert(old_records);
            self.file.needs_new_id = true;
            self.stop(Stop::Twin);
        }
    }

    /// Stops this process from voting or acknowledging records.
    pub(super) fn stop(&mut self, reason: Stop) {
        self.stop = Some(reason);
        self.is_proven = false;
        if self.has_left() || !matches!(self.role, Role::Follower { .. }) {
            self.resign(Resignation::Stopped);
        }
        self.report(Event::Stopped(reason));
        // Persist the known commits, so that the node stops again after a restart.
        self.save();
    }

    /// Takes over the proven status from before a re-exec, provided that the log hasn't lost any records since.
    pub(super) fn inherit(&mut self, proof: Proof) {
        let is_intact = self.has_log() && self.corruption().is_none() && self.stopped().is_none();
        self.is_proven = is_intact && proof.node == self.id() && self.log.end() >= proof.synced;
    }

    /// Marks this process as proven. Call this once it holds a committed record that was written after it started.
    pub(super) fn become_proven(&mut self) {
        if self.is_proven || !self.has_log() || self.stopped().is_some() {
            return;
        }
        self.is_proven = true;
        if self.has_moved() {
            self.file.location = self.location;
            self.save();
        }
        if self.file.corruption.take().is_some() {
            self.report(Event::Recovered);
            self.save();
        }
    }

    /// Accepts the log as it is and clears any corruption, because there is no other node to recover lost records from.
    pub(super) fn accept_own_log(&mut self) {
        self.file.corruption = None;
        if self.log.end() < self.file.committed.end() {
            self.file.committed = LogTerms::default();
        }
    }

    /// Marks the log as corrupt if it ends before a committed record that it used to hold.
    pub(super) fn compare_log_with_commits(&mut self) {
        let end = self.log.end();
        let committed = self.file.committed.end();
        if self.has_log() && end < committed && self.file.corruption.is_none() {
            self.file.corruption = Some(Corruption { last: None });
            self.report(Event::ShortLog { end, committed });
        }
    }

    /// Returns the [`Support`] that this node can give a candidate whose log ends at `end`.
    pub(super) fn support(&self, end: RecordId) -> Support {
        let corruption = self.corruption();
        let knows_newer_log = self
            .newest_log
            .is_some_and(|newest| newest.end > end && self.running_time(self.now) < newest.until);
        Support {
            process: self.process,
            is_proven: self.is_proven,
            may_omit_others: corruption.is_none() && !knows_newer_log && !self.waits_for_all_nodes,
            has_compared: self.has_compared(end),
        }
    }

    /// Returns whether a log ending at `end` is known to cover every record that this node has lost.
    fn has_compared(&self, end: RecordId) -> bool {
        let Some(corruption) = self.corruption() else {
            return true;
        };
        let Some(last) = corruption.last else {
            // We don't know where our log ended, so we may have lost any record.
            return false;
        };
        last <= end
    }
}
