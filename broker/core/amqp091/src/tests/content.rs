//! Assembly of messages from frames.

use std::vec;
use std::vec::Vec;

use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{
    BasicProperties, Frame, Table, TableBuilder, ToClient, ToServer, Value, basic, channel, queue,
};
use warren_model::command::{Attributes, Publish};
use warren_queue::limits::MESSAGE_BYTES;
use warren_session::limits::{
    ANNOUNCED_BODY_BYTES, FRAME_MAX, MESSAGE_BYTES_MAX, MessageLimits, OUTPUT_BYTES,
    UNFINISHED_BYTES,
};

use super::test_broker::*;

/// A broker with the queue `q`.
fn with_queue() -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker
}

#[test]
fn empty_body_has_no_frame() {
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_head("q", 0));
    broker.send(OTHER, 1, get("q", true));
    let received = broker.received(OTHER);
    assert_eq!(received.len(), 2, "method and header: {received:?}");
    assert_eq!(bodies(&messages(&received)), [""]);
}

#[test]
fn body_may_arrive_in_several_frames_and_reads() {
    let mut broker = with_queue();
    let mut bytes = publish_head("q", 10);
    for part in ["ab", "", "cdefg", "hij"] {
        bytes.extend_from_slice(&body_frame(1, part.as_bytes()));
    }
    bytes
        .iter()
        .for_each(|byte| broker.send_bytes(ME, &[*byte]));
    assert_eq!(broker.get(OTHER, "q").unwrap().body, "abcdefghij");
}

#[test]
fn bodies_are_split_at_frame_max() {
    let mut broker = with_queue();
    let payload_max = FRAME_MAX as usize - 8;
    for (len, frames) in [(payload_max, 1), (payload_max + 1, 2), (2 * payload_max, 2)] {
        let body = "x".repeat(len);
        broker.publish(ME, "q", &body);
        broker.send(OTHER, 1, get("q", true));
        let received = broker.received(OTHER);
        assert_eq!(received.len(), 2 + frames, "{len}");
        assert!(messages(&received)[0].body == body);
    }
}

#[test]
fn idle_channel_keeps_no_buffers() {
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_head("q", 4));
    broker.send_bytes(ME, &body_frame(1, b"body"));
    assert!(broker.session(ME).protocol.assemblies.is_empty());
    assert_eq!(broker.count(ME, "q"), (1, 0));
}

#[test]
fn body_longer_than_announced_is_501() {
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_head("q", 3));
    broker.send_bytes(ME, &body_frame(1, b"abcd"));
    let text = "FRAME_ERROR - content body frame exceeds remaining content size";
    broker.received(ME)[0].closes_connection(501, text, basic::Publish::ID);
    assert_eq!(broker.count(OTHER, "q"), (0, 0));
}

#[test]
fn too_large_message_is_406_and_its_body_is_ignored() {
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_head("q", MESSAGE_BYTES + 1));
    let text =
        "PRECONDITION_FAILED - message size 16777217 is larger than configured max size 16777216";
    let received = broker.received(ME);
    assert!(
        matches!(received[0].method(), ToClient::ChannelClose(close) if close.reply_text == text),
        "{received:?}"
    );
    broker.send_bytes(ME, &body_frame(1, b"part of it"));
    broker.send(ME, 1, ToServer::ChannelCloseOk(channel::CloseOk));
    broker.open_channel(ME, 1);
    assert_eq!(broker.count(ME, "q"), (0, 0));
}

#[test]
fn maximum_message_size_is_configurable() {
    for bytes in [3, MESSAGE_BYTES_MAX] {
        let mut broker = with_queue();
        broker.set_message_limits(
            ME,
            MessageLimits {
                body_bytes: bytes,
                ..MessageLimits::default()
            },
        );
        broker.send_bytes(ME, &publish_head("q", bytes));
        assert!(broker.received(ME).is_empty(), "{bytes} bytes are accepted");
        let mut broker = with_queue();
        broker.set_message_limits(
            ME,
            MessageLimits {
                body_bytes: bytes,
                ..MessageLimits::default()
            },
        );
        broker.send_bytes(ME, &publish_head("q", bytes + 1));
        let received = broker.received(ME);
        assert!(
            matches!(received[0].method(), ToClient::ChannelClose(close) if close.reply_code == 406),
            "{received:?}"
        );
    }
}

