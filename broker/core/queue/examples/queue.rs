//! Measures a shard without log and sockets: `cargo run --release -p warren-queue --example queue`.
//!
//! The example prints the CPU time for each message in the fastest round, which other programs
//! disturbed least. It does not include the encoding of publishes, which is the session's work.

#![expect(clippy::print_stdout, reason = "a measurement is for reading")]

use std::hint::black_box;

use bytes::Bytes;
use warren_model::command::{Attributes, PublishHead};
use warren_model::{ConnectionId, ConsumerKey, Location, Message, QueueId};
use warren_queue::{
    BodyReader, Event, PositionRange, PublishBatch, QueueSettings, Receipt, Settlement, Shard,
    ShardInput, ShardOutput, Subscription,
};

const QUEUE: QueueId = QueueId(7);
const PUBLISHER: ConnectionId = ConnectionId(1);
const CONSUMER: ConsumerKey = ConsumerKey {
    connection: ConnectionId(2),
    channel: 1,
    serial: 1,
};
const BATCH: u32 = 200;
const BATCHES: usize = 5_000;
const BACKLOG: u64 = 1_000_000;
const ROUNDS: usize = 7;

fn main() {
    for body_len in [16, 1_024] {
        println!("{body_len} bytes");
        without_backlog(body_len, true, false);
        without_backlog(body_len, false, false);
        without_backlog(body_len, false, true);
        backlog(body_len);
    }
}

/// Measures a queue whose consumer acknowledges each batch immediately.
fn without_backlog(body_len: usize, logged: bool, no_ack: bool) {
    let kind = if logged { "logged" } else { "memory" };
    let name = format!("{kind}, {}", if no_ack { "no acks" } else { "acks" });
    let mut best = f64::INFINITY;
    for _ in 0..ROUNDS {
        let mut world = World::new(body_len, logged);
        world.subscribe(no_ack);
        let started = processor_nanos();
        for batch in 0..BATCHES {
            world.publish(batch);
            world.commit();
            world.take_deliveries(no_ack);
        }
        best = best.min(per_message(started, BATCHES as u64 * u64::from(BATCH)));
    }
    println!("  {name:<24} {best:7.1} ns");
}

/// Measures the steps of a backlog: publishes, a snapshot, its recovery, and deliveries.
fn backlog(body_len: usize) {
    let mut world = World::new(body_len, true);
    let before = resident_kib();
    let step = |name: &str, work: &mut dyn FnMut()| {
        let started = processor_nanos();
        work();
        println!(
            "  backlog: {name:<15} {:7.1} ns",
            per_message(started, BACKLOG)
        );
    };
    step("publish", &mut || {
        for batch in 0..BACKLOG as usize / BATCH as usize {
            world.publish(batch);
            world.commit();
        }
    });
    let resident = (resident_kib() - before) as f64 * 1024.0 / BACKLOG as f64;
    println!("  backlog: resident        {resident:7.1} bytes per message");
    let mut bytes = Vec::new();
    let mut snapshot = None;
    step("share", &mut || snapshot = Some(world.shard.snapshot()));
    let snapshot = snapshot.expect("a snapshot");
    step("encode", &mut || bytes = snapshot.encode());
    step("count live", &mut || drop(black_box(snapshot.live())));
    println!(
        "  backlog: snapshot        {:7.1} bytes per message",
        bytes.len() as f64 / BACKLOG as f64
    );
    step("restore", &mut || {
        drop(black_box(Shard::restore(&bytes).expect("a valid snapshot")))
    });
    world.subscribe(false);
    step("drain", &mut || {
        while world.shard.totals().messages.total() > 0 {
            world.take_deliveries(false);
            world.commit();
        }
    });
}

fn per_message(started: u64, messages: u64) -> f64 {
    (processor_nanos() - started) as f64 / messages as f64
}

/// Returns the CPU time of this thread in nanoseconds.
fn processor_nanos() -> u64 {
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    statistics
        .split_whitespace()
        .next()
        .and_then(|nanos| nanos.parse().ok())
        .unwrap_or(0)
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status
        .lines()
        .find(|line| line.starts_with("VmRSS:"))
        .unwrap_or_default();
    line.split_whitespace()
        .nth(1)
        .and_then(|kib| kib.parse().ok())
        .unwrap_or(0)
}

