//! Reads of backlogs that are only on the disk.
//!
//! When the next message of a queue is not in the page cache, the queue is *cold*. It then passes the locations of its
//! following messages to [`BodyReader::read_ahead`], in batches that grow. The disk reads them in parallel.
//!
//! Consumers do not block their shard meanwhile. Their queue asks for a [load](BodyReader::load) of the message, and
//! continues at [`Shard::loaded`](super::Shard::loaded). `basic.get` and dead-lettering wait for the disk.

use alloc::vec::Vec;
use core::mem;
use core::task::Poll;

use crate::body_reader::BodyReader;
use crate::command::Message;
use crate::limits::{READ_AHEAD_BYTES_PER_MESSAGE, READ_AHEAD_MESSAGES, READ_AHEAD_MIN_MESSAGES};
use crate::location::Location;

/// Number of reads without a wait after which a queue is not cold any more. Reads of other queues are cheaper.
const WARM_READS: u16 = 1 << 15;

/// The reads from the log while a queue handles one input.
#[derive(Debug, Default)]
pub(super) struct LogReads {
    /// True if the queue or the current consumer reads ahead.
    pub(super) is_cold: bool,
    /// The message of a load that has not ended.
    pub(super) loading: Option<Location>,
    /// The message of a load that has just ended.
    pub(super) loaded: Option<Location>,
    /// The message at which deliveries have stopped, because it is not in memory.
    pub(super) awaited: Option<Location>,
    /// Messages that were read since the last [`ReadAhead::advance`].
    count: u16,
    /// True if a message since the last [`ReadAhead::advance`] was not in memory.
    has_missed: bool,
    /// True if messages have left the queue without a read, so that earlier requests are of no use.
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
        // The kernel may have dropped the message again, or the queue may have. Further loads could then repeat forever.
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
        // If an assigned and a ready message both wait, the assigned one is first in the next dispatch, too.
        self.awaited.get_or_insert(at);
        Poll::Pending
    }
}

/// The messages that a queue or a single consumer has requested from the disk.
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

    /// Counts a message that leaves the line without a read.
    pub(super) fn skip_message(&mut self) {
        self.ahead = self.ahead.saturating_sub(1);
    }

    /// Counts new reads, and requests the next batch when they have reached the last one. `upcoming` returns the locations of
    /// the next messages in the order of delivery.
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
