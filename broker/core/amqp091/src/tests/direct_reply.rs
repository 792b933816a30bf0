//! Direct replies between connections.

use std::string::{String, ToString};
use std::vec::Vec;
use std::{format, vec};

use warren_amqp::{BasicProperties, Header, Table, TableBuilder, ToClient, ToServer, basic, queue};
use warren_topology::Administration;

use super::test_broker::*;

const PSEUDO_QUEUE: &str = "amq.rabbitmq.reply-to";

fn consume_replies(tag: &str) -> basic::Consume<'_> {
    basic::Consume {
        no_ack: true,
        ..consume(PSEUDO_QUEUE, tag)
    }
}

fn request() -> BasicProperties<'static> {
    BasicProperties {
        reply_to: Some(PSEUDO_QUEUE),
        correlation_id: Some("7"),
        ..persistent()
    }
}

/// Creates a broker with the queue `requests`. [`ME`] consumes replies with the tag `replies`.
fn with_reply_consumer() -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "requests");
    let sent_frame = broker.call(ME, 1, ToServer::BasicConsume(consume_replies("replies")));
    assert_eq!(
        sent_frame.method(),
        ToClient::BasicConsumeOk(basic::ConsumeOk {
            consumer_tag: "replies"
        })
    );
    broker
}

/// Sends a request and returns the reply address in the delivered message.
fn address(broker: &mut TestBroker) -> String {
    broker.publish_with(ME, to_queue("requests"), &request(), "question");
    broker.send(OTHER, 1, get("requests", true));
    let received = broker.received(OTHER);
    let payload = received[1]
        .content_header()
        .expect("a header after the method");
    let reply_to = Header::decode(payload)
        .expect("a header")
        .properties
        .reply_to()
        .expect("readable");
    reply_to.expect("the request has a reply-to").to_string()
}

fn declared(broker: &mut TestBroker, name: &str) -> SentFrame {
    broker.call(
        OTHER,
        1,
        ToServer::QueueDeclare(queue::Declare {
            passive: true,
            ..declare(name)
        }),
    )
}

#[test]
fn reply_reaches_the_requesting_channel() {
    let mut broker = with_reply_consumer();
    let address = address(&mut broker);
    assert!(address.starts_with("amq.rabbitmq.reply-to."), "{address}");
    for (delivery_tag, body) in [(1, "first"), (2, "second")] {
        broker.publish_with(OTHER, to_queue(&address), &persistent(), body);
        let received = broker.received(ME);
        let deliver = basic::Deliver {
            consumer_tag: "replies",
            delivery_tag,
            redelivered: false,
            exchange: "",
            routing_key: address.as_bytes(),
        };
        assert_eq!(received[0].method(), ToClient::BasicDeliver(deliver));
        assert_eq!(bodies(&messages(&received)), [body]);
    }
}

#[test]
fn reply_address_is_stable_per_consumer() {
    let mut broker = with_reply_consumer();
    let first = address(&mut broker);
    assert_eq!(address(&mut broker), first);
    broker.call(ME, 1, cancel("replies"));
    broker.call(ME, 1, ToServer::BasicConsume(consume_replies("again")));
    assert_ne!(address(&mut broker), first);
}

#[test]
fn replies_and_deliveries_share_delivery_tags() {
    let mut broker = with_reply_consumer();
    broker.queue(ME, "q");
    let address = address(&mut broker);
    broker.publish(ME, "q", "a");
    assert_eq!(broker.get(ME, "q").expect("one").tag, 1);
    broker.publish(OTHER, &address, "reply");
    assert_eq!(messages(&broker.received(ME))[0].tag, 2);
}

#[test]
fn other_reply_to_values_are_unchanged() {
    let mut broker = with_reply_consumer();
    for reply_to in ["amq.rabbitmq.reply-tox", "mine"] {
        let properties = BasicProperties {
            reply_to: Some(reply_to),
            ..persistent()
        };
        broker.publish_with(ME, to_queue("requests"), &properties, "question");
        broker.send(OTHER, 1, get("requests", true));
        let received = broker.received(OTHER);
        let header =
            Header::decode(received[1].content_header().expect("a header")).expect("readable");
        assert_eq!(header.properties.reply_to(), Ok(Some(reply_to)));
    }
}

