//! Counts, limits, purges and deletions for each state of a message.

use super::dead_letters::{dead_lettering, return_all_dead_letters};
use super::statistics::statistics;
use super::*;
use crate::limits::{DEAD_LETTER_RETRY_MILLIS, DEAD_LETTERS_IN_FLIGHT};

const RETRY_MILLIS: u64 = 10_000;

/// A queue that delays returned messages, keeps its dead letters until they arrive, and rejects publishes at its limits.
fn careful() -> QueueSettings {
    QueueSettings {
        dead_lettering: DeadLettering::AtLeastOnce,
        overflow: Overflow::RejectPublish,
        retry_delay: Some(RetryDelay {
            retry_type: RetryType::All,
            backoff: Backoff::Linear,
            min_millis: RETRY_MILLIS,
            max_millis: RETRY_MILLIS,
        }),
        ..quorum()
    }
}

/// Gets the next message and settles it.
fn settle_next(world: &mut World, settlement: Settlement) {
    let (_, _, position) = world.get_one().expect("a message is ready");
    world.settle_position(position, settlement);
    world.commit();
}

/// A queue with one message in each state: delayed with 1 byte, unacknowledged with 2, a dead letter with 4, and ready with 8.
fn with_each_state(settings: QueueSettings) -> World {
    let mut world = World::with(settings);
    world.publish_bodies(&["d", "uu", "dead", "is ready"]);
    settle_next(&mut world, Settlement::Requeue);
    world.get_one();
    settle_next(&mut world, Settlement::Reject);
    return_all_dead_letters(&mut world);
    world
}

fn purge(world: &mut World) -> u64 {
    world.handle(ShardInput::Purge {
        queue: QUEUE,
        connection: ConnectionId(3),
    });
    world.commit();
    let count = world.events.iter().find_map(|(_, event)| match event {
        Event::Purged(count) => Some(*count),
        _ => None,
    });
    count.expect("the queue has answered")
}

#[test]
fn each_state_is_counted() {
    let mut world = with_each_state(careful());
    let queue = statistics(&mut world);
    let messages = Contents {
        ready: 1,
        unacked: 1,
        delayed: 1,
        dead_letters: 1,
    };
    let bytes = Contents {
        ready: 8,
        unacked: 2,
        delayed: 1,
        dead_letters: 4,
    };
    assert_eq!((queue.messages, queue.bytes), (messages, bytes));
    let summary = world.shard.summary();
    assert_eq!((summary.totals.messages, summary.bytes), (messages, bytes));
    assert_eq!(world.shard.sample()[0].total, 4);
}

#[test]
fn delayed_messages_and_dead_letters_fill_a_queue_that_rejects_publishes() {
    for (max_length, max_length_bytes) in [(Some(3), None), (None, Some(13))] {
        let mut world = with_each_state(careful());
        assert!(!statistics(&mut world).is_full);
        world.handle(create_queue(QueueSettings {
            max_length,
            max_length_bytes,
            ..careful()
        }));
        world.commit();
        assert!(statistics(&mut world).is_full);
        world.publish_bodies(&["x"]);
        assert_eq!(world.take_confirms(), [(true, 1, 1)]);
        purge(&mut world);
        world.publish_bodies(&["x"]);
        assert_eq!(world.take_confirms(), [(false, 1, 1)]);
    }
}

#[test]
fn purge_leaves_only_unacknowledged_messages_and_dead_letters() {
    let mut world = with_each_state(careful());
    assert_eq!(purge(&mut world), 2);
    world.tick(NOW + RETRY_MILLIS);
    let queue = statistics(&mut world);
    assert_eq!((queue.messages.total(), queue.bytes.total()), (2, 6));
    assert_eq!(world.take_dead_letters().len(), 1);
    for mut world in world.after_restarts() {
        world.tick(NOW + RETRY_MILLIS);
        assert_eq!(world.drain_bodies(), ["uu", "dead"]);
    }
}

