//! Streams.

use std::vec::Vec;

use warren_amqp::{BasicProperties, Table, TableBuilder, ToClient, ToServer, Value, basic, queue};

use super::test_broker::*;

const ARGUMENTS: [(&str, &str); 1] = [("x-queue-type", "stream")];

fn table(entries: &[(&str, &str)]) -> Vec<u8> {
    TableBuilder::build(|table| {
        for (name, value) in entries {
            table.put(name, *value);
        }
    })
}

fn with_stream() -> TestBroker {
    let mut broker = TestBroker::new();
    let arguments = table(&ARGUMENTS);
    let declare = queue::Declare {
        durable: true,
        arguments: Table::new(&arguments),
        ..declare("s")
    };
    let sent_frame = broker.call(ME, 1, ToServer::QueueDeclare(declare));
    assert!(
        matches!(sent_frame.method(), ToClient::QueueDeclareOk(_)),
        "{sent_frame:?}"
    );
    broker
}

fn publish(broker: &mut TestBroker, body: &str, value: &str) {
    let headers = table(&[("x-stream-filter-value", value)]);
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..BasicProperties::default()
    };
    broker.publish_with(ME, to_queue("s"), &properties, body);
}

/// Consumes a stream and returns the first frames.
fn read(
    broker: &mut TestBroker,
    client: usize,
    arguments: &[(&str, &str)],
    prefetch_count: u16,
) -> Vec<SentFrame> {
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count,
        global: false,
    };
    broker.call(client, 1, ToServer::BasicQos(qos));
    let arguments = table(arguments);
    let consume = basic::Consume {
        arguments: Table::new(&arguments),
        ..consume("s", "t")
    };
    broker.send(client, 1, ToServer::BasicConsume(consume));
    broker.received(client)
}

/// Returns the stream offsets of the received messages.
fn offsets(received: &[SentFrame]) -> Vec<i64> {
    let headers = received
        .iter()
        .filter(|sent_frame| sent_frame.content_header().is_some());
    let offset = |sent_frame: &SentFrame| match sent_frame
        .properties()
        .headers
        .expect("the message has headers")
        .get("x-stream-offset")
    {
        Ok(Some(Value::I64(offset))) => offset,
        other => panic!("no offset but {other:?}"),
    };
    headers.map(offset).collect()
}

#[test]
fn stream_keeps_transient_messages_for_all_consumers() {
    let mut broker = with_stream();
    ["a", "b", "c"]
        .into_iter()
        .for_each(|body| publish(&mut broker, body, "x"));
    for client in [ME, OTHER] {
        let received = read(&mut broker, client, &[("x-stream-offset", "first")], 2);
        assert_eq!(offsets(&received), [0, 1]);
        assert_eq!(bodies(&messages(&received[1..])), ["a", "b"]);
        broker.send(client, 1, ack(1, false));
        assert_eq!(offsets(&broker.received(client)), [2]);
    }
    assert_eq!(broker.count(ME, "s"), (3, 2));
}

#[test]
fn stream_consumer_starts_at_its_offset_and_filters() {
    let mut broker = with_stream();
    for (body, value) in [("a", "x"), ("b", "y"), ("c", "x"), ("d", "x")] {
        publish(&mut broker, body, value);
    }
    let received = read(
        &mut broker,
        OTHER,
        &[("x-stream-offset", "first"), ("x-stream-filter", "x")],
        10,
    );
    assert_eq!(offsets(&received), [0, 2, 3]);
    let received = read(&mut broker, ME, &[("x-stream-offset", "last")], 10);
    assert_eq!(offsets(&received), [3]);
}

#[test]
fn rejected_stream_message_stays_and_frees_prefetch() {
    let mut broker = with_stream();
    ["a", "b"]
        .into_iter()
        .for_each(|body| publish(&mut broker, body, "x"));
    assert_eq!(
        offsets(&read(&mut broker, ME, &[("x-stream-offset", "first")], 1)),
        [0]
    );
    broker.send(
        ME,
        1,
        ToServer::BasicReject(basic::Reject {
            delivery_tag: 1,
            requeue: true,
        }),
    );
    assert_eq!(offsets(&broker.received(ME)), [1]);
    assert_eq!(broker.count(ME, "s"), (2, 1));
}

#[test]
fn global_prefetch_limits_a_stream_consumer() {
    let mut broker = with_stream();
    publish(&mut broker, "a", "x");
    publish(&mut broker, "b", "x");
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count: 1,
        global: true,
    };
    broker.call(ME, 1, ToServer::BasicQos(qos));
    let frames = read(&mut broker, ME, &[("x-stream-offset", "first")], 0);
    assert_eq!(offsets(&frames), [0]);
}

#[test]
fn stream_needs_prefetch_and_rejects_get() {
    let mut broker = with_stream();
    let text = "PRECONDITION_FAILED - consumer prefetch count is not set for stream queue 's' in vhost '/'";
    broker
        .call(ME, 1, ToServer::BasicConsume(consume("s", "t")))
        .closes_channel(406, text, basic::Consume::ID);
    let text = "NOT_IMPLEMENTED - basic.get not supported by stream queues queue 's' in vhost '/'";
    let get = get("s", true);
    broker
        .call(OTHER, 1, get)
        .closes_connection(540, text, basic::Get::ID);
}
