//! The control loop that starts one Job per message, for a consumer whose target is a CronJob.
//!
//! Each pass of [`JobStarter::run`] reads the [`template`], lists its unfinished Jobs, asks the broker for fresh statistics,
//! and creates the Jobs that [`jobs_to_start`] asks for. The listener's stream only decides how soon the next pass is due.
//! We never change or delete a Job.

mod api;
mod template;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use self::api::{JobsApi, ListedJob};
use self::template::{TEMPLATE_LABEL, Template};
use super::ConsumerRef;
use super::listener::{Clock, RETRY_DELAY_MAX, ScalerInput, SharedLoad};
use super::publisher::{Publisher, State};
use super::report::{REPORTED_FAILURES, message};
use super::target_claims::{Claim, HANDOVER_TIME};
use super::tasks::{ScaleChange, ScalingContext, SharedOutput};
use crate::platform::api_server::{REQUEST_TIMEOUT, error_message};
use crate::platform::backoff::Retry;
use warren_autoscaler::{DesiredReplicas, JobHealth, Line, QueueSelector, Reason};
use warren_autoscaler::{Statistics, UnfinishedJob, Workload, jobs_to_start};
use warren_client::BrokerApi;
use warren_crds::{ConsumerWarning, Target};

/// Time between passes while messages are ready.
const BUSY_PERIOD: Duration = Duration::from_secs(2);

/// Time between passes that only keep the number of Jobs in the status up to date.
const RUNNING_PERIOD: Duration = Duration::from_secs(10);

/// Time between passes that only check the template.
const IDLE_PERIOD: Duration = Duration::from_secs(30);

/// Most Jobs that one pass creates, so that it acts on recent numbers and soon notices a pause.
const BATCH_MAX: u32 = 50;

/// The names in the command by which a namespace's owner lets the operator create Jobs.
#[derive(Clone, Debug, Default)]
pub struct JobRole {
    /// The ClusterRole to bind.
    pub cluster_role: String,
    /// The operator's ServiceAccount, as `NAMESPACE:NAME`.
    pub service_account: String,
}

/// Why a pass ended early.
enum Interruption {
    /// Something that the status reports at once, with its message.
    Problem(Reason, Option<String>),
    /// A failed request, which the status reports only if it keeps failing.
    Error(Reason, String),
    /// The template's previous loop hasn't ended yet.
    Handover,
}

pub(super) struct JobStarter {
    context: ScalingContext,
    consumer: ConsumerRef,
    target: Target,
    queue: QueueSelector,
    load: Arc<SharedLoad>,
    clock: Clock,
    api: JobsApi,
    publisher: Publisher,
    claim: Option<Claim>,
    started: Instant,
    /// The template in the last pass, to notice edits.
    template: Option<Template>,
    health: JobHealth,
    /// Unfinished Jobs after the last pass.
    unfinished: u32,
    retry: Retry,
}

impl JobStarter {
    /// Returns `None` unless the workload's target is a CronJob.
    pub(super) fn new(
        context: &ScalingContext,
        consumer: &ConsumerRef,
        workload: &Workload,
        output: &SharedOutput,
        load: &Arc<SharedLoad>,
        clock: Clock,
    ) -> Option<Self> {
        let target = workload.target.clone().filter(Target::is_job_template)?;
        let namespace = consumer.queue.namespace.clone();
        Some(Self {
            queue: workload.selectors.first()?.clone(),
            api: JobsApi::new(context.client.clone(), namespace, target.clone()),
            publisher: Publisher::new(context.clone(), consumer.queue.clone(), output.clone()),
            context: context.clone(),
            consumer: consumer.clone(),
            target,
            load: Arc::clone(load),
            clock,
            claim: None,
            started: Instant::now(),
            template: None,
            health: JobHealth::default(),
            unfinished: 0,
            retry: Retry::at_least_every(RETRY_DELAY_MAX),
        })
    }

    /// Runs until the input sender is dropped. Jobs that have been started carry on.
    pub(super) async fn run(mut self, mut inputs: watch::Receiver<ScalerInput>) {
        loop {
            let ScalerInput { workload, broker } = inputs.borrow_and_update().clone();
            let mut delay = BUSY_PERIOD;
            let mut is_settled = false;
            let state = match self.pass(&workload, broker.as_ref()).await {
                Ok(state) => {
                    self.retry.succeeded();
                    is_settled = true;
                    Some(state)
                }
                Err(Interruption::Problem(reason, message)) => {
                    // Notice a fix soon after the user has seen the problem, but don't poll for one that never comes.
                    delay = delay.max(self.retry.failed(Instant::now()));
                    Some(self.state(self.unfinished, reason, message))
                }
                Err(Interruption::Error(reason, message)) => {
                    delay = delay.max(self.retry.failed(Instant::now()));
                    warn!(object = %self.consumer.queue, workload = %self.target, error = message, ?delay, "failed to start Jobs; retrying after a delay");
                    let is_reported = self.retry.failures() >= REPORTED_FAILURES;
                    is_reported.then(|| self.state(self.unfinished, reason, Some(message)))
                }
                Err(Interruption::Handover) => None,
            };
            if let Some(state) = state {
                let now_ms = self.clock.now_ms();
                self.publisher
                    .publish(&workload, &self.load.lock(), state, now_ms);
            }
            tokio::select! {
                changed = inputs.changed() => match changed {
                    // The spec has changed or the broker has become ready, so earlier failures say little.
                    Ok(()) => self.retry.succeeded(),
                    Err(_) => return,
                },
                () = self.next_pass(&workload, delay, is_settled) => {}
            }
        }
    }

