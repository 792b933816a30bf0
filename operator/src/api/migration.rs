//! `spec.migrateFrom`: a running RabbitMQ whose queues move to this broker.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A running RabbitMQ whose queues move to this broker. Clients can work on both meanwhile. The operator
/// imports users, permissions, policies, exchanges, queues and bindings. The messages of a queue move as
/// soon as no client consumes them at the source.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct MigrateFrom {
    /// Secret in the same namespace with the login for the source: uri (the management API, such as
    /// http://old-rabbitmq:15672), username and password of an administrator, and optionally ca.crt with
    /// the CA certificates of the source.
    pub management_secret_ref: SecretRef,

    /// AMQP port of the source, such as amqps://old-rabbitmq:5671. Default: the port that the management
    /// API reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 512))]
    #[x_kube(validation = Rule::new("self.matches('^amqps?://[^/@]+$')").message(
        "migrateFrom.amqpUri must be a host and a port without a login, for example amqp://old-rabbitmq:5672"
    ))]
    pub amqp_uri: Option<String>,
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
    /// Number of clients that are connected to the source.
    #[serde(default)]
    pub clients: i64,

    /// Queues of the source, unfinished ones first. At most 256.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub queues: Vec<MigratedQueue>,
}

/// Progress of a queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MigratedQueue {
    /// Virtual host of the queue.
    pub vhost: String,

    /// Name of the queue.
    pub name: String,

    /// Waiting: clients still consume from the source. Moving: its messages move. Drained: the source
    /// has no messages. Failed: see the reason; the broker tries again.
    pub state: MigrationState,

    /// Number of messages at the source.
    #[serde(default)]
    pub messages: i64,

    /// Reason for the state Failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// State of a queue in a migration. The aliases are the names in the management API.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationState {
    /// Clients still consume from the source.
    #[serde(alias = "waiting")]
    Waiting,
    /// The messages move.
    #[serde(alias = "moving")]
    Moving,
    /// The source has no messages.
    #[serde(alias = "drained")]
    Drained,
    /// The broker cannot move the messages, and tries again.
    #[serde(alias = "failed")]
    Failed,
    /// A state of a broker of a newer release.
    #[serde(other)]
    Unknown,
}
