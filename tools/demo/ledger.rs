//! Counts jobs from the workers' own reports, so the demo doesn't rely on the broker's numbers.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};

/// The jobs that workers have started and finished.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// For each job, the pods that have started it, in order.
    starts: BTreeMap<String, Vec<String>>,
    finished: BTreeSet<String>,
}

impl Ledger {
    /// Records a report of `worker.py`: `started JOB POD` or `finished JOB POD`.
    pub(crate) fn record(&mut self, report: &str) -> Result<()> {
        match report.split(' ').collect::<Vec<_>>()[..] {
            ["started", job, pod] => {
                let pods = self.starts.entry(job.to_owned()).or_default();
                pods.push(pod.to_owned());
            }
            ["finished", job, _] => {
                self.finished.insert(job.to_owned());
            }
            _ => bail!("the ledger's pod printed {report:?}"),
        }
        Ok(())
    }

    /// Returns the pod that started `job` first.
    pub(crate) fn worker_of(&self, job: &str) -> Option<&str> {
        Some(self.starts.get(job)?.first()?)
    }

    /// Returns the number of different jobs that have finished.
    pub(crate) fn finished(&self) -> usize {
        self.finished.len()
    }

    /// Returns the number of jobs that were started more than once.
    pub(crate) fn repeated(&self) -> usize {
        self.starts.values().filter(|pods| pods.len() > 1).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_that_starts_twice_is_repeated_and_finishes_once() {
        let mut ledger = Ledger::default();
        for report in [
            "started a x",
            "started a y",
            "finished a y",
            "finished a x",
            "started b x",
        ] {
            ledger.record(report).unwrap();
        }
        assert_eq!((ledger.finished(), ledger.repeated()), (1, 1));
        assert_eq!(ledger.worker_of("a"), Some("x"));
        assert!(ledger.record("Traceback (most recent call last):").is_err());
    }
}
