//! A bounded map that evicts entries that were not used lately.

use std::collections::HashMap;
use std::hash::Hash;

/// A map of at most twice `capacity` entries, which evicts the least recently used ones.
///
/// Used entries move into the younger of two generations. When that is full it replaces the older one, whose entries are
/// evicted. The order is approximate, and every operation takes constant time.
#[derive(Debug)]
pub(crate) struct LruCache<K, V> {
    capacity: usize,
    young: HashMap<K, V>,
    old: HashMap<K, V>,
}

impl<K: Hash + Eq + Clone, V> LruCache<K, V> {
    /// Creates an empty cache, which allocates nothing until the first insertion.
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            capacity,
            young: HashMap::new(),
            old: HashMap::new(),
        }
    }

    /// Returns an entry and marks it as used.
    pub(crate) fn get(&mut self, key: &K) -> Option<&mut V> {
        if !self.young.contains_key(key) {
            let value = self.old.remove(key)?;
            self.insert(key.clone(), value);
        }
        self.young.get_mut(key)
    }

    /// Inserts an entry, or replaces the one with the same key.
    pub(crate) fn insert(&mut self, key: K, value: V) {
        if self.young.len() >= self.capacity && !self.young.contains_key(&key) {
            self.old = std::mem::take(&mut self.young);
        }
        self.old.remove(&key);
        self.young.insert(key, value);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.young.len() + self.old.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_cache_evicts_unused_entries_and_keeps_used_ones() {
        let mut cache = LruCache::new(10);
        for number in 0..1_000 {
            cache.insert(number, number);
            assert_eq!(cache.get(&0), Some(&mut 0), "used in each round");
            assert!(cache.len() <= 20);
        }
        assert_eq!(cache.get(&999), Some(&mut 999));
        assert_eq!(cache.get(&1), None);
    }
}
