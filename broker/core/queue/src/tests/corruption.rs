//! Messages whose bytes have changed in the log.

use warren_model::Location;
use warren_model::command::Moves;

use super::*;

/// A queue with the messages "a", "b" and "c" after a restart. The second one is corrupt.
fn corrupt_queue(settings: QueueSettings) -> World {
    let mut world = World::with(settings);
    world.publish_bodies(&["aaaa", "bbbb", "cccc"]);
    world.log.corrupt("bbbb");
    world.restored()
}

/// Checks that the corrupt message is reported once, and that a restart does not bring it back.
fn assert_removed(mut world: World) {
    world.commit();
    assert_eq!(world.corrupt, 1);
    for mut world in world.after_restarts() {
        assert_eq!(world.get_one(), None);
        assert_eq!(world.corrupt, 0);
    }
}

#[test]
fn consumers_get_the_messages_around_a_corrupt_one() {
    for no_ack in [true, false] {
        let mut world = corrupt_queue(logged());
        world.subscribe(consumer(1), no_ack, 2);
        let bodies: Vec<String> = world
            .take_deliveries()
            .into_iter()
            .map(|(_, body, _)| body)
            .collect();
        assert_eq!(bodies, ["aaaa", "cccc"], "no_ack: {no_ack}");
        assert_eq!(
            world.shard.totals().messages.unacked,
            if no_ack { 0 } else { 2 }
        );
        if !no_ack {
            world.settle(&[0, 2], Settlement::Ack);
        }
        assert_removed(world);
    }
}

#[test]
fn basic_get_returns_the_message_behind_a_corrupt_one() {
    for settings in [logged(), quorum()] {
        let mut world = corrupt_queue(settings);
        for body in ["aaaa", "cccc"] {
            let (got, _, position) = world.get_one().expect("a message");
            assert_eq!(got, body);
            world.settle_position(position, Settlement::Ack);
        }
        assert_eq!(world.get_one(), None);
        assert_eq!(world.shard.totals().messages.unacked, 0);
        assert_removed(world);
    }
}

#[test]
fn corrupt_message_is_not_dead_lettered() {
    let settings = QueueSettings {
        message_ttl: Some(1_000),
        dead_lettering: DeadLettering::AtLeastOnce,
        ..logged()
    };
    let mut world = corrupt_queue(settings);
    world.tick(NOW + 2_000);
    let dead_letters = world.take_dead_letters();
    let bodies: Vec<_> = dead_letters.iter().map(|(_, body, _)| body).collect();
    assert_eq!(bodies, ["aaaa", "cccc"]);
    for (_, _, position) in dead_letters {
        world.settle_position(position, Settlement::Ack);
    }
    assert_removed(world);
}

#[test]
fn readers_of_a_stream_skip_a_corrupt_message() {
    let stream = QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    };
    let mut world = corrupt_queue(stream);
    let subscription = Subscription {
        stream: Some(StreamSubscription {
            from: StreamOffset::First,
            ..StreamSubscription::default()
        }),
        prefetch_count: 10,
        ..Subscription::default()
    };
    world.handle(ShardInput::Subscribe {
        queue: QUEUE,
        consumer: consumer(1),
        subscription,
    });
    let delivered = world.take_deliveries();
    let bodies: Vec<_> = delivered.iter().map(|(_, body, _)| body).collect();
    assert_eq!(bodies, ["aaaa", "cccc"]);
    assert_eq!(world.corrupt, 1);
}

fn delivered_bodies(world: &mut World) -> Vec<String> {
    let deliveries = world.take_deliveries().into_iter();
    deliveries.map(|(_, body, _)| body).collect()
}

/// Restores the message that [`corrupt_queue`] has changed, and lets time pass.
fn repair(world: &mut World) {
    world.log.corrupt("cbbb");
    world.tick(NOW + 60_000);
    assert_eq!(world.corrupt, 0);
}

