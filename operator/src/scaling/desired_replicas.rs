//! The number of pods that the consumers of a queue need. All functions are pure.
//!
//! ```text
//! load      arrivals / (rate of a pod · 0.8)                        keep up with new messages
//! backlog   load + ready / remaining time / (rate of a pod · 0.8)   consume waiting messages within drainWithin
//! ```
//!
//! **Growing:** the number grows in one step at the end of a burst. It grows again when the last pods
//! have had time to help. Without pods it grows with the first message, unless that message belongs
//! to a large burst.
//!
//! **Shrinking:** the number shrinks to the largest need of the last [`SHRINK_AFTER_MS`]. It never
//! shrinks while figures are missing.
//!
//! The replay in `tests/simulation` measures these rules with typical loads.

use super::backlog::Backlog;
use super::figures::Figures;
use super::history::History;
use super::rates::Rates;
use super::reason::Reason;
use super::saturation::Saturation;

/// Planned load of a pod. The rest covers random peaks and the start time of pods.
const UTILISATION: f64 = 0.8;

/// Part of the arrivals that counts when more pods are requested. The measured arrivals of a steady
/// load vary, and would otherwise change the number again and again.
const GROW_PART: f64 = 0.95;

/// Time for which fewer pods must be enough before pods are removed.
pub const SHRINK_AFTER_MS: u64 = 15_000;

/// Time that running pods have to help before more are requested.
const GROW_AFTER_MS: u64 = 5_000;

/// Time that requested pods have to start before more are requested.
const START_MS: u64 = 30_000;

/// Arrivals no longer count after this idle time. Their mean decreases slowly, and would keep pods
/// for minutes after the last message.
const QUIET_MS: u64 = 3_000;

/// Figures expire after this time.
pub const FIGURES_AGE_MAX_MS: u64 = 10_000;

/// Longest burst that is awaited while pods are running.
const BURST_MS: u64 = 5_000;

/// Longest burst that is awaited while no pods are running.
const FIRST_BURST_MS: u64 = 2_000;

/// Without pods, fewer messages than this are no burst. Each of them may be the only one.
const BURST_MIN: u64 = 100;

/// A burst is awaited for at most this part of `drainWithin`.
const BURST_PART: u64 = 10;

/// Smallest part of `drainWithin` that is planned for the backlog. With less, the number of pods
/// would grow without limit.
const REMAINING_PART_MIN: f64 = 0.5;

/// Time after which more pods are tested again with a saturated downstream.
const SATURATION_TEST_MS: u64 = 300_000;

/// A test with a saturated downstream adds one pod for this number of pods.
const TEST_PART: u32 = 4;

/// Time over which arrivals are averaged without `drainWithin`, in seconds.
const HORIZON_SECONDS: f64 = 30.0;

/// Rule for the number of pods, from an entry of `spec.consumers`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ScalingRule {
    /// Smallest number of pods.
    pub min_replicas: u32,
    /// Largest number of pods.
    pub max_replicas: u32,
    /// Goal from which the number follows.
    pub goal: Goal,
    /// Idle time of the queue before its last pods are removed.
    pub cooldown_ms: u64,
}

impl ScalingRule {
    /// Time that a message may wait, in seconds.
    fn horizon(&self) -> f64 {
        match self.goal {
            Goal::DepthPerReplica(_) => HORIZON_SECONDS,
            Goal::DrainWithin(within_ms) => within_ms as f64 / 1000.0,
        }
    }

    /// Longest burst that is awaited while `current` pods are requested.
    fn burst_max_ms(&self, current: u32) -> u64 {
        let limit_ms = if current == 0 {
            FIRST_BURST_MS
        } else {
            BURST_MS
        };
        match self.goal {
            Goal::DepthPerReplica(_) => limit_ms,
            Goal::DrainWithin(within_ms) => limit_ms.min(within_ms / BURST_PART),
        }
    }
}

/// Goal of a scaling rule.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Goal {
    /// Messages for each pod, ready or unacknowledged.
    DepthPerReplica(u64),
    /// Longest time until a message is consumed, in milliseconds.
    DrainWithin(u64),
}

/// Number of pods that a consumer should have, and the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DesiredReplicas {
    /// Number of pods.
    pub replicas: u32,
    /// Reason for the number.
    pub reason: Reason,
}

