//! Publishes what a workload's control loop has decided: in the status, as Events and as metrics.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;
use tracing::info;

use super::ConsumerRef;
use super::listener::Load;
use super::report::{PublishedReport, Report, shortened};
use super::tasks::{ScaleChange, ScalingContext, SharedOutput};
use warren_autoscaler::{DesiredReplicas, Entry, Reason, STATISTICS_AGE_MAX_MS, Workload};
use warren_crds::ConsumerWarning;
use warren_crds::names::MessageQueueKey;

/// Cap on scale changes awaiting an Event. They pile up while the API server rejects status updates.
const CHANGES_MAX: usize = 64;

/// Time that the operator or the first worker has to declare the queues of a new workload.
const DECLARATION_TIME: Duration = Duration::from_secs(60);

/// The state that all entries of a workload share.
pub(super) struct State {
    /// Number of pods or unfinished Jobs, or `None` without a target.
    pub(super) current: Option<u32>,
    pub(super) desired: DesiredReplicas,
    /// Explains a problem that a user must solve.
    pub(super) message: Option<String>,
    pub(super) warnings: Vec<ConsumerWarning>,
}

pub(super) struct Publisher {
    context: ScalingContext,
    queue: MessageQueueKey,
    output: SharedOutput,
    started: Instant,
    /// When the broker first reported a missing queue.
    first_missing_queue: Option<Instant>,
    /// The reports in the status, by entry.
    published: HashMap<String, PublishedReport>,
}

impl Publisher {
    pub(super) fn new(
        context: ScalingContext,
        queue: MessageQueueKey,
        output: SharedOutput,
    ) -> Self {
        Self {
            context,
            queue,
            output,
            started: Instant::now(),
            first_missing_queue: None,
            published: HashMap::new(),
        }
    }

    /// Publishes the state of each entry as metrics, and also in the status if it has changed enough.
    pub(super) fn publish(&mut self, workload: &Workload, load: &Load, state: State, now_ms: u64) {
        let mut message = state.message.map(shortened);
        if state.desired.reason == Reason::QueueMissing {
            let since = self.first_missing_queue.get_or_insert_with(Instant::now);
            if since.elapsed() < DECLARATION_TIME {
                message = None;
            }
        }
        let mut warnings = state.warnings;
        for warning in &mut warnings {
            warning.message = shortened(std::mem::take(&mut warning.message));
        }
        for entry in &workload.entries {
            let only_queue = entry.only_queue();
            let report = Report {
                target: workload.target.clone(),
                rule: entry.rule,
                current: state.current,
                desired: state.desired,
                traffic: load.demand.traffic(entry, now_ms),
                pod_rate: only_queue.and_then(|queue| load.demand.pod_rate(queue)),
                message: message.clone(),
                warnings: warnings.clone(),
            };
            if self.is_status_due(entry, &report) {
                let status = report.status(&entry.name);
                self.output.set_status(status, queue_names(load, entry));
                let published = PublishedReport::new(report.clone(), Instant::now());
                self.published.insert(entry.name.clone(), published);
                // The receiver is dropped on shutdown.
                let _ = self.context.changed.send(self.queue.object_ref());
            }
            self.context.metrics.record(&self.reference(entry), report);
        }
    }

    /// Records a change for logs, metrics and Events.
    pub(super) fn record_change(&self, workload: &Workload, change: ScaleChange) {
        let ScaleChange {
            target,
            from,
            to,
            reason,
            ..
        } = &change;
        info!(object = %self.queue, workload = target, from, to, ?reason, "scaled the target");
        for entry in &workload.entries {
            let metrics = &self.context.metrics;
            metrics.record_scale(&self.reference(entry), *from, *to);
        }
        let mut output = self.output.lock();
        if output.changes.len() < CHANGES_MAX {
            output.changes.push(change);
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
            queue: self.queue.clone(),
            name: entry.name.clone(),
        }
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
