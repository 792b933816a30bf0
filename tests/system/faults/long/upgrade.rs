//! Upgrades from the frozen commit to this checkout, and rollbacks, under mixed load.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;

use anyhow::{Context, Result, ensure};
use warren_testkit::installation::earlier_release::EarlierRelease;
use warren_testkit::{
    Broker, Cluster, Connection, DataDirectory, PodFiles, PodSidecar, Service, Settings, broker,
    to_queue,
};

use crate::cluster::{PROGRESS, Trial};
use crate::kills::CONFIG;
use crate::load::MixedLoad;
use crate::shared_state::{Outgoing, STOP, SharedState, in_thread, join, start_seed};

const NODES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    Frozen,
    Current,
}

impl Version {
    /// Returns the path of this version's `warren`.
    pub(super) fn program(self) -> Result<PathBuf> {
        match self {
            Self::Frozen => Ok(EarlierRelease::build()?.broker()),
            Self::Current => Ok(broker::program()?.to_owned()),
        }
    }
}

/// Each version takes over the other's data both after a graceful shutdown and after a crash.
#[test]
fn single_broker_is_upgraded_and_rolled_back() -> Result<()> {
    let directory = DataDirectory::new()?;
    let start = |version: Version| {
        let program = version.program()?;
        let settings = Settings {
            config: CONFIG,
            program: &[program.as_os_str()],
            ..Settings::default()
        };
        Broker::start_with(&directory, settings)
    };
    let mut broker = start(Version::Frozen)?;
    let load = MixedLoad::start(vec![broker.address])?;
    for is_killed in [false, true] {
        for version in [Version::Current, Version::Frozen] {
            // Enough for several segments and checkpoints.
            load.wait_for_confirms(20 * PROGRESS)?;
            load.shared.broker_ends();
            if is_killed {
                broker.kill()?;
            } else {
                broker.stop()?;
            }
            broker = start(version)?;
            load.shared.broker_runs(broker.address);
        }
    }
    load.wait_for_confirms(PROGRESS)?;
    let verdict = load.stop(broker.address)?;
    ensure!(verdict.is_good(), "{verdict:?}");
    println!("{verdict}");
    Ok(())
}

#[test]
fn cluster_is_upgraded_and_rolled_back_with_failovers() -> Result<()> {
    let files = PodFiles::new()?;
    let tls = files.broker_config((Ipv4Addr::LOCALHOST, 0).into());
    let config = format!("{tls}{CONFIG}");
    let cluster = Cluster::start_program(NODES, &Version::Frozen.program()?, &config)?;
    let service = Service::start()?;
    service.set_endpoints(cluster.tls_addresses());
    let mut rollout = Rollout {
        applications: [
            Application::start(&files, &service, Version::Frozen, &["frozen-sidecar"])?,
            Application::start(&files, &service, Version::Current, &["current-sidecar"])?,
        ],
        trial: Trial::start(cluster, start_seed())?,
        versions: [Version::Frozen; NODES],
        service,
    };

    rollout.roll(Version::Frozen, Version::Current)?;
    rollout.roll(Version::Current, Version::Frozen)?;

    let cluster = &rollout.trial.cluster;
    for application in rollout.applications {
        let stopped = application.stop();
        stopped.with_context(|| cluster.last_lines())?;
    }
    println!("direct clients: {}", rollout.trial.stop()?);
    Ok(())
}

/// A cluster under load whose nodes change their version one at a time.
struct Rollout {
    trial: Trial,
    /// The version of each node.
    versions: [Version; NODES],
    /// The address that the sidecars connect to.
    service: Service,
    applications: [Application; 2],
}

impl Rollout {
    /// Moves all nodes from `old` to `new`. On the way, each version wins an election and leads a node of the other one.
    fn roll(&mut self, old: Version, new: Version) -> Result<()> {
        println!("from {old:?} to {new:?}");
        let first = self.trial.choose_node(false)?;
        self.restart(first, new)?;
        self.fail_over_to(old)?;
        self.replace_volume(first)?;

        let mut followers = self.trial.cluster.followers()?.into_iter();
        let second = followers.find(|node| self.versions[*node] == old);
        self.restart(second.context("no follower has the old version")?, new)?;
        self.fail_over_to(new)?;

        let last = self.versions.iter().position(|version| *version == old);
        self.restart(last.context("no node has the old version")?, new)
    }

