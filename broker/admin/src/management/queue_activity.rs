//! Recent rates of a queue, for its diagnosis.
//!
//! One interval has too few messages to judge a slow queue, and the mean of a minute lags behind a change. A backlog
//! therefore grows or shrinks only if both agree.

use warren_node::limits::SAMPLE_INTERVAL;
use warren_node::statistics::queue_history::QueuePoint;

/// Intervals of the mean rates: one minute.
pub(super) const MEAN_INTERVALS: usize = 12;

/// Consecutive intervals with redeliveries that are a loop. The redeliveries after a reconnect can span two.
const LOOP_INTERVALS: usize = 3;

/// Minimum change of a growing or shrinking backlog, in messages per second.
const GROWTH: f64 = 0.5;

/// The recent activity of a queue.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct QueueActivity {
    /// The rates of the last interval.
    pub(super) latest: MeanRates,
    /// The rates of the last minute, or of a shorter history.
    pub(super) minute: MeanRates,
    /// True if each of the last [`LOOP_INTERVALS`] had more than one redelivery a second, and fewer settlements.
    pub(super) keeps_redelivering: bool,
}

/// The means of the rates in [`QueuePoint`], in messages per second.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct MeanRates {
    /// Length of the period.
    pub(super) seconds: f64,
    pub(super) published: f64,
    pub(super) settled: f64,
    pub(super) rejected: f64,
    pub(super) redelivered: f64,
}

impl QueueActivity {
    /// Returns the activity in consecutive intervals, oldest first.
    pub(super) fn new(points: &[QueuePoint]) -> Self {
        let last = |count: usize| &points[points.len().saturating_sub(count)..];
        let redelivers = |it: &QueuePoint| it.redelivered > 1.0 && it.redelivered > it.settled;
        Self {
            latest: MeanRates::new(last(1)),
            minute: MeanRates::new(last(MEAN_INTERVALS)),
            keeps_redelivering: points.len() >= LOOP_INTERVALS
                && last(LOOP_INTERVALS).iter().all(redelivers),
        }
    }

    /// Returns whether more messages arrive than consumers settle.
    pub(super) fn grows(&self) -> bool {
        self.minute.growth() > GROWTH && self.latest.growth() > 0.0
    }

    /// Returns whether consumers settle more messages than arrive.
    pub(super) fn shrinks(&self) -> bool {
        self.minute.growth() < -GROWTH && self.latest.growth() < 0.0
    }
}

impl MeanRates {
    fn new(points: &[QueuePoint]) -> Self {
        let mean = |rate: fn(&QueuePoint) -> f32| {
            let sum: f64 = points.iter().map(|point| f64::from(rate(point))).sum();
            sum / points.len().max(1) as f64
        };
        Self {
            seconds: points.len() as f64 * SAMPLE_INTERVAL.as_secs_f64(),
            published: mean(|point| point.published),
            settled: mean(|point| point.settled),
            rejected: mean(|point| point.rejected),
            redelivered: mean(|point| point.redelivered),
        }
    }

    /// Returns the change of the backlog per second.
    pub(super) fn growth(&self) -> f64 {
        self.published - self.settled
    }
}
