//! Single faults of machines and the network. Nothing limits their number or their combination.

use std::time::Duration;

use warren_replication::{Member, SharedMember};
use warren_storage::Random;

use super::World;
use super::machine::USUAL_DISK_DELAY;
use super::volumes::{VOLUME_FAULTS, VolumeFault};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    NoPower,
    NoPowerAnywhere,
    KilledProcess,
    PausedProcess,
    /// All machines stand still, and continue at slightly different times.
    PausedEverywhere,
    IsolatedNode,
    CutLink,
    /// Data passes only in the other direction.
    CutDirection,
    RejectedConnections,
    BrokenConnections,
    /// The large packets of a machine get lost.
    SmallPackets,
    SlowNetwork,
    CorruptPiece,
    HealedNetwork,
    SlowDisk,
    FastDisks,
    FullVolume,
    FreedVolume,
    /// The process lets another node lead, and stops.
    LeadershipTransfer,
    IdleClients,
    /// A person takes a snapshot of the volume.
    CopiedVolume,
    Volume(VolumeFault),
}

/// The faults that do not change a volume, with their frequencies.
const FAULTS: [(Fault, usize); 21] = [
    (Fault::NoPower, 12),
    (Fault::NoPowerAnywhere, 1),
    (Fault::KilledProcess, 6),
    (Fault::PausedProcess, 6),
    (Fault::PausedEverywhere, 1),
    (Fault::IsolatedNode, 6),
    (Fault::CutLink, 5),
    (Fault::CutDirection, 5),
    (Fault::RejectedConnections, 5),
    (Fault::BrokenConnections, 10),
    (Fault::SmallPackets, 3),
    (Fault::SlowNetwork, 4),
    (Fault::CorruptPiece, 4),
    (Fault::HealedNetwork, 20),
    (Fault::SlowDisk, 12),
    (Fault::FastDisks, 6),
    (Fault::FullVolume, 4),
    (Fault::FreedVolume, 8),
    (Fault::LeadershipTransfer, 6),
    (Fault::IdleClients, 4),
    (Fault::CopiedVolume, 10),
];

/// Returns the names under which the coverage counts the faults.
pub(in crate::cluster) fn fault_names() -> Vec<String> {
    let mut names = Vec::from(FAULTS.map(|(fault, _)| format!("{fault:?}")));
    names.extend(VOLUME_FAULTS.map(|(fault, _)| format!("{fault:?}")));
    names
}

/// Returns the faults of a simulation, each as often as its frequency. Most simulations have only some of them, which then
/// meet more often.
pub(super) fn choose_faults(random: &mut Random) -> Vec<Fault> {
    let share = random.pick(&[1, 2, 5]);
    let of_volumes = VOLUME_FAULTS.map(|(fault, frequency)| (Fault::Volume(fault), frequency));
    let mut faults = Vec::new();
    for (fault, frequency) in FAULTS.into_iter().chain(of_volumes) {
        if matches!(fault, Fault::HealedNetwork | Fault::CopiedVolume) || random.once_in(share) {
            faults.extend(vec![fault; frequency]);
        }
    }
    faults
}

impl World {
    /// Causes a fault from time to time. The leader gets more than its share.
    pub(super) fn cause_random_fault(&mut self) {
        let Some(interval) = self.fault_interval else {
            return;
        };
        if !self.random.once_in(interval) {
            return;
        }
        let mut number = self.random.below(self.listed);
        self.check_removal(number);
        if self.random.once_in(3) {
            number = self.serving().unwrap_or(number);
        }
        let fault = self.random.pick(&self.faults);
        self.cause(fault, number);
    }

