//! Connections that are drained.

use alloc::sync::Arc;
use std::sync::LazyLock;

use super::*;

/// The scope of a drain with one queue.
#[derive(Debug)]
struct Only(QueueId);

impl DrainScope for Only {
    fn contains(&self, queue: QueueId) -> bool {
        self.0 == queue
    }
}

fn only(queue: QueueId) -> Arc<dyn DrainScope> {
    Arc::new(Only(queue))
}

pub(super) fn drain(world: &mut World, connection: u64, drained: bool) -> u64 {
    static SCOPE: LazyLock<Arc<dyn DrainScope>> = LazyLock::new(|| only(QUEUE));
    drain_in(world, connection, &SCOPE, drained)
}

fn drain_in(world: &mut World, connection: u64, scope: &Arc<dyn DrainScope>, drained: bool) -> u64 {
    let mut out = ShardOutput::default();
    let connections = [ConnectionId(connection)];
    let held = world
        .shard
        .drain(&connections, scope, drained, &mut world.log, &mut out);
    world.collect(out);
    held
}

#[test]
fn drain_neither_stops_nor_counts_other_queues() {
    let mut world = queue_with(QueueSettings::default());
    let other = only(QueueId(2));
    drain_in(&mut world, 1, &other, true);
    join(&mut world, 1, 0, 5);
    assert_eq!(publish_and_find_consumer(&mut world), 1);
    assert_eq!(drain_in(&mut world, 1, &other, true), 0);
    assert_eq!(publish_and_find_consumer(&mut world), 1);
}

#[test]
fn client_is_not_idle_while_the_queue_waits_for_a_claim() {
    let mut world = World::with(logged());
    world.publish_bodies(&["job"]);
    world.join_claimant(1, 1);
    let mut world = world.restarted();
    world.tick(NOW);
    assert_eq!(world.shard.absent_claimants(&Only(QUEUE), |_| true), 1);
    world.tick(NOW + limits::CLAIM_TIMEOUT_MILLIS);
    assert_eq!(world.shard.absent_claimants(&Only(QUEUE), |_| true), 0);
}

#[test]
fn claimant_is_absent_before_the_shard_has_handled_the_end_of_its_connection() {
    let mut world = World::with(logged());
    world.publish_bodies(&["job"]);
    world.join_claimant(1, 1);
    let shard = &world.shard;
    assert_eq!(shard.absent_claimants(&Only(QUEUE), |_| true), 0);
    assert_eq!(shard.absent_claimants(&Only(QUEUE), |_| false), 1);
    assert_eq!(shard.absent_claimants(&Only(QueueId(2)), |_| false), 0);
}

#[test]
fn deliveries_resume_after_the_last_of_several_drains() {
    let mut world = queue_with(QueueSettings::default());
    join(&mut world, 1, 0, 5);
    let scopes = [only(QUEUE), only(QUEUE)];
    for scope in &scopes {
        drain_in(&mut world, 1, scope, true);
    }
    drain_in(&mut world, 1, &scopes[0], false);
    assert_eq!(publish_and_find_consumer(&mut world), 0);
    drain_in(&mut world, 1, &scopes[1], false);
    assert_eq!(world.take_deliveries()[0].0, 1);
}

#[test]
fn drained_connection_gets_no_messages_until_the_drain_ends() {
    let mut world = queue_with(QueueSettings::default());
    join(&mut world, 1, 0, 2);
    join(&mut world, 2, 0, 1);
    assert_eq!(publish_and_find_consumers(&mut world, 2), [1, 2]);
    assert_eq!(drain(&mut world, 1, true), 1);
    assert_eq!(
        publish_and_find_consumers(&mut world, 2),
        [0, 0],
        "the other consumer is at its prefetch limit"
    );
    world.settle(&[0], Settlement::Ack);
    assert_eq!(
        world.take_deliveries(),
        vec![],
        "an acknowledgement fetches no new message"
    );
    assert_eq!(
        drain(&mut world, 1, true),
        0,
        "repeating the drain returns the current count"
    );
    world.settle(&[1], Settlement::Ack);
    assert_eq!(world.take_deliveries()[0].0, 2);
    assert_eq!(
        drain(&mut world, 1, false),
        0,
        "the connection has no unacknowledged message"
    );
    assert_eq!(
        world.take_deliveries()[0].0,
        1,
        "ready messages are delivered immediately"
    );
}

#[test]
fn drain_applies_to_new_consumers_and_to_basic_get() {
    let mut world = queue_with(QueueSettings::default());
    assert_eq!(drain(&mut world, 1, true), 0);
    join(&mut world, 1, 0, 5);
    assert_eq!(publish_and_find_consumer(&mut world), 0);
    let holder = ConsumerKey {
        serial: 0,
        ..consumer(1)
    };
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder,
        no_ack: false,
    });
    assert_eq!(drain(&mut world, 1, true), 0);
    world.handle(detach(1));
    join(&mut world, 1, 0, 5);
    assert_eq!(
        world.take_deliveries()[0].0,
        1,
        "the drain ends with its connection"
    );
}

#[test]
fn drained_single_active_consumer_is_replaced_after_its_last_ack() {
    let mut world = single_active(QueueKind::Classic);
    for connection in 1..=3 {
        join(&mut world, connection, 0, 5);
    }
    assert_eq!(publish_and_find_consumers(&mut world, 2), [1, 1]);
    assert_eq!(drain(&mut world, 2, true), 0);
    assert_eq!(drain(&mut world, 1, true), 2);
    assert_eq!(
        publish_and_find_consumer(&mut world),
        0,
        "the active consumer still holds messages"
    );
    world.settle(&[0, 1], Settlement::Ack);
    assert_eq!(
        world.take_deliveries()[0].0,
        3,
        "the second consumer is drained"
    );
    drain(&mut world, 3, true);
    world.settle(&[2], Settlement::Ack);
    assert_eq!(
        publish_and_find_consumer(&mut world),
        0,
        "all consumers are drained"
    );
    drain(&mut world, 2, false);
    assert_eq!(world.take_deliveries()[0].0, 2);
}

#[test]
fn unacked_time_excludes_the_drain() {
    let mut world = queue_with(QueueSettings::default());
    join(&mut world, 1, 0, 1);
    drain(&mut world, 1, true);
    assert_eq!(publish_and_find_consumer(&mut world), 0);
    world.tick(NOW + 60_000);
    drain(&mut world, 1, false);
    world.tick(NOW + 60_100);
    let filter = QueueFilter::default();
    assert_eq!(world.shard.statistics(&filter)[0].unacked_message_ms, 100);
}

#[test]
fn message_of_basic_get_counts_for_its_connection_until_the_consumer_timeout() {
    let mut world = queue_with(QueueSettings {
        consumer_timeout: Some(1_000),
        ..QueueSettings::default()
    });
    world.tick(NOW);
    world.publish_bodies(&["job"]);
    let holder = ConsumerKey {
        serial: 0,
        ..consumer(1)
    };
    world.handle(ShardInput::Get {
        queue: QUEUE,
        holder,
        no_ack: false,
    });
    assert_eq!(drain(&mut world, 1, true), 1);
    let busy = statistics::statistics(&mut world);
    assert_eq!(busy.other_holders, [(holder.connection, 1)]);
    assert_eq!(busy.consumer_timeouts, 0);
    world.tick(NOW + 2_000);
    let timed_out = statistics::statistics(&mut world);
    assert_eq!(timed_out.other_holders, []);
    assert_eq!(timed_out.consumer_timeouts, 1);
}
