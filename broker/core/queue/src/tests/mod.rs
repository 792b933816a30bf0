//! A queue in a shard without sockets, on a log in memory.

mod ack_timeout;
mod assignment;
mod claims;
mod compaction;
mod consumers;
mod contents;
mod corruption;
mod dead_letter_flush;
mod dead_letters;
mod deduplication;
mod delayed;
mod delivery;
mod delivery_limit;
mod discard;
mod drain;
mod duplicate_dead_letters;
mod fairness;
mod fairness_model;
mod flow_control;
mod head_timestamp;
mod lifecycle;
mod links;
mod log;
mod max_length;
mod memory_use;
mod message_ttl;
mod ordering;
mod ordering_changes;
mod ordering_dead_letters;
mod ordering_keys;
mod paging;
mod peek;
mod policy_changes;
mod priorities;
mod publish_once;
mod read_ahead;
mod statistics;
mod streams;
mod throttle;

use alloc::vec;
use alloc::vec::Vec;
use std::format;
use std::string::String;

use bytes::Bytes;
use warren_amqp::BasicProperties;
use warren_amqp::content::encode_header_payload;
use warren_model::command::{Attributes, Link, PublishHead, add_checksum};
use warren_model::{ChannelKey, ConnectionId, Location};

use super::*;
use crate::body_reader::BodyReader;
use crate::fake_log::FakeLog;

pub(super) const QUEUE: QueueId = QueueId(1);
/// Clock of the shard when a test starts, in milliseconds.
pub(super) const NOW: u64 = 1_000_000;

const PUBLISHER: ConnectionId = ConnectionId(9);

pub(super) fn logged() -> QueueSettings {
    QueueSettings {
        logged: true,
        ..QueueSettings::default()
    }
}

fn memory() -> QueueSettings {
    QueueSettings::default()
}

pub(super) fn quorum() -> QueueSettings {
    QueueSettings {
        kind: QueueKind::Quorum,
        ..logged()
    }
}

pub(super) fn delayed() -> QueueSettings {
    QueueSettings {
        kind: QueueKind::Delayed,
        ..logged()
    }
}

/// A publish to `queue` of a link to the message with this `body`, which the log has `stored`.
fn link(queue: QueueId, stored: Location, body: &str, attributes: Attributes<'_>) -> ShardInput {
    let link = Link {
        stored,
        body_len: body.len() as u32,
        attributes,
    };
    let mut commands = Vec::new();
    link.encode([queue].into_iter(), &mut commands);
    ShardInput::Publish(PublishBatch {
        logged: true,
        commands: Bytes::from(commands),
        linked: Vec::new(),
        queue_bytes: 0,
        count: 1,
        receipts: vec![],
        copies: Vec::new(),
    })
}

/// A publish of each message, with its attributes, to all of `queues`.
fn batch(queues: &[QueueId], messages: &[(&str, Attributes<'_>)], logged: bool) -> PublishBatch {
    let mut commands = Vec::new();
    for (body, attributes) in messages {
        let start = commands.len();
        PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 3,
            body_len: body.len() as u32,
            attributes: *attributes,
        }
        .encode(queues.iter().copied(), &mut commands);
        commands.extend_from_slice(b"HDR");
        commands.extend_from_slice(body.as_bytes());
        if logged {
            add_checksum(&mut commands, start);
        }
    }
    let len = messages.len() as u64;
    let receipts = vec![Receipt {
        connection: PUBLISHER,
        channel: 1,
        first: 1,
        len,
        index: 0,
        needs_queue: false,
    }];
    PublishBatch {
        logged,
        commands: Bytes::from(commands),
        linked: Vec::new(),
        queue_bytes: 0,
        count: len as u32,
        receipts,
        copies: Vec::new(),
    }
}

pub(super) fn consumer(connection: u64) -> ConsumerKey {
    ConsumerKey {
        connection: ConnectionId(connection),
        channel: 1,
        serial: 1,
    }
}

/// A publish of each body to [`QUEUE`], without attributes.
pub(super) fn publish(bodies: &[&str], logged: bool) -> PublishBatch {
    let mut commands = Vec::new();
    for body in bodies {
        let start = commands.len();
        PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 0,
            body_len: body.len() as u32,
            attributes: Attributes::default(),
        }
        .encode([QUEUE].into_iter(), &mut commands);
        commands.extend_from_slice(body.as_bytes());
        if logged {
            add_checksum(&mut commands, start);
        }
    }
    let receipts = vec![Receipt {
        connection: ConnectionId(9),
        channel: 1,
        first: 1,
        len: bodies.len() as u64,
        index: 0,
        needs_queue: false,
    }];
    PublishBatch {
        logged,
        commands: Bytes::from(commands),
        linked: Vec::new(),
        queue_bytes: 0,
        count: bodies.len() as u32,
        receipts,
        copies: Vec::new(),
    }
}

