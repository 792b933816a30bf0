//! One reconcile of a tenant: finalizers, then the broker, then the statuses.
//!
//! The broker is synchronized at once when a specification changes, and otherwise at least once a minute. While its topology
//! is unchanged, that check costs four calls.

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;
use kube::core::PartialObjectMeta;
use kube::{Api, Resource, ResourceExt};
use tokio::time::Instant;
use tracing::{debug, info, warn};
use warren_client::BrokerError;
use warren_crds::{DeletionPolicy, MessageQueue};

use super::health::{MigrationRole, VhostHealth, queue_depths};
use super::hold::{Hold, has_departing_object};
use super::pending_move::PendingMove;
use super::placement::Migration;
use super::plan::{TenantPlan, admit};
use super::status::{Reason, Verdict, previous_state};
use super::status_writer::{Findings, Outcome, StatusWriter};
use super::{Tenant, TenantInput, TenantsOptions, ca, finalizer};
use crate::declarations::object::BrokerObject;
use crate::declarations::sync::namespace::{
    DesiredNamespace, NamespaceSync, OWNER_TAG, VhostOwner,
};
use crate::declarations::sync::{SyncCache, SyncReport};
use crate::message_queue::events;
use crate::message_queue::shared_brokers::SharedBroker;
use crate::platform::api_server::{REQUEST_TIMEOUT, error_message, with_timeout};
use crate::platform::backoff::jittered;
use crate::scaling::tasks::{ScalingSpec, ScalingTasks, declared_queues};

/// Longest time between two checks.
const CHECK_PERIOD: Duration = Duration::from_secs(55);

/// Time between two checks while the tenant is part of a migration.
const MIGRATION_CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Time until the next check while the tenant waits for something that no watch reports.
const RECHECK_PERIOD: Duration = Duration::from_secs(5);

/// Duration of an outage after which the statuses of unchanged objects report it.
const OUTAGE_GRACE: Duration = Duration::from_secs(30);

/// Why a reconcile failed. The controller retries it.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error("a request to the API server failed: {}", error_message(.0))]
    ApiServer(#[from] kube::Error),
    #[error(
        "cannot declare queues or scale consumers while the MessageQueue is paused or has no broker yet"
    )]
    Unmanaged,
}

impl SyncError {
    /// Returns whether the tenant is only waiting for its broker, which is not worth a log line.
    pub(super) fn is_expected(&self) -> bool {
        matches!(self, Self::Broker(BrokerError::NotReady) | Self::Unmanaged)
    }
}

/// The state at the last clean sync. While it is unchanged, the next sync can be skipped.
#[derive(PartialEq)]
struct Synced {
    topology_version: String,
    message_queue_uid: String,
    namespace_uid: String,
    desired: DesiredNamespace,
}

/// Reconciles one tenant, and remembers what lets later reconciles skip work.
pub(super) struct Reconciler {
    options: TenantsOptions,
    tenant: Tenant,
    scaling: Arc<ScalingTasks>,
    statuses: StatusWriter,
    cache: SyncCache,
    synced: Option<Synced>,
    /// The input of the last synchronization and its outcome, unless it failed.
    last: Option<(Arc<TenantInput>, Outcome)>,
    findings: Findings,
    /// The inherited objects that the last Event reported.
    inherited: Vec<BrokerObject>,
    next_check: Instant,
    /// Time of the first of consecutive errors.
    failing_since: Option<Instant>,
}

impl Reconciler {
    pub(super) fn new(options: TenantsOptions, tenant: Tenant, scaling: Arc<ScalingTasks>) -> Self {
        Self {
            statuses: StatusWriter::new(options.clone(), tenant.clone(), scaling.clone()),
            options,
            tenant,
            scaling,
            cache: SyncCache::default(),
            synced: None,
            last: None,
            findings: Findings::default(),
            inherited: Vec::new(),
            next_check: Instant::now(),
            failing_since: None,
        }
    }

