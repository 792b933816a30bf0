//! The machines of a cluster, their faults, and the checks after each step.

mod faults;
mod invariants;
mod old_copies;
mod probes;

use std::collections::BTreeMap;
use std::mem;
use std::time::Duration;

use warren_replication::{
    Change, LogTerms, Member, MemberFile, Members, Membership, Node, NodeId, RecordId,
    SharedMember, UNKNOWN_END,
};
use warren_storage::{Disk, FaultyDisk, Options, Random};

use self::faults::{CALM, Fault, HARSH, Planned, choose_faults};
use super::network::{Endpoint, Network};
use super::process::{Environment, MEMBER_FILE, Presence, Process, open_log, read_member_file};
use crate::clients::Clients;
use crate::clock;
use crate::consensus::{Consensus, TIMEOUTS};
use crate::seeds::Coverage;
use crate::shards::{self, SHARDS};

const CLUSTER: u128 = 7;

/// Length of a segment in bytes. It is small, so that the log often completes and deletes segments.
const SEGMENT_LEN: u32 = 8192;

/// Sizes of volumes in bytes. A follower on a small one often lacks more segments than its leader keeps.
const VOLUMES: [u64; 2] = [600_000, 1 << 40];

/// Maximum duration of a disk operation without faults, in milliseconds.
const USUAL_DISK_DELAY: usize = 5;

/// Free space below which publishers are blocked, in bytes.
const SPACE_MIN: u64 = 200_000;

/// Time for a cluster without faults to serve clients and to copy all records.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// Time for a cluster with slow disks to serve clients.
const ELECTION_MAX: Duration = Duration::from_secs(60);

/// Time for which slow disks must not end a leadership.
const LEADERSHIP_MIN: Duration = Duration::from_secs(10);

/// Time without a leader after which a node asks whether it is still a member. It is shorter than in the broker.
const JOIN_AGAIN_AFTER: Duration = Duration::from_secs(5);

struct Machine {
    disk: FaultyDisk,
    process: Option<Process>,
    /// The id of the node, which changes with a new disk.
    node: NodeId,
    /// The reason why the machine has no process yet. A new node with an empty disk asks for membership, or an administrator
    /// removes the node. It then starts again with its old disk.
    change: Option<Change>,
    has_power: bool,
    start_at: Duration,
    /// The synced records of the log.
    durable: LogTerms,
    /// The last committed record that the disk has had.
    had_committed: RecordId,
    /// The last synced record before the node began to replace its log.
    replaced_end: Option<RecordId>,
    /// Difference of the clock to the simulated time.
    clock_offset: Duration,
    /// Speed of the clock in thousandths.
    clock_speed: u32,
    /// Maximum duration of an operation of the log, in milliseconds.
    log_delay: usize,
    /// The same for the member file.
    member_file_delay: usize,
    /// The process does not run until then.
    paused_until: Duration,
    /// Size of the volume in bytes.
    volume: u64,
    /// A snapshot of the volume.
    copy: Option<FaultyDisk>,
    /// True if the disk has changed stored records that are not repaired.
    is_damaged: bool,
    /// True if the disk has lost acknowledged records, and the leader may not know it.
    lost_records: bool,
    /// A committed record that too few other disks have. An old copy of this volume lacks it, and only the process remembers it.
    remembered: Option<RecordId>,
    /// Time at which the last process ended.
    ended_at: Duration,
}

pub(super) struct World {
    random: Random,
    seed: u64,
    network: Network,
    machines: Vec<Machine>,
    clients: Clients,
    /// The process that serves the clients.
    serving: Option<u64>,
    /// The last record whose effects clients may have seen.
    committed: RecordId,
    /// The leader of each term.
    leaders: BTreeMap<u64, NodeId>,
    /// The members since each record that has changed them.
    members: BTreeMap<RecordId, Members>,
    /// Times at which nodes became learners.
    learners: BTreeMap<NodeId, Duration>,
    /// The last committed record that has changed the members.
    members_changed_by: RecordId,
    has_faults: bool,
    /// Average number of steps between two faults.
    fault_interval: usize,
    faults: Vec<Fault>,
    /// Later parts of faults, with their times.
    planned: Vec<(Duration, Planned)>,
    /// True if two nodes want to lead with the vote of a third one. The network isolates the first that succeeds.
    splits_votes: bool,
    /// True if the clients are idle.
    is_quiet: bool,
    /// Number of started processes and opened logs.
    processes: u64,
    replaced_disks: u64,
    /// Nodes that were on lost disks, with the times of their loss.
    lost_nodes: BTreeMap<NodeId, Duration>,
    /// The nodes whose removal an administrator has requested, each with the term of the leader that got the request.
    removals: Vec<(NodeId, u64)>,
    /// True if a volume was replaced by an old copy, whose node may vote twice in a term.
    has_old_copies: bool,
    pub(super) coverage: Coverage,
}

