//! Faults of machines, disks and the network.

use warren_replication::SLOT_LEN;
use warren_storage::last_readable_record;

use super::*;

/// Values of [`World::fault_interval`].
pub(super) const HARSH: usize = 11;
pub(super) const CALM: usize = 44;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    NoPower,
    KilledProcess,
    PausedProcess,
    IsolatedNode,
    CutLink,
    /// Data passes only in the other direction.
    CutDirection,
    RejectedConnections,
    BrokenConnections,
    SlowNetwork,
    DamagedPiece,
    HealedNetwork,
    SlowDisk,
    FullVolume,
    FreedVolume,
    DamagedLog,
    /// One slot is damaged, after the other one has got the same content.
    DamagedMemberFile,
    LostDisk,
    CopiedVolume,
    RestoredVolume,
    RemovedNode,
    SplitVote,
    SilentFollower,
    /// Another node should lead.
    HandOver,
    IdleClients,
}

/// A later part of a fault.
#[derive(Debug, Clone, Copy)]
pub(super) enum Planned {
    Cut(usize, usize),
    Isolate(usize),
    Restart(usize),
    Copy(usize),
    Restore(usize),
}

/// All faults with their frequencies.
const FAULTS: [(Fault, usize); 24] = [
    (Fault::NoPower, 13),
    (Fault::KilledProcess, 6),
    (Fault::PausedProcess, 6),
    (Fault::IsolatedNode, 6),
    (Fault::CutLink, 5),
    (Fault::CutDirection, 5),
    (Fault::RejectedConnections, 5),
    (Fault::BrokenConnections, 10),
    (Fault::SlowNetwork, 4),
    (Fault::DamagedPiece, 4),
    (Fault::HealedNetwork, 14),
    (Fault::SlowDisk, 20),
    (Fault::FullVolume, 4),
    (Fault::FreedVolume, 8),
    (Fault::DamagedLog, 10),
    (Fault::DamagedMemberFile, 3),
    (Fault::LostDisk, 6),
    (Fault::CopiedVolume, 10),
    (Fault::RestoredVolume, 10),
    (Fault::RemovedNode, 6),
    (Fault::SplitVote, 6),
    (Fault::SilentFollower, 6),
    (Fault::HandOver, 6),
    (Fault::IdleClients, 6),
];

/// Returns the faults of a simulation, each as often as its frequency. Most simulations have only some of them, which then
/// meet more often.
pub(super) fn choose_faults(random: &mut Random) -> Vec<Fault> {
    let share = random.pick(&[1, 2, 5]);
    let mut faults = Vec::new();
    for (fault, frequency) in FAULTS {
        if fault == Fault::HealedNetwork || random.once_in(share) {
            faults.extend(vec![fault; frequency]);
        }
    }
    faults
}

impl World {
    pub(super) fn cause_faults(&mut self) {
        let now = self.network.now;
        while !self.awaits_leader()
            && let Some(due) = self.planned.iter().position(|(at, _)| *at <= now)
        {
            match self.planned.remove(due).1 {
                Planned::Cut(one, other) => self.network.cut(one, other),
                Planned::Isolate(leader) => {
                    self.isolate(leader);
                    self.is_quiet &= self.random.once_in(2);
                }
                Planned::Restart(number) => self.restart_process(number),
                Planned::Copy(number) => self.copy_volume(number),
                Planned::Restore(number) => self.restore_volume(number),
            }
        }
        if !self.awaits_leader() && self.random.once_in(self.fault_interval) {
            let number = self.random.below(self.machines.len());
            let leader = self.serving().unwrap_or(number);
            let machine = if self.random.once_in(3) {
                leader
            } else {
                number
            };
            self.check_removal(number);
            let fault = self.random.pick(&self.faults);
            self.cause(fault, machine);
        }
    }

