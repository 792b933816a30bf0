//! A control group, version 1 or 2, that limits memory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, ensure};

/// A control group. Dropping the value removes the group, whose processes must have ended.
#[derive(Debug)]
pub struct MemoryGroup {
    directory: PathBuf,
    limit_file: &'static str,
}

impl MemoryGroup {
    /// Creates a group whose processes may use `limit_bytes` together, without swap.
    ///
    /// # Errors
    /// The group cannot be created. That needs root and the memory controller.
    pub fn new(limit_bytes: u64) -> Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        // The runner recognises the groups of killed tests by this name.
        let name = format!("warren-test-{}-{number}", std::process::id());
        let version_1 = Path::new("/sys/fs/cgroup/memory");
        let version_2 = Path::new("/sys/fs/cgroup");
        let (parent, limit_file) = if version_1.join("memory.limit_in_bytes").exists() {
            (version_1, "memory.limit_in_bytes")
        } else {
            // Only this setting lets child groups have a limit. It may be set already.
            std::fs::write(version_2.join("cgroup.subtree_control"), "+memory").ok();
            (version_2, "memory.max")
        };
        let group = Self {
            directory: parent.join(name),
            limit_file,
        };
        // A killed test with the same process number may have left the group.
        std::fs::remove_dir(&group.directory).ok();
        std::fs::create_dir(&group.directory).with_context(|| {
            format!(
                "make the control group {}: are you root?",
                group.directory.display()
            )
        })?;
        ensure!(
            group.directory.join(limit_file).exists(),
            "this machine does not limit the memory of control groups"
        );
        group.limit(limit_bytes)?;
        Ok(group)
    }

    /// Changes the group's memory limit.
    ///
    /// # Errors
    /// The processes use more than `bytes`.
    pub fn limit(&self, bytes: u64) -> Result<()> {
        std::fs::write(self.directory.join(self.limit_file), bytes.to_string())
            .context("limit the memory of a group")
    }

    /// Moves a process into the group. Memory that it has already does not count.
    ///
    /// # Errors
    /// The process has ended.
    pub fn add(&self, process: u32) -> Result<()> {
        std::fs::write(self.directory.join("cgroup.procs"), process.to_string())
            .context("move a process into a group")
    }

    /// A command whose process starts in the group.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut shell = Command::new("sh");
        shell
            .args([
                "-c",
                r#"echo $$ > "$1/cgroup.procs" && shift && exec "$@""#,
                "sh",
            ])
            .arg(&self.directory)
            .arg(program);
        shell
    }

    /// Number of processes of the group that the kernel killed for lack of memory.
    ///
    /// # Errors
    /// The statistics cannot be read.
    pub fn kills(&self) -> Result<u64> {
        let read = |file: &str| std::fs::read_to_string(self.directory.join(file));
        let text = read("memory.events")
            .or_else(|_| read("memory.oom_control"))
            .context("read the number of killed processes")?;
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count
            .context("the kernel counts killed processes")?
            .trim()
            .parse()
            .context("a number")
    }
}

impl Drop for MemoryGroup {
    fn drop(&mut self) {
        // The kernel removes a process from its group shortly after the process has ended.
        let remove_directory = |_: &()| std::fs::remove_dir(&self.directory).is_ok();
        let pause = || std::thread::sleep(std::time::Duration::from_millis(10));
        let _last = std::iter::repeat_with(pause)
            .take(200)
            .find(remove_directory);
    }
}
