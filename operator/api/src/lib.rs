//! Types for the operator's Kubernetes API group, `warrenmq.dev`.
//!
//! Start with [`MessageQueue`], which describes a broker. Tenants share one through
//! [`NamespaceQueue`] (kind `Queue`) and [`QueueAccess`], and a [`Migration`] moves virtual hosts into one. The CRDs in `crds/` and the Helm chart
//! are generated from these types.
//!
//! Enum values are CamelCase, following Kubernetes conventions. Values defined by AMQP, RabbitMQ or
//! an RFC keep their spelling, such as `quorum`, `topic`, `classic_queues` or `RS256`.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `tenant_object` | what Queue and QueueAccess have in common |
//! | `queue_access`, [`names`] | the QueueAccess kind; names of labels and generated objects |
//! | `message_queue`, `queue`, `migration` | the MessageQueue, Queue and Migration kinds |
//! | `topology` | `spec.topology` |
//! | `auth`, `backup`, `config`, `tls`, `vhost_limits`, `queue_settings` | sections of a spec that use the types below |
//! | `consumers`, `issuer`, `management`, `monitoring`, `network_policy`, `object_problem`, `pod_additions` | the other sections of a spec or status |
//! | `shared`, [`duration`], [`quantity`] | common types; parsers for durations and quantities |

mod auth;
mod backup;
mod config;
mod consumers;
pub mod duration;
mod issuer;
mod management;
mod message_queue;
mod migration;
mod monitoring;
pub mod names;
mod network_policy;
mod object_problem;
mod pod_additions;
pub mod quantity;
mod queue;
mod queue_access;
mod queue_settings;
mod shared;
mod tenant_object;
mod tls;
mod topology;
mod vhost_limits;

pub use auth::{Auth, Permission, Rights, SecretKey, ServiceAccount, TopicPermission, User};
pub use backup::{Backup, BackupStatus, IfExists, Restore, RestoreStatus, StandbyOf, Takeover};
pub use config::BrokerConfig;
pub use consumers::{Consumer, ConsumerStatus, ConsumerTotals, ConsumerWarning, Scaling, Target};
pub use issuer::{ConfigMapKey, Issuer, RightsFrom, SignatureAlgorithm};
pub use management::ManagementRoute;
pub use message_queue::PAUSED_ANNOTATION;
pub use message_queue::{
    Binding, CertificateAuthority, ImagePullPolicy, IpFamilyPolicy, Member, MessageQueue,
    MessageQueueMeta, MessageQueueSpec, MessageQueueStatus, PodSecurity, ResourceAmounts,
    Resources, Role, Service, ServiceType, Storage, UpgradePolicy,
};
pub use migration::{
    LocalMessageQueueRef, MigratedQueue, Migration, MigrationPhase, MigrationRisk, MigrationSource,
    MigrationSpec, MigrationState, MigrationStatus, MigrationStep, MovingTenants,
};
pub use monitoring::Monitoring;
pub use network_policy::NetworkAccess;
pub use object_problem::{ObjectProblem, ObjectReason};
pub use pod_additions::{BrokerAccount, DisruptionBudget, ExtraVolume, Variable};
pub use queue::{MessageQueueRef, NamespaceExchange, NamespaceQueue, QueueStatus};
pub use queue_access::{ForeignExchange, QueueAccess, QueueAccessSpec, QueueAccessStatus};
pub use queue_settings::DEAD_LETTERS_SUFFIX;
pub use queue_settings::{ExchangeBinding, QueueSettings, QueueType};
pub use shared::{Arguments, DeletionPolicy, SecretRef};
pub use tenant_object::{Location, TenantObject};
pub use tls::{IssuerRef, Lifetimes, Tls, TlsMode};
pub use topology::{
    Binding as QueueBinding, DefinitionsRef, DestinationType, Exchange, Policy, Queue, Topology,
    Vhost,
};
pub use vhost_limits::VhostLimits;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::{
    CustomResourceDefinition, JSON, JSONSchemaProps, JSONSchemaPropsOrArray,
};
use kube::CustomResourceExt;

/// Returns all CustomResourceDefinitions.
pub fn crds() -> Vec<CustomResourceDefinition> {
    vec![
        MessageQueue::crd(),
        for_git_ops(NamespaceQueue::crd()),
        for_git_ops(QueueAccess::crd()),
        pending_by_default(for_git_ops(Migration::crd())),
    ]
}

/// Adds a default status. A Migration is reconciled along with its MessageQueue, so nothing else could report that this is missing.
fn pending_by_default(mut definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let ready = serde_json::json!({
        "type": "Ready",
        "status": "Unknown",
        "reason": "Pending",
        "message": "waiting for the MessageQueue: check that it exists in this namespace and is ready",
        "lastTransitionTime": "1970-01-01T00:00:00Z",
    });
    let pending =
        serde_json::json!({"observedGeneration": -1, "phase": "Pending", "conditions": [ready]});
    let versions = definition.spec.versions.iter_mut();
    for root in versions.filter_map(|it| it.schema.as_mut()?.open_api_v3_schema.as_mut()) {
        if let Some(status) = root.properties.as_mut().and_then(|it| it.get_mut("status")) {
            status.default = Some(JSON(pending.clone()));
        }
    }
    definition
}

/// Strips all spec defaults and adds a default status. Without `status.observedGeneration`, Flux
/// would consider a new object ready.
fn for_git_ops(mut definition: CustomResourceDefinition) -> CustomResourceDefinition {
    let versions = definition.spec.versions.iter_mut();
    for root in versions.filter_map(|it| it.schema.as_mut()?.open_api_v3_schema.as_mut()) {
        remove_defaults(root);
        if let Some(status) = root.properties.as_mut().and_then(|it| it.get_mut("status")) {
            status.default = Some(JSON(serde_json::json!({"observedGeneration": -1})));
        }
    }
    definition
}

fn remove_defaults(schema: &mut JSONSchemaProps) {
    schema.default = None;
    let fields = schema.properties.iter_mut().flat_map(|it| it.values_mut());
    fields.for_each(remove_defaults);
    if let Some(JSONSchemaPropsOrArray::Schema(element)) = &mut schema.items {
        remove_defaults(element);
    }
}

/// Renders all CRDs as YAML.
///
/// # Errors
/// Fails if a value can't be serialized, which the tests rule out.
pub fn crds_yaml() -> Result<String, serde_saphyr::ser::Error> {
    yaml_of(&crds())
}

/// Renders `crds` as YAML, in the format of the files in `crds/`.
///
/// # Errors
/// Fails if a value can't be serialized, which the tests rule out.
pub fn yaml_of(crds: &[CustomResourceDefinition]) -> Result<String, serde_saphyr::ser::Error> {
    let mut text = String::from("# Generated by `warren-operator crds`. Do not edit.\n");
    for crd in crds {
        text.push_str("---\n");
        text.push_str(&serde_saphyr::to_string(crd)?);
    }
    Ok(text)
}
