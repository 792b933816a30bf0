//! RabbitMQ from Debian's newest packages, installed in a chroot directory and not on the machine.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::cache::{Lock, cache_directory};
use crate::command::output_of;
use crate::connection::Connection;
use crate::machine::packages::install_missing;
use crate::machine::process::{HANG, wait_until};
use crate::machine::reserved_port::ReservedPort;
use crate::test_logs;

/// Pause between connection attempts while RabbitMQ starts.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Debian release with the newest RabbitMQ. The name of the cache directory contains it. Remove the directory to
/// install newer packages.
const RELEASE: &str = "sid";

/// Debian release with RabbitMQ 3.10.
const OLD_RELEASE: &str = "bookworm";

/// A root directory with a RabbitMQ server.
#[derive(Debug, Clone)]
pub struct Chroot {
    /// Path of the directory.
    pub root: PathBuf,
    /// Versions of RabbitMQ and Erlang.
    pub version: String,
}

impl Chroot {
    /// Finds the directory in the cache, or installs RabbitMQ in about four minutes.
    ///
    /// # Errors
    /// The machine does not run Debian or Ubuntu, or packages cannot be fetched or installed.
    pub fn of_rabbitmq() -> Result<Self> {
        Self::of_release(RELEASE)
    }

    /// Like [`Self::of_rabbitmq`], for RabbitMQ 3.
    ///
    /// # Errors
    /// As for [`Self::of_rabbitmq`].
    pub fn of_rabbitmq_3() -> Result<Self> {
        Self::of_release(OLD_RELEASE)
    }

    fn of_release(release: &str) -> Result<Self> {
        let root = cache_directory()?.join(format!("rabbitmq-{release}"));
        let _lock = Lock::of(
            &root.with_extension("lock"),
            "another run installs RabbitMQ",
        )?;
        if !root.is_dir() {
            eprintln!(
                "installing RabbitMQ from Debian {release} into {}: about four minutes",
                root.display()
            );
            install_missing(&[("debootstrap", "debootstrap"), ("unshare", "util-linux")])?;
            let unfinished = root.with_extension("unfinished");
            if unfinished.exists() {
                std::fs::remove_dir_all(&unfinished)
                    .context("remove the directory of an unfinished installation")?;
            }
            install(release, &unfinished)?;
            std::fs::rename(&unfinished, &root).context("keep RabbitMQ")?;
        }
        let query = [
            "dpkg-query",
            "--show",
            "--showformat=${Package} ${Version}, ",
            "rabbitmq-server",
            "erlang-base",
        ];
        let version = output_of(Command::new("chroot").arg(&root).args(query))?;
        Ok(Self {
            root,
            version: version.trim_end_matches(", ").to_owned(),
        })
    }

    /// A command that runs RabbitMQ on the directory `data`, with the `rabbitmq.conf` there.
    /// `variables` are `NAME=value`.
    ///
    /// Busy waiting is off, because it would count as use of the CPU. Ending the command ends
    /// its namespaces, with all mounts and helper processes.
    #[must_use]
    pub fn server(&self, data: &Path, variables: &[String]) -> Command {
        const SCRIPT: &str = r#"root="$0" data="$1" && shift && mount -t proc proc "$root/proc" &&
            mount --rbind /dev "$root/dev" && mkdir -p "$root/mnt/data" && mount --bind "$data" "$root/mnt/data" &&
            cd / && exec env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME=/mnt/data LANG=C.UTF-8 \
            ERL_EPMD_ADDRESS=127.0.0.1 RABBITMQ_NODENAME=rabbit@localhost RABBITMQ_CONFIG_FILE=/mnt/data/rabbitmq.conf \
            RABBITMQ_MNESIA_BASE=/mnt/data/mnesia RABBITMQ_LOG_BASE=/mnt/data/log \
            RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS="+sbwt none" "$@" chroot "$root" /usr/lib/rabbitmq/bin/rabbitmq-server"#;
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "--pid",
            "--fork",
            "--kill-child",
            "--",
            "sh",
            "-c",
            SCRIPT,
        ]);
        command.arg(&self.root).arg(data).args(variables);
        command
    }
}

