//! A dead-letter router with a topology, without shards.

mod cycles;
mod routing;
mod simulation;
mod x_death;

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::num::NonZeroU16;

use bytes::Bytes;
use warren_amqp::content::encode_header_payload;
use warren_amqp::{BasicProperties, Failure, Header, Table, TableBuilder, Value};
use warren_model::command::{self, Attributes, Message};
use warren_model::{ChannelKey, ConnectionId, QueueId, ShardId};
use warren_queue::{DeadLetter, DeadLetterReason, Event, Receipt, Settlement, ShardInput};
use warren_topology::limits::TopologyLimits;
use warren_topology::{
    BindingRecord, Change, Destination, ExchangeKind, ExchangeRecord, QueueRecord, Topology,
};

use super::router::*;

const SHARDS: u16 = 3;

/// The router and its topology.
pub(super) struct Node {
    pub(super) router: DeadLetterRouter,
    pub(super) topology: Topology,
    last_queue: u32,
    draws: u128,
    /// Decides whether a message has room.
    pub(super) has_room: fn(&Demand) -> bool,
    /// The mark of the next dead letters.
    may_be_duplicate: bool,
    /// The last failure of the next dead letters.
    failure: Option<Failure>,
}

/// A publish of the router.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) shard: ShardId,
    pub(super) queues: Vec<QueueId>,
    pub(super) number: u64,
    pub(super) message: Message,
    expiration: Option<u64>,
    priority: Option<u8>,
    logged: bool,
}

/// Outputs of the router.
#[derive(Debug, Default)]
pub(super) struct RouterOutput {
    pub(super) sent: Vec<Sent>,
    pub(super) settled: Vec<(QueueId, u64, Settlement)>,
}

impl Node {
    pub(super) fn new() -> Self {
        let topology = Topology::new(
            NonZeroU16::new(SHARDS).expect("not 0"),
            TopologyLimits::default(),
        );
        Self {
            router: DeadLetterRouter::new(),
            topology,
            last_queue: 0,
            draws: 0,
            has_room: |_| true,
            may_be_duplicate: false,
            failure: None,
        }
    }

    /// Declares a durable queue with these string arguments.
    pub(super) fn queue(&mut self, name: &str, arguments: &[(&str, &str)]) -> QueueId {
        self.last_queue += 1;
        let arguments = TableBuilder::build(|table| {
            for (name, value) in arguments {
                table.put(name, *value);
            }
        });
        let record = QueueRecord {
            id: QueueId(self.last_queue),
            shard: ShardId((self.last_queue % u32::from(SHARDS)) as u16 + 1),
            vhost: Arc::from("/"),
            name: Arc::from(name),
            durable: true,
            auto_delete: false,
            exclusive_owner: None,
            arguments: Bytes::from(arguments),
        };
        self.topology.apply(&Change::CreateQueue(Arc::new(record)));
        QueueId(self.last_queue)
    }

    pub(super) fn delete_queue(&mut self, queue: QueueId) {
        for change in self.topology.prepare_removal(queue) {
            self.topology.apply(&change);
        }
    }

    pub(super) fn exchange(&mut self, name: &str, kind: ExchangeKind) {
        let record = ExchangeRecord {
            vhost: Arc::from("/"),
            name: Arc::from(name),
            kind,
            delayed: false,
            durable: true,
            auto_delete: false,
            internal: false,
            arguments: Bytes::new(),
        };
        self.topology
            .apply(&Change::CreateExchange(Arc::new(record)));
    }

    pub(super) fn bind(&mut self, source: &str, queue: QueueId, key: &str) {
        self.topology
            .apply(&Change::Bind(binding(source, queue, key)));
    }

    pub(super) fn unbind(&mut self, source: &str, queue: QueueId, key: &str) {
        self.topology
            .apply(&Change::Unbind(binding(source, queue, key)));
    }

    fn shard_of(&self, queue: QueueId) -> ShardId {
        self.topology
            .queue_by_id(queue)
            .map_or(ShardId(1), |record| record.shard)
    }

    /// Sends the message at `position` to the router.
    pub(super) fn dead_letter(
        &mut self,
        queue: QueueId,
        position: u64,
        reason: DeadLetterReason,
        message: &Message,
    ) {
        let message = message.clone();
        let forward = DeadLetter {
            queue,
            position,
            reason,
            failure: self.failure,
            at_ms: 1_700_000_000_999,
            delivery_count: 0,
            may_be_duplicate: self.may_be_duplicate,
            message,
        };
        self.event(self.shard_of(queue), Event::DeadLetter(forward));
    }

    pub(super) fn event(&mut self, shard: ShardId, event: Event) {
        let draws = &mut self.draws;
        let mut random = || {
            *draws += 1;
            *draws
        };
        let mut world = RouterContext {
            topology: &self.topology,
            random: &mut random,
            admit: &mut self.has_room,
        };
        self.router.handle_shard_event(shard, event, &mut world);
    }

    pub(super) fn answer(&mut self, sent: &Sent, confirmed: bool) {
        let channel = 0;
        let first = sent.number;
        let len = 1;
        let event = if confirmed {
            Event::Confirmed {
                channel,
                first,
                len,
            }
        } else {
            Event::Refused {
                channel,
                first,
                len,
            }
        };
        self.event(sent.shard, event);
    }

