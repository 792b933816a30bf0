//! A single reconcile: observe → validate → build → apply → prune → status → Events.
//!
//! Start reading at [`reconcile`]; the helpers follow in call order. Reconciles are level-triggered, so if one is interrupted the
//! next picks up from the cluster's state.

mod desired;
mod outcome;

use std::borrow::Cow;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use kube::runtime::events::Event;
use tracing::{debug, info, warn};

use crate::message_queue::aliases;
use crate::message_queue::apply::{ApplyError, Changes, Writer, write_error, write_status};
use crate::message_queue::auth::issuer_ca;
use crate::message_queue::context::{Context, consumer_statuses};
use crate::message_queue::events;
use crate::message_queue::managing_operator::OtherOperator;
use crate::message_queue::migrations;
use crate::message_queue::observe::{
    LocalState, ObserveError, Observed, ObservedTls, observe, observe_pod_refusal, observe_pods,
    observe_queue,
};
use crate::message_queue::replication::leaderless::{self, Leaderless};
use crate::message_queue::replication::{self, next_restart};
use crate::message_queue::resources::Objects;
use crate::message_queue::resources::owned::{Stage, is_controlled_by};
use crate::message_queue::resources::pod_disruption_budget::has_no_evictions;
use crate::message_queue::resources::service::pending_load_balancer;
use crate::message_queue::resources::stateful_set::tls_secret_of;
use crate::message_queue::status::{self, Problem, Reason, StatusInput, is_progressing};
use crate::message_queue::tls::cert_manager::Issuance;
use crate::message_queue::validate::{
    Plan, PlannedTls, Refusal, check_credential_owners, validate,
};
use crate::message_queue::volumes::expansion::{VolumeExpansion, expand_volume};
use crate::message_queue::volumes::retention::retain_volume;
use desired::{Desired, Preparation};
pub use outcome::{Outcome, ReconcileError, Reconciled};
use warren_client::BrokerApi;
use warren_crds::names::MessageQueueKey;
use warren_crds::{MessageQueue, MessageQueueStatus};

/// Requeue interval during a scale-down.
const SHRINK_PERIOD: Duration = Duration::from_secs(2);

/// Requeue interval while there is no leader. The brokers' diagnosis doesn't trigger a watch.
const LEADERLESS_PERIOD: Duration = Duration::from_secs(5);

/// Makes the objects in the cluster match the MessageQueue.
///
/// # Errors
/// See [`ReconcileError`]. The caller tries again later.
pub async fn reconcile(
    context: &Context,
    queue: &MessageQueueKey,
) -> Result<Reconciled, ReconcileError> {
    // Box each step: these futures hold whole objects and would overflow the stack.
    let Some(mut observed) = Box::pin(observe_cluster(context, queue)).await? else {
        context.stop_tasks(queue);
        return Ok(Reconciled {
            outcome: Outcome::Gone,
            due_in: None,
        });
    };
    if let Some(other) = Box::pin(find_other_operator(context, &observed)).await? {
        context.stop_tasks(queue);
        Box::pin(report_other_operator(context, &observed, &other)).await;
        return Ok(Reconciled {
            outcome: Outcome::Refused,
            due_in: None,
        });
    }
    let broker = replication::connect(&observed);
    if let Some(broker) = &broker {
        replication::observe_members(broker, &mut observed).await;
    }
    let result = if observed.queue.is_paused() {
        context.stop_tasks(queue);
        ApplyResult::unchanged(&observed)
    } else {
        Box::pin(apply_valid(context, broker.as_ref(), &mut observed)).await
    };
    match result.failure {
        // Transient error: retry without touching the status.
        Some(failure) if result.problem.is_none() && failure.omission().is_none() => Err(failure),
        _ => Box::pin(conclude(context, &observed, result)).await,
    }
}

