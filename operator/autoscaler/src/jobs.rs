//! Decides how many Kubernetes Jobs to start, for a consumer that runs one Job per message.
//!
//! [`jobs_to_start`] needs no memory, so a restart of the operator can't change its answer. [`JobHealth`] adds the brake for a
//! broken template, and may be forgotten at any time.
//!
//! Both rely on the caller to list the Jobs first and to read the statistics afterwards. A Job that takes or finishes its message
//! in between then looks as if it were still waiting for one, which merely delays a start. In the other order, its message would
//! still look ready and get a second Job.

use std::collections::HashMap;

use crate::statistics::Statistics;
use warren_contract::scaling::Reason;

/// Under a rate limit, Jobs start only for the deliveries of this many seconds. A worker gives up after waiting for 30.
const RATE_LOOKAHEAD_SECONDS: f64 = 10.0;

/// Jobs in a row that may end without attempting a message before the template counts as broken. An eviction can end one or two.
const FAILURES_MAX: u32 = 3;

/// Delay before the first Job that tests a broken template. It doubles with every further one.
const RETRY_DELAY_MIN_MS: u64 = 10_000;

const RETRY_DELAY_MAX_MS: u64 = 300_000;

/// How long a Job may go without a message before it counts as stuck.
const STUCK_MS: u64 = 60_000;

/// A Job that has neither succeeded nor failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnfinishedJob {
    /// Name of the Job.
    pub name: String,
    /// Whether its pod has an unacknowledged message.
    pub holds_message: bool,
    /// Whether its worker has exited. Another container, such as a proxy, can keep the Job running for ever.
    pub has_exited: bool,
}

impl UnfinishedJob {
    /// Returns whether the Job may still take a message.
    fn is_waiting(&self) -> bool {
        !self.holds_message && !self.has_exited
    }
}

/// Returns how many Jobs to start so that every deliverable message has one, and what keeps the number from being higher.
pub fn jobs_to_start(queue: &Statistics, jobs: &[UnfinishedJob], max_jobs: u32) -> (u32, Reason) {
    if queue.paused {
        return (0, Reason::Paused);
    }
    if queue.depth() == 0 {
        return (0, Reason::Idle);
    }
    let (deliverable, reason) = deliverable(queue);
    let waiting = jobs.iter().filter(|job| job.is_waiting()).count();
    let missing = deliverable.saturating_sub(waiting as u64);
    let allowed = max_jobs.saturating_sub(u32::try_from(jobs.len()).unwrap_or(u32::MAX));
    match u32::try_from(missing) {
        Ok(missing) if missing <= allowed => (missing, reason),
        _ => (allowed, Reason::MaxReplicas),
    }
}

/// Returns how many ready messages the queue would deliver to new workers. Further Jobs would only wait and exit.
fn deliverable(queue: &Statistics) -> (u64, Reason) {
    let mut limits = Vec::new();
    if queue.single_active_consumer {
        let free = u64::from(queue.unacked == 0);
        limits.push((free, Reason::SingleActiveConsumer));
    }
    if let Some(parallel) = queue.parallel {
        let reason = if queue.parallel_is_limit {
            Reason::QueueLimits
        } else {
            Reason::OrderingKeys
        };
        limits.push((parallel.saturating_sub(queue.unacked), reason));
    }
    if let Some(rate) = queue.max_per_second {
        let now = u64::from(!queue.rate_limited);
        let soon = (rate * RATE_LOOKAHEAD_SECONDS) as u64;
        limits.push((soon.saturating_add(now), Reason::QueueLimits));
    }
    match limits.into_iter().min_by_key(|(count, _)| *count) {
        Some((count, reason)) if count < queue.ready => (count, reason),
        _ => (queue.ready, Reason::JobPerMessage),
    }
}

/// Detects Jobs that end or hang without attempting a message.
///
/// A failed attempt is the queue's business and ends at its delivery limit. But a Job that attempts nothing leaves its message
/// ready, so it would be replaced for ever.
#[derive(Debug, Default)]
pub struct JobHealth {
    /// The queue's start time and number of finished attempts, when we last looked.
    attempts: (u64, u64),
    /// Time of the last sign that Jobs work.
    healthy_ms: u64,
    /// Unfinished Jobs that were started since then.
    unproven: Vec<String>,
    /// How many such Jobs have ended.
    failures: u32,
    last_failure: Option<(String, u64)>,
    /// Jobs started since the template counts as broken.
    retries: u32,
    /// Since when each Job has been without a message although some were ready.
    waiting_since_ms: HashMap<String, u64>,
}

