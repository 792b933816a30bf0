//! Replication, commits, and how a process becomes proven.

use crate::log::{Index, Log, Record};
use crate::model::{Action, Spec};
use crate::nodes::{Id, Nodes};
use crate::state::{Leadership, Node, Role, Standing, State};

impl Spec {
    pub(crate) fn replication_actions(&self, state: &State, actions: &mut Vec<Action>) {
        for leader in state.running().iter() {
            let node = &state.nodes[leader];
            if !node.leads() {
                continue;
            }
            if node.log.len() < self.bounds.records {
                actions.push(Action::Append { leader });
            }
            if let Some(index) = next_commit(node, leader) {
                actions.push(Action::Commit { leader, index });
            }
            for follower in state.running().iter() {
                if follower != leader && state.nodes[follower].term <= node.term {
                    actions.push(Action::Replicate { leader, follower });
                }
            }
        }
    }

    /// Sends the commit index and the follower's next missing record, if any, and receives the acknowledgement.
    pub(crate) fn replicate(&self, state: &mut State, leader: Id, follower: Id) {
        let sender = state.nodes[leader];
        let Role::Leader(mut leadership) = sender.role else {
            unreachable!("only a leader sends records");
        };
        state.nodes[follower].term = sender.term;
        state.nodes[follower].role = Role::Follower;

        let common = sender.log.last_common(&state.nodes[follower].log);
        if common < state.nodes[follower].log.len() {
            if self.rules.known_commit_is_kept && common < state.nodes[follower].commit {
                state.nodes[follower].role = Role::Stopped;
                return;
            }
            self.cut(state, follower, common, &sender.log);
        }

        let node = &mut state.nodes[follower];
        if common < sender.log.len() {
            node.log.push(sender.log.at(common + 1));
        }
        let shared_commit = sender.commit.min(node.log.len());
        if self.is_proof(&sender, shared_commit, leadership.started_at[follower]) {
            node.standing = Standing::Proven;
            leadership.started_at[follower] = 0;
            leadership.electors.remove(follower);
        }
        if node.is_proven() {
            node.commit = node.commit.max(shared_commit);
        }
        if self.counts(&leadership, follower, node) && node.log.len() > sender.commit {
            let acknowledged = &mut leadership.acknowledged[follower];
            *acknowledged = node.log.len().max(*acknowledged);
        }
        state.nodes[leader].role = Role::Leader(leadership);
        state.note_recovery(follower);
    }

    /// Truncates a follower's log after `common`.
    fn cut(&self, state: &mut State, follower: Id, common: Index, leader_log: &Log) {
        let node = &mut state.nodes[follower];
        let kept = node.log.prefix(common);
        // The leader may lack confirmed records if it, or an earlier leader, was elected after the wait.
        let leader_has_mark = self.rules.mark_of_leader_is_reported
            && leader_log.has_mark_after(common)
            && !is_replaced_safely(&node.log, leader_log.at(common + 1));
        // The absent node can also return with the higher term, and then overwrites the other two nodes' records.
        let follower_has_mark = self.rules.own_mark_is_reported && node.log.has_mark_after(common);
        if leader_has_mark || follower_has_mark {
            node.quarantined.add(node.log.ids().without(kept.ids()));
        }
        if common < node.commit {
            state.history.has_cut_known_commit = true;
            node.commit = common;
        }
        if state.history.faults < self.bounds.faults {
            state.history.log_before_cut[follower] = node.log;
        }
        node.log = kept;
    }

    /// Returns whether holding the committed records up to `commit` proves a follower.
    ///
    /// Committing a new record shows that no later leader existed when the process started. That record also comes after
    /// everything that the node's earlier processes acknowledged, including records that the leader has yet to commit.
    fn is_proof(&self, leader: &Node, commit: Index, started_at: Index) -> bool {
        if leader.log.at(commit).term != leader.term {
            return false;
        }
        if self.rules.proof_needs_new_record {
            commit > started_at
        } else {
            commit == leader.commit
        }
    }

    /// Returns whether a follower's acknowledgements count. An unproven follower may have forgotten about a newer leader.
    fn counts(&self, leadership: &Leadership, id: Id, follower: &Node) -> bool {
        if !self.rules.unproven_acknowledgements_are_ignored {
            return true;
        }
        follower.is_proven() || leadership.electors.contains(id)
    }
}

/// Returns whether `next`, the leader's first record after the fork, shows that none of the records truncated from `own` were
/// confirmed. It does if its leader was elected later and without the wait, and so held every confirmed record.
fn is_replaced_safely(own: &Log, next: Record) -> bool {
    !next.is_marked && next.term > own.last().term
}

/// Appends a record with these voters. It stands for a client message, an empty record or a membership change.
pub(crate) fn append(leader: &mut Node, voters: Nodes) {
    leader.log.push(Record {
        term: leader.term,
        voters,
        is_marked: false,
    });
}

/// Returns the last record of the leader's term that a majority has, unless it is already committed (Raft §5.4.2).
fn next_commit(node: &Node, leader: Id) -> Option<Index> {
    let Role::Leader(leadership) = node.role else {
        return None;
    };
    let voters = node.log.voters();
    for index in (node.commit + 1..=node.log.len()).rev() {
        let has_record = |id: &Id| *id == leader || leadership.acknowledged[*id] >= index;
        let holders = Nodes::of(voters.iter().filter(has_record));
        if node.log.at(index).term == node.term && holders.is_majority_of(voters) {
            return Some(index);
        }
    }
    None
}

/// Syncs the leader's own log up to `index`, and confirms these records to the clients.
pub(crate) fn commit(state: &mut State, leader: Id, index: Index) {
    let node = &mut state.nodes[leader];
    node.commit = index;
    node.standing = Standing::Proven;
    if let Role::Leader(leadership) = &mut node.role {
        // These acknowledgements no longer matter. Clearing them merges equivalent states.
        for acknowledged in &mut leadership.acknowledged {
            if *acknowledged <= index {
                *acknowledged = 0;
            }
        }
    }
    state.history.confirmed.add(node.log.prefix(index).ids());
    state.note_recovery(leader);
}
