//! Consumers and `basic.get`.

use std::format;
use std::string::{String, ToString};
use std::vec::Vec;

use warren_amqp::{Table, TableBuilder, ToClient, ToServer, Value, basic, queue};
use warren_queue::Event;
use warren_queue::limits::DELIVERY_CREDIT_MESSAGES;
use warren_session::limits::{CONSUMERS_PER_CHANNEL, CONSUMERS_PER_CONNECTION};

use super::test_broker::*;

fn cancel_ok(consumer_tag: &str) -> ToClient<'_> {
    ToClient::BasicCancelOk(basic::CancelOk { consumer_tag })
}

fn with_queue() -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker
}

fn delete(name: &str) -> ToServer<'_> {
    ToServer::QueueDelete(queue::Delete {
        queue: name,
        if_unused: false,
        if_empty: false,
        no_wait: false,
    })
}

#[test]
fn consume_ok_precedes_the_first_delivery() {
    let mut broker = with_queue();
    broker.publish(ME, "q", "a");
    assert_eq!(
        broker.consume(ME, "q", "mine"),
        [Message {
            tag: 1,
            redelivered: false,
            body: "a".into()
        }]
    );
}

#[test]
fn empty_consumer_tag_is_generated() {
    let mut broker = with_queue();
    let mut tags = [(); 2].map(|()| {
        let sent_frame = broker.call(ME, 1, ToServer::BasicConsume(consume("q", "")));
        match sent_frame.method() {
            ToClient::BasicConsumeOk(ok) => ok.consumer_tag.to_string(),
            other => panic!("{other:?}"),
        }
    });
    tags.sort();
    assert!(
        tags.iter()
            .all(|tag| tag.starts_with("amq.ctag-") && tag.len() == 31),
        "{tags:?}"
    );
    assert_ne!(tags[0], tags[1]);
}

#[test]
fn consume_with_no_wait_has_no_answer() {
    let mut broker = with_queue();
    broker.publish(ME, "q", "a");
    broker.send(
        ME,
        1,
        ToServer::BasicConsume(basic::Consume {
            no_wait: true,
            ..consume("q", "t")
        }),
    );
    let received = broker.received(ME);
    assert!(
        matches!(received[0].method(), ToClient::BasicDeliver(deliver) if deliver.consumer_tag == "t")
    );
}

#[test]
fn duplicate_consumer_tag_is_530() {
    let mut broker = with_queue();
    broker.consume(ME, "q", "t");
    broker.open_channel(ME, 2);
    let on_another_channel = broker.call(ME, 2, ToServer::BasicConsume(consume("q", "t")));
    assert!(matches!(
        on_another_channel.method(),
        ToClient::BasicConsumeOk(_)
    ));
    let sent_frame = broker.call(
        ME,
        1,
        ToServer::BasicConsume(consume("there is no such queue", "t")),
    );
    sent_frame.closes_connection(
        530,
        "NOT_ALLOWED - attempt to reuse consumer tag 't'",
        basic::Consume::ID,
    );
}

/// Starts `times` consumers on a channel without waiting. Returns the error that closes the
/// channel, if any.
fn consume_often(broker: &mut TestBroker, number: u16, times: usize) -> Option<(u16, String)> {
    let tags: Vec<_> = (0..times).map(|time| format!("{times}-{time}")).collect();
    for (index, tags) in tags.chunks(50).enumerate() {
        let queue = format!("q{}", index % 20);
        broker.queue(OTHER, &queue);
        let mut bytes = Vec::new();
        for tag in tags {
            let consume = basic::Consume {
                no_wait: true,
                ..consume(&queue, tag)
            };
            ToServer::BasicConsume(consume).encode(number, &mut bytes);
        }
        broker.send_bytes(ME, &bytes);
    }
    match broker.received(ME).first()?.method() {
        ToClient::ChannelClose(close) => Some((close.reply_code, close.reply_text.to_string())),
        other => panic!("{other:?}"),
    }
}

