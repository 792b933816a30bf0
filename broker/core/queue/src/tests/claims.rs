//! Claims after the loss of a connection or of the leader.

use alloc::boxed::Box;

use warren_amqp::CLAIM_IF_HELD;
use warren_model::ClaimToken;

use super::throttle::{limited, limited_per_key, max_unacked};
use super::*;
use crate::limits::{CLAIM_TIMEOUT_MILLIS, DISCONNECTED_CLAIMANTS};

/// Subscribes `connection` as a claimant whose token is this number, too.
fn request(connection: u64, prefetch_count: u32, claim: Option<Claim>) -> ShardInput {
    let subscription = Subscription {
        prefetch_count,
        ..Subscription::default()
    };
    ShardInput::Claimant(Box::new(ClaimantRequest {
        queue: QUEUE,
        holder: consumer(connection),
        token: ClaimToken(connection),
        claim,
        action: ClaimantAction::Subscribe(subscription),
    }))
}

fn disconnect(connection: u64) -> ShardInput {
    ShardInput::Disconnect {
        connection: ConnectionId(connection),
        queue: Some(QUEUE),
    }
}

/// A queue whose claimant 1 holds the first of these messages.
fn with_job(settings: QueueSettings, bodies: &[&str]) -> World {
    let mut world = World::with(settings);
    world.publish_bodies(bodies);
    world.join_claimant(1, 1);
    assert_eq!(world.take_bodies(), [bodies[0]]);
    world
}

/// The next leader, from the log and from a snapshot.
fn next_leaders(world: &World) -> [World; 2] {
    world.after_restarts().map(|mut world| {
        world.tick(NOW);
        world.commit();
        world
    })
}

impl World {
    pub(super) fn join_claimant(&mut self, connection: u64, prefetch_count: u32) {
        self.handle(request(connection, prefetch_count, None));
        self.commit();
    }

    /// Subscribes `connection` with a prefetch limit of 1 and a claim. Returns whether it has got each message.
    fn claim(&mut self, connection: u64, token: u64, sequences: &[u64]) -> Vec<bool> {
        let claim = Claim {
            token: ClaimToken(token),
            sequences: sequences.into(),
        };
        self.handle(request(connection, 1, Some(claim)));
        self.commit();
        let answer = self.events.iter().rev().find_map(|(_, event)| match event {
            Event::Claimed(_, answer) => Some(answer),
            _ => None,
        });
        let positions = &answer.expect("a claim has an answer").positions;
        positions.iter().map(Option::is_some).collect()
    }

    fn take_bodies(&mut self) -> Vec<String> {
        let deliveries = self.take_deliveries().into_iter();
        deliveries.map(|(_, body, _)| body).collect()
    }
}

#[test]
fn claimed_message_is_not_delivered_again_and_counts_for_the_prefetch_limit() {
    for mut world in next_leaders(&with_job(logged(), &["a", "b"])) {
        assert_eq!(world.claim(2, 1, &[0]), [true]);
        assert_eq!(world.take_bodies(), [""; 0]);
        world.settle(&[0], Settlement::Ack);
        assert_eq!(world.take_bodies(), ["b"]);
    }
}

#[test]
fn claim_survives_a_leader_that_fails_while_it_answers() {
    for is_answered in [false, true] {
        let [mut second, _] = next_leaders(&with_job(logged(), &["a", "b"]));
        let claim = Claim {
            token: ClaimToken(1),
            sequences: [0].into(),
        };
        second.handle(request(2, 1, Some(claim)));
        second.commit_one();
        for mut third in next_leaders(&second) {
            let token = if is_answered { 2 } else { 1 };
            assert_eq!(third.claim(3, token, &[0]), [true]);
            third.settle(&[0], Settlement::Ack);
            assert_eq!(third.take_bodies(), ["b"], "no claimant is missing");
        }
    }
}

#[test]
fn repeated_claim_of_an_idle_consumer_frees_the_messages_of_its_first_attempt() {
    let mut first = World::with(logged());
    first.join_claimant(1, 1);
    first.handle(disconnect(1));
    // The client receives neither the token 2 nor the message.
    first.claim(2, 1, &[]);
    first.publish_bodies(&["a", "b"]);
    assert_eq!(first.take_bodies(), ["a"]);
    let [restarted, restored] = next_leaders(&first);
    first.handle(disconnect(2));
    for mut world in [first, restarted, restored] {
        assert_eq!(world.claim(3, 1, &[0]), [false]);
        assert_eq!(world.take_bodies(), ["a"]);
    }
}

