//! Queues that a connection must detach from when it closes.

use alloc::collections::BTreeSet;

use warren_model::{QueueId, ShardId};

use crate::limits::TRACKED_QUEUES;

/// The queues that a connection has used. Falls back to tracking whole shards beyond
/// [`TRACKED_QUEUES`].
#[derive(Debug, Default)]
pub(super) struct UsedQueues {
    queues: BTreeSet<(ShardId, QueueId)>,
    shards: BTreeSet<ShardId>,
}

impl UsedQueues {
    pub(super) fn insert(&mut self, shard: ShardId, queue: QueueId) {
        if self.contains(shard, queue) {
            return;
        }
        if self.queues.len() >= TRACKED_QUEUES {
            self.shards.extend(
                core::mem::take(&mut self.queues)
                    .into_iter()
                    .map(|(shard, _)| shard),
            );
        }
        if !self.shards.contains(&shard) {
            self.queues.insert((shard, queue));
        }
    }

    pub(super) fn contains(&self, shard: ShardId, queue: QueueId) -> bool {
        self.shards.contains(&shard) || self.queues.contains(&(shard, queue))
    }

    /// Returns the shards of all used queues.
    pub(super) fn shards(&self) -> BTreeSet<ShardId> {
        let of_queues = self.queues.iter().map(|(shard, _)| *shard);
        of_queues.chain(self.shards.iter().copied()).collect()
    }

    /// Returns the queues to detach from, with `None` for all queues of a shard.
    pub(super) fn into_parts(self) -> impl Iterator<Item = (ShardId, Option<QueueId>)> {
        let shards = self.shards.into_iter().map(|shard| (shard, None));
        shards.chain(
            self.queues
                .into_iter()
                .map(|(shard, queue)| (shard, Some(queue))),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn shards_are_tracked_beyond_the_limit() {
        let mut used_queues = UsedQueues::default();
        let queue = |at: usize| (ShardId(at as u16 % 2 + 1), QueueId(at as u32));
        let all = || (0..3 * TRACKED_QUEUES).map(queue);
        all().for_each(|(shard, queue)| used_queues.insert(shard, queue));
        assert!(all().all(|(shard, queue)| used_queues.contains(shard, queue)));
        assert!(used_queues.queues.len() <= TRACKED_QUEUES);
        assert!(!used_queues.contains(ShardId(9), QueueId(0)));
        assert_eq!(
            used_queues.into_parts().collect::<Vec<_>>(),
            [(ShardId(1), None), (ShardId(2), None)]
        );
    }
}