    /// Waits for `delay`. If the last pass left nothing to retry, it then goes on waiting while no message is ready.
    async fn next_pass(&self, workload: &Workload, delay: Duration, is_settled: bool) {
        let period = match self.unfinished {
            0 => IDLE_PERIOD,
            _ => RUNNING_PERIOD,
        };
        sleep(delay).await;
        if is_settled {
            let is_quiet = |queue: Statistics| queue.ready == 0 || queue.paused;
            let messages = async {
                while workload.is_paused || self.streamed_statistics().is_some_and(is_quiet) {
                    self.load.updated.notified().await;
                }
            };
            // A timeout just means that the status is due for a refresh.
            let _ = timeout(period.saturating_sub(delay), messages).await;
        }
    }

    async fn pass(
        &mut self,
        workload: &Workload,
        broker: Option<&BrokerApi>,
    ) -> Result<State, Interruption> {
        let template = self.read_template().await?;
        self.claim_template()?;
        if self.template.as_ref() != Some(&template) {
            self.health.reset(self.clock.now_ms());
            self.template = Some(template.clone());
        }

        // This order is what prevents duplicates: see `jobs_to_start`.
        let listed = self.api.unfinished().await;
        let listed = listed.map_err(|error| self.read_failed(&error))?;
        self.unfinished = u32::try_from(listed.len()).unwrap_or(u32::MAX);
        let mut queue = self.statistics(workload, broker).await?;
        queue.paused |= workload.is_paused;
        let holders = queue.peers.iter().filter(|peer| peer.unacked > 0);
        let holders: HashSet<&String> = holders.map(|peer| &peer.client).collect();
        let job = |job: ListedJob| UnfinishedJob {
            name: job.name,
            has_exited: job.has_exited,
            holds_message: job.clients.iter().any(|client| holders.contains(client)),
        };
        let jobs: Vec<UnfinishedJob> = listed.into_iter().map(job).collect();

        let now_ms = self.clock.now_ms();
        self.health.record(&queue, &jobs, now_ms);
        let (wanted, reason) = jobs_to_start(&queue, &jobs, workload.rule().max_replicas);
        let desired = self.unfinished + wanted;
        let count = self.health.allowed(wanted, now_ms).min(BATCH_MAX);
        self.start(workload, &template, count).await?;
        Ok(self.diagnose(desired, reason, &jobs, now_ms))
    }

    async fn read_template(&mut self) -> Result<Template, Interruption> {
        let target = &self.target;
        let spec = self.api.cron_job().await;
        let template = match spec.map_err(|error| self.read_failed(&error))? {
            Some(spec) => Template::new(&target.name, &spec, &self.queue.text).map_err(|fix| {
                let message = format!("{target} can't be used as a Job template: {fix}.");
                Interruption::Problem(Reason::TemplateInvalid, Some(message))
            }),
            None => {
                let message = format!(
                    "{target} doesn't exist in this namespace. Create it, or fix the target field."
                );
                Err(Interruption::Problem(Reason::TargetMissing, Some(message)))
            }
        };
        if template.is_err() {
            // The template may now be meant for another consumer's queue.
            self.claim = None;
        }
        template
    }

    fn claim_template(&mut self) -> Result<(), Interruption> {
        if self.claim.is_some() {
            return Ok(());
        }
        match self.context.claims.claim(&self.target, &self.consumer) {
            Ok(claim) => self.claim = Some(claim),
            Err(holder) if holder == self.consumer || self.started.elapsed() < HANDOVER_TIME => {
                return Err(Interruption::Handover);
            }
            Err(ConsumerRef { queue, name }) => {
                let message = format!(
                    "Consumer '{name}' of MessageQueue {} already starts Jobs from {}. Give each consumer its own CronJob.",
                    queue.name, self.target
                );
                return Err(Interruption::Problem(Reason::TargetTaken, Some(message)));
            }
        }
        Ok(())
    }

    /// The listener's latest statistics, which may be a few seconds old.
    fn streamed_statistics(&self) -> Option<Statistics> {
        let demand = &self.load.lock().demand;
        demand.current_statistics(self.clock.now_ms()).cloned()
    }

