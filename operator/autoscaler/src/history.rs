//! Tracks a workload's recent peak demand and idle time, which together gate scale-in.

use std::collections::VecDeque;

use crate::statistics::Statistics;

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    /// Time since which statistics have arrived without interruption.
    unbroken_since_ms: Option<u64>,
    /// Sliding-window maximum: replica counts decrease from front to back.
    needs: VecDeque<Need>,
    /// Time since which the queue has had no messages and no arrivals.
    idle_since_ms: Option<u64>,
    published: u64,
}

#[derive(Clone, Copy, Debug)]
struct Need {
    at_ms: u64,
    replicas: u32,
}

impl History {
    /// Starts a new history after missing statistics.
    pub(crate) fn interrupt(&mut self) {
        self.unbroken_since_ms = None;
        self.needs.clear();
        self.idle_since_ms = None;
    }

    pub(crate) fn record(&mut self, statistics: &Statistics, now_ms: u64) {
        self.unbroken_since_ms.get_or_insert(now_ms);
        if statistics.depth() > 0 || statistics.published != self.published {
            self.idle_since_ms = None;
        }
        if statistics.depth() == 0 {
            self.idle_since_ms.get_or_insert(now_ms);
        }
        self.published = statistics.published;
    }

    /// Records the number of pods that the load needs at `now_ms`, and forgets needs that are older
    /// than `span_ms`.
    pub(crate) fn record_need(&mut self, replicas: u32, span_ms: u64, now_ms: u64) {
        let start_ms = now_ms.saturating_sub(span_ms);
        self.needs
            .retain(|need| need.at_ms >= start_ms && need.replicas > replicas);
        self.needs.push_back(Need {
            at_ms: now_ms,
            replicas,
        });
    }

    /// The largest remembered need, or `None` if the history is shorter than `span_ms`.
    pub(crate) fn largest_need(&self, span_ms: u64, now_ms: u64) -> Option<u32> {
        let unbroken_ms = now_ms.saturating_sub(self.unbroken_since_ms?);
        let largest = self.needs.front()?;
        (unbroken_ms >= span_ms).then_some(largest.replicas)
    }

    pub(crate) fn idle_ms(&self, now_ms: u64) -> u64 {
        self.idle_since_ms
            .map_or(0, |since| now_ms.saturating_sub(since))
    }
}
