//! What monitoring and the autoscaler learn about a queue's keys. These functions visit every key.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{Key, KeyIndex};
use crate::throttle::LimitedBy;

/// Number of keys in [`KeyStatistics::busiest`].
const BUSIEST: usize = 5;

/// Estimated memory of a key outside its slot: its name, its list and its entries in the B-trees.
const KEY_HEAP_BYTES: usize = 150;

/// The fairness keys or ordering keys of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyStatistics {
    /// Number of keys that have messages.
    pub count: u64,
    /// Ready messages whose key is at a limit, or waits for an earlier message.
    pub blocked: u64,
    /// Messages whose key isn't indexed yet. They can't be delivered until it is.
    pub unindexed: u64,
    /// Set if the index has reached [`KEYS_PER_QUEUE`](crate::limits::KEYS_PER_QUEUE).
    pub is_full: bool,
    /// Up to five keys with the most messages, largest first.
    pub busiest: Vec<KeyLoad>,
}

/// The messages of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyLoad {
    /// The key as text, shortened to 64 characters. `None` stands for the messages that lack the key.
    pub name: Option<Box<str>>,
    /// Messages that wait for a consumer.
    pub ready: u64,
    /// Messages that clients hold.
    pub unacked: u64,
    /// What keeps the key's ready messages from being delivered, if anything does.
    pub limited_by: Option<LimitedBy>,
}

impl KeyIndex {
    pub(crate) fn statistics(&self, unindexed: u64) -> KeyStatistics {
        let mut statistics = KeyStatistics {
            unindexed,
            is_full: self.is_full(),
            ..KeyStatistics::default()
        };
        let mut busiest: Vec<&Key> = Vec::with_capacity(BUSIEST + 1);
        for (_, key) in &self.keys {
            let total = key.counts.total();
            if total == 0 {
                continue;
            }
            statistics.count += 1;
            if key.place.is_none() {
                statistics.blocked += key.counts.ready;
            }
            let rank = busiest.partition_point(|other| other.counts.total() >= total);
            busiest.insert(rank, key);
            busiest.truncate(BUSIEST);
        }
        for key in busiest {
            statistics.busiest.push(KeyLoad {
                name: key.label.name.clone(),
                ready: key.counts.ready,
                unacked: key.counts.unacked,
                limited_by: key.limited_by(&self.rules).filter(|_| key.counts.ready > 0),
            });
        }
        statistics
    }

    /// If no key may be served, returns what holds back the key with the most ready messages.
    pub(crate) fn limited_by(&self) -> Option<LimitedBy> {
        if !self.schedule.is_empty() || self.counts.ready == 0 {
            return None;
        }
        let (_, key) = self.keys.iter().max_by_key(|(_, key)| key.counts.ready)?;
        key.limited_by(&self.rules)
    }

    /// Returns how many of the indexed messages may be unacknowledged at once, or `None` if keys don't limit that.
    pub(crate) fn max_parallel(&self) -> Option<u64> {
        let max_unacked = self.rules.limits.max_unacked.map(u64::from);
        if !self.rules.is_ordered && max_unacked.is_none() {
            return None;
        }
        let mut parallel = 0;
        for (_, key) in &self.keys {
            let max = if key.is_busy(&self.rules) {
                key.counts.unacked
            } else if key.is_ordered(&self.rules) {
                1
            } else {
                max_unacked.unwrap_or(u64::MAX)
            };
            parallel += max.min(key.counts.ready + key.counts.unacked);
        }
        Some(parallel)
    }

    /// Returns the deliveries per second that the present keys allow together, or `None` if they have no rate limit.
    pub(crate) fn max_per_second(&self) -> Option<f64> {
        let rate = self.rules.limits.max_rate?;
        Some(rate.per_second() * self.keys.len().max(1) as f64)
    }

    /// Returns the estimated memory of the index in bytes.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let keys = self.keys.capacity() * size_of::<Key>() + self.keys.len() * KEY_HEAP_BYTES;
        keys as u64 + self.counts.ready * size_of::<u64>() as u64
    }
}
