//! Watches MessageQueues and their objects, and reconciles each MessageQueue that may have changed.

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
use warren_crds::QueueMeta;
use warren_crds::names::{QUEUE_LABEL, QueueRef};

/// Concurrent reconciles of one controller.
const CONCURRENCY_MAX: u16 = 16;

/// Time until a settled MessageQueue is reconciled again without a change.
const RESYNC_PERIOD: Duration = Duration::from_secs(300);

/// Time until a MessageQueue is reconciled again while the cluster works on a change. Not every
/// state change reaches a watch.
const PROGRESS_PERIOD: Duration = Duration::from_secs(15);

/// Time until a refused MessageQueue is reconciled again. The cause may be an object that is not
/// watched.
const REFUSED_PERIOD: Duration = Duration::from_secs(30);

/// Delay after the due time of a certificate or password, because due times are whole seconds.
const DUE_MARGIN: Duration = Duration::from_secs(1);

/// Time between two checks for deleted MessageQueues, whose tasks must end. No watch reports a
/// deletion.
const CLEANUP_PERIOD: Duration = Duration::from_secs(5);

/// Limit for one reconcile. An API server that does not respond must not block the other
/// MessageQueues for longer.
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
    /// Targets that the consumers of all MessageQueues and Queues scale.
    pub claims: Claims,
    /// Right of brokers to use the TokenReview API.
    pub token_reviews: TokenReviews,
    /// Settings that apply to all MessageQueues.
    pub settings: Settings,
}

/// State that all reconciles of one controller share.
struct State {
    context: Context,
    backoff: Backoff<QueueRef>,
}

/// Runs a controller until `shutdown`, and lets running reconciles finish. Calls `synced` when the
/// watches know the existing objects.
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
    // Requests for reconciles that no watch causes.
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
                    .with_claims(claims),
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
                warn!(%error, "a watch was interrupted and starts again");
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

/// Waits until the watches know all MessageQueues and their objects.
async fn wait_until_synced(queues: &Store<QueueMeta>, watches: &Watches) {
    // Both fail only if the controller has ended.
    let result = futures::join!(queues.wait_until_ready(), watches.wait_until_ready());
    debug!(?result, "watches are in sync");
}

/// Resolves at a shutdown before the first reconcile. The controller would wait for its first watch
/// event for ever.
async fn shutdown_before_start(queues: &Store<QueueMeta>, shutdown: Shutdown) {
    tokio::select! {
        biased;
        _ = queues.wait_until_ready() => std::future::pending().await,
        () = shutdown => {}
    }
}

/// Ends the tasks of deleted MessageQueues, and drops their state. Never returns.
async fn clean_up(scope: &Scope, queues: &Store<QueueMeta>, state: &State) {
    // An incomplete store would look like deletions. The writer is gone only if the controller has
    // ended.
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

fn exists(queue: &QueueRef, queues: &Store<QueueMeta>) -> bool {
    queues.get(&queue.object_ref()).is_some()
}

async fn run_reconcile(queue: Arc<QueueMeta>, state: Arc<State>) -> Result<Action, ReconcileError> {
    let queue = QueueRef::of(&*queue);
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
    // If a renewal is due now, a refusal has prevented it. Another attempt at once would fail too.
    let due = reconciled
        .due_in
        .filter(|due| !due.is_zero())
        .unwrap_or(period);
    Action::requeue(jittered(period).min(due + DUE_MARGIN))
}

fn retry(queue: Arc<QueueMeta>, error: &ReconcileError, state: Arc<State>) -> Action {
    let queue = QueueRef::of(&*queue);
    let step = error.step();
    let errors = &state.context.metrics.reconcile_errors;
    errors.with_label_values(&[step]).inc();
    let delay = state.backoff.failed(&queue);
    warn!(object = %queue, step, %error, ?delay, "reconcile failed; trying again after the delay");
    Action::requeue(delay)
}

/// The MessageQueue that a broker pod or its volume claim belongs to.
fn labelled_queue(object: impl ResourceExt) -> Option<ObjectRef<QueueMeta>> {
    let name = object.labels().get(QUEUE_LABEL)?;
    Some(ObjectRef::new(name).within(&object.namespace()?))
}
