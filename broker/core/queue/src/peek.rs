//! Reads messages without delivering them.

use alloc::vec::Vec;

use warren_model::QueueId;

use super::dispatch::MessageSource;
use super::store::{Body, FoundMessage};
use super::stream::Stream;
use super::{Delivery, Queue, Shard};
use crate::body_reader::BodyReader;

/// The part of a queue that [`Shard::peek`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PeekRange {
    /// Number of ready messages to skip.
    pub skip: u64,
    /// Maximum number of messages.
    pub count: usize,
    /// Maximum size of all messages in bytes. The last message may exceed it.
    pub bytes: usize,
}

impl Shard {
    /// Returns ready messages in the order of delivery. The queue, its counters and the redelivered
    /// flags do not change.
    pub fn peek(
        &mut self,
        queue: QueueId,
        range: PeekRange,
        bodies: &mut dyn BodyReader,
    ) -> Vec<Delivery> {
        let mut source = MessageSource::new(&mut self.message_cache, bodies);
        self.queues
            .get(&queue)
            .map_or_else(Vec::new, |queue| queue.peek(range, &mut source))
    }
}

impl Queue {
    fn peek(&self, range: PeekRange, source: &mut MessageSource<'_>) -> Vec<Delivery> {
        // Only one of the stream and the store is ever non-empty.
        let streamed = self
            .stream
            .iter()
            .flat_map(|stream| stream.peek(range.skip));
        let found = streamed.chain(self.store.peek(range.skip));
        let mut left = range.bytes;
        let mut peeked = Vec::new();
        for found in found.take(range.count) {
            if left == 0 {
                break;
            }
            let Some(delivery) = source.delivery(self.id, found) else {
                continue;
            };
            left = left.saturating_sub(delivery.message.size());
            peeked.push(Delivery {
                offset: self.stream.as_ref().map(|_| delivery.position),
                ..delivery
            });
        }
        peeked
    }
}

impl Stream {
    /// Messages in order, without the first `skip`. Their positions are their offsets.
    pub(super) fn peek(&self, skip: u64) -> impl Iterator<Item = FoundMessage> {
        let first = self.messages.first_offset().saturating_add(skip);
        self.messages
            .starting_at(first)
            .map(|(offset, record)| FoundMessage {
                position: offset,
                redelivered: false,
                delivery_count: 0,
                bytes: record.location.len,
                body: Body::Log {
                    location: record.location,
                    shared: record.shared,
                },
            })
    }
}
