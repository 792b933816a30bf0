//! Channels, and errors that close a channel or the connection.

use std::vec;

use warren_amqp::{
    Frame, Table, TableBuilder, ToClient, ToServer, access, basic, channel, connection, exchange,
    queue,
};

use super::test_broker::*;

fn passive(name: &str) -> ToServer<'_> {
    ToServer::QueueDeclare(queue::Declare {
        passive: true,
        ..declare(name)
    })
}

#[test]
fn closed_channel_gives_back_the_memory_of_consumer_arguments() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let before = broker.session(ME).client.client_table_bytes();
    let table = TableBuilder::build(|table| _ = table.put("x-priority", 1));
    let consume = basic::Consume {
        arguments: Table::new(&table),
        ..consume("q", "t")
    };
    broker.call(ME, 1, ToServer::BasicConsume(consume));
    assert!(broker.session(ME).client.client_table_bytes() > before);
    broker.call(ME, 1, close_channel());
    assert_eq!(broker.session(ME).client.client_table_bytes(), before);
}

#[test]
fn channel_error_closes_one_channel() {
    let mut broker = TestBroker::new();
    broker.open_channel(ME, 2);
    let sent_frame = broker.call(ME, 1, passive("q"));
    assert_eq!(sent_frame.channel, 1);
    sent_frame.closes_channel(
        404,
        "NOT_FOUND - no queue 'q' in vhost '/'",
        queue::Declare::ID,
    );
    let sent_frame = broker.call(ME, 2, ToServer::QueueDeclare(declare("q")));
    assert!(matches!(sent_frame.method(), ToClient::QueueDeclareOk(_)));
}

#[test]
fn connection_error_closes_one_connection() {
    let mut broker = TestBroker::new();
    let sent_frame = broker.call(ME, 9, ToServer::QueueDeclare(declare("q")));
    sent_frame.closes_connection(
        504,
        "CHANNEL_ERROR - expected 'channel.open'",
        queue::Declare::ID,
    );
    broker.queue(OTHER, "q");
}

#[test]
fn frames_on_a_closing_channel_are_ignored_until_close_ok() {
    let mut broker = TestBroker::new();
    broker.queue(OTHER, "q");
    broker.call(ME, 1, passive("missing"));
    broker.publish(ME, "q", "dropped");
    broker.send(ME, 1, ToServer::QueueDeclare(declare("also-dropped")));
    assert!(broker.received(ME).is_empty());
    broker.send(ME, 1, ToServer::ChannelCloseOk(channel::CloseOk));
    broker.open_channel(ME, 1);
    assert_eq!(broker.count(ME, "q"), (0, 0));
    let sent_frame = broker.call(ME, 1, passive("also-dropped"));
    sent_frame.closes_channel(
        404,
        "NOT_FOUND - no queue 'also-dropped' in vhost '/'",
        queue::Declare::ID,
    );
}

#[test]
fn both_sides_may_close_a_channel_at_once() {
    let mut broker = TestBroker::new();
    broker.call(ME, 1, passive("missing"));
    assert_eq!(
        broker.call(ME, 1, close_channel()).method(),
        ToClient::ChannelCloseOk(channel::CloseOk)
    );
    broker.send(ME, 1, ToServer::ChannelCloseOk(channel::CloseOk));
    assert!(broker.received(ME).is_empty());
    broker.open_channel(ME, 1);
}

#[test]
fn closed_channel_requeues_its_messages_in_order() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_all(ME, "q", &["a", "b", "c"]);
    assert_eq!(bodies(&broker.consume(ME, "q", "t")), ["a", "b", "c"]);
    broker.send(ME, 1, ack(2, false));
    assert_eq!(
        broker.call(ME, 1, close_channel()).method(),
        ToClient::ChannelCloseOk(channel::CloseOk)
    );
    let delivered = broker.consume(OTHER, "q", "t");
    assert_eq!(bodies(&delivered), ["a", "c"]);
    assert!(delivered.iter().all(|message| message.redelivered));
}

#[test]
fn lost_connection_requeues_its_messages() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish(ME, "q", "a");
    assert_eq!(broker.consume(ME, "q", "t").len(), 1);
    broker.disconnect(ME);
    let delivered = broker.consume(OTHER, "q", "t");
    assert_eq!(
        delivered,
        [Message {
            tag: 1,
            redelivered: true,
            body: "a".into()
        }]
    );
}

#[test]
fn closing_connection_gets_no_messages() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    assert!(broker.consume(ME, "q", "t").is_empty());
    broker.receives_events(ME, false);
    broker.publish(OTHER, "q", "a");
    // The connection fails while the delivery is in transit. The other connection gets the message.
    broker.send(ME, 9, ToServer::QueueDeclare(declare("q")));
    assert_eq!(bodies(&broker.consume(OTHER, "q", "t")), ["a"]);
    broker.receives_events(ME, true);
    let received = broker.received(OTHER);
    assert_eq!(
        messages(&received),
        [],
        "the message stays with the other consumer"
    );
    broker.send(OTHER, 1, ack(1, false));
    assert_eq!(broker.count(OTHER, "q"), (0, 1));
}

