//! Exponential backoff for queues whose transfer fails.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::movers::{Job, Outcome, QueueKey};

/// Delay before the first retry.
const DELAY: Duration = Duration::from_millis(500);

const MAX_DELAY: Duration = Duration::from_secs(30);

/// The queues whose last transfer failed.
#[derive(Default)]
pub(crate) struct Retries(BTreeMap<QueueKey, Retry>);

struct Retry {
    /// `None`: only when an administrator repeats the step.
    at: Option<Instant>,
    /// Consecutive attempts that received messages but moved none. Each counts towards the queue's delivery limit.
    attempts: u32,
    reason: String,
}

impl Retries {
    /// Records the outcome of a job, and returns the reason if it failed. `delivery_limit` is that of the job's queue.
    pub(crate) fn record(
        &mut self,
        job: &Job,
        outcome: Outcome,
        delivery_limit: Option<u32>,
    ) -> Option<String> {
        let earlier = self.0.remove(&job.key());
        let mut reason = match outcome.error {
            Some(error) => format!("{error:#}"),
            None if job.is_quarantine() => outcome.refusal?,
            None => return None,
        };
        let mut attempts = earlier.map_or(0, |it| it.attempts);
        if outcome.has_progressed && !job.is_quarantine() {
            attempts = 0;
        } else if outcome.has_consumed {
            attempts += 1;
        }
        let delay = DELAY.saturating_mul(2_u32.saturating_pow(attempts));
        let mut at = Some(Instant::now() + delay.min(MAX_DELAY));
        // Stop at half the limit, because consumers may already have used some of it.
        if delivery_limit.is_some_and(|limit| attempts >= (limit / 2).max(1)) {
            reason += ". Retries are suspended so that messages don't reach their delivery limit. Fix the cause, then repeat the step";
            at = None;
        }
        let retry = Retry {
            at,
            attempts,
            reason: reason.clone(),
        };
        self.0.insert(job.key(), retry);
        Some(reason)
    }

    /// Returns the last error of a job that must not be retried yet.
    pub(crate) fn holds_back(&self, job: &Job) -> Option<&str> {
        let retry = self.0.get(&job.key())?;
        let is_due = retry.at.is_some_and(|at| at <= Instant::now());
        (!is_due).then_some(&retry.reason)
    }

    /// Returns when a failed job was due for its retry, or `None` if it hasn't failed.
    pub(crate) fn due_at(&self, job: &Job) -> Option<Instant> {
        self.0.get(&job.key())?.at
    }
}
