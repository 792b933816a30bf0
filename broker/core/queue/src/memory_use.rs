//! Running totals of the memory that a shard's queues use or may still need.
//!
//! A waiting message needs 8 bytes, and more once a consumer takes, requeues or rejects it. An alarm can't stop that
//! growth, because only consumers can clear the alarm, so the node reserves it at publish time. The same reserve covers
//! checkpoints, which copy the index of every queue and stream.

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

/// Copies of a stream's index during a checkpoint. The snapshot buffer briefly exists twice when it grows.
const STREAM_INDEX_COPIES: u64 = 2;

/// The memory of one queue, or of all queues of a shard.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct MemoryUse {
    /// See [`Shard::pageable_bytes`].
    pub(super) pageable_bytes: u64,
    /// See [`Shard::backlog_reserve`].
    pub(super) backlog_reserve: u64,
    /// Number of queues that have messages whose keys aren't indexed.
    pub(super) backfills: u64,
    /// Number of disconnected claimants.
    pub(super) disconnected: usize,
}

impl MemoryUse {
    /// Updates the total for one queue's change from `before` to `now`.
    #[inline]
    pub(super) fn replace(&mut self, before: Self, now: Self) {
        self.pageable_bytes = self.pageable_bytes - before.pageable_bytes + now.pageable_bytes;
        self.backlog_reserve = self.backlog_reserve - before.backlog_reserve + now.backlog_reserve;
        self.backfills = self.backfills - before.backfills + now.backfills;
        self.disconnected = self.disconnected - before.disconnected + now.disconnected;
    }
}

impl Shard {
    /// Returns the bytes reserved for memory growth that consumers and checkpoints may still cause.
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
            backfills: u64::from(self.store.unindexed() > 0),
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

    /// Returns how many more bytes a ready message may come to need.
    ///
    /// This depends only on the queue type, because a policy can enable dead-lettering or retry delays after the
    /// publish.
    fn growth_of_message(&self) -> u64 {
        if self.settings.kind == QueueKind::Quorum {
            // A message waits for a retry or for the dead-letter router, but never for both.
            OPEN_SLOT_BYTES + DELIVERY_COUNT_BYTES + RETRY_DELAY_BYTES.max(DEAD_LETTER_BYTES)
        } else {
            OPEN_SLOT_BYTES + DEAD_LETTER_BYTES
        }
    }
}
