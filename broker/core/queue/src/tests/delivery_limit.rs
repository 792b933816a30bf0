//! Delivery counts, delivery limits, and delayed retries.

use super::*;

#[test]
fn quorum_queue_counts_only_failed_deliveries() {
    let mut world = World::with(quorum());
    world.publish_bodies(&["a"]);
    for (settlement, count) in [
        (Settlement::Requeue, 0),
        (Settlement::Fail, 0),
        (Settlement::Return, 1),
        (Settlement::Requeue, 1),
        (Settlement::Fail, 1),
    ] {
        let (_, delivery_count, position) = world.get_one().expect("a message is ready");
        assert_eq!(delivery_count, count, "before {settlement:?}");
        world.settle_position(position, settlement);
    }
    world.commit();
    for mut world in world.after_restarts() {
        assert_eq!(world.get_one().expect("a message is ready").1, 2);
        world.handle(ShardInput::Detach {
            connection: consumer(3).connection,
            queue: None,
        });
        assert_eq!(
            world.get_one().expect("a message is ready").1,
            3,
            "the connection of its consumer closed"
        );
    }
}

#[test]
fn nack_counts_only_towards_an_explicit_limit() {
    for has_explicit_delivery_limit in [false, true] {
        let mut world = World::with(QueueSettings {
            delivery_limit: Some(1),
            has_explicit_delivery_limit,
            ..quorum()
        });
        world.publish_bodies(&["a"]);
        let (_, _, position) = world.get_one().expect("a message is ready");
        world.settle_position(position, Settlement::Nack);
        world.commit();
        for mut world in world.after_restarts() {
            let (_, _, position) = world.get_one().expect("a message is ready");
            world.settle_position(position, Settlement::Nack);
            assert_eq!(world.ready(), u64::from(!has_explicit_delivery_limit));
        }
    }
}

#[test]
fn classic_queue_does_not_count_deliveries() {
    let mut world = World::with(QueueSettings {
        message_ttl: Some(1_000),
        ..logged()
    });
    world.publish_bodies(&["a"]);
    for _ in 0..2 {
        let (_, count, position) = world.get_one().expect("a message is ready");
        assert_eq!(count, 0);
        world.settle_position(position, Settlement::Fail);
    }
}

#[test]
fn message_beyond_its_delivery_limit_is_dead_lettered_or_dropped() {
    for dead_lettering in [DeadLettering::None, DeadLettering::AtLeastOnce] {
        let mut world = World::with(QueueSettings {
            delivery_limit: Some(2),
            dead_lettering,
            ..quorum()
        });
        world.publish_bodies(&["a"]);
        for _ in 0..3 {
            let (_, _, position) = world.get_one().expect("a message is ready");
            world.settle_position(position, Settlement::Fail);
        }
        let count = world.events.iter().find_map(|(_, event)| match event {
            Event::DeadLetter(forward) => Some((forward.reason, forward.delivery_count)),
            _ => None,
        });
        let dead_letters_messages = dead_lettering != DeadLettering::None;
        assert_eq!(
            count,
            dead_letters_messages.then_some((DeadLetterReason::DeliveryLimit, 3))
        );
        assert_eq!(world.ready(), 0);
        world.commit();
        assert_eq!(
            world.ready_after_restarts(),
            [u64::from(dead_letters_messages); 2]
        );
    }
}

#[test]
fn returned_message_is_not_flagged_redelivered() {
    for settings in [
        memory(),
        QueueSettings {
            max_length: Some(5),
            ..memory()
        },
    ] {
        let mut world = World::with(settings);
        world.publish_bodies(&["a"]);
        let (_, _, position) = world.get_one().expect("a message is ready");
        world.settle_position(position, Settlement::Return);
        assert_eq!(world.drain(), [("a".into(), false)]);
    }
}

