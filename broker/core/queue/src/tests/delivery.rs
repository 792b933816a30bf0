//! Delivery: order, prefetch, credit, requeue.

use super::*;

#[test]
fn messages_are_delivered_in_order_round_robin() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), true, 0);
    world.subscribe(consumer(2), true, 0);
    world.handle(ShardInput::Publish(publish(&["a", "b", "c", "d"], false)));
    // Events come grouped by connection.
    let round_robin = [(1, "a"), (1, "c"), (2, "b"), (2, "d")];
    assert_eq!(
        world.take_deliveries(),
        round_robin.map(|(to, body)| (to, String::from(body), false))
    );
}

#[test]
fn prefetch_limits_unacknowledged_messages_of_a_consumer() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), false, 2);
    world.handle(ShardInput::Publish(publish(&["a", "b", "c"], false)));
    assert_eq!(world.take_deliveries().len(), 2);
    world.settle(&[0], Settlement::Ack);
    assert_eq!(world.take_deliveries(), [(1, String::from("c"), false)]);
}

#[test]
fn higher_prefetch_limit_resumes_deliveries() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), false, 1);
    world.handle(ShardInput::Publish(publish(&["a", "b", "c"], false)));
    assert_eq!(world.take_deliveries().len(), 1);
    for (prefetch_count, deliveries) in [(2, 1), (1, 0), (0, 1)] {
        world.handle(ShardInput::SetPrefetch {
            queue: QUEUE,
            consumer: consumer(1),
            prefetch_count,
        });
        assert_eq!(world.take_deliveries().len(), deliveries);
    }
}

#[test]
fn paused_consumer_is_skipped_until_it_resumes() {
    let mut world = World::with_queue(false, false);
    let queue = QUEUE;
    let key = consumer(1);
    world.subscribe(key, false, 0);
    world.handle(ShardInput::PauseConsumer {
        queue,
        consumer: key,
    });
    world.handle(ShardInput::Publish(publish(&["a", "b"], false)));
    world.subscribe(consumer(2), false, 1);
    assert_eq!(world.take_deliveries(), [(2, "a".into(), false)]);
    world.events.clear();
    world.handle(ShardInput::ResumeConsumer {
        queue,
        consumer: key,
    });
    let events: Vec<_> = world.events.iter().map(|(_, event)| event).collect();
    assert!(matches!(
        events[..],
        [Event::Deliver(..), Event::ConsumerResumed(_)]
    ));
}

#[test]
fn requeued_messages_return_to_their_position_flagged_redelivered() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), false, 2);
    world.handle(ShardInput::Publish(publish(&["a", "b", "c"], false)));
    leave(&mut world, 1);
    world.settle(&[1], Settlement::Requeue);
    world.settle(&[0], Settlement::Requeue);
    world.events.clear();
    assert_eq!(
        world.drain(),
        [("a".into(), true), ("b".into(), true), ("c".into(), false)]
    );
}

#[test]
fn messages_beyond_the_delivery_credit_stay_in_the_queue() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), true, 0);
    let big = "x".repeat(1 << 20);
    world.handle(ShardInput::Publish(publish(&[&big, "after"], false)));
    assert_eq!(
        world.take_deliveries().len(),
        1,
        "the first message exhausts the credit in bytes"
    );
    world.handle(ShardInput::GrantCredit {
        queue: QUEUE,
        consumer: consumer(1),
        messages: 1,
        bytes: 1 << 20,
    });
    assert_eq!(world.take_deliveries(), [(1, String::from("after"), false)]);
}

#[test]
fn small_messages_beyond_the_part_of_their_shard_need_a_reservation() {
    const ROOM: u64 = 8 << 20;
    let mut world = World::with_queue(false, false);
    let message = "x".repeat(1 << 10);
    (0..1_000).for_each(|_| world.handle(ShardInput::Publish(publish(&[&message], false))));
    world.shard.set_delivery_room(ROOM);
    world.log.free_memory = Some(0);
    world.subscribe(consumer(1), true, 0);
    let delivered = world.take_deliveries().len();
    assert!((200..256).contains(&delivered), "{delivered}");
}

#[test]
fn clients_that_do_not_read_leave_room_for_others() {
    const ROOM: u64 = 4 << 20;
    let mut world = World::with_queue(false, false);
    let message = "x".repeat(10 << 10);
    (0..2_000).for_each(|_| world.handle(ShardInput::Publish(publish(&[&message], false))));
    world.shard.set_delivery_room(ROOM);
    let bytes_of = |world: &mut World, number| -> usize {
        world.subscribe(consumer(number), true, 0);
        let deliveries = world.take_deliveries();
        deliveries.iter().map(|(_, body, _)| body.len()).sum()
    };
    let first = bytes_of(&mut world, 1);
    assert!((400 << 10..ROOM as usize / 8).contains(&first), "{first}");
    let others: usize = (2..20).map(|number| bytes_of(&mut world, number)).sum();
    assert!(first + others < ROOM as usize, "{others}");
    let last = bytes_of(&mut world, 20);
    assert!(
        last >= 30 << 10,
        "a client that reads continues with {last} bytes"
    );
    world.handle(ShardInput::GrantCredit {
        queue: QUEUE,
        consumer: consumer(20),
        messages: 4,
        bytes: last as u64,
    });
    assert!(!world.take_deliveries().is_empty());
}

