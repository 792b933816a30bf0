//! Message attributes that queues receive on demand.

use std::vec::Vec;

use warren_amqp::{BasicProperties, Table, TableBuilder, ToServer, basic, exchange, queue};
use warren_model::command::{Attributes, Publish};

use super::test_broker::*;

fn declare_with(broker: &mut TestBroker, name: &str, write: impl FnOnce(&mut TableBuilder<'_>)) {
    let arguments = TableBuilder::build(write);
    let declare = queue::Declare {
        durable: true,
        arguments: Table::new(&arguments),
        ..declare(name)
    };
    let sent_frame = broker.call(ME, 1, ToServer::QueueDeclare(declare));
    assert!(
        matches!(
            sent_frame.method(),
            warren_amqp::ToClient::QueueDeclareOk(_)
        ),
        "{sent_frame:?}"
    );
}

/// Encodes all headers that become attributes.
fn headers() -> Vec<u8> {
    TableBuilder::build(|table| {
        table
            .put("x-deduplication-header", "key")
            .put("x-stream-filter-value", "blue")
            .put("x-delay", 5_000);
    })
}

/// Publishes a message with all [`headers`] and checks the attributes in its batches.
#[track_caller]
fn assert_attributes(
    broker: &mut TestBroker,
    publish: basic::Publish<'_>,
    expected: Attributes<'_>,
) {
    let headers = headers();
    broker.batches.clear();
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..persistent()
    };
    broker.publish_with(ME, publish, &properties, "m");
    let run = broker.batches.pop().expect("the message is routed");
    assert_eq!(
        Publish::decode(&run.commands)
            .expect("a publish")
            .attributes(),
        expected
    );
}

#[test]
fn attributes_are_sent_only_on_demand() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "plain");
    assert_attributes(&mut broker, to_queue("plain"), Attributes::default());
}

#[test]
fn deduplicating_queue_gets_the_key() {
    let mut broker = TestBroker::new();
    declare_with(&mut broker, "once", |table| {
        _ = table
            .put("x-message-deduplication", true)
            .put("x-cache-size", 10)
    });
    for _ in 0..2 {
        broker.publish_with(ME, to_queue("once"), &persistent(), "without the header");
    }
    // The FNV-1a hash of the header. It is stored in the message log, so it must never change.
    let key = Some(0x6909_3c57_ea75_7277_b806_e957_0720_6c61);
    for _ in 0..2 {
        assert_attributes(
            &mut broker,
            to_queue("once"),
            Attributes {
                deduplication: key,
                ..Attributes::default()
            },
        );
    }
    assert_eq!(broker.count(ME, "once"), (3, 0));
}

#[test]
fn stream_gets_the_filter_value() {
    let mut broker = TestBroker::new();
    declare_with(&mut broker, "stream", |table| {
        _ = table.put("x-queue-type", "stream")
    });
    assert_attributes(
        &mut broker,
        to_queue("stream"),
        Attributes {
            filter: Some(b"blue"),
            ..Attributes::default()
        },
    );
}

#[test]
fn delayed_queue_gets_the_delay() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let arguments = TableBuilder::build(|table| _ = table.put("x-delayed-type", "direct"));
    let declare = exchange::Declare {
        exchange: "later",
        kind: "x-delayed-message",
        passive: false,
        durable: true,
        auto_delete: false,
        internal: false,
        no_wait: false,
        arguments: Table::new(&arguments),
    };
    broker.call(ME, 1, ToServer::ExchangeDeclare(declare));
    let publish = basic::Publish {
        exchange: "later",
        ..to_queue("q")
    };
    assert_attributes(
        &mut broker,
        publish,
        Attributes {
            delay: Some(5_000),
            ..Attributes::default()
        },
    );
}
