//! Queues whose publishers have to wait for the consumers.

use super::*;
use crate::limits::{DELIVERY_CREDIT_BYTES, DELIVERY_CREDIT_MESSAGES};

const CREDIT: usize = DELIVERY_CREDIT_MESSAGES as usize;

/// A queue whose consumer took at least 8,192 messages in each of the last two intervals, and left 20,000.
fn lagging_queue() -> World {
    let mut world = queue_with(QueueSettings::default());
    world.subscribe(consumer(1), true, 0);
    let bodies = vec!["m"; 3 * CREDIT + 20_000];
    world.handle(ShardInput::Publish(publish(&bodies, false)));
    assert!(
        !is_lagging(&world),
        "the rate of the consumer is not known yet"
    );
    world.tick(NOW + 100);
    grant_credit(&mut world);
    assert!(!is_lagging(&world), "one fast interval can be a burst");
    world.tick(NOW + 200);
    grant_credit(&mut world);
    assert!(is_lagging(&world));
    world
}

/// The consumer takes 8,192 messages more.
fn grant_credit(world: &mut World) {
    world.handle(ShardInput::GrantCredit {
        queue: QUEUE,
        consumer: consumer(1),
        messages: DELIVERY_CREDIT_MESSAGES,
        bytes: DELIVERY_CREDIT_BYTES,
    });
}

fn is_lagging(world: &World) -> bool {
    world.shard.lagging_queues().contains(&QUEUE)
}

#[test]
fn publishers_wait_until_few_messages_are_left() {
    let mut world = lagging_queue();
    for is_lagging_after in [true, false] {
        grant_credit(&mut world);
        assert_eq!(is_lagging(&world), is_lagging_after);
    }
}

#[test]
fn publishers_do_not_wait_for_slow_consumers() {
    let mut world = lagging_queue();
    world.tick(NOW + 400);
    grant_credit(&mut world);
    assert!(!is_lagging(&world), "8,192 messages in 200 ms are too few");
    world.tick(NOW + 2_000);
    world.handle(ShardInput::Publish(publish(&["m"], false)));
    assert!(!is_lagging(&world), "the queue is a buffer now");
}

#[test]
fn publishers_do_not_wait_for_consumers_that_requeue() {
    let mut world = queue_with(QueueSettings::default());
    join(&mut world, 1, 0, 0);
    let bodies = vec!["m"; CREDIT + 20_000];
    world.handle(ShardInput::Publish(publish(&bodies, false)));
    let held: Vec<u64> = (0..CREDIT as u64).collect();
    for interval in 1..=3 {
        world.tick(NOW + interval * 100);
        world.settle(&held, Settlement::Requeue);
        grant_credit(&mut world);
        assert!(!is_lagging(&world), "the backlog does not shrink");
    }
    assert!(world.shard.queues[&QUEUE].activity.counters().delivered > 3 * CREDIT as u64);
}

#[test]
fn publishers_do_not_wait_for_a_deleted_queue() {
    let mut world = lagging_queue();
    world.handle(ShardInput::Delete {
        queue: QUEUE,
        conditions: DeleteConditions::default(),
        request: 1,
    });
    assert!(!is_lagging(&world));
}
