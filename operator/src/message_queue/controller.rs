//! The controller loop. [`run`] starts the watches, then calls `reconcile` on each change and requeues based on the outcome.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::core::PartialObjectMeta;
use kube::runtime::WatchStreamExt;
use kube::runtime::controller::{
    Action, Config as ControllerConfig, Controller, Error as ControllerError,
};
use kube::runtime::events::Recorder;
use kube::runtime::reflector::{ObjectRef, Store};
use kube::runtime::watcher::watcher;
use kube::{Client, ResourceExt};
use tokio::sync::{mpsc, watch};
use tracing::{debug, warn};

use crate::declarations::tasks::DeclarationTasks;
use crate::message_queue::apply::applied_objects::AppliedObjects;
use crate::message_queue::auth::token_reviews::TokenReviews;
use crate::message_queue::context::Context;
use crate::message_queue::managing_operator::Requests;
use crate::message_queue::reconcile::{Outcome, ReconcileError, Reconciled, reconcile};
use crate::message_queue::settings::Settings;
use crate::message_queue::shared_brokers::SharedBrokers;
use crate::message_queue::watch::optional_apis::{self, InstalledApis};
use crate::message_queue::watch::{
    Watches, all_objects, owned_objects, secret_polling, watch_metadata,
};
use crate::metrics::Metrics;
use crate::platform::Shutdown;
use crate::platform::backoff::{Backoff, jittered};
use crate::platform::scope::Scope;
use crate::scaling::Claims;
use crate::scaling::tasks::ScalingTasks;
use warren_crds::names::{MessageQueueKey, QUEUE_LABEL};
use warren_crds::{MessageQueueMeta, Migration};

/// Maximum concurrent reconciles per controller.
const CONCURRENCY_MAX: u16 = 16;

/// Requeue interval for a settled or paused MessageQueue.
const RESYNC_PERIOD: Duration = Duration::from_secs(300);

/// Requeue interval during a rollout, since not every state change triggers a watch.
const PROGRESS_PERIOD: Duration = Duration::from_secs(15);

/// Requeue interval after a refusal, whose cause may be an unwatched object.
const REFUSED_PERIOD: Duration = Duration::from_secs(30);

/// Added to certificate and password deadlines, which are rounded to whole seconds.
const DUE_MARGIN: Duration = Duration::from_secs(1);

/// How often to stop the tasks of deleted MessageQueues. A deletion doesn't trigger a reconcile.
const CLEANUP_PERIOD: Duration = Duration::from_secs(5);

/// Keeps an unresponsive API server from tying up a reconcile slot indefinitely.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(30);

/// Clients and settings of one controller.
pub struct ControllerOptions {
    /// Client of the API server.
    pub client: Client,
    /// Namespaces whose MessageQueues are reconciled.
    pub scope: Scope,
    /// Metrics of the operator.
    pub metrics: Arc<Metrics>,
    /// Publisher of Events.
    pub recorder: Recorder,
    /// Brokers for the Queues and QueueAccesses of all namespaces.
    pub shared_brokers: SharedBrokers,
    /// Tracks which workloads are autoscaled by the consumers of a MessageQueue or Queue.
    pub claims: Claims,
    /// Manages the brokers' access to the TokenReview API.
    pub token_reviews: TokenReviews,
    /// Settings that apply to all MessageQueues.
    pub settings: Settings,
}

struct State {
    context: Context,
    backoff: Backoff<MessageQueueKey>,
}

/// Runs a controller until `shutdown`, then drains in-flight reconciles. Calls `synced` once the watch caches have synced.
pub async fn run(options: ControllerOptions, synced: impl FnOnce() + Send, shutdown: Shutdown) {
    let ControllerOptions {
        client,
        scope,
        metrics,
        recorder,
        shared_brokers,
        claims,
        token_reviews,
        settings,
    } = options;
    // Lets background tasks trigger a reconcile.
    let (changed, mut requests) = mpsc::unbounded_channel();
    let requests = futures::stream::poll_fn(move |context| requests.poll_recv(context));
    let (installed, apis) = watch::channel(InstalledApis::default());
    let (queues, queue_changes) = watch_metadata(scope.api(&client), all_objects());
    let pods = scope.api::<PartialObjectMeta<Pod>>(&client);
    let volume_claims = scope.api::<PartialObjectMeta<PersistentVolumeClaim>>(&client);
    let controller = Controller::for_stream(queue_changes, queues.clone())
        .with_config(ControllerConfig::default().concurrency(CONCURRENCY_MAX))
        .watches_stream(
            watcher(pods, owned_objects())
                .default_backoff()
                .touched_objects(),
            labelled_queue,
        )
        .watches_stream(
            watcher(volume_claims, owned_objects())
                .default_backoff()
                .touched_objects(),
            labelled_queue,
        )
        .watches_stream(
            watcher(scope.api::<Migration>(&client), all_objects())
                .default_backoff()
                .touched_objects(),
            |migration| {
                let queue = MessageQueueKey::new(
                    &migration.namespace()?,
                    &migration.spec.message_queue.name,
                );
                Some(queue.object_ref())
            },
        )
        .reconcile_all_on(optional_apis::changes(apis.clone()))
        .reconcile_on(requests)
        .graceful_shutdown_on(shutdown.clone());
    let (watches, controller) = Watches::start(&client, &scope, apis, controller);
    let state = Arc::new(State {
        context: Context {
            recorder,
            applied: AppliedObjects::default(),
            operator_requests: Requests::default(),
            watches,
            declarations: Arc::new(DeclarationTasks::new(client.clone(), changed.clone())),
            scaling: Arc::new(
                ScalingTasks::new(client.clone(), changed.clone(), metrics.consumers.clone())
                    .with_claims(claims)
                    .with_job_role(settings.job_role.clone()),
            ),
            shared_brokers,
            token_reviews,
            settings,
            metrics,
            client: client.clone(),
        },
        backoff: Backoff::default(),
    });
    let context = &state.context;
    let reconciles = controller
        .run(run_reconcile, retry, state.clone())
        .for_each(|ended| {
            if let Err(ControllerError::QueueError(error)) = ended {
                context.metrics.watch_errors.inc();
                warn!(%error, "restarting an interrupted watch");
            }
            std::future::ready(())
        });
    let ready = async {
        tokio::select! {
            () = wait_until_synced(&queues, &context.watches) => synced(),
            // A watch that never starts must not block the shutdown.
            () = shutdown.clone() => {}
        }
    };
    tokio::select! {
        _ = async { futures::join!(reconciles, ready) } => {}
        () = optional_apis::discover(&client, installed) => {}
        () = secret_polling::poll(&client, &queues, &changed) => {}
        () = context.token_reviews.run(&scope, &context.watches, &queues, &changed) => {}
        () = context.shared_brokers.watch_lockouts(|queue| {
            if scope.contains(&queue.namespace) {
                // The receiver is gone when the controller has ended.
                let _ = changed.send(queue.object_ref());
            }
        }) => {}
        () = clean_up(&scope, &queues, &state) => {}
        () = shutdown_before_start(&queues, shutdown.clone()) => {}
    }
}

