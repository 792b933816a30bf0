//! Runs a command for each message.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::Access;
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process_group, test_kill_process_group, waitpgid,
};
use tokio::io::AsyncWriteExt;
use tokio::net::unix::pipe;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};
use tracing::warn;
use warren_amqp::Failure;

use crate::message::Message;
use crate::{Error, Outcome, environment};

/// Time between SIGTERM and SIGKILL for a command that has timed out.
const KILL_DELAY: Duration = Duration::from_secs(5);

/// A program and its arguments. No part of a message is ever added to them.
#[derive(Debug)]
pub struct Command {
    program: OsString,
    arguments: Vec<OsString>,
    timeout: Duration,
}

impl Command {
    /// Checks that `program` is a path to an executable file, or the name of one in `PATH`. A run that
    /// exceeds `timeout` is killed, and counts as a failed attempt.
    ///
    /// # Errors
    /// Fails if there is no such file, or it isn't executable.
    pub fn new(
        program: OsString,
        arguments: Vec<OsString>,
        timeout: Option<Duration>,
    ) -> Result<Self, Error> {
        let command = Self {
            program,
            arguments,
            timeout: timeout.unwrap_or(Duration::MAX),
        };
        match check_program(Path::new(&command.program)) {
            Ok(()) => Ok(command),
            Err(reason) => Err(command.error(reason)),
        }
    }

    fn error(&self, reason: io::Error) -> Error {
        let program = self.program.to_string_lossy().into();
        Error::Command { program, reason }
    }

    pub(crate) async fn run(&self, queue: &str, message: &Message, body: Bytes) -> Outcome {
        match self.try_run(queue, message, body).await {
            Ok(None) => Outcome::Done,
            Ok(Some(failure)) => Outcome::Failed(failure),
            // Like a shell, report exit code 126.
            Err(error) if error.kind() == io::ErrorKind::ArgumentListTooLong => {
                warn!("the message's headers are too large for environment variables");
                Outcome::Rejected(Failure::ExitCode(126))
            }
            // The program existed at startup, so this is most likely about a script's first line.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let reason = "the file, or the interpreter in its #! line, does not exist";
                Outcome::Fatal(self.error(io::Error::other(reason)))
            }
            Err(error) if Errno::from_io_error(&error) == Some(Errno::NOEXEC) => {
                let reason = "not a program for this machine; start a script with #!/bin/sh";
                Outcome::Fatal(self.error(io::Error::other(reason)))
            }
            Err(error) => Outcome::Fatal(self.error(error)),
        }
    }

    async fn try_run(
        &self,
        queue: &str,
        message: &Message,
        body: Bytes,
    ) -> io::Result<Option<Failure>> {
        let mut command = std::process::Command::new(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.to_str().is_some_and(environment::is_reserved) {
                command.env_remove(name);
            }
        }
        let (stdin, reader) = pipe::pipe()?;
        command
            .args(&self.arguments)
            .envs(environment::variables(queue, message))
            .stdin(Stdio::from(reader.into_blocking_fd()?));
        let mut job = Job::start(command)?;
        let writing = tokio::spawn(write_body(stdin, body));
        let exit = timeout(self.timeout, job.wait()).await;
        writing.abort();
        match exit {
            Ok(status) => Ok(failure_of(status?)),
            Err(_) => {
                job.terminate().await?;
                Ok(Some(Failure::Timeout))
            }
        }
    }
}

fn check_program(program: &Path) -> io::Result<()> {
    let check = |file: PathBuf| {
        if file.metadata()?.is_dir() {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        rustix::fs::access(file, Access::EXEC_OK)
            .map_err(|_| io::Error::other("the file is not executable; run chmod +x on it"))
    };
    if program.components().count() > 1 {
        return check(program.into());
    }
    let Some(path) = std::env::var_os("PATH") else {
        // `exec` has a default search path.
        return Ok(());
    };
    if std::env::split_paths(&path).any(|directory| check(directory.join(program)).is_ok()) {
        return Ok(());
    }
    Err(io::Error::other(
        "no such program in PATH; start the name with ./ for a file in the current directory",
    ))
}

async fn write_body(mut stdin: pipe::Sender, body: Bytes) {
    // A command doesn't have to read its input.
    let _ = stdin.write_all(&body).await;
}

fn failure_of(status: ExitStatus) -> Option<Failure> {
    let short = |number: i32| u16::try_from(number).unwrap_or(u16::MAX);
    match status.code() {
        Some(0) => None,
        Some(code) => Some(Failure::ExitCode(short(code))),
        None => Some(Failure::Signal(status.signal().map_or(0, short))),
    }
}

/// A running command. Dropping it before it has exited kills it.
///
/// It leads its own process group, so that Ctrl-C in a terminal doesn't interrupt it, and a timeout
/// also ends the processes that it has started.
struct Job {
    child: Child,
    group: Pid,
    exits: unix::Signal,
}

impl Job {
    fn start(mut command: std::process::Command) -> io::Result<Self> {
        let exits = unix::signal(SignalKind::child())?;
        let child = command.process_group(0).spawn()?;
        Ok(Self {
            group: Pid::from_child(&child),
            child,
            exits,
        })
    }

    async fn wait(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                tokio::spawn(reap_orphans(self.group));
                return Ok(status);
            }
            self.exits.recv().await;
        }
    }

    async fn terminate(&mut self) -> io::Result<()> {
        // Sending fails only if the processes have already exited.
        let _ = kill_process_group(self.group, Signal::TERM);
        let all_exited = async {
            let _ = self.wait().await;
            // A shell exits at once, while its children may still be cleaning up.
            while test_kill_process_group(self.group).is_ok() {
                sleep(KILL_DELAY / 100).await;
            }
        };
        let _ = timeout(KILL_DELAY, all_exited).await;
        let _ = kill_process_group(self.group, Signal::KILL);
        self.wait().await.map(drop)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = kill_process_group(self.group, Signal::KILL);
        }
    }
}

/// Waits for the processes that a command has left behind. In a container, the worker is process 1
/// and inherits them, so they would remain as zombies.
async fn reap_orphans(group: Pid) -> io::Result<()> {
    let mut exits = unix::signal(SignalKind::child())?;
    loop {
        // This fails as soon as the group has none of our children left.
        if waitpgid(group, WaitOptions::NOHANG)?.is_none() {
            exits.recv().await;
        }
    }
}
