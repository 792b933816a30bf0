//! Starts the compared brokers and clusters one at a time, with the same CPUs, the same ports and an empty directory.
//! The ports can be fixed because the benchmark has its own network namespace.

use std::fs::File;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::fs::{Advice, fadvise, sync};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use warren_testkit::broker::remove_inherited_settings;
use warren_testkit::cluster::members::are_complete;
use warren_testkit::command::{output_of, tail};
use warren_testkit::machine::process::{HANG, retry, wait_until};
use warren_testkit::pki::certificates::SERVER;
use warren_testkit::services::rabbitmq::{Chroot, ClusterPorts};

use crate::installation::Installation;
use crate::load::QUEUE;
use crate::product::Product;
use crate::scenario::Scenario;
use crate::usage::find;

/// The clients' port on the first node. The other nodes use the following ones.
pub(crate) const PORT: u16 = 5672;
/// The clients' port for TLS.
pub(crate) const TLS_PORT: u16 = 5671;
/// Port at which the first node of a Warren cluster accepts the others.
const CLUSTER_PORT: u16 = 5680;
/// Time in which a broker must start, even with a large backlog.
const START_TIMEOUT: Duration = Duration::from_mins(10);
/// Name of RabbitMQ's process inside its namespaces.
const RABBITMQ_COMM: &str = "beam.smp";

/// A running broker or cluster. Dropping the value kills it and removes its data.
#[derive(Debug)]
pub(crate) struct Broker<'a> {
    product: Product,
    scenario: Scenario,
    installation: &'a Installation,
    /// The process of each node. For RabbitMQ, it is the parent of the node's namespaces.
    nodes: Vec<Child>,
    /// `epmd` of a RabbitMQ cluster.
    port_mapper: Option<Child>,
    data: PathBuf,
}

impl<'a> Broker<'a> {
    /// Starts a broker on an empty directory, and waits until all nodes are ready.
    ///
    /// # Errors
    /// A node ends or doesn't become ready. The error contains its output.
    pub(crate) fn start(
        product: Product,
        scenario: Scenario,
        installation: &'a Installation,
    ) -> Result<Self> {
        let data = installation.data.join("broker");
        if data.exists() {
            std::fs::remove_dir_all(&data).with_context(|| format!("empty {}", data.display()))?;
        }
        // Writes of an earlier broker must not disturb this measurement.
        sync();
        let mut broker = Self {
            product,
            scenario,
            installation,
            nodes: Vec::new(),
            port_mapper: None,
            data,
        };
        broker.launch()?;
        Ok(broker)
    }

    /// Shuts the broker down gracefully, evicts its files from the page cache, and starts it again. Returns the time at
    /// which the new process started.
    ///
    /// # Errors
    /// The broker doesn't stop or doesn't start.
    pub(crate) fn restart_cold(&mut self) -> Result<Instant> {
        for pid in self.pids() {
            let pid = Pid::from_raw(pid.cast_signed()).context("a process has the number 0")?;
            kill_process(pid, Signal::TERM)?;
        }
        for mut node in self.nodes.drain(..) {
            let stopped = wait_until(HANG, || Ok(node.try_wait()?.is_some()));
            // This only matters if the node is still running.
            node.kill().ok();
            stopped.context("the broker doesn't shut down")?;
        }
        // The kernel evicts only pages that it has written and that no process has mapped.
        sync();
        evict_from_page_cache(&self.data)?;
        let started = Instant::now();
        self.launch()?;
        Ok(started)
    }

    /// Returns the number of the node that leads the queue.
    ///
    /// # Errors
    /// The cluster doesn't name a leader.
    pub(crate) fn leader(&self) -> Result<u16> {
        let (members, role, name) = match self.product {
            Product::Warren => (self.warren_members()?, "role", "address"),
            _ => (self.rabbitmq_members()?, "Raft State", "Node Name"),
        };
        let mut list = members.as_array().into_iter().flatten();
        let leader = list.find(|member| member[role] == "leader");
        let leader = leader.with_context(|| format!("no leader among {members}"))?;
        let is_named = |node: &u16| match self.product {
            Product::Warren => leader[name] == format!("127.0.0.1:{}", CLUSTER_PORT + node),
            _ => leader[name] == format!("rabbit-{node}@localhost"),
        };
        let node = (0..self.scenario.nodes()).find(is_named);
        node.with_context(|| format!("unknown leader {leader}"))
    }

