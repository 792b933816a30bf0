//! Consumers with free prefetch whose messages cannot be sent yet, in queues with a TTL or a length limit.

use core::ops::Range;

use proptest::collection::vec as vec_of;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::ordering::ordered;
use super::*;
use crate::limits::{
    ASSIGNED_DURING_ALARM, ASSIGNED_IN_CLASSIC_QUEUE, ASSIGNED_IN_QUORUM_QUEUE, ASSIGNED_OF_QUEUE,
    DELIVERY_CREDIT_MIN_BYTES, DELIVERY_RETRY_MILLIS, EXPIRY_SCAN,
};

const TTL_MILLIS: u64 = 1_000;

fn with_ttl(settings: QueueSettings) -> QueueSettings {
    QueueSettings {
        message_ttl: Some(TTL_MILLIS),
        ..settings
    }
}

/// A body that uses the smallest delivery credit completely.
fn large(number: u64) -> String {
    format!(
        "#{number}{}",
        " ".repeat(DELIVERY_CREDIT_MIN_BYTES as usize)
    )
}

fn number_of(delivery: &Delivery) -> u64 {
    let body = String::from_utf8_lossy(&delivery.message.body()[1..8]);
    body.trim().parse().expect("a body begins with its number")
}

/// A queue whose consumers have credit for one large message.
fn with_little_credit(settings: QueueSettings) -> World {
    let mut world = World::with(settings);
    world.shard.set_delivery_room(0);
    world
}

fn with_max_length(max_length: u64, settings: QueueSettings) -> QueueSettings {
    QueueSettings {
        max_length: Some(max_length),
        ..settings
    }
}

/// A queue with a TTL whose consumer 1 has got message 0. A former length limit has assigned messages 1 and 2 to it.
fn with_assigned(settings: QueueSettings, no_ack: bool) -> World {
    let settings = with_ttl(settings);
    let mut world = with_little_credit(with_max_length(0, settings.clone()));
    world.subscribe(consumer(1), no_ack, 10);
    world.publish_large(0..3);
    world.handle(create_queue(settings));
    world.commit();
    assert_eq!((world.take_sent(1).len(), world.ready()), (1, 0));
    world
}

impl World {
    fn publish_large(&mut self, numbers: Range<u64>) {
        numbers.for_each(|number| self.publish_bodies(&[&large(number)]));
    }

    /// Takes the deliveries of one connection.
    fn take_sent(&mut self, connection: u64) -> Vec<Delivery> {
        let events = self.events.extract_if(.., |(to, _)| to.0 == connection);
        events
            .filter_map(|(_, event)| match event {
                Event::Deliver(_, delivery) => Some(delivery),
                _ => None,
            })
            .collect()
    }

    fn return_credit(&mut self, connection: u64) {
        self.handle(ShardInput::GrantCredit {
            queue: QUEUE,
            consumer: consumer(connection),
            messages: u32::MAX,
            bytes: u64::MAX,
        });
        self.commit();
    }

    /// Returns credit until the consumer gets no more deliveries.
    fn read_all(&mut self, connection: u64) -> Vec<Delivery> {
        let mut deliveries = Vec::new();
        loop {
            self.return_credit(connection);
            let sent = self.take_sent(connection);
            if sent.is_empty() {
                return deliveries;
            }
            deliveries.extend(sent);
        }
    }

    fn read_numbers(&mut self, connection: u64) -> Vec<u64> {
        self.read_all(connection).iter().map(number_of).collect()
    }

    fn unacked(&self) -> u64 {
        self.shard.totals().messages.unacked
    }
}

#[test]
fn only_messages_beyond_the_prefetch_limit_expire() {
    for settings in [memory(), logged(), quorum()] {
        let mut world = with_little_credit(with_ttl(settings));
        world.subscribe(consumer(1), false, 3);
        world.publish_large(0..5);
        world.tick(NOW + TTL_MILLIS);
        assert_eq!((world.ready(), world.unacked()), (0, 3));
        assert_eq!(world.read_numbers(1), [0, 1, 2]);
    }
}

#[test]
fn messages_stay_ready_for_new_consumers_until_one_would_be_dropped() {
    let mut world = with_little_credit(with_max_length(3, with_ttl(quorum())));
    world.subscribe(consumer(1), true, 0);
    world.publish_large(0..4);
    world.tick(NOW + TTL_MILLIS - 1);
    world.subscribe(consumer(2), true, 0);
    assert_eq!(world.read_numbers(2), [1, 2, 3]);
}

