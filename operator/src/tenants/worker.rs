//! The worker of one tenant: keeps its objects in the broker, and writes their statuses.
//!
//! It synchronizes at once when a specification changes, and otherwise at least once a minute. That
//! check costs three calls to the broker while the broker's topology is unchanged.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Namespace, ServiceAccount};
use k8s_openapi::jiff::Timestamp;
use kube::api::{ObjectMeta, Patch, PatchParams};
use kube::core::PartialObjectMeta;
use kube::runtime::reflector::ObjectRef;
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tracing::{debug, info, warn};

use super::health::{MigrationRole, VhostHealth};
use super::hold::{Hold, has_departing_object};
use super::pending_move::PendingMove;
use super::placement::Migration;
use super::plan::{TenantPlan, admit};
use super::retained::RetainedQueues;
use super::status::{Reason, StatusInput, Verdict, is_same};
use super::{Tenant, TenantInput, TenantsOptions, ca};
use crate::declarations::object::BrokerObject;
use crate::declarations::sync::namespace::{
    DesiredNamespace, NamespaceSync, OWNER_TAG, VhostOwner,
};
use crate::declarations::sync::{SyncCache, SyncReport};
use crate::message_queue::events;
use crate::message_queue::shared_brokers::SharedBroker;
use crate::platform::api_server::{REQUEST_TIMEOUT, error_message, with_timeout};
use crate::platform::backoff::Retry;
use crate::scaling::tasks::{ScalingSpec, ScalingTasks, declared_queues};
use warren_client::BrokerError;
use warren_crds::names::{FIELD_MANAGER, QueueRef};
use warren_crds::{Location, MessageQueue, MessageQueueRef, QueueMeta, QueueStatus, TenantObject};

/// Shortest time between two checks. Each check waits up to twice as long, so that those of all
/// tenants spread out.
const CHECK_PERIOD: Duration = Duration::from_secs(30);

/// Time between two checks while the tenant is part of a migration.
const MIGRATION_CHECK_PERIOD: Duration = Duration::from_secs(10);

/// Longest delay after an error.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(15);

/// Duration of an outage after which the statuses of unchanged objects report it.
const OUTAGE_GRACE: Duration = Duration::from_secs(30);

/// Result of a synchronization.
enum Outcome {
    /// Verdicts by the UIDs of the objects.
    Applied(HashMap<String, Verdict>),
    /// One verdict for all objects.
    Refused(Verdict),
    /// The state of the broker is unknown.
    Unavailable { message: String, is_lasting: bool },
    /// The worker has left the queues as they are.
    Held(Hold),
    /// The tenant has no objects, and the broker has none of it.
    Finished,
}

/// Error of a synchronization, which the worker repeats.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error(transparent)]
    Broker(#[from] BrokerError),
    #[error("the operator cannot read the namespace or the MessageQueue: {}", error_message(.0))]
    ApiServer(#[from] kube::Error),
    #[error(
        "it is paused or has no broker yet, so the operator declares no queues and scales no consumers"
    )]
    Unmanaged,
}

/// A synchronization without problems.
#[derive(PartialEq)]
struct Synced {
    topology_version: String,
    message_queue_uid: String,
    namespace_uid: String,
    desired: DesiredNamespace,
}

pub(super) struct Worker {
    options: TenantsOptions,
    tenant: Tenant,
    cache: SyncCache,
    retained: RetainedQueues,
    synced: Option<Synced>,
    /// Inherited objects at the last report about them.
    inherited: Vec<BrokerObject>,
    scaling: ScalingTasks,
    /// Receives an item when the status of a consumer changes.
    scaled: UnboundedReceiver<ObjectRef<QueueMeta>>,
    next_check: Instant,
    retry: Retry,
    /// Time of the first of consecutive errors.
    failing_since: Option<Instant>,
    /// Resource versions whose status this worker has replaced, by UID. The watch reports the new
    /// version later.
    replaced: HashMap<String, Option<String>>,
}

impl Worker {
    pub(super) fn new(options: TenantsOptions, tenant: Tenant, retained: RetainedQueues) -> Self {
        let (changed, scaled) = unbounded_channel();
        let metrics = options.metrics.consumers.clone();
        Self {
            scaling: ScalingTasks::new(options.client.clone(), changed, metrics)
                .with_claims(options.claims.clone())
                .with_streams(options.streams.clone())
                .without_reports()
                .without_metrics(),
            retained,
            scaled,
            options,
            tenant,
            cache: SyncCache::default(),
            synced: None,
            inherited: Vec::new(),
            next_check: Instant::now(),
            retry: Retry::at_least_every(RETRY_DELAY_MAX),
            failing_since: None,
            replaced: HashMap::new(),
        }
    }

