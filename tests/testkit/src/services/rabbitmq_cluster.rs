//! A cluster of RabbitMQ servers on this machine.

use std::fs::File;
use std::io::Write;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use tempfile::TempDir;

use super::rabbitmq::{Chroot, ClusterPorts, answers, data_directory};
use crate::command::output_of;
use crate::machine::process::{HANG, wait_until};
use crate::machine::reserved_port::ReservedPort;

/// Running servers with their management APIs, numbered from 0. Dropping the value kills them.
#[derive(Debug)]
pub struct RabbitmqCluster {
    chroot: Chroot,
    ports: ClusterPorts,
    management: Vec<ReservedPort>,
    directories: Vec<TempDir>,
    port_mapper: Child,
    servers: Vec<Child>,
}

impl RabbitmqCluster {
    /// Starts this number of servers, and waits until all answer.
    ///
    /// # Errors
    /// A server does not start.
    pub fn start(chroot: Chroot, servers: usize) -> Result<Self> {
        let ports = ClusterPorts::free(servers)?;
        let mut cluster = Self {
            management: (0..servers)
                .map(|_| ReservedPort::new())
                .collect::<Result<_>>()?,
            directories: (0..servers)
                .map(|_| data_directory())
                .collect::<Result<_>>()?,
            port_mapper: spawn(chroot.port_mapper(&ports))?,
            servers: Vec::new(),
            chroot,
            ports,
        };
        for number in 0..servers {
            let server = cluster.start_server(number)?;
            cluster.servers.push(server);
        }
        (0..servers).try_for_each(|number| cluster.wait_for(number))?;
        Ok(cluster)
    }

    /// Returns the address of a server's AMQP listener.
    #[must_use]
    pub fn address(&self, number: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.ports.servers[number].0).into()
    }

    /// Returns the address of a server's management API.
    #[must_use]
    pub fn management(&self, number: usize) -> SocketAddr {
        self.management[number].address
    }

    /// Kills a server.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn kill(&mut self, number: usize) -> Result<()> {
        self.servers[number].kill()?;
        self.servers[number].wait()?;
        Ok(())
    }

    /// Starts a killed server with its data, and waits until it answers.
    ///
    /// # Errors
    /// The server does not start.
    pub fn restart(&mut self, number: usize) -> Result<()> {
        self.servers[number] = self.start_server(number)?;
        self.wait_for(number)
    }

    /// Lets server 0 remove a killed server from the cluster, with its classic queues.
    ///
    /// # Errors
    /// `rabbitmqctl` fails.
    pub fn forget(&self, number: usize) -> Result<()> {
        let mut command = Command::new("chroot");
        command
            .arg(&self.chroot.root)
            .args([
                "/usr/lib/rabbitmq/bin/rabbitmqctl",
                "--node=rabbit-0@localhost",
                "--erlang-cookie=warren",
                "forget_cluster_node",
            ])
            .arg(format!("rabbit-{number}@localhost"))
            .env_remove("TMPDIR")
            .env("HOME", "/root")
            .env("ERL_EPMD_PORT", self.ports.port_mapper.to_string());
        output_of(&mut command).map(drop)
    }

    fn start_server(&self, number: usize) -> Result<Child> {
        let directory = self.directories[number].path();
        let command = self
            .chroot
            .clustered_server(directory, &self.ports, number)?;
        std::fs::write(
            directory.join("enabled_plugins"),
            "[rabbitmq_management].\n",
        )?;
        let management = self.management(number);
        let mut config = File::options()
            .append(true)
            .open(directory.join("rabbitmq.conf"))?;
        writeln!(config, "management.tcp.ip = {}", management.ip())?;
        writeln!(config, "management.tcp.port = {}", management.port())?;
        spawn(command)
    }

    fn wait_for(&self, number: usize) -> Result<()> {
        wait_until(HANG, || Ok(answers(self.address(number))))
            .with_context(|| format!("server {number} does not answer"))
    }
}

impl Drop for RabbitmqCluster {
    fn drop(&mut self) {
        for process in self.servers.iter_mut().chain([&mut self.port_mapper]) {
            // Both calls fail only if the process has ended.
            process.kill().ok();
            process.wait().ok();
        }
    }
}

fn spawn(mut command: Command) -> Result<Child> {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .context("start a program of RabbitMQ")
}