/// Reads the MessageQueue and its objects. Returns `None` if the MessageQueue does not exist.
/// Errors that the user must solve are reported in the status or as an Event.
async fn observe_cluster(
    context: &Context,
    queue: &MessageQueueKey,
) -> Result<Option<Box<Observed>>, ReconcileError> {
    let found = match observe_queue(&context.client, queue).await {
        Ok(Some(found)) => found,
        Ok(None) => return Ok(None),
        Err(error) => {
            report_malformed(context, &error).await;
            return Err(error.into());
        }
    };
    let local = LocalState {
        cluster_domain: &context.settings.cluster_domain,
        apis: context.watches.apis.borrow().clone(),
        accepted_password: context.declarations.accepted_password(queue),
        now: Timestamp::now().as_second(),
    };
    match Box::pin(observe(&context.client, found.clone(), &local)).await {
        Ok(observed) => Ok(Some(Box::new(observed))),
        Err(error) => {
            Box::pin(report_unreadable(context, &found, &error)).await?;
            Err(error.into())
        }
    }
}

/// Validates the plan of the MessageQueue, and applies it or reports why it is refused.
async fn apply_valid(
    context: &Context,
    broker: Option<&BrokerApi>,
    observed: &mut Observed,
) -> ApplyResult {
    let mut plan = match Plan::new(observed, &context.settings) {
        Ok(plan) => plan,
        Err(refusal) => return ApplyResult::refused(observed, &refusal),
    };
    if let Err(refusal) = validate(&plan, observed) {
        return report_refusal(context, &plan, observed, &refusal).await;
    }
    // Remove members from the cluster before scaling down the StatefulSet.
    let kept_replicas = replication::update_members(broker, &mut plan, observed).await;
    let report = context.declarations.migration(&observed.queue);
    let aliases = Box::pin(aliases::apply(
        &context.client,
        &plan,
        &observed.migrations,
        report,
    ))
    .await;
    // Hold back a migration's cutover until the aliases can redirect clients.
    plan.alias_problem = aliases.problem.as_ref().map(|it| it.message.clone());
    let mut result = if plan.awaits_certificate() {
        Box::pin(request_certificate(context, &plan, observed)).await
    } else {
        Box::pin(apply(context, &plan, observed)).await
    };
    result.aliases_due_in = aliases.due_in;
    result.omission = result
        .omission
        .or(kept_replicas)
        .or(aliases.problem)
        .or_else(|| pending_load_balancer(observed.objects.client_service.as_ref()?));
    result
}

async fn report_malformed(context: &Context, error: &ObserveError) {
    if let ObserveError::Malformed { metadata, .. } = error {
        let event = events::malformed(&error.to_string());
        events::publish(&context.recorder, &events::regarding(metadata), &[event]).await;
    }
}

/// Reports a denied read in the status, since retrying won't fix it.
async fn report_unreadable(
    context: &Context,
    queue: &MessageQueue,
    error: &ObserveError,
) -> Result<(), ReconcileError> {
    if !error.is_rejection() {
        return Ok(());
    }
    let problem = Problem {
        reason: Reason::ReadFailed,
        message: format!(
            "{error}. Until the operator can read it, spec changes, repairs and certificate renewals are on hold for this MessageQueue"
        ),
    };
    let status = status::unreadable(queue, &problem, whole_second(Timestamp::now()));
    publish(context, queue, &status, &Changes::default()).await
}

async fn find_other_operator(
    context: &Context,
    observed: &Observed,
) -> Result<Option<OtherOperator>, ReconcileError> {
    let uid = observed.queue.uid().unwrap_or_default();
    let set = observed.objects.stateful_set.as_ref();
    let Some(set) = set.filter(|set| is_controlled_by(&set.metadata, &uid)) else {
        return Ok(None);
    };
    let name = &context.settings.operator_name;
    let now = Timestamp::now().as_second();
    context
        .operator_requests
        .other_operator(&context.client, set, name, now)
        .await
        .map_err(|error| {
            ReconcileError::Apply(write_error(
                "annotate",
                "StatefulSet",
                &set.name_any(),
                error,
            ))
        })
}

