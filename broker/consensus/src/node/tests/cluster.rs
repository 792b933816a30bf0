//! A simulated three-node cluster with an instant network and instant disks.

use alloc::collections::BTreeMap;
use core::num::NonZeroU64;
use core::time::Duration;

use super::{members, ms};
use crate::{
    Accepted, Batch, Corruption, HEARTBEAT, Listed, LogTerms, MemberFile, Node, NodeId, OldRecords,
    Output, ProcessId, Proof, RecordId, Start, WaitReason,
};

pub(super) const A: u64 = 1;
pub(super) const B: u64 = 2;
pub(super) const C: u64 = 3;

/// Long enough for any election that doesn't have to wait for absent nodes.
pub(super) const SOON: Duration = Duration::from_secs(8);

/// Long enough to conclude that no leader will ever be elected.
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
    /// The wall-clock time that corresponds to `now == 0`, for processes started from here on.
    pub(super) time_of_day: Duration,
    /// Each node's volume. A node with no entry counts as [`Listed::Empty`].
    pub(super) volumes: BTreeMap<u64, Volume>,
    pub(super) running: BTreeMap<u64, Node>,
    /// Running nodes that neither tick nor receive messages.
    pub(super) paused: Vec<u64>,
    /// Generates process ids and link numbers.
    counter: u64,
    /// The link of each follower.
    links: BTreeMap<u64, Link>,
    /// The nodes that have quarantined records.
    pub(super) quarantined: Vec<u64>,
}

impl Cluster {
    /// Starts a cluster with these voters, and runs it until A is the leader and has committed records.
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

    pub(super) fn start_with(
        &mut self,
        node: u64,
        corruption: Option<Corruption>,
        proof: Option<Proof>,
    ) {
        self.counter += 1;
        let Volume { file, mut log } = self.volumes[&node].clone();
        if corruption.is_some() {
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
            corruption,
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

    /// Runs the cluster for `duration`, and returns the node that is then serving clients.
    pub(super) fn leader_after(&mut self, duration: Duration) -> Option<u64> {
        let end = self.now + duration;
        while self.now < end {
            self.step();
        }
        let mut active = self.active().into_iter();
        active.find(|node| self.running[node].serves(self.now))
    }

    /// Commits a record on `leader`, and runs until every active node knows that it is committed.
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

    /// Replicates all of the leader's records to `follower`.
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
                Accepted::Cut(OldRecords::Quarantine) => self.quarantined.push(follower),
                Accepted::Cut(OldRecords::Delete) => {}
                Accepted::Refused => return,
            }
        }
        self.links.insert(follower, link);
        self.node(follower).synced(link.last.index);
    }

    /// Returns the follower's link to its leader, opening one if necessary.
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

    /// Commits a record on A and C only, leaving A and B killed and C paused. Returns the record, and a snapshot of A's volume
    /// from before it was written.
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