#[test]
fn impossible_body_size_is_501() {
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_head("q", ANNOUNCED_BODY_BYTES));
    assert!(
        matches!(broker.received(ME)[0].method(), ToClient::ChannelClose(close) if close.reply_code == 406)
    );
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_head("q", ANNOUNCED_BODY_BYTES + 1));
    let text = "FRAME_ERROR - content body size 536870913 exceeds maximum allowed size 536870912";
    broker.received(ME)[0].closes_connection(501, text, basic::Publish::ID);
}

/// Sends `bytes` bytes of a body of the maximum size, after a publish if the channel has none.
fn send_part(broker: &mut TestBroker, number: u16, bytes: u64) {
    let part = vec![b'x'; FRAME_MAX as usize - 8];
    let mut left = usize::try_from(bytes).unwrap();
    while left > 0 {
        let len = left.min(part.len());
        broker.send_bytes(ME, &body_frame(number, &part[..len]));
        left -= len;
    }
}

/// Encodes a publish without a body. `bytes` is the size of its table `headers`.
fn publish_with_headers(bytes: usize) -> Vec<u8> {
    /// Name, type and length of the only entry.
    const ENTRY_BYTES: usize = 1 + 5 + 1 + 4;
    let text = "x".repeat(bytes - ENTRY_BYTES);
    let headers = TableBuilder::build(|table| {
        table.put("trace", text.as_str());
    });
    publish_with_table(&headers)
}

fn publish_with_table(headers: &[u8]) -> Vec<u8> {
    let properties = BasicProperties {
        headers: Some(Table::new(headers)),
        ..BasicProperties::default()
    };
    let mut publish = vec![];
    ToServer::BasicPublish(to_queue("q")).encode(1, &mut publish);
    encode_header(1, 0, &properties, &mut publish);
    publish
}

#[test]
fn headers_fill_a_frame() {
    // Class, weight, body size, flags and the length of the table.
    let largest = FRAME_MAX as usize - (2 + 2 + 8 + 2 + 4);
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_with_headers(largest));
    assert_eq!(broker.received(ME), []);
    assert_eq!(broker.get(OTHER, "q").unwrap().body, "");
}

#[test]
fn headers_above_the_limit_are_406() {
    let mut broker = with_queue();
    let limits = MessageLimits {
        header_bytes: 5_000,
        ..MessageLimits::default()
    };
    broker.set_message_limits(ME, limits);
    broker.send_bytes(ME, &publish_with_headers(5_000));
    assert_eq!(broker.received(ME), []);
    broker.send_bytes(ME, &publish_with_headers(5_001));
    let text = "PRECONDITION_FAILED - message headers exceed a limit: field table: 5001 bytes, more than 5000";
    broker.received(ME)[0].closes_channel(406, text, basic::Publish::ID);
}

#[test]
fn headers_with_too_many_levels_are_406() {
    let mut headers = Vec::new();
    for _ in 0..16 {
        headers = TableBuilder::build(|table| {
            table.put("inner", Value::Table(Table::new(&headers)));
        });
    }
    let mut broker = with_queue();
    broker.send_bytes(ME, &publish_with_table(&headers));
    let text = "PRECONDITION_FAILED - message headers exceed a limit: field table: nested deeper than 16 levels";
    broker.received(ME)[0].closes_channel(406, text, basic::Publish::ID);
}