impl DesiredReplicas {
    /// `replicas` pods for `reason`.
    pub fn new(replicas: u32, reason: Reason) -> Self {
        Self { replicas, reason }
    }

    /// The larger of two numbers. Of equal numbers, `self`.
    fn max(self, other: Self) -> Self {
        if other.replicas > self.replicas {
            other
        } else {
            self
        }
    }
}

/// Load of a queue over time, and the last decisions about its pods.
#[derive(Clone, Debug, Default)]
pub struct Demand {
    /// Arrival and service rates.
    pub rates: Rates,
    history: History,
    backlog: Backlog,
    saturation: Saturation,
    latest: Option<QueueState>,
    /// Time of the last report of the broker, by the clock of the operator.
    reported_ms: u64,
    /// Number of pods that the target requested at the last decision.
    current: u32,
    /// Time of the last request for more pods.
    grown_ms: Option<u64>,
    /// Time since which all requested pods have been connected.
    complete_since_ms: Option<u64>,
    last_shrink: Option<Shrink>,
}

#[derive(Clone, Debug)]
enum QueueState {
    Exists(Figures),
    Missing,
}

/// A decision to remove pods.
#[derive(Clone, Copy, Debug)]
struct Shrink {
    at_ms: u64,
    replicas: u32,
}

impl Demand {
    /// Demand of a queue of which only the service rate of a pod is known.
    pub fn with_pod_rate(pod_rate: Option<f64>) -> Self {
        Self {
            rates: Rates::with_pod_rate(pod_rate),
            ..Self::default()
        }
    }

    /// The last figures, unless they have expired.
    pub fn current_figures(&self, now_ms: u64) -> Option<&Figures> {
        match &self.latest {
            Some(QueueState::Exists(figures)) if !self.has_expired(now_ms) => Some(figures),
            _ => None,
        }
    }

    fn has_expired(&self, now_ms: u64) -> bool {
        self.latest.is_none() || now_ms.saturating_sub(self.reported_ms) > FIGURES_AGE_MAX_MS
    }

    fn last_figures(&self) -> Option<&Figures> {
        match &self.latest {
            Some(QueueState::Exists(figures)) => Some(figures),
            Some(QueueState::Missing) | None => None,
        }
    }

    /// Records that more pods were requested.
    pub fn record_scale_up(&mut self, now_ms: u64) {
        // The first pods are for the messages that had arrived by then. More may follow at once.
        if self.current > 0 {
            self.grown_ms = Some(now_ms);
            self.complete_since_ms = None;
        }
        self.saturation.record_scale_up(now_ms);
    }

    /// Records figures that arrived at `now_ms`. `None` means that the queue does not exist.
    pub fn record(&mut self, figures: Option<Figures>, rule: &ScalingRule, now_ms: u64) {
        let is_continuous = !self.has_expired(now_ms);
        let passed_ms = now_ms.saturating_sub(self.reported_ms);
        self.reported_ms = now_ms;
        let Some(figures) = figures else {
            self.latest = Some(QueueState::Missing);
            self.interrupt();
            return;
        };
        let has_restarted = self
            .last_figures()
            .is_some_and(|last| last.since_ms != figures.since_ms);
        let is_continuous = is_continuous && !has_restarted;
        if !is_continuous {
            self.interrupt();
        }
        self.rates.record(&figures, rule.horizon());
        self.history.record(&figures, now_ms);
        if (figures.peers.len() as u64) < u64::from(self.current) {
            self.complete_since_ms = None;
        } else {
            self.complete_since_ms.get_or_insert(now_ms);
        }
        let passed_ms = if is_continuous { passed_ms } else { 0 };
        self.backlog
            .record(&figures, self.current, passed_ms, now_ms);
        self.saturation
            .record(&figures, self.rates.pod_rate(), now_ms);
        let need = self.need(&figures, rule, self.rates.steady_arrivals(), now_ms);
        self.history
            .record_need(need.replicas, SHRINK_AFTER_MS, now_ms);
        self.latest = Some(QueueState::Exists(figures));
    }

    fn interrupt(&mut self) {
        self.history.interrupt();
        self.saturation.interrupt();
    }

