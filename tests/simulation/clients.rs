//! Publishers and consumers, which check every confirm and delivery.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use warren_model::{ConnectionId, ConsumerKey, QueueId};
use warren_queue::{
    Delivery, Event, GotMessage, PositionRange, PublishBatch, Receipt, Settlement, ShardInput,
    Subscription,
};
use warren_session::limits::COPIED_MESSAGE_BYTES;
use warren_storage::Random;

use crate::leader::{Leader, ShardResult};
use crate::message::{self, MessageId};
use crate::seeds::Coverage;
use crate::shards::{QUEUES, SHARDS, shard_of};

/// Queues of a message: one, several of a shard, or several shards.
pub(crate) const TARGETS: &[&[u32]] = &[&[1], &[2], &[1, 2], &[3], &[4], &[1, 3, 4]];

/// A message in one queue.
#[derive(Debug, Clone)]
struct Queued {
    id: MessageId,
    len: usize,
    /// False if the message may get lost at a restart.
    is_logged: bool,
    /// True from a loss of committed records until the next delivery.
    may_be_lost: bool,
    /// The leadership in which it was published.
    session: u64,
    is_confirmed: bool,
    was_delivered: bool,
    /// True if an earlier leader had a consumer of the queue.
    may_be_flagged: bool,
    /// The leadership in which a consumer has acknowledged the message.
    acknowledged_in: Option<u64>,
    /// True if the message has left the queue for ever.
    is_gone: bool,
    /// The consumer and the position, if it is delivered and not settled.
    held: Option<(ConsumerKey, u64)>,
}

/// All clients. They connect to one leader after the other.
#[derive(Clone, Default)]
pub(crate) struct Clients {
    /// Messages of each queue, in the order of publishing.
    queues: BTreeMap<u32, Vec<Queued>>,
    /// Number of each publisher's last message.
    numbers: BTreeMap<u64, u64>,
    session: u64,
    /// The last session whose records may be lost.
    sessions_with_loss: u64,
    /// Number of the last connection.
    connections: u64,
    publishers: BTreeMap<ConnectionId, u64>,
    consumers: Vec<(u32, ConsumerKey)>,
    /// Consumers and channels whose messages need no acknowledgement.
    no_ack: BTreeSet<ConsumerKey>,
    /// Queues with a consumer in this session.
    consumed: BTreeSet<u32>,
    /// The length of all random messages, so that one can take the place of another. `None`: the lengths differ.
    pub(crate) fixed_len: Option<usize>,
    pub(crate) confirmed: usize,
    pub(crate) delivered: usize,
    pub(crate) redelivered: usize,
}

impl Clients {
    /// Connects all clients to another leader.
    pub(crate) fn begin_session(&mut self) {
        self.session += 1;
        self.publishers.clear();
        self.consumers.clear();
        self.no_ack.clear();
        let consumed = std::mem::take(&mut self.consumed);
        for (queue, messages) in &mut self.queues {
            for message in messages {
                message.held = None;
                if message.session <= self.sessions_with_loss {
                    message.may_be_lost = true;
                    message.is_gone = false;
                    message.was_delivered = false;
                    message.may_be_flagged = true;
                }
                message.may_be_flagged |= consumed.contains(queue);
            }
        }
    }

    /// Notes that the next leader lacks committed records, and that a later one may have them again. Each earlier message may
    /// be lost, or return after its acknowledgement. It must still be unchanged, in its queue and in order.
    pub(crate) fn accept_loss(&mut self) {
        self.sessions_with_loss = self.session;
    }

    /// Lets a random client act. `has_space`: whether publishers may publish.
    pub(crate) fn act(&mut self, leader: &mut Leader, has_space: bool, random: &mut Random) {
        let (queue, _) = random.pick(&QUEUES);
        match random.below(10) {
            0..5 if !has_space => {}
            0..5 => {
                let len = match random.below(10) {
                    0 => 1_000 + random.below(4_000),
                    _ => 8 + random.below(300),
                };
                let len = self.fixed_len.unwrap_or(len);
                let publisher = 1 + random.below(3) as u64;
                let queues = random.pick(TARGETS);
                let count = 1 + random.below(3);
                self.publish(leader, publisher, queues, count, len, true);
            }
            5 if self.consumers.len() < 4 => {
                self.subscribe(leader, queue, 1 + random.below(5) as u32, false)
            }
            6 if random.once_in(4) => self.settle(leader, queue, 0, 1 + random.below(3), true),
            _ => self.settle(leader, queue, 0, 1 + random.below(6), false),
        }
    }

