//! Compares the nodes after each step.
//!
//! These checks look into the members, so they find a mistake at once, and not only when other faults turn it into a lost
//! message.

use super::*;

/// The state of the newest leader.
struct Leader {
    machine: usize,
    term: u64,
    /// The last committed record.
    committed: RecordId,
    membership: Membership,
    /// The other nodes with their last acknowledged records.
    acknowledged: Vec<(NodeId, RecordId)>,
    /// The process of each node that last began to copy records.
    linked: BTreeMap<NodeId, Option<u64>>,
}

impl World {
    /// Checks each new leader, and returns its machine.
    pub(super) fn check_leaders(&mut self) -> Option<usize> {
        let mut new = None;
        let processes = self.machines.iter().map(|machine| machine.process.as_ref());
        for (machine, process) in processes.enumerate() {
            if let Some(process) = process
                && let view = process.view()
                && view.leader == Some(process.node)
            {
                let leader = *self.leaders.entry(view.term).or_insert_with(|| {
                    new = Some((machine, view.term));
                    process.node
                });
                let is_only = leader == process.node || self.has_old_copies;
                assert!(is_only, "term {} has two leaders", view.term);
            }
        }
        let (machine, term) = new?;
        self.check_election(machine, term);
        Some(machine)
    }

    /// Checks that a new leader has all committed records, and that no other node may still serve clients.
    fn check_election(&self, number: usize, term: u64) {
        let Some(leader) = &self.machines[number].process else {
            return;
        };
        let vote = (leader.saved.term, leader.saved.vote);
        assert_eq!(vote, (term, Some(leader.node)), "the vote is not saved");
        if self.leaders.last_key_value().map(|(newest, _)| *newest) != Some(term) {
            // Late votes can elect the leader of an old term, which commits no record.
            return;
        }
        assert!(
            leader.consensus.node(|it| has(it.log(), self.committed)),
            "the leader of term {term} lacks record {}",
            self.committed
        );
        for (other, machine) in self.machines.iter().enumerate() {
            let now = self.local_time(other);
            let has_lease = machine.process.as_ref().is_some_and(|it| it.has_lease(now));
            assert!(
                other == number || !has_lease,
                "machine {other} has a lease when {number} begins to lead"
            );
        }
    }

    /// Checks the newest leader: the acknowledgements that it has counted, its changes of the members, and its commits.
    pub(super) fn check_newest_leader(&mut self) {
        let Some(leader) = self.newest_leader() else {
            return;
        };
        self.check_acknowledged(&leader);
        let changed_by = leader.membership.changed_by;
        let previous = leader.membership.previous_changed_by;
        let committed = leader.committed;
        assert!(
            changed_by.term < leader.term
                || (committed.term == leader.term && previous.index <= committed.index),
            "the members change before record {previous} is committed"
        );
        let is_own = committed.index == 0 || committed.term == leader.term;
        assert!(is_own, "a leader commits {committed} before its own record");
        if changed_by.index <= committed.index {
            self.members_changed_by = changed_by.max(self.members_changed_by);
        }
        if committed > self.committed {
            self.committed = committed;
            self.check_commit(&leader);
        }
    }

    fn check_acknowledged(&mut self, leader: &Leader) {
        for (node, record) in &leader.acknowledged {
            let mut machines = self.machines.iter_mut();
            let Some(machine) = machines.find(|machine| machine.node == *node) else {
                continue;
            };
            let has_record = has(&machine.durable, *record);
            machine.lost_records &= !has_record;
            let process = machine.process.as_ref().map(|it| it.endpoint.process);
            // After a new link, the leader knows which records are lost.
            let is_known = process.is_some() && leader.linked.get(node) == Some(&process);
            assert!(
                has_record || machine.lost_records && !is_known,
                "{node:?} has acknowledged record {record}, but not synced it"
            );
        }
    }

    /// Checks that the leader and a majority of the disks have the last committed record.
    fn check_commit(&self, leader: &Leader) {
        let record = self.committed;
        let has_record = |machine: &Machine| {
            // A fault may just have damaged the record, or replaced the disk by an old copy.
            machine.lost_records || has(&machine.durable, record)
        };
        assert!(
            has_record(&self.machines[leader.machine]),
            "the leader has not synced record {record}"
        );
        let has_disk = |voter: &&NodeId| {
            let mut machines = self.machines.iter();
            let machine = machines.find(|machine| machine.node == **voter);
            // Without a machine, the node has just lost its disk.
            machine.is_none_or(has_record)
        };
        let is_majority = |members: &Members| {
            let count = members.voters.iter().filter(has_disk).count();
            count > members.voters.len() / 2
        };
        let Membership {
            current, previous, ..
        } = &leader.membership;
        // The members can have changed after the commit.
        assert!(
            is_majority(current) || is_majority(previous),
            "record {record} is committed, but too few disks have it: {}",
            self.describe()
        );
    }

