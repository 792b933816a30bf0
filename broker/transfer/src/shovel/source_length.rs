//! Detects when the source of a `src-delete-after: queue-length` shovel has run dry. Does no IO.
//!
//! Other consumers, a purge or a TTL can remove messages that the shovel counted when it started. Without this check it
//! would linger and move newer messages in their place.

use warren_amqp::{Table, ToServer, queue};
use warren_amqp_client::{CHANNEL, durable_queue};

/// Polls the source queue's depth while the shovel is idle.
#[derive(Debug)]
pub(super) struct SourceLength {
    queue: String,
    awaits_answer: bool,
    /// The delivery count at the last poll, if that poll found the queue empty.
    empty_after: Option<u64>,
}

impl SourceLength {
    pub(super) fn new(queue: String) -> Self {
        Self {
            queue,
            awaits_answer: false,
            empty_after: None,
        }
    }

    pub(super) fn awaits_answer(&self) -> bool {
        self.awaits_answer
    }

    /// Encodes a passive declare into `output`.
    pub(super) fn request(&mut self, output: &mut Vec<u8>) {
        let declare = queue::Declare {
            passive: true,
            ..durable_queue(&self.queue, Table::EMPTY)
        };
        ToServer::QueueDeclare(declare).encode(CHANNEL, output);
        self.awaits_answer = true;
    }

    /// Records a poll result of `ready` messages, seen after `deliveries` deliveries. Returns whether the source is
    /// exhausted.
    pub(super) fn record(&mut self, ready: u32, deliveries: u64) -> bool {
        self.awaits_answer = false;
        if ready > 0 {
            self.empty_after = None;
            return false;
        }
        // A reply can overtake deliveries that no longer count as ready, so require two empty polls with no delivery in
        // between.
        self.empty_after.replace(deliveries) == Some(deliveries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn source_is_empty_after_two_answers_without_a_message_between_them() {
        let mut length = SourceLength::new(String::from("orders"));
        for (ready, deliveries) in [(0, 4), (0, 5), (1, 5), (0, 5)] {
            assert!(!length.record(ready, deliveries));
        }
        assert!(length.record(0, 5));
    }
}
