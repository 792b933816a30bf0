//! Changes the number of nodes while clients publish, as an administrator does.

use std::ffi::OsStr;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{
    Broker, Cluster, DataDirectory, HANG, Node, ReservedPort, member_config, retry, wait_until,
};

/// The configuration file of a node without others. A broker watches its file only if there is one.
const NO_OTHERS: &str = "# This node has no others.\n";

impl Cluster {
    /// Starts a node without others. [`Self::resize`] makes it a member of a cluster.
    ///
    /// # Errors
    /// The node does not start.
    pub fn start_alone() -> Result<Self> {
        let mut cluster = Self {
            nodes: vec![Node::new(DataDirectory::new()?, NO_OTHERS.to_owned())?],
            node_ports: vec![ReservedPort::new()?],
            network: None,
            certificate: None,
        };
        cluster.start_node(0)?;
        Ok(cluster)
    }

    /// Adds nodes, or removes the last ones, and waits until the cluster has this size. The processes of the other
    /// nodes go on, and read their new configuration files.
    ///
    /// # Errors
    /// A node does not join or leave the cluster.
    pub fn resize(&mut self, size: usize) -> Result<()> {
        self.remove_nodes(size)?;
        let first_new = self.nodes.len();
        for _ in first_new..size {
            self.nodes
                .push(Node::new(DataDirectory::new()?, String::new())?);
            self.node_ports.push(ReservedPort::new()?);
        }
        self.configure_nodes()?;
        for node in first_new..size {
            self.start_node(node)?;
        }
        if size > 1 {
            return self.wait_until_complete();
        }
        wait_until(HANG, || {
            let members = self.node(0)?.api("/api/warren/members");
            Ok(members.is_ok_and(|members| members == Value::Array(Vec::new())))
        })
        .with_context(|| format!("the node has others\n{}", self.last_lines()))
    }

    /// Removes the nodes from this index on, and stops them.
    fn remove_nodes(&mut self, size: usize) -> Result<()> {
        if self.nodes.len() > size {
            // Otherwise a removed node can join again before it is stopped.
            self.command(&["cluster", "limit", &size.to_string()])?;
        }
        while self.nodes.len() > size {
            let last = self.nodes.len() - 1;
            if self.leader()? == last {
                self.command(&["cluster", "transfer-leadership"])?;
                self.leader_after(last)?;
                self.wait_until_complete()?;
            }
            let address = self.node_ports[last].address.to_string();
            let id = self.member(|member| member["address"] == *address)?;
            self.command(&["cluster", "remove", &id])?;
            self.kill(last)?;
            self.nodes.pop();
            self.node_ports.pop();
        }
        Ok(())
    }

    /// Changes the cluster with a command on the host of the leader. Repeats it while the cluster cannot change, for
    /// example because the leader resigns.
    ///
    /// # Errors
    /// The command never succeeds.
    pub fn command(&self, arguments: &[&str]) -> Result<()> {
        let mut is_repeated = false;
        retry(HANG, || {
            let directory = self.directory(self.leader()?).path().as_os_str();
            let mut all: Vec<_> = arguments.iter().map(OsStr::new).collect();
            all.extend(["--data-dir".as_ref(), directory]);
            let output = Broker::output(&all)?;
            let error = String::from_utf8_lossy(&output.stderr);
            // An earlier attempt can have removed the node, although it failed.
            let was_removed = is_repeated && error.contains("is not a member");
            let is_done = output.status.success() || was_removed;
            is_repeated = true;
            ensure!(is_done, "{arguments:?}: {error}");
            Ok(())
        })
    }

    /// Writes the addresses of all nodes to the configuration file of each node.
    fn configure_nodes(&mut self) -> Result<()> {
        let addresses: Vec<_> = self.node_ports.iter().map(|port| port.address).collect();
        for (number, node) in self.nodes.iter_mut().enumerate() {
            node.config = match addresses[..] {
                [_] => NO_OTHERS.to_owned(),
                _ => member_config(number, &addresses, "", ""),
            };
            node.directory.configure(&node.config)?;
        }
        Ok(())
    }
}