#[test]
fn queue_awaits_no_settlement_of_assigned_messages() {
    let world = with_assigned(memory(), true);
    let activity = &world.shard.queues[&QUEUE].activity;
    assert_eq!(activity.unsettled_since_ms(), None);
}

#[test]
fn paused_queue_sends_only_assigned_messages() {
    let mut world = with_assigned(memory(), true);
    world.handle(create_queue(QueueSettings {
        paused: true,
        ..memory()
    }));
    world.publish_large(3..4);
    assert_eq!(world.read_numbers(1), [1, 2]);
}

#[test]
fn message_without_memory_holds_up_no_other_consumer() {
    let mut world = with_little_credit(with_max_length(0, memory()));
    world.log.free_memory = Some(1_000);
    world.subscribe(consumer(1), false, 1);
    world.subscribe(consumer(2), true, 0);
    let first = large(0);
    world.publish_bodies(&[&first, "small", "small"]);
    for retry in 1..=2 {
        world.tick(NOW + retry * DELIVERY_RETRY_MILLIS);
    }
    assert_eq!((world.take_sent(1).len(), world.take_sent(2).len()), (0, 2));
}

#[test]
fn new_length_limit_spares_the_messages_within_the_prefetch_limit() {
    let mut world = with_little_credit(memory());
    world.subscribe(consumer(1), false, 3);
    world.publish_large(0..6);
    assert_eq!(world.ready(), 5);
    world.handle(create_queue(with_max_length(1, memory())));
    assert_eq!(world.read_numbers(1), [0, 1, 2]);
    world.settle(&[0, 1, 2], Settlement::Ack);
    assert_eq!(world.read_numbers(1), [5]);
}

#[test]
fn messages_with_their_own_ttl_are_assigned_after_a_restart() {
    let mut world = World::with(logged());
    for number in 0..3 {
        world.publish_with(&[(&large(number), with_expiration(TTL_MILLIS))]);
    }
    for mut world in world.after_restarts() {
        world.shard.set_delivery_room(0);
        world.tick(NOW);
        world.subscribe(consumer(1), true, 0);
        world.tick(NOW + TTL_MILLIS);
        assert_eq!(world.read_numbers(1), [0, 1, 2]);
    }
}

#[test]
fn message_that_waits_for_memory_does_not_expire() {
    let mut world = with_little_credit(with_ttl(logged()));
    world.log.free_memory = Some(0);
    world.subscribe(consumer(1), true, 0);
    world.publish_large(0..1);
    world.tick(NOW + TTL_MILLIS);
    assert_eq!(world.take_sent(1).len(), 0);
    world.log.free_memory = None;
    world.tick(NOW + TTL_MILLIS + DELIVERY_RETRY_MILLIS);
    assert_eq!(world.take_sent(1).len(), 1);
}

#[test]
fn consumer_has_a_limited_number_of_assigned_messages() {
    for (settings, no_ack, prefetch_count, limit) in [
        (logged(), true, 0, ASSIGNED_IN_CLASSIC_QUEUE.into()),
        (quorum(), false, 0, ASSIGNED_IN_QUORUM_QUEUE.into()),
        (quorum(), false, 5_000, 5_000),
        (quorum(), true, 0, ASSIGNED_OF_QUEUE),
    ] {
        let mut world = with_little_credit(with_ttl(settings));
        world.log.free_memory = Some(0);
        world.subscribe(consumer(1), no_ack, prefetch_count);
        world.publish_bodies(&vec!["small"; limit as usize + 10]);
        world.tick(NOW + TTL_MILLIS);
        assert_eq!((world.unacked(), world.ready()), (limit, 0));
    }
}

#[test]
fn deletion_counts_assigned_messages() {
    let mut world = with_assigned(memory(), true);
    let if_empty = DeleteConditions {
        empty: true,
        ..DeleteConditions::default()
    };
    world.handle(delete_queue(if_empty, 1));
    world.handle(delete_queue(DeleteConditions::default(), 2));
    assert_eq!(world.deleted, [(1, Err(DeleteError::NotEmpty)), (2, Ok(2))]);
}

