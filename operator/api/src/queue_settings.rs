//! Queue settings shared by the `Queue` resource and `spec.topology.queues`.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::duration::seconds;
use super::shared::Arguments;

/// Suffix appended to a queue's name to form the name of its dead-letter queue.
pub const DEAD_LETTERS_SUFFIX: &str = ".dead-letters";

/// Settings common to all declared queues.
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
    ),
    validation = Rule::new("!has(self.backoff) || !has(self.type) || self.type == 'quorum'").message(
        "backoff needs the type quorum: other queues do not delay retries"
    ),
    validation = Rule::new(
        "!has(self.backoff) || \
         (!has(self.policy) || !('delayed-retry-type' in self.policy) && !('delayed-retry-backoff' in self.policy) && \
         !('delayed-retry-min' in self.policy) && !('delayed-retry-max' in self.policy)) && \
         (!has(self.arguments) || !('x-delayed-retry-type' in self.arguments) && !('x-delayed-retry-backoff' in self.arguments) && \
         !('x-delayed-retry-min' in self.arguments) && !('x-delayed-retry-max' in self.arguments))"
    ).message(
        "backoff sets the retry delay: remove it, or remove the delayed-retry keys from policy and arguments"
    ),
    validation = Rule::new("!has(self.type) || self.type != 'stream' || !has(self.fairnessKey) && !has(self.limits)").message(
        "a stream cannot have fairnessKey or limits, because each consumer reads all messages: use a quorum or classic queue"
    ),
    validation = Rule::new(
        "!has(self.fairnessKey) || !has(self.orderingKey) || \
         (has(self.fairnessKey.header) ? self.fairnessKey.header : '') == (has(self.orderingKey.header) ? self.orderingKey.header : '')"
    ).message(
        "fairnessKey and orderingKey must be the same, because a queue has only one set of keys: remove fairnessKey"
    ),
    validation = Rule::new(
        "!has(self.limits) || !has(self.limits.maxUnackedPerKey) && !has(self.limits.maxDeliveryRatePerKey) || \
         has(self.fairnessKey) || has(self.orderingKey) || has(self.policy) && 'ordering-key' in self.policy"
    ).message(
        "limits.maxUnackedPerKey and limits.maxDeliveryRatePerKey need a key: set fairnessKey"
    ),
    validation = Rule::new(
        "!has(self.limits) || !has(self.limits.maxUnackedPerKey) || !has(self.orderingKey) && !(has(self.policy) && 'ordering-key' in self.policy)"
    ).message(
        "an ordering key already allows only one unacknowledged message per key: remove limits.maxUnackedPerKey"
    ),
    validation = Rule::new(
        "!has(self.fairnessKey) && !has(self.limits) || \
         (!has(self.policy) || !('fairness-key' in self.policy) && !('max-unacked' in self.policy) && !('max-delivery-rate' in self.policy) && \
         !('max-unacked-per-key' in self.policy) && !('max-delivery-rate-per-key' in self.policy)) && \
         (!has(self.arguments) || !('x-fairness-key' in self.arguments) && !('x-max-unacked' in self.arguments) && !('x-max-delivery-rate' in self.arguments) && \
         !('x-max-unacked-per-key' in self.arguments) && !('x-max-delivery-rate-per-key' in self.arguments))"
    ).message(
        "fairnessKey and limits cannot be combined with a fairness key or delivery limit in policy or arguments: set it in only one place"
    )
)]
pub struct QueueSettings {
    /// Queue type: quorum, classic or stream. Can't be changed once the queue exists. Without
    /// `deadLetters`, a quorum queue drops a message that fails more than 20 times. Default: quorum
    /// for a Queue resource; in `spec.topology`, the virtual host's `defaultQueueType`, or else
    /// classic.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    // The schema of an optional enum would have the description of the enum.
    #[schemars(with = "QueueType")]
    pub type_: Option<QueueType>,

    /// Delivers messages that share a key in order, one at a time. Can't be changed once the queue
    /// exists. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ordering_key: Option<MessageKey>,

    /// Shares the consumers evenly between keys, such as tenants, so that one key's backlog doesn't
    /// delay the others. You can add or change it on a live queue. Like `policy`, it replaces any
    /// other policy that matches the queue. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fairness_key: Option<MessageKey>,

    /// Limits deliveries across all consumers. You can add or change limits on a live queue.
    /// Like `policy`, they replace any other policy that matches the queue. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<DeliveryLimits>,

    /// Extra RabbitMQ queue arguments, such as x-max-priority. Values are integers or strings;
    /// "true" and "false" become booleans. Can't be changed once the queue exists.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "queue_arguments")]
    pub arguments: Arguments,

    /// Policy settings such as max-length and message-ttl, which you can change on a live queue.
    /// They are applied as a policy named after the queue, with priority 1000000.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "flat_arguments")]
    pub policy: Arguments,

    /// Binds the queue to exchanges in the same virtual host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub bindings: Vec<ExchangeBinding>,

    /// Sends rejected and expired messages to a dead-letter queue, `<name>.dead-letters`, which the
    /// operator declares. Default: they are dropped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letters: Option<DeadLetters>,

