//! A real Kubernetes for tests, the demo and benchmarks: API server, StatefulSet controller,
//! scheduler, kubelet.
//!
//! Two providers exist. **kind** is the default if Docker runs and kind is installed. **local**
//! runs every part as a process of this machine, in Linux namespaces, as root. Both have DNS for
//! Services, a default StorageClass with volumes, RBAC and Pod Security admission.
//!
//! The local provider has some limits. It does not enforce NetworkPolicy and has no metrics API.
//! Pods can reach only the cluster and this machine.
//!
//! All files of a local cluster are in `cluster/<name>` of the
//! [cache](crate::cache::cache_directory). Logs are `control/*.log` and `node-<number>/*.log`.
//! Volumes are in `control/volumes`.

mod cgroup;
mod container;
mod control;
mod guard;
mod kind;
mod local;
mod logs;
mod namespace;
mod network;
mod node;
mod pki;
mod source;

use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};
pub use container::{Container, TrafficBlock};
pub use guard::KubernetesGuard;
use kind::KindKubernetes;
use local::LocalKubernetes;
use logs::LogCopy;
pub use source::Source;

use crate::cache::clusters_directory;
use crate::command::output_of;
use crate::machine::process::{HANG, wait_until};
use crate::machine::programs::Programs;

/// Options of a Kubernetes cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Name of the cluster on this machine: 1 to 30 lower-case letters, digits and hyphens, a
    /// letter first.
    pub name: String,
    /// Number of nodes, at most 9 with the local provider. kind's first node is also its control
    /// plane.
    ///
    /// 0 starts only etcd, the API server and its controllers, which create pods but never run
    /// them. kind then starts one node.
    pub nodes: u8,
    /// The provider. `None` selects kind if it works.
    pub provider: Option<Provider>,
    /// The origin of Kubernetes for the local provider. `None` selects [`Source::preferred`]. An existing cluster keeps its own.
    pub source: Option<Source>,
    /// Enables the beta API of mutating admission policies, for the local provider. Otherwise the API server has its default flags.
    pub mutating_policies: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            name: DEFAULT_NAME.to_owned(),
            nodes: 1,
            provider: None,
            source: None,
            mutating_policies: false,
        }
    }
}

/// Default name of a Kubernetes cluster.
pub const DEFAULT_NAME: &str = "warren";

/// The software that runs the nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Provider {
    /// Containers of Docker, managed by kind.
    Kind,
    /// Processes of this machine.
    Local,
}

impl Provider {
    /// Returns kind if it works on this machine.
    pub fn preferred() -> Self {
        match kind::check() {
            Ok(()) => Self::Kind,
            Err(_) => Self::Local,
        }
    }
}

/// A running Kubernetes cluster. It keeps running after the value is dropped, until [`Kubernetes::down`].
#[derive(Debug)]
pub struct Kubernetes {
    name: String,
    programs: Programs,
    kubeconfig: PathBuf,
    running: Running,
}

#[derive(Debug)]
enum Running {
    Kind(KindKubernetes),
    Local(LocalKubernetes),
}

impl Kubernetes {
    /// Starts a cluster and waits until all nodes are ready. Uses a running cluster unchanged.
    ///
    /// The first start on a machine installs or builds Kubernetes. See [`Source`].
    ///
    /// # Errors
    /// An option is out of range, or a program is missing or fails. The error contains the end of
    /// its log.
    pub fn up(options: &Options) -> Result<Self> {
        let directory = directory_of(&options.name)?;
        match (options.provider, provider_of(&directory)) {
            (Some(asked), Some(present)) if asked != present => {
                bail!(
                    "the cluster {} exists with the provider {present:?}: stop it first",
                    options.name
                )
            }
            (Some(Provider::Kind), _) | (None, Some(Provider::Kind)) => {
                Self::up_kind(&directory, options)
            }
            (Some(Provider::Local), _) | (None, Some(Provider::Local)) => {
                Self::up_local(&directory, options)
            }
            (None, None) => match kind::check() {
                Ok(()) => Self::up_kind(&directory, options),
                Err(reason) => Self::up_local(&directory, options).with_context(|| {
                    format!("kind cannot be used ({reason:#}), and neither can local processes")
                }),
            },
        }
    }

    fn up_kind(directory: &Path, options: &Options) -> Result<Self> {
        let programs = Programs::installed_clients()?;
        let running = Running::Kind(KindKubernetes::up(directory, options)?);
        let kubernetes = Self::of(&options.name, programs, running);
        kubernetes.wait_until_nodes_are_ready()?;
        Ok(kubernetes)
    }

