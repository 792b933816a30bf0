//! Limits of stored and published bytes in a virtual host. Only the publishers of this virtual host wait.
//!
//! The connections of a virtual host share one rate limiter. For stored bytes, a task asks the shards for the size
//! of the queues. It does so every second, and earlier when publishers have sent half of the bytes that were free.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::{info, warn};
use warren_core::queue::QueueFilter;
use warren_core::session::Counts;
use warren_core::topology::{Topology, Vhost, VhostLimits};

use super::rate_limiter::ByteRateLimiter;
use crate::limits::{QUOTA_INTERVAL, QUOTA_PAUSE};
use crate::network::connections::Connections;
use crate::node::Shared;
use crate::sync::RwLock;

/// The reason in `connection.blocked` while the queues of a virtual host are too large.
const FULL: &str = "the virtual host has reached max-stored-bytes";

/// The reason in `connection.blocked` if a virtual host may publish 0 bytes per second.
const NO_RATE: &str = "max-published-bytes-per-second of the virtual host is 0";

/// The quotas of all virtual hosts that limit their bytes.
#[derive(Debug, Default)]
pub(crate) struct VhostQuotas {
    by_vhost: RwLock<BTreeMap<Arc<str>, Arc<VhostQuota>>>,
    /// Requests a measurement of the quotas that are due.
    due: Notify,
}

/// The limits of one virtual host, and their use. Other limits get a new value.
#[derive(Debug)]
pub(crate) struct VhostQuota {
    pub(crate) limits: VhostLimits,
    rate: Option<ByteRateLimiter>,
    /// Size of the messages at the last measurement, in bytes.
    stored: AtomicU64,
    /// Bytes that were routed to queues since the last measurement began.
    unmeasured: AtomicU64,
    /// Bytes that clients have published since the limits were set.
    published: AtomicU64,
    is_full: AtomicBool,
}

impl VhostQuotas {
    /// Returns the quota of a virtual host. `None`: it has no limits of bytes.
    pub(crate) fn get(&self, vhost: &str) -> Option<Arc<VhostQuota>> {
        self.by_vhost.read().get(vhost).cloned()
    }

    /// Returns all quotas by the name of their virtual host.
    pub(crate) fn all(&self) -> BTreeMap<Arc<str>, Arc<VhostQuota>> {
        self.by_vhost.read().clone()
    }

    /// Applies the limits of the topology, and notifies the connections whose limits have changed.
    pub(crate) fn configure(&self, topology: &Topology, connections: &Connections) {
        let mut before = self.all();
        let (mut quotas, mut changed) = (BTreeMap::new(), Vec::new());
        for record in topology.vhosts().map(Vhost::record) {
            if !record.limits.limits_bytes() {
                continue;
            }
            let quota = match before.remove(&record.name) {
                Some(quota) if quota.limits == record.limits => quota,
                other => {
                    changed.push(Arc::clone(&record.name));
                    Arc::new(VhostQuota::new(record.limits, other.as_deref()))
                }
            };
            quotas.insert(Arc::clone(&record.name), quota);
        }
        *self.by_vhost.write() = quotas;
        for vhost in changed.iter().chain(before.keys()) {
            connections.notify_quota(vhost);
        }
        self.due.notify_one();
    }

    /// Counts the publishes of a client.
    pub(crate) fn record_publishes(&self, quota: &VhostQuota, counts: &Counts) {
        if counts.received == 0 {
            return;
        }
        let bytes = counts.received_bytes + counts.received_head_bytes;
        quota.published.fetch_add(bytes, Ordering::Relaxed);
        let routed = (bytes / counts.received).saturating_mul(counts.routed);
        self.record_routed(quota, routed);
    }

    /// Counts bytes on their way to queues, and requests a measurement if they may fill the virtual host.
    pub(crate) fn record_routed(&self, quota: &VhostQuota, bytes: u64) {
        quota.unmeasured.fetch_add(bytes, Ordering::Relaxed);
        if quota.is_due() {
            self.due.notify_one();
        }
    }
}

impl VhostQuota {
    /// `before`: the quota with the previous limits.
    fn new(limits: VhostLimits, before: Option<&Self>) -> Self {
        let per_second = limits.max_published_bytes_per_second;
        let quota = Self {
            limits,
            rate: per_second
                .filter(|per_second| *per_second > 0)
                .map(|per_second| ByteRateLimiter::new(per_second, Instant::now())),
            stored: AtomicU64::new(0),
            // The first measurement is due.
            unmeasured: AtomicU64::new(u64::MAX / 2),
            published: AtomicU64::new(before.map_or(0, Self::published_bytes)),
            is_full: AtomicBool::new(false),
        };
        quota.set_stored(before.map_or(0, Self::stored_bytes));
        quota
    }

    /// Returns the limiter of published bytes.
    pub(crate) fn rate(&self) -> Option<&ByteRateLimiter> {
        self.rate.as_ref()
    }

