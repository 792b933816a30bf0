//! Checks the time until a cluster serves clients, while a single fault lasts.

use warren_storage::{Disk, Record};

use super::World;
use super::faults::Fault;
use super::machine::{Machine, USUAL_DISK_DELAY};

/// Time for an election without the wait, in milliseconds. It permits some split votes.
const ELECTION: usize = 10_000;

/// Time for which slow disks must not end a leadership, in milliseconds.
const LEADERSHIP_MIN: usize = 10_000;

/// Time for a cluster to continue without followers that store no records, in milliseconds. Five nodes can need several
/// elections, each after the wait.
const BAD_DISK_MAX: usize = 120_000;

/// Duration of an operation on a disk that does not respond, in milliseconds.
const STALLED: usize = 1 << 40;

impl World {
    /// Starts the cluster. Returns the machine of the leader, and the largest minority without it.
    fn start_healthy(&mut self) -> (usize, Vec<usize>) {
        self.end_faults();
        let is_healthy = self.pass_until(ELECTION, Self::is_healthy);
        assert!(is_healthy, "no leader: {}", self.describe());
        let leader = self.serving().expect("the cluster is healthy");
        let count = self.machines.len();
        let minority = (1..=count / 2).map(|distance| (leader + distance) % count);
        (leader, minority.collect())
    }

    fn expect_next_leader(&mut self, millis: usize) {
        let has_leader = self.wait_for_next_leader(millis);
        assert!(has_leader, "no other node takes over: {}", self.describe());
    }

    /// Checks that a cluster elects a leader although its disks are slow, and keeps it while no client writes.
    pub(in crate::cluster) fn check_slow_disks(&mut self) {
        self.end_faults();
        self.is_quiet = true;
        for machine in &mut self.machines {
            machine.log_delay = self.random.pick(&[USUAL_DISK_DELAY, 1_000, 4_000]);
            machine.member_file_delay = self.random.pick(&[machine.log_delay, 2_000]);
        }
        self.expect_next_leader(60_000);
        let leader = self.serving();
        let has_changed = self.pass_until(LEADERSHIP_MIN, |world| world.serving() != leader);
        assert!(!has_changed, "the leadership ends: {}", self.describe());
    }

    /// Checks that the leader keeps its clients if any nodes stall for 3 s, or all for 10 s.
    pub(in crate::cluster) fn check_stalls(&mut self) {
        self.start_healthy();
        let term = self.leader().map(|leader| leader.view().term);
        for round in 0..8 {
            let stalls_all = round % 4 == 0;
            let millis = if stalls_all { 10_000 } else { 3_000 };
            for number in 0..self.machines.len() {
                if stalls_all || self.random.once_in(2) {
                    self.pause(number, millis);
                }
            }
            self.pass(millis + 1_000);
            let current = self.leader().map(|leader| leader.view().term);
            assert_eq!(current, term, "{}", self.describe());
        }
    }

    /// Checks that a follower with a fast disk replaces a leader with a slow one.
    pub(in crate::cluster) fn check_slow_leader(&mut self) {
        let (leader, _) = self.start_healthy();
        self.machines[leader].log_delay = 2_000;
        self.expect_next_leader(30_000);
        assert_ne!(self.serving(), Some(leader));
        assert!(self.coverage.of("hand-overs from a slow disk") > 0);
    }

    /// Checks that the followers replace a leader whose heartbeats arrive, but whose records do not.
    pub(in crate::cluster) fn check_small_packets(&mut self) {
        let (leader, _) = self.start_healthy();
        self.cause(Fault::SmallPackets, leader);
        let has_other = |world: &Self| world.serving().is_some_and(|it| it != leader);
        let has_other = self.pass_until(60_000, has_other);
        assert!(has_other, "no other node takes over: {}", self.describe());
    }

    /// Checks that the other nodes can restart while the volumes of a minority are full.
    pub(in crate::cluster) fn check_full_followers(&mut self) {
        self.check_restarts_beside(|machine| {
            machine.limit_free_space(0);
            machine.volume = machine.disk.space().expect("the disk works").total;
        });
    }

    /// Checks that the other nodes can restart while the disks of a minority do not respond.
    pub(in crate::cluster) fn check_stalled_followers(&mut self) {
        self.check_restarts_beside(|machine| {
            machine.log_delay = STALLED;
            machine.member_file_delay = STALLED;
        });
    }

    /// Causes a `fault` on a minority of followers, which keep answering heartbeats. Restarts each other node in turn.
    fn check_restarts_beside(&mut self, fault: impl Fn(&mut Machine)) {
        let (_, minority) = self.start_healthy();
        for number in &minority {
            fault(&mut self.machines[*number]);
        }
        // The clients would not publish beside a full volume, so empty records fill the last segment.
        for _ in 0..500 {
            self.with_clients(|_, leader, _| leader.append(Record::first_of_term()));
            self.step();
        }
        self.is_quiet = true;
        for number in (0..self.machines.len()).filter(|it| !minority.contains(it)) {
            self.cause(Fault::KilledProcess, number);
            // The proof needs a commit.
            let has_committed = self.pass_until(BAD_DISK_MAX, |world| {
                world.serving().is_some() && world.is_proven_voter(number)
            });
            assert!(has_committed, "the cluster stops: {}", self.describe());
        }
    }

    /// Checks that the smallest majority replaces a leader at once if no process has ended, and otherwise after the wait.
    pub(in crate::cluster) fn check_absent_minority(&mut self) {
        let (leader, minority) = self.start_healthy();
        self.send_away(&minority);
        // The leader resigns after the election timeout, and its program replaces itself.
        self.isolate(leader);
        self.pass(6_000);
        self.network.reconnect(leader);
        for absent in &minority {
            self.network.cut(leader, *absent);
        }
        self.expect_next_leader(ELECTION);
        assert_eq!(self.coverage.of("elections after the wait"), 0);

        let leader = self.serving().expect("it has just begun");
        self.cause(Fault::KilledProcess, leader);
        self.expect_next_leader(20_000 + ELECTION);
        assert_eq!(self.coverage.of("elections after the wait"), 1);
    }
}
