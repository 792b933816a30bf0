//! Queues: deletion, expiry, and changes of their settings.

use super::*;

fn logged_queue_with(features: QueueSettings) -> World {
    World::with(QueueSettings {
        logged: true,
        ..features
    })
}

#[test]
fn auto_delete_queue_is_unused_after_its_last_consumer() {
    let mut world = World::with_queue(false, true);
    world.handle(ShardInput::Detach {
        connection: ConnectionId(5),
        queue: Some(QUEUE),
    });
    assert_eq!(world.unused, []);
    world.subscribe(consumer(1), true, 0);
    world.subscribe(consumer(2), true, 0);
    leave(&mut world, 1);
    assert_eq!(world.unused, []);
    leave(&mut world, 2);
    assert_eq!(world.unused, [QUEUE]);
}

#[test]
fn delete_checks_if_unused_and_if_empty_and_cancels_consumers() {
    let mut world = World::with_queue(false, false);
    let delete = |unused, empty, request| {
        delete_queue(
            DeleteConditions {
                unused,
                empty,
                ..DeleteConditions::default()
            },
            request,
        )
    };
    world.subscribe(consumer(1), false, 1);
    world.handle(ShardInput::Publish(publish(&["held", "ready"], false)));
    world.handle(delete(true, false, 1));
    world.handle(delete(false, true, 2));
    world.handle(delete(false, false, 3));
    assert_eq!(
        world.deleted,
        [
            (1, Err(DeleteError::InUse)),
            (2, Err(DeleteError::NotEmpty)),
            (3, Ok(1))
        ]
    );
    assert!(
        world
            .events
            .contains(&(ConnectionId(1), Event::ConsumerCancelled(consumer(1))))
    );
}

#[test]
fn queue_that_is_deleted_without_messages_refuses_a_late_publish() {
    for (no_messages, is_copy, expected) in [
        (true, false, true),
        (true, true, false),
        (false, false, false),
    ] {
        let mut world = logged_queue_with(QueueSettings::default());
        let conditions = DeleteConditions {
            no_messages,
            ..DeleteConditions::default()
        };
        world.handle(delete_queue(conditions, 1));
        let mut batch = publish(&["late"], true);
        if is_copy {
            batch.copies = [QUEUE].into();
        }
        world.handle(ShardInput::Publish(batch));
        world.commit();
        let is_refused = matches!(world.events[..], [(_, Event::Refused { .. })]);
        assert_eq!(is_refused, expected, "{:?}", world.events);
    }
}

#[test]
fn delete_if_no_messages_counts_unacknowledged_messages() {
    let mut world = World::with_queue(false, false);
    world.subscribe(consumer(1), false, 1);
    world.handle(ShardInput::Publish(publish(&["held"], false)));
    let no_messages = DeleteConditions {
        no_messages: true,
        ..DeleteConditions::default()
    };
    world.handle(delete_queue(no_messages, 1));
    world.settle(&[0], Settlement::Ack);
    world.handle(delete_queue(no_messages, 2));
    assert_eq!(world.deleted, [(1, Err(DeleteError::NotEmpty)), (2, Ok(0))]);
}

#[test]
fn purge_deletes_ready_messages_and_keeps_unacknowledged_ones() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["held", "b", "c"], true)));
    world.subscribe(consumer(1), false, 1);
    world.events.clear();
    world.handle(ShardInput::Purge {
        queue: QUEUE,
        connection: ConnectionId(3),
    });
    world.commit();
    assert_eq!(world.events, [(ConnectionId(3), Event::Purged(2))]);
    assert_eq!(world.restarted().drain(), [("held".into(), true)]);
}

#[test]
fn deleted_queue_stays_deleted_after_a_restart() {
    let mut world = World::with_queue(true, false);
    world.handle(ShardInput::Publish(publish(&["a"], true)));
    world.handle(delete_queue(DeleteConditions::default(), 1));
    world.commit();
    assert_eq!(world.deleted, [(1, Ok(1))]);
    assert_eq!(world.restarted().shard.queue_ids().count(), 0);
}

