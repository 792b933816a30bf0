//! The provider for machines with Docker, which runs each node as a container of kind.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{DEFAULT_NAME, Options};
use crate::command::{is_installed, output_of};

/// A running kind cluster.
#[derive(Debug)]
pub(super) struct KindKubernetes {
    name: String,
    directory: PathBuf,
}

/// Checks that kind and Docker can run a cluster.
///
/// # Errors
/// One of them is not installed, Docker does not run, or this user has no access to it.
pub(super) fn check() -> Result<()> {
    for program in ["kind", "docker"] {
        ensure!(is_installed(program), "{program} is not installed");
    }
    output_of(Command::new("docker").arg("version")).map(drop)
}

impl KindKubernetes {
    /// Starts the cluster, or keeps the running one. Writes its kubeconfig into `directory`.
    ///
    /// # Errors
    /// kind fails, for example because the node image cannot be downloaded.
    pub(super) fn up(directory: &Path, options: &Options) -> Result<Self> {
        std::fs::create_dir_all(directory)
            .with_context(|| format!("create {}", directory.display()))?;
        let kubernetes = Self {
            name: kind_name(&options.name),
            directory: directory.to_owned(),
        };
        if is_listed(&kubernetes.name)? {
            kubernetes.start_stopped_nodes()?;
        } else {
            kubernetes.create(options)?;
        }
        output_of(
            kubernetes
                .kind(&["export", "kubeconfig"])
                .arg("--kubeconfig")
                .arg(kubernetes.kubeconfig()),
        )?;
        Ok(kubernetes)
    }

    /// Connects to the running cluster with this directory and name.
    pub(super) fn connect(directory: &Path, name: &str) -> Result<Self> {
        let kubernetes = Self {
            name: kind_name(name),
            directory: directory.to_owned(),
        };
        anyhow::ensure!(is_listed(&kubernetes.name)?, "there is no cluster {name}");
        Ok(kubernetes)
    }

    pub(super) fn kubeconfig(&self) -> PathBuf {
        self.directory.join(KUBECONFIG)
    }

    /// Address of the first node's container, which serves all NodePorts.
    pub(super) fn node_address(&self) -> Result<Ipv4Addr> {
        const FORMAT: &str = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}";
        let container = format!("{}-control-plane", self.name);
        let printed =
            output_of(Command::new("docker").args(["inspect", "--format", FORMAT, &container]))?;
        printed
            .trim()
            .parse()
            .with_context(|| format!("docker reports the address {printed:?} for {container}"))
    }

    pub(super) fn load_image(&self, archive: &Path) -> Result<()> {
        output_of(self.kind(&["load", "image-archive"]).arg(archive)).map(drop)
    }

    fn create(&self, options: &Options) -> Result<()> {
        let config = self.directory.join("kind.yaml");
        std::fs::write(&config, config_with(options.nodes))
            .context("write the kind configuration")?;
        // kind reports its progress on standard error. Downloading the node image takes minutes.
        let status = self
            .kind(&["create", "cluster", "--wait", "120s"])
            .arg("--config")
            .arg(&config)
            .arg("--kubeconfig")
            .arg(self.kubeconfig())
            .stdout(std::process::Stdio::null())
            .status()
            .context("start kind")?;
        ensure!(
            status.success(),
            "kind create cluster failed ({status}); its output above has the reason"
        );
        Ok(())
    }

    /// Starts nodes that `docker stop` or a restart of the machine has stopped.
    fn start_stopped_nodes(&self) -> Result<()> {
        let nodes = output_of(&mut self.kind(&["get", "nodes"]))?;
        for node in nodes.lines() {
            const RUNNING: &str = "{{.State.Running}}";
            let inspect = ["inspect", "--format", RUNNING, node];
            if output_of(Command::new("docker").args(inspect))?.trim() != "true" {
                eprintln!("starting the stopped node {node}");
                output_of(Command::new("docker").args(["start", node]))?;
            }
        }
        Ok(())
    }

    fn kind(&self, words: &[&str]) -> Command {
        let mut command = Command::new("kind");
        command.args(words).args(["--name", &self.name]);
        command
    }
}

const KUBECONFIG: &str = "kind.kubeconfig";

/// Removes the cluster with this directory or name, if there is one. A cluster that a user has created with `deploy/kind.yaml` has no
/// directory.
pub(super) fn down(directory: &Path, name: &str) -> Result<()> {
    let name = kind_name(name);
    let has_directory = exists(directory);
    if has_directory || (check().is_ok() && is_listed(&name)?) {
        output_of(Command::new("kind").args(["delete", "cluster", "--name", &name]))?;
    }
    if has_directory {
        std::fs::remove_dir_all(directory)
            .with_context(|| format!("remove {}", directory.display()))?;
    }
    Ok(())
}

/// Copies the logs of the nodes and of their present pods.
pub(super) fn export_logs(name: &str, destination: &Path) -> Result<()> {
    let arguments = ["export", "logs", "--name", &kind_name(name)];
    output_of(Command::new("kind").args(arguments).arg(destination)).map(drop)
}

/// Sends SIGKILL to the container `id` on `node`. This goes through Docker, because its processes belong to another user.
pub(super) fn kill_container(node: &str, id: &str) -> Result<()> {
    let kill = [
        "ctr",
        "--namespace=k8s.io",
        "tasks",
        "kill",
        "--signal=SIGKILL",
        id,
    ];
    output_of(Command::new("docker").args(["exec", node]).args(kill)).map(drop)
}

/// Returns whether `directory` belongs to a kind cluster, complete or not.
pub(super) fn exists(directory: &Path) -> bool {
    directory.join("kind.yaml").exists()
}

/// Returns whether kind has created a cluster with this name. Its nodes may be stopped.
fn is_listed(name: &str) -> Result<bool> {
    let clusters = output_of(Command::new("kind").args(["get", "clusters"]))?;
    Ok(clusters.lines().any(|line| line == name))
}

/// Name in `kind get clusters`. All users of the machine's Docker see it.
fn kind_name(name: &str) -> String {
    match name {
        DEFAULT_NAME => name.to_owned(),
        name => format!("{DEFAULT_NAME}-{name}"),
    }
}

/// Returns the configuration that users get, with further nodes. Its last entry is the list of nodes.
fn config_with(nodes: u8) -> String {
    let workers = "  - role: worker\n".repeat(usize::from(nodes.saturating_sub(1)));
    include_str!("../../../../deploy/kind.yaml").to_owned() + &workers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_node_is_the_control_plane() {
        let roles = |nodes| {
            config_with(nodes)
                .lines()
                .filter(|line| line.starts_with("  - role"))
                .count()
        };
        assert_eq!((roles(1), roles(3)), (1, 3));
        assert!(
            config_with(3)
                .ends_with("  - role: control-plane\n  - role: worker\n  - role: worker\n")
        );
    }
}
