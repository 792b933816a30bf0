//! Rewrites the address, properties and headers of shovelled messages.

use std::time::SystemTime;

use warren_amqp::{ArrayBuilder, BasicProperties, Table, TableBuilder, Value};
use warren_amqp_client::ClientError;

use super::definition::{Definition, Place};
use crate::json_properties::JsonProperties;
use crate::message::{Changes, Message};
use crate::publisher::Rewrite;

/// Header listing each shovel the message has passed through, newest first.
const SHOVELLED: &str = "x-shovelled";

/// Header recording when the message was last shovelled, in Unix seconds.
const TIMESTAMP: &str = "x-shovelled-timestamp";

/// How a shovel publishes to its destination.
#[derive(Debug)]
pub(super) struct Publishing {
    place: Place,
    /// See [`super::definition::Destination::keeps_addresses`].
    keeps_addresses: bool,
    properties: JsonProperties,
    /// The entry for [`SHOVELLED`], as an encoded table.
    forwarded: Option<Vec<u8>>,
    adds_timestamp: bool,
    removes_user_id: bool,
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

impl Publishing {
    pub(super) fn new(
        definition: &Definition,
        names: ShovelNames<'_>,
        removes_user_id: bool,
    ) -> Self {
        let destination = &definition.destination;
        Self {
            place: destination.place.clone(),
            keeps_addresses: destination.keeps_addresses,
            properties: destination.properties.clone(),
            forwarded: destination
                .adds_forward_headers
                .then(|| describe(definition, names)),
            adds_timestamp: destination.adds_timestamp,
            removes_user_id,
        }
    }

    /// Publishes to an exchange and changes nothing else.
    #[cfg(test)]
    pub(super) fn to_exchange(name: &str) -> Self {
        Self {
            place: Place::Exchange {
                name: Some(name.to_owned()),
                key: None,
            },
            keeps_addresses: false,
            properties: JsonProperties::default(),
            forwarded: None,
            adds_timestamp: false,
            removes_user_id: false,
        }
    }

    /// Returns only the changes to the address.
    pub(super) fn address(&self) -> Changes<'_> {
        match &self.place {
            Place::Queue { .. } if self.keeps_addresses => Changes::default(),
            Place::Queue { name, .. } => Changes::to_queue(name),
            Place::Exchange { name, key } => Changes {
                exchange: name.as_deref().map(Into::into),
                routing_key: key.as_deref().map(str::as_bytes),
                may_be_unroutable: true,
                ..Changes::default()
            },
        }
    }

    fn added_headers(&self, message: &Message) -> Vec<u8> {
        TableBuilder::build(|table| {
            if let Some(forwarded) = &self.forwarded {
                let earlier = message.header_value(SHOVELLED).and_then(|it| it.as_array());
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
        })
    }
}

impl Rewrite for Publishing {
    fn changes<'a>(&'a self, message: &'a Message) -> Result<Changes<'a>, ClientError> {
        Ok(Changes {
            added_headers: self.added_headers(message),
            properties: self.properties.over(BasicProperties::default()),
            removes_user_id: self.removes_user_id,
            ..self.address()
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