#[test]
fn claim_with_the_token_0_does_not_corruption_the_snapshot() {
    let mut before = World::with(logged());
    before.claim(1, 0, &[]);
    before.publish_bodies(&["a"]);
    for mut world in next_leaders(&before) {
        assert_eq!(world.claim(2, 1, &[0]), [true]);
    }
}

#[test]
fn later_messages_do_not_wait_for_a_missing_claimant() {
    let mut bodies = ["backlog"; 1_000];
    bodies[0] = "job";
    let mut before = World::with(logged());
    before.publish_bodies(&bodies);
    before.join_claimant(1, 1);
    for mut world in next_leaders(&before) {
        world.publish_bodies(&["new"]);
        let early = world.drain_bodies();
        assert!(early.len() > 980 && early.contains(&"new".into()));
        assert!(!early.contains(&"job".into()));
        world.tick(NOW + CLAIM_TIMEOUT_MILLIS);
        let late = world.take_deliveries();
        assert_eq!(late[0], (77, "job".into(), true));
        assert_eq!(early.len() + late.len(), 1_001);
    }
}

#[test]
fn queue_holds_nothing_back_after_its_claimants_have_left() {
    let mut world = with_job(logged(), &["a", "b"]);
    world.handle(detach(1));
    world.commit();
    for mut world in next_leaders(&world) {
        assert_eq!(world.drain_bodies(), ["a", "b"]);
    }
}

#[test]
fn claimant_gets_no_message_that_the_next_leader_would_not_hold_back() {
    let mut world = World::with(logged());
    world.join_claimant(1, 0);
    world.handle(ShardInput::Publish(publish(&["m"; 100], true)));
    world.commit_one();
    let delivered = world.take_bodies().len() as u64;
    assert!((1..100).contains(&delivered), "{delivered}");
    let mut next = world.restarted();
    let sequences: Vec<u64> = (0..delivered).collect();
    assert!(!next.claim(2, 1, &sequences).contains(&false));
    world.commit();
    assert_eq!(world.take_bodies().len() as u64, 100 - delivered);
}

#[test]
fn messages_of_a_failed_connection_wait_for_their_claim() {
    let mut world = with_job(quorum(), &["a"]);
    world.subscribe(consumer(5), false, 0);
    world.handle(disconnect(1));
    world.tick(NOW + CLAIM_TIMEOUT_MILLIS - 1);
    assert_eq!(world.claim(2, 1, &[0]), [true]);
    world.tick(NOW + 2 * CLAIM_TIMEOUT_MILLIS);
    assert_eq!(world.take_bodies(), [""; 0]);
}

#[test]
fn late_claim_takes_no_message_from_another_consumer() {
    let mut disconnected = with_job(logged(), &["a"]);
    let [restarted, restored] = next_leaders(&disconnected);
    disconnected.handle(disconnect(1));
    for mut world in [disconnected, restarted, restored] {
        world.subscribe(consumer(5), false, 0);
        world.tick(NOW + CLAIM_TIMEOUT_MILLIS);
        assert_eq!(world.take_deliveries(), [(5, "a".into(), true)]);
        assert_eq!(world.claim(2, 1, &[0]), [false]);
        assert_eq!(world.holder(0), consumer(5).on_channel());
    }
}

#[test]
fn conditional_claim_is_granted_only_if_the_queue_knows_the_holder() {
    let mut world = with_job(quorum(), &["a"]);
    for mut next in next_leaders(&world) {
        assert_eq!(next.claim(2, 1, &[CLAIM_IF_HELD]), [false]);
        assert_eq!(next.take_bodies(), ["a"]);
    }
    world.handle(disconnect(1));
    assert_eq!(world.claim(2, 1, &[CLAIM_IF_HELD]), [true]);
}

#[test]
fn conditional_claim_leaves_a_requeued_message_to_its_next_consumer() {
    let mut world = with_job(quorum(), &["a", "b"]);
    world.handle(ShardInput::PauseConsumer {
        queue: QUEUE,
        consumer: consumer(1),
    });
    world.settle(&[0], Settlement::Requeue);
    world.join_claimant(5, 1);
    assert_eq!(world.take_bodies(), ["a"]);
    for mut next in next_leaders(&world) {
        assert_eq!(next.claim(2, 1, &[CLAIM_IF_HELD]), [false]);
        assert_eq!(next.claim(6, 5, &[0]), [true]);
    }
}

