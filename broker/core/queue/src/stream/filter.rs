//! Filters of stream consumers.

use alloc::vec::Vec;

use super::record::fingerprint;
use crate::StreamSubscription;

/// Filter of a consumer (argument `x-stream-filter`).
#[derive(Debug)]
pub(super) struct Filter {
    /// Fingerprints of the filter values, ascending.
    values: Vec<u32>,
    /// Set if messages without a filter value match too.
    unfiltered: bool,
    /// Bits of all matching values, see [`Self::bit`].
    bits: u64,
}

impl Filter {
    /// Creates the filter of a consumer. Returns `None` if the consumer requests all messages.
    pub(super) fn of(subscription: &StreamSubscription) -> Option<Self> {
        if subscription.filter.is_empty() {
            return None;
        }
        let mut values: Vec<u32> = subscription
            .filter
            .iter()
            .map(|value| fingerprint(value))
            .collect();
        values.sort_unstable();
        values.dedup();
        let unfiltered = subscription.match_unfiltered;
        let bits = values
            .iter()
            .fold(0, |bits, value| bits | Self::bit(Some(*value)));
        Some(Self {
            values,
            unfiltered,
            bits: bits | if unfiltered { Self::bit(None) } else { 0 },
        })
    }

    /// Returns the bit of a filter value. Bit 63 stands for messages without a value. A chunk
    /// stores the bits of all its messages, so that readers can skip chunks.
    pub(super) fn bit(value: Option<u32>) -> u64 {
        1 << value.map_or(63, |value| value % 63)
    }

    /// Returns true if a chunk with these `bits` may contain matching messages.
    pub(super) fn may_match(&self, bits: u64) -> bool {
        self.bits & bits != 0
    }

    /// Returns true if a message with this filter value matches.
    pub(super) fn matches(&self, value: Option<u32>) -> bool {
        value.map_or(self.unfiltered, |value| {
            self.values.binary_search(&value).is_ok()
        })
    }
}
