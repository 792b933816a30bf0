//! Storage quotas and publish rate limits of virtual hosts. Each affects only that virtual host's
//! publishers.
//!
//! All connections of a virtual host use one rate limiter. For the storage quota, a task asks the
//! shards for queue sizes every second, or sooner once publishers have used half of the free space.
//! A full virtual host has a reserve for the publishes and dead letters that help to drain it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::TaskTracker;
use tracing::{info, warn};
use warren_model::QueueId;
use warren_queue::QueueFilter;
use warren_resources::throttling::rate_limiter::ByteRateLimiter;
use warren_session::{Counts, VHOST_FULL};
use warren_topology::{SubscriberCopies, Topology, VhostLimits};

use super::dropped_messages::DroppedMessages;
use super::stored_bytes::{Access, StoredBytes, UNKNOWN};
use super::workers::Workers;
use crate::connections::Connections;
use crate::limits::{QUOTA_INTERVAL, QUOTA_PAUSE, SHORT_QUEUE_BYTES};
use crate::mailbox::stopping::Stopping;
use crate::statistics::Statistics;

/// Reason given when messages can't be moved because a virtual host has used up its quota and
/// reserve.
const NO_RESERVE: &str = "the virtual host has used up max-stored-bytes and its reserve; consume or purge messages first";

/// The reason in `connection.blocked` if a virtual host may publish 0 bytes per second.
const NO_RATE: &str = "the virtual host's max-published-bytes-per-second is 0";

/// The quotas of all virtual hosts that limit their bytes.
#[derive(Debug, Default)]
pub struct VhostQuotas {
    by_vhost: RwLock<BTreeMap<Arc<str>, Arc<VhostQuota>>>,
    /// Requests a measurement of the quotas that are due.
    due: Arc<Notify>,
    /// Messages that did not reach their queues, mostly because of a limit.
    pub dropped: DroppedMessages,
    /// Clients that consume from work queues, and may therefore use the reserve of a full virtual host.
    pub workers: Workers,
}

/// One virtual host's quota and its usage. It is replaced when the limits change.
#[derive(Debug)]
pub struct VhostQuota {
    /// The limits that were in effect when this quota was created.
    pub limits: VhostLimits,
    rate: Option<ByteRateLimiter>,
    stored: Mutex<StoredBytes>,
    /// A copy of [`StoredBytes::is_full`], which connections read often.
    is_full: AtomicBool,
    /// Queues that had more than [`SHORT_QUEUE_BYTES`] at the last measurement.
    long_queues: RwLock<BTreeSet<QueueId>>,
    /// Bytes that clients have published since the limits were set.
    published: AtomicU64,
    /// See [`VhostQuotas::due`].
    due: Arc<Notify>,
}

/// Storage quota reserved for bytes on their way to queues. Drop it once they have been sent there.
#[derive(Debug)]
pub struct Reservation {
    quota: Arc<VhostQuota>,
    bytes: u64,
}

impl Reservation {
    /// Returns false if the limits have changed between the two reservations.
    pub fn has_quota_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.quota, &other.quota)
    }

    /// Takes over the bytes of a reservation with the same quota.
    pub fn absorb(&mut self, mut other: Self) {
        self.bytes += std::mem::take(&mut other.bytes);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut stored = self.quota.stored.lock();
        stored.release(self.bytes);
        if stored.is_due() {
            self.quota.due.notify_one();
        }
    }
}

impl VhostQuotas {
    /// Returns a virtual host's quota, or `None` if it has no byte limits.
    pub fn get(&self, vhost: &str) -> Option<Arc<VhostQuota>> {
        self.by_vhost.read().get(vhost).cloned()
    }

    /// Returns whether a subscribing virtual host accepts its copies of a message of size `bytes`.
    /// A full one drops them, because the publisher belongs to another virtual host and must not be
    /// blocked.
    pub fn admit_copies(&self, copies: SubscriberCopies<'_>, bytes: u64) -> bool {
        let quota = self.get(copies.vhost);
        if copies.are_too_expensive || quota.as_ref().is_some_and(|quota| quota.is_full()) {
            self.dropped.record_copies(copies.vhost, copies.count);
            return false;
        }
        if let Some(quota) = quota {
            let mut stored = quota.stored.lock();
            stored.add_routed(bytes * copies.count);
            if stored.is_due() {
                self.due.notify_one();
            }
        }
        true
    }

    /// Returns all quotas by the name of their virtual host.
    pub fn all(&self) -> BTreeMap<Arc<str>, Arc<VhostQuota>> {
        self.by_vhost.read().clone()
    }

