//! Memory accounting for messages held by shovels.
//!
//! A shovel reserves memory when a content header arrives, before allocating the body. Each shovel has a small private
//! allowance so that small messages always make progress. Anything beyond that comes out of its virtual host's budget.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use warren_node::alarms::MemoryLevel;

use crate::limits::{
    SHOVEL_MEMORY_CEILING_PERCENT, SHOVEL_MEMORY_SHARE, SHOVEL_OWN_BYTES, SHOVEL_SHARES,
};

/// Reservation granularity, so that most small messages don't take the lock.
const STEP_BYTES: u64 = 32 << 10;

/// Reservations of all shovels on the node.
#[derive(Debug, Default)]
pub(super) struct SharedMemory {
    /// Reserved bytes per virtual host. Entries are removed when they reach zero.
    by_vhost: Mutex<BTreeMap<Arc<str>, u64>>,
    /// Number of [`Reservation`]s.
    shovels: AtomicU64,
}

/// One shovel's reservation, released on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    all: Arc<SharedMemory>,
    vhost: Arc<str>,
    /// The node's latest memory reading.
    pub(super) level: MemoryLevel,
    /// Bytes reserved beyond the private allowance.
    bytes: u64,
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
        "shovels have used up their memory budget on this node; \
         unblock their destinations, delete them, or increase the memory limit"
    )]
    Shovels,
    #[error(
        "the node has too little free memory for the next message; consume messages, or increase the memory limit"
    )]
    Node,
}

impl Reservation {
    /// Returns an empty reservation for a shovel of `vhost`.
    pub(super) fn new(all: &Arc<SharedMemory>, vhost: &Arc<str>, level: MemoryLevel) -> Self {
        all.shovels.fetch_add(1, Ordering::Relaxed);
        Self {
            all: Arc::clone(all),
            vhost: Arc::clone(vhost),
            level,
            bytes: 0,
        }
    }

    /// Grows the reservation to cover `held` bytes in total.
    ///
    /// # Errors
    /// Fails, leaving the reservation unchanged, if the shovel must wait for memory.
    pub(super) fn grow_to(&mut self, held: usize) -> Result<(), Shortage> {
        let needed = self.beyond_own(held);
        if needed <= self.bytes {
            return Ok(());
        }
        let more = needed - self.bytes;
        let mut by_vhost = self.all.by_vhost.lock();
        self.check(&by_vhost, more)?;
        *by_vhost.entry(Arc::clone(&self.vhost)).or_default() += more;
        self.bytes = needed;
        Ok(())
    }

    /// Releases the memory beyond `held` bytes.
    pub(super) fn shrink_to(&mut self, held: usize) {
        let needed = self.beyond_own(held);
        if needed >= self.bytes {
            return;
        }
        let mut by_vhost = self.all.by_vhost.lock();
        if let Some(bytes) = by_vhost.get_mut(&self.vhost) {
            *bytes -= self.bytes - needed;
            if *bytes == 0 {
                by_vhost.remove(&self.vhost);
            }
        }
        self.bytes = needed;
    }

    /// Checks whether `more` bytes can be reserved. A budget may be overshot by one message, or a stream of small
    /// messages could starve a large one.
    fn check(&self, by_vhost: &BTreeMap<Arc<str>, u64>, more: u64) -> Result<(), Shortage> {
        // The limit is 0 before the first measurement.
        if self.level.limit == 0 {
            return Ok(());
        }
        let share = self.share();
        if by_vhost.get(&self.vhost).is_some_and(|own| *own >= share) {
            return Err(Shortage::Vhost);
        }
        // Count at most one budget per vhost, so that a huge message doesn't lock out the other vhosts.
        let shares: u64 = by_vhost.values().map(|bytes| share.min(*bytes)).sum();
        if shares >= SHOVEL_SHARES * share {
            return Err(Shortage::Shovels);
        }
        // The memory reading doesn't include bodies that have yet to arrive.
        let reserved: u64 = by_vhost.values().sum();
        // Stay below the hard stop. A blocked shovel holds its message indefinitely, and would block even low-volume
        // publishers for all that time.
        let ceiling = self.level.limit / 100 * SHOVEL_MEMORY_CEILING_PERCENT;
        if self.level.used + self.level.backlog_reserve + reserved + more > ceiling {
            return Err(Shortage::Node);
        }
        Ok(())
    }

