//! A cluster of three nodes for tests. Messages arrive at once, and disks need no time.

use alloc::collections::BTreeMap;
use core::num::NonZeroU64;
use core::time::Duration;

use super::{members, ms};
use crate::{
    Accepted, Batch, Damage, HEARTBEAT, Listed, LogTerms, MemberFile, Node, NodeId, OldRecords,
    Output, ProcessId, Proof, RecordId, Start, WaitReason,
};

pub(super) const A: u64 = 1;
pub(super) const B: u64 = 2;
pub(super) const C: u64 = 3;

/// Time in which nodes elect a leader if they need not wait.
pub(super) const SOON: Duration = Duration::from_secs(8);

/// Time after which nodes that have not elected a leader never will.
pub(super) const LONG: Duration = Duration::from_mins(1);

#[derive(Clone)]
pub(super) struct Volume {
    pub(super) file: MemberFile,
    pub(super) log: LogTerms,
}

#[derive(Clone, Copy)]
struct Link {
    term: u64,
    number: u64,
    /// The last record that the leader has sent.
    last: RecordId,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) now: Duration,
    /// The time of day of new processes, at the time 0.
    pub(super) time_of_day: Duration,
    /// Nodes without a volume are empty.
    pub(super) volumes: BTreeMap<u64, Volume>,
    pub(super) running: BTreeMap<u64, Node>,
    /// Running nodes that take no step and receive no message.
    pub(super) paused: Vec<u64>,
    /// The number of the last process or link.
    counter: u64,
    /// The link of each follower.
    links: BTreeMap<u64, Link>,
    /// The nodes that have set records aside.
    pub(super) set_aside: Vec<u64>,
}

impl Cluster {
    /// Returns a running cluster with these voters, which has committed records. Node A leads.
    pub(super) fn new(voters: &[u64]) -> Self {
        let mut cluster = Self::default();
        for node in voters {
            let mut file = MemberFile::new(NodeId(*node));
            file.found(1);
            file.membership.current = members(voters);
            let log = LogTerms::default();
            cluster.volumes.insert(*node, Volume { file, log });
            cluster.start(*node);
        }
        assert_eq!(cluster.leader_after(SOON), Some(A));
        cluster
    }

    /// Starts or restarts a node.
    pub(super) fn start(&mut self, node: u64) {
        self.start_with(node, None, None);
    }

    pub(super) fn start_with(&mut self, node: u64, damage: Option<Damage>, proof: Option<Proof>) {
        self.counter += 1;
        let Volume { file, mut log } = self.volumes[&node].clone();
        if damage.is_some() {
            log = LogTerms::default();
        }
        let start = Start {
            now: self.now,
            election_delay: election_delay(node),
            listed: [A, B, C].map(|node| node.to_string()).to_vec(),
            process: ProcessId(self.counter),
            location: NonZeroU64::new(node),
            time_of_day: self.time_of_day + self.now,
            random: self.counter,
            damage,
            proof,
        };
        self.running.insert(node, Node::start(file, log, start));
        self.links.remove(&node);
    }

    pub(super) fn kill(&mut self, node: u64) {
        self.running.remove(&node);
    }

    pub(super) fn node(&mut self, node: u64) -> &mut Node {
        self.running.get_mut(&node).expect("it runs")
    }

    fn active(&self) -> Vec<u64> {
        let running = self.running.keys().copied();
        running.filter(|it| !self.paused.contains(it)).collect()
    }

    /// Runs the cluster, and returns the node that serves clients then.
    pub(super) fn leader_after(&mut self, duration: Duration) -> Option<u64> {
        let end = self.now + duration;
        while self.now < end {
            self.step();
        }
        let mut active = self.active().into_iter();
        active.find(|node| self.running[node].serves(self.now))
    }

    /// Lets a leader commit a record that every active node then knows to be committed.
    pub(super) fn commit(&mut self, leader: u64) -> RecordId {
        let record = self.append(leader);
        self.leader_after(2 * HEARTBEAT);
        assert!(self.node(leader).committed() >= record.index);
        record
    }

