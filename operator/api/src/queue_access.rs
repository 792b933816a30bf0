//! The `QueueAccess` resource: grants a ServiceAccount access to queues and exchanges.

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

use super::queue::{MessageQueueRef, QueueStatus};

/// Desired state of a QueueAccess.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "warrenmq.dev",
    version = "v1beta1",
    kind = "QueueAccess",
    plural = "queueaccesses",
    singular = "queueaccess",
    shortname = "wqa",
    category = "warren",
    namespaced,
    status = "QueueAccessStatus",
    derive = "PartialEq",
    doc = "QueueAccess lets the pods of a ServiceAccount consume from and publish to the queues of its namespace in a MessageQueue.",
    annotation("helm.sh/resource-policy", "keep"),
    printcolumn(
        name = "MessageQueue",
        type_ = "string",
        json_path = ".spec.messageQueue.name",
        description = "Name of the MessageQueue"
    ),
    printcolumn(
        name = "ServiceAccount",
        type_ = "string",
        json_path = ".spec.serviceAccount",
        description = "ServiceAccount whose pods have access"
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
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    printcolumn(
        name = "Detail",
        type_ = "string",
        priority = 1,
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        description = "Problem and its solution"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct QueueAccessSpec {
    /// MessageQueue to grant access to. Its `spec.allowedNamespaces` must select this namespace. A
    /// change takes effect when a Migration moves the namespace.
    pub message_queue: MessageQueueRef,

    /// ServiceAccount in this namespace to grant access to. Grants from multiple QueueAccesses are
    /// combined.
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "serviceAccount must be the name of a ServiceAccount in this namespace: lower-case letters, digits, - and ."
    ))]
    pub service_account: String,

    /// Queues the pods can consume from and purge, and exchanges they can bind server-named queues
    /// to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 255), pattern("^[ -~]+$")))]
    pub consume: Vec<String>,

    /// Exchanges and queues the pods can publish to. Listing a queue grants the default exchange,
    /// which can reach every queue in this namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 255), pattern("^[ -~]+$")))]
    pub publish: Vec<String>,

    /// Exchanges in other namespaces that the pods can publish to, by connecting to that
    /// namespace's virtual host. A Queue there must list this namespace in `exchanges[].openTo`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub publish_to: Vec<ForeignExchange>,

    /// Queues and exchanges the pods can declare, bind, use and delete. `*` is a wildcard, so ["*"]
    /// allows any name. This also grants the default exchange, which can reach every queue in this
    /// namespace. Default: server-named queues only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32), inner(length(max = 255), pattern("^[ -~]+$")))]
    pub declare: Vec<String>,

    /// Lets the ServiceAccount use the management API and `kubectl warren`. It can see every queue
    /// in this namespace, but only change what the other fields allow. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub management: bool,
}

/// An exchange in another namespace.
#[derive(
    JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
pub struct ForeignExchange {
    /// Namespace that owns the exchange.
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: String,

    /// Exchange name.
    #[schemars(length(min = 1, max = 200))]
    pub exchange: String,
}

/// Observed state of a QueueAccess.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct QueueAccessStatus {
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

    /// Queues that remain in the namespace's virtual host after their Queue was deleted, because
    /// they still have messages or consumers. Lists at most 32.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub retained_queues: Vec<String>,

    /// Current conditions. Ready: the broker matches the spec. Reconciling: the operator is waiting
    /// for the broker or another object. Stalled: a problem needs your attention.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".into()]))]
    pub conditions: Vec<Condition>,
}

// The operator computes the fields that both kinds share as a `QueueStatus`.
impl From<QueueAccessStatus> for QueueStatus {
    fn from(status: QueueAccessStatus) -> Self {
        Self {
            observed_generation: status.observed_generation,
            virtual_host: status.virtual_host,
            message_queue: status.message_queue,
            moving_to: status.moving_to,
            conditions: status.conditions,
            ..Self::default()
        }
    }
}

impl From<QueueStatus> for QueueAccessStatus {
    fn from(status: QueueStatus) -> Self {
        Self {
            observed_generation: status.observed_generation,
            virtual_host: status.virtual_host,
            message_queue: status.message_queue,
            moving_to: status.moving_to,
            retained_queues: Vec::new(),
            conditions: status.conditions,
        }
    }
}
