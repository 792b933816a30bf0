//! The kills of `cluster.rs` on three RabbitMQ servers with quorum queues, as a comparison.

use std::fs::Permissions;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;
use warren_storage::Random;
use warren_testkit::services::rabbitmq::{Chroot, ClusterPorts};
use warren_testkit::{Connection, HANG, wait_until};

use crate::cluster::PROGRESS;
use crate::load::MixedLoad;
use crate::shared_state::start_seed;

const SERVERS: usize = 3;
const KILLS: usize = 50;

struct Cluster {
    chroot: Chroot,
    ports: ClusterPorts,
    directories: Vec<TempDir>,
    port_mapper: Child,
    servers: Vec<Child>,
}

impl Cluster {
    fn start() -> Result<Self> {
        let chroot = Chroot::of_rabbitmq()?;
        let ports = ClusterPorts::free(SERVERS)?;
        let mut cluster = Self {
            port_mapper: spawn(chroot.port_mapper(&ports))?,
            directories: (0..SERVERS).map(|_| directory()).collect::<Result<_>>()?,
            servers: Vec::new(),
            chroot,
            ports,
        };
        for number in 0..SERVERS {
            let server = cluster.start_server(number)?;
            cluster.servers.push(server);
        }
        (0..SERVERS).try_for_each(|number| cluster.wait_for(number))?;
        Ok(cluster)
    }

    fn start_server(&self, number: usize) -> Result<Child> {
        let directory = self.directories[number].path();
        spawn(
            self.chroot
                .clustered_server(directory, &self.ports, number)?,
        )
    }

    fn wait_for(&self, number: usize) -> Result<()> {
        let address = self.address(number);
        wait_until(HANG, || Ok(Connection::with_channel(address).is_ok()))
            .with_context(|| format!("server {number} does not answer"))
    }

    fn address(&self, number: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports.servers[number].0).into()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for process in self.servers.iter_mut().chain([&mut self.port_mapper]) {
            // Both calls fail only if the process has ended.
            process.kill().ok();
            process.wait().ok();
        }
    }
}

/// A directory for the user of RabbitMQ.
fn directory() -> Result<TempDir> {
    let directory = tempfile::tempdir()?;
    std::fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
    Ok(directory)
}

fn spawn(mut command: Command) -> Result<Child> {
    let command = command.stdin(Stdio::null()).stdout(Stdio::null());
    command
        .stderr(Stdio::null())
        .spawn()
        .context("start a program of RabbitMQ")
}

#[test]
#[ignore = "compares RabbitMQ, and takes half an hour"]
fn rabbitmq_cluster_with_killed_servers() -> Result<()> {
    let mut cluster = Cluster::start()?;
    let load = MixedLoad::start_with_fixed_queues(
        (0..SERVERS).map(|number| cluster.address(number)).collect(),
    )?;
    let seed = start_seed();
    println!("seed {seed}");
    let mut random = Random(seed);
    let mut slowest = Duration::ZERO;
    // RabbitMQ may close connections at any time after a kill.
    load.shared.fault_begins();
    for kill in 1..=KILLS {
        load.wait_for_confirms(PROGRESS)?;
        thread::sleep(Duration::from_millis(random.below(300) as u64));
        let number = random.below(SERVERS);
        cluster.servers[number].kill()?;
        cluster.servers[number].wait()?;
        let gap = load.wait_for_confirms(PROGRESS)?;
        println!("kill {kill}: {gap:?} for {PROGRESS} confirms");
        slowest = slowest.max(gap);
        cluster.servers[number] = cluster.start_server(number)?;
        cluster.wait_for(number)?;
    }
    let verdict = load.stop(cluster.address(0))?;
    println!(
        "{KILLS} kills; clients waited {slowest:?} at most for {PROGRESS} confirms; {verdict}"
    );
    Ok(())
}
