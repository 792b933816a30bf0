//! The reserve of a backlog covers the growth that its consumers can cause.

use super::*;

const MESSAGES: usize = 4_096;

fn with_backlog(settings: QueueSettings) -> World {
    let mut world = World::with(settings);
    world.handle(ShardInput::Publish(publish(&[""; MESSAGES], true)));
    world.commit();
    world
}

fn purge() -> ShardInput {
    ShardInput::Purge {
        queue: QUEUE,
        connection: PUBLISHER,
    }
}

fn store_bytes(world: &World) -> u64 {
    world.shard.queues[&QUEUE].store.memory_bytes()
}

#[test]
fn failed_deliveries_need_no_more_than_the_reserve() {
    let mut world = with_backlog(quorum());
    let before = store_bytes(&world);
    let reserve = world.shard.backlog_reserve();
    world.subscribe(consumer(1), false, 0);
    world.handle(detach(1));
    world.commit();
    let returned = store_bytes(&world);
    world.subscribe(consumer(2), false, 0);
    let growth = store_bytes(&world) - before;
    assert!(
        (reserve / 2..=reserve).contains(&growth),
        "{growth} of {reserve}"
    );
    let unpacked = store_bytes(&world) - returned;
    assert_eq!(unpacked, 16 * MESSAGES as u64, "returned slots were packed");
}

#[test]
fn unacknowledged_messages_keep_the_reserve_for_their_return() {
    for (settings, bytes) in [(logged(), 8), (quorum(), 32)] {
        let mut world = with_backlog(settings);
        world.subscribe(consumer(1), false, 0);
        assert_eq!(world.ready(), 0);
        assert_eq!(world.shard.backlog_reserve(), bytes * MESSAGES as u64);
    }
}

#[test]
fn reserve_ends_with_its_queue() {
    let mut world = with_backlog(logged());
    assert_eq!(world.shard.backlog_reserve(), 24 * MESSAGES as u64);
    world.handle(delete_queue(DeleteConditions::default(), 1));
    world.commit();
    assert_eq!(world.shard.backlog_reserve(), 0);
}

#[test]
fn replayed_backlog_has_its_reserve() {
    let world = with_backlog(quorum());
    let snapshot = world.shard.snapshot().encode();
    let mut restarted = Shard::restore(&snapshot).expect("the snapshot is valid");
    restarted.become_leader();
    assert_eq!(restarted.backlog_reserve(), world.shard.backlog_reserve());
}

#[test]
fn reserve_of_a_stream_covers_its_snapshot() {
    let mut world = with_backlog(QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    });
    let snapshot = world.shard.snapshot().encode();
    let reserve = world.shard.backlog_reserve();
    let copies = reserve / snapshot.len() as u64;
    assert_eq!(copies, 2, "{reserve} bytes for {}", snapshot.len());

    let mut restarted = Shard::restore(&snapshot).expect("the snapshot is valid");
    restarted.become_leader();
    assert_eq!(restarted.backlog_reserve(), reserve);

    world.handle(purge());
    world.commit();
    assert_eq!(world.shard.backlog_reserve(), 0);
}

#[test]
fn empty_queue_frees_its_lists_at_the_next_sample() {
    for has_consumer in [false, true] {
        let mut world = with_backlog(logged());
        if has_consumer {
            world.subscribe(consumer(1), true, 0);
        } else {
            world.handle(purge());
        }
        assert_eq!(world.ready(), 0);
        assert!(world.shard.needs_sample());
        world.shard.sample();
        assert_eq!(store_bytes(&world), 0);
    }
}

#[test]
fn replay_frees_the_lists_of_empty_queues() {
    let mut world = with_backlog(logged());
    world.handle(purge());
    world.commit();
    assert_eq!(store_bytes(&world.restarted()), 0);
}