/// Reports through an Event only, because the other operator owns the status.
async fn report_other_operator(context: &Context, observed: &Observed, other: &OtherOperator) {
    if !other.is_asked {
        return;
    }
    let other = &other.name;
    let own = &context.settings.operator_name;
    warn!(object = %MessageQueueKey::of(&observed.queue), operator = other, "another operator manages the MessageQueue");
    let event = events::managed_by_other(other, own);
    let regarding = events::regarding(&observed.queue.metadata);
    events::publish(&context.recorder, &regarding, &[event]).await;
}

/// Requests the certificate from cert-manager and holds back the rollout until it is issued. New brokers can't start without it,
/// and running ones keep their current certificate.
async fn request_certificate(context: &Context, plan: &Plan, observed: &Observed) -> ApplyResult {
    let desired = Objects::build(plan);
    let mut result = ApplyResult {
        issuance: plan.tls.issuance().cloned(),
        ..ApplyResult::unchanged(observed)
    };
    if uses_same_certificate(&result, &desired) {
        // The Secret was deleted, but the broker still serves the certificate it loaded.
        apply_running(context, plan, observed, &mut result).await;
    } else {
        if result.stateful_set.as_ref().is_some_and(has_certificate) {
            // The running broker uses another certificate, whose CA is still in the trust bundle.
            context.scale_consumers(plan, observed);
        }
        let mut writer = writer(context, &plan.queue);
        let mut current = observed.objects.clone();
        let requested = writer.request_certificate(&desired, &mut current).await;
        result.failure = requested.err().map(ReconcileError::Certificate);
        result.changes = writer.into_changes();
    }
    if let Some(failure) = &result.failure {
        result.problem = failure.problem().or_else(|| failure.omission());
    }
    result
}

/// Applies all objects of the plan, and prunes those that it no longer needs.
async fn apply(context: &Context, plan: &Plan, observed: &Observed) -> ApplyResult {
    // Update the tasks first, so they keep working with the running broker even if a write fails.
    context.scale_consumers(plan, observed);
    context.declare(plan, observed);
    let mut result = ApplyResult {
        replicas: plan.pods(),
        tls: Some(plan.tls.clone()),
        issuance: plan.tls.issuance().cloned(),
        ..ApplyResult::unchanged(observed)
    };
    let mut writer = writer(context, &plan.queue);
    let applied = Box::pin(apply_objects(
        context,
        plan,
        observed,
        &mut writer,
        &mut result,
    ))
    .await;
    result.changes = writer.into_changes();
    if let Err(failure) = applied {
        result.problem = failure.problem().or(result.problem);
        result.omission = failure.omission().or(result.omission);
        result.failure = Some(failure);
    }
    result
}

/// Applies the prerequisites, then computes and applies the remaining objects. On error, `result` is partially filled.
async fn apply_objects(
    context: &Context,
    plan: &Plan,
    observed: &Observed,
    writer: &mut Writer<'_>,
    result: &mut ApplyResult,
) -> Result<(), ReconcileError> {
    let built = Objects::build(plan);
    let mut current = observed.objects.clone();
    // Renew certificates first, so that a later failure can't let them expire.
    writer
        .apply(Stage::Credentials, &built, &mut current)
        .await?;
    // Defer this error: an unreachable cert-manager webhook must not block the other writes.
    let requested = writer.request_certificate(&built, &mut current).await;
    result.overdue = None;
    result.expansion = expand_volume(writer, plan, observed).await?;
    if result.expansion.is_set_deleted {
        current.stateful_set = None;
    }
    writer.apply(Stage::Account, &built, &mut current).await?;

    let found = &observed.objects;
    let unready = found.stateful_set.as_ref().filter(|set| !is_ready(set));
    let drops_account = built.service_account.is_none() && found.service_account.is_some();
    let mut pods = Vec::new();
    if unready.is_some() || drops_account {
        pods = Box::pin(observe_pods(&context.client, &plan.queue, plan.pods())).await?;
    }
    let are_pods_refused = match unready {
        Some(set) if pods.is_empty() => observe_pod_refusal(&context.client, set).await.is_some(),
        _ => false,
    };
    let preparation = Preparation {
        expansion: &result.expansion,
        account_uid: current.service_account.as_ref().and_then(ResourceExt::uid),
        pods: &pods,
        are_pods_refused,
    };
    let desired = Desired::new(built, plan, observed, &preparation);
    result.kept_release = desired.kept_release;
    result.omission = desired.omission;

    let objects = &desired.objects;
    Box::pin(write_desired(
        context, plan, observed, objects, current, writer, result,
    ))
    .await?;
    requested.map_err(ReconcileError::Certificate)
}