    fn newest_leader(&self) -> Option<Leader> {
        let (term, node) = self.leaders.last_key_value()?;
        let mut machines = self.machines.iter();
        let machine = machines.position(|machine| machine.node == *node)?;
        let process = self.machines[machine].process.as_ref()?;
        let view = process.view();
        if (view.term, view.leader) != (*term, Some(*node)) {
            return None;
        }
        process.consensus.node(|node| {
            let record = |index| node.log().at(index).unwrap_or_default();
            let replicas = node.replicas().iter();
            let replicas = replicas.map(|replica| (replica.node, record(replica.synced)));
            Some(Leader {
                machine,
                term: node.term(),
                committed: record(node.committed()),
                membership: node.membership().clone(),
                acknowledged: replicas.collect(),
                linked: process.linked.clone(),
            })
        })
    }

    /// Checks the state of a process after its step.
    pub(super) fn check_process(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let Some(process) = &mut machine.process else {
            return;
        };
        let view = process.view();
        assert!(
            !(view.must_restart && view.leads),
            "machine {number} leads although its process must restart"
        );
        process.check_log();
        let is_released = process.consensus.read(|member| {
            !view.leads || member.last_released().index <= member.node().committed()
        });
        assert!(is_released, "machine {number} uses uncommitted records");
        let successor = process.successor.take();
        machine.durable.clone_from(&process.durable);
        // A node may replace its log by a copy of another one.
        machine.lost_records |= process.log().is_none();
        if has(&machine.durable, self.committed) {
            // The node acknowledges a copied log when it has saved the end of the copy.
            let acknowledges = |it: &Node| it.is_saved() && it.stored_end().is_none();
            if process.consensus.node(acknowledges) {
                machine.had_committed = self.committed;
            }
            machine.is_damaged &= !process.is_intact;
        }
        let stored_end = process.consensus.node(Node::stored_end);
        assert!(
            !view.must_restart || process.saved.stored_end == stored_end,
            "machine {number} restarts and forgets that it has to copy a log"
        );
        let has_record = |record: &RecordId| has(&machine.durable, *record);
        if machine.remembered.as_ref().is_some_and(has_record)
            || process.saved.stored_end >= machine.remembered
        {
            machine.remembered = None;
        }

        if process.copier().is_some_and(|it| it.log.waits_for_space()) {
            // The disk may still have records that the leader lacks.
            machine.replaced_end = machine.replaced_end.or(stored_end);
        }
        let saved_end = process.saved.stored_end;
        machine.check_copy(stored_end, saved_end, self.committed);
        if let Some((node, end)) = successor
            && let Some(next) = self.machines.iter().find(|machine| machine.node == node)
        {
            let has_records = next.lost_records || has(&next.durable, end);
            assert!(has_records, "{node:?} takes over without record {end}");
        }
        self.check_members(number);
    }

    /// Checks that every node knows the same members for the same record.
    fn check_members(&mut self, number: usize) {
        let Some(process) = &self.machines[number].process else {
            return;
        };
        let has_log = process.log().is_some();
        let membership = process.consensus.membership();
        let has_change = (process.consensus).node(|it| has(it.log(), membership.changed_by));
        let (changed_by, log) = (self.members_changed_by, &process.durable);
        let knows_change = membership.changed_by >= changed_by || !has(log, changed_by);
        let has_saved_change = process.saved.membership.changed_by >= changed_by
            || log.oldest().index < changed_by.index;
        assert!(
            !has_log || process.saved.stored_end.is_some() || knows_change && has_saved_change,
            "machine {number} forgets the members in record {changed_by}: {:?}{}",
            process.saved,
            self.describe()
        );
        // The change before the last one is committed, so the log may get its record later.
        let is_committed = membership.changed_by == membership.previous_changed_by;
        assert!(
            has_change || is_committed || !has_log,
            "machine {number} has members of a removed record: {membership:?}"
        );
        let Some(known) = self.members.get(&membership.changed_by) else {
            let has_effect = is_committed || membership.current != membership.previous;
            assert!(has_effect, "a change of the members has no effect");
            self.check_replaced_voters(&membership);
            self.check_new_voters(&membership);
            let known = self.members.entry(membership.changed_by);
            known.or_insert(membership.current);
            return;
        };
        assert!(
            *known == membership.current || self.has_old_copies,
            "machine {number} has {membership:?}, but others {known:?}"
        );
    }

