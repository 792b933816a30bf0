//! Kubernetes for the tests of the operator. The binary `kubernetes` of `warren-tools` starts and stops it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use warren_host::cache::{Lock, cache_folder};
use warren_host::command::output_of;

use crate::part::KubernetesSetup;

/// A Kubernetes cluster that is removed when the value is dropped.
#[derive(Debug)]
pub(crate) struct TestKubernetes {
    /// The path of the binary `kubernetes`.
    binary: PathBuf,
    /// The environment variables of that binary. They select the version of Kubernetes.
    settings: Vec<(&'static str, String)>,
    name: String,
    /// The environment variables through which tests find the cluster.
    pub(crate) variables: Vec<(&'static str, String)>,
    /// Keeps other test runs on this machine from using the name.
    _lock: Lock,
}

impl TestKubernetes {
    /// Starts a new Kubernetes cluster with the binary `kubernetes`.
    ///
    /// # Errors
    /// Kubernetes cannot be installed, or does not start.
    pub(crate) fn start(
        binary: &Path,
        settings: &[(&'static str, String)],
        setup: KubernetesSetup,
    ) -> Result<Self> {
        let (name, lock) = unused_name()?;
        let mut kubernetes = Self {
            binary: binary.to_owned(),
            settings: settings.to_vec(),
            name,
            variables: Vec::new(),
            _lock: lock,
        };
        // A killed test run may have left a cluster with this name.
        kubernetes.run(&["down"])?;
        let nodes = if setup == KubernetesSetup::Node {
            "1"
        } else {
            "0"
        };
        kubernetes.run(&["up", "--nodes", nodes])?;
        let kubeconfig = kubernetes.run(&["kubeconfig"])?;
        kubernetes.variables.push(("KUBECONFIG", kubeconfig));
        if setup == KubernetesSetup::CertManager {
            let paths = kubernetes.run(&["cert-manager"])?;
            let (controller, crds) = paths
                .split_once('\n')
                .context("`kubernetes cert-manager` did not print two paths")?;
            kubernetes.variables.extend([
                ("CERT_MANAGER", controller.to_owned()),
                ("CERT_MANAGER_CRDS", crds.to_owned()),
            ]);
        }
        Ok(kubernetes)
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

impl Drop for TestKubernetes {
    fn drop(&mut self) {
        if let Err(error) = self.run(&["down"]) {
            eprintln!(
                "cannot remove the Kubernetes cluster {}: {error:#}",
                self.name
            );
        }
    }
}

/// Returns the name of a cluster that no other test run on this machine uses while this one has the lock.
fn unused_name() -> Result<(String, Lock)> {
    let directory = cache_folder()?.join("cluster");
    let mut number = 1;
    loop {
        let name = format!("tests-{number}");
        if let Some(lock) = Lock::if_free(&directory.join(format!("{name}.used")))? {
            return Ok((name, lock));
        }
        number += 1;
    }
}