/// Applies the `desired` objects in order, prunes the others, and restarts the next outdated pod.
async fn write_desired(
    context: &Context,
    plan: &Plan,
    observed: &Observed,
    desired: &Objects,
    mut current: Objects,
    writer: &mut Writer<'_>,
    result: &mut ApplyResult,
) -> Result<(), ReconcileError> {
    // Defer this error so that a rejected Service doesn't block broker repairs. Record it now, or an optional object's error
    // could mask it.
    let service = writer
        .apply(Stage::ClientService, desired, &mut current)
        .await
        .map_err(ReconcileError::Apply);
    result.problem = service.as_ref().err().and_then(ReconcileError::problem);
    writer.apply(Stage::Broker, desired, &mut current).await?;
    result.is_provisioned = current.client_service.is_some();
    result.stateful_set = current.stateful_set.clone();
    if let (Some(set), true) = (&mut result.stateful_set, result.expansion.is_set_deleted) {
        // The recreated StatefulSet has no status yet. It adopts the same pods, so reuse the old one.
        let old = observed.objects.stateful_set.as_ref();
        set.status = old.and_then(|set| set.status.clone());
    }
    let other_claims = observed.replication.iter().flat_map(|it| &it.claims);
    for claim in result.expansion.claim.iter().chain(other_claims) {
        retain_volume(writer, plan, claim).await?;
    }
    adopt_certificate(writer, plan, observed).await?;

    // Prune only after applying the StatefulSet: pods of the previous template need these objects to start.
    let mut leftovers = context
        .watches
        .leftovers(&plan.owner.uid, &plan.queue.namespace, desired);
    leftovers.retain(|it| it.kind() != "Service" || !plan.spec.service.aliases.contains(&it.name));
    writer
        .prune(&leftovers)
        .await
        .map_err(ReconcileError::Prune)?;
    writer
        .apply(Stage::Monitoring, desired, &mut current)
        .await
        .map_err(ReconcileError::Monitoring)?;
    let budget = current.disruption_budget.as_ref();
    let may_restart = !plan.spec.has_disruption_budget() || budget.is_some_and(has_no_evictions);
    if let Some(set) = &result.stateful_set
        && let Some(pod) = next_restart(observed, set)
        && may_restart
    {
        writer.restart_pod(pod).await?;
    }
    writer
        .apply(Stage::Route, desired, &mut current)
        .await
        .map_err(ReconcileError::Route)?;
    service
}

/// Adds an owner reference to cert-manager's Secret, so that it is garbage-collected with the MessageQueue.
async fn adopt_certificate(
    writer: &mut Writer<'_>,
    plan: &Plan,
    observed: &Observed,
) -> Result<(), ApplyError> {
    match (plan.tls.issuance(), &observed.tls) {
        (
            Some(_),
            ObservedTls::Secret {
                secret: Some(secret),
                ..
            },
        ) => writer.adopt(secret, &plan.owner).await,
        _ => Ok(()),
    }
}

/// Reports why the spec is refused. All objects stay as they are, except those of
/// [`apply_running`].
async fn report_refusal(
    context: &Context,
    plan: &Plan,
    observed: &Observed,
    refusal: &Refusal,
) -> ApplyResult {
    let mut result = ApplyResult::refused(observed, refusal);
    if uses_same_certificate(&result, &Objects::build(plan)) {
        apply_running(context, plan, observed, &mut result).await;
    }
    result
}

