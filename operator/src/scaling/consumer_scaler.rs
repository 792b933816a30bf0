//! The control loop for one workload.
//!
//! [`ConsumerScaler::run`] wakes on new statistics, a pod change or a timer. It computes the replica count, drains surplus pods,
//! updates the scale, publishes the status, and finally protects busy pods. Without a target it only publishes the count.
//!
//! Scale-out is immediate, while scale-in waits for the surplus pods to go idle. Scaling and draining retry separately, so a
//! failing drain never blocks a scale-out.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval};
use tracing::{info, warn};

use super::ConsumerRef;
use super::drains::{Drains, ScaledQueues, consuming_pods};
use super::listener::{Clock, Load, RETRY_DELAY_MAX, ScalerInput, SharedLoad};
use super::pod_watch::PodWatch;
use super::pods::{has_several_owners, started_pods};
use super::protection::Protection;
use super::report::{PublishedReport, REPORTED_FAILURES, Report, message, shortened};
use super::scale::TargetScale;
use super::target_claims::Claim;
use super::tasks::{ScaleChange, ScalingContext, SharedOutput};
use crate::platform::api_server::error_message;
use crate::platform::backoff::Retry;
use warren_autoscaler::Reason;
use warren_autoscaler::Statistics;
use warren_autoscaler::{DesiredReplicas, STATISTICS_AGE_MAX_MS};
use warren_autoscaler::{Entry, Workload};
use warren_autoscaler::{PodFacts, warnings};
use warren_client::BrokerApi;
use warren_crds::Target;

/// Time between two decisions without new statistics.
const PERIOD: Duration = Duration::from_secs(2);

/// Cap on scale changes awaiting an Event. They pile up while the API server rejects status updates.
const CHANGES_MAX: usize = 64;

/// How long a target's previous scaler gets to exit before we report a conflict.
const HANDOVER_TIME: Duration = Duration::from_secs(3);

/// Time between two checks of a rollout's progress deadline.
const ROLLOUT_CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Time that the operator or the first worker has to declare the queues of a new workload.
const DECLARATION_TIME: Duration = Duration::from_secs(60);

pub(super) struct ConsumerScaler {
    context: ScalingContext,
    /// The first entry of the workload.
    consumer: ConsumerRef,
    output: SharedOutput,
    load: Arc<SharedLoad>,
    clock: Clock,
    claim: Option<Claim>,
    /// Last recommended number of pods, if the workload has no target.
    recommended: u32,
    pod_facts: PodFacts,
    started: Instant,
    /// When the broker first reported a missing queue.
    first_missing_queue: Option<Instant>,
    /// The reports in the status, by entry.
    published: HashMap<String, PublishedReport>,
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
            context,
            consumer,
            output,
            load,
            clock,
            claim: None,
            recommended: 0,
            pod_facts: PodFacts::default(),
            started: Instant::now(),
            first_missing_queue: None,
            published: HashMap::new(),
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
            self.record_change(workload, change);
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

    /// Records a change for logs, metrics and Events.
    fn record_change(&self, workload: &Workload, change: ScaleChange) {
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
        info!(object = %self.consumer.queue, workload = target, from, to, ?reason, "scaled the target");
        for entry in &workload.entries {
            let metrics = &self.context.metrics;
            metrics.record_scale(&self.reference(entry), *from, *to);
        }
        let mut output = self.output.lock();
        if output.changes.len() < CHANGES_MAX {
            output.changes.push(change);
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

    /// Publishes the state of each entry as metrics, and also in the status if it has changed enough. `detail` is
    /// an error of the API server or the holder of the target.
    fn publish(
        &mut self,
        workload: &Workload,
        current: Option<u32>,
        mut desired: DesiredReplicas,
        detail: Option<&str>,
    ) {
        let shared = Arc::clone(&self.load);
        let load = shared.lock();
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
        let mut message = message(workload, desired.reason, queue.as_ref(), detail);
        if desired.reason == Reason::QueueMissing {
            let since = self.first_missing_queue.get_or_insert_with(Instant::now);
            if since.elapsed() < DECLARATION_TIME {
                message = None;
            }
        }
        let mut warnings = warnings(&load.demand, workload, &self.pod_facts);
        for warning in &mut warnings {
            warning.message = shortened(std::mem::take(&mut warning.message));
        }
        for entry in &workload.entries {
            let only_queue = entry.only_queue();
            let report = Report {
                target: workload.target.clone(),
                rule: entry.rule,
                current,
                desired,
                traffic: load.demand.traffic(entry, now_ms),
                pod_rate: only_queue.and_then(|queue| load.demand.pod_rate(queue)),
                message: message.clone(),
                warnings: warnings.clone(),
            };
            if self.is_status_due(entry, &report) {
                let status = report.status(&entry.name);
                self.output.set_status(status, queue_names(&load, entry));
                let published = PublishedReport::new(report.clone(), Instant::now());
                self.published.insert(entry.name.clone(), published);
                // The receiver is dropped on shutdown.
                let _ = self.context.changed.send(self.consumer.queue.object_ref());
            }
            self.context.metrics.record(&self.reference(entry), report);
        }
    }

    /// Returns whether `report` must replace the status of an entry. Right after the start, statistics may still be on their way.
    fn is_status_due(&self, entry: &Entry, report: &Report) -> bool {
        match self.published.get(&entry.name) {
            Some(published) => published.is_outdated_by(report, Instant::now()),
            None if report.desired.reason == Reason::StatisticsMissing => {
                self.started.elapsed().as_millis() > STATISTICS_AGE_MAX_MS.into()
            }
            None => true,
        }
    }

    fn reference(&self, entry: &Entry) -> ConsumerRef {
        ConsumerRef {
            queue: self.consumer.queue.clone(),
            name: entry.name.clone(),
        }
    }
}

/// Resolves when a pod of the target has changed.
async fn pods_changed(target: Option<&mut ScaledTarget>) {
    match target {
        Some(target) => target.pods.changed().await,
        None => std::future::pending().await,
    }
}

/// The names of an entry's queues, or its names and patterns if none of them exists.
fn queue_names(load: &Load, entry: &Entry) -> Vec<String> {
    let names = load.demand.queue_names(entry);
    if names.is_empty() {
        return entry.selectors.iter().map(|it| it.text.clone()).collect();
    }
    names
}
