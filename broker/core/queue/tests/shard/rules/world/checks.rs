//! Compares events and totals of the shard with the models.

use super::*;

impl World {
    /// Compares the events and the state of the shard with the models.
    pub(super) fn check(&mut self, what: &str, mut output: ShardOutput) -> String {
        self.trace.push_back(String::from(what));
        if self.trace.len() > SHOWN {
            self.trace.pop_front();
        }
        let mut by_queue: BTreeMap<u32, Vec<QueueEvent>> = BTreeMap::new();
        for queue in output.unused.drain(..) {
            self.seen.insert(String::from("unused"));
            by_queue
                .entry(queue.0)
                .or_default()
                .push(QueueEvent::Unused);
        }
        for (connection, events) in output.take_events() {
            for event in events {
                self.check_event(connection, event, &mut by_queue);
            }
        }
        let waits = self.models.values().any(|model| model.awaits);
        assert!(
            waits || self.answers.is_empty(),
            "{what}: publishes have no answer: {:?}",
            self.answers
        );
        let mut ready = 0;
        let waits = |model: &Model| {
            model
                .messages
                .iter()
                .any(|message| matches!(message.state, State::Waiting(..)))
        };
        self.seen.extend(
            self.models
                .values()
                .any(waits)
                .then(|| String::from("waits")),
        );
        for (queue, model) in &mut self.models {
            let expected = sorted(std::mem::take(&mut model.events));
            let events = sorted(by_queue.remove(queue).unwrap_or_default());
            assert_eq!(
                events, expected,
                "{what}: queue {queue} with {:?}",
                model.settings
            );
            ready += model.ready();
        }
        let totals = self.process.shard.totals();
        let held: usize = self.models.values().map(|model| model.held().len()).sum();
        assert_eq!(
            (totals.messages.ready, totals.messages.unacked),
            (ready as u64, held as u64),
            "{what}: ready and unacknowledged"
        );
        let all = self.models.values().flat_map(|model| &model.messages);
        let bytes = self.process.shard.summary().bytes;
        assert_eq!(
            (totals.messages.total(), bytes.total()),
            (all.clone().count() as u64, all.map(|it| it.size).sum()),
            "{what}: number and size of the messages in all states"
        );
        let deadline = self.models.values().filter_map(Model::deadline).min();
        assert_eq!(
            self.process.shard.next_deadline(),
            deadline,
            "{what}: the next deadline"
        );
        format!("{what} {totals:?} {deadline:?}")
    }

    pub(super) fn check_event(
        &mut self,
        connection: ConnectionId,
        event: Event,
        by_queue: &mut BTreeMap<u32, Vec<QueueEvent>>,
    ) {
        let (queue, position, bytes) = match event {
            Event::DeadLetter(letter) => {
                let id = id(&letter.message);
                self.seen.insert(format!("{:?}", letter.reason));
                let queue = by_queue.entry(letter.queue.0).or_default();
                queue.push(QueueEvent::DeadLettered(
                    id,
                    letter.reason,
                    letter.delivery_count,
                ));
                assert_eq!((connection, letter.at_ms), (ConnectionId::NODE, self.now));
                (letter.queue.0, letter.position, letter.message)
            }
            Event::Deliver(key, delivery) => self.check_delivery(key, delivery, by_queue),
            Event::Got(Some(GotMessage { delivery, .. })) => {
                let key = ConsumerKey {
                    connection,
                    channel: 1,
                    serial: 0,
                };
                self.check_delivery(key, delivery, by_queue)
            }
            Event::Confirmed { first, len, .. } => return self.check_answer(first, len, false),
            Event::Refused { first, len, .. } => return self.check_answer(first, len, true),
            Event::Got(None) | Event::Purged(_) | Event::Subscribed(_, Ok(())) => return,
            other => panic!("nobody asked for {other:?}"),
        };
        let model = self.models.get_mut(&queue).unwrap();
        let id = id(&bytes);
        if let Some(message) = model.messages.iter_mut().find(|message| message.id == id) {
            assert!(
                message.position == 0 || message.position == position,
                "a message keeps its place"
            );
            message.position = position;
        }
    }

    pub(super) fn check_answer(&mut self, first: u64, len: u64, refused: bool) {
        self.seen
            .insert(String::from(if refused { "refused" } else { "confirmed" }));
        for number in first..first + len {
            assert!(
                !self.awaited.contains(&number),
                "publish {number} is answered before its commit"
            );
            assert_eq!(
                self.answers.remove(&number),
                Some(refused),
                "publish {number} has one correct answer"
            );
        }
    }

    /// Checks a delivery. Any consumer with free prefetch may receive the message.
    pub(super) fn check_delivery(
        &mut self,
        key: ConsumerKey,
        delivery: Delivery,
        by_queue: &mut BTreeMap<u32, Vec<QueueEvent>>,
    ) -> (u32, u64, CoreMessage) {
        let Delivery {
            queue,
            position,
            redelivered,
            delivery_count,
            message,
            ..
        } = delivery;
        if redelivered || delivery_count > 0 {
            self.seen
                .insert(format!("redelivered {}", delivery_count > 0));
        }
        let id = id(&message);
        by_queue
            .entry(queue.0)
            .or_default()
            .push(QueueEvent::Delivered(id, redelivered, delivery_count));
        let model = self.models.get_mut(&queue.0).unwrap();
        if let Some(message) = model.messages.iter_mut().find(|message| message.id == id)
            && let State::Held(_) = message.state
        {
            message.state = State::Held(key);
        }
        (queue.0, position, message)
    }
}

/// Sorts events, because connections have no common order.
fn sorted(mut events: Vec<QueueEvent>) -> Vec<QueueEvent> {
    events.sort_by_key(|event| match event {
        QueueEvent::Delivered(id, ..) => (0, *id),
        QueueEvent::DeadLettered(..) => (1, 0),
        QueueEvent::Unused => (2, 0),
    });
    events
}