/// Keeps renewing certificates and scaling consumers while the rest of the spec can't be applied.
async fn apply_running(
    context: &Context,
    plan: &Plan,
    observed: &Observed,
    result: &mut ApplyResult,
) {
    context.scale_consumers(plan, observed);
    let desired = Objects::build(plan);
    let mut current = observed.objects.clone();
    if check_credential_owners(&desired, &current).is_err() {
        return;
    }
    let mut writer = writer(context, &plan.queue);
    let applied = writer
        .apply(Stage::Credentials, &desired, &mut current)
        .await;
    match applied {
        Ok(()) => {
            result.overdue = None;
            context.update_declaration_endpoint(plan, observed);
            let requested = writer.request_certificate(&desired, &mut current).await;
            result.failure = requested.err().map(ReconcileError::Certificate);
        }
        Err(failure) => result.failure = Some(ReconcileError::Apply(failure)),
    }
    result.changes = writer.into_changes();
}

fn writer<'a>(context: &'a Context, queue: &'a MessageQueueKey) -> Writer<'a> {
    Writer::new(&context.client, &context.metrics, &context.applied, queue)
}

fn has_certificate(set: &StatefulSet) -> bool {
    tls_secret_of(set).is_some()
}

/// Returns whether the running brokers mount the desired certificate, or TLS is disabled for both.
fn uses_same_certificate(result: &ApplyResult, desired: &Objects) -> bool {
    match (&result.stateful_set, &desired.stateful_set) {
        (Some(running), Some(desired)) => tls_secret_of(running) == tls_secret_of(desired),
        _ => false,
    }
}

/// Writes the status and publishes Events.
async fn conclude(
    context: &Context,
    observed: &Observed,
    result: ApplyResult,
) -> Result<Reconciled, ReconcileError> {
    let queue = &observed.queue;
    let leaderless = match &observed.replication {
        Some(replication) if replication.members.is_none() => {
            Box::pin(leaderless::read(
                &MessageQueueKey::of(queue),
                &replication.pods,
            ))
            .await
        }
        _ => None,
    };
    let status = compute_status(context, observed, &result, leaderless.as_ref()).await?;
    log_changes(&result.changes);
    // Publish even after a failure, so that the status explains it.
    publish(context, queue, &status, &result.changes).await?;
    let report = context.declarations.migration(queue);
    let now = whole_second(Timestamp::now());
    Box::pin(migrations::write_statuses(
        &context.client,
        &context.metrics,
        &observed.migrations,
        report.as_ref(),
        now,
    ))
    .await
    .map_err(ReconcileError::Status)?;
    let outcome = match result.failure {
        Some(failure) => return Err(failure),
        None if queue.is_paused() => Outcome::Paused,
        None if result.problem.is_some() => Outcome::Refused,
        None if is_progressing(&status) => Outcome::Progressing,
        None => Outcome::Settled,
    };
    let certificates = match &result.tls {
        Some(PlannedTls::Managed(certificates)) => Some(certificates.due_in),
        _ => None,
    };
    let replication = observed.replication.as_ref();
    let node_certificates = replication.map(|it| it.certificates.due_in);
    let requested = queue.spec.replicas;
    let shrinking = (0 < requested && requested < result.replicas).then_some(SHRINK_PERIOD);
    // A standby is expected to have no leader until it is promoted.
    let is_standby = queue
        .spec
        .standby_of
        .as_ref()
        .is_some_and(|it| !it.is_promoted());
    let election = (leaderless.is_some() && !is_standby).then_some(LEADERLESS_PERIOD);
    let password = observed.default_user.due_in(Timestamp::now().as_second());
    Ok(Reconciled {
        outcome,
        due_in: certificates
            .into_iter()
            .chain(node_certificates)
            .chain(shrinking)
            .chain(election)
            .chain(password)
            .chain(result.aliases_due_in)
            .min(),
    })
}

