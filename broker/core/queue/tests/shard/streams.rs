//! Compares a stream with a simple model: a list of messages and its readers. After each step, the
//! test checks:
//!
//! - Each reader gets the messages that match its filter, in order and with the correct offsets.
//! - A reader holds at most as many messages as its prefetch limit. Below the limit, no message waits.
//! - Retention deletes messages neither too early nor too late.
//! - A restart restores the same messages, offsets and times. It reads the whole log, or a snapshot
//!   and the records after it. Compaction may have moved messages before.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use warren_model::command::Attributes;
use warren_model::{ConnectionId, ConsumerKey, Location, QueueId};
use warren_queue::{
    Delivery, Event, PositionRange, PublishBatch, QueueKind, QueueSettings, Settlement, ShardInput,
    ShardOutput, Snapshot, StreamOffset, StreamSubscription, Subscription,
};

use crate::dice::{Dice, config};
use crate::memory_log::{Point, id};
use crate::pick;
use crate::process::{Process, encode_publish};

/// The average number of steps in a run.
const STEPS: usize = 200;

const STREAM: QueueId = QueueId(1);
/// A queue without consumers that gets some of the same messages.
const OTHER: QueueId = QueueId(2);

#[derive(Debug, Clone, Copy)]
struct Message {
    id: u64,
    /// Filter value. 0: the message has none.
    value: u8,
    len: u64,
    time_ms: u64,
    both: bool,
}

#[derive(Debug, Default)]
struct Reader {
    /// Offset of the next message that the reader can get.
    next: u64,
    filter: Vec<u8>,
    match_unfiltered: bool,
    prefetch_count: u32,
    /// Positions of unacknowledged messages.
    held: Vec<u64>,
    cancelled: bool,
    sent: (u32, u64),
}

impl Reader {
    fn matches(&self, value: u8) -> bool {
        let filtered = if value == 0 {
            self.match_unfiltered
        } else {
            self.filter.contains(&value)
        };
        self.filter.is_empty() || filtered
    }

    fn has_room(&self) -> bool {
        !self.cancelled && self.held.len() < self.prefetch_count as usize
    }
}

/// Queues and numbers of messages.
type Contents = BTreeSet<(u32, u64)>;

struct World {
    process: Process<Vec<Message>>,
    settings: QueueSettings,
    now_ms: u64,
    /// All committed messages, including deleted ones. The index is the offset.
    messages: Vec<Message>,
    /// Offset of the oldest message that retention has kept.
    first: u64,
    readers: BTreeMap<ConsumerKey, Reader>,
    filling: Vec<Message>,
    last_id: u64,
    last_serial: u32,
    /// A snapshot that is not on disk yet.
    pending_snapshot: Option<(Snapshot, Point, Contents)>,
}

impl World {
    fn new(max_length_bytes: Option<u64>, max_age: Option<u64>) -> Self {
        let kind = QueueKind::Stream;
        let mut world = Self {
            process: Process::default(),
            settings: QueueSettings {
                logged: true,
                kind,
                max_length_bytes,
                max_age,
                ..QueueSettings::default()
            },
            now_ms: 1_000_000,
            messages: Vec::new(),
            first: 0,
            readers: BTreeMap::new(),
            filling: Vec::new(),
            last_id: 0,
            last_serial: 0,
            pending_snapshot: None,
        };
        world.create_queues();
        world.commit_all();
        world
    }

    fn create_queues(&mut self) {
        self.tick();
        let settings = self.settings.clone();
        self.handle(ShardInput::Create {
            queue: STREAM,
            settings,
        });
        let settings = QueueSettings {
            logged: true,
            ..QueueSettings::default()
        };
        self.handle(ShardInput::Create {
            queue: OTHER,
            settings,
        });
    }

    fn tick(&mut self) {
        let output = self.process.tick(self.now_ms);
        self.check_output(output);
    }

    fn handle(&mut self, input: ShardInput) {
        let output = self.process.handle(input);
        self.check_output(output);
    }

