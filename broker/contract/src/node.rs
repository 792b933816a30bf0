//! The name and the version with which a node presents itself to the tools of RabbitMQ.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The RabbitMQ version whose management API and metrics the node imitates. Tools choose their
/// requests by it.
pub const RABBITMQ_VERSION: &str = "4.3.6";

/// Returns the node's name in RabbitMQ's format `program@host`.
pub fn name() -> &'static str {
    static NAME: LazyLock<String> = LazyLock::new(|| {
        let uname = rustix::system::uname();
        format!("warren@{}", uname.nodename().to_string_lossy())
    });
    &NAME
}

/// The response of `/api/warren/node`: the node that the client connected to, with all the fields of RabbitMQ's `/api/nodes`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ContactedNode {
    /// Such as `warren@orders-2`.
    pub name: String,
    /// As in RabbitMQ's `/api/overview`.
    pub listeners: Vec<Value>,
    /// As in RabbitMQ's `/api/nodes/{name}/memory`.
    pub memory: Map<String, Value>,
    /// RabbitMQ's other fields.
    #[serde(flatten)]
    pub other: Map<String, Value>,
}
