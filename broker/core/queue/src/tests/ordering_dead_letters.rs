//! A dead letter never returns after later messages of its ordering key.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::ordering::{bodies, ordered, publish_keyed};
use super::*;
use crate::limits::DEAD_LETTER_RETRY_MILLIS;

fn with_dead_letters(settings: QueueSettings, dead_lettering: DeadLettering) -> QueueSettings {
    ordered(QueueSettings {
        dead_lettering,
        ..settings
    })
}

/// Returns a queue in which the router has `a1`, and a consumer holds `b1`.
fn with_rejected(settings: QueueSettings) -> World {
    let mut world = World::with(settings);
    publish_keyed(&mut world, &["a1", "a2", "b1", "b2"]);
    world.subscribe(consumer(1), false, 0);
    assert_eq!(bodies(&mut world), ["a1", "b1"]);
    world.settle(&[0], Settlement::Reject);
    assert_eq!(world.take_dead_letters().len(), 1);
    world
}

#[test]
fn rejected_message_keeps_its_key_until_the_router_settles_it() {
    for settlement in [Settlement::Ack, Settlement::Reject] {
        let mut world = with_rejected(with_dead_letters(logged(), DeadLettering::AtMostOnce));
        world.settle(&[2], Settlement::Ack);
        assert_eq!(bodies(&mut world), ["b2"], "other keys continue");
        world.settle(&[0], settlement);
        assert_eq!(bodies(&mut world), ["a2"]);
    }
}

#[test]
fn message_that_a_full_target_refuses_is_first_after_a_restart() {
    let mut world = with_rejected(with_dead_letters(quorum(), DeadLettering::AtLeastOnce));
    world.settle(&[0], Settlement::Return);
    world.tick(NOW + DEAD_LETTER_RETRY_MILLIS);
    assert_eq!(world.take_dead_letters().len(), 1);
    assert!(bodies(&mut world).is_empty());
    world.commit();
    for mut world in world.after_restarts() {
        world.subscribe(consumer(1), false, 0);
        assert_eq!(bodies(&mut world), ["a1", "b1"]);
    }
}

#[test]
fn removal_of_the_dead_letter_exchange_frees_the_keys() {
    let mut world = with_rejected(with_dead_letters(quorum(), DeadLettering::AtLeastOnce));
    world.settle(&[0], Settlement::Return);
    world.handle(create_queue(ordered(quorum())));
    world.commit();
    assert_eq!(bodies(&mut world), ["a2"]);
}

#[test]
fn length_limit_drops_messages_behind_a_dead_letter() {
    let mut world = with_rejected(with_dead_letters(
        QueueSettings {
            max_length: Some(4),
            ..logged()
        },
        DeadLettering::AtMostOnce,
    ));
    publish_keyed(&mut world, &["a3", "a4", "a5"]);
    assert_eq!(world.take_dead_letters()[0].1, "a2");
    world.settle(&[0, 1], Settlement::Ack);
    assert_eq!(bodies(&mut world), ["a3"]);
}

#[test]
fn overflowing_queue_keeps_delivering_while_its_dead_letters_are_in_flight() {
    for (overflow, next) in [
        (Overflow::DropHead, "a3"),
        (Overflow::RejectPublishDeadLetter, "a2"),
    ] {
        let settings = QueueSettings {
            max_length: Some(1),
            overflow,
            ..logged()
        };
        let mut world = World::with(with_dead_letters(settings, DeadLettering::AtMostOnce));
        world.subscribe(consumer(1), false, 0);
        for body in ["a1", "a2", "a3"] {
            publish_keyed(&mut world, &[body]);
        }
        assert_eq!(world.take_dead_letters().len(), 1);
        world.settle(&[0], Settlement::Ack);
        assert_eq!(bodies(&mut world), ["a1", next]);
    }
}

/// A step of a random run.
#[derive(Debug, Clone)]
enum Step {
    Publish(Vec<u8>),
    /// The consumer settles one of its messages.
    Settle(usize, Settlement),
    /// The router settles one of its messages.
    Route(usize, Settlement),
    Wait(u64),
    Commit,
    /// The process ends without a commit, and starts from the log or from a snapshot.
    Crash {
        has_snapshot: bool,
    },
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    use Settlement::{Ack, Fail, Reject, Requeue, Return};
    let by_consumer = prop::sample::select(vec![Ack, Ack, Reject, Fail, Requeue]);
    let by_router = prop::sample::select(vec![Ack, Ack, Return]);
    let step = prop_oneof![
        3 => prop::collection::vec(b'a'..b'd', 1..6).prop_map(Step::Publish),
        8 => (any::<usize>(), by_consumer).prop_map(|(which, how)| Step::Settle(which, how)),
        3 => (any::<usize>(), by_router).prop_map(|(which, how)| Step::Route(which, how)),
        1 => (0..=DEAD_LETTER_RETRY_MILLIS).prop_map(Step::Wait),
        2 => Just(Step::Commit),
        1 => any::<bool>().prop_map(|has_snapshot| Step::Crash { has_snapshot }),
    ];
    prop::collection::vec(step, 1..80)
}