    /// Waits until the API server answers and reports all nodes as ready.
    ///
    /// `kind create cluster` waits only for the control plane, and succeeds after a timeout.
    /// `docker start` does not wait.
    fn wait_until_nodes_are_ready(&self) -> Result<()> {
        const READY: &str =
            "jsonpath={range .items[*]}{.status.conditions[?(@.type==\"Ready\")].status} {end}";
        let mut answer = String::new();
        wait_until(HANG, || {
            answer = self
                .kubectl(&["get", "nodes", "-o", READY])
                .unwrap_or_else(|error| format!("{error:#}"));
            let mut nodes = answer.split_whitespace().peekable();
            Ok(nodes.peek().is_some() && nodes.all(|ready| ready == "True"))
        })
        .with_context(|| format!("the nodes are not ready: {}", answer.trim()))
    }

    fn up_local(directory: &Path, options: &Options) -> Result<Self> {
        // Building the programs takes minutes, and is useless on a machine that cannot run them.
        local::check_machine(options)?;
        let source = local::source_of(directory)?.or(options.source);
        let source = source.unwrap_or_else(Source::preferred);
        let programs = source.programs()?;
        let running = LocalKubernetes::up(directory, options, source, &programs)?;
        Ok(Self::of(&options.name, programs, Running::Local(running)))
    }

    /// Connects to a running cluster that this or another process started.
    ///
    /// # Errors
    /// The cluster does not exist, or some of its programs have ended.
    pub fn connect(name: &str) -> Result<Self> {
        let directory = directory_of(name)?;
        match provider_of(&directory) {
            Some(Provider::Kind) => Ok(Self::of(
                name,
                Programs::installed_clients()?,
                Running::Kind(KindKubernetes::connect(&directory, name)?),
            )),
            Some(Provider::Local) => Ok(Self::of(
                name,
                local::source_of(&directory)?
                    .unwrap_or_default()
                    .programs()?,
                Running::Local(LocalKubernetes::connect(&directory, name)?),
            )),
            None => bail!("there is no Kubernetes cluster {name}: start it first"),
        }
    }

    /// Stops the cluster `name` and removes all its data, also after a crash during its start. Does
    /// nothing if the cluster does not exist.
    ///
    /// # Errors
    /// A process does not end, or a file cannot be removed.
    pub fn down(name: &str) -> Result<()> {
        let directory = directory_of(name)?;
        local::down(&directory, name)?;
        kind::down(&directory, name)
    }

    /// Copies the logs of the cluster `name` and of its present pods to a new directory. The cluster may be broken.
    ///
    /// # Errors
    /// The cluster does not exist, or the directory is not writable.
    pub fn export_logs(name: &str, destination: &Path) -> Result<()> {
        let directory = directory_of(name)?;
        match provider_of(&directory) {
            Some(Provider::Kind) => kind::export_logs(name, destination),
            Some(Provider::Local) => LogCopy::new(directory, destination.to_owned()).update(),
            None => bail!("there is no Kubernetes cluster {name}"),
        }
    }

    /// The cluster's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The kubeconfig file of an administrator.
    pub fn kubeconfig(&self) -> &Path {
        &self.kubeconfig
    }

    /// The directory with kubectl and helm.
    pub fn bin(&self) -> &Path {
        self.programs.bin()
    }

    /// Address of a node that serves NodePorts to this machine.
    ///
    /// # Errors
    /// Docker does not report the address of the node's container.
    pub fn node_address(&self) -> Result<Ipv4Addr> {
        match &self.running {
            Running::Kind(kubernetes) => kubernetes.node_address(),
            Running::Local(kubernetes) => Ok(kubernetes.node_address()),
        }
    }

    /// Address of this machine that pods can reach.
    ///
    /// # Errors
    /// This machine has no route to the nodes.
    pub fn host_address(&self) -> Result<IpAddr> {
        // The kernel selects the address without sending a packet.
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect((self.node_address()?, 1))?;
        Ok(socket.local_addr()?.ip())
    }

    /// Loads an image archive of [`warren_images`] or `docker save` into every node.
    ///
    /// # Errors
    /// The file cannot be read or is no image archive.
    pub fn load_image(&self, archive: &Path) -> Result<()> {
        match &self.running {
            Running::Kind(kubernetes) => kubernetes.load_image(archive),
            Running::Local(kubernetes) => kubernetes.load_image(&self.programs, archive),
        }
    }

    /// Sends SIGKILL to the first container of `pod`.
    ///
    /// # Errors
    /// The pod has no running container.
    pub fn kill_container(&self, namespace: &str, pod: &str) -> Result<()> {
        let Running::Kind(_) = self.running else {
            return Container::of(self, namespace, pod)?.kill();
        };
        let output =
            "--output=jsonpath={.spec.nodeName} {.status.containerStatuses[0].containerID}";
        let location = self.kubectl_in(namespace, &["get", "pod", pod, output])?;
        let (node, id) = location
            .split_once(" containerd://")
            .with_context(|| format!("the pod {pod} has no container"))?;
        kind::kill_container(node, id)
    }

