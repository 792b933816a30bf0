//! Live migration of virtual hosts from RabbitMQ or another Warren (`spec.migrateFrom`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Migrates virtual hosts from a running RabbitMQ or Warren, including users, policies, exchanges,
/// queues, bindings and messages. A virtual host is never active on both brokers at once.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.managementSecretRef) != has(self.messageQueue)").message(
        "migrateFrom needs either managementSecretRef, or messageQueue for a move of tenants"
    ),
    validation = Rule::new("!has(self.messageQueue) || has(self.vhosts) && self.vhosts.size() > 0").message(
        "migrateFrom.messageQueue needs the namespaces of the tenants in migrateFrom.vhosts"
    )
)]
pub struct MigrateFrom {
    /// Secret in the same namespace with credentials for the source: uri (the management API, such
    /// as http://old-rabbitmq:15672), an administrator's username and password, and optionally
    /// ca.crt. The uri must not use a Service listed in service.aliases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub management_secret_ref: Option<SecretRef>,

    /// MessageQueue in the same namespace to move tenants from, instead of managementSecretRef.
    /// List their namespaces in vhosts. The cutover waits until their Queues, QueueAccesses and
    /// pods refer to this MessageQueue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 52), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub message_queue: Option<String>,

    /// The source's AMQP endpoint, such as amqps://old-rabbitmq:5671. Default: the port reported by
    /// the management API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^amqps?://[^/@]+$')").message(
        "migrateFrom.amqpUri must be a host and a port without a login, for example amqp://old-rabbitmq:5672"
    ))]
    pub amqp_uri: Option<String>,

    /// Step to run. Plan is a dry run that reports blockers and warnings in status.migration.
    /// Prepare copies definitions. Switch locks clients out of the source, transfers the backlog
    /// and admits them here. Undo reverses that. Finish checks that the source is empty and
    /// discards its credentials. Default: Plan.
    #[serde(default)]
    pub step: MigrationStep,

    /// Virtual hosts to migrate. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255)))]
    pub vhosts: Vec<String>,

    /// Maximum seconds to hold clients while the backlog transfers during Switch or Undo. After
    /// that, new messages can overtake old ones. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_pause_seconds: Option<i32>,
}

/// A migration step.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationStep {
    /// Inspects the source without changing anything.
    #[default]
    Plan,
    /// Copies the source's definitions and keeps them in sync.
    Prepare,
    /// Moves clients and messages to this broker.
    Switch,
    /// Moves clients and messages back to the source.
    Undo,
    /// Discards the source's credentials.
    Finish,
}

/// Migration progress. The serde aliases match the management API.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPhase {
    /// The source has been inspected. Neither broker has changed.
    Planned,
    /// The source serves clients while this broker syncs its definitions.
    #[serde(alias = "prepared")]
    Prepared,
    /// Clients are being disconnected from the source.
    #[serde(alias = "closing")]
    Closing,
    /// Clients wait while the backlog transfers.
    #[serde(alias = "moving")]
    Moving,
    /// This broker serves clients while the remaining backlog transfers.
    #[serde(alias = "draining")]
    Draining,
    /// This broker serves clients.
    #[serde(alias = "switched")]
    Switched,
    /// Clients wait while the backlog transfers back.
    #[serde(alias = "returning")]
    Returning,
    /// The source serves clients while the remaining backlog transfers back.
    #[serde(alias = "reopening")]
    Reopening,
    /// The source serves clients and holds all messages.
    #[serde(alias = "undone")]
    Undone,
    /// This broker serves clients and has discarded the source's credentials.
    #[serde(alias = "finished")]
    Finished,
}

/// Reference to a Secret in the same namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SecretRef {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// Progress of `spec.migrateFrom`.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MigrationStatus {
    /// Current phase. The source serves clients in Planned, Prepared, Undone and Reopening (while
    /// messages still transfer back). Clients wait in Closing, Moving and Returning. This broker
    /// serves them in Draining, Switched and Finished.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<MigrationPhase>,

    /// Tenants being moved, when `spec.migrateFrom.messageQueue` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenants: Option<MovingTenants>,

    /// Differences that applications may notice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,

    /// Issues to fix before the migration can go beyond Plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blockers: Vec<String>,

    /// Progress for each source queue, unfinished ones first. Lists at most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<MigratedQueue>,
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
    /// Failed (see reason) or SetAside (the other broker rejected some messages). Failed and
    /// SetAside are retried.
    pub state: MigrationState,

    /// Messages left to transfer. Unset if the queue is unresponsive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,

    /// Why the transfer is stuck.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A queue's migration state. The serde aliases match the management API.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationState {
    /// The transfer can't start yet.
    #[serde(alias = "waiting")]
    Waiting,
    /// The transfer is in progress.
    #[serde(alias = "moving")]
    Moving,
    /// All messages have been transferred.
    #[serde(alias = "moved")]
    Moved,
    /// The other broker rejected the messages.
    #[serde(alias = "set-aside")]
    SetAside,
    /// The transfer failed and will be retried.
    #[serde(alias = "failed")]
    Failed,
    /// An unrecognized state reported by a newer broker.
    #[serde(other)]
    Unknown,
}
