//! The machines of a cluster, their faults, and the checks after each step.
//!
//! The only limit on faults is that of `broker/consensus/spec/README.md`: one of three volumes is bad at a time, or two of
//! five. The world knows more than any node. It decides whether a run has entered the *remaining case* of the specification,
//! which may lose confirmed records.
//!
//! Modules, in reading order:
//! - [`machine`]: starts and ends processes;
//! - [`faults`], [`volumes`]: single faults of machines, the network and volumes;
//! - [`scenarios`]: sequences of faults that chance rarely produces;
//! - [`ledger`]: the leaders and commits that have really happened;
//! - [`rules`]: checks of Raft and of the six rules against the ledger;
//! - [`members`], [`probes`]: checks of the members, and of the votes that nodes would give;
//! - [`person`]: the remedies that the messages of nodes ask for;
//! - [`availability`]: checks of the time until a cluster serves clients.

mod availability;
mod faults;
mod ledger;
mod machine;
mod members;
mod person;
mod probes;
mod rules;
mod scenarios;
mod volumes;

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::sync::LazyLock;
use std::time::Duration;
use std::{env, mem};

use warren_replication::{Event, Member, MemberFile, Node, NodeId, RecordId, SharedMember};
use warren_storage::{Disk, Options, Random};

pub(super) use self::faults::fault_names;
use self::faults::{Fault, choose_faults};
use self::ledger::Ledger;
use self::machine::Machine;
use self::members::MemberHistory;
use self::person::SavedRecords;
use super::network::Network;
use super::process::{Environment, Presence, Process, Report, write_member_file};
use crate::clients::Clients;
use crate::leader::Leader;
use crate::seeds::Coverage;
use crate::shards::{self, SHARDS};

const CLUSTER: u128 = 7;

/// Length of a segment in bytes. It is small, so that the log often completes and deletes segments.
const SEGMENT_LEN: u32 = 12_288;

/// Sizes of volumes in bytes. A follower on a small one often lacks more segments than its leader keeps.
const VOLUMES: [u64; 2] = [900_000, 1 << 40];

/// Free space below which publishers are blocked, in bytes.
const SPACE_MIN: u64 = 200_000;

/// Election timeouts in seconds. With short ones, more faults meet an election.
const ELECTION_TIMEOUTS: [u64; 4] = [1, 1, 2, 5];

/// Number of scenarios in a run.
const SCENARIOS: usize = 4;

/// Time for a cluster without faults to serve clients and to copy all records.
const RECOVERY_MAX: Duration = Duration::from_secs(90);

/// Time without a leader after which steps are longer, so that waits cost little CPU time.
const LONG_STEPS_AFTER: Duration = Duration::from_secs(3);

/// True if the variable `WARREN_TRACE` is set. The simulation then prints its faults and the events of all nodes.
static IS_TRACED: LazyLock<bool> = LazyLock::new(|| env::var_os("WARREN_TRACE").is_some());

pub(super) struct World {
    random: Random,
    seed: u64,
    network: Network,
    machines: Vec<Machine>,
    /// The machines as others see them.
    presences: Vec<Presence>,
    /// Number of machines in the configuration. The others do not run yet.
    listed: usize,
    clients: Clients,
    /// The last process that has served the clients.
    session: Option<Session>,
    /// All processes that have served the clients.
    sessions: BTreeSet<u64>,
    ledger: Ledger,
    members: MemberHistory,
    saved_records: SavedRecords,
    /// The faults of this run, each as often as its frequency.
    faults: Vec<Fault>,
    /// Average number of steps between two random faults. `None`: there are none now.
    fault_interval: Option<usize>,
    /// Time at which all faults have ended.
    healed_at: Option<Duration>,
    /// True if the network isolates the next leader at its election.
    isolates_next_leader: bool,
    /// True if the clients are idle.
    is_quiet: bool,
    /// A shard of the leader that writes no entries. No checkpoint begins meanwhile.
    late_shard: Option<u16>,
    /// The last number of a process, a log or a node.
    counter: u64,
    pub(super) coverage: Coverage,
}

/// The connection of the clients to a leader.
#[derive(Clone, Copy)]
struct Session {
    process: u64,
    /// The last record whose effects the clients may have seen.
    seen: RecordId,
    /// Time at which the leader last served them.
    served_at: Duration,
}

