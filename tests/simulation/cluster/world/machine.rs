//! A machine with its volume and its clock. See `stored_member.rs` and `joining.rs` in `broker/node/cluster/src/`.

use std::mem;
use std::num::NonZeroU64;
use std::time::Duration;

use warren_replication::{
    Change, ELECTION_TIMEOUT, Event, Member, MemberFile, Node, NodeId, ProcessId, Proof, RecordId,
    SharedMember, Start, Stop,
};
use warren_storage::{Disk, FaultyDisk, Random};

use super::{CLUSTER, World};
use crate::cluster::process::{
    Presence, Process, Report, addresses, election_delay, read_member_file, write_member_file,
};

/// Maximum duration of a disk operation without faults, in milliseconds.
pub(super) const USUAL_DISK_DELAY: usize = 5;

/// Time without a leader after which a node asks whether it is still a member.
const JOIN_AGAIN_AFTER: Duration = Duration::from_secs(5);

pub(super) struct Machine {
    pub(super) disk: FaultyDisk,
    /// Size of the volume in bytes.
    pub(super) volume: u64,
    /// Snapshots of the volume, oldest first.
    pub(super) copies: Vec<FaultyDisk>,
    /// True from a fault of the volume until the node has recovered from it.
    pub(super) is_bad: bool,
    /// The id in the member file.
    pub(super) node: Option<NodeId>,
    /// The last synced record of the log.
    pub(super) durable: RecordId,
    /// The last record that the process has synced and knows to be committed.
    pub(super) known_commit: RecordId,
    /// Absent until the node has joined the cluster.
    pub(super) process: Option<Process>,
    /// True while the node asks for membership.
    is_joining: bool,
    /// The proof for the next program, which replaces the last one in the same process.
    proof: Option<Proof>,
    has_power: bool,
    pub(super) start_at: Duration,
    /// Time at which the process ends after a hand-over.
    pub(super) stop_at: Option<Duration>,
    /// Time at which the last process ended.
    pub(super) ended_at: Duration,
    /// The last time at which the machine has answered that it has no data.
    pub(super) empty_at: Option<Duration>,
    /// The process does not run until then.
    pub(super) paused_until: Duration,
    /// Difference of the clock to the simulated time.
    clock_offset: Duration,
    /// The time of day at the begin of the run. If it is wrong, a returning node can have a later era than the others.
    first_time_of_day: Duration,
    /// Speed of the clock in thousandths. The slowest clock is 10 % slower than the fastest.
    clock_speed: u32,
    /// The setting of this node.
    pub(super) election_timeout: Duration,
    /// Maximum duration of an operation of the log, in milliseconds.
    pub(super) log_delay: usize,
    /// The same for the member file.
    pub(super) member_file_delay: usize,
}

impl Machine {
    /// Creates a machine with an empty volume of this size.
    pub(super) fn new(volume: u64, random: &mut Random) -> Self {
        Self {
            disk: empty_disk(random),
            volume,
            copies: Vec::new(),
            is_bad: false,
            node: None,
            durable: RecordId::default(),
            known_commit: RecordId::default(),
            process: None,
            is_joining: false,
            proof: None,
            has_power: true,
            start_at: Duration::ZERO,
            stop_at: None,
            ended_at: Duration::ZERO,
            empty_at: None,
            paused_until: Duration::ZERO,
            clock_offset: Duration::from_secs(2 + random.below(100) as u64),
            first_time_of_day: Duration::from_secs(random.pick(&[0, 0, 1_800_000_000])),
            clock_speed: random.pick(&[900, 950, 1_000]),
            election_timeout: ELECTION_TIMEOUT,
            log_delay: USUAL_DISK_DELAY,
            member_file_delay: USUAL_DISK_DELAY,
        }
    }

    fn local_time(&self, now: Duration) -> Duration {
        self.clock_offset + now * self.clock_speed / 1_000
    }

    pub(super) fn set_time(&mut self, now: Duration) {
        let local = self.local_time(now);
        if let Some(process) = &mut self.process {
            process.set_time(local);
        }
    }

    /// Describes the machine to nodes that connect to it.
    pub(super) fn presence(&mut self, now: Duration) -> Presence {
        if self.paused_until > now || !self.has_power {
            return Presence::Off;
        }
        if self.is_joining || matches!(self.stopped(), Some(Stop::Superseded { .. })) {
            self.empty_at = Some(now);
        }
        match &self.process {
            Some(process) => process.presence(),
            None if self.is_joining => Presence::Empty(self.disk.clone()),
            None => Presence::NoProcess,
        }
    }