#[test]
fn claim_gets_only_the_messages_of_its_token() {
    let mut world = with_job(logged(), &["a", "b", "c"]);
    world.join_claimant(5, 1);
    assert_eq!(
        world.claim(2, 1, &[0, 1, 2, 0]),
        [true, false, false, false]
    );
    assert_eq!(world.claim(3, 99, &[1]), [false]);
    assert_eq!(world.holder(1), consumer(5).on_channel());
}

#[test]
fn claim_after_a_restore_gets_no_message_that_has_its_number_by_chance() {
    let mut backup = with_job(logged(), &["a"]).restarted();
    backup.tick(NOW);
    // The claimant had got another message 1 after the backup.
    backup.publish_bodies(&["other"]);
    for mut world in next_leaders(&backup) {
        assert_eq!(world.claim(2, 1, &[0, 1]), [true, false]);
    }
}

#[test]
fn message_that_is_held_back_neither_expires_nor_displaces_others() {
    let settings = QueueSettings {
        message_ttl: Some(1_000),
        max_length: Some(1),
        ..logged()
    };
    for mut world in next_leaders(&with_job(settings, &["a"])) {
        world.tick(NOW + 2_000);
        world.publish_bodies(&["b"]);
        assert_eq!(world.claim(2, 1, &[0]), [true]);
        assert_eq!(world.drain_bodies(), ["b"]);
    }
}

#[test]
fn purge_includes_the_messages_that_are_held_back() {
    let [mut world, _] = next_leaders(&with_job(logged(), &["a", "b"]));
    world.handle(ShardInput::Purge {
        queue: QUEUE,
        connection: ConnectionId(5),
    });
    assert_eq!(world.ready(), 0);
    assert_eq!(world.claim(2, 1, &[0]), [false]);
}

fn ordered(bodies: &[&str]) -> World {
    let mut world = World::with(QueueSettings {
        ordering_key: Some(KeySource::ROUTING_KEY),
        ..logged()
    });
    for body in bodies {
        world.publish_properties(&BasicProperties::default(), body, true);
    }
    world
}

#[test]
fn claimed_message_keeps_its_ordering_key() {
    let mut before = ordered(&["a1", "a2", "b1"]);
    before.join_claimant(1, 1);
    for mut world in next_leaders(&before) {
        world.subscribe(consumer(5), false, 0);
        assert_eq!(world.take_bodies(), [""; 0], "any key may be busy");
        assert_eq!(world.claim(2, 1, &[0]), [true]);
        assert_eq!(world.take_bodies(), ["b1"]);
        world.settle(&[0], Settlement::Ack);
        assert_eq!(world.take_bodies(), ["a2"]);
    }
}

#[test]
fn resumed_messages_count_towards_the_limits() {
    for settings in [limited(max_unacked(1)), limited_per_key(max_unacked(1))] {
        // The backlog reaches beyond the resume window.
        let before = with_job(settings, &["job"; 100]);
        for mut world in next_leaders(&before) {
            world.subscribe(consumer(5), false, 0);
            assert_eq!(world.take_bodies(), [""; 0]);
            assert_eq!(world.claim(2, 1, &[0]), [true]);
            assert_eq!(world.take_bodies(), [""; 0]);
            world.settle(&[0], Settlement::Ack);
            assert_eq!(world.take_bodies(), ["job"]);
        }
    }
}

#[test]
fn ordered_message_can_be_resumed_before_the_backfill_reaches_it() {
    let mut before = with_job(logged(), &["1", "2"]);
    let settings = ordering::ordered(logged());
    ordering::configure(&mut before, settings);
    let mut world = before.restarted();
    world.log.cached = Some(alloc::collections::BTreeSet::new());
    world.tick(NOW);
    assert_eq!(world.key_statistics().unindexed, 2);
    assert_eq!(world.claim(2, 1, &[0]), [true]);
}

#[test]
fn message_behind_a_lost_acknowledgement_cannot_be_claimed() {
    let mut before = ordered(&["a1", "a2", "a3"]);
    before.subscribe(consumer(5), false, 1);
    before.join_claimant(1, 1);
    leave(&mut before, 5);
    before.settle(&[0], Settlement::Ack);
    assert_eq!(before.take_bodies(), ["a1", "a2"]);
    let mut world = before.restarted();
    assert_eq!(world.claim(2, 1, &[1]), [false]);
    world.subscribe(consumer(6), false, 0);
    for (position, body) in [(0, "a1"), (1, "a2"), (2, "a3")] {
        assert_eq!(world.take_bodies(), [body]);
        world.settle(&[position], Settlement::Ack);
    }
}

