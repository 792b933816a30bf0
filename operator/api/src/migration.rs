//! `spec.migrateFrom`: a running RabbitMQ or Warren whose virtual hosts move to this broker.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A running RabbitMQ or Warren whose virtual hosts move to this broker, with users, policies, exchanges, queues,
/// bindings and messages. A virtual host is never in use on both brokers.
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
    /// Secret in the same namespace with the login for the source: uri (the management API, such as
    /// http://old-rabbitmq:15672), username and password of an administrator, and optionally ca.crt with
    /// the CA certificates of the source. The uri must not use a Service in service.aliases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub management_secret_ref: Option<SecretRef>,

    /// MessageQueue in the same namespace from which tenants move, instead of managementSecretRef. vhosts names their
    /// namespaces. The switch waits until their Queues, QueueAccesses and pods name this MessageQueue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 52), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub message_queue: Option<String>,

    /// AMQP port of the source, such as amqps://old-rabbitmq:5671. Default: the port that the management
    /// API reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^amqps?://[^/@]+$')").message(
        "migrateFrom.amqpUri must be a host and a port without a login, for example amqp://old-rabbitmq:5672"
    ))]
    pub amqp_uri: Option<String>,

    /// Wanted step. Plan reports blockers and warnings in status.migration, and changes no broker. Prepare copies
    /// the definitions. Switch locks clients out of the source, moves the backlog, and admits them here. Undo does
    /// the reverse. Finish checks that the source is empty, and forgets its login. Default: Plan.
    #[serde(default)]
    pub step: MigrationStep,

    /// Virtual hosts that move. Default: all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256), inner(length(min = 1, max = 255)))]
    pub vhosts: Vec<String>,

    /// Seconds for which clients wait for the backlog in a switch or an undo. After that, new messages can
    /// overtake old ones. Default: 60.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0))]
    pub max_pause_seconds: Option<i32>,
}

/// Step of a migration.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MigrationStep {
    /// Reads the source.
    #[default]
    Plan,
    /// Copies its definitions, and follows their changes.
    Prepare,
    /// Moves clients and messages to this broker.
    Switch,
    /// Moves them back.
    Undo,
    /// Forgets the source.
    Finish,
}

/// Progress of a step. The aliases are the names in the management API.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationPhase {
    /// The source was read, and no broker has changed.
    Planned,
    /// The source serves, and this broker follows its definitions.
    #[serde(alias = "prepared")]
    Prepared,
    /// The source loses its clients.
    #[serde(alias = "closing")]
    Closing,
    /// Clients wait while the backlog moves.
    #[serde(alias = "moving")]
    Moving,
    /// This broker serves, and the rest of the backlog moves.
    #[serde(alias = "draining")]
    Draining,
    /// This broker serves.
    #[serde(alias = "switched")]
    Switched,
    /// Clients wait while the backlog moves back.
    #[serde(alias = "returning")]
    Returning,
    /// The source serves, and the rest of the backlog moves back.
    #[serde(alias = "reopening")]
    Reopening,
    /// The source serves, and has all messages.
    #[serde(alias = "undone")]
    Undone,
    /// This broker serves, and has forgotten the source.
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
    /// Planned, Prepared or Undone: the source serves. Closing, Moving or Returning: clients wait. Draining, Switched or
    /// Finished: this broker serves. Reopening: the source serves, and messages still return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub phase: Option<MigrationPhase>,

    /// Tenants that move, with `spec.migrateFrom.messageQueue`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenants: Option<MovingTenants>,

    /// Differences that applications can notice.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,

    /// Reasons for which the migration cannot go beyond the step Plan.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blockers: Vec<String>,

    /// Queues of the source, unfinished ones first. At most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<MigratedQueue>,
}

/// Tenants that move between two MessageQueues.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MovingTenants {
    /// Name of the MessageQueue that is the source.
    pub from: String,

    /// Namespaces of the tenants.
    pub namespaces: Vec<String>,
}

/// Progress of a queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MigratedQueue {
    /// Virtual host of the queue.
    pub vhost: String,

    /// Name of the queue.
    pub name: String,

    /// Waiting: the switch has not begun, or messages are unacknowledged or delayed. Moving or Moved. Failed: see the
    /// reason. SetAside: the queue has messages that the other broker refuses. The broker tries both again.
    pub state: MigrationState,

    /// Number of messages that have not moved. Absent if the queue does not answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,

    /// Reason why the messages do not move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// State of a queue in a migration. The aliases are the names in the management API.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationState {
    /// The messages cannot move yet.
    #[serde(alias = "waiting")]
    Waiting,
    /// The messages move.
    #[serde(alias = "moving")]
    Moving,
    /// All messages have moved.
    #[serde(alias = "moved")]
    Moved,
    /// The other broker refuses the messages.
    #[serde(alias = "set-aside")]
    SetAside,
    /// The broker cannot move the messages, and tries again.
    #[serde(alias = "failed")]
    Failed,
    /// A state of a broker of a newer release.
    #[serde(other)]
    Unknown,
}
