//! Scenarios for a broker with a memory limit.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use rustix::fs::{Advice, fadvise};

use super::{Bench, ScenarioRun};
use crate::broker::Broker;
use crate::load::{self, Load};
use crate::network_volume::{BYTES_PER_SECOND, READS_PER_SECOND};
use crate::sample::Metric;
use crate::usage::Disk;

/// Time between the last publish and the drain of a cold backlog, in which the broker completes background work.
const COOLING: Duration = Duration::from_secs(5);

impl Bench {
    /// Publishes all messages, and then consumes them.
    pub(super) fn stored(
        &mut self,
        scenario_run: &ScenarioRun,
        broker: &Broker,
        load: &Load,
    ) -> Result<()> {
        let outcome = self.load(scenario_run, broker, &load.without_consumers())?;
        self.put(scenario_run, Metric::PublishRate, outcome.rate(), None);
        let outcome = load::run(Broker::ADDRESS, &load.without_producers(), |_| Ok(()))?;
        self.put(scenario_run, Metric::DrainRate, outcome.rate(), None);
        Ok(())
    }

    /// Publishes `backlog` and `other` at the same time, and consumes `backlog` from a network volume.
    pub(super) fn cold(
        &mut self,
        scenario_run: &ScenarioRun,
        broker: &Broker,
        backlog: &Load,
        other: &Load,
    ) -> Result<()> {
        let disk = Disk::under(broker.data())?.context("the volume has no counters")?;
        let publish =
            |load: &Load| load::run(Broker::ADDRESS, &load.without_consumers(), |_| Ok(()));
        std::thread::scope(|scope| {
            let other = scope.spawn(|| publish(other));
            publish(backlog)?;
            let Ok(published) = other.join() else {
                bail!("the thread of the other traffic panicked")
            };
            published
        })?;
        if !self.repeats.smoke_test {
            std::thread::sleep(COOLING);
        }
        // The kernel evicts only pages that it has written.
        disk.sync()?;
        evict_from_page_cache(broker.data())?;
        let group = broker.control_group();
        group
            .context("the broker has no control group")?
            .limit_reads(&disk.device()?, READS_PER_SECOND, BYTES_PER_SECOND)?;
        let before = disk.read()?;
        let outcome = load::run(Broker::ADDRESS, &backlog.without_producers(), |_| Ok(()))?;
        let read = disk.read()?.saturating_sub(before) as f64 / backlog.count as f64;
        let size = backlog.size as f64;
        let limit = BYTES_PER_SECOND as f64 / size;
        self.put(scenario_run, Metric::DrainRate, outcome.rate(), Some(limit));
        self.put(scenario_run, Metric::Read, read, Some(size));
        Ok(())
    }
}

/// Evicts all files below `directory` from the page cache, except for pages that a process has mapped.
fn evict_from_page_cache(directory: &Path) -> Result<()> {
    let entries =
        std::fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))?;
    // The broker may delete files meanwhile.
    for entry in entries.flatten() {
        let path = entry.path();
        if path.is_dir() {
            evict_from_page_cache(&path)?;
        } else if path.is_file()
            && let Ok(file) = File::open(&path)
        {
            fadvise(&file, 0, None, Advice::DontNeed)
                .context("evict a file from the page cache")?;
        }
    }
    Ok(())
}
