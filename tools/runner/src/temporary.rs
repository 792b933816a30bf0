//! The temporary directory of a run. Tests get it as `TMPDIR`, which also identifies their processes.

use std::fs::{self, Permissions};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{self, Command};

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, geteuid, kill_process, kill_process_group};
use warren_host::command::output_of;
use warren_host::lease::Lease;

/// The environment variable that names the directory.
pub(crate) const VARIABLE: &str = "TMPDIR";

/// A directory that [`remove_abandoned`] removes after the value is dropped or the process is killed.
#[derive(Debug)]
pub(crate) struct TemporaryDirectory {
    pub(crate) path: PathBuf,
    _lease: Lease,
}

impl TemporaryDirectory {
    /// Creates the directory of this process in [`parent`].
    pub(crate) fn create(parent: &Path) -> Result<Self> {
        // Chromium creates a socket here, whose path may have only 107 bytes.
        let lease = Lease::acquire(parent, &process::id().to_string())?;
        let path = parent.join(lease.name());
        fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
        // apt and containers run as other users, and expect the permissions of `/tmp`.
        fs::set_permissions(&path, Permissions::from_mode(0o1777))?;
        Ok(Self {
            path,
            _lease: lease,
        })
    }
}

/// Creates and returns the directory that contains the temporary directories of this user's runs.
///
/// # Errors
/// The directory cannot be created, or another user has created it.
pub(crate) fn parent() -> Result<PathBuf> {
    let user = geteuid().as_raw();
    let path = std::env::temp_dir().join(format!("warren-tests-{user}"));
    fs::create_dir_all(&path).with_context(|| format!("create {}", path.display()))?;
    ensure!(
        fs::symlink_metadata(&path)?.uid() == user,
        "{} belongs to another user: remove it, or set {VARIABLE} to another directory",
        path.display()
    );
    fs::set_permissions(&path, Permissions::from_mode(0o755))?;
    // The kernel lists mount points without symbolic links.
    Ok(path.canonicalize()?)
}

/// Removes the processes, volumes and files of all runs that have ended. If that fails, the next run tries again.
///
/// # Errors
/// `parent` is not readable.
pub(crate) fn remove_abandoned(parent: &Path) -> Result<()> {
    for lease in Lease::abandoned(parent)? {
        let directory = parent.join(lease.name());
        match remove(&directory) {
            Ok(()) => lease.release()?,
            Err(error) => eprintln!("cannot remove {}: {error:#}", directory.display()),
        }
    }
    Ok(())
}

fn remove(directory: &Path) -> Result<()> {
    kill_processes(directory)?;
    let mounts = fs::read("/proc/self/mounts").context("list the mounts")?;
    for mount_point in mount_points(&String::from_utf8_lossy(&mounts), directory) {
        // A frozen volume blocks its broker for ever, and only its path can thaw it. This fails for other volumes.
        output_of(Command::new("fsfreeze").arg("--unfreeze").arg(&mount_point)).ok();
        output_of(Command::new("umount").arg("--lazy").arg(mount_point))?;
    }
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    Ok(())
}

/// Kills the processes that were started with `directory` as their `TMPDIR`, or from a binary in it.
fn kill_processes(directory: &Path) -> Result<()> {
    let mut killed = Vec::new();
    // nextest can start another test between the search and the signal.
    loop {
        let mut found = find_processes(directory)?;
        found.retain(|pid| !killed.contains(pid));
        if found.is_empty() {
            return Ok(());
        }
        for pid in found {
            // Each test leads a process group, which also contains its children without the variable.
            kill_process_group(pid, Signal::KILL).ok();
            kill_process(pid, Signal::KILL).ok();
            killed.push(pid);
        }
    }
}

fn find_processes(directory: &Path) -> Result<Vec<Pid>> {
    let variable = [VARIABLE.as_bytes(), b"=", directory.as_os_str().as_bytes()].concat();
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").context("list the processes")? {
        let entry = entry?;
        let Ok(number) = entry.file_name().to_string_lossy().parse() else {
            continue;
        };
        // The process may have ended, or belong to another user.
        let environment = fs::read(entry.path().join("environ")).unwrap_or_default();
        let has_variable = environment
            .split(|byte| *byte == 0)
            .any(|it| it == variable);
        // A container has only the variables of its image, but its root is in the directory.
        let binary = fs::read_link(entry.path().join("exe")).unwrap_or_default();
        if has_variable || binary.starts_with(directory) {
            found.extend(Pid::from_raw(number));
        }
    }
    Ok(found)
}

/// Returns the mount points below `directory`, the latest first. `mounts` has the format of fstab(5).
fn mount_points(mounts: &str, directory: &Path) -> Vec<PathBuf> {
    mounts
        .lines()
        .rev()
        .filter_map(|line| line.split(' ').nth(1))
        .map(|path| PathBuf::from(path.replace("\\040", " ")))
        .filter(|path| path.starts_with(directory))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Stdio};

    use super::*;

    /// Starts a process that ends by itself when the test waits for it.
    fn start_process(shell: &mut Command) -> Child {
        let mut child = shell
            .args(["-c", "echo; read line; true"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // The kernel shows the environment only after it has loaded the binary.
        let output = child.stdout.as_mut().unwrap();
        output.read_exact(&mut [0]).unwrap();
        child
    }

    #[test]
    fn files_and_processes_of_a_killed_run_are_removed_and_those_of_a_running_one_stay() {
        let parent = tempfile::tempdir().unwrap();
        let running = TemporaryDirectory::create(parent.path()).unwrap();
        let killed = parent.path().join("killed");
        fs::create_dir_all(killed.join("data")).unwrap();
        fs::write(killed.with_extension("used"), "").unwrap();
        let mut of_running = start_process(Command::new("sh").env(VARIABLE, &running.path));
        let mut of_killed = start_process(Command::new("sh").env(VARIABLE, &killed));
        // If this process wrote the copy, the children of other tests could inherit the open file and keep it from running.
        output_of(Command::new("cp").arg("/bin/sh").arg(&killed)).unwrap();
        let mut container = start_process(Command::new(killed.join("sh")).env_clear());

        remove_abandoned(parent.path()).unwrap();

        assert_eq!(of_killed.wait().unwrap().signal(), Some(9));
        assert_eq!(container.wait().unwrap().signal(), Some(9));
        assert!(!killed.exists() && !killed.with_extension("used").exists());
        assert!(of_running.wait().unwrap().success());
        assert!(running.path.exists());
    }

    #[test]
    fn only_volumes_in_the_directory_are_unmounted() {
        let mounts = "/dev/vda / ext4 rw 0 0\n\
                      tmpfs /my\\040tmp/7/a tmpfs rw 0 0\n\
                      tmpfs /my\\040tmp/77/a tmpfs rw 0 0\n\
                      /dev/loop0 /my\\040tmp/7/a/b ext4 rw 0 0\n";
        assert_eq!(
            mount_points(mounts, Path::new("/my tmp/7")),
            ["/my tmp/7/a/b", "/my tmp/7/a"].map(PathBuf::from)
        );
    }
}
