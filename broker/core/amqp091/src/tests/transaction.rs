//! `tx.select`, `tx.commit`, `tx.rollback`.

use warren_amqp::{ToClient, ToServer, basic, channel, confirm, tx};
use warren_queue::limits::MESSAGE_BYTES;
use warren_session::limits::TRANSACTION_BYTES;

use super::test_broker::*;

const SELECT: ToServer<'static> = ToServer::TxSelect(tx::Select);
const COMMIT: ToServer<'static> = ToServer::TxCommit(tx::Commit);
const ROLLBACK: ToServer<'static> = ToServer::TxRollback(tx::Rollback);
const COMMIT_OK: ToClient<'static> = ToClient::TxCommitOk(tx::CommitOk);

/// Creates a broker with the durable queue `q`. Channel 1 of [`ME`] has a transaction.
fn with_transaction() -> TestBroker {
    let mut broker = TestBroker::new();
    broker.queue(ME, "q");
    select(&mut broker);
    broker
}

#[track_caller]
fn select(broker: &mut TestBroker) {
    assert_eq!(
        broker.call(ME, 1, SELECT).method(),
        ToClient::TxSelectOk(tx::SelectOk)
    );
}

#[track_caller]
fn commit(broker: &mut TestBroker) {
    assert_eq!(broker.call(ME, 1, COMMIT).method(), COMMIT_OK);
}

#[track_caller]
fn roll_back(broker: &mut TestBroker) {
    assert_eq!(
        broker.call(ME, 1, ROLLBACK).method(),
        ToClient::TxRollbackOk(tx::RollbackOk)
    );
}

fn ack(broker: &mut TestBroker, delivery_tag: u64, multiple: bool) {
    broker.send(
        ME,
        1,
        ToServer::BasicAck(basic::Ack {
            delivery_tag,
            multiple,
        }),
    );
}

#[test]
fn publishes_are_enqueued_at_the_commit() {
    let mut broker = with_transaction();
    broker.publish_all(ME, "q", &["a", "b"]);
    assert_eq!(broker.count(OTHER, "q"), (0, 0));
    commit(&mut broker);
    assert_eq!(broker.count(OTHER, "q"), (2, 0));
    assert_eq!(
        [
            broker.get(OTHER, "q").unwrap().body,
            broker.get(OTHER, "q").unwrap().body
        ],
        ["a", "b"]
    );
    commit(&mut broker);
    assert_eq!(
        broker.count(OTHER, "q"),
        (0, 0),
        "no message is committed twice"
    );
}

#[test]
fn commit_ok_follows_durable_messages() {
    let mut broker = with_transaction();
    broker.open_channel(ME, 2);
    broker.commits = false;
    broker.publish(ME, "q", "a");
    broker.send(ME, 1, COMMIT);
    assert_eq!(broker.received(ME), []);
    assert!(!broker.is_reading(ME));
    broker.commit();
    let received = broker.received(ME);
    assert_eq!((received.len(), received[0].method()), (1, COMMIT_OK));
    assert!(broker.is_reading(ME));
}

#[test]
fn commit_without_routed_messages_is_answered_immediately() {
    let mut broker = with_transaction();
    broker.commits = false;
    commit(&mut broker);
    broker.publish(ME, "nowhere", "lost");
    commit(&mut broker);
}

#[test]
fn rollback_drops_publishes() {
    let mut broker = with_transaction();
    broker.publish(ME, "q", "dropped");
    roll_back(&mut broker);
    broker.publish(ME, "q", "kept");
    commit(&mut broker);
    assert_eq!(broker.count(OTHER, "q"), (1, 0));
    assert_eq!(broker.get(OTHER, "q").unwrap().body, "kept");
}

#[test]
fn returns_wait_for_the_commit() {
    let mut broker = with_transaction();
    let mandatory = basic::Publish {
        mandatory: true,
        ..to_queue("nowhere")
    };
    broker.publish_with(ME, mandatory, &persistent(), "lost");
    assert_eq!(broker.received(ME), []);
    broker.send(ME, 1, COMMIT);
    let received = broker.received(ME);
    assert!(
        matches!(received[0].method(), ToClient::BasicReturn(_)),
        "{received:?}"
    );
    assert_eq!(received[3].method(), COMMIT_OK);
    broker.publish_with(ME, mandatory, &persistent(), "lost");
    roll_back(&mut broker);
    commit(&mut broker);
}

