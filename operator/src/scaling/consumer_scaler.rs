//! The scaler of one consumer: gives its target the number of pods that its queue needs.
//!
//! Additional pods are requested as soon as the figures show that they are needed. Fewer pods are
//! requested when the pods to remove have no messages. Without a target, the scaler only publishes
//! the number. Scaling and draining have separate retries, so that a target can grow while its pods
//! cannot be drained.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{info, warn};

use super::ConsumerRef;
use super::absence::ConsumerAbsence;
use super::claims::Claim;
use super::desired_replicas::{DesiredReplicas, FIGURES_AGE_MAX_MS};
use super::drains::Drains;
use super::figures::Figures;
use super::listener::{Clock, RETRY_DELAY_MAX, ScalerInput, SharedLoad};
use super::reason::Reason;
use super::report::{PublishedReport, Report, message};
use super::scale::{TargetScale, is_rejection};
use super::tasks::{ScaleChange, ScalingContext, SharedOutput};
use crate::api::{Consumer, ConsumerStatus, Target};
use crate::broker_api::BrokerApi;
use crate::platform::api_server::error_message;
use crate::platform::backoff::Retry;

/// Time between two decisions without new figures.
const PERIOD: Duration = Duration::from_secs(2);

/// Limit for changes that no Event has reported yet. They wait while the API server rejects the
/// status.
const CHANGES_MAX: usize = 64;

/// Time that the previous scaler of a target has to end, before a conflict is reported.
const HANDOVER_TIME: Duration = Duration::from_secs(3);

/// Scales the target of one consumer.
pub(super) struct ConsumerScaler {
    context: ScalingContext,
    consumer: ConsumerRef,
    output: SharedOutput,
    load: Arc<SharedLoad>,
    clock: Clock,
    claim: Option<Claim>,
    /// Last recommended number of pods, if the consumer has no target.
    recommended: u32,
    absence: ConsumerAbsence,
    started: Instant,
    published: Option<PublishedReport>,
    retry: Retry,
}

impl ConsumerScaler {
    pub(super) fn new(
        context: ScalingContext,
        consumer: ConsumerRef,
        output: SharedOutput,
        load: Arc<SharedLoad>,
        clock: Clock,
    ) -> Self {
        Self {
            context,
            consumer,
            output,
            load,
            clock,
            claim: None,
            recommended: 0,
            absence: ConsumerAbsence::default(),
            started: Instant::now(),
            published: None,
            retry: Retry::at_least_every(RETRY_DELAY_MAX),
        }
    }

    /// Continues from the recommendation in an earlier status.
    pub(super) fn recommending(self, known: Option<&ConsumerStatus>) -> Self {
        let replicas = known.map_or(0, |status| status.wanted_replicas);
        Self {
            recommended: u32::try_from(replicas).unwrap_or(0),
            ..self
        }
    }

    /// Runs until the sender of its input is dropped. Then it stops at once and ends all drains.
    /// The target never changes.
    pub(super) async fn run(mut self, mut inputs: watch::Receiver<ScalerInput>) {
        let target = inputs.borrow().consumer.target.clone();
        let mut scale = target.map(|target| {
            let namespace = self.consumer.queue.namespace.clone();
            TargetScale::new(self.context.client.clone(), namespace, target)
        });
        let mut drains = Drains::new();
        let latest = inputs.clone();
        tokio::select! {
            () = async { while inputs.changed().await.is_ok() {} } => {}
            () = self.scale_repeatedly(&latest, scale.as_mut(), &mut drains) => {}
        }
        let broker = latest.borrow().broker.clone();
        if let (Some(scale), Some(broker), true) = (&scale, broker, self.claim.is_some()) {
            drains.end(scale, &broker).await;
        }
    }

