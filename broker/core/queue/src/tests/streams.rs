//! Streams in a shard: consumers, retention, the log, snapshots.

use super::*;
use crate::limits::STREAM_CONSUMERS;
use alloc::collections::BTreeSet;
use std::string::ToString;

fn stream() -> QueueSettings {
    QueueSettings {
        logged: true,
        kind: QueueKind::Stream,
        ..QueueSettings::default()
    }
}

/// A publish batch; each message is a body and its filter value, which may be empty.
fn batch(messages: &[(&str, &str)]) -> PublishBatch {
    let mut commands = Vec::new();
    for (body, value) in messages {
        let filter = Some(value.as_bytes()).filter(|value| !value.is_empty());
        let attributes = Attributes {
            filter,
            ..Attributes::default()
        };
        let start = commands.len();
        PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 0,
            body_len: body.len() as u32,
            attributes,
        }
        .encode([QUEUE].into_iter(), &mut commands);
        commands.extend_from_slice(body.as_bytes());
        add_checksum(&mut commands, start);
    }
    PublishBatch {
        logged: true,
        commands: Bytes::from(commands),
        linked: Vec::new(),
        queue_bytes: 0,
        count: messages.len() as u32,
        receipts: vec![],
        copies: Vec::new(),
    }
}

impl World {
    fn append(&mut self, bodies: &[&str]) {
        let messages: Vec<(&str, &str)> = bodies.iter().map(|body| (*body, "")).collect();
        self.handle(ShardInput::Publish(batch(&messages)));
        self.commit();
    }

    pub(super) fn read_stream(
        &mut self,
        connection: u64,
        from: StreamOffset,
        prefetch_count: u32,
        filter: &[&'static str],
    ) {
        let filter = filter
            .iter()
            .map(|value| Bytes::from_static(value.as_bytes()))
            .collect();
        let reading = StreamSubscription {
            from,
            filter,
            match_unfiltered: false,
        };
        let subscription = Subscription {
            prefetch_count,
            stream: Some(reading),
            ..Subscription::default()
        };
        self.handle(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: consumer(connection),
            subscription,
        });
        self.commit();
    }

    /// Deliveries to one connection since the last call: offset, position, body.
    fn take_deliveries_of(&mut self, connection: u64) -> Vec<(u64, u64, String)> {
        let mut got = vec![];
        self.events.retain(|(to, event)| {
            let Event::Deliver(_, delivery) = event else {
                return true;
            };
            if to.0 == connection {
                assert!(!delivery.redelivered);
                let body = String::from_utf8_lossy(delivery.message.body()).into_owned();
                got.push((
                    delivery.offset.expect("stream deliveries have an offset"),
                    delivery.position,
                    body,
                ));
            }
            to.0 != connection
        });
        got
    }

    fn take_bodies_of(&mut self, connection: u64) -> Vec<String> {
        self.take_deliveries_of(connection)
            .into_iter()
            .map(|(.., body)| body)
            .collect()
    }
}

#[test]
fn conditional_delete_keeps_a_stream_with_messages() {
    let mut world = World::with(stream());
    world.append(&["a"]);
    let no_messages = DeleteConditions {
        no_messages: true,
        ..DeleteConditions::default()
    };
    let empty = DeleteConditions {
        empty: true,
        ..DeleteConditions::default()
    };
    for (conditions, request) in [(no_messages, 1), (empty, 2)] {
        world.handle(ShardInput::Delete {
            queue: QUEUE,
            conditions,
            request,
        });
    }
    assert_eq!(
        world.deleted,
        [
            (1, Err(DeleteError::NotEmpty)),
            (2, Err(DeleteError::NotEmpty))
        ]
    );
}

