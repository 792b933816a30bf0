//! Message properties in RabbitMQ's JSON format.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value as Json;
use warren_amqp::{BasicProperties, Table};
use warren_json::fields;

/// Message properties, under RabbitMQ's field names. Unknown fields are ignored.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct JsonProperties {
    content_type: Option<String>,
    content_encoding: Option<String>,
    /// Application headers. Encode them as a field table before calling [`Self::encoded`].
    #[serde(deserialize_with = "fields::arguments")]
    pub headers: BTreeMap<String, Json>,
    delivery_mode: Option<u8>,
    priority: Option<u8>,
    correlation_id: Option<String>,
    reply_to: Option<String>,
    expiration: Option<String>,
    message_id: Option<String>,
    timestamp: Option<u64>,
    #[serde(rename = "type")]
    kind: Option<String>,
    user_id: Option<String>,
    app_id: Option<String>,
    cluster_id: Option<String>,
}

impl JsonProperties {
    /// The names of all properties.
    pub const NAMES: [&str; 14] = [
        "content_type",
        "content_encoding",
        "headers",
        "delivery_mode",
        "priority",
        "correlation_id",
        "reply_to",
        "expiration",
        "message_id",
        "timestamp",
        "type",
        "user_id",
        "app_id",
        "cluster_id",
    ];

    /// Checks that every string property fits in an AMQP short string.
    pub fn check(&self) -> Result<(), String> {
        let texts = [
            ("content_type", &self.content_type),
            ("content_encoding", &self.content_encoding),
            ("correlation_id", &self.correlation_id),
            ("reply_to", &self.reply_to),
            ("expiration", &self.expiration),
            ("message_id", &self.message_id),
            ("type", &self.kind),
            ("user_id", &self.user_id),
            ("app_id", &self.app_id),
            ("cluster_id", &self.cluster_id),
        ];
        let is_long = |text: &Option<String>| {
            text.as_ref()
                .is_some_and(|text| text.len() > usize::from(u8::MAX))
        };
        match texts.into_iter().find(|(_, text)| is_long(text)) {
            Some((name, _)) => Err(format!("property {name} is longer than 255 bytes")),
            None => Ok(()),
        }
    }

    /// Converts to AMQP properties. `headers` is an encoded field table.
    pub fn encoded<'a>(&'a self, headers: &'a [u8]) -> BasicProperties<'a> {
        self.over(BasicProperties {
            headers: (!headers.is_empty()).then(|| Table::new(headers)),
            ..BasicProperties::default()
        })
    }

    /// Overlays these properties on a message's own, leaving its headers untouched.
    pub fn over<'a>(&'a self, message: BasicProperties<'a>) -> BasicProperties<'a> {
        BasicProperties {
            content_type: self.content_type.as_deref().or(message.content_type),
            content_encoding: self
                .content_encoding
                .as_deref()
                .or(message.content_encoding),
            headers: message.headers,
            delivery_mode: self.delivery_mode.or(message.delivery_mode),
            priority: self.priority.or(message.priority),
            correlation_id: self.correlation_id.as_deref().or(message.correlation_id),
            reply_to: self.reply_to.as_deref().or(message.reply_to),
            expiration: self.expiration.as_deref().or(message.expiration),
            message_id: self.message_id.as_deref().or(message.message_id),
            timestamp: self.timestamp.or(message.timestamp),
            kind: self.kind.as_deref().or(message.kind),
            user_id: self.user_id.as_deref().or(message.user_id),
            app_id: self.app_id.as_deref().or(message.app_id),
            cluster_id: self.cluster_id.as_deref().or(message.cluster_id),
        }
    }
}