    /// Records that the figures are unchanged since the last report.
    pub fn record_unchanged(&mut self, rule: &ScalingRule, now_ms: u64) {
        if let Some(figures) = self.last_figures() {
            let passed_ms = now_ms.saturating_sub(self.reported_ms);
            let figures = Figures {
                at_ms: figures.at_ms.saturating_add(passed_ms),
                ..figures.clone()
            };
            self.record(Some(figures), rule, now_ms);
        }
        self.reported_ms = now_ms;
    }

    /// Decides how many pods the consumer should have at `now_ms`, while its target requests
    /// `current` pods.
    pub fn desired_replicas(
        &mut self,
        rule: &ScalingRule,
        current: u32,
        now_ms: u64,
    ) -> DesiredReplicas {
        self.current = current;
        let figures = match &self.latest {
            _ if self.has_expired(now_ms) => return keep(current, rule, Reason::StatisticsMissing),
            Some(QueueState::Exists(figures)) if figures.stream => {
                return keep(current, rule, Reason::StreamQueue);
            }
            Some(QueueState::Exists(figures)) => figures,
            Some(QueueState::Missing) => return keep(current, rule, Reason::QueueMissing),
            None => return keep(current, rule, Reason::StatisticsMissing),
        };
        if current > rule.max_replicas {
            return DesiredReplicas::new(rule.max_replicas, Reason::MaxReplicas);
        }
        let arrivals = self.rates.steady_arrivals() * GROW_PART;
        let need = self.need(figures, rule, arrivals, now_ms);
        if need.replicas >= current {
            return self.grow(need, figures, rule, now_ms);
        }
        if pods_with_messages(figures) >= current {
            return DesiredReplicas::new(current, Reason::Unacked);
        }
        // Time without reports must not remove pods.
        let largest = self
            .history
            .largest_need(SHRINK_AFTER_MS, self.reported_ms)
            .map(|replicas| replicas.max(pods_with_messages(figures)));
        match largest {
            Some(replicas) if replicas < current => self.shrink(replicas, need.reason, rule),
            _ => DesiredReplicas::new(current, Reason::Stabilizing),
        }
    }

    /// Pods that the current load needs, within the limits of the rule. It does not depend on the
    /// current number.
    fn need(
        &self,
        figures: &Figures,
        rule: &ScalingRule,
        arrivals: f64,
        now_ms: u64,
    ) -> DesiredReplicas {
        let is_quiet = self.history.idle_ms(now_ms) >= QUIET_MS;
        let arrivals = if is_quiet { 0.0 } else { arrivals };
        let need = match rule.goal {
            Goal::DepthPerReplica(depth) => need_for_depth(figures, depth),
            Goal::DrainWithin(within_ms) => self.need_to_drain(figures, within_ms, arrivals),
        };
        if figures.single_active_consumer && need.replicas > 1 && rule.min_replicas <= 1 {
            return DesiredReplicas::new(1, Reason::SingleActiveConsumer);
        }
        let parallel = figures
            .parallel
            .and_then(|parallel| u32::try_from(parallel).ok());
        let need = match parallel {
            Some(parallel) if need.replicas > parallel => {
                DesiredReplicas::new(parallel, Reason::OrderingKeys)
            }
            _ => need,
        };
        if need.replicas > rule.max_replicas {
            return DesiredReplicas::new(rule.max_replicas, Reason::MaxReplicas);
        }
        if need.replicas < rule.min_replicas {
            return DesiredReplicas::new(rule.min_replicas, Reason::MinReplicas);
        }
        need
    }

    fn need_to_drain(&self, figures: &Figures, within_ms: u64, arrivals: f64) -> DesiredReplicas {
        let depth = figures.depth() as f64;
        let one_pod = |reason| DesiredReplicas::new(u32::from(depth > 0.0), reason);
        let Some(rate) = self.rates.pod_rate() else {
            return DesiredReplicas::new(0, Reason::Idle).max(one_pod(Reason::Measuring));
        };
        let rate = rate * UTILISATION;
        let within = within_ms.max(1) as f64 / 1000.0;
        let served = self.backlog.served_ms() as f64 / 1000.0;
        let remaining = (within - served).max(within * REMAINING_PART_MIN);
        let backlog = if figures.ready > 0 {
            arrivals + figures.ready as f64 / remaining
        } else {
            0.0
        };
        // More pods than messages are of no use.
        let backlog = ceil((backlog / rate).min(depth));
        DesiredReplicas::new(0, Reason::Idle)
            .max(DesiredReplicas::new(backlog, Reason::Backlog))
            .max(DesiredReplicas::new(ceil(arrivals / rate), Reason::Load))
            .max(one_pod(Reason::Unacked))
    }

