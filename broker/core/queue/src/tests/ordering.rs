//! Messages with the same ordering key are delivered one after the other.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

pub(super) fn ordered(settings: QueueSettings) -> QueueSettings {
    QueueSettings {
        ordering_key: Some(KeySource::ROUTING_KEY),
        ..settings
    }
}

/// Publishes bodies like `a1`, whose first letter is the routing key.
pub(super) fn publish_keyed(world: &mut World, bodies: &[impl AsRef<str>]) {
    world.publish_routed(
        bodies
            .iter()
            .map(|body| (&body.as_ref()[..1], body.as_ref())),
    );
}

impl World {
    /// Publishes pairs of a routing key and a body in one batch, and commits.
    pub(super) fn publish_routed<'a>(
        &mut self,
        messages: impl Iterator<Item = (&'a str, &'a str)>,
    ) {
        let logged = self.shard.queues[&QUEUE].settings.logged;
        let mut commands = Vec::new();
        let mut count = 0;
        for (routing_key, body) in messages {
            let start = commands.len();
            PublishHead {
                exchange_len: 0,
                routing_key_len: routing_key.len() as u16,
                header_len: 0,
                body_len: body.len() as u32,
                attributes: Attributes::default(),
            }
            .encode([QUEUE].into_iter(), &mut commands);
            commands.extend_from_slice(routing_key.as_bytes());
            commands.extend_from_slice(body.as_bytes());
            if logged {
                add_checksum(&mut commands, start);
            }
            count += 1;
        }
        self.handle(ShardInput::Publish(PublishBatch {
            logged,
            commands: Bytes::from(commands),
            linked: Vec::new(),
            queue_bytes: 0,
            count,
            receipts: vec![],
            copies: Vec::new(),
        }));
        self.commit();
    }
}

pub(super) fn configure(world: &mut World, settings: QueueSettings) {
    world.handle(create_queue(settings));
    world.commit();
}

pub(super) fn bodies(world: &mut World) -> Vec<String> {
    let delivered = world.take_deliveries().into_iter();
    delivered.map(|(_, body, _)| body).collect()
}

#[test]
fn message_waits_for_earlier_ones_with_its_key() {
    for settings in [logged(), memory(), quorum()] {
        let mut world = World::with(ordered(settings));
        publish_keyed(&mut world, &["a1", "a2", "b1", "a3", "b2"]);
        for connection in 1..=3 {
            world.subscribe(consumer(connection), false, 1);
        }
        assert_eq!(bodies(&mut world), ["a1", "b1"]);
        assert_eq!(
            (world.ready(), world.shard.totals().messages.unacked),
            (3, 2)
        );
        world.settle(&[0], Settlement::Ack);
        assert_eq!(bodies(&mut world), ["a2"]);
        // A returned message stays ahead of later ones.
        world.settle(&[1], Settlement::Requeue);
        assert_eq!(world.take_deliveries()[0].1, "a2");
        world.settle(&[1, 2], Settlement::Ack);
        assert_eq!(bodies(&mut world), ["a3", "b2"]);
    }
}

#[test]
fn restart_continues_in_order() {
    let mut world = World::with(ordered(logged()));
    publish_keyed(&mut world, &["a1", "a2", "a3", "b1"]);
    world.subscribe(consumer(1), false, 2);
    assert_eq!(bodies(&mut world), ["a1", "b1"]);
    for mut world in world.after_restarts() {
        world.subscribe(consumer(1), false, 0);
        assert_eq!(bodies(&mut world), ["a1", "b1"]);
        world.settle(&[0], Settlement::Ack);
        let next = world.take_deliveries();
        assert_eq!(
            (&*next[0].1, next[0].2),
            ("a2", true),
            "it may have been delivered before"
        );
    }
}

#[test]
fn failed_message_blocks_only_its_key() {
    let mut world = World::with(ordered(QueueSettings {
        retry_delay: Some(RetryDelay {
            retry_type: RetryType::All,
            backoff: Backoff::Linear,
            min_millis: 100,
            max_millis: 100,
        }),
        ..quorum()
    }));
    publish_keyed(&mut world, &["a1", "a2", "b1", "b2"]);
    world.subscribe(consumer(1), false, 0);
    world.settle(&[0], Settlement::Requeue);
    world.settle(&[2], Settlement::Ack);
    assert_eq!(bodies(&mut world), ["a1", "b1", "b2"]);
    world.tick(NOW + 100);
    assert_eq!(bodies(&mut world), ["a1"]);
    world.settle(&[0], Settlement::Reject);
    assert_eq!(bodies(&mut world), ["a2"]);
}

