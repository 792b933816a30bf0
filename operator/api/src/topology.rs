//! Declarative broker topology (`spec.topology`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::auth::default_vhost;
use super::queue_settings::{QueueSettings, QueueType};
use super::shared::{Arguments, DeletionPolicy, without_defaults};
use super::vhost_limits::VhostLimits;

/// Virtual hosts, exchanges, queues, bindings and policies to declare. The operator creates missing
/// objects within ten seconds.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Topology {
    /// What happens to objects you remove from these lists. Retain leaves them in the broker.
    /// Delete removes them, except for non-empty queues and virtual hosts that contain queues.
    /// Default: Retain.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,

    /// ConfigMap with a definitions file in RabbitMQ's JSON format. The operator imports it when the
    /// broker is ready, and again whenever the ConfigMap changes. An import never deletes anything,
    /// and the lists here take precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definitions_config_map_ref: Option<DefinitionsRef>,

    /// Virtual hosts to declare. The default virtual host, /, always exists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub vhosts: Vec<Vhost>,

    /// Exchanges to declare.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 128))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.name == b.name && (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "topology.exchanges: each name can occur once in a virtual host"
    ))]
    #[schemars(transform = without_defaults)]
    pub exchanges: Vec<Exchange>,

    /// Queues to declare.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    #[schemars(transform = without_defaults)]
    pub queues: Vec<Queue>,

    /// Bindings to declare. For a queue listed in `queues`, you can use its `bindings` field
    /// instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    #[schemars(transform = without_defaults)]
    pub bindings: Vec<Binding>,

    /// Policies to declare. For a single queue listed in `queues`, you can use its `policy` field
    /// instead.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.name == b.name && (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "topology.policies: each name can occur once in a virtual host"
    ))]
    #[schemars(transform = without_defaults)]
    pub policies: Vec<Policy>,
}

/// Selects a definitions file in a ConfigMap.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DefinitionsRef {
    /// Name of the ConfigMap, in the MessageQueue's namespace.
    #[schemars(length(max = 253), pattern("^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"))]
    pub name: String,

    /// Key that holds the definitions. Default: definitions.json.
    #[serde(default = "default_definitions_key")]
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

fn default_definitions_key() -> String {
    "definitions.json".into()
}

/// A virtual host.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Vhost {
    /// Virtual host name.
    #[schemars(length(min = 1, max = 128))]
    pub name: String,

    /// Free-form description.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 1024))]
    pub description: String,

    /// Type for new durable, non-auto-delete queues that are declared without one. Default: left
    /// unchanged, which means classic in a new virtual host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "QueueType")]
    pub default_queue_type: Option<QueueType>,

    /// Quotas for the virtual host. Default: existing limits are left unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<VhostLimits>,
}

/// An exchange.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Exchange {
    /// Virtual host that contains the exchange. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Exchange name.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = Rule::new("!self.startsWith('amq.')").message(
        "topology.exchanges: names that begin with amq. are reserved for the broker"
    ))]
    pub name: String,

    /// Exchange type: direct, fanout, topic, headers, x-consistent-hash, x-modulus-hash, x-random,
    /// x-local-random or x-delayed-message. Can't be changed once the exchange exists. Default:
    /// direct.
    #[serde(default = "default_exchange_type", rename = "type")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self in ['direct', 'fanout', 'topic', 'headers', 'x-consistent-hash', 'x-modulus-hash', 'x-random', 'x-local-random', 'x-delayed-message']").message(
        "topology.exchanges: type must be direct, fanout, topic, headers, x-consistent-hash, x-modulus-hash, x-random, x-local-random or x-delayed-message"
    ))]
    pub type_: String,

    /// Set this to match how your applications declare the exchange. Exchanges survive a restart
    /// either way. Default: true.
    #[serde(default = "default_true")]
    pub durable: bool,

    /// Deletes the exchange when its last binding is removed. Default: false.
    #[serde(default)]
    pub auto_delete: bool,

    /// Accepts messages only from other exchanges, not from clients. Default: false.
    #[serde(default)]
    pub internal: bool,

    /// RabbitMQ exchange arguments, such as alternate-exchange.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "arguments")]
    pub arguments: Arguments,
}