    /// Applies the limits of the topology, and notifies the connections whose limits have changed.
    pub(crate) fn configure(&self, topology: &Topology, connections: &Connections) {
        let mut before = self.all();
        let mut quotas = BTreeMap::new();
        let mut changed = Vec::new();
        for vhost in topology.vhosts() {
            let limits = topology.vhost_limits(vhost);
            if !limits.limits_bytes() {
                continue;
            }
            let quota = match before.remove(vhost.name()) {
                Some(quota) if quota.limits == limits => quota,
                other => {
                    changed.push(Arc::clone(vhost.name()));
                    Arc::new(VhostQuota::new(
                        limits,
                        other.as_deref(),
                        Arc::clone(&self.due),
                    ))
                }
            };
            quotas.insert(Arc::clone(vhost.name()), quota);
        }
        *self.by_vhost.write() = quotas;
        self.dropped.retain_existing(topology);
        for vhost in changed.iter().chain(before.keys()) {
            connections.notify_quota(vhost);
        }
        self.due.notify_one();
    }
}

impl VhostQuota {
    /// Creates a quota, carrying usage over from `before`, the quota that it replaces.
    fn new(limits: VhostLimits, before: Option<&Self>, due: Arc<Notify>) -> Self {
        let per_second = limits.max_published_bytes_per_second;
        let mut stored = StoredBytes::new(
            limits.max_stored_bytes,
            before.map_or(0, Self::stored_bytes),
        );
        let measured = before.filter(|before| before.limits.max_stored_bytes.is_some());
        stored.add_routed(measured.map_or(UNKNOWN, |before| before.stored.lock().unmeasured()));
        Self {
            limits,
            rate: per_second
                .filter(|per_second| *per_second > 0)
                .map(|per_second| ByteRateLimiter::new(per_second, Instant::now())),
            is_full: AtomicBool::new(stored.is_full()),
            stored: Mutex::new(stored),
            long_queues: RwLock::default(),
            published: AtomicU64::new(before.map_or(0, Self::published_bytes)),
            due,
        }
    }

    /// Returns the publish rate limiter.
    pub fn rate(&self) -> Option<&ByteRateLimiter> {
        self.rate.as_ref()
    }

    /// Returns the reason for which publishers are blocked, or `None` if all of them may publish.
    pub fn alarm(&self) -> Option<&'static str> {
        self.rate_alarm()
            .or_else(|| self.is_full().then_some(VHOST_FULL))
    }

    /// Returns the reason for which messages cannot move between the queues of the virtual host.
    pub fn move_alarm(&self) -> Option<&'static str> {
        let is_exhausted = !self.may_fit(1, Access::Reserve);
        self.rate_alarm()
            .or_else(|| is_exhausted.then_some(NO_RESERVE))
    }

    /// Returns the reason for `connection.blocked` if no client may publish at all.
    pub fn rate_alarm(&self) -> Option<&'static str> {
        (self.limits.max_published_bytes_per_second == Some(0)).then_some(NO_RATE)
    }

    /// Returns whether the storage quota is reached, in which case every message needs a
    /// reservation.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Ordering::Relaxed)
    }

    /// Counts a client's publishes, and requests a measurement if they could fill the virtual host.
    /// `are_granted` says whether they had a reservation.
    pub fn record_publishes(&self, counts: &Counts, are_granted: bool) {
        if counts.received == 0 {
            return;
        }
        let bytes = counts.received_bytes + counts.received_head_bytes;
        self.published.fetch_add(bytes, Ordering::Relaxed);
        let mut stored = self.stored.lock();
        stored.add_routed(counts.routed_bytes);
        if are_granted {
            stored.add_granted(counts.routed_bytes, counts.routed);
        }
        if stored.is_due() {
            self.due.notify_one();
        }
    }

    /// Returns whether all `queues` are short and get only a little of `bytes` each, as reply and control queues do.
    pub fn stay_short(&self, queues: &mut dyn Iterator<Item = QueueId>, bytes: u64) -> bool {
        let long_queues = self.long_queues.read();
        let mut count = 0;
        for queue in queues {
            if long_queues.contains(&queue) {
                return false;
            }
            count += 1;
        }
        bytes <= SHORT_QUEUE_BYTES * count.max(1)
    }

    /// Returns whether a failed reservation may succeed after the next measurement, even if nothing is consumed.
    pub fn may_fit(&self, bytes: u64, access: Access) -> bool {
        self.stored.lock().may_fit(bytes, access)
    }

    /// Reserves `bytes` if they fit.
    pub fn reserve(self: &Arc<Self>, bytes: u64, access: Access) -> Option<Reservation> {
        let mut stored = self.stored.lock();
        if !stored.fits(bytes, access) {
            return None;
        }
        stored.reserve(bytes);
        Some(Reservation {
            quota: Arc::clone(self),
            bytes,
        })
    }

    /// Returns the size of all messages at the last measurement, in bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.stored.lock().measured()
    }

    /// Returns the bytes that clients have published since the virtual host has a quota on this node.
    pub fn published_bytes(&self) -> u64 {
        self.published.load(Ordering::Relaxed)
    }

    fn is_due(&self) -> bool {
        self.stored.lock().is_due()
    }

    /// Records a measurement, see [`StoredBytes::set_measured`].
    fn set_stored(&self, bytes: u64, covered: u64) -> bool {
        let mut stored = self.stored.lock();
        let has_changed = stored.set_measured(bytes, covered);
        self.is_full.store(stored.is_full(), Ordering::Relaxed);
        has_changed
    }
}

