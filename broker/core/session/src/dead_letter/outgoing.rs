//! The message that the router publishes for a dead letter or a delayed message.

use alloc::vec::Vec;

use warren_amqp::{Header, Properties, PropertyChanges, Table, TableBuilder, Value};
use warren_model::command::{Attributes, Extensions, Message, routing_text, short_key};
use warren_model::header;
use warren_model::limits::DEAD_LETTER_DOUBLINGS;
use warren_model::time::delay_millis;
use warren_queue::{DeadLetter, DeadLetterReason};
use warren_topology::{Envelope, Route, Routes, Topology};

use super::RouterContext;
use super::target::DeadLetterTarget;
use super::x_death::{XDeath, XDeathEntry, routing_keys_in};
use crate::shard_inputs::Parts;
use crate::{attributes_for, parse_expiration};

/// A message on its way to its next queues.
#[derive(Debug)]
pub(super) struct OutgoingMessage<'a> {
    dead_letter_target: &'a DeadLetterTarget,
    message: &'a Message,
    /// Payload of the content header.
    header: Vec<u8>,
    /// The encoded extensions.
    extensions: Vec<u8>,
    /// Routing keys. Consumers see the first one.
    routing_keys: Vec<&'a [u8]>,
    /// `None` for delayed messages, which are not dead letters.
    x_death: Option<XDeath>,
    /// Binary logarithm of the number of copies that the broker has made without a client.
    doublings: u8,
    is_repeated: bool,
}

impl<'a> OutgoingMessage<'a> {
    pub(super) fn new(
        dead_letter: &'a DeadLetter,
        dead_letter_target: &'a DeadLetterTarget,
    ) -> Self {
        let message = &dead_letter.message;
        let properties = properties(message.header());
        let headers = properties.headers().ok().flatten().unwrap_or_default();
        let before = if message.is_dead_letter() {
            XDeath::of(headers)
        } else {
            XDeath::default()
        };
        let mut extensions = message
            .extensions()
            .with_failed_deliveries(dead_letter.delivery_count.into());
        if dead_letter.may_be_duplicate {
            extensions = Extensions::new(&extensions).with_redelivered();
        }
        if dead_letter.reason == DeadLetterReason::DelayElapsed {
            let routing_keys = routing_keys(message, headers, &before, &["CC", "BCC"]);
            return Self {
                dead_letter_target,
                message,
                header: without_delay(message, headers),
                extensions,
                routing_keys,
                x_death: None,
                doublings: message.doublings(),
                is_repeated: message.is_dead_letter(),
            };
        }
        let published_with = routing_keys(message, headers, &before, &["CC"]);
        // The content header has to fit into one frame.
        let mut recorded_keys = published_with.clone();
        recorded_keys[0] = message.short_routing_key();
        let death = XDeathEntry {
            queue: &dead_letter_target.queue.name,
            reason: dead_letter.reason,
            failure: dead_letter.failure,
            time_secs: dead_letter.at_ms / 1_000,
            exchange: message.exchange(),
            routing_keys: &recorded_keys,
            expiration: properties.expiration().ok().flatten(),
        };
        let (header, x_death) = death.add_to(message.header(), message.is_dead_letter(), &before);
        let routing_keys = dead_letter_target
            .routing_key
            .as_deref()
            .map_or(published_with, |key| Vec::from([key.as_bytes()]));
        Self {
            dead_letter_target,
            message,
            header,
            extensions,
            routing_keys,
            x_death: Some(x_death),
            is_repeated: message.is_dead_letter() && !is_caused_by_client(dead_letter.reason),
            doublings: if is_caused_by_client(dead_letter.reason) {
                0
            } else {
                message.doublings()
            },
        }
    }

    /// Returns true if the message was dead-lettered before, without a client in between.
    pub(super) fn is_repeated(&self) -> bool {
        self.is_repeated
    }

    /// Records the number of target queues. Returns false if they would exceed
    /// [`DEAD_LETTER_DOUBLINGS`].
    pub(super) fn multiply(&mut self, targets: usize) -> bool {
        let before = self.doublings;
        let doublings = targets.next_power_of_two().trailing_zeros() as u8;
        self.doublings = before.saturating_add(doublings);
        before == 0 || doublings == 0 || self.doublings <= DEAD_LETTER_DOUBLINGS
    }

    /// Adds the next queues of the message to `routes`.
    pub(super) fn route(&self, context: &mut RouterContext<'_>, routes: &mut Routes) {
        let Some(vhost) = context.topology.vhost(&self.dead_letter_target.queue.vhost) else {
            return;
        };
        let properties = self.properties();
        let headers = properties.headers().ok().flatten();
        let mut keys = self.routing_keys.iter().copied();
        let routing_key = routing_text(keys.next().unwrap_or_default());
        let texts: Vec<_> = keys.map(routing_text).collect();
        let mut further_keys: Vec<_> = texts.iter().map(|key| &**key).collect();
        // Each repetition of a key would add its queues to the routes again.
        further_keys.sort_unstable();
        further_keys.dedup();
        let envelope = Envelope {
            exchange: &self.dead_letter_target.exchange,
            routing_key: &routing_key,
            further_keys: &further_keys,
            headers,
            properties,
        };
        vhost.route_internal(&envelope, context.random, routes);
    }

