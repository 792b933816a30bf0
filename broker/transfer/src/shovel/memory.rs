//! Memory accounting for messages held by shovels.
//!
//! A shovel reserves memory when a content header arrives, before allocating the body. Each shovel has a small private
//! allowance so that small messages always make progress. Anything beyond that comes out of its virtual host's budget.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use warren_budget::{Budget, Charge, Class, Owner};

use crate::limits::{SHOVEL_MEMORY_SHARE, SHOVEL_OWN_BYTES};

/// Reservation granularity, so that most small messages don't touch the budget.
const STEP_BYTES: u64 = 32 << 10;

/// The number of [`Reservation`]s on the node.
#[derive(Debug, Default)]
pub(super) struct ShovelCount(AtomicU64);

/// One shovel's reservation, released on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    shovels: Arc<ShovelCount>,
    budget: Arc<Budget>,
    /// Bytes beyond the private allowance, charged to the virtual host.
    charge: Charge,
}

/// Which memory budget is exhausted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    #[error(
        "other shovels in this virtual host have used up its memory budget; \
         unblock their destinations, delete them, or increase the memory limit"
    )]
    Vhost,
    #[error(
        "there is too little free memory for the next message; consume messages, unblock other shovels, or increase the memory limit"
    )]
    Node,
}

impl Reservation {
    /// Returns an empty reservation for a shovel of `vhost`.
    pub(super) fn new(shovels: &Arc<ShovelCount>, budget: &Arc<Budget>, vhost: &Arc<str>) -> Self {
        shovels.0.fetch_add(1, Ordering::Relaxed);
        let account = budget.account(Owner {
            vhost: Arc::clone(vhost),
            user: None,
        });
        Self {
            shovels: Arc::clone(shovels),
            budget: Arc::clone(budget),
            charge: account.charge(Class::Shovels, 0),
        }
    }

    /// Grows the reservation to cover `held` bytes in total.
    ///
    /// # Errors
    /// Fails, leaving the reservation unchanged, if the shovel must wait for memory.
    pub(super) fn grow_to(&mut self, held: usize) -> Result<(), Shortage> {
        let more = self.beyond_own(held).saturating_sub(self.charge.bytes());
        if more == 0 {
            return Ok(());
        }
        // The last message may overshoot the share, or a stream of small ones could starve a large one.
        if self.charge.account().charged(Class::Shovels) >= self.share() {
            return Err(Shortage::Vhost);
        }
        if !self.budget.try_grow(&mut self.charge, more) {
            return Err(Shortage::Node);
        }
        Ok(())
    }

    /// Releases the memory beyond `held` bytes.
    pub(super) fn shrink_to(&mut self, held: usize) {
        self.charge
            .set(self.beyond_own(held).min(self.charge.bytes()));
    }

    /// Returns what the shovels of one virtual host may hold.
    fn share(&self) -> u64 {
        self.budget.level().limit / SHOVEL_MEMORY_SHARE
    }

    /// Returns how much of `held` exceeds the private allowance. All allowances together are capped at two vhost
    /// budgets.
    fn beyond_own(&self, held: usize) -> u64 {
        let shovels = self.shovels.0.load(Ordering::Relaxed).max(1);
        let own = SHOVEL_OWN_BYTES.min(2 * self.share() / shovels);
        (held as u64)
            .saturating_sub(own)
            .next_multiple_of(STEP_BYTES)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shovels.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use warren_budget::MemoryLevel;

    use super::*;

    const MIB: usize = 1 << 20;

    /// An empty node with 256 MiB, where a virtual host's share is 8 MiB.
    pub(in crate::shovel) struct Node(Arc<ShovelCount>, Arc<Budget>);

    impl Default for Node {
        fn default() -> Self {
            let budget = Arc::<Budget>::default();
            budget.set_level(MemoryLevel::empty(256 << 20));
            Self(Arc::default(), budget)
        }
    }

    pub(in crate::shovel) fn reservation(node: &Arc<Node>, vhost: &str) -> Reservation {
        Reservation::new(&node.0, &node.1, &Arc::from(vhost))
    }

    #[test]
    fn waiting_shovels_stop_only_large_messages_of_their_virtual_host() {
        let node = Arc::default();
        let [mut first, mut second] = ["a", "a"].map(|vhost| reservation(&node, vhost));
        assert_eq!(first.grow_to(15 * MIB), Ok(()));
        assert_eq!(second.grow_to(MIB), Err(Shortage::Vhost));
        assert_eq!(second.grow_to(100 << 10), Ok(()));
        assert_eq!(reservation(&node, "b").grow_to(15 * MIB), Ok(()));
        first.shrink_to(MIB);
        assert_eq!(second.grow_to(15 * MIB), Ok(()));
        drop((first, second));
        assert_eq!(node.1.node().total(), 0);
    }

    #[test]
    fn message_waits_until_the_node_has_memory_for_it() {
        let node = Arc::default();
        let [mut first, mut second] = ["a", "b"].map(|vhost| reservation(&node, vhost));
        assert_eq!(first.grow_to(128 * MIB), Ok(()));
        assert_eq!(second.grow_to(128 * MIB), Err(Shortage::Node));
        assert_eq!(second.grow_to(100 << 10), Ok(()));
        drop(first);
        assert_eq!(second.grow_to(128 * MIB), Ok(()));
    }

    #[test]
    fn many_shovels_have_fewer_bytes_of_their_own() {
        let node = Arc::default();
        let mut shovels: Vec<_> = (0..1_000).map(|_| reservation(&node, "a")).collect();
        let holding = shovels
            .iter_mut()
            .filter_map(|shovel| shovel.grow_to(200 << 10).ok());
        assert!(holding.count() < 50);
    }
}
