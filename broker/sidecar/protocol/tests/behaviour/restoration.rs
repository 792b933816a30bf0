//! What the sidecar restores on a new broker connection.

use warren_amqp::{
    BasicProperties, Table, TableBuilder, ToClient, ToServer, basic, channel, queue,
};
use warren_sidecar_protocol::{Settings, limits};

use super::script::{Script, exclusive_queue};

fn qos(prefetch_count: u16, global: bool) -> ToServer<'static> {
    ToServer::BasicQos(basic::Qos {
        prefetch_size: 0,
        prefetch_count,
        global,
    })
}

#[test]
fn queues_bindings_limits_and_consumers_are_restored_in_order() {
    let mut script = Script::with_channel(Settings::default());
    script.declare_exclusive("", "amq.gen-x");
    // The empty name means the last declared queue.
    let bind = queue::Bind {
        queue: "",
        exchange: "amq.fanout",
        routing_key: "",
        no_wait: false,
        arguments: Table::EMPTY,
    };
    script.application(1, &ToServer::QueueBind(bind));
    script.broker(1, &ToClient::QueueBindOk(queue::BindOk));
    for limit in [qos(50, true), qos(10, false)] {
        script.application(1, &limit);
        script.broker(1, &ToClient::BasicQosOk(basic::QosOk));
    }
    script.consume("", "a");
    script.sent_to_broker();
    script.reconnect();
    let restored = [
        "channel.open",
        "queue.declare amq.gen-x",
        "queue.bind amq.gen-x amq.fanout",
        "channel.close",
        "channel.open",
        "basic.qos 50 global",
        "basic.qos 10",
        "basic.consume amq.gen-x",
    ];
    assert_eq!(script.sent_to_broker(), restored);
}

#[test]
fn durable_and_deleted_queues_are_not_declared_again() {
    let mut script = Script::with_channel(Settings::default());
    let durable = queue::Declare {
        durable: true,
        exclusive: false,
        ..exclusive_queue("durable")
    };
    script.declare(durable, "durable");
    script.declare_exclusive("deleted", "deleted");
    let delete = queue::Delete {
        queue: "deleted",
        if_unused: false,
        if_empty: false,
        no_wait: false,
    };
    script.application(1, &ToServer::QueueDelete(delete));
    let deleted = queue::DeleteOk { message_count: 0 };
    script.broker(1, &ToClient::QueueDeleteOk(deleted));
    script.reconnect();
    assert_eq!(script.sent_to_broker(), ["channel.open"]);
}

#[test]
fn unanswered_requests_and_publishes_are_repeated_in_their_order() {
    let mut script = Script::with_channel(Settings::default());
    script.select_confirms();
    script.publish(b"1");
    script.application(1, &ToServer::QueueDeclare(exclusive_queue("later")));
    script.publish(b"2");
    script.sent_to_broker();
    script.disconnect();
    script.publish(b"3");
    script.connect();
    let repeated = [
        "channel.open",
        "confirm.select",
        "confirm.select",
        "basic.publish",
        "queue.declare later",
        "basic.publish",
        "basic.publish",
    ];
    assert_eq!(script.sent_to_broker(), repeated);
}

#[test]
fn acknowledgements_of_lost_deliveries_are_dropped() {
    let mut script = Script::with_channel(Settings::default());
    script.consume("q", "a");
    let properties = BasicProperties::default();
    script.deliver(1, "a", &properties);
    script.deliver(2, "a", &properties);
    script.reconnect();
    for answer in [
        ToClient::ChannelOpenOk(channel::OpenOk),
        ToClient::BasicConsumeOk(basic::ConsumeOk { consumer_tag: "a" }),
    ] {
        script.broker(1, &answer);
    }
    script.sent_to_application();
    script.sent_to_broker();
    script.deliver(1, "a", &properties);
    assert_eq!(script.sent_to_application(), ["basic.deliver 3"]);
    for (delivery_tag, multiple) in [(1, false), (2, true), (3, false), (0, true)] {
        let ack = basic::Ack {
            delivery_tag,
            multiple,
        };
        script.application(1, &ToServer::BasicAck(ack));
    }
    assert_eq!(script.sent_to_broker(), ["basic.ack 1", "basic.ack 1"]);
}

