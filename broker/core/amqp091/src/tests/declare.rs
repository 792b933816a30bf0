//! Declaration, names and ownership of queues.

use warren_amqp::{Table, ToClient, ToServer, basic, channel, connection, queue};
use warren_model::Instant;
use warren_session::limits::CLOSE_MILLIS;

use super::test_broker::*;

fn declare_ok(queue: &str, message_count: u32, consumer_count: u32) -> ToClient<'_> {
    ToClient::QueueDeclareOk(queue::DeclareOk {
        queue,
        message_count,
        consumer_count,
    })
}

fn exclusive(name: &str) -> ToServer<'_> {
    ToServer::QueueDeclare(queue::Declare {
        exclusive: true,
        ..declare(name)
    })
}

#[test]
fn declare_ok_counts_ready_messages_and_consumers() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_all(ME, "q", &["a", "b", "c"]);
    broker.get(ME, "q");
    let durable = queue::Declare {
        durable: true,
        ..declare("q")
    };
    assert_eq!(
        broker.call(ME, 1, ToServer::QueueDeclare(durable)).method(),
        declare_ok("q", 2, 0)
    );
    broker.consume(ME, "q", "t");
    assert_eq!(
        broker.call(ME, 1, ToServer::QueueDeclare(durable)).method(),
        declare_ok("q", 0, 1)
    );
}

#[test]
fn empty_queue_name_refers_to_the_generated_one() {
    let mut broker = TestBroker::new();
    let sent_frame = broker.call(ME, 1, exclusive(""));
    let ToClient::QueueDeclareOk(ok) = sent_frame.method() else {
        panic!("{sent_frame:?}")
    };
    assert!(
        ok.queue.starts_with("amq.gen-") && ok.queue.len() == 30,
        "{}",
        ok.queue
    );
    broker.publish(ME, ok.queue, "a");
    assert_eq!(broker.get(ME, "").unwrap().body, "a");
}

#[test]
fn generated_queue_is_declared_again_only_on_a_channel_that_restores() {
    let mut broker = TestBroker::new();
    let name = "amq.gen-AAAAAAAAAAAAAAAAAAAAAA";
    let open = |out_of_band| ToServer::ChannelOpen(channel::Open { out_of_band });
    broker.call(ME, 2, open("warren-restore"));
    let declared = broker.call(ME, 2, exclusive(name));
    assert_eq!(declared.method(), declare_ok(name, 0, 0));
    for other in [
        "amq.gen-short",
        "amq.mine",
        "amq.gen-AAAAAAAAAAAAAAAAAAAA/=",
    ] {
        broker.call(ME, 3, open("warren-restore"));
        let refused = broker.call(ME, 3, exclusive(other));
        assert!(
            matches!(refused.method(), ToClient::ChannelClose(close) if close.reply_code == 403),
            "{other}"
        );
        broker.send(ME, 3, ToServer::ChannelCloseOk(channel::CloseOk));
    }
    let refused = broker.call(ME, 1, exclusive("amq.gen-BAAAAAAAAAAAAAAAAAAAAA"));
    assert!(matches!(refused.method(), ToClient::ChannelClose(close) if close.reply_code == 403));
}

#[test]
fn empty_name_is_the_last_declared_queue_of_the_channel() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "first");
    broker.queue(ME, "second");
    let bind = queue::Bind {
        queue: "",
        exchange: "amq.topic",
        routing_key: "",
        no_wait: false,
        arguments: NO_ARGUMENTS,
    };
    assert_eq!(
        broker.call(ME, 1, ToServer::QueueBind(bind)).method(),
        ToClient::QueueBindOk(queue::BindOk)
    );
    // Without queue and routing key, the queue name is the binding key.
    let publish = basic::Publish {
        exchange: "amq.topic",
        ..to_queue("second")
    };
    broker.publish_with(ME, publish, &persistent(), "a");
    assert_eq!(broker.count(ME, "second"), (1, 0));
    let purge = ToServer::QueuePurge(queue::Purge {
        queue: "",
        no_wait: false,
    });
    assert_eq!(
        broker.call(ME, 1, purge).method(),
        ToClient::QueuePurgeOk(queue::PurgeOk { message_count: 1 })
    );
}