#[test]
fn replies_are_confirmed_and_never_returned() {
    let mut broker = with_reply_consumer();
    broker.confirms(OTHER, 1);
    let address = address(&mut broker);
    let mandatory = basic::Publish {
        mandatory: true,
        ..to_queue(&address)
    };
    for delivery_tag in 1..=2 {
        broker.publish_with(OTHER, mandatory, &persistent(), "reply");
        let received = broker.received(OTHER);
        let ack = basic::Ack {
            delivery_tag,
            multiple: false,
        };
        assert_eq!(
            (received.len(), received[0].method()),
            (1, ToClient::BasicAck(ack))
        );
        let delivered = if delivery_tag == 1 { 1 } else { 0 };
        assert_eq!(messages(&broker.received(ME)).len(), delivered);
        broker.call(ME, 1, cancel("replies"));
    }
}

#[test]
fn malformed_reply_address_is_unroutable() {
    let mut broker = with_reply_consumer();
    let address = address(&mut broker);
    let short = &address[..address.len() - 1];
    for key in [
        PSEUDO_QUEUE,
        "amq.rabbitmq.reply-to.",
        "amq.rabbitmq.reply-to.nonsense",
        short,
        &format!("{address}A"),
    ] {
        broker.publish_with(
            OTHER,
            basic::Publish {
                mandatory: true,
                ..to_queue(key)
            },
            &persistent(),
            "reply",
        );
        let received = broker.received(OTHER);
        assert!(
            matches!(received[0].method(), ToClient::BasicReturn(_)),
            "{key}: {received:?}"
        );
    }
    assert_eq!(broker.received(ME), []);
}

#[test]
fn guessed_reply_key_reaches_no_consumer() {
    let mut broker = with_reply_consumer();
    let address = address(&mut broker);
    let guessed = format!("{}B", &address[..address.len() - 1]);
    broker.publish(OTHER, &guessed, "forged");
    assert_eq!(broker.received(ME), []);
    declared(&mut broker, &guessed).closes_channel(
        404,
        &format!("NOT_FOUND - no queue '{guessed}' in vhost '/'"),
        queue::Declare::ID,
    );
}

#[test]
fn replies_stay_in_their_virtual_host() {
    let mut broker = with_reply_consumer();
    let address = address(&mut broker);
    let description = String::new();
    let tags = Vec::new();
    broker.administer_in(
        "other",
        Administration::PutVhost {
            description,
            tags,
            default_queue_type: None,
        },
    );
    let stranger = broker.connect();
    broker.open_vhost(stranger, "other");
    broker.open_channel(stranger, 1);
    broker.publish_with(
        stranger,
        basic::Publish {
            mandatory: true,
            ..to_queue(&address)
        },
        &persistent(),
        "reply",
    );
    assert_eq!(
        (broker.received(stranger), broker.received(ME)),
        (vec![], vec![]),
        "dropped without an error"
    );
    let passive = queue::Declare {
        passive: true,
        ..declare(&address)
    };
    let sent_frame = broker.call(stranger, 1, ToServer::QueueDeclare(passive));
    let text = format!("NOT_FOUND - no queue '{address}' in vhost 'other'");
    sent_frame.closes_channel(404, &text, queue::Declare::ID);
}

#[test]
fn only_the_default_exchange_routes_replies() {
    let mut broker = with_reply_consumer();
    let address = address(&mut broker);
    let direct = basic::Publish {
        exchange: "amq.direct",
        mandatory: true,
        ..to_queue(&address)
    };
    broker.publish_with(OTHER, direct, &persistent(), "reply");
    assert!(matches!(
        broker.received(OTHER)[0].method(),
        ToClient::BasicReturn(_)
    ));
    assert_eq!(broker.received(ME), []);
}