/// A queue. Apart from name and lifetime, the settings match the Queue resource.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.deadLetters) || !has(self.deadLetters.after) || has(self.type)").message(
    "topology.queues: deadLetters.after needs the type quorum: set the field type"
))]
#[x_kube(validation = Rule::new("!has(self.backoff) || has(self.type)").message(
    "topology.queues: backoff needs the type quorum: set the field type"
))]
#[x_kube(validation = Rule::new("!has(self.bindings) || self.bindings.all(binding, !has(binding.__namespace__))").message(
    "topology.queues: only a binding of the kind Queue can name a namespace"
))]
pub struct Queue {
    /// Virtual host that contains the queue. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Queue name.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = Rule::new("!self.startsWith('amq.')").message(
        "topology.queues: names that begin with amq. are reserved for the broker"
    ))]
    pub name: String,

    /// Whether the queue and its persistent messages survive a broker restart. Default: true.
    #[serde(default = "default_true")]
    pub durable: bool,

    /// Deletes the queue when its last consumer leaves. Default: false.
    #[serde(default)]
    pub auto_delete: bool,

    /// Type, arguments, bindings and dead-lettering, as in the Queue resource.
    #[serde(flatten)]
    pub settings: QueueSettings,
}

/// A binding from an exchange to a queue or another exchange.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Binding {
    /// Virtual host that contains the binding. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Exchange to route from. You can't use the default exchange, which is already bound to every
    /// queue.
    #[schemars(length(min = 1, max = 255))]
    pub source: String,

    /// Queue or exchange to route to.
    #[schemars(length(min = 1, max = 255))]
    pub destination: String,

    /// Whether the destination is a queue or an exchange. Default: queue.
    #[serde(default)]
    pub destination_type: DestinationType,

    /// Routing key to bind with. Default: empty.
    #[serde(default)]
    #[schemars(length(max = 255))]
    pub routing_key: String,

    /// RabbitMQ binding arguments, such as x-match for a headers exchange.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "arguments")]
    pub arguments: Arguments,
}

/// What a binding routes to.
#[derive(
    JsonSchema,
    Serialize,
    Deserialize,
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
)]
#[serde(rename_all = "camelCase")]
pub enum DestinationType {
    /// A queue.
    #[default]
    Queue,
    /// Another exchange.
    Exchange,
}

/// A policy, which applies settings to every queue or exchange whose name matches a pattern.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Policy {
    /// Virtual host the policy applies to. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Policy name.
    #[schemars(length(min = 1, max = 255))]
    pub name: String,

    /// Regular expression matched against queue and exchange names.
    #[schemars(length(min = 1, max = 1024))]
    pub pattern: String,

    /// What the policy applies to: all, queues, exchanges, classic_queues, quorum_queues or
    /// streams. Default: all.
    #[serde(default = "default_apply_to")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self in ['all', 'queues', 'exchanges', 'classic_queues', 'quorum_queues', 'streams']").message(
        "topology.policies: applyTo must be all, queues, exchanges, classic_queues, quorum_queues or streams"
    ))]
    pub apply_to: String,

    /// When multiple policies match, only the one with the highest priority applies. Default: 0.
    #[serde(default)]
    pub priority: i32,

    /// Settings to apply, such as max-length.
    #[schemars(schema_with = "definition")]
    pub definition: Arguments,
}

fn arguments(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "maxProperties": 64, "x-kubernetes-preserve-unknown-fields": true})
}

fn definition(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "minProperties": 1, "maxProperties": 64, "x-kubernetes-preserve-unknown-fields": true})
}

/// Matches the default in most client libraries, since applications redeclare these exchanges.
fn default_exchange_type() -> String {
    "direct".into()
}

fn default_apply_to() -> String {
    "all".into()
}

fn default_true() -> bool {
    true
}
