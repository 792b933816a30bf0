//! Deduplicates messages by their `x-deduplication-header`.
//!
//! A logged message can only be a duplicate of another logged message, because once it is confirmed the original must
//! survive a restart. A transient message can be a duplicate of either kind.
//!
//! The keys of logged messages depend only on the log, so that a replay drops the same duplicates. If a queue rejects a
//! logged message, it remembers the key until the rejection is committed:
//!
//! ```text
//! log   message with key 1      other messages with key 1       forget key 1
//!       │                       │                               │
//!       └─ rejected, key 1      └─ rejected too, because a      └─ key 1 is free, the
//!          stays known             restart could restore the       publisher is notified
//!                                  first message
//! ```

use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;
use alloc::vec::Vec;

use warren_model::limits::DEDUPLICATION_KEYS;

use super::Deduplication;

/// Deduplication keys of a queue.
#[derive(Debug, Default)]
pub(super) struct DeduplicationCache {
    logged: Keys,
    memory: Keys,
    /// Keys of rejected logged messages, with the number of rejections that are not committed.
    refused: BTreeMap<u128, u32>,
}

/// Result of a lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct KeyLookup {
    /// State of the key before this message.
    pub(super) state: KeyState,
    /// Set if an earlier logged message had the key, so that a replay will find it too.
    pub(super) by_log: bool,
}

/// State of a deduplication key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyState {
    /// The key is unknown.
    New,
    /// The queue has already seen this key.
    Duplicate,
    /// A message with this key was rejected, and the rejection is not committed.
    Refused,
}

#[derive(Debug, Default)]
struct Keys {
    /// Insertion number and time by key.
    known: BTreeMap<u128, (u64, u64)>,
    /// Keys by insertion number.
    order: BTreeMap<u64, u128>,
    next: u64,
}

impl DeduplicationCache {
    /// Restores the keys of a snapshot.
    pub(super) fn restored(keys: Vec<(u128, u64)>) -> Self {
        let mut logged = Keys::default();
        keys.into_iter()
            .for_each(|(key, time_ms)| logged.insert(key, time_ms));
        Self {
            logged,
            ..Self::default()
        }
    }

    /// Looks up the key of a message that arrived at `time_ms`, and remembers it.
    pub(super) fn check_key(
        &mut self,
        key: u128,
        logged: bool,
        time_ms: u64,
        rule: Deduplication,
    ) -> KeyLookup {
        let by_log = self.logged.contains(key, time_ms, rule);
        let state = match by_log || !logged && self.memory.contains(key, time_ms, rule) {
            _ if self.refused.contains_key(&key) => KeyState::Refused,
            true => KeyState::Duplicate,
            false => KeyState::New,
        };
        let keys = if logged {
            &mut self.logged
        } else {
            &mut self.memory
        };
        keys.remember(key, time_ms, rule);
        KeyLookup { state, by_log }
    }

    /// Records the rejection of a message. The key of a logged message stays until
    /// [`Self::forget_key`].
    pub(super) fn refuse(&mut self, key: u128, logged: bool) {
        if logged {
            *self.refused.entry(key).or_default() += 1;
        } else {
            self.memory.forget(key);
        }
    }

    /// Removes a key after the commit of a rejection.
    pub(super) fn forget_key(&mut self, key: u128) {
        self.logged.forget(key);
        if let Entry::Occupied(mut refused) = self.refused.entry(key) {
            *refused.get_mut() -= 1;
            if *refused.get() == 0 {
                refused.remove();
            }
        }
    }

    /// Keys of logged messages with their times, oldest first.
    pub(super) fn logged(&self) -> Vec<(u128, u64)> {
        self.logged
            .order
            .values()
            .filter_map(|key| Some((*key, self.logged.known.get(key)?.1)))
            .collect()
    }
}

impl Keys {
    fn contains(&self, key: u128, time_ms: u64, rule: Deduplication) -> bool {
        let known = self.known.get(&key);
        known.is_some_and(|(_, added_ms)| {
            rule.cache_millis
                .is_none_or(|millis| added_ms.saturating_add(millis) > time_ms)
        })
    }

    /// Adds a key and removes expired ones. A known key keeps its time.
    fn remember(&mut self, key: u128, time_ms: u64, rule: Deduplication) {
        while self
            .oldest()
            .is_some_and(|oldest| !self.contains(oldest, time_ms, rule))
        {
            self.forget_oldest();
        }
        if !self.contains(key, time_ms, rule) {
            self.forget(key);
            self.insert(key, time_ms);
        }
        while self.known.len() > DEDUPLICATION_KEYS.min(rule.cache_size as usize) {
            self.forget_oldest();
        }
    }

    fn insert(&mut self, key: u128, time_ms: u64) {
        self.known.insert(key, (self.next, time_ms));
        self.order.insert(self.next, key);
        self.next += 1;
    }

