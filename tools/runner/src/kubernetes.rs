//! Kubernetes for the tests of the operator. The binary `kubernetes` of `warren-tools` starts and stops it.

use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};

use anyhow::{Context, Result};
use warren_host::cache::clusters_directory;
use warren_host::command::output_of;
use warren_host::lease::Lease;

use crate::part::KubernetesSetup;

/// A Kubernetes cluster that [`remove_abandoned`] removes after the value is dropped or the process is killed.
#[derive(Debug)]
pub(crate) struct TestKubernetes {
    /// The path of the binary `kubernetes`.
    binary: PathBuf,
    /// The environment variables of that binary. They select the version of Kubernetes.
    settings: Vec<(&'static str, String)>,
    lease: Lease,
}

impl TestKubernetes {
    /// Reserves a name for the cluster of a part.
    ///
    /// # Errors
    /// The cache is not writable.
    pub(crate) fn new(
        binary: &Path,
        settings: &[(&'static str, String)],
        part: &str,
    ) -> Result<Self> {
        let name = format!("{part}-{}", process::id());
        Ok(Self {
            binary: binary.to_owned(),
            settings: settings.to_vec(),
            lease: Lease::acquire(&clusters_directory()?, &name)?,
        })
    }

    /// Starts the cluster. Returns the environment variables through which tests find it.
    ///
    /// # Errors
    /// Kubernetes cannot be installed, or does not start.
    pub(crate) fn start(&self, setup: KubernetesSetup) -> Result<Vec<(&'static str, String)>> {
        let nodes = if setup == KubernetesSetup::Node {
            "1"
        } else {
            "0"
        };
        self.run(&["up", "--nodes", nodes])?;
        let mut variables = vec![("KUBECONFIG", self.run(&["kubeconfig"])?)];
        if setup == KubernetesSetup::CertManager {
            let paths = self.run(&["cert-manager"])?;
            let (controller, crds) = paths
                .split_once('\n')
                .context("`kubernetes cert-manager` did not print two paths")?;
            variables.extend([
                ("CERT_MANAGER", controller.to_owned()),
                ("CERT_MANAGER_CRDS", crds.to_owned()),
            ]);
        }
        Ok(variables)
    }

    /// Copies the logs of Kubernetes and of its pods to a new directory.
    pub(crate) fn export_logs(&self, directory: &Path) -> Result<()> {
        self.run(&["export-logs", &directory.to_string_lossy()])
            .map(drop)
    }

    /// Runs a command of the binary, and returns its output. The user sees its progress and its errors.
    fn run(&self, arguments: &[&str]) -> Result<String> {
        let output = output_of(
            Command::new(&self.binary)
                .args(["--name", self.lease.name()])
                .args(arguments)
                .envs(self.settings.clone())
                .stderr(Stdio::inherit()),
        )?;
        Ok(output.trim_end().to_owned())
    }
}

/// Removes the clusters of all tests and runs that have ended. If that fails, the next run tries again.
///
/// The clusters of `make demo` and `make kubernetes` have no lease, and stay.
///
/// # Errors
/// The cache is not readable.
pub(crate) fn remove_abandoned(binary: &Path) -> Result<()> {
    for lease in Lease::abandoned(&clusters_directory()?)? {
        let name = lease.name();
        println!("removing the Kubernetes cluster {name}");
        match output_of(Command::new(binary).args(["--name", name, "down"])) {
            Ok(_) => lease.release()?,
            Err(error) => eprintln!("cannot remove the Kubernetes cluster {name}: {error:#}"),
        }
    }
    Ok(())
}
