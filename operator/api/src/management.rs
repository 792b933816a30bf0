//! External access to the management UI and API (`spec.management`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Exposes the management UI and API outside the cluster.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Management {
    /// Exposes the management UI through the Gateway API. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub route: Option<ManagementRoute>,
}

/// An HTTPRoute to the management UI. The Gateway verifies the broker's certificate.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ManagementRoute {
    /// Hostname for the management UI, such as mq.example.com.
    #[schemars(
        length(max = 253),
        pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?([.][a-z0-9]([-a-z0-9]*[a-z0-9])?)*$")
    )]
    pub hostname: String,

    /// Gateway to attach the route to. It must allow routes from this namespace.
    pub gateway: GatewayRef,
}

/// Reference to a Gateway listener.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
#[serde(rename_all = "camelCase")]
pub struct GatewayRef {
    /// Name of the Gateway.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,

    /// Namespace of the Gateway. Default: the MessageQueue's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63), pattern("^[a-z0-9]([-a-z0-9]*[a-z0-9])?$"))]
    pub namespace: Option<String>,

    /// Listener to attach to. Choose an HTTPS listener, because requests carry passwords and
    /// tokens. Default: all listeners.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 253), pattern("^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$"))]
    pub section_name: Option<String>,
}
