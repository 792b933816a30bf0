//! Counts the slots of a store one by one, for the queue's [invariants](crate::invariants).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::chunk::{Chunk, LOGGED, PAGED};
use super::{Amount, State, Store};
use crate::dead_letters::HELD_BY_ROUTER;
use crate::keys::{KeyId, Stage};

/// The messages of a queue that are indexed or not simply ready.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Census {
    /// Key, position and stage of each indexed message, by priority and age.
    pub(crate) indexed: Vec<(KeyId, u64, Stage)>,
    pub(crate) assigned: u64,
    /// Number of unacknowledged messages by holder token.
    pub(crate) held_by_clients: BTreeMap<u32, u32>,
    pub(crate) retry_delay: Amount,
    /// Dead letters, whether they are waiting or with the router.
    pub(crate) dead_letters: Amount,
    pub(crate) refused: Amount,
}

impl Store {
    /// Adds the store's messages to `census`.
    ///
    /// # Panics
    /// A total of the store or of a chunk is wrong, or the cursor has skipped a ready message.
    pub(crate) fn count(&self, census: &mut Census) {
        let mut end = self.range().first;
        for (index, chunk) in self.chunks.iter().enumerate() {
            assert!(chunk.position >= end, "chunks ascend and don't overlap");
            end = chunk.end();
            let is_last = index + 1 == self.chunks.len();
            assert!(chunk.live > 0 || is_last, "empty chunks are freed");
            self.count_chunk(chunk, census);
        }
        assert!(end <= self.next_position);
        if self.chunks.iter().any(|chunk| chunk.keys.is_some()) {
            self.list_indexed(census);
        }

        let sum = |total: fn(&Chunk) -> u64| self.chunks.iter().map(total).sum::<u64>();
        assert_eq!(self.ready, sum(|chunk| chunk.ready.into()));
        assert_eq!(self.live, sum(|chunk| chunk.live.into()));
        assert_eq!(self.ready_bytes, sum(|chunk| chunk.ready_bytes));
        assert_eq!(
            self.pageable_bytes,
            sum(|chunk| chunk.transient.pageable_bytes)
        );
    }

    fn list_indexed(&self, census: &mut Census) {
        let mut has_unindexed = false;
        for chunk in &self.chunks {
            for (index, slot) in chunk.slots.iter().enumerate() {
                match (slot.stage(), chunk.key(index)) {
                    (Some(stage), Some(key)) => {
                        assert!(!has_unindexed, "indexed messages come before all others");
                        census
                            .indexed
                            .push((key, chunk.position + index as u64, stage));
                    }
                    (Some(_), None) => has_unindexed = true,
                    (None, _) => {}
                }
            }
        }
    }

    fn count_chunk(&self, chunk: &Chunk, census: &mut Census) {
        let mut ready = Amount::default();
        let mut stored = Amount::default();
        let mut in_memory = Amount::default();
        let mut paged = Amount::default();
        for (position, slot) in (chunk.position..).zip(chunk.slots.iter()) {
            let bytes = slot.body_len;
            match slot.state {
                State::Removed => continue,
                State::Ready => {
                    assert!(
                        position >= self.cursor || position < self.floor,
                        "the ready message {position} would never be delivered"
                    );
                    ready.add(bytes);
                }
                State::Assigned => census.assigned += 1,
                State::Held if slot.holder == HELD_BY_ROUTER => census.dead_letters.add(bytes),
                State::Held => *census.held_by_clients.entry(slot.holder).or_default() += 1,
                State::RetryDelay => census.retry_delay.add(bytes),
                State::DeadLetter => census.dead_letters.add(bytes),
                State::Refused => census.refused.add(bytes),
            }
            stored.add(slot.location.len);
            if slot.has(PAGED) {
                paged.add(bytes);
            } else if !slot.has(LOGGED) {
                in_memory.add(bytes);
            }
        }
        assert_eq!(u64::from(chunk.ready), ready.messages);
        assert_eq!(chunk.ready_bytes, ready.bytes);
        assert_eq!(u64::from(chunk.live), stored.messages);
        assert_eq!(chunk.stored_bytes, stored.bytes);
        assert_eq!(chunk.transient.in_memory, in_memory);
        assert_eq!(chunk.transient.paged, paged);
    }
}