impl World {
    /// Creates `count` machines. The first `founders` are the voters, and the others join them.
    pub(super) fn new(seed: u64, count: usize, founders: usize) -> Self {
        let mut random = Random(seed);
        let nodes: Vec<NodeId> = (1..=founders as u64).map(NodeId).collect();
        let mut machines = Vec::new();
        for number in 0..count {
            let mut machine = Machine::new(random.pick(&VOLUMES), &mut random);
            if let Some(node) = nodes.get(number) {
                let mut content = MemberFile::new(*node);
                content.found(CLUSTER);
                content.membership.current.voters.clone_from(&nodes);
                content.may_lead_alone = founders == 1;
                write_member_file(&machine.disk, &content);
                machine.node = Some(*node);
            }
            machines.push(machine);
        }
        Self {
            machines,
            presences: (0..count).map(|_| Presence::Off).collect(),
            listed: count,
            seed,
            network: Network::new(!seed),
            clients: Clients::default(),
            session: None,
            sessions: BTreeSet::new(),
            ledger: Ledger::default(),
            members: MemberHistory::new(&nodes),
            saved_records: SavedRecords::default(),
            faults: choose_faults(&mut random),
            fault_interval: None,
            healed_at: None,
            isolates_next_leader: false,
            is_quiet: false,
            late_shard: None,
            counter: count as u64,
            coverage: Coverage::default(),
            random,
        }
    }

    /// Simulates a cluster with faults. Then ends all faults, and checks that the cluster recovers.
    pub(super) fn run(&mut self) {
        self.clients.fixed_len = self.random.once_in(4).then_some(200);
        // Safety must not depend on equal settings.
        for machine in &mut self.machines {
            machine.election_timeout = Duration::from_secs(self.random.pick(&ELECTION_TIMEOUTS));
        }
        if !self.members.has_grown {
            self.begin_with_one_node();
        }
        for _ in 0..SCENARIOS {
            self.run_scenario();
        }
        self.end_faults();
        self.check_recovery();
    }

    /// Checks a checkpoint while one shard has consumed shared messages, and another has not stored its links to them.
    pub(super) fn check_late_shard(&mut self) {
        self.end_faults();
        self.late_shard = Some(self.random.pick(&SHARDS));
        self.wait_for_next_leader(10_000);
        self.pass(2_000);
        for _ in 0..200 {
            self.step();
            self.with_clients(|clients, leader, _| clients.drain(leader));
        }
        self.with_clients(|_, leader, _| {
            leader.begin_checkpoint();
            while leader.request_snapshot() {}
        });
        self.late_shard = None;
        self.is_quiet = true;
        self.pass(2_000);
        // The next leader reads the messages from the log.
        if let Some(leader) = self.serving() {
            self.restart_process(leader);
        }
        self.check_recovery();
    }

    /// Lets `millis` milliseconds pass.
    fn pass(&mut self, millis: usize) {
        self.pass_until(millis, |_| false);
    }

    /// Lets time pass until a condition is met, but at most `millis` milliseconds. Returns whether it is met.
    fn pass_until(&mut self, millis: usize, condition: impl Fn(&Self) -> bool) -> bool {
        let end = self.network.now + Duration::from_millis(millis as u64);
        while !condition(self) {
            if self.network.now >= end {
                return false;
            }
            self.cause_random_fault();
            self.step();
            if !self.is_quiet && self.random.once_in(2) {
                self.let_clients_act();
            }
        }
        true
    }

    fn step(&mut self) {
        let served_at = self.session.map_or(Duration::ZERO, |it| it.served_at);
        let is_waiting = served_at + LONG_STEPS_AFTER < self.network.now;
        let millis = 1 + self.random.below(if is_waiting { 80 } else { 15 });
        self.network.advance(Duration::from_millis(millis as u64));
        let now = self.network.now;
        for (machine, presence) in self.machines.iter_mut().zip(&mut self.presences) {
            machine.set_time(now);
            *presence = machine.presence(now);
        }
        for number in 0..self.listed {
            if self.machines[number].paused_until <= now {
                self.start_process(number);
                self.join_again(number);
                self.step_process(number);
            }
        }
        self.serve();
        self.apply_remedies();
        let probed = self.random.below(4 * self.machines.len());
        if probed < self.machines.len() {
            self.probe_votes(probed);
            self.probe_lease(probed);
        }
    }