    /// Returns the time until the next reconcile, or `None` if neither Kubernetes nor the broker has objects of the tenant.
    pub(super) async fn reconcile(
        &mut self,
        input: &Arc<TenantInput>,
    ) -> Result<Option<Duration>, SyncError> {
        // This needs no ready broker, so a change of the policy always takes effect.
        let mut finalized = Ok(());
        for queue in &input.queues {
            let deletes = queue.spec.deletion_policy == DeletionPolicy::Delete;
            if !deletes || input.broker.is_some() {
                finalized =
                    finalized.and(finalizer::set(&self.options.client, queue, deletes).await);
            }
        }
        // Most triggers are status changes, which don't concern the broker.
        let outcome = match self.last.take() {
            Some((last, outcome))
                if input.has_same_specs(&last) && Instant::now() < self.next_check =>
            {
                outcome
            }
            _ => self.synchronize(input).await?,
        };
        // Without a MessageQueue there are no messages to delete, and the operator may be uninstalled next.
        let is_gone = matches!(&outcome, Outcome::Refused(verdict) if verdict.reason == Reason::MessageQueueMissing);
        let orphans = input.queues.iter().filter(|_| is_gone);
        let released: Vec<_> = input.deleting.iter().chain(orphans).collect();
        for queue in released {
            finalized = finalized.and(finalizer::set(&self.options.client, queue, false).await);
        }
        if matches!(outcome, Outcome::Finished) {
            finalized?;
            return Ok(None);
        }
        let written = self.statuses.write(input, &outcome, &self.findings).await;
        self.last = Some((input.clone(), outcome));
        finalized.and(written)?;
        Ok(Some(self.next_check.duration_since(Instant::now())))
    }

    /// Synchronizes the broker, and sets the time of the next check. A failure is also written to the statuses.
    async fn synchronize(&mut self, input: &TenantInput) -> Result<Outcome, SyncError> {
        let now = Instant::now();
        self.next_check = now + jittered(CHECK_PERIOD);
        let error = match self.try_synchronize(input).await {
            Ok(outcome) => {
                self.failing_since = None;
                let is_locked_out = matches!(&outcome, Outcome::Refused(verdict) if verdict.reason == Reason::VirtualHostTaken);
                let Tenant { queue, namespace } = &self.tenant;
                self.options
                    .brokers
                    .set_locked_out(queue, namespace, is_locked_out);
                return Ok(outcome);
            }
            Err(error) => error,
        };
        let is_lasting = self.failing_since.get_or_insert(now).elapsed() >= OUTAGE_GRACE;
        let mut outcome = Outcome::Unavailable {
            message: format!("MessageQueue {}: {error}", self.tenant.queue),
            is_lasting,
        };
        // Flag the tenant as not ready: an error that affects only this tenant wouldn't trigger any broker alert.
        if is_lasting
            && matches!(error, SyncError::Broker(_))
            && let Err(error) = self.check_health(input, &mut outcome).await
        {
            debug!(tenant = %self.tenant, %error, "failed to mark the namespace's objects as not ready");
        }
        self.statuses.write(input, &outcome, &self.findings).await?;
        Err(error)
    }

    async fn try_synchronize(&mut self, input: &TenantInput) -> Result<Outcome, SyncError> {
        let mut outcome = self.apply(input).await?;
        self.check_health(input, &mut outcome).await?;
        Ok(outcome)
    }

    /// Declares the tenant's objects, or ends its access.
    async fn apply(&mut self, input: &TenantInput) -> Result<Outcome, SyncError> {
        let Some(broker) = &input.broker else {
            self.scaling.remove(&self.tenant.key());
            return self.without_broker(input).await;
        };
        if input.is_empty() {
            self.scaling.remove(&self.tenant.key());
        }
        if input.has_left() {
            return match self.check_migration(broker, input).await? {
                Break(hold) => Ok(Outcome::Held(hold)),
                Continue(_) => self.release(broker, input).await,
            };
        }
        // Bypass the cache, which could still hold the UID of a deleted namespace with the same name.
        let namespaces: Api<Namespace> = Api::all(self.options.client.clone());
        let namespace = namespaces.get_metadata(&self.tenant.namespace);
        let namespace = with_timeout(REQUEST_TIMEOUT, namespace).await?;
        let uid = namespace.uid().unwrap_or_default();
        let admission = admit(&self.tenant, &broker.settings, namespace.labels());
        // Copy the CA early: the kubelet takes up to a minute to mount a new ConfigMap in a running pod.
        let ca_problem = match admission {
            Ok(()) => self.copy_ca(broker, input).await,
            Err(_) => None,
        };
        let role = match self.check_migration(broker, input).await? {
            Break(hold) => return Ok(Outcome::Held(hold)),
            Continue(role) => role,
        };
        if input.is_empty() {
            return self.release(broker, input).await;
        }
        if let Err(verdict) = admission {
            return self.refuse(broker, uid, verdict).await;
        }
        let mut plan = TenantPlan::new(&self.tenant, &broker.settings, input);
        if role.is_some() {
            // A migration may still move these messages, in either direction.
            plan.desired.deleted.clear();
        }
        if input
            .migration
            .as_ref()
            .is_some_and(Migration::is_backlog_late)
        {
            // A retained queue looks empty until its backlog arrives, and would be deleted along with its policy and bindings.
            plan.desired.keeps_topology = true;
        }
        plan.desired.home = home_uid(&self.options, &self.tenant).await?;
        let report = match self.declare(broker, uid.clone(), &plan).await? {
            Ok(report) => report,
            Err(verdict) => return self.refuse(broker, uid, verdict).await,
        };
        self.report_retained(&report.retained).await;
        self.scale(broker, &plan, input);
        let mut verdicts = plan.verdicts(&report);
        if let Some(problem) = ca_problem {
            let verdict = Verdict::accepted(Reason::CACopyFailed, problem);
            replace_ready(&mut verdicts, &input.accesses, &verdict);
        }
        self.check_service_accounts(input, &mut verdicts).await?;
        Ok(Outcome::Applied(verdicts))
    }

