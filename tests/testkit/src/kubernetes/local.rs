//! The provider without a container engine, which runs each part of Kubernetes as a process of this
//! machine.
//!
//! See [`super::network`] for the network. One directory of the cache contains all files of a cluster:
//! keys, logs, the nodes' `/var/lib`, and volumes. [`down`] also finds its namespaces, interface
//! and control groups through this directory.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use warren_images::{Architecture, Image};

use super::cgroup;
use super::control::{self, ControlPlane};
use super::namespace::Namespace;
use super::network::{self, AddressPlan};
use super::node::{self, Node};
use super::pki::{Pki, Subject};
use super::{Options, Source};
use crate::cache::Lock;
use crate::command::output_of;
use crate::machine::packages::install_missing;
use crate::machine::process::{HANG, wait_until};
use crate::machine::programs::Programs;

/// Recorded before the first process starts, so that [`down`] can remove a cluster after any
/// failure.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct State {
    /// Index of the [`AddressPlan`].
    index: u8,
    /// Number of nodes, from 1 to [`NODES_MAX`].
    nodes: u8,
    #[serde(default)]
    source: Source,
}

/// A running local cluster.
#[derive(Debug)]
pub(super) struct LocalKubernetes {
    name: String,
    directory: PathBuf,
    plan: AddressPlan,
    nodes: u8,
}

/// Maximum of nodes in a local cluster.
pub(super) const NODES_MAX: u8 = 9;

/// File with the [`State`] in the directory of the cluster.
const STATE: &str = "local.json";

/// Programs that the machine needs besides the built ones, with their Debian packages.
const COMMANDS: [(&str, &str); 8] = [
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("runc", "runc"),
    ("/usr/lib/cni/ptp", "containernetworking-plugins"),
    ("mount", "mount"),
    ("nsenter", "util-linux"),
    ("setsid", "util-linux"),
    ("unshare", "util-linux"),
];

impl LocalKubernetes {
    /// Starts the cluster in `directory`. Keeps a healthy running cluster, and replaces a broken one.
    pub(super) fn up(
        directory: &Path,
        options: &Options,
        source: Source,
        programs: &Programs,
    ) -> Result<Self> {
        let name = &options.name;
        let _lock = lock(directory, name)?;
        match Self::connect(directory, name) {
            Ok(kubernetes) if kubernetes.nodes == options.nodes => {
                // A previous run may have ended before the nodes were ready.
                kubernetes.wait_until_nodes_are_ready(programs)?;
                return Ok(kubernetes);
            }
            Ok(kubernetes) => bail!(
                "the cluster {name} runs with {} nodes, not {}: stop it first, or choose another name",
                kubernetes.nodes,
                options.nodes,
            ),
            Err(error) if exists(directory) => {
                eprintln!("replacing the broken cluster {name}: {error:#}");
                remove(directory, name)?;
            }
            Err(_) => {}
        }
        let kubernetes = Self::claim(directory, options, source)?;
        kubernetes.start(programs, options).with_context(|| {
            format!(
                "start the cluster {name}; its logs are in {}",
                directory.display()
            )
        })?;
        Ok(kubernetes)
    }

    /// Connects to the cluster that runs in `directory`.
    pub(super) fn connect(directory: &Path, name: &str) -> Result<Self> {
        let state =
            State::read(directory)?.with_context(|| format!("there is no cluster {name}"))?;
        let kubernetes = Self {
            name: name.to_owned(),
            directory: directory.to_owned(),
            plan: state.plan()?,
            nodes: state.nodes,
        };
        let check = |directory: PathBuf, programs: &[&str]| {
            let namespace =
                Namespace::find(&directory).context("some of its processes have ended")?;
            programs
                .iter()
                .try_for_each(|program| namespace.check(program))
        };
        let broken = || format!("the cluster {name} is broken; stop and start it again");
        let control: &[&str] = match kubernetes.nodes {
            0 => &control::WITHOUT_NODES,
            _ => &control::PROGRAMS,
        };
        check(kubernetes.control_directory(), control).with_context(broken)?;
        for number in 1..=kubernetes.nodes {
            check(kubernetes.node_directory(number), &node::PROGRAMS).with_context(broken)?;
        }
        Ok(kubernetes)
    }