impl JobHealth {
    /// Records the unfinished Jobs, and statistics that are newer than their list.
    pub fn record(&mut self, queue: &Statistics, jobs: &[UnfinishedJob], now_ms: u64) {
        let has_work = queue.ready > 0 && !queue.paused;
        let before = std::mem::take(&mut self.waiting_since_ms);
        for job in jobs.iter().filter(|job| has_work && !job.holds_message) {
            let since_ms = before.get(&job.name).copied().unwrap_or(now_ms);
            self.waiting_since_ms.insert(job.name.clone(), since_ms);
        }

        let finished = queue.completed.wrapping_add(queue.failed_deliveries);
        let attempts = (queue.since_ms, finished);
        // An older Job that holds a message proves nothing, because the template may have been edited since.
        let is_proven =
            |job: &UnfinishedJob| job.holds_message && self.unproven.contains(&job.name);
        if !has_work || attempts != self.attempts || jobs.iter().any(is_proven) {
            self.attempts = attempts;
            self.reset(now_ms);
        }
        let has_ended = |name: &mut String| jobs.iter().all(|job| job.name != *name);
        for name in self.unproven.extract_if(.., has_ended) {
            self.failures = self.failures.saturating_add(1);
            self.last_failure = Some((name, now_ms));
        }
    }

    /// Records a new Job.
    pub fn record_start(&mut self, name: String) {
        self.retries += u32::from(self.failing_job().is_some());
        self.unproven.push(name);
    }

    /// Forgets all failures, for example because the template has been edited.
    pub fn reset(&mut self, now_ms: u64) {
        self.healthy_ms = now_ms;
        self.unproven.clear();
        self.failures = 0;
        self.last_failure = None;
        self.retries = 0;
    }

    /// Returns the name of the last Job that attempted nothing, if the template counts as broken.
    pub fn failing_job(&self) -> Option<&str> {
        let (name, _) = self.last_failure.as_ref()?;
        (self.failures >= FAILURES_MAX).then_some(name)
    }

    /// Returns how many of `wanted` Jobs may start. A broken template gets one at a time, with growing delays.
    pub fn allowed(&self, wanted: u32, now_ms: u64) -> u32 {
        let (Some((_, failed_ms)), FAILURES_MAX..) = (&self.last_failure, self.failures) else {
            return wanted;
        };
        let factor = 2_u64.saturating_pow(self.retries);
        let delay_ms = RETRY_DELAY_MIN_MS.saturating_mul(factor);
        let is_due = now_ms.saturating_sub(*failed_ms) >= delay_ms.min(RETRY_DELAY_MAX_MS);
        wanted.min(u32::from(is_due && self.unproven.is_empty()))
    }

    /// Returns whether a Job has gone without a message for a long time, as it does if its pod can't start.
    pub fn has_stuck_job(&self, now_ms: u64) -> bool {
        let mut times = self.waiting_since_ms.values();
        times.any(|since_ms| now_ms.saturating_sub(*since_ms) >= STUCK_MS)
    }

