//! Clusters under mixed load, whose nodes are killed, paused and disconnected. The soak repeats these faults for hours.

use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use warren_storage::Random;
use warren_testkit::Cluster;
use warren_testkit::sample::sample_size;

use crate::kills::CONFIG;
use crate::load::MixedLoad;
use crate::shared_state::start_seed;

/// Confirmed copies before each fault, and during a fault that leaves a majority of the nodes connected.
pub(crate) const PROGRESS: u64 = 500;

/// With this setting, about half of the interruptions below [`INTERRUPTION_MILLIS`] end a leadership.
const ELECTION_TIMEOUT: &str = "election_timeout_seconds = 2";

/// Maximum length of a pause, or of a partition that does not wait for the next leader.
const INTERRUPTION_MILLIS: usize = 4_000;

/// A cluster with clients that use all of its nodes.
pub(crate) struct Trial {
    pub(crate) cluster: Cluster,
    load: MixedLoad,
    pub(crate) random: Random,
    /// The longest time in which clients received [`PROGRESS`] confirms after the beginning of a fault.
    slowest: Duration,
}

impl Trial {
    pub(crate) fn start(cluster: Cluster, seed: u64) -> Result<Self> {
        Ok(Self {
            load: MixedLoad::start(cluster.addresses())?,
            cluster,
            random: Random(seed),
            slowest: Duration::ZERO,
        })
    }

    /// Waits until the cluster works, and for a random time.
    pub(crate) fn wait_for_next_fault(&mut self) -> Result<()> {
        self.cluster.wait_until_repaired()?;
        self.load.shared.brokers_run(self.cluster.addresses());
        self.load.wait_for_confirms(PROGRESS)?;
        thread::sleep(Duration::from_millis(self.random.below(300) as u64));
        self.load.shared.fault_begins();
        Ok(())
    }

    /// Checks that the other nodes continue during a fault.
    pub(crate) fn check_majority(&mut self) -> Result<()> {
        let duration = self.load.wait_for_confirms(PROGRESS);
        let duration = duration.with_context(|| self.cluster.last_lines())?;
        self.slowest = self.slowest.max(duration);
        Ok(())
    }

    /// Stops the clients, checks their messages, and describes the result.
    pub(crate) fn stop(self) -> Result<String> {
        self.cluster.wait_until_repaired()?;
        self.load.shared.brokers_run(self.cluster.addresses());
        let leader = self.cluster.node(self.cluster.leader()?)?;
        let verdict = self.load.stop(leader.address).with_context(|| {
            let queues = leader
                .api("/api/queues?columns=name,consumers,messages_ready,messages_unacknowledged");
            format!(
                "queues of the leader: {queues:?}\n{}",
                self.cluster.last_lines()
            )
        })?;
        ensure!(verdict.is_good(), "{verdict:?}");
        let slowest = self.slowest;
        Ok(format!(
            "{verdict}; clients waited {slowest:?} at most for {PROGRESS} confirms"
        ))
    }

    /// Returns the leader or a random follower.
    pub(crate) fn choose_node(&mut self, leader: bool) -> Result<usize> {
        if leader {
            self.cluster.leader()
        } else {
            Ok(self.random.pick(&self.cluster.followers()?))
        }
    }
}

#[test]
fn cluster_loses_no_confirmed_message_when_nodes_are_killed() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut trial = Trial::start(Cluster::start_with(3, CONFIG, "")?, seed)?;
    let kills = 6;
    for kill in 0..kills {
        trial.wait_for_next_fault()?;
        let node = trial.choose_node(kill % 2 == 0)?;
        trial.cluster.kill(node)?;
        trial.check_majority()?;
        trial.cluster.start_node(node)?;
    }
    println!(
        "{kills} kills, half of them of the leader: {}",
        trial.stop()?
    );
    Ok(())
}