impl Machine {
    fn reset_space(&self) {
        self.disk.set_capacity(self.volume);
    }

    /// Replaces the disk by one that lacks acknowledged records.
    fn replace_disk(&mut self, disk: FaultyDisk) {
        (self.disk, self.copy, self.lost_records) = (disk, None, true);
        (self.durable, self.had_committed, self.replaced_end) = Default::default();
    }
}

impl World {
    pub(super) fn new(seed: u64, machines: usize) -> Self {
        let mut random = Random(seed);
        clock::set_seed(seed);
        let nodes: Vec<NodeId> = (1..=machines as u64).map(NodeId).collect();
        // Some clusters begin with one node, and the others join it.
        let founders = if random.once_in(4) { 1 } else { machines };
        let machine = |node: &NodeId| {
            let disk = FaultyDisk::new(random.pick(&[512, 4096]));
            let mut content = MemberFile::new(*node);
            content.found(CLUSTER);
            content.membership.current.voters = nodes[..founders].to_vec();
            disk.set_contents(MEMBER_FILE, &content.encode().repeat(2));
            Machine {
                disk,
                process: None,
                node: *node,
                change: (node.0 > founders as u64).then_some(Change::Add(*node, machines)),
                has_power: true,
                start_at: Duration::ZERO,
                durable: LogTerms::default(),
                had_committed: RecordId::default(),
                replaced_end: None,
                clock_offset: Duration::from_secs(2 + random.below(100) as u64),
                clock_speed: 990 + random.below(21) as u32,
                log_delay: USUAL_DISK_DELAY,
                member_file_delay: USUAL_DISK_DELAY,
                paused_until: Duration::ZERO,
                // A cluster of two needs both, so a full volume stops it until an administrator enlarges it.
                volume: random.pick(&VOLUMES[usize::from(founders < machines)..]),
                copy: None,
                is_damaged: false,
                lost_records: false,
                remembered: None,
                ended_at: Duration::ZERO,
            }
        };
        let machines = nodes.iter().map(machine).collect();
        Self {
            machines,
            seed,
            network: Network::new(!seed),
            clients: Clients::default(),
            serving: None,
            committed: RecordId::default(),
            leaders: BTreeMap::new(),
            members: BTreeMap::new(),
            learners: BTreeMap::new(),
            members_changed_by: RecordId::default(),
            has_faults: true,
            fault_interval: random.pick(&[HARSH, CALM]),
            faults: choose_faults(&mut random),
            // The volume of a founder without others is the most dangerous copy.
            planned: vec![(
                Duration::from_millis(random.below(1_000) as u64),
                Planned::Copy(0),
            )],
            splits_votes: false,
            is_quiet: false,
            processes: 0,
            replaced_disks: 0,
            lost_nodes: BTreeMap::new(),
            removals: Vec::new(),
            has_old_copies: false,
            coverage: Coverage::default(),
            random,
        }
    }

    /// Simulates a cluster with faults. Then ends all faults, and checks that no confirmed message is lost.
    pub(super) fn run(&mut self, mut steps: usize) {
        while steps > 0 || self.awaits_leader() {
            steps = steps.saturating_sub(1);
            if self.awaits_leader() && self.serving().is_none() {
                // The leader has resigned before it could inform the node with an old copy, so the record can get lost.
                return self.coverage.add("undecided", 1);
            }
            let is_late = self.network.now > RECOVERY_MAX;
            assert!(!is_late, "a node hears no leader: {}", self.describe());
            self.cause_faults();
            self.step();
            if let Some(leader) = self.serving()
                && !self.is_quiet
                && self.random.once_in(2)
            {
                let has_space = self.has_space();
                self.with_clients(leader, |clients, leader, random| {
                    clients.act(leader, has_space && leader.accepts_messages(), random);
                });
            }
        }
        self.end_faults();
        self.check_recovery();
    }

