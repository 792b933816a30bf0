//! Statistics and samples of queues.

use super::*;
use alloc::collections::BTreeSet;

pub(super) fn statistics(world: &mut World) -> QueueStatistics {
    let filter = QueueFilter {
        consumers: true,
        ..QueueFilter::default()
    };
    let mut all = world.shard.statistics(&filter);
    assert_eq!(all.len(), 1);
    all.remove(0)
}

fn get(world: &mut World, connection: u64, no_ack: bool) {
    let holder = ConsumerKey {
        serial: 0,
        ..consumer(connection)
    };
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder,
        no_ack,
    });
    world.commit();
}

fn put(world: &mut World, bodies: &[&str], logged: bool) {
    world.handle(ShardInput::Publish(publish(bodies, logged)));
    world.commit();
}

#[test]
fn operations_are_counted_by_queue_and_queue_type() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["a", "b", "c", "d", "e"], true);
    get(&mut world, 1, false);
    get(&mut world, 1, true);
    world.subscribe(consumer(2), false, 2);
    world.settle(&[2], Settlement::Ack);
    world.settle(&[3], Settlement::Requeue);
    world.settle(&[0], Settlement::Reject);
    leave(&mut world, 2);
    world.handle(detach(2));
    world.commit();
    world.subscribe(consumer(3), true, 0);
    get(&mut world, 1, false);
    let expected = QueueCounters {
        published: 5,
        delivered: 4,
        delivered_no_ack: 2,
        got: 1,
        got_no_ack: 1,
        get_empty: 1,
        redelivered: 3,
        acknowledged: 1,
        rejected: 1,
    };
    assert_eq!(statistics(&mut world).counters, expected);
    assert_eq!(
        world.shard.summary().by_kind[QueueKind::Classic as usize],
        expected
    );
    let delete = ShardInput::Delete {
        queue: QUEUE,
        conditions: DeleteConditions::default(),
        request: 1,
    };
    world.handle(delete);
    world.commit();
    assert_eq!(
        world.shard.summary().by_kind[QueueKind::Classic as usize],
        expected,
        "counters never decrease"
    );
}

#[test]
fn statistics_report_message_bytes_in_memory_and_log() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["abc", "defgh"], true);
    put(&mut world, &["in memory"], false);
    let all = statistics(&mut world);
    assert_eq!(
        (
            all.messages.ready,
            all.messages.unacked,
            all.memory_messages
        ),
        (3, 0, 1)
    );
    assert_eq!(all.bytes.ready, all.bytes.total());
    assert!(all.memory_bytes > 0 && all.bytes.total() > all.memory_bytes);
    world.subscribe(consumer(2), false, 2);
    let held = statistics(&mut world);
    assert_eq!(
        (
            held.messages.ready,
            held.messages.unacked,
            held.bytes.total()
        ),
        (1, 2, all.bytes.total())
    );
    assert_eq!(
        held.bytes.ready, all.memory_bytes,
        "the transient message is ready"
    );
    world.settle(&[0, 1], Settlement::Ack);
    let rest = statistics(&mut world);
    assert_eq!(
        (
            rest.bytes.total(),
            rest.memory_messages,
            rest.messages.unacked
        ),
        (all.memory_bytes, 1, 1)
    );
    world.settle(&[2], Settlement::Ack);
    let empty = statistics(&mut world);
    assert_eq!(
        (
            empty.bytes.total(),
            empty.bytes.ready,
            empty.memory_messages,
            empty.memory_bytes
        ),
        (0, 0, 0, 0)
    );
}

