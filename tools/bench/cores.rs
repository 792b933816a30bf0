//! Assignment of CPUs to the broker and the load, so that neither slows the other.

use anyhow::{Context, Result, ensure};
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The numbers of the CPUs that this process may use. The first half is for the broker, and the rest for the load.
#[derive(Debug)]
pub(crate) struct Cores(Vec<usize>);

impl Cores {
    /// Finds the CPUs.
    ///
    /// # Errors
    /// There is only one.
    pub(crate) fn find() -> Result<Self> {
        let set = sched_getaffinity(None).context("read the allowed CPUs")?;
        let all: Vec<_> = (0..CpuSet::MAX_CPU)
            .filter(|core| set.is_set(*core))
            .collect();
        ensure!(all.len() >= 2, "The benchmark needs at least two CPUs.");
        Ok(Self(all))
    }

    /// Number of CPUs.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// The `--cpu-list` of `taskset` for a broker with this many nodes. A cluster may use the load's CPUs too.
    pub(crate) fn of_broker(&self, nodes: u16) -> String {
        let count = if nodes == 1 {
            self.count() / 2
        } else {
            self.count()
        };
        let numbers: Vec<_> = self.0[..count].iter().map(ToString::to_string).collect();
        numbers.join(",")
    }

    /// Pins this thread, and the threads and processes that it starts later, to the load's CPUs.
    ///
    /// # Errors
    /// The CPUs no longer exist.
    pub(crate) fn pin_load(&self) -> Result<()> {
        let mut set = CpuSet::new();
        for core in &self.0[self.count() / 2..] {
            set.set(*core);
        }
        sched_setaffinity(None, &set).context("pin the load to its CPUs")
    }
}
