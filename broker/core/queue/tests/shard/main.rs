//! Compares a shard with a simple model: lists of messages, and a log that may lose any part after
//! the last commit.
//!
//! Each step checks the order of messages, positions, redelivered flags, prefetch and confirms. No
//! message is delivered twice at the same time, or after its settlement. No message waits while a
//! consumer can take it.
//!
//! A restart must find exactly the logged messages without settlement, from the log alone or from a
//! snapshot and the later log. Compaction and segment deletion happen in between. The log fails the
//! test if the shard reads a deleted segment.
//!
//! A publisher numbers its publishes and repeats some of them. After a restart it repeats the
//! unconfirmed ones. Each message arrives once.
//!
//! The test prints its seed; `WARREN_SEED=<seed>` repeats the run.
//!
//! `keys`, `rules` and `streams` have models of other features. `process` contains the log, snapshots and restarts for all
//! of them.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "tests panic on surprises and print their seed"
)]

mod checks;
mod dice;
mod inputs;
mod keys;
mod memory_log;
mod process;
mod restart;
mod rules;
mod streams;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_model::command::{Attributes, PublishNumber};
use warren_model::{ChannelKey, ConnectionId, ConsumerKey, Location, QueueId};
use warren_queue::{
    Delivery, Event, GotMessage, PositionRange, PublishBatch, QueueSettings, Receipt, Settlement,
    ShardInput, ShardOutput, Snapshot, Subscription,
};

use dice::{Dice, config};
use memory_log::{Point, id};
use process::{Process, encode_publish};

/// The average number of steps in a run.
const STEPS: usize = 400;

/// The first two queues are logged.
const QUEUES: [u32; 4] = [1, 2, 3, 4];
const CONNECTIONS: u64 = 3;

fn is_logged(queue: u32) -> bool {
    queue <= 2
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Ready, or about to be.
    Waiting,
    Held {
        by: ConsumerKey,
        position: u64,
    },
    Done,
}

#[derive(Debug, Clone)]
struct Message {
    id: u64,
    logged: bool,
    state: State,
    /// Set if a consumer received the message.
    seen: bool,
    /// Set if the message is older than the last restart, and may be flagged without a delivery.
    old: bool,
}

#[derive(Debug, Clone, Copy)]
struct Consumer {
    queue: u32,
    no_ack: bool,
    prefetch_count: u32,
    /// Set after the shard confirmed the consumer.
    active: bool,
    cancelled: bool,
    sent: (u32, u64),
}

/// A publish that the publisher may repeat.
#[derive(Debug, Clone, Copy)]
struct Sent {
    /// Number of the publish and of its message.
    id: u64,
    logged_queues: bool,
    which: u8,
    persistent: bool,
}

/// Content of a log entry.
#[derive(Debug, Clone, Default)]
struct Entry {
    /// Queue and message.
    published: Vec<(u32, u64)>,
    settled: Vec<(u32, u64)>,
    /// Publishes that may be confirmed after the commit.
    numbers: Vec<u64>,
}

/// A snapshot that is not on disk, with the expected state.
struct PendingSnapshot {
    snapshot: Snapshot,
    point: Point,
    contents: BTreeSet<(u32, u64)>,
    live: BTreeMap<u32, u64>,
    /// Settlements that are not in the log yet.
    settled: Vec<(u32, u64)>,
}

struct World {
    process: Process<Entry>,
    queues: BTreeMap<u32, Vec<Message>>,
    consumers: BTreeMap<ConsumerKey, Consumer>,
    /// Pending gets by connection: the queue, and whether the message needs no acknowledgement.
    gets: BTreeMap<u64, (u32, bool)>,
    /// Pending purges by connection: the queue, and the number of messages published before.
    purges: BTreeMap<u64, (u32, usize)>,
    filling: Entry,
    durable_published: BTreeSet<(u32, u64)>,
    durable_settled: BTreeSet<(u32, u64)>,
    /// Unconfirmed publishes. The value is set if the publish may be confirmed.
    unconfirmed: BTreeMap<u64, bool>,
    last_number: u64,
    last_id: u64,
    /// All publishes in order.
    sent: Vec<Sent>,
    /// Highest numbers that the shard has received: of logged messages, of transient messages in
    /// logged queues, and of messages in transient queues.
    known: [u64; 3],
    last_serial: u32,
    /// Unset if an input may wait for the log.
    calm: bool,
    taken: Option<PendingSnapshot>,
    /// Takes snapshots only if the log is complete. A restart then equals a replay of the whole
    /// log.
    exact: bool,
}