#[test]
fn session_stops_reading_while_its_output_is_full() {
    let body = "x".repeat(OUTPUT_BYTES / 4);
    let mut broker = with_queue();
    let mut bytes = vec![];
    for _ in 0..12 {
        bytes.extend(publish_head("q", body.len() as u64));
        encode_body_frames(1, body.as_bytes(), FRAME_MAX, &mut bytes);
    }
    broker.clients[ME].unread = bytes;
    broker.read(ME);
    assert!(broker.clients[ME].output.is_full());
    let left = broker.clients[ME].unread.len();
    assert!(left > 7 * body.len(), "{left} bytes remain");
    broker.run();
    assert_eq!(broker.clients[ME].unread.len(), 0);
    let received = (0..).take_while(|_| broker.get(OTHER, "q").is_some());
    assert_eq!(received.count(), 12);
}

/// Many routes that take some time together must not stop other connections.
#[test]
fn session_stops_reading_after_much_routing() {
    const QUEUES: usize = 40;
    const MESSAGES: usize = 100;
    let mut broker = TestBroker::new();
    for number in 0..QUEUES {
        let name = std::format!("q{number}");
        broker.queue(ME, &name);
        let bind = queue::Bind {
            queue: &name,
            exchange: "amq.topic",
            routing_key: "#",
            no_wait: false,
            arguments: NO_ARGUMENTS,
        };
        broker.call(ME, 1, ToServer::QueueBind(bind));
    }
    let mut bytes = vec![];
    for number in 0..MESSAGES {
        // A repeated key would not be routed again.
        let routing_key = std::format!("{number}");
        let publish = basic::Publish {
            exchange: "amq.topic",
            ..to_queue(&routing_key)
        };
        ToServer::BasicPublish(publish).encode(1, &mut bytes);
        encode_header(1, 0, &BasicProperties::default(), &mut bytes);
    }
    let all = bytes.len();
    broker.clients[ME].unread = bytes;
    broker.read(ME);
    assert!(broker.clients[ME].output.is_full());
    let read = all - broker.clients[ME].unread.len();
    assert!(read > 0 && read < all / 2, "{read} of {all} bytes are read");
    broker.run();
    assert_eq!(broker.count(ME, "q0").0 as usize, MESSAGES);
}

#[test]
fn incomplete_messages_are_limited_per_connection() {
    // A header without properties.
    const HEADER_BYTES: u64 = 14;
    let mut broker = with_queue();
    let full = u16::try_from(UNFINISHED_BYTES / MESSAGE_BYTES).unwrap();
    for number in 1..=full + 1 {
        if number > 1 {
            broker.open_channel(ME, number);
        }
        let mut head = vec![];
        ToServer::BasicPublish(to_queue("q")).encode(number, &mut head);
        encode_header(
            number,
            MESSAGE_BYTES,
            &BasicProperties::default(),
            &mut head,
        );
        broker.send_bytes(ME, &head);
    }
    let part = MESSAGE_BYTES - 2 * HEADER_BYTES;
    (1..=full).for_each(|number| send_part(&mut broker, number, part));
    send_part(&mut broker, full + 1, u64::from(full - 1) * HEADER_BYTES);
    assert_eq!(
        broker.received(ME),
        [],
        "{UNFINISHED_BYTES} bytes are allowed"
    );
    send_part(&mut broker, full + 1, 1);
    let text = "RESOURCE_ERROR - unfinished bodies on this connection exceed 67108864 bytes; complete them before you start more";
    broker.received(ME)[0].closes_connection(506, text, basic::Publish::ID);
}

#[test]
fn method_before_the_end_of_the_content_is_505() {
    let mut publish = vec![];
    ToServer::BasicPublish(to_queue("q")).encode(1, &mut publish);
    for (bytes, awaited) in [
        (publish, "header for class 60"),
        (publish_head("q", 3), "body"),
    ] {
        let mut broker = with_queue();
        broker.send_bytes(ME, &bytes);
        let mut method = vec![];
        get("q", true).encode(1, &mut method);
        broker.send_bytes(ME, &method);
        let got = if awaited == "body" {
            "content body"
        } else {
            "content header"
        };
        let text = std::format!(
            "UNEXPECTED_FRAME - expected content {awaited}, got non {got} frame instead"
        );
        broker.received(ME)[0].closes_connection(505, &text, basic::Publish::ID);
    }
}

