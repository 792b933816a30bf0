//! How often the shard machine allocates for a message that passes through it, and the memory that it keeps.

use bytes::Bytes;
use warren_model::command::{Attributes, PublishHead};
use warren_model::{ConnectionId, ConsumerKey, Location, Message, QueueId};
use warren_queue::{
    Backoff, BodyReader, Event, PositionRange, PublishBatch, QueueKind, QueueSettings, Receipt,
    RetryDelay, RetryType, Settlement, Shard, ShardInput, ShardOutput, Subscription,
};
use warren_topology::limits::{IDLE_QUEUE_BYTES, IDLE_STREAM_BYTES};

const QUEUE: QueueId = QueueId(1);
const CONSUMER: ConsumerKey = ConsumerKey {
    connection: ConnectionId(2),
    channel: 1,
    serial: 1,
};
const BATCH: u64 = 200;
const BATCHES: u64 = 100;

/// A consumer that keeps up never makes the machine ask for a body.
struct Nothing;

impl BodyReader for Nothing {
    fn read(&mut self, at: Location) -> Option<Message> {
        panic!("{at:?} was read")
    }
}

/// Publishes that share one buffer, as a session hands them over.
fn run(logged: bool) -> PublishBatch {
    run_with(QUEUE, logged, |_| None)
}

/// Like [`run`], for any queue, and with the priority for each index.
fn run_with(queue: QueueId, logged: bool, priority: impl Fn(u64) -> Option<u8>) -> PublishBatch {
    let mut commands = Vec::new();
    for index in 0..BATCH {
        PublishHead {
            exchange_len: 0,
            routing_key_len: 3,
            header_len: 15,
            body_len: 16,
            attributes: Attributes {
                priority: priority(index),
                ..Attributes::default()
            },
        }
        .encode([queue].into_iter(), &mut commands);
        commands.extend_from_slice(b"keyfifteen octets.sixteen octets..");
    }
    let receipt = Receipt {
        connection: ConnectionId(1),
        channel: 1,
        first: 1,
        len: BATCH,
        index: 0,
        needs_queue: false,
    };
    PublishBatch {
        logged,
        commands: Bytes::from(commands),
        linked: Vec::new(),
        queue_bytes: 0,
        count: BATCH as u32,
        receipts: vec![receipt],
        copies: Vec::new(),
    }
}

struct World {
    shard: Shard,
    output: ShardOutput,
    offset: u32,
}

impl World {
    fn with_consumer(logged: bool) -> Self {
        let mut world = Self {
            shard: Shard::new(),
            output: ShardOutput::default(),
            offset: 0,
        };
        world.put(ShardInput::Create {
            queue: QUEUE,
            settings: QueueSettings {
                logged,
                ..QueueSettings::default()
            },
        });
        world.commit();
        let subscription = Subscription {
            prefetch_count: 1_000,
            ..Subscription::default()
        };
        world.put(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: CONSUMER,
            subscription,
        });
        world.commit();
        world
    }

    fn put(&mut self, input: ShardInput) {
        self.shard.handle(input, &mut Nothing, &mut self.output);
    }

    fn commit(&mut self) {
        while let Some(entry) = self.shard.take_entry(0) {
            let len = entry.max_len() as u32;
            let at = Location {
                segment: 1,
                offset: self.offset,
                len,
            };
            self.offset += len;
            self.shard.committed(at, &mut Nothing, &mut self.output);
        }
    }

    /// Lets a run pass, from the publisher to the consumer's acknowledgement; answers how many messages came.
    fn pass(&mut self, run: PublishBatch) -> u64 {
        self.put(ShardInput::Publish(run));
        self.commit();
        let mut positions = Vec::with_capacity(BATCH as usize);
        let mut bytes = 0;
        for (_, events) in self.output.take_events() {
            for event in events {
                if let Event::Deliver(_, delivery) = event {
                    positions.push(delivery.position);
                    bytes += delivery.message.size() as u64;
                }
            }
        }
        let range = PositionRange {
            first: positions[0],
            len: positions.len() as u64,
        };
        let messages = positions.len() as u32;
        self.put(ShardInput::GrantCredit {
            queue: QUEUE,
            consumer: CONSUMER,
            messages,
            bytes,
        });
        self.put(ShardInput::Settle {
            queue: QUEUE,
            holder: CONSUMER.on_channel(),
            ranges: vec![range],
            settlement: Settlement::Ack,
        });
        range.len
    }
}