#[test]
fn consumers_read_a_stream_independently() {
    let mut world = World::with(stream());
    world.append(&["a", "b"]);
    world.read_stream(1, StreamOffset::First, 10, &[]);
    world.read_stream(2, StreamOffset::Number(1), 10, &[]);
    world.read_stream(3, StreamOffset::Next, 10, &[]);
    world.append(&["c"]);
    assert_eq!(world.take_bodies_of(1), ["a", "b", "c"]);
    assert_eq!(
        world
            .take_deliveries_of(2)
            .iter()
            .map(|(offset, ..)| *offset)
            .collect::<Vec<_>>(),
        [1, 2]
    );
    assert_eq!(world.take_bodies_of(3), ["c"]);
    assert_eq!(
        world.shard.totals(),
        ShardTotals {
            queues: 1,
            messages: Contents {
                ready: 3,
                unacked: 6,
                ..Contents::default()
            },
            consumers: 3
        }
    );
    world.handle(ShardInput::Count {
        queue: QUEUE,
        connection: ConnectionId(9),
    });
    assert!(
        world
            .events
            .contains(&(ConnectionId(9), Event::Counted(Some((3, 3)))))
    );
    let holder = ConsumerKey {
        serial: 0,
        ..consumer(9)
    };
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder,
        no_ack: false,
    });
    assert!(
        world.events.contains(&(ConnectionId(9), Event::Got(None))),
        "streams do not support basic.get"
    );
}

#[test]
fn every_settlement_only_frees_prefetch() {
    for settlement in [
        Settlement::Ack,
        Settlement::Reject,
        Settlement::Requeue,
        Settlement::Fail,
        Settlement::Return,
    ] {
        let mut world = World::with(stream());
        world.append(&["a", "b", "c", "d", "e"]);
        world.read_stream(1, StreamOffset::First, 2, &[]);
        world.read_stream(2, StreamOffset::First, 1, &[]);
        let got = world.take_deliveries_of(1);
        assert_eq!(got.len(), 2);
        world.settle(&[got[1].1], settlement);
        assert_eq!(world.take_bodies_of(1), ["c"], "{settlement:?}");
        assert_eq!(world.take_bodies_of(2), ["a"]);
        let ranges = vec![PositionRange { first: 0, len: 2 }];
        world.handle(ShardInput::Settle {
            queue: QUEUE,
            holder: consumer(1).on_channel(),
            ranges,
            settlement,
        });
        assert_eq!(world.take_bodies_of(1).len(), 2);
        world.commit();
        assert_eq!(
            world.restarted().shard.totals().messages.ready,
            5,
            "{settlement:?}"
        );
    }
}

#[test]
fn delivery_credit_limits_a_stream_consumer() {
    let mut world = World::with(stream());
    let big = "x".repeat(600 << 10);
    world.append(&[&big, &big, "c"]);
    world.read_stream(1, StreamOffset::First, 10, &[]);
    assert_eq!(world.take_deliveries_of(1).len(), 2);
    world.handle(ShardInput::GrantCredit {
        queue: QUEUE,
        consumer: consumer(1),
        messages: 2,
        bytes: 1_200 << 10,
    });
    assert_eq!(world.take_bodies_of(1), ["c"]);
}

#[test]
fn filtered_messages_are_not_read_from_the_log() {
    let mut world = World::with(stream());
    world.handle(ShardInput::Publish(batch(&[
        ("1", "a"),
        ("2", "b"),
        ("3", ""),
        ("4", "a"),
    ])));
    world.commit();
    let mut world = world.restarted();
    world.read_stream(1, StreamOffset::First, 10, &["a", "c"]);
    assert_eq!(world.log.reads(), 2);
    assert_eq!(world.take_bodies_of(1), ["1", "4"]);
}

#[test]
fn offsets_and_timestamps_survive_a_restart() {
    let mut world = World::with(stream());
    for hour in 0..5 {
        world.tick(NOW + hour * 3_600_000);
        world.append(&[&hour.to_string(), &hour.to_string()]);
    }
    for mut world in [
        world.restarted(),
        world.restored(),
        world.restored().restored(),
    ] {
        assert_eq!(world.shard.totals().messages.ready, 10);
        world.tick(NOW + 5 * 3_600_000);
        world.read_stream(1, StreamOffset::Timestamp(NOW + 1), 100, &[]);
        assert_eq!(
            world
                .take_deliveries_of(1)
                .first()
                .map(|(offset, _, body)| (*offset, &body[..])),
            Some((2, "1"))
        );
        world.read_stream(2, StreamOffset::Interval(3_600_000), 100, &[]);
        assert_eq!(world.take_bodies_of(2), ["4", "4"]);
        world.read_stream(3, StreamOffset::Last, 100, &[]);
        world.append(&["5"]);
        let last: Vec<(u64, String)> = world
            .take_deliveries_of(3)
            .into_iter()
            .map(|(offset, _, body)| (offset, body))
            .collect();
        assert_eq!(last, [(9, "4".into()), (10, "5".into())]);
    }
}

