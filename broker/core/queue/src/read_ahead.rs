//! Prefetches backlogs from disk.
//!
//! A queue is *cold* when its next message is not in the page cache. It then passes the locations of upcoming messages
//! to [`BodyReader::read_ahead`] in growing batches, so that the disk can read them in parallel.
//!
//! Deliveries to consumers never block the shard: the queue requests a [load](BodyReader::load) and continues in
//! [`Shard::loaded`](super::Shard::loaded). `basic.get` and dead-lettering do block on the disk.

use alloc::vec::Vec;
use core::mem;
use core::task::Poll;

use warren_model::Location;
use warren_model::command::Message;

use crate::body_reader::BodyReader;
use crate::limits::{READ_AHEAD_BYTES_PER_MESSAGE, READ_AHEAD_MESSAGES, READ_AHEAD_MIN_MESSAGES};

/// Number of consecutive page cache hits after which a queue is warm again, which makes its reads cheaper.
const WARM_READS: u16 = 1 << 15;

/// Tracks a queue's log reads while it handles one input.
#[derive(Debug, Default)]
pub(super) struct LogReads {
    /// True if the queue or the current consumer reads ahead.
    pub(super) is_cold: bool,
    /// The message currently being loaded.
    pub(super) loading: Option<Location>,
    /// The message whose load has just finished.
    pub(super) loaded: Option<Location>,
    /// The message at which deliveries have stopped, because it is not in memory.
    pub(super) awaited: Option<Location>,
    /// Messages that were read since the last [`ReadAhead::advance`].
    count: u16,
    /// True if a message since the last [`ReadAhead::advance`] was not in memory.
    has_missed: bool,
    /// Set if messages left the queue unread, which makes earlier prefetch requests useless.
    pub(super) has_skipped: bool,
}

impl LogReads {
    /// Reads a message, and waits for the disk if necessary.
    pub(super) fn read(&mut self, at: Location, bodies: &mut dyn BodyReader) -> Option<Message> {
        self.count = self.count.saturating_add(1);
        if let Poll::Ready(message) = bodies.read_now(at, self.is_cold) {
            return message;
        }
        self.has_missed = true;
        bodies.read(at)
    }

    /// Reads a message if it is in memory.
    pub(super) fn read_now(
        &mut self,
        at: Location,
        bodies: &mut dyn BodyReader,
    ) -> Poll<Option<Message>> {
        // After a load, do a blocking read. The kernel may have evicted the message again, or the queue may have
        // dropped it, and retrying the load could go on forever.
        if let Some(loaded) = self.loaded.take() {
            self.has_skipped = loaded != at;
            return Poll::Ready(self.read(at, bodies));
        }
        if self.loading != Some(at) {
            if let Poll::Ready(message) = bodies.read_now(at, self.is_cold) {
                self.count = self.count.saturating_add(1);
                return Poll::Ready(message);
            }
            self.has_missed = true;
        }
        // Keep the first miss. If an assigned and a ready message both miss, the next dispatch also starts with the
        // assigned one.
        self.awaited.get_or_insert(at);
        Poll::Pending
    }
}

/// Prefetch state of a queue or a single consumer.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// Number of requested messages that were not read yet.
    ahead: u16,
    /// Number of messages in the last batch.
    last_batch: u16,
    /// Maximum number of messages in the last batch. 0: the queue is not cold.
    batch_limit: u16,
    /// Number of reads since the last one that had to wait.
    hits: u16,
}

impl ReadAhead {
    pub(super) fn is_cold(&self) -> bool {
        self.batch_limit > 0
    }

    /// Accounts for a prefetched message that the queue won't read now.
    pub(super) fn skip_message(&mut self) {
        self.ahead = self.ahead.saturating_sub(1);
    }

    /// Accounts for new reads, and requests another batch once they reach the most recent one. `upcoming` yields the
    /// locations of the next messages in delivery order.
    #[inline]
    pub(super) fn advance<I: Iterator<Item = Location>>(
        &mut self,
        reads: &mut LogReads,
        bodies: &mut dyn BodyReader,
        upcoming: impl FnOnce() -> I,
    ) {
        let count = mem::take(&mut reads.count);
        if mem::take(&mut reads.has_skipped) {
            self.ahead = 0;
        }
        if mem::take(&mut reads.has_missed) {
            self.hits = 0;
        } else if count > 0 && self.is_cold() {
            self.hits = self.hits.saturating_add(count);
        } else {
            return;
        }
        self.ahead = self.ahead.saturating_sub(count);
        if self.hits >= WARM_READS {
            *self = Self::default();
        } else if self.ahead < self.last_batch.max(1) {
            self.request(upcoming(), bodies);
        }
    }

    fn request(&mut self, upcoming: impl Iterator<Item = Location>, bodies: &mut dyn BodyReader) {
        // The first batch is small, because a client may want only one message.
        self.batch_limit =
            (2 * self.batch_limit).clamp(READ_AHEAD_MIN_MESSAGES, READ_AHEAD_MESSAGES);
        let mut room = u32::from(self.batch_limit) * READ_AHEAD_BYTES_PER_MESSAGE;
        let mut batch = Vec::new();
        let new = upcoming.skip(self.ahead.into());
        for at in new.take(self.batch_limit.into()) {
            batch.push(at);
            room = room.saturating_sub(at.len);
            if room == 0 {
                break;
            }
        }
        self.last_batch = batch.len() as u16;
        self.ahead += self.last_batch;
        if self.ahead == 0 {
            *self = Self::default();
        }
        if !batch.is_empty() {
            bodies.read_ahead(batch);
        }
    }
}
