//! The control loop for one workload.
//!
//! [`ConsumerScaler::run`] wakes on new statistics, a pod change or a timer. It computes the replica count, drains surplus pods,
//! updates the scale, publishes the status, and finally protects busy pods. Without a target it only publishes the count.
//!
//! Scale-out is immediate, while scale-in waits for the surplus pods to go idle. Scaling and draining retry separately, so a
//! failing drain never blocks a scale-out.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::warn;

use super::ConsumerRef;
use super::drains::{Drains, ScaledQueues, consuming_pods};
use super::listener::{Clock, RETRY_DELAY_MAX, ScalerInput, SharedLoad};
use super::pod_watch::PodWatch;
use super::pods::{has_several_owners, started_pods};
use super::protection::Protection;
use super::publisher::{Publisher, State};
use super::report::{REPORTED_FAILURES, message};
use super::scale::TargetScale;
use super::target_claims::{Claim, HANDOVER_TIME};
use super::tasks::{ScaleChange, ScalingContext, SharedOutput};
use crate::platform::api_server::error_message;
use crate::platform::backoff::Retry;
use warren_autoscaler::Reason;
use warren_autoscaler::Statistics;
use warren_autoscaler::{DesiredReplicas, Workload};
use warren_autoscaler::{PodFacts, warnings};
use warren_client::BrokerApi;
use warren_crds::Target;

/// Time between two decisions without new statistics.
const PERIOD: Duration = Duration::from_secs(2);

/// Time between two checks of a rollout's progress deadline.
const ROLLOUT_CHECK_PERIOD: Duration = Duration::from_secs(10);

pub(super) struct ConsumerScaler {
    context: ScalingContext,
    /// The first entry of the workload.
    consumer: ConsumerRef,
    publisher: Publisher,
    load: Arc<SharedLoad>,
    clock: Clock,
    claim: Option<Claim>,
    /// Last recommended number of pods, if the workload has no target.
    recommended: u32,
    pod_facts: PodFacts,
    started: Instant,
    retry: Retry,
}

struct ScaledTarget {
    scale: TargetScale,
    pods: PodWatch,
    drains: Drains,
    protection: Protection,
    /// The last check of the current rollout: its time, and whether the rollout had failed.
    rollout: Option<(Instant, bool)>,
}

