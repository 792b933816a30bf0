//! Dead letters that are in flight or wait.

use super::*;
use crate::limits::{DEAD_LETTER_RETRY_MILLIS, DEAD_LETTERS_IN_FLIGHT, REFUSED_DEAD_LETTERS};

pub(super) fn dead_lettering(settings: QueueSettings) -> QueueSettings {
    QueueSettings {
        dead_lettering: DeadLettering::AtMostOnce,
        ..settings
    }
}

#[test]
fn dead_letters_stay_in_the_queue_until_the_router_settles_them() {
    let mut world = World::with(dead_lettering(QueueSettings {
        max_length: Some(2),
        ..logged()
    }));
    world.publish_with(&[
        ("too many", no_attributes()),
        ("rejected", no_attributes()),
        ("expired", with_expiration(100)),
    ]);
    let (_, _, position) = world.get_one().expect("a message is ready");
    world.settle_position(position, Settlement::Reject);
    world.tick(NOW + 100);
    let dead_letters = world.take_dead_letters();
    let expected = [
        (DeadLetterReason::Rejected, "rejected"),
        (DeadLetterReason::Expired, "expired"),
    ];
    assert_eq!(
        dead_letters
            .iter()
            .map(|(reason, body, _)| (*reason, &body[..]))
            .collect::<Vec<_>>(),
        expected
    );
    assert_eq!(
        world.shard.totals(),
        ShardTotals {
            queues: 1,
            messages: Contents {
                ready: 0,
                unacked: 0,
                dead_letters: 3,
                ..Contents::default()
            },
            consumers: 0
        }
    );
    let conditions = DeleteConditions {
        no_messages: true,
        ..DeleteConditions::default()
    };
    world.commit();
    world.handle(ShardInput::Delete {
        queue: QUEUE,
        conditions,
        request: 1,
    });
    assert_eq!(world.deleted, [(1, Err(DeleteError::NotEmpty))]);
    for world in world.after_restarts() {
        assert_eq!(
            world.ready(),
            3,
            "the queue keeps dead letters until they arrive"
        );
    }
    for (_, _, position) in dead_letters {
        world.settle_position(position, Settlement::Ack);
    }
    world.commit();
    for world in world.after_restarts() {
        assert_eq!(
            world.ready(),
            1,
            "the router has not settled the dropped message"
        );
    }
}

#[test]
fn dropped_message_has_reason_max_length() {
    let mut world = World::with(dead_lettering(QueueSettings {
        max_length: Some(1),
        ..logged()
    }));
    world.publish_bodies(&["a", "b"]);
    let expected = [(DeadLetterReason::MaxLength, "a".into(), 0)];
    assert_eq!(world.take_dead_letters(), expected);
}

#[test]
fn returned_dead_letter_is_retried_after_a_delay() {
    let mut world = World::with(dead_lettering(QueueSettings {
        message_ttl: Some(10),
        ..logged()
    }));
    world.publish_bodies(&["a", "b"]);
    world.tick(NOW + 10);
    let first = world.take_dead_letters();
    assert_eq!(first.len(), 2);
    world.settle_position(first[0].2, Settlement::Return);
    assert_eq!((world.take_dead_letters(), world.ready()), (vec![], 0));
    let again = NOW + 10 + DEAD_LETTER_RETRY_MILLIS;
    assert_eq!(world.shard.next_deadline(), Some(again));
    world.tick(again - 1);
    assert_eq!(world.take_dead_letters(), []);
    world.tick(again);
    assert_eq!(
        (world.take_dead_letters(), world.shard.next_deadline()),
        (vec![first[0].clone()], None)
    );
    world.settle_position(first[0].2, Settlement::Ack);
    world.settle_position(first[1].2, Settlement::Ack);
    world.commit();
    assert_eq!(world.ready_after_restarts(), [0; 2]);
}

