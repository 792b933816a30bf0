//! A client that publishes and consumes, for measurements of its session.

mod broker;

use warren_amqp::content::encode_header;
use warren_amqp::{
    BasicProperties, Frame, ToClient, ToServer, basic, channel, confirm, connection, decode_frame,
};
use warren_session::limits::{CHANNEL_MAX, FRAME_MAX};
use warren_topology::limits::TopologyLimits;

use broker::{Broker, Meter, consume, declare};

/// Number of publishes in one read of the socket.
pub(crate) const BATCH: u64 = 500;

/// Logs in, declares the transient queue `q`, consumes from it, and enables confirms.
pub(crate) fn open(meter: Meter) -> Broker {
    let mut broker = Broker::new(TopologyLimits::default(), meter);
    broker.start();
    let tune_ok = connection::TuneOk {
        channel_max: CHANNEL_MAX,
        frame_max: FRAME_MAX,
        heartbeat: 0,
    };
    broker.send(0, &ToServer::ConnectionTuneOk(tune_ok));
    broker.open();
    for method in [
        ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
        ToServer::QueueDeclare(declare("q")),
        ToServer::BasicConsume(consume("q")),
        ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
    ] {
        broker.send(1, &method);
    }
    broker
}

/// Returns the number of deliveries and the tag of the last confirm since the previous call.
pub(crate) fn sent(broker: &mut Broker) -> (u64, u64) {
    let mut deliveries = 0;
    let mut confirmed = 0;
    let mut rest = &broker.output.frames[..];
    while let Some((frame, len)) = decode_frame(rest, FRAME_MAX).expect("good frames") {
        if let Frame::Method { payload, .. } = frame {
            match ToClient::decode(payload).expect("a good method") {
                ToClient::BasicDeliver(_) => deliveries += 1,
                ToClient::BasicAck(ack) => confirmed = ack.delivery_tag,
                _ => {}
            }
        }
        rest = &rest[len..];
    }
    broker.output.frames.clear();
    (deliveries, confirmed)
}

/// Encodes an acknowledgement of all deliveries up to `acked`, and [`BATCH`] publishes.
pub(crate) fn batch(acked: u64, body: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    if acked > 0 {
        basic::Ack {
            delivery_tag: acked,
            multiple: true,
        }
        .encode(1, &mut bytes);
    }
    let publish = basic::Publish {
        exchange: "",
        routing_key: b"q",
        mandatory: true,
        immediate: false,
    };
    let properties = BasicProperties {
        delivery_mode: Some(1),
        ..BasicProperties::default()
    };
    for _ in 0..BATCH {
        publish.encode(1, &mut bytes);
        encode_header(1, body.len() as u64, &properties, &mut bytes);
        Frame::Body {
            channel: 1,
            payload: body,
        }
        .encode(&mut bytes);
    }
    bytes
}
