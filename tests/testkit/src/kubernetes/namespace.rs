//! A group of processes with its own Linux namespaces for mounts, processes, network and host name.
//!
//! The first process of a group is `pause`. When it ends, the kernel kills the other processes and
//! removes mounts and interfaces. `down` therefore has to find only one recorded process, also
//! after a crash.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail};

use crate::command::{output_of, output_with_input, tail};
use crate::machine::process::{HANG, ProcessId, wait_until};

/// A running group.
#[derive(Debug)]
pub(super) struct Namespace {
    /// Directory of the logs and of `holder`, the stat line of the process that started the group.
    directory: PathBuf,
    /// First process of the group.
    init: ProcessId,
}

impl Namespace {
    /// Starts a group with this host name and logs in `directory`. `pause` is the path of that
    /// program.
    pub(super) fn start(directory: &Path, hostname: &str, pause: &Path) -> Result<Self> {
        // The shell records its process before it becomes `unshare`, so every group has a record.
        const SCRIPT: &str = r#"read -r stat < /proc/$$/stat && echo "$stat" > "$0" &&
            exec unshare --mount --uts --ipc --net --pid --fork --kill-child --mount-proc -- "$@""#;
        std::fs::create_dir_all(directory)
            .with_context(|| format!("create {}", directory.display()))?;
        let record = directory.join("holder");
        let log = directory.join("holder.log");
        let output = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        detached("setsid")
            .args(["sh", "-c", SCRIPT])
            .args([&record, pause])
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .context("cannot start setsid")?;
        let mut started = None;
        wait_until(HANG, || {
            started = Self::find(directory);
            Ok(started.is_some())
        })
        .with_context(|| {
            format!(
                "the namespaces of {hostname} were not set up:{}",
                tail(&log)
            )
        })?;
        let namespace = started.context("the new namespace has ended")?;
        namespace.run(&["mount", "--make-rshared", "/"])?;
        namespace.run(&[
            "sh",
            "-c",
            "echo \"$0\" > /proc/sys/kernel/hostname",
            hostname,
        ])?;
        Ok(namespace)
    }

    /// Returns the running group with a record in `directory`, if any.
    pub(super) fn find(directory: &Path) -> Option<Self> {
        let init = recorded_holder(directory)?.child("pause")?;
        Some(Self {
            directory: directory.to_owned(),
            init,
        })
    }

    /// Ends the group with a record in `directory`, if it runs, and waits for all its processes.
    pub(super) fn end(directory: &Path) -> Result<()> {
        let Some(holder) = recorded_holder(directory) else {
            return Ok(());
        };
        if let Some(init) = holder.child("pause") {
            init.kill()?;
        } else {
            holder.kill()?;
        }
        // The kernel removes the first process of a group after all others, and the holder waits
        // for it.
        holder.wait_until_ended(HANG)
    }

    /// Process number of the first process outside the group.
    pub(super) fn pid(&self) -> u32 {
        self.init.pid()
    }

    /// Runs a command in the group to its end.
    pub(super) fn run(&self, words: &[&str]) -> Result<String> {
        output_of(self.command().args(words))
    }

    /// [`Self::run`] with the contents of `input` as standard input.
    pub(super) fn run_with_input(&self, words: &[&str], input: File) -> Result<String> {
        output_with_input(self.command().args(words), input)
    }

    /// Runs `ip` in the group's network namespace, but in the machine's process namespace.
    pub(super) fn ip(&self, arguments: &[&str]) -> Result<()> {
        let target = format!("--target={}", self.pid());
        output_of(
            Command::new("nsenter")
                .args([&target, "--net", "--", "ip"])
                .args(arguments),
        )
        .map(drop)
    }

    /// Starts a program that outlives this process, with its output in `<name>.log`.
    pub(super) fn spawn(&self, program: &Path, arguments: &[String]) -> Result<()> {
        // All programs are written in Go. With more memory, they collect garbage less often.
        const SCRIPT: &str = r#"log=$1 record=$2; shift 2
            GOGC=400 PATH="${1%/*}:$PATH" "$@" > "$log" 2>&1 < /dev/null & echo $! > "$record""#;
        let name = program.file_name().context("a binary has a name")?;
        let log = self.directory.join(name).with_extension("log");
        let record = self.record_of(Path::new(name));
        output_of(
            self.command()
                .args(["sh", "-c", SCRIPT, "sh"])
                .args([&log, &record])
                .arg(program)
                .args(arguments),
        )
        .map(drop)
        .with_context(|| format!("start {}", program.display()))
    }

    /// Fails if the program `name` was started and has ended. The error contains the end of its
    /// log.
    pub(super) fn check(&self, name: &str) -> Result<()> {
        let record = self.record_of(Path::new(name));
        let pid =
            std::fs::read_to_string(&record).with_context(|| format!("{name} was not started"))?;
        // The group has its own process numbers, which only its own `/proc` knows.
        let status = format!("/proc/{}/root/proc/{}/comm", self.pid(), pid.trim());
        let comm = std::fs::read_to_string(status).unwrap_or_default();
        // Just after the start, the process is still the shell that becomes the program.
        let is_there = matches!(comm.trim(), "sh") || name.starts_with(comm.trim());
        if comm.is_empty() || !is_there {
            bail!(
                "{name} has ended; the last lines of its log:{}",
                self.tail(name)
            );
        }
        Ok(())
    }

    /// Returns the last output lines of the program `name`.
    pub(super) fn tail(&self, name: &str) -> String {
        tail(&self.directory.join(name).with_extension("log"))
    }

    fn record_of(&self, name: &Path) -> PathBuf {
        self.directory.join(name).with_extension("pid")
    }

    fn command(&self) -> Command {
        let mut command = detached("nsenter");
        command.arg(format!("--target={}", self.pid()));
        command.args(["--mount", "--uts", "--ipc", "--net", "--pid", "--"]);
        command
    }
}

/// A command whose processes can outlive the test run. The runner kills all processes with its `TMPDIR`.
fn detached(binary: &str) -> Command {
    let mut command = Command::new(binary);
    command.env_remove("TMPDIR");
    command
}

fn recorded_holder(directory: &Path) -> Option<ProcessId> {
    let line = std::fs::read_to_string(directory.join("holder")).ok()?;
    ProcessId::from_stat_line(&line).filter(|holder| holder.is_running())
}
