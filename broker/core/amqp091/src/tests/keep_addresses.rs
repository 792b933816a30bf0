//! Messages from another queue keep their exchange and routing key.

use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{BasicProperties, Table, TableBuilder, ToClient, ToServer, basic, channel};

use super::test_broker::*;

const OPEN: channel::Open<'static> = channel::Open {
    out_of_band: "warren-keep-addresses",
};

#[test]
fn moved_message_goes_to_the_declared_queue_with_its_old_address() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "moved");
    broker.queue(ME, "copy");
    let mover = broker.connect();
    let scopes = "tag:impersonator configure:*/* write:*/*/* read:*/*/*";
    broker.log_in_by_token(mover, "mover", 100_000, scopes);
    broker.call(mover, 1, ToServer::ChannelOpen(OPEN));
    broker.queue(mover, "moved");
    let address = basic::Publish {
        exchange: "gone",
        routing_key: b"orders.new",
        ..to_queue("")
    };
    broker.publish_with(mover, address, &persistent(), "body");
    broker.send(ME, 1, get("moved", true));
    let received = broker.received(ME);
    let ToClient::BasicGetOk(message) = received[0].method() else {
        panic!("{received:?} is no message");
    };
    assert_eq!(message.exchange, "gone");
    assert_eq!(message.routing_key, b"orders.new");
    assert_eq!(broker.count(ME, "copy"), (0, 0));
}

/// Routing, which would reject the name, is skipped. A restart couldn't replay such a message.
#[test]
fn moved_message_needs_a_utf8_exchange_name() {
    let mut broker = TestBroker::new();
    let mover = broker.connect();
    let scopes = "tag:impersonator configure:*/* write:*/*/* read:*/*/*";
    broker.log_in_by_token(mover, "mover", 100_000, scopes);
    broker.call(mover, 1, ToServer::ChannelOpen(OPEN));
    broker.queue(mover, "moved");
    let address = basic::Publish {
        exchange: "?",
        ..to_queue("")
    };
    let mut bytes = std::vec![];
    ToServer::BasicPublish(address).encode(1, &mut bytes);
    let name = bytes.iter().position(|byte| *byte == b'?');
    bytes[name.expect("the frame has the name")] = 0xff;
    encode_header(1, 1, &persistent(), &mut bytes);
    encode_body_frames(1, b"m", 4_096, &mut bytes);
    broker.send_bytes(mover, &bytes);
    assert_eq!(broker.count(ME, "moved"), (0, 0));
    let received = broker.received(mover);
    assert!(
        matches!(received[0].method(), ToClient::ConnectionClose(close) if close.reply_code == 502),
        "{received:?}"
    );
}

#[test]
fn message_of_a_stream_arrives_once() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "moved");
    for (id, expected) in [(1, 3), (1, 3), (2, 6)] {
        let mover = broker.connect();
        let scopes = "tag:impersonator configure:*/* write:*/*/* read:*/*/*";
        broker.log_in_by_token(mover, "mover", 100_000, scopes);
        let text = std::format!("warren-keep-addresses={id:032x}");
        let open = channel::Open { out_of_band: &text };
        broker.call(mover, 1, ToServer::ChannelOpen(open));
        broker.queue(mover, "moved");
        for offset in [0_i64, 1, 5] {
            let headers = TableBuilder::build(|table| {
                table.put("x-stream-offset", offset);
            });
            let properties = BasicProperties {
                headers: Some(Table::new(&headers)),
                ..persistent()
            };
            broker.publish_with(mover, to_queue("stream"), &properties, "body");
        }
        assert_eq!(broker.count(ME, "moved").0, expected);
    }
}

#[test]
fn message_that_may_have_been_delivered_before_its_move_is_flagged() {
    let marked = TableBuilder::build(|table| {
        table.put("x-redelivered", true);
    });
    for (out_of_band, headers, expected) in [
        ("warren-keep-addresses", None, false),
        ("warren-keep-addresses", Some(Table::new(&marked)), true),
        ("warren-keep-addresses;redelivered", None, true),
        // An application may copy the headers of a message to a new one.
        ("", Some(Table::new(&marked)), false),
    ] {
        for properties in [persistent(), BasicProperties::default()] {
            let mut broker = TestBroker::new();
            let mover = broker.connect();
            let scopes = "tag:impersonator configure:*/* write:*/*/* read:*/*/*";
            broker.log_in_by_token(mover, "mover", 100_000, scopes);
            let open = channel::Open { out_of_band };
            broker.call(mover, 1, ToServer::ChannelOpen(open));
            broker.queue(mover, "moved");
            let properties = BasicProperties {
                headers,
                ..properties
            };
            broker.publish_with(mover, to_queue("moved"), &properties, "body");
            broker.send(ME, 1, get("moved", true));
            let received = broker.received(ME);
            let ToClient::BasicGetOk(message) = received[0].method() else {
                panic!("{received:?} is no message");
            };
            assert_eq!(message.redelivered, expected, "{out_of_band}");
        }
    }
}

#[test]
fn malformed_id_is_502() {
    let mut broker = TestBroker::new();
    let open = channel::Open {
        out_of_band: "warren-keep-addresses=1",
    };
    let text =
        "SYNTAX_ERROR - warren-keep-addresses needs an id of 32 lowercase hex digits, not '=1'";
    let answer = broker.call(ME, 2, ToServer::ChannelOpen(open));
    answer.closes_connection(502, text, channel::Open::ID);
}

#[test]
fn only_impersonators_may_keep_addresses() {
    let mut broker = TestBroker::new();
    let text = "NOT_ALLOWED - warren-keep-addresses needs a user with the tag 'impersonator'";
    let answer = broker.call(ME, 2, ToServer::ChannelOpen(OPEN));
    answer.closes_connection(530, text, channel::Open::ID);
}
