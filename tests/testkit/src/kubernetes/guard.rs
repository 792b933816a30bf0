//! Removes the Kubernetes cluster of a test, and keeps its logs.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::Result;
use warren_host::lease::Lease;
use warren_host::test_logs;

use super::logs::LogCopy;
use super::{Kubernetes, directory_of, kind};
use crate::cache::clusters_directory;

/// The pause between two copies of the logs. A pod exists for longer than this.
const COPY_INTERVAL: Duration = Duration::from_secs(1);

/// Removes a cluster when dropped, also after a failed assertion. If the test is killed, the runner removes the cluster.
///
/// Until then, the guard copies the cluster's logs to the [directory of the test](test_logs::current_directory).
#[derive(Debug)]
pub struct KubernetesGuard {
    lease: Option<Lease>,
    /// Stops the thread that copies the logs.
    stop: Sender<()>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl KubernetesGuard {
    /// Guards the cluster `name`. Call this before [`Kubernetes::up`].
    ///
    /// # Errors
    /// The cache is not writable.
    pub fn new(name: &str) -> Result<Self> {
        let lease = Lease::acquire(&clusters_directory()?, name)?;
        let name = name.to_owned();
        let (stop, stopped) = channel();
        let thread = test_logs::current_directory()
            .map(|logs| thread::spawn(move || copy_logs(&name, &logs, &stopped)));
        Ok(Self {
            lease: Some(lease),
            stop,
            thread,
        })
    }
}

impl Drop for KubernetesGuard {
    fn drop(&mut self) {
        self.stop.send(()).ok();
        if let Some(thread) = self.thread.take()
            && let Ok(Err(error)) = thread.join()
        {
            eprintln!("cannot keep the logs of Kubernetes: {error:#}");
        }
        if let Some(lease) = self.lease.take()
            && let Err(error) = Kubernetes::down(lease.name()).and_then(|()| lease.release())
        {
            eprintln!("cannot remove Kubernetes: {error:#}");
        }
    }
}

fn copy_logs(name: &str, destination: &Path, stopped: &Receiver<()>) -> Result<()> {
    let cluster = directory_of(name)?;
    let mut copy = LogCopy::new(cluster.clone(), destination.to_owned());
    while stopped.recv_timeout(COPY_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        copy.update()?;
    }
    // kind has its logs in containers, so the loop has found none.
    if kind::exists(&cluster) {
        return kind::export_logs(name, destination);
    }
    copy.update()
}
