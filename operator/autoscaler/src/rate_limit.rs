//! Tells whether a backlog waits for the queue's rate limit or for pods. Pass each pair of reports to [`RateLimit::record`].
//!
//! A single report can't tell: deliveries are evenly spaced, so the limit applies for a moment after each one, even when the
//! pods are far too slow to reach it.

use crate::statistics::Statistics;

/// The limit counts as reached at this fraction of the allowed deliveries.
const REACHED_PART: f64 = 0.95;

/// Pods count as full if they use this fraction of their prefetch counts on average.
const FULL_PART: f64 = 0.9;

/// Shortest time constant of the averages, in seconds.
const WINDOW_SECONDS: f64 = 10.0;

/// At a low rate, the averages cover this many deliveries instead.
const WINDOW_MESSAGES: f64 = 50.0;

/// Pods get this many seconds to show what they can do. The first measurements are too low, because no job has ended yet.
const MEASURING_SECONDS: f64 = 4.0;

/// What keeps a queue from delivering faster.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Bottleneck {
    /// The pods, or nothing: the queue may have no backlog or no rate limit.
    #[default]
    Pods,
    /// The queue delivers at the highest allowed rate.
    Limit,
    /// The queue delivers only `per_second`, yet the limit keeps messages from pods that could take them. This is typical of a
    /// limit per key, when only a few of the keys have a backlog.
    SomeKeys { per_second: f64 },
}

#[derive(Debug, Default)]
pub(crate) struct RateLimit {
    /// `None` without a rate limit, a backlog or pods.
    window: Option<Window>,
    bottleneck: Bottleneck,
}

/// Exponentially decaying sums, since the backlog began or a pod was added.
#[derive(Debug, Default)]
struct Window {
    seconds: f64,
    /// Time in which the limit held back all ready messages.
    limited_seconds: f64,
    allowed: f64,
    taken: f64,
    /// Sum of the times for which pods held each message.
    held_seconds: f64,
    /// What `held_seconds` would be if the pods had always been full.
    prefetch_seconds: f64,
}

impl RateLimit {
    pub(crate) fn bottleneck(&self) -> Bottleneck {
        self.bottleneck
    }

    /// Returns whether the pods have only just begun to work on the backlog.
    pub(crate) fn is_measuring(&self) -> bool {
        self.window
            .as_ref()
            .is_some_and(|window| window.seconds < MEASURING_SECONDS)
    }

    /// Records the `seconds` between two consecutive reports.
    pub(crate) fn record(&mut self, last: &Statistics, now: &Statistics, seconds: f64) {
        let has_backlog = now.ready > 0 && !now.peers.is_empty();
        let Some(max_per_second) = now.max_per_second.filter(|_| has_backlog) else {
            *self = Self::default();
            return;
        };
        // Earlier reports don't show whether the new pods are enough.
        if now.peers.len() > last.peers.len() {
            self.window = Some(Window::default());
            return;
        }
        let window = self.window.get_or_insert_default();
        window.add(last, now, seconds, max_per_second);
        self.bottleneck = window.bottleneck();
    }
}

impl Window {
    fn add(&mut self, last: &Statistics, now: &Statistics, seconds: f64, max_per_second: f64) {
        let growth =
            |counter: fn(&Statistics) -> u64| counter(now).saturating_sub(counter(last)) as f64;
        let (taken, prefetch) = if now.peers.iter().any(|peer| peer.prefetch == 0) {
            // Without a prefetch limit, a pod accepts every delivery, however far behind it is.
            (growth(|it| it.completed), f64::from(u16::MAX))
        } else {
            let prefetch = now.peers.iter().map(|peer| peer.prefetch as f64).sum();
            (growth(|it| it.delivered), prefetch)
        };
        let limited_seconds = if now.rate_limited { seconds } else { 0.0 };
        let decay = (-seconds / WINDOW_SECONDS.max(WINDOW_MESSAGES / max_per_second)).exp();
        *self = Self {
            seconds: self.seconds * decay + seconds,
            limited_seconds: self.limited_seconds * decay + limited_seconds,
            allowed: self.allowed * decay + max_per_second * seconds,
            taken: self.taken * decay + taken,
            held_seconds: self.held_seconds * decay + growth(|it| it.unacked_message_ms) / 1000.0,
            prefetch_seconds: self.prefetch_seconds * decay + prefetch * seconds,
        };
    }

    fn bottleneck(&self) -> Bottleneck {
        let are_pods_full = self.held_seconds >= self.prefetch_seconds * FULL_PART;
        // Add one message, because the next delivery may be just about due.
        if self.taken + 1.0 >= self.allowed * REACHED_PART {
            Bottleneck::Limit
        } else if self.limited_seconds > self.seconds / 2.0 && !are_pods_full {
            Bottleneck::SomeKeys {
                per_second: self.taken / self.seconds,
            }
        } else {
            Bottleneck::Pods
        }
    }
}
