//! Reports broker objects that are out of sync with the spec, as in `status.topology`.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A broker object that is out of sync with the spec.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ObjectProblem {
    /// Type and name of the object, such as "queue orders in /".
    pub object: String,

    /// Why the object is out of sync, such as Refused, ArgumentsDiffer or ConfigMapMissing.
    // Reasons are an open set, as in conditions, so the schema does not list them.
    #[schemars(with = "String")]
    pub reason: ObjectReason,

    /// What is wrong and how to fix it.
    pub message: String,
}

/// The reason in an [`ObjectProblem`], also used by the UsersReady and TopologyReady conditions.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectReason {
    /// The broker rejected the declaration, or isn't applying a policy.
    Refused,
    /// The queue or exchange already exists with a different type or arguments.
    ArgumentsDiffer,
    /// The object's dead-letter exchange or alternate exchange doesn't exist.
    ExchangeMissing,
    /// The object was removed from the spec but is still in use.
    NotDeleted,
    /// The object was declared only by a previous MessageQueue.
    Inherited,
    /// The object doesn't fit in the inventory stored in the broker.
    SizeLimitExceeded,
    /// The broker isn't responding.
    BrokerUnresponsive,
    /// A user's password Secret, or the key in it, doesn't exist.
    SecretMissing,
    /// A user's password Secret can't be read.
    SecretUnreadable,
    /// The definitions ConfigMap, or the key in it, doesn't exist.
    ConfigMapMissing,
    /// A listed ServiceAccount doesn't exist.
    ServiceAccountMissing,
    /// A permission refers to a virtual host that doesn't exist.
    VirtualHostMissing,
    /// A token issuer's CA ConfigMap is missing or invalid.
    IssuerCAMissing,
    /// The broker isn't allowed to use the TokenReview API.
    TokenReviewForbidden,
    /// An unrecognized reason written by a newer operator version.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for ObjectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