#[test]
fn retention_drops_messages_permanently() {
    let mut world = World::with(QueueSettings {
        max_length_bytes: Some(2_000),
        ..stream()
    });
    let bodies: Vec<String> = (0..500).map(|number| number.to_string()).collect();
    world.read_stream(1, StreamOffset::First, 1, &[]);
    for body in &bodies {
        world.append(&[body]);
    }
    world.commit();
    let kept = world.shard.totals().messages.ready;
    assert!(
        (80..105).contains(&kept),
        "messages of 21 to 23 bytes remain: {kept}"
    );
    let position = world.take_deliveries_of(1)[0].1;
    world.settle(&[position], Settlement::Ack);
    assert_eq!(world.take_deliveries_of(1)[0].0, 500 - kept);
    for mut world in [world.restarted(), world.restored()] {
        assert_eq!(world.shard.totals().messages.ready, kept);
        world.read_stream(2, StreamOffset::First, 1_000, &[]);
        let got = world.take_deliveries_of(2);
        assert!(got.iter().map(|(offset, ..)| *offset).eq(500 - kept..500));
        assert!(
            got.iter()
                .all(|(offset, _, body)| *body == offset.to_string())
        );
    }
}

#[test]
fn restored_stream_keeps_its_messages_for_the_time_that_they_had_left() {
    let settings = QueueSettings {
        max_age: Some(8_000),
        ..stream()
    };
    let mut world = World::with(settings.clone());
    world.append(&["a"]);
    world.tick(NOW + 5_000);
    world.append(&["b"]);
    world.commit();
    let mut world = world.restarted();
    world.shard.postpone_expiry(60_000);
    world.commit();
    for mut world in world.after_restarts() {
        world.handle(create_queue(settings.clone()));
        for (millis, ready) in [(67_999, 2), (68_000, 1), (73_000, 0)] {
            world.tick(NOW + millis);
            assert_eq!(world.shard.totals().messages.ready, ready, "{millis}");
        }
    }
}

#[test]
fn max_age_drops_messages_of_an_idle_stream() {
    let mut world = World::with(QueueSettings {
        max_age: Some(8_000),
        ..stream()
    });
    world.append(&["a"]);
    world.tick(NOW + 5_000);
    world.append(&["b"]);
    assert_eq!(world.shard.next_deadline(), Some(NOW + 8_000));
    world.tick(NOW + 7_999);
    assert_eq!(world.shard.totals().messages.ready, 2);
    world.tick(NOW + 8_000);
    assert_eq!(
        (
            world.shard.totals().messages.ready,
            world.shard.next_deadline()
        ),
        (1, Some(NOW + 13_000))
    );
    world.commit();
    let mut world = world.restarted();
    assert_eq!(world.shard.totals().messages.ready, 1);
    world.tick(NOW + 13_000);
    world.handle(create_queue(QueueSettings {
        max_age: Some(8_000),
        ..stream()
    }));
    assert_eq!(
        (
            world.shard.totals().messages.ready,
            world.shard.next_deadline()
        ),
        (0, None)
    );
    world.append(&["c"]);
    world.read_stream(1, StreamOffset::First, 10, &[]);
    assert_eq!(world.take_deliveries_of(1)[0].0, 2, "offsets continue");
}

#[test]
fn reduced_retention_applies_immediately() {
    let mut world = World::with(stream());
    let many: Vec<(&str, &str)> = vec![("x", ""); 1_000];
    world.handle(ShardInput::Publish(batch(&many)));
    world.commit();
    let settings = QueueSettings {
        max_length_bytes: Some(6_000),
        ..stream()
    };
    world.handle(create_queue(settings));
    world.commit();
    let fit = 6_000 / 23;
    assert_eq!(world.ready(), fit, "each message has 23 bytes");
    assert_eq!(world.ready_after_restarts(), [fit; 2]);
}

