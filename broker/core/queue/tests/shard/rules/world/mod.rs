//! Runs random steps on a shard and on the models of its queues.

mod checks;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use warren_model::command::{Attributes, PublishHead, add_checksum};
use warren_model::{ChannelKey, ConnectionId, ConsumerKey, Message as CoreMessage, QueueId};
use warren_queue::limits::DEAD_LETTER_RETRY_MILLIS;
use warren_queue::{
    Backoff, DeadLettering, Deduplication, Delivery, Event, GotMessage, Overflow, PositionRange,
    PublishBatch, QueueKind, QueueSettings, Receipt, RetryDelay, RetryType, Settlement, ShardInput,
    ShardOutput, Subscription,
};

use super::model::{Incoming, Message, Model, QueueEvent, State};
use crate::dice::Dice;
use crate::memory_log::id;
use crate::process::Process;

/// Two logged queues, a transient one and a delayed one.
const QUEUES: [u32; 4] = [1, 2, 3, 4];
const PUBLISHER: ConnectionId = ConnectionId(900);
const HEADER: &[u8] = b"a header";

pub(super) struct World {
    dice: Dice,
    process: Process<()>,
    models: BTreeMap<u32, Model>,
    /// Logged messages by queue, as a restart finds them.
    durable: BTreeMap<u32, Vec<Message>>,
    /// Unanswered publishes. The value is set if the publish must be rejected.
    answers: BTreeMap<u64, bool>,
    /// Publishes whose answer waits for the next commit.
    awaited: BTreeSet<u64>,
    now: u64,
    /// Publishes large batches, so that dead letters exceed their limit.
    is_crowded: bool,
    last_id: u64,
    last_number: u64,
    last_connection: u64,
    /// Kinds of events, to check the coverage of the test.
    pub(super) seen: BTreeSet<String>,
    /// The last steps, shown if the test fails.
    trace: VecDeque<String>,
}

/// Number of steps shown after a failure.
const SHOWN: usize = 60;

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.trace.iter().for_each(|step| println!("{step}"));
            self.models
                .iter()
                .for_each(|(queue, model)| println!("queue {queue}: {model:#?}"));
        }
    }
}

fn settings(queue: u32, dice: &mut Dice) -> QueueSettings {
    let kind = [
        QueueKind::Classic,
        QueueKind::Quorum,
        QueueKind::Classic,
        QueueKind::Delayed,
    ][queue as usize - 1];
    let plain = QueueSettings {
        logged: queue != 3,
        kind,
        ..QueueSettings::default()
    };
    if kind == QueueKind::Delayed || dice.once_in(8) {
        return plain;
    }
    let retry = || RetryDelay {
        retry_type: RetryType::All,
        backoff: Backoff::Linear,
        min_millis: 5,
        max_millis: 12,
    };
    QueueSettings {
        message_ttl: dice.maybe(60).filter(|_| dice.once_in(2)),
        expires: dice.maybe(40).filter(|_| dice.once_in(3)),
        max_length: dice.maybe(8),
        max_length_bytes: dice.maybe(60).filter(|_| dice.once_in(2)),
        overflow: dice.pick(&[
            Overflow::DropHead,
            Overflow::RejectPublish,
            Overflow::RejectPublishDeadLetter,
        ]),
        max_priority: dice.below(4) as u8,
        dead_lettering: dice.pick(&[
            DeadLettering::None,
            DeadLettering::AtMostOnce,
            DeadLettering::AtLeastOnce,
        ]),
        delivery_limit: dice.maybe(3).map(|limit| limit as u32),
        has_explicit_delivery_limit: dice.maybe(1).is_some(),
        retry_delay: dice.once_in(3).then(|| RetryDelay {
            retry_type: dice.pick(&[RetryType::All, RetryType::Failed, RetryType::Returned]),
            ..retry()
        }),
        deduplication: dice.once_in(2).then(|| Deduplication {
            cache_size: 1_000,
            cache_millis: dice.maybe(30).map(|millis| millis + 1),
        }),
        ..plain
    }
}