#[test]
fn queues_and_streams_wait_for_a_message_that_another_node_may_have() {
    for (kind, no_ack) in [
        (QueueKind::Classic, true),
        (QueueKind::Quorum, false),
        (QueueKind::Stream, false),
    ] {
        let mut world = corrupt_queue(QueueSettings { kind, ..logged() });
        world.log.awaits_repair = true;
        let from_first = StreamSubscription {
            from: StreamOffset::First,
            ..StreamSubscription::default()
        };
        world.handle(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: consumer(1),
            subscription: Subscription {
                stream: (kind == QueueKind::Stream).then_some(from_first),
                no_ack,
                prefetch_count: 10,
                ..Subscription::default()
            },
        });
        world.commit();
        assert_eq!(delivered_bodies(&mut world), ["aaaa"], "{kind:?}");
        repair(&mut world);
        assert_eq!(delivered_bodies(&mut world), ["bbbb", "cccc"], "{kind:?}");
    }
}

#[test]
fn dead_letter_waits_for_its_repair() {
    let settings = QueueSettings {
        message_ttl: Some(1_000),
        dead_lettering: DeadLettering::AtLeastOnce,
        ..logged()
    };
    let mut world = corrupt_queue(settings);
    world.log.awaits_repair = true;
    world.tick(NOW + 2_000);
    assert_eq!(world.take_dead_letters().len(), 2);
    repair(&mut world);
    let dead_letters = world.take_dead_letters();
    let bodies: Vec<_> = dead_letters.iter().map(|(_, body, _)| body).collect();
    assert_eq!(bodies, ["bbbb"]);
}

#[test]
fn corrupt_messages_are_removed_before_their_delivery() {
    let mut world = corrupt_queue(logged());
    let segment = world.log.record_count() as u32 - 1;
    let mut out = ShardOutput::default();
    world
        .shard
        .remove_corrupt(segment, &mut world.log, &mut out);
    world.collect(out);
    assert_eq!((world.corrupt, world.ready()), (1, 2));
    assert_eq!(world.get_one().map(|got| got.0), Some("aaaa".into()));
    world.settle(&[0], Settlement::Ack);
    assert_eq!(world.get_one().map(|got| got.0), Some("cccc".into()));
    world.settle(&[2], Settlement::Ack);
    assert_removed(world);
}

#[test]
fn peek_skips_a_corrupt_message() {
    let mut world = corrupt_queue(logged());
    let range = PeekRange {
        selection: Selection::Skip(0),
        count: 10,
        bytes: usize::MAX,
    };
    let peeked = world.shard.peek(QUEUE, &range, &mut world.log);
    assert_eq!(peeked.map(|peeked| peeked.messages.len()), Ok(2));
}

/// Replays the log of `world`. `change` gets each entry with its number, and returns whether to replay it
/// as a corrupt one.
fn replayed(world: &World, mut change: impl FnMut(usize, &mut Vec<u8>) -> bool) -> World {
    let mut shard = Shard::new();
    for (number, (at, entry)) in world.log.payloads().enumerate() {
        let mut entry = entry.to_vec();
        if change(number, &mut entry) {
            shard.salvage(at, &entry);
        } else {
            shard.replay(at, &entry).expect("the entry is intact");
        }
    }
    shard.become_leader();
    World {
        shard,
        ..world.restarted()
    }
}

/// Replays the log of `world` after the loss of an entry.
fn replayed_without(world: &World, lost: usize) -> World {
    replayed(world, |number, entry| {
        if number == lost {
            entry.clear();
        }
        number == lost
    })
}

#[test]
fn corrupt_entry_costs_only_its_corrupt_message() {
    let mut world = World::with(logged());
    let created = world.log.record_count();
    world.publish_bodies(&["aaaa", "bbbb", "cccc"]);
    // These settlements count the messages of the corrupt entry.
    world.publish_bodies(&["dddd", "eeee"]);
    let (_, _, position) = world.get_one().expect("a message");
    world.settle_position(position, Settlement::Ack);
    world.commit();

    let mut after = replayed(&world, |number, entry| {
        let is_corrupt = number == created;
        if is_corrupt {
            let at = entry.windows(4).position(|bytes| bytes == b"bbbb");
            // The lengths of the message are lost, too.
            entry[at.expect("the message") - 15..][..17].fill(0xa5);
        }
        is_corrupt
    });
    let bodies = ["aaaa", "cccc", "dddd", "eeee"];
    assert_eq!(after.drain(), bodies.map(|body| (body.into(), true)));

    let mut without = replayed_without(&world, created);
    assert_eq!(without.drain_bodies(), ["dddd", "eeee"]);
}