    /// Breaks if a migration has put the tenant on hold. Otherwise continues with the virtual host's role in the migration, if
    /// any.
    async fn check_migration(
        &mut self,
        broker: &SharedBroker,
        input: &TenantInput,
    ) -> Result<ControlFlow<Hold, Option<MigrationRole>>, BrokerError> {
        // Without a ready broker, the reconcile only writes statuses.
        if broker.settings.endpoint.is_none() {
            return Ok(Continue(None));
        }
        let api = broker.api()?;
        let vhost = VhostHealth::read(&api, &self.tenant.namespace).await?;
        let Some(hold) = Hold::of(&self.tenant, input, &vhost) else {
            return Ok(Continue(vhost.migration_role()));
        };
        self.scaling.remove(&self.tenant.key());
        self.synced = None;
        if !input.is_empty() {
            self.retry_soon();
        }
        if hold == Hold::Abandoned {
            let namespace = &self.tenant.namespace;
            let mut sync =
                NamespaceSync::new(&api, &broker.settings.uid, namespace, &mut self.cache);
            sync.revoke().await?;
            log_changes(&self.tenant, &sync.into_report());
        }
        Ok(Break(hold))
    }

    /// Reports QueueAccesses whose ServiceAccount does not exist.
    async fn check_service_accounts(
        &mut self,
        input: &TenantInput,
        verdicts: &mut HashMap<String, Verdict>,
    ) -> Result<(), kube::Error> {
        let api: Api<ServiceAccount> =
            Api::namespaced(self.options.client.clone(), &self.tenant.namespace);
        let names: BTreeSet<&String> = input
            .accesses
            .iter()
            .map(|it| &it.spec.service_account)
            .collect();
        for name in names {
            if with_timeout(REQUEST_TIMEOUT, api.get_metadata_opt(name))
                .await?
                .is_some()
            {
                continue;
            }
            let mut accesses = input.accesses.clone();
            accesses.retain(|access| access.spec.service_account == *name);
            let message = format!(
                "ServiceAccount {name} does not exist in this namespace: create it, or correct the name"
            );
            replace_ready(
                verdicts,
                &accesses,
                &Verdict::accepted(Reason::ServiceAccountMissing, message),
            );
            // The ServiceAccount is usually applied with the same manifest, and we don't watch those.
            if accesses.iter().any(|access| is_recent(access.meta())) {
                self.retry_soon();
            }
        }
        Ok(())
    }

