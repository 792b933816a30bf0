//! Limits on unacknowledged messages and on the delivery rate, for a queue and for its keys.

use super::fairness::fair;
use super::ordering::{bodies, configure, publish_keyed};
use super::*;

pub(super) fn max_unacked(max: u32) -> Limits {
    Limits {
        max_unacked: Some(max),
        max_rate: None,
    }
}

fn max_rate(rate: &str) -> Limits {
    Limits {
        max_unacked: None,
        max_rate: Some(Rate::parse(rate).expect("a valid rate")),
    }
}

pub(super) fn limited(limits: Limits) -> QueueSettings {
    QueueSettings { limits, ..logged() }
}

pub(super) fn limited_per_key(key_limits: Limits) -> QueueSettings {
    fair(QueueSettings {
        key_limits,
        ..logged()
    })
}

#[test]
fn max_unacked_counts_all_consumers_and_gets() {
    let mut world = World::with(limited(max_unacked(3)));
    world.publish_bodies(&["1", "2", "3", "4", "5"]);
    assert!(world.get_one().is_some());
    world.subscribe(consumer(1), false, 1);
    world.subscribe(consumer(2), false, 0);
    assert_eq!(bodies(&mut world), ["2", "3"]);
    assert_eq!(world.get_one(), None);
    let statistics = world.queue_statistics();
    assert_eq!(statistics.limited_by, Some(LimitedBy::MaxUnacked));
    assert_eq!(statistics.max_parallel, Some(3));
    assert!(statistics.has_capacity, "the consumers aren't to blame");
    world.settle(&[0], Settlement::Ack);
    assert_eq!(bodies(&mut world), ["4"]);
}

#[test]
fn max_unacked_holds_when_messages_are_about_to_expire() {
    let mut world = World::with(QueueSettings {
        message_ttl: Some(10),
        ..limited(max_unacked(1))
    });
    world.subscribe(consumer(1), false, 0);
    world.publish_bodies(&["1", "2"]);
    world.run_until(NOW + 10);
    assert_eq!((bodies(&mut world), world.ready()), (vec!["1".into()], 0));
}

#[test]
fn unacked_limits_need_acknowledgements() {
    for settings in [limited(max_unacked(9)), limited_per_key(max_unacked(9))] {
        let mut world = World::with(settings);
        world.subscribe(consumer(1), true, 0);
        let refused = Event::Subscribed(consumer(1), Err(SubscribeError::NoAcknowledgements));
        assert_eq!(world.events, [(ConnectionId(1), refused)]);
    }
}

#[test]
fn temporary_queue_serves_consumers_without_acknowledgements() {
    let ordered = ordering::ordered(logged());
    for settings in [
        limited(max_unacked(1)),
        limited_per_key(max_unacked(1)),
        ordered,
    ] {
        for (logged, auto_delete) in [(true, true), (false, false)] {
            let mut world = World::with_queue(logged, auto_delete);
            world.subscribe(consumer(1), true, 0);
            configure(
                &mut world,
                QueueSettings {
                    logged,
                    auto_delete,
                    ..settings.clone()
                },
            );
            publish_keyed(&mut world, &["a1", "a2", "a3"]);
            assert_eq!(bodies(&mut world), ["a1", "a2", "a3"]);
        }
    }
}

#[test]
fn rate_is_exact_whether_deliveries_are_rarer_or_more_frequent_than_ticks() {
    for (rate, millis, expected) in [
        ("30/m", 60_000, 31),
        ("90/s", 1_001, 91),
        ("2500/s", 200, 501),
    ] {
        for settings in [limited(max_rate(rate)), limited_per_key(max_rate(rate))] {
            let mut world = World::with(settings);
            publish_keyed(&mut world, &["a"; 600]);
            world.subscribe(consumer(1), true, 0);
            world.subscribe(consumer(2), true, 0);
            world.run_until(NOW + millis);
            assert_eq!(bodies(&mut world).len(), expected, "{rate}");
        }
    }
}

#[test]
fn idle_time_allows_no_burst() {
    let mut world = World::with(limited(max_rate("1000/s")));
    world.subscribe(consumer(1), false, 0);
    world.publish_bodies(&["1"]);
    world.run_until(NOW + 60_000);
    world.publish_bodies(&["2", "3"]);
    assert_eq!(bodies(&mut world), ["1", "2"]);
    assert_eq!(world.get_one(), None);
    let statistics = world.queue_statistics();
    assert_eq!(statistics.limited_by, Some(LimitedBy::MaxDeliveryRate));
    assert_eq!(statistics.max_per_second, Some(1_000.0));
}

#[test]
fn key_remembers_its_rate_while_it_has_no_messages_and_holds_up_no_other() {
    let mut world = World::with(limited_per_key(max_rate("1/s")));
    world.subscribe(consumer(1), true, 0);
    publish_keyed(&mut world, &["a1"]);
    publish_keyed(&mut world, &["a2", "b1"]);
    assert_eq!(bodies(&mut world), ["a1", "b1"]);
    let statistics = world.queue_statistics();
    assert_eq!(
        statistics.limited_by,
        Some(LimitedBy::MaxDeliveryRatePerKey)
    );
    assert_eq!(statistics.max_per_second, Some(2.0));
    world.run_until(NOW + 1_000);
    assert_eq!(bodies(&mut world), ["a2"]);
    world.run_until(NOW + 2_000);
    assert_eq!(world.shard.next_deadline(), None);
}

#[test]
fn raised_limit_applies_at_once() {
    let changes = [
        (max_rate("1/h"), max_rate("1/s")),
        (max_unacked(1), max_unacked(2)),
    ];
    for (before, after) in changes {
        for with in [limited, limited_per_key] {
            let mut world = World::with(with(before));
            world.subscribe(consumer(1), false, 0);
            publish_keyed(&mut world, &["a1", "a2", "a3"]);
            assert_eq!(bodies(&mut world), ["a1"]);
            configure(&mut world, with(after));
            assert_eq!(bodies(&mut world), ["a2"]);
        }
    }
}

#[test]
fn new_key_limit_counts_the_messages_that_consumers_already_hold() {
    let mut world = World::with(logged());
    world.subscribe(consumer(1), false, 2);
    publish_keyed(&mut world, &["a1", "a2", "a3", "b1", "b2", "b3"]);
    configure(&mut world, limited_per_key(max_unacked(2)));
    world.subscribe(consumer(2), false, 0);
    assert_eq!(bodies(&mut world), ["a1", "a2", "b1", "b2"]);
    assert_eq!(world.queue_statistics().max_parallel, Some(4));
}

#[test]
fn messages_assigned_before_a_rate_limit_do_not_use_it_up() {
    let short = |settings| QueueSettings {
        max_length: Some(1),
        ..settings
    };
    let mut world = World::with(short(logged()));
    world.log.free_memory = Some(0);
    world.subscribe(consumer(1), false, 0);
    let large = "x".repeat(2 * limits::DELIVERY_CREDIT_MIN_BYTES as usize);
    world.publish_bodies(&[&*large; 5]);
    assert_eq!((bodies(&mut world).len(), world.ready()), (0, 1));
    configure(&mut world, short(limited(max_rate("1/s"))));
    world.log.free_memory = None;
    world.run_until(NOW + 100);
    world.publish_bodies(&["next"]);
    world.run_until(NOW + 1_100);
    assert_eq!(bodies(&mut world).len(), 6);
}