#[test]
fn consumers_are_limited_per_channel_and_connection() {
    let mut broker = TestBroker::new();
    assert_eq!(consume_often(&mut broker, 1, CONSUMERS_PER_CHANNEL), None);
    broker.open_channel(ME, 2);
    assert_eq!(
        consume_often(&mut broker, 2, 1),
        None,
        "the limit applies to the channel"
    );
    let text = "PRECONDITION_FAILED - consumer limit per channel of 10000 reached";
    assert_eq!(
        consume_often(&mut broker, 1, 1),
        Some((406, String::from(text)))
    );
    let mut left = CONSUMERS_PER_CONNECTION - 1;
    for number in 3.. {
        broker.open_channel(ME, number);
        let times = left.min(CONSUMERS_PER_CHANNEL);
        assert_eq!(consume_often(&mut broker, number, times), None);
        left -= times;
        if left == 0 {
            break;
        }
    }
    let text = "PRECONDITION_FAILED - consumer limit per connection of 65536 reached";
    broker.open_channel(ME, 100);
    assert_eq!(
        consume_often(&mut broker, 100, 1),
        Some((406, String::from(text)))
    );
}

#[test]
fn cancelled_tag_can_be_reused() {
    let mut broker = with_queue();
    broker.consume(ME, "q", "t");
    assert_eq!(broker.call(ME, 1, cancel("t")).method(), cancel_ok("t"));
    assert_eq!(broker.count(ME, "q"), (0, 0));
    broker.consume(ME, "q", "t");
}

#[test]
fn cancelling_an_unknown_tag_succeeds() {
    let mut broker = TestBroker::new();
    assert_eq!(
        broker.call(ME, 1, cancel("nobody")).method(),
        cancel_ok("nobody")
    );
}

#[test]
fn messages_of_a_cancelled_consumer_stay_with_its_channel() {
    let mut broker = with_queue();
    broker.publish(ME, "q", "a");
    broker.consume(ME, "q", "t");
    broker.call(ME, 1, cancel("t"));
    assert_eq!(broker.count(OTHER, "q"), (0, 0));
    broker.send(ME, 1, ack(1, false));
    broker.disconnect(ME);
    assert_eq!(broker.count(OTHER, "q"), (0, 0));
}

#[test]
fn cancelled_consumers_count_as_memory_while_they_hold_messages() {
    let mut broker = with_queue();
    for _ in 0..100 {
        broker.publish(ME, "q", "a");
        broker.consume(ME, "q", "t");
        broker.call(ME, 1, cancel("t"));
    }
    assert!(broker.session(ME).client.unacked_memory_bytes() > 100 * 800);
    broker.send(ME, 1, ack(100, true));
    assert!(broker.session(ME).client.unacked_memory_bytes() < 100 * 100);
}

#[test]
fn each_queue_of_basic_get_counts_as_memory_once() {
    let mut broker = with_queue();
    let names: Vec<_> = (0..10).map(|number| format!("q{number}")).collect();
    for name in &names {
        broker.queue(ME, name);
    }
    for name in names.iter().cycle().take(100) {
        broker.publish(ME, name, "a");
        broker.get(ME, name);
    }
    let bytes = broker.session(ME).client.unacked_memory_bytes();
    assert!((10 * 850..20 * 850).contains(&bytes), "{bytes}");
}

#[test]
fn cancel_is_answered_for_its_own_consumer() {
    let mut broker = with_queue();
    broker.consume(ME, "q", "stays");
    broker.open_channel(ME, 2);
    broker.call(
        ME,
        2,
        ToServer::BasicConsume(consume("q", "goes with its channel")),
    );
    // The shard receives the end of channel 2 and the cancellation on channel 1 together.
    broker.commits = false;
    broker.publish(ME, "q", "keeps the shard waiting");
    broker.call(ME, 2, close_channel());
    broker.send(ME, 1, cancel("stays"));
    broker.receives_events(ME, false);
    broker.commit();
    broker.receives_events(ME, true);
    let received = broker.received(ME);
    assert_eq!(
        received.last().map(SentFrame::method),
        Some(cancel_ok("stays"))
    );
    let delivered = broker.consume(ME, "q", "stays");
    assert_eq!(
        bodies(&delivered),
        ["keeps the shard waiting"],
        "the tag can be reused"
    );
}

