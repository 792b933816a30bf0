//! Length limits, and publishes that a full queue rejects.

use super::*;

#[test]
fn max_length_drops_the_oldest_messages() {
    for settings in [logged(), memory()] {
        let is_logged = settings.logged;
        let mut world = World::with(QueueSettings {
            max_length: Some(2),
            ..settings
        });
        world.publish_bodies(&["a", "b", "c"]);
        let (body, _, position) = world.get_one().expect("a message is ready");
        assert_eq!(
            (&body[..], world.ready()),
            ("b", 1),
            "the limit counts ready messages"
        );
        world.publish_bodies(&["d"]);
        world.settle_position(position, Settlement::Requeue);
        assert_eq!(
            world.ready(),
            2,
            "the requeued message is the oldest and is dropped"
        );
        world.commit();
        if is_logged {
            world
                .after_restarts()
                .into_iter()
                .for_each(|mut world| assert_eq!(world.drain_bodies(), ["c", "d"]));
        }
        assert_eq!(world.drain_bodies(), ["c", "d"]);
    }
}

#[test]
fn max_length_bytes_counts_bodies_only() {
    for settings in [logged(), memory()] {
        let is_logged = settings.logged;
        let mut world = World::with(QueueSettings {
            max_length_bytes: Some(10),
            ..settings
        });
        world.publish_bodies(&["12345", "67890"]);
        assert_eq!(world.ready(), 2);
        world.publish_bodies(&["x"]);
        assert_eq!(world.ready(), 2);
        if is_logged {
            for mut world in world.after_restarts() {
                world.publish_bodies(&["1234"]);
                assert_eq!(world.ready(), 3);
                world.publish_bodies(&["1"]);
                assert_eq!(world.drain_bodies(), ["x", "1234", "1"]);
            }
        }
        world.publish_bodies(&["more than it may hold"]);
        assert_eq!(
            world.ready(),
            0,
            "a message larger than the limit is dropped"
        );
    }
}

#[test]
fn max_length_zero_keeps_only_messages_delivered_at_once() {
    let mut world = World::with(QueueSettings {
        max_length: Some(0),
        ..memory()
    });
    world.subscribe(consumer(1), false, 1);
    world.events.clear();
    world.publish_bodies(&["a", "b"]);
    assert_eq!(
        (world.take_deliveries(), world.ready()),
        (vec![(1, "a".into(), false)], 0)
    );
}

#[test]
fn full_queue_rejects_and_answers_each_publish_once() {
    for settings in [logged(), memory()] {
        let is_logged = settings.logged;
        let mut world = World::with(QueueSettings {
            max_length: Some(2),
            overflow: Overflow::RejectPublish,
            ..settings
        });
        world.publish_bodies(&["a", "b", "c", "d"]);
        assert_eq!(world.take_confirms(), [(false, 1, 2), (true, 3, 2)]);
        if is_logged {
            world.commit();
            world
                .after_restarts()
                .into_iter()
                .for_each(|mut world| assert_eq!(world.drain_bodies(), ["a", "b"]));
        }
        assert_eq!(world.drain_bodies(), ["a", "b"]);
    }
}

#[test]
fn deliveries_free_space_within_a_publish_batch() {
    let mut world = World::with(QueueSettings {
        max_length: Some(1),
        overflow: Overflow::RejectPublish,
        ..memory()
    });
    world.subscribe(consumer(1), false, 2);
    world.publish_bodies(&["a", "b", "c", "d"]);
    assert_eq!(world.take_confirms(), [(false, 1, 3), (true, 4, 1)]);
    assert_eq!(world.ready(), 1);
}