#[test]
fn purged_and_requeued_messages_update_the_byte_counts() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["one", "two"], true);
    put(&mut world, &["three"], false);
    let all = statistics(&mut world);
    world.subscribe(consumer(2), false, 1);
    world.settle(&[0], Settlement::Requeue);
    assert_eq!(statistics(&mut world).bytes.total(), all.bytes.total());
    leave(&mut world, 2);
    world.handle(detach(2));
    world.commit();
    let back = statistics(&mut world);
    assert_eq!(
        (back.messages.ready, back.bytes.ready, back.bytes.total()),
        (3, all.bytes.total(), all.bytes.total())
    );
    world.handle(ShardInput::Purge {
        queue: QUEUE,
        connection: ConnectionId(2),
    });
    world.commit();
    let purged = statistics(&mut world);
    assert_eq!(
        (
            purged.messages.ready,
            purged.bytes.total(),
            purged.memory_messages,
            purged.memory_bytes
        ),
        (0, 0, 0, 0)
    );
}

#[test]
fn restart_keeps_byte_counts_and_resets_counters() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["abc", "defgh"], true);
    get(&mut world, 1, true);
    let before = statistics(&mut world);
    for mut world in [world.restarted(), world.restored()] {
        let after = statistics(&mut world);
        assert_eq!(
            (after.messages.ready, after.bytes.total(), after.bytes.ready),
            (1, before.bytes.total(), before.bytes.ready)
        );
        assert_eq!(after.counters, QueueCounters::default());
    }
}

#[test]
fn statistics_report_the_status_of_consumers() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), false, 1);
    world.subscribe(consumer(2), true, 0);
    put(&mut world, &["a"], false);
    let all = statistics(&mut world);
    let status = |statistics: &QueueStatistics| -> Vec<_> {
        statistics
            .consumers
            .iter()
            .map(|consumer| (consumer.key.connection.0, consumer.status, consumer.held))
            .collect()
    };
    assert_eq!(
        status(&all),
        vec![(1, ConsumerStatus::Blocked, 1), (2, ConsumerStatus::Up, 0)]
    );
    assert!(all.has_capacity && all.consumers[0].ack_required && !all.consumers[1].ack_required);
    assert_eq!((all.single_active, all.exclusive_consumer), (None, None));

    let settings = QueueSettings {
        single_active_consumer: true,
        ..QueueSettings::default()
    };
    let mut world = World::with(settings);
    world.subscribe(consumer(1), false, 1);
    world.subscribe(consumer(2), false, 1);
    let all = statistics(&mut world);
    assert_eq!(
        status(&all),
        vec![
            (1, ConsumerStatus::SingleActive, 0),
            (2, ConsumerStatus::Waiting, 0)
        ]
    );
    assert_eq!(all.single_active, Some(consumer(1)));
}

#[test]
fn filter_selects_queues() {
    let mut world = World::with_queue(false, false);
    let mut filtered = |ids: &[u32]| {
        let queues = Some(ids.iter().copied().map(QueueId).collect::<BTreeSet<_>>());
        world
            .shard
            .statistics(&QueueFilter {
                queues,
                ..QueueFilter::default()
            })
            .len()
    };
    assert_eq!(
        (
            filtered(&[]),
            filtered(&[QUEUE.0]),
            filtered(&[QUEUE.0 + 1])
        ),
        (0, 1, 0)
    );
}

#[test]
fn filter_selects_queues_in_use() {
    let mut world = World::with_queue(false, false);
    let filter = QueueFilter {
        in_use: true,
        ..QueueFilter::default()
    };
    assert!(world.shard.statistics(&filter).is_empty());
    put(&mut world, &["a"], false);
    assert_eq!(world.shard.statistics(&filter).len(), 1);
    get(&mut world, 1, false);
    assert_eq!(world.shard.statistics(&filter).len(), 1, "unacknowledged");
    get(&mut world, 1, true);
    world.subscribe(consumer(2), false, 1);
    assert_eq!(world.shard.statistics(&filter).len(), 1, "a consumer");
}

