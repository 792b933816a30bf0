//! Kind `Queue`: a queue of a namespace in a MessageQueue that several namespaces share.
//!
//! The definition has no defaults, so that GitOps tools find no difference from a manifest.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::consumers::{Scaling, Target};
use super::message_queue::DeletionPolicy;
use super::topology::Arguments;

/// End of the name of a queue for dead letters.
pub const DEAD_LETTERS_SUFFIX: &str = ".dead-letters";

/// Specification of a Queue.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "warrenmq.dev",
    version = "v1alpha1",
    kind = "Queue",
    root = "NamespaceQueue",
    plural = "queues",
    singular = "queue",
    category = "warren",
    namespaced,
    status = "ObjectStatus",
    derive = "PartialEq",
    doc = "Queue is a durable queue with its exchanges, bindings and dead letters, in the virtual host of its namespace in a MessageQueue.",
    annotation("helm.sh/resource-policy", "keep"),
    printcolumn(
        name = "MessageQueue",
        type_ = "string",
        json_path = ".spec.messageQueue.name",
        description = "Name of the MessageQueue"
    ),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].status",
        description = "True if the broker matches the specification"
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Ready\")].reason",
        description = "Reason of the Ready condition"
    ),
    printcolumn(
        name = "Consumers",
        type_ = "string",
        json_path = ".status.consumers.reason",
        description = "Reason for the number of consumer pods"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Message",
        type_ = "string",
        priority = 1,
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        description = "Problem and its solution"
    ),
    validation = Rule::new("has(self.spec.name) || self.metadata.name.size() <= 200 && !self.metadata.name.startsWith('amq.')").message(
        "metadata.name is the name of the queue, so it must have at most 200 characters and not begin with amq.; or set spec.name"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.name) ? has(oldSelf.name) && self.name == oldSelf.name : !has(oldSelf.name)").message(
        "name cannot be changed: create another Queue"
    ),
    validation = Rule::new("!has(self.deadLetters) || !has(self.deadLetters.after) || !has(self.type) || self.type == 'quorum'").message(
        "deadLetters.after needs the type quorum: other queues do not count deliveries"
    ),
    validation = Rule::new("!has(self.type) || self.type != 'stream' || !has(self.deadLetters) && !has(self.orderingKey) && !has(self.consumers)").message(
        "a stream cannot have deadLetters, orderingKey or consumers: it keeps consumed messages"
    ),
    validation = Rule::new("!has(self.deadLetters) || !has(self.policy) || !('dead-letter-exchange' in self.policy) && !('dead-letter-routing-key' in self.policy)").message(
        "deadLetters sets dead-letter-exchange and dead-letter-routing-key: remove them from policy, or remove deadLetters"
    ),
    validation = Rule::new("!has(self.deadLetters) || !has(self.arguments) || !('x-dead-letter-exchange' in self.arguments) && !('x-dead-letter-routing-key' in self.arguments)").message(
        "x-dead-letter-exchange and x-dead-letter-routing-key would override deadLetters: remove them from arguments, or remove deadLetters"
    )
)]
pub struct QueueSpec {
    /// MessageQueue that stores the queue. Its `spec.allowedNamespaces` must select this namespace.
    pub message_queue: MessageQueueRef,

    /// Name of the queue in the broker. It cannot be changed. Default: the name of this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 200))]
    #[x_kube(validation = Rule::new("self.matches('^[!-~]([ -~]*[!-~])?$') && !self.startsWith('amq.')").message(
        "name must consist of printable ASCII characters, and not begin with amq."
    ))]
    pub name: Option<String>,

    /// Type of the queue: quorum, classic or stream. Without `deadLetters`, a quorum queue drops a
    /// message that fails more than 20 times. An existing queue keeps its type. Default: quorum.
    #[serde(default, rename = "type")]
    pub type_: QueueType,

    /// Key whose messages are delivered in order, one at a time: `routing-key` or `header:NAME`. An
    /// existing queue keeps its key. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 128))]
    #[x_kube(validation = Rule::new("self.matches('^(routing-key|header:.+)$')").message(
        "orderingKey must be routing-key or header:NAME, for example header:customer"
    ))]
    pub ordering_key: Option<String>,

    /// Further arguments as in RabbitMQ, such as x-max-priority. Values are integers or texts; the
    /// texts true and false are booleans. An existing queue keeps its arguments.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "queue_arguments")]
    pub arguments: Arguments,

    /// Settings that can change while the queue exists, with the keys of a policy, such as
    /// max-length and message-ttl.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "flat_arguments")]
    pub policy: Arguments,

    /// Exchanges of this namespace. Several Queues can declare the same exchange.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub exchanges: Vec<NamespaceExchange>,

    /// Bindings of the queue to exchanges of this namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub bindings: Vec<ExchangeBinding>,

    /// Moves rejected and expired messages to the queue `<name>.dead-letters`, which the operator
    /// declares. Default: the broker drops them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<DeadLetters>,

    /// Workload that consumes the queue. The operator scales it by the load of the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumers: Option<QueueConsumers>,

    /// Treatment of messages when this object is deleted. With Retain, the queue stays until it has
    /// neither messages nor consumers. Delete deletes it with its messages, dead letters and
    /// delayed exchanges. Default: Retain.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