    /// Checks that a voter whose disk is lost had some time to come back.
    fn check_replaced_voters(&self, membership: &Membership) {
        // Clocks can be faster.
        let replace_min = TIMEOUTS.replace_voter * 9 / 10;
        for voter in &membership.previous.voters {
            let lost_at = self.lost_nodes.get(voter);
            assert!(
                membership.current.voters.contains(voter)
                    || lost_at.is_none_or(|at| *at + replace_min <= self.network.now),
                "{voter:?} is replaced too early"
            );
        }
    }

    /// Checks that a node has copied the log before it votes. Its vote would otherwise make majorities harder to reach. At
    /// most one node may lack a vote.
    fn check_new_voters(&mut self, membership: &Membership) {
        let Membership {
            current, previous, ..
        } = membership;
        let missing = self.machines.len() - current.voters.len();
        assert!(
            missing < 2 || current.voters.len() >= previous.voters.len(),
            "{missing} nodes do not vote: {current:?}"
        );
        // Clocks can be faster.
        let partner_min = TIMEOUTS.partner * 9 / 10;

        for machine in &self.machines {
            let is_removed = previous.voters.contains(&machine.node)
                && current.all().all(|node| node != machine.node);
            // A stopped node can show the record of a former leader long after the removal.
            let removal = (machine.node, membership.changed_by.term);
            assert!(
                !is_removed || self.removals.contains(&removal),
                "{:?} is removed, but its disk works: {membership:?}",
                machine.node
            );
            let is_new =
                current.voters.contains(&machine.node) && previous.learners.contains(&machine.node);
            // A node with records may just replace its log.
            let end = machine
                .replaced_end
                .unwrap_or_else(|| machine.durable.end());
            let knows_members = end >= membership.previous_changed_by || machine.lost_records;
            let has_records = end.index > 0 && knows_members || machine.change.is_some();
            assert!(
                has_records || !is_new,
                "{:?} votes without a log or without the last members",
                machine.node
            );
            if current.learners.contains(&machine.node) {
                let now = self.network.now;
                self.learners.entry(machine.node).or_insert(now);
            }
            let since = self.learners.get(&machine.node).copied();

            let has_partner = current.voters.len() % 2 == 1 || !current.learners.is_empty();
            assert!(
                !is_new
                    || has_partner
                    || since.is_some_and(|since| since + partner_min <= self.network.now),
                "{:?} votes before another learner can: {current:?}",
                machine.node
            );
        }
    }
}

impl Machine {
    /// Checks that a node has all its former records when it votes with a copied log. `stored_end`: see
    /// [`Node::stored_end`](warren_replication::Node::stored_end). `saved_end`: the same in the member file.
    fn check_copy(
        &mut self,
        stored_end: Option<RecordId>,
        saved_end: Option<RecordId>,
        committed: RecordId,
    ) {
        assert!(
            stored_end.is_none()
                || self.replaced_end.is_some()
                || self.lost_records
                || !has(&self.durable, committed),
            "{:?} replaces its log, although it has all committed records",
            self.node
        );
        match stored_end {
            // The node gives no vote before it has copied the leader's log. That log can be shorter.
            Some(UNKNOWN_END) => self.replaced_end = Some(RecordId::default()),
            Some(end) => {
                // The log could end with records that were not synced. A node that restarts before it has saved the end of a copy
                // has not acknowledged the copied records.
                let durable = self.durable.end();
                let first = saved_end.map_or(durable, |saved| saved.min(durable));
                let replaced = *self.replaced_end.get_or_insert(first);
                assert!(
                    end >= replaced,
                    "{:?} votes by {end}, but had {replaced}",
                    self.node
                );
            }
            None => {
                let (end, replaced) = (self.durable.end(), self.replaced_end.take());
                assert!(
                    Some(end) >= replaced,
                    "{:?} votes with a log up to {end}, but had {replaced:?}",
                    self.node
                );
            }
        }
    }
}
