//! The ready messages of one key.

use alloc::collections::{BTreeSet, VecDeque};

use warren_model::spare_capacity::SpareCapacity;

/// The priority bits of a position. Flipping them turns a position into a *rank*, which sorts in delivery order, and
/// back.
const PRIORITY: u64 = 0xff << 56;

/// Positions in delivery order: highest priority first, then oldest first.
///
/// Nearly all messages arrive in that order and go into a plain list, which needs less than half the memory of a set.
#[derive(Debug, Default)]
pub(super) struct ReadyPositions {
    /// Ranks that were added in ascending order.
    appended: VecDeque<u64>,
    /// All other ranks: those of requeued messages, and of messages that overtake a lower priority.
    inserted: BTreeSet<u64>,
}

impl ReadyPositions {
    pub(super) fn first(&self) -> Option<u64> {
        let firsts = self
            .appended
            .front()
            .into_iter()
            .chain(self.inserted.first());
        firsts.min().map(|rank| rank ^ PRIORITY)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u64> {
        let mut appended = self.appended.iter().peekable();
        let mut inserted = self.inserted.iter().peekable();
        core::iter::from_fn(move || {
            let rank = match (appended.peek(), inserted.peek()) {
                (Some(first), Some(other)) if first < other => appended.next(),
                (_, Some(_)) => inserted.next(),
                (_, None) => appended.next(),
            };
            rank.map(|rank| rank ^ PRIORITY)
        })
    }

    pub(super) fn insert(&mut self, position: u64) {
        let rank = position ^ PRIORITY;
        if self.appended.back().is_none_or(|last| *last < rank) {
            self.appended.push_back(rank);
        } else {
            self.inserted.insert(rank);
        }
    }

    pub(super) fn remove(&mut self, position: u64) {
        let rank = position ^ PRIORITY;
        if self.appended.pop_front_if(|first| *first == rank).is_none()
            && !self.inserted.remove(&rank)
        {
            let index = self.appended.binary_search(&rank);
            debug_assert!(index.is_ok(), "message {position} is not ready");
            if let Ok(index) = index {
                self.appended.remove(index);
            }
        }
        self.appended.release_spare();
    }
}