    fn forget(&mut self, key: u128) {
        if let Some((place, _)) = self.known.remove(&key) {
            self.order.remove(&place);
        }
    }

    fn oldest(&self) -> Option<u128> {
        self.order.first_key_value().map(|(_, key)| *key)
    }

    fn forget_oldest(&mut self) {
        if let Some((_, key)) = self.order.pop_first() {
            self.known.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(cache_size: u32, cache_millis: Option<u64>) -> Deduplication {
        Deduplication {
            cache_size,
            cache_millis,
        }
    }

    /// Returns true if the queue drops the message.
    fn is_duplicate(
        seen: &mut DeduplicationCache,
        key: u128,
        logged: bool,
        time_ms: u64,
        rule: Deduplication,
    ) -> bool {
        seen.check_key(key, logged, time_ms, rule).state == KeyState::Duplicate
    }

    #[test]
    fn oldest_key_is_replaced_when_the_cache_is_full() {
        let mut seen = DeduplicationCache::default();
        let twice =
            [1, 1, 2, 1, 3, 1].map(|key| is_duplicate(&mut seen, key, true, 0, rule(2, None)));
        assert_eq!(twice, [false, true, false, true, false, false]);
        assert_eq!(seen.logged(), [(3, 0), (1, 0)]);
        assert_eq!(
            DeduplicationCache::restored(seen.logged()).logged(),
            seen.logged()
        );
    }

    #[test]
    fn keys_expire() {
        let mut seen = DeduplicationCache::default();
        let rule = rule(10, Some(100));
        assert!(!is_duplicate(&mut seen, 1, false, 1_000, rule));
        assert!(is_duplicate(&mut seen, 1, false, 1_099, rule));
        assert!(
            !is_duplicate(&mut seen, 1, false, 1_100, rule),
            "a duplicate does not extend the lifetime of the key"
        );
    }

    #[test]
    fn logged_messages_are_duplicates_of_logged_ones_only() {
        let mut seen = DeduplicationCache::default();
        let rule = rule(10, None);
        assert!(
            !is_duplicate(&mut seen, 1, true, 0, rule)
                && is_duplicate(&mut seen, 1, false, 0, rule)
        );
        assert!(
            !is_duplicate(&mut seen, 2, false, 0, rule)
                && is_duplicate(&mut seen, 2, false, 0, rule)
        );
        assert!(
            !is_duplicate(&mut seen, 2, true, 0, rule) && is_duplicate(&mut seen, 2, true, 0, rule)
        );
        seen.forget_key(2);
        assert_eq!(seen.logged(), [(1, 0)]);
    }

    #[test]
    fn rejected_key_is_known_until_all_rejections_are_committed() {
        let mut seen = DeduplicationCache::default();
        let rule = rule(10, None);
        let known = |state, by_log| KeyLookup { state, by_log };
        assert_eq!(
            seen.check_key(1, true, 0, rule),
            known(KeyState::New, false)
        );
        seen.refuse(1, true);
        assert_eq!(
            seen.check_key(1, true, 0, rule),
            known(KeyState::Refused, true)
        );
        assert_eq!(
            seen.check_key(1, false, 0, rule),
            known(KeyState::Refused, true)
        );
        seen.refuse(1, false);
        seen.refuse(1, true);
        seen.forget_key(1);
        assert_eq!(
            seen.check_key(1, true, 0, rule),
            known(KeyState::Refused, false)
        );
        seen.forget_key(1);
        assert_eq!(
            seen.check_key(1, true, 0, rule),
            known(KeyState::New, false)
        );
        assert_eq!(
            seen.check_key(1, true, 0, rule),
            known(KeyState::Duplicate, true)
        );
    }

    #[test]
    fn expired_key_restarts_even_if_the_clock_went_back() {
        let mut seen = DeduplicationCache::default();
        let rule = rule(10, Some(100));
        [(1, 5_000), (2, 1_000)]
            .into_iter()
            .for_each(|(key, time)| _ = seen.check_key(key, true, time, rule));
        assert!(!is_duplicate(&mut seen, 2, true, 1_100, rule));
        assert!(is_duplicate(&mut seen, 2, true, 1_199, rule));
        assert_eq!(seen.logged(), [(1, 5_000), (2, 1_100)]);
    }

    #[test]
    fn keys_are_limited_by_the_broker() {
        let mut seen = DeduplicationCache::default();
        let rule = rule(u32::MAX, None);
        (0..=DEDUPLICATION_KEYS as u128).for_each(|key| _ = seen.check_key(key, true, 0, rule));
        assert_eq!(seen.logged().len(), DEDUPLICATION_KEYS);
        assert!(seen.logged.contains(1, 0, rule) && !seen.logged.contains(0, 0, rule));
    }
}
