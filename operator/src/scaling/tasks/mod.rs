//! Owns the scaling tasks: one listener per MessageQueue and one scaler per workload.
//!
//! A reconcile calls [`ScalingTasks::set`] to start or update them, then reads [`ScalingTasks::statuses`].
//!
//! ```text
//! broker ── statistics ──> Listener ──> Demand ──> ConsumerScaler ── PATCH …/scale
//!                                                    └─────> status, Events and metrics
//! ```

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kube::Client;
use kube::runtime::reflector::ObjectRef;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinSet};

use super::jobs::JobRole;
use super::listener::Listener;
use super::metrics::ConsumerMetrics;
use super::statistics_streams::StatisticsStreams;
use super::target_claims::Claims;
use warren_autoscaler::QueueSelector;
use warren_autoscaler::Reason;
use warren_client::Endpoint;
use warren_crds::names::MessageQueueKey;
use warren_crds::{Consumer, ConsumerStatus, MessageQueue, MessageQueueMeta, Topology};

/// Input of the tasks of one MessageQueue.
#[derive(Clone, Debug, PartialEq)]
pub struct ScalingSpec {
    /// Management API of the broker.
    pub endpoint: Endpoint,
    /// True if the broker is ready. When it becomes ready, the listener connects at once.
    pub is_ready: bool,
    /// Consumers to scale.
    pub consumers: Vec<Consumer>,
    /// Queues that the operator declares. No pod has to start while one of them is missing.
    pub declared: Vec<QueueSelector>,
}

/// Returns the queues of a topology, for [`ScalingSpec::declared`].
pub(crate) fn declared_queues(topology: &Topology) -> Vec<QueueSelector> {
    let queues = topology.queues.iter();
    queues
        .map(|queue| QueueSelector::name(&queue.vhost, &queue.name))
        .collect()
}

/// A change of the number of pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScaleChange {
    /// Name of the consumer.
    pub(crate) consumer: String,
    /// Kind and name of the target.
    pub(crate) target: String,
    /// Number of pods before the change.
    pub(crate) from: u32,
    /// Number of pods after the change.
    pub(crate) to: u32,
    /// Reason for the new number.
    pub(crate) reason: Reason,
}

/// The tasks of all MessageQueues. All of them end when this is dropped.
pub struct ScalingTasks {
    context: ScalingContext,
    tasks: Mutex<HashMap<MessageQueueKey, Task>>,
    /// All running listeners. A removed one remains until it has ended the drains of its pods.
    running: Mutex<JoinSet<()>>,
}

/// Clients and state that all tasks share.
#[derive(Clone)]
pub(super) struct ScalingContext {
    pub(super) client: Client,
    /// Requests for reconciles, which update the status.
    pub(super) changed: UnboundedSender<ObjectRef<MessageQueueMeta>>,
    pub(super) claims: Claims,
    pub(super) job_role: JobRole,
    pub(super) streams: StatisticsStreams,
    pub(super) metrics: ConsumerMetrics,
    /// True if the tasks report their consumers to the broker.
    pub(super) reports_to_broker: bool,
}

/// The listener of a MessageQueue. It ends when the sender of its input is dropped.
struct Task {
    spec: watch::Sender<ScalingSpec>,
    output: SharedOutput,
    handle: AbortHandle,
}

/// Output of the tasks of one MessageQueue. Clones share it.
#[derive(Clone, Default)]
pub(super) struct SharedOutput(Arc<(Mutex<Output>, Notify)>);

#[derive(Default)]
pub(super) struct Output {
    /// Last status of each consumer.
    pub(super) statuses: HashMap<String, ConsumerStatus>,
    /// Names of the queues of each consumer at that time.
    pub(super) queues: HashMap<String, Vec<String>>,
    /// Changes that no Event has reported yet, in their order.
    pub(super) changes: Vec<ScaleChange>,
}

impl SharedOutput {
    pub(super) fn lock(&self) -> MutexGuard<'_, Output> {
        self.0.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the status of a consumer with these queues.
    pub(super) fn set_status(&self, status: ConsumerStatus, queues: Vec<String>) {
        let mut output = self.lock();
        output.queues.insert(status.name.clone(), queues);
        output.statuses.insert(status.name.clone(), status);
        self.0.1.notify_one();
    }

    /// Waits until a status has changed since the last call.
    pub(super) async fn changed(&self) {
        self.0.1.notified().await;
    }
}

