//! Repeated publishes of a publisher that numbers them.

use warren_model::command::PublishNumber;

use super::*;
use crate::limits::REPLAYED_DUPLICATES;

fn numbered(number: u64) -> Attributes<'static> {
    Attributes {
        number: Some(PublishNumber {
            publisher: 7,
            number,
        }),
        ..Attributes::default()
    }
}

fn full_queue(deduplication: Option<Deduplication>) -> QueueSettings {
    QueueSettings {
        max_length: Some(1),
        overflow: Overflow::RejectPublish,
        deduplication,
        ..logged()
    }
}

#[test]
fn repeated_publish_is_confirmed_and_not_enqueued() {
    for settings in [logged(), memory(), quorum()] {
        let mut world = World::with(settings);
        world.publish_with(&[("a", numbered(3))]);
        world.publish_with(&[("a", numbered(3)), ("b", numbered(4))]);
        assert_eq!(world.take_confirms(), [(false, 1, 1), (false, 1, 2)]);
        assert_eq!(world.drain_bodies(), ["a", "b"]);
    }
}

#[test]
fn repeated_publish_is_detected_after_a_restart() {
    let mut world = World::with(logged());
    world.publish_with(&[("a", numbered(1)), ("b", numbered(2))]);
    for mut world in world.after_restarts() {
        world.publish_with(&[("b", numbered(2)), ("c", numbered(3))]);
        assert_eq!(world.take_confirms(), [(false, 1, 2)]);
        assert_eq!(world.drain_bodies(), ["a", "b", "c"]);
    }
}

#[test]
fn repeated_publish_to_a_stream_is_stored_once() {
    let mut world = World::with(QueueSettings {
        kind: QueueKind::Stream,
        ..logged()
    });
    world.publish_with(&[("a", numbered(1))]);
    for mut world in world.after_restarts() {
        world.publish_with(&[("a", numbered(1)), ("b", numbered(2))]);
        assert_eq!(world.ready(), 2);
    }
}

#[test]
fn publish_that_missed_a_replaced_queue_is_rejected_again() {
    let mut world = World::with(logged());
    let conditions = DeleteConditions {
        no_messages: true,
        ..DeleteConditions::default()
    };
    world.handle(delete_queue(conditions, 1));
    world.commit();
    let publish_is_rejected = |world: &mut World| {
        let batch = batch(&[QUEUE], &[("late", numbered(1))], true);
        world.handle(ShardInput::Publish(batch));
        world.commit();
        assert_eq!(world.take_confirms(), [(true, 1, 1)]);
    };
    publish_is_rejected(&mut world);
    publish_is_rejected(&mut world);
    publish_is_rejected(&mut world.restarted());
}

#[test]
fn rejected_publish_is_rejected_again_after_a_restart() {
    let keys = Deduplication {
        cache_size: 10,
        cache_millis: None,
    };
    for deduplication in [None, Some(keys)] {
        let mut world = World::with(full_queue(deduplication));
        let with_key = |number: u64| Attributes {
            deduplication: Some(number.into()),
            ..numbered(number)
        };
        let messages = [("a", with_key(1)), ("b", with_key(2))];
        let answers = [(false, 1, 1), (true, 2, 1)];
        world.publish_with(&messages);
        assert_eq!(world.take_confirms(), answers);
        for mut world in world.after_restarts() {
            assert_eq!(world.drain_bodies(), ["a"]);
            world.publish_with(&messages);
            assert_eq!(world.take_confirms(), answers);
            assert_eq!(world.ready(), 0);
        }
    }
}