#[test]
fn contents_of_two_channels_may_interleave() {
    let mut broker = with_queue();
    broker.open_channel(ME, 2);
    let mut bytes = publish_head("q", 1);
    ToServer::BasicPublish(to_queue("q")).encode(2, &mut bytes);
    encode_header(2, 1, &persistent(), &mut bytes);
    bytes.extend_from_slice(&body_frame(1, b"1"));
    bytes.extend_from_slice(&body_frame(2, b"2"));
    broker.send_bytes(ME, &bytes);
    assert_eq!(
        [
            broker.get(OTHER, "q").unwrap().body,
            broker.get(OTHER, "q").unwrap().body
        ],
        ["1", "2"]
    );
}

#[test]
fn content_without_publish_is_505() {
    let mut header = vec![];
    encode_header(1, 3, &persistent(), &mut header);
    for bytes in [header, body_frame(1, b"abc").to_vec()] {
        let mut broker = with_queue();
        broker.send_bytes(ME, &bytes);
        let text = "UNEXPECTED_FRAME - expected method frame, got non method frame instead";
        broker.received(ME)[0].closes_connection(505, text, (0, 0));
    }
}

#[test]
fn content_header_of_another_class_is_505() {
    let mut broker = with_queue();
    let mut bytes = vec![];
    ToServer::BasicPublish(to_queue("q")).encode(1, &mut bytes);
    let payload = [0, 50, 0, 0, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0];
    Frame::Header {
        channel: 1,
        payload: &payload,
    }
    .encode(&mut bytes);
    broker.send_bytes(ME, &bytes);
    let text =
        "UNEXPECTED_FRAME - expected content header for class 60, got one for class 50 instead";
    broker.received(ME)[0].closes_connection(505, text, basic::Publish::ID);
}

#[test]
fn malformed_properties_close_the_connection() {
    let mut broker = with_queue();
    let mut bytes = vec![];
    ToServer::BasicPublish(to_queue("q")).encode(1, &mut bytes);
    // The flags announce a content type, which is missing.
    let payload = [0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x80, 0];
    Frame::Header {
        channel: 1,
        payload: &payload,
    }
    .encode(&mut bytes);
    broker.send_bytes(ME, &bytes);
    let received = broker.received(ME);
    assert!(
        matches!(received[0].method(), ToClient::ConnectionClose(close) if close.reply_code == 501),
        "{received:?}"
    );
}

#[test]
fn user_id_must_match_the_user() {
    let mut broker = with_queue();
    let own = BasicProperties {
        user_id: Some("guest"),
        ..persistent()
    };
    broker.publish_with(ME, to_queue("q"), &own, "mine");
    assert_eq!(broker.count(ME, "q"), (1, 0));
    let other = BasicProperties {
        user_id: Some("root"),
        ..persistent()
    };
    broker.publish_with(ME, to_queue("q"), &other, "not mine");
    let text =
        "PRECONDITION_FAILED - user_id property set to 'root' but authenticated user was 'guest'";
    let received = broker.received(ME);
    assert!(
        matches!(received[0].method(), ToClient::ChannelClose(close) if close.reply_text == text),
        "{received:?}"
    );
}

#[test]
fn properties_are_delivered_unchanged() {
    let mut broker = with_queue();
    let properties = BasicProperties {
        content_type: Some("text/plain"),
        correlation_id: Some("7"),
        reply_to: Some("back"),
        ..persistent()
    };
    let mut bytes = vec![];
    ToServer::BasicPublish(to_queue("q")).encode(1, &mut bytes);
    let mut header = vec![];
    encode_header(1, 0, &properties, &mut header);
    bytes.extend_from_slice(&header);
    broker.send_bytes(ME, &bytes);
    broker.send(ME, 1, get("q", true));
    assert!(broker.received_bytes(ME).ends_with(&header));
}