    /// Shuts a node down gracefully, and starts it with `version`.
    fn restart(&mut self, node: usize, version: Version) -> Result<()> {
        self.trial.wait_for_next_fault()?;
        self.trial.cluster.take(node)?.stop()?;
        self.trial.cluster.set_program(node, &version.program()?);
        self.versions[node] = version;
        self.rejoin(node)
    }

    /// Kills leaders until a node with `version` takes over. Two nodes must have that version, so it takes one or two kills.
    fn fail_over_to(&mut self, version: Version) -> Result<()> {
        loop {
            self.trial.wait_for_next_fault()?;
            let killed = self.trial.cluster.leader()?;
            self.trial.cluster.kill(killed)?;
            self.trial.check_majority()?;
            let successor = self.versions[self.trial.cluster.leader()?];
            let versions = self.versions;
            println!("{versions:?}: killed node {killed}, and a {successor:?} node took over");
            self.rejoin(killed)?;
            if successor == version {
                return Ok(());
            }
        }
    }

    /// Makes a node copy the whole message log from the leader.
    fn replace_volume(&mut self, node: usize) -> Result<()> {
        self.trial.wait_for_next_fault()?;
        self.trial.cluster.kill(node)?;
        self.trial.cluster.empty_directory(node)?;
        self.rejoin(node)?;
        let leader = self.versions[self.trial.cluster.leader()?];
        let follower = self.versions[node];
        println!("an empty {follower:?} node copied the log of a {leader:?} leader");
        Ok(())
    }

    /// Starts a stopped node, and waits until it has caught up and all clients make progress.
    fn rejoin(&mut self, node: usize) -> Result<()> {
        self.trial.check_majority()?;
        let cluster = &mut self.trial.cluster;
        cluster.start_node(node)?;
        self.service.set_endpoints(cluster.tls_addresses());
        cluster.wait_until_ready(node)?;
        cluster.wait_until_repaired()?;
        for application in &self.applications {
            let progress = application.shared.wait_for_confirms(PROGRESS);
            progress.with_context(|| cluster.last_lines())?;
        }
        Ok(())
    }
}

/// A publisher and a consumer behind a sidecar. They are told of no fault, so a lost connection fails the test.
struct Application {
    queue: &'static str,
    shared: Arc<SharedState>,
    publisher: JoinHandle<Result<()>>,
    consumer: JoinHandle<Result<()>>,
    sidecar: PodSidecar,
}

impl Application {
    fn start(
        files: &PodFiles,
        service: &Service,
        version: Version,
        queues: &'static [&'static str; 1],
    ) -> Result<Self> {
        let [queue] = *queues;
        let sidecar = files.start_sidecar_of(&version.program()?, service.address.port())?;
        let mut connection = Connection::with_channel(sidecar.address)?;
        connection.declare_queue(queue, true, false)?;
        connection.consume(queue, false, 100)?;
        let shared = Arc::new(SharedState::default());
        shared.broker_runs(sidecar.address);
        let publisher = in_thread(&shared, move |shared| {
            shared.publish_until_stopped(0, |_| Outgoing {
                exchange: "",
                routing_key: queue,
                queues,
                persistent: true,
            })
        });
        let consumer = in_thread(&shared, move |shared| {
            loop {
                let message = connection.receive_message()?;
                connection.ack(message.delivery_tag, false)?;
                if message.body == STOP {
                    return Ok(());
                }
                shared.delivered(queue, &message)?;
            }
        });
        Ok(Self {
            queue,
            shared,
            publisher,
            consumer,
            sidecar,
        })
    }

    /// Stops the clients, and checks that every confirmed message was delivered.
    fn stop(self) -> Result<()> {
        self.shared.publishers_stop.store(true, Ordering::Relaxed);
        join(vec![self.publisher])?;
        let mut connection = Connection::with_channel(self.sidecar.address)?;
        connection.publish(to_queue(self.queue), true, STOP)?;
        join(vec![self.consumer])?;
        let verdict = self.shared.history().verdict();
        ensure!(verdict.is_good(), "{}: {verdict:?}", self.queue);
        println!("{}: {verdict}", self.queue);
        Ok(())
    }
}
