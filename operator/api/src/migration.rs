//! The `Migration` resource: a live migration into a MessageQueue, from RabbitMQ or from another MessageQueue.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]
#![expect(
    clippy::duplicated_attributes,
    reason = "several printer columns have the same type"
)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::shared::SecretRef;

/// Desired state of a Migration.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[kube(
    group = "warrenmq.dev",
    version = "v1beta1",
    kind = "Migration",
    plural = "migrations",
    singular = "migration",
    shortname = "wmig",
    category = "warren",
    namespaced,
    status = "MigrationStatus",
    derive = "PartialEq",
    doc = "Migration moves virtual hosts, with their users, definitions and messages, from a running RabbitMQ or another MessageQueue into a MessageQueue. Once finished, it has no further effect.",
    annotation("helm.sh/resource-policy", "keep"),
    printcolumn(
        name = "MessageQueue",
        type_ = "string",
        json_path = ".spec.messageQueue.name",
        description = "The destination"
    ),
    printcolumn(
        name = "Step",
        type_ = "string",
        json_path = ".spec.step",
        description = "The requested step"
    ),
    printcolumn(
        name = "Phase",
        type_ = "string",
        json_path = ".status.phase",
        description = "How far the migration has got"
    ),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status",
        description = "True if the requested step is complete"
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason",
        description = "Reason of the Ready condition"
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    printcolumn(
        name = "Detail",
        type_ = "string",
        priority = 1,
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        description = "What the migration is waiting for"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.source.messageQueue) || has(self.vhosts) && self.vhosts.size() > 0").message(
        "list the namespaces of the tenants to move in vhosts"
    ),
    validation = Rule::new("!has(self.source.messageQueue) || self.source.messageQueue.name != self.messageQueue.name").message(
        "source.messageQueue must differ from messageQueue"
    )
)]
pub struct MigrationSpec {
    /// The destination. It runs one Migration at a time, oldest first. Immutable.
    #[x_kube(validation = Rule::new("self == oldSelf").message("messageQueue is immutable: create another Migration"))]
    pub message_queue: LocalMessageQueueRef,

    /// The broker to migrate from.
    pub source: MigrationSource,

    /// Virtual hosts to migrate. For tenants, these are their namespaces. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255)))]
    pub vhosts: Vec<String>,

    /// Step to run. Plan is a dry run that reports blockers, risks and warnings. Prepare copies the
    /// definitions. Cutover locks clients out of the source, transfers the backlog and admits them
    /// to the destination. Abort reopens the source, and is possible only until then. Finish checks
    /// that the source is empty and closes it for good. Default: Plan.
    #[serde(default)]
    pub step: MigrationStep,

    /// Names of the risks in status.risks that you accept. Any other risk blocks the migration.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(min = 1, max = 63)))]
    pub accept: Vec<String>,

    /// Maximum seconds to hold clients while the backlog transfers. After that, new messages can
    /// overtake old ones. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_pause_seconds: Option<i32>,
}

/// Reference to a MessageQueue in the same namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LocalMessageQueueRef {
    /// Name of the MessageQueue.
    #[schemars(length(max = 52), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,
}

/// The broker to migrate from.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.secretRef) != has(self.messageQueue)").message(
        "source needs either secretRef or, to move tenants, messageQueue"
    ),
    validation = Rule::new("!has(self.amqpUri) || has(self.secretRef)").message("source.amqpUri applies only to secretRef")
)]
pub struct MigrationSource {
    /// Secret in the same namespace that describes a RabbitMQ: uri (the management API, such as
    /// http://old-rabbitmq:15672), an administrator's username and password, and optionally ca.crt.
    /// The uri must not use a Service listed in the destination's service.aliases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_ref: Option<SecretRef>,

    /// MessageQueue to move tenants from. The cutover waits until their Queues, QueueAccesses and
    /// pods refer to the destination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_queue: Option<LocalMessageQueueRef>,