    /// Returns whether a Job is stuck, and no other has made progress in that time either.
    pub fn is_stalled(&self, jobs: &[UnfinishedJob], now_ms: u64) -> bool {
        self.has_stuck_job(now_ms)
            && now_ms.saturating_sub(self.healthy_ms) >= STUCK_MS
            && jobs.iter().all(|job| !job.holds_message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(ready: u64, unacked: u64) -> Statistics {
        Statistics {
            ready,
            unacked,
            ..Statistics::default()
        }
    }

    /// Jobs named 0, 1 and so on, of which the first `holding` hold a message.
    fn jobs(holding: usize, waiting: usize) -> Vec<UnfinishedJob> {
        let job = |number: usize| UnfinishedJob {
            name: number.to_string(),
            holds_message: number < holding,
            has_exited: false,
        };
        (0..holding + waiting).map(job).collect()
    }

    #[test]
    fn every_ready_message_gets_one_job() {
        for (case, queue, jobs, expected) in [
            ("new messages", queue(5, 0), jobs(0, 0), 5),
            ("pending pods", queue(5, 0), jobs(0, 5), 0),
            ("some are running", queue(5, 2), jobs(2, 3), 2),
            ("a Job has just finished", queue(1, 0), jobs(0, 1), 0),
            ("another consumer is busy", queue(5, 9), jobs(0, 5), 0),
            ("a killed pod may resume", queue(0, 1), jobs(0, 0), 0),
            ("a failover hides holders", queue(0, 3), jobs(0, 3), 0),
        ] {
            let start = jobs_to_start(&queue, &jobs, 10);
            assert_eq!(start, (expected, Reason::JobPerMessage), "{case}");
        }
        let empty = jobs_to_start(&queue(0, 0), &jobs(0, 2), 10);
        assert_eq!(empty, (0, Reason::Idle));
    }

    #[test]
    fn job_that_outlives_its_worker_stands_for_no_message() {
        let mut lingering = jobs(0, 1);
        lingering[0].has_exited = true;
        assert_eq!(jobs_to_start(&queue(1, 0), &lingering, 2).0, 1);
        assert_eq!(jobs_to_start(&queue(1, 0), &lingering, 1).0, 0);
    }

    #[test]
    fn max_replicas_limits_the_unfinished_jobs() {
        let start = |ready, max| jobs_to_start(&queue(ready, 2), &jobs(2, 3), max);
        assert_eq!(start(8, 10), (5, Reason::JobPerMessage));
        assert_eq!(start(9, 10), (5, Reason::MaxReplicas));
        assert_eq!(start(u64::MAX, 10), (5, Reason::MaxReplicas));
        assert_eq!(start(9, 1), (0, Reason::MaxReplicas));
    }

    #[test]
    fn no_job_starts_for_a_message_that_the_queue_would_not_deliver() {
        let start = |change: fn(&mut Statistics)| {
            let mut queue = queue(50, 2);
            change(&mut queue);
            jobs_to_start(&queue, &jobs(2, 0), 100)
        };
        assert_eq!(start(|it| it.paused = true), (0, Reason::Paused));
        assert_eq!(start(|it| it.parallel = Some(5)), (3, Reason::OrderingKeys));
        assert_eq!(
            start(|it| (it.parallel, it.parallel_is_limit) = (Some(1), true)),
            (0, Reason::QueueLimits)
        );
        assert_eq!(
            start(|it| it.parallel = Some(52)),
            (50, Reason::JobPerMessage)
        );
        assert_eq!(
            start(|it| it.single_active_consumer = true),
            (0, Reason::SingleActiveConsumer)
        );
        assert_eq!(
            start(|it| it.max_per_second = Some(0.01)),
            (1, Reason::QueueLimits)
        );
        assert_eq!(
            start(|it| (it.max_per_second, it.rate_limited) = (Some(0.01), true)),
            (0, Reason::QueueLimits)
        );
        assert_eq!(
            start(|it| (it.max_per_second, it.rate_limited) = (Some(2.0), true)),
            (20, Reason::QueueLimits)
        );
    }

    /// Runs Jobs that end within a second for an hour. Returns the seconds at which they started.
    fn run_failing_jobs(health: &mut JobHealth, attempts_message: bool) -> Vec<u64> {
        let mut queue = queue(5, 0);
        let mut starts = Vec::new();
        for second in 0..3_600 {
            health.record(&queue, &[], second * 1_000);
            for _ in 0..health.allowed(5, second * 1_000) {
                health.record_start(starts.len().to_string());
                starts.push(second);
                queue.failed_deliveries += u64::from(attempts_message);
            }
        }
        starts
    }

    #[test]
    fn jobs_that_attempt_nothing_are_retried_singly_with_growing_delays() {
        let mut health = JobHealth::default();
        let starts = run_failing_jobs(&mut health, false);
        assert_eq!(
            starts[..12],
            [0, 0, 0, 0, 0, 11, 32, 73, 154, 315, 616, 917]
        );
        assert_eq!(health.failing_job(), Some("19"));
    }

    #[test]
    fn failed_attempts_are_left_to_the_queue() {
        let mut health = JobHealth::default();
        assert_eq!(run_failing_jobs(&mut health, true).len(), 5 * 3_600);
        assert_eq!(health.failing_job(), None);
    }

    #[test]
    fn only_a_new_job_that_takes_a_message_ends_the_back_off() {
        let mut health = JobHealth::default();
        run_failing_jobs(&mut health, false);
        health.record_start("1".into());
        health.record(&queue(5, 1), &jobs(1, 1), 9_000_000);
        assert_eq!(health.allowed(4, 9_000_000), 0);
        health.record(&queue(4, 2), &jobs(2, 0), 9_001_000);
        assert_eq!(health.allowed(4, 9_001_000), 4);
    }

    #[test]
    fn job_is_stuck_after_a_minute_without_a_message() {
        let state = |holding: usize, now_ms| {
            let mut health = JobHealth::default();
            let (queue, jobs) = (queue(1, holding as u64), jobs(holding, 1));
            health.record(&queue, &jobs, 0);
            health.record(&queue, &jobs, now_ms);
            (
                health.has_stuck_job(now_ms),
                health.is_stalled(&jobs, now_ms),
            )
        };
        assert_eq!(state(0, 59_999), (false, false));
        assert_eq!(state(0, 60_000), (true, true));
        assert_eq!(state(1, 60_000), (true, false));
    }
}
