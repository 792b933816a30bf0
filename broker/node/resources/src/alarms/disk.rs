//! Raises the disk alarm, and rate-limits dead letters while it is active.
//!
//! The alarm covers every volume needed to commit: this node's and, in a cluster, those of a
//! majority.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::watch;
use tracing::{info, warn};
use warren_platform::blocking;
use warren_storage::{FileDisk, Retention, Space};

use super::{Alarms, DiskLevel};
use crate::limits::{DEAD_LETTER_SPACE_SHARE, SPACE_INTERVAL};

/// The volume of a follower. Sizes are in bytes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowerVolume {
    /// The name of the follower.
    pub node: String,
    /// Size of the follower's message log plus its free space. Unlike the free space alone, this
    /// stays valid between reports.
    pub capacity: u64,
    /// Free space below which the alarm is raised.
    pub reserve: u64,
}

/// Returns the smallest follower volume that is needed for a majority.
type NeededVolume = Box<dyn Fn() -> Option<FollowerVolume> + Send + Sync>;

/// Measures the free disk space and sets the disk alarm. Clones share their state.
#[derive(Clone)]
pub struct DiskMonitor {
    retention: Retention<FileDisk>,
    /// Free bytes below which the alarm is raised.
    reserve: u64,
    alarms: Arc<Alarms>,
    /// See [`Self::dead_letter_bytes`].
    dead_letter_bytes: watch::Sender<Option<u64>>,
    /// Whether the message log is waiting for disk space. This can happen with some space still
    /// free, because a whole segment is allocated at once.
    log_waits: Arc<AtomicBool>,
    needed_volume: Arc<OnceLock<NeededVolume>>,
}

impl DiskMonitor {
    /// Creates a monitor that raises the disk alarm when fewer than `reserve` bytes are free on the log's volume.
    /// It doesn't take a measurement yet; call [`Self::measure`] for that.
    pub fn new(retention: Retention<FileDisk>, reserve: u64, alarms: Arc<Alarms>) -> Self {
        Self {
            retention,
            reserve,
            alarms,
            dead_letter_bytes: watch::Sender::new(None),
            log_waits: Arc::default(),
            needed_volume: Arc::default(),
        }
    }

    /// Subscribes to the bytes of dead letters that may be routed in the next [`SPACE_INTERVAL`].
    /// The value is `None` while there is enough space to need no limit.
    pub fn dead_letter_bytes(&self) -> watch::Receiver<Option<u64>> {
        self.dead_letter_bytes.subscribe()
    }

    /// Includes the followers' volumes in the alarm.
    pub fn watch_followers(&self, needed_volume: NeededVolume) {
        // A process becomes leader at most once.
        let _ = self.needed_volume.set(needed_volume);
    }

    /// Sets whether the log is waiting for disk space.
    pub fn set_log_waits(&self, waits: bool) {
        self.log_waits.store(waits, Ordering::Relaxed);
        self.measure();
    }

    /// Measures the free space. Blocks for one `statvfs`.
    pub fn measure(&self) {
        self.measure_and_renew(false);
    }

    /// Measures the free space. Set `renew` to grant a new dead-letter allowance, once the previous
    /// one has had time to reach the message log.
    fn measure_and_renew(&self, renew: bool) {
        let own = match self.own_level() {
            Ok(level) => level,
            Err(error) => return warn!(%error, "cannot measure the free disk space"),
        };
        let levels = &self.alarms.levels;
        levels.disk_free.store(own.free, Ordering::Relaxed);
        levels.disk_reserve.store(own.reserve, Ordering::Relaxed);

        let raised = self.alarms.current().disk().is_some();
        let log_waits = self.log_waits.load(Ordering::Relaxed);
        let mut level = own;
        let mut full_follower = None;
        if !log_waits
            && let Some((follower, of_follower)) = self.follower_level()
            && of_follower.is_low(raised)
            && (!own.is_low(raised) || of_follower.free < own.free)
        {
            level = of_follower;
            full_follower = Some(follower.node);
        }
        let low = level.is_low(raised) || log_waits;
        let allowed = if log_waits {
            Some(0)
        } else if low {
            Some(dead_letter_allowance(level.free, level.reserve))
        } else {
            None
        };
        self.allow_dead_letters(allowed, renew);
        levels.full_follower.lock().clone_from(&full_follower);
        if low == raised {
            return;
        }
        self.alarms.set_disk(low);
        let available = level.free;
        let reserve = level.reserve;
        if low {
            warn!(
                follower = full_follower,
                available,
                reserve,
                "disk alarm: the volume is almost full; publishers are blocked until messages have been consumed"
            );
        } else {
            info!(
                available,
                reserve,
                "disk alarm cleared: the volume has free space again; publishers are unblocked"
            );
        }
    }