    fn step(&mut self, mut dice: Dice) {
        let which = dice.roll() as usize;
        match dice.below(81) {
            0..20 => {
                let count = 1 + dice.below(39) as u8;
                let value = dice.below(4) as u8;
                self.publish(count, value, dice.once_in(10));
            }
            20..25 => self.subscribe_anywhere(dice),
            25..45 => self.settle(which, 1 + dice.below(199) as usize, dice.roll() as usize),
            45 => self.cancel(which),
            46 => self.detach(which),
            47..50 => self.grant(which),
            50..55 => {
                self.now_ms += 1 + dice.below(1_999);
                self.tick();
            }
            55..63 => _ = self.take_entry(),
            63..71 => _ = self.commit(),
            71..76 => self.commit_all(),
            76..78 => self.take_snapshot(),
            78..80 => self.write_snapshot(),
            _ => self.crash(which, dice.below(20) as usize),
        }
        self.check_retention();
        self.check_ready_messages_are_delivered();
    }

    fn subscribe_anywhere(&mut self, mut dice: Dice) {
        self.commit_all();
        let from = self.offset(dice.roll() as usize, dice.roll());
        let values = if dice.once_in(3) {
            1 + dice.below(2)
        } else {
            0
        };
        let reader = Reader {
            next: self.start_offset(from),
            filter: (0..values).map(|_| 1 + dice.below(4) as u8).collect(),
            match_unfiltered: dice.once_in(2),
            prefetch_count: 1 + dice.below(199) as u32,
            ..Reader::default()
        };
        self.subscribe(from, reader);
    }

    fn publish(&mut self, count: u8, value: u8, both: bool) {
        let mut commands = Vec::new();
        for _ in 0..count {
            self.last_id += 1;
            let before = commands.len();
            let filter = [value];
            let attributes = Attributes {
                filter: (value > 0).then_some(&filter[..]),
                ..Attributes::default()
            };
            let queues = if both {
                vec![STREAM, OTHER]
            } else {
                vec![STREAM]
            };
            encode_publish(self.last_id, queues.into_iter(), attributes, &mut commands);
            let len = (commands.len() - before) as u64;
            self.filling.push(Message {
                id: self.last_id,
                value,
                len,
                time_ms: 0,
                both,
            });
        }
        let commands = Bytes::from(commands);
        self.handle(ShardInput::Publish(PublishBatch {
            logged: true,
            commands,
            linked: Vec::new(),
            queue_bytes: 0,
            count: count.into(),
            receipts: vec![],
            copies: Vec::new(),
        }));
    }

    fn offset(&self, which: usize, number: u64) -> StreamOffset {
        let next = self.messages.len() as u64;
        let time_ms = self.now_ms - number % 20_000;
        let all = [
            StreamOffset::First,
            StreamOffset::Last,
            StreamOffset::Next,
            StreamOffset::Number(number % (next + 5)),
            StreamOffset::Timestamp(time_ms),
            StreamOffset::Interval(number % 20_000),
        ];
        pick(&all, which)
    }

    /// Returns the offset at which a new reader starts.
    fn start_offset(&self, from: StreamOffset) -> u64 {
        let next = self.messages.len() as u64;
        let since = |time_ms: u64| {
            self.messages
                .iter()
                .position(|it| it.time_ms >= time_ms)
                .unwrap_or(usize::MAX)
        };
        let start = match from {
            StreamOffset::First => 0,
            StreamOffset::Last => next.saturating_sub(1),
            StreamOffset::Next => next,
            StreamOffset::Number(number) => return number.max(self.first),
            StreamOffset::Timestamp(time_ms) => since(time_ms) as u64,
            StreamOffset::Interval(millis) => since(self.now_ms - millis) as u64,
        };
        start.clamp(self.first, next)
    }

    fn subscribe(&mut self, from: StreamOffset, reader: Reader) {
        self.last_serial += 1;
        let connection = ConnectionId(u64::from(self.last_serial % 3 + 1));
        let consumer = ConsumerKey {
            connection,
            channel: 1,
            serial: self.last_serial,
        };
        let filter = reader
            .filter
            .iter()
            .map(|value| Bytes::copy_from_slice(&[*value]))
            .collect();
        let reading = StreamSubscription {
            from,
            filter,
            match_unfiltered: reader.match_unfiltered,
        };
        let prefetch_count = reader.prefetch_count;
        self.readers.insert(consumer, reader);
        let subscription = Subscription {
            prefetch_count,
            stream: Some(reading),
            ..Subscription::default()
        };
        self.handle(ShardInput::Subscribe {
            queue: STREAM,
            consumer,
            subscription,
        });
    }