    /// Returns the reason for which the running node takes no part in the cluster.
    pub(super) fn stopped(&self) -> Option<Stop> {
        self.process.as_ref()?.consensus.node(Node::stopped)
    }

    pub(super) fn member_file(&self) -> Option<MemberFile> {
        read_member_file(&self.disk).map(|(_, content)| content)
    }

    /// Notes a change of the volume, while no process runs.
    pub(super) fn note_bad_volume(&mut self) {
        self.is_bad = true;
        self.node = self.member_file().map(|content| content.node);
        self.durable = RecordId::default();
    }

    /// Leaves `free` bytes on the volume, until the next [`reset_space`](Self::reset_space).
    pub(super) fn limit_free_space(&self, free: u64) {
        let space = self.disk.space().expect("the disk works");
        self.disk.set_capacity(space.total - space.available + free);
    }

    pub(super) fn reset_space(&self) {
        self.disk.set_capacity(self.volume);
    }

    pub(super) fn describe(&self) -> String {
        let node = self.process.as_ref().map(|process| {
            let log = process.log().map(|log| log.last());
            let checkpoint = process
                .log()
                .and_then(|log| log.reader().last_in_checkpoint());
            let node = process.consensus.node(Node::clone);
            let is_intact = process.is_intact;
            format!("log {log:?}, checkpoint {checkpoint:?}, intact: {is_intact}, {node:?}")
        });
        format!(
            "{:?}, bad: {}, {} files, {:?}, synced up to {}: {}",
            self.node,
            self.is_bad,
            self.disk.names().len(),
            self.disk.space().expect("the disk works"),
            self.durable,
            node.unwrap_or_default()
        )
    }
}

/// Returns a disk with one of the block sizes of real disks.
pub(super) fn empty_disk(random: &mut Random) -> FaultyDisk {
    FaultyDisk::new(random.pick(&[512, 4096]))
}

impl World {
    /// Starts the process of a machine, if that is due and the node has joined the cluster.
    pub(super) fn start_process(&mut self, number: usize) {
        let machine = &self.machines[number];
        if machine.process.is_some() || machine.start_at > self.network.now || !self.join(number) {
            return;
        }
        let options = self.options();
        let machine = &mut self.machines[number];
        let start = Start {
            now: machine.local_time(self.network.now),
            election_delay: election_delay(&mut self.random),
            listed: addresses(self.listed),
            process: ProcessId(self.counter),
            location: NonZeroU64::new(number as u64 + 1),
            time_of_day: machine.first_time_of_day + self.network.now,
            random: self.random.next_u64(),
            corruption: None,
            proof: machine.proof.take(),
        };
        let has_proof = start.proof.is_some();
        machine.process = Process::start(&machine.disk, number, options, start);
        if let Some(process) = &machine.process {
            let timeout = machine.election_timeout;
            process
                .consensus
                .step(|it| it.set_election_timeout(timeout));
        }
        machine.reset_space();
        machine.known_commit = RecordId::default();
        self.check_start(number, has_proof);
    }

    /// Lets a node without a cluster ask the leader for membership. Returns whether the node belongs to a cluster.
    fn join(&mut self, number: usize) -> bool {
        let machine = &mut self.machines[number];
        machine.has_power = true;
        if !machine.is_joining {
            let content = match machine.member_file() {
                Some(content) if !content.needs_new_id => content,
                old => {
                    self.counter += 1;
                    let node = NodeId(self.counter);
                    let content =
                        old.map_or_else(|| MemberFile::new(node), |it| it.with_new_id(node));
                    write_member_file(&machine.disk, &content);
                    content
                }
            };
            machine.node = Some(content.node);
            if content.cluster != 0 {
                return true;
            }
            machine.is_joining = true;
        }
        let node = machine.node.expect("it has a member file");
        // The answer can get lost.
        if !self.request(number, &Change::Add(node, self.listed)) || self.random.once_in(3) {
            return false;
        }
        let leader = self.leader().expect("it has answered");
        let mut content = self.machines[number].member_file().expect("it was read");
        content.join(
            CLUSTER,
            self.ledger.generation,
            leader.consensus.membership(),
        );
        let machine = &mut self.machines[number];
        write_member_file(&machine.disk, &content);
        machine.is_joining = false;
        machine.durable = RecordId::default();
        self.coverage.add("joined nodes", 1);
        true
    }

