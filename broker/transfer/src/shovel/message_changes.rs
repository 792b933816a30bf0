//! Rewrites the properties and headers of shovelled messages.

use std::time::SystemTime;

use warren_amqp::{ArrayBuilder, BasicProperties, Header, Table, TableBuilder, Value, content};
use warren_core::session::REDELIVERED_HEADER;

use super::definition::{Definition, Place};
use crate::amqp_client::{CHANNEL, ClientError, JsonProperties};

/// Header listing each shovel the message has passed through, newest first.
const SHOVELLED: &str = "x-shovelled";

/// Header recording when the message was last shovelled, in Unix seconds.
const TIMESTAMP: &str = "x-shovelled-timestamp";

/// The changes to the header of each message.
#[derive(Debug, Default)]
pub(super) struct MessageChanges {
    properties: Option<JsonProperties>,
    /// The entry for [`SHOVELLED`], as an encoded table.
    forwarded: Option<Vec<u8>>,
    adds_timestamp: bool,
    /// Whether to strip `user_id`, which brokers only accept if it matches the publishing user.
    removes_user: bool,
}

/// Identifies a shovel in the [`SHOVELLED`] header.
#[derive(Debug, Clone, Copy)]
pub(super) struct ShovelNames<'a> {
    pub(super) cluster: &'a str,
    pub(super) vhost: &'a str,
    pub(super) name: &'a str,
    /// Source and destination URIs, without credentials.
    pub(super) uris: [&'a str; 2],
}

impl MessageChanges {
    pub(super) fn new(definition: &Definition, names: ShovelNames<'_>, removes_user: bool) -> Self {
        let destination = &definition.destination;
        Self {
            properties: Some(destination.properties.clone()).filter(|changed| !changed.is_empty()),
            forwarded: destination
                .adds_forward_headers
                .then(|| describe(definition, names)),
            adds_timestamp: destination.adds_timestamp,
            removes_user,
        }
    }

    /// Encodes the rewritten header frame. Set `is_redelivered` if the destination may already have the message.
    pub(super) fn encode(
        &self,
        payload: &[u8],
        is_redelivered: bool,
        out: &mut Vec<u8>,
    ) -> Result<(), ClientError> {
        let header = Header::decode(payload)?;
        let drops_user = self.removes_user && header.properties.user_id() != Ok(None);
        let changes_headers = is_redelivered || self.adds_timestamp || self.forwarded.is_some();
        if !drops_user && !changes_headers && self.properties.is_none() {
            content::encode_header_raw(CHANNEL, payload, out);
            return Ok(());
        }
        let mut message = BasicProperties {
            headers: header.properties.headers()?,
            ..BasicProperties::default()
        };
        let headers = self.headers(message.headers.unwrap_or_default(), is_redelivered);
        if changes_headers {
            message.headers = Some(Table::new(&headers));
        }
        if let Some(properties) = &self.properties {
            message = properties.over(message);
        }
        Ok(content::encode_changed_header(
            CHANNEL, &header, &message, drops_user, out,
        )?)
    }

    fn headers(&self, of_message: Table<'_>, is_redelivered: bool) -> Vec<u8> {
        let earlier = match of_message.get(SHOVELLED) {
            Ok(Some(Value::Array(earlier))) => Some(earlier),
            _ => None,
        };
        TableBuilder::build(|table| {
            table.copy(of_message, |name| match name {
                SHOVELLED => self.forwarded.is_none(),
                TIMESTAMP => !self.adds_timestamp,
                REDELIVERED_HEADER => !is_redelivered,
                _ => true,
            });
            if let Some(forwarded) = &self.forwarded {
                table.array(SHOVELLED, |moves: &mut ArrayBuilder<'_>| {
                    moves.push(Value::Table(Table::new(forwarded)));
                    for value in earlier.into_iter().flatten().filter_map(Result::ok) {
                        moves.push(value);
                    }
                });
            }
            if self.adds_timestamp {
                let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
                let seconds = now.unwrap_or_default().as_secs();
                table.put(TIMESTAMP, i64::try_from(seconds).unwrap_or(i64::MAX));
            }
            if is_redelivered {
                table.put(REDELIVERED_HEADER, true);
            }
        })
    }
}

/// Encodes this shovel's [`SHOVELLED`] entry in RabbitMQ's format.
fn describe(definition: &Definition, names: ShovelNames<'_>) -> Vec<u8> {
    let [source, destination] = names.uris;
    TableBuilder::build(|table| {
        table.put("shovelled-by", names.cluster);
        table.put("shovel-type", "dynamic");
        table.put("shovel-name", names.name);
        table.put("shovel-vhost", names.vhost);
        table.put("src-uri", source);
        table.put("dest-uri", destination);
        let from = place_fields("src", &definition.source.place);
        let to = place_fields("dest", &definition.destination.place);
        for (field, value) in from.iter().chain(&to) {
            table.put(field, value.as_str());
        }
    })
}

/// Returns the header fields that name a queue or an exchange. `side` is `src` or `dest`.
fn place_fields(side: &str, place: &Place) -> Vec<(String, String)> {
    match place {
        Place::Queue { name, .. } => vec![(format!("{side}-queue"), name.clone())],
        Place::Exchange { name, key } => {
            let name = name.iter().map(|name| (format!("{side}-exchange"), name));
            let key = key.iter().map(|key| (format!("{side}-exchange-key"), key));
            name.chain(key)
                .map(|(field, value)| (field, value.clone()))
                .collect()
        }
    }
}