#[test]
fn get_respects_the_order() {
    for no_ack in [false, true] {
        let mut world = World::with(ordered(logged()));
        publish_keyed(&mut world, &["a1", "a2", "b1"]);
        let get = |world: &mut World, no_ack| {
            world.handle(ShardInput::Get {
                queue: QUEUE,
                holder: consumer(3),
                no_ack,
            });
            world.commit();
            world.events.drain(..).find_map(|(_, event)| match event {
                Event::Got(got) => got.map(|got| got.delivery.message.body().to_vec()),
                _ => None,
            })
        };
        assert_eq!(get(&mut world, false), Some(b"a1".to_vec()));
        assert_eq!(get(&mut world, no_ack), Some(b"b1".to_vec()));
        assert_eq!(get(&mut world, no_ack), None);
        world.settle(&[0], Settlement::Ack);
        assert_eq!(get(&mut world, no_ack), Some(b"a2".to_vec()));
        assert_eq!(world.ready(), 0);
    }
}

#[test]
fn limits_and_purge_include_messages_behind_keys() {
    let mut world = World::with(ordered(QueueSettings {
        max_length: Some(3),
        ..logged()
    }));
    world.subscribe(consumer(1), false, 1);
    publish_keyed(&mut world, &["a1"]);
    world.subscribe(consumer(2), false, 1);
    publish_keyed(&mut world, &["a2", "a3", "a4", "a5"]);
    assert_eq!(world.ready(), 3);
    world.settle(&[0], Settlement::Ack);
    assert_eq!(
        bodies(&mut world),
        ["a1", "a3"],
        "the oldest message was dropped"
    );
    world.handle(ShardInput::Purge {
        queue: QUEUE,
        connection: ConnectionId(5),
    });
    world.commit();
    assert_eq!(
        (world.ready(), world.shard.totals().messages.unacked),
        (0, 1)
    );
    assert!(world.restarted().ready() == 1);
    world.settle(&[2], Settlement::Ack);
    publish_keyed(&mut world, &["a6"]);
    assert_eq!(bodies(&mut world), ["a6"]);
}

#[test]
fn length_limit_drops_returned_messages_first() {
    let mut world = World::with(ordered(QueueSettings {
        max_length: Some(2),
        ..logged()
    }));
    world.subscribe(consumer(1), false, 0);
    publish_keyed(&mut world, &["a1", "b1"]);
    world.handle(detach(1));
    world.commit();
    publish_keyed(&mut world, &["c1"]);
    world.events.clear();
    world.subscribe(consumer(2), false, 0);
    assert_eq!(bodies(&mut world), ["b1", "c1"]);
}

#[test]
fn consumer_without_acknowledgements_is_refused() {
    let mut world = World::with(ordered(logged()));
    world.subscribe(consumer(1), true, 0);
    let refused = Event::Subscribed(consumer(1), Err(SubscribeError::NoAcknowledgements));
    assert_eq!(world.events, [(ConnectionId(1), refused)]);
}

#[test]
fn free_key_is_found_at_once_behind_a_long_backlog() {
    let mut world = World::with(ordered(memory()));
    let backlog: Vec<String> = (0..10_000).map(|number| format!("a{number}")).collect();
    publish_keyed(&mut world, &backlog);
    publish_keyed(&mut world, &["b"]);
    assert_eq!(world.get_one().expect("a message").0, "a0");
    assert_eq!(world.get_one().expect("a message").0, "b");
    let statistics = world.queue_statistics();
    assert_eq!(statistics.limited_by, Some(LimitedBy::OrderingKey));
    assert_eq!(statistics.max_parallel, Some(2));
    let keys = world.key_statistics();
    assert_eq!((keys.count, keys.blocked), (2, 9_999));
    assert_eq!(keys.busiest[0].name.as_deref(), Some("a"));
}

#[test]
fn ttl_applies_behind_a_busy_key() {
    let mut world = World::with(ordered(QueueSettings {
        message_ttl: Some(100),
        ..logged()
    }));
    world.subscribe(consumer(1), false, 0);
    publish_keyed(&mut world, &["a1", "a2", "a3"]);
    world.run_until(NOW + 100);
    assert_eq!((bodies(&mut world), world.ready()), (vec!["a1".into()], 0));
}