    fn step_process(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let Some(process) = &mut machine.process else {
            return;
        };
        let changes = machine.disk.changes();
        let checkpoint = process.log().map(|log| log.checkpoint());
        let had_log = process.consensus.node(Node::has_log);
        process.step(&mut Environment {
            network: &mut self.network,
            random: &mut self.random,
            machines: &self.presences,
            listed: self.listed,
            log_delay: machine.log_delay,
            member_file_delay: machine.member_file_delay,
            coverage: &mut self.coverage,
        });
        let has_new_checkpoint = machine.disk.changes() > changes
            && checkpoint != process.log().map(|log| log.checkpoint());
        let replaces_log = had_log && !process.consensus.node(Node::has_log);
        let reports = mem::take(&mut process.reports);
        if replaces_log {
            self.check_replaced_log(number);
        }
        for report in &reports {
            if matches!(report, Report::Event(Event::LeaseRenewed { .. }, _)) {
                self.coverage.add("renewed leases", 1);
            }
        }
        self.check_step(number, &reports);
        if has_new_checkpoint && self.random.once_in(4) {
            self.check_power_cut(number);
        }
        self.end_after_step(number, &reports);
    }

    /// Returns the process of a machine, unless a person has continued the cluster without its node.
    fn process(&self, number: usize) -> Option<&Process> {
        let process = self.machines[number].process.as_ref()?;
        (process.saved.generation == self.ledger.generation).then_some(process)
    }

    /// Returns the machine that serves clients.
    fn serving(&self) -> Option<usize> {
        let mut serving = None;
        for (number, machine) in self.machines.iter().enumerate() {
            if machine.paused_until > self.network.now
                || !self.process(number).is_some_and(Process::serves)
            {
                continue;
            }
            // An old volume also has old voters, whose majority can miss that of the current ones.
            assert!(
                serving.is_none() || self.ledger.is_remaining_case,
                "two nodes serve clients: {}",
                self.describe()
            );
            serving = Some(number);
        }
        serving
    }

    /// Returns the process that serves clients.
    fn leader(&self) -> Option<&Process> {
        self.process(self.serving()?)
    }

    /// Returns the settings for the next log.
    fn options(&mut self) -> Options {
        self.counter += 1;
        Options {
            cluster_id: CLUSTER,
            segment_len: SEGMENT_LEN,
            first_segment_len: SEGMENT_LEN,
            reserve: SEGMENT_LEN.into(),
            has_spare_segment: true,
            epoch_seed: (self.seed << 32) + (self.counter << 16),
            ..Options::default()
        }
    }

    /// Lets the clients use the leader of their session.
    fn with_clients<T>(
        &mut self,
        action: impl FnOnce(&mut Clients, &mut Leader, &mut Random) -> T,
    ) -> Option<T> {
        let number = self.serving()?;
        let disks = self.machines.iter().map(|it| it.disk.clone()).collect();
        let process = self.machines[number].process.as_mut()?;
        if self.session?.process != process.endpoint.process {
            return None;
        }
        let leader = process.serving()?;
        leader.bodies.others = disks;
        let result = action(&mut self.clients, leader, &mut self.random);
        self.ledger.confirmed.extend(leader.released.drain(..));
        let corrupt = mem::take(&mut leader.bodies.corrupt);
        if corrupt > 0 {
            self.coverage.add("corrupt messages", corrupt);
        }
        Some(result)
    }

    fn let_clients_act(&mut self) {
        let spaces = self.machines.iter().map(|machine| machine.disk.space());
        let has_space = spaces.flatten().all(|space| space.available > SPACE_MIN);
        self.with_clients(|clients, leader, random| {
            clients.act(leader, has_space && leader.accepts_messages(), random);
        });
    }

    /// Lets the shards of the leader work.
    fn serve(&mut self) {
        let Some(number) = self.serving() else {
            return;
        };
        self.connect_clients(number);
        let late_shard = self.late_shard;
        let makes_checkpoint = self.random.once_in(30) && late_shard.is_none();
        let is_slow = self.machines[number].log_delay > 100;
        let has_made_one = self.with_clients(|clients, leader, random| {
            for shard in SHARDS {
                while !random.once_in(8)
                    && let Some(result) = leader.handle_signal(shard)
                {
                    clients.handle(leader, result);
                }
                if late_shard != Some(shard) {
                    leader.propose(shard, random.once_in(4));
                }
            }
            if !makes_checkpoint {
                return false;
            }
            leader.begin_checkpoint();
            while leader.request_snapshot() {}
            let compacted = random.next_u64();
            let is_compacted = |segment: &u32| compacted >> (segment % 64) & 1 == 1;
            // A slow disk must not sync records at the speed of the checkpoint.
            let meanwhile = if is_slow { 0 } else { random.next_u64() };
            leader.finish_checkpoint(is_compacted, meanwhile).is_some()
        });
        if has_made_one == Some(true) {
            self.coverage.add("checkpoints", 1);
        }
        if let Some(process) = &mut self.machines[number].process
            && let Some(session) = &mut self.session
        {
            session.seen = process.consensus.read(Member::last_released);
            session.served_at = self.network.now;
            if makes_checkpoint {
                process.update_durable();
                self.check_step(number, &[]);
            }
        }
    }

