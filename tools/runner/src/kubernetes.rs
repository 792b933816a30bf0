//! The Kubernetes that a group of the operator's tests shares.

use std::path::Path;

use anyhow::Result;
use warren_host::cache::clusters_directory;
use warren_host::lease::Lease;
use warren_testkit::kubernetes::{Kubernetes, Options};

/// Starts the cluster `name` and calls `tests` with its kubeconfig file. If either fails, the cluster's logs are copied
/// to the new directory `logs`.
///
/// Call [`remove_abandoned`] afterwards to remove the cluster.
pub(crate) fn with_cluster(
    name: &str,
    nodes: u8,
    logs: &Path,
    tests: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let _lease = Lease::acquire(&clusters_directory()?, name)?;
    let options = Options {
        name: name.to_owned(),
        nodes,
        // These tests compare the sidecar's policy with its webhook. The end-to-end tests use default flags.
        mutating_policies: true,
        ..Options::default()
    };
    let result = Kubernetes::up(&options).and_then(|cluster| tests(cluster.kubeconfig()));
    if result.is_err()
        && let Err(error) = Kubernetes::export_logs(name, logs)
    {
        eprintln!("cannot keep the logs of Kubernetes: {error:#}");
    }
    result
}

/// Removes the clusters of all tests and runs that have ended. If that fails, the next run tries again.
///
/// The clusters of `make demo` and `make kubernetes` have no lease, so they stay.
pub(crate) fn remove_abandoned() -> Result<()> {
    for lease in Lease::abandoned(&clusters_directory()?)? {
        let name = lease.name();
        match Kubernetes::down(name) {
            Ok(()) => lease.release()?,
            Err(error) => eprintln!("cannot remove the Kubernetes cluster {name}: {error:#}"),
        }
    }
    Ok(())
}
