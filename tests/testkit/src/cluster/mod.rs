//! Several broker processes with one log.

mod credentials;
pub mod members;
mod network;
mod resize;
mod service;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use credentials::{NodeCertificate, secret_setting};
use members::are_complete;
pub use network::Network;
use serde_json::Value;
pub use service::Service;

use crate::broker::{Broker, DataDirectory, HTTP_OK, LEADS, PORTS_ARE_OPEN, Settings};
use crate::machine::MemoryGroup;
use crate::machine::process::{HANG, retry, wait_until};
use crate::machine::reserved_port::ReservedPort;

/// Records that a follower may lack while clients publish.
const NORMAL_LAG: u64 = 1_000;

/// A cluster of brokers on this machine. Tests name its nodes by their index.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    /// Ports for the connections between nodes.
    node_ports: Vec<ReservedPort>,
    network: Option<Network>,
    /// Keeps the files while the nodes use them.
    certificate: Option<NodeCertificate>,
}

/// A place for a broker. It keeps its data directory and its addresses when the broker starts again.
#[derive(Debug)]
struct Node {
    directory: DataDirectory,
    config: String,
    /// The node's `warren`. `None` selects this checkout's.
    program: Option<PathBuf>,
    /// Ports for AMQP, metrics and the management API.
    ports: [ReservedPort; 3],
    /// `None`: the node is stopped.
    broker: Option<Broker>,
    /// Dropped after the broker, which runs in it.
    memory: Option<MemoryGroup>,
}

impl Cluster {
    /// Starts nodes, and waits until all of them have the log and vote.
    ///
    /// # Errors
    /// A node does not start, or does not join the cluster.
    pub fn start(nodes: usize) -> Result<Self> {
        Self::start_with(nodes, "", "")
    }