#[test]
fn settlement_of_a_cancelled_consumer_does_not_affect_others() {
    let mut world = World::with(stream());
    world.append(&["a", "b", "c", "d"]);
    world.read_stream(1, StreamOffset::First, 2, &[]);
    let first = world.take_deliveries_of(1);
    leave(&mut world, 1);
    assert_eq!(world.shard.totals().messages.unacked, 2);
    world.settle(&[first[0].1, first[1].1], Settlement::Fail);
    assert_eq!(world.shard.totals().messages.unacked, 0);
    world.read_stream(2, StreamOffset::First, 2, &[]);
    assert_eq!(world.take_deliveries_of(2).len(), 2);
    world.settle(&[first[0].1, first[1].1], Settlement::Ack);
    assert_eq!(
        (
            world.take_deliveries_of(2).len(),
            world.shard.totals().messages.unacked
        ),
        (0, 2)
    );
    world.handle(detach(2));
    assert_eq!(
        world.shard.totals(),
        ShardTotals {
            queues: 1,
            messages: Contents {
                ready: 4,
                unacked: 0,
                ..Contents::default()
            },
            consumers: 0
        }
    );
}

#[test]
fn consumers_of_a_stream_are_limited() {
    let mut world = World::with(stream());
    let subscribe = |world: &mut World, serial: u32| {
        let key = ConsumerKey {
            serial,
            ..consumer(1)
        };
        let subscription = Subscription {
            prefetch_count: 1,
            ..Subscription::default()
        };
        world.handle(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: key,
            subscription,
        });
        world
            .events
            .drain(..)
            .any(|(_, event)| event == Event::Subscribed(key, Ok(())))
    };
    assert!((1..=STREAM_CONSUMERS).all(|serial| subscribe(&mut world, serial)));
    assert!(!subscribe(&mut world, STREAM_CONSUMERS + 1));
    world.handle(ShardInput::Unsubscribe {
        queue: QUEUE,
        consumer: ConsumerKey {
            serial: 7,
            ..consumer(1)
        },
    });
    assert!(subscribe(&mut world, STREAM_CONSUMERS + 2));
    world.append(&["a"]);
    assert_eq!(world.take_deliveries_of(1).len(), STREAM_CONSUMERS as usize);
}

#[test]
fn long_filtered_scan_continues_at_the_next_tick() {
    let mut world = World::with(stream());
    let others: Vec<(&str, &str)> = vec![("other", "a"); 3_000];
    for _ in 0..8 {
        world.handle(ShardInput::Publish(batch(&others)));
        world.handle(ShardInput::Publish(batch(&[("wanted", "b")])));
        world.commit();
    }
    world.read_stream(1, StreamOffset::First, 7, &["b"]);
    let mut got = world.take_deliveries_of(1).len();
    for _ in 0..5 {
        if world.shard.next_deadline().is_some() {
            world.tick(NOW);
        }
        got += world.take_deliveries_of(1).len();
    }
    assert_eq!((got, world.shard.next_deadline()), (7, None));
}

#[test]
fn compacted_stream_messages_are_read_at_their_new_location() {
    let mut world = World::with(stream());
    world.append(&["a", "b"]);
    world.append(&["c"]);
    let snapshot = world.shard.snapshot();
    let live = snapshot.live();
    assert_eq!(live.values().sum::<u64>(), 3 * 23);
    let segments: BTreeSet<u32> = live.keys().copied().collect();
    let live_records = snapshot.live_records(&segments);
    assert_eq!(live_records.len(), 3);
    let sequences: Vec<u64> = live_records
        .iter()
        .map(|record| record.references[0].sequence)
        .collect();
    assert_eq!(sequences, [0, 1, 2]);
    let (at, payload) = world.log.compact(&live_records[..2]);
    world
        .shard
        .apply_compaction(at, &payload)
        .expect("a compaction entry");
    assert_eq!(
        world.shard.snapshot().live().get(&at.segment),
        Some(&(2 * 23))
    );
    world.read_stream(1, StreamOffset::First, 10, &[]);
    assert_eq!(world.take_bodies_of(1), ["a", "b", "c"]);
}

#[test]
fn settlement_frees_prefetch_only_for_its_own_channel() {
    let mut world = World::with(stream());
    world.append(&["a", "b"]);
    world.read_stream(1, StreamOffset::First, 1, &[]);
    let position = world.take_deliveries_of(1)[0].1;
    world.settle_by(consumer(2).on_channel(), &[position], Settlement::Ack);
    assert_eq!(world.take_bodies_of(1), Vec::<String>::new());
    world.settle_by(consumer(1).on_channel(), &[position], Settlement::Ack);
    assert_eq!(world.take_bodies_of(1), ["b"]);
}
