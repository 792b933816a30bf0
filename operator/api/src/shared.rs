//! Types and a schema transform that several parts of the API use.

use std::collections::BTreeMap;

use schemars::transform::{RecursiveTransform, Transform};
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// RabbitMQ-style arguments, such as `x-message-ttl`.
pub type Arguments = BTreeMap<String, Value>;

/// What happens to volumes or broker objects that are no longer declared.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeletionPolicy {
    /// Keep them, including their messages.
    #[default]
    Retain,
    /// Delete them, including their messages.
    Delete,
}

/// Strips schema defaults from list items. The API server would write them into stored objects,
/// which GitOps tools report as drift. The operator applies the same defaults itself.
pub(crate) fn without_defaults(schema: &mut Schema) {
    RecursiveTransform(|schema: &mut Schema| {
        schema.remove("default");
    })
    .transform(schema);
}

/// Reference to a Secret in the same namespace.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SecretRef {
    /// Name of the Secret.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}