    /// Returns true if the message was dead-lettered in the target queue before and not rejected
    /// since.
    pub(super) fn is_cycle(&self, target: &Route, topology: &Topology) -> bool {
        let queue = topology.queue_by_id(target.queue);
        queue
            .zip(self.x_death.as_ref())
            .is_some_and(|(queue, x_death)| x_death.is_cycle(&queue.name))
    }

    /// Returns whether logged queues log the message.
    pub(super) fn is_persistent(&self, topology: &Topology) -> bool {
        // A quorum queue logs transient messages, too. With `at-least-once`, it deletes them only for another logged copy.
        self.dead_letter_target.at_least_once
            || topology.logs_delivery_mode(self.properties().delivery_mode().ok().flatten())
    }

    /// Returns the parts of the publish command.
    pub(super) fn parts(&self, routes: &Routes) -> Parts<'_> {
        let exchange = if self.x_death.is_some() {
            &self.dead_letter_target.exchange
        } else {
            self.message.exchange()
        };
        let routing_key = self.routing_keys.first().copied().unwrap_or_default();
        Parts::new(
            exchange.as_bytes(),
            routing_key,
            &self.header,
            self.message.body(),
            self.attributes(routes),
        )
    }

    fn properties(&self) -> Properties<'_> {
        properties(&self.header)
    }

    /// Returns the attributes that the next queues need.
    fn attributes(&self, routes: &Routes) -> Attributes<'_> {
        let properties = self.properties();
        let expiration = properties.expiration().ok().flatten();
        let attributes = Attributes {
            expiration: expiration.and_then(|millis| parse_expiration(millis.as_bytes()).ok()),
            priority: properties.priority().ok().flatten(),
            dead_letter: self.x_death.is_some() || self.message.is_dead_letter(),
            doublings: self.doublings,
            extensions: Extensions::new(&self.extensions),
            ..Attributes::default()
        };
        attributes_for(
            routes,
            attributes,
            properties.headers().ok().flatten().unwrap_or_default(),
            attributes.dead_letter,
        )
    }
}

/// Returns true if a client has received the message and not processed it.
fn is_caused_by_client(reason: DeadLetterReason) -> bool {
    matches!(
        reason,
        DeadLetterReason::Rejected | DeadLetterReason::DeliveryLimit
    )
}

/// Decodes the properties of a content header. Sessions reject invalid headers, so the fallback
/// does not occur.
fn properties(payload: &[u8]) -> Properties<'_> {
    Header::decode(payload).map_or(Properties::NONE, |header| header.properties)
}

/// Returns the routing key and the keys in the headers `names` (RabbitMQ's sender-selected
/// distribution).
///
/// If the message was dead-lettered with a new routing key, only that key counts, although the
/// header `CC` remains.
fn routing_keys<'a>(
    message: &'a Message,
    headers: Table<'a>,
    before: &XDeath,
    names: &[&str],
) -> Vec<&'a [u8]> {
    let arrays = names
        .iter()
        .filter_map(|name| headers.get(name).ok().flatten()?.as_array());
    let further = arrays.flat_map(routing_keys_in);
    let all: Vec<_> = core::iter::once(message.routing_key())
        .chain(further)
        .collect();
    let recorded = before.newest_routing_keys().map(short_key);
    if message.is_dead_letter() && !recorded.eq(all.iter().copied().map(short_key)) {
        return Vec::from([message.routing_key()]);
    }
    all
}

/// Returns the header with a negated `x-delay`, like RabbitMQ's plugin, so that another delayed
/// exchange does not delay the message again.
fn without_delay(message: &Message, headers: Table<'_>) -> Vec<u8> {
    let delay = headers.get("x-delay").ok().flatten();
    let with = TableBuilder::build(|table| {
        match delay {
            Some(Value::I8(millis)) => table.put("x-delay", Value::I8(millis.saturating_neg())),
            Some(Value::I16(millis)) => table.put("x-delay", Value::I16(millis.saturating_neg())),
            Some(Value::I32(millis)) => table.put("x-delay", Value::I32(millis.saturating_neg())),
            Some(other) => match delay_millis(other) {
                Some(millis) => table.put("x-delay", millis.saturating_neg()),
                None => table,
            },
            None => table,
        };
    });
    header::with_changes(
        message.header(),
        &PropertyChanges {
            without: &["BCC"],
            with: Table::new(&with),
            ..PropertyChanges::default()
        },
    )
}