/// A queue with a consumer and a router, and the messages that they have received.
struct Run {
    world: World,
    now_ms: u64,
    published: u32,
    /// Positions that the consumer holds.
    held: Vec<u64>,
    /// Positions that the router holds.
    routed: Vec<u64>,
    /// The last number of each key that the consumer has acknowledged.
    acknowledged: BTreeMap<u8, u32>,
    /// Key and number by position.
    messages: BTreeMap<u64, (u8, u32)>,
    /// The value of `acknowledged` at the last commit.
    committed: BTreeMap<u8, u32>,
}

impl Run {
    fn new(settings: QueueSettings) -> Self {
        let mut world = World::with(settings);
        world.subscribe(consumer(1), false, 0);
        Self {
            world,
            now_ms: NOW,
            published: 0,
            held: Vec::new(),
            routed: Vec::new(),
            acknowledged: BTreeMap::new(),
            messages: BTreeMap::new(),
            committed: BTreeMap::new(),
        }
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Publish(keys) => {
                for key in keys {
                    self.published += 1;
                    let body = format!("{}{}", char::from(key), self.published);
                    publish_keyed(&mut self.world, &[body]);
                }
            }
            Step::Settle(which, settlement) => {
                if let Some(position) = take(&mut self.held, which) {
                    self.world.settle_position(position, settlement);
                    if settlement == Settlement::Ack {
                        let (key, number) = self.messages[&position];
                        self.acknowledged.insert(key, number);
                    }
                }
            }
            Step::Route(which, settlement) => {
                if let Some(position) = take(&mut self.routed, which) {
                    self.world.settle_position(position, settlement);
                }
            }
            Step::Wait(millis) => {
                self.now_ms += millis;
                self.world.tick(self.now_ms);
            }
            Step::Commit => self.world.commit(),
            Step::Crash { has_snapshot } => self.crash(has_snapshot),
        }
        if self.world.shard.is_flushed() {
            self.committed.clone_from(&self.acknowledged);
        }
        self.receive();
    }

    fn crash(&mut self, has_snapshot: bool) {
        self.world = if has_snapshot {
            // The run continues with the log, so the snapshot must not be ahead of it.
            self.world.commit();
            self.committed.clone_from(&self.acknowledged);
            self.world.restored()
        } else {
            self.world.restarted()
        };
        self.acknowledged.clone_from(&self.committed);
        self.held.clear();
        self.routed.clear();
        self.world.tick(self.now_ms);
        self.world.subscribe(consumer(1), false, 0);
    }

    /// Checks that no message arrives after the acknowledgement of a later one, unless a crash has lost that, too.
    fn receive(&mut self) {
        for (_, event) in self.world.events.drain(..) {
            match event {
                Event::DeadLetter(dead_letter) => self.routed.push(dead_letter.position),
                Event::Deliver(_, delivery) => {
                    let body = delivery.message.body();
                    let key = body[0];
                    let number = std::str::from_utf8(&body[1..]).expect("a text");
                    let number: u32 = number.parse().expect("a number");
                    let last = self.acknowledged.get(&key).copied();
                    assert!(last < Some(number), "{number} returns after {last:?}");
                    self.messages.insert(delivery.position, (key, number));
                    self.held.push(delivery.position);
                }
                _ => {}
            }
        }
    }

    /// Acknowledges all messages and dead letters.
    fn finish(&mut self) {
        self.step(Step::Wait(DEAD_LETTER_RETRY_MILLIS));
        while !self.held.is_empty() || !self.routed.is_empty() {
            self.step(Step::Settle(0, Settlement::Ack));
            self.step(Step::Route(0, Settlement::Ack));
        }
    }
}

fn take(positions: &mut Vec<u64>, which: usize) -> Option<u64> {
    let index = which.checked_rem(positions.len())?;
    Some(positions.remove(index))
}

proptest! {
    #[test]
    fn no_message_returns_after_a_later_one_was_acknowledged(
        steps in steps(),
        is_quorum in any::<bool>(),
        message_ttl in prop::option::of(1..3 * DEAD_LETTER_RETRY_MILLIS),
    ) {
        let settings = if is_quorum {
            with_dead_letters(QueueSettings { delivery_limit: Some(1), ..quorum() }, DeadLettering::AtLeastOnce)
        } else {
            with_dead_letters(logged(), DeadLettering::AtMostOnce)
        };
        let mut run = Run::new(QueueSettings { message_ttl, ..settings });
        for step in steps {
            run.step(step);
        }
        run.finish();
        let statistics = run.world.shard.statistics(&QueueFilter::default()).remove(0);
        prop_assert_eq!(statistics.messages, Contents::default());
        prop_assert_eq!(statistics.keys, Some(KeyStatistics::default()));
    }
}
