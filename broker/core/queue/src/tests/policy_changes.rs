//! A policy has the same effect on a backlog as on messages that arrive later.
//!
//! The tests at the end of this file show the exceptions, which `docs/reference/queue-arguments.md` lists.

use alloc::collections::BTreeSet;

use proptest::collection::vec as vec_of;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use warren_topology::queue_arguments_page;

use super::*;

/// The longest time between two steps, in milliseconds.
const STEP_MILLIS: u64 = 50;

/// The longest time that the publishes of a backlog take, in milliseconds.
const BACKLOG_MILLIS: u64 = 600 * STEP_MILLIS;

/// A policy key, and its effect on the settings for a value from 0 to 99.
type PolicyKey = (&'static str, fn(&mut QueueSettings, u64));

/// The policy keys with an effect. A key that has one only beside another key sets both.
const KEYS: [PolicyKey; 21] = [
    ("expires", |it, value| {
        it.expires = Some(BACKLOG_MILLIS + value);
    }),
    ("message-ttl", |it, value| {
        it.message_ttl = Some(BACKLOG_MILLIS + value);
    }),
    ("dead-letter-exchange", |it, _| {
        it.dead_lettering = DeadLettering::AtMostOnce;
    }),
    ("dead-letter-routing-key", |it, _| {
        it.dead_lettering = DeadLettering::AtMostOnce;
    }),
    ("dead-letter-strategy", |it, _| {
        it.dead_lettering = DeadLettering::AtLeastOnce;
        it.overflow = Overflow::RejectPublish;
    }),
    ("max-length", |it, value| it.max_length = Some(6 * value)),
    ("max-length-bytes", |it, value| {
        it.max_length_bytes = Some(value * value * 10);
    }),
    ("overflow", |it, value| {
        it.overflow = match value % 2 {
            0 => Overflow::RejectPublish,
            _ => Overflow::RejectPublishDeadLetter,
        };
    }),
    ("delivery-limit", |it, value| {
        it.delivery_limit = Some(value as u32 % 3);
    }),
    ("delayed-retry-type", set_retry_delay),
    ("delayed-retry-min", set_retry_delay),
    ("delayed-retry-max", set_retry_delay),
    ("delayed-retry-backoff", |it, value| {
        set_retry_delay(it, value);
        it.retry_delay = it.retry_delay.map(|delay| RetryDelay {
            backoff: Backoff::Exponential,
            ..delay
        });
    }),
    ("consumer-timeout", |it, value| {
        it.consumer_timeout = Some(1 + value);
    }),
    ("max-age", |it, value| it.max_age = Some(1 + value * 100)),
    ("ordering-key", |it, _| {
        it.ordering_key = Some(KeySource::ROUTING_KEY);
    }),
    ("fairness-key", |it, _| {
        it.fairness_key = Some(KeySource::ROUTING_KEY);
    }),
    ("max-unacked", |it, value| {
        it.limits.max_unacked = Some(1 + value as u32 % 5);
    }),
    ("max-delivery-rate", |it, value| {
        it.limits.max_rate = per_second(value)
    }),
    ("max-unacked-per-key", |it, value| {
        it.fairness_key = Some(KeySource::ROUTING_KEY);
        it.key_limits.max_unacked = Some(1 + value as u32 % 5);
    }),
    ("max-delivery-rate-per-key", |it, value| {
        it.fairness_key = Some(KeySource::ROUTING_KEY);
        it.key_limits.max_rate = per_second(value);
    }),
];

fn per_second(value: u64) -> Option<Rate> {
    Rate::parse(&format!("{}/s", 1 + value))
}

fn set_retry_delay(settings: &mut QueueSettings, value: u64) {
    settings.retry_delay = Some(RetryDelay {
        retry_type: RetryType::All,
        backoff: Backoff::Linear,
        min_millis: 1 + value,
        max_millis: 1 + 2 * value,
    });
}

/// Returns the policy keys with an effect from the documentation, each with its queue types.
fn documented_keys() -> Vec<(String, String)> {
    let mut keys = Vec::new();
    for row in queue_arguments_page().lines() {
        if let [_, _, types, _, _, key, _, _] = row.split('|').collect::<Vec<_>>()[..]
            && key.contains('`')
        {
            keys.push((key.trim_matches([' ', '`']).into(), types.into()));
        }
    }
    keys
}

#[derive(Debug, Clone)]
struct Published {
    header_len: usize,
    body_len: usize,
    routing_key: u8,
    priority: u8,
    is_persistent: bool,
    /// Time since the previous publish.
    after_millis: u64,
}

#[derive(Debug, Clone)]
enum Step {
    Publish(Published),
    /// Settles the oldest unsettled delivery.
    Settle(Settlement),
    Wait(u64),
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Restart {
    Never,
    FromLog,
    FromSnapshot,
}

#[derive(Debug, Clone)]
struct Case {
    declared: QueueSettings,
    with_policy: QueueSettings,
    backlog: Vec<Published>,
    /// The restarts before and after the late policy.
    restarts: [Restart; 2],
    steps: Vec<Step>,
}

fn published() -> impl Strategy<Value = Published> {
    let sizes = (0..700_usize, 4..200_usize);
    (sizes, 0..8_u8, 0..3_u8, any::<bool>(), 0..STEP_MILLIS).prop_map(
        |((header_len, body_len), routing_key, priority, is_persistent, after_millis)| Published {
            header_len,
            body_len,
            routing_key,
            priority,
            is_persistent,
            after_millis,
        },
    )
}

fn step() -> impl Strategy<Value = Step> {
    let settlements = vec![
        Settlement::Ack,
        Settlement::Reject,
        Settlement::Requeue,
        Settlement::Fail,
    ];
    prop_oneof![
        published().prop_map(Step::Publish),
        select(settlements).prop_map(Step::Settle),
        (0..STEP_MILLIS).prop_map(Step::Wait),
    ]
}

/// Returns the settings of a queue without and with a policy of one to four keys.
fn queue_and_policy() -> impl Strategy<Value = (QueueSettings, QueueSettings)> {
    let with_priorities = QueueSettings {
        max_priority: 2,
        ..logged()
    };
    let stream = QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    };
    let queues = vec![
        ("classic", memory()),
        ("classic", logged()),
        ("classic", with_priorities),
        ("quorum", quorum()),
        ("stream", stream),
    ];
    select(queues).prop_flat_map(|(queue_type, declared)| {
        let documented = documented_keys();
        let mut keys = KEYS.to_vec();
        keys.retain(|(name, _)| {
            let mut documented = documented.iter();
            documented.any(|(key, types)| key == name && types.contains(queue_type))
        });
        let count = 1..=keys.len().min(4);
        (subsequence(keys, count), vec_of(0..100_u64, 4)).prop_map(move |(keys, values)| {
            let mut with_policy = declared.clone();
            for ((_, set), value) in keys.into_iter().zip(values) {
                set(&mut with_policy, value);
            }
            (declared.clone(), with_policy)
        })
    })
}

fn case() -> impl Strategy<Value = Case> {
    let restart = || {
        select(vec![
            Restart::Never,
            Restart::FromLog,
            Restart::FromSnapshot,
        ])
    };
    (
        queue_and_policy(),
        vec_of(published(), 0..600),
        [restart(), restart()],
        vec_of(step(), 0..60),
    )
        .prop_map(|((declared, with_policy), backlog, restarts, steps)| {
            let mut case = Case {
                declared,
                with_policy,
                backlog,
                restarts,
                steps,
            };
            case.avoid_exceptions();
            case
        })
}

impl Case {
    /// Changes the case so that none of the documented exceptions applies.
    fn avoid_exceptions(&mut self) {
        let policy = &mut self.with_policy;
        if policy.overflow != Overflow::DropHead {
            // The backlog fills the queue, and later publishes find it full.
            let bytes = self.backlog.iter().map(|it| it.body_len as u64).sum();
            policy.max_length = policy.max_length.and(Some(self.backlog.len() as u64));
            policy.max_length_bytes = policy.max_length_bytes.and(Some(bytes));
        }
        if policy.fairness_key.is_some() && policy.overflow == Overflow::DropHead {
            // A key that loses all its messages also loses its turn, which changes the order of tied keys.
            policy.max_length = None;
            policy.max_length_bytes = None;
        }
        if policy.key_source().is_some() || policy.max_length_bytes.is_some() {
            let priority = match policy.kind {
                QueueKind::Quorum => QUORUM_PRIORITY,
                _ => 0,
            };
            for message in &mut self.backlog {
                message.priority = priority;
            }
        }
        if !policy.logged {
            self.restarts = [Restart::Never; 2];
        }
        // Transient messages could displace others before a restart loses them.
        let is_logged = policy.kind != QueueKind::Classic || self.restarts != [Restart::Never; 2];
        for message in &mut self.backlog {
            message.is_persistent |= is_logged;
        }
    }

    /// Returns all that clients see if the policy is set before or after the backlog.
    fn observe(&self, is_policy_first: bool) -> Vec<String> {
        let first = if is_policy_first {
            &self.with_policy
        } else {
            &self.declared
        };
        let mut client = Client::new(first.clone());
        for message in &self.backlog {
            // The TTL of a policy does not apply to a backlog, but a shorter one of the message does.
            let expiration = self.with_policy.message_ttl.and(Some(BACKLOG_MILLIS));
            client.publish(message, expiration);
        }
        client.restart(self.restarts[0]);
        client.input(create_queue(self.with_policy.clone()));
        client.restart(self.restarts[1]);
        // The order of dead letters and confirms depends on the time of the policy.
        client.seen.sort();
        client.subscribe();
        for step in &self.steps {
            match step {
                Step::Publish(message) => client.publish(message, None),
                Step::Settle(settlement) => client.settle(*settlement),
                Step::Wait(millis) => client.wait(*millis),
            }
            client.note_sizes();
        }
        client.finish()
    }
}

/// A publisher, a consumer and the dead-letter router of one queue.
struct Client {
    world: World,
    now_ms: u64,
    published: usize,
    /// Positions of the deliveries that are not settled, oldest first.
    held: Vec<u64>,
    seen: Vec<String>,
}

impl Client {
    fn new(settings: QueueSettings) -> Self {
        Self {
            world: World::with(settings),
            now_ms: NOW,
            published: 0,
            held: Vec::new(),
            seen: Vec::new(),
        }
    }

    fn input(&mut self, input: ShardInput) {
        self.world.handle(input);
        self.receive();
    }

    /// Commits, notes the events, and acknowledges dead letters.
    fn receive(&mut self) {
        self.world.commit();
        while !self.world.events.is_empty() {
            for (_, event) in core::mem::take(&mut self.world.events) {
                self.note(event);
            }
            self.world.commit();
        }
    }

    fn note(&mut self, event: Event) {
        let number = |message: &Message| String::from_utf8_lossy(&message.body()[..4]).into_owned();
        let text = match event {
            Event::Deliver(_, delivery) => {
                self.held.push(delivery.position);
                let number = number(&delivery.message);
                format!("delivered {number}, count {}", delivery.delivery_count)
            }
            Event::DeadLetter(letter) => {
                self.world
                    .settle_by(ChannelKey::NODE, &[letter.position], Settlement::Ack);
                format!("{:?} {}", letter.reason, number(&letter.message))
            }
            other => format!("{other:?}"),
        };
        self.seen.push(text);
    }

    fn note_sizes(&mut self) {
        let statistics = self.world.shard.statistics(&QueueFilter::default());
        let queue = &statistics[0];
        let sizes = (queue.messages, queue.bytes, queue.stored_bytes);
        self.seen.push(format!("{sizes:?}"));
    }

    fn publish(&mut self, message: &Published, expiration: Option<u64>) {
        self.wait(message.after_millis);
        let settings = &self.world.shard.queues[&QUEUE].settings;
        let logged =
            settings.logged && (message.is_persistent || settings.kind != QueueKind::Classic);
        let body = format!("{:04}{}", self.published, "x".repeat(message.body_len - 4));
        self.published += 1;
        let mut commands = Vec::new();
        PublishHead {
            exchange_len: 0,
            routing_key_len: 1,
            header_len: message.header_len as u32,
            body_len: body.len() as u32,
            attributes: Attributes {
                expiration,
                // Without attributes, a queue without features takes a shorter way.
                priority: (message.priority > 0).then_some(message.priority),
                ..Attributes::default()
            },
        }
        .encode([QUEUE].into_iter(), &mut commands);
        commands.push(message.routing_key);
        commands.resize(commands.len() + message.header_len, 0);
        commands.extend_from_slice(body.as_bytes());
        if logged {
            add_checksum(&mut commands, 0);
        }
        self.input(ShardInput::Publish(PublishBatch {
            commands: Bytes::from(commands),
            ..publish(&[""], logged)
        }));
    }

    fn restart(&mut self, restart: Restart) {
        self.world = match restart {
            Restart::Never => return,
            Restart::FromLog => self.world.restarted(),
            Restart::FromSnapshot => self.world.restored(),
        };
        self.wait(0);
    }

    fn wait(&mut self, millis: u64) {
        self.now_ms += millis;
        self.world.tick(self.now_ms);
        self.receive();
    }

    fn subscribe(&mut self) {
        self.input(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: consumer(1),
            subscription: Subscription {
                prefetch_count: 3,
                stream: Some(StreamSubscription {
                    from: StreamOffset::First,
                    ..StreamSubscription::default()
                }),
                ..Subscription::default()
            },
        });
    }

    fn settle(&mut self, settlement: Settlement) {
        if !self.held.is_empty() {
            let position = self.held.remove(0);
            self.world.settle_position(position, settlement);
            self.receive();
        }
    }

    /// Disconnects, and waits until messages and queue expire.
    fn finish(mut self) -> Vec<String> {
        self.input(detach(1));
        self.world.unused.clear();
        for _ in 0..4 {
            self.wait(BACKLOG_MILLIS / 2);
            self.note_sizes();
            self.seen.push(format!("unused {:?}", self.world.unused));
        }
        self.seen
    }
}

