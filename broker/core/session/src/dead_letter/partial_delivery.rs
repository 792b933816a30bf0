//! Dead letters that only some of their target queues have accepted.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use warren_model::QueueId;

use super::router::Source;
use crate::limits::{PARTIAL_DELIVERIES, PARTIAL_DELIVERY_QUEUES};

/// Queues that accepted a dead letter, by source.
///
/// The entries and their queues are limited in number, because a purged or deleted source queue does not report its
/// messages. A message whose entry was removed is sent to all queues again.
#[derive(Debug, Default)]
pub(super) struct PartialDeliveries {
    accepted: BTreeMap<Source, Vec<QueueId>>,
    /// Sources in insertion order. They may be missing in `accepted`.
    order: VecDeque<Source>,
    /// Number of queues in all entries.
    queues: usize,
}

impl PartialDeliveries {
    pub(super) fn insert(&mut self, source: Source, mut accepted: Vec<QueueId>) {
        accepted.sort_unstable();
        accepted.shrink_to_fit();
        // The new entry stays in any case. Without it, its queues would get the message at each retry.
        while (self.order.len() >= PARTIAL_DELIVERIES
            || self.queues + accepted.len() > PARTIAL_DELIVERY_QUEUES)
            && let Some(oldest) = self.order.pop_front()
        {
            self.remove(oldest);
        }
        self.queues += accepted.len();
        self.accepted.insert(source, accepted);
        self.order.push_back(source);
    }

    /// Removes and returns the queues that accepted the message, ascending. Returns `None` at the first
    /// attempt.
    pub(super) fn take(&mut self, source: Source) -> Option<Vec<QueueId>> {
        let accepted = self.remove(source)?;
        self.order.retain(|other| *other != source);
        Some(accepted)
    }

    fn remove(&mut self, source: Source) -> Option<Vec<QueueId>> {
        let accepted = self.accepted.remove(&source)?;
        self.queues -= accepted.len();
        Some(accepted)
    }
}

#[cfg(test)]
mod tests {
    use warren_model::ShardId;

    use super::*;

    fn source(position: u64) -> Source {
        Source {
            shard: ShardId(1),
            queue: QueueId(1),
            position,
        }
    }

    #[test]
    fn entries_with_many_queues_replace_older_ones() {
        let mut partial_deliveries = PartialDeliveries::default();
        let queues = alloc::vec![QueueId(7); PARTIAL_DELIVERY_QUEUES / 2];
        for position in 0..3 {
            partial_deliveries.insert(source(position), queues.clone());
        }
        let kept = [0, 1, 2].map(|position| partial_deliveries.take(source(position)).is_some());
        assert_eq!(kept, [false, true, true]);
        assert_eq!(partial_deliveries.queues, 0);
    }

    #[test]
    fn oldest_entry_is_removed_beyond_the_limit() {
        let mut partial_deliveries = PartialDeliveries::default();
        for position in 0..PARTIAL_DELIVERIES as u64 {
            partial_deliveries.insert(source(position), Vec::from([QueueId(7)]));
        }
        assert_eq!(
            partial_deliveries.take(source(0)),
            Some(Vec::from([QueueId(7)])),
            "no entry was removed"
        );
        for position in 0..2 {
            partial_deliveries.insert(source(PARTIAL_DELIVERIES as u64 + position), Vec::new());
        }
        assert_eq!(
            partial_deliveries.take(source(1)),
            None,
            "the oldest entry was removed"
        );
        assert_eq!(
            partial_deliveries.take(source(2)),
            Some(Vec::from([QueueId(7)]))
        );
        assert_eq!(
            partial_deliveries.take(source(2)),
            None,
            "the entry is removed when it is taken"
        );
    }
}