    /// Takes the outputs since the last call.
    pub(super) fn take_output(&mut self) -> RouterOutput {
        let mut output = RouterOutput::default();
        while let Some((shard, inputs)) = self.router.next_shard_inputs() {
            for input in inputs {
                match input {
                    ShardInput::Publish(batch) => output.sent.extend(sent(shard, &batch)),
                    ShardInput::Settle {
                        queue,
                        holder,
                        ranges,
                        settlement,
                    } => {
                        assert_eq!(holder, ChannelKey::NODE);
                        let positions = ranges
                            .iter()
                            .flat_map(|range| range.first..range.first + range.len);
                        output
                            .settled
                            .extend(positions.map(|position| (queue, position, settlement)));
                    }
                    other => panic!("unexpected input {other:?}"),
                }
            }
        }
        output
    }

    /// Routes one dead letter and confirms its publishes. Returns the new message and its queues.
    pub(super) fn route_one(
        &mut self,
        queue: QueueId,
        reason: DeadLetterReason,
        message: &Message,
    ) -> (Message, Vec<QueueId>) {
        self.dead_letter(queue, 0, reason, message);
        let mut sent = self.take_output().sent;
        sent.iter().for_each(|sent| self.answer(sent, true));
        assert_eq!(self.take_output().settled, [(queue, 0, Settlement::Ack)]);
        let mut queues: Vec<QueueId> = sent.iter().flat_map(|sent| sent.queues.clone()).collect();
        queues.sort_unstable();
        (
            sent.pop().expect("the message has a target queue").message,
            queues,
        )
    }
}

fn binding(source: &str, queue: QueueId, key: &str) -> BindingRecord {
    BindingRecord {
        vhost: Arc::from("/"),
        source: Arc::from(source),
        destination: Destination::Queue(queue),
        routing_key: Arc::from(key),
        arguments: Bytes::new(),
        logged: true,
    }
}

fn sent(shard: ShardId, batch: &warren_queue::PublishBatch) -> Vec<Sent> {
    let mut sent = Vec::new();
    let mut linked = batch.linked.iter();
    let mut from = 0;
    while from < batch.commands.len() {
        let publish = command::Publish::decode(&batch.commands[from..]).expect("a publish");
        let len = publish.len();
        let index = sent.len() as u64;
        let of = |receipt: &&Receipt| {
            (u64::from(receipt.index)..u64::from(receipt.index) + receipt.len).contains(&index)
        };
        let receipt = batch
            .receipts
            .iter()
            .find(of)
            .expect("each publish has a receipt");
        assert_eq!(receipt.connection, ConnectionId::NODE);
        let command = match publish.link().and_then(|_| linked.next()) {
            Some(shared) => shared.command().clone(),
            None => batch.commands.slice(from..from + len),
        };
        sent.push(Sent {
            shard,
            queues: publish.queues().collect(),
            number: receipt.first + index - u64::from(receipt.index),
            message: Message::from_publish(command).expect("a message"),
            expiration: publish.attributes().expiration,
            priority: publish.attributes().priority,
            logged: batch.logged,
        });
        from += len;
    }
    sent
}

/// A message of a client.
pub(super) fn message(
    exchange: &str,
    key: &str,
    properties: &BasicProperties<'_>,
    body: &[u8],
) -> Message {
    message_with(Attributes::default(), exchange, key, properties, body)
}

pub(super) fn message_with(
    attributes: Attributes<'_>,
    exchange: &str,
    key: &str,
    properties: &BasicProperties<'_>,
    body: &[u8],
) -> Message {
    let mut header = Vec::new();
    encode_header_payload(body.len() as u64, properties, &mut header);
    let mut bytes = Vec::new();
    command::PublishHead {
        exchange_len: exchange.len() as u8,
        routing_key_len: key.len() as u16,
        header_len: header.len() as u32,
        body_len: body.len() as u32,
        attributes,
    }
    .encode(core::iter::empty(), &mut bytes);
    for part in [exchange.as_bytes(), key.as_bytes(), &header, body] {
        bytes.extend_from_slice(part);
    }
    Message::from_publish(Bytes::from(bytes)).expect("a message")
}

pub(super) fn plain(exchange: &str, key: &str) -> Message {
    message(exchange, key, &BasicProperties::default(), b"body")
}

pub(super) fn with_headers(key: &str, write: impl FnOnce(&mut TableBuilder<'_>)) -> Message {
    let headers = TableBuilder::build(write);
    message(
        "x",
        key,
        &BasicProperties {
            headers: Some(Table::new(&headers)),
            ..BasicProperties::default()
        },
        b"body",
    )
}

pub(super) fn headers(message: &Message) -> Table<'_> {
    let properties = Header::decode(message.header())
        .expect("a header")
        .properties;
    properties.headers().expect("readable").unwrap_or_default()
}

pub(super) fn text<'a>(table: Table<'a>, name: &str) -> &'a str {
    table
        .get(name)
        .expect("readable")
        .and_then(|value| value.as_str())
        .unwrap_or("-")
}

/// Entries of `x-death` as strings: queue, reason, count, exchange and routing keys.
pub(super) fn x_death(message: &Message) -> Vec<String> {
    let array = headers(message)
        .get("x-death")
        .expect("readable")
        .and_then(|value| value.as_array());
    let describe = |value: Value<'_>| {
        let table = value.as_table().expect("a table");
        let count = table
            .get("count")
            .expect("readable")
            .and_then(|value| value.as_integer())
            .expect("a count");
        let keys = table
            .get("routing-keys")
            .expect("readable")
            .and_then(|value| value.as_array())
            .expect("keys");
        let keys: Vec<&str> = keys
            .iter()
            .map(|key| key.expect("readable").as_str().expect("text"))
            .collect();
        let names = [text(table, "queue"), text(table, "reason")].join(" ");
        alloc::format!(
            "{names} {count} {}>{}",
            text(table, "exchange"),
            keys.join(",")
        )
    };
    array
        .into_iter()
        .flat_map(|array| array.iter().map(|value| describe(value.expect("readable"))))
        .collect()
}
