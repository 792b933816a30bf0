//! Remembers the numbered publishes that a replay dropped as duplicates.
//!
//! A duplicate of a rejected message must be rejected too, but the log can end between the two rejections. The replay
//! then has to reject the duplicate itself. Otherwise a retry by its publisher would get `basic.ack` even though no
//! queue has the message.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use warren_model::QueueId;
use warren_model::command::PublishNumber;

use crate::limits::REPLAYED_DUPLICATES;

/// A queue, a deduplication key, and the serial number of a duplicate.
type Duplicate = (QueueId, u128, u64);

/// The last [`REPLAYED_DUPLICATES`] duplicates of a shard.
#[derive(Debug, Default)]
pub(super) struct ReplayedDuplicates {
    numbers: BTreeMap<Duplicate, PublishNumber>,
    /// Insertion order, oldest first. May include entries already removed from `numbers`.
    order: VecDeque<Duplicate>,
    next_serial: u64,
}

impl ReplayedDuplicates {
    /// Adds a duplicate. If that evicts an older one, returns it; the caller must treat it as rejected.
    pub(super) fn insert(
        &mut self,
        queue: QueueId,
        key: u128,
        number: PublishNumber,
    ) -> Option<PublishNumber> {
        let mut replaced = None;
        if self.order.len() == REPLAYED_DUPLICATES
            && let Some(oldest) = self.order.pop_front()
        {
            replaced = self.numbers.remove(&oldest);
        }
        let duplicate = (queue, key, self.next_serial);
        self.next_serial += 1;
        self.numbers.insert(duplicate, number);
        self.order.push_back(duplicate);
        replaced
    }

    /// Removes and returns the duplicates of a key.
    pub(super) fn take(&mut self, queue: QueueId, key: u128) -> Vec<PublishNumber> {
        let of_key = (queue, key, 0)..=(queue, key, u64::MAX);
        let removed = self.numbers.extract_if(of_key, |_, _| true);
        removed.map(|(_, number)| number).collect()
    }
}
