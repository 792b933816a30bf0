//! The setting `rabbitmq_compatibility`.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

/// The RabbitMQ version that Warren reports to clients, and whose `basic.nack` behaviour it follows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub enum RabbitMqCompatibility {
    /// `basic.nack` counts towards an explicit delivery limit.
    #[default]
    #[serde(rename = "3.13")]
    V3_13,
    /// `basic.nack` never counts as a failed delivery.
    #[serde(rename = "4.3")]
    V4_3,
}

impl<'de> Deserialize<'de> for RabbitMqCompatibility {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // TOML parses an unquoted version as a number.
        let version = match toml::Value::deserialize(deserializer)? {
            toml::Value::String(text) => text,
            other => other.to_string(),
        };
        match version.as_str() {
            "3.13" => Ok(Self::V3_13),
            "4.3" => Ok(Self::V4_3),
            _ => Err(D::Error::custom(format!(
                "is {version}; must be 3.13 or 4.3"
            ))),
        }
    }
}