async fn wait_until_synced(queues: &Store<MessageQueueMeta>, watches: &Watches) {
    // Both fail only if the controller has ended.
    let result = futures::join!(queues.wait_until_ready(), watches.wait_until_ready());
    debug!(?result, "watches are in sync");
}

/// Resolves if shutdown comes before the cache has synced. The controller would otherwise wait forever for its first event.
async fn shutdown_before_start(queues: &Store<MessageQueueMeta>, shutdown: Shutdown) {
    tokio::select! {
        biased;
        _ = queues.wait_until_ready() => std::future::pending().await,
        () = shutdown => {}
    }
}

/// Ends the tasks of deleted MessageQueues, and drops their state. Never returns.
async fn clean_up(scope: &Scope, queues: &Store<MessageQueueMeta>, state: &State) {
    // Objects missing from an unsynced cache would look deleted. This fails only once the controller has stopped.
    if queues.wait_until_ready().await.is_err() {
        return std::future::pending().await;
    }
    let State { context, backoff } = state;
    loop {
        tokio::time::sleep(CLEANUP_PERIOD).await;
        context.scaling.retain(|queue| exists(queue, queues));
        context.declarations.retain(|queue| exists(queue, queues));
        context
            .shared_brokers
            .retain(|queue| !scope.contains(&queue.namespace) || exists(queue, queues));
        context.metrics.retain(|queue| exists(queue, queues));
        context.applied.retain(|queue| exists(queue, queues));
        context
            .operator_requests
            .retain(|queue| exists(queue, queues));
        backoff.retain(|queue| exists(queue, queues));
    }
}

fn exists(queue: &MessageQueueKey, queues: &Store<MessageQueueMeta>) -> bool {
    queues.get(&queue.object_ref()).is_some()
}

async fn run_reconcile(
    queue: Arc<MessageQueueMeta>,
    state: Arc<State>,
) -> Result<Action, ReconcileError> {
    let queue = MessageQueueKey::of(&*queue);
    let metrics = &state.context.metrics;
    let timer = metrics.reconcile_duration.start_timer();
    let reconcile = reconcile(&state.context, &queue);
    let result = tokio::time::timeout(RECONCILE_TIMEOUT, reconcile)
        .await
        .unwrap_or(Err(ReconcileError::Timeout {
            after: RECONCILE_TIMEOUT,
        }));
    timer.observe_duration();
    let label = match &result {
        Ok(reconciled) => reconciled.outcome.label(),
        Err(_) => "error",
    };
    metrics.record_reconcile(&queue, label);
    let reconciled = result?;
    state.backoff.succeeded(&queue);
    Ok(next_reconcile(&reconciled))
}

fn next_reconcile(reconciled: &Reconciled) -> Action {
    let period = match reconciled.outcome {
        Outcome::Settled | Outcome::Paused => RESYNC_PERIOD,
        Outcome::Progressing => PROGRESS_PERIOD,
        Outcome::Refused => REFUSED_PERIOD,
        Outcome::Gone => return Action::await_change(),
    };
    // A renewal that is still due was blocked by a refusal, so an immediate requeue would just spin.
    let due = reconciled
        .due_in
        .filter(|due| !due.is_zero())
        .unwrap_or(period);
    Action::requeue(jittered(period).min(due + DUE_MARGIN))
}

fn retry(queue: Arc<MessageQueueMeta>, error: &ReconcileError, state: Arc<State>) -> Action {
    let queue = MessageQueueKey::of(&*queue);
    let step = error.step();
    let errors = &state.context.metrics.reconcile_errors;
    errors.with_label_values(&[step]).inc();
    let delay = state.backoff.failed(&queue);
    warn!(object = %queue, step, %error, ?delay, "reconcile failed; retrying after a delay");
    Action::requeue(delay)
}

/// The MessageQueue that a broker pod or its volume claim belongs to.
fn labelled_queue(object: impl ResourceExt) -> Option<ObjectRef<MessageQueueMeta>> {
    let name = object.labels().get(QUEUE_LABEL)?;
    Some(ObjectRef::new(name).within(&object.namespace()?))
}