impl World {
    pub(super) fn new(mut dice: Dice) -> Self {
        let now = 1_000;
        let is_crowded = dice.once_in(20);
        let models = QUEUES.map(|queue| (queue, Model::new(settings(queue, &mut dice), now)));
        let mut world = Self {
            dice,
            process: Process::default(),
            models: models.into(),
            durable: QUEUES.map(|queue| (queue, Vec::new())).into(),
            answers: BTreeMap::new(),
            awaited: BTreeSet::new(),
            now,
            is_crowded,
            last_id: 0,
            last_number: 0,
            last_connection: 0,
            seen: BTreeSet::new(),
            trace: VecDeque::new(),
        };
        let mut output = world.process.tick(now);
        world.create_queues(&mut output);
        world
    }

    fn create_queues(&mut self, output: &mut ShardOutput) {
        for queue in QUEUES {
            let settings = self.models[&queue].settings.clone();
            let create = ShardInput::Create {
                queue: QueueId(queue),
                settings,
            };
            self.put(create, output);
        }
        self.commit(output);
    }

    /// Runs one step and describes it with its events.
    pub(super) fn step(&mut self) -> String {
        let mut output = ShardOutput::default();
        let waits = self.models.values().any(|model| model.awaits);
        // Most other steps would have to wait for the log.
        let roll = if waits {
            self.dice.pick(&[95, 97, 98, 99])
        } else {
            self.dice.below(100)
        };
        let what = match roll {
            0..2 if self.is_crowded => self.publish(600, &mut output),
            0..30 => self.publish(4, &mut output),
            30..42 => self.get(&mut output),
            42..50 => self.subscribe(&mut output),
            50..66 => self.settle(&mut output),
            66..72 if self.is_crowded => self.settle_dead_letters(60, &mut output),
            66..72 => self.settle_dead_letters(1, &mut output),
            72..76 => self.leave(&mut output),
            76..90 => self.pass_time(&mut output),
            90..92 => self.purge(&mut output),
            92..95 => self.reconfigure(&mut output),
            95..97 => self.write_snapshot(),
            97..99 => {
                self.commit(&mut output);
                String::from("commit")
            }
            _ => {
                self.restart();
                String::from("restart")
            }
        };
        self.check(&what, output)
    }

    /// Commits all entries.
    fn commit(&mut self, output: &mut ShardOutput) {
        while self.commit_one(output) {}
    }

    /// Commits one entry. Returns false if there was none.
    fn commit_one(&mut self, output: &mut ShardOutput) -> bool {
        if !self.process.take_entry(self.now, &mut ()) {
            return false;
        }
        self.note_durable();
        self.awaited.clear();
        for (queue, model) in &mut self.models {
            let refused = model.conclude();
            self.durable
                .get_mut(queue)
                .unwrap()
                .retain(|message| !refused.contains(&message.id));
        }
        let (at, ()) = self.process.write().expect("an entry is in flight");
        let Process { shard, log, .. } = &mut self.process;
        shard.committed(at, log, output);
        shard.assert_invariants();
        true
    }

    fn note_durable(&mut self) {
        for (queue, model) in &mut self.models {
            let found = self.durable.get_mut(queue).unwrap();
            let gone: BTreeSet<u64> = model.gone.drain(..).collect();
            found.retain(|message| !gone.contains(&message.id));
            for (id, count, state) in model.failed.drain(..) {
                let mut found = found.iter_mut();
                if let Some(message) = found.find(|message| message.id == id) {
                    message.count = count;
                    message.state = state;
                    message.redelivered = true;
                }
            }
        }
    }

    fn put(&mut self, input: ShardInput, output: &mut ShardOutput) {
        let Process { shard, log, .. } = &mut self.process;
        shard.handle(input, log, output);
        shard.assert_invariants();
    }

