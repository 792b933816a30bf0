use std::vec::Vec;
use std::{format, vec};

use warren_amqp::{
    BasicProperties, Table, TableBuilder, ToClient, ToServer, basic, confirm, queue,
};
use warren_session::SessionOptions;

use super::test_broker::*;

fn ack(delivery_tag: u64, multiple: bool) -> ToClient<'static> {
    ToClient::BasicAck(basic::Ack {
        delivery_tag,
        multiple,
    })
}

fn nack(delivery_tag: u64, multiple: bool) -> ToClient<'static> {
    ToClient::BasicNack(basic::Nack {
        delivery_tag,
        multiple,
        requeue: false,
    })
}

/// Creates a broker with the durable queue `q`. Channel 1 has confirms.
fn with_confirms() -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.confirms(ME, 1);
    broker
}

#[test]
fn persistent_message_is_confirmed_after_its_commit() {
    let mut broker = with_confirms();
    broker.commits = false;
    broker.publish(ME, "q", "a");
    assert_eq!(broker.received(ME), []);
    broker.commit();
    assert_eq!(broker.received(ME)[0].method(), ack(1, false));
}

#[test]
fn quorum_queue_logs_transient_messages() {
    let mut broker = TestBroker::new();
    let arguments = TableBuilder::build(|table| {
        table.put("x-queue-type", "quorum");
    });
    let quorum = queue::Declare {
        durable: true,
        arguments: Table::new(&arguments),
        ..declare("quorum")
    };
    broker.call(ME, 1, ToServer::QueueDeclare(quorum));
    broker.confirms(ME, 1);
    broker.commits = false;
    broker.publish_with(ME, to_queue("quorum"), &BasicProperties::default(), "a");
    assert_eq!(broker.received(ME), []);
    broker.commit();
    assert_eq!(broker.received(ME)[0].method(), ack(1, false));
}

#[test]
fn transient_message_is_confirmed_immediately() {
    let mut broker = with_confirms();
    broker.call(ME, 1, ToServer::QueueDeclare(declare("transient")));
    broker.commits = false;
    broker.publish(ME, "transient", "a");
    assert_eq!(broker.received(ME)[0].method(), ack(1, false));
}

#[test]
fn confirms_of_a_batch_share_one_ack() {
    let mut broker = with_confirms();
    broker.commits = false;
    broker.publish_all(ME, "q", &["a", "b", "c"]);
    broker.commit();
    let received = broker.received(ME);
    assert_eq!((received.len(), received[0].method()), (1, ack(3, true)));
    broker.publish(ME, "q", "d");
    assert_eq!(broker.received(ME)[0].method(), ack(4, false));
}

#[test]
fn without_confirm_select_there_are_no_confirms() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish(ME, "q", "a");
    assert_eq!(broker.received(ME), []);
}

#[test]
fn confirm_select_starts_counting_once() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish(ME, "q", "uncounted");
    broker.confirms(ME, 1);
    broker.publish(ME, "q", "a");
    assert_eq!(broker.received(ME)[0].method(), ack(1, false));
    broker.confirms(ME, 1);
    broker.publish(ME, "q", "b");
    assert_eq!(broker.received(ME)[0].method(), ack(2, false));
}

#[test]
fn confirm_select_with_no_wait_has_no_answer() {
    let mut broker = TestBroker::new();
    broker.send(
        ME,
        1,
        ToServer::ConfirmSelect(confirm::Select { no_wait: true }),
    );
    assert_eq!(broker.received(ME), []);
    broker.publish(ME, "nowhere", "a");
    assert_eq!(broker.received(ME)[0].method(), ack(1, false));
}

#[test]
fn channels_count_publishes_separately() {
    let mut broker = with_confirms();
    broker.open_channel(ME, 2);
    broker.publish(ME, "q", "on channel 1");
    broker.received(ME);
    broker.confirms(ME, 2);
    let mut bytes = vec![];
    ToServer::BasicPublish(to_queue("q")).encode(2, &mut bytes);
    warren_amqp::content::encode_header(2, 0, &persistent(), &mut bytes);
    broker.send_bytes(ME, &bytes);
    let received = broker.received(ME);
    assert_eq!(
        (received[0].channel, received[0].method()),
        (2, ack(1, false))
    );
}