#[test]
fn publish_to_several_queues_is_rejected_if_one_is_full() {
    let mut world = World::with(QueueSettings {
        max_length: Some(1),
        overflow: Overflow::RejectPublish,
        ..logged()
    });
    let other = QueueId(2);
    world.handle(ShardInput::Create {
        queue: other,
        settings: logged(),
    });
    let mut both = batch(
        &[QUEUE, other],
        &[
            ("a", no_attributes()),
            ("b", no_attributes()),
            ("c", no_attributes()),
        ],
        true,
    );
    // The first publish has no confirm; the others belong to two channels.
    let receipt = |channel, first, index| Receipt {
        connection: PUBLISHER,
        channel,
        first,
        len: 1,
        index,
        needs_queue: false,
    };
    both.receipts = vec![receipt(4, 70, 1), receipt(5, 80, 2)];
    world.handle(ShardInput::Publish(both));
    world.commit();
    assert_eq!(world.take_confirms(), [(true, 70, 1), (true, 80, 1)]);
    assert_eq!(world.shard.queues[&other].messages().ready, 3);
    assert_eq!(world.shard.queues[&QUEUE].messages().ready, 1);
}

#[test]
fn confirms_are_split_at_rejected_publishes() {
    let receipt = Receipt {
        connection: PUBLISHER,
        channel: 1,
        first: 100,
        len: 5,
        index: 3,
        needs_queue: false,
    };
    for (refused, expected) in [
        (&[][..], vec![(false, 100, 5)]),
        (&[0, 2, 8], vec![(false, 100, 5)]),
        (&[3], vec![(true, 100, 1), (false, 101, 4)]),
        (&[7, 8], vec![(false, 100, 4), (true, 104, 1)]),
        (
            &[1, 4, 5, 7],
            vec![
                (false, 100, 1),
                (true, 101, 2),
                (false, 103, 1),
                (true, 104, 1),
            ],
        ),
        (&[3, 4, 5, 6, 7], vec![(true, 100, 5)]),
    ] {
        let mut world = World::with(memory());
        let mut out = ShardOutput::default();
        shard::publish::notify_publisher(&receipt, refused, &mut out);
        world.collect(out);
        assert_eq!(world.take_confirms(), expected, "{refused:?}");
    }
}

#[test]
fn rejection_is_reported_after_its_commit() {
    let forwarding = QueueSettings {
        dead_lettering: DeadLettering::AtMostOnce,
        ..logged()
    };
    for (settings, attributes) in [
        (logged(), no_attributes()),
        (logged(), with_deduplication_key(1)),
        (forwarding, with_deduplication_key(1)),
    ] {
        let deduplication = Some(Deduplication {
            cache_size: 10,
            cache_millis: None,
        });
        let overflow = match settings.dead_lettering {
            DeadLettering::None => Overflow::RejectPublish,
            _ => Overflow::RejectPublishDeadLetter,
        };
        let mut world = World::with(QueueSettings {
            max_length: Some(0),
            deduplication,
            overflow,
            ..settings
        });
        world.handle(ShardInput::Publish(batch(
            &[QUEUE],
            &[("a", attributes)],
            true,
        )));
        assert!(world.commit_one());
        assert_eq!(
            (world.ready(), world.shard.totals().messages.unacked),
            (0, 0)
        );
        assert_eq!(
            (world.take_confirms(), world.shard.has_urgent()),
            (vec![], true),
            "{attributes:?}"
        );
        assert!(world.commit_one());
        assert_eq!(
            (world.take_confirms(), world.shard.is_flushed()),
            (vec![(true, 1, 1)], true),
            "{attributes:?}"
        );
    }
}

#[test]
fn rejection_without_confirm_is_not_urgent() {
    let mut world = World::with(QueueSettings {
        max_length: Some(0),
        overflow: Overflow::RejectPublish,
        ..logged()
    });
    world.handle(ShardInput::Publish(PublishBatch {
        receipts: vec![],
        ..batch(&[QUEUE], &[("a", no_attributes())], true)
    }));
    assert!(world.commit_one());
    assert!(!world.shard.has_urgent() && !world.shard.is_flushed());
}

#[test]
fn reduced_max_length_applies_immediately() {
    let mut world = World::with(logged());
    world.publish_bodies(&["a", "b", "c"]);
    world.handle(create_queue(QueueSettings {
        max_length: Some(1),
        ..logged()
    }));
    world.commit();
    assert_eq!(world.drain_bodies(), ["c"]);
}
