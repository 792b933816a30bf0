//! Sequences of faults that chance rarely produces. Their details are random, and random faults continue meanwhile.

use std::time::Duration;

use warren_replication::{Change, SharedMember};

use super::World;
use super::faults::Fault;
use super::volumes::{VOLUME_FAULTS, VolumeFault};
use crate::cluster::process::addresses;

/// Values of [`World::fault_interval`].
const HARSH: usize = 11;
const CALM: usize = 44;
const RARE: usize = 400;

/// Time in which a majority elects a leader after the wait, on the slowest clock, in milliseconds.
const WAIT_AND_ELECTION: usize = 25_000;

/// A sequence of faults that begins with a leader. It gets all machines, the leader's first.
type Scenario = fn(&mut World, &[usize]);

/// All scenarios with their frequencies.
const SCENARIOS: [(Scenario, usize); 13] = [
    (World::bad_volume_beside_late_nodes, 8),
    (World::restart_beside_absent_nodes, 2),
    (World::stalled_leader_meets_old_volumes, 2),
    (World::stall_followers, 2),
    (World::split_votes, 2),
    (World::silence_follower, 1),
    (World::remove_member, 2),
    (World::lose_volume_during_a_copy, 1),
    (World::recover_and_return, 1),
    (World::corruption_everywhere, 1),
    (World::corruption_waiting_messages, 1),
    (World::slow_leader_down, 1),
    (World::restart_before_a_leadership_transfer, 1),
];

impl World {
    /// Causes only random faults for some seconds, or heals the cluster and runs one of [`SCENARIOS`].
    pub(super) fn run_scenario(&mut self) {
        if self.random.once_in(2) {
            self.fault_interval = Some(self.random.pick(&[HARSH, CALM]));
            return self.pass(5_000);
        }
        self.fault_interval = Some(RARE);
        self.heal();
        self.pass_until(8_000, Self::is_healthy);
        let Some(leader) = self.serving() else {
            return;
        };
        let count = self.machines.len();
        let mut machines: Vec<usize> = (0..count).map(|it| (leader + it) % count).collect();
        machines[1..].rotate_left(self.random.below(count - 1));
        let mut scenarios = Vec::new();
        for (scenario, frequency) in SCENARIOS {
            scenarios.extend(vec![scenario; frequency]);
        }
        self.random.pick(&scenarios)(self, &machines);
    }

    /// Lets a random time below `millis` milliseconds pass.
    fn pass_below(&mut self, millis: usize) {
        let millis = self.random.below(millis);
        self.pass(millis);
    }

    /// Lets time pass until a new process serves clients, but at most `millis` milliseconds.
    pub(super) fn wait_for_next_leader(&mut self, millis: usize) -> bool {
        let leaders = self.sessions.len();
        self.pass_until(millis, |world| world.sessions.len() > leaders)
    }

    /// Isolates or pauses machines, or cuts their power, until they [return](Self::let_return).
    pub(super) fn send_away(&mut self, machines: &[usize]) {
        for &number in machines {
            self.trace(number, &"goes away");
            match self.random.below(3) {
                0 => self.isolate(number),
                1 => self.machines[number].paused_until = Duration::MAX,
                _ => {
                    self.end_process(number, true);
                    self.machines[number].start_at = Duration::MAX;
                }
            }
        }
    }

    /// Lets machines return. Those that are `away` stay away.
    fn let_return(&mut self, machines: &[usize], away: &[usize]) {
        for &number in machines {
            self.trace(number, &"returns");
            self.network.reconnect(number);
            for other in away {
                self.network.cut(number, *other);
            }
            self.machines[number].paused_until = Duration::ZERO;
            self.machines[number].start_at = Duration::ZERO;
        }
    }

    /// The smallest majority confirms records. Then one of its volumes fails, the rest of it goes away, and the late nodes
    /// return. If the rest stays away for long, this is the remaining case.
    fn bad_volume_beside_late_nodes(&mut self, machines: &[usize]) {
        let (current, late) = machines.split_at(machines.len() / 2 + 1);
        let mut keepers = current.to_vec();
        let victim = keepers.swap_remove(self.random.below(keepers.len()));
        self.copy_volume(victim);
        self.send_away(late);
        if self.random.once_in(4) {
            // The lost records then belong to a later era.
            self.restart_process(machines[0]);
            self.wait_for_next_leader(WAIT_AND_ELECTION);
        }
        // After a short time, the others do not know yet that the last records are committed.
        let lateness = self.random.pick(&[200, 1_000]);
        self.pass_below(lateness);
        self.send_away(&keepers);
        let fault = if self.random.once_in(2) {
            VolumeFault::OldVolume
        } else {
            self.random.pick(&VOLUME_FAULTS).0
        };
        self.fail_volume(fault, victim);
        self.let_return(late, &keepers);
        let absence = self
            .random
            .pick(&[6_000, WAIT_AND_ELECTION, WAIT_AND_ELECTION]);
        self.wait_for_next_leader(absence);
        self.pass_below(1_000);
        if self.random.once_in(3)
            && let Some(leader) = self.serving()
        {
            // On a small volume, the leader soon deletes the last common record.
            self.machines[leader].limit_free_space(300_000);
            self.pass(3_000);
        }
        self.let_return(&keepers, &[]);
        self.pass_below(2_000);
    }