#[test]
fn unroutable_mandatory_message_is_returned_before_its_ack() {
    let mut broker = with_confirms();
    broker.publish_with(
        ME,
        basic::Publish {
            mandatory: true,
            ..to_queue("nowhere")
        },
        &persistent(),
        "lost",
    );
    let received = broker.received(ME);
    let returned = basic::Return {
        reply_code: 312,
        reply_text: "NO_ROUTE",
        exchange: "",
        routing_key: b"nowhere",
    };
    assert_eq!(received[0].method(), ToClient::BasicReturn(returned));
    assert_eq!(bodies(&messages(&received)), ["lost"]);
    assert_eq!(received[3].method(), ack(1, false));
}

#[test]
fn unroutable_message_is_confirmed() {
    let mut broker = with_confirms();
    broker.publish(ME, "nowhere", "lost");
    let received = broker.received(ME);
    assert_eq!((received.len(), received[0].method()), (1, ack(1, false)));
}

#[test]
fn routable_mandatory_message_is_not_returned() {
    let mut broker = with_confirms();
    broker.publish_with(
        ME,
        basic::Publish {
            mandatory: true,
            ..to_queue("q")
        },
        &persistent(),
        "a",
    );
    let received = broker.received(ME);
    assert_eq!((received.len(), received[0].method()), (1, ack(1, false)));
}

#[test]
fn message_to_several_queues_is_confirmed_once_by_all() {
    let mut broker = TestBroker::new();
    for number in 0..8 {
        let name = format!("q{number}");
        let declare = queue::Declare {
            durable: number % 2 == 0,
            ..declare(&name)
        };
        broker.call(ME, 1, ToServer::QueueDeclare(declare));
        let bind = queue::Bind {
            queue: &name,
            exchange: "amq.fanout",
            routing_key: "",
            no_wait: false,
            arguments: NO_ARGUMENTS,
        };
        assert_eq!(
            broker.call(ME, 1, ToServer::QueueBind(bind)).method(),
            ToClient::QueueBindOk(queue::BindOk)
        );
    }
    broker.confirms(ME, 1);
    for properties in [persistent(), BasicProperties::default()] {
        broker.commits = false;
        broker.publish_with(
            ME,
            basic::Publish {
                exchange: "amq.fanout",
                ..to_queue("")
            },
            &properties,
            "all",
        );
        let early = broker.received(ME).len();
        broker.commit();
        assert_eq!(early + broker.received(ME).len(), 1);
        assert!(
            early == 0 || properties.delivery_mode.is_none(),
            "persistent messages wait for the log"
        );
    }
    for number in 0..8 {
        assert_eq!(broker.count(ME, &format!("q{number}")), (2, 0));
    }
}

#[test]
fn message_to_a_deleted_queue_is_confirmed() {
    let mut broker = with_confirms();
    let delete = queue::Delete {
        queue: "q",
        if_unused: false,
        if_empty: false,
        no_wait: false,
    };
    let sent_frame = broker.call(OTHER, 1, ToServer::QueueDelete(delete));
    assert_eq!(
        sent_frame.method(),
        ToClient::QueueDeleteOk(queue::DeleteOk { message_count: 0 })
    );
    broker.publish(ME, "q", "a");
    assert_eq!(broker.received(ME)[0].method(), ack(1, false));
}

#[test]
fn only_a_mandatory_publish_of_the_node_needs_its_queue() {
    for (is_internal, mandatory, expected) in [
        (true, true, true),
        (true, false, false),
        (false, true, false),
    ] {
        let mut broker = with_confirms();
        let options = SessionOptions {
            is_internal,
            ..SessionOptions::default()
        };
        broker.reconnect_with(ME, options);
        broker.confirms(ME, 1);
        let publish = basic::Publish {
            mandatory,
            ..to_queue("q")
        };
        broker.publish_with(ME, publish, &persistent(), "a");
        assert_eq!(broker.batches[0].receipts[0].needs_queue, expected);
    }
}

#[test]
fn rejected_publishes_are_nacked_and_others_acked() {
    let mut broker = with_confirms();
    broker.commits = false;
    broker.publish_all(ME, "q", &["a", "b", "c", "d", "e"]);
    let first = broker.batches[0].receipts[0].first;
    broker.refuse(ME, 1, first + 2, 2);
    assert_eq!(broker.received(ME), [], "earlier publishes are unconfirmed");
    broker.commit();
    let received = broker.received(ME);
    assert_eq!(
        received.iter().map(SentFrame::method).collect::<Vec<_>>(),
        [ack(2, true), nack(4, true), ack(5, false)]
    );
}
