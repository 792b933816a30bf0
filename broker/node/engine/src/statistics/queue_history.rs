//! Recent per-queue samples, for charts and queue diagnosis.
//!
//! Only active queues are sampled, so idle ones use no memory. The total is capped at
//! `QUEUE_HISTORY_SAMPLES`, so the more queues are active, the shorter the history.

use std::collections::VecDeque;

use parking_lot::Mutex;
use warren_model::QueueId;
use warren_queue::QueueSample;

use super::Rates;
use crate::limits::{HISTORY_SAMPLES, QUEUE_HISTORY_SAMPLES};

/// The last intervals, oldest first.
#[derive(Debug, Default)]
pub struct QueueHistory(Mutex<VecDeque<Interval>>);

#[derive(Debug)]
struct Interval {
    end_ms: u64,
    /// Sorted by queue.
    active: Vec<(QueueId, QueuePoint)>,
}

/// A queue's rates during an interval, and its depth at the end.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct QueuePoint {
    /// Published messages per second.
    pub published: f32,
    /// Delivered messages per second.
    pub delivered: f32,
    /// Acknowledged messages per second.
    pub acknowledged: f32,
    /// Messages per second that left the queue by acknowledgement, rejection or automatic acknowledgement.
    pub settled: f32,
    /// Messages ready for delivery.
    pub ready: u64,
    /// Messages that consumers have not acknowledged.
    pub unacked: u64,
}

impl QueueHistory {
    /// Returns a point for each interval since the queue's first recorded activity, paired with the
    /// interval's end in Unix milliseconds.
    pub fn of(&self, queue: QueueId) -> Vec<(u64, QueuePoint)> {
        self.of_last(queue, HISTORY_SAMPLES)
    }

    /// Like [`Self::of`], for at most the last `count` intervals.
    pub fn of_last(&self, queue: QueueId, count: usize) -> Vec<(u64, QueuePoint)> {
        let mut points: Vec<(u64, QueuePoint)> = Vec::new();
        let intervals = self.0.lock();
        let first = intervals.len().saturating_sub(count);
        for Interval { end_ms, active } in intervals.range(first..) {
            if let Ok(index) = active.binary_search_by_key(&queue, |(id, _)| *id) {
                points.push((*end_ms, active[index].1));
            } else if let Some((_, last)) = points.last() {
                points.push((*end_ms, last.idle()));
            }
        }
        points
    }

    /// Adds the interval that has just ended.
    pub(super) fn push(&self, end_ms: u64, rates: &Rates) {
        let mut active: Vec<_> = rates
            .queues
            .values()
            .map(|sample| (sample.queue, QueuePoint::new(sample, rates)))
            .collect();
        active.sort_unstable_by_key(|(queue, _)| *queue);
        let mut intervals = self.0.lock();
        intervals.push_back(Interval { end_ms, active });
        let mut samples: usize = intervals.iter().map(|it| it.active.len()).sum();
        while (intervals.len() > HISTORY_SAMPLES || samples > QUEUE_HISTORY_SAMPLES)
            && let Some(oldest) = intervals.pop_front()
        {
            samples -= oldest.active.len();
        }
    }
}

impl QueuePoint {
    /// Returns the point of a sample in the interval of `rates`.
    pub fn new(sample: &QueueSample, rates: &Rates) -> Self {
        let counters = &sample.counters;
        let automatic = counters.delivered_no_ack + counters.got_no_ack;
        let settled = counters.acknowledged + counters.rejected + automatic;
        Self {
            published: rates.per_second(counters.published) as f32,
            delivered: rates.per_second(counters.all_deliveries()) as f32,
            acknowledged: rates.per_second(counters.acknowledged) as f32,
            settled: rates.per_second(settled) as f32,
            ready: sample.messages.ready,
            unacked: sample.messages.unacked,
        }
    }

    /// Returns the point of a following interval without activity.
    fn idle(self) -> Self {
        Self {
            ready: self.ready,
            unacked: self.unacked,
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an interval of five seconds in which this number of queues have received ten messages each.
    fn rates(queues: usize) -> Rates {
        let mut rates = Rates {
            seconds: 5.0,
            ..Rates::default()
        };
        for queue in (0..).map(QueueId).take(queues) {
            let mut sample = QueueSample::idle(queue, Default::default());
            sample.counters.published = 10;
            sample.messages.ready = 10;
            rates.queues.insert(queue, sample);
        }
        rates
    }

    #[test]
    fn idle_queue_keeps_its_messages_and_has_no_rates() {
        let history = QueueHistory::default();
        for (end_ms, queues) in [(1, 1), (2, 2), (3, 1)] {
            history.push(end_ms, &rates(queues));
        }
        let points: Vec<_> = history
            .of(QueueId(1))
            .iter()
            .map(|(end_ms, point)| (*end_ms, point.published, point.ready))
            .collect();
        assert_eq!(points, [(2, 2.0, 10), (3, 0.0, 10)]);
        assert_eq!(history.of(QueueId(2)), []);
        assert_eq!(history.of_last(QueueId(0), 2), history.of(QueueId(0))[1..]);
    }

    #[test]
    fn many_active_queues_shorten_the_history() {
        let history = QueueHistory::default();
        for end_ms in 0..5 {
            history.push(end_ms, &rates(QUEUE_HISTORY_SAMPLES / 2));
        }
        assert_eq!(history.of(QueueId(0)).len(), 2);
    }
}