    /// A minority is away, and the leader restarts. The next leader may be replaced before it has committed a record.
    fn restart_beside_absent_nodes(&mut self, machines: &[usize]) {
        let absent = &machines[machines.len() / 2 + 1..];
        if self.random.once_in(2) {
            self.send_away(absent);
        } else {
            // They stay proven.
            absent.iter().for_each(|number| self.isolate(*number));
            self.is_quiet = true;
            self.isolates_next_leader = true;
        }
        self.restart_process(machines[0]);
        let leaders = self.ledger.leaders();
        self.pass_until(WAIT_AND_ELECTION, |world| world.ledger.leaders() > leaders);
        self.pass_below(500);
        let leader = machines.iter().copied().find(|number| {
            let process = self.process(*number);
            process.is_some_and(|process| process.view().leads)
        });
        self.let_return(absent, leader.as_slice());
        self.wait_for_next_leader(4_000);
    }

    /// The followers stall several times beyond the lease of their leader.
    fn stall_followers(&mut self, machines: &[usize]) {
        for _ in 0..4 {
            for &number in &machines[1..] {
                let millis = 800 + self.random.below(1_000);
                self.pause(number, millis);
            }
            self.pass(2_000);
        }
    }

    /// The leader stalls, and the others elect a new one. It then continues beside nodes that have forgotten this election.
    fn stalled_leader_meets_old_volumes(&mut self, machines: &[usize]) {
        let (stalled, others) = machines.split_at(1);
        let (reverted, current) = others.split_at(machines.len() / 2);
        reverted.iter().for_each(|number| self.copy_volume(*number));
        self.isolate(stalled[0]);
        self.machines[stalled[0]].paused_until = Duration::MAX;
        self.wait_for_next_leader(8_000);
        self.pass_below(500);
        for &number in reverted {
            self.fail_volume(VolumeFault::OldVolume, number);
        }
        // These nodes would spread the new term.
        self.send_away(current);
        self.let_return(reverted, current);
        self.let_return(stalled, current);
        self.pass(3_000);
        self.let_return(current, &[]);
    }

    /// Two groups of followers reach the restarted leader and not each other, so that both want to lead with its vote.
    fn split_votes(&mut self, machines: &[usize]) {
        let (one, other) = machines[1..].split_at(machines.len() / 2);
        for a in one {
            other.iter().for_each(|b| self.network.cut(*a, *b));
        }
        self.restart_process(machines[0]);
        self.isolates_next_leader = self.random.once_in(2);
        self.fault_interval = Some(CALM);
        self.pass_below(3_000);
        self.restart_process(machines[0]);
        self.pass(3_000);
    }

    /// Cuts a follower from the leader when it has all records, so that it can get votes. The leader is isolated when the
    /// follower wants to lead.
    fn silence_follower(&mut self, machines: &[usize]) {
        self.is_quiet = true;
        self.pass_below(500);
        self.network.cut(machines[0], machines[1]);
        self.pass(1_000);
        self.pass_below(1_000);
        self.isolate(machines[0]);
        self.is_quiet = false;
        self.pass(2_000);
    }

    /// A person removes a stopped node, which later starts with its old volume. Another node may need long to save the members.
    fn remove_member(&mut self, machines: &[usize]) {
        self.request_wrong_members();
        let removed = machines[1];
        let Some(node) = self.machines[removed].node else {
            return;
        };
        // The smaller cluster tolerates fewer bad volumes, so the removal counts as one.
        if !self.may_fail(removed) {
            return;
        }
        self.end_process(removed, false);
        self.machines[removed].is_bad = true;
        self.members.removals.insert(node);
        self.machines[machines[2]].member_file_delay = self.random.pick(&[5, 6_000]);
        self.fault_interval = Some(CALM);
        for _ in 0..30 {
            self.machines[removed].start_at = Duration::MAX;
            if self.request(machines[0], &Change::Remove(node, Vec::new())) {
                self.coverage.add("removed nodes", 1);
                break;
            }
            self.pass(100);
        }
        self.pass_below(3_000);
        self.machines[removed].start_at = Duration::ZERO;
    }

