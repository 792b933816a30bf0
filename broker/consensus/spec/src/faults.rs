//! Restarts, power failures and volume faults.
//!
//! A node that is down, paused or partitioned needs no action of its own, because the checker also explores runs in which it does
//! nothing.

use crate::log::{Index, Log, RecordIds, Term};
use crate::model::{Action, Spec};
use crate::nodes::{Id, LISTED, Nodes, REPLACEMENT};
use crate::state::{Node, Role, Standing, State};

/// The content of a volume after a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Corruption {
    /// An earlier version of the node's log, or a prefix of it.
    log: Log,
    /// The current term if only the log was shortened. An earlier term means that the node has forgotten its votes.
    term: Term,
    is_detected: bool,
}

impl Spec {
    pub(crate) fn fault_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for id in state.running().iter() {
            let node = &state.nodes[id];
            for records in synced(node)..=node.log.len() {
                actions.push(Action::Restart { id, records });
            }
            if !self.may_fail(state, id) {
                continue;
            }
            corruption_actions(state, id, actions);
            if self.bounds.loses_volume && !state.listed().contains(REPLACEMENT) {
                actions.push(Action::LoseVolume { id });
            }
        }
    }

    /// Returns whether this volume may fail under the fault model, which allows one bad volume out of three at a time.
    fn may_fail(&self, state: &State, id: Id) -> bool {
        if state.history.faults == self.bounds.faults {
            return false;
        }
        if state.history.bad_volume.len() > 0 {
            return state.has_bad_volume(id);
        }
        // Until the scale-up is committed, the founder may hold the only copy of a confirmed record.
        let is_founder = state.nodes[id].log.at(1).voters == Nodes::of([id]);
        !is_founder || state.has_grown()
    }
}

/// Returns the last record that is sure to survive a power failure. A leader sends records before syncing them.
fn synced(node: &Node) -> Index {
    let mut index = node.log.len();
    while node.leads() && index > node.commit && node.log.at(index).term == node.term {
        index -= 1;
    }
    index
}

/// Adds every combination of a stale or shortened log and an old term.
fn corruption_actions(state: &State, id: Id, actions: &mut Vec<Action>) {
    let node = &state.nodes[id];
    let before_cut = &state.history.log_before_cut[id];
    let shortened = (0..=node.log.len()).map(|len| node.log.prefix(len));
    let first_cut = before_cut.last_common(&node.log) + 1;
    let restored = (first_cut..=before_cut.len()).map(|len| before_cut.prefix(len));
    for log in shortened.chain(restored) {
        // At startup, a node raises its term to that of its last record.
        for term in log.last().term..=node.term {
            if log == node.log && term == node.term {
                continue;
            }
            for is_detected in [false, true] {
                let corruption = Corruption {
                    log,
                    term,
                    is_detected,
                };
                actions.push(Action::Corruption { id, corruption });
            }
        }
    }
}

impl State {
    /// Starts a new process with the first `records` of the log.
    pub(crate) fn restart(&mut self, id: Id, records: Index) {
        let node = &mut self.nodes[id];
        node.log = node.log.prefix(records);
        node.role = Role::Follower;
        node.commit = 0;
        if node.standing == Standing::Proven {
            node.standing = Standing::Unproven;
        }
        // Other nodes can tell the new process from the old one, but still count the old one's responses.
        for other in &mut self.nodes {
            match &mut other.role {
                Role::Candidate(candidacy) => candidacy.restarted.insert(id),
                Role::Leader(leadership) => {
                    leadership.started_at[id] = other.log.len();
                    leadership.electors.remove(id);
                }
                Role::Absent | Role::Follower | Role::Stopped => {}
            }
        }
    }

    /// Restarts a node with a stale volume or a shortened log.
    pub(crate) fn corrupt(&mut self, id: Id, corruption: Corruption) {
        let node = &mut self.nodes[id];
        node.log = corruption.log;
        node.term = corruption.term;
        node.quarantined = RecordIds::default();
        node.standing = if corruption.is_detected {
            Standing::Corrupt
        } else {
            Standing::Unproven
        };
        self.restart(id, corruption.log.len());
        self.note_fault(id);
    }

    /// Replaces a node with one that has an empty volume and a new id.
    pub(crate) fn lose_volume(&mut self, id: Id) {
        self.nodes[id] = Node::default();
        self.history.log_before_cut[id] = Log::default();
        self.restart(REPLACEMENT, 0);
        self.note_fault(REPLACEMENT);
    }

    fn note_fault(&mut self, id: Id) {
        self.history.faults += 1;
        self.history.bad_volume = Nodes::of([id]);
    }

    /// Allows another volume to fail, once this node is proven again and its voter status is committed.
    pub(crate) fn note_recovery(&mut self, id: Id) {
        let node = &self.nodes[id];
        let is_voter = node.log.at(node.commit).voters.contains(id);
        // After a lossy election, the absent node may still hold the only copy of a record.
        if self.has_bad_volume(id)
            && node.is_proven()
            && is_voter
            && !self.history.is_remaining_case
        {
            self.history.bad_volume.remove(id);
        }
    }

    /// Returns whether a record with three voters is confirmed.
    pub(crate) fn has_grown(&self) -> bool {
        for node in &self.nodes {
            for index in 1..=node.log.len() {
                let is_confirmed = self
                    .history
                    .confirmed
                    .contains_all(node.log.prefix(index).ids());
                if is_confirmed && node.log.at(index).voters.len() == LISTED {
                    return true;
                }
            }
        }
        false
    }
}
