//! A policy sets, changes or removes the ordering key of a queue in use.

use super::fairness::fair;
use super::ordering::{bodies, configure, ordered, publish_keyed};
use super::*;
use crate::limits::BACKFILL_STEP;

#[test]
fn queued_messages_are_ordered_after_the_change_and_after_a_restart() {
    for settings in [logged(), quorum()] {
        let mut world = World::with(settings.clone());
        publish_keyed(&mut world, &["a1", "a2", "b1"]);
        configure(&mut world, ordered(settings));
        let [restarted, restored] = world.after_restarts();
        for mut world in [world, restarted, restored] {
            world.subscribe(consumer(1), false, 0);
            assert_eq!(bodies(&mut world), ["a1", "b1"]);
        }
    }
}

#[test]
fn earlier_deliveries_block_only_their_own_keys() {
    for settings in [memory(), logged(), quorum()] {
        let mut world = World::with(settings.clone());
        world.subscribe(consumer(1), false, 0);
        publish_keyed(&mut world, &["a1", "a2", "a3"]);
        assert_eq!(bodies(&mut world), ["a1", "a2", "a3"]);
        configure(&mut world, ordered(settings));
        publish_keyed(&mut world, &["a4", "b1"]);
        world.settle(&[2, 1], Settlement::Requeue);
        assert_eq!(bodies(&mut world), ["b1"]);
        assert_eq!(world.get_one(), None);
        assert_eq!(world.shard.next_deadline(), None);
        world.settle(&[0], Settlement::Ack);
        assert_eq!(bodies(&mut world), ["a2"]);
        world.settle(&[1], Settlement::Ack);
        assert_eq!(world.take_deliveries(), [(1, "a3".into(), true)]);
    }
}

#[test]
fn deliveries_pause_until_the_keys_of_earlier_ones_are_known() {
    let by_header = QueueSettings {
        fairness_key: Some(KeySource::header("absent")),
        ..logged()
    };
    let mut world = World::with(fair(logged()));
    let backlog = vec!["a"; 2 * BACKFILL_STEP as usize];
    publish_keyed(&mut world, &["a", "b1"]);
    publish_keyed(&mut world, &backlog);
    publish_keyed(&mut world, &["c1"]);
    world.subscribe(consumer(1), false, 3);
    assert_eq!(bodies(&mut world), ["a", "b1", "c1"]);
    configure(&mut world, by_header);
    world.tick(NOW + 1);
    configure(&mut world, ordered(logged()));
    world.settle(&[0], Settlement::Ack);
    assert!(bodies(&mut world).is_empty(), "`c1` could have any key");
    world.run_until(NOW + 10);
    assert_eq!(bodies(&mut world), ["a"]);
}

#[test]
fn earlier_retry_delay_blocks_its_key() {
    let settings = QueueSettings {
        retry_delay: Some(RetryDelay {
            retry_type: RetryType::All,
            backoff: Backoff::Linear,
            min_millis: 100,
            max_millis: 100,
        }),
        ..quorum()
    };
    let mut world = World::with(settings.clone());
    world.subscribe(consumer(1), false, 0);
    publish_keyed(&mut world, &["a1"]);
    world.settle(&[0], Settlement::Requeue);
    configure(&mut world, ordered(settings));
    publish_keyed(&mut world, &["a2"]);
    assert_eq!(bodies(&mut world), ["a1"]);
    world.tick(NOW + 100);
    assert_eq!(bodies(&mut world), ["a1"]);
}

#[test]
fn change_of_another_setting_does_not_pause_deliveries() {
    let mut world = World::with(ordered(logged()));
    world.subscribe(consumer(1), false, 0);
    publish_keyed(&mut world, &["a1"]);
    let settings = QueueSettings {
        max_length: Some(9),
        ..logged()
    };
    configure(&mut world, ordered(settings));
    publish_keyed(&mut world, &["a2", "b1"]);
    assert_eq!(bodies(&mut world), ["a1", "b1"]);
}

#[test]
fn removal_of_the_key_releases_the_messages_behind_keys() {
    let mut world = World::with(ordered(logged()));
    world.subscribe(consumer(1), false, 0);
    publish_keyed(&mut world, &["a1", "a2", "a3"]);
    assert_eq!(bodies(&mut world), ["a1"]);
    configure(&mut world, logged());
    let expected = ["a2", "a3"].map(|body| (1, body.into(), false));
    assert_eq!(world.take_deliveries(), expected);
    assert_eq!(world.queue_statistics().keys, None);
}

#[test]
fn messages_behind_keys_are_ordered_by_the_new_key() {
    let mut world = World::with(ordered(logged()));
    world.subscribe(consumer(1), false, 0);
    publish_keyed(&mut world, &["a1", "a2", "a3"]);
    let by_header = QueueSettings {
        ordering_key: Some(KeySource::header("absent")),
        ..logged()
    };
    configure(&mut world, by_header);
    assert_eq!(bodies(&mut world), ["a1", "a2", "a3"]);
}

#[test]
fn consumer_without_acknowledgements_is_cancelled_and_no_message_is_lost() {
    let mut world = World::with(logged());
    world.subscribe(consumer(1), true, 0);
    world.subscribe(consumer(2), false, 0);
    world.events.clear();
    configure(&mut world, ordered(logged()));
    let cancelled = Event::ConsumerCancelled(consumer(1));
    assert_eq!(world.events, [(ConnectionId(1), cancelled)]);
    publish_keyed(&mut world, &["a1", "a2"]);
    assert_eq!(world.take_deliveries(), [(2, "a1".into(), false)]);
    assert_eq!(world.ready(), 1);
}

#[test]
fn only_messages_from_before_the_change_keep_their_priorities() {
    let classic = QueueSettings {
        max_priority: 9,
        ..logged()
    };
    for (settings, expected) in [
        (classic, ["a2", "a1", "a3", "a4"]),
        (quorum(), ["a2", "a3", "a4", "a1"]),
    ] {
        let mut world = World::with(settings.clone());
        for (body, priority) in [("a1", 1), ("a2", 8), ("a3", 0), ("a4", 9)] {
            if body == "a3" {
                configure(&mut world, ordered(settings.clone()));
            }
            let properties = BasicProperties {
                priority: Some(priority),
                ..BasicProperties::default()
            };
            world.publish_properties(&properties, body, true);
        }
        for expected in expected {
            let (body, _, position) = world.get_one().expect("a message is ready");
            assert_eq!((&*body, world.get_one()), (expected, None));
            world.settle_position(position, Settlement::Ack);
        }
    }
}
