//! Writes the statuses of a tenant's objects, and publishes Events for what has changed in them.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Patch, PatchParams};
use kube::runtime::events::Event;
use kube::{Api, Resource, ResourceExt};
use serde::Serialize;
use serde_json::json;
use tracing::debug;
use warren_crds::names::FIELD_MANAGER;
use warren_crds::{
    Location, MessageQueueRef, NamespaceQueue, QueueAccess, QueueAccessStatus, QueueStatus,
    TenantObject,
};

use super::hold::Hold;
use super::status::{Reason, StatusInput, Verdict, is_same};
use super::{Tenant, TenantInput, TenantsOptions};
use crate::message_queue::events;
use crate::message_queue::status::{CONSUMERS_READY, STALLED};
use crate::platform::api_server::{REQUEST_TIMEOUT, with_timeout};
use crate::scaling::tasks::ScalingTasks;

/// Limit for `status.retainedQueues`.
const RETAINED_MAX: usize = 32;

/// Result of synchronizing a tenant with its broker.
pub(super) enum Outcome {
    /// Verdicts by the UIDs of the objects.
    Applied(HashMap<String, Verdict>),
    /// One verdict for all objects.
    Refused(Verdict),
    /// The state of the broker is unknown.
    Unavailable { message: String, is_lasting: bool },
    /// A migration keeps the queues as they are.
    Held(Hold),
    /// Neither Kubernetes nor the broker has objects of the tenant.
    Finished,
}

/// What the last synchronization found in the tenant's virtual host.
#[derive(Default)]
pub(super) struct Findings {
    /// Ready and unacknowledged messages, by queue name.
    pub(super) depths: HashMap<String, i64>,
    /// Queues that outlive their Queue, sorted by name.
    pub(super) retained: Vec<String>,
}

pub(super) struct StatusWriter {
    options: TenantsOptions,
    tenant: Tenant,
    scaling: Arc<ScalingTasks>,
    /// Resource versions we have already patched, by UID. Avoids patching again before the watch catches up.
    replaced: HashMap<String, Option<String>>,
}

impl StatusWriter {
    pub(super) fn new(options: TenantsOptions, tenant: Tenant, scaling: Arc<ScalingTasks>) -> Self {
        Self {
            options,
            tenant,
            scaling,
            replaced: HashMap::new(),
        }
    }

    /// Writes the statuses that have changed.
    ///
    /// # Errors
    /// The last failed write. The other objects still get their status.
    pub(super) async fn write(
        &mut self,
        input: &TenantInput,
        outcome: &Outcome,
        findings: &Findings,
    ) -> Result<(), kube::Error> {
        let uids: Vec<_> = input.generations().filter_map(|(uid, _)| uid).collect();
        self.replaced.retain(|uid, _| uids.contains(&uid.as_str()));
        let mut result = Ok(());
        for queue in &input.queues {
            let written = self.write_queue(queue, input, outcome, findings).await;
            result = written.and(result);
        }
        for access in &input.accesses {
            let written = self.write_access(access, input, outcome, findings).await;
            result = written.and(result);
        }
        if let Outcome::Unavailable { message, .. } = outcome {
            for queue in &input.deleting {
                result = self.explain_finalizer(queue, message).await.and(result);
            }
        }
        for change in self.scaling.take_changes_of(&self.tenant.key()) {
            let owner = change.consumer.split('/').next();
            let mut queues = input.queues.iter();
            if let Some(queue) = queues.find(|it| it.metadata.name.as_deref() == owner) {
                self.publish(&**queue, &events::for_scaling(&[change]))
                    .await;
            }
        }
        result
    }

    async fn write_queue(
        &mut self,
        queue: &NamespaceQueue,
        input: &TenantInput,
        outcome: &Outcome,
        findings: &Findings,
    ) -> Result<(), kube::Error> {
        let previous = queue.status.clone().unwrap_or_default();
        let status_input = status_input(queue, &previous, &self.tenant);
        let mut status = self.status(queue, &status_input, input, outcome);
        if verdict(queue, outcome).is_some_and(|it| it.is_accepted) {
            status.messages = findings.depths.get(&queue.queue_name()).copied();
            let key = self.tenant.key();
            let current = |name: &str| self.scaling.status(&key, name);
            status_input.add_consumers(&mut status, &queue.consumers(), current);
        }
        if !is_same(&status, &previous) && self.patch(queue, &status).await? {
            self.publish(queue, &transitions(&previous, &status)).await;
        }
        Ok(())
    }

    async fn write_access(
        &mut self,
        access: &QueueAccess,
        input: &TenantInput,
        outcome: &Outcome,
        findings: &Findings,
    ) -> Result<(), kube::Error> {
        let stored = access.status.clone().unwrap_or_default();
        let retained_queues = match outcome {
            Outcome::Applied(_) => findings
                .retained
                .iter()
                .take(RETAINED_MAX)
                .cloned()
                .collect(),
            Outcome::Refused(_) => Vec::new(),
            _ => stored.retained_queues.clone(),
        };
        let has_same_queues = retained_queues == stored.retained_queues;
        let previous = QueueStatus::from(stored);
        let status_input = status_input(access, &previous, &self.tenant);
        let common = self.status(access, &status_input, input, outcome);
        if has_same_queues && is_same(&common, &previous) {
            return Ok(());
        }
        let events = transitions(&previous, &common);
        let status = QueueAccessStatus {
            retained_queues,
            ..common.into()
        };
        if self.patch(access, &status).await? {
            self.publish(access, &events).await;
        }
        Ok(())
    }