    /// Sends `SIGKILL` to a node.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub(crate) fn kill(&mut self, node: u16) -> Result<()> {
        Ok(self.nodes[usize::from(node)].kill()?)
    }

    /// Numbers of the broker's own processes.
    pub(crate) fn pids(&self) -> Vec<u32> {
        match self.product {
            Product::RabbitMq => find(RABBITMQ_COMM),
            _ => self.nodes.iter().map(Child::id).collect(),
        }
    }

    /// Returns the file with the output of all nodes.
    pub(crate) fn log(&self) -> PathBuf {
        self.installation.data.join("broker.log")
    }

    fn launch(&mut self) -> Result<()> {
        let log = self.log();
        self.start_processes(&log)
            .and_then(|()| self.wait_until_ready())
            .with_context(|| format!("{} did not start:{}", self.product, tail(&log)))
    }

    fn start_processes(&mut self, log: &Path) -> Result<()> {
        let log = File::create(log).context("create a file for the broker's output")?;
        let nodes = self.scenario.nodes();
        let cores = self.installation.cores.of_broker(nodes);
        let spawn = |command: Command| -> Result<Child> {
            let mut pinned = Command::new("taskset");
            pinned.args(["--cpu-list", &cores]);
            pinned.arg(command.get_program()).args(command.get_args());
            remove_inherited_settings(&mut pinned);
            pinned.stdin(Stdio::null()).stdout(log.try_clone()?);
            Ok(pinned.stderr(log.try_clone()?).spawn()?)
        };
        if self.product == Product::RabbitMq && nodes > 1 {
            self.port_mapper = Some(spawn(self.chroot()?.port_mapper(&self.rabbitmq_ports()))?);
        }
        for node in 0..nodes {
            let data = self.data.join(node.to_string());
            std::fs::create_dir_all(&data).with_context(|| format!("create {}", data.display()))?;
            let command = match self.product {
                Product::Warren => self.warren(&data, node),
                Product::LavinMq => self.lavinmq(&data)?,
                Product::RabbitMq => self.rabbitmq(&data, node)?,
                Product::Nats => {
                    let nats = self.installation.nats.as_ref();
                    nats.context("NATS is missing")?
                        .server(&data, node, nodes)?
                }
            };
            self.nodes.push(spawn(command)?);
        }
        Ok(())
    }

    /// Waits for the clients' ports. RabbitMQ opens them after it has joined its cluster, and the load generator for NATS
    /// waits for the elections itself.
    fn wait_until_ready(&mut self) -> Result<()> {
        let nodes = self.scenario.nodes();
        let mut ports: Vec<_> = (PORT..PORT + nodes).collect();
        ports.extend(self.scenario.needs_tls().then_some(TLS_PORT));
        let is_open = |port: &u16| TcpStream::connect((Ipv4Addr::LOCALHOST, *port)).is_ok();
        let begin = Instant::now();
        while !ports.iter().all(is_open) {
            for node in &mut self.nodes {
                ensure!(node.try_wait()?.is_none(), "a process has ended");
            }
            ensure!(begin.elapsed() < START_TIMEOUT, "a port is still closed");
            // This wait is part of the measured time to the first message.
            std::thread::sleep(Duration::from_millis(1));
        }
        if self.product == Product::Warren && nodes > 1 {
            retry(HANG, || {
                let members = self.warren_members()?;
                ensure!(are_complete(&members, nodes.into(), 0), "{members}");
                Ok(())
            })?;
        }
        Ok(())
    }

    fn warren(&self, data: &Path, node: u16) -> Command {
        let address = |port: u16| format!("127.0.0.1:{}", port + node);
        let mut command = Command::new(&self.installation.warren);
        command.args(["serve", "--management", "127.0.0.1:0", "--log", "warn"]);
        command.args(["--amqp", &address(PORT), "--metrics", &address(15_692)]);
        command.arg("--data-dir").arg(data);
        let mut set = |setting: String| {
            command.args(["--set", &setting]);
        };
        if self.scenario.needs_tls() {
            let file = |name| self.installation.certificates().join(name);
            set(format!(
                "tls.certificate={}",
                file(SERVER.certificate).display()
            ));
            set(format!("tls.key={}", file(SERVER.key).display()));
        }
        if self.scenario.nodes() > 1 {
            let nodes: Vec<_> = (0..self.scenario.nodes())
                .map(|node| format!("127.0.0.1:{}", CLUSTER_PORT + node))
                .collect();
            set(format!("cluster.nodes={nodes:?}"));
            set(format!("cluster.listen={}", address(CLUSTER_PORT)));
            set(format!("cluster.bootstrap={}", node == 0));
        }
        command
    }

    fn warren_members(&self) -> Result<Value> {
        let mut command = Command::new(&self.installation.warren);
        remove_inherited_settings(&mut command);
        command.args(["cluster", "members", "--format", "json", "--data-dir"]);
        let mut list: Value = serde_json::from_str(&output_of(command.arg(self.data.join("0")))?)?;
        Ok(list["members"].take())
    }

    fn lavinmq(&self, data: &Path) -> Result<Command> {
        let program = self.installation.lavinmq.as_ref();
        let mut command = Command::new(program.context("LavinMQ is missing")?);
        command
            .args(["--bind", "127.0.0.1", "--data-dir"])
            .arg(data);
        command.arg("--control-unix-path").arg(data.join("control"));
        if self.scenario.needs_tls() {
            let file = |name| self.installation.certificates().join(name);
            command.arg("--cert").arg(file(SERVER.certificate));
            command.arg("--key").arg(file(SERVER.key));
        }
        Ok(command)
    }

    fn rabbitmq(&self, data: &Path, node: u16) -> Result<Command> {
        let chroot = self.chroot()?;
        if self.scenario.nodes() > 1 {
            return chroot.clustered_server(data, &self.rabbitmq_ports(), node.into());
        }
        if self.scenario.needs_tls() {
            // From its root directory, RabbitMQ sees only `data`, as /mnt/data.
            for name in [SERVER.certificate, SERVER.key] {
                std::fs::copy(self.installation.certificates().join(name), data.join(name))?;
            }
            let config = format!(
                "listeners.ssl.default = {TLS_PORT}\nssl_options.certfile = /mnt/data/{}\nssl_options.keyfile = /mnt/data/{}\n",
                SERVER.certificate, SERVER.key
            );
            std::fs::write(data.join("rabbitmq.conf"), config).context("write rabbitmq.conf")?;
        }
        Ok(chroot.server(data, &[]))
    }

    fn rabbitmq_ports(&self) -> ClusterPorts {
        ClusterPorts {
            port_mapper: 4369,
            servers: (0..self.scenario.nodes())
                .map(|node| (PORT + node, 25_672 + node))
                .collect(),
            reserved: Vec::new(),
        }
    }

    fn rabbitmq_members(&self) -> Result<Value> {
        let mut command = Command::new("chroot");
        command.arg(&self.chroot()?.root);
        command.args([
            "/usr/lib/rabbitmq/bin/rabbitmq-queues",
            "quorum_status",
            QUEUE,
        ]);
        command.args([
            "--node=rabbit-0@localhost",
            "--erlang-cookie=warren",
            "--formatter=json",
        ]);
        let printed = output_of(command.env_remove("TMPDIR").env("HOME", "/root"))?;
        serde_json::from_str(&printed).with_context(|| format!("rabbitmq-queues printed {printed}"))
    }

    fn chroot(&self) -> Result<&Chroot> {
        let chroot = self.installation.rabbitmq.as_ref();
        chroot.context("RabbitMQ is missing")
    }
}

impl Drop for Broker<'_> {
    fn drop(&mut self) {
        // The processes may have ended already, and the next start empties a remaining directory.
        for process in self.nodes.iter_mut().chain(&mut self.port_mapper) {
            process.kill().ok();
            process.wait().ok();
        }
        wait_until(HANG, || Ok(find(RABBITMQ_COMM).is_empty())).ok();
        std::fs::remove_dir_all(&self.data).ok();
    }
}

fn evict_from_page_cache(directory: &Path) -> Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            evict_from_page_cache(&path)?;
        } else if path.is_file() {
            fadvise(File::open(&path)?, 0, None, Advice::DontNeed)
                .with_context(|| format!("evict {} from the page cache", path.display()))?;
        }
    }
    Ok(())
}