#[test]
fn queue_allocates_at_most_a_tenth_per_message() {
    for logged in [true, false] {
        let mut world = World::with_consumer(logged);
        assert_eq!(world.pass(run(logged)), BATCH);
        let runs: Vec<PublishBatch> = (0..BATCHES).map(|_| run(logged)).collect();
        let mut passed = 0;
        let counted = allocation_counter::measure(|| {
            passed = runs.into_iter().map(|run| world.pass(run)).sum();
        });
        assert_eq!(passed, BATCH * BATCHES);
        assert!(
            counted.count_total * 10 <= passed,
            "logged {logged}: {counted:?} for {passed} messages"
        );
        println!(
            "logged {logged}: {} allocations for {passed} messages",
            counted.count_total
        );
    }
}

#[test]
fn queue_frees_the_memory_of_former_consumers() {
    const CONSUMERS: u32 = 10_000;
    for kind in [QueueKind::Classic, QueueKind::Stream] {
        let mut world = World::with_consumer(false);
        let queue = QueueId(2);
        let settings = QueueSettings {
            kind,
            ..QueueSettings::default()
        };
        world.put(ShardInput::Create { queue, settings });
        let counted = allocation_counter::measure(|| {
            for serial in 0..=CONSUMERS {
                let subscription = Subscription {
                    priority: (serial % 2 * serial) as i32,
                    ..Subscription::default()
                };
                world.put(ShardInput::Subscribe {
                    queue,
                    consumer: ConsumerKey { serial, ..CONSUMER },
                    subscription,
                });
            }
            // The newest consumer stays.
            for serial in 0..CONSUMERS {
                let consumer = ConsumerKey { serial, ..CONSUMER };
                world.put(ShardInput::Unsubscribe { queue, consumer });
            }
            world.output = ShardOutput::default();
        });
        assert!(counted.bytes_current < 4_096, "{kind:?}: {counted:?}");
    }
}

/// Returns the bytes that an empty queue keeps after `use_queue`.
fn memory_of_idle_queue(settings: QueueSettings, use_queue: impl Fn(&mut World, QueueId)) -> usize {
    const QUEUES: usize = 1_000;
    let mut world = World::with_consumer(false);
    let counted = allocation_counter::measure(|| {
        for queue in (2..).map(QueueId).take(QUEUES) {
            let settings = settings.clone();
            world.put(ShardInput::Create { queue, settings });
            use_queue(&mut world, queue);
        }
        world.shard.sample();
        world.output = ShardOutput::default();
    });
    assert_eq!(world.shard.totals().messages.total(), 0);
    counted.bytes_current as usize / QUEUES
}

#[test]
fn unused_queue_needs_few_bytes() {
    let bytes = memory_of_idle_queue(QueueSettings::default(), |_, _| ());
    assert!(bytes <= 384, "{bytes}");
}

#[test]
fn idle_queue_keeps_no_more_than_its_estimate() {
    for (kind, estimate) in [
        (QueueKind::Classic, IDLE_QUEUE_BYTES),
        (QueueKind::Quorum, IDLE_QUEUE_BYTES),
        (QueueKind::Stream, IDLE_STREAM_BYTES),
    ] {
        let settings = QueueSettings {
            kind,
            max_length_bytes: Some(1 << 20),
            ..QueueSettings::default()
        };
        let bytes = memory_of_idle_queue(settings, |world, queue| {
            let consumer = CONSUMER;
            let subscription = Subscription {
                no_ack: kind != QueueKind::Stream,
                ..Subscription::default()
            };
            world.put(ShardInput::Subscribe {
                queue,
                consumer,
                subscription,
            });
            assert_eq!(world.shard.totals().consumers, 2);
            // A stream would keep the messages.
            if kind != QueueKind::Stream {
                world.put(ShardInput::Publish(run_with(queue, false, |_| None)));
            }
            world.put(ShardInput::Unsubscribe { queue, consumer });
        });
        assert!(bytes <= estimate, "{kind:?}: {bytes}");
    }
}

