//! Stores the Kubernetes operator's autoscaling report, and how the pod counts have changed.
//!
//! Only the queues in the latest report have a history, so other queues use no memory here.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use warren_contract::scaling::ScaledConsumer;

use crate::limits::POD_COUNT_CHANGES;

/// The operator's latest report.
#[derive(Debug, Default)]
pub(crate) struct ScalingReport(Mutex<Option<Latest>>);

#[derive(Debug)]
struct Latest {
    received: Instant,
    consumers: Arc<[ScaledConsumer]>,
    /// By virtual host and queue, oldest first.
    changes: HashMap<(String, String), VecDeque<PodCount>>,
}

/// The number of pods that consume from a queue, starting at a point in time.
#[derive(Debug, Clone, Copy)]
struct PodCount {
    since_ms: u64,
    pods: u32,
}

impl ScalingReport {
    /// Replaces the report. `now_ms` is in Unix milliseconds.
    pub(crate) fn set(&self, consumers: Vec<ScaledConsumer>, now_ms: u64) {
        let mut totals: HashMap<_, u32> = HashMap::new();
        for consumer in &consumers {
            let key = (consumer.vhost.clone(), consumer.queue.clone());
            let total = totals.entry(key).or_default();
            *total = total.saturating_add(consumer.current_replicas);
        }
        let mut latest = self.0.lock();
        let mut previous = latest.take().map(|it| it.changes).unwrap_or_default();
        let mut changes = HashMap::new();
        for (key, pods) in totals {
            let mut counts = previous.remove(&key).unwrap_or_default();
            if counts.back().is_none_or(|last| last.pods != pods) {
                if counts.len() == POD_COUNT_CHANGES {
                    counts.pop_front();
                }
                counts.push_back(PodCount {
                    since_ms: now_ms,
                    pods,
                });
            }
            changes.insert(key, counts);
        }
        *latest = Some(Latest {
            received: Instant::now(),
            consumers: consumers.into(),
            changes,
        });
    }

    /// Returns the consumers, unless the report is older than `age_max`.
    pub(crate) fn consumers(&self, age_max: Duration) -> Arc<[ScaledConsumer]> {
        match &*self.0.lock() {
            Some(latest) if latest.received.elapsed() < age_max => Arc::clone(&latest.consumers),
            _ => Arc::default(),
        }
    }

    /// Returns a queue's pod count at each of `times_ms`, or `None` for a time before the first known count.
    ///
    /// The list is empty if the queue isn't autoscaled, or if the report is older than `age_max`.
    pub(crate) fn pods_at(
        &self,
        vhost: &str,
        queue: &str,
        times_ms: &[u64],
        age_max: Duration,
    ) -> Vec<Option<u32>> {
        let latest = self.0.lock();
        let Some(latest) = latest.as_ref().filter(|it| it.received.elapsed() < age_max) else {
            return Vec::new();
        };
        let Some(counts) = latest.changes.get(&(vhost.to_owned(), queue.to_owned())) else {
            return Vec::new();
        };
        let pods_at = |&time_ms: &u64| {
            let count = counts.iter().rfind(|count| count.since_ms <= time_ms)?;
            Some(count.pods)
        };
        times_ms.iter().map(pods_at).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn consumer(queue: &str, pods: u32) -> ScaledConsumer {
        ScaledConsumer {
            name: "mail".into(),
            vhost: "/".into(),
            queue: queue.into(),
            target: None,
            current_replicas: pods,
            wanted_replicas: 2,
            reason: "Load".into(),
            message: None,
            messages_per_second_and_pod: None,
        }
    }

    #[test]
    fn old_report_is_not_shown() {
        let report = ScalingReport::default();
        report.set(vec![consumer("orders", 1)], 0);
        assert_eq!(report.consumers(Duration::MAX).len(), 1);
        assert_eq!(report.consumers(Duration::ZERO).len(), 0);
        assert_eq!(report.pods_at("/", "orders", &[0], Duration::ZERO), []);
    }

    #[test]
    fn pods_of_a_queue_are_summed_and_kept_while_it_is_autoscaled() {
        let report = ScalingReport::default();
        let pods = |vhost| report.pods_at(vhost, "orders", &[5, 10, 15, 25], Duration::MAX);
        report.set(vec![consumer("orders", 1), consumer("other", 7)], 10);
        report.set(vec![consumer("orders", 2), consumer("orders", 3)], 20);
        assert_eq!(pods("/"), [None, Some(1), Some(1), Some(5)]);
        assert_eq!(pods("shop"), []);
        report.set(vec![consumer("other", 7)], 30);
        assert_eq!(pods("/"), []);
    }

    #[test]
    fn only_changes_count_towards_the_limit() {
        let report = ScalingReport::default();
        for time in 0..=POD_COUNT_CHANGES as u32 {
            let consumers = vec![consumer("busy", time), consumer("steady", 1)];
            report.set(consumers, time.into());
        }
        let pods = |queue| report.pods_at("/", queue, &[0, 1], Duration::MAX);
        assert_eq!(pods("busy"), [None, Some(1)]);
        assert_eq!(pods("steady"), [Some(1), Some(1)]);
    }
}
