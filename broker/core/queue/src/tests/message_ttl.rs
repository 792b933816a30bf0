//! Expiration of messages.

use super::*;

#[test]
fn expired_message_is_deleted() {
    for settings in [logged(), memory()] {
        let mut world = World::with(QueueSettings {
            message_ttl: Some(100),
            ..settings
        });
        world.publish_bodies(&["a"]);
        world.tick(NOW + 40);
        world.publish_bodies(&["b"]);
        assert_eq!(world.shard.next_deadline(), Some(NOW + 100));
        world.tick(NOW + 99);
        assert_eq!(world.ready(), 2);
        world.tick(NOW + 100);
        assert_eq!(
            (world.ready(), world.shard.next_deadline()),
            (1, Some(NOW + 140))
        );
        world.commit();
        if world.shard.queues[&QUEUE].settings.logged {
            assert_eq!(world.ready_after_restarts(), [1; 2]);
        }
        world.tick(NOW + 140);
        assert_eq!(
            (
                world.ready(),
                world.shard.next_deadline(),
                world.take_dead_letters()
            ),
            (0, None, vec![])
        );
    }
}

#[test]
fn shorter_of_queue_ttl_and_message_expiration_applies() {
    let mut world = World::with(QueueSettings {
        message_ttl: Some(100),
        ..logged()
    });
    world.publish_with(&[("a", with_expiration(50))]);
    assert_eq!(world.shard.next_deadline(), Some(NOW + 50));
    world.tick(NOW + 50);
    world.publish_with(&[("b", with_expiration(500))]);
    assert_eq!(
        (world.ready(), world.shard.next_deadline()),
        (1, Some(NOW + 150))
    );
}

#[test]
fn message_expires_only_at_the_head_of_its_queue() {
    let mut world = World::with(logged());
    world.publish_with(&[
        ("forever", no_attributes()),
        ("short", with_expiration(10)),
        ("last", no_attributes()),
    ]);
    world.tick(NOW + 1_000);
    assert_eq!((world.ready(), world.shard.next_deadline()), (3, None));
    assert_eq!(world.drain_bodies(), ["forever", "last"]);
}

#[test]
fn get_reports_ready_messages_without_expired_ones() {
    let mut world = World::with(logged());
    world.publish_with(&[
        ("first", no_attributes()),
        ("over", with_expiration(0)),
        ("last", no_attributes()),
    ]);
    world.events.clear();
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder: consumer(3),
        no_ack: true,
    });
    world.commit();
    let counts = world.events.iter().filter_map(|(_, event)| match event {
        Event::Got(got) => Some(got.as_ref().map(|got| got.ready)),
        _ => None,
    });
    assert_eq!(counts.collect::<Vec<_>>(), [Some(1)]);
}

#[test]
fn message_with_zero_ttl_goes_to_a_free_consumer_or_expires() {
    for settings in [logged(), memory()] {
        let mut world = World::with(settings);
        world.publish_with(&[("undelivered", with_expiration(0))]);
        assert_eq!(world.ready(), 0);
        world.subscribe(consumer(1), false, 1);
        world.events.clear();
        // The commit takes 5 ms, longer than the TTL. A free consumer still gets the message.
        let settings_logged = world.shard.queues[&QUEUE].settings.logged;
        let messages = [("taken", with_expiration(0)), ("late", with_expiration(0))];
        world.handle(ShardInput::Publish(batch(
            &[QUEUE],
            &messages,
            settings_logged,
        )));
        let entry = world.shard.take_entry(NOW);
        world.tick(NOW + 5);
        if let Some(entry) = entry {
            let at = world.log.append(&entry);
            let mut out = ShardOutput::default();
            world.shard.committed(at, &mut world.log, &mut out);
            world.collect(out);
        }
        assert_eq!(world.take_deliveries(), [(1, "taken".into(), false)]);
        assert_eq!(world.ready(), 0);
    }
}

#[test]
fn requeued_message_keeps_its_expiration() {
    let mut world = World::with(logged());
    world.publish_with(&[("a", with_expiration(100)), ("b", no_attributes())]);
    let (_, _, position) = world.get_one().expect("a message is ready");
    world.tick(NOW + 200);
    world.settle_position(position, Settlement::Requeue);
    assert_eq!(world.ready(), 1);
    assert_eq!(world.drain_bodies(), ["b"]);
}

#[test]
fn expiration_survives_a_restart() {
    let mut world = World::with(logged());
    world.publish_with(&[
        ("short", with_expiration(100)),
        ("long", with_expiration(200)),
        ("forever", no_attributes()),
    ]);
    for mut world in world.after_restarts() {
        assert_eq!(world.ready(), 3);
        world.tick(NOW + 150);
        assert_eq!(
            (world.ready(), world.shard.next_deadline()),
            (2, Some(NOW + 200))
        );
        assert_eq!(world.drain_bodies(), ["long", "forever"]);
    }
}

#[test]
fn postponed_expiry_outlasts_a_restart() {
    let mut world = World::with(logged());
    world.publish_with(&[("a", with_expiration(50)), ("b", no_attributes())]);
    world.commit();
    let mut world = world.restarted();
    world.shard.postpone_expiry(1_000);
    world.commit();
    for world in world.after_restarts() {
        let messages = world.shard.stored_messages(QUEUE);
        let deadlines: Vec<_> = messages.map(|message| message.deadline_ms).collect();
        assert_eq!(deadlines, [Some(NOW + 1_050), None]);
    }
}
