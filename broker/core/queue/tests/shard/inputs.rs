//! Inputs for the shard and the model.

use super::*;

impl World {
    pub(super) fn publish(&mut self, logged_queues: bool, which: u8, persistent: bool, count: u8) {
        let first = self.last_id + 1;
        self.last_id += u64::from(count);
        let new = (first..=self.last_id).map(|id| Sent {
            id,
            logged_queues,
            which,
            persistent,
        });
        let new: Vec<Sent> = new.collect();
        self.send(&new);
        self.sent.extend(new);
    }

    /// Repeats the last `count` publishes.
    pub(super) fn repeat(&mut self, count: usize) {
        let first = self.sent.len().saturating_sub(count);
        for at in first..self.sent.len() {
            let sent = self.sent[at];
            self.send(&[sent]);
        }
    }

    /// Sends publishes to the same queues in one batch.
    fn send(&mut self, messages: &[Sent]) {
        let first = self.last_number + 1;
        let mut commands = Vec::new();
        for sent in messages {
            let number = PublishNumber {
                publisher: 1,
                number: sent.id,
            };
            let attributes = Attributes {
                number: Some(number),
                ..Attributes::default()
            };
            let queues = sent.queues().into_iter().map(QueueId);
            encode_publish(sent.id, queues, attributes, &mut commands);
            self.send_in_model(sent);
        }
        let len = messages.len() as u64;
        let receipt = Receipt {
            connection: ConnectionId(1),
            channel: 1,
            first,
            len,
            index: 0,
            needs_queue: false,
        };
        self.put(ShardInput::Publish(PublishBatch {
            logged: messages[0].is_logged(),
            commands: Bytes::from(commands),
            linked: Vec::new(),
            queue_bytes: 0,
            count: len as u32,
            receipts: vec![receipt],
            copies: Vec::new(),
        }));
    }

    fn send_in_model(&mut self, sent: &Sent) {
        let logged = sent.is_logged();
        self.last_number += 1;
        self.unconfirmed.insert(self.last_number, !logged);
        if logged {
            self.filling.numbers.push(self.last_number);
        }
        self.calm &= !sent.logged_queues;
        let known = &mut self.known[sent.kind()];
        if sent.id <= *known {
            return;
        }
        *known = sent.id;
        for queue in sent.queues() {
            let message = Message {
                id: sent.id,
                logged,
                state: State::Waiting,
                seen: false,
                old: false,
            };
            self.queues.get_mut(&queue).unwrap().push(message);
            if logged {
                self.filling.published.push((queue, sent.id));
            }
        }
    }

    pub(super) fn subscribe(
        &mut self,
        connection: u64,
        queue: u32,
        no_ack: bool,
        prefetch_count: u32,
    ) {
        self.last_serial += 1;
        let key = ConsumerKey {
            connection: ConnectionId(connection),
            channel: 1,
            serial: self.last_serial,
        };
        let consumer = Consumer {
            queue,
            no_ack,
            prefetch_count,
            active: false,
            cancelled: false,
            sent: (0, 0),
        };
        self.consumers.insert(key, consumer);
        self.calm &= !is_logged(queue);
        let subscription = Subscription {
            no_ack,
            prefetch_count,
            ..Subscription::default()
        };
        self.put(ShardInput::Subscribe {
            queue: QueueId(queue),
            consumer: key,
            subscription,
        });
    }

    pub(super) fn cancel(&mut self, which: usize) {
        let live: Vec<ConsumerKey> = self
            .consumers
            .iter()
            .filter(|(_, c)| c.active && !c.cancelled)
            .map(|(key, _)| *key)
            .collect();
        if live.is_empty() {
            return;
        }
        let key = pick(&live, which);
        let consumer = self.consumers.get_mut(&key).unwrap();
        consumer.cancelled = true;
        let queue = QueueId(consumer.queue);
        self.put(ShardInput::Unsubscribe {
            queue,
            consumer: key,
        });
    }

    /// Settles up to `count` unacknowledged messages of one queue.
    pub(super) fn settle(&mut self, first: usize, count: usize, requeue: bool) {
        let held = |messages: &Vec<Message>| {
            messages
                .iter()
                .any(|m| matches!(m.state, State::Held { .. }))
        };
        let queues: Vec<u32> = self
            .queues
            .iter()
            .filter(|(_, messages)| held(messages))
            .map(|(q, _)| *q)
            .collect();
        if queues.is_empty() {
            return;
        }
        let queue = pick(&queues, first);
        let messages = self.queues.get_mut(&queue).unwrap();
        let holder_of = |message: &Message| match message.state {
            State::Held { by, .. } => Some(by.on_channel()),
            _ => None,
        };
        let holders: Vec<ChannelKey> = messages.iter().filter_map(holder_of).collect();
        let holder = pick(&holders, first);
        let mut ranges = Vec::new();
        let mut others = Vec::new();
        for message in messages
            .iter_mut()
            .filter(|message| holder_of(message).is_some())
        {
            let State::Held { position, .. } = message.state else {
                unreachable!("only held ones are left")
            };
            if holder_of(message) != Some(holder) || ranges.len() == count {
                others.push(PositionRange {
                    first: position,
                    len: 1,
                });
                continue;
            }
            ranges.push(PositionRange {
                first: position,
                len: 1,
            });
            message.state = if requeue { State::Waiting } else { State::Done };
            if !requeue && message.logged {
                self.filling.settled.push((queue, message.id));
            }
        }
        let settlement = if requeue {
            Settlement::Requeue
        } else {
            Settlement::Ack
        };
        let queue = QueueId(queue);
        self.put(ShardInput::Settle {
            queue,
            holder,
            ranges,
            settlement,
        });
        // Settlements of another channel must have no effect.
        let holder = ChannelKey {
            channel: 9,
            ..holder
        };
        self.put(ShardInput::Settle {
            queue,
            holder,
            ranges: others,
            settlement,
        });
    }

