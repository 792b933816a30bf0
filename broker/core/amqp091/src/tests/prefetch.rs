//! Prefetch limits of `basic.qos`, by consumer and by channel.

use std::vec;
use std::vec::Vec;

use warren_amqp::{ToClient, ToServer, basic};
use warren_queue::{Event, Settlement, ShardInput};
use warren_session::limits::FULL_CHANNEL_MILLIS;

use super::test_broker::*;

/// Duration of a job in milliseconds after which a full channel is paused.
const LONG_JOB: u64 = 2 * FULL_CHANNEL_MILLIS;

fn qos(prefetch_count: u16, global: bool) -> ToServer<'static> {
    ToServer::BasicQos(basic::Qos {
        prefetch_size: 0,
        prefetch_count,
        global,
    })
}

/// Creates a broker with two queues of three messages each, and a client with a global prefetch
/// limit.
fn with_global_prefetch(limit: u16) -> TestBroker {
    let mut broker = TestBroker::new();
    for queue in ["q", "r"] {
        broker.queue(ME, queue);
        broker.publish_all(OTHER, queue, &["1", "2", "3"]);
    }
    assert_eq!(
        broker.call(ME, 1, qos(limit, true)).method(),
        ToClient::BasicQosOk(basic::QosOk)
    );
    broker
}

fn delivered(broker: &mut TestBroker) -> usize {
    messages(&broker.received(ME)).len()
}

#[test]
fn global_prefetch_is_shared_by_the_channel() {
    let mut broker = with_global_prefetch(2);
    assert_eq!(broker.consume(ME, "q", "a").len(), 2);
    assert_eq!(broker.consume(ME, "r", "b").len(), 0);
    broker.send(ME, 1, ack(1, false));
    assert_eq!(
        bodies(&messages(&broker.received(ME))),
        ["1"],
        "the oldest deferred delivery"
    );
    broker.send(ME, 1, ack(0, true));
    assert_eq!(delivered(&mut broker), 2);
    broker.send(ME, 1, ack(0, true));
    assert_eq!(delivered(&mut broker), 1);
}

#[test]
fn deferred_deliveries_return_to_their_queue_and_keep_their_order() {
    let mut broker = with_global_prefetch(3);
    assert_eq!(broker.consume(ME, "q", "a").len(), 3);
    assert_eq!(broker.consume(ME, "r", "b").len(), 0);
    assert!(broker.session(ME).client.deferred_bytes() > 0);
    broker.return_deferred(ME);
    assert_eq!(broker.settled(), [(Settlement::Return, 3)]);
    broker.send(ME, 1, ack(0, true));
    assert_eq!(bodies(&messages(&broker.received(ME))), ["1", "2", "3"]);
}

#[test]
fn global_prefetch_is_separate_per_channel() {
    let mut broker = with_global_prefetch(1);
    assert_eq!(broker.consume(ME, "q", "a").len(), 1);
    broker.open_channel(ME, 2);
    broker.send(ME, 2, ToServer::BasicConsume(consume("r", "b")));
    assert_eq!(delivered(&mut broker), 3);
}

#[test]
fn global_prefetch_ignores_no_ack_consumers() {
    let mut broker = with_global_prefetch(1);
    assert_eq!(broker.consume(ME, "q", "a").len(), 1);
    broker.send(
        ME,
        1,
        ToServer::BasicConsume(basic::Consume {
            no_ack: true,
            ..consume("r", "b")
        }),
    );
    assert_eq!(delivered(&mut broker), 3);
}

#[test]
fn nack_and_higher_limit_free_global_prefetch() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.send(
        ME,
        1,
        ToServer::BasicNack(basic::Nack {
            delivery_tag: 1,
            multiple: false,
            requeue: false,
        }),
    );
    assert_eq!(delivered(&mut broker), 1);
    broker.send(ME, 1, qos(3, true));
    assert_eq!(delivered(&mut broker), 2, "up to the new limit");
    broker.send(ME, 1, qos(0, true));
    broker.send(ME, 1, ack(0, true));
    assert!(delivered(&mut broker) > 0);
}

