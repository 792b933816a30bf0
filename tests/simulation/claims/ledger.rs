//! The jobs that applications have published, begun and finished.

use std::collections::{BTreeMap, BTreeSet};

/// Number of ordering keys. The key of a job is its number modulo this one.
pub(super) const KEYS: u64 = 3;

/// The promises that a run checks.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Promises {
    /// No job runs twice, and no consumer exceeds its prefetch limit. This holds if all claims arrive in time.
    pub(super) once: bool,
    /// The jobs of one key begin in their order, and run one at a time.
    pub(super) key_order: bool,
    /// Only one application has jobs at a time.
    pub(super) single_active: bool,
    /// The first runs of all jobs begin in the order of publishing.
    pub(super) queue_order: bool,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) promises: Promises,
    /// Jobs have the numbers from 1 to this one.
    pub(super) published: u64,
    /// A restore has possibly lost the jobs up to this one, or has brought them back.
    pub(super) restored: u64,
    /// The application that runs each job.
    running: BTreeMap<u64, usize>,
    begun: BTreeSet<u64>,
    finished: BTreeSet<u64>,
    /// The job of each key that has begun last.
    last_begun: BTreeMap<u64, u64>,
    pub(super) repeated: usize,
}

impl Ledger {
    pub(super) fn begin(&mut self, job: u64, application: usize, redelivered: bool) {
        let is_first = self.begun.insert(job);
        assert!(
            is_first || redelivered || job <= self.restored,
            "job {job} comes again without the flag"
        );
        if self.running.contains_key(&job) || self.finished.contains(&job) {
            assert!(!self.promises.once, "job {job} runs twice");
            self.repeated += 1;
        }
        if self.promises.queue_order && is_first {
            let next = self.begun.len() as u64;
            assert!(job == next, "job {job} overtakes job {next}");
        }
        if self.promises.once {
            self.check_order(job, application);
        }
        let last = self.last_begun.insert(job % KEYS, job).unwrap_or(0);
        if self.promises.key_order && self.restored == 0 {
            assert!(job <= last + KEYS, "job {job} follows job {last}");
        }
        self.running.insert(job, application);
    }

    fn check_order(&self, job: u64, application: usize) {
        if self.promises.key_order {
            let before = job.saturating_sub(KEYS);
            assert!(
                before == 0 || self.finished.contains(&before),
                "job {job} begins before job {before} has finished"
            );
        }
        if self.promises.single_active {
            let other = self.running.values().find(|other| **other != application);
            assert_eq!(other, None, "application {application} gets job {job}");
        }
    }

    /// Records that an application has acknowledged a job, or has returned it unfinished.
    pub(super) fn end(&mut self, job: u64, is_finished: bool) {
        self.running.remove(&job);
        if is_finished {
            self.finished.insert(job);
        }
    }

    /// Checks the end of a run, when the queue is empty.
    pub(super) fn check_all_finished(&self) {
        for job in self.restored + 1..=self.published {
            assert!(self.finished.contains(&job), "job {job} is lost");
        }
        if self.promises.key_order && self.restored == 0 {
            for (key, job) in &self.last_begun {
                let is_newest = job + KEYS > self.published;
                assert!(
                    is_newest,
                    "job {job} has run after a later one of key {key}"
                );
            }
        }
    }
}