    fn cause(&mut self, fault: Fault, number: usize) {
        let count = self.machines.len();
        let next = (number + 1) % count;
        let others = (0..count).filter(|other| *other != number);
        let machine = &mut self.machines[number];
        match fault {
            Fault::NoPower => self.end_process(number, true),
            Fault::KilledProcess => self.end_process(number, false),
            Fault::PausedProcess => {
                let pause = Duration::from_millis(self.random.below(3_000) as u64);
                machine.paused_until = self.network.now + pause;
            }
            Fault::IsolatedNode => others.for_each(|other| self.network.cut(number, other)),
            Fault::CutLink => self.network.cut(number, next),
            Fault::CutDirection => self.network.cut_direction(number, next),
            Fault::RejectedConnections => {
                others.for_each(|other| self.network.reject(number, other))
            }
            Fault::BrokenConnections => self.network.break_some(),
            Fault::SlowNetwork => self.network.delay_max = self.random.pick(&[20, 100, 600]),
            Fault::DamagedPiece => self.network.damages_piece = true,
            Fault::HealedNetwork => self.network.heal(),
            Fault::SlowDisk => {
                let delay = self.random.pick(&[5, 50, 300, 800, 3_000]);
                let part = self.random.below(4);
                if part != 0 {
                    machine.log_delay = delay;
                }
                if part != 1 {
                    machine.member_file_delay = delay;
                }
            }
            Fault::FullVolume => self.limit_space(number),
            Fault::FreedVolume => machine.reset_space(),
            Fault::DamagedLog => self.damage_logs(number),
            Fault::DamagedMemberFile => {
                let mut bytes = machine.disk.contents(MEMBER_FILE).unwrap_or_default();
                if machine.process.is_none()
                    && bytes.get(..SLOT_LEN) == bytes.get(SLOT_LEN..)
                    && !bytes.is_empty()
                {
                    bytes[self.random.pick(&[0, SLOT_LEN])..][..99].fill(1);
                    machine.disk.set_contents(MEMBER_FILE, &bytes);
                }
            }
            Fault::LostDisk => self.lose_disk(number),
            Fault::CopiedVolume => self.copy_volume(number),
            Fault::RestoredVolume => {
                self.copy_volume(number);
                let delay = self.random.pick(&[0, 500, 3_000]);
                self.plan(delay, Planned::Restore(number));
            }
            Fault::RemovedNode => self.remove_member(number),
            Fault::SplitVote => self.split_votes(number),
            Fault::SilentFollower => self.silence_follower(number),
            Fault::HandOver => {
                // A process that stops waits for its successor, and one with a slow disk does not.
                let stops = self.random.once_in(2);
                if stops {
                    self.plan(2_000, Planned::Restart(number));
                }
                if let Some(process) = self.process(number) {
                    process.hand_over(stops);
                }
            }
            Fault::IdleClients => self.is_quiet = !self.is_quiet,
        }
    }

    /// Replaces the disk of a machine by an empty one, or that of a learner if there is one. A new node then joins the
    /// cluster.
    fn lose_disk(&mut self, number: usize) {
        // The majority does not need the records of a learner.
        let learner = self.learner();
        if learner.is_none() && !self.can_lose_member() {
            return;
        }
        let (number, count) = (learner.unwrap_or(number), self.machines.len());
        self.end_process(number, true);
        let machine = &mut self.machines[number];
        machine.replace_disk(FaultyDisk::new(self.random.pick(&[512, 4096])));
        self.replaced_disks += 1;
        self.lost_nodes.insert(machine.node, self.network.now);
        machine.node = NodeId(1_000 + self.replaced_disks);
        machine.change = Some(Change::Add(machine.node, count));
    }

    /// Stops a process, and removes its node from the cluster. Another node may need long to save the members.
    fn remove_member(&mut self, number: usize) {
        self.request_wrong_members();
        if self.can_lose_member() {
            let other = self.random.below(self.machines.len());
            self.machines[other].member_file_delay = self.random.pick(&[USUAL_DISK_DELAY, 6_000]);
            self.end_process(number, false);
            let machine = &mut self.machines[number];
            machine.change = Some(Change::Remove(machine.node, Vec::new()));
        }
    }

