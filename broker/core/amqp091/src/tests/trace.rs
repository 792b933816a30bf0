//! Spans of traced messages.

use core::num::NonZeroU32;
use std::string::String;
use std::vec::Vec;
use std::{format, vec};

use warren_amqp::{BasicProperties, Table, TableBuilder, ToServer, basic, queue, tx};
use warren_model::{ConnectionId, Instant};
use warren_queue::Settlement;
use warren_session::limits::OPEN_SPANS;
use warren_session::{Client, SessionOptions, TraceEvent, TraceOutcome};

use super::test_broker::*;

const SAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const UNSAMPLED: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";

/// Creates a broker with the durable queue `q`. The first client traces one in `one_in` traces.
fn tracing(one_in: u32) -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    let session = broker.session(ME);
    let placeholder = Client::new(ConnectionId(0), Instant(0), SessionOptions::default());
    let client = core::mem::replace(&mut session.client, placeholder);
    session.client = client.with_tracing(NonZeroU32::new(one_in));
    broker
}

fn publish(broker: &mut TestBroker, traceparent: &str) {
    let headers = TableBuilder::build(|table| {
        table.put("traceparent", traceparent);
        table.put("tracestate", "vendor=1");
    });
    let headers = Some(Table::new(&headers));
    let properties = BasicProperties {
        headers,
        delivery_mode: Some(2),
        ..BasicProperties::default()
    };
    broker.publish_with(ME, to_queue("q"), &properties, "body");
}

/// Returns the trace events since the last call: `+` and the number of a started span, or the
/// outcome of an ended span.
fn take_events(broker: &mut TestBroker) -> Vec<String> {
    let tell = |event| match event {
        TraceEvent::Begun { span, message } => {
            assert_eq!(
                (
                    message.exchange.as_str(),
                    message.routing_key.as_str(),
                    message.body_bytes
                ),
                ("", "q", 4)
            );
            assert_eq!(
                message.context.trace_id,
                0x0af7_6519_16cd_43dd_8448_eb21_1c80_319c_u128.to_be_bytes()
            );
            assert_eq!(
                message.context.span_id,
                0xb7ad_6b71_6920_3331_u64.to_be_bytes()
            );
            assert_eq!(message.context.state, "vendor=1");
            format!(
                "+{span}{}",
                if message.queue.is_some() { " sent" } else { "" }
            )
        }
        TraceEvent::Ended { span, outcome } => match outcome {
            TraceOutcome::Settled(settlement) => format!("{span} {settlement:?}"),
            outcome => format!("{span} {outcome:?}"),
        },
        TraceEvent::Missed => String::from("missed"),
    };
    broker.clients[ME]
        .output
        .traces
        .drain(..)
        .map(tell)
        .collect()
}

#[test]
fn publish_span_ends_with_its_confirm() {
    let mut broker = tracing(1);
    publish(&mut broker, SAMPLED);
    assert_eq!(take_events(&mut broker), ["+1", "1 Accepted"]);
    broker.confirms(ME, 1);
    broker.commits = false;
    publish(&mut broker, SAMPLED);
    publish(&mut broker, SAMPLED);
    assert_eq!(take_events(&mut broker), ["+2", "+3"]);
    broker.commit();
    assert_eq!(take_events(&mut broker), ["2 Confirmed", "3 Confirmed"]);
}

#[test]
fn only_sampled_messages_are_traced() {
    let mut broker = tracing(1);
    publish(&mut broker, UNSAMPLED);
    publish(&mut broker, "nonsense");
    broker.publish(ME, "q", "body");
    assert_eq!(take_events(&mut broker), Vec::<String>::new());
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    publish(&mut broker, SAMPLED);
    assert_eq!(take_events(&mut broker), Vec::<String>::new());
}

#[test]
fn tracing_selects_one_in_n_traces() {
    // The last 64 bits of the trace id are 0x8448eb211c80319c, which is a multiple of 4, but not of
    // 3 or 8.
    for (one_in, followed) in [(1, true), (2, true), (4, true), (8, false), (3, false)] {
        let mut broker = tracing(one_in);
        publish(&mut broker, SAMPLED);
        assert_eq!(
            !take_events(&mut broker).is_empty(),
            followed,
            "one in {one_in}"
        );
    }
}