#[test]
fn sample_holds_the_changes_of_active_queues() {
    let mut world = World::with_queue(false, false);
    world.shard.sample();
    assert_eq!(world.shard.sample(), []);
    put(&mut world, &["a", "b"], false);
    put(&mut world, &["c"], false);
    get(&mut world, 1, false);
    let sample = world.shard.sample();
    let counters = QueueCounters {
        published: 3,
        got: 1,
        ..QueueCounters::default()
    };
    assert_eq!(
        sample,
        [QueueSample {
            queue: QUEUE,
            counters,
            messages: statistics(&mut world).messages,
            total: 3,
            ready: 2,
            unacked: 1,
            stalled_ms: 0,
            has_undeliverable_dead_letters: false
        }]
    );
    assert_eq!(world.shard.sample(), []);
    world.settle_by(consumer(1).on_channel(), &[0], Settlement::Ack);
    let counters = QueueCounters {
        acknowledged: 1,
        ..QueueCounters::default()
    };
    assert_eq!(
        world.shard.sample(),
        [QueueSample {
            queue: QUEUE,
            counters,
            messages: statistics(&mut world).messages,
            total: -1,
            ready: 0,
            unacked: -1,
            stalled_ms: 0,
            has_undeliverable_dead_letters: false
        }]
    );
}

#[test]
fn sample_reports_the_time_without_consumer_capacity() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), false, 1);
    world.shard.sample();
    put(&mut world, &["a", "b"], false);
    assert!(!statistics(&mut world).has_capacity);
    world.tick(NOW + 700);
    world.settle(&[0, 1], Settlement::Ack);
    assert!(statistics(&mut world).has_capacity);
    world.tick(NOW + 1_500);
    put(&mut world, &["c"], false);
    let stalled = |world: &mut World| {
        world
            .shard
            .sample()
            .iter()
            .map(|sample| sample.stalled_ms)
            .collect::<Vec<_>>()
    };
    assert_eq!(stalled(&mut world), [700]);
    put(&mut world, &["d"], false);
    world.tick(NOW + 1_600);
    assert_eq!(stalled(&mut world), [100], "the current period counts too");
}

#[test]
fn statistics_report_the_last_activity() {
    let mut world = World::with_queue(true, false);
    assert_eq!(
        statistics(&mut world).last_active_ms,
        None,
        "no activity yet"
    );
    put(&mut world, &["a"], false);
    assert_eq!(statistics(&mut world).last_active_ms, Some(NOW));
    world.tick(NOW + 5_000);
    statistics(&mut world);
    assert_eq!(
        statistics(&mut world).last_active_ms,
        Some(NOW),
        "reading statistics is no activity"
    );
    put(&mut world, &["a"], false);
    assert_eq!(statistics(&mut world).last_active_ms, Some(NOW + 5_000));
    assert_eq!(statistics(&mut world.restarted()).last_active_ms, None);
}

#[test]
fn dead_letters_are_counted_by_queue_type_strategy_and_reason() {
    let settings = QueueSettings {
        kind: QueueKind::Quorum,
        dead_lettering: DeadLettering::AtLeastOnce,
        max_length: Some(2),
        ..QueueSettings::default()
    };
    let mut world = World::with(settings);
    put(&mut world, &["a", "b", "c"], false);
    world.subscribe(consumer(1), false, 1);
    let held = world.holder(4 << 56 | 1);
    world.settle_by(held, &[4 << 56 | 1], Settlement::Reject);
    let dead_letters = world.shard.summary().dead_letters;
    let of = |reason| dead_letters.of(QueueKind::Quorum, DeadLettering::AtLeastOnce, reason);
    let all = [
        DeadLetterReason::MaxLength,
        DeadLetterReason::Rejected,
        DeadLetterReason::Expired,
        DeadLetterReason::DelayElapsed,
    ]
    .map(of);
    assert_eq!(all, [1, 1, 0, 0]);
    assert_eq!(
        dead_letters.of(
            QueueKind::Quorum,
            DeadLettering::None,
            DeadLetterReason::Rejected
        ),
        0
    );
    assert_eq!(
        dead_letters.of(
            QueueKind::Classic,
            DeadLettering::AtLeastOnce,
            DeadLetterReason::Rejected
        ),
        0
    );
}