    /// Runs until the tenant has no objects in the cluster or in the broker.
    pub(super) async fn run(mut self, mut inputs: watch::Receiver<TenantInput>) {
        let mut input = inputs.borrow_and_update().clone();
        let mut outcome = self.synchronize(&input).await;
        while !matches!(outcome, Outcome::Finished) {
            self.write_statuses(&input, &outcome).await;
            tokio::select! {
                result = inputs.changed() => if result.is_err() {
                    return;
                },
                Some(_) = self.scaled.recv() => {}
                () = sleep_until(self.next_check) => {}
            }
            while self.scaled.try_recv().is_ok() {}
            let previous = std::mem::replace(&mut input, inputs.borrow_and_update().clone());
            if !input.has_same_specs(&previous) || self.next_check <= Instant::now() {
                outcome = self.synchronize(&input).await;
            }
        }
    }

    /// Synchronizes the broker, and sets the time of the next check.
    async fn synchronize(&mut self, input: &TenantInput) -> Outcome {
        let now = Instant::now();
        let spread = RandomState::new().hash_one(&self.tenant) % 1_000;
        self.next_check = now + CHECK_PERIOD + CHECK_PERIOD.mul_f64(spread as f64 / 1_000.0);
        let error = match self.try_synchronize(input).await {
            Ok(outcome) => {
                self.retry.succeeded();
                self.failing_since = None;
                let is_locked_out = matches!(&outcome, Outcome::Refused(verdict) if verdict.reason == Reason::VirtualHostTaken);
                let Tenant { queue, namespace } = &self.tenant;
                self.options
                    .brokers
                    .set_locked_out(queue, namespace, is_locked_out);
                return outcome;
            }
            Err(error) => error,
        };
        self.next_check = Instant::now() + self.retry.failed(now);
        if !matches!(
            error,
            SyncError::Broker(BrokerError::NotReady) | SyncError::Unmanaged
        ) {
            warn!(tenant = %self.tenant, %error, "cannot synchronize the Queues and QueueAccesses of a namespace; trying again");
        }
        let is_lasting = self.failing_since.get_or_insert(now).elapsed() >= OUTAGE_GRACE;
        let mut outcome = Outcome::Unavailable {
            message: format!("MessageQueue {}: {error}", self.tenant.queue),
            is_lasting,
        };
        // If the error concerns only this tenant, no alert about the broker fires.
        if is_lasting
            && matches!(error, SyncError::Broker(_))
            && let Err(error) = self.check_health(input, &mut outcome).await
        {
            debug!(tenant = %self.tenant, %error, "cannot record that the objects of a namespace are not ready");
        }
        outcome
    }

    async fn try_synchronize(&mut self, input: &TenantInput) -> Result<Outcome, SyncError> {
        let mut outcome = self.apply(input).await?;
        self.check_health(input, &mut outcome).await?;
        Ok(outcome)
    }