/// A delivery in a batch of events.
struct Received {
    queue: u32,
    id: u64,
    position: u64,
    to: ConsumerKey,
    no_ack: bool,
    redelivered: bool,
}

impl World {
    fn new(exact: bool) -> Self {
        let mut world = Self {
            process: Process::default(),
            queues: QUEUES.map(|queue| (queue, Vec::new())).into(),
            consumers: BTreeMap::new(),
            gets: BTreeMap::new(),
            purges: BTreeMap::new(),
            filling: Entry::default(),
            durable_published: BTreeSet::new(),
            durable_settled: BTreeSet::new(),
            unconfirmed: BTreeMap::new(),
            last_number: 0,
            last_id: 0,
            sent: Vec::new(),
            known: [0; 3],
            last_serial: 0,
            calm: true,
            taken: None,
            exact,
        };
        world.create_queues();
        world.commit_all();
        world
    }

    fn create_queues(&mut self) {
        for queue in QUEUES {
            let settings = QueueSettings {
                logged: is_logged(queue),
                ..QueueSettings::default()
            };
            self.put(ShardInput::Create {
                queue: QueueId(queue),
                settings,
            });
        }
    }

    fn put(&mut self, input: ShardInput) {
        let output = self.process.handle(input);
        self.check_events(output, None);
    }

    fn step(&mut self, mut dice: Dice) {
        let connection = 1 + dice.below(CONNECTIONS);
        let queue = dice.pick(&QUEUES);
        let which = dice.roll() as usize;
        let is_rare = dice.once_in(4);
        match dice.below(96) {
            0..20 => {
                let queues = 1 + dice.below(3) as u8;
                let count = 1 + dice.below(3) as u8;
                self.publish(dice.once_in(2), queues, !is_rare, count);
            }
            20..23 => self.repeat(dice.below(10) as usize),
            23..29 => self.subscribe(connection, queue, is_rare, dice.below(4) as u32),
            29..33 => self.cancel(which),
            33..53 => self.settle(which, 1 + dice.below(4) as usize, is_rare),
            53..59 => self.get(connection, queue, dice.once_in(2)),
            59 => self.purge(connection, queue),
            60 => self.detach_after_commit(connection, dice.once_in(2)),
            61 => self.detach(connection, dice.once_in(2)),
            62..65 => self.grant(which),
            65..75 => _ = self.take_entry(),
            75..85 => _ = self.commit(),
            85..89 => self.commit_all(),
            89..92 => self.take_snapshot(),
            92..95 => self.write_snapshot(),
            _ => self.crash(which, dice.below(20) as usize),
        }
        self.check_prefetch();
    }

    /// Restarts once more and delivers all remaining messages.
    fn finish(&mut self) {
        self.commit_all();
        self.crash(0, 0);
        QUEUES
            .iter()
            .for_each(|queue| self.subscribe(1, *queue, true, 0));
        self.commit_all();
        let left = self
            .queues
            .values()
            .flatten()
            .find(|message| message.state != State::Done);
        assert!(left.is_none(), "never delivered: {left:?}");
    }
}

fn pick<T: Copy>(from: &[T], which: usize) -> T {
    from[which % from.len()]
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn shard_matches_a_model_of_lists(
        exact in any::<bool>(),
        steps in vec(any::<u64>().no_shrink(), 1..2 * STEPS),
    ) {
        let mut world = World::new(exact);
        steps.into_iter().for_each(|seed| world.step(Dice(seed)));
        world.finish();
    }
}