    /// [`Self::start`] with additional configuration of each node: `config` is text before the section
    /// `[cluster]`, and `keys` is text in it.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with(nodes: usize, config: &str, keys: &str) -> Result<Self> {
        let directories = (0..nodes).map(|_| DataDirectory::new());
        Self::start_on(directories.collect::<Result<_>>()?, config, keys)
    }

    /// [`Self::start_with`] a node on each of these data directories.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_on(directories: Vec<DataDirectory>, config: &str, keys: &str) -> Result<Self> {
        let ports = reserve_ports(directories.len())?;
        let addresses: Vec<_> = ports.iter().map(|port| port.address).collect();
        let mut nodes = Vec::new();
        for directory in directories {
            let config = member_config(nodes.len(), &addresses, config, keys);
            nodes.push(Node::new(directory, config)?);
        }
        Self::start_nodes(nodes, ports, None)
    }

    /// Like [`Self::start_with`], with another `warren` than this checkout's.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_program(count: usize, program: &Path, config: &str) -> Result<Self> {
        let ports = reserve_ports(count)?;
        let addresses: Vec<_> = ports.iter().map(|port| port.address).collect();
        let mut nodes = Vec::new();
        for number in 0..count {
            let config = member_config(number, &addresses, config, "");
            let mut node = Node::new(DataDirectory::new()?, config)?;
            node.program = Some(program.to_owned());
            nodes.push(node);
        }
        Self::start_nodes(nodes, ports, None)
    }

    /// [`Self::start_with`] nodes that are connected by a [`Network`].
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_with_network(nodes: usize, config: &str, keys: &str) -> Result<Self> {
        let directories = (0..nodes).map(|_| DataDirectory::new());
        Self::start_on_with_network(directories.collect::<Result<_>>()?, config, keys)
    }

    /// [`Self::start_with_network`] a node on each of these data directories.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub fn start_on_with_network(
        directories: Vec<DataDirectory>,
        config: &str,
        keys: &str,
    ) -> Result<Self> {
        let ports = reserve_ports(directories.len())?;
        let addresses: Vec<_> = ports.iter().map(|port| port.address).collect();
        let network = Network::new(&addresses)?;
        // Nodes with a secret refuse a proxy between them.
        let certificate = NodeCertificate::new()?;
        let keys = format!("{}\n{keys}", certificate.settings());
        let mut nodes = Vec::new();
        for directory in directories {
            let node = nodes.len();
            let config = member_config(node, network.addresses(node), config, &keys);
            nodes.push(Node::new(directory, config)?);
        }
        let mut cluster = Self::start_nodes(nodes, ports, Some(network))?;
        cluster.certificate = Some(certificate);
        Ok(cluster)
    }

    fn start_nodes(
        nodes: Vec<Node>,
        ports: Vec<ReservedPort>,
        network: Option<Network>,
    ) -> Result<Self> {
        let mut cluster = Self {
            nodes,
            node_ports: ports,
            network,
            certificate: None,
        };
        for node in 0..cluster.nodes.len() {
            cluster.start_node(node)?;
        }
        cluster.wait_until_complete()?;
        Ok(cluster)
    }

    /// Returns the connections between the nodes.
    ///
    /// # Errors
    /// The cluster was started without a [`Network`].
    pub fn network(&self) -> Result<&Network> {
        self.network
            .as_ref()
            .context("the nodes are connected directly")
    }

    /// Returns the AMQP addresses of all nodes, also of stopped ones.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes
            .iter()
            .map(|node| node.ports[0].address)
            .collect()
    }

    /// Returns the addresses for AMQP with TLS of the running nodes.
    pub fn tls_addresses(&self) -> Vec<SocketAddr> {
        let brokers = self.nodes.iter().filter_map(|node| node.broker.as_ref());
        brokers.filter_map(|broker| broker.tls_address).collect()
    }

    /// Returns the address for the connections of other nodes.
    pub fn node_address(&self, node: usize) -> SocketAddr {
        self.node_ports[node].address
    }

    /// Starts a stopped node. Its ports are open when this returns.
    ///
    /// # Errors
    /// The node does not open its ports.
    pub fn start_node(&mut self, node: usize) -> Result<()> {
        let Node {
            directory,
            config,
            program,
            ports,
            broker,
            memory,
        } = &mut self.nodes[node];
        let program = program.as_deref().map(Path::as_os_str);
        let settings = Settings {
            config,
            program: program.as_slice(),
            addresses: Some([0, 1, 2].map(|port| ports[port].address)),
            node: Some(node),
            memory: memory.as_ref(),
            ..Settings::default()
        };
        *broker = Some(Broker::start_with(directory, settings)?);
        Ok(())
    }

    /// Selects the `warren` with which a node starts the next time.
    pub fn set_program(&mut self, node: usize, program: &Path) {
        self.nodes[node].program = Some(program.to_owned());
    }

    /// Limits the memory of a stopped node, including its page cache.
    ///
    /// # Errors
    /// As for [`MemoryGroup::new`].
    pub fn limit_memory(&mut self, node: usize, bytes: u64) -> Result<()> {
        self.nodes[node].memory = Some(MemoryGroup::new(bytes)?);
        Ok(())
    }

    /// Adds sections to the configuration with which a node starts the next time.
    pub fn add_sections(&mut self, node: usize, sections: &str) {
        self.nodes[node].config += &format!("\n{sections}");
    }

    /// Undoes [`Self::add_sections`].
    pub fn remove_sections(&mut self, node: usize, sections: &str) {
        let config = &mut self.nodes[node].config;
        *config = config.replace(sections, "");
    }

    /// Returns a running node.
    ///
    /// # Errors
    /// The node is stopped.
    pub fn node(&self, node: usize) -> Result<&Broker> {
        let broker = self.nodes[node].broker.as_ref();
        broker.with_context(|| format!("node {node} is stopped"))
    }

    /// Returns the data directory of a node.
    pub fn directory(&self, node: usize) -> &DataDirectory {
        &self.nodes[node].directory
    }

    /// Hands a running node to the test, which can then stop it. [`Self::start_node`] starts it again.
    ///
    /// # Errors
    /// The node is stopped.
    pub fn take(&mut self, node: usize) -> Result<Broker> {
        let broker = self.nodes[node].broker.take();
        broker.with_context(|| format!("node {node} is stopped"))
    }

    /// Removes the data of a stopped node, which then joins the cluster as a new one.
    ///
    /// # Errors
    /// The directory cannot be replaced.
    pub fn empty_directory(&mut self, node: usize) -> Result<()> {
        let node = &mut self.nodes[node];
        node.directory = DataDirectory::new()?;
        // It would otherwise create a second cluster.
        node.config = node.config.replace("bootstrap = true", "bootstrap = false");
        Ok(())
    }

    /// Replaces the data directory of a stopped node, like a volume that is restored from a snapshot.
    pub fn replace_directory(&mut self, node: usize, directory: DataDirectory) {
        self.nodes[node].directory = directory;
    }

    /// Kills a node with SIGKILL.
    ///
    /// # Errors
    /// The node is stopped.
    pub fn kill(&mut self, node: usize) -> Result<()> {
        self.take(node)?.kill()
    }

    /// Waits until a node serves clients, and returns it.
    ///
    /// # Errors
    /// No node takes over.
    pub fn leader(&self) -> Result<usize> {
        self.leader_except(None)
    }

    /// Waits until another node than `last` serves clients, and returns it.
    ///
    /// # Errors
    /// No other node takes over.
    pub fn leader_after(&self, last: usize) -> Result<usize> {
        self.leader_except(Some(last))
    }

    fn leader_except(&self, last: Option<usize>) -> Result<usize> {
        let mut leader = None;
        wait_until(HANG, || {
            leader = (0..self.nodes.len()).find(|node| Some(*node) != last && self.leads(*node));
            Ok(leader.is_some())
        })
        .context("no node leads the cluster")?;
        leader.context("the cluster has a leader")
    }

    /// Returns whether a node leads, according to the last line about its ports in its log.
    fn leads(&self, node: usize) -> bool {
        let lines = self.nodes[node].broker.as_ref().map(Broker::log_lines);
        let lines = lines.unwrap_or_default();
        let mut messages = lines
            .iter()
            .rev()
            .filter_map(|line| line["message"].as_str());
        messages.find(|message| PORTS_ARE_OPEN.contains(message)) == Some(LEADS)
    }

    /// Waits until the last leader has started again as a follower.
    ///
    /// # Errors
    /// The node still leads.
    pub fn wait_until_follows(&self, node: usize) -> Result<()> {
        wait_until(HANG, || Ok(!self.leads(node)))
            .with_context(|| format!("node {node} still leads"))
    }

    /// Returns the running nodes that do not lead.
    ///
    /// # Errors
    /// No node leads.
    pub fn followers(&self) -> Result<Vec<usize>> {
        let leader = self.leader()?;
        let is_follower = |node: &usize| *node != leader && self.nodes[*node].broker.is_some();
        Ok((0..self.nodes.len()).filter(is_follower).collect())
    }

    /// Waits until the leader reports a member that `is_it` accepts, and returns the member's ID.
    ///
    /// # Errors
    /// The cluster has no such member.
    pub fn member(&self, is_it: impl Fn(&Value) -> bool) -> Result<String> {
        retry(HANG, || {
            let members = self.node(self.leader()?)?.api("/api/warren/members")?;
            let mut all = members.as_array().into_iter().flatten();
            let member = all.find(|member| is_it(member));
            let id = member.and_then(|member| member["node"].as_str());
            Ok(id
                .with_context(|| format!("no such member: {members}"))?
                .to_owned())
        })
    }

    /// Waits until all nodes vote and have all records.
    ///
    /// # Errors
    /// A node does not answer or does not receive records.
    pub fn wait_until_complete(&self) -> Result<()> {
        self.wait_until_lag_is(0)
    }

    /// Waits until all nodes vote and receive the current records. Clients may publish meanwhile.
    ///
    /// # Errors
    /// As for [`Self::wait_until_complete`].
    pub fn wait_until_repaired(&self) -> Result<()> {
        self.wait_until_lag_is(NORMAL_LAG)
    }

    fn wait_until_lag_is(&self, lag_max: u64) -> Result<()> {
        let mut members = Value::Null;
        wait_until(HANG, || {
            // The last leader may still stop.
            let answer = self.node(self.leader()?)?.api("/api/warren/members");
            members = answer.unwrap_or_default();
            Ok(are_complete(&members, self.nodes.len(), lag_max))
        })
        .with_context(|| {
            format!(
                "the cluster is incomplete: {members}\n{}",
                self.last_lines()
            )
        })
    }

    /// Returns the end of each running node's log.
    pub fn last_lines(&self) -> String {
        const LINES: usize = 30;
        let mut text = String::new();
        for (number, node) in self.nodes.iter().enumerate() {
            let lines = node
                .broker
                .as_ref()
                .map(Broker::log_lines)
                .unwrap_or_default();
            text += &format!("log of node {number}, {}:\n", node.config.trim());
            for line in lines.iter().rev().take(LINES).rev() {
                text += &format!("{line}\n");
            }
        }
        text
    }

    /// Waits until a node is ready.
    ///
    /// # Errors
    /// The node stays unready. The error contains its reason.
    pub fn wait_until_ready(&self, node: usize) -> Result<()> {
        let mut answer = String::new();
        wait_until(HANG, || {
            let (status, reason) = self.node(node)?.http("/readyz")?;
            answer = reason;
            Ok(status == HTTP_OK)
        })
        .with_context(|| format!("node {node} is not ready: {answer}"))
    }
}

impl Node {
    /// A stopped node with the text of its configuration file.
    fn new(directory: DataDirectory, config: String) -> Result<Self> {
        Ok(Self {
            directory,
            config,
            program: None,
            ports: [
                ReservedPort::new()?,
                ReservedPort::new()?,
                ReservedPort::new()?,
            ],
            broker: None,
            memory: None,
        })
    }
}

/// The configuration of a member. `addresses` are those under which it reaches all nodes; its own one is at index `node`.
/// The first node can create the cluster.
fn member_config(node: usize, addresses: &[SocketAddr], config: &str, keys: &str) -> String {
    let listen = addresses[node].to_string();
    let bootstrap = node == 0;
    let nodes: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let secret = secret_setting(keys);
    format!(
        "{config}\n[cluster]\nlisten = {listen:?}\nnodes = {nodes:?}\nbootstrap = {bootstrap}\n{secret}\n{keys}\n"
    )
}

fn reserve_ports(nodes: usize) -> Result<Vec<ReservedPort>> {
    (0..nodes).map(|_| ReservedPort::new()).collect()
}
