//! Acknowledgement timeouts, and settlements that arrive after them.

use super::*;

/// A quorum queue in memory whose consumers may hold a message for 1,600 ms.
fn with_timeout() -> World {
    queue_with(QueueSettings {
        kind: QueueKind::Quorum,
        consumer_timeout: Some(1_600),
        ..QueueSettings::default()
    })
}

fn timed_out(world: &World) -> Vec<ConsumerKey> {
    let keys = world.events.iter().filter_map(|(_, event)| match event {
        Event::ConsumerTimedOut(key, _) => Some(*key),
        _ => None,
    });
    keys.collect()
}

#[test]
fn ack_timeout_cancels_the_consumer_and_requeues_its_messages() {
    let mut world = with_timeout();
    join(&mut world, 1, 0, 2);
    world.handle(ShardInput::Publish(publish(&["a"], false)));
    world.tick(NOW + 1_000);
    world.handle(ShardInput::Publish(publish(&["b", "c"], false)));
    assert_eq!(world.take_deliveries().len(), 2);
    let deadline = world
        .shard
        .next_deadline()
        .expect("a message is unacknowledged");
    assert!((NOW + 1_600..NOW + 1_700).contains(&deadline), "{deadline}");
    world.tick(deadline - 1);
    assert_eq!(timed_out(&world), []);
    world.tick(deadline);
    assert_eq!(timed_out(&world), [consumer(1)]);
    assert_eq!(
        world.shard.totals(),
        ShardTotals {
            queues: 1,
            messages: Contents {
                ready: 3,
                unacked: 0,
                ..Contents::default()
            },
            consumers: 0
        }
    );
    assert_eq!(world.shard.next_deadline(), None);
    world.events.clear();
    join(&mut world, 2, 0, 0);
    let bodies: Vec<(String, bool)> = world
        .take_deliveries()
        .into_iter()
        .map(|(_, body, flag)| (body, flag))
        .collect();
    assert_eq!(
        bodies,
        [("a".into(), true), ("b".into(), true), ("c".into(), false)]
    );
}

#[test]
fn consumer_that_acknowledges_in_time_does_not_time_out() {
    let mut world = with_timeout();
    join(&mut world, 1, 0, 0);
    for round in 0..200 {
        world.handle(ShardInput::Publish(publish(&["a"], false)));
        world.tick(NOW + 100 * round);
        if round >= 15 {
            world.settle(&[round - 15], Settlement::Ack);
        }
    }
    assert_eq!(timed_out(&world), []);
    world.tick(NOW + 19_999);
    assert_eq!(timed_out(&world), []);
    world.tick(NOW + 20_099);
    assert_eq!(timed_out(&world), [consumer(1)]);
}

#[test]
fn consumer_argument_overrides_the_timeout_of_the_queue() {
    let mut world = with_timeout();
    for (connection, timeout, no_ack) in [
        (1, Some(100_000), false),
        (2, Some(160), false),
        (3, Some(1), true),
    ] {
        let subscription = Subscription {
            prefetch_count: 1,
            consumer_timeout: timeout,
            no_ack,
            ..Subscription::default()
        };
        world.handle(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: consumer(connection),
            subscription,
        });
    }
    world.handle(ShardInput::Publish(publish(&["a", "b", "c"], false)));
    world.tick(NOW + 160);
    assert_eq!(timed_out(&world), []);
    world.tick(NOW + 180);
    assert_eq!(timed_out(&world), [consumer(2)]);
    world.tick(NOW + 89_000);
    assert_eq!(timed_out(&world), [consumer(2)]);
    world.tick(NOW + 109_000);
    assert_eq!(timed_out(&world), [consumer(2), consumer(1)]);
}

#[test]
fn extending_the_ack_timeout_affects_one_channel() {
    let mut world = with_timeout();
    join(&mut world, 1, 0, 1);
    join(&mut world, 2, 0, 1);
    world.handle(ShardInput::Publish(publish(&["a", "b"], false)));
    world.tick(NOW + 1_500);
    for channel in [1, 2] {
        // Consumers are on channel 1.
        let channel = ChannelKey {
            connection: ConnectionId(u64::from(channel)),
            channel,
        };
        world.handle(ShardInput::ExtendAckTimeout {
            queue: QUEUE,
            channel,
        });
    }
    world.tick(NOW + 3_000);
    assert_eq!(timed_out(&world), [consumer(2)]);
    world.tick(NOW + 3_300);
    assert_eq!(timed_out(&world), [consumer(2), consumer(1)]);
}

#[test]
fn ack_timeout_covers_get_and_cancelled_consumers() {
    let mut world = with_timeout();
    join(&mut world, 1, 0, 1);
    world.handle(ShardInput::Publish(publish(&["a", "b"], false)));
    leave(&mut world, 1);
    let holder = ConsumerKey {
        connection: ConnectionId(2),
        channel: 7,
        serial: 0,
    };
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder,
        no_ack: false,
    });
    assert_eq!(world.shard.totals().messages.unacked, 2);
    world.tick(NOW + 2_000);
    assert_eq!(timed_out(&world), [consumer(1), holder]);
    assert_eq!(world.shard.totals().messages.ready, 2);
}

#[test]
fn auto_delete_queue_is_unused_after_its_last_consumer_timed_out() {
    let mut world = with_timeout();
    let settings = QueueSettings {
        auto_delete: true,
        consumer_timeout: Some(1),
        ..QueueSettings::default()
    };
    world.handle(create_queue(settings));
    join(&mut world, 1, 0, 1);
    world.handle(ShardInput::Publish(publish(&["a"], false)));
    world.tick(NOW + 1);
    assert_eq!(
        (timed_out(&world), &world.unused[..]),
        (vec![consumer(1)], &[QUEUE][..])
    );
}