#[test]
fn frames_after_connection_close_are_ignored() {
    let mut broker = TestBroker::new();
    broker.call(ME, 9, ToServer::QueueDeclare(declare("q")));
    broker.publish(ME, "q", "content");
    let mut bytes = vec![];
    Frame::Heartbeat { channel: 3 }.encode(&mut bytes);
    Frame::Method {
        channel: 1,
        payload: &[0, 60, 0, 255],
    }
    .encode(&mut bytes);
    broker.send_bytes(ME, &bytes);
    assert_eq!(broker.received(ME), [], "connection.close is sent once");
    broker.send(ME, 0, ToServer::ConnectionCloseOk(connection::CloseOk));
    assert!(broker.is_closed(ME));
}

#[test]
fn both_sides_may_close_the_connection_at_once() {
    let mut broker = TestBroker::new();
    broker.call(ME, 9, ToServer::QueueDeclare(declare("q")));
    let sent_frame = broker.call(ME, 0, close_connection());
    assert_eq!(
        sent_frame.method(),
        ToClient::ConnectionCloseOk(connection::CloseOk)
    );
    assert!(broker.is_closed(ME));
}

#[test]
fn undecodable_method_closes_the_connection_with_its_ids() {
    let cases: [(&[u8], u16, (u16, u16)); 4] = [
        (&[0, 60, 0, 255], 540, (60, 255)),
        (&[0, 60, 0, 60, 0], 503, (60, 60)),
        (&[0, 50, 0, 10, 0], 501, (50, 10)),
        (&[0], 501, (0, 0)),
    ];
    for (payload, code, offender) in cases {
        let mut broker = TestBroker::new();
        let mut bytes = vec![];
        Frame::Method {
            channel: 1,
            payload,
        }
        .encode(&mut bytes);
        broker.send_bytes(ME, &bytes);
        let received = broker.received(ME);
        let ToClient::ConnectionClose(close) = received[0].method() else {
            panic!("{received:?}")
        };
        assert_eq!(
            (close.reply_code, (close.class_id, close.method_id)),
            (code, offender),
            "{payload:?}"
        );
    }
}

#[test]
fn invalid_framing_is_501() {
    let frames: [(&[u8], &str); 3] = [
        (
            b"\x01\x00\x01\x00\x00\x00\x01Ax",
            "type 1, channel 1: {invalid_frame_end_marker,120}",
        ),
        (
            b"\x07\x00\x01\x00\x00\x00\x00\xce",
            "type 7, channel 1: unknown_frame",
        ),
        (
            b"\x03\x00\x01\x00\x02\x00\x01",
            "type 3, channel 1: {frame_too_large,131073,131072}",
        ),
    ];
    for (bytes, term) in frames {
        let mut broker = TestBroker::new();
        broker.send_bytes(ME, bytes);
        broker.received(ME)[0].closes_connection(
            501,
            &std::format!("FRAME_ERROR - {term}"),
            (0, 0),
        );
    }
}

#[test]
fn heartbeat_on_a_channel_is_505() {
    let mut broker = TestBroker::new();
    broker.send_bytes(ME, b"\x08\x00\x01\x00\x00\x00\x00\xce");
    let text = "UNEXPECTED_FRAME - heartbeat frame on channel 1; heartbeats belong on channel 0";
    broker.received(ME)[0].closes_connection(505, text, (0, 0));
}

#[test]
fn opening_a_channel_twice_is_504() {
    let mut broker = TestBroker::new();
    let sent_frame = broker.call(
        ME,
        1,
        ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
    );
    sent_frame.closes_connection(
        504,
        "CHANNEL_ERROR - second 'channel.open' seen",
        channel::Open::ID,
    );
}

#[test]
fn channel_max_counts_open_channels() {
    let mut broker = TestBroker::new();
    (2..=2_047).for_each(|number| broker.open_channel(ME, number));
    broker.send(ME, 7, close_channel());
    broker.received(ME);
    broker.open_channel(ME, 60_000);
    let sent_frame = broker.call(
        ME,
        7,
        ToServer::ChannelOpen(channel::Open { out_of_band: "" }),
    );
    let text = "NOT_ALLOWED - number of channels opened (2047) has reached the negotiated channel_max (2047)";
    sent_frame.closes_connection(530, text, (0, 0));
}

