//! Checks the changes of the members.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use warren_replication::{Member, Members, Membership, Node, NodeId, RecordId, SharedMember};

use super::World;

/// The members of the latest generation of the cluster.
pub(super) struct MemberHistory {
    /// The members since each record that has changed them.
    changes: BTreeMap<RecordId, Members>,
    /// The last committed record that has changed the members.
    changed_by: RecordId,
    /// The first voter.
    pub(super) founder: NodeId,
    /// True if at least three voters have been committed.
    pub(super) has_grown: bool,
    /// True if all machines have been committed voters.
    pub(super) was_complete: bool,
    /// The nodes whose removal a person has requested.
    pub(super) removals: BTreeSet<NodeId>,
}

impl MemberHistory {
    /// Begins with one voter, or with all.
    pub(super) fn new(voters: &[NodeId]) -> Self {
        Self {
            changes: BTreeMap::new(),
            changed_by: RecordId::default(),
            founder: voters[0],
            has_grown: voters.len() > 1,
            was_complete: voters.len() > 1,
            removals: BTreeSet::new(),
        }
    }

    /// Notes committed members of a cluster with this number of machines.
    pub(super) fn note_commit(&mut self, membership: &Membership, machines: usize) {
        self.changed_by = membership.changed_by;
        let voters = membership.current.voters.len();
        self.has_grown |= voters >= 3;
        self.was_complete |= voters == machines;
    }
}

impl World {
    /// Checks the members that a process knows.
    pub(super) fn check_members(&mut self, number: usize) {
        let process = self.running(number);
        let machine = &self.machines[number];
        let changed_by = process.consensus.node(|it| it.membership().changed_by);
        let committed = self.members.changed_by;
        // A bad volume can have lost the record in the middle of its log.
        let has_record = process.is_intact || !machine.is_bad;
        if has_record
            && process.log().is_some()
            && self.ledger.contains(process.consensus.last(), committed)
        {
            assert!(
                changed_by >= committed,
                "machine {number} forgets the members in record {committed}: {}",
                self.describe()
            );
        }
        if let Some(known) = self.members.changes.get(&changed_by) {
            let is_equal = process
                .consensus
                .node(|it| it.membership().current == *known);
            assert!(
                is_equal,
                "machine {number} does not have {known:?}: {}",
                self.describe()
            );
        } else if process.view().leads && changed_by.term == process.view().term {
            let membership = process.consensus.membership();
            self.check_change(number, &membership);
            self.members.changes.insert(changed_by, membership.current);
        }
    }

    /// Checks a change that the leader on a machine has just appended.
    fn check_change(&self, number: usize, membership: &Membership) {
        let Membership {
            current, previous, ..
        } = membership;
        let committed = self.running(number).consensus.node(Node::committed);
        assert!(
            committed >= membership.previous_changed_by.index.max(1),
            "the members change before the last change is committed: {membership:?}"
        );
        assert_ne!(current, previous, "a change of the members has no effect");
        assert!(
            previous.voters.len() > 1 || current.voters.len() != 2,
            "a cluster grows to two voters, which stop when either fails"
        );
        for voter in &previous.voters {
            if !current.voters.contains(voter) && !self.members.removals.contains(voter) {
                self.check_replaced_voter(*voter, previous);
            }
        }
        for voter in &current.voters {
            let mut histories = self.ledger.processes.iter();
            let was_proven =
                histories.any(|(id, it)| it.node == *voter && self.ledger.is_proven(*id));
            assert!(
                previous.voters.contains(voter) || was_proven,
                "{voter:?} votes before it has received a record"
            );
        }
    }

    /// Checks that a new node takes the place of a voter whose volume is lost.
    fn check_replaced_voter(&self, voter: NodeId, previous: &Members) {
        assert!(
            previous.learners.is_empty(),
            "{voter:?} is replaced while a learner copies the log"
        );
        assert!(
            self.machines.iter().any(|it| it.is_bad)
                || self.machines.iter().all(|it| it.node != Some(voter)),
            "{voter:?} is replaced, but no volume is lost: {}",
            self.describe()
        );
    }

    /// Asks the leader for members whose majority could lack committed records.
    pub(super) fn request_wrong_members(&self) {
        let Some(process) = self.leader() else {
            return;
        };
        let members = process.consensus.members();
        if members.voters.len() == 1 {
            return;
        }
        let mut without_leader = members.clone();
        without_leader.voters.retain(|node| *node != process.node);
        let mut with_two_others = members.clone();
        with_two_others
            .voters
            .extend([u64::MAX, u64::MAX - 1].map(NodeId));
        let mut demoted = members.clone();
        demoted
            .learners
            .extend(demoted.voters.pop_if(|node| *node != process.node));
        for wrong in [without_leader, with_two_others, demoted] {
            let prepare = |member: &mut Member| member.prepare_members(wrong.clone());
            assert!(
                wrong == members || process.consensus.step(prepare).is_err(),
                "the leader accepts {wrong:?}"
            );
        }
    }

    /// Checks that no person can remove a node if too few others have run during the last seconds.
    pub(super) fn check_removal(&self, number: usize) {
        let (Some(removed), Some(leader)) = (self.machines[number].node, self.leader()) else {
            return;
        };
        let permitted = leader.consensus.read(|it| it.members_without(removed, &[]));
        let Ok(Some(members)) = permitted else {
            return;
        };
        let mut running = 0;
        for machine in &self.machines {
            let was_running = machine.ended_at + Duration::from_secs(2) > self.network.now;
            let is_voter = machine.node.is_some_and(|it| members.voters.contains(&it));
            if was_running || (is_voter && machine.process.is_some()) {
                running += 1;
            }
        }
        assert!(
            2 * running > members.voters.len(),
            "the cluster can remove {removed:?}, but only {running} of {members:?} run"
        );
    }
}
