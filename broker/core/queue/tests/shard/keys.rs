//! A full queue with deduplication and several entries in flight. Confirms and rejections must hold
//! after a restart, and a replay must restore the same state. In half of the runs, the publisher
//! numbers its publishes and repeats some of them. It must get the same answers.
//!
//! `WARREN_SEED=<seed> cargo test -p warren-queue --test shard keys` repeats the run.

use std::collections::{BTreeMap, BTreeSet};

use warren_model::command::{Attributes, PublishNumber};
use warren_model::{ConnectionId, ConsumerKey, QueueId};
use warren_queue::{
    Deduplication, Event, GotMessage, Overflow, PublishBatch, QueueKind, QueueSettings, Receipt,
    Shard, ShardInput, ShardOutput,
};

use crate::dice::{Dice, seed};
use crate::memory_log::{Checkpoint, id};
use crate::process::{Process, encode_publish};

/// 400 runs of 300 steps.
const RUNS: u64 = 400;
const STEPS: usize = 300;
const QUEUE: QueueId = QueueId(1);
const KEYS: u64 = 4;
/// Maximum number of entries in flight.
const WINDOW: usize = 4;

struct World {
    dice: Dice,
    settings: QueueSettings,
    /// Keeps all keys, so that the queue accepts exactly one logged message per key.
    is_strict: bool,
    process: Process<()>,
    /// Number of entries before the last restart.
    entries_before: usize,
    /// The newest snapshot and the one of the last restart.
    snapshot: Option<Checkpoint>,
    first_snapshot: Option<Checkpoint>,
    now: u64,
    last_id: u64,
    keys: BTreeMap<u64, u64>,
    logged: BTreeSet<u64>,
    /// The publisher numbers its publishes.
    is_numbered: bool,
    /// Answers to publishers.
    confirmed: BTreeSet<u64>,
    refused: BTreeSet<u64>,
    got: BTreeSet<u64>,
    /// The part of `got` since the last restart.
    got_now: BTreeSet<u64>,
    seen: BTreeSet<&'static str>,
}

impl World {
    fn new(mut dice: Dice) -> Self {
        let is_strict = dice.once_in(2);
        let cache_size = if is_strict {
            1_000
        } else {
            1 + dice.below(3) as u32
        };
        let cache_millis = dice.maybe(40).filter(|_| !is_strict);
        let kind = dice.pick(&[QueueKind::Classic, QueueKind::Quorum]);
        let settings = QueueSettings {
            logged: true,
            kind,
            max_length: Some(1 + dice.below(2)),
            overflow: Overflow::RejectPublish,
            deduplication: Some(Deduplication {
                cache_size,
                cache_millis,
            }),
            ..QueueSettings::default()
        };
        let is_numbered = dice.once_in(2);
        let mut world = Self {
            dice,
            is_numbered,
            settings,
            is_strict,
            process: Process::default(),
            entries_before: 0,
            snapshot: None,
            first_snapshot: None,
            now: 1_000,
            last_id: 0,
            keys: BTreeMap::new(),
            logged: BTreeSet::new(),
            confirmed: BTreeSet::new(),
            refused: BTreeSet::new(),
            got: BTreeSet::new(),
            got_now: BTreeSet::new(),
            seen: BTreeSet::new(),
        };
        world.begin();
        world
    }

    fn begin(&mut self) {
        self.now += 1;
        self.process.tick(self.now);
        self.put(ShardInput::Create {
            queue: QUEUE,
            settings: self.settings.clone(),
        });
    }

    fn put(&mut self, input: ShardInput) {
        let output = self.process.handle(input);
        self.hear(output);
    }

    fn step(&mut self) {
        match self.dice.below(20) {
            0..8 => self.publish(),
            8..11 => self.take_entry(),
            11..15 => self.commit(),
            15..17 => self.get(),
            17 if self.is_numbered && self.dice.once_in(2) => self.repeat(5),
            17 => self.now += self.dice.below(20),
            18 => self.snapshot = Some(self.process.checkpoint()),
            _ if self.dice.once_in(4) => self.crash(),
            _ => self.compare(),
        }
    }

    fn publish(&mut self) {
        let logged = !self.dice.once_in(4);
        let first = self.last_id + 1;
        self.last_id += 1 + self.dice.below(2);
        for id in first..=self.last_id {
            let key = self.dice.maybe(KEYS);
            self.keys.extend(key.map(|key| (id, key)));
            self.logged.extend(logged.then_some(id));
        }
        self.send(first, self.last_id);
    }

    /// Repeats the last `count` publishes.
    fn repeat(&mut self, count: u64) {
        self.seen.insert("repeated");
        for id in self.last_id.saturating_sub(count) + 1..=self.last_id {
            self.send(id, id);
        }
    }

    /// Sends publishes in one batch. Either all of them are logged or none.
    fn send(&mut self, first: u64, last: u64) {
        let mut commands = Vec::new();
        for id in first..=last {
            let number = PublishNumber {
                publisher: 1,
                number: id,
            };
            let attributes = Attributes {
                deduplication: self.keys.get(&id).map(|key| u128::from(*key)),
                number: self.is_numbered.then_some(number),
                ..Attributes::default()
            };
            encode_publish(id, [QUEUE].into_iter(), attributes, &mut commands);
        }
        let len = last + 1 - first;
        let receipts = vec![Receipt {
            connection: ConnectionId(1),
            channel: 1,
            first,
            len,
            index: 0,
            needs_queue: false,
        }];
        self.put(ShardInput::Publish(PublishBatch {
            logged: self.logged.contains(&first),
            commands: commands.into(),
            linked: Vec::new(),
            queue_bytes: 0,
            count: len as u32,
            receipts,
            copies: Vec::new(),
        }));
    }