    fn settle(&mut self, first: usize, count: usize, how: usize) {
        let mut held: Vec<_> = self
            .readers
            .iter_mut()
            .filter(|(_, reader)| !reader.held.is_empty())
            .collect();
        if held.is_empty() {
            return;
        }
        let at = first % held.len();
        let holder = held[at].0.on_channel();
        let positions = &mut held[at].1.held;
        let from = first / 7 % positions.len();
        let until = (from + count).min(positions.len());
        let ranges = positions
            .drain(from..until)
            .map(|first| PositionRange { first, len: 1 })
            .collect();
        let ways = [
            Settlement::Ack,
            Settlement::Reject,
            Settlement::Requeue,
            Settlement::Fail,
            Settlement::Return,
        ];
        self.handle(ShardInput::Settle {
            queue: STREAM,
            holder,
            ranges,
            settlement: pick(&ways, how),
        });
    }

    fn active(&self, which: usize) -> Option<ConsumerKey> {
        let active: Vec<ConsumerKey> = self
            .readers
            .iter()
            .filter(|(_, reader)| !reader.cancelled)
            .map(|(key, _)| *key)
            .collect();
        (!active.is_empty()).then(|| pick(&active, which))
    }

    fn cancel(&mut self, which: usize) {
        if let Some(consumer) = self.active(which) {
            self.readers.get_mut(&consumer).unwrap().cancelled = true;
            self.handle(ShardInput::Unsubscribe {
                queue: STREAM,
                consumer,
            });
        }
    }

    /// Detaches a connection while no entry is in flight, so that it takes effect immediately.
    fn detach(&mut self, which: usize) {
        self.commit_all();
        if let Some(ConsumerKey { connection, .. }) = self.active(which) {
            self.readers.retain(|key, _| key.connection != connection);
            self.handle(ShardInput::Detach {
                connection,
                queue: None,
            });
        }
    }

    fn grant(&mut self, which: usize) {
        if let Some(consumer) = self.active(which) {
            let (messages, bytes) =
                std::mem::take(&mut self.readers.get_mut(&consumer).unwrap().sent);
            self.handle(ShardInput::GrantCredit {
                queue: STREAM,
                consumer,
                messages,
                bytes,
            });
        }
    }

    fn take_entry(&mut self) -> bool {
        for message in &mut self.filling {
            message.time_ms = self.now_ms;
        }
        self.process.take_entry(0, &mut self.filling)
    }

    /// Writes the oldest entry in flight.
    fn write(&mut self) -> Option<Location> {
        let (at, messages) = self.process.write()?;
        self.messages.extend(messages);
        Some(at)
    }

    fn commit(&mut self) -> bool {
        let Some(at) = self.write() else {
            return false;
        };
        let output = self.process.committed(at);
        self.check_output(output);
        true
    }

    fn commit_all(&mut self) {
        while self.commit() || self.take_entry() {}
    }

    fn contents(&self) -> Contents {
        let kept = self
            .messages
            .iter()
            .skip(self.first as usize)
            .map(|message| (STREAM.0, message.id));
        let others = self
            .messages
            .iter()
            .filter(|message| message.both)
            .map(|message| (OTHER.0, message.id));
        kept.chain(others).collect()
    }

    fn take_snapshot(&mut self) {
        self.commit_all();
        let contents = self.contents();
        let ids = contents.iter().map(|(_, id)| *id).collect();
        let Process { shard, log, .. } = &self.process;
        let snapshot = shard.snapshot();
        assert_eq!(snapshot.live(), log.live(&ids));
        self.pending_snapshot = Some((snapshot, log.end(), contents));
    }

    /// Writes the pending snapshot. The shard has changed the shared memory since.
    fn write_snapshot(&mut self) {
        let Some((snapshot, point, contents)) = self.pending_snapshot.take() else {
            return;
        };
        assert_eq!(
            self.process.log.contents(&snapshot),
            contents,
            "the snapshot must contain the messages that existed when it was taken"
        );
        self.process.write_checkpoint(&snapshot, point);
    }

    fn crash(&mut self, durable: usize, earlier: usize) {
        for _ in 0..durable % (self.process.in_flight.len() + 1) {
            self.write();
        }
        self.process.restart(earlier);
        let whole = self.process.recovered(None, 0);
        assert_eq!(
            self.process.shard.totals().messages.ready,
            whole.totals().messages.ready,
            "a snapshot must not lose messages"
        );
        self.process.shard.become_leader();
        self.readers.clear();
        self.filling.clear();
        self.pending_snapshot = None;
        let first = std::mem::take(&mut self.first);
        self.update_first();
        assert!(self.first <= first, "a restart must not delete messages");
        self.create_queues();
        self.commit_all();
    }

