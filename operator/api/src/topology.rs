//! `spec.topology`: virtual hosts, exchanges, queues, bindings and policies of the broker.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::auth::default_vhost;
use super::message_queue::DeletionPolicy;
use super::queue_settings::{QueueSettings, QueueType};
use super::vhost_limits::VhostLimits;
use super::without_defaults;

/// Arguments as in RabbitMQ, such as `x-message-ttl`.
pub type Arguments = BTreeMap<String, Value>;

/// Virtual hosts, exchanges, queues, bindings and policies of the broker. The operator creates
/// missing objects within ten seconds.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Topology {
    /// Treatment of objects that are removed from these lists. Retain keeps them in the broker.
    /// Delete deletes them, except queues with messages and virtual hosts with queues. Default:
    /// Retain.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,

    /// ConfigMap with a definitions file in RabbitMQ's JSON format. The operator imports it when the
    /// broker is ready, and again whenever the ConfigMap changes. An import never deletes anything,
    /// and the lists here take precedence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub definitions_config_map_ref: Option<DefinitionsRef>,

    /// Virtual hosts. The virtual host / always exists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub vhosts: Vec<Vhost>,

    /// Exchanges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 128))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.name == b.name && (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "topology.exchanges: each name can occur once in a virtual host"
    ))]
    #[schemars(transform = without_defaults)]
    pub exchanges: Vec<Exchange>,

    /// Queues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    #[schemars(transform = without_defaults)]
    pub queues: Vec<Queue>,

    /// Bindings of exchanges, and of queues that are not in `queues`. A queue in that list can also
    /// have its own `bindings`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 256))]
    #[schemars(transform = without_defaults)]
    pub bindings: Vec<Binding>,

    /// Policies for several queues or exchanges. A queue in `queues` can also have its own `policy`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self.all(a, self.exists_one(b, a.name == b.name && (has(a.vhost) ? a.vhost : '/') == (has(b.vhost) ? b.vhost : '/')))").message(
        "topology.policies: each name can occur once in a virtual host"
    ))]
    #[schemars(transform = without_defaults)]
    pub policies: Vec<Policy>,
}

/// An entry of a ConfigMap with definitions.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DefinitionsRef {
    /// Name of a ConfigMap in the namespace of the MessageQueue.
    #[schemars(length(max = 253), pattern("^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"))]
    pub name: String,

    /// Entry of the ConfigMap. Default: definitions.json.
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
    /// Name of the virtual host.
    #[schemars(length(min = 1, max = 128))]
    pub name: String,

    /// Description of the virtual host.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(max = 1024))]
    pub description: String,

    /// Type of new queues that are durable, not auto-delete, and declared without a type. Default:
    /// the operator does not change it, and a new virtual host has classic queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "QueueType")]
    pub default_queue_type: Option<QueueType>,

    /// Limits of the virtual host. Default: the operator does not change its limits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<VhostLimits>,
}

/// An exchange.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Exchange {
    /// Name of the virtual host. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Name of the exchange.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = Rule::new("!self.startsWith('amq.')").message(
        "topology.exchanges: names that begin with amq. are reserved for the broker"
    ))]
    pub name: String,

    /// Type of the exchange: direct, fanout, topic, headers, x-consistent-hash, x-modulus-hash,
    /// x-random, x-local-random or x-delayed-message. The broker cannot change the type of an
    /// existing exchange. Default: direct.
    #[serde(default = "default_exchange_type", rename = "type")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self in ['direct', 'fanout', 'topic', 'headers', 'x-consistent-hash', 'x-modulus-hash', 'x-random', 'x-local-random', 'x-delayed-message']").message(
        "topology.exchanges: type must be direct, fanout, topic, headers, x-consistent-hash, x-modulus-hash, x-random, x-local-random or x-delayed-message"
    ))]
    pub type_: String,

    /// Whether applications declare the exchange as durable. Each exchange survives a restart. Default: true.
    #[serde(default = "default_true")]
    pub durable: bool,

    /// Whether the broker deletes the exchange with its last binding. Default: false.
    #[serde(default)]
    pub auto_delete: bool,

    /// Whether only other exchanges can publish to the exchange. Default: false.
    #[serde(default)]
    pub internal: bool,

    /// Arguments as in RabbitMQ, such as alternate-exchange.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "arguments")]
    pub arguments: Arguments,
}

