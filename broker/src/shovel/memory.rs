//! The memory for messages that the shovels of a node share.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::limits::SHOVEL_OWN_BYTES;

/// The bytes that all shovels have reserved.
#[derive(Debug, Default, Clone)]
pub(super) struct SharedMemory(Arc<AtomicUsize>);

/// The part of one shovel. Dropping the value releases it.
#[derive(Debug)]
pub(super) struct Reservation {
    all: SharedMemory,
    bytes: usize,
}

impl SharedMemory {
    /// Returns an empty reservation.
    pub(super) fn reservation(&self) -> Reservation {
        Reservation {
            all: self.clone(),
            bytes: 0,
        }
    }
}

impl Reservation {
    /// Returns whether a shovel may read, which holds `held` bytes and will receive `announced` more.
    ///
    /// Each shovel has [`SHOVEL_OWN_BYTES`]. All of them share `limit` bytes beyond that, or one message of any size.
    pub(super) fn permits(&mut self, held: usize, announced: usize, limit: usize) -> bool {
        let needed = held
            .saturating_add(announced)
            .saturating_sub(SHOVEL_OWN_BYTES);
        let own = self.bytes;
        // The rest of a large message was reserved with its first part.
        let is_reserved = needed == 0 || announced > 0 && needed <= own;
        let reserve = |all: usize| {
            let others = all - own;
            (is_reserved || others == 0 || others + needed <= limit).then_some(others + needed)
        };
        let all = &self.all.0;
        if all
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, reserve)
            .is_ok()
        {
            self.bytes = needed;
            return true;
        }
        // A waiting message does not reserve its missing bytes. Two such reservations could block each other.
        self.set(held.saturating_sub(SHOVEL_OWN_BYTES));
        false
    }

    fn set(&mut self, bytes: usize) {
        self.all.0.fetch_add(bytes, Ordering::Relaxed);
        self.all.0.fetch_sub(self.bytes, Ordering::Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 10 << 20;

    #[test]
    fn shovels_share_the_memory_beyond_their_own() {
        let memory = SharedMemory::default();
        let [mut first, mut second] = [(); 2].map(|()| memory.reservation());
        assert!(first.permits(LIMIT, 0, LIMIT));
        assert!(second.permits(SHOVEL_OWN_BYTES, 0, LIMIT));
        assert!(!second.permits(3 * SHOVEL_OWN_BYTES, 0, LIMIT));
        drop(first);
        assert!(second.permits(3 * SHOVEL_OWN_BYTES, 0, LIMIT));
    }

    #[test]
    fn messages_larger_than_the_limit_take_turns() {
        let memory = SharedMemory::default();
        let [mut first, mut second] = [(); 2].map(|()| memory.reservation());
        assert!(first.permits(100, 2 * LIMIT, LIMIT));
        assert!(!second.permits(100, 2 * LIMIT, LIMIT));
        assert!(first.permits(100 + LIMIT, LIMIT, LIMIT));
        assert!(first.permits(0, 0, LIMIT));
        assert!(second.permits(100, 2 * LIMIT, LIMIT));
    }
}
