//! Injects one fault at a time, and then waits until the cluster and every client have recovered.

use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use warren_storage::Random;
use warren_testkit::machine::process::retry;
use warren_testkit::{HANG, PodSidecar};

use super::clients::{Clients, Worker};
use super::samples::Recorder;
use super::{NODES, Site};
use crate::cluster::PARTITIONS;
use crate::flipped_bits::{FLIPS, flip_bit};

/// The longest stall or partition, in milliseconds. More than half of them outlast the election timeout of five seconds.
const OUTAGE_MILLIS: usize = 12_000;

/// The longest time between a recovery and the next fault, in milliseconds.
const REST_MILLIS: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Leader,
    Follower,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    Kill(Role),
    KillAll,
    /// A graceful restart.
    Restart(Role),
    /// SIGSTOP.
    Pause(Role),
    /// A random kind of partition around one node.
    Partition(Role),
    TransferLeadership,
    /// A node returns with an empty volume. Half of the time, the leader is killed while the node copies its log.
    LoseVolume,
    /// Bits flip on a volume. Half of the time, its node is killed too.
    CorruptVolume,
    KillSidecar,
    KillWorker,
}

pub(super) const ALL_FAULTS: &[Fault] = &[
    Fault::Kill(Role::Leader),
    Fault::Kill(Role::Follower),
    Fault::KillAll,
    Fault::Restart(Role::Leader),
    Fault::Restart(Role::Follower),
    Fault::Pause(Role::Leader),
    Fault::Pause(Role::Follower),
    Fault::Partition(Role::Leader),
    Fault::Partition(Role::Follower),
    Fault::TransferLeadership,
    Fault::LoseVolume,
    Fault::CorruptVolume,
    Fault::KillSidecar,
    Fault::KillWorker,
];

/// Faults after which a leak remains visible. They spare the leader, because a leader restarts its process to step down.
pub(super) const MILD_FAULTS: &[Fault] = &[
    Fault::Pause(Role::Follower),
    Fault::Partition(Role::Follower),
    Fault::KillSidecar,
    Fault::KillWorker,
];

pub(super) struct Nemesis<'a> {
    site: &'a Site,
    clients: &'a Arc<Clients>,
    recorder: &'a Recorder,
    random: Random,
    /// The only node whose volume fails. The fault model allows one at a time, and corruption can go unnoticed for long.
    bad_volume: usize,
    sidecar: PodSidecar,
    worker: Worker,
}

impl<'a> Nemesis<'a> {
    /// Starts the sidecar and the worker that the nemesis kills. They run until it is dropped.
    pub(super) fn new(
        site: &'a Site,
        clients: &'a Arc<Clients>,
        recorder: &'a Recorder,
        seed: u64,
    ) -> Result<Self> {
        let mut random = Random(seed);
        Ok(Self {
            site,
            clients,
            recorder,
            bad_volume: random.below(NODES),
            random,
            sidecar: site.start_killed_sidecar()?,
            worker: clients.start_worker()?,
        })
    }

    /// Injects `faults` in random order for `duration`, or for longer if that's what it takes to inject each of them once.
    pub(super) fn run(&mut self, faults: &[Fault], duration: Duration) -> Result<()> {
        let end = Instant::now() + duration;
        let mut deck = Vec::new();
        let mut injected = 0;
        while injected < faults.len() || Instant::now() < end {
            if deck.is_empty() {
                deck = faults.to_vec();
            }
            let fault = deck.swap_remove(self.random.below(deck.len()));
            self.recorder.mark(fault);
            let outcome = self.inject(fault).and_then(|()| self.recover());
            outcome.with_context(|| format!("after the fault {fault:?}"))?;
            injected += 1;
            self.wait_up_to(REST_MILLIS);
        }
        Ok(())
    }

    fn inject(&mut self, fault: Fault) -> Result<()> {
        let site = self.site;
        match fault {
            Fault::Kill(role) => {
                let node = self.choose(role)?;
                self.kill(&[node])
            }
            Fault::KillAll => self.kill(&Vec::from_iter(0..NODES)),
            Fault::Restart(role) => {
                let node = self.choose(role)?;
                let broker = site.cluster_mut().take(node)?;
                broker.stop()?;
                site.cluster_mut().start_node(node)
            }
            Fault::Pause(role) => {
                let node = self.choose(role)?;
                site.cluster().node(node)?.freeze()?;
                self.wait_up_to(OUTAGE_MILLIS);
                site.cluster().node(node)?.resume()
            }
            Fault::Partition(role) => {
                let first = self.choose(role)?;
                let partition = self.random.pick(&PARTITIONS);
                let pairs = partition.interrupted_pairs(NODES, first);
                site.cluster().network()?.interrupt(pairs);
                self.wait_up_to(OUTAGE_MILLIS);
                site.cluster().network()?.repair();
                Ok(())
            }
            Fault::TransferLeadership => {
                let cluster = site.cluster();
                let leader = cluster.leader()?;
                cluster.command(&["cluster", "transfer-leadership"])?;
                cluster.leader_after(leader).map(drop)
            }
            Fault::LoseVolume => {
                site.cluster_mut().kill(self.bad_volume)?;
                site.cluster_mut().empty_directory(self.bad_volume)?;
                site.cluster_mut().start_node(self.bad_volume)?;
                if self.random.once_in(2) {
                    self.wait_up_to(OUTAGE_MILLIS);
                    self.recorder.mark(Fault::Kill(Role::Leader));
                    self.inject(Fault::Kill(Role::Leader))?;
                }
                Ok(())
            }
            Fault::CorruptVolume => {
                // The number of files varies between runs, and must not change the later faults of a seed.
                let mut random = Random(self.random.next_u64());
                for _ in 0..FLIPS {
                    flip_bit(
                        site.cluster().directory(self.bad_volume).path(),
                        &mut random,
                    )?;
                }
                if self.random.once_in(2) {
                    self.kill(&[self.bad_volume])?;
                }
                Ok(())
            }
            Fault::KillSidecar => {
                self.sidecar.process.kill()?;
                self.sidecar = site.start_killed_sidecar()?;
                Ok(())
            }
            Fault::KillWorker => {
                self.worker = self.clients.start_worker()?;
                Ok(())
            }
        }
    }

    fn kill(&mut self, nodes: &[usize]) -> Result<()> {
        for node in nodes {
            self.site.cluster_mut().kill(*node)?;
        }
        self.wait_up_to(OUTAGE_MILLIS);
        for node in nodes {
            self.site.cluster_mut().start_node(*node)?;
        }
        Ok(())
    }

    fn recover(&self) -> Result<()> {
        // A node may have to copy the whole log, and gets a second for each 10 MB.
        let limit = HANG + Duration::from_secs(self.site.plan.backlog_bytes / 10_000_000);
        let cluster = self.site.cluster();
        for node in 0..NODES {
            retry(limit, || cluster.wait_until_ready(node))?;
        }
        cluster.wait_until_repaired()?;
        self.clients.ledger.wait_for_progress(HANG)?;
        self.clients.ledger.check_deliveries()
    }

    fn choose(&mut self, role: Role) -> Result<usize> {
        match role {
            Role::Leader => self.site.cluster().leader(),
            Role::Follower => Ok(self.random.pick(&self.site.cluster().followers()?)),
        }
    }

    fn wait_up_to(&mut self, millis: usize) {
        sleep(Duration::from_millis(self.random.below(millis) as u64));
    }
}
