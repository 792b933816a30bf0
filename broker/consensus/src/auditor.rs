//! An independent cross-check of the commit index.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::node_id::NodeId;

/// Derives the commit index from each voter's durable index (Raft §5.3).
///
/// This deliberately shares no code with the consensus algorithm. A publisher confirm is only sent if both agree.
#[derive(Debug, Clone)]
pub struct CommitAuditor {
    voters: Vec<NodeId>,
    /// The highest index that each node has made durable.
    matched: BTreeMap<NodeId, u64>,
    committed: u64,
}

impl CommitAuditor {
    /// Creates an auditor for a cluster with these voters.
    pub fn new(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            matched: BTreeMap::new(),
            committed: 0,
        }
    }

    /// Returns the voters.
    pub fn voters(&self) -> &[NodeId] {
        &self.voters
    }

    /// Replaces the voter set. The commit index never moves backwards.
    pub fn set_voters(&mut self, voters: impl IntoIterator<Item = NodeId>) {
        self.voters = voters.into_iter().collect();
        self.update();
    }

    /// Records that `node`'s log is durable up to `index`. A lower index than before comes from a delayed message and is ignored.
    pub fn matched(&mut self, node: NodeId, index: u64) {
        let matched = self.matched.entry(node).or_default();
        *matched = index.max(*matched);
        self.update();
    }

    /// Returns the commit index: the highest index that has been durable on a majority, or 0.
    pub fn committed(&self) -> u64 {
        self.committed
    }

    fn update(&mut self) {
        let mut indexes = Vec::with_capacity(self.voters.len());
        for voter in &self.voters {
            let index = self.matched.get(voter).copied();
            indexes.push(index.unwrap_or_default());
        }
        indexes.sort_unstable();
        // The median is the highest index that more than half of the voters have reached.
        if let Some(last) = indexes.len().checked_sub(1) {
            self.committed = self.committed.max(indexes[last / 2]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(matched: &[u64]) -> u64 {
        let nodes = (0..).map(NodeId);
        let mut auditor = CommitAuditor::new(nodes.clone().take(matched.len()));
        nodes
            .zip(matched)
            .for_each(|(node, index)| auditor.matched(node, *index));
        auditor.committed()
    }

    #[test]
    fn index_is_committed_when_a_majority_has_it() {
        for (matched, expected) in [
            (&[][..], 0),
            (&[7][..], 7),
            (&[7, 3][..], 3),
            (&[9, 3, 5][..], 5),
            (&[9, 0, 0][..], 0),
            (&[1, 2, 3, 4][..], 2),
            (&[9, 9, 9, 0, 0][..], 9),
            (&[9, 9, 1, 0, 0][..], 1),
        ] {
            assert_eq!(committed(matched), expected, "{matched:?}");
        }
    }

    #[test]
    fn non_voters_and_delayed_messages_are_ignored() {
        let mut auditor = CommitAuditor::new([NodeId(1)]);
        auditor.matched(NodeId(2), 50);
        assert_eq!(auditor.committed(), 0);
        auditor.matched(NodeId(1), 5);
        auditor.matched(NodeId(1), 4);
        assert_eq!(auditor.committed(), 5);
    }

    #[test]
    fn new_voter_counts_with_the_records_that_it_copied_before() {
        let mut auditor = CommitAuditor::new([NodeId(1)]);
        auditor.matched(NodeId(2), 7);
        auditor.matched(NodeId(1), 9);
        auditor.set_voters([NodeId(1), NodeId(2)]);
        assert_eq!(auditor.committed(), 9, "it was committed before");
        auditor.matched(NodeId(1), 12);
        assert_eq!(auditor.committed(), 9);
        auditor.matched(NodeId(2), 11);
        assert_eq!(auditor.committed(), 11);
    }
}