    /// Returns the reason for `connection.blocked`, or `None` if clients may publish.
    pub(crate) fn alarm(&self) -> Option<&'static str> {
        if self.limits.max_published_bytes_per_second == Some(0) {
            return Some(NO_RATE);
        }
        self.is_full.load(Ordering::Relaxed).then_some(FULL)
    }

    /// Returns whether a dead letter may go to several queues. Chains of such queues would multiply one message without a
    /// publisher. Below twice the limit they continue, because consumers may need them to free space.
    pub(crate) fn permits_copies(&self) -> bool {
        let bytes = self
            .stored_bytes()
            .saturating_add(self.unmeasured.load(Ordering::Relaxed));
        self.limits
            .max_stored_bytes
            .is_none_or(|limit| bytes / 2 < limit)
    }

    /// Returns the size of all messages at the last measurement, in bytes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.stored.load(Ordering::Relaxed)
    }

    /// Returns the bytes that clients have published since the virtual host has a quota on this node.
    pub(crate) fn published_bytes(&self) -> u64 {
        self.published.load(Ordering::Relaxed)
    }

    /// Returns whether publishers have sent half of the bytes that were free at the last measurement.
    fn is_due(&self) -> bool {
        let limit = self.limits.max_stored_bytes;
        let free = limit.map(|limit| limit.saturating_sub(self.stored_bytes()));
        free.is_some_and(|free| self.unmeasured.load(Ordering::Relaxed) > free / 2)
    }

    /// Records a measurement. Returns true if publishers have to be blocked or unblocked.
    fn set_stored(&self, bytes: u64) -> bool {
        self.stored.store(bytes, Ordering::Relaxed);
        let was_full = self.is_full.load(Ordering::Relaxed);
        // Without the margin, each acknowledgement would unblock all publishers for one message.
        let margin = |limit: u64| if was_full { limit / 20 } else { 0 };
        let limit = self.limits.max_stored_bytes;
        let is_full = limit.is_some_and(|limit| bytes >= limit - margin(limit));
        self.is_full.store(is_full, Ordering::Relaxed);
        is_full != was_full
    }
}

/// Applies the limits of the topology, and measures the queues now and until the node stops.
pub(crate) async fn start(shared: &Arc<Shared>) {
    shared
        .quotas
        .configure(&shared.topology.load(), &shared.connections);
    measure(shared, |_| true).await;
    let (of_task, mut stopping) = (Arc::clone(shared), shared.stopping());
    shared.tasks.spawn(async move {
        tokio::select! {
            () = keep_measuring(&of_task) => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    });
}

async fn keep_measuring(shared: &Shared) {
    let mut all_at = Instant::now() + QUOTA_INTERVAL;
    loop {
        let due = shared.quotas.due.notified();
        if shared.quotas.by_vhost.read().is_empty() {
            due.await;
        } else {
            let _ = timeout_at(all_at, due).await;
        }
        let begin = Instant::now();
        if begin >= all_at {
            all_at = begin + QUOTA_INTERVAL;
            measure(shared, |_| true).await;
        } else {
            measure(shared, VhostQuota::is_due).await;
        }
        // A virtual host with many queues must not keep the shards busy with its measurements.
        sleep((begin.elapsed() * 4).clamp(QUOTA_PAUSE, QUOTA_INTERVAL)).await;
    }
}

/// Measures the queues of the selected virtual hosts, and blocks or unblocks their publishers.
async fn measure(shared: &Shared, is_selected: fn(&VhostQuota) -> bool) {
    let topology = shared.topology.load_full();
    for (name, quota) in shared.quotas.all() {
        let Some(vhost) = topology.vhost(&name).filter(|_| is_selected(&quota)) else {
            continue;
        };
        quota.unmeasured.store(0, Ordering::Relaxed);
        let filter = QueueFilter {
            queues: Some(vhost.queues().map(|queue| queue.id).collect()),
            ..QueueFilter::default()
        };
        let queues = shared.statistics.queues(&topology, &filter).await;
        let stored = queues.iter().map(|queue| queue.statistics.stored_bytes);
        if quota.set_stored(stored.sum()) {
            log_change(&name, &quota);
            shared.connections.notify_quota(&name);
        }
    }
}

fn log_change(vhost: &str, quota: &VhostQuota) {
    let (stored_bytes, limit) = (quota.stored_bytes(), quota.limits.max_stored_bytes);
    if quota.is_full.load(Ordering::Relaxed) {
        warn!(
            vhost,
            stored_bytes,
            limit,
            "the virtual host has reached max-stored-bytes; its publishers are blocked until messages are consumed or the limit is raised"
        );
    } else {
        info!(
            vhost,
            stored_bytes,
            limit,
            "the virtual host is below max-stored-bytes; its publishers are unblocked"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(stored: Option<u64>, per_second: Option<u64>) -> VhostQuota {
        VhostQuota::new(
            VhostLimits::from_values([None, None, stored, per_second]),
            None,
        )
    }

    #[test]
    fn publishers_are_blocked_at_the_limit_and_unblocked_a_twentieth_below() {
        let quota = quota(Some(1_000), None);
        let changes = [999, 1_000, 2_000, 950, 949, 999].map(|bytes| quota.set_stored(bytes));
        assert_eq!(changes, [false, true, false, false, true, false]);
    }

    #[test]
    fn limit_of_zero_blocks_all_publishers() {
        assert_eq!(quota(Some(0), None).alarm(), Some(FULL));
        assert_eq!(quota(None, Some(0)).alarm(), Some(NO_RATE));
        assert_eq!(quota(Some(1), Some(1)).alarm(), None);
    }

    #[test]
    fn other_limits_apply_to_the_known_size_at_once() {
        let before = quota(Some(1_000), None);
        before.set_stored(1_500);
        let with = |limit| VhostLimits::from_values([None, None, Some(limit), None]);
        assert_eq!(
            VhostQuota::new(with(1_200), Some(&before)).alarm(),
            Some(FULL)
        );
        assert_eq!(VhostQuota::new(with(2_000), Some(&before)).alarm(), None);
    }
}