#[test]
fn queue_assigns_few_messages_until_a_memory_alarm_ends() {
    let mut world = with_little_credit(with_max_length(0, memory()));
    world.subscribe(consumer(1), true, 0);
    world.shard.set_memory_alarm(true);
    world.publish_large(0..100);
    assert_eq!(world.unacked(), ASSIGNED_DURING_ALARM);
    world.shard.set_memory_alarm(false);
    world.publish_large(100..110);
    assert_eq!(world.unacked(), ASSIGNED_DURING_ALARM + 10);
}

#[test]
fn backlog_behind_an_expiring_message_stays_ready() {
    let mut world = with_little_credit(quorum());
    world.subscribe(consumer(1), true, 0);
    world.publish_large(0..2);
    world.publish_with(&[("urgent", with_expiration(TTL_MILLIS))]);
    world.publish_bodies(&["job"; 100]);
    world.tick(NOW + TTL_MILLIS);
    assert_eq!((world.unacked(), world.ready()), (2, 100));
}

#[test]
fn expiry_far_behind_the_head_assigns_no_message() {
    let mut world = with_little_credit(quorum());
    world.subscribe(consumer(1), true, 0);
    world.publish_large(0..1);
    world.publish_bodies(&vec!["job"; 2 * EXPIRY_SCAN]);
    world.publish_with(&[("urgent", with_expiration(TTL_MILLIS))]);
    world.tick(NOW + TTL_MILLIS);
    assert_eq!(world.unacked(), 0);
}

#[test]
fn waiting_get_does_not_expire_the_message_of_a_consumer() {
    let mut world = with_little_credit(with_ttl(memory()));
    world.log.free_memory = Some(0);
    world.subscribe(consumer(1), true, 0);
    world.publish_large(0..1);
    assert_eq!(world.get_one(), None);
    world.tick(NOW + TTL_MILLIS);
    world.log.free_memory = None;
    assert_eq!(world.read_numbers(1), [0]);
}

#[test]
fn unsent_messages_return_unchanged() {
    let cancel = || ShardInput::Unsubscribe {
        queue: QUEUE,
        consumer: consumer(1),
    };
    let pause = || ShardInput::PauseConsumer {
        queue: QUEUE,
        consumer: consumer(1),
    };
    for no_ack in [false, true] {
        for input in [cancel(), pause(), detach(1)] {
            let mut world = with_assigned(quorum(), no_ack);
            world.settle(&[0], Settlement::Ack);
            world.handle(input);
            assert_eq!((world.ready(), world.unacked()), (2, 0));
            world.subscribe(consumer(2), true, 0);
            let deliveries = world.read_all(2).into_iter();
            let seen = deliveries.map(|it| (number_of(&it), it.redelivered, it.delivery_count));
            assert_eq!(seen.collect::<Vec<_>>(), [(1, false, 0), (2, false, 0)]);
        }
    }
}

#[test]
fn other_consumers_do_not_get_an_expired_message_that_was_assigned() {
    let mut world = with_assigned(memory(), true);
    world.tick(NOW + TTL_MILLIS);
    world.subscribe(consumer(2), true, 0);
    world.handle(detach(1));
    assert_eq!(world.read_numbers(2), [0; 0]);
    assert_eq!(world.shard.totals().messages.total(), 0);
}

#[test]
fn message_without_acknowledgement_stays_in_the_log_until_it_is_sent() {
    let mut world = with_assigned(logged(), true);
    assert_eq!(world.ready_after_restarts(), [2, 2]);
    world.read_all(1);
    assert_eq!(world.ready_after_restarts(), [0, 0]);
}

#[test]
fn drain_waits_for_assigned_messages() {
    let mut world = with_assigned(memory(), true);
    assert_eq!(drain::drain(&mut world, 1, true), 2);
    world.publish_large(3..4);
    assert_eq!(world.read_numbers(1), [1, 2]);
    assert_eq!(drain::drain(&mut world, 1, true), 0);
}

#[test]
fn new_ordering_key_waits_for_assigned_messages() {
    let mut world = with_assigned(memory(), false);
    world.settle(&[0], Settlement::Ack);
    world.handle(create_queue(ordered(with_ttl(memory()))));
    world.publish_large(3..4);
    assert_eq!(world.read_numbers(1), [1, 2]);
    world.settle(&[1, 2], Settlement::Ack);
    assert_eq!(world.read_numbers(1), [3]);
}