/// RabbitMQ counts such messages with the strategy `disabled`.
#[test]
fn rejected_messages_without_dead_letter_exchange_are_counted() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["a", "b", "c"], true);
    world.subscribe(consumer(1), false, 0);
    world.settle(&[1, 2], Settlement::Reject);
    world.settle(&[3], Settlement::Ack);
    let dead_letters = world.shard.summary().dead_letters;
    let rejected = dead_letters.of(
        QueueKind::Classic,
        DeadLettering::None,
        DeadLetterReason::Rejected,
    );
    assert_eq!(rejected, 2);
}

#[test]
fn declared_queues_without_messages_are_not_sampled() {
    let mut world = World::with_queue(true, false);
    assert_eq!(world.shard.sample(), [], "created");
    world.handle(ShardInput::Count {
        queue: QUEUE,
        connection: ConnectionId(7),
    });
    world.commit();
    assert_eq!(world.shard.sample(), [], "declared again");
    put(&mut world, &["a"], false);
    assert_eq!(world.shard.sample().len(), 1);
}

#[test]
fn unacked_message_time_is_the_integral_of_unacked_messages() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["a", "b", "c"], false);
    let held = |world: &mut World| statistics(world).unacked_message_ms;
    world.tick(NOW + 500);
    assert_eq!(held(&mut world), 0, "no message is unacknowledged yet");
    world.subscribe(consumer(1), false, 2);
    world.tick(NOW + 600);
    assert_eq!(held(&mut world), 200, "two messages for 100 ms");
    world.settle(&[0], Settlement::Ack);
    world.tick(NOW + 1_600);
    assert_eq!(
        held(&mut world),
        2_200,
        "the third message replaced the first"
    );
    world.settle(&[1, 2], Settlement::Ack);
    world.tick(NOW + 9_000);
    assert_eq!(held(&mut world), 2_200);
    assert_eq!(statistics(&mut world).counters.acknowledged, 3);
}

#[test]
fn time_without_settlements_starts_with_the_first_delivery_and_after_each_settlement() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["a", "b", "c"], false);
    let since = |world: &mut World| statistics(world).unsettled_since_ms;
    assert_eq!(since(&mut world), None, "no message is unacknowledged yet");
    world.tick(NOW + 500);
    world.subscribe(consumer(1), false, 2);
    world.tick(NOW + 900);
    put(&mut world, &["d"], false);
    assert_eq!(
        since(&mut world),
        Some(NOW + 500),
        "a publish changes nothing"
    );
    world.settle(&[0], Settlement::Ack);
    assert_eq!(since(&mut world), Some(NOW + 900));
    world.settle(&[1, 2, 3], Settlement::Ack);
    assert_eq!(since(&mut world), None);
}

#[test]
fn redeliveries_of_the_oldest_message_are_reported_until_it_leaves() {
    let mut world = World::with_queue(true, false);
    put(&mut world, &["poison", "other"], false);
    world.subscribe(consumer(1), false, 2);
    assert_eq!(statistics(&mut world).redeliveries, None);
    for (millis, positions) in [(100, &[0, 1][..]), (200, &[1]), (300, &[0])] {
        world.tick(NOW + millis);
        world.settle(positions, Settlement::Requeue);
    }
    let expected = Redeliveries {
        count: 2,
        first_ms: NOW + 100,
        last_ms: NOW + 300,
    };
    assert_eq!(statistics(&mut world).redeliveries, Some(expected));

    world.settle(&[0], Settlement::Reject);
    let statistics = statistics(&mut world);
    assert_eq!(statistics.redeliveries, None);
    assert_eq!(
        statistics.last_drop,
        Some((DeadLetterReason::Rejected, NOW + 300))
    );
}

