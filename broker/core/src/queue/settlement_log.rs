//! Collects the settlements of a queue for the log.

use alloc::vec::Vec;

use crate::command::{FailedRange, PublishNumber, SequenceRange};
use crate::queue::BatchKind;
use crate::spare_capacity::SpareCapacity;

/// Sequence numbers of settled messages and of failed deliveries.
#[derive(Debug, Default)]
pub(super) struct SettlementLog {
    /// Settled messages. Consecutive numbers share a range.
    settlements: Vec<SequenceRange>,
    /// Returned messages with a new delivery count or a retry delay.
    failed: Vec<FailedRange>,
    /// Rejected messages with deduplication keys.
    refused_keys: Vec<RefusedKey>,
    /// Rejected publishes with a number.
    refused_numbers: Vec<(BatchKind, PublishNumber)>,
    /// Set if a publisher waits for the commit.
    awaited: bool,
}

/// The deduplication key of a rejected logged message.
#[derive(Debug, Clone, Copy)]
pub(super) struct RefusedKey {
    pub(super) key: u128,
    /// Number of the publish, if it has one.
    pub(super) number: Option<PublishNumber>,
    /// Sequence number and position of the message, unless it stays as a dead letter.
    pub(super) message: Option<(u64, u64)>,
}

impl SettlementLog {
    /// Adds a settled message.
    pub(super) fn push(&mut self, sequence: u64) {
        match self.settlements.last_mut() {
            Some(range) if range.first + range.len == sequence => range.len += 1,
            _ => self.settlements.push(SequenceRange {
                first: sequence,
                len: 1,
            }),
        }
    }

    /// Adds a rejected message whose publisher waits for the commit.
    pub(super) fn push_awaited(&mut self, sequence: u64) {
        self.push(sequence);
        self.awaited = true;
    }

    /// Adds settled messages.
    pub(super) fn push_range(&mut self, range: SequenceRange) {
        self.settlements.push(range);
    }

    /// Adds a returned message with its delivery count. `ready_at`: see [`FailedRange::ready_at`].
    pub(super) fn fail(&mut self, sequence: u64, count: u32, ready_at: u64) {
        match self.failed.last_mut() {
            Some(last)
                if last.range.first + last.range.len == sequence
                    && (last.count, last.ready_at) == (count, ready_at) =>
            {
                last.range.len += 1;
            }
            _ => self.failed.push(FailedRange {
                range: SequenceRange {
                    first: sequence,
                    len: 1,
                },
                count,
                ready_at,
            }),
        }
    }

    /// Adds the key of a rejected message.
    pub(super) fn forget_key(&mut self, refused_keys: RefusedKey) {
        self.refused_keys.push(refused_keys);
        self.awaited = true;
    }

    /// Adds the number of a rejected publish.
    pub(super) fn refuse_number(&mut self, kind: BatchKind, number: PublishNumber) {
        self.refused_numbers.push((kind, number));
        self.awaited |= kind == BatchKind::Logged;
    }

    pub(super) fn refused_numbers(&self) -> &[(BatchKind, PublishNumber)] {
        &self.refused_numbers
    }

    pub(super) fn refused_keys(&self) -> &[RefusedKey] {
        &self.refused_keys
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.awaited
    }

    pub(super) fn is_empty(&self) -> bool {
        self.settlements.is_empty()
            && self.failed.is_empty()
            && self.refused_keys.is_empty()
            && self.refused_numbers.is_empty()
    }

    pub(super) fn clear(&mut self) {
        self.refused_keys.clear();
        self.refused_numbers.clear();
        self.awaited = false;
        self.settlements.clear();
        self.failed.clear();
        // One purge can fill these lists with megabytes.
        self.refused_keys.release_spare();
        self.refused_numbers.release_spare();
        self.settlements.release_spare();
        self.failed.release_spare();
    }

    /// Failed deliveries, ascending and without overlap.
    pub(super) fn failed(&mut self) -> &[FailedRange] {
        if !self.failed.is_sorted_by_key(|failed| failed.range.first) {
            self.failed
                .sort_unstable_by_key(|failed| failed.range.first);
        }
        &self.failed
    }

    /// Settled messages, ascending, with adjacent ranges merged.
    pub(super) fn ranges(&mut self) -> &[SequenceRange] {
        if !self.settlements.is_sorted_by_key(|range| range.first) {
            self.settlements.sort_unstable_by_key(|range| range.first);
        }
        self.settlements.dedup_by(|next, range| {
            let follows = range.first + range.len == next.first;
            range.len += if follows { next.len } else { 0 };
            follows
        });
        &self.settlements
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sequence_numbers_become_ascending_ranges() {
        let mut settled = SettlementLog::default();
        [5, 1, 2, 9, 3, 4]
            .into_iter()
            .for_each(|sequence| settled.push(sequence));
        let expected = [(1, 5), (9, 1)].map(|(first, len)| SequenceRange { first, len });
        assert_eq!(settled.ranges(), expected);
    }

    #[test]
    fn adjacent_messages_with_equal_counts_share_a_range() {
        let mut settled = SettlementLog::default();
        [(5, 1), (6, 1), (7, 2), (3, 1)]
            .into_iter()
            .for_each(|(sequence, count)| settled.fail(sequence, count, 0));
        let failed = |(first, len, count)| FailedRange {
            range: SequenceRange { first, len },
            count,
            ready_at: 0,
        };
        assert_eq!(
            settled.failed(),
            [(3, 1, 1), (5, 2, 1), (7, 1, 2)].map(failed)
        );
    }
}