    /// Connects a node to all others and to the API server, or cuts it off. Its pods keep running.
    ///
    /// # Errors
    /// The cluster runs in containers, or has no such node.
    pub fn set_connected(&self, node: &str, connected: bool) -> Result<()> {
        match &self.running {
            Running::Kind(_) => {
                bail!("only nodes that are processes of this machine can be cut off")
            }
            Running::Local(kubernetes) => kubernetes.set_connected(node, connected),
        }
    }

    /// Runs kubectl as an administrator and returns its output.
    ///
    /// # Errors
    /// kubectl fails. The error contains its output.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        output_of(self.client("kubectl").args(arguments))
    }

    /// Runs kubectl as an administrator in a namespace, and returns its output.
    ///
    /// # Errors
    /// kubectl fails. The error contains its output.
    pub fn kubectl_in(&self, namespace: &str, arguments: &[&str]) -> Result<String> {
        output_of(
            self.client("kubectl")
                .args(["-n", namespace])
                .args(arguments),
        )
    }

    /// Runs helm as an administrator and returns its output.
    ///
    /// # Errors
    /// helm fails. The error contains its output.
    pub fn helm(&self, arguments: &[&str]) -> Result<String> {
        output_of(self.client("helm").args(arguments))
    }

    /// Applies manifests in YAML or JSON.
    ///
    /// # Errors
    /// The API server rejects a manifest. The error contains its reason.
    pub fn apply(&self, manifests: &str) -> Result<String> {
        use std::io::Write;
        let mut kubectl = self
            .client("kubectl")
            .args(["apply", "-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("cannot start kubectl")?;
        kubectl
            .stdin
            .take()
            .context("kubectl has an input")?
            .write_all(manifests.as_bytes())?;
        let output = kubectl.wait_with_output().context("wait for kubectl")?;
        if !output.status.success() {
            bail!(
                "kubectl apply failed: {}",
                String::from_utf8_lossy(output.stderr.trim_ascii())
            );
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// A command for the program `name` in [`Self::bin`] that uses this cluster and has its own
    /// cache.
    pub fn client(&self, name: &str) -> Command {
        client(&self.programs, name, &self.kubeconfig)
    }

    /// Returns the environment variables of [`Self::client`], for a program that calls kubectl or Helm itself.
    pub fn client_environment(&self) -> Vec<(&'static str, PathBuf)> {
        client_environment(&self.kubeconfig)
    }

    fn of(name: &str, programs: Programs, running: Running) -> Self {
        let kubeconfig = match &running {
            Running::Kind(kubernetes) => kubernetes.kubeconfig(),
            Running::Local(kubernetes) => kubernetes.kubeconfig(),
        };
        Self {
            name: name.to_owned(),
            programs,
            kubeconfig,
            running,
        }
    }
}

fn client(programs: &Programs, name: &str, kubeconfig: &Path) -> Command {
    let mut command = Command::new(programs.path(name));
    command.envs(client_environment(kubeconfig));
    command
}

/// Test clusters reuse addresses, so a shared cache would give kubectl the API versions of an earlier cluster.
fn client_environment(kubeconfig: &Path) -> Vec<(&'static str, PathBuf)> {
    let cache = kubeconfig.with_file_name("client-cache");
    vec![
        ("KUBECONFIG", kubeconfig.to_owned()),
        ("KUBECACHEDIR", cache.clone()),
        ("HELM_CACHE_HOME", cache.clone()),
        ("HELM_CONFIG_HOME", cache.clone()),
        ("HELM_DATA_HOME", cache),
    ]
}

/// The provider of the cluster in this directory, if there is one.
fn provider_of(directory: &Path) -> Option<Provider> {
    if local::exists(directory) {
        Some(Provider::Local)
    } else {
        kind::exists(directory).then_some(Provider::Kind)
    }
}

fn directory_of(name: &str) -> Result<PathBuf> {
    let is_label = |name: &str| {
        name.starts_with(|first: char| first.is_ascii_lowercase())
            && name
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
    };
    if !is_label(name) || name.len() > 30 {
        bail!(
            "{name:?} cannot name a cluster: 1 to 30 lower-case letters, digits and hyphens, a letter first"
        );
    }
    Ok(clusters_directory()?.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_name_is_one_path_segment() {
        for name in ["warren", "a", "demo-2"] {
            assert!(
                directory_of(name)
                    .unwrap()
                    .ends_with(Path::new("cluster").join(name))
            );
        }
        for name in [
            "",
            "..",
            "a/b",
            "Warren",
            "2a",
            "-a",
            "a.b",
            &"a".repeat(31),
        ] {
            assert!(directory_of(name).is_err(), "{name:?}");
        }
    }
}