#[test]
fn purge_is_answered_after_its_commit() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_with(ME, to_queue("q"), &persistent(), "a");
    broker.commits = false;
    let purge = ToServer::QueuePurge(queue::Purge {
        queue: "q",
        no_wait: false,
    });
    broker.send(ME, 1, purge);
    assert!(broker.received(ME).is_empty());
    broker.commit();
    assert_eq!(
        broker.received(ME)[0].method(),
        ToClient::QueuePurgeOk(queue::PurgeOk { message_count: 1 })
    );
}

#[test]
fn passive_declare_with_an_empty_name_is_404() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let sent_frame = broker.call(
        ME,
        1,
        ToServer::QueueDeclare(queue::Declare {
            passive: true,
            ..declare("")
        }),
    );
    sent_frame.closes_channel(
        404,
        "NOT_FOUND - no queue '' in vhost '/'",
        queue::Declare::ID,
    );
}

#[test]
fn empty_name_without_a_declared_queue_is_404() {
    for method in [
        get("", true),
        ToServer::BasicConsume(consume("", "t")),
        ToServer::QueuePurge(queue::Purge {
            queue: "",
            no_wait: false,
        }),
        ToServer::QueueDelete(queue::Delete {
            queue: "",
            if_unused: false,
            if_empty: false,
            no_wait: false,
        }),
    ] {
        let id = method.method_id();
        TestBroker::new().call(ME, 1, method).closes_channel(
            404,
            "NOT_FOUND - no previously declared queue",
            id,
        );
    }
}

#[test]
fn methods_with_no_wait_have_no_answer() {
    let mut broker = TestBroker::new();
    broker.send(
        ME,
        1,
        ToServer::QueueDeclare(queue::Declare {
            no_wait: true,
            ..declare("q")
        }),
    );
    let bind = queue::Bind {
        queue: "q",
        exchange: "amq.fanout",
        routing_key: "",
        no_wait: true,
        arguments: NO_ARGUMENTS,
    };
    broker.send(ME, 1, ToServer::QueueBind(bind));
    broker.send(
        ME,
        1,
        ToServer::QueuePurge(queue::Purge {
            queue: "q",
            no_wait: true,
        }),
    );
    let delete = queue::Delete {
        queue: "q",
        if_unused: false,
        if_empty: false,
        no_wait: true,
    };
    broker.send(ME, 1, ToServer::QueueDelete(delete));
    assert_eq!(broker.received(ME), []);
    let sent_frame = broker.call(
        ME,
        1,
        ToServer::QueueDeclare(queue::Declare {
            passive: true,
            ..declare("q")
        }),
    );
    sent_frame.closes_channel(
        404,
        "NOT_FOUND - no queue 'q' in vhost '/'",
        queue::Declare::ID,
    );
}

#[test]
fn pipelined_methods_are_handled_in_order() {
    let mut broker = TestBroker::new();
    let mut bytes = std::vec![];
    ToServer::QueueDeclare(declare("q")).encode(1, &mut bytes);
    bytes.extend_from_slice(&publish_head("q", 0));
    get("q", true).encode(1, &mut bytes);
    ToServer::QueueDeclare(declare("q")).encode(1, &mut bytes);
    broker.send_bytes(ME, &bytes);
    let received = broker.received(ME);
    assert_eq!(received[0].method(), declare_ok("q", 0, 0));
    assert!(matches!(received[1].method(), ToClient::BasicGetOk(_)));
    assert_eq!(received[3].method(), declare_ok("q", 0, 0));
}

