//! Clusters for the tests of the operator. The binary `cluster` of `warren-tools` starts and stops them.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use warren_host::cache::{Lock, cache_folder};
use warren_host::command::output_of;

use crate::part::Cluster;

/// A cluster that is removed when the value is dropped.
#[derive(Debug)]
pub(crate) struct TestCluster {
    /// The path of the binary `cluster`.
    binary: PathBuf,
    /// The environment variables of that binary. They select the version of Kubernetes.
    settings: Vec<(&'static str, String)>,
    name: String,
    /// The environment variables through which tests find the cluster.
    pub(crate) variables: Vec<(&'static str, String)>,
    /// Keeps other test runs on this machine from using the name.
    _lock: Lock,
}

impl TestCluster {
    /// Starts a new cluster with the binary `cluster`.
    ///
    /// # Errors
    /// Kubernetes cannot be installed, or does not start.
    pub(crate) fn start(
        binary: &Path,
        settings: &[(&'static str, String)],
        kind: Cluster,
    ) -> Result<Self> {
        let (name, lock) = unused_name()?;
        let mut cluster = Self {
            binary: binary.to_owned(),
            settings: settings.to_vec(),
            name,
            variables: Vec::new(),
            _lock: lock,
        };
        // A killed test run may have left a cluster with this name.
        cluster.run(&["down"])?;
        let nodes = if kind == Cluster::Node { "1" } else { "0" };
        cluster.run(&["up", "--nodes", nodes])?;
        let kubeconfig = cluster.run(&["kubeconfig"])?;
        cluster.variables.push(("KUBECONFIG", kubeconfig));
        if kind == Cluster::CertManager {
            let paths = cluster.run(&["cert-manager"])?;
            let (controller, crds) = paths
                .split_once('\n')
                .context("`cluster cert-manager` did not print two paths")?;
            cluster.variables.extend([
                ("CERT_MANAGER", controller.to_owned()),
                ("CERT_MANAGER_CRDS", crds.to_owned()),
            ]);
        }
        Ok(cluster)
    }

    /// Runs a command of the binary, and returns its output. The user sees its progress and its errors.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let output = output_of(
            Command::new(&self.binary)
                .args(["--name", &self.name])
                .args(arguments)
                .envs(self.settings.clone())
                .stderr(Stdio::inherit()),
        )?;
        Ok(output.trim_end().to_owned())
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        if let Err(error) = self.run(&["down"]) {
            eprintln!("cannot remove the cluster {}: {error:#}", self.name);
        }
    }
}

/// Returns the name of a cluster that no other test run on this machine uses while this one has the lock.
fn unused_name() -> Result<(String, Lock)> {
    let clusters = cache_folder()?.join("cluster");
    let mut number = 1;
    loop {
        let name = format!("tests-{number}");
        if let Some(lock) = Lock::if_free(&clusters.join(format!("{name}.used")))? {
            return Ok((name, lock));
        }
        number += 1;
    }
}