fn create_queue(settings: QueueSettings) -> ShardInput {
    ShardInput::Create {
        queue: QUEUE,
        settings,
    }
}

fn detach(connection: u64) -> ShardInput {
    ShardInput::Detach {
        connection: ConnectionId(connection),
        queue: None,
    }
}

fn delete_queue(conditions: DeleteConditions, request: u64) -> ShardInput {
    ShardInput::Delete {
        queue: QUEUE,
        conditions,
        request,
    }
}

/// A shard with one queue, its log, and the outputs that a test has not looked at yet.
pub(super) struct World {
    pub(super) shard: Shard,
    pub(super) log: FakeLog,
    pub(super) events: Vec<(ConnectionId, Event)>,
    pub(super) unused: Vec<QueueId>,
    pub(super) deleted: Vec<(u64, Deleted)>,
    flushed: Vec<(u64, Flushed)>,
    /// Number of messages that were corrupt in the log.
    pub(super) corrupt: usize,
}

impl World {
    pub(super) fn with_queue(logged: bool, auto_delete: bool) -> Self {
        Self::with(QueueSettings {
            logged,
            auto_delete,
            ..QueueSettings::default()
        })
    }

    pub(super) fn with(settings: QueueSettings) -> Self {
        let mut world = Self {
            shard: Shard::new(),
            log: FakeLog::default(),
            events: vec![],
            unused: vec![],
            deleted: vec![],
            flushed: vec![],
            corrupt: 0,
        };
        world.tick(NOW);
        world.handle(create_queue(settings));
        world.commit();
        world
    }

    /// Sets the clock.
    pub(super) fn tick(&mut self, now_ms: u64) {
        let mut out = ShardOutput::default();
        self.shard.tick(now_ms, &mut self.log, &mut out);
        self.collect(out);
    }

    pub(super) fn handle(&mut self, input: ShardInput) {
        let mut out = ShardOutput::default();
        self.shard.handle(input, &mut self.log, &mut out);
        self.collect(out);
    }

    /// Appends one entry to the log and commits it. Returns false if no command waits for the log.
    pub(super) fn commit_one(&mut self) -> bool {
        let Some(entry) = self.shard.take_entry(0) else {
            return false;
        };
        let at = self.log.append(&entry);
        let mut out = ShardOutput::default();
        self.shard.committed(at, &mut self.log, &mut out);
        self.collect(out);
        true
    }

    pub(super) fn commit(&mut self) {
        while self.commit_one() {}
    }

    pub(super) fn collect(&mut self, mut out: ShardOutput) {
        self.shard.assert_invariants();
        for (connection, events) in out.take_events() {
            self.events
                .extend(events.into_iter().map(|event| (connection, event)));
        }
        self.unused.append(&mut out.unused);
        self.deleted.append(&mut out.deleted);
        self.flushed.append(&mut out.flushed);
        self.corrupt += out.corrupt.len();
    }

