//! The members in a checkpoint, which replaces the records that have changed them.
//!
//! The member file has the members, too, but it can be older than the log: a damaged slot leaves the previous content. The node
//! would then count majorities among the wrong voters for ever.

use warren_consensus::{Members, RecordId};
use warren_storage::Snapshot;

use super::Member;

/// The [shard](Snapshot::shard) of the snapshot with the members. No queue belongs to it.
pub const MEMBERS_SHARD: u16 = u16::MAX;

impl Member {
    /// Returns the snapshot for a checkpoint whose replay begins at the current [`committed_end`](Self::committed_end). Its
    /// payload is [`Members::encode`], and its last record is the one that has changed the members.
    pub fn members_snapshot(&self) -> Snapshot {
        let membership = self.node.membership();
        if membership.changed_by.index <= self.committed_end().last.index {
            snapshot(membership.changed_by, &membership.current)
        } else {
            // A cut can still remove the last change.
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