    /// Returns statistics that are safe to start Jobs from.
    async fn statistics(
        &self,
        workload: &Workload,
        broker: Option<&BrokerApi>,
    ) -> Result<Statistics, Interruption> {
        // An empty queue starts no Job, so it needs no request.
        if let Some(streamed) = self.streamed_statistics().filter(|it| it.ready == 0) {
            return Ok(streamed);
        }
        let QueueSelector { vhost, text, .. } = &self.queue;
        match fetch_statistics(broker, &self.queue).await {
            Ok(Some(statistics)) if !statistics.stream => Ok(statistics),
            Ok(Some(_)) => {
                let message = message(workload, Reason::StreamQueue, None, None);
                Err(Interruption::Problem(Reason::StreamQueue, message))
            }
            Ok(None) => {
                let message = format!(
                    "Queue '{text}' doesn't exist in virtual host '{vhost}'. Declare it in spec.topology.queues, or fix the queue \
                     and vhost fields."
                );
                Err(Interruption::Problem(Reason::QueueMissing, Some(message)))
            }
            Err(error) => {
                let message = format!(
                    "No Jobs can start, because the broker isn't sending statistics for queue '{text}': {error}"
                );
                Err(Interruption::Error(Reason::StatisticsMissing, message))
            }
        }
    }

    /// Creates up to `count` Jobs.
    async fn start(
        &mut self,
        workload: &Workload,
        template: &Template,
        count: u32,
    ) -> Result<(), Interruption> {
        let before = self.unfinished;
        let mut result = Ok(());
        for _ in 0..count {
            match self.api.create(template).await {
                Ok(Some(name)) => self.health.record_start(name),
                Ok(None) => break,
                Err(error) => {
                    result = Err(self.request_failed(&error));
                    break;
                }
            }
            self.unfinished += 1;
        }
        if self.unfinished > before {
            let change = ScaleChange {
                consumer: self.consumer.name.clone(),
                target: self.target.to_string(),
                from: before,
                to: self.unfinished,
                reason: Reason::JobPerMessage,
            };
            self.publisher.record_change(workload, change);
        }
        result
    }

    /// Only RBAC forbids a read, whereas a quota or an admission policy can also forbid a create.
    fn read_failed(&self, error: &kube::Error) -> Interruption {
        if !matches!(error, kube::Error::Api(status) if status.code == 403) {
            return self.request_failed(error);
        }
        let namespace = &self.consumer.queue.namespace;
        let JobRole {
            cluster_role,
            service_account,
        } = &self.context.job_role;
        let message = format!(
            "The operator isn't allowed to start Jobs in this namespace. To allow it, run `kubectl create rolebinding {cluster_role} \
             -n {namespace} --clusterrole={cluster_role} --serviceaccount={service_account}`."
        );
        Interruption::Problem(Reason::JobsForbidden, Some(message))
    }

    fn request_failed(&self, error: &kube::Error) -> Interruption {
        let (target, error) = (&self.target, error_message(error));
        let message = format!("Can't start a Job from {target}: {error}");
        Interruption::Error(Reason::ScaleRefused, message)
    }

    /// Returns the state after a complete pass, with any sign that the template is broken.
    fn diagnose(&self, desired: u32, reason: Reason, jobs: &[UnfinishedJob], now_ms: u64) -> State {
        let (target, namespace) = (&self.target, &self.consumer.queue.namespace);
        if let Some(job) = self.health.failing_job() {
            let message = format!(
                "Jobs of {target} keep ending without processing a message, so new ones start one at a time, with growing delays. To \
                 see why, run `kubectl logs -n {namespace} job/{job} --all-containers`."
            );
            return self.state(desired, Reason::JobsFailing, Some(message));
        }
        let mut state = self.state(desired, reason, None);
        if self.health.has_stuck_job(now_ms) {
            let message = format!(
                "A Job of {target} hasn't taken a message for over a minute. Look for a quota, an image pull error, an unschedulable \
                 pod or a container that outlives the worker with `kubectl describe jobs,pods -n {namespace} -l {TEMPLATE_LABEL}={}`. If you fix the template, delete the stuck \
                 Jobs to have them replaced.",
                target.name
            );
            if self.health.is_stalled(jobs, now_ms) {
                return self.state(desired, Reason::ConsumersMissing, Some(message));
            }
            let reason = "PodsNotConsuming".to_owned();
            state.warnings.push(ConsumerWarning { reason, message });
        }
        state
    }

    fn state(&self, desired: u32, reason: Reason, message: Option<String>) -> State {
        State {
            current: Some(self.unfinished),
            desired: DesiredReplicas::new(desired, reason),
            message,
            warnings: Vec::new(),
        }
    }
}

/// Asks the broker for the present statistics of `queue`. Returns `None` if it doesn't exist.
async fn fetch_statistics(
    broker: Option<&BrokerApi>,
    queue: &QueueSelector,
) -> Result<Option<Statistics>, String> {
    let broker = broker.ok_or("the broker's endpoint is invalid")?;
    // A new stream begins with the current state.
    let mut lines = broker
        .statistics(&[queue])
        .await
        .map_err(|error| error.to_string())?;
    match timeout(REQUEST_TIMEOUT, lines.next()).await {
        Ok(Some(Ok(Line::Queue { statistics, .. }))) => Ok(statistics),
        Ok(Some(Err(error))) => Err(error.to_string()),
        Ok(_) | Err(_) => Err("the broker didn't report the queue".into()),
    }
}
