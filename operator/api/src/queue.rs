//! The `Queue` resource: a tenant's queue on a shared MessageQueue.
//!
//! The CRD has no schema defaults, because GitOps tools would report them as drift.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema, ResourceExt};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::consumers::{Consumer, ConsumerStatus, Scaling, Target, goal_rule, job_rule};
use super::queue_settings::{DEAD_LETTERS_SUFFIX, QueueSettings, flat_arguments};
use super::shared::{Arguments, DeletionPolicy};

/// Desired state of a Queue.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "warrenmq.dev",
    version = "v1beta1",
    kind = "Queue",
    root = "NamespaceQueue",
    plural = "queues",
    singular = "queue",
    shortname = "wq",
    category = "warren",
    namespaced,
    status = "QueueStatus",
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
        name = "Messages",
        type_ = "integer",
        json_path = ".status.messages",
        description = "Ready and unacknowledged messages"
    ),
    printcolumn(
        name = "Workers",
        type_ = "integer",
        json_path = ".status.workers",
        description = "Worker pods of spec.consumers"
    ),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    printcolumn(
        name = "Detail",
        type_ = "string",
        priority = 1,
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        description = "Problem and its solution"
    ),
    validation = Rule::new("has(self.spec.name) || self.metadata.name.size() <= 200 && !self.metadata.name.startsWith('amq.')").message(
        "metadata.name is the name of the queue, so it must have at most 200 characters and not begin with amq.; or set spec.name"
    ),
    validation = Rule::new(
        "(!has(self.spec.policy) || !('expires' in self.spec.policy)) && (!has(self.spec.arguments) || !('x-expires' in self.spec.arguments))"
    ).message(
        "expires and x-expires would delete the declared queue with its messages: use message-ttl, or delete the Queue"
    ),
    // A stalled Queue may need the edit to match an existing queue, or to correct a refused argument.
    validation = Rule::new(
        "!has(oldSelf.status) || !has(oldSelf.status.virtualHost) || has(oldSelf.status.conditions) && oldSelf.status.conditions.exists(c, c.type == 'Stalled') || \
         (has(self.spec.type) ? self.spec.type : 'quorum') == (has(oldSelf.spec.type) ? oldSelf.spec.type : 'quorum') && \
         (has(self.spec.orderingKey) ? has(oldSelf.spec.orderingKey) && self.spec.orderingKey == oldSelf.spec.orderingKey : !has(oldSelf.spec.orderingKey)) && \
         (has(self.spec.arguments) ? has(oldSelf.spec.arguments) && self.spec.arguments == oldSelf.spec.arguments : !has(oldSelf.spec.arguments))"
    ).message(
        "type, orderingKey and arguments of a declared queue cannot be changed: use the keys of spec.policy, or create a Queue with another name and use `kubectl warren move`"
    )
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.name) ? has(oldSelf.name) && self.name == oldSelf.name : !has(oldSelf.name)").message(
        "name cannot be changed: create another Queue"
    ),
    validation = Rule::new(
        "has(self.deadLetters) || !has(oldSelf.deadLetters) || has(self.type) && self.type != 'quorum' || \
         has(self.policy) && 'overflow' in self.policy || has(self.arguments) && 'x-overflow' in self.arguments || \
         !(has(self.policy) && ('max-length' in self.policy || 'max-length-bytes' in self.policy)) && \
         !(has(self.arguments) && ('x-max-length' in self.arguments || 'x-max-length-bytes' in self.arguments))"
    ).message(
        "without deadLetters, the length limit would drop the oldest messages: set policy.overflow to reject-publish as before, or to drop-head"
    ),
    validation = Rule::new(
        "!has(self.policy) || !('dead-letter-strategy' in self.policy) || self.policy['dead-letter-strategy'] != 'at-least-once' || \
         (has(self.deadLetters) || 'dead-letter-exchange' in self.policy || has(self.arguments) && 'x-dead-letter-exchange' in self.arguments) && \
         ('overflow' in self.policy ? self.policy['overflow'] == 'reject-publish' : \
         has(self.arguments) && 'x-overflow' in self.arguments ? self.arguments['x-overflow'] == 'reject-publish' : has(self.deadLetters))"
    ).message(
        "at-least-once has no effect without a dead-letter-exchange and the overflow reject-publish: set both in policy"
    ),
    validation = Rule::new(
        "!has(oldSelf.policy) || !('message-ttl' in oldSelf.policy) || !has(oldSelf.deadLetters) && !('dead-letter-exchange' in oldSelf.policy) || \
         has(self.deadLetters) || has(self.policy) && ('dead-letter-exchange' in self.policy || \
         'message-ttl' in self.policy && self.policy['message-ttl'] == oldSelf.policy['message-ttl'])"
    ).message(
        "stored messages keep their message-ttl, and would be dropped: change it first, and remove deadLetters or dead-letter-exchange when they have left the queue"
    ),
    validation = Rule::new("!has(self.type) || self.type != 'stream' || !has(self.consumers)").message(
        "a stream cannot have consumers: it keeps consumed messages"
    )
)]
pub struct QueueSpec {
    /// MessageQueue that hosts the queue. Its `spec.allowedNamespaces` must select this namespace.
    /// If you change this, the queue stays put until a Migration moves the namespace.
    pub message_queue: MessageQueueRef,