#[test]
fn unsent_messages_are_returned_when_the_consumer_ends() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.take_shard_inputs();
    broker.call(ME, 1, cancel("b"));
    assert_eq!(broker.settled(), [(Settlement::Return, 1)]);
    assert_eq!(bodies(&broker.consume(OTHER, "r", "c")), ["1", "2", "3"]);
    broker.send(ME, 1, ack(0, true));
    assert!(
        messages(&broker.received(ME))
            .iter()
            .all(|message| message.body != "1"),
        "the deliveries no longer belong to the consumer"
    );
}

#[test]
fn busy_channel_leaves_its_other_queues_to_other_consumers() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.pass_millis(ME, LONG_JOB);
    let taken = broker.consume(OTHER, "r", "c");
    assert_eq!(bodies(&taken), ["1", "2", "3"]);
    assert!(taken.iter().all(|message| !message.redelivered));
    broker.publish_all(OTHER, "r", &["4", "5"]);
    assert_eq!(bodies(&messages(&broker.received(OTHER))), ["4", "5"]);
    assert_eq!(
        broker.next_deadline(ME),
        None,
        "a paused channel needs no checks"
    );
}

#[test]
fn channel_that_keeps_acknowledging_is_not_paused() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.take_shard_inputs();
    for _ in 0..5 {
        broker.pass_millis(ME, FULL_CHANNEL_MILLIS - 1);
        broker.send(ME, 1, ack(0, true));
    }
    let is_pause = |input: &ShardInput| matches!(input, ShardInput::PauseConsumer { .. });
    assert!(!broker.take_shard_inputs().iter().any(is_pause));
}

#[test]
fn queues_of_a_busy_channel_take_turns() {
    for limit in [1, 2] {
        let mut broker = TestBroker::new();
        broker.call(ME, 1, qos(limit, true));
        for queue in ["q", "empty", "r", "s"] {
            broker.queue(ME, queue);
            broker.consume(ME, queue, queue);
        }
        for queue in ["q", "r", "s"] {
            broker.publish_all(OTHER, queue, &[queue; 6]);
        }
        assert_eq!(delivered(&mut broker), usize::from(limit));
        let mut order = Vec::new();
        for tag in 1..=6 {
            broker.pass_millis(ME, LONG_JOB);
            broker.send(ME, 1, ack(tag, false));
            order.extend(messages(&broker.received(ME)));
        }
        assert_eq!(bodies(&order), ["r", "s", "q", "r", "s", "q"]);
    }
}

/// A channel with a limit of `limit` that consumes the queues `q`, `r` and `s`, each with 40 messages.
fn with_three_queues(limit: u16) -> TestBroker {
    let mut broker = TestBroker::new();
    broker.call(ME, 1, qos(limit, true));
    for queue in ["q", "r", "s"] {
        broker.queue(ME, queue);
        broker.consume(ME, queue, queue);
    }
    for queue in ["q", "r", "s"] {
        broker.publish_all(OTHER, queue, &[queue; 40]);
    }
    assert_eq!(delivered(&mut broker), usize::from(limit));
    broker
}

#[test]
fn short_jobs_after_a_pause_come_from_all_queues() {
    let mut broker = with_three_queues(2);
    broker.pass_millis(ME, LONG_JOB);
    let mut received = Vec::new();
    for tag in 1..=24 {
        broker.send(ME, 1, ack(tag, false));
        broker.pass_millis(ME, FULL_CHANNEL_MILLIS / 5);
        received.extend(messages(&broker.received(ME)));
    }
    for queue in ["q", "r", "s"] {
        assert!(bodies(&received).contains(&queue), "{queue}");
    }
}

#[test]
fn deferred_messages_do_not_wait_behind_many_short_jobs() {
    let mut broker = with_three_queues(20);
    assert_eq!(broker.consume(OTHER, "s", "idle").len(), 20);
    for tag in 1..=4 {
        broker.pass_millis(ME, FULL_CHANNEL_MILLIS - 1);
        broker.send(ME, 1, ack(tag, false));
    }
    assert_eq!(messages(&broker.received(OTHER)).len(), 20);
}