impl NamespaceQueue {
    /// Name of the queue in the broker.
    pub fn queue_name(&self) -> String {
        self.spec.name.clone().unwrap_or_else(|| self.name_any())
    }

    /// Name of the queue for its dead letters.
    pub fn dead_letter_name(&self) -> String {
        self.queue_name() + DEAD_LETTERS_SUFFIX
    }
}

/// Reference to a MessageQueue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[x_kube(validation = Rule::new("self == oldSelf").message(
    "messageQueue cannot be changed: create another object"
))]
pub struct MessageQueueRef {
    /// Name of the MessageQueue.
    #[schemars(length(max = 52), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,

    /// Namespace of the MessageQueue.
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: String,
}

/// Type of a queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub enum QueueType {
    /// A queue that counts failed deliveries.
    #[default]
    Quorum,
    /// A queue that can keep transient messages in memory.
    Classic,
    /// A log that keeps consumed messages.
    Stream,
}

/// A durable exchange.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceExchange {
    /// Name of the exchange.
    #[schemars(length(min = 1, max = 200))]
    #[x_kube(validation = Rule::new("self.matches('^[!-~]([ -~]*[!-~])?$') && !self.startsWith('amq.')").message(
        "exchanges: name must consist of printable ASCII characters, and not begin with amq."
    ))]
    pub name: String,

    /// Type of the exchange: topic, direct, fanout, headers, x-consistent-hash, x-modulus-hash,
    /// x-random, x-local-random or x-delayed-message. An existing exchange keeps its type. Default:
    /// topic.
    #[serde(default = "default_exchange_type", rename = "type")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self in ['direct', 'fanout', 'topic', 'headers', 'x-consistent-hash', 'x-modulus-hash', 'x-random', 'x-local-random', 'x-delayed-message']").message(
        "exchanges: type must be direct, fanout, topic, headers, x-consistent-hash, x-modulus-hash, x-random, x-local-random or x-delayed-message"
    ))]
    pub type_: String,

    /// Arguments as in RabbitMQ, such as alternate-exchange. Values are integers or texts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "flat_arguments")]
    pub arguments: Arguments,

    /// Other namespaces that can publish to the exchange, with `publishTo` in a QueueAccess.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))
    )]
    pub open_to: Vec<String>,
}

/// A binding of the queue to an exchange.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ExchangeBinding {
    /// Name of an exchange that a Queue of this namespace declares, or of one such as amq.topic.
    #[schemars(length(min = 1, max = 200))]
    pub exchange: String,

    /// Routing key of the binding. Default: empty.
    #[serde(default)]
    #[schemars(length(max = 255))]
    pub routing_key: String,

    /// Arguments as in RabbitMQ, such as x-match. Values are integers or texts.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "flat_arguments")]
    pub arguments: Arguments,
}

/// Dead letters of a queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// Number of failed deliveries after which a message becomes a dead letter. It needs the type
    /// quorum. Default: 21.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub after: Option<i32>,
}

/// A workload that consumes the queue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct QueueConsumers {
    /// Object that the operator scales, in this namespace. It must have a scale subresource.
    pub target: Target,

    /// Bounds and goal for the number of pods.
    #[serde(flatten)]
    pub scaling: Scaling,
}

/// State of the object. It contains no numbers of messages, because each change would cost a write.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ObjectStatus {
    /// Generation of the specification that this status describes, or -1 before the first status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// Virtual host of the namespace. Absent until the MessageQueue has accepted this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_host: Option<String>,

    /// Pods of `spec.consumers` of a Queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consumers: Option<ConsumerPods>,

    /// Conditions of the object. Ready: the broker matches the specification. Reconciling: the
    /// operator waits for the broker or for another object. Stalled: a user must solve a problem.
    /// ConsumersReady: the operator can scale `spec.consumers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

/// Number of pods that consume a queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ConsumerPods {
    /// Number of pods that the target requests.
    pub current_replicas: i32,

    /// Desired number of pods.
    pub wanted_replicas: i32,

    /// Reason for the desired number, as in `status.consumers` of a MessageQueue.
    pub reason: String,
}

/// Arguments without nested values. Deep nesting exceeds the limit of the JSON decoder, so one
/// object could stop the watch for all namespaces.
fn flat_arguments(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "maxProperties": 16,
        "additionalProperties": {"x-kubernetes-int-or-string": true, "maxLength": 255},
        "x-kubernetes-validations": [key_length_rule()],
    })
}

fn key_length_rule() -> serde_json::Value {
    serde_json::json!({
        "rule": "self.all(key, size(key) <= 128)",
        "message": "keys must have at most 128 characters",
    })
}

fn queue_arguments(generator: &mut SchemaGenerator) -> Schema {
    let mut schema = flat_arguments(generator);
    let rules = serde_json::json!([key_length_rule(), {
        "rule": "!('x-queue-type' in self) && !('x-ordering-key' in self)",
        "message": "arguments: use the fields type and orderingKey instead of x-queue-type and x-ordering-key",
    }]);
    schema.insert("x-kubernetes-validations".into(), rules);
    schema
}

fn default_exchange_type() -> String {
    "topic".into()
}
