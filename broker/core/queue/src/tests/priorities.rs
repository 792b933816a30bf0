//! Priorities of messages.

use super::*;

#[test]
fn higher_priorities_are_delivered_first_and_in_order() {
    for settings in [logged(), memory()] {
        let is_logged = settings.logged;
        let mut world = World::with(QueueSettings {
            max_priority: 10,
            ..settings
        });
        let messages = [
            (0, "c1"),
            (5, "b1"),
            (255, "a1"),
            (5, "b2"),
            (10, "a2"),
            (1, "b3"),
        ];
        world.publish_with(&messages.map(|(priority, body)| (body, with_priority(priority))));
        world.publish_bodies(&["c2"]);
        let expected = ["a1", "a2", "b1", "b2", "b3", "c1", "c2"];
        if is_logged {
            world
                .after_restarts()
                .into_iter()
                .for_each(|mut world| assert_eq!(world.drain_bodies(), expected));
        }
        let (_, _, position) = world.get_one().expect("a message is ready");
        assert_eq!(position, 10 << 56);
        world.settle_position(position, Settlement::Requeue);
        assert_eq!(world.drain_bodies(), expected);
    }
}

#[test]
fn queue_without_priorities_ignores_message_priorities() {
    let mut world = World::with(logged());
    world.publish_with(&[("a", with_priority(1)), ("b", with_priority(9))]);
    assert_eq!(world.drain_bodies(), ["a", "b"]);
}

#[test]
fn quorum_queue_priorities_default_to_4_and_end_at_31() {
    let mut world = World::with(quorum());
    let messages = [Some(3), None, Some(4), Some(5), Some(31), Some(200)];
    let attributes = messages.map(|priority| Attributes {
        priority,
        ..Attributes::default()
    });
    world.publish_with(
        &["3", "none", "4", "5", "31", "200"]
            .into_iter()
            .zip(attributes)
            .collect::<Vec<_>>(),
    );
    let expected = ["31", "200", "5", "none", "4", "3"];
    world
        .after_restarts()
        .into_iter()
        .for_each(|mut world| assert_eq!(world.drain_bodies(), expected));
    assert_eq!(world.drain_bodies(), expected);
}

#[test]
fn max_length_drops_the_lowest_priority_first() {
    let mut world = World::with(QueueSettings {
        max_length: Some(2),
        max_priority: 5,
        ..logged()
    });
    world.publish_with(&[
        ("high", with_priority(5)),
        ("low 1", no_attributes()),
        ("low 2", no_attributes()),
    ]);
    let short = Attributes {
        expiration: Some(10),
        ..with_priority(3)
    };
    assert_eq!(world.ready(), 2);
    world.publish_with(&[("middle", short)]);
    world.tick(NOW + 10);
    assert_eq!(world.drain_bodies(), ["high"]);
}