#[test]
fn dead_letters_in_flight_are_limited_per_queue() {
    let mut world = World::with(dead_lettering(QueueSettings {
        message_ttl: Some(10),
        ..logged()
    }));
    let bodies = vec!["x"; DEAD_LETTERS_IN_FLIGHT + 1];
    world.publish_bodies(&bodies);
    world.tick(NOW + 10);
    let dead_letters = world.take_dead_letters();
    assert_eq!(
        (dead_letters.len(), world.shard.next_deadline()),
        (DEAD_LETTERS_IN_FLIGHT, None)
    );
    assert_eq!(
        (world.ready(), world.shard.totals().messages.unacked),
        (0, 0),
        "waiting dead letters are neither ready nor unacknowledged"
    );
    world.subscribe(consumer(1), true, 0);
    assert_eq!(
        (world.take_deliveries(), world.get_one()),
        (vec![], None),
        "expired messages are not delivered"
    );
    world.publish_bodies(&["behind"]);
    assert_eq!(
        world.take_deliveries(),
        [(1, "behind".into(), false)],
        "expired messages do not block later ones"
    );
    world.settle_position(dead_letters[7].2, Settlement::Ack);
    assert_eq!(world.take_dead_letters().len(), 1);
}

#[test]
fn rejected_messages_beyond_the_limit_wait() {
    let mut world = World::with(dead_lettering(logged()));
    let bodies = vec!["x"; DEAD_LETTERS_IN_FLIGHT + 2];
    world.publish_bodies(&bodies);
    world.subscribe(consumer(1), false, 0);
    world.settle(
        &(0..bodies.len() as u64).collect::<Vec<_>>(),
        Settlement::Reject,
    );
    assert_eq!(world.take_dead_letters().len(), DEAD_LETTERS_IN_FLIGHT);
    assert_eq!(world.shard.totals().messages.unacked, 0);
    let positions = |world: &mut World| {
        world
            .take_dead_letters()
            .into_iter()
            .map(|(_, _, at)| at)
            .collect::<Vec<u64>>()
    };
    world.settle_position(3, Settlement::Return);
    assert_eq!(
        positions(&mut world),
        [0; 0],
        "a dead letter that waits for its retry counts as in flight"
    );
    for (settled, next) in [
        (4, DEAD_LETTERS_IN_FLIGHT as u64),
        (5, DEAD_LETTERS_IN_FLIGHT as u64 + 1),
    ] {
        world.settle_position(settled, Settlement::Ack);
        assert_eq!(positions(&mut world), [next]);
    }
    world.tick(NOW + DEAD_LETTER_RETRY_MILLIS);
    assert_eq!(positions(&mut world), [3]);
}

#[test]
fn rejected_publishes_are_dead_lettered_up_to_a_limit() {
    let overflow = Overflow::RejectPublishDeadLetter;
    let mut world = World::with(dead_lettering(QueueSettings {
        max_length: Some(1),
        overflow,
        ..logged()
    }));
    let count = 1 + DEAD_LETTERS_IN_FLIGHT + REFUSED_DEAD_LETTERS;
    let bodies = vec!["x"; count];
    for bodies in bodies.chunks(500) {
        world.publish_bodies(bodies);
    }
    let live = |world: &World| world.shard.queues[&QUEUE].store.unready() + world.ready();
    assert_eq!((live(&world), world.ready()), (count as u64, 1));
    world.publish_bodies(&["one more"]);
    assert_eq!(world.take_confirms().last(), Some(&(true, 1, 1)));
    assert_eq!(live(&world), count as u64);
}

#[test]
fn rejected_message_without_dead_letter_exchange_is_deleted() {
    for settings in [
        logged(),
        QueueSettings {
            message_ttl: Some(1_000),
            ..logged()
        },
    ] {
        let mut world = World::with(settings);
        world.publish_bodies(&["a"]);
        let (_, _, position) = world.get_one().expect("a message is ready");
        world.settle_position(position, Settlement::Reject);
        world.commit();
        assert_eq!(world.take_dead_letters(), []);
        assert_eq!(world.ready_after_restarts(), [0; 2]);
    }
}

