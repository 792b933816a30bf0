//! The objects that the operator has declared, as `/api/warren/declared` lists them.

use serde::{Deserialize, Serialize};

/// An object that the operator manages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeclaredObject {
    /// `vhost`, `user`, `policy`, `exchange`, `queue` or `binding`.
    pub kind: String,
    /// The tenant's namespace, or null if the MessageQueue itself declares the object.
    pub namespace: Option<String>,
    /// Absent for a user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vhost: Option<String>,
    /// Absent for a binding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Present for a binding.
    #[serde(flatten)]
    pub binding: Option<DeclaredBinding>,
}

/// What identifies a declared binding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DeclaredBinding {
    /// The exchange that messages come from.
    pub source: String,
    /// The queue or exchange that they go to.
    pub destination: String,
    /// `queue` or `exchange`.
    pub destination_type: Option<String>,
    /// The binding key.
    pub routing_key: Option<String>,
    /// The binding's arguments.
    pub arguments: Option<serde_json::Value>,
}