/// A queue. Besides its name and lifetime, it has the same settings as the kind Queue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.deadLetters) || !has(self.deadLetters.after) || has(self.type)").message(
    "topology.queues: deadLetters.after needs the type quorum: set the field type"
))]
#[x_kube(validation = Rule::new("!has(self.bindings) || self.bindings.all(binding, !has(binding.__namespace__))").message(
    "topology.queues: only a binding of the kind Queue can name a namespace"
))]
pub struct Queue {
    /// Name of the virtual host. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Name of the queue.
    #[schemars(length(min = 1, max = 255))]
    #[x_kube(validation = Rule::new("!self.startsWith('amq.')").message(
        "topology.queues: names that begin with amq. are reserved for the broker"
    ))]
    pub name: String,

    /// Whether the queue and its persistent messages survive a restart of the broker. Default:
    /// true.
    #[serde(default = "default_true")]
    pub durable: bool,

    /// Whether the broker deletes the queue with its last consumer. Default: false.
    #[serde(default)]
    pub auto_delete: bool,

    /// Type, arguments, bindings and dead letters, as in a Queue.
    #[serde(flatten)]
    pub settings: QueueSettings,
}

/// A binding.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Binding {
    /// Name of the virtual host. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Name of the source exchange. The default exchange is bound to all queues and cannot have
    /// other bindings.
    #[schemars(length(min = 1, max = 255))]
    pub source: String,

    /// Name of the destination.
    #[schemars(length(min = 1, max = 255))]
    pub destination: String,

    /// Type of the destination: queue or exchange. Default: queue.
    #[serde(default)]
    pub destination_type: DestinationType,

    /// Routing key of the binding. Default: empty.
    #[serde(default)]
    #[schemars(length(max = 255))]
    pub routing_key: String,

    /// Arguments as in RabbitMQ, such as x-match for an exchange of type headers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "arguments")]
    pub arguments: Arguments,
}

/// Type of a binding's destination.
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

/// A policy: settings for all queues or exchanges whose names match a pattern.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Policy {
    /// Name of the virtual host. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 128))]
    pub vhost: String,

    /// Name of the policy.
    #[schemars(length(min = 1, max = 255))]
    pub name: String,

    /// Regular expression for names of queues and exchanges.
    #[schemars(length(min = 1, max = 1024))]
    pub pattern: String,

    /// Objects to which the policy applies: all, queues, exchanges, classic_queues, quorum_queues
    /// or streams. Default: all.
    #[serde(default = "default_apply_to")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self in ['all', 'queues', 'exchanges', 'classic_queues', 'quorum_queues', 'streams']").message(
        "topology.policies: applyTo must be all, queues, exchanges, classic_queues, quorum_queues or streams"
    ))]
    pub apply_to: String,

    /// Priority. If several policies match a name, only the one with the highest priority applies.
    /// Default: 0.
    #[serde(default)]
    pub priority: i32,

    /// Settings of the policy, such as max-length.
    #[schemars(schema_with = "definition")]
    pub definition: Arguments,
}

fn arguments(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "maxProperties": 64, "x-kubernetes-preserve-unknown-fields": true})
}

fn definition(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object", "minProperties": 1, "maxProperties": 64, "x-kubernetes-preserve-unknown-fields": true})
}

/// Applications repeat these declarations, and most client libraries have this default.
fn default_exchange_type() -> String {
    "direct".into()
}

fn default_apply_to() -> String {
    "all".into()
}

fn default_true() -> bool {
    true
}
