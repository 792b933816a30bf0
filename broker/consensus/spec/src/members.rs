//! Changes of the voters: growth from one node to three, and the replacement of a lost volume.
//!
//! A listed node that is no voter is a learner. The leader may promote a learner at any time, even one without records.

use crate::model::{Action, Spec};
use crate::nodes::{LISTED, Nodes};
use crate::state::{Node, State};

impl Spec {
    pub(crate) fn member_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for leader in state.running().iter() {
            let node = &state.nodes[leader];
            if !may_change_voters(node) || node.log.len() == self.bounds.records {
                continue;
            }
            if let Some(voters) = self.next_voters(node.log.voters(), state.listed()) {
                actions.push(Action::ChangeVoters { leader, voters });
            }
        }
    }

    /// Returns the next voters on the way to the listed nodes.
    fn next_voters(&self, mut voters: Nodes, listed: Nodes) -> Option<Nodes> {
        // Raft changes one voter at a time, because the old and the new voters could otherwise elect two leaders. Here the
        // only old voter needs the votes of all new ones, so growth needs no joint consensus.
        if voters.len() == 1 && self.rules.growth_is_one_step {
            return Some(listed);
        }
        // The id of a lost volume leaves before the new id joins.
        if voters.len() == LISTED {
            let lost = voters.iter().find(|id| !listed.contains(*id))?;
            voters.remove(lost);
            return Some(voters);
        }
        let learner = listed.iter().find(|id| !voters.contains(*id))?;
        voters.insert(learner);
        Some(voters)
    }
}

/// Returns whether a node leads, and has committed a record of its term and the last change (thesis §4.1).
fn may_change_voters(node: &Node) -> bool {
    let committed = node.log.at(node.commit);
    node.leads() && committed.term == node.term && committed.voters == node.log.voters()
}
