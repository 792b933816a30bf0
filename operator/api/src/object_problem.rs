//! Objects in a broker that differ from their declaration, as in `status.topology`.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An object that differs from its declaration.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct ObjectProblem {
    /// Type and name of the object, such as queue orders in /.
    pub object: String,

    /// Reason: Refused, ArgumentsDiffer, ExchangeMissing, NotDeleted, Inherited, TooLong or BrokerSilent.
    // Reasons are an open set, as in conditions, so the schema does not list them.
    #[schemars(with = "String")]
    pub reason: ObjectReason,

    /// Description of the problem, and its solution.
    pub message: String,
}

/// Reason of an [`ObjectProblem`], and of the conditions UsersReady and TopologyReady.
#[derive(Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObjectReason {
    /// The broker refuses the declaration, or does not apply a policy.
    Refused,
    /// The queue or exchange exists with another type or other arguments.
    ArgumentsDiffer,
    /// The dead-letter exchange or the alternate exchange of the object does not exist.
    ExchangeMissing,
    /// The object is no longer declared, but it is still in use.
    NotDeleted,
    /// The object was declared only for an earlier MessageQueue.
    Inherited,
    /// The inventory in the broker has no room for the object.
    TooLong,
    /// The broker does not respond.
    BrokerSilent,
    /// The Secret with the password of a user, or its entry, does not exist.
    SecretMissing,
    /// The Secret with the password of a user cannot be read.
    SecretUnreadable,
    /// The ConfigMap with the definitions, or its entry, does not exist.
    ConfigMapMissing,
    /// The ServiceAccount of a user does not exist.
    ServiceAccountMissing,
    /// A permission names a virtual host that does not exist.
    VirtualHostMissing,
    /// The ConfigMap with the CA certificates of a token issuer is missing or invalid.
    AuthorityMissing,
    /// The broker cannot use the TokenReview API.
    TokenReviewForbidden,
    /// A reason that a newer release has written to the status.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for ObjectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}
