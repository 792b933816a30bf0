//! Consumer timeouts.

use std::vec;
use std::vec::Vec;

use warren_amqp::{BasicProperties, ToClient, ToServer, basic, channel, exchange, queue, tx};
use warren_queue::{Event, Settlement, ShardInput};

use super::test_broker::*;

const TEXT: &str = "PRECONDITION_FAILED - delivery acknowledgement on channel 1 timed out. This timeout value can be \
                    configured, see consumers doc guide to learn more";

/// Creates a client with the consumers 1 on `q` and 2 on `r`. Each has two unacknowledged messages,
/// and the client receives no events.
fn with_unacked_messages(capabilities: &[&str]) -> TestBroker {
    let mut broker = TestBroker::empty();
    let client = broker.connect();
    broker.log_in_with(client, capabilities, 0);
    broker.open_channel(client, 1);
    for (queue, tag) in [("q", "t"), ("r", "u")] {
        broker.queue(client, queue);
        broker.publish_all(client, queue, &["a", "b"]);
        assert_eq!(broker.consume(client, queue, tag).len(), 2);
    }
    broker.take_shard_inputs();
    broker
}

fn timed_out(broker: &TestBroker, serial: u32) -> Event {
    let queue = broker
        .topology
        .queue("/", "q")
        .expect("the queue is declared");
    Event::ConsumerTimedOut(broker.key(ME, serial), queue.id)
}

#[test]
fn ack_timeout_sends_basic_cancel_with_the_capability() {
    let mut broker = with_unacked_messages(&["consumer_cancel_notify"]);
    broker.handle_event(ME, "q", timed_out(&broker, 1));
    let cancel = basic::Cancel {
        consumer_tag: "t",
        no_wait: true,
    };
    assert_eq!(
        broker.received(ME)[0].method(),
        ToClient::BasicCancel(cancel)
    );
}

#[test]
fn late_acknowledgement_is_ignored() {
    let mut broker = with_unacked_messages(&["consumer_cancel_notify"]);
    broker.handle_event(ME, "q", timed_out(&broker, 1));
    broker.received(ME);
    broker.send(ME, 1, ack(1, false));
    assert_eq!(
        (broker.received(ME), broker.settled()),
        (Vec::new(), Vec::new())
    );
    broker.send(
        ME,
        1,
        ToServer::BasicNack(basic::Nack {
            delivery_tag: 0,
            multiple: true,
            requeue: true,
        }),
    );
    assert_eq!(
        broker.settled(),
        [(Settlement::Nack, 2)],
        "messages of the other consumer"
    );
}

#[test]
fn settlements_name_their_channel() {
    let mut broker = with_unacked_messages(&["consumer_cancel_notify"]);
    let channel = broker.key(ME, 1).on_channel();
    broker.get(ME, "q");
    broker.send(ME, 1, ack(1, false));
    broker.send(
        ME,
        1,
        ToServer::BasicReject(basic::Reject {
            delivery_tag: 2,
            requeue: false,
        }),
    );
    broker.send(
        ME,
        1,
        ToServer::BasicNack(basic::Nack {
            delivery_tag: 0,
            multiple: true,
            requeue: true,
        }),
    );
    broker.send(
        ME,
        1,
        ToServer::BasicRecover(basic::Recover { requeue: true }),
    );
    let delivery = broker.delivery("q");
    broker.handle_event(ME, "q", Event::Deliver(broker.key(ME, 99), delivery));
    broker.disconnect(ME);
    let told = broker.take_shard_inputs();
    let holders = told.iter().filter_map(|input| match input {
        ShardInput::Settle { holder, .. } => Some(*holder),
        _ => None,
    });
    let holders: Vec<_> = holders.collect();
    assert!(
        holders.len() >= 4 && holders.iter().all(|holder| *holder == channel),
        "{told:?}"
    );
}

#[test]
fn ack_timeout_closes_the_channel_without_the_capability() {
    let mut broker = with_unacked_messages(&[]);
    broker.handle_event(ME, "q", timed_out(&broker, 1));
    broker.received(ME)[0].closes_channel(406, TEXT, (0, 0));
    assert_eq!(
        broker.settled(),
        [(Settlement::Fail, 2)],
        "messages of the other consumer"
    );
}

/// Creates a client that has received a message of `q` with `basic.get`, and receives no events.
fn with_message_from_get() -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_all(ME, "q", &["a", "b"]);
    assert!(broker.get(ME, "q").is_some());
    broker
}

#[test]
fn ack_timeout_after_get_closes_the_channel() {
    let mut broker = with_message_from_get();
    broker.handle_event(ME, "q", timed_out(&broker, 0));
    broker.received(ME)[0].closes_channel(406, TEXT, (0, 0));
    broker.handle_event(ME, "q", timed_out(&broker, 0));
    assert!(broker.received(ME).is_empty(), "the channel is closing");
}

#[test]
fn late_timeout_does_not_close_a_reopened_channel() {
    let mut broker = with_message_from_get();
    broker.call(ME, 1, close_channel());
    broker.open_channel(ME, 1);
    broker.handle_event(ME, "q", timed_out(&broker, 0));
    assert_eq!(broker.received(ME), Vec::new());
    assert!(broker.get(ME, "q").is_some());
}

