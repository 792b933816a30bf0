//! Resolves *twins*: two running nodes with the same id, because one's volume was cloned from the other's.
//!
//! Twins could vote twice in one term, so one of them gives up the id and rejoins as a new node. A corrupt twin loses first, then
//! the one with the older log. If their logs are equal, the clone loses.

use core::cmp::Reverse;

use serde::{Deserialize, Serialize};
use warren_consensus::{NodeId, OldRecords, ProcessId, RecordId, Stop, is_later_era};

use super::Member;

/// Decides which twin keeps the node id. The higher rank wins, comparing fields in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank {
    /// Compared first, because a repair can improve the other fields after a process has given up, and then both twins would.
    #[serde(default)]
    has_given_up: Reverse<bool>,
    /// A corrupt node needs every voter's vote, which it can't get if the clone has replaced one of their volumes.
    #[serde(default)]
    is_corrupt: Reverse<bool>,
    /// The last record that the node holds, or held before its log was corrupted.
    last: RecordId,
    is_proven: bool,
    /// Favours the original. If it gave up and the clone then failed, the cluster would have lost two volumes.
    #[serde(default)]
    has_moved: Reverse<bool>,
    process: ProcessId,
}

impl Member {
    /// Returns this process's rank, for comparison with a twin's.
    pub fn rank(&self) -> Rank {
        let before_corruption = self
            .node
            .corruption()
            .and_then(|corruption| corruption.last);
        Rank {
            has_given_up: Reverse(self.node.stopped() == Some(Stop::Twin)),
            is_corrupt: Reverse(self.node.corruption().is_some()),
            last: self
                .node
                .log()
                .end()
                .max(before_corruption.unwrap_or_default()),
            is_proven: self.node.is_proven(),
            has_moved: Reverse(self.node.has_moved()),
            process: self.node.process(),
        }
    }

    /// Reports the rank of another node that responded. See [`Node::found_log`](warren_consensus::Node::found_log).
    pub fn found_rank(&mut self, node: NodeId, rank: Rank) {
        self.node.found_log(self.now, node, rank.last);
    }

    /// Reports another running process with this node's id. Returns true if this node gives up the id, in which case it must
    /// restart.
    pub fn found_twin(&mut self, twin: Rank) -> bool {
        let own = self.rank();
        if twin.process == own.process || own >= twin {
            return false;
        }
        // The twin may be missing some of our records: it could be a stale clone that helped elect a leader while we were away,
        // or we could be corrupt but further ahead.
        let may_lack_records = is_later_era(twin.last.term, own.last.term) || own.last > twin.last;
        // An unproven clone could still fail before a majority holds the original's records.
        let is_unproven_copy = !twin.is_proven && !self.node.has_moved();
        let old_records = if may_lack_records || is_unproven_copy {
            OldRecords::Quarantine
        } else {
            OldRecords::Delete
        };
        self.node.give_up_id(old_records);
        true
    }
}

#[cfg(test)]
mod tests {
    use warren_consensus::{Membership, NodeId};

    use super::*;
    use crate::member::tests::{member, save};

    #[test]
    fn twin_with_fewer_records_gives_up_the_id() {
        let mut member = member(&[2, 3], &[]);
        let own = member.rank();
        assert!(!member.found_twin(own), "two addresses lead to this node");
        let copy = Rank {
            is_proven: false,
            process: ProcessId(9),
            ..own
        };
        assert!(!member.found_twin(copy));
        let last = RecordId { term: 1, index: 1 };
        let corrupt = Rank {
            is_corrupt: Reverse(true),
            last,
            ..copy
        };
        assert!(!member.found_twin(corrupt));
        assert!(member.found_twin(Rank { last, ..copy }));
        assert!(member.rank() < corrupt, "no twin gives up against this one");
        assert!(!member.view().must_restart, "the decision is not saved");
        save(&mut member);
        assert!(member.view().must_restart);
    }

    #[test]
    fn original_keeps_the_id_against_an_equal_copy() {
        let mut member = member(&[2, 3], &[]);
        let copy = Rank {
            has_moved: Reverse(true),
            process: ProcessId(9),
            ..member.rank()
        };
        assert!(!member.found_twin(copy));
    }

    #[test]
    fn twin_quarantines_its_log_if_the_other_one_is_unproven_or_in_a_later_era() {
        for (term, is_proven, fate) in [
            (7, true, OldRecords::Delete),
            (7, false, OldRecords::Quarantine),
            (1 << 40, true, OldRecords::Quarantine),
        ] {
            let mut member = member(&[2, 3], &[]);
            assert!(member.found_twin(Rank {
                has_given_up: Reverse(false),
                is_corrupt: Reverse(false),
                last: RecordId { term, index: 1 },
                is_proven,
                has_moved: Reverse(!is_proven),
                process: ProcessId(9),
            }));
            let mut files = Vec::new();
            let Ok(()) = member.save_with(|file| {
                files.push(file.with_new_id(NodeId(4)));
                Ok::<_, core::convert::Infallible>(())
            });
            let mut file = files.pop().expect("it saves the decision");
            file.join(1, 0, Membership::default());
            assert_eq!(file.pending_copy, Some(fate));
        }
    }
}
