//! The data directory, which contains the log and the member file.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use anyhow::anyhow;
use rustix::fs::{Access, access};
use rustix::process::geteuid;

/// The program of the container image that creates the data directory in a volume of another user.
const VOLUME_PROGRAM: &str = "/warren-volume";

/// Creates the data directory if it is missing.
///
/// # Errors
/// The directory cannot be created, or this process cannot write to it. The error names both users and the remedy.
pub(crate) fn create(folder: &Path) -> anyhow::Result<()> {
    let mut created = create_writable(folder);
    let is_denied = |error: &io::Error| error.kind() == ErrorKind::PermissionDenied;
    // Docker creates a missing directory of `-v` for root.
    if created.as_ref().is_err_and(is_denied) && run_volume_program(folder) {
        created = create_writable(folder);
    }
    created.map_err(|error| {
        if is_denied(&error) {
            return anyhow!(ownership_advice(folder));
        }
        let text = format!("cannot create the data directory {}", folder.display());
        anyhow::Error::new(error).context(text)
    })
}

/// Creates the directory, and checks that this process can write to it.
fn create_writable(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    Ok(access(folder, Access::WRITE_OK | Access::EXEC_OK)?)
}

/// Returns whether the program exists and has created the directory.
fn run_volume_program(folder: &Path) -> bool {
    let status = Command::new(VOLUME_PROGRAM).arg(folder).status();
    status.is_ok_and(|status| status.success())
}

fn ownership_advice(folder: &Path) -> String {
    let user = geteuid().as_raw();
    let mut existing = folder.ancestors().map(|path| (path, fs::metadata(path)));
    let owner = existing.find_map(|(path, metadata)| Some((path, metadata.ok()?.uid())));
    let (path, owner) = owner.unwrap_or((folder, 0));
    format!(
        "the broker runs as user {user} and cannot write to the data directory {}, because {} belongs to user {owner}. \
         For a directory of the host, run `chown -R {user} DIRECTORY`. \
         For a named volume, run `docker run --rm -v VOLUME:/data busybox chown -R {user} /data`",
        folder.display(),
        path.display(),
    )
}