#[test]
fn waiting_dead_letters_are_dropped_if_dead_lettering_ends() {
    let mut world = World::with(dead_lettering(logged()));
    let bodies = vec!["x"; DEAD_LETTERS_IN_FLIGHT + 2];
    world.publish_bodies(&bodies);
    world.subscribe(consumer(1), false, 0);
    world.settle(
        &(0..bodies.len() as u64).collect::<Vec<_>>(),
        Settlement::Reject,
    );
    let dead_letters = world.take_dead_letters();
    world.settle_position(dead_letters[0].2, Settlement::Return);
    world.handle(create_queue(logged()));
    world.commit();
    for (_, _, position) in &dead_letters[1..] {
        world.settle_position(*position, Settlement::Ack);
    }
    world.commit();
    assert_eq!(world.ready_after_restarts(), [0; 2]);
}

#[test]
fn purge_does_not_dead_letter() {
    let mut world = World::with(dead_lettering(logged()));
    world.publish_bodies(&["a"]);
    world.handle(ShardInput::Purge {
        queue: QUEUE,
        connection: ConnectionId(3),
    });
    world.commit();
    assert_eq!((world.take_dead_letters(), world.ready()), (vec![], 0));
}

/// A queue with `more` dead letters than fit in flight. The router returns all of them at each attempt.
fn with_undeliverable_dead_letters(settings: QueueSettings, more: usize) -> World {
    let must_arrive = QueueSettings {
        dead_lettering: DeadLettering::AtLeastOnce,
        ..settings
    };
    let mut world = World::with(QueueSettings {
        message_ttl: Some(10),
        ..must_arrive
    });
    for bodies in vec!["x"; DEAD_LETTERS_IN_FLIGHT + more].chunks(100) {
        world.publish_bodies(bodies);
    }
    world.tick(NOW + 10);
    return_all_dead_letters(&mut world);
    world
}

pub(super) fn return_all_dead_letters(world: &mut World) -> Vec<u64> {
    let positions: Vec<u64> = world
        .take_dead_letters()
        .into_iter()
        .map(|(.., position)| position)
        .collect();
    positions
        .iter()
        .for_each(|position| world.settle_position(*position, Settlement::Return));
    positions
}

#[test]
fn undeliverable_dead_letters_do_not_block_later_messages() {
    let mut world = with_undeliverable_dead_letters(logged(), 50);
    world.publish_with(&[
        ("alive", no_attributes()),
        ("over", with_expiration(0)),
        ("alive too", no_attributes()),
    ]);
    assert_eq!(
        (world.ready(), world.shard.totals().messages.unacked),
        (3, 0)
    );
    world.subscribe(consumer(1), false, 0);
    assert_eq!(
        world.take_deliveries(),
        [(1, "alive".into(), false), (1, "alive too".into(), false)]
    );
    assert_eq!(
        (world.ready(), world.shard.totals().messages.unacked),
        (0, 2)
    );
    world.commit();
    for mut world in world.after_restarts() {
        assert_eq!(
            world.ready(),
            DEAD_LETTERS_IN_FLIGHT as u64 + 53,
            "no message is lost"
        );
        world.tick(NOW + 11);
        assert_eq!(
            (world.take_dead_letters().len(), world.ready()),
            (DEAD_LETTERS_IN_FLIGHT, 3)
        );
    }
}

#[test]
fn undeliverable_dead_letters_are_retried_in_turn() {
    let mut world = with_undeliverable_dead_letters(logged(), 50);
    assert_eq!(world.take_dead_letters(), []);
    let mut now = NOW + 10;
    let mut tried = vec![];
    for _ in 0..3 {
        now += DEAD_LETTER_RETRY_MILLIS;
        assert_eq!(world.shard.next_deadline(), Some(now));
        world.tick(now);
        tried.push(return_all_dead_letters(&mut world));
    }
    let level = tried[0][0] - DEAD_LETTERS_IN_FLIGHT as u64;
    let all: Vec<u64> = tried
        .into_iter()
        .flatten()
        .map(|position| position - level)
        .collect();
    let count = DEAD_LETTERS_IN_FLIGHT as u64 + 50;
    let expected = (0..).map(|index: u64| (DEAD_LETTERS_IN_FLIGHT as u64 + index) % count);
    assert_eq!(
        all,
        expected
            .take(3 * DEAD_LETTERS_IN_FLIGHT)
            .collect::<Vec<_>>()
    );
    let counts = world.shard.summary().dead_letters;
    let expired = counts.of(
        QueueKind::Classic,
        DeadLettering::AtLeastOnce,
        DeadLetterReason::Expired,
    );
    assert_eq!(expired, count, "retries do not count");
}