#[test]
fn stored_bytes_include_what_the_length_limit_ignores() {
    let stored_bytes = |max_length_bytes| {
        let mut world = World::with(QueueSettings {
            max_length_bytes,
            ..logged()
        });
        publish_keyed(&mut world, &["a1", "a2", "a3"]);
        world.subscribe(consumer(1), false, 2);
        let all = world.shard.statistics(&QueueFilter::default())[0].stored_bytes;
        world.settle(&[0], Settlement::Ack);
        let rest = world.shard.statistics(&QueueFilter::default())[0].stored_bytes;
        (all, rest)
    };
    let (all, rest) = stored_bytes(None);
    assert_eq!(rest * 3, all * 2);
    assert_eq!(stored_bytes(Some(1_000)), (all, rest));
}

/// A step of a random run.
#[derive(Debug, Clone)]
enum Step {
    Publish(Vec<u8>),
    /// Settles one of the held messages.
    Settle(usize, Settlement),
    Consume {
        connection: u64,
        prefetch_count: u32,
    },
    Disconnect(u64),
    Get,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let settlement = prop::sample::select(vec![
        Settlement::Ack,
        Settlement::Ack,
        Settlement::Ack,
        Settlement::Requeue,
        Settlement::Return,
        Settlement::Reject,
    ]);
    let step = prop_oneof![
        3 => prop::collection::vec(b'a'..b'e', 1..6).prop_map(Step::Publish),
        6 => (any::<usize>(), settlement).prop_map(|(which, how)| Step::Settle(which, how)),
        1 => (1..4_u64, 0..4_u32).prop_map(|(connection, prefetch_count)| Step::Consume { connection, prefetch_count }),
        1 => (1..4_u64).prop_map(Step::Disconnect),
        1 => Just(Step::Get),
    ];
    prop::collection::vec(step, 1..80)
}

/// The deliveries that clients have received.
#[derive(Default)]
struct Seen {
    /// Held messages by position, with their key.
    held: BTreeMap<u64, u8>,
    /// The last new number of each key.
    newest: BTreeMap<u8, u32>,
    numbers: BTreeSet<(u8, u32)>,
}

impl Seen {
    fn receive(&mut self, world: &mut World) {
        for (_, event) in world.events.drain(..) {
            let delivery = match event {
                Event::Deliver(_, delivery) => delivery,
                Event::Got(Some(got)) => got.delivery,
                _ => continue,
            };
            let body = delivery.message.body();
            let key = body[0];
            let number = std::str::from_utf8(&body[1..]).expect("a text");
            let number: u32 = number.parse().expect("a number");
            let is_busy = self.held.values().any(|held| *held == key);
            assert!(!is_busy, "two messages with the key {key}");
            self.held.insert(delivery.position, key);
            if self.numbers.insert((key, number)) {
                let before = self.newest.insert(key, number);
                assert!(before < Some(number), "{number} after {before:?}");
            }
        }
    }
}

proptest! {
    #[test]
    fn random_runs_keep_the_order_of_each_key(steps in steps(), is_quorum in any::<bool>()) {
        let kind = if is_quorum { quorum() } else { logged() };
        let mut world = World::with(ordered(kind));
        let mut seen = Seen::default();
        let mut published = 0;
        let finish = [Step::Consume { connection: 9, prefetch_count: 0 }];
        for step in steps.into_iter().chain(finish) {
            match step {
                Step::Publish(keys) => {
                    let keyed = keys.iter().map(|key| { published += 1; format!("{}{published}", char::from(*key)) });
                    publish_keyed(&mut world, &keyed.collect::<Vec<_>>());
                }
                Step::Settle(which, settlement) => {
                    let position = seen.held.keys().nth(which % seen.held.len().max(1)).copied();
                    if let Some(position) = position {
                        seen.held.remove(&position);
                        world.settle_position(position, settlement);
                    }
                }
                Step::Consume { connection, prefetch_count } => world.subscribe(consumer(connection), false, prefetch_count),
                Step::Disconnect(connection) => {
                    let holds = |position: &u64| world.holder(*position).connection == ConnectionId(connection);
                    seen.held.retain(|position, _| !holds(position));
                    world.handle(detach(connection));
                }
                Step::Get => world.handle(ShardInput::Get { queue: QUEUE, holder: consumer(3), no_ack: false }),
            }
            world.commit();
            seen.receive(&mut world);
        }
        while let Some(position) = seen.held.keys().next().copied() {
            seen.held.remove(&position);
            world.settle_position(position, Settlement::Ack);
            world.commit();
            seen.receive(&mut world);
        }
        prop_assert_eq!((world.ready(), world.shard.totals().messages.unacked), (0, 0));
        prop_assert_eq!(seen.numbers.len(), published);
    }
}
