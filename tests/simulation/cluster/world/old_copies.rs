//! Volumes that an administrator replaces by old copies of them.
//!
//! That is safe if the other nodes have all committed records. It is also safe if the node soon hears from the leader, whose
//! heartbeats name the last committed record. The process remembers this record until it ends.

use super::*;

impl World {
    /// Stores a copy of a volume, unless there is an older one or a founder has never led.
    pub(super) fn copy_volume(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        if machine.change.is_none() && machine.copy.is_none() {
            let copy = machine.disk.crash(&mut |_| 0);
            machine.copy = (read_member_file(&copy).1.term > 0).then_some(copy);
        }
    }

    /// Replaces the disk of a machine by its old copy, as soon as that is safe.
    pub(super) fn restore_volume(&mut self, number: usize) {
        if self.machines[number].copy.is_none() {
            return;
        }
        let mut machines = self.machines.iter();
        let have_all_records = machines.all(|machine| has(&machine.durable, self.committed));
        // The leader may still count later records of this node for a commit.
        let has_others = self.machines[number].durable.end() > self.committed;
        let leader = self.informing_leader(number);
        if !have_all_records && leader.is_none() || has_others || !self.can_lose_member() {
            return self.plan(50, Planned::Restore(number));
        }
        let mut others = (0..self.machines.len())
            .filter(|other| ![Some(*other), Some(number)].contains(&leader));
        match (leader, others.next_back()) {
            // The next records are on fewer disks.
            (Some(leader), Some(other)) if have_all_records && self.random.once_in(2) => {
                self.network.cut(leader, other);
                self.plan(200, Planned::Restore(number));
            }
            _ => self.replace_by_copy(number, leader.filter(|_| !have_all_records)),
        }
    }

    /// `leader`: the machine whose leader has to inform the node.
    fn replace_by_copy(&mut self, number: usize, leader: Option<usize>) {
        let Some(copy) = self.machines[number].copy.take() else {
            return;
        };
        self.end_process(number, true);
        let machine = &mut self.machines[number];
        machine.replace_disk(copy);
        machine.is_damaged = true;
        self.has_old_copies = true;
        self.coverage.add("restored", 1);
        if let Some(leader) = leader {
            machine.remembered = Some(self.committed);
            machine.start_at = self.network.now;
            self.coverage.add("remembered", 1);
            // The node has copied some of the records by then.
            let delay = self.random.below(500);
            self.plan(delay, Planned::Isolate(leader));
        }
    }

    /// Returns whether the next fault has to wait, because a node with an old copy needs the leader first.
    pub(super) fn awaits_leader(&self) -> bool {
        self.machines.iter().any(Machine::must_hear)
    }

    /// Returns the machine of the leader, if a node hears from it soon after a restart.
    fn informing_leader(&mut self, number: usize) -> Option<usize> {
        let is_paused = self.machines[number].paused_until > self.network.now;
        let is_fast = !is_paused && self.network.delay_max < 100;
        let leader = self.reachable_leader(number)?;
        // It resigns if the node is late.
        let lease_min = self.local_time(leader) + Duration::from_millis(600);
        let process = self.machines[leader].process.as_ref();
        let is_stable = process.is_some_and(|process| process.has_lease(lease_min));
        (leader != number && is_fast && is_stable).then_some(leader)
    }
}

impl Machine {
    /// Returns whether the leader has to inform the node before the next fault.
    pub(super) fn must_hear(&self) -> bool {
        let process = self.process.as_ref();
        self.must_remember() && process.is_none_or(|process| process.known_commit < self.remembered)
    }

    /// Returns whether the cluster could lose a record with the process. The only voter of a cluster asks the others first,
    /// so it may forget the record.
    pub(super) fn must_remember(&self) -> bool {
        self.remembered.is_some()
            && read_member_file(&self.disk).1.membership.current.voters != [self.node]
    }
}