    async fn scale_repeatedly(
        &mut self,
        inputs: &watch::Receiver<ScalerInput>,
        mut scale: Option<&mut TargetScale>,
        drains: &mut Drains,
    ) {
        let load = Arc::clone(&self.load);
        let mut tick = interval(PERIOD);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = load.updated.notified() => {}
                _ = tick.tick() => {}
            }
            let ScalerInput { consumer, broker } = inputs.borrow().clone();
            let Some(scale) = &mut scale else {
                self.recommend(&consumer);
                continue;
            };
            if !self.retry.is_due(Instant::now()) {
                continue;
            }
            match self.scale(&consumer, scale, drains, broker.as_ref()).await {
                Ok(()) => self.retry.succeeded(),
                Err(error) => self.handle_failure(&consumer, scale, &error),
            }
        }
    }

    /// Publishes the number of pods for an external autoscaler.
    fn recommend(&mut self, consumer: &Consumer) {
        let (desired, _) = self.decide(consumer, self.recommended);
        if desired.replicas > self.recommended {
            self.record_scale_up();
        }
        self.recommended = desired.replicas;
        self.publish(consumer, None, desired, None);
    }

    /// Updates the scale of the target.
    async fn scale(
        &mut self,
        consumer: &Consumer,
        scale: &mut TargetScale,
        drains: &mut Drains,
        broker: Option<&BrokerApi>,
    ) -> Result<(), kube::Error> {
        if !self.claim_target(consumer, &scale.target) {
            return Ok(());
        }
        let Some(current) = scale.get().await? else {
            let missing = DesiredReplicas::new(0, Reason::TargetMissing);
            self.publish(consumer, Some(0), missing, None);
            return Ok(());
        };
        let (mut desired, figures) = self.decide(consumer, current.replicas);
        let mut replicas = desired.replicas;
        // Without figures, the number never decreases.
        if let Some(figures) = figures.filter(|_| replicas <= current.replicas) {
            let remaining = tokio::select! {
                biased;
                remaining = drains.update(scale, broker, &figures, replicas) => remaining,
                // More pods are requested at once, and not after the drain of others.
                () = self.needs_more_than(consumer, current.replicas) => {
                    DesiredReplicas::new(current.replicas, Reason::Draining)
                }
            };
            // The load can have changed during the drain.
            (desired, _) = self.decide(consumer, current.replicas);
            replicas = desired.replicas;
            if replicas < current.replicas && remaining.replicas > replicas {
                replicas = remaining.replicas.min(current.replicas);
                desired.reason = remaining.reason;
            }
        }
        if replicas != current.replicas && scale.set(replicas, &current).await? {
            let change = ScaleChange {
                consumer: consumer.name.clone(),
                target: scale.target.to_string(),
                from: current.replicas,
                to: replicas,
                reason: desired.reason,
            };
            self.record_change(change);
        }
        let current = scale.last().map(|scale| scale.replicas);
        if let Some(problem) = self.target_problem(scale)
            && !desired.reason.is_problem()
        {
            desired.reason = problem;
        }
        self.publish(consumer, current, desired, None);
        Ok(())
    }

    /// A problem that does not prevent scaling, but makes it useless.
    fn target_problem(&mut self, scale: &TargetScale) -> Option<Reason> {
        let now_ms = self.clock.now_ms();
        let replicas = scale.last().map_or(0, |scale| scale.replicas);
        let load = self.load.lock();
        let figures = load.demand.current_figures(now_ms);
        let is_absent =
            figures.is_some_and(|figures| self.absence.update(figures, replicas, now_ms));
        if scale.is_contested() {
            return Some(Reason::TargetContested);
        }
        is_absent.then_some(Reason::ConsumersMissing)
    }

    /// Resolves when the consumer needs more than `replicas` pods.
    async fn needs_more_than(&self, consumer: &Consumer, replicas: u32) {
        while self.decide(consumer, replicas).0.replicas <= replicas {
            self.load.updated.notified().await;
        }
    }

    /// Claims the target. Returns whether this consumer may scale it, and publishes a conflict with
    /// another consumer.
    fn claim_target(&mut self, consumer: &Consumer, target: &Target) -> bool {
        if self.claim.is_some() {
            return true;
        }
        match self.context.claims.claim(target, &self.consumer) {
            Ok(claim) => self.claim = Some(claim),
            // The previous scaler of this target has not ended yet.
            Err(holder) if holder == self.consumer || self.started.elapsed() < HANDOVER_TIME => {}
            Err(ConsumerRef { queue, name }) => {
                let holder = format!("{name} of MessageQueue {}", queue.name);
                let taken = DesiredReplicas::new(0, Reason::TargetTaken);
                self.publish(consumer, Some(0), taken, Some(&holder));
            }
        }
        self.claim.is_some()
    }

    /// Handles an error of the API server. A rejection is published, because the user must solve
    /// it.
    fn handle_failure(
        &mut self,
        consumer: &Consumer,
        scale: &mut TargetScale,
        error: &kube::Error,
    ) {
        let current = scale.last().map_or(0, |scale| scale.replicas);
        scale.invalidate();
        let delay = self.retry.failed(Instant::now());
        warn!(object = %self.consumer.queue, target = %scale.target, error = error_message(error), ?delay, "cannot scale the target; trying again after the delay");
        if is_rejection(error) {
            let (desired, _) = self.decide(consumer, current);
            let refused = DesiredReplicas::new(desired.replicas, Reason::ScaleRefused);
            let message = error_message(error);
            self.publish(consumer, Some(current), refused, Some(&message));
        }
    }

    /// Records a change for logs, metrics and Events.
    fn record_change(&self, change: ScaleChange) {
        let ScaleChange {
            target,
            from,
            to,
            reason,
            ..
        } = &change;
        if to > from {
            self.record_scale_up();
        }
        info!(object = %self.consumer.queue, target, from, to, ?reason, "scaled the target");
        if let Some(metrics) = &self.context.metrics {
            metrics.record_scale(&self.consumer, *from, *to);
        }
        let mut output = self.output.lock();
        if output.changes.len() < CHANGES_MAX {
            output.changes.push(change);
        }
    }

    /// Decides on the number of pods, while `current` are requested. Also returns the figures,
    /// unless they have expired.
    fn decide(&self, consumer: &Consumer, current: u32) -> (DesiredReplicas, Option<Figures>) {
        let mut load = self.load.lock();
        let demand = &mut load.demand;
        let now_ms = self.clock.now_ms();
        let desired = demand.desired_replicas(&consumer.rule(), current, now_ms);
        let figures = demand.current_figures(now_ms).cloned();
        (desired, figures)
    }

    fn record_scale_up(&self) {
        let now_ms = self.clock.now_ms();
        self.load.lock().demand.record_scale_up(now_ms);
    }

    /// Publishes the state as metrics, and also in the status if it has changed enough. `detail` is
    /// an error of the API server or the holder of the target.
    fn publish(
        &mut self,
        consumer: &Consumer,
        current: Option<u32>,
        desired: DesiredReplicas,
        detail: Option<&str>,
    ) {
        let (report, error) = {
            let load = self.load.lock();
            let report = Report::new(&load.demand, current, desired, self.clock.now_ms());
            (report, load.error.clone())
        };
        let is_missing = desired.reason == Reason::StatisticsMissing;
        let now = Instant::now();
        let is_new = self
            .published
            .as_ref()
            .is_none_or(|published| published.is_outdated_by(&report, now));
        if is_new && (!is_missing || self.expects_figures(now)) {
            self.published = Some(PublishedReport::new(report.clone(), now));
            let detail = if is_missing { error.as_deref() } else { detail };
            let message = message(consumer, desired.reason, detail);
            let status = report.status(&consumer.name, message);
            self.output.set_status(status);
            // The receiver is gone when the operator ends.
            let _ = self.context.changed.send(self.consumer.queue.object_ref());
        }
        if let Some(metrics) = &self.context.metrics {
            metrics.record(&self.consumer, report);
        }
    }

    /// Returns whether figures should have arrived. Shortly after the start, missing figures are no
    /// problem.
    fn expects_figures(&self, now: Instant) -> bool {
        let age = now.duration_since(self.started);
        self.published.is_some() || age.as_millis() > FIGURES_AGE_MAX_MS.into()
    }
}
