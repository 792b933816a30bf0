//! Reads the figures of one broker for all consumers of its MessageQueue.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::ConsumerRef;
use super::broker_report::report_changes;
use super::consumer_scaler::ConsumerScaler;
use super::desired_replicas::{Demand, FIGURES_AGE_MAX_MS};
use super::tasks::{ScalingContext, ScalingSpec, SharedOutput};
use crate::api::{Consumer, ConsumerStatus};
use crate::broker_api::{BrokerApi, BrokerError, Line};
use crate::names::QueueRef;
use crate::platform::backoff::Retry;

/// Longest delay between two attempts.
pub(super) const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Shortest duration of a normal stream. The broker ends each stream after a while, and the
/// listener opens the next one at once. A shorter stream has failed.
const STREAM_TIME_MIN: Duration = Duration::from_secs(60);

/// Delay before a scaler that has panicked is started again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Reads figures for the consumers of one MessageQueue.
pub(super) struct Listener {
    context: ScalingContext,
    queue: QueueRef,
    output: SharedOutput,
    /// Statuses from before the start of this process.
    known_statuses: Vec<ConsumerStatus>,
    /// Running scalers, by the names of their consumers.
    scalers: HashMap<String, ScalerHandle>,
    clock: Clock,
    retry: Retry,
}

/// A running scaler. It ends when this handle is dropped.
struct ScalerHandle {
    input: watch::Sender<ScalerInput>,
    load: Arc<SharedLoad>,
}

/// Input of a scaler.
#[derive(Clone)]
pub(super) struct ScalerInput {
    pub(super) consumer: Consumer,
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

/// Load of a consumer's queue, which the listener updates and the scaler reads.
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
        queue: QueueRef,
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
            retry: Retry::at_least_every(RETRY_DELAY_MAX),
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
                // The new input can have another broker or other consumers, or the broker has
                // become ready.
                result = specs.changed() => match result {
                    Ok(()) => self.retry.succeeded(),
                    Err(_) => break,
                },
                () = panicked(&mut tasks) => sleep(RESTART_DELAY).await,
                never = self.listen(&spec) => match never {},
                never = report_changes(&spec, &output), if reports => match never {},
            }
        }
        self.scalers.clear();
        while tasks.join_next().await.is_some() {}
    }

    /// Starts, updates and ends scalers. Each consumer has its own, so that none of them waits for
    /// another.
    fn update_scalers(&mut self, spec: &ScalingSpec, tasks: &mut JoinSet<()>) {
        // For another queue or target a new scaler starts, because the old load does not apply.
        self.scalers.retain(|name, scaler| {
            let consumer = find(&spec.consumers, name);
            let is_same =
                consumer.is_some_and(|new| is_same_work(&scaler.input.borrow().consumer, new));
            is_same && !scaler.input.is_closed()
        });
        {
            let mut output = self.output.lock();
            output
                .statuses
                .retain(|name, _| find(&spec.consumers, name).is_some());
            output
                .changes
                .retain(|change| find(&spec.consumers, &change.consumer).is_some());
        }
        if let Some(metrics) = &self.context.metrics {
            metrics.retain(&self.queue, |name| find(&spec.consumers, name).is_some());
        }
        let broker = BrokerApi::new(&spec.endpoint).ok();
        for consumer in &spec.consumers {
            let input = ScalerInput {
                consumer: consumer.clone(),
                broker: broker.clone(),
            };
            match self.scalers.get(&consumer.name) {
                Some(scaler) => drop(scaler.input.send_replace(input)),
                None => self.start_scaler(input, tasks),
            }
        }
    }

    fn start_scaler(&mut self, input: ScalerInput, tasks: &mut JoinSet<()>) {
        let name = input.consumer.name.clone();
        let known = self
            .known_statuses
            .iter()
            .position(|status| status.name == name)
            .map(|index| self.known_statuses.swap_remove(index));
        let pod_rate = known
            .as_ref()
            .and_then(|status| status.messages_per_second_and_pod.as_ref()?.parse().ok());
        let load = Arc::new(SharedLoad {
            load: Mutex::new(Load {
                demand: Demand::with_pod_rate(pod_rate),
                error: None,
            }),
            updated: Notify::new(),
        });
        let consumer = ConsumerRef {
            queue: self.queue.clone(),
            name: name.clone(),
        };
        let scaler = ConsumerScaler::new(
            self.context.clone(),
            consumer,
            self.output.clone(),
            Arc::clone(&load),
            self.clock,
        );
        let (input, inputs) = watch::channel(input);
        tasks.spawn(scaler.recommending(known.as_ref()).run(inputs));
        self.scalers.insert(name, ScalerHandle { input, load });
    }

    /// Reads figures again and again.
    async fn listen(&mut self, spec: &ScalingSpec) -> Infallible {
        loop {
            let start = Instant::now();
            let error = match self.read_figures(spec).await {
                Ok(()) if start.elapsed() >= STREAM_TIME_MIN => continue,
                Ok(()) => "the broker ended the stream early".to_owned(),
                Err(error) => error.to_string(),
            };
            let delay = self.retry.failed(Instant::now());
            warn!(object = %self.queue, error, ?delay, "cannot read queue statistics; trying again after the delay");
            for scaler in self.scalers.values() {
                scaler.load.lock().error = Some(error.clone());
            }
            sleep(delay).await;
        }
    }

    /// Reads one stream of figures until it ends.
    async fn read_figures(&mut self, spec: &ScalingSpec) -> Result<(), BrokerError> {
        let queues: Vec<_> = spec
            .consumers
            .iter()
            .map(|consumer| (consumer.vhost.as_str(), consumer.queue.as_str()))
            .collect();
        let mut lines = BrokerApi::new(&spec.endpoint)?.figures(&queues).await?;
        // If the broker's node is lost, the connection reports no error.
        let silence_max = Duration::from_millis(FIGURES_AGE_MAX_MS);
        while let Some(line) = timeout(silence_max, lines.next())
            .await
            .map_err(|_| BrokerError::Timeout)?
        {
            let line = line?;
            self.retry.succeeded();
            self.record(&line, spec);
        }
        Ok(())
    }

    /// Updates the load of the consumers that the line is about.
    fn record(&self, line: &Line, spec: &ScalingSpec) {
        let now_ms = self.clock.now_ms();
        for consumer in &spec.consumers {
            let Some(scaler) = self.scalers.get(&consumer.name) else {
                continue;
            };
            let mut load = scaler.load.lock();
            load.error = None;
            match line {
                Line::Alive => load.demand.record_unchanged(&consumer.rule(), now_ms),
                Line::Queue {
                    vhost,
                    name,
                    figures,
                } if *vhost == consumer.vhost && *name == consumer.queue => {
                    load.demand
                        .record(figures.clone(), &consumer.rule(), now_ms);
                }
                Line::Queue { .. } => continue,
            }
            scaler.load.updated.notify_one();
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some(metrics) = &self.context.metrics {
            metrics.retain(&self.queue, |_| false);
        }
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

fn is_same_work(one: &Consumer, other: &Consumer) -> bool {
    (&one.vhost, &one.queue, &one.target) == (&other.vhost, &other.queue, &other.target)
}
