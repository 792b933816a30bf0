//! Messages that wait for the end of their retry delay.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

/// Positions by the end of their delay, in milliseconds since the Unix epoch.
///
/// A client can return millions of messages at once, and perhaps only every second one. 64 positions with the same end
/// share an entry.
#[derive(Debug, Default)]
pub(super) struct RetryDelays {
    /// A bit for each position, by the end of the delay and the position divided by 64.
    blocks: BTreeMap<(u64, u64), u64>,
    count: u64,
}

impl RetryDelays {
    /// Adds a message that waits until `end`.
    pub(super) fn insert(&mut self, end: u64, position: u64) {
        let block = self.blocks.entry((end, position / 64)).or_default();
        let bit = 1 << (position % 64);
        self.count += u64::from(*block & bit == 0);
        *block |= bit;
    }

    /// Removes the next message whose delay has ended, and returns its position.
    pub(super) fn pop_ended(&mut self, now: u64) -> Option<u64> {
        let mut next = self.blocks.first_entry()?;
        let (end, block) = *next.key();
        if end > now {
            return None;
        }
        let first = next.get().trailing_zeros();
        *next.get_mut() &= !(1 << first);
        if *next.get() == 0 {
            next.remove();
        }
        self.count -= 1;
        Some(block * 64 + u64::from(first))
    }

    /// Returns all messages: the end of the delay and the position.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        self.blocks.iter().flat_map(|((end, block), bits)| {
            (0..64)
                .filter(move |bit| bits >> bit & 1 == 1)
                .map(move |bit| (*end, block * 64 + bit))
        })
    }

    /// Returns the time at which the next delay ends.
    pub(super) fn next_end(&self) -> Option<u64> {
        self.blocks.first_key_value().map(|((end, _), _)| *end)
    }

    /// Returns the number of messages.
    pub(super) fn count(&self) -> u64 {
        self.count
    }
}

/// Ends of retry delays by sequence number, for snapshots and replays.
///
/// Messages share entries as in [`RetryDelays`], so a start needs no more memory than the node had before.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LoggedDelays {
    /// A bit for each sequence number, by that number divided by 64 and the end of the delay. No value is 0.
    blocks: BTreeMap<(u64, u64), u64>,
}

impl LoggedDelays {
    /// Adds a message that has no delay yet.
    pub(super) fn insert(&mut self, sequence: u64, end: u64) {
        *self.blocks.entry((sequence / 64, end)).or_default() |= 1 << (sequence % 64);
    }

    /// Removes the delays of these messages.
    pub(super) fn remove(&mut self, sequences: Range<u64>) {
        if sequences.is_empty() {
            return;
        }
        let last = sequences.end - 1;
        let keys = (sequences.start / 64, 0)..=(last / 64, u64::MAX);
        let emptied = self.blocks.extract_if(keys, |(block, _), bits| {
            let first_bit = sequences.start.saturating_sub(block * 64);
            let last_bit = (last - block * 64).min(63);
            *bits &= !((u64::MAX << first_bit) & (u64::MAX >> (63 - last_bit)));
            *bits == 0
        });
        emptied.for_each(drop);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Returns the number of messages.
    pub(super) fn count(&self) -> u64 {
        let counts = self.blocks.values().map(|bits| bits.count_ones());
        counts.map(u64::from).sum()
    }

    /// Returns the sequence numbers with the ends of their delays in any order, and frees their memory meanwhile.
    pub(super) fn drain(self) -> impl Iterator<Item = (u64, u64)> {
        self.blocks.into_iter().flat_map(|((block, end), bits)| {
            let set = (0..64).filter(move |bit| bits >> bit & 1 == 1);
            set.map(move |bit| (block * 64 + bit, end))
        })
    }

    /// Returns the sequence numbers in ascending order, each with the end of its delay.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut entries = self.blocks.iter().peekable();
        let blocks = core::iter::from_fn(move || {
            let block = entries.peek()?.0.0;
            let mut messages = Vec::new();
            while let Some(((_, end), bits)) = entries.next_if(|((next, _), _)| *next == block) {
                let set = (0..64).filter(|bit| bits >> bit & 1 == 1);
                messages.extend(set.map(|bit| (block * 64 + bit, *end)));
            }
            messages.sort_unstable();
            Some(messages)
        });
        blocks.flatten()
    }
}

impl FromIterator<(u64, u64)> for LoggedDelays {
    /// Collects different sequence numbers, each with the end of its delay.
    fn from_iter<I: IntoIterator<Item = (u64, u64)>>(messages: I) -> Self {
        let mut delays = Self::default();
        for (sequence, end) in messages {
            delays.insert(sequence, end);
        }
        delays
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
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

    #[test]
    fn neighbouring_messages_share_an_entry() {
        let mut delays = RetryDelays::default();
        let every_second = (0..1_000_000).step_by(2);
        every_second.for_each(|position| delays.insert(5, position));
        assert_eq!((delays.blocks.len(), delays.count()), (15_625, 500_000));
        let logged: LoggedDelays = delays
            .iter()
            .map(|(end, position)| (position, end))
            .collect();
        assert_eq!((logged.blocks.len(), logged.count()), (15_625, 500_000));
    }

    proptest! {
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