    fn publish(&mut self, most: u64, output: &mut ShardOutput) -> String {
        let queues: &[u32] = self
            .dice
            .pick(&[&[1], &[1], &[2], &[2], &[1, 2], &[3], &[3], &[4]]);
        let logged = queues != [3] && !self.dice.once_in(4);
        let count = 1 + self.dice.below(most);
        let mut commands = Vec::new();
        let mut incoming = Vec::new();
        for _ in 0..count {
            incoming.push(self.incoming(queues, logged, &mut commands));
        }
        let first = self.last_number + 1;
        self.last_number += count;
        let receipts = vec![Receipt {
            connection: PUBLISHER,
            channel: 1,
            first,
            len: count,
            index: 0,
            needs_queue: false,
        }];
        let run = PublishBatch {
            logged,
            commands: commands.into(),
            linked: Vec::new(),
            queue_bytes: 0,
            count: count as u32,
            receipts,
            copies: Vec::new(),
        };
        self.put(ShardInput::Publish(run), output);
        if logged {
            self.commit_one(output);
        }
        let mut refused = BTreeSet::new();
        for (number, incoming) in (first..).zip(&incoming) {
            for queue in queues {
                let model = self.models.get_mut(queue).unwrap();
                if logged && !model.is_known_by_log(incoming, self.now) {
                    let found = model.message(incoming, self.now);
                    self.durable.get_mut(queue).unwrap().push(found);
                }
                if !model.admit(incoming, self.now) {
                    refused.insert(number);
                }
            }
        }
        for queue in queues {
            let model = self.models.get_mut(queue).unwrap();
            model.dispatch();
            model.end_batch();
        }
        if self.models.values().any(|model| model.awaits) {
            self.awaited = (first..first + count).collect();
        }
        self.answers
            .extend((first..first + count).map(|number| (number, refused.contains(&number))));
        format!("publish {first} {count} {refused:?}")
    }