    /// Retries failed deliveries with exponential back-off and jitter. Quorum queues only. You can
    /// add or change it on a live queue. Like `policy`, it replaces any other policy that matches
    /// the queue. Default: failed deliveries are retried immediately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Backoff>,
}

/// Queue type.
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

/// The part of a message that groups it for ordered or fair delivery.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[x_kube(validation = Rule::new("has(self.header) == (self.type == 'Header')").message(
    "the type Header needs the name of a header, and only this type"
))]
pub struct MessageKey {
    /// Where the key comes from: RoutingKey, or Header to use a message header.
    #[serde(rename = "type")]
    pub type_: MessageKeyType,

    /// Header to use as the key, such as customer. Only for type Header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 121))]
    pub header: Option<String>,
}

impl MessageKey {
    /// Returns the key as a queue argument or policy writes it, such as `header:customer`.
    pub fn argument(&self) -> String {
        match self.type_ {
            MessageKeyType::RoutingKey => "routing-key".to_owned(),
            MessageKeyType::Header => {
                format!("header:{}", self.header.as_deref().unwrap_or_default())
            }
        }
    }
}

/// Where a message's key comes from.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MessageKeyType {
    /// The message's routing key.
    RoutingKey,
    /// A message header.
    Header,
}

/// Limits on a queue's deliveries.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct DeliveryLimits {
    /// Maximum number of unacknowledged messages. Consumers must acknowledge messages. Default:
    /// unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = u32::MAX))]
    pub max_unacked: Option<i64>,

    /// Maximum delivery rate, such as 90/s, 30/m or 100/15m. The units are s, m, h and d.
    /// Deliveries are evenly spaced, and redeliveries count. Default: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 15))]
    #[x_kube(validation = rate_rule())]
    pub max_delivery_rate: Option<String>,

    /// Like `maxUnacked`, for each key. Requires `fairnessKey`, and can't be combined with
    /// `orderingKey`. Default: unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = u32::MAX))]
    pub max_unacked_per_key: Option<i64>,

    /// Like `maxDeliveryRate`, for each key. Requires `fairnessKey` or `orderingKey`. Default:
    /// unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 15))]
    #[x_kube(validation = rate_rule())]
    pub max_delivery_rate_per_key: Option<String>,
}

fn rate_rule() -> kube::core::Rule {
    kube::core::Rule::new("self.matches('^[1-9][0-9]{0,8}/([1-9][0-9]{0,3})?[smhd]$')").message(
        "a rate must be a count and a period in s, m, h or d, such as 90/s, 30/m or 100/15m",
    )
}

/// Binds the queue to an exchange.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ExchangeBinding {
    /// Exchange to bind to: one declared in the same virtual host, or a built-in such as amq.topic.
    #[schemars(length(min = 1, max = 255))]
    pub exchange: String,

    /// Namespace that owns the exchange, which must list this namespace in `subscribers`. Only
    /// valid in a Queue resource. Default: this namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: Option<String>,

    /// Routing key to bind with. Default: empty.
    #[serde(default)]
    #[schemars(length(max = 255))]
    pub routing_key: String,

    /// RabbitMQ binding arguments, such as x-match. Values are integers or strings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "flat_arguments")]
    pub arguments: Arguments,
}

/// Dead-lettering settings for a queue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    /// Dead-letters a message after this many failed deliveries. Quorum queues only. Default: 21.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000))]
    pub after: Option<i32>,
}

/// Exponential back-off between the deliveries of a failing message.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[x_kube(validation = Rule::new(
    "duration(has(self.min) ? self.min : '1s') <= duration(has(self.max) ? self.max : '5m')"
).message("backoff.min must not exceed backoff.max, which defaults to 5m"))]
pub struct Backoff {
    /// Delay after the first failed delivery. It doubles with each further failure, and jitter adds
    /// up to 50%. Default: 1s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    #[x_kube(validation = delay_rule())]
    pub min: Option<String>,

    /// Longest delay, including jitter. Default: 5m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 16))]
    #[x_kube(validation = delay_rule())]
    pub max: Option<String>,
}

impl Backoff {
    /// Returns `min` or its default in milliseconds. The API server has already validated it.
    pub fn min_millis(&self) -> u64 {
        let seconds = self.min.as_deref().and_then(seconds).unwrap_or(1);
        seconds.saturating_mul(1_000)
    }

    /// Returns `max` or its default in milliseconds. The API server has already validated it.
    pub fn max_millis(&self) -> u64 {
        let seconds = self.max.as_deref().and_then(seconds).unwrap_or(5 * 60);
        seconds.saturating_mul(1_000)
    }
}

fn delay_rule() -> kube::core::Rule {
    kube::core::Rule::new(
        "self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1s') && duration(self) <= duration('24h')",
    )
    .message("a back-off delay must be a time from 1s to 24h, for example 30s")
}

/// Schema for arguments without nested values. Deep nesting would exceed the JSON decoder's limit,
/// letting a single object break the watch for every namespace.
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