    fn step(&mut self) {
        self.network.now += Duration::from_millis(1 + self.random.below(15) as u64);
        for machine in 0..self.machines.len() {
            self.start_process(machine);
            self.join_again(machine);
            self.step_process(machine);
        }
        if let Some(leader) = self.check_leaders()
            && self.has_faults
            && (self.random.once_in(self.fault_interval / 2) || mem::take(&mut self.splits_votes))
        {
            self.isolate(leader);
        }
        self.serve();
        self.check_newest_leader();
        let probed = self.random.below(4 * self.machines.len());
        if probed < self.machines.len() {
            self.probe_votes(probed);
            self.probe_lease(probed);
        }
    }

    fn start_process(&mut self, number: usize) {
        let machine = &self.machines[number];
        let is_due = machine.process.is_none() && machine.start_at <= self.network.now;
        if !is_due || !self.change_members(number) {
            return;
        }
        let options = self.options();
        let endpoint = Endpoint {
            machine: number,
            process: self.processes,
        };
        let (machines, now) = (self.machines.len(), self.local_time(number));
        let machine = &mut self.machines[number];
        let started = Process::start(&machine.disk, endpoint, options, machines, now);
        machine.reset_space();
        let Some(mut process) = started else {
            return;
        };
        if process.log().is_some() {
            let end = process.durable.end();
            assert!(
                end >= machine.durable.end(),
                "machine {number} has lost synced records"
            );
            assert!(
                process.view().term >= end.term,
                "machine {number} begins in an earlier term than its log"
            );
        } else if machine.is_damaged {
            process.durable.clone_from(&machine.durable);
        }
        machine.has_power = true;
        machine.process = Some(process);
    }

    /// Lets the leader add or remove the node of a machine. Returns whether the process can start.
    fn change_members(&mut self, number: usize) -> bool {
        let Some(change) = self.machines[number].change.clone() else {
            return true;
        };
        for other in 0..self.machines.len() {
            // An only voter may need to know the new node before it leads.
            if let (Change::Add(node, _), Some(process)) = (&change, self.process(other))
                && self.network.reaches(number, other)
            {
                process.consensus.step(|it| it.learn_members(*node, None));
            }
        }
        let Some((leader, is_done)) = self.request(number, &change) else {
            return false;
        };
        match change {
            Change::Remove(node, _) => self.removals.push((node, leader.view().term)),
            // The answer can get lost.
            Change::Add(..) if is_done && self.random.once_in(3) => return false,
            Change::Add(node, _) if is_done => {
                let mut content = MemberFile::new(node);
                content.join(CLUSTER, 0, leader.membership());
                let disk = &self.machines[number].disk;
                disk.set_contents(MEMBER_FILE, &content.encode().repeat(2));
            }
            _ => {}
        }
        if is_done {
            self.machines[number].change = None;
            self.coverage.add("changed members", 1);
        }
        is_done
    }

    /// Sends a change to the leader, if the machine `number` reaches it. Returns the leader, and whether the change is complete.
    fn request(&mut self, number: usize, change: &Change) -> Option<(Consensus, bool)> {
        let leader = self.reachable_leader(number)?;
        clock::set(self.local_time(leader));
        let leader = self.machines[leader].process.as_mut()?;
        Some((leader.consensus.clone(), leader.change_members(change)))
    }

    /// Returns the process of a machine, and sets its clock.
    fn process(&self, number: usize) -> Option<&Process> {
        clock::set(self.local_time(number));
        self.machines[number].process.as_ref()
    }

    /// Returns the process that serves clients, and sets its clock.
    fn leader(&mut self) -> Option<&Process> {
        self.serving().and_then(|leader| self.process(leader))
    }