#[test]
fn a_message_is_routed_when_it_is_published() {
    let mut broker = with_transaction();
    broker.publish(ME, "late", "before the queue");
    broker.queue(OTHER, "late");
    broker.publish(ME, "late", "behind it");
    commit(&mut broker);
    assert_eq!(broker.count(OTHER, "late"), (1, 0));
}

#[test]
fn acknowledgements_apply_at_the_commit() {
    let mut broker = with_transaction();
    broker.publish_all(OTHER, "q", &["a", "b", "c"]);
    for tag in 1..=3 {
        assert_eq!(broker.get(ME, "q").unwrap().tag, tag);
    }
    ack(&mut broker, 1, false);
    broker.send(
        ME,
        1,
        ToServer::BasicNack(basic::Nack {
            delivery_tag: 2,
            multiple: false,
            requeue: true,
        }),
    );
    assert_eq!(broker.count(OTHER, "q"), (0, 0), "nothing has come back");
    commit(&mut broker);
    assert_eq!(broker.count(OTHER, "q"), (1, 0));
    assert_eq!(broker.get(OTHER, "q").unwrap().body, "b");
    broker.disconnect(ME);
    let body = broker.get(OTHER, "q").map(|message| message.body);
    assert_eq!(body.as_deref(), Some("c"), "a is done with");
    assert_eq!(broker.get(OTHER, "q"), None);
}

#[test]
fn acknowledged_tag_is_unknown_until_a_rollback() {
    let mut broker = with_transaction();
    broker.publish_all(OTHER, "q", &["a", "b", "c", "d"]);
    (0..4).for_each(|_| drop(broker.get(ME, "q")));
    ack(&mut broker, 3, false);
    ack(&mut broker, 2, true);
    roll_back(&mut broker);
    ack(&mut broker, 1, false);
    ack(&mut broker, 4, true);
    commit(&mut broker);
    ack(&mut broker, 0, true);
    assert_eq!(broker.received(ME), []);
    ack(&mut broker, 1, false);
    let text = "PRECONDITION_FAILED - unknown delivery tag 1";
    broker.received(ME)[0].closes_channel(406, text, basic::Ack::ID);
}

#[test]
fn acknowledging_twice_in_a_transaction_is_406() {
    let mut broker = with_transaction();
    broker.publish(OTHER, "q", "a");
    broker.get(ME, "q");
    ack(&mut broker, 1, false);
    ack(&mut broker, 1, false);
    let text = "PRECONDITION_FAILED - unknown delivery tag 1";
    broker.received(ME)[0].closes_channel(406, text, basic::Ack::ID);
    assert_eq!(
        broker.count(OTHER, "q"),
        (1, 0),
        "the message is in the queue again"
    );
}

#[test]
fn uncommitted_acknowledgements_do_not_free_prefetch() {
    for global in [false, true] {
        let mut broker = with_transaction();
        broker.publish_all(OTHER, "q", &["a", "b"]);
        broker.call(
            ME,
            1,
            ToServer::BasicQos(basic::Qos {
                prefetch_size: 0,
                prefetch_count: 1,
                global,
            }),
        );
        assert_eq!(bodies(&broker.consume(ME, "q", "consumer")), ["a"]);
        ack(&mut broker, 1, false);
        assert_eq!(broker.received(ME), []);
        broker.send(ME, 1, COMMIT);
        assert_eq!(bodies(&messages(&broker.received(ME))), ["b"]);
    }
}

#[test]
fn basic_recover_skips_uncommitted_acknowledgements() {
    let mut broker = with_transaction();
    broker.publish_all(OTHER, "q", &["a", "b"]);
    (0..2).for_each(|_| drop(broker.get(ME, "q")));
    ack(&mut broker, 1, false);
    broker.call(
        ME,
        1,
        ToServer::BasicRecover(basic::Recover { requeue: true }),
    );
    assert_eq!(broker.count(OTHER, "q"), (1, 0));
    commit(&mut broker);
    assert_eq!(broker.get(OTHER, "q").unwrap().body, "b");
}

