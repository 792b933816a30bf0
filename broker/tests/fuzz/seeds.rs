//! Valid inputs of each fuzz target.

use warren_amqp::content::encode_header;
use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{
    BasicProperties, Frame, Table, TableBuilder, ToServer, Value, basic, channel, confirm,
    decode_frame, queue, tx,
};
use warren_model::command::{
    Attributes, EntryHeader, MovedMessage, PublishHead, PublishNumber, Reference,
    encode_compaction, encode_create, encode_refuse,
};
use warren_model::{Location, QueueId};
use warren_queue::Shard;

use crate::session::STATES;

/// A protocol header, method frames, a publish with headers, and a table.
pub(crate) fn decoder() -> Vec<Vec<u8>> {
    let table = table();
    let mut seeds = vec![PROTOCOL_HEADER.to_vec(), publish(&table)];
    seeds.extend(methods(&table).iter().map(frame));
    seeds.push(table);
    seeds
}

/// All methods of [`methods`] as pieces, in each state of the connection.
pub(crate) fn session() -> Vec<Vec<u8>> {
    let table = table();
    let mut pieces = Vec::new();
    for method in methods(&table) {
        let frame = frame(&method);
        let Ok(Some((Frame::Method { payload, .. }, _))) = decode_frame(&frame, u32::MAX) else {
            unreachable!("a method encodes to a method frame")
        };
        let len = u8::try_from(payload.len()).expect("the methods are short");
        pieces.extend([3, 1, len]);
        pieces.extend(payload);
    }
    let in_state = |state| [&[state], &pieces[..]].concat();
    (0..STATES.len() as u8).map(in_state).collect()
}

/// An entry with two queues, three messages and a rejection, the snapshot after it, and a compaction
/// record.
pub(crate) fn snapshot() -> Vec<Vec<u8>> {
    let queues = || [QueueId(0), QueueId(1)].into_iter();
    let numbers = [1, 2, 3].map(|number| PublishNumber {
        publisher: 7,
        number,
    });
    let publishes = numbers.map(|number| {
        let mut publish = Vec::new();
        let head = PublishHead {
            exchange_len: 0,
            routing_key_len: 1,
            header_len: 0,
            body_len: 4,
            attributes: Attributes {
                number: Some(number),
                ..Attributes::default()
            },
        };
        head.encode(queues(), &mut publish);
        publish.extend(b"qbody");
        publish
    });
    let header = EntryHeader {
        commands: 6,
        epoch_start: false,
        now_ms: 0,
        epoch: 0,
    };
    let mut entry = header.encode().to_vec();
    queues().for_each(|queue| encode_create(queue, &mut entry));
    entry.extend(publishes.concat());
    encode_refuse(numbers[2], &mut entry);
    let location = Location {
        segment: 1,
        offset: 24,
        len: 1 << 20,
    };
    let mut shard = Shard::new();
    shard.replay(location, &entry).expect("the entry is valid");
    let references = queues().map(|queue| Reference { queue, sequence: 1 });
    let references: Vec<_> = references.collect();
    let mut compaction = Vec::new();
    encode_compaction(
        [MovedMessage {
            references: &references,
            from: location.into(),
            command: &publishes[1],
        }]
        .into_iter(),
        &mut compaction,
    );
    // The first byte of an entry or a compaction record is the number of existing queues.
    vec![
        [&[0], &entry[..]].concat(),
        [&[2], &compaction[..]].concat(),
        shard.snapshot().encode(),
    ]
}

/// One change for each kind of corruption.
pub(crate) fn recovery() -> Vec<Vec<u8>> {
    let changes = [200, 3, 1, 0, 40, 255, 16, 1, 252];
    (0..4)
        .map(|mode| [&[mode], &changes[..]].concat())
        .collect()
}

fn table() -> Vec<u8> {
    TableBuilder::build(|table| {
        table
            .put("x-max-length", 3)
            .put("x-dead-letter-exchange", Value::LongString(b""));
        table.table("nested", |table| {
            table.put("flag", true);
        });
    })
}

fn methods(arguments: &[u8]) -> [ToServer<'_>; 8] {
    let declare = queue::Declare {
        queue: "r",
        passive: false,
        durable: true,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments: Table::new(arguments),
    };
    let get = basic::Get {
        queue: "q",
        no_ack: false,
    };
    let ack = basic::Ack {
        delivery_tag: 0,
        multiple: true,
    };
    [
        ToServer::ChannelOpen(channel::Open {
            out_of_band: "warren-publisher=00112233445566778899aabbccddeeff;next=1",
        }),
        ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
        ToServer::QueueDeclare(declare),
        ToServer::BasicPublish(to_queue()),
        ToServer::BasicGet(get),
        ToServer::BasicAck(ack),
        ToServer::TxSelect(tx::Select),
        ToServer::TxCommit(tx::Commit),
    ]
}

fn to_queue() -> basic::Publish<'static> {
    basic::Publish {
        exchange: "",
        routing_key: b"q",
        mandatory: true,
        immediate: false,
    }
}

fn frame(method: &ToServer<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    method.encode(1, &mut frame);
    frame
}

/// The three frames of a publish.
fn publish(headers: &[u8]) -> Vec<u8> {
    const BODY: &[u8] = b"body";
    let properties = BasicProperties {
        headers: Some(Table::new(headers)),
        delivery_mode: Some(2),
        ..BasicProperties::default()
    };
    let mut frames = frame(&ToServer::BasicPublish(to_queue()));
    encode_header(1, BODY.len() as u64, &properties, &mut frames);
    let body = Frame::Body {
        channel: 1,
        payload: BODY,
    };
    body.encode(&mut frames);
    frames
}
