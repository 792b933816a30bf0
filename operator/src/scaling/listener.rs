//! Runs one scaler per workload of a MessageQueue, and feeds each the broker's statistics.
//!
//! On every spec change, [`Listener::run`] updates the set of scalers and resubscribes to their queues.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::ConsumerRef;
use super::broker_report::report_changes;
use super::consumer_scaler::ConsumerScaler;
use super::jobs::JobStarter;
use super::statistics_streams::{Queues, UPDATES};
use super::tasks::{ScalingContext, ScalingSpec, SharedOutput};
use warren_autoscaler::Demand;
use warren_autoscaler::Line;
use warren_autoscaler::Workload;
use warren_client::{BrokerApi, fits_one_stream};
use warren_crds::names::MessageQueueKey;
use warren_crds::{Consumer, ConsumerStatus};

/// Longest delay between two attempts.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Delay before a scaler that has panicked is started again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

pub(super) struct Listener {
    context: ScalingContext,
    queue: MessageQueueKey,
    output: SharedOutput,
    /// Statuses from before the start of this process.
    known_statuses: Vec<ConsumerStatus>,
    /// Running scalers, by the names of their workloads.
    scalers: HashMap<String, ScalerHandle>,
    clock: Clock,
}

/// A running scaler. It ends when this handle is dropped.
struct ScalerHandle {
    input: watch::Sender<ScalerInput>,
    load: Arc<SharedLoad>,
}

#[derive(Clone)]
pub(super) struct ScalerInput {
    pub(super) workload: Arc<Workload>,
    /// Client that drains pods, or `None` if the endpoint is invalid.
    pub(super) broker: Option<BrokerApi>,
}

/// Milliseconds since the start of a listener.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock(Instant);

