//! Starts the compared brokers and clusters one at a time, with the same CPUs, the same port and an
//! empty directory.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use warren_testkit::broker::remove_inherited_settings;
use warren_testkit::cluster::members::are_complete;
use warren_testkit::command::output_of;
use warren_testkit::connection::Connection;
use warren_testkit::pki::certificates::SERVER;
use warren_testkit::services::rabbitmq::{Chroot, ClusterPorts};

use crate::control_group::ControlGroup;
use crate::cores::Cores;
use crate::nats::Nats;
use crate::network_volume::NetworkVolume;
use crate::product::Product;
use crate::scenario::{Group, MEMORY_LIMIT, Scenario};
use crate::usage::{find, resident};

/// Timeout for the start and the end of a broker.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which the port is checked. A check takes some microseconds.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Paths of the brokers, and their CPUs.
#[derive(Debug)]
pub(crate) struct Installation {
    /// Warren's program.
    pub(crate) warren: PathBuf,
    /// RabbitMQ's root directory.
    pub(crate) rabbitmq: Chroot,
    /// LavinMQ's program.
    pub(crate) lavinmq: Option<PathBuf>,
    /// NATS, if the run measures it.
    pub(crate) nats: Option<Nats>,
    /// Parent of the data directories.
    pub(crate) data: PathBuf,
    /// CPUs of broker and load.
    pub(crate) cores: Cores,
}

/// Name of RabbitMQ's process inside its namespaces.
const RABBITMQ_COMM: &str = "beam.smp";

/// A running broker or cluster.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) product: Product,
    /// Processes of Warren, or the parents of RabbitMQ's namespaces.
    processes: Vec<Child>,
    /// `epmd` of a RabbitMQ cluster.
    port_mapper: Option<Child>,
    /// Numbers of the brokers' own processes.
    pids: Vec<u32>,
    /// Time of the start.
    pub(crate) started: Instant,
    /// Time from the start to the first accepted connection.
    pub(crate) start_duration: Duration,
    group: Group,
    data: PathBuf,
    /// `None` without a memory limit.
    control_group: Option<ControlGroup>,
    /// `None` if the data is on the machine's disk.
    volume: Option<NetworkVolume>,
}

impl Installation {
    /// Directory of the certificates for TLS.
    pub(crate) fn certificates(&self) -> PathBuf {
        self.data.join("certificates")
    }

    /// Returns NATS.
    ///
    /// # Errors
    /// The run does not measure NATS.
    pub(crate) fn nats(&self) -> Result<&Nats> {
        self.nats.as_ref().context("NATS is not prepared")
    }
}

