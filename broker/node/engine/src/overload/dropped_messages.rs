//! Tracks confirmed messages that never reached a queue, per virtual host.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tracing::warn;
use warren_platform::wall_clock::unix_seconds;
use warren_topology::{QueueRecord, Topology};

/// How long a dropped message keeps its warning active. The corresponding alerts fire for the same
/// time.
pub const RECENT_DROP_MINUTES: i64 = 10;

/// Maximum number of queues with dropped dead letters that the node remembers for each virtual host.
const QUEUES_MAX: usize = 32;

/// Maximum number of exchanges with misrouted messages that the node remembers for each virtual
/// host. Each of them is a series in Prometheus.
const EXCHANGES_MAX: usize = 16;

/// Dropped-message counts for all virtual hosts. They start at 0 when this node becomes leader.
#[derive(Debug, Default)]
pub struct DroppedMessages {
    by_vhost: Mutex<BTreeMap<Arc<str>, VhostDrops>>,
    changed: Notify,
}

/// When a virtual host last dropped a subscription copy, or a queue last dropped a dead letter.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct LastDrop {
    pub(super) vhost: String,
    /// `None` for a subscription copy.
    pub(super) queue: Option<String>,
    /// Unix time in seconds.
    pub(super) at: i64,
}

/// The drops in one virtual host.
#[derive(Debug, Clone, Default)]
pub struct VhostDrops {
    /// Copies of messages that the virtual host has subscribed to.
    pub copies: Drops,
    /// Messages of AMQP clients that matched no queue, including returned ones, and delayed messages that no queue has accepted.
    pub unroutable: Drops,
    /// When each exchange last saw an unroutable message that looked like a mistake, in Unix
    /// seconds.
    pub misrouted_at: BTreeMap<String, i64>,
    /// Dead letters that were unroutable, that a queue has rejected, or that have exceeded the delivery limit of a queue
    /// without a dead-letter exchange.
    pub dead_letters: Drops,
    /// Recently dropped dead letters, by source queue.
    pub dead_letters_by_queue: BTreeMap<Arc<str>, Drops>,
}

/// A number of dropped messages.
#[derive(Debug, Clone, Copy, Default)]
pub struct Drops {
    /// Number of messages.
    pub count: u64,
    /// Unix time of the last drop in seconds, or 0 if there was none.
    pub last_at: i64,
}

impl Drops {
    /// Returns whether the last drop was within [`RECENT_DROP_MINUTES`].
    pub fn is_recent(&self) -> bool {
        unix_seconds() - self.last_at < RECENT_DROP_MINUTES * 60
    }

    fn advance(&mut self, at: i64) {
        self.last_at = self.last_at.max(at);
    }

    /// Counts drops, and returns true the first time in each minute. The caller then logs them,
    /// because the process may exit before the counter is scraped.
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
        self.by_vhost.lock().get(vhost).cloned().unwrap_or_default()
    }

    /// Returns whether the node has dropped dead letters of this queue within [`RECENT_DROP_MINUTES`].
    pub fn has_recent_dead_letters(&self, vhost: &str, queue: &str) -> bool {
        let all = self.by_vhost.lock();
        all.get(vhost)
            .and_then(|drops| drops.dead_letters_by_queue.get(queue))
            .is_some_and(Drops::is_recent)
    }

    /// Counts copies that a subscriber did not get.
    pub(crate) fn record_copies(&self, vhost: &Arc<str>, count: u64) {
        let mut all = self.by_vhost.lock();
        let copies = &mut all.entry(Arc::clone(vhost)).or_default().copies;
        if copies.add(count) {
            self.changed.notify_one();
            warn!(%vhost, total = copies.count, "dropping subscription messages, because the subscriber has reached a limit");
        }
    }

    /// Counts publishes that matched no queue. They get no log line, because events without a subscriber are common.
    pub fn record_unroutable(&self, vhost: &Arc<str>, count: u64) {
        let mut all = self.by_vhost.lock();
        all.entry(Arc::clone(vhost))
            .or_default()
            .unroutable
            .add(count);
    }

    /// Records that `exchange` had no queue for a message that was meant for one, and logs this
    /// once a minute.
    pub fn record_misrouted(&self, vhost: &Arc<str>, exchange: &str, routing_key: Option<&str>) {
        // The management API's name for the default exchange. Prometheus drops empty labels.
        let exchange = if exchange.is_empty() {
            "amq.default"
        } else {
            exchange
        };
        let now = unix_seconds();
        let mut all = self.by_vhost.lock();
        let times = &mut all.entry(Arc::clone(vhost)).or_default().misrouted_at;
        if !times.contains_key(exchange) {
            times.retain(|_, at| now - *at < RECENT_DROP_MINUTES * 60);
            if times.len() >= EXCHANGES_MAX {
                return;
            }
        }
        let before = times.insert(exchange.to_owned(), now);
        if before.is_none_or(|before| before / 60 != now / 60) {
            warn!(%vhost, exchange, routing_key, "a message reached no queue; check its routing key and the exchange's bindings");
        }
    }

    /// Counts dead letters from `queue` that reached no target queue.
    pub(crate) fn record_dead_letters(&self, queue: &QueueRecord, count: u64) {
        let mut all = self.by_vhost.lock();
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
            let of_queue = by_queue.entry(Arc::clone(&queue.name)).or_default();
            if of_queue.add(count) {
                self.changed.notify_one();
            }
        }
    }

    /// Waits until [`Self::recent`] has a new entry, or one in a later minute.
    pub(super) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Returns the drops that are recent enough to warn about.
    pub(super) fn recent(&self) -> Vec<LastDrop> {
        let mut recent = Vec::new();
        for (vhost, all) in self.by_vhost.lock().iter() {
            let dead_letters = all
                .dead_letters_by_queue
                .iter()
                .map(|(queue, drops)| (Some(queue), drops));
            for (queue, drops) in dead_letters.chain([(None, &all.copies)]) {
                if drops.is_recent() {
                    recent.push(LastDrop {
                        vhost: vhost.to_string(),
                        queue: queue.map(ToString::to_string),
                        at: drops.last_at,
                    });
                }
            }
        }
        recent
    }

    /// Restores a drop time recorded by a previous leader.
    pub(super) fn restore(&self, last: &LastDrop) {
        // The clock of that leader may have been ahead.
        let at = last.at.min(unix_seconds());
        let mut all = self.by_vhost.lock();
        let drops = all.entry(last.vhost.as_str().into()).or_default();
        let Some(queue) = last.queue.as_deref() else {
            return drops.copies.advance(at);
        };
        drops.dead_letters.advance(at);
        drops
            .dead_letters_by_queue
            .entry(queue.into())
            .or_default()
            .advance(at);
    }

    /// Forgets the virtual hosts that no longer exist.
    pub(super) fn retain_existing(&self, topology: &Topology) {
        self.by_vhost
            .lock()
            .retain(|vhost, _| topology.vhost(vhost).is_some());
    }
}
