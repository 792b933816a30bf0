//! Priorities of consumers, and single active consumers.

use super::*;

#[test]
fn lower_priority_consumer_is_served_while_higher_ones_are_full() {
    let mut world = queue_with(QueueSettings::default());
    for (connection, priority, prefetch) in [(1, 0, 3), (2, 5, 2), (3, 5, 2), (4, -1, 1)] {
        join(&mut world, connection, priority, prefetch);
    }
    assert_eq!(
        publish_and_find_consumers(&mut world, 9),
        [2, 3, 2, 3, 1, 1, 1, 4, 0]
    );
    world.settle(&[7], Settlement::Ack);
    assert_eq!(
        world.take_deliveries()[0].0,
        4,
        "ready messages go to a consumer with prefetch left"
    );
    world.settle(&[4, 0], Settlement::Ack);
    assert_eq!(publish_and_find_consumers(&mut world, 3), [2, 1, 0]);
}

#[test]
fn unsubscribe_keeps_priorities_of_other_consumers() {
    let mut world = queue_with(QueueSettings::default());
    join(&mut world, 1, 1, 0);
    join(&mut world, 2, 2, 0);
    join(&mut world, 3, 3, 0);
    assert_eq!(publish_and_find_consumers(&mut world, 2), [3, 3]);
    leave(&mut world, 3);
    assert_eq!(publish_and_find_consumers(&mut world, 2), [2, 2]);
    join(&mut world, 4, 7, 0);
    leave(&mut world, 2);
    assert_eq!(publish_and_find_consumers(&mut world, 2), [4, 4]);
    leave(&mut world, 4);
    assert_eq!(publish_and_find_consumers(&mut world, 2), [1, 1]);
}

#[test]
fn first_subscriber_is_the_single_active_consumer() {
    let mut world = single_active(QueueKind::Classic);
    join(&mut world, 1, 0, 2);
    join(&mut world, 2, 0, 2);
    join(&mut world, 3, 0, 2);
    assert_eq!(
        publish_and_find_consumers(&mut world, 3),
        [1, 1, 0],
        "messages wait for the active consumer"
    );
    leave(&mut world, 1);
    assert_eq!(
        world.take_deliveries()[0].0,
        2,
        "even while the previous consumer holds messages"
    );
    world.handle(detach(2));
    let again: Vec<u64> = world
        .take_deliveries()
        .into_iter()
        .map(|(connection, ..)| connection)
        .collect();
    assert_eq!(again, [3]);
}

#[test]
fn classic_queue_keeps_its_active_consumer_until_it_leaves() {
    let mut world = single_active(QueueKind::Classic);
    join(&mut world, 1, 0, 0);
    join(&mut world, 2, 0, 0);
    join(&mut world, 3, 10, 0);
    assert_eq!(publish_and_find_consumers(&mut world, 2), [1, 1]);
    world.settle(&[0, 1], Settlement::Ack);
    assert_eq!(publish_and_find_consumer(&mut world), 1);
    leave(&mut world, 1);
    assert_eq!(publish_and_find_consumer(&mut world), 3);
}

#[test]
fn quorum_queue_activates_a_higher_priority_after_the_last_ack() {
    let mut world = single_active(QueueKind::Quorum);
    join(&mut world, 1, 0, 0);
    join(&mut world, 2, 0, 0);
    assert_eq!(publish_and_find_consumers(&mut world, 2), [1, 1]);
    join(&mut world, 3, 10, 0);
    assert_eq!(
        publish_and_find_consumer(&mut world),
        0,
        "the replaced consumer gets no more messages"
    );
    world.settle(&[0], Settlement::Ack);
    assert_eq!(world.take_deliveries(), []);
    world.settle(&[1], Settlement::Ack);
    assert_eq!(world.take_deliveries()[0].0, 3);
    assert_eq!(publish_and_find_consumer(&mut world), 3);
    leave(&mut world, 3);
    assert_eq!(
        publish_and_find_consumer(&mut world),
        1,
        "the replaced consumer is next of its priority"
    );
}

#[test]
fn cancelled_takeover_keeps_the_active_consumer() {
    let mut world = single_active(QueueKind::Quorum);
    join(&mut world, 1, 0, 0);
    assert_eq!(publish_and_find_consumer(&mut world), 1);
    join(&mut world, 2, 10, 0);
    assert_eq!(publish_and_find_consumer(&mut world), 0);
    leave(&mut world, 2);
    assert_eq!(world.take_deliveries()[0].0, 1);
}

#[test]
fn exclusive_consumer_conflicts_with_single_active_in_classic_queues_only() {
    for (kind, refused) in [(QueueKind::Classic, true), (QueueKind::Quorum, false)] {
        let mut world = single_active(kind);
        let subscription = Subscription {
            exclusive: true,
            ..Subscription::default()
        };
        world.handle(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: consumer(1),
            subscription,
        });
        let refusal = Event::Subscribed(consumer(1), Err(SubscribeError::ExclusiveUse));
        assert_eq!(
            world.events.contains(&(ConnectionId(1), refusal)),
            refused,
            "{kind:?}"
        );
    }
}