#[test]
fn exclusive_queue_is_locked_for_other_connections() {
    let mut broker = TestBroker::new();
    broker.call(ME, 1, exclusive("mine"));
    let text = "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue 'mine' in vhost '/'. It could be \
                originally declared on another connection or the exclusive property value does not match that of the \
                original declaration.";
    let text = &text[..text.len().min(255)];
    for method in [
        get("mine", true),
        ToServer::BasicConsume(consume("mine", "t")),
        ToServer::QueuePurge(queue::Purge {
            queue: "mine",
            no_wait: false,
        }),
        ToServer::QueueDeclare(queue::Declare {
            passive: true,
            ..declare("mine")
        }),
        ToServer::QueueDelete(queue::Delete {
            queue: "mine",
            if_unused: false,
            if_empty: false,
            no_wait: false,
        }),
    ] {
        let id = method.method_id();
        broker.call(OTHER, 1, method).closes_channel(405, text, id);
        broker.send(OTHER, 1, ToServer::ChannelCloseOk(channel::CloseOk));
        broker.open_channel(OTHER, 1);
    }
}

#[test]
fn close_ok_follows_the_deletion_of_exclusive_queues() {
    let mut broker = TestBroker::new();
    broker.call(ME, 1, exclusive("mine"));
    let sent_frame = broker.call(ME, 0, close_connection());
    assert_eq!(
        sent_frame.method(),
        ToClient::ConnectionCloseOk(connection::CloseOk)
    );
    assert!(broker.topology.queue("/", "mine").is_none());
    assert!(broker.is_closed(ME));
}

#[test]
fn connection_error_follows_the_deletion_of_exclusive_queues() {
    let mut broker = TestBroker::new();
    broker.call(ME, 1, exclusive("mine"));
    broker.metadata_answers(false);
    broker.send(ME, 0, exclusive("on channel 0"));
    assert!(broker.is_waiting(ME));
    assert!(broker.received(ME).is_empty());

    broker.metadata_answers(true);
    assert!(broker.topology.queue("/", "mine").is_none());
    assert!(matches!(
        broker.received(ME)[..],
        [ref frame] if matches!(frame.method(), ToClient::ConnectionClose(_))
    ));
}

#[test]
fn lost_connection_deletes_its_exclusive_queues() {
    let mut broker = TestBroker::new();
    broker.call(ME, 1, exclusive("mine"));
    broker.disconnect(ME);
    assert!(broker.topology.queue("/", "mine").is_none());
}

#[test]
fn connection_lost_before_declare_ok_leaves_no_exclusive_queue() {
    let mut broker = TestBroker::new();
    broker.metadata_answers(false);
    broker.send(ME, 1, exclusive("mine"));
    assert!(broker.is_waiting(ME));
    broker.disconnect(ME);
    broker.metadata_answers(true);
    assert!(broker.topology.queue("/", "mine").is_none());
}

#[test]
fn exclusive_queue_outlives_its_channel() {
    let mut broker = TestBroker::new();
    broker.call(ME, 1, exclusive("mine"));
    broker.call(ME, 1, close_channel());
    broker.open_channel(ME, 1);
    assert_eq!(broker.count(ME, "mine"), (0, 0));
}

#[test]
fn auto_delete_queue_is_deleted_after_its_last_consumer() {
    let mut broker = TestBroker::new();
    let auto_delete = queue::Declare {
        auto_delete: true,
        ..declare("q")
    };
    broker.call(ME, 1, ToServer::QueueDeclare(auto_delete));
    broker.get(ME, "q");
    broker.disconnect(ME);
    assert_eq!(
        broker.count(OTHER, "q"),
        (0, 0),
        "the queue never had a consumer"
    );
    broker.consume(OTHER, "q", "t");
    broker.call(OTHER, 1, cancel("t"));
    assert!(broker.topology.queue("/", "q").is_none());
}

/// Returns a broker with a consumer on the auto-delete queue `q`.
fn with_auto_delete_consumer() -> TestBroker {
    let mut broker = TestBroker::new();
    let auto_delete = queue::Declare {
        auto_delete: true,
        ..declare("q")
    };
    broker.call(ME, 1, ToServer::QueueDeclare(auto_delete));
    broker.consume(ME, "q", "t");
    broker
}