#[test]
fn settlements_after_a_restart_do_not_remove_other_messages() {
    let mut world = World::with(logged());
    let lost = world.log.record_count();
    world.publish_bodies(&["aaaa"]);
    world.publish_bodies(&["bbbb", "cccc"]);
    let mut after = world.restored();
    assert_eq!(after.get_one().map(|got| got.0), Some("aaaa".into()));
    after.settle(&[0], Settlement::Ack);
    after.commit();
    let mut corrupt = replayed_without(&after, lost);
    assert_eq!(corrupt.drain_bodies(), ["bbbb", "cccc"]);
}

/// Returns the locations of all logged messages, in log order.
fn locations(world: &World) -> Vec<Location> {
    let snapshot = world.shard.snapshot();
    let records = snapshot.live_records(&snapshot.live().into_keys().collect());
    records.iter().map(|record| record.location).collect()
}

/// A queue with the messages "a", "b" and "c" after a restart. The disk has a copy of "a" at the place of "b".
fn misdirected_queue(settings: QueueSettings) -> World {
    let mut world = World::with(settings);
    world.publish_bodies(&["aaaa", "bbbb", "cccc"]);
    let at = locations(&world);
    world.log.misdirect(at[0], at[1]);
    world.restored()
}

#[test]
fn other_message_at_the_place_of_a_message_is_corruption() {
    for settings in [logged(), quorum()] {
        let mut world = misdirected_queue(settings);
        assert_eq!(world.drain_bodies(), ["aaaa", "cccc"]);
        assert_eq!(world.corrupt, 1);
    }
}

#[test]
fn compaction_does_not_make_a_misdirected_message_valid() {
    let mut world = misdirected_queue(logged());
    let records = world.shard.snapshot().live_records(&(0..9).collect());
    let (at, payload) = world.log.compact(&records);
    assert_eq!(world.shard.apply_compaction(at, &payload), Ok(()));
    assert!(locations(&world).iter().all(|to| to.segment == at.segment));
    assert_eq!(world.drain_bodies(), ["aaaa", "cccc"]);
    assert_eq!(world.corrupt, 1);
}

#[test]
fn compaction_after_a_lost_entry_does_not_replace_other_messages() {
    let mut world = World::with(logged());
    let lost = world.log.record_count();
    for body in ["aaaa", "bbbb", "cccc"] {
        world.publish_bodies(&[body]);
    }
    let mut after = replayed_without(&world, lost);
    let records = world.shard.snapshot().live_records(&(0..9).collect());
    let (at, payload) = after.log.compact(&records);
    let moves = Moves::decode(&payload).expect("the record is intact");
    after.shard.replay_compaction(at, &moves);
    assert_eq!(after.drain_bodies(), ["bbbb", "cccc"]);
}

#[test]
fn replay_of_a_corrupt_entry_skips_a_misdirected_message() {
    let world = misdirected_queue(logged());
    let last = world.log.record_count() - 1;
    let mut after = replayed(&world, |number, _| number == last);
    assert_eq!(after.ready(), 2);
    assert_eq!(after.drain_bodies(), ["aaaa", "cccc"]);
}

#[test]
fn messages_of_a_corrupt_entry_keep_their_expiry_times() {
    let mut world = World::with(logged());
    world.publish_with(&[("aaaa", with_expiration(100))]);
    let last = world.log.record_count() - 1;
    let mut after = replayed(&world, |number, _| number == last);
    after.tick(NOW + 99);
    assert_eq!(after.ready(), 1);
    after.tick(NOW + 100);
    assert_eq!(after.ready(), 0);
}