#[test]
fn closing_a_channel_or_connection_rolls_back() {
    type End = fn(&mut TestBroker);
    let ends: [End; 3] = [
        |broker| {
            broker.call(ME, 1, close_channel());
        },
        |broker| {
            broker.call(ME, 0, close_connection());
        },
        |broker| broker.disconnect(ME),
    ];
    for end in ends {
        let mut broker = with_transaction();
        broker.publish(OTHER, "q", "acknowledged");
        broker.get(ME, "q");
        broker.publish(ME, "q", "published");
        ack(&mut broker, 1, false);
        end(&mut broker);
        assert_eq!(broker.count(OTHER, "q"), (1, 0));
        let message = broker
            .get(OTHER, "q")
            .expect("the message is in the queue again");
        assert_eq!(
            (message.body.as_str(), message.redelivered),
            ("acknowledged", true)
        );
    }
}

#[test]
fn transactions_and_confirms_exclude_each_other() {
    let mut broker = with_transaction();
    broker.send(
        ME,
        1,
        ToServer::ConfirmSelect(confirm::Select { no_wait: false }),
    );
    let text = "PRECONDITION_FAILED - cannot switch from tx to confirm mode";
    broker.received(ME)[0].closes_channel(406, text, confirm::Select::ID);
    broker.confirms(OTHER, 1);
    broker.send(OTHER, 1, SELECT);
    let text = "PRECONDITION_FAILED - cannot switch from confirm to tx mode";
    broker.received(OTHER)[0].closes_channel(406, text, tx::Select::ID);
}

#[test]
fn second_tx_select_has_no_effect() {
    let mut broker = with_transaction();
    broker.publish(ME, "q", "a");
    select(&mut broker);
    commit(&mut broker);
    assert_eq!(broker.count(OTHER, "q"), (1, 0));
}

#[test]
fn commit_without_tx_select_is_406() {
    for (method, id) in [(COMMIT, tx::Commit::ID), (ROLLBACK, tx::Rollback::ID)] {
        let mut broker = TestBroker::new();
        broker.send(ME, 1, method);
        broker.received(ME)[0].closes_channel(
            406,
            "PRECONDITION_FAILED - channel is not transactional",
            id,
        );
    }
}

#[test]
fn rejected_message_fails_the_commit() {
    let mut broker = with_transaction();
    broker.queue(ME, "another");
    broker.commits = false;
    broker.publish(ME, "q", "a");
    broker.publish(ME, "another", "b");
    broker.send(ME, 1, COMMIT);
    let first = broker
        .batches
        .iter()
        .map(|run| run.receipts[0].first)
        .min()
        .expect("two");
    broker.refuse(ME, 1, first, 1);
    assert_eq!(
        broker.received(ME),
        [],
        "the other transaction is still open"
    );
    broker.commit();
    let text = "PRECONDITION_FAILED - partial tx completion";
    broker.received(ME)[0].closes_channel(406, text, tx::Commit::ID);
    assert!(broker.is_reading(ME));
}

#[test]
fn late_confirm_does_not_answer_a_commit_of_a_reopened_channel() {
    let mut broker = with_transaction();
    broker.commits = false;
    broker.publish(ME, "q", "a");
    broker.send(ME, 1, COMMIT);
    let late = broker.batches[0].receipts[0].first;
    broker.refuse(ME, 1, late, 1);
    assert_eq!(broker.received(ME).len(), 1);
    broker.send(ME, 1, ToServer::ChannelCloseOk(channel::CloseOk));
    broker.open_channel(ME, 1);
    select(&mut broker);
    broker.publish(ME, "q", "b");
    broker.send(ME, 1, COMMIT);
    broker.refuse(ME, 1, late, 1);
    assert_eq!(broker.received(ME), []);
    broker.commit();
    assert_eq!(broker.received(ME)[0].method(), COMMIT_OK);
}

