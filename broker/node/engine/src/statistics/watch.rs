//! Notifies tasks of activity in shards.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::Notify;

/// Tasks that watch shards. For a shard without watchers, a notification only reads a flag.
#[derive(Debug)]
pub(super) struct Watchers {
    /// By shard number. The first one belongs to the metadata.
    shards: Vec<ShardWatchers>,
}

/// The watchers of one shard.
#[derive(Debug, Default)]
struct ShardWatchers {
    /// True if `watchers` may have entries.
    any: AtomicBool,
    watchers: Mutex<Vec<Weak<Notify>>>,
}

impl Watchers {
    pub(super) fn new(shards: usize) -> Self {
        Self {
            shards: (0..shards).map(|_| ShardWatchers::default()).collect(),
        }
    }

    /// Notifies the watchers of a shard.
    pub(super) fn notify(&self, shard: usize) {
        let Some(shard) = self
            .shards
            .get(shard)
            .filter(|shard| shard.any.load(Ordering::Acquire))
        else {
            return;
        };
        let mut watchers = shard.watchers.lock();
        watchers.retain(|watcher| {
            let Some(watcher) = watcher.upgrade() else {
                return false;
            };
            watcher.notify_one();
            true
        });
        shard.any.store(!watchers.is_empty(), Ordering::Release);
    }

    /// Adds a watcher, which is notified until it is dropped. Adding it twice has no effect.
    pub(super) fn watch(&self, shard: usize, watcher: &Arc<Notify>) {
        let Some(shard) = self.shards.get(shard) else {
            return;
        };
        let mut watchers = shard.watchers.lock();
        if !watchers
            .iter()
            .any(|known| known.as_ptr() == Arc::as_ptr(watcher))
        {
            watchers.push(Arc::downgrade(watcher));
        }
        shard.any.store(true, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn watcher_is_notified_once_and_removed_after_its_drop() {
        let watchers = Watchers::new(3);
        let one = Arc::new(Notify::new());
        let other = Arc::new(Notify::new());
        for shard in [1, 1, 7] {
            watchers.watch(shard, &one);
        }
        watchers.watch(2, &other);
        watchers.notify(1);
        assert!(one.notified().now_or_never().is_some());
        assert!(one.notified().now_or_never().is_none(), "once");
        assert!(other.notified().now_or_never().is_none(), "another shard");
        drop(one);
        watchers.notify(1);
        assert!(!watchers.shards[1].any.load(Ordering::Relaxed));
        watchers.notify(9);
    }
}