    /// The kubeconfig file of an administrator.
    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.directory.join("pki/admin.kubeconfig")
    }

    /// Address of the first node, which serves all NodePorts.
    pub(super) fn node_address(&self) -> std::net::Ipv4Addr {
        self.plan.node(1)
    }

    /// Loads an image archive into every node.
    pub(super) fn load_image(&self, programs: &Programs, archive: &Path) -> Result<()> {
        for number in 1..=self.nodes {
            let namespace =
                Namespace::find(&self.node_directory(number)).context("the node has ended")?;
            node::load_image(&namespace, programs, archive)?;
        }
        Ok(())
    }

    /// Switches the node's link to the others. See [`super::Kubernetes::set_connected`].
    pub(super) fn set_connected(&self, node: &str, connected: bool) -> Result<()> {
        let control =
            Namespace::find(&self.control_directory()).context("the cluster has ended")?;
        let state = if connected { "up" } else { "down" };
        control.ip(&["link", "set", node, state])
    }

    /// Chooses addresses and records them under a lock, so that no other cluster chooses the same.
    fn claim(directory: &Path, options: &Options, source: Source) -> Result<Self> {
        let clusters = directory
            .parent()
            .context("the directory of a cluster is in the cache")?;
        let _lock = Lock::of(
            &clusters.join("addresses.lock"),
            "another cluster chooses its addresses",
        )?;
        let mut taken = Vec::new();
        for entry in std::fs::read_dir(clusters).context("list the clusters")? {
            // If a cluster with a corrupt state runs, the routes of the machine show its addresses.
            if let Ok(Some(state)) = State::read(&entry?.path()) {
                taken.push(state.index);
            }
        }
        let plan = AddressPlan::free(&taken)?;
        std::fs::create_dir_all(directory)
            .with_context(|| format!("create {}", directory.display()))?;
        State {
            index: plan.index(),
            nodes: options.nodes,
            source,
        }
        .write(directory)?;
        Ok(Self {
            name: options.name.clone(),
            directory: directory.to_owned(),
            plan,
            nodes: options.nodes,
        })
    }

    fn start(&self, programs: &Programs, options: &Options) -> Result<()> {
        let pki = Pki::create(&self.directory.join("pki"))?;
        let admin = Subject {
            user: "kubernetes-admin",
            group: Some("system:masters"),
        };
        pki.kubeconfig("admin", admin, self.plan.control())?;
        let pause = programs.path("pause");
        let pause_image = self.directory.join("pause.tar");
        Image::of_binary(node::PAUSE_IMAGE, &pause, Architecture::host()?)?.write(&pause_image)?;

        let directory = self.control_directory();
        let namespace = Namespace::start(&directory, &format!("{}-control", self.name), &pause)?;
        network::connect_control(self.plan, &namespace)?;
        let control = ControlPlane {
            directory: &directory,
            plan: self.plan,
            pki: &pki,
            programs,
            namespace: &namespace,
        };
        control.start_apiserver(options.mutating_policies)?;
        self.start_nodes(&namespace, &pki, programs, &pause_image)?;
        control.wait_until_ready(|arguments| self.kubectl(programs, arguments))?;
        control.start_controller_manager()?;
        if self.nodes == 0 {
            return Ok(());
        }
        control.start_scheduler()?;
        let addons = self.directory.join("addons.yaml");
        std::fs::write(&addons, self.addons()).context("write the addons")?;
        self.kubectl(programs, &["apply", "-f", &addons.display().to_string()])?;
        control.start_addons()?;
        self.wait_until_nodes_are_ready(programs)
    }

    fn start_nodes(
        &self,
        control: &Namespace,
        pki: &Pki,
        programs: &Programs,
        pause_image: &Path,
    ) -> Result<()> {
        let mut namespaces = Vec::new();
        for number in 1..=self.nodes {
            let directory = self.node_directory(number);
            let namespace =
                Namespace::start(&directory, &node::name(number), &programs.path("pause"))?;
            network::connect_node(self.plan, control, &namespace, number, self.nodes)?;
            namespaces.push((number, directory, namespace));
        }
        let nodes: Vec<_> = namespaces
            .iter()
            .map(|(number, directory, namespace)| Node {
                kubernetes: &self.name,
                number: *number,
                directory,
                plan: self.plan,
                pki,
                programs,
                namespace,
            })
            .collect();
        nodes.iter().try_for_each(Node::start_containerd)?;
        nodes
            .iter()
            .try_for_each(|node| node.load_pause_image(pause_image))?;
        nodes.iter().try_for_each(Node::start_kubelet)
    }

    fn wait_until_nodes_are_ready(&self, programs: &Programs) -> Result<()> {
        if self.nodes == 0 {
            return Ok(());
        }
        const READY: &str =
            "jsonpath={range .items[*]}{.status.conditions[?(@.type==\"Ready\")].status} {end}";
        let mut seen = String::new();
        wait_until(HANG, || {
            for number in 1..=self.nodes {
                let namespace =
                    Namespace::find(&self.node_directory(number)).context("a node has ended")?;
                node::PROGRAMS
                    .iter()
                    .try_for_each(|program| namespace.check(program))?;
            }
            let statuses = self.kubectl(programs, &["get", "nodes", "-o", READY]);
            seen = statuses.unwrap_or_else(|error| format!("{error:#}"));
            let ready = seen
                .split_whitespace()
                .filter(|status| *status == "True")
                .count();
            Ok(ready == usize::from(self.nodes) && self.has_default_service_account(programs))
        })
        .with_context(|| format!("the nodes are not ready (conditions: {seen})"))
    }

    /// Kubernetes rejects pods until the controller manager has created this account.
    fn has_default_service_account(&self, programs: &Programs) -> bool {
        self.kubectl(
            programs,
            &["get", "serviceaccount", "default", "-n", "default"],
        )
        .is_ok()
    }

    fn addons(&self) -> String {
        include_str!("addons.yaml")
            .replace("{dns_service}", &self.plan.dns_service().to_string())
            .replace("{control}", &self.plan.control().to_string())
    }

    fn kubectl(&self, programs: &Programs, arguments: &[&str]) -> Result<String> {
        output_of(super::client(programs, "kubectl", &self.kubeconfig()).args(arguments))
    }

    fn control_directory(&self) -> PathBuf {
        self.directory.join(control::DIRECTORY)
    }

    fn node_directory(&self, number: u8) -> PathBuf {
        self.directory.join(node::name(number))
    }
}

