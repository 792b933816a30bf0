//! Delayed queues.

use super::*;
use crate::limits::{DEAD_LETTER_RETRY_MILLIS, DEAD_LETTERS_IN_FLIGHT};

#[test]
fn delayed_messages_leave_in_order_of_their_due_times() {
    let mut world = World::with(delayed());
    world.publish_with(&[
        ("c", with_delay(300)),
        ("a", with_delay(100)),
        ("b1", with_delay(200)),
        ("b2", with_delay(200)),
        ("now", with_delay(0)),
    ]);
    let take_due = |world: &mut World| -> Vec<String> {
        let due = world.take_dead_letters();
        assert!(
            due.iter()
                .all(|(reason, ..)| *reason == DeadLetterReason::DelayElapsed)
        );
        for (_, _, position) in &due {
            world.settle_position(*position, Settlement::Ack);
        }
        due.into_iter().map(|(_, body, _)| body).collect()
    };
    assert_eq!(take_due(&mut world), ["now"]);
    assert_eq!(
        (world.ready(), world.shard.next_deadline()),
        (4, Some(NOW + 100))
    );
    assert_eq!(
        world.get_one(),
        None,
        "a delayed queue delivers to no consumer"
    );
    world.commit();
    for mut world in world.after_restarts() {
        world.tick(NOW + 250);
        assert_eq!(take_due(&mut world), ["a", "b1", "b2"]);
        assert_eq!(
            (world.ready(), world.shard.next_deadline()),
            (1, Some(NOW + 300))
        );
        world.handle(ShardInput::Purge {
            queue: QUEUE,
            connection: ConnectionId(3),
        });
        world.commit();
        assert_eq!((world.ready(), world.shard.next_deadline()), (0, None));
    }
}

#[test]
fn due_delayed_messages_in_flight_are_limited() {
    let mut world = World::with(delayed());
    let messages = vec![("x", with_delay(10)); DEAD_LETTERS_IN_FLIGHT + 1];
    world.publish_with(&messages);
    world.tick(NOW + 10);
    assert_eq!(
        (world.take_dead_letters().len(), world.shard.next_deadline()),
        (DEAD_LETTERS_IN_FLIGHT, None)
    );
    world.settle_position(0, Settlement::Ack);
    assert_eq!(world.take_dead_letters().len(), 1);
    world.settle_position(1, Settlement::Return);
    assert_eq!(world.take_dead_letters(), []);
    world.tick(NOW + 10 + DEAD_LETTER_RETRY_MILLIS);
    assert_eq!(
        world.take_dead_letters(),
        [(DeadLetterReason::DelayElapsed, "x".into(), 1)]
    );
}