    pub(super) fn cause(&mut self, fault: Fault, number: usize) {
        let count = self.machines.len();
        let other = (number + 1 + self.random.below(count - 1)) % count;
        let now = self.network.now;
        let machine = &mut self.machines[number];
        match fault {
            Fault::Volume(fault) => return self.fail_volume(fault, number),
            Fault::NoPower => self.end_process(number, true),
            Fault::NoPowerAnywhere => (0..count).for_each(|it| self.end_process(it, true)),
            Fault::KilledProcess => self.end_process(number, false),
            Fault::PausedProcess => {
                let millis = self.random.below(3_000);
                self.pause(number, millis);
            }
            Fault::PausedEverywhere => {
                let shortest = self.random.below(3_000);
                for number in 0..count {
                    let millis = shortest + self.random.below(500);
                    self.pause(number, millis);
                }
            }
            Fault::IsolatedNode => self.isolate(number),
            Fault::CutLink => self.network.cut(number, other),
            Fault::CutDirection => self.network.cut_direction(number, other),
            Fault::RejectedConnections => {
                for other in (0..count).filter(|other| *other != number) {
                    self.network.reject(number, other);
                }
            }
            Fault::BrokenConnections => self.network.break_some(),
            Fault::SmallPackets => _ = self.network.narrow.insert(number),
            Fault::SlowNetwork => self.network.delay_max = self.random.pick(&[20, 100, 600]),
            Fault::CorruptPiece => self.network.corrupts_piece = true,
            Fault::HealedNetwork => self.network.heal(),
            Fault::SlowDisk => self.slow_disk_down(number),
            Fault::FastDisks => self.speed_disks_up(),
            Fault::FullVolume => machine.limit_free_space(self.random.below(20_000) as u64),
            Fault::FreedVolume => machine.reset_space(),
            Fault::LeadershipTransfer => {
                if let Some(process) = &machine.process {
                    process.consensus.step(Member::transfer_leadership);
                    machine.stop_at = Some(now + Duration::from_secs(2));
                }
            }
            Fault::IdleClients => self.is_quiet = !self.is_quiet,
            Fault::CopiedVolume => self.copy_volume(number),
        }
        self.trace(number, &fault);
        self.coverage.add(&format!("{fault:?}"), 1);
    }

    /// Lets a machine stand still for at least `millis` milliseconds.
    pub(super) fn pause(&mut self, number: usize, millis: usize) {
        let end = self.network.now + Duration::from_millis(millis as u64);
        let machine = &mut self.machines[number];
        machine.paused_until = machine.paused_until.max(end);
    }

    fn slow_disk_down(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let delay = self.random.pick(&[50, 300, 800, 3_000]);
        let part = self.random.below(4);
        if part != 0 {
            machine.log_delay = delay;
        }
        if part != 1 {
            machine.member_file_delay = delay;
        }
    }

    fn speed_disks_up(&mut self) {
        for machine in &mut self.machines {
            machine.log_delay = USUAL_DISK_DELAY;
            machine.member_file_delay = USUAL_DISK_DELAY;
        }
    }

    pub(super) fn isolate(&mut self, number: usize) {
        for other in (0..self.machines.len()).filter(|other| *other != number) {
            self.network.cut(number, other);
        }
    }

    /// Isolates a leader before its first record arrives anywhere. Often restarts a node, which may have voted for it.
    pub(super) fn isolate_new_leader(&mut self, leader: usize) {
        self.trace(leader, &"isolated at its election");
        self.isolate(leader);
        if self.random.once_in(3) {
            let count = self.machines.len();
            let distance = 1 + self.random.below(count - 1);
            self.restart_process((leader + distance) % count);
        }
    }

    /// Restores the network and the disks, and lets all machines run.
    pub(super) fn heal(&mut self) {
        self.trace(0, &"all machines are healed");
        self.network.heal();
        self.speed_disks_up();
        self.is_quiet = false;
        self.isolates_next_leader = false;
        for machine in &mut self.machines {
            machine.reset_space();
            machine.paused_until = Duration::ZERO;
            machine.start_at = Duration::ZERO;
        }
    }

    /// Heals the cluster for the rest of the run.
    pub(super) fn end_faults(&mut self) {
        self.fault_interval = None;
        self.healed_at = Some(self.network.now);
        // A node with a smaller volume than the others may never have space for their log.
        let largest = self.machines.iter().map(|machine| machine.volume).max();
        for machine in &mut self.machines {
            machine.volume = largest.unwrap_or_default();
        }
        self.heal();
    }
}
