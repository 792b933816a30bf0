//! Assignment of CPUs to the broker and the load.

use anyhow::{Context, Result};
use clap::ValueEnum;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Distribution of the machine's CPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Sharing {
    /// Half for the broker and half for the load, so that neither slows the other.
    Split,
    /// All CPUs for both.
    Shared,
}

/// CPU numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cores {
    /// CPUs of the broker.
    pub(crate) broker: Vec<usize>,
    /// CPUs of the load generator.
    pub(crate) load: Vec<usize>,
}

impl Cores {
    /// Distributes the CPUs that this process may use.
    ///
    /// # Errors
    /// The kernel does not report them.
    pub(crate) fn shared_out(sharing: Sharing) -> Result<Self> {
        let set = sched_getaffinity(None).context("read the allowed CPUs")?;
        let all: Vec<usize> = (0..CpuSet::MAX_CPU)
            .filter(|core| set.is_set(*core))
            .collect();
        if sharing == Sharing::Shared || all.len() < 2 {
            return Ok(Self {
                broker: all.clone(),
                load: all,
            });
        }
        let (broker, load) = all.split_at(all.len() / 2);
        Ok(Self {
            broker: broker.to_vec(),
            load: load.to_vec(),
        })
    }

    /// Lets the broker use the CPUs of the load, too.
    pub(crate) fn with_all_for_broker(&self) -> Self {
        let mut broker = [&self.broker[..], &self.load[..]].concat();
        broker.sort_unstable();
        broker.dedup();
        Self {
            broker,
            load: self.load.clone(),
        }
    }

    /// Arguments of `taskset` before the broker's command.
    pub(crate) fn of_broker(&self) -> [String; 2] {
        [
            "--cpu-list".to_owned(),
            self.broker
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(","),
        ]
    }
}

/// Pins this thread, and the threads and processes that it starts later, to these CPUs.
///
/// # Errors
/// The CPUs do not exist.
pub(crate) fn stay_on(cores: &[usize]) -> Result<()> {
    let mut set = CpuSet::new();
    cores.iter().for_each(|core| set.set(*core));
    sched_setaffinity(None, &set).with_context(|| format!("stay on CPUs {cores:?}"))
}
