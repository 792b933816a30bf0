//! Plans of compaction: the messages that it selects, and their places afterwards.

use alloc::collections::BTreeSet;
use std::string::ToString;

use warren_model::command::{ENTRY_HEADER_LEN, REFERENCE_LEN};

use super::*;

/// The only queue of the second shard.
const OTHER: QueueId = QueueId(2);

const RECORD_BYTES: usize = 256 << 10;

fn gathering() -> CompactionLimits {
    CompactionLimits {
        gathered_bytes: u64::MAX,
        references: 10_000,
        ..CompactionLimits::default()
    }
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

/// Returns a shard whose queue has each message in another segment.
fn scattered(settings: QueueSettings, bodies: &[String]) -> World {
    let mut world = World::with(settings);
    for body in bodies {
        world.publish_bodies(&[body]);
    }
    world
}

/// Runs a compaction for a shard and `others` with the same log. Returns the number of copies.
fn compact(
    planner: &mut CompactionPlanner,
    limits: &CompactionLimits,
    now_ms: u64,
    world: &mut World,
    others: &mut [&mut Shard],
) -> usize {
    let mut snapshots = vec![world.shard.snapshot()];
    snapshots.extend(others.iter().map(|shard| shard.snapshot()));
    let mut plan = planner.plan(&snapshots.iter().collect::<Vec<_>>(), limits, now_ms);
    let mut copies = 0;
    while let Some(messages) = plan.next_record(RECORD_BYTES) {
        let (at, payload) = world.log.compact(&messages);
        assert_eq!(world.shard.apply_compaction(at, &payload), Ok(()));
        for shard in &mut *others {
            assert_eq!(shard.apply_compaction(at, &payload), Ok(()));
        }
        planner.add_record(at);
        copies += messages.len();
    }
    copies
}

fn compact_once(world: &mut World, limits: &CompactionLimits) -> usize {
    compact(&mut CompactionPlanner::default(), limits, 1, world, &mut [])
}

/// Returns the bodies of all live messages in the order of the log.
fn bodies_in_log(world: &mut World) -> Vec<String> {
    let snapshot = world.shard.snapshot();
    let records = snapshot.live_records(&snapshot.live().into_keys().collect());
    let body = |record: &LiveRecord| {
        let message = world.log.read(record.location).expect("it is intact");
        String::from_utf8_lossy(message.body()).into_owned()
    };
    records.iter().map(body).collect()
}

#[test]
fn scattered_messages_of_a_waiting_queue_are_put_side_by_side_once() {
    let stream = QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    };
    for settings in [logged(), quorum(), stream] {
        let bodies = numbers(600);
        let mut world = scattered(settings, &bodies);
        assert_eq!(compact_once(&mut world, &gathering()), 600);
        assert_eq!(world.shard.snapshot().live().len(), 1);
        assert_eq!(bodies_in_log(&mut world), bodies);
        assert_eq!(compact_once(&mut world, &gathering()), 0, "after a restart");
    }
}

#[test]
fn copies_lie_in_the_order_of_delivery() {
    let mut world = World::with(quorum());
    for (number, body) in numbers(40).iter().enumerate() {
        world.publish_with(&[(body, with_priority(number as u8 % 2 * 9))]);
    }
    assert_eq!(compact_once(&mut world, &gathering()), 40);
    assert_eq!(bodies_in_log(&mut world), world.drain_bodies());
}

#[test]
fn long_runs_large_messages_and_short_queues_stay_in_place() {
    let mut runs = World::with(logged());
    for _ in 0..20 {
        runs.publish_bodies(&["small"; 16]);
    }
    let large = scattered(logged(), &vec!["x".repeat(32 << 10); 20]);
    let short = scattered(logged(), &numbers(15));
    for mut world in [runs, large, short] {
        assert_eq!(compact_once(&mut world, &gathering()), 0);
    }
}

#[test]
fn queue_is_gathered_only_after_its_consumers_have_stopped() {
    let mut world = scattered(logged(), &numbers(100));
    for position in 0..10 {
        world.get_one();
        world.settle(&[position], Settlement::Ack);
    }
    let planner = &mut CompactionPlanner::default();
    assert_eq!(
        compact(planner, &gathering(), 1_000, &mut world, &mut []),
        0
    );
    assert_eq!(
        compact(planner, &gathering(), 2_000, &mut world, &mut []),
        90
    );
}

#[test]
fn plan_ends_at_its_limits_and_the_next_one_continues() {
    let mut world = scattered(logged(), &vec!["x".repeat(1_000); 100]);
    let few_bytes = CompactionLimits {
        gathered_bytes: 20_000,
        ..gathering()
    };
    assert_eq!(compact_once(&mut world, &few_bytes), 20);
    let few_references = CompactionLimits {
        references: 30,
        ..gathering()
    };
    assert_eq!(compact_once(&mut world, &few_references), 30);
    assert_eq!(compact_once(&mut world, &gathering()), 50);
}

