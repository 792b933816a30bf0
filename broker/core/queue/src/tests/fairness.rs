//! Fairness keys, and the key index that they share with ordering keys.

use std::collections::BTreeSet;

use super::ordering::{bodies, configure, ordered, publish_keyed};
use super::*;
use crate::limits::{BACKFILL_STEP, INDEXED_DURING_ALARM, KEYS_PER_QUEUE};

pub(super) fn fair(settings: QueueSettings) -> QueueSettings {
    QueueSettings {
        fairness_key: Some(KeySource::ROUTING_KEY),
        ..settings
    }
}

/// Returns a queue in which `count` messages with the key `a` come before one with the key `b`.
fn with_backlog(settings: QueueSettings, count: u64) -> World {
    let mut world = World::with(settings);
    let backlog: Vec<String> = (0..count).map(|number| format!("a{number}")).collect();
    publish_keyed(&mut world, &backlog);
    publish_keyed(&mut world, &["b"]);
    world
}

impl World {
    pub(super) fn queue_statistics(&mut self) -> QueueStatistics {
        self.shard.statistics(&QueueFilter::default()).remove(0)
    }

    pub(super) fn key_statistics(&mut self) -> KeyStatistics {
        self.queue_statistics().keys.expect("the queue has keys")
    }

    /// Runs the shard's timers up to `until_ms`.
    pub(super) fn run_until(&mut self, until_ms: u64) {
        while let Some(at) = self.shard.next_deadline().filter(|at| *at < until_ms) {
            self.tick(at);
        }
        self.tick(until_ms);
    }
}

#[test]
fn key_with_the_fewest_unacked_messages_goes_first_and_no_consumer_idles() {
    for settings in [memory(), logged(), quorum()] {
        let mut world = World::with(fair(settings));
        world.subscribe(consumer(1), false, 3);
        publish_keyed(&mut world, &["a1", "a2", "a3", "a4", "a5"]);
        assert_eq!(bodies(&mut world), ["a1", "a2", "a3"]);
        publish_keyed(&mut world, &["b1", "b2", "b3"]);
        world.settle(&[0, 1, 2], Settlement::Ack);
        assert_eq!(bodies(&mut world), ["b1", "b2", "a4"]);
    }
}

#[test]
fn new_key_is_next_even_with_a_single_worker() {
    let mut world = World::with(fair(logged()));
    world.subscribe(consumer(1), false, 1);
    publish_keyed(&mut world, &["a1", "a2"]);
    publish_keyed(&mut world, &["b1"]);
    world.settle(&[0], Settlement::Ack);
    assert_eq!(bodies(&mut world), ["a1", "b1"]);
}

#[test]
fn keys_take_turns_for_a_consumer_without_acknowledgements() {
    let mut world = World::with(fair(logged()));
    publish_keyed(&mut world, &["a1", "a2", "a3", "b1", "b2", "c1"]);
    assert_eq!(world.drain_bodies(), ["a1", "b1", "c1", "a2", "b2", "a3"]);
    assert_eq!(world.key_statistics(), KeyStatistics::default());
}

#[test]
fn messages_without_the_key_share_one() {
    let mut world = World::with(QueueSettings {
        fairness_key: Some(KeySource::header("tenant")),
        key_limits: Limits {
            max_unacked: Some(1),
            max_rate: None,
        },
        ..logged()
    });
    publish_keyed(&mut world, &["a1", "b1"]);
    for mut world in world.after_restarts() {
        world.subscribe(consumer(1), false, 0);
        assert_eq!(bodies(&mut world), ["a1"]);
        let default_key = KeyLoad {
            name: None,
            ready: 1,
            unacked: 1,
            limited_by: Some(LimitedBy::MaxUnackedPerKey),
        };
        assert_eq!(world.key_statistics().busiest, [default_key]);
    }
}

#[test]
fn restart_finds_a_key_behind_a_backlog_without_reading_it() {
    for mut world in with_backlog(fair(logged()), 10_000).after_restarts() {
        let reads = world.log.reads();
        world.tick(NOW);
        world.subscribe(consumer(1), false, 2);
        assert_eq!(bodies(&mut world), ["a0", "b"]);
        assert_eq!(world.log.reads() - reads, 2);
    }
}

#[test]
fn policy_indexes_a_backlog_in_steps_and_only_once() {
    let mut world = with_backlog(logged(), 3 * BACKFILL_STEP).restarted();
    world.tick(NOW);
    configure(&mut world, fair(logged()));
    assert_eq!(world.key_statistics().unindexed, 2 * BACKFILL_STEP + 1);
    world.subscribe(consumer(1), false, 1);
    assert_eq!(bodies(&mut world), ["a0"], "deliveries continue meanwhile");
    // A snapshot keeps the work done so far.
    let mut world = world.restored();
    assert_eq!(world.key_statistics().unindexed, 2 * BACKFILL_STEP + 1);
    world.run_until(NOW);
    world.run_until(NOW + 10);
    assert_eq!(world.shard.next_deadline(), None);
    let mut world = world.restored();
    let reads = world.log.reads();
    world.subscribe(consumer(1), false, 2);
    assert_eq!(bodies(&mut world), ["a0", "b"]);
    assert_eq!(world.log.reads() - reads, 2);
}