#[test]
fn cluster_loses_no_confirmed_message_when_nodes_are_paused() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    let mut trial = Trial::start(Cluster::start_with(3, CONFIG, ELECTION_TIMEOUT)?, seed)?;
    let pauses = 4;
    for pause in 0..pauses {
        trial.wait_for_next_fault()?;
        let node = trial.choose_node(pause % 2 == 0)?;
        trial.cluster.node(node)?.freeze()?;
        thread::sleep(Duration::from_millis(
            trial.random.below(INTERRUPTION_MILLIS) as u64,
        ));
        trial.cluster.node(node)?.resume()?;
        trial.check_majority()?;
    }
    println!(
        "{pauses} pauses, half of them of the leader: {}",
        trial.stop()?
    );
    Ok(())
}

/// Connections that fail together.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Partition {
    /// One node is disconnected from all others.
    SingleNode,
    /// The nodes form two groups without a connection.
    Halves,
    /// Each node reaches only its two neighbours in a ring. With three nodes, two of them reach only the third.
    Ring,
    /// The network loses all data that one node sends.
    SendsNothing,
    /// The network loses all data that is sent to one node.
    ReceivesNothing,
}

pub(crate) const PARTITIONS: [Partition; 5] = [
    Partition::SingleNode,
    Partition::Halves,
    Partition::Ring,
    Partition::SendsNothing,
    Partition::ReceivesNothing,
];

impl Partition {
    /// Returns whether data from a node to another is lost. The nodes have random places from 0.
    fn interrupts(self, nodes: usize, from: usize, to: usize) -> bool {
        let distance = from.abs_diff(to);
        match self {
            Self::SingleNode => from == 0 || to == 0,
            Self::Halves => (from < nodes / 2) != (to < nodes / 2),
            Self::Ring if nodes == 3 => distance == 2,
            Self::Ring => distance > 1 && distance < nodes - 1,
            Self::SendsNothing => from == 0,
            Self::ReceivesNothing => to == 0,
        }
    }

    /// Returns the pairs of sender and receiver whose data is lost. The node `first` loses the most connections.
    pub(crate) fn interrupted_pairs(self, nodes: usize, first: usize) -> Vec<(usize, usize)> {
        let place = |node: usize| (node + nodes - first) % nodes;
        let pairs = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to)));
        pairs
            .filter(|(from, to)| from != to && self.interrupts(nodes, place(*from), place(*to)))
            .collect()
    }
}

/// Interrupts connections in each [`Partition`], around a leader as often as around followers.
fn partition(nodes: usize, times: u64, seed: u64) -> Result<String> {
    let mut trial = Trial::start(
        Cluster::start_with_network(nodes, CONFIG, ELECTION_TIMEOUT)?,
        seed,
    )?;
    for time in 0..times {
        for partition in PARTITIONS {
            trial.wait_for_next_fault()?;
            let first = trial.choose_node(time % 2 == 0)?;
            let network = trial.cluster.network()?;
            network.set_delay(Duration::from_millis(trial.random.below(5) as u64));
            network.interrupt(partition.interrupted_pairs(nodes, first));
            if trial.random.once_in(3) {
                // The interruption ends before or during an election.
                thread::sleep(Duration::from_millis(
                    trial.random.below(INTERRUPTION_MILLIS) as u64,
                ));
            } else {
                trial.check_majority()?;
            }
            trial.cluster.network()?.repair();
        }
    }
    trial.cluster.network()?.set_delay(Duration::ZERO);
    let result = trial.stop()?;
    Ok(format!("{times} partitions of each kind: {result}"))
}

#[test]
fn three_nodes_lose_no_confirmed_message_when_connections_fail() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    println!("{}", partition(3, 2, seed)?);
    Ok(())
}

#[test]
fn five_nodes_lose_no_confirmed_message_when_connections_fail() -> Result<()> {
    let seed = start_seed();
    println!("seed {seed}");
    println!("{}", partition(5, sample_size(1, 50), seed)?);
    Ok(())
}
