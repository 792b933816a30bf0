//! Checks a session with any bytes of a client, in every state of the connection. The session never
//! panics, and a client can decode all its frames.
//!
//! The first byte of an input selects the state. `WARREN_FUZZ_STATE` selects one state for all
//! inputs. The rest is a list of pieces: a frame, or bytes without a frame.

#[path = "../../core/amqp091/tests/session/broker.rs"]
mod broker;

use std::sync::LazyLock;

use warren_amqp::frame::PROTOCOL_HEADER;
use warren_amqp::{
    Frame, Table, TableBuilder, ToClient, ToServer, Value, basic, channel, confirm, connection,
    decode_frame, exchange, queue, tx,
};
use warren_topology::limits::TopologyLimits;

use broker::{Broker, NO_ARGUMENTS, consume, declare};

/// Functions that bring a new connection into each state.
pub(crate) const STATES: [fn(&mut Broker); 11] = [
    |_| {},
    |broker| broker.receive(&PROTOCOL_HEADER),
    Broker::start,
    tune,
    open,
    open_channel,
    await_content_header,
    await_content_body,
    select_transactions,
    close_channel,
    close,
];

static STATE: LazyLock<Option<usize>> =
    LazyLock::new(|| std::env::var("WARREN_FUZZ_STATE").ok()?.parse().ok());

/// Sends the pieces of an input to a session.
pub(crate) fn check(bytes: &[u8]) {
    let Some((state, mut rest)) = bytes.split_first() else {
        return;
    };
    let limits = TopologyLimits {
        queues: 20,
        exchanges: 20,
        bindings: 40,
        matching_bindings: 20,
        ..TopologyLimits::default()
    };
    let mut broker = Broker::new(limits, |work| {
        work();
        0
    });
    STATES[STATE.unwrap_or(usize::from(*state)) % STATES.len()](&mut broker);
    decode_output(&mut broker);
    while let Some((piece, behind)) = piece(rest) {
        rest = behind;
        broker.receive(&piece);
        decode_output(&mut broker);
        if broker.session.client.is_closed() {
            return;
        }
    }
    broker.session.disconnect(&mut broker.output);
    broker.execute_requests();
    decode_output(&mut broker);
}

/// Reads a piece: kind, channel and length in one byte each, then the payload.
fn piece(bytes: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let ([kind, channel, len], rest) = bytes.split_first_chunk()?;
    let (payload, rest) = rest.split_at(rest.len().min(usize::from(*len)));
    let channel = u16::from(channel % 3);
    let frame = match kind % 6 {
        0 => Frame::Header { channel, payload },
        1 => Frame::Body { channel, payload },
        2 => Frame::Heartbeat { channel },
        3 | 4 => Frame::Method { channel, payload },
        _ => return Some((payload.to_vec(), rest)),
    };
    let mut piece = Vec::new();
    frame.encode(&mut piece);
    Some((piece, rest))
}

/// Decodes the frames to the client.
fn decode_output(broker: &mut Broker) {
    let frames = &mut broker.output.frames;
    let mut rest = frames.strip_prefix(&PROTOCOL_HEADER).unwrap_or(frames);
    while let Some((frame, len)) = decode_frame(rest, 1 << 20).expect("frames are well-formed") {
        if let Frame::Method { payload, .. } = frame {
            ToClient::decode(payload).expect("methods are well-formed");
        }
        rest = &rest[len..];
    }
    assert!(rest.is_empty(), "frames are whole");
    frames.clear();
}

fn tune(broker: &mut Broker) {
    broker.start();
    let tune_ok = connection::TuneOk {
        channel_max: 4,
        frame_max: 8_192,
        heartbeat: 0,
    };
    broker.send(0, &ToServer::ConnectionTuneOk(tune_ok));
}

fn open(broker: &mut Broker) {
    tune(broker);
    broker.open();
}

/// Opens a channel with a queue that has a dead-letter exchange, a consumer and an unacknowledged
/// message.
fn open_channel(broker: &mut Broker) {
    open(broker);
    let arguments = TableBuilder::build(|table| {
        table
            .put("x-dead-letter-exchange", Value::LongString(b""))
            .put("x-max-length", 3);
    });
    let queue = queue::Declare {
        durable: true,
        arguments: Table::new(&arguments),
        ..declare("q")
    };
    let bind = queue::Bind {
        queue: "q",
        exchange: "amq.topic",
        routing_key: "#",
        no_wait: false,
        arguments: NO_ARGUMENTS,
    };
    let exchange = exchange::Declare {
        exchange: "e",
        kind: "headers",
        passive: false,
        durable: true,
        auto_delete: false,
        internal: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    };
    for method in [
        ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
        ToServer::QueueDeclare(queue),
        ToServer::QueueBind(bind),
        ToServer::ExchangeDeclare(exchange),
        ToServer::BasicConsume(consume("q")),
    ] {
        broker.send(1, &method);
    }
    begin_publish(broker);
    broker.receive(&EMPTY_CONTENT);
}

fn begin_publish(broker: &mut Broker) {
    let publish = basic::Publish {
        exchange: "amq.topic",
        routing_key: b"q",
        mandatory: true,
        immediate: false,
    };
    broker.send(1, &ToServer::BasicPublish(publish));
}

fn await_content_header(broker: &mut Broker) {
    open_channel(broker);
    begin_publish(broker);
}

fn await_content_body(broker: &mut Broker) {
    await_content_header(broker);
    // The body has ten bytes.
    let mut header = EMPTY_CONTENT;
    header[18] = 10;
    broker.receive(&header);
}

fn select_transactions(broker: &mut Broker) {
    open_channel(broker);
    broker.send(1, &ToServer::TxSelect(tx::Select));
    broker.send(2, &ToServer::ChannelOpen(channel::Open { out_of_band: "" }));
    broker.send(
        2,
        &ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
    );
}

fn close_channel(broker: &mut Broker) {
    open_channel(broker);
    let unknown = basic::Ack {
        delivery_tag: 99,
        multiple: false,
    };
    broker.send(1, &ToServer::BasicAck(unknown));
}

fn close(broker: &mut Broker) {
    open_channel(broker);
    broker.receive(&[9; 16]);
}

/// The header frame on channel 1 of a message without properties and body.
const EMPTY_CONTENT: [u8; 22] = [
    2, 0, 1, 0, 0, 0, 14, 0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xce,
];
