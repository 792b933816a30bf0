//! Limits of a virtual host: `spec.namespaceLimits` and `limits` in `spec.topology.vhosts`.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::KubeSchema;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::quantity;

/// Limits of a virtual host. An absent field is no limit.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct VhostLimits {
    /// Size of the messages in all queues, for example 10Gi. Above it, publishes are nacked, or
    /// blocked if they have no confirms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bytes")]
    pub stored_bytes: Option<Quantity>,

    /// Size of the messages that all connections can publish in a second, for example 20Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bytes")]
    pub published_bytes_per_second: Option<Quantity>,

    /// Number of queues, including those for dead letters and temporary ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub queues: Option<i32>,

    /// Number of connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub connections: Option<i32>,
}

impl VhostLimits {
    /// All limits by their names in the management API.
    pub fn by_name(&self) -> [(&'static str, Option<i64>); 4] {
        let bytes = |amount: &Option<Quantity>| quantity::whole(&amount.as_ref()?.0);
        [
            ("max-queues", self.queues.map(i64::from)),
            ("max-connections", self.connections.map(i64::from)),
            ("max-stored-bytes", bytes(&self.stored_bytes)),
            (
                "max-published-bytes-per-second",
                bytes(&self.published_bytes_per_second),
            ),
        ]
    }
}

fn bytes(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "x-kubernetes-int-or-string": true,
        "maxLength": 32,
        "x-kubernetes-validations": [{
            "rule": "type(self) == int ? self > 0 : self.matches('^[1-9][0-9]{0,14}$|^[1-9][0-9]{0,5}([.][0-9]{1,3})?([KMGT]i|[kMGT])$')",
            "message": "a limit of bytes must be a positive number, for example 10Gi",
        }],
    })
}
