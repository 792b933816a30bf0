//! The memory that the queues of a shard use or may still need, as totals that follow each change.
//!
//! A waiting message needs 8 bytes, but more when a consumer takes, returns or rejects it. An alarm cannot stop this growth,
//! because only consumers can end the alarm. The node therefore counts the growth from the time of the publish.
//! The same reserve leaves room for a checkpoint, which copies the lists of all queues and streams.

use super::shard::Shard;
use super::{Queue, QueueKind};

/// Bytes by which the slot of a message grows at its first delivery.
const OPEN_SLOT_BYTES: u64 = 16;

/// Bytes for the delivery count of a message in a quorum queue.
const DELIVERY_COUNT_BYTES: u64 = 16;

/// Bytes for a message in the list of waiting dead letters.
const DEAD_LETTER_BYTES: u64 = 8;

/// Bytes for a retry delay, with its copies in a checkpoint.
const RETRY_DELAY_BYTES: u64 = 16;

/// Copies of the index of a stream during a checkpoint. The buffer of a snapshot exists twice while it grows.
const STREAM_INDEX_COPIES: u64 = 2;

/// The memory of one queue, or of all queues of a shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MemoryUse {
    /// See [`Shard::pageable_bytes`].
    pub(super) pageable_bytes: u64,
    /// See [`Shard::backlog_reserve`].
    pub(super) backlog_reserve: u64,
    /// Busy ordering keys, and messages behind them.
    pub(super) key_entries: u64,
    /// Memory of the busy ordering keys.
    pub(super) key_bytes: u64,
    /// Queues with an ordering key.
    pub(super) ordered_queues: u64,
    /// Claimants of failed connections.
    pub(super) disconnected: usize,
}

impl MemoryUse {
    /// Replaces the part of a queue in this total.
    #[inline]
    pub(super) fn replace(&mut self, before: Self, now: Self) {
        self.pageable_bytes = self.pageable_bytes - before.pageable_bytes + now.pageable_bytes;
        self.backlog_reserve = self.backlog_reserve - before.backlog_reserve + now.backlog_reserve;
        self.key_entries = self.key_entries - before.key_entries + now.key_entries;
        self.key_bytes = self.key_bytes - before.key_bytes + now.key_bytes;
        self.ordered_queues = self.ordered_queues - before.ordered_queues + now.ordered_queues;
        self.disconnected = self.disconnected - before.disconnected + now.disconnected;
    }
}

impl Shard {
    /// Returns the bytes by which consumers and checkpoints can still increase the memory of the messages.
    pub fn backlog_reserve(&self) -> u64 {
        self.memory_use.backlog_reserve
    }
}

impl Queue {
    /// Updates this queue's part of the shard's `total` after a change of its messages or settings.
    #[inline]
    pub(super) fn count_memory(&mut self, total: &mut MemoryUse) {
        let now = MemoryUse {
            pageable_bytes: self.store.pageable_bytes(),
            backlog_reserve: self.backlog_reserve(),
            key_entries: self.key_order().map_or(0, |order| order.entries()),
            key_bytes: self.key_order().map_or(0, |order| order.key_bytes()),
            ordered_queues: u64::from(self.settings.ordering_key.is_some()),
            disconnected: self
                .claimants
                .as_ref()
                .map_or(0, |it| it.disconnected_count()),
        };
        total.replace(self.memory_use, now);
        self.memory_use = now;
    }

    fn backlog_reserve(&self) -> u64 {
        if let Some(stream) = &self.stream {
            return STREAM_INDEX_COPIES * stream.messages.index_bytes();
        }
        let messages = self.messages();
        let growth = self.growth_of_message();
        let delivered = messages.unacked + messages.delayed;
        messages.ready * growth + delivered * (growth - OPEN_SLOT_BYTES)
    }

    /// Returns the bytes by which the memory of a ready message can grow.
    ///
    /// Only the kind of the queue matters, because a policy can add dead letters or retry delays after the publish.
    fn growth_of_message(&self) -> u64 {
        if self.settings.kind == QueueKind::Quorum {
            // A message waits for a retry or for the dead-letter router, but never for both.
            OPEN_SLOT_BYTES + DELIVERY_COUNT_BYTES + RETRY_DELAY_BYTES.max(DEAD_LETTER_BYTES)
        } else {
            OPEN_SLOT_BYTES + DEAD_LETTER_BYTES
        }
    }
}
