//! `basic.ack`, `basic.nack`, `basic.reject` and `basic.recover`.

use std::format;
use std::string::String;
use std::vec::Vec;

use warren_amqp::{Failure, ToClient, ToServer, basic, job, tx};
use warren_queue::Settlement;

use super::test_broker::*;

fn nack(delivery_tag: u64, multiple: bool, requeue: bool) -> ToServer<'static> {
    ToServer::BasicNack(basic::Nack {
        delivery_tag,
        multiple,
        requeue,
    })
}

/// Creates a broker whose client has received the messages a, b, c and d of the queue `q`, with the
/// tags 1 to 4. The consumer is cancelled.
fn with_unacked_messages() -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_all(ME, "q", &["a", "b", "c", "d"]);
    assert_eq!(broker.consume(ME, "q", "t").len(), 4);
    broker.send(
        ME,
        1,
        ToServer::BasicCancel(basic::Cancel {
            consumer_tag: "t",
            no_wait: true,
        }),
    );
    broker
}

/// Disconnects the first client and returns the messages that the queue then delivers.
fn remaining(broker: &mut TestBroker) -> Vec<String> {
    broker.disconnect(ME);
    broker
        .consume(OTHER, "q", "t")
        .into_iter()
        .map(|message| message.body)
        .collect()
}

#[track_caller]
fn refused(broker: &mut TestBroker, method: ToServer<'_>, tag: u64) {
    let id = method.method_id();
    let text = format!("PRECONDITION_FAILED - unknown delivery tag {tag}");
    broker.call(ME, 1, method).closes_channel(406, &text, id);
}

#[test]
fn acknowledged_message_is_deleted() {
    let mut broker = with_unacked_messages();
    broker.send(ME, 1, ack(2, false));
    assert_eq!(remaining(&mut broker), ["a", "c", "d"]);
}

#[test]
fn multiple_acknowledges_up_to_the_tag() {
    let mut broker = with_unacked_messages();
    broker.send(ME, 1, ack(3, true));
    assert_eq!(remaining(&mut broker), ["d"]);
}

#[test]
fn multiple_with_tag_0_acknowledges_all() {
    let mut broker = with_unacked_messages();
    broker.send(ME, 1, ack(0, true));
    assert!(remaining(&mut broker).is_empty());
}

#[test]
fn tag_0_is_valid_only_with_multiple() {
    let mut broker = TestBroker::new();
    broker.send(ME, 1, ack(0, true));
    assert_eq!(broker.received(ME), []);
    refused(&mut broker, ack(0, false), 0);
}

#[test]
fn unknown_tag_is_406() {
    for method in [
        ack(5, false),
        ack(5, true),
        nack(5, false, true),
        nack(5, true, false),
    ] {
        refused(&mut with_unacked_messages(), method, 5);
    }
    let reject = ToServer::BasicReject(basic::Reject {
        delivery_tag: 5,
        requeue: true,
    });
    refused(&mut with_unacked_messages(), reject, 5);
}

#[test]
fn tag_can_be_acknowledged_once() {
    let mut broker = with_unacked_messages();
    broker.send(ME, 1, ack(1, false));
    refused(&mut broker, ack(1, false), 1);
}

#[test]
fn tags_belong_to_their_channel() {
    let mut broker = with_unacked_messages();
    broker.open_channel(ME, 2);
    let sent_frame = broker.call(ME, 2, ack(1, false));
    sent_frame.closes_channel(
        406,
        "PRECONDITION_FAILED - unknown delivery tag 1",
        basic::Ack::ID,
    );
    assert_eq!(remaining(&mut broker), ["a", "b", "c", "d"]);
}

#[test]
fn nack_with_requeue_restores_the_order() {
    let mut broker = with_unacked_messages();
    broker.send(ME, 1, nack(3, false, true));
    broker.send(ME, 1, nack(1, false, true));
    let delivered = broker.consume(OTHER, "q", "t");
    assert_eq!(bodies(&delivered), ["a", "c"]);
    assert!(delivered.iter().all(|message| message.redelivered));
}

#[test]
fn nack_without_requeue_deletes() {
    let mut broker = with_unacked_messages();
    broker.send(ME, 1, nack(2, true, false));
    assert_eq!(remaining(&mut broker), ["c", "d"]);
}

