//! Tracks how long pods have been working on a backlog, and whether a burst is still arriving.

use crate::statistics::Statistics;

/// A backlog counts as growing once it gains more than 1/N of its depth, and more than [`GROWTH_MIN`] messages.
const GROWTH_PART: u64 = 10;

/// Keeps a few messages in a short queue from counting as a burst.
const GROWTH_MIN: u64 = 10;

/// A burst ends after this long without growth. Brief publisher stalls, such as on a full buffer, are shorter.
const PAUSE_MS: u64 = 500;

/// Caps [`PAUSE_MS`] at 1/N of the maximum burst duration.
const PAUSE_PART: u64 = 5;

#[derive(Clone, Debug, Default)]
pub(crate) struct Backlog {
    depth: u64,
    /// See [`Self::served_ms`].
    served_ms: u64,
    burst: Option<Burst>,
}

#[derive(Clone, Copy, Debug)]
struct Burst {
    since_ms: u64,
    /// When the backlog last grew.
    grown_ms: u64,
    depth: u64,
}

impl Backlog {
    /// Records statistics at `now_ms`, `passed_ms` after the last ones, while `replicas` pods are
    /// requested.
    pub(crate) fn record(
        &mut self,
        statistics: &Statistics,
        replicas: u32,
        passed_ms: u64,
        now_ms: u64,
    ) {
        let depth = statistics.depth();
        let has_all_pods = replicas > 0 && statistics.peers.len() as u64 >= u64::from(replicas);
        if has_all_pods {
            self.served_ms = self.served_ms.saturating_add(passed_ms);
        }
        if statistics.ready == 0 {
            self.served_ms = 0;
        } else if has_grown(self.depth, depth) {
            // `served_ms` is a mean over all messages, and the new ones haven't waited yet.
            self.served_ms = self.served_ms.saturating_mul(self.depth) / depth;
        }
        self.record_burst(depth, now_ms);
        self.depth = depth;
    }

    fn record_burst(&mut self, depth: u64, now_ms: u64) {
        self.burst = self
            .burst
            .filter(|burst| now_ms.saturating_sub(burst.grown_ms) < PAUSE_MS);
        let before = self.burst.map_or(self.depth, |burst| burst.depth);
        if has_grown(before, depth) {
            self.burst = Some(Burst {
                since_ms: self.burst.map_or(now_ms, |burst| burst.since_ms),
                grown_ms: now_ms,
                depth,
            });
        }
    }

    /// Mean time the backlog has waited with all requested pods connected. Startup time is excluded: more pods can't shorten it.
    pub(crate) fn served_ms(&self) -> u64 {
        self.served_ms
    }

    /// Returns whether a burst is arriving. It ends after `duration_max_ms` at the latest.
    pub(crate) fn has_burst(&self, duration_max_ms: u64, now_ms: u64) -> bool {
        let pause_ms = PAUSE_MS.min(duration_max_ms / PAUSE_PART);
        self.burst.is_some_and(|burst| {
            now_ms.saturating_sub(burst.since_ms) < duration_max_ms
                && now_ms.saturating_sub(burst.grown_ms) < pause_ms
        })
    }
}

/// Returns whether a backlog has grown by so much that a burst may be arriving.
pub(crate) fn has_grown(before: u64, depth: u64) -> bool {
    depth > before.saturating_add((before / GROWTH_PART).max(GROWTH_MIN))
}