impl ScaledTarget {
    /// Returns whether a rollout has failed. Asks the API server only while the pods or `reason` suggest a rollout.
    async fn has_failed_rollout(&mut self, reason: Reason) -> Result<bool, kube::Error> {
        let is_rolling_out = reason == Reason::RollingOut || has_several_owners(self.pods.pods());
        let Some(pods) = self.scale.pods().filter(|_| is_rolling_out) else {
            self.rollout = None;
            return Ok(false);
        };
        if let Some((checked_at, has_failed)) = self.rollout
            && checked_at.elapsed() < ROLLOUT_CHECK_PERIOD
        {
            return Ok(has_failed);
        }
        let has_failed = pods.has_failed_rollout().await?;
        self.rollout = Some((Instant::now(), has_failed));
        Ok(has_failed)
    }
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
            publisher: Publisher::new(context.clone(), consumer.queue.clone(), output),
            context,
            consumer,
            load,
            clock,
            claim: None,
            recommended: 0,
            pod_facts: PodFacts::default(),
            started: Instant::now(),
            retry: Retry::at_least_every(RETRY_DELAY_MAX),
        }
    }

    /// Continues from the recommendation in an earlier status.
    pub(super) fn recommending(self, recommended: u32) -> Self {
        Self {
            recommended,
            ..self
        }
    }

    /// Runs until the input sender is dropped, then releases its drains and pod protections. The target is fixed for the whole
    /// run.
    pub(super) async fn run(mut self, mut inputs: watch::Receiver<ScalerInput>) {
        let target_ref = inputs.borrow().workload.target.clone();
        let mut target = target_ref.map(|target| {
            let namespace = self.consumer.queue.namespace.clone();
            ScaledTarget {
                scale: TargetScale::new(self.context.client.clone(), namespace, target),
                pods: PodWatch::default(),
                drains: Drains::new(),
                protection: Protection::new(),
                rollout: None,
            }
        });
        let latest = inputs.clone();
        tokio::select! {
            () = async { while inputs.changed().await.is_ok() {} } => {}
            () = self.scale_repeatedly(&latest, target.as_mut()) => {}
        }
        let ScalerInput { workload, broker } = latest.borrow().clone();
        let Some(mut target) = target else {
            return;
        };
        if self.claim.is_none() {
            return;
        }
        if let Some(broker) = broker {
            let queues = &workload.selectors;
            target.drains.end(&target.scale, &broker, queues).await;
        }
        // The watch may not have reported the last annotations yet, so the pods are read again.
        if workload.protects_busy_pods
            && let Some(access) = target.scale.pods()
        {
            let listed = access.list().await;
            let pods = listed.as_deref().unwrap_or_else(|_| target.pods.pods());
            Protection::new().release(&access, pods).await;
        }
    }

    async fn scale_repeatedly(
        &mut self,
        inputs: &watch::Receiver<ScalerInput>,
        mut target: Option<&mut ScaledTarget>,
    ) {
        let load = Arc::clone(&self.load);
        let mut tick = interval(PERIOD);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = load.updated.notified() => {}
                () = pods_changed(target.as_deref_mut()) => {}
                _ = tick.tick() => {}
            }
            let ScalerInput { workload, broker } = inputs.borrow().clone();
            let Some(target) = &mut target else {
                self.recommend(&workload);
                continue;
            };
            if !self.retry.is_due(Instant::now()) {
                continue;
            }
            match self.scale(&workload, target, broker.as_ref()).await {
                Ok(()) => self.retry.succeeded(),
                Err(error) => {
                    // Force a drain check, or the retry would skip the failed scale-in and count as a success.
                    target.drains.make_due();
                    self.handle_failure(&workload, &mut target.scale, &error);
                }
            }
            target.pods.follow(&target.scale);
            self.protect(&workload, target).await;
        }
    }

    /// Publishes the number of pods for an external autoscaler.
    fn recommend(&mut self, workload: &Workload) {
        let desired = self.decide(workload, self.recommended);
        if desired.replicas > self.recommended {
            self.record_scale_up();
        }
        self.recommended = desired.replicas;
        self.publish(workload, None, desired, None);
    }

    /// Updates the scale of the target.
    async fn scale(
        &mut self,
        workload: &Workload,
        target: &mut ScaledTarget,
        broker: Option<&BrokerApi>,
    ) -> Result<(), kube::Error> {
        if !self.claim_target(workload, &target.scale.target) {
            return Ok(());
        }
        let Some(current) = target.scale.get().await? else {
            let missing = DesiredReplicas::new(0, Reason::TargetMissing);
            self.publish(workload, Some(0), missing, None);
            return Ok(());
        };
        let mut desired = self.decide(workload, current.replicas);
        let mut replicas = desired.replicas;
        // Never scale in without statistics.
        if replicas <= current.replicas
            && let Some(statistics) = self.statistics()
        {
            let remaining = tokio::select! {
                biased;
                remaining = self.drain(workload, target, broker, &statistics, replicas) => remaining,
                // Don't make a scale-out wait for the drain.
                () = self.needs_more_than(workload, current.replicas) => {
                    DesiredReplicas::new(current.replicas, Reason::Draining)
                }
            };
            // The load can have changed during the drain.
            desired = self.decide(workload, current.replicas);
            replicas = desired.replicas;
            if replicas < current.replicas && remaining.replicas > replicas {
                replicas = remaining.replicas.min(current.replicas);
                desired.reason = remaining.reason;
            }
        }
        let scale = &mut target.scale;
        if replicas != current.replicas && scale.set(replicas, &current).await? {
            let change = ScaleChange {
                consumer: self.consumer.name.clone(),
                target: scale.target.to_string(),
                from: current.replicas,
                to: replicas,
                reason: desired.reason,
            };
            if replicas > current.replicas {
                self.record_scale_up();
            }
            self.publisher.record_change(workload, change);
        }
        if scale.is_contested() && !desired.reason.is_problem() {
            desired.reason = Reason::TargetContested;
        }
        let current = scale.last().map(|scale| scale.replicas);
        if target.has_failed_rollout(desired.reason).await? {
            desired.reason = Reason::RolloutFailed;
        }
        self.publish(workload, current, desired, None);
        Ok(())
    }

    /// Drains terminating pods, and those beyond `desired`. Returns the number of pods that must remain for now.
    async fn drain(
        &self,
        workload: &Workload,
        target: &mut ScaledTarget,
        broker: Option<&BrokerApi>,
        statistics: &Statistics,
        desired: u32,
    ) -> DesiredReplicas {
        let consuming_clients;
        let queues = {
            let demand = &self.load.lock().demand;
            consuming_clients = demand.consuming_clients(workload);
            ScaledQueues {
                selectors: &workload.selectors,
                statistics,
                consuming_clients: &consuming_clients,
                acknowledges_early: demand.acknowledges_early(workload),
                idle_time: Duration::from_millis(demand.idle_ms(self.clock.now_ms())),
                is_paused: workload.is_paused,
            }
        };
        target.drains.notice_terminating(target.pods.pods());
        target
            .drains
            .update(&target.scale, broker, queues, desired)
            .await
    }

    /// Protects busy pods if the workload asks for it, and records the state of the pods.
    async fn protect(&mut self, workload: &Workload, target: &mut ScaledTarget) {
        let Some(replicas) = target.scale.last().map(|scale| scale.replicas) else {
            self.pod_facts = PodFacts::default();
            return;
        };
        let Some(access) = target.scale.pods() else {
            let error = "the target's scale subresource has no label selector";
            self.pod_facts.protection_error = Some(error.to_owned());
            return;
        };
        let pods = target.pods.pods();
        let protection = &mut target.protection;
        let update = async {
            if !workload.protects_busy_pods {
                protection.release(&access, pods).await;
            } else if let Some(statistics) = self.statistics() {
                // Without statistics, leave the annotations alone.
                protection.protect(&access, pods, &statistics).await;
            }
        };
        tokio::select! {
            biased;
            () = update => {}
            // A scale-out goes first. The annotations catch up on the next pass.
            () = self.needs_more_than(workload, replicas) => self.load.updated.notify_one(),
        }
        let error = target.pods.error().or(target.protection.error.as_deref());
        self.pod_facts.protection_error = error.map(ToOwned::to_owned);
        self.pod_facts.drain_error = target.drains.error().map(ToString::to_string);
        self.pod_facts.grace_period = target.pods.grace_period();
        let consuming = consuming_pods(pods, &self.statistics().unwrap_or_default());
        self.pod_facts
            .record_consuming(consuming, replicas, self.clock.now_ms());
        let demand = &mut self.load.lock().demand;
        demand.has_pods_without_consumers = self.pod_facts.has_pods_without_consumers();
        demand.started_pods = started_pods(pods, Timestamp::now());
    }

    /// Resolves when new statistics show that the workload needs more than `replicas` pods.
    async fn needs_more_than(&self, workload: &Workload, replicas: u32) {
        loop {
            self.load.updated.notified().await;
            if self.decide(workload, replicas).replicas > replicas {
                return;
            }
        }
    }

    /// Claims the target. Returns whether this scaler may scale it, and publishes a conflict with
    /// another listener.
    fn claim_target(&mut self, workload: &Workload, target: &Target) -> bool {
        if self.claim.is_some() {
            return true;
        }
        match self.context.claims.claim(target, &self.consumer) {
            Ok(claim) => self.claim = Some(claim),
            // The previous scaler of this target has not ended yet.
            Err(holder)
                if holder.queue == self.consumer.queue
                    || self.started.elapsed() < HANDOVER_TIME => {}
            Err(ConsumerRef { queue, name }) => {
                let holder = format!("{name} of MessageQueue {}", queue.name);
                let taken = DesiredReplicas::new(0, Reason::TargetTaken);
                self.publish(workload, Some(0), taken, Some(&holder));
            }
        }
        self.claim.is_some()
    }

    /// Backs off after an API server error. Repeated errors go in the status, since the target is no longer being scaled.
    fn handle_failure(
        &mut self,
        workload: &Workload,
        scale: &mut TargetScale,
        error: &kube::Error,
    ) {
        let current = scale.last().map_or(0, |scale| scale.replicas);
        scale.invalidate();
        let delay = self.retry.failed(Instant::now());
        warn!(object = %self.consumer.queue, workload = %scale.target, error = error_message(error), ?delay, "failed to scale the target; retrying after a delay");
        if self.retry.failures() >= REPORTED_FAILURES {
            let desired = self.decide(workload, current);
            let refused = DesiredReplicas::new(desired.replicas, Reason::ScaleRefused);
            let message = error_message(error);
            self.publish(workload, Some(current), refused, Some(&message));
        }
    }

    fn decide(&self, workload: &Workload, current: u32) -> DesiredReplicas {
        let demand = &mut self.load.lock().demand;
        demand.desired_replicas(workload, current, self.clock.now_ms())
    }

    /// The sum of the statistics of all queues, unless they have expired.
    fn statistics(&self) -> Option<Statistics> {
        let demand = &self.load.lock().demand;
        demand.current_statistics(self.clock.now_ms()).cloned()
    }

    fn record_scale_up(&self) {
        let now_ms = self.clock.now_ms();
        self.load.lock().demand.record_scale_up(now_ms);
    }

    /// Publishes the workload's state. `detail` is an error of the API server or the holder of the target.
    fn publish(
        &mut self,
        workload: &Workload,
        current: Option<u32>,
        mut desired: DesiredReplicas,
        detail: Option<&str>,
    ) {
        let load = self.load.lock();
        let now_ms = self.clock.now_ms();
        let mut queue = None;
        if let Some(problem) = load.demand.problem(workload, now_ms)
            && !desired.reason.is_about_target()
        {
            desired.reason = problem.reason;
            queue = Some(problem.queue);
        }
        let detail = match desired.reason {
            Reason::StatisticsMissing => load.error.as_deref(),
            _ => detail,
        };
        let state = State {
            current,
            desired,
            message: message(workload, desired.reason, queue.as_ref(), detail),
            warnings: warnings(&load.demand, workload, &self.pod_facts),
        };
        self.publisher.publish(workload, &load, state, now_ms);
    }
}

/// Resolves when a pod of the target has changed.
async fn pods_changed(target: Option<&mut ScaledTarget>) {
    match target {
        Some(target) => target.pods.changed().await,
        None => std::future::pending().await,
    }
}