#[test]
fn assigned_messages_can_be_claimed_when_they_are_sent() {
    let mut world = with_little_credit(with_ttl(logged()));
    world.join_claimant(1, 50);
    world.publish_large(0..50);
    world.tick(NOW + TTL_MILLIS);
    let sequences = world.read_all(1).into_iter().map(|it| it.sequence);
    assert!(sequences.eq((0..50).map(Some)));
}

#[test]
fn consumer_gets_the_assigned_message_behind_a_corrupt_one() {
    for no_ack in [false, true] {
        let mut world = with_assigned(logged(), no_ack);
        // The alarm empties the cache, which has an intact copy.
        world.shard.set_memory_alarm(true);
        world.log.corrupt("#1  ");
        assert_eq!(world.read_numbers(1), [2]);
        world.settle(&[0, 2], Settlement::Ack);
        assert_eq!((world.corrupt, world.unacked()), (1, 0));
    }
}

#[test]
fn assigned_messages_are_read_ahead() {
    let mut world = with_little_credit(with_ttl(quorum()));
    world.subscribe(consumer(1), true, 0);
    world.publish_large(0..1);
    world.publish_bodies(&["small"; 250]);
    world.tick(NOW + TTL_MILLIS);
    world.take_sent(1);
    world.shard.set_memory_alarm(true);
    world.log.cached = Some([].into());
    world.return_credit(1);
    let (delivered, loads) = world.run_disk();
    assert_eq!(delivered.len(), 250);
    assert!(loads < 10, "{loads}");
}

#[derive(Debug, Clone)]
enum Step {
    /// Publishes a message with this TTL.
    Publish(Option<u64>),
    Wait(u64),
    /// The client reads one delivery.
    Read,
    /// The client reads one delivery, and acknowledges its oldest one.
    Ack,
}

#[derive(Debug)]
struct Case {
    settings: QueueSettings,
    no_ack: bool,
    prefetch_count: u32,
    steps: Vec<Step>,
}

impl Case {
    /// Returns the messages that the consumer gets, and the number of those that remain in the queue.
    fn observe(&self, body_len: usize) -> (Vec<u64>, u64) {
        let mut world = with_little_credit(self.settings.clone());
        world.subscribe(consumer(1), self.no_ack, self.prefetch_count);
        let mut received = Vec::new();
        let mut acknowledged = 0;
        for (number, step) in (0..).zip(&self.steps) {
            match *step {
                Step::Publish(ttl) => {
                    let attributes = ttl.map_or_else(no_attributes, with_expiration);
                    world.publish_with(&[(&large(number)[..body_len], attributes)]);
                }
                Step::Wait(millis) => world.tick(world.shard.now_ms + millis),
                Step::Read => world.return_credit(1),
                Step::Ack => {
                    world.return_credit(1);
                    received.extend(world.take_sent(1));
                    if let Some(delivery) = received.get(acknowledged) {
                        world.settle_position(delivery.position, Settlement::Ack);
                        acknowledged += 1;
                    }
                }
            }
        }
        received.extend(world.read_all(1));
        let numbers = received.iter().map(number_of).collect();
        (numbers, world.shard.totals().messages.total())
    }
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => option::of(0..20_u64).prop_map(Step::Publish),
        2 => (0..10_u64).prop_map(Step::Wait),
        1 => Just(Step::Read),
        3 => Just(Step::Ack),
    ]
}

prop_compose! {
    fn case()(
        settings in select(vec![memory(), logged(), quorum()]),
        max_length in option::of(0..10_u64),
        overflow in select(vec![Overflow::DropHead, Overflow::RejectPublish]),
        single_active_consumer in any::<bool>(),
        no_ack in any::<bool>(),
        prefetch_count in 0..8_u32,
        steps in vec_of(step(), 0..80),
    ) -> Case {
        let settings = QueueSettings { max_length, overflow, single_active_consumer, ..settings };
        Case { settings, no_ack, prefetch_count, steps }
    }
}

proptest! {
    #[test]
    fn delivery_credit_does_not_change_which_messages_a_consumer_gets(case in case()) {
        prop_assert_eq!(case.observe(DELIVERY_CREDIT_MIN_BYTES as usize), case.observe(8));
    }
}
