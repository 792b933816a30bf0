//! Compact storage for the sequence number ranges that a large input produces before they are logged.
//!
//! One purge or disconnect can settle millions of messages in an order that doesn't coalesce, for example with
//! alternating priorities. Each range takes about four bytes here, instead of 16 or 32.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use warren_model::command::{FailedRange, SequenceRange};
use warren_model::encoding::{put_signed, put_varint, take_signed, take_varint};

use crate::limits::SETTLE_RANGES;

/// Ascending ranges.
///
/// Each is encoded as: `first` minus the previous one | `len` | `count` | `ready_at` minus the previous one, signed.
#[derive(Debug)]
pub(super) struct PackedRanges(Box<[u8]>);

impl PackedRanges {
    pub(super) fn of_failed(ranges: impl IntoIterator<Item = FailedRange>) -> Self {
        let mut bytes = Vec::new();
        let mut first = 0;
        let mut ready_at = 0;
        for failed in ranges {
            put_varint(failed.range.first - first, &mut bytes);
            put_varint(failed.range.len, &mut bytes);
            put_varint(failed.count.into(), &mut bytes);
            let later = failed.ready_at.wrapping_sub(ready_at);
            put_signed(later.cast_signed(), &mut bytes);
            first = failed.range.first;
            ready_at = failed.ready_at;
        }
        Self(bytes.as_slice().into())
    }

    pub(super) fn of_settled(ranges: &[SequenceRange]) -> Self {
        Self::of_failed(ranges.iter().map(|&range| FailedRange {
            range,
            count: 0,
            ready_at: 0,
        }))
    }

    fn iter(&self) -> impl Iterator<Item = FailedRange> {
        let mut bytes = &*self.0;
        let mut first = 0;
        let mut ready_at = 0_u64;
        core::iter::from_fn(move || {
            first += take_varint(&mut bytes)?;
            let len = take_varint(&mut bytes)?;
            let count = u32::try_from(take_varint(&mut bytes)?).ok()?;
            ready_at = ready_at.wrapping_add_signed(take_signed(&mut bytes)?);
            Some(FailedRange {
                range: SequenceRange { first, len },
                count,
                ready_at,
            })
        })
    }
}

/// Merges `lists` and passes the ranges to `write` in ascending order, up to [`SETTLE_RANGES`] at a time. Adjacent
/// ranges are coalesced, so a purge takes little space in the log.
pub(super) fn merge(lists: &[PackedRanges], mut write: impl FnMut(&[FailedRange])) {
    let mut merged: Vec<FailedRange> = Vec::new();
    for next in ascending(lists) {
        if let Some(last) = merged.last_mut()
            && last.range.first + last.range.len == next.range.first
            && (last.count, last.ready_at) == (next.count, next.ready_at)
        {
            last.range.len += next.range.len;
            continue;
        }
        if merged.len() == SETTLE_RANGES {
            write(&merged);
            merged.clear();
        }
        merged.push(next);
    }
    write(&merged);
}

fn ascending(lists: &[PackedRanges]) -> impl Iterator<Item = FailedRange> {
    let mut rests: Vec<_> = lists.iter().map(PackedRanges::iter).collect();
    let mut next_of = move |list: usize| {
        let next = rests[list].next()?;
        Some(((next.range.first, list), next))
    };
    let mut heads: BTreeMap<_, _> = (0..lists.len()).filter_map(&mut next_of).collect();
    core::iter::from_fn(move || {
        let ((_, list), least) = heads.pop_first()?;
        heads.extend(next_of(list));
        Some(least)
    })
}