    /// Records in the broker whether the tenant's objects are ready, and adds the limits that it has reached to their verdicts.
    async fn check_health(
        &mut self,
        input: &TenantInput,
        outcome: &mut Outcome,
    ) -> Result<(), SyncError> {
        let Some(broker) = input
            .broker
            .as_ref()
            .filter(|it| it.settings.endpoint.is_some())
        else {
            return Ok(());
        };
        let api = broker.api()?;
        let health = VhostHealth::read(&api, &self.tenant.namespace).await?;
        let Outcome::Applied(verdicts) = outcome else {
            return Ok(health.record_readiness(&api, input.is_empty()).await?);
        };
        if !input.queues.is_empty() {
            self.findings.depths = queue_depths(&api, &self.tenant.namespace).await;
        }
        for queue in &input.queues {
            if let Some(verdict) = health.of_queue(queue, &broker.settings.limits) {
                replace_ready(verdicts, std::slice::from_ref(queue), &verdict);
            }
        }
        if let Some(verdict) = health.of_access(&input.queues) {
            replace_ready(verdicts, &input.accesses, &verdict);
        }
        let mut pending = PendingMove::default();
        if let Some(migration) = &input.migration {
            pending = PendingMove::read(&self.options.client, &self.tenant, migration).await?;
            // We don't watch the migration's progress, so poll.
            self.next_check = self.next_check.min(Instant::now() + MIGRATION_CHECK_PERIOD);
        }
        pending.report(&self.tenant, input.locations(), verdicts);
        let is_ready = verdicts.values().all(Verdict::is_ready);
        Ok(health.record_readiness(&api, is_ready).await?)
    }

    /// Handles a MessageQueue that is missing, paused, or not reconciled yet.
    async fn without_broker(&self, input: &TenantInput) -> Result<Outcome, SyncError> {
        if input.is_empty() && input.deleting.is_empty() {
            return Ok(finished_if(true, input));
        }
        let queue = &self.tenant.queue;
        let missing =
            |message| Outcome::Refused(Verdict::refused(Reason::MessageQueueMissing, message));
        if !self
            .options
            .scopes
            .iter()
            .any(|it| it.contains(&queue.namespace))
        {
            return Ok(missing(format!(
                "the operator for this namespace does not watch the namespace of MessageQueue {queue}: add that namespace to \
                 watchNamespaces"
            )));
        }
        let api: Api<MessageQueue> = Api::namespaced(self.options.client.clone(), &queue.namespace);
        let found = with_timeout(REQUEST_TIMEOUT, api.get_metadata_opt(&queue.name)).await?;
        match found {
            None if has_departing_object(&self.tenant, input) => Ok(Outcome::Held(Hold::Departed)),
            None => Ok(missing(format!("MessageQueue {queue} does not exist"))),
            Some(_) => Err(SyncError::Unmanaged),
        }
    }

    /// Deletes the objects of a tenant without Queues and QueueAccesses.
    async fn release(
        &mut self,
        broker: &SharedBroker,
        input: &TenantInput,
    ) -> Result<Outcome, SyncError> {
        let api = broker.api()?;
        let mut sync = NamespaceSync::new(
            &api,
            &broker.settings.uid,
            &self.tenant.namespace,
            &mut self.cache,
        );
        let owner = sync.owner().await?;
        let is_finished = match owner {
            VhostOwner::Other => sync.revoke().await.map(|()| true)?,
            VhostOwner::None | VhostOwner::Namespace(_) => {
                sync.release(&input.deleted_stores()).await?
            }
        };
        if !is_finished || sync.has_inherited_users() {
            let namespace = find_namespace(&self.options, &self.tenant.namespace).await?;
            let namespace =
                namespace.filter(|it| owner == VhostOwner::Namespace(it.uid().unwrap_or_default()));
            // Inherited users must not let in a namespace that could not create a QueueAccess.
            let is_admitted = namespace
                .as_ref()
                .is_some_and(|it| admit(&self.tenant, &broker.settings, it.labels()).is_ok());
            if sync.has_inherited_users() && !is_admitted {
                sync.revoke_users().await?;
            }
            // After a restore in another cluster, the namespace may not exist yet. One deleted in this cluster is gone for good.
            if namespace.is_none()
                && !sync
                    .is_from_elsewhere(&home_uid(&self.options, &self.tenant).await?)
                    .await?
            {
                sync.lock_out().await?;
            }
        }
        let report = sync.into_report();
        log_changes(&self.tenant, &report);
        self.report_inherited(broker, &report.inherited).await;
        self.report_retained(&report.retained).await;
        Ok(finished_if(is_finished, input))
    }