#[test]
fn timeout_after_an_acknowledgement_does_not_close_the_channel() {
    let mut broker = with_message_from_get();
    broker.send(ME, 1, ack(1, false));
    broker.handle_event(ME, "q", timed_out(&broker, 0));
    assert_eq!(broker.received(ME), Vec::new());
}

#[test]
fn uncommitted_acknowledgement_does_not_prevent_the_timeout() {
    let mut broker = with_message_from_get();
    broker.call(ME, 1, ToServer::TxSelect(tx::Select));
    broker.send(ME, 1, ack(1, false));
    broker.handle_event(ME, "q", timed_out(&broker, 0));
    broker.received(ME)[0].closes_channel(406, TEXT, (0, 0));
}

#[test]
fn timeout_of_a_cancelled_consumer_does_not_affect_others() {
    let mut broker = with_unacked_messages(&[]);
    broker.call(ME, 1, cancel("t"));
    broker.handle_event(ME, "q", timed_out(&broker, 1));
    assert!(broker.received(ME).is_empty());
    broker.send(ME, 1, ack(0, true));
    assert_eq!(
        broker.settled(),
        [(Settlement::Ack, 2)],
        "messages of the other consumer"
    );
}

#[test]
fn delivery_count_is_in_the_headers() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_with(ME, to_queue("q"), &BasicProperties::default(), "a");
    broker.consume(ME, "q", "t");
    let mut counted = broker.delivery("q");
    counted.delivery_count = 3;
    counted.offset = Some(7);
    broker.handle_event(ME, "q", Event::Deliver(broker.key(ME, 1), counted));
    let received = broker.received(ME);
    let headers = received[1]
        .properties()
        .headers
        .expect("the message has headers");
    assert_eq!(
        headers.get("x-delivery-count"),
        Ok(Some(warren_amqp::Value::I64(3)))
    );
    assert_eq!(
        headers.get("x-stream-offset"),
        Ok(Some(warren_amqp::Value::I64(7)))
    );
}

/// Methods that wait for a shard or the metadata, including methods that fail.
fn waiting_methods() -> Vec<ToServer<'static>> {
    let purge = queue::Purge {
        queue: "empty",
        no_wait: false,
    };
    let bind = queue::Bind {
        queue: "q",
        exchange: "amq.topic",
        routing_key: "k",
        no_wait: false,
        arguments: NO_ARGUMENTS,
    };
    let unbind = queue::Unbind {
        queue: "q",
        exchange: "amq.topic",
        routing_key: "k",
        arguments: NO_ARGUMENTS,
    };
    let delete = queue::Delete {
        queue: "r",
        if_unused: false,
        if_empty: false,
        no_wait: false,
    };
    let exchange = exchange::Delete {
        exchange: "amq.topic",
        if_unused: false,
        no_wait: false,
    };
    let to = |queue| basic::Get {
        queue,
        no_ack: false,
    };
    vec![
        ToServer::QueueDeclare(declare("new")),
        ToServer::QueueDeclare(queue::Declare {
            durable: true,
            ..declare("q")
        }),
        ToServer::QueueDeclare(queue::Declare {
            durable: false,
            ..declare("q")
        }),
        ToServer::QueuePurge(purge),
        ToServer::QueueBind(bind),
        ToServer::QueueUnbind(unbind),
        ToServer::QueueDelete(delete),
        ToServer::ExchangeDelete(exchange),
        ToServer::BasicGet(to("r")),
        ToServer::BasicGet(to("empty")),
        ToServer::BasicConsume(consume("r", "v")),
        ToServer::BasicConsume(consume("taken", "v")),
        cancel("t"),
        cancel("u"),
        ToServer::TxCommit(tx::Commit),
    ]
}

#[test]
fn channel_closed_by_a_timeout_gets_no_answers() {
    for method in waiting_methods() {
        let mut broker = with_unacked_messages(&[]);
        let other = broker.connect();
        broker.log_in(other);
        broker.open_channel(other, 1);
        broker.queue(ME, "empty");
        broker.queue(ME, "taken");
        let exclusive = basic::Consume {
            exclusive: true,
            ..consume("taken", "x")
        };
        broker.call(other, 1, ToServer::BasicConsume(exclusive));
        if matches!(method, ToServer::TxCommit(_)) {
            broker.call(ME, 1, ToServer::TxSelect(tx::Select));
            broker.publish_on(ME, 1, "empty", "c");
        } else {
            broker.send(ME, 1, ack(4, false));
            broker.publish(other, "r", "c");
        }
        broker.received(ME);
        broker.metadata_answers(false);
        broker.receives_events(ME, false);
        broker.send(ME, 1, method);
        assert!(broker.is_waiting(ME), "{method:?}");
        broker.interrupt(ME, "q", timed_out(&broker, 1));
        broker.received(ME)[0].closes_channel(406, TEXT, (0, 0));
        broker.metadata_answers(true);
        broker.receives_events(ME, true);
        assert_eq!(
            (broker.received(ME), broker.is_waiting(ME)),
            (Vec::new(), false),
            "{method:?}"
        );
        broker.send(ME, 1, ToServer::ChannelCloseOk(channel::CloseOk));
        broker.open_channel(ME, 1);
        assert_eq!(broker.received(ME), Vec::new(), "{method:?}");
        if !matches!(method, ToServer::QueueDelete(_)) {
            assert!(
                broker.get(ME, "r").is_some(),
                "{method:?}: what it held is there again"
            );
        }
    }
}
