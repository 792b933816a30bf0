//! The table `server-properties` of `connection.start`.

use alloc::vec::Vec;

use crate::table::{TableBuilder, Value};

/// Version of RabbitMQ that clients see. They enable features by it.
///
/// It is the last one with a prefetch limit for a whole channel, which Warren has. With a later version, a Celery worker
/// takes tasks from each of its queues while it is busy, and delayed tasks keep it from taking others.
const COMPATIBLE_VERSION: &str = "3.13.7";

const CAPABILITIES: [&str; 9] = [
    "publisher_confirms",
    "exchange_exchange_bindings",
    "basic.nack",
    "consumer_cancel_notify",
    "connection.blocked",
    "consumer_priorities",
    "authentication_failure_close",
    "per_consumer_qos",
    "direct_reply_to",
];

/// The capability of clients and servers that know the class [`claim`](crate::claim).
pub const CLAIM_CAPABILITY: &str = "warren.claims";

/// Returns the table of a server that clients treat like RabbitMQ. Clients enable features by product
/// and version, so both name RabbitMQ. `platform` names the program, and `extensions` its capabilities
/// beyond those of RabbitMQ.
pub fn server_properties(platform: &str, extensions: &[&str]) -> Vec<u8> {
    TableBuilder::build(|table| {
        table.table("capabilities", |capabilities| {
            for name in CAPABILITIES.iter().chain(extensions) {
                capabilities.put(name, true);
            }
        });
        let texts = [
            ("product", "RabbitMQ"),
            ("version", COMPATIBLE_VERSION),
            ("platform", platform),
            ("warren_version", env!("CARGO_PKG_VERSION")),
            ("cluster_name", "warren"),
            ("copyright", "The Warren authors"),
            ("information", "Licensed under Apache-2.0"),
        ];
        for (name, text) in texts {
            table.put(name, Value::LongString(text.as_bytes()));
        }
    })
}
