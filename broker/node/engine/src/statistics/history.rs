//! Samples of the node in the last hour, for charts.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use warren_platform::wall_clock::wall_clock_ms;
use warren_queue::QueueCounters;

use super::{Rates, Statistics};
use crate::limits::HISTORY_SAMPLES;

/// The last `HISTORY_SAMPLES` samples, oldest first.
#[derive(Debug, Default)]
pub struct History(Mutex<VecDeque<NodeSample>>);

/// Rates and totals of the node. Rates are per second.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct NodeSample {
    /// End of the sample in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// Published messages per second.
    pub published: f64,
    /// Delivered messages per second.
    pub delivered: f64,
    /// Acknowledged messages per second.
    pub acknowledged: f64,
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages that consumers have not acknowledged.
    pub unacked: u64,
    /// Open connections.
    pub connections: u64,
    /// The highest commit latency among the shards' most recent entries.
    pub commit_latency: Duration,
}

impl History {
    /// Returns the samples that end after `after_ms`.
    pub fn since(&self, after_ms: u64) -> Vec<NodeSample> {
        let samples = self.0.lock();
        let first = samples.partition_point(|sample| sample.at_ms <= after_ms);
        samples.range(first..).copied().collect()
    }

    fn last(&self) -> NodeSample {
        self.0.lock().back().copied().unwrap_or_default()
    }

    fn push(&self, sample: NodeSample) {
        let mut samples = self.0.lock();
        if samples.len() == HISTORY_SAMPLES {
            samples.pop_front();
        }
        samples.push_back(sample);
    }
}

impl Statistics {
    /// Adds a sample to the history. An idle node keeps its last totals, so that no shard wakes.
    pub(super) async fn sample_node(&self, rates: &Rates) {
        let last = self.history.last();
        let mut counters = QueueCounters::default();
        rates
            .queues
            .values()
            .for_each(|queue| counters.add(&queue.counters));
        let mut sample = NodeSample {
            at_ms: wall_clock_ms(),
            published: rates.per_second(rates.traffic.published),
            delivered: rates.per_second(counters.all_deliveries()),
            acknowledged: rates.per_second(counters.acknowledged),
            connections: self.connections.all().len() as u64,
            commit_latency: Duration::ZERO,
            ..last
        };
        if !rates.queues.is_empty() || last.at_ms == 0 {
            let shards = self.shards().await;
            let totals = super::sum(&shards).totals;
            sample.ready = totals.messages.ready;
            sample.unacked = totals.messages.unacked;
            let latencies = shards.iter().map(|shard| shard.raft.commit_latency);
            sample.commit_latency = latencies.max().unwrap_or_default();
        }
        self.history.push(sample);
        self.queue_history.push(sample.at_ms, rates);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_keeps_the_newest_samples() {
        let history = History::default();
        for at_ms in 1..=HISTORY_SAMPLES as u64 + 2 {
            history.push(NodeSample {
                at_ms,
                ..NodeSample::default()
            });
        }
        let all = history.since(0);
        assert_eq!((all.len(), all[0].at_ms), (HISTORY_SAMPLES, 3));
        assert_eq!(history.since(all[0].at_ms).len(), HISTORY_SAMPLES - 1);
    }
}