/// Measures the queues of virtual hosts that have quotas.
pub struct QuotaMeter {
    /// The quotas to update with each measurement.
    pub quotas: Arc<VhostQuotas>,
    /// The current topology, which provides each virtual host's limits and queues.
    pub topology: Arc<ArcSwap<Topology>>,
    /// Notified when a virtual host's limits change, or when it becomes full or has space again.
    pub connections: Arc<Connections>,
    /// Asks the shards for queue sizes.
    pub statistics: Arc<Statistics>,
}

impl QuotaMeter {
    /// Applies the limits of the topology, and measures the queues now and until the node stops.
    pub async fn start(self, tasks: &TaskTracker, stopping: &Stopping) {
        self.quotas
            .configure(&self.topology.load(), &self.connections);
        self.measure(|_| true).await;
        let mut stopping = stopping.subscribe();
        tasks.spawn(async move {
            tokio::select! {
                () = self.keep_measuring() => {}
                _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
            }
        });
    }

    async fn keep_measuring(&self) {
        let mut all_at = Instant::now() + QUOTA_INTERVAL;
        loop {
            let due = self.quotas.due.notified();
            if self.quotas.by_vhost.read().is_empty() {
                due.await;
            } else {
                let _ = timeout_at(all_at, due).await;
            }
            let begin = Instant::now();
            if begin >= all_at {
                all_at = begin + QUOTA_INTERVAL;
                self.measure(|_| true).await;
            } else {
                self.measure(VhostQuota::is_due).await;
            }
            // A virtual host with many queues must not keep the shards busy with its measurements.
            sleep((begin.elapsed() * 4).clamp(QUOTA_PAUSE, QUOTA_INTERVAL)).await;
        }
    }

    /// Measures the queues of the selected virtual hosts, and blocks or unblocks their publishers.
    async fn measure(&self, is_selected: fn(&VhostQuota) -> bool) {
        let topology = self.topology.load_full();
        for (name, quota) in self.quotas.all() {
            if !is_selected(&quota) {
                continue;
            }
            let Some(vhost) = topology.vhost(&name) else {
                continue;
            };
            let covered = quota.stored.lock().begin_measurement(Instant::now());
            let filter = QueueFilter {
                queues: Some(vhost.queues().map(|queue| queue.id).collect()),
                ..QueueFilter::default()
            };
            let queues = self.statistics.queues(&topology, &filter).await;
            let mut long_queues = BTreeSet::new();
            let mut stored_bytes = 0;
            for queue in queues.iter().map(|queue| &queue.statistics) {
                stored_bytes += queue.stored_bytes;
                if queue.stored_bytes > SHORT_QUEUE_BYTES {
                    long_queues.insert(queue.queue);
                }
            }
            *quota.long_queues.write() = long_queues;
            if quota.set_stored(stored_bytes, covered) {
                log_change(&name, &quota);
                self.connections.notify_quota(&name);
            }
        }
    }
}

fn log_change(vhost: &str, quota: &VhostQuota) {
    let stored_bytes = quota.stored_bytes();
    let limit = quota.limits.max_stored_bytes;
    if quota.is_full() {
        warn!(
            vhost,
            stored_bytes,
            limit,
            "the virtual host has reached max-stored-bytes; publishes that add to its backlog are nacked or blocked until messages are consumed or purged, or the limit is raised"
        );
    } else {
        info!(
            vhost,
            stored_bytes,
            limit,
            "the virtual host is below max-stored-bytes and accepts publishes again"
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
            Arc::default(),
        )
    }

    #[test]
    fn limit_of_zero_blocks_all_publishers() {
        assert_eq!(quota(Some(0), None).alarm(), Some(VHOST_FULL));
        assert_eq!(quota(None, Some(0)).alarm(), Some(NO_RATE));
        assert_eq!(quota(Some(1), Some(1)).alarm(), None);
    }

    #[test]
    fn other_limits_apply_to_the_known_size_at_once() {
        let before = quota(Some(1_000), None);
        before.set_stored(1_500, 0);
        let with = |limit| VhostLimits::from_values([None, None, Some(limit), None]);
        assert_eq!(
            VhostQuota::new(with(1_200), Some(&before), Arc::default()).alarm(),
            Some(VHOST_FULL)
        );
        assert_eq!(
            VhostQuota::new(with(2_000), Some(&before), Arc::default()).alarm(),
            None
        );
    }
}
