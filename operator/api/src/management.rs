//! `spec.management`: access to the broker's management UI and management API from outside the cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Access to the management UI and the management API.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Management {
    /// Route from a Gateway of the Gateway API. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<ManagementRoute>,
}

/// An HTTPRoute to the management UI. The Gateway verifies the certificate of the broker.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ManagementRoute {
    /// Host name of the management UI, for example mq.example.com.
    #[schemars(
        length(max = 253),
        pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*$")
    )]
    pub hostname: String,

    /// Gateway that serves the management UI. It must allow routes from this namespace.
    pub gateway: GatewayRef,
}

/// Reference to a listener of a Gateway.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct GatewayRef {
    /// Name of the Gateway.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Namespace of the Gateway. Default: the namespace of the MessageQueue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: Option<String>,

    /// Name of its listener. Choose one with HTTPS, because requests contain passwords and tokens.
    /// Default: all listeners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), pattern("^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"))]
    pub section_name: Option<String>,
}