#[test]
fn delivery_span_ends_with_its_settlement() {
    let mut broker = tracing(1);
    broker.consume(ME, "q", "t");
    (0..5).for_each(|_| publish(&mut broker, SAMPLED));
    let told_first = take_events(&mut broker);
    let begun: Vec<_> = told_first
        .iter()
        .filter(|line| line.ends_with("sent"))
        .collect();
    assert_eq!(begun.len(), 5, "{told_first:?}");
    let spans: Vec<_> = begun
        .iter()
        .map(|line| line[1..].trim_end_matches(" sent"))
        .collect();
    broker.send(ME, 1, ack(2, false));
    assert_eq!(take_events(&mut broker), [format!("{} Ack", spans[1])]);
    broker.send(
        ME,
        1,
        ToServer::BasicNack(basic::Nack {
            delivery_tag: 3,
            multiple: true,
            requeue: false,
        }),
    );
    assert_eq!(
        take_events(&mut broker),
        [
            format!("{} Reject", spans[0]),
            format!("{} Reject", spans[2])
        ]
    );
    broker.send(ME, 1, ack(0, true));
    assert_eq!(
        take_events(&mut broker),
        [format!("{} Ack", spans[3]), format!("{} Ack", spans[4])]
    );
}

#[test]
fn get_span_ends_with_its_settlement() {
    let mut broker = tracing(1);
    publish(&mut broker, SAMPLED);
    publish(&mut broker, SAMPLED);
    take_events(&mut broker);
    broker.send(ME, 1, get("q", true));
    assert_eq!(take_events(&mut broker), ["+3 sent", "3 Sent"]);
    broker.send(ME, 1, get("q", false));
    assert_eq!(take_events(&mut broker), ["+4 sent"]);
    broker.send(
        ME,
        1,
        ToServer::BasicRecover(basic::Recover { requeue: true }),
    );
    assert_eq!(
        take_events(&mut broker),
        [format!("4 {:?}", Settlement::Requeue)]
    );
}

#[test]
fn open_spans_end_with_their_channel() {
    let mut broker = tracing(1);
    broker.confirms(ME, 1);
    broker.commits = false;
    publish(&mut broker, SAMPLED);
    assert_eq!(take_events(&mut broker), ["+1"]);
    broker.send(ME, 1, close_channel());
    assert_eq!(take_events(&mut broker), ["1 Abandoned"]);
}

#[test]
fn publish_span_in_a_transaction_ends_immediately() {
    let mut broker = tracing(1);
    broker.call(ME, 1, ToServer::TxSelect(tx::Select));
    publish(&mut broker, SAMPLED);
    assert_eq!(take_events(&mut broker), ["+1", "1 Accepted"]);
}

#[test]
fn delivery_span_in_a_transaction_ends_with_the_commit() {
    let mut broker = tracing(1);
    (0..2).for_each(|_| publish(&mut broker, SAMPLED));
    broker.call(ME, 1, ToServer::TxSelect(tx::Select));
    broker.consume(ME, "q", "t");
    let spans: Vec<_> = take_events(&mut broker)
        .into_iter()
        .filter_map(|line| Some(String::from(&line.strip_suffix(" sent")?[1..])))
        .collect();
    let ack_both = |broker: &mut TestBroker| broker.send(ME, 1, ack(2, true));
    ack_both(&mut broker);
    broker.call(ME, 1, ToServer::TxRollback(tx::Rollback));
    assert!(take_events(&mut broker).is_empty(), "rolled back");
    ack_both(&mut broker);
    assert!(take_events(&mut broker).is_empty(), "not committed yet");
    broker.call(ME, 1, ToServer::TxCommit(tx::Commit));
    assert_eq!(
        take_events(&mut broker),
        spans
            .iter()
            .map(|span| format!("{span} Ack"))
            .collect::<Vec<_>>()
    );
}

#[test]
fn unroutable_publish_span_has_its_outcome() {
    let mut broker = tracing(1);
    broker.send(
        ME,
        1,
        ToServer::QueueDelete(queue::Delete {
            queue: "q",
            if_unused: false,
            if_empty: false,
            no_wait: true,
        }),
    );
    publish(&mut broker, SAMPLED);
    assert_eq!(take_events(&mut broker), ["+1", "1 Unroutable"]);
}

#[test]
fn open_spans_are_limited() {
    let mut broker = tracing(1);
    broker.confirms(ME, 1);
    broker.commits = false;
    (0..OPEN_SPANS).for_each(|_| publish(&mut broker, SAMPLED));
    assert_eq!(take_events(&mut broker).len(), OPEN_SPANS);
    publish(&mut broker, SAMPLED);
    assert_eq!(take_events(&mut broker), vec!["missed"]);
    broker.commit();
    assert_eq!(
        take_events(&mut broker).len(),
        OPEN_SPANS,
        "all publishes are confirmed"
    );
    publish(&mut broker, SAMPLED);
    assert!(
        take_events(&mut broker)[0].starts_with('+'),
        "below the limit"
    );
}

