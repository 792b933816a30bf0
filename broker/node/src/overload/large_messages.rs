//! Memory for large messages that leave their queues, as deliveries or as dead letters.
//!
//! Shards run at the same time, and each may have the same large message at the head of a queue. So a shard reserves a
//! message before it reads it. A delivery then counts as [output](crate::connections::output_memory), and a dead letter until its next
//! queues have it. Small deliveries reserve memory only when their shard has used its part of the memory for output.
//!
//! The shares of all kinds of memory add up to more than the limit. So a large message also needs memory that is really free.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use warren_core::limits::{
    DEAD_LETTERS_IN_FLIGHT_BYTES, DELIVERY_BYTES, DELIVERY_CREDIT_MIN_BYTES,
};
use warren_core::topology::Topology;
use warren_core::{MemoryPurpose, QueueId};

use crate::alarms::memory::usable_memory;
use crate::alarms::{Alarms, MemoryLevel};
use crate::connections::Connections;
use crate::connections::output_memory::EXCESS_FACTOR;

/// Share of the memory limit that dead letters in flight may use.
const DEAD_LETTER_SHARE: u64 = 16;

/// Copies of a message that exist for a moment: the one from the disk, and its frames or its dead letter.
const COPIES: u64 = 2;

/// Bytes of all shards.
#[derive(Debug, Default)]
pub(crate) struct LargeMessages {
    /// Bytes of reserved deliveries that are not yet charged to the output memory.
    deliveries: AtomicU64,
    /// Dead letters that are reserved, or in flight beyond the budgets of their shards.
    dead_letters: AtomicU64,
}

/// One shard's part of [`LargeMessages`].
pub(crate) struct Reservations {
    all: Arc<LargeMessages>,
    connections: Arc<Connections>,
    alarms: Arc<Alarms>,
    topology: Arc<ArcSwap<Topology>>,
    deliveries: u64,
    dead_letters: u64,
}

impl Reservations {
    pub(crate) fn new(
        all: Arc<LargeMessages>,
        connections: Arc<Connections>,
        alarms: Arc<Alarms>,
        topology: Arc<ArcSwap<Topology>>,
    ) -> Self {
        Self {
            all,
            connections,
            alarms,
            topology,
            deliveries: 0,
            dead_letters: 0,
        }
    }

    /// Reserves memory for a message until [`Self::end_turn`]. Returns false if there is too little.
    pub(crate) fn reserve(&mut self, bytes: u32, purpose: MemoryPurpose) -> bool {
        let bytes = u64::from(bytes);
        match purpose {
            MemoryPurpose::Delivery(queue) => self.reserve_delivery(bytes, queue),
            MemoryPurpose::DeadLetter => self.reserve_dead_letter(bytes),
        }
    }

    fn reserve_delivery(&mut self, bytes: u64, queue: QueueId) -> bool {
        let output = &self.connections.output_memory;
        let is_small = bytes <= DELIVERY_CREDIT_MIN_BYTES;
        let bytes = if is_small {
            bytes + DELIVERY_BYTES
        } else {
            bytes
        };
        let is_reserved = add_if(&self.all.deliveries, bytes, |reserved| {
            let taken = reserved + output.used();
            let limit = output.limit();
            if is_small {
                // Small messages continue beyond the limit, and those of other virtual hosts even longer.
                return taken / 2 <= limit
                    || taken / EXCESS_FACTOR <= limit && self.is_crowded_out(queue);
            }
            // Slow clients of one virtual host must not stop the large messages of the others. These get one more.
            let has_share = fits(bytes, taken, limit)
                || taken <= output.ceiling() && self.is_crowded_out(queue);
            has_share && self.has_free_memory(bytes)
        });
        if is_reserved {
            self.deliveries += bytes;
        }
        is_reserved
    }

    fn reserve_dead_letter(&mut self, bytes: u64) -> bool {
        let limit = self.alarms.memory().limit / DEAD_LETTER_SHARE;
        let is_reserved = add_if(&self.all.dead_letters, bytes, |taken| {
            fits(bytes, taken, limit) && self.has_free_memory(bytes)
        });
        if is_reserved {
            self.dead_letters += bytes;
        }
        is_reserved
    }

    /// Returns whether the node has memory for a message of `bytes` beside those on their way. The last measurement may lack
    /// these, and their copies.
    fn has_free_memory(&self, bytes: u64) -> bool {
        let LargeMessages {
            deliveries,
            dead_letters,
        } = &*self.all;
        let reserved = deliveries.load(Ordering::Acquire) + dead_letters.load(Ordering::Acquire);
        let needed = COPIES * (reserved + bytes) + self.connections.output_memory.used();
        let MemoryLevel { used, limit, .. } = self.alarms.memory();
        // The limit is 0 before the first measurement.
        limit == 0 || used + needed <= usable_memory(limit)
    }