    /// Logs the inherited objects and publishes an Event of the MessageQueue, if they have changed.
    async fn report_inherited(&mut self, broker: &SharedBroker, objects: &[BrokerObject]) {
        if self.inherited == objects {
            return;
        }
        self.inherited = objects.to_vec();
        if objects.is_empty() {
            return;
        }
        let inherited: Vec<String> = objects.iter().map(ToString::to_string).collect();
        warn!(tenant = %self.tenant, ?inherited, "keeping a namespace's objects that were declared only for an earlier MessageQueue");
        let regarding = events::regarding(&ObjectMeta {
            namespace: Some(self.tenant.queue.namespace.clone()),
            name: Some(self.tenant.queue.name.clone()),
            uid: Some(broker.settings.uid.clone()),
            ..ObjectMeta::default()
        });
        let event = events::inherited(&self.tenant.namespace, &inherited);
        events::publish(&self.options.recorder, &regarding, &[event]).await;
    }

    /// Remembers the retained queues for the statuses, and publishes an Event in the tenant's namespace if there are new ones.
    async fn report_retained(&mut self, queues: &[String]) {
        let mut queues = queues.to_vec();
        queues.sort();
        let has_new = queues.iter().any(|it| !self.findings.retained.contains(it));
        if has_new {
            // Attach the Event to the tenant's key: the Queue is gone, and there may be no other object.
            let key = self.tenant.key();
            let regarding = events::regarding(&ObjectMeta {
                namespace: Some(key.namespace),
                name: Some(key.name),
                ..ObjectMeta::default()
            });
            let event = events::retained(&queues);
            events::publish(&self.options.recorder, &regarding, &[event]).await;
        }
        self.findings.retained = queues;
    }

    /// Revokes a tenant's access but keeps its queues. `uid` is the namespace's UID.
    async fn refuse(
        &mut self,
        broker: &SharedBroker,
        uid: String,
        verdict: Verdict,
    ) -> Result<Outcome, SyncError> {
        self.scaling.remove(&self.tenant.key());
        // No retry is needed: the broker becoming ready triggers another reconcile.
        if broker.settings.endpoint.is_some() {
            let api = broker.api()?;
            let mut sync = NamespaceSync::new(
                &api,
                &broker.settings.uid,
                &self.tenant.namespace,
                &mut self.cache,
            );
            // If the virtual host changed owner, revoke subscriptions too: the new owner never agreed to them.
            let is_owner = !broker.settings.own_vhosts.contains(&self.tenant.namespace)
                && sync.owner().await? == VhostOwner::Namespace(uid);
            if is_owner {
                sync.revoke_users().await?;
            } else {
                sync.revoke().await?;
            }
            log_changes(&self.tenant, &sync.into_report());
        }
        Ok(Outcome::Refused(verdict))
    }

    /// Declares the plan, unless the virtual host has another owner.
    async fn declare(
        &mut self,
        broker: &SharedBroker,
        uid: String,
        plan: &TenantPlan,
    ) -> Result<Result<SyncReport, Verdict>, BrokerError> {
        let api = broker.api()?;
        // Read the version first, so the next check notices any change made during this sync.
        let synced = Some(Synced {
            topology_version: api.topology_version().await?,
            message_queue_uid: broker.settings.uid.clone(),
            namespace_uid: uid.clone(),
            desired: plan.desired.clone(),
        });
        if synced == self.synced {
            return Ok(Ok(SyncReport::default()));
        }
        self.synced = None;
        self.cache.forget_rejections();
        let mut sync = NamespaceSync::new(
            &api,
            &broker.settings.uid,
            &self.tenant.namespace,
            &mut self.cache,
        );
        let holder = match sync.owner().await? {
            VhostOwner::Other => Some("an administrator created it"),
            VhostOwner::Namespace(owner)
                if owner != uid && !sync.is_from_elsewhere(&plan.desired.home).await? =>
            {
                sync.revoke().await?;
                sync.lock_out().await?;
                let is_gone = sync.release(&BTreeSet::new()).await?;
                if is_gone {
                    None
                } else {
                    Some("it still holds queues from an earlier namespace with the same name")
                }
            }
            VhostOwner::None | VhostOwner::Namespace(_) => None,
        };
        if holder.is_none() {
            sync.declare(&uid, &plan.desired).await?;
        }
        let report = sync.into_report();
        log_changes(&self.tenant, &report);
        if let Some(holder) = holder {
            let message = format!(
                "the virtual host {} does not belong to this namespace: {holder}. A broker administrator can delete it, or assign it \
                 to this namespace by adding the tag {OWNER_TAG}{uid}",
                self.tenant.namespace
            );
            return Ok(Err(Verdict::refused(Reason::VirtualHostTaken, message)));
        }
        self.report_inherited(broker, &report.inherited).await;
        // Remember only a clean sync, so that objects with problems are retried.
        let is_synced =
            report.users.is_empty() && report.topology.is_empty() && report.retained.is_empty();
        self.synced = if is_synced { synced } else { None };
        Ok(Ok(report))
    }

