//! Messages that the log contains once for queues of several shards.

use warren_model::Location;
use warren_model::command::{ENTRY_HEADER_LEN, Entry, PendingLinks, SharedMessage};

use super::*;

const BODY: &str = "shared body";

/// Returns a shard with a queue, whose log has a message of another shard. Returns the location of that message, too.
fn with_stored_message(settings: QueueSettings) -> (World, Location) {
    let mut world = World::with(settings);
    let mut other = Shard::new();
    let stored = batch(&[], &[(BODY, no_attributes())], true);
    let len = stored.commands.len() as u32;
    let mut out = ShardOutput::default();
    other.handle(ShardInput::Publish(stored), &mut world.log, &mut out);
    let entry = other.take_entry(NOW).expect("it has the message");
    let at = world.log.append(&entry);
    let stored = at.part(ENTRY_HEADER_LEN as u32, len);
    (world, stored.expect("the message follows the header"))
}

fn publish_link(world: &mut World, stored: Location, attributes: Attributes<'_>) {
    world.handle(link(QUEUE, stored, BODY, attributes));
    world.commit();
}

#[test]
fn linked_message_is_delivered_in_order_also_after_restarts() {
    for settings in [logged(), quorum()] {
        let (mut world, stored) = with_stored_message(settings);
        world.publish_bodies(&["before"]);
        publish_link(&mut world, stored, no_attributes());
        world.publish_bodies(&["after"]);
        for mut world in world.after_restarts() {
            assert_eq!(world.drain_bodies(), ["before", BODY, "after"]);
        }
        assert_eq!(world.drain_bodies(), ["before", BODY, "after"]);
    }
}

#[test]
fn links_keep_the_stored_message_live_and_compaction_moves_it_once() {
    let (mut world, stored) = with_stored_message(logged());
    publish_link(&mut world, stored, no_attributes());
    publish_link(&mut world, stored, no_attributes());
    let snapshot = world.shard.snapshot();
    let len = u64::from(stored.len);
    assert!(snapshot.live().into_iter().eq([(stored.segment, len)]));

    let records = snapshot.live_records(&[stored.segment].into());
    let (at, payload) = world.log.compact(&records);
    assert_eq!(world.shard.apply_compaction(at, &payload), Ok(()));
    let live = world.shard.snapshot().live();
    assert!(live.into_iter().eq([(at.segment, len)]));
    assert_eq!(world.drain_bodies(), [BODY, BODY]);
}

#[test]
fn queue_applies_the_attributes_of_a_link_and_counts_its_body() {
    let (mut world, stored) = with_stored_message(QueueSettings {
        max_length_bytes: Some(2 * BODY.len() as u64),
        ..logged()
    });
    for millis in [100, 100, 200] {
        publish_link(&mut world, stored, with_expiration(millis));
    }
    assert_eq!(world.ready(), 2);
    world.tick(NOW + 100);
    assert_eq!(world.ready(), 1);
}

#[test]
fn link_to_a_corrupt_message_delivers_nothing() {
    let (mut world, stored) = with_stored_message(logged());
    publish_link(&mut world, stored, no_attributes());
    world.log.corrupt(BODY);
    assert!(world.drain_bodies().is_empty());
    assert_eq!(world.corrupt, 1);
}

fn shared_message() -> SharedMessage {
    let stored = batch(&[], &[(BODY, no_attributes())], true);
    SharedMessage::new(stored.commands).expect("it has no queues")
}

/// Returns a batch that adds `message` to [`QUEUE`].
fn link_to(message: &SharedMessage, logged: bool) -> ShardInput {
    let mut commands = Vec::new();
    message.encode_link(no_attributes(), [QUEUE].into_iter(), &mut commands);
    ShardInput::Publish(PublishBatch {
        logged,
        commands: Bytes::from(commands),
        linked: vec![message.clone()],
        queue_bytes: 0,
        count: 1,
        receipts: vec![],
        copies: Vec::new(),
    })
}

/// Returns an entry of another shard with a link to `message`.
fn entry_of_another_shard(message: &SharedMessage) -> Entry {
    let mut other = World::with(logged());
    other.handle(link_to(message, true));
    other.shard.take_entry(NOW).expect("it has the link")
}

#[test]
fn first_entry_that_the_log_accepts_stores_a_shared_message() {
    let message = shared_message();
    let taken_first = entry_of_another_shard(&message);
    let taken_second = entry_of_another_shard(&message);
    let with_message = taken_first.max_len();
    assert_eq!(taken_second.seal().len(), with_message);
    assert_eq!(taken_first.max_len(), with_message - message.size());
    assert_eq!(taken_first.seal().stored(), []);
}

#[test]
fn shared_message_is_logged_once_and_survives_restarts() {
    let mut world = World::with(logged());
    let message = shared_message();
    for body in ["first", "second"] {
        world.handle(link_to(&message, true));
        world.publish_bodies(&[body]);
    }
    let windows = world
        .log
        .payloads()
        .flat_map(|(_, payload)| payload.windows(BODY.len()));
    assert_eq!(
        windows.filter(|window| *window == BODY.as_bytes()).count(),
        1
    );
    let expected = [BODY, "first", BODY, "second"];
    for mut world in world.after_restarts() {
        assert_eq!(world.drain_bodies(), expected);
    }
    assert_eq!(world.drain_bodies(), expected);
    assert_eq!(world.log.reads(), 0, "the cache has the messages");
}

#[test]
fn transient_link_shares_the_buffer_and_does_not_depend_on_the_log() {
    let mut world = World::with(logged());
    let message = shared_message();
    world.log.append(&entry_of_another_shard(&message));
    world.log.corrupt(BODY);
    world.handle(link_to(&message, false));
    assert!(world.shard.snapshot().live().is_empty());
    assert_eq!(world.drain_bodies(), [BODY]);
}

#[test]
fn stored_message_is_live_until_the_last_shard_has_applied_its_link() {
    let mut world = World::with(logged());
    let message = shared_message();
    let mut pending = PendingLinks::default();
    let late = link_to(&message, true);
    let entry = entry_of_another_shard(&message).seal();
    pending.add(&entry);
    assert!(pending.live().is_empty(), "the log has not written it");
    entry.place(Location {
        segment: 7,
        offset: 100,
        len: entry.len() as u32,
    });
    let live = [(7, message.size() as u64)];
    drop((entry, message));
    assert!(pending.live().into_iter().eq(live));

    world.handle(late);
    assert!(pending.live().into_iter().eq(live));
    world.commit();
    assert!(pending.live().is_empty());
    assert!(world.shard.snapshot().live().into_iter().eq(live));
}
