//! Flushes and purges of a queue whose dead letters are on their way.

use super::*;
use crate::limits::{DEAD_LETTER_RETRY_MILLIS, DEAD_LETTER_STALL_MILLIS, DEAD_LETTERS_IN_FLIGHT};

/// More messages than the router takes from one queue at once.
const BURST: usize = 3 * DEAD_LETTERS_IN_FLIGHT;

const FLUSH: ShardInput = ShardInput::FlushDeadLetters {
    queue: QUEUE,
    request: 7,
    timeout_ms: None,
};

const COMPLETE: [(u64, Flushed); 1] = [(7, Flushed::Completely)];
const INCOMPLETE: [(u64, Flushed); 1] = [(7, Flushed::Partly)];

const PURGE: ShardInput = ShardInput::Purge {
    queue: QUEUE,
    connection: PUBLISHER,
};

fn at_most_once() -> QueueSettings {
    QueueSettings {
        dead_lettering: DeadLettering::AtMostOnce,
        ..logged()
    }
}

/// A queue that has dead-lettered its first message, and whose consumer holds two more.
fn with_rejected_message(settings: QueueSettings) -> World {
    let mut world = World::with(settings);
    world.publish_bodies(&["a", "b", "c"]);
    world.subscribe(consumer(1), false, 0);
    world.settle(&[0], Settlement::Reject);
    world
}

/// Queues that have to dead-letter [`BURST`] messages, and that keep one more.
fn with_burst() -> [World; 2] {
    let mut too_long = World::with(QueueSettings {
        max_length: Some(1),
        ..at_most_once()
    });
    too_long.publish_bodies(&["a"; BURST + 1]);

    let mut expired = World::with(at_most_once());
    expired.publish_with(&[("a", with_expiration(10)); BURST]);
    expired.publish_bodies(&["b"]);
    expired.tick(NOW + 10);
    [too_long, expired]
}

/// Acknowledges dead letters until the flush ends or none is left, and returns their number.
fn route(world: &mut World) -> usize {
    let mut in_flight = std::collections::VecDeque::from(world.take_dead_letters());
    let mut routed = 0;
    while world.flushed.is_empty()
        && let Some((_, _, position)) = in_flight.pop_front()
    {
        world.settle_position(position, Settlement::Ack);
        in_flight.extend(world.take_dead_letters());
        routed += 1;
    }
    routed
}

#[test]
fn flush_without_dead_letters_ends_at_once() {
    let mut world = World::with(at_most_once());
    world.publish_bodies(&["a"]);
    world.handle(FLUSH);
    assert_eq!(world.flushed, COMPLETE);
}

#[test]
fn flush_does_not_wait_for_later_dead_letters() {
    let mut world = with_rejected_message(at_most_once());
    world.handle(FLUSH);
    world.settle(&[1, 2], Settlement::Reject);
    assert_eq!(route(&mut world), 1);
    assert!(world.shard.sending_queues().eq([QUEUE]));
    world.settle(&[1, 2], Settlement::Ack);
    assert_eq!(world.shard.sending_queues().count(), 0);
}

#[test]
fn flush_waits_for_a_burst() {
    for mut world in with_burst() {
        world.handle(FLUSH);
        assert_eq!(route(&mut world), BURST);
        assert_eq!(world.flushed, COMPLETE);
    }
}

#[test]
fn flush_waits_for_the_dead_letters_of_uncommitted_publishes() {
    let mut world = World::with(QueueSettings {
        max_length: Some(0),
        ..at_most_once()
    });
    world.handle(ShardInput::Publish(publish(&["a", "b"], true)));
    world.handle(FLUSH);
    world.commit();
    assert_eq!(route(&mut world), 2);
    assert_eq!(world.flushed, COMPLETE);
}

#[test]
fn flush_ends_with_its_queue() {
    let mut world = with_rejected_message(at_most_once());
    world.handle(FLUSH);
    world.handle(delete_queue(DeleteConditions::default(), 1));
    assert_eq!(world.flushed, COMPLETE);
    assert_eq!(world.shard.sending_queues().count(), 0);
}

#[test]
fn flush_waits_for_a_slow_router() {
    let mut world = with_rejected_message(at_most_once());
    world.handle(FLUSH);
    world.tick(NOW + 2 * DEAD_LETTER_STALL_MILLIS);
    assert!(world.flushed.is_empty());
}

#[test]
fn flush_gives_up_when_no_dead_letter_finds_room() {
    let mut world = with_rejected_message(at_most_once());
    world.settle(&[1], Settlement::Reject);
    world.handle(FLUSH);
    let last_departure = NOW + 1_000;
    world.tick(last_departure);
    world.settle(&[0], Settlement::Ack);
    world.tick(last_departure + DEAD_LETTER_STALL_MILLIS - 1);
    world.settle(&[1], Settlement::Return);
    assert!(world.flushed.is_empty());
    world.tick(world.shard.next_deadline().expect("the flush has one"));
    assert_eq!(world.flushed, INCOMPLETE);
}

#[test]
fn flush_gives_up_on_a_dead_letter_that_never_fits_into_the_memory() {
    let mut world = World::with(QueueSettings {
        max_length: Some(0),
        ..at_most_once()
    });
    world.log.free_memory = Some(0);
    world.publish_bodies(&[&"a".repeat(1 << 20)]);
    world.handle(FLUSH);
    assert!(world.flushed.is_empty());
    world.tick(NOW + DEAD_LETTER_STALL_MILLIS);
    assert_eq!(world.flushed, INCOMPLETE);
}