    pub(super) fn get(&mut self, connection: u64, queue: u32, no_ack: bool) {
        if self.gets.contains_key(&connection) {
            return;
        }
        self.gets.insert(connection, (queue, no_ack));
        self.calm &= !is_logged(queue);
        let holder = ConsumerKey {
            connection: ConnectionId(connection),
            channel: 1,
            serial: 0,
        };
        self.put(ShardInput::Get {
            queue: QueueId(queue),
            holder,
            no_ack,
        });
    }

    pub(super) fn purge(&mut self, connection: u64, queue: u32) {
        if self.purges.contains_key(&connection)
            || self
                .purges
                .values()
                .any(|(check_purge, _)| *check_purge == queue)
        {
            return;
        }
        self.purges
            .insert(connection, (queue, self.queues[&queue].len()));
        self.put(ShardInput::Purge {
            queue: QueueId(queue),
            connection: ConnectionId(connection),
        });
    }

    /// Detaches a connection while no entry is in flight, so that it takes effect immediately.
    pub(super) fn detach_after_commit(&mut self, connection: u64, at_once: bool) {
        self.commit_all();
        self.consumers
            .retain(|key, _| key.connection.0 != connection);
        let left: Vec<Option<u32>> = if at_once {
            vec![None]
        } else {
            QUEUES.map(Some).to_vec()
        };
        for queue in left {
            self.requeue_held(connection, queue);
            let queue = queue.map(QueueId);
            self.put(ShardInput::Detach {
                connection: ConnectionId(connection),
                queue,
            });
        }
    }

    pub(super) fn requeue_held(&mut self, connection: u64, queue: Option<u32>) {
        let queues = self
            .queues
            .iter_mut()
            .filter(|(id, _)| queue.is_none_or(|queue| queue == **id));
        for message in queues.flat_map(|(_, messages)| messages) {
            if matches!(message.state, State::Held { by, .. } if by.connection.0 == connection) {
                message.state = State::Waiting;
            }
        }
    }

    /// Detaches a connection while the detach may have to wait.
    pub(super) fn detach(&mut self, connection: u64, at_once: bool) {
        if !self.purges.is_empty() {
            return;
        }
        let mut output = ShardOutput::default();
        let left: Vec<Option<u32>> = if at_once {
            vec![None]
        } else {
            QUEUES.map(Some).to_vec()
        };
        for queue in left.into_iter().map(|queue| queue.map(QueueId)) {
            let input = ShardInput::Detach {
                connection: ConnectionId(connection),
                queue,
            };
            let Process { shard, log, .. } = &mut self.process;
            shard.handle(input, log, &mut output);
            shard.assert_invariants();
        }
        while self.take_entry() || !self.process.in_flight.is_empty() {
            let at = self.commit_in_model().expect("an entry is in flight");
            let Process { shard, log, .. } = &mut self.process;
            shard.committed(at, log, &mut output);
            shard.assert_invariants();
        }
        self.check_events(output, Some(connection));
        self.consumers
            .retain(|key, _| key.connection.0 != connection);
        self.gets.remove(&connection);
        self.calm = true;
        // Their settlements were logged with the entries above.
        self.durable_settled
            .extend(std::mem::take(&mut self.filling.settled));
        self.commit_all();
    }

    pub(super) fn grant(&mut self, which: usize) {
        let keys: Vec<ConsumerKey> = self.consumers.keys().copied().collect();
        if keys.is_empty() {
            return;
        }
        let consumer = pick(&keys, which);
        let model = self.consumers.get_mut(&consumer).unwrap();
        let (messages, bytes) = std::mem::take(&mut model.sent);
        let queue = QueueId(model.queue);
        self.put(ShardInput::GrantCredit {
            queue,
            consumer,
            messages,
            bytes,
        });
    }
}

impl Sent {
    fn queues(&self) -> Vec<u32> {
        let pair = if self.logged_queues { [1, 2] } else { [3, 4] };
        let queues = [(1, pair[0]), (2, pair[1])];
        let selected = queues.iter().filter(|(bit, _)| self.which & bit != 0);
        selected.map(|(_, queue)| *queue).collect()
    }

    pub(super) fn is_logged(&self) -> bool {
        self.logged_queues && self.persistent
    }

    /// Index in [`World::known`].
    fn kind(&self) -> usize {
        match (self.is_logged(), self.logged_queues) {
            (true, _) => 0,
            (false, true) => 1,
            (false, false) => 2,
        }
    }
}