#[test]
fn exclusive_consumer_excludes_others() {
    let exclusive = |tag| {
        ToServer::BasicConsume(basic::Consume {
            exclusive: true,
            ..consume("q", tag)
        })
    };
    let text = "ACCESS_REFUSED - queue 'q' in vhost '/' in exclusive use";
    let mut broker = with_queue();
    broker.consume(ME, "q", "first");
    broker
        .call(OTHER, 1, exclusive("second"))
        .closes_channel(403, text, basic::Consume::ID);
    let mut broker = with_queue();
    assert!(matches!(
        broker.call(ME, 1, exclusive("first")).method(),
        ToClient::BasicConsumeOk(_)
    ));
    let sent_frame = broker.call(OTHER, 1, ToServer::BasicConsume(consume("q", "second")));
    sent_frame.closes_channel(403, text, basic::Consume::ID);
}

#[test]
fn prefetch_applies_to_each_later_consumer() {
    let mut broker = with_queue();
    broker.consume(ME, "q", "unlimited");
    broker.call(ME, 1, cancel("unlimited"));
    let qos = basic::Qos {
        prefetch_size: 0,
        prefetch_count: 2,
        global: false,
    };
    assert_eq!(
        broker.call(ME, 1, ToServer::BasicQos(qos)).method(),
        ToClient::BasicQosOk(basic::QosOk)
    );
    (0..6).for_each(|number| broker.publish(ME, "q", &format!("{number}")));
    assert_eq!(broker.consume(ME, "q", "first").len(), 2);
    assert_eq!(broker.consume(ME, "q", "second").len(), 2);
    broker.send(ME, 1, ack(1, false));
    assert_eq!(bodies(&messages(&broker.received(ME))), ["4"]);
}

#[test]
fn slow_client_gets_no_more_than_the_delivery_credit() {
    let mut broker = with_queue();
    let window = DELIVERY_CREDIT_MESSAGES as usize;
    (0..2 * window).for_each(|_| broker.publish(OTHER, "q", "x"));
    broker.send(
        ME,
        1,
        ToServer::BasicConsume(basic::Consume {
            no_ack: true,
            ..consume("q", "t")
        }),
    );
    assert_eq!(broker.count(OTHER, "q").0 as usize, window);
    assert_eq!(messages(&broker.received(ME)).len(), window);
    assert_eq!(
        messages(&broker.received(ME)).len(),
        window,
        "flushed deliveries are replaced"
    );
}

#[test]
fn client_holds_few_messages_while_memory_is_low() {
    let mut broker = with_queue();
    let window = DELIVERY_CREDIT_MESSAGES as usize;
    (0..4 * window).for_each(|_| broker.publish(OTHER, "q", "x"));
    broker.set_memory_low(ME);
    let mut held = broker.consume(ME, "q", "t").len();
    (0..4).for_each(|_| held += messages(&broker.received(ME)).len());
    assert_eq!(held, 2 * window);
    broker.send(ME, 1, ack(window as u64, true));
    broker.received(ME);
    assert_eq!(messages(&broker.received(ME)).len(), window);
}

#[test]
fn get_returns_the_number_of_remaining_messages() {
    let mut broker = with_queue();
    broker.publish_all(ME, "q", &["a", "b"]);
    broker.send(ME, 1, get("q", true));
    let received = broker.received(ME);
    let got = basic::GetOk {
        delivery_tag: 1,
        redelivered: false,
        exchange: "",
        routing_key: b"q",
        message_count: 1,
    };
    assert_eq!(received[0].method(), ToClient::BasicGetOk(got));
    assert_eq!(broker.get(ME, "q").unwrap().body, "b");
    let empty = broker.call(ME, 1, get("q", true));
    assert_eq!(empty.method(), ToClient::BasicGetEmpty(basic::GetEmpty));
}

#[test]
fn consuming_from_a_missing_queue_is_404() {
    let mut broker = TestBroker::new();
    let sent_frame = broker.call(ME, 1, ToServer::BasicConsume(consume("q", "t")));
    sent_frame.closes_channel(
        404,
        "NOT_FOUND - no queue 'q' in vhost '/'",
        basic::Consume::ID,
    );
}

