//! Collects the settlements of a queue for the log.

use alloc::vec::Vec;

use warren_model::command::{FailedRange, PublishNumber, SequenceRange};
use warren_model::spare_capacity::SpareCapacity;

use super::packed_ranges::{self, PackedRanges};
use crate::BatchKind;
use crate::limits::SETTLE_RANGES;

/// Sequence numbers of settled messages and of failed deliveries.
#[derive(Debug, Default)]
pub(super) struct SettlementLog {
    /// Settled messages. Consecutive numbers share a range.
    settlements: Vec<SequenceRange>,
    /// Returned messages with a new delivery count or a retry delay.
    failed: Vec<FailedRange>,
    /// Overflow from `settlements` and `failed`, packed in groups of up to [`SETTLE_RANGES`] ranges.
    packed_settlements: Vec<PackedRanges>,
    packed_failed: Vec<PackedRanges>,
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
            _ => self.push_range(SequenceRange {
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
        if self.settlements.len() == SETTLE_RANGES {
            self.pack_settlements();
        }
        self.settlements.push(range);
    }

    /// Adds a returned message with its delivery count. `ready_at`: see [`FailedRange::ready_at`].
    pub(super) fn fail(&mut self, sequence: u64, count: u32, ready_at: u64) {
        if self.failed.len() == SETTLE_RANGES {
            self.pack_failed();
        }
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
        self.packed_settlements.clear();
        self.packed_failed.clear();
        self.refused_keys.release_spare();
        self.refused_numbers.release_spare();
        self.settlements.release_spare();
        self.failed.release_spare();
    }

    /// Removes the failed deliveries. Each call of `write` gets up to [`SETTLE_RANGES`] ascending ranges.
    pub(super) fn drain_failed(&mut self, mut write: impl FnMut(&[FailedRange])) {
        if !self.packed_failed.is_empty() {
            self.pack_failed();
            packed_ranges::merge(&core::mem::take(&mut self.packed_failed), write);
        } else if !self.failed.is_empty() {
            write(self.failed());
            self.failed.clear();
        }
    }

    /// Like [`Self::drain_failed`], for settled messages.
    pub(super) fn drain_settled(&mut self, mut write: impl FnMut(&[SequenceRange])) {
        if !self.packed_settlements.is_empty() {
            self.pack_settlements();
            packed_ranges::merge(&core::mem::take(&mut self.packed_settlements), |ranges| {
                write(&Vec::from_iter(ranges.iter().map(|it| it.range)));
            });
        } else if !self.settlements.is_empty() {
            write(self.ranges());
            self.settlements.clear();
        }
    }

    fn pack_failed(&mut self) {
        let packed = PackedRanges::of_failed(self.failed().iter().copied());
        self.packed_failed.push(packed);
        self.failed.clear();
    }

    fn pack_settlements(&mut self) {
        let packed = PackedRanges::of_settled(self.ranges());
        self.packed_settlements.push(packed);
        self.settlements.clear();
    }

    /// Failed deliveries that are not packed, ascending and without overlap.
    fn failed(&mut self) -> &[FailedRange] {
        if !self.failed.is_sorted_by_key(|failed| failed.range.first) {
            self.failed
                .sort_unstable_by_key(|failed| failed.range.first);
        }
        &self.failed
    }

    /// Settled messages that are not packed, ascending, with adjacent ranges merged.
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
    fn long_input_loses_no_range() {
        for len in [SETTLE_RANGES, SETTLE_RANGES + 1, 3 * SETTLE_RANGES + 7] {
            let expected = Vec::from_iter((0..len as u64).map(|index| FailedRange {
                range: SequenceRange {
                    first: 2 * index,
                    len: 1,
                },
                count: index as u32 % 200,
                ready_at: [0, 5_000, u64::MAX][index as usize % 3],
            }));
            let mut log = SettlementLog::default();
            for failed in expected.iter().rev() {
                log.fail(failed.range.first, failed.count, failed.ready_at);
                log.push(failed.range.first);
            }
            assert!(!log.is_empty());
            assert!(log.failed.len().max(log.settlements.len()) <= SETTLE_RANGES);

            let mut failed = Vec::new();
            let mut settled = Vec::new();
            log.drain_failed(|ranges| failed.push(ranges.to_vec()));
            log.drain_settled(|ranges| settled.push(ranges.to_vec()));
            assert_eq!(failed.len(), len.div_ceil(SETTLE_RANGES));
            assert_eq!(failed.concat(), expected);
            let ranges = expected.iter().map(|failed| failed.range);
            assert!(ranges.eq(settled.concat()));
        }
    }

    #[test]
    fn purge_of_alternating_priorities_becomes_one_range() {
        let len = 5 * SETTLE_RANGES as u64;
        let mut log = SettlementLog::default();
        for sequence in (1..len).step_by(2).chain((0..len).step_by(2)) {
            log.push(sequence);
        }
        let mut settled = Vec::new();
        log.drain_settled(|ranges| settled.extend_from_slice(ranges));
        assert_eq!(settled, [SequenceRange { first: 0, len }]);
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