    pub(super) fn subscribe(&mut self, key: ConsumerKey, no_ack: bool, prefetch_count: u32) {
        let subscription = Subscription {
            no_ack,
            prefetch_count,
            ..Subscription::default()
        };
        self.handle(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: key,
            subscription,
        });
        self.commit();
    }

    /// Settles messages of the default priority on the channels that hold them. `0` is the first published message.
    pub(super) fn settle(&mut self, positions: &[u64], settlement: Settlement) {
        let queue = self.shard.queues.get(&QUEUE);
        let level = queue.map_or(0, |queue| u64::from(queue.level(None)) << 56);
        for position in positions {
            self.settle_by(
                self.holder(level + position),
                &[level + position],
                settlement,
            );
        }
    }

    /// Settles messages on the channel `holder`, even if it does not hold them.
    pub(super) fn settle_by(
        &mut self,
        holder: ChannelKey,
        positions: &[u64],
        settlement: Settlement,
    ) {
        let ranges = positions
            .iter()
            .map(|first| PositionRange {
                first: *first,
                len: 1,
            })
            .collect();
        self.handle(ShardInput::Settle {
            queue: QUEUE,
            holder,
            ranges,
            settlement,
        });
    }

    /// The channel that holds the message at `position`, or a channel that does not exist.
    pub(super) fn holder(&self, position: u64) -> ChannelKey {
        let unknown = ChannelKey {
            connection: ConnectionId(u64::MAX),
            channel: 0,
        };
        let Some(queue) = self.shard.queues.get(&QUEUE) else {
            return unknown;
        };
        let range = PositionRange {
            first: position,
            len: 1,
        };
        if let Some(stream) = &queue.stream {
            return stream
                .readers
                .settled(range)
                .and_then(|(number, _)| queue.consumers.channel_of(number))
                .unwrap_or(unknown);
        }
        match queue.store.held_in(range).next().map(|held| held.holder) {
            None => unknown,
            Some(HELD_BY_ROUTER) => ChannelKey::NODE,
            Some(token) => queue.consumers.channel_of(token).unwrap_or(unknown),
        }
    }

    /// Deliveries since the last call: connection of the consumer, body, redelivered flag.
    pub(super) fn take_deliveries(&mut self) -> Vec<(u64, String, bool)> {
        let mut delivered = vec![];
        for (connection, event) in self.events.drain(..) {
            if let Event::Deliver(_, delivery) = event {
                let body = String::from_utf8_lossy(delivery.message.body()).into_owned();
                delivered.push((connection.0, body, delivery.redelivered));
            }
        }
        delivered
    }

    /// The shard after a restart that replays the whole log.
    pub(super) fn restarted(&self) -> Self {
        let mut shard = Shard::new();
        for (at, entry) in self.log.payloads() {
            shard
                .replay(at, entry)
                .expect("own entries can be replayed");
        }
        shard.become_leader();
        Self {
            shard,
            log: self.log.clone(),
            events: vec![],
            unused: vec![],
            deleted: vec![],
            flushed: vec![],
            corrupt: 0,
        }
    }

    /// The shard after a restart from a snapshot of its current state.
    pub(super) fn restored(&self) -> Self {
        let mut world = self.restarted();
        world.shard =
            Shard::restore(&self.shard.snapshot().encode()).expect("the encoding is valid");
        world.shard.become_leader();
        world
    }

    /// Delivers all ready messages to a new consumer: body and redelivered flag.
    pub(super) fn drain(&mut self) -> Vec<(String, bool)> {
        self.subscribe(consumer(77), true, 0);
        self.take_deliveries()
            .into_iter()
            .map(|(_, body, redelivered)| (body, redelivered))
            .collect()
    }

    /// Publishes through the log if the queue is logged, and commits.
    pub(super) fn publish_with(&mut self, messages: &[(&str, Attributes<'_>)]) {
        let logged = self.shard.queues[&QUEUE].settings.logged;
        self.handle(ShardInput::Publish(batch(&[QUEUE], messages, logged)));
        self.commit();
    }

    /// Publishes a message with a content header, and commits. Its routing key is the first byte of `body`.
    fn publish_properties(&mut self, properties: &BasicProperties<'_>, body: &str, logged: bool) {
        let mut header = Vec::new();
        encode_header_payload(body.len() as u64, properties, &mut header);
        let mut commands = Vec::new();
        PublishHead {
            exchange_len: 0,
            routing_key_len: 1,
            header_len: header.len() as u32,
            body_len: body.len() as u32,
            attributes: Attributes {
                priority: properties.priority,
                ..Attributes::default()
            },
        }
        .encode([QUEUE].into_iter(), &mut commands);
        commands.extend_from_slice(&body.as_bytes()[..1]);
        commands.extend_from_slice(&header);
        commands.extend_from_slice(body.as_bytes());
        if logged {
            add_checksum(&mut commands, 0);
        }
        self.handle(ShardInput::Publish(PublishBatch {
            logged,
            commands: Bytes::from(commands),
            linked: Vec::new(),
            queue_bytes: 0,
            count: 1,
            receipts: vec![],
            copies: Vec::new(),
        }));
        self.commit();
    }

    pub(super) fn publish_bodies(&mut self, bodies: &[&str]) {
        let messages: Vec<_> = bodies
            .iter()
            .map(|body| (*body, Attributes::default()))
            .collect();
        self.publish_with(&messages);
    }

    /// Dead letters that went to the router since the last call: reason, body, position.
    pub(super) fn take_dead_letters(&mut self) -> Vec<(DeadLetterReason, String, u64)> {
        let mut dead_letters = vec![];
        self.events.retain(|(to, event)| {
            if let Event::DeadLetter(letter) = event {
                assert_eq!((*to, letter.queue), (ConnectionId::NODE, QUEUE));
                let body = String::from_utf8_lossy(letter.message.body()).into_owned();
                dead_letters.push((letter.reason, body, letter.position));
                return false;
            }
            true
        });
        dead_letters
    }

    /// Answers to the publisher since the last call: rejected, first sequence number, count.
    pub(super) fn take_confirms(&mut self) -> Vec<(bool, u64, u64)> {
        let answer = |(_, event): (ConnectionId, Event)| match event {
            Event::Confirmed { first, len, .. } => Some((false, first, len)),
            Event::Refused { first, len, .. } => Some((true, first, len)),
            _ => None,
        };
        self.events.drain(..).filter_map(answer).collect()
    }

    pub(super) fn settle_position(&mut self, position: u64, settlement: Settlement) {
        self.settle_by(self.holder(position), &[position], settlement);
    }

    /// Gets the next message with `basic.get`: body, delivery count, position.
    pub(super) fn get_one(&mut self) -> Option<(String, u32, u64)> {
        self.events.clear();
        self.handle(ShardInput::Get {
            queue: QUEUE,
            holder: consumer(3),
            no_ack: false,
        });
        self.commit();
        self.events.drain(..).find_map(|(_, event)| match event {
            Event::Got(Some(GotMessage { delivery, .. })) => {
                let body = String::from_utf8_lossy(delivery.message.body()).into_owned();
                Some((body, delivery.delivery_count, delivery.position))
            }
            _ => None,
        })
    }

    pub(super) fn drain_bodies(&mut self) -> Vec<String> {
        self.drain().into_iter().map(|(body, _)| body).collect()
    }

    pub(super) fn ready(&self) -> u64 {
        self.shard.totals().messages.ready
    }

    /// The shard after a restart, from the log and from a snapshot.
    pub(super) fn after_restarts(&self) -> [Self; 2] {
        [self.restarted(), self.restored()]
    }

    /// The numbers of ready messages after these restarts.
    fn ready_after_restarts(&self) -> [u64; 2] {
        self.after_restarts().map(|world| world.ready())
    }
}

pub(super) fn with_expiration(millis: u64) -> Attributes<'static> {
    Attributes {
        expiration: Some(millis),
        ..Attributes::default()
    }
}

