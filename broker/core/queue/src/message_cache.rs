//! Cache of recently committed messages. Consumers that keep up with publishers do not read from
//! disk.

use alloc::collections::VecDeque;

use bytes::Bytes;
use warren_model::Location;
use warren_model::command::{Message, Publish};

use crate::limits::MESSAGE_CACHE_BYTES;

/// Estimated memory of a batch besides its commands.
const BATCH_OVERHEAD: usize = 64;

/// The most recent publish batches of the log.
#[derive(Debug, Default)]
pub(super) struct MessageCache {
    /// Batches in log order.
    batches: VecDeque<(Location, Bytes)>,
    bytes: usize,
    /// Index of the last hit. The next lookup usually hits the same batch or the one after it.
    last: usize,
}

impl MessageCache {
    /// Adds a batch without enforcing the size limit. Call [`Self::trim`] afterwards.
    pub(super) fn push(&mut self, at: Location, commands: Bytes) {
        self.bytes += commands.len() + BATCH_OVERHEAD;
        // A linked message can be out of order, because another shard may have written it earlier.
        let index = match self.batches.back() {
            Some((last, _)) if at < *last => self.batches.partition_point(|(batch, _)| *batch < at),
            _ => self.batches.len(),
        };
        self.batches.insert(index, (at, commands));
    }

    /// Removes the oldest batches until the cache is within its limit.
    pub(super) fn trim(&mut self) {
        while self.bytes > MESSAGE_CACHE_BYTES
            && let Some((_, commands)) = self.batches.pop_front()
        {
            self.bytes -= commands.len() + BATCH_OVERHEAD;
            self.last = self.last.saturating_sub(1);
        }
    }

    /// Returns the message of the publish command at `location`.
    pub(super) fn message(&mut self, location: Location) -> Option<Message> {
        let (batch, from) = self.find(location)?;
        let publish = Publish::decode(&batch[from..]).ok()?;
        Some(Message::within(batch, from, &publish))
    }

    fn find(&mut self, location: Location) -> Option<(&Bytes, usize)> {
        // Consumers read messages in order, so most lookups hit the same batch as the last one.
        if !self.has(self.last, location) {
            self.last = self.search(location)?;
        }
        let (batch, commands) = self.batches.get(self.last)?;
        Some((commands, batch.offset_of(location)? as usize))
    }

    fn has(&self, at: usize, location: Location) -> bool {
        self.batches
            .get(at)
            .is_some_and(|(batch, _)| batch.offset_of(location).is_some())
    }

    /// Returns the index of the last batch that starts at or before `location`.
    fn search(&self, location: Location) -> Option<usize> {
        let start = (location.segment, location.offset);
        let is_before = |(batch, _): &(Location, Bytes)| (batch.segment, batch.offset) <= start;
        // A backlog is older than the whole cache, and would otherwise cost a search per message.
        if !is_before(self.batches.front()?) {
            return None;
        }
        if self.has(self.last + 1, location) {
            return Some(self.last + 1);
        }
        self.batches.partition_point(is_before).checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;
    use alloc::vec::Vec;

    use warren_model::QueueId;
    use warren_model::command::{Attributes, PublishHead};

    use super::*;

    /// A batch of `count` publishes whose bodies are their numbers, with the offsets of the
    /// publishes.
    fn batch(count: u8) -> (Bytes, Vec<u32>) {
        let mut commands = vec![];
        let mut starts = vec![];
        for number in 0..count {
            starts.push(commands.len() as u32);
            PublishHead {
                exchange_len: 0,
                routing_key_len: 0,
                header_len: 0,
                body_len: 1,
                attributes: Attributes::default(),
            }
            .encode([QueueId(1)].into_iter(), &mut commands);
            commands.push(number);
        }
        (Bytes::from(commands), starts)
    }

    #[test]
    fn messages_are_found_by_location() {
        let (commands, starts) = batch(3);
        let mut message_cache = MessageCache::default();
        let places = [(1, 500), (1, 900), (2, 24)];
        for (segment, offset) in places {
            message_cache.push(
                Location {
                    segment,
                    offset,
                    len: commands.len() as u32,
                },
                commands.clone(),
            );
        }
        let lookups = places
            .iter()
            .rev()
            .flat_map(|place| starts.iter().enumerate().map(move |start| (place, start)));
        for ((segment, offset), (number, start)) in lookups {
            let location = Location {
                segment: *segment,
                offset: offset + start,
                len: 13,
            };
            let message = message_cache
                .message(location)
                .expect("the message is cached");
            assert_eq!(message.body(), [number as u8]);
        }
        for missing in [(1, 400), (1, 1_500), (3, 24), (0, 900)] {
            let location = Location {
                segment: missing.0,
                offset: missing.1,
                len: 13,
            };
            assert_eq!(message_cache.message(location), None, "{missing:?}");
        }
    }

    #[test]
    fn cache_is_bounded_and_keeps_the_newest_batches() {
        let mut message_cache = MessageCache::default();
        let commands = Bytes::from(vec![0; 100 << 10]);
        for segment in 0..50 {
            message_cache.push(
                Location {
                    segment,
                    offset: 0,
                    len: commands.len() as u32,
                },
                commands.clone(),
            );
            message_cache.trim();
            assert!(message_cache.bytes <= MESSAGE_CACHE_BYTES);
        }
        assert_eq!(
            message_cache.batches.len(),
            MESSAGE_CACHE_BYTES / (commands.len() + BATCH_OVERHEAD)
        );
        assert_eq!(
            message_cache.batches.back().map(|(batch, _)| batch.segment),
            Some(49)
        );
        let huge = Bytes::from(vec![0; MESSAGE_CACHE_BYTES + 1]);
        message_cache.push(
            Location {
                segment: 50,
                offset: 0,
                len: huge.len() as u32,
            },
            huge,
        );
        message_cache.trim();
        assert_eq!((message_cache.batches.len(), message_cache.bytes), (0, 0));
    }
}