#[test]
fn deleted_queue_sends_basic_cancel_with_the_capability() {
    let mut broker = with_queue();
    broker.consume(ME, "q", "t");
    broker.call(OTHER, 1, delete("q"));
    let received = broker.received(ME);
    let notice = basic::Cancel {
        consumer_tag: "t",
        no_wait: true,
    };
    assert_eq!(
        received.iter().map(SentFrame::method).collect::<Vec<_>>(),
        [ToClient::BasicCancel(notice)]
    );
    broker.queue(ME, "q");
    broker.consume(ME, "q", "t");
}

#[test]
fn delete_ok_precedes_basic_cancel() {
    let mut broker = with_queue();
    broker.consume(ME, "q", "here");
    broker.open_channel(ME, 2);
    broker.call(ME, 2, ToServer::BasicConsume(consume("q", "elsewhere")));
    // The shard cancels the consumers before the metadata has completed the deletion.
    broker.metadata_answers(false);
    broker.send(ME, 1, delete("q"));
    for serial in [1, 2] {
        let key = broker.key(ME, serial);
        broker.handle_event(ME, "q", Event::ConsumerCancelled(key));
    }
    broker.metadata_answers(true);
    let received = broker.received(ME);
    let notice = |consumer_tag| {
        ToClient::BasicCancel(basic::Cancel {
            consumer_tag,
            no_wait: true,
        })
    };
    let ok = ToClient::QueueDeleteOk(queue::DeleteOk { message_count: 0 });
    let on = |channel| {
        received
            .iter()
            .filter(|sent_frame| sent_frame.channel == channel)
            .map(SentFrame::method)
            .collect::<Vec<_>>()
    };
    assert_eq!(on(1), [ok, notice("here")]);
    assert_eq!(on(2), [notice("elsewhere")]);
}

#[test]
fn deleted_queue_sends_no_basic_cancel_without_the_capability() {
    let mut broker = TestBroker::empty();
    broker.connect();
    broker.connect();
    broker.log_in_with(ME, &[], 0);
    broker.log_in(OTHER);
    broker.open_channel(ME, 1);
    broker.open_channel(OTHER, 1);
    broker.queue(ME, "q");
    broker.consume(ME, "q", "t");
    broker.call(OTHER, 1, delete("q"));
    assert_eq!(broker.received(ME), []);
}

#[test]
fn closed_channel_removes_its_consumers() {
    let mut broker = with_queue();
    broker.consume(ME, "q", "t");
    broker.call(ME, 1, close_channel());
    assert_eq!(broker.count(OTHER, "q"), (0, 0));
}

#[test]
fn closing_channel_does_not_get_its_messages_again() {
    let mut broker = with_queue();
    broker.publish(ME, "q", "a");
    broker.consume(ME, "q", "t");
    // The cancellation waits for the log, but the requeued messages do not.
    broker.commits = false;
    broker.publish(OTHER, "q", "b");
    broker.call(ME, 1, close_channel());
    broker.commit();
    let delivered = broker.consume(OTHER, "q", "t");
    let expected = [("a", true), ("b", false)].into_iter().zip(1..);
    let expected = expected.map(|((body, redelivered), tag)| Message {
        tag,
        redelivered,
        body: body.into(),
    });
    assert_eq!(delivered, expected.collect::<Vec<_>>());
}

#[test]
fn unknown_arguments_are_ignored_and_misplaced_ones_rejected() {
    let table = |name: &str| {
        TableBuilder::build(|table| {
            table.put(name, 1);
        })
    };
    let mut broker = with_queue();
    for (name, tag) in [("x-unknown", "t"), ("x-priority", "u")] {
        let table = table(name);
        let arguments = Table::new(&table);
        let sent_frame = broker.call(
            ME,
            1,
            ToServer::BasicConsume(basic::Consume {
                arguments,
                ..consume("q", tag)
            }),
        );
        assert!(
            matches!(sent_frame.method(), ToClient::BasicConsumeOk(_)),
            "{name}"
        );
    }
    let table = table("x-stream-offset");
    let arguments = Table::new(&table);
    let sent_frame = broker.call(
        ME,
        1,
        ToServer::BasicConsume(basic::Consume {
            arguments,
            ..consume("q", "v")
        }),
    );
    let text = "PRECONDITION_FAILED - invalid arg 'x-stream-offset' for queue 'q' in vhost '/' of queue type \
                rabbit_classic_queue";
    sent_frame.closes_channel(406, text, basic::Consume::ID);
}