impl ScalingTasks {
    /// Creates an empty set. Tasks send MessageQueues whose status must be updated to `changed`.
    pub fn new(
        client: Client,
        changed: UnboundedSender<ObjectRef<MessageQueueMeta>>,
        metrics: ConsumerMetrics,
    ) -> Self {
        Self {
            context: ScalingContext {
                client,
                changed,
                claims: Claims::default(),
                job_role: JobRole::default(),
                streams: StatisticsStreams::default(),
                metrics,
                reports_to_broker: true,
            },
            tasks: Mutex::default(),
            running: Mutex::default(),
        }
    }

    /// Shares the claims on targets with other sets, so that only one of them scales a target.
    pub(crate) fn with_claims(mut self, claims: Claims) -> Self {
        self.context.claims = claims;
        self
    }

    /// Sets the role that the status tells users to bind before the operator can start Jobs.
    pub(crate) fn with_job_role(mut self, role: JobRole) -> Self {
        self.context.job_role = role;
        self
    }

    /// Disables reports to the broker. It keeps only the latest report, which must be the MessageQueue's own.
    pub(crate) fn without_reports(mut self) -> Self {
        self.context.reports_to_broker = false;
        self
    }

    /// Starts or updates the tasks of a MessageQueue. `statuses` are those of its last status.
    pub fn set(&self, queue: &MessageQueueKey, spec: ScalingSpec, statuses: &[ConsumerStatus]) {
        let mut tasks = self.tasks();
        if spec.consumers.is_empty() {
            tasks.remove(queue);
            return;
        }
        // A finished listener has crashed, so fall through and replace it.
        if let Some(task) = tasks.get(queue).filter(|task| !task.handle.is_finished()) {
            task.spec.send_if_modified(|known| {
                let is_new = *known != spec;
                *known = spec;
                is_new
            });
            return;
        }
        let (sender, specs) = watch::channel(spec);
        let output = SharedOutput::default();
        let listener = Listener::new(
            self.context.clone(),
            queue.clone(),
            output.clone(),
            statuses.to_vec(),
        );
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        while running.try_join_next().is_some() {}
        let task = Task {
            spec: sender,
            output,
            handle: running.spawn(listener.run(specs)),
        };
        tasks.insert(queue.clone(), task);
    }

    /// Stops the tasks of every MessageQueue for which `exists` returns false.
    pub fn retain(&self, exists: impl Fn(&MessageQueueKey) -> bool) {
        self.tasks().retain(|queue, _| exists(queue));
    }

    /// Stops the tasks of a MessageQueue.
    pub fn remove(&self, queue: &MessageQueueKey) {
        self.tasks().remove(queue);
    }

    /// Statuses of the consumers of a MessageQueue, in the order of the specification. Until a
    /// consumer has a new status, the one in `known` stays.
    pub fn statuses(&self, queue: &MessageQueue, known: &[ConsumerStatus]) -> Vec<ConsumerStatus> {
        let tasks = self.tasks();
        let output = tasks
            .get(&MessageQueueKey::of(queue))
            .map(|task| task.output.lock());
        let mut statuses = Vec::new();
        for Consumer { name, .. } in &queue.spec.consumers {
            let new = output.as_ref().and_then(|output| output.statuses.get(name));
            let status = new.or_else(|| known.iter().find(|status| status.name == *name));
            statuses.extend(status.cloned());
        }
        statuses
    }

    /// Last status of one consumer, if it has one.
    pub fn status(&self, queue: &MessageQueueKey, consumer: &str) -> Option<ConsumerStatus> {
        let output = self.tasks().get(queue)?.output.clone();
        output.lock().statuses.get(consumer).cloned()
    }

    /// Changes of numbers of pods since the last call.
    pub(crate) fn take_changes(&self, queue: &MessageQueue) -> Vec<ScaleChange> {
        self.take_changes_of(&MessageQueueKey::of(queue))
    }

    /// Like [`Self::take_changes`], for a reference.
    pub(crate) fn take_changes_of(&self, queue: &MessageQueueKey) -> Vec<ScaleChange> {
        let tasks = self.tasks();
        let Some(task) = tasks.get(queue) else {
            return Vec::new();
        };
        std::mem::take(&mut task.output.lock().changes)
    }

    fn tasks(&self) -> MutexGuard<'_, HashMap<MessageQueueKey, Task>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
