//! Reserves memory for large messages before a shard reads them from the message log.
//!
//! Shards run in parallel, and each may have the same large message at the head of a queue. Small
//! deliveries need a reservation too, but only once their shard has used up its portion of the
//! output budget.

use std::sync::Arc;

use warren_budget::{Budget, Charge, Class};
use warren_queue::MemoryPurpose;
use warren_queue::limits::{
    DEAD_LETTERS_IN_FLIGHT_BYTES, DELIVERY_BYTES, DELIVERY_CREDIT_MIN_BYTES,
};

use crate::connections::output_memory::soft_limit;

/// Copies of a large message that briefly coexist: one as read from disk, and one as frames or as a
/// dead letter.
const COPIES: u64 = 2;

/// The reservations of one shard.
pub(crate) struct Reservations {
    budget: Arc<Budget>,
    /// Deliveries that haven't been charged to their connections yet.
    deliveries: Charge,
    dead_letters: Charge,
}

impl Reservations {
    pub(crate) fn new(budget: &Arc<Budget>) -> Self {
        Self {
            budget: Arc::clone(budget),
            deliveries: budget.node().charge(Class::Output, 0),
            dead_letters: budget.node().charge(Class::DeadLetters, 0),
        }
    }

    /// Reserves memory for a message until [`Self::end_turn`]. Returns false if the budget doesn't
    /// admit it.
    pub(crate) fn reserve(&mut self, bytes: u32, purpose: MemoryPurpose) -> bool {
        let bytes = u64::from(bytes);
        match purpose {
            MemoryPurpose::Delivery if bytes <= DELIVERY_CREDIT_MIN_BYTES => {
                let bytes = bytes + DELIVERY_BYTES;
                self.budget
                    .try_grow_if(&mut self.deliveries, bytes, |usage| !usage.is_exceeded())
            }
            MemoryPurpose::Delivery => {
                self.budget
                    .try_grow_if(&mut self.deliveries, bytes, |usage| {
                        // A message that is larger than the limit waits until it is nearly alone.
                        let limit = soft_limit(usage);
                        let fits = usage.charged + bytes <= limit || usage.charged <= limit / 2;
                        fits && COPIES * bytes + usage.charged <= usage.free
                    })
            }
            MemoryPurpose::DeadLetter => {
                self.budget
                    .try_grow_if(&mut self.dead_letters, bytes, |usage| {
                        usage.admits(bytes) && COPIES * bytes + usage.charged <= usage.free
                    })
            }
        }
    }

    /// Releases the reservations once the shard has passed on its output. `in_flight` is the size
    /// of its dead letters that haven't reached their target queues.
    pub(crate) fn end_turn(&mut self, in_flight: u64) {
        self.deliveries.set(0);
        // Small dead letters need no reservation, so they must not use up the memory of the large ones.
        self.dead_letters
            .set(in_flight.saturating_sub(DEAD_LETTERS_IN_FLIGHT_BYTES));
    }
}

#[cfg(test)]
mod tests {
    use warren_budget::MemoryLevel;

    use super::*;

    const MIB: u32 = 1 << 20;

    fn budget(used_mib: u64) -> Arc<Budget> {
        let budget = Arc::new(Budget::default());
        budget.set_level(MemoryLevel {
            resident: used_mib << 20,
            in_use: used_mib << 20,
            ..MemoryLevel::empty(512 << 20)
        });
        budget
    }

    #[test]
    fn shards_share_the_memory_for_large_deliveries() {
        let budget = budget(0);
        let [mut first, mut second] = [(); 2].map(|()| Reservations::new(&budget));
        assert!(first.reserve(60 * MIB, MemoryPurpose::Delivery));
        assert!(!second.reserve(15 * MIB, MemoryPurpose::Delivery));
        assert!(second.reserve(100, MemoryPurpose::Delivery), "it is small");
        first.end_turn(0);
        assert!(second.reserve(100 * MIB, MemoryPurpose::Delivery));
    }

    #[test]
    fn large_messages_wait_until_the_node_has_free_memory() {
        for purpose in [MemoryPurpose::Delivery, MemoryPurpose::DeadLetter] {
            let reserves = |used| Reservations::new(&budget(used)).reserve(16 * MIB, purpose);
            assert!(reserves(435), "at the hard stop");
            assert!(!reserves(450));
        }
    }
}