/// This is RabbitMQ's behaviour.
#[test]
fn at_least_once_dead_letters_count_towards_max_length() {
    let bounds = [(Some(3), None), (None, Some(6))];
    for (max_length, max_length_bytes) in bounds {
        let overflow = Overflow::RejectPublish;
        let plain = QueueSettings {
            max_length,
            max_length_bytes,
            overflow,
            message_ttl: Some(10),
            ..quorum()
        };
        let features = QueueSettings {
            dead_lettering: DeadLettering::AtLeastOnce,
            ..plain.clone()
        };
        let mut world = World::with(features);
        world.publish_bodies(&["11", "22"]);
        world.tick(NOW + 10);
        let out = world.take_dead_letters();
        world.take_confirms();
        world.publish_bodies(&["33", "44"]);
        assert_eq!(
            world.take_confirms(),
            [(false, 1, 1), (true, 2, 1)],
            "two dead letters are in flight"
        );
        world.settle_position(out[0].2, Settlement::Return);
        world.publish_bodies(&["55"]);
        assert_eq!(
            world.take_confirms(),
            [(true, 1, 1)],
            "one dead letter was returned"
        );
        world.settle_position(out[1].2, Settlement::Ack);
        world.publish_bodies(&["66", "77"]);
        assert_eq!(
            world.take_confirms(),
            [(false, 1, 1), (true, 2, 1)],
            "one dead letter arrived"
        );
        // At-most-once dead letters in flight do not count.
        world.handle(create_queue(dead_lettering(plain)));
        world.commit();
        world.publish_bodies(&["88", "99"]);
        assert_eq!(world.take_confirms(), [(false, 1, 1), (true, 2, 1)]);
    }
}

#[test]
fn waiting_dead_letters_count_towards_max_length() {
    let most = DEAD_LETTERS_IN_FLIGHT as u64 + 51;
    let max_length = Some(most);
    let overflow = Overflow::RejectPublish;
    let mut world = with_undeliverable_dead_letters(
        QueueSettings {
            max_length,
            overflow,
            ..quorum()
        },
        50,
    );
    world.take_confirms();
    world.publish_bodies(&["last", "beyond the limit"]);
    assert_eq!(world.take_confirms(), [(false, 1, 1), (true, 2, 1)]);
}

#[test]
fn expired_backlog_does_not_block_the_queue() {
    let mut world = World::with(dead_lettering(logged()));
    for _ in 0..200 {
        world.publish_with(&vec![("x", with_expiration(10)); 500]);
    }
    world.publish_bodies(&["alive"]);
    world.tick(NOW + 10);
    assert_eq!(world.get_one().map(|(body, ..)| body), Some("alive".into()));
}

#[test]
fn length_limit_is_exact_while_the_router_is_busy() {
    let mut world = World::with(dead_lettering(QueueSettings {
        max_length: Some(1),
        ..logged()
    }));
    world.publish_bodies(&["x"; 2 * DEAD_LETTERS_IN_FLIGHT]);
    assert_eq!(world.ready(), 1);
}