    /// Declares the tenant's objects, or ends its access.
    async fn apply(&mut self, input: &TenantInput) -> Result<Outcome, SyncError> {
        let Some(broker) = &input.broker else {
            self.scaling.remove(&self.scaling_key());
            return self.without_broker(input).await;
        };
        if input.is_empty() {
            self.scaling.remove(&self.scaling_key());
        }
        if input.has_left() {
            return match self.check_migration(broker, input).await? {
                Break(hold) => Ok(Outcome::Held(hold)),
                Continue(_) => self.release(broker, input).await,
            };
        }
        // A cached namespace could have the UID of its predecessor.
        let namespaces: Api<Namespace> = Api::all(self.options.client.clone());
        let namespace = namespaces.get_metadata(&self.tenant.namespace);
        let namespace = with_timeout(REQUEST_TIMEOUT, namespace).await?;
        let uid = namespace.uid().unwrap_or_default();
        let admission = admit(&self.tenant, &broker.settings, namespace.labels());
        // The kubelet adds a ConfigMap to a running pod only after a minute, so it comes first.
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
            // The other broker does not learn of a change from Delete to Retain, and may get the messages again.
            plan.desired.disposable.clear();
        }
        if input
            .migration
            .as_ref()
            .is_some_and(Migration::is_backlog_late)
        {
            // A retained queue looks empty before its messages arrive, and would be deleted with its policy and its routes.
            plan.desired.keeps_topology = true;
        }
        let retained = self.retained.snapshot(&self.tenant);
        plan.desired.protected.extend(retained.stores());
        plan.desired.home = home_uid(&self.options, &self.tenant).await?;
        let report = match self.declare(broker, uid.clone(), &plan).await? {
            Ok(report) => report,
            Err(verdict) => return self.refuse(broker, uid, verdict).await,
        };
        self.retained.forget(retained, input);
        self.scale(broker, &plan);
        let mut verdicts = plan.verdicts(&report);
        if let Some(problem) = ca_problem {
            let verdict = Verdict::accepted(Reason::CaNotCopied, problem);
            replace_ready(&mut verdicts, &input.accesses, &verdict);
        }
        self.check_service_accounts(input, &mut verdicts).await?;
        Ok(Outcome::Applied(verdicts))
    }

    /// Returns the reason for leaving the queues as they are, or else the role of the virtual host in a migration.
    async fn check_migration(
        &mut self,
        broker: &SharedBroker,
        input: &TenantInput,
    ) -> Result<ControlFlow<Hold, Option<MigrationRole>>, BrokerError> {
        // Without a ready broker, the worker only writes statuses.
        if broker.settings.endpoint.is_none() {
            return Ok(Continue(None));
        }
        let api = broker.api()?;
        let vhost = VhostHealth::read(&api, &self.tenant.namespace).await?;
        let Some(hold) = Hold::of(&self.tenant, input, &vhost) else {
            return Ok(Continue(vhost.migration_role()));
        };
        self.scaling.remove(&self.scaling_key());
        self.synced = None;
        if !input.is_empty() {
            self.retry_soon();
        }
        let mut sync = NamespaceSync::new(
            &api,
            &broker.settings.uid,
            &self.tenant.namespace,
            &mut self.cache,
        );
        sync.forget_disposable().await?;
        if hold == Hold::Abandoned {
            sync.revoke().await?;
        }
        log_changes(&self.tenant, &sync.into_report());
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
            // The account usually arrives with the same manifest. No watch reports it.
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
            // No watch reports its changes.
            self.next_check = self.next_check.min(Instant::now() + MIGRATION_CHECK_PERIOD);
        }
        pending.report(&self.tenant, input.locations(), verdicts);
        let is_ready = verdicts.values().all(Verdict::is_ready);
        Ok(health.record_readiness(&api, is_ready).await?)
    }

    /// Handles a MessageQueue that is missing, paused, or not reconciled yet.
    async fn without_broker(&self, input: &TenantInput) -> Result<Outcome, SyncError> {
        if input.is_empty() {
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
                "the operator of this namespace does not watch the namespace of MessageQueue {queue}: add it to watchNamespaces"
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
        let retained = self.retained.snapshot(&self.tenant);
        let mut sync = NamespaceSync::new(
            &api,
            &broker.settings.uid,
            &self.tenant.namespace,
            &mut self.cache,
        );
        let owner = sync.owner().await?;
        let is_finished = match owner {
            VhostOwner::Other => sync.revoke().await.map(|()| true)?,
            VhostOwner::None | VhostOwner::Namespace(_) => sync.release(&retained.stores()).await?,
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
            // The namespaces of a restored broker can arrive later. One that was deleted here never returns.
            if namespace.is_none()
                && !sync
                    .is_from_elsewhere(&home_uid(&self.options, &self.tenant).await?)
                    .await?
            {
                sync.lock_out().await?;
            }
        }
        self.retained.forget(retained, input);
        let report = sync.into_report();
        log_changes(&self.tenant, &report);
        self.report_inherited(broker, &report.inherited).await;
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
        warn!(tenant = %self.tenant, ?inherited, "keeping objects that a namespace declared only for an earlier MessageQueue");
        let regarding = events::regarding(&ObjectMeta {
            namespace: Some(self.tenant.queue.namespace.clone()),
            name: Some(self.tenant.queue.name.clone()),
            uid: Some(broker.settings.uid.clone()),
            ..ObjectMeta::default()
        });
        let event = events::inherited(&self.tenant.namespace, &inherited);
        events::publish(&self.options.recorder, &regarding, &[event]).await;
    }

    /// Ends the access of a tenant. Its queues stay. `uid` is that of its namespace.
    async fn refuse(
        &mut self,
        broker: &SharedBroker,
        uid: String,
        verdict: Verdict,
    ) -> Result<Outcome, SyncError> {
        self.scaling.remove(&self.scaling_key());
        // The input changes when the broker becomes ready.
        if broker.settings.endpoint.is_some() {
            let api = broker.api()?;
            let mut sync = NamespaceSync::new(
                &api,
                &broker.settings.uid,
                &self.tenant.namespace,
                &mut self.cache,
            );
            // A new owner of the virtual host has not agreed to the subscriptions.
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
        // The version is read first, so that the next check finds a change during this one.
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
            VhostOwner::Other => Some("an administrator has created it"),
            VhostOwner::Namespace(owner)
                if owner != uid && !sync.is_from_elsewhere(&plan.desired.home).await? =>
            {
                sync.revoke().await?;
                sync.lock_out().await?;
                let is_gone = sync.release(&plan.desired.protected).await?;
                if is_gone {
                    None
                } else {
                    Some("it has queues of an earlier namespace with this name")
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
                "the virtual host {} does not belong to this namespace: {holder}. An administrator of the broker can delete it, or \
                 hand it over with the tag {OWNER_TAG}{uid}",
                self.tenant.namespace
            );
            return Ok(Err(Verdict::refused(Reason::VirtualHostTaken, message)));
        }
        self.report_inherited(broker, &report.inherited).await;
        // Without a stored state, the next call retries the objects that have a problem.
        let is_synced = report.users.is_empty() && report.topology.is_empty();
        self.synced = if is_synced { synced } else { None };
        Ok(Ok(report))
    }

    /// Copies the CA certificates if the tenant has a QueueAccess. Returns the problem.
    async fn copy_ca(&mut self, broker: &SharedBroker, input: &TenantInput) -> Option<String> {
        // The pods of a tenant that moves start before the switch.
        let accesses = [&input.accesses[..], &input.accesses_elsewhere].concat();
        if accesses.is_empty() {
            return None;
        }
        let certificates = broker.settings.ca_certificates.as_ref()?;
        let copied = ca::copy(
            &self.options,
            &self.tenant,
            &accesses,
            certificates,
            &broker.settings.image,
        )
        .await;
        let problem = copied.err()?;
        self.retry_soon();
        Some(problem)
    }

    fn scale(&self, broker: &SharedBroker, plan: &TenantPlan) {
        if let Some(endpoint) = broker.settings.endpoint.clone() {
            let spec = ScalingSpec {
                endpoint,
                is_ready: true,
                consumers: plan.consumers.clone(),
                declared: declared_queues(&plan.desired.state.topology),
            };
            self.scaling.set(&self.scaling_key(), spec, &[]);
        }
    }

    /// The namespace of the targets, and the MessageQueue in log lines.
    fn scaling_key(&self) -> QueueRef {
        QueueRef::new(&self.tenant.namespace, &self.tenant.queue.qualified_name())
    }

    fn retry_soon(&mut self) {
        self.next_check = self.next_check.min(Instant::now() + RETRY_DELAY_MAX / 3);
    }

    /// Writes the statuses that have changed, and publishes an Event for each scaled target.
    async fn write_statuses(&mut self, input: &TenantInput, outcome: &Outcome) {
        let uids: Vec<_> = input.generations().filter_map(|(uid, _)| uid).collect();
        self.replaced.retain(|uid, _| uids.contains(&uid.as_str()));
        for queue in &input.queues {
            let previous = queue.status.clone().unwrap_or_default();
            let has_consumers = queue.spec.consumers.is_some();
            let status = self.status(&**queue, &previous, input, outcome, has_consumers);
            self.write_status(&**queue, &previous, status).await;
        }
        for access in &input.accesses {
            let previous = QueueStatus::from(access.status.clone().unwrap_or_default());
            let status = self.status(&**access, &previous, input, outcome, false);
            self.write_status(&**access, &previous, status).await;
        }
        for change in self.scaling.take_changes_of(&self.scaling_key()) {
            if let Some(queue) = input
                .queues
                .iter()
                .find(|it| it.name_any() == change.consumer)
            {
                let events = events::for_scaling(&[change]);
                events::publish(&self.options.recorder, &queue.object_ref(&()), &events).await;
            }
        }
    }

    async fn write_status<K: TenantObject>(
        &mut self,
        object: &K,
        previous: &QueueStatus,
        status: QueueStatus,
    ) {
        let uid = object.uid().unwrap_or_default();
        let version = object.resource_version();
        if is_same(&status, previous) || self.replaced.get(&uid) == Some(&version) {
            return;
        }
        let kind = K::kind(&());
        let name = object.name_any();
        let patch = Patch::Apply(json!({
            "apiVersion": K::api_version(&()),
            "kind": kind,
            "metadata": {"name": name, "uid": uid, "resourceVersion": version},
            "status": status,
        }));
        let api: Api<K> = Api::namespaced(self.options.client.clone(), &self.tenant.namespace);
        let parameters = PatchParams::apply(FIELD_MANAGER).force();
        match with_timeout(
            REQUEST_TIMEOUT,
            api.patch_status(&name, &parameters, &patch),
        )
        .await
        {
            Ok(_) => {
                let writes = &self.options.metrics.writes;
                writes.with_label_values(&[&format!("{kind}Status")]).inc();
                self.replaced.insert(uid, version);
            }
            Err(kube::Error::Api(error)) if [404, 409].contains(&error.code) => {
                debug!(tenant = %self.tenant, name, "the object has changed meanwhile; the watch reports it");
            }
            Err(error) => {
                warn!(tenant = %self.tenant, %kind, name, error = error_message(&error), "cannot write a status; trying again");
                self.retry_soon();
            }
        }
    }

    fn status(
        &self,
        object: &impl TenantObject,
        previous: &QueueStatus,
        tenant: &TenantInput,
        outcome: &Outcome,
        has_consumers: bool,
    ) -> QueueStatus {
        let now = Timestamp::now();
        let input = StatusInput {
            previous,
            generation: object.meta().generation,
            namespace: &self.tenant.namespace,
            now: Timestamp::from_second(now.as_second()).unwrap_or(now),
        };
        let verdict = match outcome {
            Outcome::Applied(verdicts) => verdicts.get(&object.uid().unwrap_or_default()),
            Outcome::Refused(verdict) => Some(verdict),
            Outcome::Unavailable {
                message,
                is_lasting,
            } => {
                return input.unavailable(message, *is_lasting);
            }
            Outcome::Held(hold) => return self.held_status(*hold, &object.location(), &input),
            Outcome::Finished => None,
        };
        let Some(verdict) = verdict else {
            return previous.clone();
        };
        let mut status = input.status(verdict);
        // An object that a later edit has made invalid moves with the others.
        let is_in_broker = verdict.is_accepted || previous.message_queue.is_some();
        if is_in_broker && matches!(outcome, Outcome::Applied(_)) {
            self.record_location(&mut status, &object.location(), tenant);
        }
        if has_consumers && verdict.is_accepted {
            let state = self.scaling.status(&self.scaling_key(), &object.name_any());
            input.add_consumers(&mut status, state);
        }
        status
    }

    fn held_status(&self, hold: Hold, object: &Location, input: &StatusInput<'_>) -> QueueStatus {
        let Tenant { queue, namespace } = &self.tenant;
        let message = format!(
            "a migration is moving namespace {namespace}, so the operator changes no queue and scales no consumer in MessageQueue \
             {queue}: check the MessageQueue that has spec.migrateFrom"
        );
        let mut status = input.unchecked(Reason::Migrating, &message);
        if hold == Hold::Departed && object.named != *queue {
            status.message_queue = None;
            status.moving_to = None;
        }
        status
    }

    /// Records the MessageQueue of a declared object. Until a migration is finished, that is its source.
    fn record_location(&self, status: &mut QueueStatus, object: &Location, tenant: &TenantInput) {
        let mut accepted_by = &self.tenant.queue;
        status.moving_to = None;
        if let Some(migration) = &tenant.migration
            && migration.moves(object)
        {
            accepted_by = &migration.source;
            status.moving_to = Some(MessageQueueRef::from(&migration.destination));
        }
        status.message_queue = Some(MessageQueueRef::from(accepted_by));
    }
}

/// Returns the outcome for a tenant without objects. `is_gone`: the broker has nothing of it.
fn finished_if(is_gone: bool, input: &TenantInput) -> Outcome {
    // The dispatcher would start the worker again at once for objects elsewhere, and for a migration.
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
        info!(%tenant, ?written, ?deleted, "changed the objects of a namespace in the broker");
    }
}
