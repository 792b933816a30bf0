//! Rates and trends of a queue, for its diagnosis.
//!
//! One interval has too few messages to judge a slow queue, and the mean of a minute lags behind a change. A backlog
//! therefore grows or shrinks only if both agree.

use warren_node::limits::SAMPLE_INTERVAL;
use warren_node::statistics::queue_history::QueuePoint;

/// Intervals of the mean rates: one minute.
pub(super) const MEAN_INTERVALS: usize = 12;

/// Intervals of the history in which [`keeps_growing`] looks for a trend: five minutes.
pub(super) const TREND_INTERVALS: usize = 60;

/// Minimum number of intervals for a trend: 90 seconds.
const TREND_INTERVALS_MIN: usize = 18;

/// Intervals without growth after which a trend has ended: one minute.
const TREND_END_INTERVALS: usize = 12;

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
    /// True if the ready messages have a [rising trend](keeps_growing).
    pub(super) ready_keep_growing: bool,
    /// The same for the unacknowledged messages.
    pub(super) unacked_keep_growing: bool,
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
        let (ready, unacked): (Vec<u64>, Vec<u64>) =
            points.iter().map(|it| (it.ready, it.unacked)).unzip();
        Self {
            latest: MeanRates::new(last(1)),
            minute: MeanRates::new(last(MEAN_INTERVALS)),
            keeps_redelivering: points.len() >= LOOP_INTERVALS
                && last(LOOP_INTERVALS).iter().all(redelivers),
            ready_keep_growing: keeps_growing(&ready),
            unacked_keep_growing: keeps_growing(&unacked),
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

/// Returns whether numbers of messages, oldest first, have a rising trend. The rates miss slow growth, and show
/// a decrease between bursts.
///
/// A trend begins at the last lowest number, for example after a purge. From there, the lowest number of each third has to exceed
/// that of the previous third, which excludes a single burst. The trend ends after [`TREND_END_INTERVALS`] without growth.
fn keeps_growing(counts: &[u64]) -> bool {
    let lowest = |part: &[u64]| part.iter().copied().min().unwrap_or_default();
    let first = lowest(counts);
    let begin = counts.iter().rposition(|count| *count == first);
    let counts = &counts[begin.unwrap_or_default()..];
    if counts.len() < TREND_INTERVALS_MIN {
        return false;
    }
    let third = counts.len() / 3;
    let second = lowest(&counts[third..2 * third]);
    let last = lowest(&counts[2 * third..]);
    let now = counts.len() - 1;
    let recent = lowest(&counts[now - TREND_END_INTERVALS..]);
    // A stable backlog varies a little.
    second < last && last - first > first / 20 && counts[now] - recent > recent / 100
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trend_rises_only_if_the_backlog_does_not_return_to_its_level() {
        let has_trend = |count: fn(u64) -> u64| keeps_growing(&Vec::from_iter((0..60).map(count)));
        assert!(has_trend(|at| at / 4), "slow growth");
        assert!(has_trend(|at| at / 6 * 80 + 200 - at % 6 * 20), "bursts");
        assert!(!has_trend(|at| 100 - at % 6 * 20), "bursts that end");
        assert!(!has_trend(|at| 6_000 + at / 4), "a stable backlog");
        let one_burst = |at| if at < 10 { 0 } else { 1_000 - 10 * at };
        assert!(!has_trend(one_burst));
        assert!(!keeps_growing(&[1, 2, 3]), "too short");
        assert!(!keeps_growing(&[]));
    }

    #[test]
    fn trend_begins_after_a_purge_and_ends_with_the_overload() {
        let has_trend = |count: fn(u64) -> u64| keeps_growing(&Vec::from_iter((0..60).map(count)));
        let purged = |at| if at < 40 { 300 + at } else { at - 40 };
        assert!(has_trend(purged));
        let plateau = |at: u64| 10 * at.min(47) + at % 2;
        assert!(!has_trend(plateau));
        let recovery = |at| if at < 50 { 15 * at } else { 1_250 - 10 * at };
        assert!(!has_trend(recovery));
    }
}