#[test]
fn retry_delay_grows_with_the_delivery_count() {
    let retry_delay = Some(RetryDelay {
        retry_type: RetryType::All,
        backoff: Backoff::Linear,
        min_millis: 500,
        max_millis: 1_200,
    });
    let mut world = World::with(QueueSettings {
        retry_delay,
        ..quorum()
    });
    world.publish_bodies(&["a", "b"]);
    let mut now = NOW;
    for (settlement, wait) in [
        (Settlement::Requeue, 500),
        (Settlement::Fail, 500),
        (Settlement::Fail, 1_000),
        (Settlement::Requeue, 1_000),
        (Settlement::Fail, 1_200),
    ] {
        let (body, _, position) = world.get_one().expect("a message is ready");
        assert_eq!(body, "a", "the message keeps its position");
        world.settle_position(position, settlement);
        let totals = ShardTotals {
            queues: 1,
            messages: Contents {
                ready: 1,
                unacked: 0,
                delayed: 1,
                ..Contents::default()
            },
            consumers: 0,
        };
        assert_eq!(
            (world.shard.totals(), world.shard.next_deadline()),
            (totals, Some(now + wait))
        );
        now += wait;
        world.commit();
        // The delay goes on after a restart, and for a restart after that one.
        let [replayed, restored] = world.after_restarts();
        for world in [
            &mut world,
            &mut replayed.restored(),
            &mut restored.restored(),
        ] {
            world.tick(now - 1);
            assert_eq!(world.ready(), 1);
            world.tick(now);
            assert_eq!(world.ready(), 2);
        }
    }
}

/// The settings that `backoff` and `deadLetters.after` result in.
fn with_exponential_backoff() -> QueueSettings {
    QueueSettings {
        retry_delay: Some(RetryDelay {
            retry_type: RetryType::Failed,
            backoff: Backoff::Exponential,
            min_millis: 1_000,
            max_millis: 60_000,
        }),
        delivery_limit: Some(10),
        has_explicit_delivery_limit: true,
        ..quorum()
    }
}

#[test]
fn exponential_backoff_doubles_with_each_reject_or_counted_nack() {
    let mut world = World::with(with_exponential_backoff());
    world.publish_bodies(&["a"]);
    let mut now = NOW;
    for (settlement, wait) in [
        (Settlement::Fail, 1_000..=1_500),
        (Settlement::Nack, 2_000..=3_000),
        (Settlement::Fail, 4_000..=6_000),
    ] {
        let (_, _, position) = world.get_one().expect("a message is ready");
        world.settle_position(position, settlement);
        let end = world.shard.next_deadline().expect("the message is delayed");
        assert!(wait.contains(&(end - now)), "{} ms", end - now);
        now = end;
        world.tick(now);
    }
}

#[test]
fn jitter_spreads_out_messages_that_fail_together() {
    let mut world = World::with(with_exponential_backoff());
    world.publish_bodies(&["a"; 20]);
    while let Some((_, _, position)) = world.get_one() {
        world.settle_position(position, Settlement::Fail);
    }
    world.tick(NOW + 1_250);
    assert!((1..20).contains(&world.ready()));
    world.tick(NOW + 1_500);
    assert_eq!(world.ready(), 20);
}

#[test]
fn retry_type_selects_which_settlements_are_delayed() {
    for (retry_type, waits) in [
        (RetryType::Failed, [false, true]),
        (RetryType::Returned, [true, false]),
    ] {
        let retry_delay = Some(RetryDelay {
            retry_type,
            backoff: Backoff::Linear,
            min_millis: 500,
            max_millis: 500,
        });
        for (settlement, waits) in [Settlement::Requeue, Settlement::Fail]
            .into_iter()
            .zip(waits)
        {
            let mut world = World::with(QueueSettings {
                retry_delay,
                ..quorum()
            });
            world.publish_bodies(&["a"]);
            let (_, _, position) = world.get_one().expect("a message is ready");
            world.settle_position(position, settlement);
            assert_eq!(
                world.ready() == 0,
                waits,
                "{settlement:?} of {retry_type:?}"
            );
        }
    }
}
