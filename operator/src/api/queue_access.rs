//! Kind `QueueAccess`: the queues and exchanges that a ServiceAccount can use.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]
#![expect(
    clippy::duplicated_attributes,
    reason = "several printer columns have the same type"
)]

use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::queue::{MessageQueueRef, ObjectStatus};

/// Specification of a QueueAccess.
#[derive(CustomResource, KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[kube(
    group = "warrenmq.dev",
    version = "v1alpha1",
    kind = "QueueAccess",
    plural = "queueaccesses",
    singular = "queueaccess",
    category = "warren",
    namespaced,
    status = "ObjectStatus",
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
        name = "Message",
        type_ = "string",
        priority = 1,
        json_path = ".status.conditions[?(@.type==\"Ready\")].message",
        description = "Problem and its solution"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct QueueAccessSpec {
    /// MessageQueue that the pods use. Its `spec.allowedNamespaces` must select this namespace.
    pub message_queue: MessageQueueRef,

    /// Name of a ServiceAccount in this namespace. It has the permissions of all its QueueAccesses.
    #[schemars(length(min = 1, max = 128))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "serviceAccount must be the name of a ServiceAccount in this namespace: lower-case letters, digits, - and ."
    ))]
    pub service_account: String,

    /// Queues that the pods can consume from and purge, and exchanges to which they can bind
    /// server-named queues.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 255), pattern("^[ -~]+$")))]
    pub consume: Vec<String>,

    /// Exchanges and queues that the pods can publish to. A queue permits the default exchange,
    /// which reaches all queues of this namespace.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 255), pattern("^[ -~]+$")))]
    pub publish: Vec<String>,

    /// Exchanges of other namespaces that the pods can publish to, on a connection to the virtual
    /// host of that namespace. A Queue there must have this namespace in `exchanges[].openTo`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 16))]
    pub publish_to: Vec<ForeignExchange>,
}

/// An exchange of another namespace.
#[derive(
    JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
pub struct ForeignExchange {
    /// Namespace of the exchange.
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: String,

    /// Name of the exchange.
    #[schemars(length(min = 1, max = 200))]
    pub exchange: String,
}