    /// Grows to `need`, unless a burst is arriving, the last pods have had no time to help, or more
    /// pods are known to be of no use.
    fn grow(
        &self,
        need: DesiredReplicas,
        figures: &Figures,
        rule: &ScalingRule,
        now_ms: u64,
    ) -> DesiredReplicas {
        let current = self.current;
        let is_first_message = current == 0 && figures.depth() < BURST_MIN;
        if need.replicas == current || current < rule.min_replicas || is_first_message {
            return need;
        }
        if self.backlog.has_burst(rule.burst_max_ms(current), now_ms) {
            return DesiredReplicas::new(current, Reason::Gathering);
        }
        if current == 0 {
            return need;
        }
        if !self.may_scale_up(now_ms) {
            return DesiredReplicas::new(current, Reason::Stabilizing);
        }
        match self.saturation.age_ms(now_ms) {
            None => need,
            Some(age_ms) if age_ms < SATURATION_TEST_MS => {
                DesiredReplicas::new(current, Reason::DownstreamSaturated)
            }
            // A few more pods show whether the downstream is still saturated.
            Some(_) => {
                let limit = current + current.div_ceil(TEST_PART);
                DesiredReplicas::new(need.replicas.min(limit), need.reason)
            }
        }
    }

    /// Returns whether the last requested pods have had time to help.
    fn may_scale_up(&self, now_ms: u64) -> bool {
        let has_passed = |since_ms: u64, ms| now_ms.saturating_sub(since_ms) >= ms;
        self.grown_ms.is_none_or(|at| has_passed(at, START_MS))
            || !self.saturation.is_measuring()
                && self
                    .complete_since_ms
                    .is_some_and(|at| has_passed(at, GROW_AFTER_MS))
    }

    /// Shrinks to `replicas`, but at most once in [`SHRINK_AFTER_MS`]. The last pods remain until
    /// the cooldown is over.
    fn shrink(&mut self, replicas: u32, reason: Reason, rule: &ScalingRule) -> DesiredReplicas {
        let now_ms = self.reported_ms;
        let replicas = match self.last_shrink {
            Some(last) if now_ms.saturating_sub(last.at_ms) < SHRINK_AFTER_MS => {
                replicas.max(last.replicas)
            }
            _ => {
                self.last_shrink = Some(Shrink {
                    at_ms: now_ms,
                    replicas,
                });
                replicas
            }
        };
        if replicas >= self.current {
            return DesiredReplicas::new(self.current, Reason::Stabilizing);
        }
        if replicas == 0 && self.history.idle_ms(now_ms) < rule.cooldown_ms {
            return DesiredReplicas::new(1, Reason::CoolingDown);
        }
        DesiredReplicas::new(replicas, reason)
    }
}

/// Without usable figures the number stays, but respects `minReplicas`.
fn keep(current: u32, rule: &ScalingRule, problem: Reason) -> DesiredReplicas {
    DesiredReplicas::new(current.max(rule.min_replicas), problem)
}

fn need_for_depth(figures: &Figures, depth_per_replica: u64) -> DesiredReplicas {
    let pods = figures.depth() as f64 / depth_per_replica.max(1) as f64;
    DesiredReplicas::new(0, Reason::Idle).max(DesiredReplicas::new(ceil(pods), Reason::Depth))
}

/// Smallest number of pods that can hold the unacknowledged messages.
fn pods_with_messages(figures: &Figures) -> u32 {
    let capacity = figures
        .peers
        .iter()
        .map(|peer| peer.unacked.max(peer.prefetch))
        .max()
        .unwrap_or(0);
    if capacity == 0 {
        u32::from(figures.unacked > 0)
    } else {
        ceil(figures.unacked as f64 / capacity as f64)
    }
}

/// Rounds up to a number of pods. Very large values become [`u32::MAX`].
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is clamped to the range of u32"
)]
fn ceil(number: f64) -> u32 {
    // A rounding error above a whole number must not add a pod.
    (number - 1e-9).ceil().clamp(0.0, f64::from(u32::MAX)) as u32
}

#[cfg(test)]
mod tests;