    fn incoming(&mut self, queues: &[u32], logged: bool, commands: &mut Vec<u8>) -> Incoming {
        self.last_id += 1;
        let dice = &mut self.dice;
        let attributes = Attributes {
            expiration: dice.maybe(40).filter(|_| dice.once_in(2)),
            priority: dice.maybe(6).map(|priority| priority as u8),
            deduplication: dice.maybe(6).map(u128::from).filter(|_| dice.once_in(3)),
            delay: dice.maybe(40),
            filter: None,
            dead_letter: false,
            ..Attributes::default()
        };
        let body = 8 + dice.below(20) as usize;
        let start = commands.len();
        let to = queues.iter().map(|queue| QueueId(*queue));
        PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: HEADER.len() as u32,
            body_len: body as u32,
            attributes,
        }
        .encode(to, commands);
        let message = commands.len();
        commands.extend_from_slice(HEADER);
        commands.extend_from_slice(&self.last_id.to_be_bytes());
        commands.resize(message + HEADER.len() + body, 0);
        if logged {
            add_checksum(commands, start);
        }
        Incoming {
            id: self.last_id,
            logged,
            priority: attributes.priority,
            expiration: attributes.expiration,
            key: attributes.deduplication,
            delay: attributes.delay,
            body: body as u64,
        }
    }

    fn connect(&mut self, serial: u32) -> ConsumerKey {
        self.last_connection += 1;
        ConsumerKey {
            connection: ConnectionId(self.last_connection),
            channel: 1,
            serial,
        }
    }

    fn get(&mut self, output: &mut ShardOutput) -> String {
        let queue = self.dice.pick(&QUEUES);
        let no_ack = self.dice.once_in(4);
        let holder = self.connect(0);
        self.put(
            ShardInput::Get {
                queue: QueueId(queue),
                holder,
                no_ack,
            },
            output,
        );
        self.commit_attach(queue, output);
        let model = self.models.get_mut(&queue).unwrap();
        model.get(holder, no_ack);
        model.dispatch();
        format!("get {queue} {no_ack}")
    }

    /// Commits the attach command that precedes the first delivery of a logged queue.
    fn commit_attach(&mut self, queue: u32, output: &mut ShardOutput) {
        let model = self.models.get_mut(&queue).unwrap();
        if model.settings.logged && !std::mem::replace(&mut model.attached, true) {
            self.commit_one(output);
        }
    }

    fn subscribe(&mut self, output: &mut ShardOutput) -> String {
        let queue = 1 + self.dice.below(3) as u32;
        let prefetch_count = 1 + self.dice.below(3) as u32;
        if self.models[&queue].consumers.len() == 2 {
            return String::from("nothing");
        }
        let consumer = self.connect(1);
        let subscription = Subscription {
            prefetch_count,
            ..Subscription::default()
        };
        self.put(
            ShardInput::Subscribe {
                queue: QueueId(queue),
                consumer,
                subscription,
            },
            output,
        );
        self.commit_attach(queue, output);
        let model = self.models.get_mut(&queue).unwrap();
        model.used();
        model.consumers.insert(consumer, prefetch_count);
        model.dispatch();
        format!("subscribe {queue} {prefetch_count}")
    }

    /// Settles a message of a client.
    fn settle(&mut self, output: &mut ShardOutput) -> String {
        let queue = self.dice.pick(&QUEUES);
        let held = self.models[&queue].held();
        if held.is_empty() {
            return String::from("nothing");
        }
        let at = self.dice.pick(&held);
        let kinds = [
            Settlement::Ack,
            Settlement::Reject,
            Settlement::Requeue,
            Settlement::Nack,
            Settlement::Fail,
            Settlement::Return,
        ];
        let settlement = self.dice.pick(&kinds);
        let model = self.models.get_mut(&queue).unwrap();
        let State::Held(key) = model.messages[at].state else {
            unreachable!("only held ones were asked for")
        };
        let position = model.messages[at].position;
        model.settle(at, settlement);
        model.dispatch();
        let stranger = ChannelKey {
            channel: key.channel + 1,
            connection: key.connection,
        };
        for holder in [stranger, ChannelKey::NODE, key.on_channel()] {
            let ranges = vec![PositionRange {
                first: position,
                len: 1,
            }];
            self.put(
                ShardInput::Settle {
                    queue: QueueId(queue),
                    holder,
                    ranges,
                    settlement,
                },
                output,
            );
        }
        format!("settle {queue} {at} {settlement:?}")
    }

    /// Settles up to `most` dead letters as the router.
    fn settle_dead_letters(&mut self, most: usize, output: &mut ShardOutput) -> String {
        let queue = self.dice.pick(&QUEUES);
        let leaving = self.models[&queue].leaving();
        if leaving.is_empty() {
            return String::from("nothing");
        }
        let first = self.dice.below(leaving.len() as u64) as usize;
        let done = !self.dice.once_in(4);
        let settlement = if done {
            Settlement::Ack
        } else {
            Settlement::Return
        };
        let model = self.models.get_mut(&queue).unwrap();
        let which = leaving.iter().skip(first).take(most);
        let positions: Vec<u64> = which.map(|at| model.messages[*at].position).collect();
        let ranges = positions
            .iter()
            .map(|first| PositionRange {
                first: *first,
                len: 1,
            })
            .collect();
        for position in &positions {
            let theirs = |message: &Message| {
                message.position == *position && matches!(message.state, State::Leaving(_))
            };
            let at = model.messages.iter().position(theirs).unwrap();
            model.settle_dead_letters(at, done);
        }
        self.seen
            .extend((!done).then(|| String::from("given back")));
        model.dispatch();
        let holder = ChannelKey::NODE;
        self.put(
            ShardInput::Settle {
                queue: QueueId(queue),
                holder,
                ranges,
                settlement,
            },
            output,
        );
        format!("settle_dead_letters {queue} {positions:?} {done}")
    }

    /// Closes the connection of a consumer or of a `basic.get`.
    fn leave(&mut self, output: &mut ShardOutput) -> String {
        let queue = self.dice.pick(&QUEUES);
        let model = self.models.get_mut(&queue).unwrap();
        let holders = model
            .messages
            .iter()
            .filter_map(|message| match message.state {
                State::Held(key) => Some(key),
                _ => None,
            });
        let all: BTreeSet<ConsumerKey> = holders.chain(model.consumers.keys().copied()).collect();
        let Some(key) = all.iter().nth(self.dice.below(5) as usize).copied() else {
            return String::from("nothing");
        };
        let theirs = |message: &Message| message.state == State::Held(key);
        let ids: Vec<(u8, u64)> = model
            .messages
            .iter()
            .filter(|message| theirs(message))
            .map(|message| (message.level, message.id))
            .collect();
        if !model.consumers.is_empty() {
            model.used();
        }
        model.consumers.remove(&key);
        // The queue requeues the highest priority first.
        let mut ids = ids;
        ids.sort_by_key(|(level, id)| (std::cmp::Reverse(*level), *id));
        for (_, id) in ids {
            let at = model
                .messages
                .iter()
                .position(|message| message.id == id)
                .unwrap();
            model.settle(at, Settlement::Fail);
        }
        model.dispatch();
        self.put(
            ShardInput::Detach {
                connection: key.connection,
                queue: Some(QueueId(queue)),
            },
            output,
        );
        format!("leave {queue} {key:?}")
    }

    fn pass_time(&mut self, output: &mut ShardOutput) -> String {
        // Sometimes wait for the retry of dead letters.
        self.now += if self.dice.once_in(12) {
            DEAD_LETTER_RETRY_MILLIS
        } else {
            self.dice.below(15)
        };
        let Process { shard, log, .. } = &mut self.process;
        shard.tick(self.now, log, output);
        shard.assert_invariants();
        for model in self.models.values_mut() {
            model.now = self.now;
            if model.deadline().is_some_and(|at| at <= self.now) {
                model.check_expiry();
                model.dispatch();
            }
        }
        format!("time {}", self.now)
    }

    fn purge(&mut self, output: &mut ShardOutput) -> String {
        let queue = self.dice.pick(&QUEUES);
        let connection = ConnectionId(800);
        self.put(
            ShardInput::Purge {
                queue: QueueId(queue),
                connection,
            },
            output,
        );
        let model = self.models.get_mut(&queue).unwrap();
        let is_purged =
            |message: &Message| matches!(message.state, State::Ready | State::Returning(_));
        while let Some(at) = model.messages.iter().position(is_purged) {
            model.remove(at);
        }
        model.dispatch();
        format!("purge {queue}")
    }

    fn reconfigure(&mut self, output: &mut ShardOutput) -> String {
        let queue = self.dice.pick(&QUEUES);
        let settings = settings(queue, &mut self.dice);
        self.put(
            ShardInput::Create {
                queue: QueueId(queue),
                settings: settings.clone(),
            },
            output,
        );
        if self.models[&queue].settings.logged && self.models[&queue].settings != settings {
            self.commit_one(output);
        }
        let model = self.models.get_mut(&queue).unwrap();
        if model.settings.expires != settings.expires {
            model.used();
        }
        if settings.deduplication.is_none() {
            model.keys = Default::default();
        }
        model.settings = settings;
        model.dispatch();
        format!("reconfigure {queue}")
    }

    /// Takes a snapshot. It omits settled messages even if their settlement is not committed.
    fn write_snapshot(&mut self) -> String {
        let snapshot = self.process.shard.snapshot();
        let end = self.process.log.end();
        self.process.write_checkpoint(&snapshot, end);
        self.note_durable();
        String::from("snapshot")
    }

    /// Kills the process. Commands that are not in the log are lost.
    pub(super) fn restart(&mut self) {
        self.process.restart(0);
        self.process.shard.become_leader();
        for (queue, model) in &mut self.models {
            let was_attached = std::mem::take(&mut model.attached);
            let found = self.durable.get_mut(queue).unwrap();
            found
                .iter_mut()
                .for_each(|message| message.old |= was_attached);
            model.messages.clone_from(found);
            // Without the rejection in the log, the message and its key are still there.
            (model.refusing, model.awaits) = Default::default();
            model.keys[1].clear();
            model.consumers.clear();
            (model.gone, model.failed) = Default::default();
            model.used();
        }
        self.answers.clear();
        self.awaited.clear();
        let mut output = ShardOutput::default();
        self.create_queues(&mut output);
        let Process { shard, log, .. } = &mut self.process;
        shard.tick(self.now, log, &mut output);
        shard.assert_invariants();
        for model in self.models.values_mut() {
            model.dispatch();
            if model.deadline().is_some_and(|at| at <= self.now) {
                model.check_expiry();
            }
        }
        self.check("restart", output);
    }
}
