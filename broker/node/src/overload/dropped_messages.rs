//! Confirmed messages that did not reach a queue, by virtual host.

use std::collections::BTreeMap;
use std::sync::Arc;

use tracing::warn;
use warren_core::topology::{QueueRecord, Topology};
use warren_platform::sync::Mutex;
use warren_platform::wall_clock::unix_seconds;

/// Time for which a drop causes a warning. The alerts about drops fire for as long.
pub const RECENT_DROP_MINUTES: i64 = 10;

/// Maximum number of queues with dropped dead letters that the node remembers for each virtual host.
const QUEUES_MAX: usize = 32;

/// The drops in all virtual hosts since this node leads.
#[derive(Debug, Default)]
pub struct DroppedMessages(Mutex<BTreeMap<Arc<str>, VhostDrops>>);

/// The drops in one virtual host.
#[derive(Debug, Clone, Default)]
pub struct VhostDrops {
    /// Copies of messages that the virtual host has subscribed to.
    pub copies: Drops,
    /// Messages of AMQP clients that matched no queue, including returned ones, and delayed messages that no queue has accepted.
    pub unroutable: Drops,
    /// Dead letters that were unroutable, that a queue has rejected, or that have exceeded the delivery limit of a queue
    /// without a dead-letter exchange.
    pub dead_letters: Drops,
    /// The last of these dead letters, by the name of the queue that they have left.
    pub dead_letters_by_queue: BTreeMap<Arc<str>, Drops>,
}

/// A number of dropped messages.
#[derive(Debug, Clone, Copy, Default)]
pub struct Drops {
    /// Number of messages.
    pub count: u64,
    /// Time of the last one in seconds since 1970, or 0 without one.
    pub last_at: i64,
}

impl Drops {
    /// Returns whether the last drop was within [`RECENT_DROP_MINUTES`].
    pub fn is_recent(&self) -> bool {
        unix_seconds() - self.last_at < RECENT_DROP_MINUTES * 60
    }

    /// Counts drops, and returns true for the first ones of each minute. They get a log line, because the counter ends with this
    /// process, perhaps before a scrape.
    fn add(&mut self, count: u64) -> bool {
        let before = self.last_at;
        self.count += count;
        self.last_at = unix_seconds();
        before / 60 != self.last_at / 60
    }
}

impl DroppedMessages {
    /// Returns the drops in a virtual host.
    pub fn of(&self, vhost: &str) -> VhostDrops {
        self.0.lock().get(vhost).cloned().unwrap_or_default()
    }

    /// Counts copies that a subscriber did not get.
    pub(crate) fn record_copies(&self, vhost: &Arc<str>, count: u64) {
        let mut all = self.0.lock();
        let copies = &mut all.entry(Arc::clone(vhost)).or_default().copies;
        if copies.add(count) {
            warn!(%vhost, total = copies.count, "dropping messages of subscriptions, because the subscriber has reached a limit");
        }
    }

    /// Counts publishes that matched no queue. They get no log line, because events without a subscriber are common.
    pub(crate) fn record_unroutable(&self, vhost: &Arc<str>, count: u64) {
        let mut all = self.0.lock();
        all.entry(Arc::clone(vhost))
            .or_default()
            .unroutable
            .add(count);
    }

    /// Counts dead letters of `queue` that did not reach a next queue.
    pub(crate) fn record_dead_letters(&self, queue: &QueueRecord, count: u64) {
        let mut all = self.0.lock();
        let drops = all.entry(Arc::clone(&queue.vhost)).or_default();
        if drops.dead_letters.add(count) {
            warn!(
                vhost = %queue.vhost,
                queue = %queue.name,
                total = drops.dead_letters.count,
                "dropping dead letters, because their queue has no dead-letter exchange, they are unroutable, or their next queue rejects them"
            );
            drops.dead_letters_by_queue.retain(|_, it| it.is_recent());
        }
        let by_queue = &mut drops.dead_letters_by_queue;
        if by_queue.len() < QUEUES_MAX || by_queue.contains_key(&queue.name) {
            by_queue
                .entry(Arc::clone(&queue.name))
                .or_default()
                .add(count);
        }
    }

    /// Forgets the virtual hosts that no longer exist.
    pub(super) fn retain_existing(&self, topology: &Topology) {
        self.0
            .lock()
            .retain(|vhost, _| topology.vhost(vhost).is_some());
    }
}
