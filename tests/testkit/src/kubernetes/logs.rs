//! Copies the logs of a local cluster while they grow, because the kubelet deletes the logs of a pod with the pod.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// A copy of the logs of Kubernetes and of all pods.
///
/// The copy has the files `control/*.log`, `node-<number>/*.log` and
/// `pods/<namespace>_<pod>_<uid>/<container>/<restart>.log`.
#[derive(Debug)]
pub(super) struct LogCopy {
    cluster: PathBuf,
    destination: PathBuf,
    open: Vec<OpenLog>,
}

/// A log that stays readable after the kubelet has deleted or rotated it.
#[derive(Debug)]
struct OpenLog {
    file: File,
    inode: u64,
    copy: PathBuf,
}

impl LogCopy {
    /// Prepares a copy of the logs in the directory `cluster`, which may not exist yet.
    pub(super) fn new(cluster: PathBuf, destination: PathBuf) -> Self {
        Self {
            cluster,
            destination,
            open: Vec::new(),
        }
    }

    /// Appends the new lines of all logs to their copies.
    pub(super) fn update(&mut self) -> Result<()> {
        for machine in entries(&self.cluster) {
            self.open_logs(&machine, machine.strip_prefix(&self.cluster)?)?;
            let var_log = machine.join("log");
            for pod in entries(&var_log.join("pods")) {
                for container in entries(&pod) {
                    self.open_logs(&container, container.strip_prefix(&var_log)?)?;
                }
            }
        }
        for mut log in std::mem::take(&mut self.open) {
            // This precedes the copy, so that a deleted log is read to its end.
            let is_deleted = log.file.metadata()?.nlink() == 0;
            let mut copy = File::options().create(true).append(true).open(&log.copy)?;
            io::copy(&mut log.file, &mut copy)
                .with_context(|| format!("write {}", log.copy.display()))?;
            if !is_deleted {
                self.open.push(log);
            }
        }
        Ok(())
    }

    /// Opens the new logs in `directory`. Their copies go to `subdirectory` of the destination.
    fn open_logs(&mut self, directory: &Path, subdirectory: &Path) -> Result<()> {
        let copies = self.destination.join(subdirectory);
        for path in entries(directory) {
            if path.extension().is_none_or(|extension| extension != "log") {
                continue;
            }
            let Ok(file) = File::open(&path) else {
                continue;
            };
            let inode = file.metadata()?.ino();
            if self.open.iter().all(|log| log.inode != inode) {
                fs::create_dir_all(&copies)
                    .with_context(|| format!("create {}", copies.display()))?;
                let copy = copies.join(path.strip_prefix(directory)?);
                self.open.push(OpenLog { file, inode, copy });
            }
        }
        Ok(())
    }
}

/// Returns the entries of a directory, or none if it has disappeared or is a file.
fn entries(directory: &Path) -> Vec<PathBuf> {
    match fs::read_dir(directory) {
        Ok(entries) => entries.flatten().map(|entry| entry.path()).collect(),
        Err(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use tempfile::TempDir;

    use super::*;

    #[test]
    fn copy_has_all_lines_of_a_rotated_and_deleted_log() -> Result<()> {
        const LOG: &str = "pods/shop_orders-0_1/broker/0.log";
        let cluster = TempDir::new()?;
        let destination = TempDir::new()?;
        let mut copy = LogCopy::new(cluster.path().into(), destination.path().into());
        let path = cluster.path().join("node-1/log").join(LOG);
        fs::create_dir_all(path.parent().unwrap())?;

        let mut log = File::create(&path)?;
        writeln!(log, "starts")?;
        copy.update()?;
        writeln!(log, "leads")?;
        fs::rename(&path, path.with_extension("log.20260101-120000"))?;
        let mut log = File::create(&path)?;
        writeln!(log, "resigns")?;
        copy.update()?;
        writeln!(log, "stops")?;
        cluster.close()?;
        copy.update()?;

        let text = fs::read_to_string(destination.path().join(LOG))?;
        assert_eq!(text, "starts\nleads\nresigns\nstops\n");
        assert!(copy.open.is_empty());
        Ok(())
    }
}
