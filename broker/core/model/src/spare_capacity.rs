//! Releases the unused capacity of lists that have shrunk.
//!
//! Memory limits only count what queues and channels currently hold. If each kept its peak
//! capacity, a client could exhaust memory by filling and draining them one after another.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Capacity in bytes that a list always keeps, so that short lists don't keep reallocating.
const KEPT_BYTES: usize = 256;

/// A list that can free unused capacity.
pub trait SpareCapacity {
    /// Shrinks the list to twice its length if it uses less than a quarter of its capacity. Call this method after removals.
    fn release_spare(&mut self);
}

impl<T> SpareCapacity for Vec<T> {
    #[inline]
    fn release_spare(&mut self) {
        if let Some(capacity) = smaller_capacity::<T>(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

impl<T> SpareCapacity for VecDeque<T> {
    #[inline]
    fn release_spare(&mut self) {
        if let Some(capacity) = smaller_capacity::<T>(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

#[inline]
fn smaller_capacity<T>(len: usize, capacity: usize) -> Option<usize> {
    // A growing list allocates at least 4 elements anyway.
    let kept = (KEPT_BYTES / size_of::<T>()).max(4);
    if capacity <= kept || len >= capacity / 4 {
        return None;
    }
    Some(kept.max(2 * len))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_follows_the_length_in_few_steps() {
        let mut list: VecDeque<u64> = (0..100_000).collect();
        let mut steps = 0;
        while list.pop_front().is_some() {
            let before = list.capacity();
            list.release_spare();
            steps += usize::from(list.capacity() != before);
            assert!(list.capacity() <= 4 * list.len() + KEPT_BYTES / 8);
        }
        assert!(steps <= 12, "{steps} reallocations");
    }
}