    /// Publishes `count` messages with bodies of `len` bytes to each of the queues.
    pub(crate) fn publish(
        &mut self,
        leader: &mut Leader,
        publisher: u64,
        queues: &[u32],
        count: usize,
        len: usize,
        is_logged: bool,
    ) {
        let last = self.numbers.entry(publisher).or_default();
        let first = *last + 1;
        *last += count as u64;
        self.connections += 1;
        let connection = ConnectionId(self.connections);
        self.publishers.insert(connection, publisher);
        let ids = (first..first + count as u64).map(|number| MessageId::new(publisher, number));
        let mut shared = Vec::new();
        if queues.len() > 1 && len > COPIED_MESSAGE_BYTES {
            shared.extend(ids.clone().map(|id| message::share(id, len)));
        }
        for shard in SHARDS {
            let queues = queues
                .iter()
                .copied()
                .filter(|queue| shard_of(*queue) == shard);
            let queues: Vec<u32> = queues.collect();
            if queues.is_empty() {
                continue;
            }
            let mut commands = Vec::new();
            for (index, id) in ids.clone().enumerate() {
                match shared.get(index) {
                    Some(shared) => message::encode_link(shared, &queues, &mut commands),
                    None => message::encode(id, len, &queues, &mut commands),
                }
                queues
                    .iter()
                    .for_each(|queue| self.add(*queue, id, len, is_logged));
            }
            let receipt = Receipt {
                connection,
                channel: 1,
                first,
                len: count as u64,
                index: 0,
                needs_queue: false,
            };
            let batch = PublishBatch {
                logged: is_logged,
                commands: Bytes::from(commands),
                linked: shared.clone(),
                queue_bytes: 0,
                count: count as u32,
                receipts: vec![receipt],
                copies: Vec::new(),
            };
            let result = leader.input(shard, ShardInput::Publish(batch));
            self.handle(leader, result);
        }
    }

    fn add(&mut self, queue: u32, id: MessageId, len: usize, is_logged: bool) {
        self.queues.entry(queue).or_default().push(Queued {
            id,
            len,
            is_logged,
            may_be_lost: false,
            session: self.session,
            is_confirmed: false,
            was_delivered: false,
            may_be_flagged: false,
            acknowledged_in: None,
            is_gone: false,
            held: None,
        });
    }

    /// Returns a consumer or, with the serial number 0, a channel with its own connection.
    fn connect(&mut self, serial: u32, no_ack: bool) -> ConsumerKey {
        self.connections += 1;
        let key = ConsumerKey {
            connection: ConnectionId(self.connections),
            channel: 1,
            serial,
        };
        if no_ack {
            self.no_ack.insert(key);
        }
        key
    }

    pub(crate) fn subscribe(
        &mut self,
        leader: &mut Leader,
        queue: u32,
        prefetch_count: u32,
        no_ack: bool,
    ) {
        let consumer = self.connect(1, no_ack);
        self.consumers.push((queue, consumer));
        self.consumed.insert(queue);
        let subscription = Subscription {
            no_ack,
            prefetch_count,
            ..Subscription::default()
        };
        let subscribe = ShardInput::Subscribe {
            queue: QueueId(queue),
            consumer,
            subscription,
        };
        let result = leader.input(shard_of(queue), subscribe);
        self.handle(leader, result);
    }

    /// Gets one message.
    pub(crate) fn get(&mut self, leader: &mut Leader, queue: u32, no_ack: bool) {
        let holder = self.connect(0, no_ack);
        self.consumed.insert(queue);
        let get = ShardInput::Get {
            queue: QueueId(queue),
            holder,
            no_ack,
        };
        let result = leader.input(shard_of(queue), get);
        self.handle(leader, result);
    }