#[test]
fn spans_belong_to_their_channel() {
    let mut broker = tracing(1);
    broker.open_channel(ME, 2);
    broker.confirms(ME, 1);
    broker.confirms(ME, 2);
    broker.commits = false;
    publish(&mut broker, SAMPLED);
    // This message is unroutable, so it is confirmed immediately.
    broker.publish_on(ME, 2, "nowhere", "body");
    assert!(
        broker
            .received(ME)
            .iter()
            .any(|sent_frame| sent_frame.channel == 2),
        "a confirm"
    );
    assert_eq!(take_events(&mut broker), ["+1"]);
    broker.commit();
    assert_eq!(take_events(&mut broker), ["1 Confirmed"]);
    publish(&mut broker, SAMPLED);
    take_events(&mut broker);
    for number in [1, 2] {
        broker.send(ME, number, get("q", false));
    }
    assert_eq!(take_events(&mut broker), ["+3 sent", "+4 sent"]);
    broker.send(ME, 2, ack(1, true));
    assert_eq!(take_events(&mut broker), ["4 Ack"]);
}

#[test]
fn open_spans_end_with_their_connection() {
    let mut broker = tracing(1);
    publish(&mut broker, SAMPLED);
    broker.send(ME, 1, get("q", false));
    take_events(&mut broker);
    let client = &mut broker.clients[ME];
    client.session.disconnect(&mut client.output);
    assert_eq!(take_events(&mut broker), ["2 Abandoned"]);
}

#[test]
fn rejected_publish_span_has_its_outcome() {
    let mut broker = tracing(1);
    let arguments = TableBuilder::build(|table| {
        table.put("x-max-length", 0);
        table.put("x-overflow", "reject-publish");
    });
    let full = queue::Declare {
        arguments: Table::new(&arguments),
        ..declare("full")
    };
    broker.call(ME, 1, ToServer::QueueDeclare(full));
    broker.confirms(ME, 1);
    let headers = TableBuilder::build(|table| {
        table.put("traceparent", SAMPLED);
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..BasicProperties::default()
    };
    broker.publish_with(ME, to_queue("full"), &properties, "body");
    let told = core::mem::take(&mut broker.clients[ME].output.traces);
    assert_eq!(
        told[1],
        TraceEvent::Ended {
            span: 1,
            outcome: TraceOutcome::Refused
        }
    );
}

#[test]
fn span_hides_the_reply_key() {
    const KEY: &str = "amq.rabbitmq.reply-to.canary";
    let mut broker = tracing(1);
    let bind = queue::Bind {
        queue: "q",
        exchange: "amq.fanout",
        routing_key: "",
        no_wait: false,
        arguments: NO_ARGUMENTS,
    };
    broker.call(ME, 1, ToServer::QueueBind(bind));
    let headers = TableBuilder::build(|table| {
        table.put("traceparent", SAMPLED);
    });
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..BasicProperties::default()
    };
    broker.publish_with(ME, to_queue(KEY), &properties, "body");
    broker.publish_with(
        ME,
        basic::Publish {
            exchange: "amq.fanout",
            ..to_queue(KEY)
        },
        &properties,
        "body",
    );
    broker.send(ME, 1, get("q", true));
    let told = core::mem::take(&mut broker.clients[ME].output.traces);
    let keys = told.iter().filter_map(|event| match event {
        TraceEvent::Begun { message, .. } => Some(message.routing_key.as_str()),
        _ => None,
    });
    assert_eq!(keys.collect::<Vec<_>>(), ["amq.rabbitmq.reply-to"; 3]);
}

#[test]
fn unsettled_deliveries_do_not_limit_publish_spans() {
    let mut broker = tracing(1);
    broker.consume(ME, "q", "t");
    (0..=OPEN_SPANS).for_each(|_| publish(&mut broker, SAMPLED));
    let told_first = take_events(&mut broker);
    assert_eq!(
        told_first
            .iter()
            .filter(|line| line.ends_with("sent"))
            .count(),
        OPEN_SPANS
    );
    assert_eq!(
        told_first.iter().filter(|line| *line == "missed").count(),
        1
    );
    assert_eq!(
        told_first
            .iter()
            .filter(|line| line.ends_with("Accepted"))
            .count(),
        OPEN_SPANS + 1
    );
}