    /// Returns whether another virtual host than that of `queue` has the most output.
    fn is_crowded_out(&self, queue: QueueId) -> bool {
        let topology = self.topology.load();
        let output = &self.connections.output_memory;
        let queue = topology.queue_by_id(queue);
        queue.is_some_and(|queue| output.is_used_most_by_another(&queue.vhost))
    }

    /// Ends the reservations, after the shard has passed on its output. `in_flight`: the bytes of its dead letters that
    /// have not reached their next queues.
    pub(crate) fn end_turn(&mut self, in_flight: u64) {
        replace(&self.all.deliveries, &mut self.deliveries, 0);
        // Small dead letters need no reservation, so they must not use up the memory of the large ones.
        let excess = in_flight.saturating_sub(DEAD_LETTERS_IN_FLIGHT_BYTES);
        replace(&self.all.dead_letters, &mut self.dead_letters, excess);
    }
}

/// Returns whether `bytes` fit into `limit` beside the `taken` ones.
///
/// A message can be larger than the limit. It then waits until half of the limit is free, so that only one such message is
/// on its way.
fn fits(bytes: u64, taken: u64, limit: u64) -> bool {
    taken + bytes <= limit || taken <= limit / 2
}

/// Adds `bytes` to `total` if `admits` accepts its present value.
fn add_if(total: &AtomicU64, bytes: u64, admits: impl Fn(u64) -> bool) -> bool {
    let add = |total: u64| admits(total).then_some(total + bytes);
    total
        .fetch_update(Ordering::AcqRel, Ordering::Acquire, add)
        .is_ok()
}

/// Replaces the `own` part of `total` by `bytes`.
fn replace(total: &AtomicU64, own: &mut u64, bytes: u64) {
    if *own != bytes {
        total.fetch_add(bytes, Ordering::AcqRel);
        total.fetch_sub(*own, Ordering::AcqRel);
        *own = bytes;
    }
}

#[cfg(test)]
mod tests {
    use warren_core::limits::TopologyLimits;

    use super::*;
    use crate::limits::SHARDS;
    use crate::observability::metrics::Metrics;

    #[test]
    fn shards_share_the_memory_for_large_deliveries() {
        let connections = Arc::new(Connections::default());
        connections.output_memory.update_limit(256 << 20, 0);
        let alarms = Arc::new(Alarms::new(Metrics::new().unwrap()));
        let topology = Arc::new(ArcSwap::from_pointee(Topology::new(
            SHARDS,
            TopologyLimits::default(),
        )));
        let all = Arc::<LargeMessages>::default();
        let shard = |_| {
            Reservations::new(
                all.clone(),
                connections.clone(),
                alarms.clone(),
                topology.clone(),
            )
        };
        let mut shards: Vec<_> = (0..32).map(shard).collect();
        for (mebibytes, expected) in [(15, 2), (128, 1), (1, 32)] {
            let reserve = |shard: &mut Reservations| {
                shard.reserve(mebibytes << 20, MemoryPurpose::Delivery(QueueId(1)))
            };
            let granted = shards
                .iter_mut()
                .map(reserve)
                .filter(|is_granted| *is_granted);
            assert_eq!(granted.count(), expected);
            shards.iter_mut().for_each(|shard| shard.end_turn(0));
        }
    }

    #[test]
    fn large_messages_wait_until_the_node_has_free_memory() {
        let alarms = Arc::new(Alarms::new(Metrics::new().unwrap()));
        let measure = |mebibytes: u64| {
            alarms.set_memory_level(MemoryLevel {
                resident: mebibytes << 20,
                used: mebibytes << 20,
                in_use: mebibytes << 20,
                backlog_reserve: 0,
                watermark: 150 << 20,
                limit: 256 << 20,
            });
        };
        let topology = Topology::new(SHARDS, TopologyLimits::default());
        let topology = Arc::new(ArcSwap::from_pointee(topology));
        let mut shard = Reservations::new(Arc::default(), Arc::default(), alarms.clone(), topology);
        let delivery = MemoryPurpose::Delivery(QueueId(1));
        measure(200);
        assert!(shard.reserve(15 << 20, delivery));
        assert!(!shard.reserve(15 << 20, MemoryPurpose::DeadLetter));
        shard.end_turn(0);
        assert!(shard.reserve(15 << 20, MemoryPurpose::DeadLetter));
        shard.end_turn(0);
        measure(220);
        assert!(!shard.reserve(15 << 20, delivery));
        assert!(shard.reserve(1 << 20, delivery));
    }
}
