//! Memory and disk alarms, which block publishers (`connection.blocked`) while other clients carry
//! on. Low-volume publishers are exempt from a memory alarm until memory nears the hard stop.
//!
//! ```text
//!           at the watermark                at the hard stop (memory)
//!  normal ───────────────────▶ alarm: no ────────────────────────────▶ no reads from clients that
//!    ▲                         more reads from a client                 have published before, small
//!    │                         after its publish                        reads from other clients
//!    └── a tenth below the watermark (disk: a quarter above the reserve)
//! ```
//!
//! A client gets one `connection.blocked` when the first alarm is raised and one
//! `connection.unblocked` when the last one clears. Connections that only consume are not affected,
//! because their acknowledgements are what clears the alarm.

mod allocator;
pub mod disk;
pub mod memory;
pub mod memory_limit;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;
use tokio::sync::watch;
use warren_budget::{Budget, MemoryLevel};
use warren_telemetry::metrics::Metrics;

/// The active alarms with their start times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AlarmSet {
    memory: Option<SystemTime>,
    disk: Option<SystemTime>,
    /// Memory use is at the hard stop.
    hard_stop: bool,
    /// Whether memory use plus the backlog reserve has reached the hard stop.
    is_committed: bool,
}

impl AlarmSet {
    /// Returns the start time of the memory alarm, if it is on.
    pub fn memory(&self) -> Option<SystemTime> {
        self.memory
    }

    /// Returns the start time of the disk alarm, if it is on.
    pub fn disk(&self) -> Option<SystemTime> {
        self.disk
    }

    /// Returns whether memory use is so high that the node does not read from publishers.
    pub fn is_hard_stop(&self) -> bool {
        self.memory.is_some() && self.hard_stop
    }

    /// Returns whether low-volume publishers are exempt from the active alarms.
    pub fn spares_low_volume_users(&self) -> bool {
        self.disk.is_none() && !self.is_hard_stop() && !self.is_committed
    }

    /// Returns RabbitMQ's reason for `connection.blocked`, or `None` without an alarm.
    pub fn reason(&self) -> Option<&'static str> {
        match (self.memory, self.disk) {
            (None, None) => None,
            (Some(_), None) => Some("low on memory"),
            (None, Some(_)) => Some("low on disk"),
            (Some(_), Some(_)) => Some("low on memory & disk"),
        }
    }
}

/// The node's alarms and the levels that they depend on.
#[derive(Debug)]
pub struct Alarms {
    set: watch::Sender<AlarmSet>,
    /// Decides what fits into memory, and holds the last measurement.
    pub budget: Arc<Budget>,
    levels: Levels,
    metrics: Metrics,
    began: Instant,
}

/// Latest readings that the alarms keep outside the memory budget. Sizes are in bytes.
#[derive(Debug, Default)]
struct Levels {
    /// The sum over all shards. The next measurement passes it to the budget.
    backlog_reserve: AtomicU64,
    /// Milliseconds from the node's start to the last measurement.
    measured_ms: AtomicU64,
    disk_free: AtomicU64,
    disk_reserve: AtomicU64,
    full_follower: Mutex<Option<String>>,
}

/// Disk space of the volume in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskLevel {
    /// Free space.
    pub free: u64,
    /// Publishers are blocked below this value.
    pub reserve: u64,
}

impl Alarms {
    /// Creates the state without alarms or measurements.
    pub fn new(metrics: Metrics) -> Self {
        Self {
            set: watch::Sender::new(AlarmSet::default()),
            budget: Arc::default(),
            levels: Levels::default(),
            metrics,
            began: Instant::now(),
        }
    }

    /// Returns the active alarms.
    pub fn current(&self) -> AlarmSet {
        *self.set.borrow()
    }

    /// Returns a receiver of changes.
    pub fn subscribe(&self) -> watch::Receiver<AlarmSet> {
        self.set.subscribe()
    }

    /// Returns the last measurement of memory.
    pub fn memory(&self) -> MemoryLevel {
        self.budget.level()
    }

    /// Returns the time since the last measurement of memory.
    pub fn since_measured(&self) -> Duration {
        self.began
            .elapsed()
            .saturating_sub(Duration::from_millis(load(&self.levels.measured_ms)))
    }

    /// Returns the follower whose volume caused the disk alarm, or `None` if there is no alarm or
    /// this node's own volume caused it.
    pub fn full_follower(&self) -> Option<String> {
        self.levels.full_follower.lock().clone()
    }

    /// Returns the last measurement of this node's disk space.
    pub fn volume(&self) -> DiskLevel {
        let [free, reserve] = [&self.levels.disk_free, &self.levels.disk_reserve].map(load);
        DiskLevel { free, reserve }
    }

    /// Raises the memory alarm if `low` is true, and clears it otherwise. Subscribers are only notified of changes.
    ///
    /// With `hard_stop`, the node also stops reading from publishers while the alarm is active.
    pub fn set_memory(&self, low: bool, hard_stop: bool) {
        let level = self.memory();
        self.set.send_if_modified(|set| {
            let before = *set;
            set.is_committed = level.committed() >= level.hard_stop();
            set.memory = since(set.memory, low);
            set.hard_stop = hard_stop;
            *set != before
        });
        self.metrics.memory_alarm.set(i64::from(low));
    }

    fn set_disk(&self, low: bool) {
        self.set.send_if_modified(|set| {
            let before = *set;
            set.disk = since(set.disk, low);
            *set != before
        });
        self.metrics.disk_alarm.set(i64::from(low));
    }
}

fn load(level: &AtomicU64) -> u64 {
    level.load(Ordering::Relaxed)
}

/// Returns an alarm's start time, keeping the existing one if it was already active.
fn since(before: Option<SystemTime>, low: bool) -> Option<SystemTime> {
    low.then(|| before.unwrap_or_else(SystemTime::now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_reason_is_rabbitmqs_text() {
        let alarms = Alarms::new(Metrics::new().expect("names differ"));
        let watch = alarms.subscribe();
        assert_eq!(alarms.current().reason(), None);
        alarms.set_memory(true, false);
        assert_eq!(alarms.current().reason(), Some("low on memory"));
        alarms.set_disk(true);
        assert_eq!(alarms.current().reason(), Some("low on memory & disk"));
        alarms.set_memory(false, false);
        assert_eq!(
            (alarms.current().reason(), alarms.current().memory()),
            (Some("low on disk"), None)
        );
        assert!(watch.has_changed().expect("the sender lives"));
    }

    #[test]
    fn repeated_alarm_keeps_its_start_time_and_sends_no_change() {
        let alarms = Alarms::new(Metrics::new().expect("names differ"));
        alarms.set_memory(true, false);
        let began = alarms.current().memory();
        let watch = alarms.subscribe();
        alarms.set_memory(true, false);
        assert!(!watch.has_changed().expect("the sender lives"));
        alarms.set_memory(true, true);
        assert!(watch.has_changed().expect("the sender lives") && alarms.current().is_hard_stop());
        assert_eq!(alarms.current().memory(), began);
    }
}