/// Lets a message time out on connection 1 and delivers it to connection 2. Returns its position
/// and the consumer that timed out.
///
/// With serial 0, connection 1 uses `basic.get`; otherwise it consumes.
fn time_out_and_redeliver(settings: QueueSettings, serial: u32) -> (World, u64, ConsumerKey) {
    let mut world = queue_with(QueueSettings {
        consumer_timeout: Some(1_600),
        ..settings
    });
    let late = ConsumerKey {
        serial,
        ..consumer(1)
    };
    if serial > 0 {
        world.handle(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: late,
            subscription: Subscription::default(),
        });
    }
    world.handle(ShardInput::Publish(publish(&["a"], false)));
    if serial == 0 {
        world.handle(ShardInput::Get {
            queue: QUEUE,
            holder: late,
            no_ack: false,
        });
    }
    let position = world.events.drain(..).find_map(|(_, event)| match event {
        Event::Deliver(_, delivery) | Event::Got(Some(GotMessage { delivery, .. })) => {
            Some(delivery.position)
        }
        _ => None,
    });
    world.tick(NOW + 2_000);
    assert_eq!(timed_out(&world), [late]);
    join(&mut world, 2, 0, 0);
    assert_eq!(world.take_deliveries(), [(2, "a".into(), true)]);
    (world, position.expect("one delivery"), late)
}

const ALL: [Settlement; 5] = [
    Settlement::Ack,
    Settlement::Reject,
    Settlement::Requeue,
    Settlement::Fail,
    Settlement::Return,
];

/// Queues with different code paths for settlements.
fn queue_settings_variants() -> [QueueSettings; 3] {
    let dead_lettering = DeadLettering::AtMostOnce;
    let plain = QueueSettings::default();
    [
        plain.clone(),
        QueueSettings {
            kind: QueueKind::Quorum,
            ..plain.clone()
        },
        QueueSettings {
            dead_lettering,
            ..plain
        },
    ]
}

#[test]
fn late_settlement_does_not_affect_the_next_holder() {
    for (settings, serial, settlement) in queue_settings_variants().iter().flat_map(|it| {
        [0, 1]
            .into_iter()
            .flat_map(move |serial| ALL.map(|state| (it, serial, state)))
    }) {
        let (mut world, position, late) = time_out_and_redeliver(settings.clone(), serial);
        world.settle_by(late.on_channel(), &[position], settlement);
        let what = format!("{settings:?} {serial} {settlement:?}");
        assert_eq!(
            world.shard.totals(),
            ShardTotals {
                queues: 1,
                messages: Contents {
                    ready: 0,
                    unacked: 1,
                    ..Contents::default()
                },
                consumers: 1
            },
            "{what}"
        );
        assert_eq!(world.events, [], "{what}");
        world.settle_by(consumer(2).on_channel(), &[position], Settlement::Requeue);
        assert_eq!(world.take_deliveries(), [(2, "a".into(), true)], "{what}");
    }
}

#[test]
fn late_settlement_does_not_affect_dead_letters() {
    for settlement in ALL {
        let dead_lettering = DeadLettering::AtMostOnce;
        let (mut world, position, late) = time_out_and_redeliver(
            QueueSettings {
                dead_lettering,
                ..QueueSettings::default()
            },
            1,
        );
        world.settle_by(consumer(2).on_channel(), &[position], Settlement::Reject);
        world.events.clear();
        for channel in [late.on_channel(), consumer(2).on_channel()] {
            world.settle_by(channel, &[position], settlement);
        }
        assert_eq!(
            (world.events.len(), world.holder(position)),
            (0, ChannelKey::NODE),
            "{settlement:?}"
        );
        world.settle_by(ChannelKey::NODE, &[position], Settlement::Ack);
        assert_eq!(world.shard.queues[&QUEUE].store.unready(), 0);
    }
}

#[test]
fn range_settles_only_messages_of_its_channel() {
    for settings in queue_settings_variants() {
        let mut world = queue_with(settings);
        let other = ConsumerKey {
            channel: 2,
            serial: 2,
            ..consumer(1)
        };
        for consumer in [consumer(1), other, consumer(2)] {
            world.handle(ShardInput::Subscribe {
                queue: QUEUE,
                consumer,
                subscription: Subscription::default(),
            });
        }
        world.handle(ShardInput::Publish(publish(
            &["a", "b", "c", "d", "e", "f"],
            false,
        )));
        let first = world.events.iter().find_map(|(_, event)| match event {
            Event::Deliver(_, delivery) => Some(delivery.position),
            _ => None,
        });
        let range = PositionRange {
            first: first.expect("deliveries"),
            len: 6,
        };
        let mut left = 6;
        for consumer in [consumer(1), other, consumer(2)] {
            let holder = consumer.on_channel();
            world.handle(ShardInput::Settle {
                queue: QUEUE,
                holder,
                ranges: vec![range],
                settlement: Settlement::Ack,
            });
            left -= 2;
            assert_eq!(world.shard.totals().messages.unacked, left);
        }
    }
}

#[test]
fn stall_does_not_count_towards_the_ack_timeout() {
    let mut world = with_timeout();
    join(&mut world, 1, 0, 1);
    world.handle(ShardInput::Publish(publish(&["a"], false)));
    world.shard.postpone_client_timeouts(10_000);
    world.tick(NOW + 11_599);
    assert_eq!(timed_out(&world), []);
    world.tick(NOW + 11_700);
    assert_eq!(timed_out(&world), [consumer(1)]);
}
