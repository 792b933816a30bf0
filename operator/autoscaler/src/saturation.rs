//! Detects a saturated downstream, such as a database, by comparing throughput before and after a scale-out.

use crate::statistics::Statistics;

/// Shortest time for which pods must work before their throughput is compared.
const SETTLED_MS: u64 = 3_000;

/// Pods must also run for this many job durations, since new pods take a while to complete anything.
const SETTLED_MESSAGES: f64 = 3.0;

/// The downstream is saturated if a scale-out yields less than this fraction of the linear throughput gain.
const GAIN_MIN: f64 = 0.2;

/// Throughput before and after the last change in busy pods, measured under continuous backlog.
#[derive(Clone, Debug, Default)]
pub(crate) struct Saturation {
    last: Option<Completed>,
    current: Throughput,
    /// The baseline with fewer pods, kept until the comparison is conclusive.
    previous: Option<Throughput>,
    /// Time at which saturation was last found or tested.
    found_ms: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Completed {
    at_ms: u64,
    messages: u64,
}

/// Messages that a number of busy pods completed.
#[derive(Clone, Copy, Debug, Default)]
struct Throughput {
    pods: u64,
    ms: u64,
    completed: u64,
}

impl Throughput {
    /// Messages per second, with the count adjusted by `started`. Pods in lockstep finish together, so it can be off by one per
    /// pod.
    fn rate(&self, started: f64) -> f64 {
        (self.completed as f64 + started) * 1000.0 / self.ms as f64
    }

    fn is_settled(&self, message_ms: f64) -> bool {
        self.ms >= SETTLED_MS && self.ms as f64 >= message_ms * SETTLED_MESSAGES
    }
}

impl Saturation {
    /// Starts new measurements after missing statistics.
    pub(crate) fn interrupt(&mut self) {
        *self = Self {
            found_ms: self.found_ms,
            ..Self::default()
        };
    }

    /// Records statistics at `now_ms`, while a pod completes `pod_rate` messages per second.
    pub(crate) fn record(&mut self, statistics: &Statistics, pod_rate: Option<f64>, now_ms: u64) {
        if statistics.ready == 0 {
            *self = Self::default();
            return;
        }
        let pods = statistics.busy_peers();
        let now = Completed {
            at_ms: now_ms,
            messages: statistics.completed,
        };
        let last = self.last.replace(now).unwrap_or(now);
        let message_ms = pod_rate.map_or(0.0, |rate| 1000.0 / rate);
        if pods == self.current.pods {
            let ms = now.at_ms.saturating_sub(last.at_ms);
            let completed = now.messages.saturating_sub(last.messages);
            self.current.ms = self.current.ms.saturating_add(ms);
            self.current.completed = self.current.completed.saturating_add(completed);
            if self.current.is_settled(message_ms) {
                self.compare(now_ms);
            }
            return;
        }
        let before = std::mem::replace(
            &mut self.current,
            Throughput {
                pods,
                ..Throughput::default()
            },
        );
        // Pods start one by one, so keep the last settled measurement as the baseline.
        if before.pods > 0 && before.is_settled(message_ms) {
            self.previous = Some(before);
        }
        self.previous = self.previous.filter(|previous| previous.pods < pods);
    }

    /// Compares throughput with the baseline. Inconclusive while in-flight messages could change the result.
    fn compare(&mut self, now_ms: u64) {
        let Some(previous) = self.previous else {
            return;
        };
        let pods = self.current.pods as f64;
        let fewer = previous.pods as f64;
        let gain_min = previous.rate(0.0) * (pods / fewer - 1.0) * GAIN_MIN;
        let highest_gain = self.current.rate(pods) - previous.rate(-fewer);
        let lowest_gain = self.current.rate(-pods) - previous.rate(fewer);
        if highest_gain < gain_min {
            self.found_ms = Some(now_ms);
            self.previous = None;
        } else if lowest_gain >= gain_min {
            self.found_ms = None;
            self.previous = None;
        }
    }

    /// Returns whether the last scale-out is still being evaluated. One of less than 50% is too small to measure within seconds.
    pub(crate) fn is_measuring(&self) -> bool {
        self.previous
            .is_some_and(|previous| self.current.pods * 2 >= previous.pods * 3)
    }

    /// Discards a finding of saturation, because something else explains the flat throughput.
    pub(crate) fn dismiss(&mut self) {
        self.found_ms = None;
    }

    /// Restarts the timer for the next probe if the downstream is saturated.
    pub(crate) fn record_scale_up(&mut self, now_ms: u64) {
        self.found_ms = self.found_ms.map(|_| now_ms);
    }

    /// Time since saturation was last found or tested, or `None` if more pods are known to help.
    pub(crate) fn age_ms(&self, now_ms: u64) -> Option<u64> {
        self.found_ms.map(|at| now_ms.saturating_sub(at))
    }
}