/// The client may declare the queue again as soon as its channel or connection is closed.
#[test]
fn auto_delete_queue_is_deleted_before_its_channel_or_connection_ends() {
    let unknown_queue = get("missing", true);
    for (number, last) in [
        (1, close_channel()),
        (0, close_connection()),
        (1, unknown_queue),
    ] {
        let mut broker = with_auto_delete_consumer();
        broker.receives_events(ME, false);
        broker.send(ME, number, last);
        assert!(broker.is_waiting(ME) && broker.received(ME).is_empty());
        broker.receives_events(ME, true);
        assert!(!broker.is_waiting(ME) && broker.received(ME).len() == 1);
        assert!(broker.topology.queue("/", "q").is_none());
    }
}

/// The log may have no space for the deletion.
#[test]
fn closing_waits_at_most_five_seconds_for_auto_delete_queues() {
    let channel_closed = ToClient::ChannelCloseOk(channel::CloseOk);
    let connection_closed = ToClient::ConnectionCloseOk(connection::CloseOk);
    for (number, last, answer) in [
        (1, close_channel(), channel_closed),
        (0, close_connection(), connection_closed),
    ] {
        let mut broker = with_auto_delete_consumer();
        broker.receives_events(ME, false);
        broker.send(ME, number, last);
        assert_eq!(broker.next_deadline(ME), Some(Instant(0)));
        broker.pass_millis(ME, 0);
        broker.pass_millis(ME, CLOSE_MILLIS - 1);
        assert!(broker.received(ME).is_empty() && !broker.is_closed(ME));
        broker.pass_millis(ME, 1);
        assert_eq!(broker.received(ME)[0].method(), answer);
        broker.pass_millis(ME, 1);
        assert_eq!(broker.is_closed(ME), number == 0);
    }
}

#[test]
fn delete_returns_the_message_count_and_ignores_missing_queues() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish(ME, "q", "a");
    for expected in [1, 0] {
        let delete = queue::Delete {
            queue: "q",
            if_unused: false,
            if_empty: false,
            no_wait: false,
        };
        let sent_frame = broker.call(ME, 1, ToServer::QueueDelete(delete));
        assert_eq!(
            sent_frame.method(),
            ToClient::QueueDeleteOk(queue::DeleteOk {
                message_count: expected
            })
        );
    }
}

#[test]
fn delete_checks_if_unused_and_if_empty() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish(OTHER, "q", "a");
    let if_empty = queue::Delete {
        queue: "q",
        if_unused: false,
        if_empty: true,
        no_wait: false,
    };
    let sent_frame = broker.call(OTHER, 1, ToServer::QueueDelete(if_empty));
    assert!(
        matches!(sent_frame.method(), ToClient::ChannelClose(close) if close.reply_code == 406),
        "{sent_frame:?}"
    );
    broker.consume(ME, "q", "t");
    let if_unused = queue::Delete {
        if_unused: true,
        if_empty: false,
        ..if_empty
    };
    let sent_frame = broker.call(ME, 1, ToServer::QueueDelete(if_unused));
    assert!(
        matches!(sent_frame.method(), ToClient::ChannelClose(close) if close.reply_code == 406),
        "{sent_frame:?}"
    );
    assert!(broker.topology.queue("/", "q").is_some());
}

#[test]
fn undecodable_arguments_are_541() {
    // A field `a` of type `U`. The specification contains this type, but RabbitMQ does not support
    // it.
    let arguments = Table::new(b"\x01aU\x00\x00");
    let methods = [
        ToServer::QueueDeclare(queue::Declare {
            arguments,
            ..declare("q")
        }),
        ToServer::BasicConsume(basic::Consume {
            arguments,
            ..consume("q", "t")
        }),
    ];
    for method in methods {
        let sent_frame = TestBroker::new().call(ME, 1, method);
        assert!(
            matches!(sent_frame.method(), ToClient::ConnectionClose(close) if close.reply_code == 541),
            "{sent_frame:?}"
        );
    }
}