proptest! {
    #[test]
    fn policy_has_the_same_effect_before_and_after_a_backlog(case in case()) {
        prop_assert_eq!(case.observe(true), case.observe(false));
    }
}

#[test]
fn property_covers_each_policy_key() {
    let documented = documented_keys();
    let documented: BTreeSet<&str> = documented.iter().map(|(key, _)| &key[..]).collect();
    assert_eq!(documented, KEYS.iter().map(|(key, _)| *key).collect());
}

#[test]
fn later_byte_limit_counts_only_the_bodies_of_a_backlog() {
    let message = Published {
        header_len: 600,
        body_len: 100,
        routing_key: 0,
        priority: 0,
        is_persistent: true,
        after_millis: 0,
    };
    for declared in [memory(), logged(), quorum()] {
        let mut client = Client::new(declared.clone());
        for _ in 0..1_500 {
            client.publish(&message, None);
        }
        for (limit, kept) in [(150_000, 1_500), (149_999, 1_499)] {
            client.input(create_queue(QueueSettings {
                max_length_bytes: Some(limit),
                ..declared.clone()
            }));
            assert_eq!(client.world.ready(), kept);
        }
    }
}

/// This is RabbitMQ's behaviour.
#[test]
fn message_keeps_the_ttl_that_its_queue_had_at_the_arrival() {
    let mut world = World::with(logged());
    for (message_ttl, body) in [(Some(10), "short"), (None, "none"), (Some(20), "long")] {
        world.handle(create_queue(QueueSettings {
            message_ttl,
            ..logged()
        }));
        world.commit();
        world.publish_bodies(&[body]);
    }
    world.tick(NOW + 20);
    assert_eq!(world.drain_bodies(), ["none"]);
}

/// RabbitMQ's classic queues drop these messages, although their publishers have a confirm.
#[test]
fn queue_that_rejects_publishes_keeps_a_backlog_above_a_later_limit() {
    let mut world = World::with(logged());
    world.publish_bodies(&["a", "b", "c"]);
    world.handle(create_queue(QueueSettings {
        max_length: Some(1),
        overflow: Overflow::RejectPublish,
        ..logged()
    }));
    world.commit();
    world.publish_bodies(&["d"]);
    assert_eq!(world.drain_bodies(), ["a", "b", "c"]);
}
