//! Limits concurrent work, in total and for each user or source address.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Permits for concurrent work, with a quota for each key, such as a user or source address.
#[derive(Debug)]
pub struct KeyedPermits<K> {
    total: Arc<Semaphore>,
    per_key: usize,
    /// Semaphores of the keys that hold a permit or wait for one.
    by_key: Mutex<HashMap<K, Weak<Semaphore>>>,
}

/// Permission to do one piece of work. Dropping it admits the next.
#[derive(Debug)]
pub struct KeyedPermit {
    _of_key: Option<OwnedSemaphorePermit>,
    _of_total: OwnedSemaphorePermit,
}

impl<K: Hash + Eq> KeyedPermits<K> {
    /// Creates `total` permits, of which each key gets at most `per_key`.
    pub fn new(total: usize, per_key: usize) -> Self {
        Self {
            total: Arc::new(Semaphore::new(total)),
            per_key,
            by_key: Mutex::default(),
        }
    }

    /// Waits for a permit. A key with many waiters can't starve other keys.
    pub async fn acquire(&self, key: K) -> KeyedPermit {
        // Take the per-key permit first, so that callers over their key's quota don't queue ahead
        // of other keys.
        let of_key = acquire(self.semaphore(key)).await;
        KeyedPermit {
            _of_key: Some(of_key),
            _of_total: acquire(Arc::clone(&self.total)).await,
        }
    }

    /// Waits for a permit without counting against any key's quota.
    pub async fn acquire_for_node(&self) -> KeyedPermit {
        KeyedPermit {
            _of_key: None,
            _of_total: acquire(Arc::clone(&self.total)).await,
        }
    }

    fn semaphore(&self, key: K) -> Arc<Semaphore> {
        let mut by_key = self.by_key.lock();
        if let Some(semaphore) = by_key.get(&key).and_then(Weak::upgrade) {
            return semaphore;
        }
        by_key.retain(|_, semaphore| semaphore.strong_count() > 0);
        let semaphore = Arc::new(Semaphore::new(self.per_key));
        by_key.insert(key, Arc::downgrade(&semaphore));
        semaphore
    }
}

async fn acquire(semaphore: Arc<Semaphore>) -> OwnedSemaphorePermit {
    let permit = semaphore.acquire_owned().await;
    permit.expect("these semaphores are never closed")
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn acquire_now(permits: &KeyedPermits<u32>, key: u32) -> Option<KeyedPermit> {
        permits.acquire(key).now_or_never()
    }

    #[test]
    fn permits_are_limited_per_key_and_in_total() {
        let permits = KeyedPermits::new(4, 2);
        let first = acquire_now(&permits, 0);
        let second = acquire_now(&permits, 0);
        assert!(first.is_some() && second.is_some());
        assert!(acquire_now(&permits, 0).is_none(), "its share is used up");
        let others = [acquire_now(&permits, 1), acquire_now(&permits, 1)];
        assert!(others.iter().all(Option::is_some));
        assert!(acquire_now(&permits, 2).is_none(), "the total is used up");
        assert!(permits.acquire_for_node().now_or_never().is_none());
        drop(first);
        assert!(acquire_now(&permits, 2).is_some());
    }

    #[test]
    fn keys_get_permits_in_turn() {
        let permits = KeyedPermits::new(1, 1);
        let mut held = acquire_now(&permits, 0);
        let mut waiting = [1, 1, 1, 2, 2, 3].map(|key| Some(Box::pin(permits.acquire(key))));
        let mut order = Vec::new();
        while order.len() < waiting.len() {
            for (number, slot) in waiting.iter_mut().enumerate() {
                let permit = slot.as_mut().and_then(|caller| caller.now_or_never());
                if permit.is_some() {
                    held = permit;
                    *slot = None;
                    order.push(number);
                }
            }
            drop(held.take());
        }
        assert_eq!(order, [0, 3, 5, 1, 4, 2]);
    }

    #[test]
    fn keys_without_permits_are_removed() {
        let permits = KeyedPermits::new(1_000, 1);
        let held: Vec<_> = (0..1_000).map(|key| acquire_now(&permits, key)).collect();
        assert!(held.iter().all(Option::is_some));
        drop(held);
        drop(acquire_now(&permits, 1_000));
        assert_eq!(permits.by_key.lock().len(), 1);
    }
}
