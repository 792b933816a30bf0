//! The trust in this node's volume (rule 3 of the specification).
//!
//! No node can see that its volume is an old copy. So each process starts unproven. It is *proven* when it has a committed
//! record that the leader wrote after the start of the process.

use super::{Node, Role};
use crate::event::{Event, Resignation, Stop};
use crate::log_terms::{LogTerms, RecordId};
use crate::member_file::{Damage, OldRecords};
use crate::message::{Standing, Support};
use crate::node_id::NodeId;

/// The state of a proven process, for the program that replaces it in the same process. The volume stays mounted meanwhile,
/// so it cannot become an old copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Proof {
    /// The id of the node.
    pub node: NodeId,
    /// The term of the last synced record, and its index.
    pub synced: RecordId,
}

impl Node {
    /// Returns whether this process has all records that the node has ever acknowledged.
    pub fn is_proven(&self) -> bool {
        self.is_proven
    }

    /// Returns whether the volume comes from another [location](super::Start::location), and this process is not proven yet.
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

    /// Returns the value for [`Start::proof`](super::Start::proof). `None`: this process is not proven.
    pub fn proof(&self) -> Option<Proof> {
        if !self.is_proven {
            return None;
        }
        Some(Proof {
            node: self.id(),
            synced: self.log.at(self.synced)?,
        })
    }

    /// Returns the damage that this node has detected, until it is repaired or the process is proven.
    pub fn damage(&self) -> Option<Damage> {
        match (self.file.damage, self.damage_at_start) {
            (Some(earlier), Some(new)) => Some(earlier.and(new)),
            (earlier, new) => earlier.or(new),
        }
    }

    /// Returns whether the log is open and complete. Otherwise the node neither leads nor acknowledges records.
    pub fn has_log(&self) -> bool {
        self.damage_at_start.is_none() && self.file.pending_copy.is_none()
    }

    /// Returns the reason why this node takes no part in its cluster until a person decides.
    pub fn stopped(&self) -> Option<Stop> {
        if let Some(generation) = self.file.later_generation {
            return Some(Stop::Superseded { generation });
        }
        if self.file.needs_new_id {
            return Some(Stop::Twin);
        }
        self.stop
    }

    /// Returns whether this node ignores all messages. A node that has stopped for lost records still answers heartbeats, so
    /// that the leader can report its problem.
    pub(super) fn has_left(&self) -> bool {
        self.file.later_generation.is_some() || self.file.needs_new_id
    }

    /// Reports that another node belongs to this generation of the cluster. If it is a later one, a person has continued the
    /// cluster without this node, which stops for good.
    pub fn found_generation(&mut self, generation: u64) {
        if generation > self.file.generation && self.file.later_generation.is_none() {
            self.file.later_generation = Some(generation);
            self.stop(Stop::Superseded { generation });
        }
    }

    /// Gives up the id of this node, because another running node has it, too. The node joins with a new id after its next
    /// start, and then replaces its log as `old_records` says.
    pub fn give_up_id(&mut self, old_records: OldRecords) {
        if !self.has_left() {
            self.file.pending_copy.get_or_insert(old_records);
            self.file.needs_new_id = true;
            self.stop(Stop::Twin);
        }
    }

    /// Ends all votes and acknowledgements of this process.
    pub(super) fn stop(&mut self, reason: Stop) {
        self.stop = Some(reason);
        self.is_proven = false;
        if self.has_left() || !matches!(self.role, Role::Follower { .. }) {
            self.resign(Resignation::Stopped);
        }
        self.report(Event::Stopped(reason));
        // With the known commits, the next process stops again.
        self.save();
    }

    /// Accepts the proof of the program that ran in this process before, if the log still has its records.
    pub(super) fn inherit(&mut self, proof: Proof) {
        let is_intact = self.has_log() && self.damage().is_none() && self.stopped().is_none();
        self.is_proven = is_intact && proof.node == self.id() && self.log.end() >= proof.synced;
    }

    /// Notes that this process has a committed record that is newer than the process.
    pub(super) fn become_proven(&mut self) {
        if self.is_proven || !self.has_log() || self.stopped().is_some() {
            return;
        }
        self.is_proven = true;
        if self.has_moved() {
            self.file.location = self.location;
            self.save();
        }
        if self.file.damage.take().is_some() {
            self.report(Event::Recovered);
            self.save();
        }
    }

    /// Continues with the records that the log has, because no other node could supply lost ones.
    pub(super) fn accept_own_log(&mut self) {
        self.file.damage = None;
        if self.log.end() < self.file.committed.end() {
            self.file.committed = LogTerms::default();
        }
    }

    /// Notes damage if the log ends before a committed record that it has had.
    pub(super) fn compare_log_with_commits(&mut self) {
        let end = self.log.end();
        let committed = self.file.committed.end();
        if self.has_log() && end < committed && self.file.damage.is_none() {
            self.file.damage = Some(Damage { last: None });
            self.report(Event::ShortLog { end, committed });
        }
    }

    /// Returns the weight of this node's vote for a candidate whose log ends with `end`.
    pub(super) fn support(&self, end: RecordId) -> Support {
        let damage = self.damage();
        let knows_newer_log = self
            .newest_log
            .is_some_and(|newest| newest.end > end && self.running_time(self.now) < newest.until);
        Support {
            process: self.process,
            is_proven: self.is_proven,
            may_omit_others: damage.is_none() && !knows_newer_log && !self.waits_for_all_nodes,
            has_compared: self.has_compared(end),
        }
    }

    /// Returns whether this node knows that a log which ends with `end` lacks none of the records that it has lost.
    fn has_compared(&self, end: RecordId) -> bool {
        let Some(damage) = self.damage() else {
            return true;
        };
        let Some(last) = damage.last else {
            // The end of the log is lost, so the node may have had any record.
            return false;
        };
        last <= end
    }
}