#[test]
fn consumer_of_a_stream_continues_behind_its_last_message() {
    let mut script = Script::with_channel(Settings::default());
    script.consume("q", "a");
    let headers = TableBuilder::build(|table| {
        table.put("x-stream-offset", 41_i64);
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..BasicProperties::default()
    };
    script.deliver(1, "a", &properties);
    script.reconnect();
    assert_eq!(
        script.sent_to_broker(),
        ["channel.open", "basic.consume q from Some(42)"]
    );
}

#[test]
fn queue_of_the_old_connection_is_awaited() {
    let mut script = Script::with_channel(Settings::default());
    script.declare_exclusive("mine", "mine");
    let locked = channel::Close {
        reply_code: 405,
        reply_text: "RESOURCE_LOCKED - cannot obtain exclusive access",
        class_id: 50,
        method_id: 10,
    };
    let restore_channel = limits::CHANNEL_MAX;
    script.sent_to_application();
    script.reconnect();
    script.broker(restore_channel, &ToClient::ChannelOpenOk(channel::OpenOk));
    script.broker(restore_channel, &ToClient::ChannelClose(locked));
    assert!(
        script.output.close_broker.is_some(),
        "the sidecar tries again"
    );
    script.disconnect();
    assert!(script.sent_to_application().is_empty());
    script.now += limits::ACCEPT_MILLIS;
    script.connect();
    script.broker(restore_channel, &ToClient::ChannelOpenOk(channel::OpenOk));
    script.broker(restore_channel, &ToClient::ChannelClose(locked));
    let closed = script.sent_to_application().concat();
    assert!(
        closed.contains("cannot obtain exclusive access"),
        "{closed}"
    );
}

/// Non-durable queues are lost when a single-node broker restarts, and each application redeclares
/// its own.
#[test]
fn queue_of_another_application_is_awaited_for_a_moment() {
    let mut script = Script::with_channel(Settings::default());
    script.consume("q", "a");
    script.sent_to_application();
    let missing = channel::Close {
        reply_code: 404,
        reply_text: "NOT_FOUND - no queue 'q' in vhost '/'",
        class_id: 60,
        method_id: 20,
    };
    for millis in [0, limits::DECLARED_MILLIS - 1] {
        script.now += millis;
        script.reconnect();
        script.broker(1, &ToClient::ChannelOpenOk(channel::OpenOk));
        script.broker(1, &ToClient::ChannelClose(missing));
        assert!(script.output.close_broker.is_some(), "after {millis} ms");
        assert!(script.sent_to_application().is_empty(), "after {millis} ms");
    }
    script.now += 1;
    script.reconnect();
    script.broker(1, &ToClient::ChannelOpenOk(channel::OpenOk));
    script.broker(1, &ToClient::ChannelClose(missing));
    let expected = ["channel.close NOT_FOUND - no queue 'q' in vhost '/'"];
    assert_eq!(script.sent_to_application(), expected);
    assert!(script.output.close_broker.is_none());
}

#[test]
fn queue_that_ended_with_its_consumer_is_not_declared_again() {
    let mut script = Script::with_channel(Settings::default());
    let auto_delete = queue::Declare {
        auto_delete: true,
        ..exclusive_queue("reply")
    };
    script.declare(auto_delete, "reply");
    script.consume("reply", "a");
    let cancel = basic::Cancel {
        consumer_tag: "a",
        no_wait: false,
    };
    script.application(1, &ToServer::BasicCancel(cancel));
    let cancelled = basic::CancelOk { consumer_tag: "a" };
    script.broker(1, &ToClient::BasicCancelOk(cancelled));
    script.disconnect();
    script.sent_to_broker();
    script.connect();
    assert_eq!(script.sent_to_broker(), ["channel.open"]);
}