#[test]
fn uncommitted_publishes_are_limited_per_connection() {
    let mut broker = with_transaction();
    broker.open_channel(ME, 2);
    broker.call(ME, 2, SELECT);
    // The size includes the exchange, routing key, header (15 bytes), queue id (4 bytes) and batch
    // overhead (256 bytes). The first publish of a channel also stores the name of its queue (65 bytes).
    let overhead = "q".len() as u64 + 15 + 4 + 256 + 65;
    let body = "x".repeat((MESSAGE_BYTES - overhead) as usize);
    for number in [1, 2, 1, 2] {
        broker.publish_on(ME, number, "q", &body);
    }
    assert_eq!(4 * MESSAGE_BYTES, TRANSACTION_BYTES);
    assert_eq!(broker.received(ME), [], "the limit is reached");
    broker.publish(ME, "q", "");
    let text = "PRECONDITION_FAILED - publishes that wait for tx.commit exceed 67108864 bytes; commit more often";
    broker.received(ME)[0].closes_channel(406, text, basic::Publish::ID);
    broker.send(ME, 1, ToServer::ChannelCloseOk(channel::CloseOk));
    broker.publish_on(ME, 2, "q", &body);
    assert_eq!(
        broker.received(ME),
        [],
        "publishes of the closed channel do not count"
    );
    assert_eq!(broker.call(ME, 2, COMMIT).method(), COMMIT_OK);
    broker.publish_on(ME, 2, "q", &body);
    assert_eq!(
        broker.call(ME, 2, ROLLBACK).method(),
        ToClient::TxRollbackOk(tx::RollbackOk)
    );
    assert_eq!(broker.count(OTHER, "q"), (3, 0));
    (0..4).for_each(|_| broker.publish_on(ME, 2, "q", &body));
    assert_eq!(
        broker.received(ME),
        [],
        "committed and rolled back publishes do not count"
    );
}

#[test]
fn commit_has_no_effect_if_its_queue_has_a_successor() {
    let mut broker = with_transaction();
    broker.queue(OTHER, "jobs");
    broker.publish(OTHER, "jobs", "job");
    broker.send(ME, 1, get("jobs", false));
    broker.received(ME);
    ack(&mut broker, 1, false);
    broker.publish(ME, "q", "result");
    broker.replace_queue("q");
    broker.call(ME, 1, COMMIT).closes_channel(
        406,
        "PRECONDITION_FAILED - queue 'q' was replaced after a publish of this transaction, so nothing is committed; repeat the transaction",
        tx::Commit::ID,
    );
    assert_eq!(broker.count(OTHER, "jobs"), (1, 0), "the job returns");
}

#[test]
fn replacement_between_two_transactions_concerns_neither() {
    let mut broker = with_transaction();
    broker.publish(ME, "q", "old");
    commit(&mut broker);
    broker.replace_queue("q");
    broker.publish(ME, "q", "new");
    commit(&mut broker);
    assert_eq!(broker.count(OTHER, "q"), (1, 0));
}

/// Returns a broker whose client has taken a job, and has sent the commit of its result and acknowledgement.
fn with_unfinished_commit() -> TestBroker {
    let mut broker = with_transaction();
    broker.queue(OTHER, "jobs");
    broker.publish(OTHER, "jobs", "job");
    broker.get(ME, "jobs");
    broker.commits = false;
    ack(&mut broker, 1, false);
    broker.publish(ME, "q", "result");
    broker.send(ME, 1, COMMIT);
    broker
}

#[test]
fn acknowledgement_waits_until_the_publishes_are_durable() {
    let mut broker = with_unfinished_commit();
    broker.disconnect(ME);
    broker.commit();
    assert_eq!(broker.count(OTHER, "jobs"), (1, 0), "the job returns");

    let mut broker = with_unfinished_commit();
    broker.commit();
    assert_eq!(broker.received(ME)[0].method(), COMMIT_OK);
    broker.disconnect(ME);
    broker.commit();
    assert_eq!(broker.count(OTHER, "jobs"), (0, 0));
}

#[test]
fn refused_publish_cancels_the_acknowledgements() {
    let mut broker = with_unfinished_commit();
    let result = broker.batches.last().expect("the result").receipts[0].first;
    broker.refuse(ME, 1, result, 1);
    let text = "PRECONDITION_FAILED - partial tx completion";
    broker.received(ME)[0].closes_channel(406, text, tx::Commit::ID);
    broker.commit();
    assert_eq!(broker.count(OTHER, "jobs"), (1, 0), "the job returns");
}