#[test]
fn flush_does_not_wait_for_an_unroutable_at_least_once_dead_letter() {
    let mut world = with_rejected_message(QueueSettings {
        dead_lettering: DeadLettering::AtLeastOnce,
        ..quorum()
    });
    world.handle(FLUSH);
    assert!(world.flushed.is_empty());
    world.settle(&[0], Settlement::Return);
    assert_eq!(world.flushed, COMPLETE);
}

#[test]
fn flush_gives_up_on_an_at_least_once_dead_letter_without_room() {
    let mut world = with_rejected_message(QueueSettings {
        dead_lettering: DeadLettering::AtLeastOnce,
        ..quorum()
    });
    world.handle(FLUSH);
    world.settle(&[0], Settlement::Requeue);
    assert!(world.flushed.is_empty());
    world.tick(NOW + DEAD_LETTER_STALL_MILLIS);
    world.settle(&[0], Settlement::Requeue);
    assert_eq!(world.flushed, INCOMPLETE);
}

#[test]
fn flush_waits_for_a_returned_dead_letter_that_later_ones_overtake() {
    let mut world = with_rejected_message(at_most_once());
    world.settle(&[0], Settlement::Return);
    world.handle(FLUSH);
    world.settle(&[1], Settlement::Reject);
    world.settle(&[1], Settlement::Ack);
    assert!(world.flushed.is_empty());
    world.tick(NOW + DEAD_LETTER_RETRY_MILLIS);
    world.settle(&[0], Settlement::Ack);
    assert_eq!(world.flushed, COMPLETE);
}

#[test]
fn flush_waits_for_a_returned_dead_letter_behind_a_long_backlog() {
    let mut world = with_rejected_message(at_most_once());
    world.handle(FLUSH);
    world.settle(&[0], Settlement::Return);
    world.settle(&[1], Settlement::Reject);
    world.tick(NOW + DEAD_LETTER_RETRY_MILLIS);
    world.tick(NOW + 3 * DEAD_LETTER_RETRY_MILLIS);
    world.settle(&[1], Settlement::Ack);
    assert!(world.flushed.is_empty());
    world.settle(&[0], Settlement::Ack);
    assert_eq!(world.flushed, COMPLETE);
}

#[test]
fn deleted_queue_refuses_a_dead_letter() {
    let mut world = World::with(logged());
    world.handle(delete_queue(DeleteConditions::default(), 1));
    let mut batch = publish(&["a"], true);
    batch.receipts[0].connection = ConnectionId::NODE;
    batch.receipts[0].needs_queue = true;
    world.handle(ShardInput::Publish(batch));
    world.commit();
    assert!(matches!(
        world.events[..],
        [(ConnectionId::NODE, Event::Refused { len: 1, .. })]
    ));
}

#[test]
fn flush_gives_up_at_its_timeout_on_a_dead_letter_that_only_later_ones_pass() {
    let mut world = with_rejected_message(at_most_once());
    world.handle(ShardInput::FlushDeadLetters {
        queue: QUEUE,
        request: 7,
        timeout_ms: Some(DEAD_LETTER_STALL_MILLIS),
    });
    for (later, now) in [(1, NOW), (2, NOW + DEAD_LETTER_STALL_MILLIS - 1)] {
        world.settle(&[later], Settlement::Reject);
        for time in (NOW..now).step_by(1_000).chain([now]) {
            world.tick(time);
            world.settle(&[0], Settlement::Return);
        }
        world.settle(&[later], Settlement::Ack);
    }
    assert!(world.flushed.is_empty());
    world.tick(NOW + DEAD_LETTER_STALL_MILLIS);
    assert_eq!(world.flushed, INCOMPLETE);
}

#[test]
fn flush_waits_for_the_due_messages_of_a_delayed_exchange() {
    let mut world = World::with(delayed());
    world.publish_with(&[("due", with_delay(10)); BURST]);
    world.publish_with(&[("later", with_delay(20))]);
    world.tick(NOW + 10);
    world.handle(FLUSH);
    assert_eq!(route(&mut world), BURST);
    assert_eq!(world.flushed, COMPLETE);
}

#[test]
fn deletion_asks_for_a_flush_unless_it_fails_anyway() {
    let flushed = DeleteConditions {
        no_dead_letters: true,
        ..DeleteConditions::default()
    };
    let mut world = with_rejected_message(at_most_once());
    world.handle(delete_queue(
        DeleteConditions {
            unused: true,
            ..flushed
        },
        1,
    ));
    world.handle(delete_queue(flushed, 2));
    world.settle(&[0], Settlement::Ack);
    world.handle(delete_queue(flushed, 3));
    assert_eq!(
        world.deleted,
        [
            (1, Err(DeleteError::InUse)),
            (2, Err(DeleteError::SendsDeadLetters)),
            (3, Ok(0))
        ]
    );
}

#[test]
fn purge_keeps_a_burst_of_dead_letters() {
    for mut world in with_burst() {
        world.handle(PURGE);
        assert!(world.events.contains(&(PUBLISHER, Event::Purged(1))));
        assert_eq!(route(&mut world), BURST);
    }
}

#[test]
fn purge_keeps_dead_letters_that_have_no_room() {
    let mut world = with_rejected_message(at_most_once());
    world.settle(&[0], Settlement::Return);
    world.handle(PURGE);
    assert_eq!(world.shard.totals().messages.dead_letters, 1);
}
