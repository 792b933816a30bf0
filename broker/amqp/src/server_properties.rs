//! The table `server-properties` of `connection.start`.

use alloc::vec::Vec;

use crate::table::{Table, TableBuilder, Value};

/// The version of RabbitMQ that Warren announces to clients, which enable features by it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RabbitMqVersion {
    /// The last version with a prefetch limit for a whole channel, which Warren has. If Celery sees a later one, a busy worker
    /// takes tasks from each of its queues, and delayed tasks keep it from taking others.
    #[default]
    V3_13,
    /// The first version in which `basic.nack` doesn't count towards a delivery limit.
    V4_3,
}

impl RabbitMqVersion {
    /// Returns the version in the `server-properties` of a Warren broker, or `None` for any other.
    pub fn announced_in(properties: Table<'_>) -> Option<Self> {
        let announced = properties.get("version").ok()??.as_str()?;
        [Self::V3_13, Self::V4_3]
            .into_iter()
            .find(|version| version.as_str() == announced)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::V3_13 => "3.13.7",
            Self::V4_3 => "4.3.6",
        }
    }
}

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
pub fn server_properties(version: RabbitMqVersion, platform: &str, extensions: &[&str]) -> Vec<u8> {
    TableBuilder::build(|table| {
        table.table("capabilities", |capabilities| {
            for name in CAPABILITIES.iter().chain(extensions) {
                capabilities.put(name, true);
            }
        });
        let texts = [
            ("product", "RabbitMQ"),
            ("version", version.as_str()),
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