#[test]
fn unused_queue_is_reported_once_when_it_expires() {
    let mut world = logged_queue_with(QueueSettings {
        expires: Some(1_000),
        ..QueueSettings::default()
    });
    assert_eq!(world.shard.next_deadline(), Some(NOW + 1_000));
    world.tick(NOW + 999);
    assert_eq!(world.unused, []);
    world.tick(NOW + 1_000);
    assert_eq!(
        (&world.unused[..], world.shard.next_deadline()),
        (&[QUEUE][..], None)
    );
    world.tick(NOW + 5_000);
    assert_eq!(world.unused, [QUEUE]);
}

#[test]
fn dead_letter_restarts_the_expiry_time_of_a_retry_queue_only() {
    for (dead_lettering, expires_at) in [
        (DeadLettering::AtMostOnce, NOW + 1_600),
        (DeadLettering::None, NOW + 1_000),
    ] {
        let mut world = logged_queue_with(QueueSettings {
            expires: Some(1_000),
            dead_lettering,
            ..QueueSettings::default()
        });
        world.tick(NOW + 600);
        let dead_letter = Attributes {
            dead_letter: true,
            ..Attributes::default()
        };
        world.publish_with(&[("a", dead_letter)]);
        world.tick(expires_at - 1);
        assert_eq!(world.unused, []);
        world.tick(expires_at);
        assert_eq!(world.unused, [QUEUE]);
    }
}

#[test]
fn change_of_another_setting_restarts_the_expiry_time() {
    let with_limit = |max_length| QueueSettings {
        logged: true,
        expires: Some(1_000),
        max_length,
        ..QueueSettings::default()
    };
    let mut world = logged_queue_with(with_limit(None));
    world.tick(NOW + 900);
    world.handle(create_queue(with_limit(Some(10))));
    world.commit();
    assert_eq!(world.shard.next_deadline(), Some(NOW + 1_900));
}

#[test]
fn get_declare_and_last_unsubscribe_restart_the_expiry_time() {
    let mut world = logged_queue_with(QueueSettings {
        expires: Some(1_000),
        ..QueueSettings::default()
    });
    world.tick(NOW + 900);
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder: consumer(1),
        no_ack: true,
    });
    world.commit();
    assert_eq!(world.shard.next_deadline(), Some(NOW + 1_900));
    world.tick(NOW + 1_800);
    world.handle(ShardInput::Count {
        queue: QUEUE,
        connection: ConnectionId(1),
    });
    assert_eq!(world.shard.next_deadline(), Some(NOW + 2_800));
    for ends in [
        ShardInput::Unsubscribe {
            queue: QUEUE,
            consumer: consumer(1),
        },
        detach(1),
    ] {
        world.subscribe(consumer(1), true, 0);
        assert_eq!(
            world.shard.next_deadline(),
            None,
            "a queue with a consumer does not expire"
        );
        let now = NOW + 10_000 * (1 + world.log.record_count() as u64);
        world.tick(now);
        world.handle(ends);
        assert_eq!(world.shard.next_deadline(), Some(now + 1_000));
    }
    assert_eq!(world.unused, []);
}

#[test]
fn queue_used_after_its_expiry_report_is_not_deleted() {
    let mut world = logged_queue_with(QueueSettings {
        expires: Some(1_000),
        ..QueueSettings::default()
    });
    let still_unused = DeleteConditions {
        still_unused: true,
        ..DeleteConditions::default()
    };
    world.handle(delete_queue(still_unused, 1));
    world.tick(NOW + 1_000);
    world.handle(ShardInput::Count {
        queue: QUEUE,
        connection: ConnectionId(1),
    });
    world.handle(delete_queue(still_unused, 2));
    assert_eq!(
        world.deleted,
        [(1, Err(DeleteError::InUse)), (2, Err(DeleteError::InUse))]
    );
    world.tick(NOW + 2_000);
    world.handle(delete_queue(still_unused, 3));
    assert_eq!(
        (world.deleted[2], world.shard.next_deadline()),
        ((3, Ok(0)), None)
    );
    assert_eq!(world.unused, [QUEUE, QUEUE]);
}