    /// Tells the user why a deleted Queue is still there, and how to get past that.
    async fn explain_finalizer(
        &mut self,
        queue: &NamespaceQueue,
        cause: &str,
    ) -> Result<(), kube::Error> {
        let previous = queue.status.clone().unwrap_or_default();
        let message = format!(
            "Waiting for the broker to delete the messages. To remove the Queue now and keep them, set deletionPolicy to \
             Retain. {cause}"
        );
        let status = status_input(queue, &previous, &self.tenant)
            .unchecked(Reason::BrokerUnavailable, &message);
        if !is_same(&status, &previous) {
            self.patch(queue, &status).await?;
        }
        Ok(())
    }

    /// Replaces the status of `object`. Returns false if a newer version exists, whose watch event triggers another reconcile.
    async fn patch<K: TenantObject>(
        &mut self,
        object: &K,
        status: &(impl Serialize + Sync),
    ) -> Result<bool, kube::Error> {
        let uid = object.uid().unwrap_or_default();
        let version = object.resource_version();
        if self.replaced.get(&uid) == Some(&version) {
            return Ok(false);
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
        let request = api.patch_status(&name, &parameters, &patch);
        match with_timeout(REQUEST_TIMEOUT, request).await {
            Ok(_) => {
                let writes = &self.options.metrics.writes;
                writes.with_label_values(&[&format!("{kind}Status")]).inc();
                self.replaced.insert(uid, version);
                Ok(true)
            }
            Err(kube::Error::Api(error)) if [404, 409].contains(&error.code) => {
                debug!(tenant = %self.tenant, name, "skipping the status update for an outdated object");
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    async fn publish(&self, object: &(impl Resource<DynamicType = ()> + Sync), events: &[Event]) {
        let mut regarding = object.object_ref(&());
        // The recorder can't deduplicate Events whose resource versions differ.
        regarding.resource_version = None;
        events::publish(&self.options.recorder, &regarding, events).await;
    }

    /// Computes the fields that Queues and QueueAccesses have in common.
    fn status(
        &self,
        object: &impl TenantObject,
        input: &StatusInput<'_>,
        tenant: &TenantInput,
        outcome: &Outcome,
    ) -> QueueStatus {
        match outcome {
            Outcome::Unavailable {
                message,
                is_lasting,
            } => return input.unavailable(message, *is_lasting),
            Outcome::Held(hold) => return self.held_status(*hold, &object.location(), input),
            Outcome::Applied(_) | Outcome::Refused(_) | Outcome::Finished => {}
        }
        let Some(verdict) = verdict(object, outcome) else {
            return input.previous.clone();
        };
        let mut status = input.status(verdict);
        // An object that was accepted before an invalid edit still migrates with the others.
        let is_in_broker = verdict.is_accepted || input.previous.message_queue.is_some();
        if is_in_broker && matches!(outcome, Outcome::Applied(_)) {
            self.record_location(&mut status, &object.location(), tenant);
        }
        status
    }

    fn held_status(&self, hold: Hold, object: &Location, input: &StatusInput<'_>) -> QueueStatus {
        let Tenant { queue, namespace } = &self.tenant;
        let message = format!(
            "namespace {namespace} is being migrated, so queue changes and consumer scaling are on hold in MessageQueue {queue}. For \
             progress, check the Migrations in that MessageQueue's namespace"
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

fn verdict<'a>(object: &impl TenantObject, outcome: &'a Outcome) -> Option<&'a Verdict> {
    match outcome {
        Outcome::Applied(verdicts) => verdicts.get(&object.uid()?),
        Outcome::Refused(verdict) => Some(verdict),
        Outcome::Unavailable { .. } | Outcome::Held(_) | Outcome::Finished => None,
    }
}

fn status_input<'a>(
    object: &impl TenantObject,
    previous: &'a QueueStatus,
    tenant: &'a Tenant,
) -> StatusInput<'a> {
    // Kubernetes stores the times of conditions in whole seconds.
    let now = Timestamp::now();
    StatusInput {
        previous,
        generation: object.meta().generation,
        namespace: &tenant.namespace,
        now: Timestamp::from_second(now.as_second()).unwrap_or(now),
    }
}

/// Returns Events for new warnings, and for problems that have appeared or ended.
fn transitions(previous: &QueueStatus, next: &QueueStatus) -> Vec<Event> {
    let mut events = events::for_warnings(&previous.consumers, &next.consumers);
    events.extend(events::problem_event(problem(previous), problem(next)));
    events
}

/// Returns the condition that needs a user's attention. Waiting for another object is normal while manifests are applied.
fn problem(status: &QueueStatus) -> Option<&Condition> {
    let find = |type_: &str, value: &str| {
        let mut conditions = status.conditions.iter();
        conditions.find(|it| it.type_ == type_ && it.status == value)
    };
    find(STALLED, "True").or_else(|| find(CONSUMERS_READY, "False"))
}
