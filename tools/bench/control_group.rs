//! A control group, version 1 or 2, that limits a broker's memory and its reads from the disk.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use warren_testkit::machine::process::wait_until;

const ROOT: &str = "/sys/fs/cgroup";

/// Time in which the kernel removes ended processes from their group.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);

/// A control group. Dropping the value removes the group, whose processes must have ended.
#[derive(Debug)]
pub(crate) struct ControlGroup {
    /// Directory of the memory controller.
    memory: PathBuf,
    /// Directory of the controller for disks. In version 2, both directories are the same.
    io: PathBuf,
}

impl ControlGroup {
    /// Creates a group whose processes may use `memory_bytes` together, including their page cache.
    ///
    /// # Errors
    /// The group cannot be created. That needs root and the two controllers.
    pub(crate) fn new(memory_bytes: u64) -> Result<Self> {
        let name = format!("warren-bench-{:08x}", getrandom::u32()?);
        let root = Path::new(ROOT);
        let group = if root.join("cgroup.controllers").exists() {
            set(root, "cgroup.subtree_control", "+memory +io")?;
            Self {
                memory: root.join(&name),
                io: root.join(&name),
            }
        } else {
            Self {
                memory: root.join("memory").join(&name),
                io: root.join("blkio").join(&name),
            }
        };
        for directory in [&group.memory, &group.io] {
            std::fs::create_dir_all(directory)
                .with_context(|| format!("create the control group {}", directory.display()))?;
        }
        let (limit, swap) = if group.is_version_2() {
            ("memory.max", "memory.swap.max")
        } else {
            ("memory.limit_in_bytes", "memory.swappiness")
        };
        set(&group.memory, limit, &memory_bytes.to_string())?;
        if group.memory.join(swap).exists() {
            set(&group.memory, swap, "0")?;
        }
        Ok(group)
    }

    /// Returns a command that runs `command` in the group.
    pub(crate) fn around(&self, command: &Command) -> Command {
        const SCRIPT: &str =
            r#"echo $$ > "$0/cgroup.procs" && echo $$ > "$1/cgroup.procs" && shift && exec "$@""#;
        let mut shell = Command::new("sh");
        shell.args(["-c", SCRIPT]).arg(&self.memory).arg(&self.io);
        shell.arg(command.get_program()).args(command.get_args());
        shell
    }

    /// Limits the reads and the bytes per second from `device`, which is `<major>:<minor>`. The kernel delays only the
    /// reads above these rates.
    ///
    /// # Errors
    /// The kernel cannot throttle this device.
    pub(crate) fn limit_reads(&self, device: &str, reads: u64, bytes: u64) -> Result<()> {
        if self.is_version_2() {
            let limits = format!("{device} riops={reads} rbps={bytes}");
            return set(&self.io, "io.max", &limits);
        }
        let reads = format!("{device} {reads}");
        let bytes = format!("{device} {bytes}");
        set(&self.io, "blkio.throttle.read_iops_device", &reads)?;
        set(&self.io, "blkio.throttle.read_bps_device", &bytes)
    }

    /// Returns whether the kernel has killed a process of the group for lack of memory.
    pub(crate) fn has_killed(&self) -> bool {
        let file = if self.is_version_2() {
            "memory.events"
        } else {
            "memory.oom_control"
        };
        let events = std::fs::read_to_string(self.memory.join(file)).unwrap_or_default();
        let kills = events
            .lines()
            .find_map(|line| line.strip_prefix("oom_kill "));
        kills.is_some_and(|kills| kills != "0")
    }

    fn is_version_2(&self) -> bool {
        self.memory == self.io
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        for directory in [&self.memory, &self.io] {
            let is_removed = || Ok(!directory.exists() || std::fs::remove_dir(directory).is_ok());
            if wait_until(REMOVAL_TIMEOUT, is_removed).is_err() {
                eprintln!("cannot remove the control group {}", directory.display());
            }
        }
    }
}

fn set(directory: &Path, file: &str, value: &str) -> Result<()> {
    let path = directory.join(file);
    std::fs::write(&path, value).with_context(|| format!("write {value} to {}", path.display()))
}
