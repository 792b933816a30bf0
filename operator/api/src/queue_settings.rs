//! Settings of a queue. A `Queue` and an entry of `spec.topology.queues` have the same ones.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::topology::Arguments;

/// End of the name of a queue for dead letters.
pub const DEAD_LETTERS_SUFFIX: &str = ".dead-letters";

/// Settings of a queue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.deadLetters) || !has(self.deadLetters.after) || !has(self.type) || self.type == 'quorum'").message(
        "deadLetters.after needs the type quorum: other queues do not count deliveries"
    ),
    validation = Rule::new("!has(self.type) || self.type != 'stream' || !has(self.deadLetters) && !has(self.orderingKey)").message(
        "a stream cannot have deadLetters or orderingKey: it keeps consumed messages"
    ),
    validation = Rule::new("!has(self.deadLetters) || !has(self.policy) || !('dead-letter-exchange' in self.policy) && !('dead-letter-routing-key' in self.policy)").message(
        "deadLetters sets dead-letter-exchange and dead-letter-routing-key: remove them from policy, or remove deadLetters"
    ),
    validation = Rule::new("!has(self.deadLetters) || !has(self.arguments) || !('x-dead-letter-exchange' in self.arguments) && !('x-dead-letter-routing-key' in self.arguments)").message(
        "x-dead-letter-exchange and x-dead-letter-routing-key would override deadLetters: remove them from arguments, or remove deadLetters"
    ),
    validation = Rule::new("!has(self.deadLetters) || !has(self.deadLetters.after) || !(has(self.policy) && 'delivery-limit' in self.policy) && !(has(self.arguments) && 'x-delivery-limit' in self.arguments)").message(
        "deadLetters.after sets the delivery limit: remove it, or remove delivery-limit from policy and x-delivery-limit from arguments"
    )
)]
pub struct QueueSettings {
    /// Type of the queue: quorum, classic or stream. Without `deadLetters`, a quorum queue drops a
    /// message that fails more than 20 times. An existing queue keeps its type. Default: the default
    /// of the virtual host. That is quorum for the Queues of a namespace. In `spec.topology`, it is
    /// `defaultQueueType`, or else classic.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    // The schema of an optional enum would have the description of the enum.
    #[schemars(with = "QueueType")]
    pub type_: Option<QueueType>,

    /// Key whose messages are delivered in order, one at a time. An existing queue keeps its key.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordering_key: Option<OrderingKey>,

    /// Further arguments as in RabbitMQ, such as x-max-priority. Values are integers or texts; the
    /// texts true and false are booleans. An existing queue keeps its arguments.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "queue_arguments")]
    pub arguments: Arguments,

    /// Settings that can change while the queue exists, with the keys of a policy, such as
    /// max-length and message-ttl. The operator declares them as a policy with the name of the queue
    /// and the priority 1000000.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "flat_arguments")]
    pub policy: Arguments,

    /// Bindings of the queue to exchanges of its virtual host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub bindings: Vec<ExchangeBinding>,

    /// Moves rejected and expired messages to the queue `<name>.dead-letters`, which the operator
    /// declares. Default: the broker drops them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<DeadLetters>,
}

/// Type of a queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum QueueType {
    /// A queue that counts failed deliveries.
    Quorum,
    /// A queue that can keep transient messages in memory.
    Classic,
    /// A log that keeps consumed messages.
    Stream,
}

/// The part of a message that determines its order.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[x_kube(validation = Rule::new("has(self.header) == (self.type == 'Header')").message(
    "orderingKey: the type Header needs the name of a header, and only this type"
))]
pub struct OrderingKey {
    /// Source of the key: RoutingKey, or Header for the value of a message header.
    #[serde(rename = "type")]
    pub type_: OrderingKeyType,

    /// Name of the header, for example customer. Only for the type Header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 121))]
    pub header: Option<String>,
}

impl OrderingKey {
    /// Value of the queue argument `x-ordering-key`.
    pub fn argument(&self) -> String {
        match self.type_ {
            OrderingKeyType::RoutingKey => "routing-key".to_owned(),
            OrderingKeyType::Header => {
                format!("header:{}", self.header.as_deref().unwrap_or_default())
            }
        }
    }
}

/// Source of an ordering key.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum OrderingKeyType {
    /// The routing key of the message.
    RoutingKey,
    /// A header of the message.
    Header,
}

/// A binding of the queue to an exchange.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ExchangeBinding {
    /// Name of a declared exchange in the same virtual host, or of a built-in one such as amq.topic.
    #[schemars(length(min = 1, max = 255))]
    pub exchange: String,

    /// Namespace of the exchange, whose `subscribers` must contain this namespace. Only for a Queue.
    /// Default: this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: Option<String>,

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

/// Arguments without nested values. Deep nesting exceeds the limit of the JSON decoder, so one
/// object could stop the watch for all namespaces.
pub(super) fn flat_arguments(_: &mut SchemaGenerator) -> Schema {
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
