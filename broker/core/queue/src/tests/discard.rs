//! Removing selected messages by ID.

use proptest::prelude::*;

use super::ordering::{bodies, ordered, publish_keyed};
use super::*;

impl World {
    /// Discards messages and commits. Returns the IDs of those that were not ready.
    pub(super) fn discard(&mut self, ids: &[MessageId]) -> Vec<MessageId> {
        let mut out = ShardOutput::default();
        let missing = self.shard.discard(QUEUE, ids, &mut self.log, &mut out);
        self.collect(out);
        self.commit();
        missing
    }
}

#[test]
fn other_messages_keep_their_order_and_flags_even_after_a_restart() {
    let expected = [("a".into(), false), ("c".into(), false)];
    for settings in [logged(), memory(), quorum()] {
        let is_logged = settings.logged;
        let mut world = World::with(settings);
        world.publish_bodies(&["a", "b", "c", "d"]);
        let ids = world.ids_of(&["d", "b"]);
        assert_eq!(world.discard(&ids), []);
        assert_eq!(world.discard(&ids), ids, "they are gone the second time");
        if is_logged {
            for mut restarted in world.after_restarts() {
                assert_eq!(restarted.drain(), expected);
            }
        }
        assert_eq!(world.drain(), expected);
    }
}

#[test]
fn id_selects_the_same_message_after_a_restart_has_changed_the_positions() {
    let mut world = World::with(logged());
    world.handle(ShardInput::Publish(publish(&["transient"], false)));
    world.publish_bodies(&["a", "b", "c"]);
    let ids = world.ids_of(&["transient", "b"]);
    for mut restarted in world.after_restarts() {
        restarted.tick(NOW + 1);
        assert_eq!(restarted.discard(&ids), ids[..1]);
        assert_eq!(restarted.drain_bodies(), ["a", "c"]);
    }
}

#[test]
fn id_of_a_transient_message_selects_nothing_after_a_restart() {
    let mut world = World::with(logged());
    world.handle(ShardInput::Publish(publish(&["old"], false)));
    let ids = world.ids_of(&["old"]);
    let mut world = world.restarted();
    world.tick(NOW + 1);
    world.handle(ShardInput::Publish(publish(&["new"], false)));
    world.commit();
    assert_eq!(world.discard(&ids), ids);
    assert_eq!(world.drain_bodies(), ["new"]);
}

#[test]
fn id_from_another_queue_selects_nothing() {
    let mut world = World::with(logged());
    world.publish_bodies(&["a"]);
    let ids = [MessageId::Logged {
        queue: QueueId(QUEUE.0 + 1),
        sequence: 0,
    }];
    assert_eq!(world.discard(&ids), ids);
    assert_eq!(world.ready(), 1);
}

#[test]
fn message_that_a_consumer_holds_is_left_alone() {
    let mut world = World::with(logged());
    world.publish_bodies(&["a"]);
    let ids = world.ids_of(&["a"]);
    world.get_one().expect("a message is ready");
    assert_eq!(world.discard(&ids), ids);
    world.settle(&[0], Settlement::Requeue);
    assert_eq!(world.discard(&ids), []);
    assert_eq!(world.ready(), 0);
}

proptest! {
    /// A prefetch limit leaves some messages due, some parked behind their key and some in line.
    #[test]
    fn ordering_keys_carry_on_without_the_discarded_messages(
        keys in prop::collection::vec((prop::char::range('a', 'c'), any::<bool>()), 1..20),
        prefetch in 1..4_u32,
        acks_first: bool,
    ) {
        let mut world = World::with(ordered(logged()));
        let all: Vec<String> = (0..).zip(&keys).map(|(number, (key, _))| format!("{key}{number}")).collect();
        let position_of = |body: &str| body[1..].parse::<u64>().expect("a number");
        publish_keyed(&mut world, &all);
        world.subscribe(consumer(1), false, prefetch);
        let mut delivered = bodies(&mut world);
        let mut acknowledged = 0;
        if acks_first {
            // Cancel first, so that the next message of the key stays due.
            world.handle(ShardInput::Unsubscribe { queue: QUEUE, consumer: consumer(1) });
            world.commit();
            world.settle(&[position_of(&delivered[0])], Settlement::Ack);
            acknowledged = 1;
        }
        let is_chosen = |body: &&String| keys[position_of(body) as usize].1 && !delivered.contains(body);
        let chosen: Vec<&str> = all.iter().filter(is_chosen).map(String::as_str).collect();
        let ids = world.ids_of(&chosen);
        prop_assert_eq!(world.discard(&ids), []);

        world.subscribe(consumer(2), false, prefetch);
        delivered.extend(bodies(&mut world));
        while let Some(body) = delivered.get(acknowledged) {
            world.settle(&[position_of(body)], Settlement::Ack);
            acknowledged += 1;
            delivered.extend(bodies(&mut world));
        }
        for key in 'a'..='c' {
            let expected = all.iter().filter(|body| body.starts_with(key) && !chosen.contains(&body.as_str()));
            prop_assert!(delivered.iter().filter(|body| body.starts_with(key)).eq(expected), "{delivered:?}");
        }
    }
}
