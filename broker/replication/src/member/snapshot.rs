//! Stores the membership in checkpoints, because a checkpoint replaces the membership records in the log.
//!
//! The member file isn't enough: if its newest slot is corrupt, it falls back to older contents. The node would then count
//! majorities among the wrong voters forever.

use warren_consensus::{Members, RecordId};
use warren_storage::Snapshot;

use super::Member;

/// The reserved [shard](Snapshot::shard) number of the membership snapshot. No queue belongs to this shard.
pub const MEMBERS_SHARD: u16 = u16::MAX;

impl Member {
    /// Returns the membership snapshot for a checkpoint that replays from the current [`committed_end`](Self::committed_end). Its
    /// payload is [`Members::encode`], and its last record is the one that set those members.
    pub fn members_snapshot(&self) -> Snapshot {
        let membership = self.node.membership();
        if membership.changed_by.index <= self.committed_end().last.index {
            snapshot(membership.changed_by, &membership.current)
        } else {
            // The latest change is uncommitted, so it could still be truncated.
            snapshot(membership.previous_changed_by, &membership.previous)
        }
    }
}

fn snapshot(changed_by: RecordId, members: &Members) -> Snapshot {
    Snapshot {
        shard: MEMBERS_SHARD,
        last: changed_by,
        payload: members.encode().into(),
    }
}

#[cfg(test)]
mod tests {
    use warren_storage::LogEnd;

    use super::*;
    use crate::Change;
    use crate::member::tests::{member, sync};

    #[test]
    fn checkpoint_has_the_last_committed_members() {
        let mut member = member(&[], &[]);
        member.serve(LogEnd::default());
        sync(&mut member, 1);
        let record = member.prepare_change(&Change::Limit(3));
        record.expect("the first record is committed");
        let change = RecordId { term: 1, index: 2 };
        member.change_members(change);
        let limit = |member: &mut Member| {
            member.next_committed();
            let snapshot = member.members_snapshot();
            let members = Members::decode(&snapshot.payload).expect("it has members");
            (snapshot.last, members.limit)
        };
        assert_eq!(limit(&mut member), (RecordId::default(), 0));
        sync(&mut member, 2);
        assert_eq!(limit(&mut member), (change, 3));
    }
}
