//! Tracks publisher confirms.

use std::collections::BTreeSet;

use warren_amqp::ToClient;

/// Tracks one batch of publishes at a time on a channel in confirm mode.
#[derive(Debug, Default)]
pub(super) struct Confirms {
    /// Total publishes on the channel.
    published: u64,
    /// Publishes before the current batch.
    earlier: u64,
    /// Sequence numbers not yet acked or nacked. They start at 1.
    unanswered: BTreeSet<u64>,
    refusals: Refusals,
}

/// The messages in a batch that were not accepted.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Refusals {
    /// Zero-based positions of the nacked messages within the batch.
    pub rejected: BTreeSet<u64>,
    /// Number of unroutable messages. `basic.return` doesn't say which ones they were.
    pub returned: u64,
}

impl Refusals {
    /// Returns the number of messages that were nacked or returned.
    pub fn count(&self) -> u64 {
        self.rejected.len() as u64 + self.returned
    }
}

impl Confirms {
    pub(super) fn record_publish(&mut self) {
        self.published += 1;
        self.unanswered.insert(self.published);
    }

    /// Records an ack, nack or return, and ignores any other method.
    pub(super) fn record_method(&mut self, method: &ToClient<'_>) {
        match method {
            ToClient::BasicAck(ack) => {
                self.answer(ack.delivery_tag, ack.multiple);
            }
            ToClient::BasicNack(nack) => {
                for number in self.answer(nack.delivery_tag, nack.multiple) {
                    self.refusals.rejected.insert(number - self.earlier - 1);
                }
            }
            ToClient::BasicReturn(_) => self.refusals.returned += 1,
            _ => {}
        }
    }

    /// Ends the batch if every publish has been acked or nacked.
    pub(super) fn finish(&mut self) -> Option<Refusals> {
        if !self.unanswered.is_empty() {
            return None;
        }
        self.earlier = self.published;
        Some(std::mem::take(&mut self.refusals))
    }

    /// Marks publishes as answered, and returns the sequence numbers that were still outstanding.
    fn answer(&mut self, number: u64, multiple: bool) -> Vec<u64> {
        let first = if multiple { 0 } else { number };
        self.unanswered
            .extract_if(first..=number, |_| true)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use warren_amqp::basic;

    use super::*;

    fn ack(delivery_tag: u64, multiple: bool) -> ToClient<'static> {
        ToClient::BasicAck(basic::Ack {
            delivery_tag,
            multiple,
        })
    }

    #[test]
    fn rejected_messages_have_their_positions_in_the_series() {
        let mut confirms = Confirms::default();
        confirms.record_publish();
        confirms.record_method(&ack(1, false));
        assert_eq!(confirms.finish(), Some(Refusals::default()));

        for _ in 0..4 {
            confirms.record_publish();
        }
        confirms.record_method(&ack(3, false));
        confirms.record_method(&ToClient::BasicNack(basic::Nack {
            delivery_tag: 4,
            multiple: true,
            requeue: false,
        }));
        assert_eq!(confirms.finish(), None);
        confirms.record_method(&ack(5, true));
        assert_eq!(confirms.finish().unwrap().rejected, [0, 2].into());
    }
}
