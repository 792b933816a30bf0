//! Commands in the log, commits, and restarts.

use super::*;

fn not_redelivered(bodies: &[&str]) -> Vec<(String, bool)> {
    bodies.iter().map(|body| ((*body).into(), false)).collect()
}

#[test]
fn logged_publish_is_confirmed_and_delivered_after_its_commit() {
    let mut world = World::with_queue(true, false);
    world.subscribe(consumer(1), true, 0);
    world.events.clear();
    world.handle(ShardInput::Publish(publish(&["a"], true)));
    assert_eq!(world.events, []);
    let entry = world
        .shard
        .take_entry(0)
        .expect("an entry with the publish");
    assert_eq!(world.events, [], "an appended entry is not committed yet");
    let at = world.log.append(&entry);
    let mut out = ShardOutput::default();
    world.shard.committed(at, &mut world.log, &mut out);
    world.collect(out);
    let kinds: Vec<String> = world
        .events
        .iter()
        .map(|(_, event)| format!("{event:.9?}"))
        .collect();
    assert_eq!(world.events.len(), 2, "{kinds:?}");
}

#[test]
fn inputs_after_a_logged_publish_wait_for_its_commit() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["logged"], true)));
    world.handle(ShardInput::Publish(publish(&["memory"], false)));
    world.handle(ShardInput::Count {
        queue: QUEUE,
        connection: ConnectionId(3),
    });
    assert_eq!(world.events, []);
    world.commit();
    assert!(
        world
            .events
            .contains(&(ConnectionId(3), Event::Counted(Some((2, 0)))))
    );
    world.events.clear();
    assert_eq!(world.drain(), not_redelivered(&["logged", "memory"]));
}

#[test]
fn settlement_does_not_wait_for_the_log() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["a", "b"], true)));
    world.subscribe(consumer(1), false, 1);
    world.events.clear();
    world.handle(ShardInput::Publish(publish(&["c"], true)));
    world.settle(&[0], Settlement::Ack);
    assert_eq!(world.take_deliveries(), [(1, String::from("b"), false)]);
}

#[test]
fn restart_restores_confirmed_messages_without_settled_ones() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["a", "b", "c"], true)));
    world.handle(ShardInput::Publish(publish(&["memory only"], false)));
    world.commit();
    assert_eq!(world.restarted().drain(), not_redelivered(&["a", "b", "c"]));
    world.subscribe(consumer(1), false, 0);
    world.settle(&[1], Settlement::Ack);
    world.commit();
    assert_eq!(
        world.restarted().drain(),
        [("a".into(), true), ("c".into(), true)]
    );
}

#[test]
fn messages_delivered_before_a_restart_are_flagged_redelivered() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["a"], true)));
    world.commit();
    let holder = ConsumerKey {
        connection: ConnectionId(1),
        channel: 1,
        serial: 0,
    };
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder,
        no_ack: false,
    });
    assert_eq!(
        world
            .events
            .iter()
            .filter(|(_, event)| matches!(event, Event::Got(_)))
            .count(),
        0
    );
    world.commit();
    assert!(
        world
            .events
            .iter()
            .any(|(_, event)| matches!(event, Event::Got(Some(_))))
    );
    let mut second = world.restarted();
    second.commit();
    let mut third = second.restarted();
    assert_eq!(
        third.drain(),
        [("a".into(), true)],
        "the flag survives a second restart"
    );
}

#[test]
fn large_backlog_is_split_into_several_entries() {
    let mut world = World::with_queue(true, false);
    let body = "x".repeat(100 << 10);
    for _ in 0..7 {
        world.handle(ShardInput::Publish(publish(&[&body], true)));
    }
    let before = world.log.record_count();
    world.commit();
    assert_eq!(
        world.log.record_count() - before,
        3,
        "three of 100 KiB reach 256 KiB"
    );
    assert_eq!(world.restarted().drain().len(), 7);
}

