//! The memory for the messages of shovels.
//!
//! A shovel reserves a message when its header arrives, before it allocates the body. Each shovel has a few bytes of its own,
//! so that small messages always move. Beyond them, the shovels of a virtual host use its share of the memory limit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use warren_node::alarms::MemoryLevel;
use warren_platform::sync::Mutex;

use crate::limits::{
    SHOVEL_MEMORY_CEILING_PERCENT, SHOVEL_MEMORY_SHARE, SHOVEL_OWN_BYTES, SHOVEL_SHARES,
};

/// Reservations are multiples of this number of bytes, so that few small messages need the lock.
const STEP_BYTES: u64 = 32 << 10;

/// The memory that all shovels of a node have reserved.
#[derive(Debug, Default)]
pub(super) struct SharedMemory {
    /// Reserved bytes by virtual host, without those that have none.
    by_vhost: Mutex<BTreeMap<Arc<str>, u64>>,
    /// Number of [`Reservation`]s.
    shovels: AtomicU64,
}

/// The part of one shovel. Dropping the value releases it.
#[derive(Debug)]
pub(super) struct Reservation {
    all: Arc<SharedMemory>,
    vhost: Arc<str>,
    /// The last measurement of the node's memory.
    pub(super) level: MemoryLevel,
    /// Bytes beyond the shovel's own.
    bytes: u64,
}

/// The reason why a shovel gets no memory for its next message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortage {
    #[error(
        "other shovels of this virtual host hold its memory for messages; \
         unblock their destinations, delete them, or increase the memory limit"
    )]
    Vhost,
    #[error(
        "shovels of several virtual hosts hold all memory for messages; \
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

    /// Reserves memory, so that the shovel may hold `held` bytes in total.
    ///
    /// # Errors
    /// The shovel has to wait. The reservation is unchanged.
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

    /// Checks whether there is memory for `more` bytes. The last message may exceed a share, because small messages would
    /// otherwise keep a large one waiting for ever.
    fn check(&self, by_vhost: &BTreeMap<Arc<str>, u64>, more: u64) -> Result<(), Shortage> {
        // The limit is 0 before the first measurement.
        if self.level.limit == 0 {
            return Ok(());
        }
        let share = self.share();
        if by_vhost.get(&self.vhost).is_some_and(|own| *own >= share) {
            return Err(Shortage::Vhost);
        }
        // One very large message must not use the shares of other virtual hosts.
        let shares: u64 = by_vhost.values().map(|bytes| share.min(*bytes)).sum();
        if shares >= SHOVEL_SHARES * share {
            return Err(Shortage::Shovels);
        }
        // The measurement lacks the bodies that have not arrived yet.
        let reserved: u64 = by_vhost.values().sum();
        // A blocked shovel keeps its message. At the hard stop, it would block light publishers for as long.
        let ceiling = self.level.limit / 100 * SHOVEL_MEMORY_CEILING_PERCENT;
        if self.level.used + self.level.backlog_reserve + reserved + more > ceiling {
            return Err(Shortage::Node);
        }
        Ok(())
    }

    fn share(&self) -> u64 {
        self.level.limit / SHOVEL_MEMORY_SHARE
    }

    /// Returns the part of `held` bytes that needs a reservation. The own bytes of all shovels are at most two shares.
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