#[test]
fn no_ack_consumer_is_told_which_setting_requires_acknowledgements() {
    let key = Value::from("routing-key");
    let limit = Value::I32(5);
    for (name, value, setting) in [
        ("x-ordering-key", key, "an ordering-key"),
        ("x-max-unacked", limit, "a max-unacked limit"),
        (
            "x-max-unacked-per-key",
            limit,
            "a max-unacked-per-key limit",
        ),
    ] {
        let arguments = TableBuilder::build(|table| {
            table.put("x-fairness-key", key).put(name, value);
        });
        let declare = queue::Declare {
            durable: true,
            arguments: Table::new(&arguments),
            ..declare("q")
        };
        let mut broker = TestBroker::new();
        broker.call(ME, 1, ToServer::QueueDeclare(declare));
        let consume = basic::Consume {
            no_ack: true,
            ..consume("q", "t")
        };
        let text = format!(
            "PRECONDITION_FAILED - queue 'q' in vhost '/' has {setting}, which requires acknowledgements: consume with no_ack=false"
        );
        let sent_frame = broker.call(ME, 1, ToServer::BasicConsume(consume));
        sent_frame.closes_channel(406, &text, basic::Consume::ID);
    }
}

/// Declares `name` with these arguments, next to the queue `dead`, and consumes it with
/// `x-require-dead-letters`. Returns the reply text if the consumer is refused.
fn refusal_of_worker(name: &str, arguments: &[(&str, Value<'_>)]) -> Option<String> {
    let mut broker = TestBroker::new();
    broker.queue(ME, "dead");
    let bind = queue::Bind {
        queue: "dead",
        exchange: "amq.direct",
        routing_key: "bound",
        no_wait: false,
        arguments: Table::EMPTY,
    };
    broker.call(ME, 1, ToServer::QueueBind(bind));
    let arguments = TableBuilder::build(|table| {
        for (name, value) in arguments {
            table.put(name, *value);
        }
    });
    let declare = queue::Declare {
        durable: true,
        arguments: Table::new(&arguments),
        ..declare(name)
    };
    broker.call(ME, 1, ToServer::QueueDeclare(declare));
    let arguments = TableBuilder::build(|table| {
        table.put("x-require-dead-letters", true);
    });
    let consume = basic::Consume {
        arguments: Table::new(&arguments),
        ..consume(name, "t")
    };
    match broker.call(ME, 1, ToServer::BasicConsume(consume)).method() {
        ToClient::BasicConsumeOk(_) => None,
        ToClient::ChannelClose(close) if close.reply_code == 406 => Some(close.reply_text.into()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn worker_is_refused_unless_failing_messages_reach_a_dead_letter_queue() {
    const FIX: &str = "`deadLetters: {after: 5}` or `warren create queue --attempts 5`";
    const NO_TARGET: Option<&str> = Some("leads to no other queue");
    let quorum = ("x-queue-type", Value::from("quorum"));
    let unlimited = ("x-delivery-limit", Value::I32(-1));
    let exchange = |name| ("x-dead-letter-exchange", Value::from(name));
    let key = |key| ("x-dead-letter-routing-key", Value::from(key));
    let long_name = "é".repeat(127);
    for name in ["q", &long_name] {
        let cases: [(&[_], _); 9] = [
            (&[quorum, exchange(""), key("dead")], None),
            (&[quorum, exchange("amq.direct"), key("bound")], None),
            (&[exchange(""), key("dead")], Some("not a quorum queue")),
            (
                &[quorum, unlimited, exchange(""), key("dead")],
                Some("no delivery limit"),
            ),
            (&[quorum], Some("no dead-letter exchange")),
            (&[quorum, exchange("missing")], NO_TARGET),
            (&[quorum, exchange("amq.direct"), key("unbound")], NO_TARGET),
            (&[quorum, exchange(""), key(name)], NO_TARGET),
            (&[quorum, exchange("")], NO_TARGET),
        ];
        for (arguments, reason) in cases {
            match (refusal_of_worker(name, arguments), reason) {
                (None, None) => {}
                (Some(text), Some(reason)) if text.contains(reason) && text.ends_with(FIX) => {}
                (refusal, _) => panic!("{arguments:?}: {refusal:?}"),
            }
        }
    }
}
