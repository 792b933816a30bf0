//! Membership changes: scaling up from one node to three, and replacing a lost volume.
//!
//! Any configured node that isn't a voter is a learner. The leader may promote a learner at any time, even one with no records.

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

    /// Returns the voters after the next step towards the configured nodes.
    fn next_voters(&self, mut voters: Nodes, listed: Nodes) -> Option<Nodes> {
        // Raft changes one voter at a time so that the old and new voters can't each elect a leader. Here the sole old voter
        // needs the votes of all the new ones, so scaling up is safe without joint consensus.
        if voters.len() == 1 && self.rules.growth_is_one_step {
            return Some(listed);
        }
        // Remove the lost volume's id before adding the new one.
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

/// Returns whether a node is the leader and has committed both a record from its own term and the last membership change (Raft
/// thesis §4.1).
fn may_change_voters(node: &Node) -> bool {
    let committed = node.log.at(node.commit);
    node.leads() && committed.term == node.term && committed.voters == node.log.voters()
}