#[test]
fn times_of_the_last_overflow_and_expiry_are_reported() {
    for overflow in [Overflow::DropHead, Overflow::RejectPublish] {
        let mut world = World::with(QueueSettings {
            max_length: Some(1),
            overflow,
            message_ttl: Some(1_000),
            ..QueueSettings::default()
        });
        put(&mut world, &["a"], false);
        assert_eq!(statistics(&mut world).overflowed_at_ms, None);
        world.tick(NOW + 500);
        put(&mut world, &["b"], false);
        assert_eq!(statistics(&mut world).expired_at_ms, None);
        world.tick(NOW + 2_000);
        let statistics = statistics(&mut world);
        assert_eq!(statistics.overflowed_at_ms, Some(NOW + 500));
        assert_eq!(statistics.expired_at_ms, Some(NOW + 2_000));
    }
}

#[test]
fn only_the_first_settlement_after_an_idle_time_is_timed() {
    let mut world = World::with_queue(true, false);
    world.subscribe(consumer(1), false, 0);
    put(&mut world, &["a", "b"], false);
    world.tick(NOW + 5);
    world.settle(&[0], Settlement::Ack);
    world.tick(NOW + 9_000);
    world.settle(&[1], Settlement::Ack);
    let first = statistics(&mut world).first_settlements;
    assert_eq!((first.immediate, first.later), (1, 0));
    put(&mut world, &["c"], false);
    world.tick(NOW + 10_000);
    world.settle(&[2], Settlement::Ack);
    let first = statistics(&mut world).first_settlements;
    assert_eq!((first.immediate, first.later), (1, 1));
}

#[test]
fn settlement_is_never_immediate_while_all_consumers_declare_late_acks() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Subscribe {
        queue: QUEUE,
        consumer: consumer(1),
        subscription: Subscription {
            acks_late: true,
            ..Subscription::default()
        },
    });
    put(&mut world, &["a"], false);
    // A worker that handles a single message cancels before it acknowledges.
    world.handle(ShardInput::Unsubscribe {
        queue: QUEUE,
        consumer: consumer(1),
    });
    world.settle(&[0], Settlement::Ack);
    let first = statistics(&mut world).first_settlements;
    assert_eq!((first.immediate, first.later), (0, 1));
    world.subscribe(consumer(2), false, 0);
    put(&mut world, &["b"], false);
    world.settle(&[1], Settlement::Ack);
    let first = statistics(&mut world).first_settlements;
    assert_eq!((first.immediate, first.later), (1, 1));
}

fn oldest_age_ms(world: &mut World) -> Option<u64> {
    statistics(world).oldest.map(|oldest| oldest.age_ms)
}

#[test]
fn oldest_message_ages_until_it_is_acknowledged() {
    let mut world = World::with(quorum());
    assert_eq!(oldest_age_ms(&mut world), None);
    world.publish_bodies(&["a"]);
    world.tick(NOW + 4_000);
    world.publish_bodies(&["b"]);
    world.subscribe(consumer(1), false, 0);
    world.tick(NOW + 9_000);
    world.settle(&[0], Settlement::Requeue);
    assert_eq!(oldest_age_ms(&mut world), Some(9_000));
    world.settle(&[0], Settlement::Ack);
    assert_eq!(oldest_age_ms(&mut world), Some(5_000));
    world.settle(&[1], Settlement::Ack);
    assert_eq!(oldest_age_ms(&mut world), None);
}

#[test]
fn oldest_message_can_have_any_priority() {
    let mut world = World::with(quorum());
    world.publish_with(&[("low", with_priority(1))]);
    world.tick(NOW + 100);
    world.publish_with(&[("high", with_priority(9))]);
    world.tick(NOW + 5_000);
    assert_eq!(oldest_age_ms(&mut world), Some(5_000));
}

#[test]
fn age_of_restored_messages_counts_from_the_restart() {
    let mut world = World::with(logged());
    world.publish_bodies(&["a"]);
    for mut world in world.after_restarts() {
        world.tick(NOW + 60_000);
        world.tick(NOW + 62_000);
        world.publish_bodies(&["b"]);
        world.tick(NOW + 63_000);
        assert_eq!(oldest_age_ms(&mut world), Some(3_000));
    }
}