impl Clock {
    pub(super) fn now_ms(self) -> u64 {
        u64::try_from(self.0.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// Load of a workload's queues, which the listener updates and the scaler reads.
#[derive(Default)]
pub(super) struct SharedLoad {
    load: Mutex<Load>,
    /// Notified after each report of the broker.
    pub(super) updated: Notify,
}

#[derive(Default)]
pub(super) struct Load {
    pub(super) demand: Demand,
    /// Error of the stream, if it is interrupted.
    pub(super) error: Option<String>,
}

impl SharedLoad {
    pub(super) fn lock(&self) -> MutexGuard<'_, Load> {
        self.load.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Listener {
    pub(super) fn new(
        context: ScalingContext,
        queue: MessageQueueKey,
        output: SharedOutput,
        known_statuses: Vec<ConsumerStatus>,
    ) -> Self {
        Self {
            context,
            queue,
            output,
            known_statuses,
            scalers: HashMap::new(),
            clock: Clock(Instant::now()),
        }
    }

    /// Runs until the sender of its input is dropped, and all scalers have ended their drains.
    pub(super) async fn run(mut self, mut specs: watch::Receiver<ScalingSpec>) {
        let mut tasks = JoinSet::new();
        loop {
            let spec = specs.borrow_and_update().clone();
            self.update_scalers(&spec, &mut tasks);
            let output = self.output.clone();
            let reports = self.context.reports_to_broker;
            tokio::select! {
                // The broker or the consumers changed, or the broker became ready.
                result = specs.changed() => if result.is_err() {
                    break;
                },
                () = panicked(&mut tasks) => sleep(RESTART_DELAY).await,
                never = self.listen(&spec) => match never {},
                never = report_changes(&spec, &output), if reports => match never {},
            }
        }
        self.scalers.clear();
        while tasks.join_next().await.is_some() {}
    }

    /// Starts, updates and ends scalers. Each workload has its own, so that none of them waits for
    /// another.
    fn update_scalers(&mut self, spec: &ScalingSpec, tasks: &mut JoinSet<()>) {
        let workloads = Workload::all(&spec.consumers, &spec.declared);
        // Restart a scaler whose queues or target changed, because its load history no longer applies.
        self.scalers.retain(|_, scaler| {
            let old = scaler.workload();
            workloads.iter().any(|new| new.is_same_work(&old)) && !scaler.input.is_closed()
        });
        {
            let mut output = self.output.lock();
            output
                .statuses
                .retain(|name, _| find(&spec.consumers, name).is_some());
            output
                .queues
                .retain(|name, _| find(&spec.consumers, name).is_some());
            output
                .changes
                .retain(|change| find(&spec.consumers, &change.consumer).is_some());
        }
        let metrics = &self.context.metrics;
        metrics.retain(&self.queue, |name| find(&spec.consumers, name).is_some());
        let broker = BrokerApi::new(&spec.endpoint).ok();
        for workload in workloads {
            let input = ScalerInput {
                workload: Arc::new(workload),
                broker: broker.clone(),
            };
            match self.scalers.get(input.workload.name()) {
                Some(scaler) => drop(scaler.input.send_replace(input)),
                None => self.start_scaler(input, tasks),
            }
        }
    }

    fn start_scaler(&mut self, input: ScalerInput, tasks: &mut JoinSet<()>) {
        let name = input.workload.name().to_owned();
        let mut demand = Demand::default();
        let mut recommended = 0;
        for entry in &input.workload.entries {
            let mut known = self
                .known_statuses
                .extract_if(.., |it| it.name == entry.name);
            let Some(known) = known.next() else {
                continue;
            };
            recommended = u32::try_from(known.desired_replicas).unwrap_or(0);
            if let (Some(queue), Some(rate)) =
                (entry.only_queue(), known.completions_per_second_per_pod)
            {
                demand.set_pod_rate(queue, rate.parse().ok());
            }
        }
        let load = Arc::new(SharedLoad {
            load: Mutex::new(Load {
                demand,
                error: None,
            }),
            updated: Notify::new(),
        });
        let consumer = ConsumerRef {
            queue: self.queue.clone(),
            name: name.clone(),
        };
        let (context, output, clock) = (&self.context, &self.output, self.clock);
        let jobs = JobStarter::new(context, &consumer, &input.workload, output, &load, clock);
        let (input, inputs) = watch::channel(input);
        if let Some(jobs) = jobs {
            tasks.spawn(jobs.run(inputs));
        } else {
            let load = Arc::clone(&load);
            let scaler =
                ConsumerScaler::new(context.clone(), consumer, output.clone(), load, clock);
            tasks.spawn(scaler.recommending(recommended).run(inputs));
        }
        self.scalers.insert(name, ScalerHandle { input, load });
    }

    /// Records the statistics of all workloads, and the errors of their streams.
    async fn listen(&self, spec: &ScalingSpec) -> Infallible {
        // All queues of a workload are in one stream, so that its statistics expire together.
        let mut groups: Vec<(Queues, Vec<&ScalerHandle>)> = Vec::new();
        for scaler in self.scalers.values() {
            let selectors = scaler.workload().selectors.clone();
            let fits =
                |queues: &Queues| fits_one_stream(&Vec::from_iter(queues.iter().chain(&selectors)));
            match groups.last_mut() {
                Some((queues, scalers)) if fits(queues) => {
                    queues.extend(selectors);
                    scalers.push(scaler);
                }
                _ => groups.push((selectors.into_iter().collect(), vec![scaler])),
            }
        }
        let mut listeners = Vec::new();
        for (queues, scalers) in groups {
            listeners.push(self.listen_for(spec, queues, scalers));
        }
        join_all(listeners).await;
        // Only reached without scalers: a stream stays open as long as it has a subscription.
        pending().await
    }

    async fn listen_for(&self, spec: &ScalingSpec, queues: Queues, scalers: Vec<&ScalerHandle>) {
        let mut subscription = self.context.streams.subscribe(&spec.endpoint, queues);
        let mut updates = Vec::new();
        // Batch lines that arrive together, so each workload sums its queues once per batch.
        while subscription.updates.recv_many(&mut updates, UPDATES).await > 0 {
            let error = updates
                .last()
                .and_then(|update| update.as_ref().err())
                .cloned();
            let lines: Vec<Line> = updates.drain(..).flatten().collect();
            for scaler in &scalers {
                scaler.record(&lines, error.clone(), self.clock.now_ms());
            }
        }
    }
}

impl ScalerHandle {
    fn workload(&self) -> Arc<Workload> {
        Arc::clone(&self.input.borrow().workload)
    }

    /// Updates the load with the lines that concern the workload. `error` has interrupted the stream after them.
    fn record(&self, lines: &[Line], error: Option<String>, now_ms: u64) {
        let workload = self.workload();
        let lines: Vec<&Line> = lines
            .iter()
            .filter(|line| line.concerns(&workload.selectors))
            .collect();
        let mut load = self.load.lock();
        load.error = error;
        if !lines.is_empty() {
            load.demand.record(lines, &workload, now_ms);
            self.load.updated.notify_one();
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.context.metrics.retain(&self.queue, |_| false);
    }
}

fn find<'c>(consumers: &'c [Consumer], name: &str) -> Option<&'c Consumer> {
    consumers.iter().find(|consumer| consumer.name == name)
}

/// Resolves when a task has panicked.
async fn panicked(tasks: &mut JoinSet<()>) {
    while let Some(ended) = tasks.join_next().await {
        if ended.is_err() {
            return;
        }
    }
    pending().await
}