    /// Gets a message, in most cases without acknowledgement.
    fn get(&mut self) {
        let holder = ConsumerKey {
            connection: ConnectionId(2),
            channel: 1,
            serial: 0,
        };
        let no_ack = !self.dice.once_in(8);
        self.put(ShardInput::Get {
            queue: QUEUE,
            holder,
            no_ack,
        });
    }

    fn take_entry(&mut self) {
        if self.process.in_flight.len() < WINDOW {
            self.process.take_entry(self.now, &mut ());
        }
    }

    fn commit(&mut self) {
        if let Some((at, ())) = self.process.write() {
            let output = self.process.committed(at);
            self.hear(output);
        }
    }

    fn drain(&mut self) {
        while !self.process.shard.is_flushed() || !self.process.in_flight.is_empty() {
            self.take_entry();
            self.commit();
        }
    }

    fn hear(&mut self, mut output: ShardOutput) {
        for event in output
            .take_events()
            .into_iter()
            .flat_map(|(_, events)| events)
        {
            match event {
                Event::Confirmed { first, len, .. } => self.confirmed.extend(first..first + len),
                Event::Refused { first, len, .. } => {
                    self.seen.insert("refused");
                    self.refused.extend(first..first + len);
                }
                Event::Got(Some(GotMessage { delivery, .. })) => {
                    let id = id(&delivery.message);
                    assert!(self.got_now.insert(id), "message {id} is delivered twice");
                    self.got.insert(id);
                }
                _ => {}
            }
        }
        let answers = self.confirmed.intersection(&self.refused);
        let changed: Vec<_> = answers.filter(|id| self.logged.contains(id)).collect();
        assert!(changed.is_empty(), "confirmed and rejected: {changed:?}");
    }

    /// Commits all entries and compares the shard with a replay.
    fn compare(&mut self) {
        self.drain();
        let entries = self.process.log.end().entries;
        if entries > self.entries_before {
            self.seen.insert("compared");
            // Remove transient messages.
            let live = Shard::restore(&self.process.shard.snapshot().encode())
                .expect("it was encoded")
                .snapshot()
                .encode();
            for checkpoint in [&self.first_snapshot, &self.snapshot] {
                let found = self.process.recovered(checkpoint.as_ref(), 0);
                assert_eq!(found.snapshot().encode(), live, "{entries} entries");
            }
        }
    }

    /// Kills the process and loses some entries in flight.
    fn crash(&mut self) {
        for _ in 0..self.dice.below(self.process.in_flight.len() as u64 + 1) {
            self.process.write();
        }
        if self.dice.once_in(2) {
            self.first_snapshot.clone_from(&self.snapshot);
        } else {
            self.snapshot.clone_from(&self.first_snapshot);
        }
        self.process.log.checkpoint.clone_from(&self.snapshot);
        self.process.restart(0);
        self.process.shard.become_leader();
        self.entries_before = self.process.log.end().entries;
        self.got_now.clear();
        self.begin();
        self.check();
        self.repeat_unanswered();
    }

    /// Repeats all publishes since the first logged one without an answer.
    fn repeat_unanswered(&mut self) {
        let is_unanswered = |id: &&u64| !self.confirmed.contains(id) && !self.refused.contains(id);
        let first = self.logged.iter().find(is_unanswered).copied();
        if let Some(first) = first.filter(|_| self.is_numbered) {
            self.repeat(self.last_id + 1 - first);
        }
    }

    /// Compares the answers to publishers with the messages in the queue.
    fn check(&mut self) {
        let there = self.there();
        let alive: Vec<_> = there.intersection(&self.refused).collect();
        assert!(
            alive.is_empty(),
            "refused, and there all the same: {alive:?}"
        );
        if !self.is_strict {
            return;
        }
        let taken: BTreeSet<u64> = there
            .union(&self.got)
            .filter(|id| self.logged.contains(id))
            .copied()
            .collect();
        let confirmed = self
            .keys
            .iter()
            .filter(|(id, _)| self.logged.contains(id) && self.confirmed.contains(id));
        for (id, key) in confirmed {
            let same: Vec<u64> = taken
                .iter()
                .copied()
                .filter(|other| self.keys.get(other) == Some(key))
                .collect();
            assert_eq!(
                same.len(),
                1,
                "{id} is confirmed; of its key {key} these were taken: {same:?}"
            );
        }
        self.seen.insert("restarted");
    }

    /// Returns the messages in the queue.
    fn there(&mut self) -> BTreeSet<u64> {
        let contents = self.process.log.contents(&self.process.shard.snapshot());
        contents.into_iter().map(|(_, id)| id).collect()
    }
}

#[test]
fn confirms_and_rejections_hold_after_a_restart() {
    let seed = seed();
    let mut seen = BTreeSet::new();
    for run in 0..RUNS {
        let mut world = World::new(Dice(seed.wrapping_add(run << 32)));
        for _ in 0..STEPS {
            world.step();
        }
        world.crash();
        seen.append(&mut world.seen);
    }
    assert_eq!(
        seen,
        BTreeSet::from(["compared", "refused", "repeated", "restarted"])
    );
}
