//! Demand in fractional pods, rounded up only after summing: ten queues that each need 0.1 pods share one.

use warren_contract::scaling::Reason;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Need {
    pods: f64,
    /// True if a queue has messages, so that at least one pod must run.
    has_messages: bool,
    /// The largest single queue's contribution to `pods`. That queue supplies `reason`.
    largest: f64,
    pub(crate) reason: Reason,
}

impl Need {
    pub(crate) fn none(reason: Reason) -> Self {
        Self {
            pods: 0.0,
            has_messages: false,
            largest: 0.0,
            reason,
        }
    }

    /// One pod, which other queues can share.
    pub(crate) fn any_pod(reason: Reason) -> Self {
        Self {
            has_messages: true,
            ..Self::none(reason)
        }
    }

    /// Raises the need of a queue to `pods`.
    pub(crate) fn raise(&mut self, pods: f64, reason: Reason) {
        if pods > self.pods && ceil(pods) > 0 {
            self.set(pods, reason);
        }
    }

    /// Lowers the need to `replicas`.
    pub(crate) fn limit(&mut self, replicas: u32, reason: Reason) {
        if ceil(self.pods) > replicas {
            self.set(replicas.into(), reason);
        }
    }

    /// Lowers the need of a queue to a fractional number of `pods`. A queue with messages still gets one.
    pub(crate) fn lower(&mut self, pods: f64, reason: Reason) {
        if pods < self.pods {
            self.set(pods, reason);
        }
    }

    fn set(&mut self, pods: f64, reason: Reason) {
        self.pods = pods;
        self.largest = pods;
        self.reason = reason;
    }

    /// Adds the need of other queues.
    pub(crate) fn add(&mut self, other: Self) {
        let is_more_urgent = other.largest > self.largest
            || self.largest == 0.0 && other.has_messages && !self.has_messages;
        if is_more_urgent || self.reason == Reason::Idle {
            self.largest = other.largest;
            self.reason = other.reason;
        }
        self.pods += other.pods;
        self.has_messages |= other.has_messages;
    }

    /// The whole number of pods.
    pub(crate) fn replicas(self) -> u32 {
        ceil(self.pods).max(self.has_messages.into())
    }
}

/// Rounds up to a number of pods. Very large values become [`u32::MAX`].
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is clamped to the range of u32"
)]
pub(crate) fn ceil(number: f64) -> u32 {
    // A rounding error above a whole number must not add a pod.
    (number - 1e-9).ceil().clamp(0.0, f64::from(u32::MAX)) as u32
}
