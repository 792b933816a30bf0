//! Compares events of the shard with the model.

use super::*;

impl World {
    /// Checks a batch of events. `leaving` is a connection that was detached within the batch.
    pub(super) fn check_events(&mut self, mut output: ShardOutput, leaving: Option<u64>) {
        let mut batch = output.take_events();
        batch.sort_by_key(|(connection, _)| Some(connection.0) != leaving);
        let mut received = Vec::new();
        let mut check_purge = Vec::new();
        let mut got_nothing = Vec::new();
        for (connection, events) in batch {
            for event in events {
                match event {
                    Event::Deliver(key, delivery) => {
                        received.push(self.check_consumer(key, &delivery))
                    }
                    Event::Confirmed {
                        channel: 1,
                        first,
                        len,
                    } => self.check_confirm(first, len),
                    Event::Subscribed(key, Ok(())) => {
                        self.consumers.get_mut(&key).unwrap().active = true
                    }
                    Event::Unsubscribed(key) => {
                        self.consumers.remove(&key);
                    }
                    Event::Got(got) => {
                        let (queue, no_ack) = self
                            .gets
                            .remove(&connection.0)
                            .expect("an answer has a question");
                        match got {
                            Some(GotMessage { delivery, .. }) => {
                                let to = ConsumerKey {
                                    connection,
                                    channel: 1,
                                    serial: 0,
                                };
                                assert_eq!(delivery.queue.0, queue);
                                received.push(of(&delivery, to, no_ack));
                            }
                            None => got_nothing.push(queue),
                        }
                    }
                    Event::Purged(count) => {
                        let (queue, bound) = self
                            .purges
                            .remove(&connection.0)
                            .expect("an answer has a question");
                        check_purge.push((queue, bound, count));
                    }
                    other => panic!("nobody asked for {other:?}"),
                }
            }
        }
        if leaving.is_none() {
            self.check_order(&received, &check_purge);
        }
        received
            .iter()
            .for_each(|message| self.check_delivery(message, leaving));
        if let Some(connection) = leaving {
            self.requeue_held(connection, None);
        }
        check_purge
            .iter()
            .for_each(|(queue, bound, count)| self.check_purge(*queue, *bound, *count));
        for queue in got_nothing.iter().filter(|_| self.calm) {
            let waiting = self.queues[queue]
                .iter()
                .filter(|message| message.state == State::Waiting)
                .count();
            assert_eq!(waiting, 0, "a get from queue {queue} found nothing");
        }
    }

    pub(super) fn check_consumer(&mut self, key: ConsumerKey, delivery: &Delivery) -> Received {
        let consumer = self
            .consumers
            .get_mut(&key)
            .expect("only live consumers are sent messages");
        assert!(
            !consumer.cancelled,
            "a consumer that was cancelled is sent nothing"
        );
        assert_eq!(consumer.queue, delivery.queue.0);
        consumer.sent.0 += 1;
        consumer.sent.1 += delivery.message.size() as u64;
        of(delivery, key, consumer.no_ack)
    }

    pub(super) fn check_confirm(&mut self, first: u64, len: u64) {
        for number in first..first + len {
            let may_be = self.unconfirmed.remove(&number);
            assert_eq!(
                may_be,
                Some(true),
                "publish {number} is confirmed once, after its commit"
            );
        }
    }

    /// Checks that messages are delivered in order, to each connection and from each queue.
    pub(super) fn check_order(&self, received: &[Received], check_purge: &[(u32, usize, u64)]) {
        for queue in QUEUES {
            let messages = &self.queues[&queue];
            let place = |id: u64| {
                messages
                    .iter()
                    .position(|message| message.id == id)
                    .expect("nothing is invented")
            };
            let received: Vec<&Received> = received
                .iter()
                .filter(|message| message.queue == queue)
                .collect();
            let places: BTreeSet<usize> =
                received.iter().map(|message| place(message.id)).collect();
            for connection in 1..=CONNECTIONS {
                let mine = received
                    .iter()
                    .filter(|message| message.to.connection.0 == connection);
                assert!(
                    mine.map(|message| place(message.id)).is_sorted(),
                    "queue {queue}: out of order"
                );
            }
            let Some(last) = places.last() else { continue };
            let bound = check_purge
                .iter()
                .find(|(check_purge, ..)| *check_purge == queue)
                .map_or(0, |(_, bound, _)| *bound);
            for (at, message) in messages.iter().enumerate().take(*last).skip(bound) {
                let overtaken = message.state == State::Waiting && !places.contains(&at);
                assert!(
                    !overtaken,
                    "queue {queue}: message {} was overtaken",
                    message.id
                );
            }
        }
    }

    pub(super) fn check_delivery(&mut self, received: &Received, leaving: Option<u64>) {
        let messages = self.queues.get_mut(&received.queue).unwrap();
        let message = messages
            .iter_mut()
            .find(|message| message.id == received.id)
            .expect("nothing is invented");
        let free = match message.state {
            State::Waiting => true,
            State::Held { by, .. } => leaving == Some(by.connection.0),
            State::Done => false,
        };
        assert!(
            free,
            "message {} is handed out while it is {:?}",
            message.id, message.state
        );
        assert!(
            received.redelivered || !message.seen,
            "message {} was seen before and is not flagged",
            message.id
        );
        assert!(
            message.seen || message.old || !received.redelivered,
            "message {} is flagged and new",
            message.id
        );
        message.seen = true;
        if received.no_ack {
            message.state = State::Done;
            if message.logged {
                self.filling.settled.push((received.queue, received.id));
            }
        } else {
            message.state = State::Held {
                by: received.to,
                position: received.position,
            };
        }
    }

    pub(super) fn check_purge(&mut self, queue: u32, bound: usize, count: u64) {
        let mut check_purge = 0;
        for message in self.queues.get_mut(&queue).unwrap().iter_mut().take(bound) {
            if message.state == State::Waiting {
                check_purge += 1;
                message.state = State::Done;
                if message.logged {
                    self.filling.settled.push((queue, message.id));
                }
            }
        }
        assert_eq!(count, check_purge, "a purge of queue {queue}");
    }

    pub(super) fn held_by(&self, key: ConsumerKey) -> u32 {
        let all = self.queues.values().flatten();
        let held = all
            .filter(|message| matches!(message.state, State::Held { by, .. } if by == key))
            .count();
        u32::try_from(held).unwrap()
    }

    pub(super) fn check_prefetch(&self) {
        for (key, consumer) in &self.consumers {
            let limit = if consumer.prefetch_count == 0 {
                u32::MAX
            } else {
                consumer.prefetch_count
            };
            assert!(
                consumer.no_ack || self.held_by(*key) <= limit,
                "{key:?} holds more than its prefetch"
            );
        }
    }

    pub(super) fn check_ready_messages_are_delivered(&self) {
        for (key, consumer) in self
            .consumers
            .iter()
            .filter(|(_, consumer)| consumer.active && !consumer.cancelled)
        {
            let unlimited = consumer.no_ack || consumer.prefetch_count == 0;
            let can_take = unlimited || self.held_by(*key) < consumer.prefetch_count;
            let waits = self.queues[&consumer.queue]
                .iter()
                .any(|message| message.state == State::Waiting);
            assert!(
                !(can_take && waits),
                "queue {} keeps messages from {key:?}",
                consumer.queue
            );
        }
    }
}

fn of(delivery: &Delivery, to: ConsumerKey, no_ack: bool) -> Received {
    Received {
        queue: delivery.queue.0,
        id: id(&delivery.message),
        position: delivery.position,
        to,
        no_ack,
        redelivered: delivery.redelivered,
    }
}