    /// Returns how much the message log can grow while staying one reserve clear of the alarm.
    /// Blocks for one `statvfs`.
    pub fn spare_bytes(&self) -> u64 {
        let own = self.own_level().map_or(0, DiskLevel::spare_bytes);
        match self.follower_level() {
            Some((_, of_follower)) => own.min(of_follower.spare_bytes()),
            None => own,
        }
    }

    /// Returns the space available on every volume needed to commit. Blocks for one `statvfs`.
    ///
    /// # Errors
    /// Fails if the free space on this node's volume can't be measured.
    pub fn common_space(&self) -> io::Result<Space> {
        let mut space = self.retention.space()?;
        if let Some((follower, level)) = self.follower_level() {
            space.available = space.available.min(level.free);
            space.total = space.total.min(follower.capacity);
        }
        Ok(space)
    }

    fn own_level(&self) -> io::Result<DiskLevel> {
        Ok(DiskLevel {
            free: self.retention.space()?.available,
            reserve: self.reserve,
        })
    }

    /// Returns the smallest follower volume needed for a majority, and its free space once it has
    /// caught up with this node.
    fn follower_level(&self) -> Option<(FollowerVolume, DiskLevel)> {
        let needed_volume = self.needed_volume.get()?;
        let follower = needed_volume()?;
        let log_bytes = self.retention.segment_bytes();
        let level = DiskLevel {
            free: follower.capacity.saturating_sub(log_bytes),
            reserve: follower.reserve,
        };
        Some((follower, level))
    }

    fn allow_dead_letters(&self, bytes: Option<u64>, renew: bool) {
        self.dead_letter_bytes.send_if_modified(|last| {
            let has_changed = match (*last, bytes) {
                (None, None) => false,
                // The allowance from the last renewal is still being used.
                (Some(_), Some(1..)) => renew,
                _ => true,
            };
            if has_changed {
                *last = bytes;
            }
            has_changed
        });
    }

    /// Measures the free space at regular intervals and never returns. During an alarm, each
    /// measurement also requests a checkpoint, which deletes the segments of consumed messages.
    pub async fn run(self, request_checkpoint: impl Fn()) {
        let mut interval = tokio::time::interval(SPACE_INTERVAL);
        loop {
            interval.tick().await;
            let monitor = self.clone();
            // Fails only if the runtime is shutting down.
            let _ = blocking::run(move || monitor.measure_and_renew(true)).await;
            if self.alarms.current().disk().is_some() {
                request_checkpoint();
            }
        }
    }
}

impl DiskLevel {
    /// Returns whether the alarm should be active. Once raised, it clears a quarter above the
    /// reserve, to avoid flapping.
    fn is_low(self, is_raised: bool) -> bool {
        let margin = if is_raised { self.reserve / 4 } else { 0 };
        self.free < self.reserve.saturating_add(margin)
    }

    /// Returns the free bytes beyond twice the reserve.
    pub fn spare_bytes(self) -> u64 {
        self.free.saturating_sub(self.reserve.saturating_mul(2))
    }
}

/// Returns the number of bytes of dead letters that may be routed during a disk alarm.
///
/// Dead letters must keep flowing, because the consumers of their target queues may be the ones
/// that free disk space. They are rate-limited, because a routed message uses space in both places
/// until a checkpoint deletes the old one. The last quarter of the reserve stays free, so that the
/// message log can always start another segment.
pub fn dead_letter_allowance(available: u64, reserve: u64) -> u64 {
    available.saturating_sub(reserve / 4) / DEAD_LETTER_SPACE_SHARE
}

#[cfg(test)]
mod tests {
    use warren_storage::{Log, Options};
    use warren_telemetry::metrics::Metrics;

    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn alarm_is_on_while_less_than_the_reserve_is_free() {
        let directory = tempfile::tempdir().expect("a directory");
        let disk = FileDisk::open(directory.path().join("log")).expect("created");
        let log = Log::open(disk, Options::default(), |_| {}).expect("an empty log");
        let alarms = Arc::new(Alarms::new(Metrics::new().expect("names differ")));
        for (reserve, is_on) in [(u64::MAX / 2, true), (1, false)] {
            DiskMonitor::new(log.retention(), reserve, Arc::clone(&alarms)).measure();
            assert_eq!(alarms.current().disk().is_some(), is_on, "{reserve}");
        }
    }

    #[test]
    fn dead_letters_leave_a_quarter_of_the_reserve() {
        let reserve = 512 * MIB;
        let mut available = reserve - 1;
        for _ in 0..1_000 {
            available -= dead_letter_allowance(available, reserve);
        }
        assert!(
            (reserve / 4..reserve / 4 + 8).contains(&available),
            "{available}"
        );
        assert_eq!(dead_letter_allowance(0, reserve), 0);
        assert_eq!(
            dead_letter_allowance(reserve, reserve),
            48 * MIB,
            "dead letters continue meanwhile"
        );
    }
}