#[test]
fn unimplemented_methods_are_540() {
    let methods: [(ToServer<'_>, &str, (u16, u16)); 4] = [
        (
            ToServer::ChannelFlow(channel::Flow { active: false }),
            "active=false",
            channel::Flow::ID,
        ),
        (
            ToServer::BasicQos(basic::Qos {
                prefetch_size: 1,
                prefetch_count: 0,
                global: false,
            }),
            "prefetch_size!=0 (1)",
            basic::Qos::ID,
        ),
        (
            ToServer::BasicRecover(basic::Recover { requeue: false }),
            "requeue=false",
            basic::Recover::ID,
        ),
        (
            ToServer::BasicPublish(basic::Publish {
                immediate: true,
                ..to_queue("q")
            }),
            "immediate=true",
            basic::Publish::ID,
        ),
    ];
    for (method, text, id) in methods {
        let sent_frame = TestBroker::new().call(ME, 1, method);
        sent_frame.closes_connection(540, &std::format!("NOT_IMPLEMENTED - {text}"), id);
    }
}

#[test]
fn obsolete_methods_are_answered() {
    let mut broker = TestBroker::new();
    let flow = ToServer::ChannelFlow(channel::Flow { active: true });
    assert_eq!(
        broker.call(ME, 1, flow).method(),
        ToClient::ChannelFlowOk(channel::FlowOk { active: true })
    );
    let access = access::Request {
        realm: "/",
        exclusive: false,
        passive: true,
        active: true,
        write: true,
        read: true,
    };
    let sent_frame = broker.call(ME, 1, ToServer::AccessRequest(access));
    assert_eq!(
        sent_frame.method(),
        ToClient::AccessRequestOk(access::RequestOk { ticket: 1 })
    );
}

#[test]
fn methods_of_the_connection_on_a_channel_are_503() {
    let mut broker = TestBroker::new();
    let sent_frame = broker.call(ME, 1, close_connection());
    sent_frame.closes_connection(
        503,
        "COMMAND_INVALID - unimplemented method",
        connection::Close::ID,
    );
}

#[test]
fn methods_of_a_channel_on_channel_0_are_504() {
    let mut broker = TestBroker::new();
    let sent_frame = broker.call(ME, 0, ToServer::QueueDeclare(declare("q")));
    let text = "CHANNEL_ERROR - unexpected method in connection state running";
    sent_frame.closes_connection(504, text, queue::Declare::ID);
}

#[test]
fn reply_texts_fit_into_a_short_string() {
    let mut broker = TestBroker::new();
    let name = "é".repeat(127);
    let sent_frame = broker.call(ME, 1, passive(&name));
    let ToClient::ChannelClose(close) = sent_frame.method() else {
        panic!("{sent_frame:?}")
    };
    assert!(
        (254..=255).contains(&close.reply_text.len()),
        "{}",
        close.reply_text.len()
    );
    assert!(close.reply_text.starts_with("NOT_FOUND - no queue 'éé"));
}

#[test]
fn publish_to_an_unknown_exchange_closes_the_channel() {
    let mut broker = TestBroker::new();
    broker.publish_with(
        ME,
        basic::Publish {
            exchange: "nope",
            ..to_queue("q")
        },
        &persistent(),
        "x",
    );
    let text = "NOT_FOUND - no exchange 'nope' in vhost '/'";
    broker.received(ME)[0].closes_channel(404, text, basic::Publish::ID);
}

#[test]
fn unknown_exchange_type_is_406() {
    let declare = exchange::Declare {
        exchange: "e",
        kind: "nope",
        passive: false,
        durable: false,
        auto_delete: false,
        internal: false,
        no_wait: false,
        arguments: NO_ARGUMENTS,
    };
    let sent_frame = TestBroker::new().call(ME, 1, ToServer::ExchangeDeclare(declare));
    sent_frame.closes_channel(
        406,
        "PRECONDITION_FAILED - unknown exchange type 'nope'",
        exchange::Declare::ID,
    );
}

#[test]
fn update_secret_is_answered() {
    let mut broker = TestBroker::new();
    let update = connection::UpdateSecret {
        new_secret: b"other",
        reason: "it is time",
    };
    let sent_frame = broker.call(ME, 0, ToServer::ConnectionUpdateSecret(update));
    assert_eq!(
        sent_frame.method(),
        ToClient::ConnectionUpdateSecretOk(connection::UpdateSecretOk)
    );
    broker.queue(ME, "q");
}

#[test]
fn long_reply_text_ends_with_dots() {
    let mut broker = TestBroker::new();
    let name = std::format!("x{}", "ä".repeat(126));
    let sent_frame = broker.call(
        ME,
        1,
        ToServer::QueueDeclare(queue::Declare {
            passive: true,
            ..declare(&name)
        }),
    );
    let ToClient::ChannelClose(close) = sent_frame.method() else {
        panic!("{sent_frame:?}")
    };
    assert!(close.reply_text.ends_with("ä..."), "{}", close.reply_text);
    assert_eq!(
        close.reply_text.len(),
        254,
        "a two-byte letter does not fit"
    );
}
