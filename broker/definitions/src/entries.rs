//! Entries of a definitions document. Missing fields have RabbitMQ's defaults.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value as Json;
use warren_json::fields::{arguments, flag, integer, object, tags};

#[derive(Deserialize)]
pub(crate) struct VhostEntry {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) limits: Json,
    #[serde(default, deserialize_with = "object")]
    pub(crate) metadata: VhostMetadata,
    // Before RabbitMQ 3.9 these fields were not in the metadata.
    pub(crate) description: Option<String>,
    #[serde(default, deserialize_with = "tags")]
    pub(crate) tags: Vec<String>,
    pub(crate) default_queue_type: Option<String>,
    #[serde(default, deserialize_with = "flag")]
    pub(crate) tracing: bool,
}

#[derive(Default, Deserialize)]
pub(crate) struct VhostMetadata {
    #[serde(default)]
    pub(crate) description: String,
    #[serde(default, deserialize_with = "tags")]
    pub(crate) tags: Vec<String>,
    pub(crate) default_queue_type: Option<String>,
    pub(crate) protected_from_deletion: Option<bool>,
}

#[derive(Deserialize)]
pub(crate) struct UserEntry {
    pub(crate) name: String,
    pub(crate) password: Option<String>,
    pub(crate) password_hash: Option<String>,
    pub(crate) hashing_algorithm: Option<String>,
    #[serde(default, deserialize_with = "tags")]
    pub(crate) tags: Vec<String>,
    /// How exports before RabbitMQ 2.3 marked administrators.
    #[serde(default, deserialize_with = "flag")]
    pub(crate) administrator: bool,
    #[serde(default)]
    pub(crate) limits: Json,
    /// Permissions by virtual host.
    #[serde(default, deserialize_with = "object")]
    pub(crate) permissions: BTreeMap<String, Permissions>,
}

#[derive(Deserialize)]
pub(crate) struct Permissions {
    pub(crate) configure: String,
    pub(crate) write: String,
    pub(crate) read: String,
}

#[derive(Deserialize)]
pub(crate) struct PermissionsEntry {
    pub(crate) user: String,
    pub(crate) vhost: String,
    #[serde(flatten)]
    pub(crate) permissions: Permissions,
}

#[derive(Deserialize)]
pub(crate) struct TopicPermissionsEntry {
    pub(crate) user: String,
    pub(crate) vhost: String,
    pub(crate) exchange: String,
    // Accept any JSON value here: skipping the entry would allow every routing key.
    #[serde(default)]
    pub(crate) write: Json,
    #[serde(default)]
    pub(crate) read: Json,
}

#[derive(Deserialize)]
pub(crate) struct ParameterEntry {
    pub(crate) vhost: String,
    pub(crate) component: String,
    /// The shovel's owner, unless that is an administrator. A Warren extension.
    pub(crate) user: Option<String>,
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) value: Json,
}

#[derive(Deserialize)]
pub(crate) struct GlobalParameterEntry {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) value: Json,
}

#[derive(Deserialize)]
pub(crate) struct PolicyEntry {
    pub(crate) vhost: String,
    pub(crate) name: String,
    #[serde(flatten)]
    pub(crate) rule: PolicyRule,
}

#[derive(Deserialize)]
pub(crate) struct PolicyRule {
    pub(crate) pattern: String,
    #[serde(deserialize_with = "arguments")]
    pub(crate) definition: BTreeMap<String, Json>,
    #[serde(default, deserialize_with = "integer")]
    pub(crate) priority: i64,
    #[serde(default, rename = "apply-to")]
    pub(crate) apply_to: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct ExchangeEntry {
    pub(crate) vhost: String,
    pub(crate) name: String,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    #[serde(default = "durable", deserialize_with = "flag")]
    pub(crate) durable: bool,
    #[serde(default, deserialize_with = "flag")]
    pub(crate) auto_delete: bool,
    #[serde(default, deserialize_with = "flag")]
    pub(crate) internal: bool,
    #[serde(default, deserialize_with = "arguments")]
    pub(crate) arguments: BTreeMap<String, Json>,
}

#[derive(Deserialize)]
pub(crate) struct QueueEntry {
    pub(crate) vhost: String,
    pub(crate) name: String,
    /// The queue type to use if there is no `x-queue-type` argument.
    #[serde(rename = "type")]
    pub(crate) kind: Option<String>,
    #[serde(default = "durable", deserialize_with = "flag")]
    pub(crate) durable: bool,
    #[serde(default, deserialize_with = "flag")]
    pub(crate) auto_delete: bool,
    #[serde(default, deserialize_with = "arguments")]
    pub(crate) arguments: BTreeMap<String, Json>,
}

/// `durable` defaults to true here, unlike in the management API.
fn durable() -> bool {
    true
}

#[derive(Deserialize)]
pub(crate) struct BindingEntry {
    pub(crate) vhost: String,
    pub(crate) source: String,
    pub(crate) destination: String,
    pub(crate) destination_type: String,
    #[serde(default)]
    pub(crate) routing_key: String,
    #[serde(default, deserialize_with = "arguments")]
    pub(crate) arguments: BTreeMap<String, Json>,
}