    /// Returns the machine that serves clients, if `number` reaches it.
    fn reachable_leader(&mut self, number: usize) -> Option<usize> {
        let leader = self.serving()?;
        self.network.reaches(number, leader).then_some(leader)
    }

    /// Adds a node again that is no member any more. See `broker/src/cluster/joining.rs`.
    fn join_again(&mut self, number: usize) {
        let Some(process) = self.process(number) else {
            return;
        };
        let is_silent = process.consensus.read(Member::silence) >= JOIN_AGAIN_AFTER;
        let is_new = process.known_commit.is_none();
        let change = Change::Add(process.node, self.machines.len());
        if is_silent || is_new && self.random.once_in(20) {
            self.request(number, &change);
        }
    }

    /// Returns the settings for the next log.
    fn options(&mut self) -> Options {
        self.processes += 1;
        Options {
            cluster_id: CLUSTER,
            segment_len: SEGMENT_LEN,
            first_segment_len: SEGMENT_LEN,
            reserve: SEGMENT_LEN.into(),
            has_spare_segment: true,
            epoch_seed: (self.seed << 32) + (self.processes << 16),
            ..Options::default()
        }
    }

    fn local_time(&self, machine: usize) -> Duration {
        let machine = &self.machines[machine];
        machine.clock_offset + self.network.now * machine.clock_speed / 1_000
    }

    fn step_process(&mut self, number: usize) {
        let now = self.local_time(number);
        let presence = |machine: &Machine| match &machine.process {
            Some(process) => process.presence(),
            None if machine.has_power => Presence::NoProcess,
            None => Presence::Off,
        };
        let machines: Vec<Presence> = self.machines.iter().map(presence).collect();
        let machine = &mut self.machines[number];
        let is_paused = machine.paused_until > self.network.now;
        let Some(process) = machine.process.as_mut().filter(|_| !is_paused) else {
            return;
        };
        let (installed, known_commit) = (self.coverage.of("installed"), process.known_commit);
        let had_stored_end = process.consensus.node(Node::stored_end).is_some();
        process.step(&mut Environment {
            network: &mut self.network,
            random: &mut self.random,
            machines: &machines,
            now,
            log_delay: machine.log_delay,
            member_file_delay: machine.member_file_delay,
            committed: self.committed,
            coverage: &mut self.coverage,
        });
        let has_voted = mem::take(&mut process.has_voted);
        let stored_end = process.consensus.node(Node::stored_end);
        assert!(
            had_stored_end || stored_end.is_none() || stored_end >= known_commit,
            "machine {number} forgets {known_commit:?} with its log"
        );
        self.check_process(number);
        if installed < self.coverage.of("installed") {
            self.check_power_cut(number);
        }
        self.end_after_step(number, has_voted);
    }

    /// Ends a process that has to start again, and others at moments that are dangerous for the cluster.
    fn end_after_step(&mut self, number: usize, has_voted: bool) {
        let machine = &self.machines[number];
        let Some(process) = &machine.process else {
            return;
        };
        let (copies_files, must_restart) = (process.log().is_none(), process.ends());
        let changed_by = process.consensus.membership().changed_by;
        let is_saved = process.saved.membership.changed_by == changed_by;
        let changes_members = !is_saved || !has(&process.durable, changed_by);
        // A process on a slow disk ends later.
        let pause = if machine.log_delay > 100 { 200 } else { 8 };

        if has_voted && self.has_faults && self.random.once_in(self.fault_interval / 2) {
            // The node must not vote again in this term.
            self.restart_process(number);
        } else if (copies_files || changes_members)
            && self.has_faults
            && self.random.once_in(2 * self.fault_interval)
        {
            // It must not vote with a part of the copied log, or with the wrong members.
            self.end_process(number, true);
        } else if must_restart && self.random.once_in(pause) {
            self.end_process(number, false);
        }
    }

