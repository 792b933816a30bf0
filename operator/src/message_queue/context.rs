//! State shared by all reconciles of a controller, including the background tasks that they start, update and stop.

use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Client;
use kube::runtime::events::Recorder;

use crate::declarations::backup::BackupSpec;
use crate::declarations::tasks::{DeclarationSpec, DeclarationTasks};
use crate::message_queue::apply::applied_objects::AppliedObjects;
use crate::message_queue::auth::issuer_ca;
use crate::message_queue::auth::token_reviews::TokenReviews;
use crate::message_queue::managing_operator::Requests;
use crate::message_queue::migrations;
use crate::message_queue::observe::Observed;
use crate::message_queue::replication::restart::ordinal;
use crate::message_queue::settings::Settings;
use crate::message_queue::shared_brokers::SharedBrokers;
use crate::message_queue::status::pods::is_ready;
use crate::message_queue::validate::{Plan, PlannedTls};
use crate::message_queue::watch::Watches;
use crate::metrics::Metrics;
use crate::scaling::tasks::{ScalingSpec, ScalingTasks, declared_queues};
use warren_client::{Endpoint, MANAGEMENT_PORT, MANAGEMENT_TLS_PORT};
use warren_crds::ConsumerStatus;
use warren_crds::names::MessageQueueKey;

/// Clients, settings and shared state of all reconciles.
pub struct Context {
    /// Client of the API server.
    pub client: Client,
    /// Metrics of the operator.
    pub metrics: Arc<Metrics>,
    /// Publisher of Events. It aggregates repeated Events.
    pub recorder: Recorder,
    /// Fingerprints of the last applied objects.
    pub applied: AppliedObjects,
    /// Takeover requests sent to other operators.
    pub operator_requests: Requests,
    /// Metadata of all watched objects.
    pub watches: Watches,
    /// Tasks that sync users and topology to the brokers.
    pub declarations: Arc<DeclarationTasks>,
    /// Tasks that scale consumers.
    pub scaling: Arc<ScalingTasks>,
    /// Brokers for the Queues and QueueAccesses of all namespaces.
    pub shared_brokers: SharedBrokers,
    /// Manages the brokers' access to the TokenReview API.
    pub token_reviews: TokenReviews,
    /// Settings that apply to all MessageQueues.
    pub settings: Settings,
}

impl Context {
    /// Starts or updates the task that scales the consumers of a MessageQueue.
    pub(crate) fn scale_consumers(&self, plan: &Plan, observed: &Observed) {
        let spec = ScalingSpec {
            endpoint: endpoint(&plan.tls, observed),
            is_ready: has_ready_broker(observed),
            consumers: plan.spec.consumers.clone(),
            declared: declared_queues(&plan.spec.topology),
        };
        self.scaling
            .set(&plan.queue, spec, consumer_statuses(observed));
    }

    /// Starts or updates the task that syncs users and topology to the broker.
    pub(crate) fn declare(&self, plan: &Plan, observed: &Observed) {
        self.declarations.set(
            &plan.queue,
            declaration_spec(plan, observed, self.login_problem(observed)),
        );
        self.share_broker(plan, observed);
    }

    /// Updates the declaration task's endpoint, keeping the users and topology of the last valid spec.
    pub(crate) fn update_declaration_endpoint(&self, plan: &Plan, observed: &Observed) {
        self.declarations.update_endpoint(
            &plan.queue,
            declaration_spec(plan, observed, self.login_problem(observed)),
        );
        self.share_broker(plan, observed);
    }

    fn share_broker(&self, plan: &Plan, observed: &Observed) {
        let report = self.declarations.migration(&observed.queue);
        self.shared_brokers.set(
            plan,
            observed,
            self.login_problem(observed),
            migrations::progress(&observed.migrations, report),
        );
    }

    /// Returns the reason why the broker cannot use the TokenReview API.
    fn login_problem(&self, observed: &Observed) -> Option<String> {
        self.token_reviews.permission_of(&observed.queue)?.err()
    }

    /// Stops the scaling and declaration tasks, and withdraws the broker from tenants.
    pub(crate) fn stop_tasks(&self, queue: &MessageQueueKey) {
        self.scaling.remove(queue);
        self.declarations.remove(queue);
        self.shared_brokers.retain(|other| other != queue);
    }
}

/// Statuses of the consumers in the last status of the MessageQueue.
pub(crate) fn consumer_statuses(observed: &Observed) -> &[ConsumerStatus] {
    match &observed.queue.status {
        Some(status) => &status.consumers,
        None => &[],
    }
}

fn declaration_spec(
    plan: &Plan,
    observed: &Observed,
    login_problem: Option<String>,
) -> DeclarationSpec {
    let objects = &observed.objects;
    let mounted = [
        objects.default_user.as_ref().map(|secret| &secret.metadata),
        objects.tls_secret.as_ref().map(|secret| &secret.metadata),
        objects
            .nodes_tls_secret
            .as_ref()
            .map(|secret| &secret.metadata),
        objects.config.as_ref().map(|config| &config.metadata),
    ];
    DeclarationSpec {
        uid: plan.owner.uid.clone(),
        endpoint: has_ready_broker(observed).then(|| endpoint(&plan.tls, observed)),
        pods: (0..plan.pods())
            .map(|ordinal| plan.queue.pod(ordinal))
            .collect(),
        mounted_versions: mounted.map(resource_version).into(),
        external_secret: match &plan.tls {
            PlannedTls::Disabled | PlannedTls::Managed(_) => None,
            PlannedTls::Secret { name, .. } => Some(name.clone()),
        },
        next_password: plan.default_user.next.clone(),
        copied_config_maps: issuer_ca::versions(
            &plan.spec.auth.oauth,
            &observed.issuer_config_maps,
        ),
        auth: plan.spec.auth.clone(),
        topology: plan.spec.topology.clone(),
        migration: migrations::running(&observed.migrations).map(Into::into),
        alias_problem: plan.alias_problem.clone(),
        allowed_namespaces: plan.spec.allowed_namespaces.clone(),
        namespace_limits: plan.spec.namespace_limits.clone(),
        login_problem,
        service_aliases: plan.spec.service.aliases.clone(),
        backup: BackupSpec::of(&plan.spec),
    }
}

fn resource_version(metadata: Option<&ObjectMeta>) -> Option<String> {
    metadata?.resource_version.clone()
}

pub(crate) fn has_ready_broker(observed: &Observed) -> bool {
    let set = observed.objects.stateful_set.as_ref();
    let ready = set.and_then(|set| set.status.as_ref()?.ready_replicas);
    ready.unwrap_or(0) > 0
}

/// Management API of the first broker pod that is ready.
pub(crate) fn endpoint(tls: &PlannedTls, observed: &Observed) -> Endpoint {
    let pods = observed.replication.iter().flat_map(|it| &it.pods);
    let ready = pods.filter(|pod| is_ready(pod)).map(ordinal).next();
    let port = if tls.is_enabled() {
        MANAGEMENT_TLS_PORT
    } else {
        MANAGEMENT_PORT
    };
    let host = MessageQueueKey::of(&observed.queue).node_host(ready.unwrap_or(0));
    Endpoint {
        address: format!("{host}:{port}"),
        // If the CA is unknown, trust nothing rather than send the password to an unverified server.
        ca_certificates: tls
            .is_enabled()
            .then(|| tls.trust_bundle().unwrap_or_default()),
        server_name: observed.server_name(),
        credentials: observed.default_user.credentials.clone(),
    }
}