/// Ports of a cluster of RabbitMQ servers on this machine.
#[derive(Debug)]
pub struct ClusterPorts {
    /// Port of `epmd`, where the servers find each other.
    pub port_mapper: u16,
    /// Ports of each server for AMQP and for the other servers.
    pub servers: Vec<(u16, u16)>,
    /// Keeps other programs from using the ports.
    pub reserved: Vec<ReservedPort>,
}

impl ClusterPorts {
    /// Finds free ports for this number of servers.
    ///
    /// # Errors
    /// No port is free.
    pub fn free(servers: usize) -> Result<Self> {
        let mut reserved = Vec::new();
        let mut reserve = || {
            let port = ReservedPort::new()?;
            let number = port.address.port();
            reserved.push(port);
            anyhow::Ok(number)
        };
        let port_mapper = reserve()?;
        let ports = (0..servers).map(|_| Ok((reserve()?, reserve()?)));
        Ok(Self {
            port_mapper,
            servers: ports.collect::<Result<_>>()?,
            reserved,
        })
    }
}

impl Chroot {
    /// A command that runs `epmd` for a cluster. It must outlive all servers of the cluster.
    #[must_use]
    pub fn port_mapper(&self, ports: &ClusterPorts) -> Command {
        let mut command = Command::new("chroot");
        command
            .arg(&self.root)
            .args(["epmd", "-address", "127.0.0.1", "-port"])
            .arg(ports.port_mapper.to_string());
        command
    }

    /// Writes the configuration of a server of a cluster into its directory, and returns the command that runs
    /// it. All durable queues of the cluster are quorum queues, because no others are replicated. RabbitMQ 3.10 lacks that setting.
    /// The server has the plugins in the file `enabled_plugins` of the directory.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn clustered_server(
        &self,
        data: &Path,
        ports: &ClusterPorts,
        server: usize,
    ) -> Result<Command> {
        let (amqp, distribution) = ports.servers[server];
        let mut config = format!(
            "listeners.tcp.default = 127.0.0.1:{amqp}\n\
             cluster_formation.peer_discovery_backend = classic_config\n"
        );
        if !self.version.contains("rabbitmq-server 3.") {
            config += "default_queue_type = quorum\n";
        }
        for number in 0..ports.servers.len() {
            config += &format!(
                "cluster_formation.classic_config.nodes.{} = rabbit-{number}@localhost\n",
                number + 1
            );
        }
        std::fs::write(data.join("rabbitmq.conf"), config).context("write rabbitmq.conf")?;
        let variables = [
            format!("RABBITMQ_NODENAME=rabbit-{server}@localhost"),
            format!("ERL_EPMD_PORT={}", ports.port_mapper),
            format!("RABBITMQ_NODE_PORT={amqp}"),
            format!("RABBITMQ_DIST_PORT={distribution}"),
            "RABBITMQ_ENABLED_PLUGINS_FILE=/mnt/data/enabled_plugins".to_owned(),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=+sbwt none -setcookie warren".to_owned(),
        ];
        Ok(self.server(data, &variables))
    }
}

/// A running RabbitMQ with its defaults, on free ports. Dropping the value kills it.
#[derive(Debug)]
pub struct Server {
    /// `unshare`, the parent of the server's processes.
    process: Child,
    /// Address of the AMQP listener.
    pub address: SocketAddr,
    /// Address of the management API, if it is enabled.
    pub management: Option<SocketAddr>,
    /// Starts the server again.
    command: Command,
    log: PathBuf,
    _directory: TempDir,
    _ports: ClusterPorts,
    _management: Option<ReservedPort>,
}