#[test]
fn duplicate_keys_send_one_reply() {
    let mut broker = with_reply_consumer();
    let address = address(&mut broker);
    let headers = TableBuilder::build(|table| {
        table.array("CC", |array| _ = array.push(address.as_str()));
        table.array("BCC", |array| _ = array.push(address.as_str()));
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..persistent()
    };
    broker.publish_with(
        OTHER,
        basic::Publish {
            mandatory: true,
            ..to_queue("requests")
        },
        &properties,
        "both",
    );
    assert_eq!(broker.received(OTHER), []);
    assert_eq!(bodies(&messages(&broker.received(ME))), ["both"]);
    assert_eq!(broker.count(ME, "requests"), (1, 0));
}

#[test]
fn reply_consumer_needs_no_ack_and_is_unique_per_channel() {
    let mut broker = TestBroker::new();
    broker.send(ME, 1, ToServer::BasicConsume(consume(PSEUDO_QUEUE, "a")));
    let text = "PRECONDITION_FAILED - reply consumer cannot acknowledge";
    broker.received(ME)[0].closes_channel(406, text, basic::Consume::ID);

    let mut broker = with_reply_consumer();
    broker.open_channel(ME, 2);
    broker.call(ME, 2, ToServer::BasicConsume(consume_replies("replies")));
    broker.send(
        ME,
        1,
        ToServer::BasicConsume(basic::Consume {
            no_ack: false,
            ..consume_replies("other")
        }),
    );
    let text = "PRECONDITION_FAILED - reply consumer already set";
    broker.received(ME)[0].closes_channel(406, text, basic::Consume::ID);
}

#[test]
fn consumer_tags_are_shared_with_reply_consumers() {
    let mut broker = with_reply_consumer();
    broker.send(
        ME,
        1,
        ToServer::BasicConsume(consume("requests", "replies")),
    );
    let text = "NOT_ALLOWED - attempt to reuse consumer tag 'replies'";
    broker.received(ME)[0].closes_connection(530, text, basic::Consume::ID);

    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.consume(ME, "q", "taken");
    broker.send(ME, 1, ToServer::BasicConsume(consume_replies("taken")));
    let text = "NOT_ALLOWED - attempt to reuse consumer tag 'taken'";
    broker.received(ME)[0].closes_connection(530, text, basic::Consume::ID);
}

#[test]
fn reply_consumer_gets_a_generated_tag_and_supports_no_wait() {
    let mut broker = TestBroker::new();
    let sent_frame = broker.call(ME, 1, ToServer::BasicConsume(consume_replies("")));
    assert!(
        matches!(sent_frame.method(), ToClient::BasicConsumeOk(ok) if ok.consumer_tag.starts_with("amq.ctag-"))
    );
    broker.send(
        OTHER,
        1,
        ToServer::BasicConsume(basic::Consume {
            no_wait: true,
            ..consume_replies("a")
        }),
    );
    assert_eq!(broker.received(OTHER), []);
}

#[test]
fn request_without_a_reply_consumer_is_406() {
    let mut broker = with_reply_consumer();
    broker.publish_with(OTHER, to_queue("requests"), &request(), "question");
    let text = "PRECONDITION_FAILED - fast reply consumer does not exist";
    broker.received(OTHER)[0].closes_channel(406, text, basic::Publish::ID);

    broker.call(ME, 1, cancel("replies"));
    broker.publish_with(
        ME,
        basic::Publish {
            exchange: "nowhere",
            ..to_queue("requests")
        },
        &request(),
        "question",
    );
    let text = "NOT_FOUND - no exchange 'nowhere' in vhost '/'";
    broker.received(ME)[0].closes_channel(404, text, basic::Publish::ID);
}

fn there(name: &str) -> ToClient<'_> {
    ToClient::QueueDeclareOk(queue::DeclareOk {
        queue: name,
        message_count: 0,
        consumer_count: 1,
    })
}

#[test]
fn passive_declare_finds_a_waiting_reply_consumer() {
    type End = fn(&mut TestBroker);
    let ends: [End; 3] = [
        |broker| drop(broker.call(ME, 1, cancel("replies"))),
        |broker| drop(broker.call(ME, 1, close_channel())),
        |broker| broker.disconnect(ME),
    ];
    for end in ends {
        let mut broker = with_reply_consumer();
        let address = address(&mut broker);
        assert_eq!(declared(&mut broker, &address).method(), there(&address));
        assert_eq!(
            declared(&mut broker, PSEUDO_QUEUE).method(),
            there(PSEUDO_QUEUE)
        );
        end(&mut broker);
        let text = format!("NOT_FOUND - no queue '{address}' in vhost '/'");
        declared(&mut broker, &address).closes_channel(404, &text, queue::Declare::ID);
    }
}

#[test]
fn reply_pseudo_queue_supports_no_other_methods() {
    let mut broker = TestBroker::new();
    broker.send(ME, 1, get(PSEUDO_QUEUE, true));
    let text = "NOT_FOUND - no queue 'amq.rabbitmq.reply-to' in vhost '/'";
    broker.received(ME)[0].closes_channel(404, text, basic::Get::ID);
}