/// Commits the waiting commands of another shard with the same log. Returns the location of the entry.
fn commit_in(shard: &mut Shard, input: ShardInput, log: &mut FakeLog) -> Location {
    let mut out = ShardOutput::default();
    shard.handle(input, log, &mut out);
    let entry = shard.take_entry(NOW).expect("the input is logged");
    let at = log.append(&entry);
    shard.committed(at, log, &mut out);
    at
}

/// Returns two shards with one log. Each body is stored once, and linked to the queues that `queues` returns for its number.
fn linked(bodies: &[String], queues: impl Fn(usize) -> &'static [QueueId]) -> (World, Shard) {
    let mut world = World::with(logged());
    let mut other = Shard::new();
    let create = ShardInput::Create {
        queue: OTHER,
        settings: logged(),
    };
    commit_in(&mut other, create, &mut world.log);
    for (number, body) in bodies.iter().enumerate() {
        let stored = batch(&[], &[(body, no_attributes())], true);
        let len = stored.commands.len() as u32;
        let at = commit_in(&mut other, ShardInput::Publish(stored), &mut world.log);
        let at = at.part(ENTRY_HEADER_LEN as u32, len).expect("it fits");
        for queue in queues(number) {
            let shard = if *queue == OTHER {
                &mut other
            } else {
                &mut world.shard
            };
            commit_in(
                shard,
                link(*queue, at, body, no_attributes()),
                &mut world.log,
            );
        }
    }
    (world, other)
}

#[test]
fn message_of_several_shards_counts_once_and_is_copied_once() {
    let bodies = numbers(3);
    let (mut world, mut other) = linked(&bodies, |_| &[QUEUE, OTHER]);
    let live = live_bytes([&world.shard.snapshot(), &other.snapshot()]);
    let with_second_queue = |(segment, bytes)| (segment, bytes + REFERENCE_LEN as u64);
    let expected = other.snapshot().live().into_iter().map(with_second_queue);
    assert_eq!(live, expected.collect());

    let limits = CompactionLimits {
        segments: live.keys().copied().collect(),
        ..gathering()
    };
    let planner = &mut CompactionPlanner::default();
    assert_eq!(
        compact(planner, &limits, 1, &mut world, &mut [&mut other]),
        3
    );
    let moved = live_bytes([&world.shard.snapshot(), &other.snapshot()]);
    let copies = (world.log.record_count() as u32 - 1, live.values().sum());
    assert!(moved.into_iter().eq([copies]));
    assert_eq!(world.drain_bodies(), bodies);
}

#[test]
fn shared_message_moves_with_all_its_references_or_not_at_all() {
    let (world, other) = linked(&numbers(10), |_| &[QUEUE, OTHER, OTHER]);
    let segments: BTreeSet<u32> = other.snapshot().live().into_keys().collect();
    for references in [1, 2, 7, 20] {
        let limits = CompactionLimits {
            segments: segments.clone(),
            references,
            ..CompactionLimits::default()
        };
        let snapshots = [&world.shard.snapshot(), &other.snapshot()];
        let mut plan = CompactionPlanner::default().plan(&snapshots, &limits, 1);
        let messages = plan.next_record(RECORD_BYTES).expect("one always fits");
        assert!(messages.iter().all(|it| it.references.len() == 3));
        assert!(messages.len() == 1 || 3 * messages.len() <= references);
    }
}

#[test]
fn queues_that_share_some_messages_do_not_take_turns() {
    // In the order of either queue, the shared messages lie apart for the other one.
    let bodies = vec!["x".repeat(5_000); 90];
    let queues = |number: usize| -> &'static [QueueId] {
        match number % 3 {
            0 => &[QUEUE],
            1 => &[OTHER],
            _ => &[QUEUE, OTHER],
        }
    };
    let (mut world, mut other) = linked(&bodies, queues);
    let planner = &mut CompactionPlanner::default();
    for copies in [90, 0] {
        let others = &mut [&mut other];
        assert_eq!(
            compact(planner, &gathering(), 1, &mut world, others),
            copies
        );
    }
}

#[test]
fn checkpoint_between_two_shards_keeps_both_copies_until_the_replay() {
    let (mut world, other) = linked(&numbers(1), |_| &[QUEUE, OTHER]);
    let old = other.snapshot().live();
    let limits = CompactionLimits {
        segments: old.keys().copied().collect(),
        ..gathering()
    };
    let snapshots = [&world.shard.snapshot(), &other.snapshot()];
    let mut plan = CompactionPlanner::default().plan(&snapshots, &limits, 1);
    let messages = plan.next_record(RECORD_BYTES).expect("one is live");
    let (at, payload) = world.log.compact(&messages);
    assert_eq!(world.shard.apply_compaction(at, &payload), Ok(()));

    let checkpoint = [world.shard.snapshot(), other.snapshot()];
    assert_eq!(live_bytes(&checkpoint).len(), 2);
    let replayed = checkpoint.map(|snapshot| {
        let mut shard = Shard::restore(&snapshot.encode()).expect("it is valid");
        assert_eq!(shard.apply_compaction(at, &payload), Ok(()));
        shard.snapshot()
    });
    let copy = (at.segment, old.values().sum::<u64>() + REFERENCE_LEN as u64);
    assert!(live_bytes(&replayed).into_iter().eq([copy]));
}
