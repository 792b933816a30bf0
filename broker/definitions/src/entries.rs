//! Entries of a definitions document. Missing fields have RabbitMQ's defaults.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value as Json;

use crate::json::fields::{arguments, flag, integer, object, tags};

#[derive(Deserialize)]
pub(super) struct VhostEntry {
    pub(super) name: String,
    #[serde(default)]
    pub(super) limits: Json,
    #[serde(default, deserialize_with = "object")]
    pub(super) metadata: VhostMetadata,
    // Before RabbitMQ 3.9 these fields were not in the metadata.
    pub(super) description: Option<String>,
    #[serde(default, deserialize_with = "tags")]
    pub(super) tags: Vec<String>,
    pub(super) default_queue_type: Option<String>,
    #[serde(default, deserialize_with = "flag")]
    pub(super) tracing: bool,
}

#[derive(Default, Deserialize)]
pub(super) struct VhostMetadata {
    #[serde(default)]
    pub(super) description: String,
    #[serde(default, deserialize_with = "tags")]
    pub(super) tags: Vec<String>,
    pub(super) default_queue_type: Option<String>,
    pub(super) protected_from_deletion: Option<bool>,
}

#[derive(Deserialize)]
pub(super) struct UserEntry {
    pub(super) name: String,
    pub(super) password: Option<String>,
    pub(super) password_hash: Option<String>,
    pub(super) hashing_algorithm: Option<String>,
    #[serde(default, deserialize_with = "tags")]
    pub(super) tags: Vec<String>,
    /// The form of tags before RabbitMQ 2.3.
    #[serde(default, deserialize_with = "flag")]
    pub(super) administrator: bool,
    #[serde(default)]
    pub(super) limits: Json,
    /// Permissions by virtual host.
    #[serde(default, deserialize_with = "object")]
    pub(super) permissions: BTreeMap<String, Permissions>,
}

#[derive(Deserialize)]
pub(super) struct Permissions {
    pub(super) configure: String,
    pub(super) write: String,
    pub(super) read: String,
}

#[derive(Deserialize)]
pub(super) struct PermissionsEntry {
    pub(super) user: String,
    pub(super) vhost: String,
    #[serde(flatten)]
    pub(super) permissions: Permissions,
}

#[derive(Deserialize)]
pub(super) struct TopicPermissionsEntry {
    pub(super) user: String,
    pub(super) vhost: String,
    pub(super) exchange: String,
    // Any value, because a skipped entry would allow all routing keys.
    #[serde(default)]
    pub(super) write: Json,
    #[serde(default)]
    pub(super) read: Json,
}

#[derive(Deserialize)]
pub(super) struct ParameterEntry {
    pub(super) vhost: String,
    pub(super) component: String,
    /// The owner of a shovel that is not an administrator's. RabbitMQ does not have this field.
    pub(super) user: Option<String>,
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: Json,
}

#[derive(Deserialize)]
pub(super) struct GlobalParameterEntry {
    pub(super) name: String,
    #[serde(default)]
    pub(super) value: Json,
}

#[derive(Deserialize)]
pub(super) struct PolicyEntry {
    pub(super) vhost: String,
    pub(super) name: String,
    #[serde(flatten)]
    pub(super) rule: PolicyRule,
}

#[derive(Deserialize)]
pub(super) struct PolicyRule {
    pub(super) pattern: String,
    #[serde(deserialize_with = "arguments")]
    pub(super) definition: BTreeMap<String, Json>,
    #[serde(default, deserialize_with = "integer")]
    pub(super) priority: i64,
    #[serde(default, rename = "apply-to")]
    pub(super) apply_to: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct ExchangeEntry {
    pub(super) vhost: String,
    pub(super) name: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    #[serde(default = "durable", deserialize_with = "flag")]
    pub(super) durable: bool,
    #[serde(default, deserialize_with = "flag")]
    pub(super) auto_delete: bool,
    #[serde(default, deserialize_with = "flag")]
    pub(super) internal: bool,
    #[serde(default, deserialize_with = "arguments")]
    pub(super) arguments: BTreeMap<String, Json>,
}

#[derive(Deserialize)]
pub(super) struct QueueEntry {
    pub(super) vhost: String,
    pub(super) name: String,
    /// The type of a queue without the argument `x-queue-type`.
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
    #[serde(default = "durable", deserialize_with = "flag")]
    pub(super) durable: bool,
    #[serde(default, deserialize_with = "flag")]
    pub(super) auto_delete: bool,
    #[serde(default, deserialize_with = "arguments")]
    pub(super) arguments: BTreeMap<String, Json>,
}

/// The default of `durable`. In requests to the management API the default is `false`.
fn durable() -> bool {
    true
}

#[derive(Deserialize)]
pub(super) struct BindingEntry {
    pub(super) vhost: String,
    pub(super) source: String,
    pub(super) destination: String,
    pub(super) destination_type: String,
    #[serde(default)]
    pub(super) routing_key: String,
    #[serde(default, deserialize_with = "arguments")]
    pub(super) arguments: BTreeMap<String, Json>,
}