    /// Queue name in the broker. Immutable. Default: `metadata.name`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 200))]
    #[x_kube(validation = Rule::new("self.matches('^[!-~]([ -~]*[!-~])?$') && !self.startsWith('amq.')").message(
        "name must consist of printable ASCII characters, and not begin with amq."
    ))]
    pub name: Option<String>,

    /// Type, arguments, bindings and dead-lettering, as in a MessageQueue's `spec.topology.queues`.
    #[serde(flatten)]
    pub settings: QueueSettings,

    /// Exchanges to declare for this namespace. Multiple Queues can declare the same exchange.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 8))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub exchanges: Vec<NamespaceExchange>,

    /// Workloads to scale with this queue's load. The entries are the same as in a MessageQueue,
    /// without `queue` and `vhost`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 4))]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub consumers: Vec<QueueConsumer>,

    /// Pauses delivery to all consumers. Running jobs continue and the queue still accepts
    /// messages, but the backlog doesn't start new pods. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,

    /// What happens to the messages when you delete this object. Retain keeps the queue until it has
    /// neither messages nor consumers. Delete removes it with its messages, dead letters and delayed
    /// exchanges, and a finalizer holds the object until the broker has done so. Messages always stay
    /// during a migration, or while the MessageQueue refuses this namespace. Default: Retain.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

impl NamespaceQueue {
    /// Returns the queue's name in the broker.
    pub fn queue_name(&self) -> String {
        self.spec.name.clone().unwrap_or_else(|| self.name_any())
    }

    /// Returns `spec.consumers` as a MessageQueue would list them. Each is named `QUEUE/NAME`, which is unique in the namespace.
    pub fn consumers(&self) -> Vec<Consumer> {
        let consumer = |entry: &QueueConsumer| Consumer {
            name: format!("{}/{}", self.name_any(), entry.name),
            vhost: self.namespace().unwrap_or_default(),
            queue: Some(self.queue_name()),
            queues: Vec::new(),
            target: Some(entry.target.clone()),
            scaling: entry.scaling.clone(),
        };
        self.spec.consumers.iter().map(consumer).collect()
    }

    /// Returns the name of the dead-letter queue.
    pub fn dead_letter_name(&self) -> String {
        self.queue_name() + DEAD_LETTERS_SUFFIX
    }
}

/// Reference to a MessageQueue.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MessageQueueRef {
    /// Name of the MessageQueue.
    #[schemars(length(max = 52), pattern("^[a-z]([-a-z0-9]*[a-z0-9])?$"))]
    pub name: String,

    /// Namespace of the MessageQueue.
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: String,
}

/// A durable exchange.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("!has(self.subscribers) || !has(self.type) || self.type in ['topic', 'direct', 'fanout', 'headers']").message(
    "exchanges: subscribers needs the type topic, direct, fanout or headers"
))]
pub struct NamespaceExchange {
    /// Exchange name.
    #[schemars(length(min = 1, max = 200))]
    #[x_kube(validation = Rule::new("self.matches('^[!-~]([ -~]*[!-~])?$') && !self.startsWith('amq.')").message(
        "exchanges: name must consist of printable ASCII characters, and not begin with amq."
    ))]
    pub name: String,

    /// Exchange type: topic, direct, fanout, headers, x-consistent-hash, x-modulus-hash, x-random,
    /// x-local-random or x-delayed-message. Can't be changed once the exchange exists. Default:
    /// topic.
    #[serde(default = "default_exchange_type", rename = "type")]
    #[schemars(length(max = 64))]
    #[x_kube(validation = Rule::new("self in ['direct', 'fanout', 'topic', 'headers', 'x-consistent-hash', 'x-modulus-hash', 'x-random', 'x-local-random', 'x-delayed-message']").message(
        "exchanges: type must be direct, fanout, topic, headers, x-consistent-hash, x-modulus-hash, x-random, x-local-random or x-delayed-message"
    ))]
    pub type_: String,

    /// RabbitMQ exchange arguments, such as alternate-exchange. Values are integers or strings.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "flat_arguments")]
    pub arguments: Arguments,

    /// Other namespaces allowed to publish to this exchange, using `publishTo` in a QueueAccess.
    /// Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))
    )]
    pub open_to: Vec<String>,

    /// Other namespaces allowed to bind Queues to this exchange and receive a copy of each matching
    /// message. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(
        length(max = 64),
        inner(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))
    )]
    pub subscribers: Vec<String>,
}

/// A consumer workload to autoscale based on this queue's load.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = goal_rule(), validation = job_rule())]
pub struct QueueConsumer {
    /// Name for this entry, unique within the Queue.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Workload to scale, in this namespace. It must have a scale subresource, or be a suspended
    /// CronJob, from which the operator starts one Job per message. If Queues share a scaled
    /// target, their demand is summed.
    pub target: Target,

    /// Replica bounds and scaling goal.
    #[serde(flatten)]
    pub scaling: Scaling,
}

/// Observed state of a Queue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct QueueStatus {
    /// The spec generation that this status reflects, or -1 until first reconciled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,

    /// The namespace's virtual host. Unset until the MessageQueue accepts this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub virtual_host: Option<String>,

    /// MessageQueue that accepted this object. Changes when a migration finishes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message_queue: Option<MessageQueueRef>,

    /// MessageQueue this object is moving to, while a migration is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moving_to: Option<MessageQueueRef>,

    /// Ready and unacknowledged messages in the queue. Can lag by up to a minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,

    /// Total replicas set on the targets in `spec.consumers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workers: Option<i32>,

    /// Autoscaling status for each entry in `spec.consumers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["name".into()]))]
    pub consumers: Vec<ConsumerStatus>,

    /// Current conditions. Ready: the broker matches the spec. Reconciling: the operator is waiting
    /// for the broker or another object. Stalled: a problem needs your attention. ConsumersReady:
    /// the operator can scale `spec.consumers`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

fn default_exchange_type() -> String {
    "topic".into()
}