    /// Closes the connection of a consumer, which returns its messages to the queue.
    pub(crate) fn disconnect(&mut self, leader: &mut Leader, which: usize) {
        if self.consumers.is_empty() {
            return;
        }
        let (queue, consumer) = self.consumers.swap_remove(which % self.consumers.len());
        for message in self.queues.entry(queue).or_default() {
            message.held = message.held.filter(|(holder, _)| *holder != consumer);
        }
        let detach = ShardInput::Detach {
            connection: consumer.connection,
            queue: Some(QueueId(queue)),
        };
        let result = leader.input(shard_of(queue), detach);
        self.handle(leader, result);
    }

    /// Acknowledges or requeues up to `count` messages of one consumer, beginning with the unacknowledged message `first` of the
    /// queue.
    pub(crate) fn settle(
        &mut self,
        leader: &mut Leader,
        queue: u32,
        first: usize,
        count: usize,
        requeue: bool,
    ) {
        let messages = self.queues.entry(queue).or_default().iter_mut();
        let mut held: Vec<&mut Queued> =
            messages.filter(|message| message.held.is_some()).collect();
        let first = first % held.len().max(1);
        let Some((holder, _)) = held.get(first).and_then(|message| message.held) else {
            return;
        };
        let mut ranges = Vec::new();
        let mut settled = Vec::new();
        let theirs = held[first..]
            .iter_mut()
            .filter(|message| message.held.is_some_and(|(by, _)| by == holder));
        for message in theirs.take(count) {
            let first = message.held.take().map_or(0, |(_, position)| position);
            ranges.push(PositionRange { first, len: 1 });
            message.acknowledged_in = (!requeue).then_some(self.session);
            settled.push((queue, message.id));
        }
        let settlement = if requeue {
            Settlement::Requeue
        } else {
            Settlement::Ack
        };
        let settle = ShardInput::Settle {
            queue: QueueId(queue),
            holder: holder.on_channel(),
            ranges,
            settlement,
        };
        let result = leader.input(shard_of(queue), settle);
        self.handle(leader, result);
        if !requeue {
            let result = leader.mark_settled(shard_of(queue), settled);
            self.handle(leader, result);
        }
    }

    /// Handles the results of a shard.
    pub(crate) fn handle(&mut self, leader: &mut Leader, result: ShardResult) {
        for (queue, id) in result.settled {
            let messages = self.queues.entry(queue).or_default().iter_mut();
            messages
                .filter(|message| message.id == id)
                .for_each(|message| message.is_gone = true);
        }
        let mut came = Vec::new();
        for (connection, event) in result.events {
            match event {
                Event::Deliver(consumer, delivery) => came.push((consumer, delivery)),
                Event::Confirmed { first, len, .. } => {
                    let publisher = self.publishers[&connection];
                    let ids = (first..first + len).map(|number| MessageId::new(publisher, number));
                    ids.for_each(|id| self.confirm(result.shard, id));
                }
                Event::Got(Some(GotMessage { delivery, .. })) => {
                    let holder = ConsumerKey {
                        connection,
                        channel: 1,
                        serial: 0,
                    };
                    came.push((holder, delivery));
                }
                Event::Subscribed(_, Ok(())) | Event::Got(None) => {}

                other => panic!("a shard sends {other:?} to {connection:?}"),
            }
        }
        came.sort_by_key(|(_, delivery)| (delivery.queue, delivery.position));
        for (consumer, delivery) in &came {
            self.deliver(*consumer, delivery);
        }
        for (consumer, delivery) in came.into_iter().filter(|(key, _)| key.serial > 0) {
            let grant = ShardInput::GrantCredit {
                queue: delivery.queue,
                consumer,
                messages: 1,
                bytes: delivery.message.size() as u64,
            };
            let result = leader.input(result.shard, grant);
            self.handle(leader, result);
        }
    }

