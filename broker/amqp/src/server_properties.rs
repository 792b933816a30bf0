//! The `server-properties` table sent in `connection.start`.

use alloc::vec::Vec;

use crate::table::{Table, TableBuilder, Value};

/// The RabbitMQ version that Warren announces. Clients use it to decide which features to enable.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RabbitMqVersion {
    /// The last version with a channel-wide prefetch limit, which Warren supports. With a later
    /// version Celery stops using that limit, so a busy worker takes tasks from each of its queues
    /// and delayed tasks crowd out other ones.
    #[default]
    V3_13,
    /// The first version in which `basic.nack` doesn't count towards a delivery limit.
    V4_3,
}

impl RabbitMqVersion {
    /// Returns the version in a Warren broker's `server-properties`, or `None` if it isn't one that
    /// Warren announces.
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

/// The capability announced by peers that can resume deliveries with the [`claim`](crate::claim)
/// class.
pub const CLAIM_CAPABILITY: &str = "warren.claims";

/// Flags a sequence number in `claim.request` whose message the client may already have requeued.
/// The broker grants it only if it knows that the client still holds it. A new leader doesn't
/// know, and the message might by now belong to another consumer.
pub const CLAIM_IF_HELD: u64 = 1 << 63;

/// Builds the `server-properties` table. Clients enable features based on the product and version,
/// so both identify as RabbitMQ. `platform` names the actual program, and `extensions` lists its
/// capabilities beyond RabbitMQ's.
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
