//! Tells connections which of a shard's queues are applying backpressure because their consumers
//! are lagging.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use warren_model::QueueId;
use warren_queue::ShardInput;

/// A shard's most recent [`lagging_queues`](warren_queue::Shard::lagging_queues).
#[derive(Debug, Default)]
pub struct LaggingQueues {
    queues: Mutex<BTreeSet<QueueId>>,
    /// False if `queues` is empty, which is the usual case.
    exist: AtomicBool,
}

impl LaggingQueues {
    pub(crate) fn set(&self, queues: &BTreeSet<QueueId>) {
        if queues.is_empty() && !self.exist() {
            return;
        }
        let mut known = self.queues.lock();
        if *known != *queues {
            known.clone_from(queues);
            self.exist.store(!queues.is_empty(), Ordering::Relaxed);
        }
    }

    pub fn contains(&self, queue: QueueId) -> bool {
        self.exist() && self.queues.lock().contains(&queue)
    }

    /// Returns the first queue under backpressure that `inputs` publish to, and the batch's message
    /// count. Only the first message of each batch is checked.
    pub fn find(&self, inputs: &[ShardInput]) -> Option<(QueueId, u32)> {
        if !self.exist() {
            return None;
        }
        let queues = self.queues.lock();
        let batches = inputs.iter().filter_map(|input| match input {
            ShardInput::Publish(batch) => Some(batch),
            _ => None,
        });
        batches
            .flat_map(|batch| {
                let own = batch.first_queues().filter(|queue| !batch.is_copy(*queue));
                own.map(|queue| (queue, batch.count))
            })
            .find(|(queue, _)| queues.contains(queue))
    }

    fn exist(&self) -> bool {
        self.exist.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use warren_model::command::{Attributes, PublishHead};
    use warren_queue::PublishBatch;

    use super::*;

    fn publish_to(queue: u32) -> ShardInput {
        let head = PublishHead {
            exchange_len: 0,
            routing_key_len: 0,
            header_len: 0,
            body_len: 0,
            attributes: Attributes::default(),
        };
        let mut commands = Vec::new();
        head.encode([QueueId(queue)].into_iter(), &mut commands);
        ShardInput::Publish(PublishBatch {
            logged: false,
            commands: commands.into(),
            linked: Vec::new(),
            queue_bytes: 0,
            count: 1,
            receipts: vec![],
            copies: Vec::new(),
        })
    }

    #[test]
    fn slow_subscriber_does_not_slow_the_publisher() {
        let lagging = LaggingQueues::default();
        lagging.set(&[QueueId(1)].into());
        let mut input = publish_to(1);
        if let ShardInput::Publish(batch) = &mut input {
            batch.copies.push(QueueId(1));
        }
        assert_eq!(lagging.find(&[input]), None);
    }

    #[test]
    fn publisher_finds_the_queue_that_lags_behind_it() {
        let lagging = LaggingQueues::default();
        assert_eq!(lagging.find(&[publish_to(1)]), None);
        lagging.set(&[QueueId(1)].into());
        let found = lagging.find(&[publish_to(2), publish_to(1)]);
        assert_eq!(found, Some((QueueId(1), 1)));
        assert_eq!(lagging.find(&[publish_to(2)]), None);
        assert!(lagging.contains(QueueId(1)) && !lagging.contains(QueueId(2)));
        lagging.set(&BTreeSet::new());
        assert!(!lagging.contains(QueueId(1)));
    }
}