/// Computes the status. Pods are only read for a replicated or unready StatefulSet.
async fn compute_status(
    context: &Context,
    observed: &Observed,
    result: &ApplyResult,
    leaderless: Option<&Leaderless>,
) -> Result<MessageQueueStatus, ReconcileError> {
    let queue = &observed.queue;
    let pods = match &result.stateful_set {
        Some(set) if !is_ready(set) || observed.replication.is_some() => {
            observe_pods(
                &context.client,
                &MessageQueueKey::of(queue),
                result.replicas,
            )
            .await?
        }
        _ => Vec::new(),
    };
    let has_missing_pod = pods.len() < usize::try_from(result.replicas).unwrap_or_default();
    let pod_refusal = match &result.stateful_set {
        Some(set) if has_missing_pod && !is_ready(set) => {
            observe_pod_refusal(&context.client, set).await
        }
        _ => None,
    };
    Ok(status::compute(&StatusInput {
        queue,
        replicas: result.replicas,
        members: observed
            .replication
            .as_ref()
            .map(|it| it.members.as_deref().unwrap_or_default()),
        leaderless,
        stateful_set: result.stateful_set.as_ref(),
        pods: &pods,
        pod_refusal: pod_refusal.as_deref(),
        alarms: context.declarations.alarms(queue),
        broker_problems: context.declarations.problems(queue),
        deleted_migration: context
            .declarations
            .migration(queue)
            .filter(|it| it.revision.is_none())
            .and_then(|it| it.problem),
        backup: context.declarations.backup(queue),
        expansion: &result.expansion,
        kept_release: result.kept_release.as_deref(),
        problem: result.problem.clone(),
        omission: result.omission.clone(),
        overdue: result.overdue,
        tls: result.tls.as_ref(),
        issuance: result.issuance.as_ref(),
        declarations: context.declarations.status(queue).as_ref(),
        token_reviews: context.token_reviews.permission_of(queue),
        issuers: issuer_ca::problems(&queue.spec.auth.oauth, &observed.issuer_config_maps),
        consumers: context.scaling.statuses(queue, consumer_statuses(observed)),
        locked_out: context
            .shared_brokers
            .locked_out(&MessageQueueKey::of(queue)),
        is_provisioned: result.is_provisioned,
        now: whole_second(Timestamp::now()),
    }))
}

fn log_changes(changes: &Changes) {
    if *changes == Changes::default() {
        debug!("all objects are up to date");
        return;
    }
    let Changes {
        created,
        updated,
        deleted,
        restarted,
    } = changes;
    info!(?created, ?updated, ?deleted, ?restarted, "objects written");
}

/// Writes the status, and publishes Events for its changes and for those of objects.
async fn publish(
    context: &Context,
    queue: &MessageQueue,
    status: &MessageQueueStatus,
    changes: &Changes,
) -> Result<(), ReconcileError> {
    let client = &context.client;
    let metrics = &context.metrics;
    let mut status = Cow::Borrowed(status);
    let mut written = write_status(client, metrics, queue, &status, &[]).await;
    // An outdated CRD rejects new status fields. Retry without them.
    let fields = written.as_ref().err().map(ApplyError::undeclared_fields);
    if let Some(fields) = fields.filter(|fields| !fields.is_empty()) {
        let now = whole_second(Timestamp::now());
        status = Cow::Owned(status::outdated_definition(queue, &status, &fields, now));
        written = write_status(client, metrics, queue, &status, &fields).await;
    }
    let mut events = events::for_changes(changes);
    match written {
        // Emit status Events only after a successful write, or the next reconcile would repeat them.
        Ok(()) => events.extend(status_events(context, queue, &status)),
        Err(error) if error.is_conflict() => {
            debug!(
                "skipping the status update because the MessageQueue changed; the next reconcile will write it"
            );
        }
        Err(error) => return Err(ReconcileError::Status(error)),
    }
    let regarding = events::regarding(&queue.metadata);
    events::publish(&context.recorder, &regarding, &events).await;
    Ok(())
}

