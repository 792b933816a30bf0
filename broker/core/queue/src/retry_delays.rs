//! Tracks messages that are waiting out a retry delay.
//!
//! A client can requeue millions of messages in any order, each with a different end time, so memory for an entry is
//! reserved for every message in a quorum queue. The lists are packed to keep that reserve small.

use core::ops::Range;

use super::packed_pairs::PackedPairs;

/// Positions ordered by the end of their delay, in milliseconds since the Unix epoch.
///
/// Each position is rotated so that its priority byte comes last, which keeps the deltas between neighbours small.
#[derive(Debug, Default)]
pub(super) struct RetryDelays(PackedPairs);

impl RetryDelays {
    /// Adds a message that waits until `end`.
    pub(super) fn insert(&mut self, end: u64, position: u64) {
        self.0.insert((end, position.rotate_left(u8::BITS)));
    }

    /// Removes the next message whose delay has ended, and returns its position.
    pub(super) fn pop_ended(&mut self, now: u64) -> Option<u64> {
        if self.next_end()? > now {
            return None;
        }
        let (_, rotated) = self.0.pop_first()?;
        Some(rotated.rotate_right(u8::BITS))
    }

    /// Returns `(end of delay, position)` for each message.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0
            .iter()
            .map(|(end, rotated)| (end, rotated.rotate_right(u8::BITS)))
    }

    /// Returns the time at which the next delay ends.
    pub(super) fn next_end(&self) -> Option<u64> {
        self.0.first().map(|(end, _)| end)
    }

    /// Returns the number of messages.
    pub(super) fn count(&self) -> u64 {
        self.0.len() as u64
    }
}

/// Ends of retry delays by sequence number, for snapshots and replays.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LoggedDelays(PackedPairs);

impl LoggedDelays {
    /// Adds a message that has no delay yet.
    pub(super) fn insert(&mut self, sequence: u64, end: u64) {
        self.0.insert((sequence, end));
    }

    /// Removes the delays of these messages.
    pub(super) fn remove(&mut self, sequences: Range<u64>) {
        self.0.remove((sequences.start, 0)..(sequences.end, 0));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count() == 0
    }

    /// Returns the number of messages.
    pub(super) fn count(&self) -> u64 {
        self.0.len() as u64
    }

    /// Like [`Self::iter`], but frees memory as it goes.
    pub(super) fn drain(mut self) -> impl Iterator<Item = (u64, u64)> {
        core::iter::from_fn(move || self.0.pop_first())
    }

    /// Returns the sequence numbers in ascending order, each with the end of its delay.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter()
    }
}

impl FromIterator<(u64, u64)> for LoggedDelays {
    /// Collects `(sequence number, end of delay)` pairs. The sequence numbers must be distinct.
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(messages: I) -> Self {
        Self(messages.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use alloc::collections::BTreeMap;
    use alloc::vec::Vec;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn messages_return_by_time_and_position() {
        let mut delays = RetryDelays::default();
        for (end, position) in [
            (20, 7),
            (10, 3),
            (10, 4),
            (10, 9),
            (20, 8),
            (10, 5),
            (10, 1),
        ] {
            delays.insert(end, position);
        }
        assert_eq!((delays.count(), delays.next_end()), (7, Some(10)));
        assert_eq!(delays.pop_ended(9), None);
        assert!(
            delays.iter().eq([1, 3, 4, 5, 9]
                .map(|position| (10, position))
                .into_iter()
                .chain([(20, 7), (20, 8)]))
        );
        let ended: Vec<u64> = core::iter::from_fn(|| delays.pop_ended(10)).collect();
        assert_eq!(ended, [1, 3, 4, 5, 9]);
        let rest: Vec<u64> = core::iter::from_fn(|| delays.pop_ended(30)).collect();
        assert_eq!((rest, delays.count()), (Vec::from([7, 8]), 0));
    }

    proptest! {
        #[test]
        fn messages_keep_their_priority_and_return_by_time_and_sequence(
            messages in btree_set((0..4_u64, 0..1_u64 << 56, any::<u8>()), 0..200),
        ) {
            let expected: Vec<_> = messages
                .into_iter()
                .map(|(end, sequence, priority)| (end, u64::from(priority) << 56 | sequence))
                .collect();
            let mut delays = RetryDelays::default();
            for &(end, position) in expected.iter().rev() {
                delays.insert(end, position);
            }
            prop_assert!(delays.iter().eq(expected.iter().copied()));
            for (end, position) in expected {
                prop_assert_eq!(delays.pop_ended(end), Some(position));
            }
        }

        #[test]
        fn logged_delays_behave_like_a_map(steps in vec((0..200_u64, 0..150_u64, 0..4_u64), 0..20)) {
            let mut delays = LoggedDelays::default();
            let mut model = BTreeMap::new();
            for (first, len, end) in steps {
                let range = first..first + len;
                delays.remove(range.clone());
                model.retain(|sequence, _| !range.contains(sequence));
                if end > 0 {
                    range.clone().for_each(|sequence| delays.insert(sequence, end));
                    model.extend(range.map(|sequence| (sequence, end)));
                }
                prop_assert!(delays.iter().eq(model.clone()));
                prop_assert_eq!(delays.count(), model.len() as u64);
                prop_assert_eq!(delays.is_empty(), model.is_empty());
            }
        }
    }
}
