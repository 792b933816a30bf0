//! The name and the version with which a node presents itself to the tools of RabbitMQ.

use std::sync::LazyLock;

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