#[test]
fn large_messages_wait_while_others_are_on_their_way() {
    const LIMIT: u32 = 8 << 20;
    let message = "x".repeat(6 << 20);
    for logged in [false, true] {
        let mut world = World::with_queue(logged, false);
        world.handle(ShardInput::Publish(publish(&[&message, &message], logged)));
        world.commit();
        world.log.free_memory = Some(LIMIT);
        world.subscribe(consumer(1), true, 0);
        world.subscribe(consumer(2), true, 0);
        world.commit();
        assert_eq!(world.take_deliveries().len(), 1);
        let retry_at = world.shard.next_deadline().expect("a message waits");
        world.tick(retry_at);
        assert_eq!(world.take_deliveries().len(), 0, "the first is not sent");
        world.log.free_memory = Some(LIMIT);
        let retry_at = world.shard.next_deadline().expect("a message waits");
        world.tick(retry_at);
        assert_eq!(world.take_deliveries().len(), 1);
        assert_eq!(world.shard.next_deadline(), None);
    }
}

#[test]
fn get_of_a_large_message_waits_for_memory_while_its_connection_lasts() {
    let message = "x".repeat(1 << 20);
    let mut world = World::with_queue(false, false);
    world.handle(ShardInput::Publish(publish(&[&message], false)));
    world.log.free_memory = Some(0);
    world.events.clear();
    for connection in [1, 2] {
        world.handle(ShardInput::Get {
            queue: QUEUE,
            holder: consumer(connection),
            no_ack: true,
        });
    }
    world.tick(world.shard.next_deadline().expect("the requests wait"));
    assert_eq!(world.events, []);

    world.handle(detach(1));
    world.events.clear();
    world.log.free_memory = None;
    world.tick(world.shard.next_deadline().expect("a request waits"));
    assert!(matches!(
        world.events[..],
        [(ConnectionId(2), Event::Got(Some(_)))]
    ));
    assert_eq!(world.shard.next_deadline(), None);
}

#[test]
fn messages_of_a_closed_connection_are_requeued() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), false, 0);
    world.handle(ShardInput::Publish(publish(&["a", "b"], false)));
    world.handle(ShardInput::Detach {
        connection: ConnectionId(1),
        queue: Some(QUEUE),
    });
    let totals = ShardTotals {
        queues: 1,
        messages: Contents {
            ready: 2,
            unacked: 0,
            ..Contents::default()
        },
        consumers: 0,
    };
    assert_eq!(world.shard.totals(), totals);
    world.events.clear();
    assert_eq!(world.drain(), [("a".into(), true), ("b".into(), true)]);
}

#[test]
fn exclusive_consumer_excludes_others_in_either_order() {
    for (first, second) in [(true, false), (false, true)] {
        let mut world = World::with_queue(false, false);
        for (connection, exclusive) in [(1, first), (2, second)] {
            let subscription = Subscription {
                no_ack: true,
                exclusive,
                ..Subscription::default()
            };
            world.handle(ShardInput::Subscribe {
                queue: QUEUE,
                consumer: consumer(connection),
                subscription,
            });
        }
        let refusal = Event::Subscribed(consumer(2), Err(SubscribeError::ExclusiveUse));
        assert!(
            world.events.contains(&(ConnectionId(2), refusal)),
            "first exclusive: {first}"
        );
    }
}

#[test]
fn fresh_messages_are_delivered_without_reading_the_log() {
    struct UnreadableLog;

    impl BodyReader for UnreadableLog {
        fn read(&mut self, at: Location) -> Option<Message> {
            panic!("{at:?} was read")
        }
    }

    let mut world = World::with_queue(true, false);
    world.subscribe(consumer(1), false, 0);
    for round in 0..50 {
        world.handle(ShardInput::Publish(publish(&["first", "second"], true)));
        let entry = world
            .shard
            .take_entry(0)
            .expect("an entry with the publishes");
        let at = world.log.append(&entry);
        let mut out = ShardOutput::default();
        world.shard.committed(at, &mut UnreadableLog, &mut out);
        world.collect(out);
        let bodies: Vec<String> = world
            .take_deliveries()
            .into_iter()
            .map(|(_, body, _)| body)
            .collect();
        assert_eq!(bodies, ["first", "second"]);
        let range = PositionRange {
            first: 2 * round,
            len: 2,
        };
        let holder = consumer(1).on_channel();
        let settlement = Settlement::Ack;
        let input = ShardInput::Settle {
            queue: QUEUE,
            holder,
            ranges: vec![range],
            settlement,
        };
        let mut out = ShardOutput::default();
        world.shard.handle(input, &mut UnreadableLog, &mut out);
    }
}

#[test]
fn large_message_is_cached_for_its_first_delivery_only() {
    let mut world = World::with_queue(true, false);
    world.subscribe(consumer(1), false, 0);
    world.handle(ShardInput::Publish(publish(
        &[&"x".repeat(limits::MESSAGE_CACHE_BYTES)],
        true,
    )));
    world.commit();
    assert_eq!(world.take_deliveries().len(), 1);
    world.settle(&[0], Settlement::Requeue);
    assert_eq!(world.log.reads(), 0);
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder: consumer(2),
        no_ack: false,
    });
    world.commit();
    assert_eq!(
        world.log.reads(),
        1,
        "only the second delivery reads the log"
    );
}

/// Returns a shard that has one message in its cache, and the bytes of that message.
fn with_cached_message() -> (World, Bytes) {
    let mut world = World::with_queue(true, false);
    let batch = publish(&["a"], true);
    let commands = batch.commands.clone();
    world.handle(ShardInput::Publish(batch));
    world.commit();
    assert!(!commands.is_unique());
    (world, commands)
}

#[test]
fn cache_keeps_no_message_of_a_deleted_queue() {
    let (mut world, commands) = with_cached_message();
    world.handle(delete_queue(DeleteConditions::default(), 1));
    assert!(commands.is_unique());
}

#[test]
fn memory_alarm_empties_the_cache() {
    let (mut world, commands) = with_cached_message();
    world.shard.set_memory_alarm(true);
    assert!(commands.is_unique());
    assert_eq!(world.drain_bodies(), ["a"]);
}