#[test]
fn memory_of_waiting_dead_letters_is_released() {
    let mut world = World::with(dead_lettering(QueueSettings {
        message_ttl: Some(10),
        ..logged()
    }));
    for bodies in vec!["x"; 20 * DEAD_LETTERS_IN_FLIGHT].chunks(500) {
        world.publish_bodies(bodies);
    }
    let capacity = |world: &World| {
        let features = world.shard.queues[&QUEUE].features.as_ref();
        features.map_or(0, |features| features.dead_letters.capacity())
    };
    world.tick(NOW + 10);
    assert!(capacity(&world) >= 19 * DEAD_LETTERS_IN_FLIGHT);
    loop {
        let dead_letters = world.take_dead_letters();
        if dead_letters.is_empty() {
            break;
        }
        dead_letters
            .into_iter()
            .for_each(|(.., position)| world.settle_position(position, Settlement::Ack));
    }
    assert!(capacity(&world) <= DEAD_LETTERS_IN_FLIGHT);
}

#[test]
fn waiting_at_most_once_dead_letters_count_towards_max_length() {
    let bounds = [(Some(3), None), (None, Some(6))];
    for (max_length, max_length_bytes) in bounds {
        let overflow = Overflow::RejectPublish;
        let plain = QueueSettings {
            max_length,
            max_length_bytes,
            overflow,
            message_ttl: Some(10),
            ..logged()
        };
        let mut world = World::with(dead_lettering(plain));
        let mut now = NOW;
        for _ in 0..DEAD_LETTERS_IN_FLIGHT / 2 {
            world.publish_bodies(&["11", "22"]);
            now += 10;
            world.tick(now);
        }
        let out = world.take_dead_letters();
        assert_eq!(out.len(), DEAD_LETTERS_IN_FLIGHT);
        world.take_confirms();
        world.publish_bodies(&["33", "44"]);
        assert_eq!(
            world.take_confirms(),
            [(false, 1, 2)],
            "dead letters in flight do not count"
        );
        world.tick(now + 10);
        world.publish_bodies(&["55", "66"]);
        assert_eq!(
            world.take_confirms(),
            [(false, 1, 1), (true, 2, 1)],
            "two dead letters wait"
        );
        world.settle_position(out[0].2, Settlement::Ack);
        world.publish_bodies(&["77", "88"]);
        assert_eq!(
            world.take_confirms(),
            [(false, 1, 1), (true, 2, 1)],
            "one waits, and one is ready"
        );
    }
}

#[test]
fn rejected_publishes_do_not_count_towards_max_length() {
    let overflow = Overflow::RejectPublishDeadLetter;
    let mut world = World::with(dead_lettering(QueueSettings {
        max_length: Some(1),
        overflow,
        ..logged()
    }));
    world.publish_bodies(&vec!["x"; 1 + DEAD_LETTERS_IN_FLIGHT + 5]);
    assert!(world.get_one().is_some());
    world.take_confirms();
    world.publish_bodies(&["a", "b"]);
    assert_eq!(world.take_confirms(), [(false, 1, 1), (true, 2, 1)]);
}

#[test]
fn dead_letter_has_the_cause_of_the_settlement_that_ended_it() {
    use Settlement::{Fail, FailWith, Reject, RejectWith};
    use warren_amqp::Failure::{ExitCode, Timeout};

    for (settings, last, expected) in [
        (quorum(), FailWith(ExitCode(3)), Some(ExitCode(3))),
        (quorum(), RejectWith(ExitCode(3)), Some(ExitCode(3))),
        (logged(), RejectWith(ExitCode(3)), Some(ExitCode(3))),
        (quorum(), Fail, None),
        (logged(), Reject, None),
    ] {
        let mut world = World::with(QueueSettings {
            delivery_limit: Some(1),
            dead_lettering: DeadLettering::AtMostOnce,
            ..settings
        });
        world.publish_bodies(&["a"]);
        for settlement in [FailWith(Timeout), last] {
            let (_, _, position) = world.get_one().expect("a message is ready");
            world.settle_position(position, settlement);
        }
        let failure = world.events.iter().find_map(|(_, event)| match event {
            Event::DeadLetter(dead_letter) => Some(dead_letter.failure),
            _ => None,
        });
        assert_eq!(failure, Some(expected), "{last:?}");
    }
}
