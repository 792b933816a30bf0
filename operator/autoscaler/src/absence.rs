//! Detects a workload that isn't consuming its backlog, for example because its pods are crash-looping.

use crate::statistics::Statistics;

/// Time that requested pods have to start and to connect, in milliseconds.
pub const START_MAX_MS: u64 = 50_000;

/// How long a consumer must stay connected to count as healthy. A crash-looping pod can connect briefly.
const STABLE_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct ConsumerAbsence {
    since_ms: Option<u64>,
    /// Time at which the present consumers were first seen.
    present_since_ms: Option<u64>,
    /// Counter of completed messages at the last update.
    completed: u64,
}

impl ConsumerAbsence {
    /// Returns whether messages have waited [`START_MAX_MS`] without a healthy consumer, although `replicas` is above zero.
    pub(crate) fn update(&mut self, statistics: &Statistics, replicas: u32, now_ms: u64) -> bool {
        let has_progress = self.completed != statistics.completed;
        if has_progress || statistics.depth() == 0 || replicas == 0 {
            *self = Self {
                completed: statistics.completed,
                ..Self::default()
            };
        }
        if statistics.depth() == 0 || replicas == 0 {
            return false;
        }
        let has_consumers = statistics.peers.iter().any(|peer| peer.consumers > 0);
        // A worker that polls with `basic.get` has no consumer, but does hold messages.
        if !has_consumers && statistics.holders() == 0 {
            self.present_since_ms = None;
        } else {
            let present_since_ms = *self.present_since_ms.get_or_insert(now_ms);
            if now_ms.saturating_sub(present_since_ms) >= STABLE_MS {
                self.since_ms = None;
                return false;
            }
        }
        let since_ms = *self.since_ms.get_or_insert(now_ms);
        now_ms.saturating_sub(since_ms) >= START_MAX_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::statistics::Peer;

    fn statistics(completed: u64, consumers: u64) -> Statistics {
        let peer = Peer {
            consumers,
            ..Peer::default()
        };
        Statistics {
            ready: 100,
            completed,
            peers: vec![peer],
            ..Statistics::default()
        }
    }

    #[test]
    fn pods_have_a_limited_time_to_connect() {
        let mut absence = ConsumerAbsence::default();
        assert!(
            !absence.update(&statistics(0, 0), 0, 0),
            "no pod is requested"
        );
        assert!(!absence.update(&statistics(0, 0), 4, 100_000));
        assert!(!absence.update(&statistics(0, 0), 4, 149_999));
        assert!(absence.update(&statistics(0, 0), 4, 150_000));
        assert!(absence.update(&statistics(0, 1), 4, 151_000));
        assert!(!absence.update(&statistics(0, 1), 4, 161_000), "a slow job");
        let idle = Statistics::default();
        assert!(!absence.update(&idle, 4, 900_000), "the queue is empty");
    }

    #[test]
    fn consumers_that_crash_after_a_moment_are_absent() {
        let mut absence = ConsumerAbsence::default();
        let is_absent = (0..60).map(|second| {
            let is_connected = second % 10 == 0;
            absence.update(&statistics(0, u64::from(is_connected)), 1, second * 1_000)
        });
        assert_eq!(is_absent.filter(|is_absent| *is_absent).count(), 10);
    }

    #[test]
    fn worker_that_polls_is_present_during_a_long_job() {
        let mut absence = ConsumerAbsence::default();
        let mut polled = statistics(0, 0);
        polled.peers[0].unacked = 1;
        for second in 0..200 {
            assert!(!absence.update(&polled, 1, second * 1_000));
        }
    }

    #[test]
    fn completed_messages_prove_that_consumers_work() {
        let mut absence = ConsumerAbsence::default();
        for second in 0..200 {
            assert!(!absence.update(&statistics(second / 40, 0), 1, second * 1_000));
        }
    }
}
