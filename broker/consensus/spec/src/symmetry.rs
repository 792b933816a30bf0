//! Symmetry reduction: renumbers the nodes so that the checker visits only one of several states that differ only in node ids.
//!
//! This is sound because no action or property depends on the order of the first three ids.

use stateright::Representative;

use crate::log::{Log, Record};
use crate::nodes::{IDS, Id, LISTED, Nodes};
use crate::state::{Node, Role, State};

impl Representative for State {
    fn representative(&self) -> Self {
        let mut old_ids: [Id; IDS] = std::array::from_fn(|id| id);
        old_ids[..LISTED].sort_by_key(|id| {
            let node = &self.nodes[*id];
            let end = (node.log.last().term, node.log.len());
            let is_bad = self.has_bad_volume(*id);
            let follows = node.role == Role::Follower;
            (node.term, follows, end, node.standing, node.commit, is_bad)
        });
        let renaming = Renaming { old_ids };

        let mut state = *self;
        state.nodes = renaming.array(self.nodes).map(|node| renaming.node(node));
        let logs = renaming.array(self.history.log_before_cut);
        state.history.log_before_cut = logs.map(|log| renaming.log(log));
        state.history.bad_volume = renaming.nodes(self.history.bad_volume);
        state
    }
}

struct Renaming {
    /// The old id for each new one.
    old_ids: [Id; IDS],
}

impl Renaming {
    fn array<T: Copy>(&self, by_id: [T; IDS]) -> [T; IDS] {
        self.old_ids.map(|old| by_id[old])
    }

    fn nodes(&self, nodes: Nodes) -> Nodes {
        Nodes::of((0..IDS).filter(|new| nodes.contains(self.old_ids[*new])))
    }

    fn log(&self, log: Log) -> Log {
        let mut renamed = Log::default();
        for index in 1..=log.len() {
            let record = log.at(index);
            let voters = self.nodes(record.voters);
            renamed.push(Record { voters, ..record });
        }
        renamed
    }

    fn node(&self, mut node: Node) -> Node {
        node.log = self.log(node.log);
        match &mut node.role {
            Role::Candidate(candidacy) => {
                candidacy.votes = self.nodes(candidacy.votes);
                candidacy.proven_votes = self.nodes(candidacy.proven_votes);
                candidacy.restarted = self.nodes(candidacy.restarted);
            }
            Role::Leader(leadership) => {
                leadership.acknowledged = self.array(leadership.acknowledged);
                leadership.started_at = self.array(leadership.started_at);
                leadership.electors = self.nodes(leadership.electors);
            }
            Role::Absent | Role::Follower | Role::Stopped => {}
        }
        node
    }
}
