//! A delivered message, and its properties as text.

use std::borrow::Cow;

use bytes::Bytes;
use warren_amqp::{BasicProperties, Properties, Table, Value, basic};

/// The headers of W3C Trace Context, which handlers receive under their standard names.
pub(crate) const TRACE_CONTEXT: [&str; 2] = ["traceparent", "tracestate"];

/// A message without its body.
#[derive(Debug, Default)]
pub(crate) struct Message {
    pub(crate) delivery_tag: u64,
    pub(crate) redelivered: bool,
    pub(crate) exchange: String,
    pub(crate) routing_key: String,
    /// Encoded properties, whose strings are valid UTF-8.
    pub(crate) properties: Bytes,
}

impl From<basic::Deliver<'_>> for Message {
    fn from(deliver: basic::Deliver<'_>) -> Self {
        Self {
            delivery_tag: deliver.delivery_tag,
            redelivered: deliver.redelivered,
            exchange: deliver.exchange.to_owned(),
            routing_key: String::from_utf8_lossy(deliver.routing_key).into(),
            properties: Bytes::new(),
        }
    }
}

impl Message {
    pub(crate) fn properties(&self) -> BasicProperties<'_> {
        // The broker validates properties when a message is published.
        BasicProperties::decode(Properties::new(&self.properties)).unwrap_or_default()
    }

    fn header_table(&self) -> Table<'_> {
        self.properties().headers.unwrap_or(Table::EMPTY)
    }

    /// Returns the headers. Values other than strings are formatted as JSON.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&str, Cow<'_, str>)> {
        let headers = self.header_table().iter().map_while(Result::ok);
        headers.map(|(name, value)| match value {
            Value::LongString(text) | Value::Binary(text) => (name, String::from_utf8_lossy(text)),
            other => (
                name,
                warren_json::tables::of_value(other).to_string().into(),
            ),
        })
    }

    /// Returns the number of this attempt, counted from 1.
    pub(crate) fn attempt(&self) -> u64 {
        let failures = match self.header_table().get("x-delivery-count") {
            // On a first delivery, the header can only have come from the publisher.
            Ok(Some(count)) if self.redelivered => count.as_integer().unwrap_or(0),
            _ => 0,
        };
        u64::try_from(failures).unwrap_or(0) + 1
    }
}

#[cfg(test)]
impl Message {
    /// Returns a first delivery with these properties.
    pub(crate) fn with(properties: BasicProperties<'_>) -> Self {
        let mut encoded = Vec::new();
        properties.encode(&mut encoded);
        Self {
            properties: encoded.into(),
            ..Self::default()
        }
    }
}