#[test]
fn only_settlements_are_not_urgent() {
    let mut world = World::with_queue(true, false);
    assert!(!world.shard.has_urgent());
    world.handle(ShardInput::Publish(publish(&["a", "b"], true)));
    assert!(world.shard.has_urgent());
    world.subscribe(consumer(1), false, 0);
    assert!(!world.shard.has_urgent() && world.shard.is_flushed());
    world.settle(&[0], Settlement::Ack);
    assert!(!world.shard.has_urgent() && !world.shard.is_flushed());
    world.handle(ShardInput::Create {
        queue: QueueId(2),
        settings: QueueSettings {
            logged: true,
            ..QueueSettings::default()
        },
    });
    assert!(
        world.shard.has_urgent(),
        "the command is in the same entry as the settlement"
    );
    world.commit();
    assert!(!world.shard.has_urgent());
    world.handle(ShardInput::Publish(publish(&["c"], true)));
    assert!(world.shard.take_entry(0).is_some());
    assert!(!world.shard.has_urgent(), "the entry in flight covers it");
    world.handle(ShardInput::Count {
        queue: QUEUE,
        connection: ConnectionId(3),
    });
    assert!(
        !world.shard.has_urgent(),
        "the input waits only for the entry in flight"
    );
    world.settle(&[1], Settlement::Ack);
    world.handle(ShardInput::Count {
        queue: QUEUE,
        connection: ConnectionId(3),
    });
    assert!(world.shard.has_urgent());
    let mut restarted = world.restarted();
    assert!(restarted.shard.has_urgent(), "an epoch starts");
    restarted.commit();
    assert!(!restarted.shard.has_urgent());
}

#[test]
fn waiting_bytes_counts_commands_that_wait_for_the_log() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["a", "b"], true)));
    world.subscribe(consumer(1), false, 0);
    world.handle(ShardInput::Publish(publish(&["c"], true)));
    world.settle(&[0], Settlement::Ack);
    world.settle(&[1], Settlement::Ack);
    world.handle(ShardInput::Publish(publish(&["d"], false)));
    assert_eq!(world.shard.waiting_bytes(), 23 + 2 * 5);
    assert_eq!(world.shard.deferred_bytes(), 13);
    world.commit();
    assert_eq!(world.shard.waiting_bytes(), 0);
    assert_eq!(world.shard.deferred_bytes(), 0);
}

#[test]
fn transient_publishes_behind_an_entry_in_flight_count_until_its_commit() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["a"], true)));
    world.handle(ShardInput::Publish(publish(&["b"], false)));
    let entry = world.shard.take_entry(0).expect("a message waits");
    world.handle(ShardInput::Publish(publish(&["c"], false)));
    assert_eq!(world.shard.deferred_bytes(), 2 * 13);
    let at = world.log.append(&entry);
    let mut out = ShardOutput::default();
    world.shard.committed(at, &mut world.log, &mut out);
    assert_eq!(world.shard.deferred_bytes(), 0);
}

#[test]
fn compaction_ignores_settled_messages_and_deleted_queues() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["a", "b"], true)));
    world.commit();
    let live_records = world.shard.snapshot().live_records(&(0..9).collect());
    let (at, payload) = world.log.compact(&live_records);
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder: consumer(1),
        no_ack: true,
    });
    world.commit();
    world
        .shard
        .apply_compaction(at, &payload)
        .expect("the encoding is valid");
    let live = world.shard.snapshot().live();
    assert!(
        live.into_iter()
            .eq([(at.segment, live_records[1].location.len.into())])
    );
    world.handle(delete_queue(DeleteConditions::default(), 1));
    world
        .shard
        .apply_compaction(at, &payload)
        .expect("the encoding is valid");
    assert!(world.shard.snapshot().live().is_empty());
}

#[test]
fn mark_is_reported_when_earlier_commands_are_committed() {
    let mut world = World::with_queue(true, false);
    let mark = |world: &mut World| {
        let mut out = ShardOutput::default();
        world
            .shard
            .handle(ShardInput::Mark, &mut world.log, &mut out);
        out.marks
    };
    assert_eq!(mark(&mut world), 1, "no command waits");
    world.handle(ShardInput::Publish(publish(&["a"], true)));
    world.commit();
    world.subscribe(consumer(1), false, 0);
    world.settle(&[0], Settlement::Ack);
    assert_eq!(mark(&mut world), 0, "the settlement is not committed");
    let entry = world.shard.take_entry(0).expect("it has the settlement");
    let at = world.log.append(&entry);
    let mut out = ShardOutput::default();
    world.shard.committed(at, &mut world.log, &mut out);
    assert_eq!(out.marks, 1);
}