#[test]
fn shard_frees_the_settlements_of_a_large_purge() {
    let mut world = World::with_consumer(true);
    let settings = QueueSettings {
        logged: true,
        max_priority: 1,
        ..QueueSettings::default()
    };
    let queue = QUEUE;
    world.put(ShardInput::Create { queue, settings });
    let consumer = CONSUMER;
    world.put(ShardInput::Unsubscribe { queue, consumer });
    let counted = allocation_counter::measure(|| {
        // The purge takes one priority after the other, so no two of its settlements form a range.
        for _ in 0..BATCHES {
            let batch = run_with(QUEUE, true, |index| Some(index as u8 % 2));
            world.put(ShardInput::Publish(batch));
        }
        let connection = CONSUMER.connection;
        world.put(ShardInput::Purge { queue, connection });
        world.commit();
        world.shard.sample();
        // The alarm empties the cache of recent messages.
        world.shard.set_memory_alarm(true);
        world.output = ShardOutput::default();
    });
    assert!(counted.bytes_current < 4_096, "{counted:?}");
}

/// Publishes 1,000 messages, which the consumer takes before it cancels. Returns their positions.
fn hold_thousand_messages(world: &mut World) -> Vec<u64> {
    let queue = QUEUE;
    let consumer = CONSUMER;
    for _ in 0..1_000 / BATCH {
        world.put(ShardInput::Publish(run(true)));
        world.commit();
        world.put(ShardInput::GrantCredit {
            queue,
            consumer,
            messages: BATCH as u32,
            bytes: 0,
        });
    }
    world.put(ShardInput::Unsubscribe { queue, consumer });
    let mut positions = Vec::new();
    for event in world
        .output
        .take_events()
        .into_iter()
        .flat_map(|(_, events)| events)
    {
        if let Event::Deliver(_, delivery) = event {
            positions.push(delivery.position);
        }
    }
    positions
}

#[test]
fn messages_that_return_during_a_checkpoint_are_not_copied() {
    let mut world = World::with_consumer(true);
    let first = hold_thousand_messages(&mut world)[0];
    let counted = allocation_counter::measure(|| {
        let _snapshot = world.shard.snapshot();
        world.put(ShardInput::Settle {
            queue: QUEUE,
            holder: CONSUMER.on_channel(),
            ranges: vec![PositionRange { first, len: 1_000 }],
            settlement: Settlement::Requeue,
        });
    });
    assert_eq!(world.shard.totals().messages.ready, 1_000);
    assert!(counted.bytes_max < 8_000, "{counted:?}");
}

/// Returns the memory by which a quorum queue and its snapshot grow if a consumer returns 1,000 messages, one in each millisecond.
fn memory_of_returned_messages(retry_delay: Option<RetryDelay>) -> i64 {
    let mut world = World::with_consumer(true);
    let settings = QueueSettings {
        logged: true,
        kind: QueueKind::Quorum,
        retry_delay,
        ..QueueSettings::default()
    };
    let queue = QUEUE;
    let consumer = CONSUMER;
    world.put(ShardInput::Create { queue, settings });
    let positions = hold_thousand_messages(&mut world);
    let mut snapshot = None;
    let counted = allocation_counter::measure(|| {
        for millis in 1..=1_000 {
            world.shard.tick(millis, &mut Nothing, &mut world.output);
            world.put(ShardInput::Settle {
                queue,
                holder: consumer.on_channel(),
                ranges: vec![PositionRange {
                    first: positions[millis as usize * 67 % 1_000],
                    len: 1,
                }],
                settlement: Settlement::Requeue,
            });
            world.commit();
        }
        snapshot = Some(world.shard.snapshot());
    });
    counted.bytes_current
}

#[test]
fn retry_delays_with_different_ends_need_few_bytes() {
    let delay = RetryDelay {
        retry_type: RetryType::All,
        backoff: Backoff::Linear,
        min_millis: 3_600_000,
        max_millis: 3_600_000,
    };
    let bytes = memory_of_returned_messages(Some(delay)) - memory_of_returned_messages(None);
    assert!((4_000..12_000).contains(&bytes), "{bytes}");
}