    pub(super) fn append(&mut self, leader: u64) -> RecordId {
        let record = self.node(leader).append(1).expect("it leads");
        self.node(leader).synced(record.index);
        record
    }

    pub(super) fn step(&mut self) {
        self.now += ms(50);
        let now = self.now;
        for number in self.active() {
            for other in [A, B, C] {
                let answer = if !self.volumes.contains_key(&other) {
                    Listed::Empty
                } else if self.active().contains(&other) {
                    Listed::Node(NodeId(other))
                } else {
                    Listed::Silent
                };
                self.node(number).found(now, &other.to_string(), answer);
            }
            let leader = self.node(number).leader();
            let is_refused = leader.is_some_and(|leader| !self.running.contains_key(&leader.0));
            let node = self.node(number);
            if is_refused {
                node.leader_disconnected(now, node.term());
            }
            if node.next_tick().is_some_and(|at| at <= now) {
                node.tick(now, election_delay(number));
            }
            if node.needs_record() {
                self.append(number);
            }
            self.copy_records(number);
            self.handle_outputs(number);
        }
    }

    fn handle_outputs(&mut self, number: u64) {
        let now = self.now;
        while let Some(output) = self.node(number).next_output() {
            match output {
                Output::Save(file) => {
                    self.volumes.get_mut(&number).expect("it runs").file = *file;
                    self.node(number).saved(now);
                }
                Output::Send { to, message } if self.active().contains(&to.0) => {
                    self.node(to.0).receive(now, NodeId(number), message);
                }
                Output::Lead => _ = self.append(number),
                Output::Send { .. } | Output::Resign => {}
            }
        }
        let node = &self.running[&number];
        if node.has_log() {
            self.volumes.get_mut(&number).expect("it runs").log = node.log().clone();
        }
    }

    /// Lets a follower copy all records of its leader.
    fn copy_records(&mut self, follower: u64) {
        let Some(NodeId(leader)) = self.node(follower).leader() else {
            return;
        };
        let Some(mut link) = self.link(follower, leader) else {
            return;
        };
        while let Some(last) = self.node(leader).log().at(link.last.index + 1) {
            let batch = Batch {
                term: link.term,
                link: link.number,
                previous: link.last,
                last,
                members: None,
            };
            match self.node(follower).accept(NodeId(leader), &batch) {
                Accepted::Write | Accepted::Known => link.last = last,
                Accepted::Cut(OldRecords::SetAside) => self.set_aside.push(follower),
                Accepted::Cut(OldRecords::Delete) => {}
                Accepted::Refused => return,
            }
        }
        self.links.insert(follower, link);
        self.node(follower).synced(link.last.index);
    }

    /// Returns the link of a follower to its leader, and starts it if necessary.
    fn link(&mut self, follower: u64, leader: u64) -> Option<Link> {
        let node = &self.running[&follower];
        if leader == follower || !node.has_log() || !self.active().contains(&leader) {
            return None;
        }
        let process = node.process();
        let log = node.log().clone();
        let term = self.node(leader).term();
        if let Some(link) = self.links.get(&follower)
            && link.term == term
        {
            return Some(*link);
        }
        self.counter += 1;
        let number = self.counter;
        let last = self
            .node(leader)
            .connect(NodeId(follower), process, number, &log);
        let last = last.ok()?;
        Some(Link { term, number, last })
    }

    /// Commits a record that only A and C have. Then kills A and B, and pauses C. Returns the record, and the volume of A from
    /// before it.
    pub(super) fn commit_without_b(&mut self) -> (RecordId, Volume) {
        let old = self.volumes[&A].clone();
        self.kill(B);
        let record = self.commit(A);
        self.kill(A);
        self.paused.push(C);
        (record, old)
    }

    pub(super) fn has_record(&mut self, node: u64, record: RecordId) -> bool {
        self.node(node).log().contains(record)
    }

    pub(super) fn reason(&mut self, node: u64) -> Option<WaitReason> {
        Some(self.node(node).waits_for()?.reason)
    }
}

fn election_delay(node: u64) -> Duration {
    ms(900 + 250 * node)
}