/// Events for changes of the status, in the broker, and of the number of pods.
fn status_events(
    context: &Context,
    queue: &MessageQueue,
    status: &MessageQueueStatus,
) -> Vec<Event> {
    let mut events = events::for_status(queue.status.as_ref(), status);
    events.extend(events::for_placement(queue, status));
    events.extend(events::for_declarations(
        &context.declarations.take_changes(queue),
    ));
    events.extend(events::for_scaling(&context.scaling.take_changes(queue)));
    events
}

fn is_ready(set: &StatefulSet) -> bool {
    let replicas = set.spec.as_ref().and_then(|spec| spec.replicas);
    let status = set.status.as_ref();
    replicas == status.map(|status| status.ready_replicas.unwrap_or(0))
}

/// Kubernetes stores times of conditions in whole seconds.
fn whole_second(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

/// Result of the writes of one reconcile, from which its status is computed.
struct ApplyResult {
    /// The StatefulSet, if it belongs to the MessageQueue.
    stateful_set: Option<StatefulSet>,
    /// Number of broker pods that the MessageQueue needs now.
    replicas: i32,
    expansion: VolumeExpansion,
    /// The earlier release whose pod template and configuration were kept, if any.
    kept_release: Option<String>,
    changes: Changes,
    /// True once the Services and the default user's Secret exist.
    is_provisioned: bool,
    /// Encryption of connections, if it is known.
    tls: Option<PlannedTls>,
    /// State of the certificate, if cert-manager issues it.
    issuance: Option<Issuance>,
    /// Expiry of a certificate whose renewal is overdue, as Unix time.
    overdue: Option<i64>,
    /// Reason why the spec is not applied.
    problem: Option<Problem>,
    /// Reason why an optional object is not applied.
    omission: Option<Problem>,
    failure: Option<ReconcileError>,
    /// Time until the next check of the aliases.
    aliases_due_in: Option<Duration>,
}

impl ApplyResult {
    /// The result of a reconcile that writes no objects.
    fn unchanged(observed: &Observed) -> Self {
        let uid = observed.queue.uid().unwrap_or_default();
        let objects = &observed.objects;
        Self {
            stateful_set: objects
                .stateful_set
                .clone()
                .filter(|set| is_controlled_by(&set.metadata, &uid)),
            replicas: observed.queue.spec.replicas,
            expansion: VolumeExpansion {
                claim: observed.volume_claim.clone(),
                ..VolumeExpansion::default()
            },
            kept_release: None,
            changes: Changes::default(),
            is_provisioned: objects
                .default_user
                .as_ref()
                .is_some_and(|secret| is_controlled_by(&secret.metadata, &uid))
                && objects
                    .client_service
                    .as_ref()
                    .is_some_and(|service| is_controlled_by(&service.metadata, &uid)),
            tls: None,
            issuance: None,
            overdue: overdue_certificate(observed),
            problem: None,
            omission: None,
            failure: None,
            aliases_due_in: None,
        }
    }

    /// The result for a spec that the operator does not apply.
    fn refused(observed: &Observed, refusal: &Refusal) -> Self {
        Self {
            problem: Some(Problem {
                reason: refusal.reason(),
                message: refusal.to_string(),
            }),
            ..Self::unchanged(observed)
        }
    }
}

/// Expiry of the certificate that the brokers use, if its renewal is overdue.
fn overdue_certificate(observed: &Observed) -> Option<i64> {
    let ObservedTls::Managed(certificates) = &observed.tls else {
        return None;
    };
    let secret = observed.objects.tls_secret.as_ref()?.name_any();
    let used = tls_secret_of(observed.objects.stateful_set.as_ref()?)?;
    if used != secret {
        return None;
    }
    certificates.overdue
}