/// In RabbitMQ, these messages have left the queue.
#[test]
fn purge_keeps_at_most_once_dead_letters_that_are_on_their_way() {
    let mut world = World::with(dead_lettering(logged()));
    let count = DEAD_LETTERS_IN_FLIGHT + 50;
    world.publish_with(&vec![("x", with_expiration(10)); count]);
    world.tick(NOW + 10);
    assert_eq!(purge(&mut world), 0);
    assert_eq!(world.shard.totals().messages.dead_letters, count as u64);
}

#[test]
fn policy_needs_no_more_reserve_than_the_backlog_has() {
    for (before, after) in [(logged(), dead_lettering(logged())), (quorum(), careful())] {
        let mut world = World::with(before);
        world.publish_bodies(&["x"]);
        let reserve = world.shard.backlog_reserve();
        world.handle(create_queue(after));
        world.commit();
        assert_eq!(world.shard.backlog_reserve(), reserve);
    }
}

#[test]
fn message_in_a_retry_delay_keeps_a_reserve() {
    let mut world = World::with(careful());
    world.publish_bodies(&["x"]);
    settle_next(&mut world, Settlement::Requeue);
    assert_eq!((world.ready(), world.shard.backlog_reserve()), (0, 32));
    purge(&mut world);
    assert_eq!(world.shard.backlog_reserve(), 0);
}

#[test]
fn purge_frees_the_ordering_key_of_a_delayed_message() {
    let mut world = World::with(QueueSettings {
        ordering_key: Some(KeySource::ROUTING_KEY),
        ..careful()
    });
    let properties = BasicProperties::default();
    world.publish_properties(&properties, "a1", true);
    world.publish_properties(&properties, "a2", true);
    settle_next(&mut world, Settlement::Requeue);
    assert_eq!(world.get_one(), None);
    assert_eq!(purge(&mut world), 2);
    world.publish_properties(&properties, "a3", true);
    assert_eq!(world.get_one().map(|(body, ..)| body), Some("a3".into()));
}

#[test]
fn queue_with_only_a_delayed_message_or_a_dead_letter_is_not_empty() {
    for settlement in [Settlement::Requeue, Settlement::Reject] {
        let mut world = World::with(careful());
        world.publish_bodies(&["x"]);
        settle_next(&mut world, settlement);
        let in_use = QueueFilter {
            in_use: true,
            ..QueueFilter::default()
        };
        assert_eq!(world.shard.statistics(&in_use).len(), 1);
        let if_empty = DeleteConditions {
            empty: true,
            ..DeleteConditions::default()
        };
        world.handle(delete_queue(if_empty, 1));
        world.commit();
        assert_eq!(world.deleted, [(1, Err(DeleteError::NotEmpty))]);
    }
}

#[test]
fn dead_letters_are_undeliverable_from_their_return_until_they_arrive() {
    let mut world = World::with(careful());
    world.publish_bodies(&["x"]);
    settle_next(&mut world, Settlement::Reject);
    assert!(!statistics(&mut world).has_undeliverable_dead_letters);
    let positions = return_all_dead_letters(&mut world);
    assert!(statistics(&mut world).has_undeliverable_dead_letters);
    world.tick(NOW + DEAD_LETTER_RETRY_MILLIS);
    assert!(
        statistics(&mut world).has_undeliverable_dead_letters,
        "during the next attempt"
    );
    world.settle_position(positions[0], Settlement::Ack);
    assert!(!statistics(&mut world).has_undeliverable_dead_letters);
}

#[test]
fn undeliverable_dead_letters_are_in_each_sample_until_they_arrive() {
    let mut world = World::with(careful());
    world.publish_bodies(&["x"]);
    settle_next(&mut world, Settlement::Reject);
    let positions = return_all_dead_letters(&mut world);
    for _ in 0..2 {
        assert!(world.shard.needs_sample());
        assert!(world.shard.sample()[0].has_undeliverable_dead_letters);
    }
    world.tick(NOW + DEAD_LETTER_RETRY_MILLIS);
    world.settle_position(positions[0], Settlement::Ack);
    assert!(!world.shard.sample()[0].has_undeliverable_dead_letters);
    assert!(!world.shard.needs_sample());
}