    /// Copies the CA certificates if the tenant has a QueueAccess. Returns the problem.
    async fn copy_ca(&mut self, broker: &SharedBroker, input: &TenantInput) -> Option<String> {
        // Include incoming QueueAccesses: a migrating tenant's pods start before the cutover.
        let accesses = [&input.accesses[..], &input.accesses_elsewhere].concat();
        if accesses.is_empty() {
            return None;
        }
        let entries = broker.settings.trust_entries.as_ref()?;
        let copied = ca::copy(
            &self.options,
            &self.tenant,
            &accesses,
            entries,
            &broker.settings.image,
        )
        .await;
        let problem = copied.err()?;
        self.retry_soon();
        Some(problem)
    }

    fn scale(&self, broker: &SharedBroker, plan: &TenantPlan, input: &TenantInput) {
        let Some(endpoint) = broker.settings.endpoint.clone() else {
            return;
        };
        let spec = ScalingSpec {
            endpoint,
            is_ready: true,
            consumers: plan.consumers.clone(),
            declared: declared_queues(&plan.desired.state.topology),
        };
        let mut known = Vec::new();
        for queue in &input.queues {
            if let Some(status) = &queue.status {
                let consumers = queue.consumers();
                known.extend(consumers.iter().filter_map(|it| previous_state(status, it)));
            }
        }
        self.scaling.set(&self.tenant.key(), spec, &known);
    }

    fn retry_soon(&mut self) {
        self.next_check = self.next_check.min(Instant::now() + RECHECK_PERIOD);
    }
}

/// The outcome for a tenant without objects. `is_gone` means that nothing is left in the broker either.
fn finished_if(is_gone: bool, input: &TenantInput) -> Outcome {
    // A tenant with objects elsewhere or a migration would be added again at once.
    if is_gone && input.has_left() && input.migration.is_none() {
        Outcome::Finished
    } else {
        Outcome::Applied(HashMap::new())
    }
}

/// Returns the metadata of a namespace, or `None` if it does not exist.
async fn find_namespace(
    options: &TenantsOptions,
    name: &str,
) -> Result<Option<PartialObjectMeta<Namespace>>, kube::Error> {
    let namespaces: Api<Namespace> = Api::all(options.client.clone());
    match with_timeout(REQUEST_TIMEOUT, namespaces.get_metadata(name)).await {
        Ok(namespace) => Ok(Some(namespace)),
        // With `watchNamespaces`, the Role that permits this request is deleted with its namespace.
        Err(kube::Error::Api(error)) if [403, 404].contains(&error.code) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns the UID of the namespace of a tenant's MessageQueue.
async fn home_uid(options: &TenantsOptions, tenant: &Tenant) -> Result<String, kube::Error> {
    let namespaces: Api<Namespace> = Api::all(options.client.clone());
    let home = with_timeout(
        REQUEST_TIMEOUT,
        namespaces.get_metadata(&tenant.queue.namespace),
    )
    .await?;
    Ok(home.uid().unwrap_or_default())
}

/// Returns whether an object was created within the last [`CHECK_PERIOD`].
fn is_recent(object: &ObjectMeta) -> bool {
    let created = object.creation_timestamp.as_ref();
    created.is_some_and(|created| {
        Timestamp::now().duration_since(created.0).unsigned_abs() < CHECK_PERIOD
    })
}

/// Gives `verdict` to those `objects` that have no problem of their own.
fn replace_ready(
    verdicts: &mut HashMap<String, Verdict>,
    objects: &[Arc<impl Resource>],
    verdict: &Verdict,
) {
    for object in objects {
        let own = verdicts.get_mut(&object.uid().unwrap_or_default());
        if let Some(own) = own.filter(|own| own.is_ready()) {
            own.clone_from(verdict);
        }
    }
}

fn log_changes(tenant: &Tenant, report: &SyncReport) {
    let SyncReport {
        written, deleted, ..
    } = report;
    if !written.is_empty() || !deleted.is_empty() {
        info!(%tenant, ?written, ?deleted, "updated a namespace's objects in the broker");
    }
}