    /// Asks the leader for members whose majority could lack committed records.
    fn request_wrong_members(&mut self) {
        let Some(process) = self.leader() else {
            return;
        };
        let members = process.consensus.members();
        let mut without_leader = members.clone();
        without_leader.voters.retain(|node| *node != process.node);
        let mut with_two_others = members.clone();
        with_two_others.voters.extend([NodeId(8), NodeId(9)]);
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

    /// Checks that no administrator can remove a node if too few others have run during the last seconds.
    fn check_removal(&mut self, number: usize) {
        let removed = self.machines[number].node;
        let Some(leader) = self.leader().filter(|leader| leader.node != removed) else {
            return;
        };
        let permitted = leader.consensus.read(|it| it.members_without(removed, &[]));
        let Ok(Some(members)) = permitted else {
            return;
        };
        let is_dead = |machine: &&Machine| {
            let was_running = machine.ended_at + Duration::from_secs(2) > self.network.now;
            machine.process.is_none() && !was_running && members.voters.contains(&machine.node)
        };
        let dead = self.machines.iter().filter(is_dead).count();
        assert!(
            2 * dead < members.voters.len(),
            "the cluster can remove {removed:?}, but {dead} of {members:?} do not run"
        );
    }

    /// Returns whether all nodes vote and none copies all files. Otherwise, a majority could lose its records.
    pub(super) fn can_lose_member(&mut self) -> bool {
        let are_complete = self.machines.iter().all(|machine| {
            machine.change.is_none() && read_member_file(&machine.disk).1.stored_end.is_none()
        });
        are_complete && self.is_intact() && self.has_all_voters()
    }

    /// Changes a part of a log, or different parts of the logs of all machines.
    fn damage_logs(&mut self, number: usize) {
        if !self.can_lose_member() {
            return;
        }
        if self.random.once_in(4) {
            let count = self.machines.len();
            (0..count).for_each(|number| self.damage_log(number, Some(count)));
        } else {
            self.damage_log(number, None);
        }
    }

    /// Stops a process, and changes a part of a file of its log. `parts`: the number of machines with damage. Each of them then
    /// loses other segments.
    fn damage_log(&mut self, number: usize, parts: Option<usize>) {
        self.end_process(number, false);
        let machine = &self.machines[number];
        let mut names = machine.disk.names();
        names.retain(|name| match (name.strip_prefix("wal-"), parts) {
            (Some(segment), Some(parts)) => {
                usize::from_str_radix(segment, 16).expect("a number") % parts == number
            }
            (segment, parts) => segment.is_some() || parts.is_none() && name == "checkpoint",
        });
        if names.is_empty() {
            return;
        }
        let name = names[self.random.below(names.len())].clone();
        let before = machine.disk.contents(&name).expect("the file exists");
        let mut bytes = before.clone();
        let start = self.random.below(bytes.len());
        let len = self
            .random
            .pick(&[1, 50, 500, 5_000])
            .min(bytes.len() - start);
        for byte in &mut bytes[start..start + len] {
            *byte = self.random.below(256) as u8;
        }
        machine.disk.set_contents(&name, &bytes);
        let options = self.options();
        let copy = self.machines[number].disk.restart();
        let opened = open_log(&copy, options, &mut Membership::default());
        let machine = &self.machines[number];
        let end = last_readable_record(&copy).expect("the disk works");
        // The last records can look as if they had never been synced, and no node can notice that. If several nodes do not
        // know the end of their logs, none can lead.
        let is_unknown = parts.is_some() && end.is_none();
        if is_unknown || opened.is_ok_and(|log| log.last() < machine.durable.end()) {
            machine.disk.set_contents(&name, &before);
        } else {
            self.machines[number].lost_records = true;
            self.machines[number].is_damaged = true;
            self.coverage.add("damaged", 1);
        }
    }

    /// Cuts a follower from the leader when it has all records, so that it can get votes. The leader is isolated when the
    /// follower wants to lead.
    fn silence_follower(&mut self, follower: usize) {
        if let Some(leader) = self.serving().filter(|leader| *leader != follower) {
            self.is_quiet = true;
            let delay = self.random.below(500);
            self.plan(delay, Planned::Cut(leader, follower));
            let delay = delay + 1_000 + self.random.below(1_000);
            self.plan(delay, Planned::Isolate(leader));
        }
    }

    pub(super) fn plan(&mut self, delay: usize, planned: Planned) {
        let at = self.network.now + Duration::from_millis(delay as u64);
        self.planned.push((at, planned));
    }

    /// Isolates a leader. Often restarts the process of another node, which may have voted for it.
    pub(super) fn isolate(&mut self, leader: usize) {
        let count = self.machines.len();
        for other in (0..count).filter(|other| *other != leader) {
            self.network.cut(leader, other);
        }
        if self.random.once_in(2) {
            let distance = 1 + self.random.below(count - 1);
            self.restart_process((leader + distance) % count);
        }
    }

    /// Restarts the process of the leader. Two groups of followers reach it and not each other, so that both
    /// want to lead with its vote. A second restart can follow its vote.
    fn split_votes(&mut self, leader: usize) {
        let count = self.machines.len();
        for (one, other) in (1..count).flat_map(|one| (1..one).map(move |other| (one, other))) {
            if (one - other) % 2 == 1 {
                let pair = [one, other].map(|distance| (leader + distance) % count);
                self.network.cut(pair[0], pair[1]);
            }
        }
        self.restart_process(leader);
        self.splits_votes = self.random.once_in(2);
        if self.random.once_in(2) {
            let delay = 1_000 + self.random.below(2_000);
            self.plan(delay, Planned::Restart(leader));
        }
    }

    pub(super) fn restart_process(&mut self, number: usize) {
        self.end_process(number, false);
        self.machines[number].start_at = self.network.now;
    }

    fn limit_space(&mut self, number: usize) {
        let disk = &self.machines[number].disk;
        let space = disk.space().expect("the disk works");
        let used = space.total - space.available;
        disk.set_capacity(used + self.random.below(20_000) as u64);
    }

    pub(super) fn end_faults(&mut self) {
        self.has_faults = false;
        for (_, planned) in mem::take(&mut self.planned) {
            if let Planned::Restart(number) = planned {
                self.restart_process(number);
            }
        }
        self.network.heal();
        // A node with a smaller volume than the others may never have space for their log.
        let largest = self.machines.iter().map(|machine| machine.volume).max();
        for machine in &mut self.machines {
            machine.volume = largest.unwrap_or_default();
            machine.reset_space();
            machine.log_delay = USUAL_DISK_DELAY;
            machine.member_file_delay = USUAL_DISK_DELAY;
            machine.paused_until = Duration::ZERO;
            machine.start_at = machine.start_at.min(self.network.now);
        }
    }
}