/// Returns the same message for each location.
struct OneMessage(Message);

impl BodyReader for OneMessage {
    fn read(&mut self, _: Location) -> Option<Message> {
        Some(self.0.clone())
    }
}

struct World {
    shard: Shard,
    /// Copies of one batch. With a single copy, the CPU's cache would always contain it.
    batches: Vec<Bytes>,
    logged: bool,
    bodies: OneMessage,
    output: ShardOutput,
    /// End of the simulated log.
    segment: u32,
    offset: u32,
    published: u64,
}

impl World {
    fn new(body_len: usize, logged: bool) -> Self {
        let mut publish = Vec::new();
        PublishHead {
            exchange_len: 0,
            routing_key_len: 5,
            header_len: 14,
            body_len: body_len as u32,
            attributes: Attributes::default(),
        }
        .encode([QUEUE].into_iter(), &mut publish);
        publish.extend_from_slice(b"queue, a header of");
        publish.resize(publish.len() + 1 + body_len, b'x');
        let commands = publish.repeat(BATCH as usize);
        let bodies =
            OneMessage(Message::from_publish(Bytes::from(publish)).expect("a valid publish"));
        let mut world = Self {
            shard: Shard::new(),
            batches: (0..64).map(|_| Bytes::from(commands.clone())).collect(),
            logged,
            bodies,
            output: ShardOutput::default(),
            segment: 0,
            offset: 0,
            published: 0,
        };
        world.put(ShardInput::Create {
            queue: QUEUE,
            settings: QueueSettings {
                logged,
                ..QueueSettings::default()
            },
        });
        world.commit();
        world
    }

    fn put(&mut self, input: ShardInput) {
        self.shard.handle(input, &mut self.bodies, &mut self.output);
    }

    fn publish(&mut self, batch: usize) {
        let commands = self.batches[batch % self.batches.len()].clone();
        let receipt = Receipt {
            connection: PUBLISHER,
            channel: 1,
            first: self.published + 1,
            len: BATCH.into(),
            index: 0,
            needs_queue: false,
        };
        self.published += u64::from(BATCH);
        let logged = self.logged;
        let receipts = vec![receipt];
        self.put(ShardInput::Publish(PublishBatch {
            logged,
            commands,
            linked: Vec::new(),
            queue_bytes: 0,
            count: BATCH,
            receipts,
            copies: Vec::new(),
        }));
    }

    fn commit(&mut self) {
        while let Some(entry) = self.shard.take_entry(0) {
            let len = entry.max_len() as u32;
            if self.offset > 64 << 20 {
                self.segment += 1;
                self.offset = 0;
            }
            let at = Location {
                segment: self.segment,
                offset: self.offset,
                len,
            };
            self.offset += len + 40;
            self.shard.committed(at, &mut self.bodies, &mut self.output);
        }
    }

    fn subscribe(&mut self, no_ack: bool) {
        let subscription = Subscription {
            no_ack,
            prefetch_count: 1_000,
            ..Subscription::default()
        };
        self.put(ShardInput::Subscribe {
            queue: QUEUE,
            consumer: CONSUMER,
            subscription,
        });
        self.commit();
    }

    /// Takes all deliveries, grants credit for more and acknowledges them.
    fn take_deliveries(&mut self, no_ack: bool) {
        let mut range = PositionRange { first: 0, len: 0 };
        let mut bytes = 0;
        for (_, events) in self.output.take_events() {
            for event in events {
                if let Event::Deliver(_, delivery) = event {
                    let first = if range.len == 0 {
                        delivery.position
                    } else {
                        range.first
                    };
                    range = PositionRange {
                        first,
                        len: range.len + 1,
                    };
                    bytes += black_box(delivery).message.size() as u64;
                }
            }
        }
        let messages = range.len as u32;
        self.put(ShardInput::GrantCredit {
            queue: QUEUE,
            consumer: CONSUMER,
            messages,
            bytes,
        });
        if !no_ack {
            self.put(ShardInput::Settle {
                queue: QUEUE,
                holder: CONSUMER.on_channel(),
                ranges: vec![range],
                settlement: Settlement::Ack,
            });
        }
    }
}
