//! A set of consumers that take turns in the order of their numbers.

use alloc::collections::BTreeSet;

/// A rotating set of consumer numbers. Unlike [`RoundRobin`](super::round_robin::RoundRobin), it ignores priorities and
/// duplicate inserts.
#[derive(Debug)]
pub(super) struct Turns {
    numbers: BTreeSet<u32>,
    /// Smaller numbers have had their turn in this round.
    next: u32,
}

impl Turns {
    pub(super) const fn new() -> Self {
        Self {
            numbers: BTreeSet::new(),
            next: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.numbers.is_empty()
    }

    pub(super) fn insert(&mut self, number: u32) {
        self.numbers.insert(number);
    }

    pub(super) fn remove(&mut self, number: u32) {
        self.numbers.remove(&number);
    }

    /// Returns the consumer whose turn it is. It keeps its turn until it passes or is removed.
    pub(super) fn current(&mut self) -> Option<u32> {
        let in_this_round = self.numbers.range(self.next..).next();
        self.next = *in_this_round.or_else(|| self.numbers.first())?;
        Some(self.next)
    }

    /// Continues with the consumer after `number`.
    pub(super) fn pass(&mut self, number: u32) {
        self.next = number + 1;
    }
}