#[test]
fn higher_limit_resumes_paused_consumers() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.pass_millis(ME, LONG_JOB);
    broker.send(ME, 1, qos(6, true));
    assert_eq!(delivered(&mut broker), 5);
}

#[test]
fn cancelled_consumer_does_not_keep_the_others_paused() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.pass_millis(ME, LONG_JOB);
    broker.call(ME, 1, cancel("a"));
    broker.send(ME, 1, ack(1, false));
    assert_eq!(bodies(&messages(&broker.received(ME))), ["1"]);
}

#[test]
fn delivery_that_crosses_a_pause_returns_to_its_queue() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.pass_millis(ME, LONG_JOB);
    broker.take_shard_inputs();
    let late = Event::Deliver(broker.key(ME, 2), broker.delivery("r"));
    broker.handle_event(ME, "r", late);
    assert_eq!(broker.settled(), [(Settlement::Return, 1)]);
}

#[test]
fn unsent_messages_are_returned_when_the_channel_closes() {
    let mut broker = with_global_prefetch(1);
    broker.consume(ME, "q", "a");
    broker.consume(ME, "r", "b");
    broker.take_shard_inputs();
    broker.call(ME, 1, close_channel());
    let mut settled = broker.settled();
    settled.sort_by_key(|(settlement, _)| *settlement == Settlement::Return);
    assert_eq!(settled, [(Settlement::Fail, 1), (Settlement::Return, 1)]);
}

#[test]
fn subscription_has_the_smaller_prefetch_limit() {
    let mut broker = with_global_prefetch(2);
    let limit = |broker: &mut TestBroker| {
        broker
            .take_shard_inputs()
            .iter()
            .find_map(|input| match input {
                ShardInput::Subscribe { subscription, .. } => Some(subscription.prefetch_count),
                _ => None,
            })
    };
    broker.consume(ME, "q", "a");
    assert_eq!(limit(&mut broker), Some(2));
    broker.call(ME, 1, qos(1, false));
    broker.send(ME, 1, ToServer::BasicConsume(consume("q", "b")));
    assert_eq!(limit(&mut broker), Some(1));
    broker.send(ME, 1, qos(5, false));
    broker.send(ME, 1, ToServer::BasicConsume(consume("q", "c")));
    assert_eq!(limit(&mut broker), Some(2));
}

#[test]
fn changed_global_prefetch_reaches_running_consumers() {
    let mut broker = with_global_prefetch(1);
    assert_eq!(broker.consume(ME, "q", "a").len(), 1);
    broker.send(ME, 1, qos(3, true));
    assert_eq!(delivered(&mut broker), 2, "without an acknowledgement");
    // The limit of the consumer itself remains 1.
    broker.open_channel(ME, 2);
    broker.call(ME, 2, qos(1, false));
    broker.send(ME, 2, ToServer::BasicConsume(consume("r", "b")));
    assert_eq!(delivered(&mut broker), 1);
    broker.send(ME, 2, qos(3, true));
    assert_eq!(delivered(&mut broker), 0);
}

#[test]
fn qos_extends_the_ack_timeout() {
    let mut broker = with_global_prefetch(0);
    broker.consume(ME, "q", "a");
    broker.get(ME, "r");
    broker.take_shard_inputs();
    broker.call(ME, 1, qos(1, false));
    let q = broker.record("q").id;
    let r = broker.record("r").id;
    let channel = broker.key(ME, 1).on_channel();
    let mut extended = broker.take_shard_inputs();
    extended.sort_by_key(
        |input| matches!(input, ShardInput::ExtendAckTimeout { queue, .. } if *queue == r),
    );
    let extend = |queue| ShardInput::ExtendAckTimeout { queue, channel };
    assert_eq!(extended, vec![extend(q), extend(r)]);
}

#[test]
fn basic_get_does_not_use_global_prefetch() {
    let mut broker = with_global_prefetch(1);
    broker.get(ME, "q");
    assert_eq!(broker.consume(ME, "q", "a").len(), 1);
    broker.get(ME, "r");
    broker.send(ME, 1, ack(2, false));
    assert_eq!(delivered(&mut broker), 1);
}
