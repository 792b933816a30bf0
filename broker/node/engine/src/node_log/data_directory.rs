//! The data directory, which contains the log and the member file.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use anyhow::{anyhow, ensure};
use rustix::fs::{Access, access};
use rustix::process::geteuid;

/// Helper binary in the container image that creates the data directory on a volume owned by another user.
const VOLUME_BINARY: &str = "/warren-volume";

/// Creates the data directory if it is missing.
///
/// # Errors
/// Fails if the directory cannot be created or written to, with an error that explains how to fix its ownership. Also fails if it
/// is world-writable and owned by another user.
pub fn create(directory: &Path) -> anyhow::Result<()> {
    let mut created = create_writable(directory);
    let is_denied = |error: &io::Error| error.kind() == ErrorKind::PermissionDenied;
    // Docker creates a missing `-v` directory as root.
    if created.as_ref().is_err_and(is_denied) && run_volume_binary(directory) {
        created = create_writable(directory);
    }
    created.map_err(|error| {
        if is_denied(&error) {
            return anyhow!(ownership_advice(directory));
        }
        let text = format!("cannot create the data directory {}", directory.display());
        anyhow::Error::new(error).context(text)
    })?;
    let found = fs::metadata(directory)?;
    let user = geteuid().as_raw();
    ensure!(
        !is_foreign_and_open(found.uid(), found.mode(), user),
        "the data directory {path} belongs to user {owner}, and all users can write to it, so they could replace the \
         broker's files. Run `chown {user} {path}` and `chmod 700 {path}`",
        path = directory.display(),
        owner = found.uid(),
    );
    Ok(())
}

/// Returns whether a directory is world-writable and owned by another user. Root-owned directories are exempt, because Kubernetes
/// creates many volume types that way and the broker cannot change their mode.
fn is_foreign_and_open(owner: u32, mode: u32, user: u32) -> bool {
    const OTHERS_WRITE: u32 = 0o002;
    owner != user && owner != 0 && mode & OTHERS_WRITE != 0
}

/// Creates the directory, and checks that this process can write to it.
fn create_writable(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    Ok(access(directory, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Runs the helper binary and returns whether it created the directory.
fn run_volume_binary(directory: &Path) -> bool {
    let status = Command::new(VOLUME_BINARY).arg(directory).status();
    status.is_ok_and(|status| status.success())
}

fn ownership_advice(directory: &Path) -> String {
    let user = geteuid().as_raw();
    let mut existing = directory.ancestors().map(|path| (path, fs::metadata(path)));
    let owner = existing.find_map(|(path, metadata)| Some((path, metadata.ok()?.uid())));
    let (path, owner) = owner.unwrap_or((directory, 0));
    let fix = if std::env::var_os("KUBERNETES_SERVICE_HOST").is_some() {
        format!(
            "The volume ignores fsGroup, as hostPath and many NFS volumes do. Run `chown -R {user} DIRECTORY` on its host, \
             or set securityContext.runAsUser to an owner other than root"
        )
    } else {
        format!(
            "For a host directory, run `chown -R {user} DIRECTORY`. \
             For a named volume, run `docker run --rm -v VOLUME:/data busybox chown -R {user} /data`"
        )
    };
    format!(
        "the broker runs as user {user} and cannot write to the data directory {}, because {} belongs to user {owner}. {fix}",
        directory.display(),
        path.display(),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_of_another_user_is_refused_if_all_can_write_to_it() {
        assert!(is_foreign_and_open(1_000, 0o777, 65_532));
        assert!(is_foreign_and_open(1_000, 0o1777, 0));
        assert!(!is_foreign_and_open(1_000, 0o2775, 65_532), "fsGroup");
        assert!(!is_foreign_and_open(0, 0o777, 65_532), "a volume of a pod");
        assert!(!is_foreign_and_open(65_532, 0o777, 65_532));
    }
}