#[test]
fn restart_restarts_the_expiry_time() {
    let world = logged_queue_with(QueueSettings {
        expires: Some(1_000),
        ..QueueSettings::default()
    });
    let mut second = world.restarted();
    assert_eq!(
        second.shard.next_deadline(),
        None,
        "the clock is not set yet"
    );
    second.tick(NOW + 50_000);
    assert_eq!(
        (&second.unused[..], second.shard.next_deadline()),
        (&[][..], Some(NOW + 51_000))
    );
}

#[test]
fn settings_and_their_changes_survive_a_restart() {
    let expires = |millis| QueueSettings {
        logged: true,
        expires: Some(millis),
        ..QueueSettings::default()
    };
    let mut world = World::with(expires(1_000));
    let settings = |world: &World| QueueSettings::clone(&world.shard.queues[&QUEUE].settings);
    assert_eq!(settings(&world.restarted()), expires(1_000));
    world.handle(ShardInput::Publish(publish(&["a"], true)));
    for millis in [2_000, 3_000, 2_000, 3_000] {
        world.handle(create_queue(expires(millis)));
    }
    assert_eq!(
        settings(&world),
        expires(1_000),
        "the change waits for the log, like the publish before it"
    );
    world.commit();
    assert_eq!(settings(&world), expires(3_000));
    assert_eq!(settings(&world.restarted()), expires(3_000));
    let before = world.log.record_count();
    world.handle(create_queue(expires(3_000)));
    world.commit();
    assert_eq!(
        world.log.record_count(),
        before,
        "unchanged settings are not logged"
    );
    let plain = QueueSettings {
        logged: true,
        ..QueueSettings::default()
    };
    world.handle(create_queue(plain.clone()));
    world.commit();
    assert_eq!(
        (settings(&world.restarted()), world.shard.next_deadline()),
        (plain, None)
    );
}

#[test]
fn settings_change_follows_earlier_publishes() {
    let mut world = logged_queue_with(QueueSettings::default());
    world.handle(ShardInput::Publish(publish(&["a"], true)));
    let settings = QueueSettings {
        logged: true,
        expires: Some(7),
        ..QueueSettings::default()
    };
    world.handle(create_queue(settings.clone()));
    assert!(world.shard.has_urgent());
    world.commit();
    let back = Shard::restore(&world.shard.snapshot().encode()).expect("the encoding is valid");
    assert_eq!(*back.queues[&QUEUE].settings, settings);
}

#[test]
fn quorum_queue_does_not_expire_while_a_client_holds_a_message() {
    let mut world = World::with(QueueSettings {
        expires: Some(100),
        ..quorum()
    });
    world.publish_bodies(&["long job", "next job"]);
    let (_, _, position) = world.get_one().expect("a message is ready");
    world.tick(NOW + 1_000);
    world.settle_position(position, Settlement::Ack);
    world.tick(NOW + 1_099);
    assert_eq!(world.unused, []);
    world.tick(NOW + 1_100);
    assert_eq!(world.unused, [QUEUE]);
}

#[test]
fn quorum_queue_with_an_unacknowledged_message_is_not_empty() {
    let mut world = World::with(quorum());
    world.publish_bodies(&["job"]);
    world.get_one();
    let empty = DeleteConditions {
        empty: true,
        ..DeleteConditions::default()
    };
    world.handle(delete_queue(empty, 1));
    assert_eq!(world.deleted, [(1, Err(DeleteError::NotEmpty))]);
}
