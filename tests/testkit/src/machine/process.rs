//! Processes of this machine, identified by process number and start time, because Linux reuses
//! process numbers.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use rustix::process::{
    Pid, PidfdFlags, Resource, Rlimit, Signal, getrlimit, pidfd_open, pidfd_send_signal, setrlimit,
};

use crate::command::tail;

/// The number and the start time of one process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProcessId {
    pid: u32,
    /// Start of the process in clock ticks since boot.
    start_time: u64,
}

/// Fields of `/proc/<pid>/stat` (proc(5)).
#[derive(Debug, PartialEq, Eq)]
struct Stat {
    pid: u32,
    /// Program name, at most 15 bytes.
    comm: String,
    state: char,
    parent: u32,
    start_time: u64,
}

impl ProcessId {
    /// Reads the process ID from a line that the process copied from `/proc/self/stat`.
    pub(crate) fn from_stat_line(line: &str) -> Option<Self> {
        let stat = Stat::parse(line)?;
        Some(Self {
            pid: stat.pid,
            start_time: stat.start_time,
        })
    }

    /// Returns the process that has this number now.
    pub(crate) fn of(pid: u32) -> Option<Self> {
        read_stat(pid).map(|stat| Self {
            pid: stat.pid,
            start_time: stat.start_time,
        })
    }

    pub(crate) fn pid(self) -> u32 {
        self.pid
    }

    /// Returns whether the process runs. A zombie does not run.
    pub(crate) fn is_running(self) -> bool {
        read_stat(self.pid).is_some_and(|stat| {
            stat.start_time == self.start_time && !matches!(stat.state, 'Z' | 'X')
        })
    }

    /// Returns the child of this process that runs the program `comm`, if there is one.
    pub(crate) fn child(self, comm: &str) -> Option<Self> {
        let entries = std::fs::read_dir("/proc").ok()?;
        let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        pids.filter_map(read_stat)
            .find(|stat| stat.parent == self.pid && stat.comm == comm)
            .map(|stat| Self {
                pid: stat.pid,
                start_time: stat.start_time,
            })
    }

    /// Kills the process with SIGKILL. Does nothing if the process has ended, even if Linux has
    /// reused its number.
    pub(crate) fn kill(self) -> Result<()> {
        let Some(pid) = i32::try_from(self.pid).ok().and_then(Pid::from_raw) else {
            return Ok(());
        };
        // The descriptor is opened before the start times are compared, so both refer to the same
        // process.
        let Ok(descriptor) = pidfd_open(pid, PidfdFlags::empty()) else {
            return Ok(());
        };
        if !self.is_running() {
            return Ok(());
        }
        match pidfd_send_signal(&descriptor, Signal::KILL) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error).with_context(|| format!("end process {}", self.pid)),
        }
    }

    /// Waits until the process has ended.
    pub(crate) fn wait_until_ended(self, limit: Duration) -> Result<()> {
        wait_until(limit, || Ok(!self.is_running()))
            .with_context(|| format!("process {} still runs after a signal to end", self.pid))
    }
}

/// Time limit for each wait for a process. A wait that exceeds the limit has hung.
///
/// The limit is many times the duration on a busy machine, so that no test depends on its speed.
/// Tests print measured durations and compare them only with lower bounds.
pub const HANG: Duration = Duration::from_secs(120);

/// Pause of [`wait_until`] and [`retry`] between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Polls `is_so` every 100 ms until it returns true.
///
/// # Errors
/// `is_so` fails, or returns false until `limit` has passed.
pub fn wait_until(limit: Duration, mut is_so: impl FnMut() -> Result<bool>) -> Result<()> {
    let start = Instant::now();
    while !is_so()? {
        if start.elapsed() >= limit {
            bail!("waited {} s in vain", limit.as_secs());
        }
        std::thread::sleep(RETRY_PAUSE);
    }
    Ok(())
}

/// Repeats `attempt` every 100 ms until it succeeds, and returns its result.
///
/// # Errors
/// `attempt` still fails after `limit`. Returns its last error.
pub fn retry<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let start = Instant::now();
    loop {
        match attempt() {
            Err(_) if start.elapsed() < limit => std::thread::sleep(RETRY_PAUSE),
            result => return result,
        }
    }
}

/// Waits until `process` accepts connections on `address`.
///
/// # Errors
/// The process ends, or opens no port within [`HANG`]. The error contains the end of `log`.
pub(crate) fn wait_for_port(process: &mut Child, address: SocketAddr, log: &Path) -> Result<()> {
    const PAUSE: Duration = Duration::from_millis(50);
    let start = Instant::now();
    while TcpStream::connect(address).is_err() {
        if process.try_wait()?.is_some() || start.elapsed() > HANG {
            bail!("the process did not open {address}; its log:{}", tail(log));
        }
        std::thread::sleep(PAUSE);
    }
    Ok(())
}

impl Stat {
    /// Parses a line. The name may contain spaces and parentheses, so the last parenthesis closes
    /// it.
    fn parse(line: &str) -> Option<Self> {
        let (pid, rest) = line.split_once(" (")?;
        let (comm, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
        Some(Self {
            pid: pid.parse().ok()?,
            comm: comm.to_owned(),
            state: fields.first()?.chars().next()?,
            parent: fields.get(1)?.parse().ok()?,
            start_time: fields.get(19)?.parse().ok()?,
        })
    }
}

/// Raises this process's limit of file descriptors to the maximum. Programs that it starts inherit
/// the limit. A program with a broker and its clients needs two descriptors for each connection.
///
/// # Errors
/// The kernel refuses the new limit.
pub fn raise_file_limit() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised).context("raise the limit of file descriptors")
}

fn read_stat(pid: u32) -> Option<Stat> {
    Stat::parse(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn now(pid: u32) -> ProcessId {
        ProcessId::from_stat_line(&std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap())
            .unwrap()
    }

    fn sleeper() -> Child {
        Command::new("sleep").arg("600").spawn().unwrap()
    }

    #[test]
    fn program_name_may_contain_parentheses() {
        let line = "42 (a) (b c)) S 7 42 42 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 98765 0 0";
        let expected = Stat {
            pid: 42,
            comm: "a) (b c)".into(),
            state: 'S',
            parent: 7,
            start_time: 98765,
        };
        assert_eq!(Stat::parse(line), Some(expected));
    }

    #[test]
    fn truncated_line_is_rejected() {
        assert_eq!(Stat::parse("42 (sleep) S 7 42"), None);
    }

    #[test]
    fn kill_ends_the_process() {
        let mut child = sleeper();
        let process = now(child.id());
        assert!(process.is_running());
        process.kill().unwrap();
        process.wait_until_ended(HANG).unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn kill_ignores_a_process_with_a_reused_number() {
        let mut child = sleeper();
        let process = now(child.id());
        let earlier = ProcessId {
            start_time: process.start_time - 1,
            ..process
        };
        assert!(!earlier.is_running());
        earlier.kill().unwrap();
        assert!(process.is_running());
        child.kill().unwrap();
        child.wait().unwrap();
    }

    #[test]
    fn child_is_found_by_program_name() {
        let mut child = sleeper();
        let this = now(std::process::id());
        assert!(this.child("sleep").is_some());
        assert_eq!(this.child("warren-none"), None);
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