    /// Ends a process, and cuts the power of its machine if `has_no_power`. A process that alone remembers a committed record
    /// continues.
    fn end_process(&mut self, number: usize, has_no_power: bool) {
        let random = &mut self.random;
        let machine = &mut self.machines[number];
        if machine.must_remember() && !machine.process.as_ref().is_some_and(Process::ends) {
            return;
        }
        if let Some(process) = machine.process.take() {
            self.network.end_process(process.endpoint);
            // The next process does not know of a copy that was not saved.
            machine.replaced_end = process.saved.stored_end.and(machine.replaced_end);
        }
        machine.disk = match random.below(4) {
            _ if !has_no_power => machine.disk.restart(),
            0 => machine.disk.crash(&mut |_| 0),
            1 => machine.disk.crash(&mut |outcomes| outcomes - 1),
            _ => machine.disk.crash(&mut |outcomes| random.below(outcomes)),
        };
        machine.has_power = !has_no_power;
        machine.ended_at = self.network.now;
        let pause = if random.once_in(3) { 3_000 } else { 100 };
        machine.start_at = self.network.now + Duration::from_millis(random.below(pause) as u64);
    }

    /// Returns a machine whose node is a learner, and whose loss the cluster tolerates.
    fn learner(&mut self) -> Option<usize> {
        let members = self.leader()?.consensus.members();
        let mut machines = self.machines.iter();
        let learner = machines.position(|machine| members.learners.contains(&machine.node));
        // The leader may just let it vote. Two voters need each other, and two lost voters need an administrator.
        let has_lost_one = self.machines.iter().any(|machine| machine.change.is_some());
        learner.filter(|_| members.voters.len() > 1 && !has_lost_one)
    }

    /// Returns whether the nodes of all machines are the voters, and the last change is committed.
    fn has_all_voters(&mut self) -> bool {
        let leader = self.leader().filter(|it| it.view().can_change_members);
        let members = leader.map(|it| it.consensus.members()).unwrap_or_default();
        let mut nodes = self.machines.iter().map(|machine| machine.node);
        members.all().count() == nodes.len() && nodes.all(|node| members.voters.contains(&node))
    }

    /// Returns the machine that serves clients.
    fn serving(&mut self) -> Option<usize> {
        let mut serving = (0..self.machines.len()).filter(|number| {
            let now = self.local_time(*number);
            let machine = &mut self.machines[*number];
            let process = machine.process.as_mut();
            machine.paused_until <= self.network.now
                && process
                    .is_some_and(|process| process.has_lease(now) && process.serving().is_some())
        });
        let first = serving.next();
        assert_eq!(serving.next(), None, "two nodes serve clients");
        first
    }

    /// Lets the clients use a leader.
    fn with_clients<T>(
        &mut self,
        machine: usize,
        action: impl FnOnce(&mut Clients, &mut crate::leader::Leader, &mut Random) -> T,
    ) -> Option<T> {
        let process = self.machines[machine].process.as_mut()?;
        clock::set(Duration::ZERO);
        let leader = process.serving()?;
        Some(action(&mut self.clients, leader, &mut self.random))
    }

    /// Lets the shards of the leader work.
    fn serve(&mut self) {
        let Some(machine) = self.serving() else {
            return;
        };
        let process = self.machines[machine].process.as_ref();
        let process = process.map(|process| process.endpoint.process);
        if self.serving != process {
            self.serving = process;
            self.coverage.add("leaders", 1);
            self.clients.begin_session();
        }
        let makes_checkpoint = self.random.once_in(20);
        let checkpoints = self.with_clients(machine, |clients, leader, random| {
            for shard in SHARDS {
                while !random.once_in(8)
                    && let Some(result) = leader.handle_signal(shard)
                {
                    clients.handle(leader, result);
                }
                leader.propose(shard, random.once_in(4));
            }
            if !makes_checkpoint {
                return false;
            }
            leader.begin_checkpoint();
            while leader.request_snapshot() {}
            let (compacted, meanwhile) = (random.next_u64(), random.next_u64());
            let is_compacted = |segment: &u32| compacted >> (segment % 64) & 1 == 1;
            leader.finish_checkpoint(is_compacted, meanwhile).is_some()
        });
        self.coverage
            .add("checkpoints", usize::from(checkpoints == Some(true)));
        if makes_checkpoint {
            let machine = &mut self.machines[machine];
            if let Some(process) = &mut machine.process {
                process.update_durable();
                machine.durable.clone_from(&process.durable);
            }
        }
    }

