//! Further routing keys in the headers `CC` and `BCC`.

use std::string::{String, ToString};
use std::vec;
use std::vec::Vec;

use warren_amqp::content::{encode_body_frames, encode_header};
use warren_amqp::{
    BasicProperties, Header, Table, TableBuilder, ToClient, ToServer, Value, basic, queue,
};
use warren_session::limits::FRAME_MAX;

use super::test_broker::*;

/// Creates a broker with the durable queues `a`, `b` and `c`.
fn with_queues() -> TestBroker {
    let mut broker = TestBroker::new();
    ["a", "b", "c"]
        .iter()
        .for_each(|name| broker.queue(ME, name));
    broker
}

fn headers(copies: &[(&str, &[&str])]) -> Vec<u8> {
    TableBuilder::build(|table| {
        table.put("x", 1);
        for (name, keys) in copies {
            table.array(name, |array| {
                keys.iter().for_each(|key| _ = array.push(*key))
            });
        }
    })
}

fn publish_with_headers(broker: &mut TestBroker, publish: basic::Publish<'_>, headers: &[u8]) {
    let properties = BasicProperties {
        headers: Some(Table::new(headers)),
        ..persistent()
    };
    broker.publish_with(ME, publish, &properties, "m");
}

fn counts(broker: &mut TestBroker) -> [u32; 3] {
    ["a", "b", "c"].map(|name| broker.count(ME, name).0)
}

/// Returns the names in the table `headers` of the first message.
fn header_names(received: &[SentFrame]) -> Vec<String> {
    let payload = received
        .iter()
        .find_map(SentFrame::content_header)
        .expect("a message");
    let table = Header::decode(payload)
        .expect("a header")
        .properties
        .headers()
        .expect("readable");
    table
        .expect("a table")
        .iter()
        .map(|entry| entry.expect("an entry").0.to_string())
        .collect()
}

#[test]
fn all_routing_keys_are_used_and_queues_get_one_copy() {
    let mut broker = with_queues();
    publish_with_headers(
        &mut broker,
        to_queue("a"),
        &headers(&[("CC", &["b", "b", "a"]), ("BCC", &["b", "c"])]),
    );
    assert_eq!(counts(&mut broker), [1, 1, 1]);
    publish_with_headers(
        &mut broker,
        to_queue("nowhere"),
        &headers(&[("BCC", &["c"])]),
    );
    assert_eq!(counts(&mut broker), [1, 1, 2]);
    publish_with_headers(&mut broker, to_queue("a"), &headers(&[("CC", &[])]));
    assert_eq!(counts(&mut broker), [2, 1, 2]);
    publish_with_headers(&mut broker, to_queue("a"), &headers(&[("cc", &["b"])]));
    assert_eq!(
        counts(&mut broker),
        [3, 1, 2],
        "header names are case-sensitive"
    );
}

#[test]
fn exchange_type_applies_to_all_routing_keys() {
    let mut broker = with_queues();
    for (queue, routing_key) in [("a", "x.*"), ("b", "y.#"), ("c", "z")] {
        let bind = queue::Bind {
            queue,
            exchange: "amq.topic",
            routing_key,
            no_wait: false,
            arguments: NO_ARGUMENTS,
        };
        broker.call(ME, 1, ToServer::QueueBind(bind));
    }
    let publish = basic::Publish {
        exchange: "amq.topic",
        ..to_queue("x.1")
    };
    publish_with_headers(&mut broker, publish, &headers(&[("CC", &["y.1.2", "a"])]));
    assert_eq!(counts(&mut broker), [1, 1, 0]);
}

#[test]
fn non_string_keys_are_ignored() {
    let mut broker = with_queues();
    let headers = TableBuilder::build(|table| {
        table.array("CC", |array| {
            array.push(1);
            array.push("b");
            array.push(Value::LongString(b"\xff"));
        });
    });
    publish_with_headers(&mut broker, to_queue("a"), &headers);
    assert_eq!(counts(&mut broker), [1, 1, 0]);
}