impl Broker {
    /// Address of all brokers, which run one at a time in the same network namespace. In a cluster, it is the
    /// first node.
    pub(crate) const ADDRESS: SocketAddr =
        SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 5672);

    /// Starts a broker for a scenario and the later ones of its group, on an empty directory.
    ///
    /// # Errors
    /// The broker does not open its port within a minute.
    pub(crate) fn start(
        product: Product,
        scenario: &Scenario,
        installation: &Installation,
    ) -> Result<Self> {
        let group = scenario.group;
        let data = installation.data.join(product.name());
        if data.exists() {
            std::fs::remove_dir_all(&data).with_context(|| format!("empty {}", data.display()))?;
        }
        std::fs::create_dir_all(&data).with_context(|| format!("make {}", data.display()))?;
        // Writes of an earlier broker must not disturb this measurement.
        output_of(&mut Command::new("sync"))?;
        let control_group = if group == Group::Limited {
            Some(ControlGroup::new(MEMORY_LIMIT)?)
        } else {
            None
        };
        let volume = if scenario.needs_network_volume() {
            Some(NetworkVolume::mount(&data)?)
        } else {
            None
        };
        let mut broker = Self {
            product,
            processes: Vec::new(),
            port_mapper: None,
            pids: Vec::new(),
            started: Instant::now(),
            start_duration: Duration::ZERO,
            group,
            data,
            control_group,
            volume,
        };
        broker.launch(installation)?;
        Ok(broker)
    }

    /// Kills the broker and starts it again with its data.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub(crate) fn restart(&mut self, installation: &Installation) -> Result<()> {
        self.end()?;
        self.processes.clear();
        self.launch(installation)
    }

    fn launch(&mut self, installation: &Installation) -> Result<()> {
        let output = installation.data.join("output");
        self.started = Instant::now();
        self.start_processes(installation, &output)
            .and_then(|()| self.wait_until_ready(installation))
            .with_context(|| {
                let output = std::fs::read_to_string(output).unwrap_or_default();
                format!(
                    "{} did not start.\nIts output:\n{output}",
                    self.product.name()
                )
            })
    }

    fn start_processes(&mut self, installation: &Installation, output: &Path) -> Result<()> {
        let output = File::create(output).context("make a file for the broker's output")?;
        let spawn = |mut command: Command| -> Result<Child> {
            let command = command.stdin(Stdio::null()).stdout(output.try_clone()?);
            command
                .stderr(output.try_clone()?)
                .spawn()
                .context("start a process")
        };
        let servers = self.group.servers();
        let ports = ClusterPorts {
            port_mapper: 4369,
            servers: (0..servers)
                .map(|server| (5672 + server, 25_672 + server))
                .collect(),
            reserved: Vec::new(),
        };
        if self.product == Product::RabbitMq && servers > 1 {
            self.port_mapper = Some(spawn(installation.rabbitmq.port_mapper(&ports))?);
        }
        for server in 0..servers {
            let data = self.data.join(server.to_string());
            std::fs::create_dir_all(&data).with_context(|| format!("make {}", data.display()))?;
            let command = match self.product {
                Product::Warren => warren(installation, self.group, &data, server),
                Product::LavinMq => lavinmq(installation, &data)?,
                Product::RabbitMq if servers == 1 => rabbitmq(installation, self.group, &data)?,
                Product::RabbitMq => {
                    installation
                        .rabbitmq
                        .clustered_server(&data, &ports, server.into())?
                }
                Product::Nats => {
                    installation
                        .nats()?
                        .server(&data, Self::ADDRESS.port(), server, servers)?
                }
            };
            let mut command = pinned(installation, self.group, &command);
            if let Some(control_group) = &self.control_group {
                command = control_group.around(&command);
            }
            remove_inherited_settings(&mut command);
            self.processes.push(spawn(command)?);
        }
        Ok(())
    }

    fn wait_until_ready(&mut self, installation: &Installation) -> Result<()> {
        self.wait_for(|| Ok(TcpStream::connect(Self::ADDRESS).is_ok()))?;
        self.start_duration = self.started.elapsed();
        // An open port does not mean that the broker answers.
        if self.product != Product::Nats {
            Connection::with_channel(Self::ADDRESS)?;
        }
        let servers = usize::from(self.group.servers());
        if servers > 1 {
            self.wait_for_cluster(installation)?;
        }
        self.pids = match self.product {
            Product::Warren | Product::LavinMq | Product::Nats => {
                self.processes.iter().map(Child::id).collect()
            }
            Product::RabbitMq => find(RABBITMQ_COMM),
        };
        ensure!(
            self.pids.len() == servers,
            "a process is missing: {:?}",
            self.pids
        );
        Ok(())
    }

    /// Waits until all servers have joined the cluster.
    fn wait_for_cluster(&mut self, installation: &Installation) -> Result<()> {
        let first = self.data.join("0");
        let servers = self.group.servers();
        let product = self.product;
        self.wait_for(|| {
            if product != Product::Warren {
                // RabbitMQ opens this port after it has joined. The load generator for NATS waits for the elections.
                let ports = Self::ADDRESS.port()..Self::ADDRESS.port() + servers;
                let is_open = |port| TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok();
                return Ok(ports.into_iter().all(is_open));
            }
            let mut members = Command::new(&installation.warren);
            remove_inherited_settings(&mut members);
            members.args(["cluster", "members", "--format", "json", "--data-dir"]);
            let members = members.arg(&first).output().context("list the members")?;
            // The first node may not answer yet.
            let list: Value = serde_json::from_slice(&members.stdout).unwrap_or_default();
            Ok(are_complete(&list["members"], servers.into(), 0))
        })
    }

    fn wait_for(&mut self, is_so: impl Fn() -> Result<bool>) -> Result<()> {
        while !is_so()? {
            for process in &mut self.processes {
                ensure!(process.try_wait()?.is_none(), "a process has ended");
            }
            ensure!(
                self.started.elapsed() < TIMEOUT,
                "it was not ready after {TIMEOUT:?}"
            );
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Numbers of the broker's processes.
    pub(crate) fn pids(&self) -> &[u32] {
        &self.pids
    }

    /// The data directory.
    pub(crate) fn data(&self) -> &Path {
        &self.data
    }

    /// The control group, if the broker has a memory limit.
    pub(crate) fn control_group(&self) -> Option<&ControlGroup> {
        self.control_group.as_ref()
    }

    /// Resident memory of all processes in bytes.
    ///
    /// # Errors
    /// The broker has ended.
    pub(crate) fn resident(&self) -> Result<u64> {
        self.pids.iter().map(|pid| resident(*pid)).sum()
    }

    /// Kills the broker and keeps its data.
    fn end(&mut self) -> Result<()> {
        for process in self.processes.iter_mut().chain(&mut self.port_mapper) {
            process.kill().context("end the broker")?;
            process.wait().context("wait for the broker")?;
        }
        let begin = Instant::now();
        while self.product == Product::RabbitMq && !find(RABBITMQ_COMM).is_empty() {
            if begin.elapsed() > TIMEOUT {
                bail!("{} still runs after a kill", self.product.name());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        // The broker may have ended already. The next start empties a remaining directory.
        self.end().ok();
        drop(self.volume.take());
        std::fs::remove_dir_all(&self.data).ok();
    }
}

/// Runs a command on the CPUs of the broker.
fn pinned(installation: &Installation, group: Group, command: &Command) -> Command {
    let cores = if group == Group::AllCpus {
        installation.cores.with_all_for_broker()
    } else {
        installation.cores.clone()
    };
    let mut pinned = Command::new("taskset");
    pinned.args(cores.of_broker());
    pinned.arg(command.get_program()).args(command.get_args());
    pinned
}

/// The command for a server of Warren. Each server has ports of its own.
fn warren(installation: &Installation, group: Group, data: &Path, server: u16) -> Command {
    let address = |port: u16| format!("127.0.0.1:{}", port + server);
    let mut command = Command::new(&installation.warren);
    command.args(["serve", "--management", "127.0.0.1:0", "--log", "warn"]);
    command.args(["--amqp", &address(5672), "--metrics", &address(15_692)]);
    command.arg("--data-dir").arg(data);
    let mut set = |setting: String| {
        command.args(["--set", &setting]);
    };
    if group.needs_tls() {
        let file = |name| installation.certificates().join(name).display().to_string();
        set(format!("tls.certificate={}", file(SERVER.certificate)));
        set(format!("tls.key={}", file(SERVER.key)));
    }
    if group.servers() > 1 {
        let nodes: Vec<_> = (0..group.servers())
            .map(|server| format!("127.0.0.1:{}", 5680 + server))
            .collect();
        set(format!("cluster.nodes={nodes:?}"));
        set(format!("cluster.listen={}", address(5680)));
        set(format!("cluster.bootstrap={}", server == 0));
    }
    command
}

fn lavinmq(installation: &Installation, data: &Path) -> Result<Command> {
    let program = installation.lavinmq.as_ref();
    let mut command = Command::new(program.context("LavinMQ is not installed")?);
    command.args(["--bind", "127.0.0.1", "--amqp-port", "5672", "--data-dir"]);
    command
        .arg(data)
        .arg("--control-unix-path")
        .arg(data.join("control"));
    Ok(command)
}

fn rabbitmq(installation: &Installation, group: Group, data: &Path) -> Result<Command> {
    if group == Group::Limited {
        // RabbitMQ cannot see the control group from its root directory.
        let config = format!("total_memory_available_override_value = {MEMORY_LIMIT}\n");
        std::fs::write(data.join("rabbitmq.conf"), config).context("write rabbitmq.conf")?;
    }
    Ok(installation.rabbitmq.server(data, &[]))
}
