//! The start of a node that is the only voter of its cluster, although the configuration lists others.
//!
//! The others may not have joined yet. But the volume of the node may also be an old copy, from a time before they joined.
//! Then the others have newer records, and this node must not lead beside them. So it asks them first. It leads when a
//! majority of the configured nodes, with itself, has answered, and no later members can be committed.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Node;
use crate::auditor::NodeId;
use crate::event::Event;
use crate::log_terms::RecordId;
use crate::member_file::{Members, Membership};
use crate::message::Ballot;

/// The answers of the other configured nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LoneVoter {
    configured: usize,
    /// The nodes that have answered, and whether each knows later members.
    knows_later: BTreeMap<NodeId, bool>,
    /// The latest members that another node knows, if this node needs its vote or can be outvoted.
    later: Option<Membership>,
}

impl Node {
    /// Leads at once, or begins to ask the other configured nodes.
    pub(super) fn begin_alone(&mut self, configured: usize) {
        if configured > 1 && !self.file.may_lead_alone {
            self.lone_voter = Some(LoneVoter {
                configured,
                knows_later: BTreeMap::new(),
                later: None,
            });
            self.report(Event::WaitsForOthers { configured });
        } else if self.can_lead() {
            self.campaign(Ballot::Election);
        }
    }

    /// Reports a new number of configured nodes. See [`Start::configured_nodes`](super::Start).
    pub fn configure(&mut self, now: Duration, nodes: usize) {
        self.now = self.now.max(now);
        if let Some(lone) = &mut self.lone_voter {
            lone.configured = nodes;
        }
    }

    /// Reports the members that another configured node knows. `None`: the node is new and belongs to no cluster.
    pub fn learn_members(&mut self, now: Duration, from: NodeId, known: Option<&Membership>) {
        self.now = self.now.max(now);
        let id = self.id();
        let own = self.file.membership.changed_by;
        // If a later leader has written a record at or before the index of a change, the change was not committed.
        let is_replaced = |change: RecordId| {
            let record = self.log.at(change.index.min(self.log.end().index));
            record.is_some_and(|record| record.term > change.term)
        };
        let known = known.filter(|known| !is_replaced(known.changed_by));
        let Some(lone) = &mut self.lone_voter else {
            return;
        };
        let later = known.filter(|known| known.changed_by > own && known.current.voters != [id]);
        lone.knows_later.insert(from, later.is_some());
        let newest = lone.later.as_ref().map(|later| later.changed_by);
        if let Some(later) = later.filter(|later| Some(later.changed_by) > newest) {
            lone.later = Some(later.clone());
            let members = later.current.clone();
            self.report(Event::HasOldCopy {
                node: from,
                members,
            });
        }
    }

    /// Returns whether the answers of the others permit that this node leads.
    pub(super) fn others_permit_leadership(&self) -> bool {
        let Some(lone) = self.lone_voter.as_ref().filter(|_| self.is_only_voter()) else {
            return true;
        };
        let answers = lone.knows_later.len() + 1;
        let own = self.file.membership.changed_by;
        !lone.is_outvoted(own) && answers > lone.configured / 2
    }

    /// Returns whether the records of this node are probably old, so that it must not vote for a candidate with as few.
    ///
    /// If the others have no majority without this node, it may have lost only the record that made them voters.
    pub(super) fn has_old_copy(&self) -> bool {
        let Some(lone) = self.lone_voter.as_ref().filter(|_| self.is_only_voter()) else {
            return false;
        };
        let have_all_answered = lone.knows_later.len() + 1 >= lone.configured;
        lone.later.as_ref().is_none_or(|later| {
            // A learner may have become a voter since, and committed records with this node alone.
            let mut learners = later.current.learners.iter();
            let may_be_outdated =
                !have_all_answered && learners.any(|it| !lone.knows_later.contains_key(it));
            may_be_outdated || has_majority_without(&later.current, self.id())
        })
    }
}

impl LoneVoter {
    /// Returns whether the cluster may have committed later members. `own`: the record with those of this node.
    ///
    /// A power cut can lose the record that made another node a voter, after a learner has copied it. Without a majority of
    /// the new voters, the record was not committed.
    fn is_outvoted(&self, own: RecordId) -> bool {
        let Some(later) = &self.later else {
            return false;
        };
        let voters = &later.current.voters;
        let lacking = voters
            .iter()
            .filter(|voter| self.knows_later.get(voter) == Some(&false));
        later.previous_changed_by > own || 2 * lacking.count() < voters.len()
    }
}

fn has_majority_without(members: &Members, node: NodeId) -> bool {
    let others = members.voters.iter().filter(|voter| **voter != node);
    others.count() > members.voters.len() / 2
}
