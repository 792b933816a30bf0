//! Notices that the source of a shovel with `src-delete-after: queue-length` has no ready messages. Without IO.
//!
//! Consumers, a purge or a TTL can remove messages that the shovel has counted at its start. It would otherwise stay, and
//! take later messages in their place.

use warren_amqp::{Table, ToServer, queue};

use crate::amqp_client::{CHANNEL, durable_queue};

/// The requests of an idle shovel for the length of its source queue.
#[derive(Debug)]
pub(super) struct SourceLength {
    queue: String,
    awaits_answer: bool,
    /// Number of deliveries before the last answer, if the queue was empty.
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

    /// Appends a request to the bytes for the source.
    pub(super) fn request(&mut self, output: &mut Vec<u8>) {
        let declare = queue::Declare {
            passive: true,
            ..durable_queue(&self.queue, Table::EMPTY)
        };
        ToServer::QueueDeclare(declare).encode(CHANNEL, output);
        self.awaits_answer = true;
    }

    /// Records an answer with the number of `ready` messages, after this number of `deliveries`. Returns whether the source
    /// has no further message for the shovel.
    pub(super) fn record(&mut self, ready: u32, deliveries: u64) -> bool {
        self.awaits_answer = false;
        if ready > 0 {
            self.empty_after = None;
            return false;
        }
        // An answer can overtake the last deliveries, which no longer count as ready. So a second one has to confirm it.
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
