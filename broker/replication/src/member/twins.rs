//! Twins: two running nodes with the same id, because the volume of one is a copy of the other's.
//!
//! Each of them could vote in the same term. So a damaged one, or else the one with fewer records, gives up the id and joins
//! as a new node. With equal logs, the copy does.

use core::cmp::Reverse;

use serde::{Deserialize, Serialize};
use warren_consensus::{NodeId, OldRecords, ProcessId, RecordId, Stop, is_later_era};

use super::Member;

/// The claim of a process to its node's id. The higher one wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Rank {
    /// A repair can raise the other values after the process has given up. Its twin must not give up, too.
    #[serde(default)]
    has_given_up: Reverse<bool>,
    /// A damaged node needs the votes of all voters, and the copy has replaced the volume of one of them.
    #[serde(default)]
    is_damaged: Reverse<bool>,
    /// The last record that the node has, or had before its log was damaged.
    last: RecordId,
    is_proven: bool,
    /// If the original gave up, a further fault of the copy would cost the cluster two volumes.
    #[serde(default)]
    has_moved: Reverse<bool>,
    process: ProcessId,
}

impl Member {
    /// Returns the claim of this process to its id.
    pub fn rank(&self) -> Rank {
        let before_damage = self.node.damage().and_then(|damage| damage.last);
        Rank {
            has_given_up: Reverse(self.node.stopped() == Some(Stop::Twin)),
            is_damaged: Reverse(self.node.damage().is_some()),
            last: self.node.log().end().max(before_damage.unwrap_or_default()),
            is_proven: self.node.is_proven(),
            has_moved: Reverse(self.node.has_moved()),
            process: self.node.process(),
        }
    }

    /// Reports the rank of another node that has answered. See [`Node::found_log`](warren_consensus::Node::found_log).
    pub fn found_rank(&mut self, node: NodeId, rank: Rank) {
        self.node.found_log(self.now, node, rank.last);
    }

    /// Reports another running process with the id of this node. Returns whether this node gives up the id. It then has to
    /// start again.
    pub fn found_twin(&mut self, twin: Rank) -> bool {
        let own = self.rank();
        if twin.process == own.process || own >= twin {
            return false;
        }
        // The twin may be an old copy that has helped to elect a leader while this node was away. A damaged node can also
        // have records that the twin lacks.
        let may_lack_records = is_later_era(twin.last.term, own.last.term) || own.last > twin.last;
        // Until a copy is proven, it can fail again before a majority has the records of the original.
        let is_unproven_copy = !twin.is_proven && !self.node.has_moved();
        let old_records = if may_lack_records || is_unproven_copy {
            OldRecords::SetAside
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
        let damaged = Rank {
            is_damaged: Reverse(true),
            last,
            ..copy
        };
        assert!(!member.found_twin(damaged));
        assert!(member.found_twin(Rank { last, ..copy }));
        assert!(member.rank() < damaged, "no twin gives up against this one");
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
    fn twin_sets_its_log_aside_if_the_other_one_is_unproven_or_in_a_later_era() {
        for (term, is_proven, fate) in [
            (7, true, OldRecords::Delete),
            (7, false, OldRecords::SetAside),
            (1 << 40, true, OldRecords::SetAside),
        ] {
            let mut member = member(&[2, 3], &[]);
            assert!(member.found_twin(Rank {
                has_given_up: Reverse(false),
                is_damaged: Reverse(false),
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