    fn share(&self) -> u64 {
        self.level.limit / SHOVEL_MEMORY_SHARE
    }

    /// Returns how much of `held` exceeds the private allowance. All allowances together are capped at two vhost
    /// budgets.
    fn beyond_own(&self, held: usize) -> u64 {
        let shovels = self.all.shovels.load(Ordering::Relaxed).max(1);
        let own = SHOVEL_OWN_BYTES.min(2 * self.share() / shovels);
        (held as u64)
            .saturating_sub(own)
            .next_multiple_of(STEP_BYTES)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.shrink_to(0);
        self.all.shovels.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    /// Returns a reservation on an empty node with 256 MiB, where a share is 8 MiB.
    pub(in crate::shovel) fn reservation(all: &Arc<SharedMemory>, vhost: &str) -> Reservation {
        let level = MemoryLevel {
            resident: 0,
            used: 0,
            in_use: 0,
            backlog_reserve: 0,
            watermark: 150 << 20,
            limit: 256 << 20,
        };
        Reservation::new(all, &Arc::from(vhost), level)
    }

    #[test]
    fn waiting_shovels_stop_only_large_messages_of_their_virtual_host() {
        let all = Arc::default();
        let [mut first, mut second] = ["a", "a"].map(|vhost| reservation(&all, vhost));
        assert_eq!(first.grow_to(100 * MIB), Ok(()));
        assert_eq!(second.grow_to(MIB), Err(Shortage::Vhost));
        assert_eq!(second.grow_to(100 << 10), Ok(()));
        assert_eq!(reservation(&all, "b").grow_to(15 * MIB), Ok(()));
        first.shrink_to(MIB);
        assert_eq!(second.grow_to(15 * MIB), Ok(()));
        drop((first, second));
        assert!(all.by_vhost.lock().is_empty());
    }

    #[test]
    fn shovels_of_all_virtual_hosts_are_limited() {
        let all = Arc::default();
        let mut full = ["a", "b", "c", "d"].map(|vhost| reservation(&all, vhost));
        for shovel in &mut full {
            assert_eq!(shovel.grow_to(9 * MIB), Ok(()));
        }
        assert_eq!(reservation(&all, "e").grow_to(MIB), Err(Shortage::Shovels));
    }

    #[test]
    fn message_waits_until_the_node_has_memory_for_it() {
        let all = Arc::default();
        let [mut first, mut second] = ["a", "b"].map(|vhost| reservation(&all, vhost));
        assert_eq!(first.grow_to(128 * MIB), Ok(()));
        assert_eq!(second.grow_to(128 * MIB), Err(Shortage::Node));
        drop(first);
        assert_eq!(second.grow_to(128 * MIB), Ok(()));
    }

    #[test]
    fn shovels_leave_the_backlog_reserve_free() {
        let mut shovel = reservation(&Arc::default(), "a");
        shovel.level.backlog_reserve = 100 << 20;
        assert_eq!(shovel.grow_to(128 * MIB), Err(Shortage::Node));
        assert_eq!(shovel.grow_to(100 * MIB), Ok(()));
    }

    #[test]
    fn shovels_work_during_an_alarm_and_stay_below_the_hard_stop() {
        let mut shovel = reservation(&Arc::default(), "a");
        shovel.level.used = 200 << 20;
        assert_eq!(shovel.grow_to(15 * MIB), Err(Shortage::Node));
        assert_eq!(shovel.grow_to(100 << 10), Ok(()));
        shovel.level.used = shovel.level.watermark;
        assert_eq!(shovel.grow_to(40 * MIB), Ok(()));
    }

    #[test]
    fn many_shovels_have_fewer_bytes_of_their_own() {
        let all = Arc::default();
        let mut shovels: Vec<_> = (0..1_000).map(|_| reservation(&all, "a")).collect();
        let holding = shovels
            .iter_mut()
            .filter_map(|shovel| shovel.grow_to(200 << 10).ok());
        assert!(holding.count() < 50);
    }
}