#[test]
fn backfill_does_not_wait_for_the_disk() {
    let mut world = with_backlog(logged(), 500).restarted();
    world.log.cached = Some(BTreeSet::new());
    let reads = world.log.reads();
    configure(&mut world, fair(logged()));
    assert_eq!(world.log.reads(), reads);
    let (_, loads) = world.run_disk();
    assert!(loads < 10, "{loads}");
    assert_eq!(world.key_statistics().unindexed, 0);
}

#[test]
fn backfill_stays_at_the_front_during_a_memory_alarm() {
    let mut world = with_backlog(memory(), INDEXED_DURING_ALARM + 9);
    world.shard.set_memory_alarm(true);
    configure(&mut world, ordered(memory()));
    world.subscribe(consumer(1), false, 2);
    world.run_until(NOW + 100);
    assert_eq!(world.key_statistics().unindexed, 10);
    world.settle(&[0], Settlement::Ack);
    assert_eq!(bodies(&mut world), ["a0", "a1"], "the front keeps moving");
    world.shard.set_memory_alarm(false);
    world.run_until(NOW + 200);
    assert_eq!(bodies(&mut world), ["b"]);
}

#[test]
fn messages_beyond_a_full_index_wait_until_a_key_is_free() {
    let mut world = World::with(fair(memory()));
    let keys: Vec<String> = (0..KEYS_PER_QUEUE + 2)
        .map(|key| format!("{key}"))
        .collect();
    world.publish_routed(keys.iter().map(|key| (&**key, "")));
    let keys = world.key_statistics();
    assert_eq!((keys.is_full, keys.unindexed), (true, 2));
    assert_eq!(world.shard.next_deadline(), None);
    let (_, _, position) = world.get_one().expect("a message is ready");
    world.settle_position(position, Settlement::Ack);
    assert_eq!(world.key_statistics().unindexed, 1);
}

#[test]
fn message_whose_link_was_replayed_is_indexed_by_reading_it() {
    let mut world = World::with(fair(logged()));
    publish_keyed(&mut world, &["a1", "b1"]);
    let stored = world.shard.stored_messages(QUEUE).last();
    let stored = stored.expect("a message").location;
    world.handle(link(QUEUE, stored, "b1", no_attributes()));
    world.commit();
    let mut world = world.restarted();
    assert_eq!(world.key_statistics().unindexed, 1);
    world.tick(NOW);
    assert_eq!(world.key_statistics().busiest[0].ready, 2);
}

#[test]
fn fair_queue_needs_at_most_16_more_bytes_per_message() {
    let count = 20_000;
    let memory = |settings| with_backlog(settings, count).queue_statistics().memory;
    assert!(memory(fair(logged())) - memory(logged()) <= 16 * count);
}

#[test]
fn few_waiting_messages_do_not_keep_the_memory_of_those_around_them() {
    for settings in [memory(), logged()] {
        let mut world = World::with(QueueSettings {
            key_limits: throttle::max_unacked(1),
            ..fair(settings.clone())
        });
        world.subscribe(consumer(1), false, 0);
        let rounds = 20;
        let others: Vec<String> = (0..300).map(|key| format!("{key}")).collect();
        for round in 0..=rounds {
            publish_keyed(&mut world, &[format!("a{round}")]);
            world.publish_routed(others.iter().map(|key| (&**key, "")));
            let first = round * 301 + 1;
            let positions: Vec<u64> = (first..first + 300).collect();
            world.settle_by(world.holder(first), &positions, Settlement::Ack);
        }
        world.commit();
        let _ = world.shard.sample();
        // The chunk with the unacknowledged message stays whole, and so does the last one.
        let memory = world.queue_statistics().memory;
        assert!(memory < 2 * (40 << 10) + rounds * 500, "{memory}");
        let restored = settings.logged.then(|| world.restored());
        for mut world in restored.into_iter().chain([world]) {
            world.handle(detach(1));
            configure(&mut world, fair(settings.clone()));
            world.events.clear();
            let expected: Vec<String> = (0..=rounds).map(|round| format!("a{round}")).collect();
            assert_eq!(world.drain_bodies(), expected);
        }
    }
}

#[test]
fn expired_message_at_the_front_of_its_key_is_not_delivered() {
    let mut world = World::with(fair(logged()));
    publish_keyed(&mut world, &["a1", "a2"]);
    world.publish_with(&[("expires", with_expiration(10)), ("stays", no_attributes())]);
    world.tick(NOW + 10);
    assert_eq!(world.drain_bodies(), ["a1", "stays", "a2"]);
}
