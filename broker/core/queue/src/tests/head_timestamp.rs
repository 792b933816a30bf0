//! The timestamp of the oldest message.

use alloc::collections::BTreeSet;

use warren_amqp::{Table, TableBuilder};

use super::ordering::ordered;
use super::paging::FakePager;
use super::*;
use crate::limits::{HEAD_READ_BYTES, HEAD_READ_WAITS};

fn at(seconds: u64) -> BasicProperties<'static> {
    BasicProperties {
        timestamp: Some(seconds),
        ..BasicProperties::default()
    }
}

fn head_timestamp(world: &mut World) -> Option<u64> {
    let mut statistics = world.shard.statistics(&QueueFilter::default());
    world
        .shard
        .add_head_timestamps(&mut statistics, &mut world.log);
    statistics[0].head_timestamp
}

#[test]
fn oldest_message_counts_until_it_is_acknowledged() {
    for is_logged in [false, true] {
        let mut world = World::with(logged());
        assert_eq!(head_timestamp(&mut world), None);
        world.publish_properties(&at(10), "a", is_logged);
        world.publish_properties(&BasicProperties::default(), "b", is_logged);
        world.publish_properties(&at(30), "c", is_logged);
        assert_eq!(head_timestamp(&mut world), Some(10));
        world.subscribe(consumer(1), false, 0);
        for (position, expected) in [(0, Some(10)), (1, None), (2, Some(30))] {
            assert_eq!(head_timestamp(&mut world), expected);
            world.settle(&[position], Settlement::Ack);
        }
        assert_eq!(head_timestamp(&mut world), None);
        assert!(world.shard.head_timestamps.is_empty());
    }
}

#[test]
fn message_behind_a_key_counts_and_a_dead_letter_does_not() {
    let mut world = World::with(ordered(QueueSettings {
        dead_lettering: DeadLettering::AtLeastOnce,
        ..quorum()
    }));
    for (seconds, body) in [(10, "a1"), (20, "a2"), (30, "b1")] {
        world.publish_properties(&at(seconds), body, true);
    }
    world.subscribe(consumer(1), false, 0);
    assert_eq!(head_timestamp(&mut world), Some(10));
    for settlement in [Settlement::Reject, Settlement::Return] {
        world.settle(&[0], settlement);
        assert_eq!(head_timestamp(&mut world), Some(20));
    }
}

#[test]
fn oldest_message_of_any_priority_counts() {
    let mut world = World::with(quorum());
    for (seconds, priority) in [(10, 1), (20, 9)] {
        let properties = BasicProperties {
            priority: Some(priority),
            ..at(seconds)
        };
        world.publish_properties(&properties, "a", true);
    }
    assert_eq!(head_timestamp(&mut world), Some(10));
    assert_eq!(head_timestamp(&mut world.restarted()), Some(10));
}

#[test]
fn only_the_start_of_a_large_message_is_read_and_only_once() {
    let mut world = World::with(logged());
    world.publish_properties(&at(10), &"a".repeat(2 << 20), true);
    for mut world in world.after_restarts() {
        world.log.cached = Some(BTreeSet::new());
        for _ in 0..2 {
            assert_eq!(head_timestamp(&mut world), Some(10));
        }
        assert_eq!(world.log.start_reads, HEAD_READ_BYTES[..1]);
        assert_eq!(world.log.reads(), 0);
    }
}

#[test]
fn timestamp_behind_large_headers_is_read_from_the_log_and_from_a_page() {
    let large = "x".repeat(120 << 10);
    let headers = TableBuilder::build(|table| _ = table.put("large", large.as_str()));
    let properties = BasicProperties {
        headers: Some(Table::new(&headers)),
        ..at(10)
    };
    for is_logged in [false, true] {
        let mut world = World::with(logged());
        world.publish_properties(&properties, &"a".repeat(2 << 20), is_logged);
        assert!(world.shard.page_out(0, &mut FakePager::default()));
        assert_eq!(world.shard.summary().memory_messages, 0);
        assert_eq!(head_timestamp(&mut world), Some(10));
    }
}

#[test]
fn one_request_waits_for_the_disk_a_limited_number_of_times() {
    let mut world = World::with(logged());
    let queues: Vec<_> = (1..=HEAD_READ_WAITS + 3).map(QueueId).collect();
    for queue in &queues {
        world.handle(ShardInput::Create {
            queue: *queue,
            settings: logged(),
        });
    }
    world.handle(ShardInput::Publish(batch(
        &queues,
        &[("a", no_attributes())],
        true,
    )));
    world.commit();
    let mut world = world.restarted();
    world.log.cached = Some(BTreeSet::new());
    for expected in [HEAD_READ_WAITS as usize, queues.len(), queues.len()] {
        head_timestamp(&mut world);
        assert_eq!(world.log.start_reads.len(), expected);
    }
}

#[test]
fn new_queue_does_not_inherit_the_timestamp_of_a_deleted_one() {
    let mut world = World::with(memory());
    for seconds in [10, 20] {
        world.handle(create_queue(memory()));
        world.publish_properties(&at(seconds), "a", false);
        assert_eq!(head_timestamp(&mut world), Some(seconds));
        world.handle(delete_queue(DeleteConditions::default(), 1));
    }
}