#[test]
fn polling_claimant_keeps_its_claim_when_it_skips_a_busy_key() {
    let mut world = ordered(&["a1", "a2", "b1"]);
    world.subscribe(consumer(5), false, 1);
    world.handle(ShardInput::Claimant(Box::new(ClaimantRequest {
        queue: QUEUE,
        holder: consumer(1),
        token: ClaimToken(1),
        claim: None,
        action: ClaimantAction::Get,
    })));
    world.commit();
    assert_eq!(world.restarted().claim(2, 1, &[2]), [true]);
}

#[test]
fn burst_for_a_free_claimant_is_neither_cut_nor_expired() {
    let limited = QueueSettings {
        max_length: Some(10),
        ..logged()
    };
    let immediate = QueueSettings {
        message_ttl: Some(0),
        ..logged()
    };
    for settings in [limited, immediate] {
        let mut world = World::with(settings);
        world.join_claimant(1, 0);
        world.handle(ShardInput::Publish(publish(&["m"; 50], true)));
        world.commit();
        assert_eq!(world.take_bodies().len(), 50);
    }
}

#[test]
fn delayed_claim_of_an_abandoned_connection_takes_nothing_from_the_next_one() {
    let mut world = with_job(logged(), &["a"]);
    assert_eq!(world.claim(3, 1, &[0]), [true]);
    assert_eq!(world.claim(2, 1, &[0]), [false]);
    assert_eq!(world.holder(0), consumer(3).on_channel());
}

#[test]
fn single_active_consumer_stays_active_with_its_claim() {
    let settings = QueueSettings {
        single_active_consumer: true,
        ..logged()
    };
    for mut world in next_leaders(&with_job(settings, &["a", "b"])) {
        world.subscribe(consumer(5), false, 0);
        world.publish_bodies(&["c"]);
        assert_eq!(world.claim(2, 1, &[0]), [true]);
        world.settle(&[0], Settlement::Ack);
        assert_eq!(world.take_deliveries(), [(2, "b".into(), true)]);
    }
}

#[test]
fn shard_keeps_the_messages_of_a_limited_number_of_failed_connections() {
    let mut world = World::with(logged());
    world.publish_bodies(&["m"; DISCONNECTED_CLAIMANTS + 1]);
    for connection in 100..=100 + DISCONNECTED_CLAIMANTS as u64 {
        world.join_claimant(connection, 1);
        world.handle(disconnect(connection));
        world.commit();
    }
    assert_eq!(world.ready(), 1);
}

/// Queues that wait for claimant 1: one after its connection has failed, and two after a failover.
fn with_absent_claimant(settings: QueueSettings) -> [World; 3] {
    let mut world = with_job(settings, &["a"]);
    let [from_log, from_snapshot] = next_leaders(&world);
    world.handle(disconnect(1));
    [world, from_log, from_snapshot]
}

#[test]
fn stall_does_not_count_towards_the_claim_timeout() {
    const STALL: u64 = 60_000;
    let timeout = NOW + STALL + CLAIM_TIMEOUT_MILLIS;
    for (now, is_kept) in [(timeout - 1, true), (timeout, false)] {
        for mut world in with_absent_claimant(logged()) {
            world.shard.postpone_client_timeouts(STALL);
            world.tick(now);
            assert_eq!(world.claim(2, 1, &[0]), [is_kept]);
        }
    }
}

#[test]
fn queue_expiry_starts_after_the_wait_for_claims_and_pauses_in_a_stall() {
    let settings = QueueSettings {
        expires: Some(1_000),
        ..logged()
    };
    let timeout = NOW + CLAIM_TIMEOUT_MILLIS;
    for mut world in with_absent_claimant(settings) {
        world.tick(timeout - 1);
        world.tick(timeout);
        world.shard.postpone_client_timeouts(5_000);
        world.tick(timeout + 5_999);
        assert_eq!(world.unused, []);
        world.tick(timeout + 6_000);
        assert_eq!(world.unused, [QUEUE]);
    }
}

#[test]
fn running_job_cannot_be_discarded_before_its_claimant_resumes() {
    for mut world in next_leaders(&with_job(logged(), &["a"])) {
        let ids = world.ids_of(&["a"]);
        assert_eq!(world.discard(&ids), ids);
        assert_eq!(world.claim(2, 1, &[0]), [true]);
    }
}