    /// A second volume is lost while the replacement of the first one still copies the log.
    fn lose_volume_during_a_copy(&mut self, machines: &[usize]) {
        self.fail_volume(VolumeFault::LostVolume, machines[1]);
        self.pass_until(6_000, |world| {
            let leader = world.leader();
            leader.is_some_and(|it| !it.consensus.members().learners.is_empty())
        });
        self.machines[machines[1]].paused_until = self.network.now + Duration::from_secs(4);
        self.fail_volume(VolumeFault::LostVolume, machines[2]);
        self.pass(4_000);
    }

    /// A person believes that all nodes but one are lost, and recovers the cluster. Then the other nodes return.
    fn recover_and_return(&mut self, machines: &[usize]) {
        let mut lost = machines.to_vec();
        let survivor = lost.swap_remove(self.random.below(lost.len()));
        self.send_away(&lost);
        self.pass_below(1_000);
        if !self.ledger.is_remaining_case && self.recover(survivor) {
            self.coverage.add("recoveries with returning nodes", 1);
        }
        self.pass_below(2_000);
        self.let_return(&lost, &[]);
        self.grow(survivor);
    }

    /// All nodes have corrupt records, each at another place.
    fn corruption_everywhere(&mut self, _: &[usize]) {
        self.is_quiet = true;
        if self.pass_until(2_000, |world| world.is_healthy() && world.has_equal_logs()) {
            self.corruption_all_logs();
        }
        self.is_quiet = false;
        self.pass(3_000);
    }

    /// The leader has to deliver messages from a misdirected block.
    fn corruption_waiting_messages(&mut self, machines: &[usize]) {
        self.pass(500);
        // Few blocks have a waiting message, and the check of the log soon repairs them.
        for _ in 0..200 {
            self.misdirect_block_in_use(machines[0]);
            self.pass(10);
        }
    }

    /// The disk of the leader is slow, or its large packets get lost.
    fn slow_leader_down(&mut self, machines: &[usize]) {
        if self.random.once_in(2) {
            self.machines[machines[0]].log_delay = 1_500;
        } else {
            self.cause(Fault::SmallPackets, machines[0]);
        }
        self.wait_for_next_leader(8_000);
    }

    /// The leader stops while a follower restarts, so that a process starts during the election.
    fn restart_before_a_leadership_transfer(&mut self, machines: &[usize]) {
        let (restarted, others) = machines[1..].split_at(1);
        self.end_process(restarted[0], false);
        self.machines[restarted[0]].start_at = self.network.now + Duration::from_millis(300);
        if self.random.once_in(2) {
            others[1..].iter().for_each(|it| self.restart_process(*it));
        }
        self.pass(100);
        self.cause(Fault::LeadershipTransfer, machines[0]);
        self.pass(50);
        self.restart_process(machines[0]);
        self.wait_for_next_leader(4_000);
    }

    /// Begins a run with a single voter. It may first run as a broker without others, which survives corruption in its log.
    pub(super) fn begin_with_one_node(&mut self) {
        if self.random.once_in(2) {
            self.listed = 1;
            self.pass(500);
            self.pass_below(1_500);
            self.copy_volume(0);
            if self.random.once_in(2) {
                self.corruption_only_copy();
            }
            self.pass_below(1_500);
            self.listed = self.machines.len();
            if let Some(process) = self.process(0) {
                let addresses = addresses(self.listed);
                process.consensus.step(|it| it.configure(&addresses));
            }
        }
        self.grow(0);
    }

    /// Corrupts records of a broker without others.
    fn corruption_only_copy(&mut self) {
        let fault = self
            .random
            .pick(&[VolumeFault::MisdirectedBlock, VolumeFault::LostLastBlock]);
        self.change_volume(fault, 0);
        self.machines[0].is_bad = false;
        self.ledger.accept_loss();
        self.clients.accept_loss();
        self.coverage.add("growths after a loss", 1);
        self.wait_for_next_leader(4_000);
    }

    /// Disturbs the growth of a cluster with one voter. Its learners may have records that the voter loses in a power cut.
    fn grow(&mut self, founder: usize) {
        self.fault_interval = Some(self.random.pick(&[CALM, RARE]));
        self.pass_below(400);
        self.copy_volume(founder);
        if self.random.once_in(2) {
            self.machines[founder].log_delay = 800;
            self.pass_below(2_000);
            self.cause(Fault::NoPower, founder);
        }
        self.pass_below(2_000);
    }
}