    /// Updates `first` from the number of messages in the shard.
    fn update_first(&mut self) {
        let others = self.messages.iter().filter(|message| message.both).count() as u64;
        let kept = self.process.shard.totals().messages.ready - others;
        let first = self.messages.len() as u64 - kept;
        assert!(first >= self.first, "deleted messages must not come back");
        self.first = first;
    }

    fn check_output(&mut self, mut output: ShardOutput) {
        if self.process.shard.queue_ids().count() == 2 {
            self.update_first();
        }
        for (_, events) in output.take_events() {
            for event in events {
                match event {
                    Event::Deliver(key, delivery) => self.delivered(key, &delivery),
                    Event::Subscribed(_, Ok(())) | Event::Unsubscribed(_) => {}
                    other => panic!("unexpected event {other:?}"),
                }
            }
        }
    }

    fn delivered(&mut self, key: ConsumerKey, delivery: &Delivery) {
        let offset = delivery
            .offset
            .expect("a stream's deliveries have an offset");
        let message = self.messages[offset as usize];
        assert_eq!(
            (id(&delivery.message), delivery.redelivered),
            (message.id, false)
        );
        let reader = self.readers.get_mut(&key).expect("the reader exists");
        assert!(
            reader.has_room(),
            "{key:?} was cancelled or has reached its prefetch limit"
        );
        assert!(
            reader.matches(message.value) && offset >= reader.next,
            "{key:?} must not get the message at offset {offset}"
        );
        for passed in reader.next.max(self.first)..offset {
            assert!(
                !reader.matches(self.messages[passed as usize].value),
                "{key:?} did not get the message at offset {passed}"
            );
        }
        reader.next = offset + 1;
        reader.held.push(delivery.position);
        reader.sent.0 += 1;
        reader.sent.1 += delivery.message.size() as u64;
    }

    fn check_ready_messages_are_delivered(&self) {
        for (key, reader) in self.readers.iter().filter(|(_, reader)| reader.has_room()) {
            let waiting = (reader.next.max(self.first)..self.messages.len() as u64)
                .find(|offset| reader.matches(self.messages[*offset as usize].value));
            assert!(
                waiting.is_none(),
                "{key:?} has room, but does not get the message at offset {waiting:?}"
            );
        }
    }

    fn check_retention(&self) {
        let kept = &self.messages[self.first as usize..];
        let bytes: u64 = kept.iter().map(|message| message.len).sum();
        let dropped = self.messages[..self.first as usize].last();
        let max_bytes = self.settings.max_length_bytes;
        let max_age = self.settings.max_age;
        if let Some(max) = max_bytes {
            assert!(
                bytes <= max || kept.len() == 1,
                "the stream keeps {bytes} bytes, but its limit is {max}"
            );
            let too_early =
                dropped.is_some_and(|message| bytes + message.len <= max) && max_age.is_none();
            assert!(
                !too_early,
                "the stream keeps only {bytes} bytes, and its limit is {max}"
            );
        }
        if let Some(max) = max_age {
            let oldest = kept.first().map_or(self.now_ms, |message| message.time_ms);
            assert!(
                oldest + max + max / 8 + 1 > self.now_ms,
                "a message from {oldest} ms still exists at {} ms",
                self.now_ms
            );
            let too_early = dropped.is_some_and(|message| message.time_ms + max > self.now_ms)
                && max_bytes.is_none();
            assert!(
                !too_early,
                "{dropped:?} was deleted too early, at {} ms",
                self.now_ms
            );
        }
        if max_bytes.is_none() && max_age.is_none() {
            assert_eq!(self.first, 0);
        }
    }

    /// Restarts, and checks that a new reader gets all messages.
    fn finish(&mut self) {
        self.commit_all();
        self.crash(0, 0);
        let reader = Reader {
            next: self.first,
            prefetch_count: u32::MAX,
            ..Reader::default()
        };
        self.subscribe(StreamOffset::First, reader);
        self.check_ready_messages_are_delivered();
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn stream_matches_a_model_of_a_list(
        max_bytes in prop::option::of(0..20_000_u64),
        max_age in prop::option::of(1..10_000_u64),
        steps in vec(any::<u64>().no_shrink(), 1..2 * STEPS),
    ) {
        let mut world = World::new(max_bytes, max_age);
        steps.into_iter().for_each(|seed| world.step(Dice(seed)));
        world.finish();
    }
}