    /// The source's AMQP endpoint, such as amqps://old-rabbitmq:5671. Default: the port reported by
    /// the management API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^amqps?://[^/@]+$')").message(
        "source.amqpUri must be a host and a port without credentials, for example amqp://old-rabbitmq:5672"
    ))]
    pub amqp_uri: Option<String>,
}

/// A migration step.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationStep {
    /// Inspects the source without changing anything.
    #[default]
    Plan,
    /// Copies the source's definitions and keeps them in sync.
    Prepare,
    /// Moves clients and messages to the destination.
    Cutover,
    /// Returns whatever has moved and reopens the source.
    Abort,
    /// Closes the empty source for good.
    Finish,
}

/// Migration progress.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationPhase {
    /// Nothing has happened yet.
    #[default]
    Pending,
    /// The source has been inspected. Neither broker has changed.
    Planned,
    /// The source serves clients while the destination syncs its definitions.
    Prepared,
    /// Clients are being disconnected from the source.
    Closing,
    /// Clients wait while the backlog transfers.
    Moving,
    /// The destination serves clients while the remaining backlog transfers.
    Draining,
    /// The destination serves clients, and still collects messages that turn up at the source.
    Drained,
    /// The destination serves clients and no longer has access to the source.
    Finished,
    /// After an abort, clients wait while the transferred messages go back.
    Returning,
    /// The source serves clients while the remaining messages go back.
    Reopening,
    /// The source serves clients and holds all messages.
    Aborted,
}

/// Observed state of a Migration.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct MigrationStatus {
    /// The spec generation that this status reflects, or -1 until first reconciled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Current phase. Clients wait in Closing, Moving and Returning. The destination serves them in
    /// Draining, Drained and Finished, and the source in all other phases.
    #[serde(default)]
    pub phase: MigrationPhase,

    /// Tenants being moved, when the source is a MessageQueue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenants: Option<MovingTenants>,

    /// Issues to fix before the migration can go beyond Plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blockers: Vec<String>,

    /// Ways in which messages could be lost or skipped. Remove each one, or add its name to spec.accept.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub risks: Vec<MigrationRisk>,

    /// Differences that applications may notice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,

    /// Progress for each source queue, unfinished ones first. Lists at most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<MigratedQueue>,

    /// Current conditions. Ready: the step in spec.step is complete.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

impl Migration {
    /// Returns whether the migration is over, so that the object is only a record.
    pub fn is_finished(&self) -> bool {
        let status = self.status.as_ref();
        status.is_some_and(|it| it.phase == MigrationPhase::Finished)
    }
}

/// A way in which the migration could lose or skip messages.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MigrationRisk {
    /// The name to add to spec.accept.
    pub name: String,

    /// What could be lost, how to avoid that, and which objects are affected.
    pub description: String,
}

/// Tenants being moved between two MessageQueues.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MovingTenants {
    /// Name of the source MessageQueue.
    pub from: String,

    /// The tenants' namespaces.
    pub namespaces: Vec<String>,
}

/// Migration progress for one queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MigratedQueue {
    /// Virtual host that contains the queue.
    pub vhost: String,

    /// Queue name.
    pub name: String,

    /// Waiting (before the cutover, or for unacknowledged or delayed messages), Moving, Moved,
    /// Failed (see reason) or Quarantined (the other broker rejected some messages). Failed and
    /// Quarantined are retried.
    pub state: MigrationState,

    /// Messages left to transfer. Unset if the queue is unresponsive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,

    /// Why the transfer is stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A queue's migration state.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationState {
    /// The transfer can't start yet.
    Waiting,
    /// The transfer is in progress.
    Moving,
    /// All messages have been transferred.
    Moved,
    /// The other broker rejected the messages.
    Quarantined,
    /// The transfer failed and will be retried.
    Failed,
    /// An unrecognized state reported by a newer broker.
    Unknown,
}