#[test]
fn reject_affects_one_message() {
    let mut broker = with_unacked_messages();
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
        ToServer::BasicReject(basic::Reject {
            delivery_tag: 3,
            requeue: true,
        }),
    );
    assert_eq!(bodies(&broker.consume(OTHER, "q", "t")), ["c"]);
    broker.send(OTHER, 1, ack(1, false));
    broker.send(
        OTHER,
        1,
        ToServer::BasicCancel(basic::Cancel {
            consumer_tag: "t",
            no_wait: true,
        }),
    );
    assert_eq!(remaining(&mut broker), ["a", "d"]);
}

#[test]
fn recover_redelivers_all_messages() {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    broker.publish_all(ME, "q", &["a", "b"]);
    broker.consume(ME, "q", "t");
    broker.send(
        ME,
        1,
        ToServer::BasicRecover(basic::Recover { requeue: true }),
    );
    let received = broker.received(ME);
    assert_eq!(
        received[0].method(),
        ToClient::BasicRecoverOk(basic::RecoverOk)
    );
    let again = ["a", "b"].map(Into::into).into_iter().zip(3..);
    let again: Vec<_> = again
        .map(|(body, tag)| Message {
            tag,
            redelivered: true,
            body,
        })
        .collect();
    assert_eq!(messages(&received), again);
    refused(&mut broker, ack(1, false), 1);
}

#[test]
fn recover_async_has_no_answer() {
    let mut broker = TestBroker::new();
    broker.send(
        ME,
        1,
        ToServer::BasicRecoverAsync(basic::RecoverAsync { requeue: true }),
    );
    assert_eq!(broker.received(ME), []);
}

#[test]
fn failed_and_requeued_messages_are_settled_differently() {
    for (method, settlement) in [
        (nack(1, false, true), Settlement::Nack),
        (nack(1, false, false), Settlement::Reject),
        (
            ToServer::BasicReject(basic::Reject {
                delivery_tag: 1,
                requeue: true,
            }),
            Settlement::Fail,
        ),
        (
            ToServer::BasicReject(basic::Reject {
                delivery_tag: 1,
                requeue: false,
            }),
            Settlement::Reject,
        ),
        (ack(1, false), Settlement::Ack),
    ] {
        let mut broker = with_unacked_messages();
        broker.take_shard_inputs();
        broker.send(ME, 1, method);
        assert_eq!(broker.settled(), [(settlement, 1)]);
        broker.send(
            ME,
            1,
            ToServer::BasicRecoverAsync(basic::RecoverAsync { requeue: true }),
        );
        assert_eq!(broker.settled(), [(Settlement::Requeue, 3)]);
    }
}

#[test]
fn job_outcomes_reach_the_queue_directly_or_with_the_commit() {
    let failure = Failure::ExitCode(3);
    let unknown = job::Fail {
        cause: u8::MAX,
        ..failure.method(2, true)
    };
    let release = job::Release { delivery_tag: 2 };
    for (method, settlement) in [
        (
            ToServer::JobFail(failure.method(2, true)),
            Settlement::FailWith(failure),
        ),
        (
            ToServer::JobFail(failure.method(2, false)),
            Settlement::RejectWith(failure),
        ),
        (ToServer::JobFail(unknown), Settlement::Fail),
        (ToServer::JobRelease(release), Settlement::Requeue),
    ] {
        let mut broker = with_unacked_messages();
        broker.take_shard_inputs();
        broker.send(ME, 1, method);
        assert_eq!(broker.settled(), [(settlement, 1)]);
        refused(&mut broker, method, 2);

        let mut broker = with_unacked_messages();
        broker.call(ME, 1, ToServer::TxSelect(tx::Select));
        broker.take_shard_inputs();
        broker.send(ME, 1, method);
        assert_eq!(broker.settled(), []);
        broker.call(ME, 1, ToServer::TxCommit(tx::Commit));
        assert_eq!(broker.settled(), [(settlement, 1)]);
    }
}

#[test]
fn messages_of_a_closed_channel_count_as_failed() {
    let mut broker = with_unacked_messages();
    broker.take_shard_inputs();
    broker.call(ME, 1, close_channel());
    assert_eq!(broker.settled(), [(Settlement::Fail, 4)]);
}
