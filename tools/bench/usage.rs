//! Resource usage of processes and disks, from proc(5) and sysfs.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, Result};
use rustix::fs::{major, minor};
use rustix::param::clock_ticks_per_second;

/// Bytes that all processes have read from the disk of `directory`. `None` for file systems in memory or on several disks.
pub(crate) fn bytes_read(directory: &Path) -> Option<u64> {
    let device = directory.metadata().ok()?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let counters = std::fs::read_to_string(path).ok()?;
    // The third counter is in sectors, which here always have 512 bytes.
    let sectors: u64 = counters.split_whitespace().nth(2)?.parse().ok()?;
    Some(sectors * 512)
}

/// Seconds of CPU time that these processes have used together, in user and kernel mode.
///
/// # Errors
/// A process does not exist.
pub(crate) fn processor_times(pids: &[u32]) -> Result<f64> {
    pids.iter().map(|pid| processor_time(*pid)).sum()
}

fn processor_time(pid: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .context("read the CPU time of a process")?;
    Ok(ticks(&stat).context("a process has CPU times")? as f64 / clock_ticks_per_second() as f64)
}

/// Resident memory of a process in bytes.
///
/// # Errors
/// The process does not exist.
pub(crate) fn resident(pid: u32) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))
        .context("read the memory of a process")?;
    Ok(field(&status, "VmRSS:").context("a process occupies memory")? * 1024)
}

/// Numbers of all visible processes with this name.
pub(crate) fn find(comm: &str) -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten();
    let pids = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    pids.filter(|pid| {
        std::fs::read_to_string(format!("/proc/{pid}/comm"))
            .is_ok_and(|name| name.trim_end() == comm)
    })
    .collect()
}

/// Times of all CPUs since the machine started, in ticks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct MachineTime {
    total: u64,
    /// Time in which the host of a virtual machine did not run a CPU that had work.
    steal: u64,
}

impl MachineTime {
    /// Reads the current times.
    ///
    /// # Errors
    /// `/proc/stat` is missing or has another format.
    pub(crate) fn now() -> Result<Self> {
        let stat = std::fs::read_to_string("/proc/stat").context("read the times of the CPUs")?;
        Self::parse(&stat).context("/proc/stat has no steal time")
    }

    /// Steal time since `earlier`, in percent of the time of all CPUs.
    pub(crate) fn steal_percent_since(self, earlier: Self) -> f64 {
        let total = self.total.saturating_sub(earlier.total).max(1);
        100.0 * self.steal.saturating_sub(earlier.steal) as f64 / total as f64
    }

    fn parse(stat: &str) -> Option<Self> {
        // Steal time is the eighth number. The later ones repeat parts of the first two.
        let numbers = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<u64> = numbers
            .map(|number| number.parse().ok())
            .collect::<Option<_>>()?;
        Some(Self {
            total: ticks.iter().sum(),
            steal: *ticks.get(7)?,
        })
    }
}

/// The user and system times in a line of `/proc/<pid>/stat`. The program's name may contain any
/// character, and the last parenthesis ends it.
fn ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(") ")?.1.split_ascii_whitespace().skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

/// The number after `name` in a file such as `/proc/meminfo`.
pub(crate) fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_parsed_after_any_program_name() {
        let line = "42 (a) (b c)) S 7 42 42 0 -1 4194560 1 2 3 4 150 60 7 8 20 0 1 0 98765 0 0";
        assert_eq!(ticks(line), Some(210));
        assert_eq!(ticks("42 (sleep) S 7 42"), None);
    }

    #[test]
    fn steal_time_is_a_share_of_all_times() {
        let before = MachineTime::parse("cpu  10 0 10 70 0 0 0 10 5 0\ncpu0 1").unwrap();
        let after = MachineTime::parse("cpu  60 0 40 170 0 0 0 30 50 0\ncpu0 1").unwrap();
        assert!((after.steal_percent_since(before) - 10.0).abs() < 1e-9);
        assert_eq!(MachineTime::parse("cpu  1 2 3"), None);
    }

    #[test]
    fn this_process_has_processor_time() {
        assert!(resident(std::process::id()).unwrap() > 100_000);
        assert!(processor_time(std::process::id()).is_ok());
        assert_eq!(field("VmHWM: 5 kB\nVmRSS:\t77 kB\n", "VmRSS:"), Some(77));
    }
}
