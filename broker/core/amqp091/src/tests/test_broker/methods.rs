//! Methods of a client with common arguments.

use std::vec;
use std::vec::Vec;

use bytes::Bytes;
use warren_amqp::content::encode_header;
use warren_amqp::{
    BasicProperties, Frame, Table, TableBuilder, ToServer, basic, channel, connection, queue,
};

use super::NO_ARGUMENTS;

pub(crate) fn client_properties(capabilities: &[&str]) -> Vec<u8> {
    TableBuilder::build(|table| {
        table.table("capabilities", |table| {
            for name in capabilities {
                table.put(name, true);
            }
        });
    })
}

pub(crate) fn start_ok<'a>(
    client_properties: Table<'a>,
    mechanism: &'a str,
    response: &'a [u8],
) -> connection::StartOk<'a> {
    connection::StartOk {
        client_properties,
        mechanism,
        response,
        locale: "en_US",
    }
}

/// Closes a channel without an error.
pub(crate) fn close_channel() -> ToServer<'static> {
    ToServer::ChannelClose(channel::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    })
}

/// Closes the connection without an error.
pub(crate) fn close_connection() -> ToServer<'static> {
    ToServer::ConnectionClose(connection::Close {
        reply_code: 200,
        reply_text: "",
        class_id: 0,
        method_id: 0,
    })
}

pub(crate) fn declare(queue: &str) -> queue::Declare<'_> {
    queue::Declare {
        queue,
        passive: false,
        durable: false,
        exclusive: false,
        auto_delete: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    }
}

pub(crate) fn consume<'a>(queue: &'a str, consumer_tag: &'a str) -> basic::Consume<'a> {
    basic::Consume {
        queue,
        consumer_tag,
        no_local: false,
        no_ack: false,
        exclusive: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    }
}

pub(crate) fn cancel(consumer_tag: &str) -> ToServer<'_> {
    ToServer::BasicCancel(basic::Cancel {
        consumer_tag,
        no_wait: false,
    })
}

pub(crate) fn get(queue: &str, no_ack: bool) -> ToServer<'_> {
    ToServer::BasicGet(basic::Get { queue, no_ack })
}

pub(crate) fn ack(delivery_tag: u64, multiple: bool) -> ToServer<'static> {
    ToServer::BasicAck(basic::Ack {
        delivery_tag,
        multiple,
    })
}

pub(crate) fn to_queue(queue: &str) -> basic::Publish<'_> {
    basic::Publish {
        exchange: "",
        routing_key: queue.as_bytes(),
        mandatory: false,
        immediate: false,
    }
}

pub(crate) fn persistent() -> BasicProperties<'static> {
    BasicProperties {
        delivery_mode: Some(2),
        ..BasicProperties::default()
    }
}

/// Encodes the method and header of a publish.
pub(crate) fn publish_head(queue: &str, body_size: u64) -> Vec<u8> {
    let mut bytes = vec![];
    ToServer::BasicPublish(to_queue(queue)).encode(1, &mut bytes);
    encode_header(1, body_size, &persistent(), &mut bytes);
    bytes
}

pub(crate) fn body_frame(number: u16, payload: &[u8]) -> Bytes {
    let mut bytes = vec![];
    Frame::Body {
        channel: number,
        payload,
    }
    .encode(&mut bytes);
    Bytes::from(bytes)
}