    /// Adds a node again that is no member any more.
    pub(super) fn join_again(&mut self, number: usize) {
        if let Some(process) = self.process(number)
            && process.consensus.read(Member::silence) >= JOIN_AGAIN_AFTER
            && process.view().stopped.is_none()
        {
            self.request(number, &Change::Add(process.node, self.listed));
        }
    }

    /// Sends a change to the leader, if the machine `number` reaches it. Returns whether the change is complete.
    pub(super) fn request(&mut self, number: usize, change: &Change) -> bool {
        let Some(leader) = self.serving() else {
            return false;
        };
        let process = self.machines[leader].process.as_mut();
        self.network.reaches(number, leader) && process.is_some_and(|it| it.change_members(change))
    }

    /// Ends a process that has to start again, and others at moments that are dangerous for the cluster.
    pub(super) fn end_after_step(&mut self, number: usize, reports: &[Report]) {
        let machine = &self.machines[number];
        let Some(process) = &machine.process else {
            return;
        };
        let has = |is_wanted: fn(&Event) -> bool| {
            let mut reports = reports.iter();
            reports.any(|report| matches!(report, Report::Event(event, _) if is_wanted(event)))
        };
        let has_voted = has(|event| matches!(event, Event::Voted { .. }));
        let is_elected = has(|event| matches!(event, Event::BecameLeader { .. }));
        let changed_by = process.consensus.node(|it| it.membership().changed_by);
        let changes_members = process.saved.membership.changed_by != changed_by
            || process.durable.end().index < changed_by.index;
        let is_changing = changes_members || process.log().is_none();
        let proof = process.consensus.node(Node::proof);
        let must_restart = process.ends();
        // A process on a slow disk ends later.
        let pause = if machine.log_delay > 100 { 200 } else { 8 };

        if process.has_aborted || machine.stop_at.is_some_and(|at| at <= self.network.now) {
            self.restart_process(number);
        } else if is_elected && (mem::take(&mut self.isolates_next_leader) || self.has_bad_luck(1))
        {
            self.isolate_new_leader(number);
        } else if has_voted && self.has_bad_luck(1) {
            // The node must not vote again in this term.
            self.restart_process(number);
        } else if is_changing && self.has_bad_luck(4) {
            // It must not vote with a part of the copied log, or with the wrong members.
            self.end_process(number, true);
        } else if must_restart && self.random.once_in(pause) {
            self.restart_process(number);
            self.machines[number].proof = proof;
        }
    }

    /// Returns true about twice in `rarity` intervals between random faults.
    fn has_bad_luck(&mut self, rarity: usize) -> bool {
        self.fault_interval
            .is_some_and(|interval| self.random.once_in(rarity * interval / 2))
    }

    /// Ends a process, and cuts the power of its machine if `has_no_power`. The next one starts within three seconds.
    pub(super) fn end_process(&mut self, number: usize, has_no_power: bool) {
        self.trace(number, &if has_no_power { "no power" } else { "ends" });
        let random = &mut self.random;
        let machine = &mut self.machines[number];
        if let Some(process) = machine.process.take() {
            self.network.end_process(process.endpoint);
            machine.ended_at = self.network.now;
        }
        machine.disk = match random.below(4) {
            _ if !has_no_power => machine.disk.restart(),
            0 => machine.disk.crash(&mut |_| 0),
            1 => machine.disk.crash(&mut |outcomes| outcomes - 1),
            _ => machine.disk.crash(&mut |outcomes| random.below(outcomes)),
        };
        machine.has_power = !has_no_power;
        machine.is_joining = false;
        machine.proof = None;
        machine.stop_at = None;
        let pause = if random.once_in(3) { 3_000 } else { 100 };
        let start_at = self.network.now + Duration::from_millis(random.below(pause) as u64);
        machine.start_at = machine.start_at.max(start_at);
        self.presences[number] = machine.presence(self.network.now);
    }

    /// Ends a process, and starts the next one at once.
    pub(super) fn restart_process(&mut self, number: usize) {
        let start_at = self.machines[number].start_at;
        self.end_process(number, false);
        self.machines[number].start_at = start_at;
    }
}