/// Returns the answers to repeated duplicates after a restart. The log ends before their answers.
fn answers_to_duplicates(count: usize, is_first_rejected: bool) -> Vec<(bool, u64, u64)> {
    let mut world = World::with(full_queue(Some(Deduplication {
        cache_size: 10,
        cache_millis: None,
    })));
    if is_first_rejected {
        world.publish_bodies(&["fills the queue"]);
    }
    let message = |number| {
        let attributes = Attributes {
            deduplication: Some(1),
            ..numbered(number)
        };
        ("a", attributes)
    };
    let duplicates: Vec<_> = (2..2 + count as u64).map(message).collect();
    let mut entries = Vec::new();
    for messages in [&[message(1)][..], &duplicates] {
        world.handle(ShardInput::Publish(batch(&[QUEUE], messages, true)));
        let entry = world.shard.take_entry(0).expect("messages wait");
        entries.push(world.log.append(&entry));
    }
    let mut out = ShardOutput::default();
    world.shard.committed(entries[0], &mut world.log, &mut out);
    if let Some(rejection) = world.shard.take_entry(0) {
        world.log.append(&rejection);
    }
    let mut world = world.restarted();
    world.publish_with(&duplicates);
    world.take_confirms()
}

#[test]
fn duplicates_of_a_rejected_publish_are_rejected_after_a_restart() {
    for count in [1, 3 * REPLAYED_DUPLICATES] {
        let answers = answers_to_duplicates(count, true);
        assert_eq!(answers, [(true, 1, count as u64)]);
    }
}

#[test]
fn replay_remembers_a_limited_number_of_duplicates_and_rejects_earlier_ones() {
    let kept = REPLAYED_DUPLICATES as u64;
    let answers = answers_to_duplicates(REPLAYED_DUPLICATES + 5, false);
    assert_eq!(answers, [(true, 1, 5), (false, 6, kept)]);
}

#[test]
fn repeated_rejection_is_reported_after_the_commit_of_the_first() {
    let mut world = World::with(full_queue(None));
    let messages = [1, 2, 2].map(|number| ("a", numbered(number)));
    world.handle(ShardInput::Publish(batch(&[QUEUE], &messages, true)));
    assert!(world.commit_one());
    assert_eq!(world.take_confirms(), []);
    world.commit();
    assert_eq!(world.take_confirms(), [(false, 1, 1), (true, 2, 2)]);
}

#[test]
fn logged_and_transient_messages_have_separate_numbers() {
    let mut world = World::with(logged());
    let publish =
        |number, logged| ShardInput::Publish(batch(&[QUEUE], &[("a", numbered(number))], logged));
    world.handle(publish(2, true));
    world.commit();
    for _ in 0..2 {
        world.handle(publish(1, false));
    }
    assert_eq!(world.ready(), 2);
}

#[test]
fn transient_publish_does_not_wait_behind_one_to_a_deleted_queue() {
    let mut world = World::with(memory());
    let durable = QueueId(2);
    world.handle(ShardInput::Create {
        queue: durable,
        settings: logged(),
    });
    world.handle(ShardInput::Publish(batch(
        &[durable],
        &[("logged", numbered(1))],
        true,
    )));
    let deleted = QueueId(3);
    for (queues, number) in [(&[deleted, QUEUE][..], 2), (&[QUEUE][..], 3)] {
        let messages = [("a", numbered(number))];
        world.handle(ShardInput::Publish(batch(queues, &messages, false)));
    }
    assert_eq!(world.ready(), 2);
}

#[test]
fn numbers_are_forgotten_with_their_virtual_host() {
    let mut world = World::with(logged());
    let numbered = |vhost| Attributes {
        number: Some(PublishNumber {
            publisher: PublishNumber::publisher(vhost, 7),
            number: 1,
        }),
        ..Attributes::default()
    };
    world.publish_with(&[("a", numbered("ended")), ("b", numbered("other"))]);
    let vhost = "ended".into();
    world.handle(ShardInput::ForgetPublishers { vhost });
    world.commit();
    for mut world in world.after_restarts() {
        world.publish_with(&[("c", numbered("ended")), ("d", numbered("other"))]);
        assert_eq!(world.drain_bodies(), ["a", "b", "c"]);
    }
}

#[test]
fn compaction_does_not_repeat_publishes() {
    let mut world = World::with(logged());
    world.publish_with(&[("a", numbered(1)), ("b", numbered(2))]);
    let snapshot = world.shard.snapshot();
    let records = snapshot.live_records(&snapshot.live().into_keys().collect());
    let (at, payload) = world.log.compact(&records);
    let compacted = world.shard.apply_compaction(at, &payload);
    assert_eq!(compacted, Ok(()));
    assert_eq!(world.drain_bodies(), ["a", "b"]);
}