#[test]
fn messages_keep_the_order_of_their_publisher() {
    let mut broker = with_queue();
    broker.call(ME, 1, ToServer::QueueDeclare(declare("transient-1")));
    broker.call(ME, 1, ToServer::QueueDeclare(declare("transient-2")));
    broker.call(ME, 1, ToServer::QueueDeclare(declare("transient-3")));
    broker.call(ME, 1, ToServer::QueueDeclare(declare("transient-4")));
    broker.commits = false;
    broker.publish(ME, "q", "persistent");
    // All publishes arrive in one read, so that they can share a batch. The queues are transient
    // and durable.
    let mut bytes = vec![];
    for queue in [
        "transient-1",
        "transient-2",
        "transient-3",
        "transient-4",
        "q",
    ] {
        ToServer::BasicPublish(to_queue(queue)).encode(1, &mut bytes);
        encode_header(1, 4, &BasicProperties::default(), &mut bytes);
        bytes.extend_from_slice(&body_frame(1, b"fast"));
    }
    broker.send_bytes(ME, &bytes);
    broker.commit();
    assert_eq!(
        [
            broker.get(ME, "q").unwrap().body,
            broker.get(ME, "q").unwrap().body
        ],
        ["persistent", "fast"]
    );
}

#[test]
fn queues_get_expiration_and_priority() {
    let mut broker = with_queue();
    let properties = BasicProperties {
        expiration: Some("250"),
        priority: Some(7),
        ..persistent()
    };
    for frames in [whole(&properties), by_bytes(&properties)] {
        frames.iter().for_each(|bytes| broker.send_bytes(ME, bytes));
        let run = broker.batches.pop().expect("the message is routed");
        let expected = Attributes {
            expiration: Some(250),
            priority: Some(7),
            ..Attributes::default()
        };
        assert_eq!(
            Publish::decode(&run.commands)
                .expect("a publish")
                .attributes(),
            expected
        );
    }
}

/// Encodes a publish of one byte to `q`, for a single read.
fn whole(properties: &BasicProperties<'_>) -> Vec<Vec<u8>> {
    let mut bytes = vec![];
    ToServer::BasicPublish(to_queue("q")).encode(1, &mut bytes);
    encode_header(1, 1, properties, &mut bytes);
    bytes.extend_from_slice(&body_frame(1, b"a"));
    vec![bytes]
}

/// Encodes the same publish for one read per byte.
fn by_bytes(properties: &BasicProperties<'_>) -> Vec<Vec<u8>> {
    whole(properties)
        .concat()
        .chunks(1)
        .map(<[u8]>::to_vec)
        .collect()
}

#[test]
fn invalid_expiration_is_406() {
    let mut broker = with_queue();
    let properties = BasicProperties {
        expiration: Some("abc"),
        ..persistent()
    };
    broker.publish_with(ME, to_queue("q"), &properties, "a");
    let text = "PRECONDITION_FAILED - invalid expiration 'abc': no_integer";
    broker.received(ME)[0].closes_channel(406, text, basic::Publish::ID);
    assert_eq!(broker.count(OTHER, "q"), (0, 0));
}

#[test]
fn exchange_errors_precede_message_errors() {
    let wrong = [
        BasicProperties {
            expiration: Some("abc"),
            ..persistent()
        },
        BasicProperties {
            user_id: Some("root"),
            ..persistent()
        },
    ];
    for properties in wrong {
        let mut broker = with_queue();
        broker.publish_with(
            ME,
            basic::Publish {
                exchange: "nowhere",
                ..to_queue("q")
            },
            &properties,
            "a",
        );
        let text = "NOT_FOUND - no exchange 'nowhere' in vhost '/'";
        broker.received(ME)[0].closes_channel(404, text, basic::Publish::ID);
    }
}
