//! Virtual host quotas, used by `spec.namespaceLimits` and `spec.topology.vhosts[].limits`.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::KubeSchema;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

use super::quantity;

/// Quotas for a virtual host. Unset fields are unlimited.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct VhostLimits {
    /// Maximum total size of queued messages, such as 10Gi. Over the limit, publishes are nacked,
    /// or blocked if they don't use confirms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bytes")]
    pub stored_bytes: Option<Quantity>,

    /// Maximum publish rate across all connections, in bytes per second, such as 20Mi.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "bytes")]
    pub published_bytes_per_second: Option<Quantity>,

    /// Maximum number of queues, including dead-letter and temporary queues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub queues: Option<i32>,

    /// Maximum number of connections.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0, max = 1_000_000))]
    pub connections: Option<i32>,
}

impl VhostLimits {
    /// Returns every limit, keyed by its management API name.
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