fn with_priority(priority: u8) -> Attributes<'static> {
    Attributes {
        priority: Some(priority),
        ..Attributes::default()
    }
}

pub(super) fn no_attributes() -> Attributes<'static> {
    Attributes::default()
}

pub(super) fn with_delay(millis: u64) -> Attributes<'static> {
    Attributes {
        delay: Some(millis),
        ..Attributes::default()
    }
}

fn with_deduplication_key(key: u128) -> Attributes<'static> {
    Attributes {
        deduplication: Some(key),
        ..Attributes::default()
    }
}

/// A transient queue: inputs take effect without a commit.
fn queue_with(settings: QueueSettings) -> World {
    let mut world = World::with_queue(false, false);
    world.handle(create_queue(settings));
    world
}

fn single_active(kind: QueueKind) -> World {
    queue_with(QueueSettings {
        kind,
        single_active_consumer: true,
        ..QueueSettings::default()
    })
}

/// Subscribes `connection` with manual acknowledgement.
fn join(world: &mut World, connection: u64, priority: i32, prefetch_count: u32) {
    let subscription = Subscription {
        priority,
        prefetch_count,
        ..Subscription::default()
    };
    world.handle(ShardInput::Subscribe {
        queue: QUEUE,
        consumer: consumer(connection),
        subscription,
    });
}

/// Cancels the consumer that [`join`] added.
fn leave(world: &mut World, connection: u64) {
    world.handle(ShardInput::Unsubscribe {
        queue: QUEUE,
        consumer: consumer(connection),
    });
}

/// Publishes one message and returns the connection that received it, or 0.
fn publish_and_find_consumer(world: &mut World) -> u64 {
    world.handle(ShardInput::Publish(publish(&["one"], false)));
    world
        .take_deliveries()
        .first()
        .map_or(0, |(connection, ..)| *connection)
}

fn publish_and_find_consumers(world: &mut World, count: usize) -> Vec<u64> {
    (0..count)
        .map(|_| publish_and_find_consumer(world))
        .collect()
}