    /// Checks that the cluster recovers without faults, and has all confirmed messages.
    fn check_recovery(&mut self) {
        let end = self.network.now + RECOVERY_MAX;
        let mut is_drained = false;
        while !(is_drained && self.is_equal() && self.is_intact() && self.has_all_voters()) {
            assert!(
                self.network.now < end,
                "the cluster does not recover: {}",
                self.describe()
            );
            self.step();
            if let Some(machine) = self.serving() {
                is_drained = self.with_clients(machine, |clients, leader, _| clients.drain(leader))
                    == Some(true);
            }
        }
        self.clients.check_all_delivered();
        self.check_states();
        self.coverage.add("clusters", 1);
        self.coverage
            .add("seconds", self.network.now.as_secs() as usize);
        self.clients.count_into(&mut self.coverage);
    }

    /// Checks that a cluster without other faults elects a leader although its disks are slow, and keeps it.
    pub(super) fn check_slow_disks(&mut self) {
        self.end_faults();
        for machine in &mut self.machines {
            machine.log_delay = self.random.pick(&[USUAL_DISK_DELAY, 1_000, 4_000]);
            machine.member_file_delay = self.random.pick(&[machine.log_delay, 2_000]);
        }
        while self.serving().is_none() {
            self.step();
            assert!(
                self.network.now < ELECTION_MAX,
                "no leader: {}",
                self.describe()
            );
        }
        let (leader, end) = (self.serving(), self.network.now + LEADERSHIP_MIN);
        while self.network.now < end {
            self.step();
            assert_eq!(self.serving(), leader, "{}", self.describe());
        }
    }

    /// Checks that every node would begin its leadership with the same queues.
    fn check_states(&mut self) {
        let mut states = Vec::new();
        for number in 0..self.machines.len() {
            let left = self.machines[number].disk.restart();
            states.push(shards::state(&left, self.options()).after_new_term());
        }
        let are_equal = states.iter().all(|state| *state == states[0]);
        assert!(are_equal, "the nodes have different queues: {states:?}");
    }

    /// Cuts the power of a copy of a machine's disk. It must open with all synced records.
    fn check_power_cut(&mut self, number: usize) {
        let options = self.options();
        let machine = &self.machines[number];
        let log = machine.process.as_ref().and_then(Process::log);
        if machine.is_damaged || log.is_none() {
            return;
        }
        let left = machine.disk.crash(&mut |_| 0);
        let log = open_log(&left, options, &mut Membership::default());
        let log = log.expect("the copy of the disk has free space");
        let (found, synced) = (log.last(), machine.durable.end());
        assert!(
            found >= synced,
            "machine {number} loses {synced} and has only {found}"
        );
    }

    /// Returns whether all nodes have the same records. The last one may be a mark, which is not synced.
    fn is_equal(&self) -> bool {
        let ends = self.machines.iter().map(|machine| {
            let last = machine.process.as_ref()?.log()?.last();
            (machine.durable.end().index + 1 >= last.index).then_some(last)
        });
        let ends: Vec<Option<RecordId>> = ends.collect();
        ends[0].is_some() && ends.iter().all(|end| *end == ends[0])
    }

    fn is_intact(&self) -> bool {
        self.machines.iter().all(|machine| !machine.is_damaged)
    }

    /// Returns whether no volume is nearly full. Publishers are blocked otherwise.
    fn has_space(&self) -> bool {
        let spaces = self.machines.iter().map(|machine| machine.disk.space());
        spaces.flatten().all(|space| space.available > SPACE_MIN)
    }

    fn describe(&self) -> String {
        let machines = self.machines.iter().map(|machine| {
            let process = machine.process.as_ref();
            let member = process.map(|process| {
                let read = |member: &Member| format!("{:?}, {:?}", member.view(), member.node());
                process.consensus.read(read)
            });
            let end = machine.durable.end();
            format!(
                "\n{:?}, {:?}, synced up to {end}: {member:?}",
                machine.node, machine.change
            )
        });
        machines.collect()
    }
}

/// Returns whether a log contains a record. The log may have deleted it after a checkpoint.
fn has(log: &LogTerms, record: RecordId) -> bool {
    record.index <= log.oldest().index || log.contains(record)
}