/// Creates a directory that RabbitMQ's user can write.
pub(super) fn data_directory() -> Result<TempDir> {
    let directory = tempfile::tempdir().context("make a directory for RabbitMQ's data")?;
    std::fs::set_permissions(directory.path(), PermissionsExt::from_mode(0o777))
        .context("open the data directory")?;
    Ok(directory)
}

impl Server {
    /// Starts RabbitMQ on an empty directory and waits until it answers. `config` is added to
    /// `rabbitmq.conf`.
    ///
    /// # Errors
    /// RabbitMQ ends, or does not answer for two minutes. The error contains its output.
    pub fn start(chroot: &Chroot, config: &str) -> Result<Self> {
        Self::start_in(chroot, data_directory()?, config, None)
    }

    /// Starts RabbitMQ with its management API, shovels and the consistent-hash exchange.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with_management(chroot: &Chroot) -> Result<Self> {
        Self::start_with_management_and(chroot, "")
    }

    /// Like [`Self::start_with_management`], and adds `config` to `rabbitmq.conf`.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with_management_and(chroot: &Chroot, config: &str) -> Result<Self> {
        Self::start_with_plugins(
            chroot,
            data_directory()?,
            config,
            "rabbitmq_shovel_management,rabbitmq_consistent_hash_exchange",
        )
    }

    /// Starts RabbitMQ with its management API, federation and shovels.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with_federation(chroot: &Chroot) -> Result<Self> {
        Self::start_with_plugins(
            chroot,
            data_directory()?,
            "",
            "rabbitmq_federation_management,rabbitmq_shovel",
        )
    }

    /// Starts RabbitMQ with its management API and one static shovel, whose `settings` are Erlang terms.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with_static_shovel(chroot: &Chroot, settings: &str) -> Result<Self> {
        let directory = data_directory()?;
        let config = format!("[{{rabbitmq_shovel, [{{shovels, [{{fixed, [{settings}]}}]}}]}}].\n");
        std::fs::write(directory.path().join("advanced.config"), config)
            .context("write advanced.config")?;
        Self::start_with_plugins(chroot, directory, "", "rabbitmq_shovel_management")
    }

    fn start_with_plugins(
        chroot: &Chroot,
        directory: TempDir,
        config: &str,
        plugins: &str,
    ) -> Result<Self> {
        std::fs::write(
            directory.path().join("enabled_plugins"),
            format!("[rabbitmq_management,{plugins}].\n"),
        )
        .context("write RabbitMQ's plugins")?;
        let port = ReservedPort::new()?;
        let address = port.address;
        let config = format!(
            "management.tcp.ip = {}\nmanagement.tcp.port = {}\n{config}",
            address.ip(),
            address.port()
        );
        Self::start_in(chroot, directory, &config, Some(port))
    }

    fn start_in(
        chroot: &Chroot,
        directory: TempDir,
        config: &str,
        management: Option<ReservedPort>,
    ) -> Result<Self> {
        let reserved = ClusterPorts::free(1)?;
        let (node, dist) = reserved.servers[0];
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, node));
        let config = format!("listeners.tcp.default = {address}\n{config}\n");
        std::fs::write(directory.path().join("rabbitmq.conf"), config)
            .context("write rabbitmq.conf")?;
        let log =
            test_logs::next_path("rabbitmq")?.unwrap_or_else(|| directory.path().join("output"));
        let output = File::create(&log).context("make a file for RabbitMQ's output")?;
        let port = |name: &str, port: u16| format!("{name}={port}");
        let ports = [
            port("ERL_EPMD_PORT", reserved.port_mapper),
            port("RABBITMQ_NODE_PORT", node),
            port("RABBITMQ_DIST_PORT", dist),
            "RABBITMQ_ENABLED_PLUGINS_FILE=/mnt/data/enabled_plugins".to_owned(),
            "RABBITMQ_ADVANCED_CONFIG_FILE=/mnt/data/advanced.config".to_owned(),
        ];
        let mut command = chroot.server(directory.path(), &ports);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output);
        let mut server = Self {
            process: command.spawn().context("start RabbitMQ")?,
            address,
            management: management.as_ref().map(|port| port.address),
            command,
            log,
            _directory: directory,
            _ports: reserved,
            _management: management,
        };
        server.wait_until_it_answers()?;
        Ok(server)
    }

    /// Kills the server, and starts it again with its data and addresses.
    ///
    /// # Errors
    /// RabbitMQ does not stop, or as for [`Self::start`].
    pub fn kill_and_restart(&mut self) -> Result<()> {
        let id = self.process.id();
        // `unshare` does not pass signals on.
        let child = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
        let child = Pid::from_raw(child.trim().parse()?).context("RabbitMQ has a process")?;
        kill_process(child, Signal::KILL).context("stop RabbitMQ")?;
        wait_until(HANG, || Ok(self.process.try_wait()?.is_some()))
            .context("RabbitMQ does not stop")?;
        self.process = self.command.spawn().context("start RabbitMQ")?;
        self.wait_until_it_answers()
    }

    fn wait_until_it_answers(&mut self) -> Result<()> {
        let started = Instant::now();
        while !answers(self.address) {
            if started.elapsed() > HANG || self.process.try_wait()?.is_some() {
                bail!(
                    "RabbitMQ does not answer; its output:\n{}",
                    std::fs::read_to_string(&self.log)?
                );
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Both calls fail only if the process has ended already.
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// Returns whether the server at this address has started.
pub(super) fn answers(address: SocketAddr) -> bool {
    match Connection::with_channel(address) {
        Ok(_) => true,
        // A migration refuses `guest` with a limit.
        Err(error) => format!("{error:#}").contains("connection limit"),
    }
}

fn install(release: &str, root: &Path) -> Result<()> {
    std::fs::create_dir_all(root).context("make a directory for RabbitMQ")?;
    output_of(
        // A killed debootstrap would leave `/proc` mounted in the new root.
        Command::new("unshare")
            .args(["--mount", "--", "debootstrap"])
            // The temporary directory of the test does not exist in the new root.
            .env_remove("TMPDIR")
            .args(["--variant=minbase", release])
            .arg(root)
            .args(mirror()?),
    )?;
    // RabbitMQ's user needs access to the directory, and no package may start its service.
    std::fs::set_permissions(root, PermissionsExt::from_mode(0o755))
        .context("open the directory of RabbitMQ")?;
    let policy = root.join("usr/sbin/policy-rc.d");
    std::fs::write(&policy, "#!/bin/sh\nexit 101\n").context("forbid services")?;
    std::fs::set_permissions(&policy, PermissionsExt::from_mode(0o755))
        .context("forbid services")?;
    std::fs::write(root.join("etc/hosts"), "127.0.0.1 localhost\n").context("name loopback")?;
    // The mounts belong to a namespace that ends with the command.
    const SCRIPT: &str = r#"mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" &&
        exec chroot "$0" apt-get install --quiet --yes --no-install-recommends rabbitmq-server"#;
    let mut install = Command::new("unshare");
    install
        .args(["--mount", "--", "sh", "-c", SCRIPT])
        .arg(root)
        .env_remove("TMPDIR")
        .env("DEBIAN_FRONTEND", "noninteractive");
    output_of(&mut install).map(drop)
}

/// Returns the Debian mirror of this machine, or `None` on other distributions, where debootstrap
/// chooses one.
fn mirror() -> Result<Option<String>> {
    let format = [
        "indextargets",
        "--format",
        "$(ORIGIN) $(LABEL) $(REPO_URI)",
        "Created-By: Packages",
    ];
    let targets = output_of(Command::new("apt-get").args(format))?;
    Ok(targets
        .lines()
        .find_map(|line| line.strip_prefix("Debian Debian "))
        .map(str::to_owned))
}