#[test]
fn first_of_duplicate_headers_is_used() {
    let mut broker = with_queues();
    publish_with_headers(
        &mut broker,
        to_queue("a"),
        &headers(&[("CC", &["b"]), ("CC", &["c"])]),
    );
    assert_eq!(counts(&mut broker), [1, 1, 0]);
}

#[test]
fn bcc_is_removed_from_deliveries() {
    let mut broker = with_queues();
    let headers = headers(&[("CC", &["b"]), ("BCC", &["c"])]);
    publish_with_headers(&mut broker, to_queue("nowhere"), &headers);
    for queue in ["b", "c"] {
        broker.send(ME, 1, get(queue, true));
        assert_eq!(header_names(&broker.received(ME)), ["x", "CC"]);
    }
}

#[test]
fn bcc_is_removed_from_returned_messages() {
    let mut broker = with_queues();
    let headers = headers(&[("BCC", &["no queue"])]);
    publish_with_headers(
        &mut broker,
        basic::Publish {
            mandatory: true,
            ..to_queue("nowhere")
        },
        &headers,
    );
    let received = broker.received(ME);
    assert!(
        matches!(received[0].method(), ToClient::BasicReturn(_)),
        "{received:?}"
    );
    assert_eq!(header_names(&received), ["x"]);
}

#[test]
fn mandatory_message_routed_by_cc_is_not_returned() {
    let mut broker = with_queues();
    publish_with_headers(
        &mut broker,
        basic::Publish {
            mandatory: true,
            ..to_queue("nowhere")
        },
        &headers(&[("CC", &["a"])]),
    );
    assert_eq!(broker.received(ME), []);
    assert_eq!(counts(&mut broker), [1, 0, 0]);
}

#[test]
fn message_routed_by_several_keys_is_confirmed_once() {
    let mut broker = with_queues();
    broker.confirms(ME, 1);
    publish_with_headers(
        &mut broker,
        to_queue("a"),
        &headers(&[("CC", &["b"]), ("BCC", &["c"])]),
    );
    let received = broker.received(ME);
    assert_eq!(received.len(), 1);
    assert_eq!(
        received[0].method(),
        ToClient::BasicAck(basic::Ack {
            delivery_tag: 1,
            multiple: false
        })
    );
}

#[test]
fn cc_and_bcc_must_be_arrays() {
    let wrong: [(&[&str], &str, &str); 3] = [
        (&["CC"], "CC", "longstr"),
        (&["BCC"], "BCC", "longstr"),
        (&["BCC", "CC"], "CC", "longstr"),
    ];
    for (names, blamed, kind) in wrong {
        let mut broker = with_queues();
        let headers =
            TableBuilder::build(|table| names.iter().for_each(|name| _ = table.put(name, "b")));
        publish_with_headers(&mut broker, to_queue("a"), &headers);
        let text = std::format!(
            "PRECONDITION_FAILED - invalid message: {{unacceptable_type_in_header,\"{blamed}\",{kind}}}"
        );
        broker.received(ME)[0].closes_channel(406, &text, basic::Publish::ID);
        assert_eq!(broker.count(OTHER, "a"), (0, 0));
    }
}

#[test]
fn cc_works_for_any_split_into_frames() {
    let mut broker = with_queues();
    let headers = headers(&[("CC", &["b"]), ("BCC", &["c"])]);
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..persistent()
    };
    let mut bytes = vec![];
    ToServer::BasicPublish(to_queue("a")).encode(1, &mut bytes);
    encode_header(1, 3, &properties, &mut bytes);
    encode_body_frames(1, b"abc", FRAME_MAX, &mut bytes);
    bytes
        .iter()
        .for_each(|byte| broker.send_bytes(ME, &[*byte]));
    assert_eq!(counts(&mut broker), [1, 1, 1]);
}
