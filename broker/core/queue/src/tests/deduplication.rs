//! Duplicates.

use super::*;

#[test]
fn duplicate_is_confirmed_and_dropped() {
    for settings in [logged(), memory()] {
        let is_logged = settings.logged;
        let deduplication = Some(Deduplication {
            cache_size: 10,
            cache_millis: Some(1_000),
        });
        let mut world = World::with(QueueSettings {
            deduplication,
            ..settings
        });
        world.publish_with(&[
            ("a", with_deduplication_key(1)),
            ("again", with_deduplication_key(1)),
            ("b", with_deduplication_key(2)),
            ("c", no_attributes()),
        ]);
        assert_eq!(
            (world.take_confirms(), world.ready()),
            (vec![(false, 1, 4)], 3)
        );
        world.commit();
        let worlds = if is_logged {
            world.after_restarts().into()
        } else {
            vec![]
        };
        for mut world in worlds {
            world.tick(NOW + 999);
            world.publish_with(&[
                ("once more", with_deduplication_key(2)),
                ("d", with_deduplication_key(3)),
            ]);
            assert_eq!(world.drain_bodies(), ["a", "b", "c", "d"]);
        }
        world.tick(NOW + 1_000);
        world.publish_with(&[("long after", with_deduplication_key(1))]);
        assert_eq!(world.drain_bodies(), ["a", "b", "c", "long after"]);
    }
}

#[test]
fn logged_message_is_not_a_duplicate_of_a_transient_one() {
    let deduplication = Some(Deduplication {
        cache_size: 10,
        cache_millis: None,
    });
    let mut world = World::with(QueueSettings {
        deduplication,
        ..logged()
    });
    for (body, is_logged) in [
        ("a", false),
        ("again", false),
        ("b", true),
        ("once more", true),
        ("and again", false),
    ] {
        world.handle(ShardInput::Publish(batch(
            &[QUEUE],
            &[(body, with_deduplication_key(1))],
            is_logged,
        )));
        world.commit();
        assert_eq!(world.take_confirms(), [(false, 1, 1)], "{body}");
    }
    assert_eq!(
        world.after_restarts().map(|mut world| world.drain_bodies()),
        [["b"], ["b"]]
    );
    assert_eq!(world.drain_bodies(), ["a", "b"]);
}

#[test]
fn rejected_message_can_be_published_again() {
    let deduplication = Some(Deduplication {
        cache_size: 10,
        cache_millis: None,
    });
    let max_length = Some(1);
    let overflow = Overflow::RejectPublish;
    let mut world = World::with(QueueSettings {
        deduplication,
        max_length,
        overflow,
        ..logged()
    });
    world.publish_with(&[
        ("a", with_deduplication_key(1)),
        ("b", with_deduplication_key(2)),
    ]);
    assert_eq!(world.take_confirms(), [(false, 1, 1), (true, 2, 1)]);
    world.commit();
    for mut world in world.after_restarts() {
        assert_eq!(world.drain_bodies(), ["a"]);
        world.publish_with(&[("b", with_deduplication_key(2))]);
        assert_eq!(world.take_deliveries(), [(77, "b".into(), false)]);
    }
}