/// Stops the cluster in `directory` and removes the directory. Does nothing if there is no cluster.
pub(super) fn down(directory: &Path, name: &str) -> Result<()> {
    if !exists(directory) {
        return Ok(());
    }
    let lock = lock(directory, name)?;
    remove(directory, name)?;
    lock.remove()
}

fn lock(directory: &Path, name: &str) -> Result<Lock> {
    Lock::of(
        &directory.with_extension("lock"),
        &format!("another run starts or stops the cluster {name}"),
    )
}

fn remove(directory: &Path, name: &str) -> Result<()> {
    if !exists(directory) {
        return Ok(());
    }
    for number in 1..=NODES_MAX {
        Namespace::end(&directory.join(node::name(number)))?;
    }
    Namespace::end(&directory.join(control::DIRECTORY))?;
    // If the state is corrupt, the kernel removes the interface with its namespace, only later.
    if let Ok(Some(state)) = State::read(directory) {
        network::disconnect(state.plan()?)?;
    }
    cgroup::remove(&node::cgroup_of(name))?;
    std::fs::remove_dir_all(directory).with_context(|| format!("remove {}", directory.display()))
}

/// Returns whether `directory` has a local cluster, healthy or broken.
pub(super) fn exists(directory: &Path) -> bool {
    directory.join(STATE).exists()
}

/// Returns the origin of Kubernetes in the cluster in `directory`, or `None` if there is no cluster.
pub(super) fn source_of(directory: &Path) -> Result<Option<Source>> {
    Ok(State::read(directory)?.map(|state| state.source))
}

impl State {
    fn read(directory: &Path) -> Result<Option<Self>> {
        let path = directory.join(STATE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error)
                if matches!(
                    error.kind(),
                    std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory
                ) =>
            {
                return Ok(None);
            }
            Err(error) => return Err(error).with_context(|| format!("read {}", path.display())),
        };
        serde_json::from_str(&text)
            .map(Some)
            .with_context(|| format!("{} is corrupt: stop the cluster", path.display()))
    }

    /// Replaces the file atomically, so that readers never see a partial state.
    fn write(&self, directory: &Path) -> Result<()> {
        let unfinished = directory.join("local.json.new");
        let path = directory.join(STATE);
        std::fs::write(&unfinished, serde_json::to_string(self)?)
            .context("write the state of the cluster")?;
        std::fs::rename(&unfinished, &path).with_context(|| format!("write {}", path.display()))
    }

    fn plan(&self) -> Result<AddressPlan> {
        AddressPlan::new(self.index)
            .with_context(|| format!("{STATE} names the address range {}", self.index))
    }
}

/// Installs missing Debian packages.
///
/// # Errors
/// This user or this machine cannot run a local cluster.
pub(super) fn check_machine(options: &Options) -> Result<()> {
    if options.nodes > NODES_MAX {
        bail!(
            "a local cluster has at most {NODES_MAX} nodes, not {}",
            options.nodes
        );
    }
    if !rustix::process::geteuid().is_root() {
        bail!(
            "a local cluster needs root, for namespaces and mounts: run this as root, or install Docker and kind"
        );
    }
    install_missing(&COMMANDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_with_a_corrupt_state_can_be_removed() -> Result<()> {
        let clusters = tempfile::tempdir()?;
        let cluster = clusters.path().join("corrupt-state");
        std::fs::create_dir(&cluster)?;
        std::fs::write(cluster.join(STATE), "")?;
        down(&cluster, "corrupt-state")?;
        assert!(!cluster.exists());
        Ok(())
    }
}