    fn confirm(&mut self, shard: u16, id: MessageId) {
        self.confirmed += 1;
        let queues = self.queues.iter_mut();
        let messages = queues
            .filter(|(queue, _)| shard_of(**queue) == shard)
            .flat_map(|(_, messages)| messages);
        for message in messages.filter(|message| message.id == id) {
            message.is_confirmed = true;
        }
    }

    /// Checks a delivery: the next message of the queue, unchanged and with the right flag.
    fn deliver(&mut self, consumer: ConsumerKey, delivery: &Delivery) {
        let Delivery {
            queue,
            position,
            message: body,
            redelivered,
            ..
        } = delivery;
        let id = message::id(body);
        let messages = self.queues.entry(queue.0).or_default();
        let at = messages.iter().position(|message| message.id == id);
        let at = at.unwrap_or_else(|| panic!("{id:?} was never published to {queue:?}"));
        for skipped in &mut messages[..at] {
            skipped.skip(self.session, *queue, id);
        }
        let message = &mut messages[at];
        assert!(
            !message.is_gone,
            "{queue:?} delivers a removed message: {message:?}"
        );
        let is_settled = message.acknowledged_in == Some(self.session);
        assert!(
            message.held.is_none() && !is_settled,
            "{queue:?} delivers twice: {message:?}"
        );
        message::check(body, message.len);
        let must_be_flagged = message.was_delivered;
        assert!(
            *redelivered || !must_be_flagged,
            "{queue:?}: no redelivered flag: {message:?}"
        );
        assert!(
            !*redelivered || must_be_flagged || message.may_be_flagged,
            "{queue:?}: redelivered flag on the first delivery: {message:?}"
        );
        message.was_delivered = true;
        message.may_be_lost = false;
        let needs_ack = !self.no_ack.contains(&consumer);
        message.acknowledged_in = (!needs_ack).then_some(self.session);
        message.held = needs_ack.then_some((consumer, *position));
        self.delivered += 1;
        self.redelivered += usize::from(*redelivered);
    }

    /// Receives and acknowledges all messages. Returns whether none is left.
    pub(crate) fn drain(&mut self, leader: &mut Leader) -> bool {
        for (queue, _) in QUEUES {
            if !self.consumed.contains(&queue) || self.consumers.iter().all(|(of, _)| *of != queue)
            {
                self.subscribe(leader, queue, 0, false);
            }
            self.settle(leader, queue, 0, usize::MAX, false);
        }
        let mut messages = self.queues.values().flatten();
        leader.ready() == 0 && leader.is_settled() && messages.all(|message| message.held.is_none())
    }

    /// Checks that no publisher waits for a confirm.
    pub(crate) fn check_all_confirmed(&self) {
        for message in self.queues.values().flatten() {
            let waits = message.session == self.session && !message.is_confirmed;
            assert!(!waits, "never confirmed: {message:?}");
        }
    }

    /// Adds the numbers of messages.
    pub(crate) fn count_into(&self, coverage: &mut Coverage) {
        coverage.add("confirmed", self.confirmed);
        coverage.add("delivered", self.delivered);
        coverage.add("redelivered", self.redelivered);
    }

    /// Checks that consumers have received all confirmed messages.
    pub(crate) fn check_all_delivered(&self) {
        for (queue, messages) in &self.queues {
            for message in messages {
                let is_done = message.acknowledged_in.is_some() || message.is_gone;
                assert!(
                    is_done || !message.is_confirmed || !message.is_logged || message.may_be_lost,
                    "queue {queue} has lost {message:?}"
                );
            }
        }
    }
}

impl Queued {
    /// Records that the queue has delivered a later message.
    fn skip(&mut self, session: u64, queue: QueueId, delivered: MessageId) {
        if self.held.is_some() || self.is_gone {
            return;
        }
        let is_durable = self.is_logged && (self.is_confirmed || self.was_delivered);
        let may_be_gone = (!is_durable || self.may_be_lost) && self.session < session;
        assert!(
            may_be_gone || self.acknowledged_in.is_some(),
            "{queue:?} delivers {delivered:?} and not {self:?}"
        );
        self.is_gone = may_be_gone || self.acknowledged_in < Some(session);
    }
}