    /// Connects the clients to the process of a machine, unless they already use it.
    fn connect_clients(&mut self, number: usize) {
        let Some(leader) = self.process(number) else {
            return;
        };
        let process = leader.endpoint.process;
        let end = leader.consensus.last();
        if self.session.is_some_and(|it| it.process == process) {
            return;
        }
        if !self.sessions.insert(process) {
            // Its shards still have the connections of the clients.
            assert!(self.ledger.is_remaining_case, "an old leader serves again");
            return self.restart_process(number);
        }
        // Outside of the remaining case, the check of the election has excluded this.
        if self.ledger.is_remaining_case
            && let Some(session) = self.session
            && !self.ledger.contains(end, session.seen)
        {
            self.clients.accept_loss();
        }
        let leader = self.machines[number].process.as_mut();
        if leader
            .and_then(Process::serving)
            .is_some_and(|it| it.has_skipped_corruption)
        {
            assert!(
                self.ledger.has_accepted_loss,
                "a leader serves without corrupt records"
            );
            self.clients.accept_loss();
        }
        self.session = Some(Session {
            process,
            seen: end,
            served_at: self.network.now,
        });
        self.coverage.add("leaders", 1);
        self.clients.begin_session();
    }

    /// Checks that the cluster recovers without faults, and has all confirmed messages.
    fn check_recovery(&mut self) {
        let end = self.network.now + RECOVERY_MAX;
        let mut is_drained = false;
        while !(is_drained && self.is_healthy() && self.has_equal_logs()) {
            assert!(
                self.network.now < end,
                "the cluster does not recover: {}",
                self.describe()
            );
            self.step();
            is_drained =
                self.with_clients(|clients, leader, _| clients.drain(leader)) == Some(true);
        }
        self.clients.check_all_delivered();
        self.check_states();
        (0..self.machines.len()).for_each(|number| self.save_quarantined(number));
        self.check_lost_records(&[self.machines[0].durable]);
        self.coverage.add("clusters", 1);
        self.coverage
            .add("seconds", self.network.now.as_secs() as usize);
        self.clients.count_into(&mut self.coverage);
    }

    /// Returns whether a leader serves clients, and all machines have proven voters with good volumes.
    fn is_healthy(&self) -> bool {
        let Some(leader) = self.leader() else {
            return false;
        };
        let members = leader.consensus.members();
        let is_good = |number| self.is_proven_voter(number) && !self.machines[number].is_bad;
        leader.view().can_change_members
            && members.all().count() == self.machines.len()
            && members.learners.is_empty()
            && (0..self.machines.len()).all(is_good)
    }

    /// Returns whether all nodes have the same records. The last one may be a mark, which is not synced.
    fn has_equal_logs(&self) -> bool {
        let mut ends = BTreeSet::new();
        for machine in &self.machines {
            match machine.process.as_ref().and_then(Process::log) {
                Some(log) if machine.durable.index + 1 >= log.last().index => {
                    ends.insert(log.last())
                }
                _ => return false,
            };
        }
        ends.len() == 1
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

    /// Prints an event of a machine, if that is [requested](IS_TRACED).
    fn trace(&self, number: usize, event: &dyn Debug) {
        if *IS_TRACED {
            let machine = &self.machines[number];
            let node = machine.node.map_or(0, |node| node.0);
            eprintln!(
                "{:7.3} s, machine {number}, node {node}, synced {}: {event:?}",
                self.network.now.as_secs_f64(),
                machine.durable
            );
        }
    }

    fn describe(&self) -> String {
        let lines: Vec<String> = self.machines.iter().map(Machine::describe).collect();
        format!("\n{}", lines.join("\n"))
    }
}
