//! Measures the process's memory for the [budget](warren_budget), and sets the memory alarm.
//!
//! The measurement is the resident set, because that is what the kernel kills a process for. A
//! cgroup also counts the page cache of the message log, but the kernel reclaims that first, and on a
//! busy disk it would keep the alarm on for ever. Reading `/proc/self/statm` takes no kernel lock.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tracing::{info, warn};
use warren_budget::{Class, MemoryLevel};
use warren_config::MemoryWatermark;

use super::memory_limit::{MemoryLimit, find_memory_limit, process_memory_limit};
use super::{Alarms, allocator};
use crate::limits::{
    MEASUREMENTS_PER_LIMIT_READ, MEMORY_FILL_BYTES, MEMORY_INTERVAL, MEMORY_INTERVAL_MIN,
};

/// Minimum interval between hard stop warnings. Any large delivery can trigger the hard stop.
const HARD_STOP_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Index of the resident page count in `/proc/self/statm`.
const RESIDENT_FIELD: usize = 1;

/// Index of the file-backed resident page count in `/proc/self/statm`.
const SHARED_FIELD: usize = 2;

/// Measures the process's memory and sets the memory alarm.
pub struct MemoryMonitor {
    alarms: Arc<Alarms>,
    watermark: MemoryWatermark,
    /// The size of the socket buffers, which another thread measures.
    sockets: &'static AtomicU64,
    statm: File,
    page_bytes: u64,
    limit: u64,
    /// The time of the last warning about the hard stop.
    hard_stop_logged: Option<Instant>,
}

/// The state of the memory alarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct AlarmState {
    low: bool,
    hard_stop: bool,
}

impl MemoryMonitor {
    /// Reads the memory limit and takes the first measurement.
    ///
    /// # Errors
    /// The memory limit or the memory usage can't be read.
    pub fn new(
        alarms: Arc<Alarms>,
        watermark: MemoryWatermark,
        sockets: &'static AtomicU64,
    ) -> anyhow::Result<Self> {
        let MemoryLimit {
            bytes: limit,
            origin,
        } = find_memory_limit()?;
        let bytes = watermark.bytes(limit);
        if let MemoryWatermark::Bytes(configured) = watermark
            && configured > bytes
        {
            warn!(
                configured,
                limit,
                "the memory watermark is above 0.8 of the memory limit and was capped at that value; raise the limit, or \
                 lower memory.high_watermark or vm_memory_high_watermark.absolute"
            );
        }
        let page_bytes = rustix::param::page_size() as u64;
        let statm = File::open("/proc/self/statm")?;
        let monitor = Self {
            alarms,
            watermark,
            sockets,
            statm,
            page_bytes,
            limit,
            hard_stop_logged: None,
        };
        let resident = monitor.resident_bytes()?;
        monitor.update(resident);
        info!(
            limit,
            origin,
            watermark = bytes,
            "memory limit and watermark"
        );
        Ok(monitor)
    }

    /// Measures at regular intervals, and calls `measured` each time. Never returns.
    pub async fn run(mut self, mut measured: impl FnMut()) {
        let mut measurements = 0_u32;
        let mut has_failed = false;
        loop {
            let level = self.alarms.memory();
            tokio::time::sleep(measurement_pause(
                level,
                self.alarms.current().is_hard_stop(),
            ))
            .await;
            measurements = measurements.wrapping_add(1);
            if measurements.is_multiple_of(MEASUREMENTS_PER_LIMIT_READ) {
                self.update_limit();
            }
            let resident = match self.resident_bytes() {
                Ok(resident) => resident,
                Err(error) => {
                    // An active alarm cannot end without measurements.
                    if !std::mem::replace(&mut has_failed, true) {
                        warn!(%error, "cannot read the used memory from /proc/self/statm; retrying");
                    }
                    continue;
                }
            };
            has_failed = false;
            let (before, now) = self.update(resident);
            if now != before {
                self.log_change(now, before);
            }
            measured();
        }
    }

    /// Reads the memory limit again, because a pod's limit may change while it runs.
    fn update_limit(&mut self) {
        match process_memory_limit() {
            Ok(limit) if limit != self.limit => {
                info!(before = self.limit, limit, "the memory limit has changed");
                self.limit = limit;
            }
            _ => {}
        }
    }

    /// Passes a new measurement to the budget and updates the alarm. Returns the old and new alarm
    /// states.
    fn update(&self, resident: u64) -> (AlarmState, AlarmState) {
        let backlog_reserve = self.alarms.levels.backlog_reserve.load(Ordering::Relaxed);
        let level = MemoryLevel {
            limit: self.limit,
            watermark: self.watermark.bytes(self.limit),
            resident,
            in_use: resident.saturating_sub(allocator::free_bytes()),
            sockets: self.sockets.load(Ordering::Relaxed),
            backlog_reserve,
        };
        let gauge = &self.alarms.metrics.backlog_reserve;
        gauge.set(backlog_reserve.cast_signed());
        let alarms = self.alarms.current();
        let before = AlarmState {
            low: alarms.memory().is_some(),
            hard_stop: alarms.is_hard_stop(),
        };
        let now = next_state(level, before);
        self.alarms.set_memory_level(level);
        self.alarms.set_memory(now.low, now.hard_stop);
        (before, now)
    }

    /// Logs a change of the alarm.
    fn log_change(&mut self, now: AlarmState, before: AlarmState) {
        let level = self.alarms.memory();
        let used = level.used();
        let MemoryLevel {
            in_use,
            backlog_reserve,
            watermark,
            limit,
            ..
        } = level;
        let node = self.alarms.budget.node();
        if now.low && !before.low {
            warn!(
                used,
                in_use,
                watermark,
                limit,
                topology = self.alarms.metrics.topology_memory.get(),
                incomplete_input = node.charged(Class::IncompleteInput),
                backlog_reserve,
                unread_output = node.charged(Class::Output),
                "memory alarm: memory use is above the watermark; publishers are blocked until messages have been consumed"
            );
        }
        let is_due = self
            .hard_stop_logged
            .is_none_or(|at| at.elapsed() >= HARD_STOP_WARNING_INTERVAL);
        if now.hard_stop && !before.hard_stop && is_due {
            self.hard_stop_logged = Some(Instant::now());
            warn!(
                used,
                in_use,
                limit,
                "memory alarm: memory use is near the limit; the node has stopped reading from publishers"
            );
        }
        if before.low && !now.low {
            info!(
                used,
                in_use, watermark, limit, "memory alarm cleared: publishers are unblocked"
            );
        }
    }

    fn resident_bytes(&self) -> io::Result<u64> {
        read_resident_bytes(&self.statm, self.page_bytes)
    }
}

/// Returns the resident memory of this process in bytes.
///
/// # Errors
/// `/proc` is not mounted.
pub fn resident_bytes() -> io::Result<u64> {
    let page_bytes = rustix::param::page_size() as u64;
    read_resident_bytes(&File::open("/proc/self/statm")?, page_bytes)
}

/// Returns the resident memory that isn't file-backed, which the kernel can't reclaim.
///
/// # Errors
/// `/proc` is not mounted.
pub fn anonymous_bytes() -> io::Result<u64> {
    let statm = File::open("/proc/self/statm")?;
    let pages =
        read_pages(&statm, RESIDENT_FIELD)?.saturating_sub(read_pages(&statm, SHARED_FIELD)?);
    Ok(pages * rustix::param::page_size() as u64)
}

fn read_resident_bytes(statm: &File, page_bytes: u64) -> io::Result<u64> {
    Ok(read_pages(statm, RESIDENT_FIELD)? * page_bytes)
}

/// Reads a field of proc_pid_statm(5).
fn read_pages(statm: &File, field: usize) -> io::Result<u64> {
    let mut bytes = [0; 128];
    let len = statm.read_at(&mut bytes, 0)?;
    let text = std::str::from_utf8(&bytes[..len]).unwrap_or_default();
    let pages = text
        .split(' ')
        .nth(field)
        .and_then(|pages| pages.parse::<u64>().ok());
    pages.ok_or_else(|| io::ErrorKind::InvalidData.into())
}

impl Alarms {
    /// Returns the bytes that the node may still use without a memory alarm.
    pub fn free_memory(&self) -> u64 {
        let level = self.memory();
        level.watermark.saturating_sub(level.committed())
    }

    /// Updates one shard's contribution to the [backlog reserve](MemoryLevel::backlog_reserve).
    pub fn replace_backlog_reserve(&self, before: u64, now: u64) {
        let total = &self.levels.backlog_reserve;
        total.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    fn set_memory_level(&self, level: MemoryLevel) {
        self.budget.set_level(level);
        let measured_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.levels
            .measured_ms
            .store(measured_ms, Ordering::Relaxed);
    }
}

/// Returns the state of the alarm at a memory level.
///
/// Unlike the alarm, the hard stop has no hysteresis. A single large delivery can trigger it, and a
/// backlog without consumers would then keep even low-volume publishers blocked.
fn next_state(level: MemoryLevel, before: AlarmState) -> AlarmState {
    let hard_stop = level.is_at_hard_stop();
    // An active alarm clears a tenth below the watermark, to avoid flapping.
    let threshold = if before.low {
        level.watermark - level.watermark / 10
    } else {
        level.watermark
    };
    AlarmState {
        low: hard_stop || level.committed() >= threshold,
        hard_stop,
    }
}

/// Returns the delay until the next measurement: half the time it would take to reach the next
/// threshold at [`MEMORY_FILL_BYTES`] per second.
fn measurement_pause(level: MemoryLevel, hard_stop: bool) -> Duration {
    let next = if hard_stop {
        level.limit
    } else if level.committed() < level.watermark {
        level.watermark
    } else {
        level.hard_stop()
    };
    let room = next
        .saturating_sub(level.committed())
        .min(level.full().saturating_sub(level.resident));
    let millis = room.saturating_mul(1_000) / MEMORY_FILL_BYTES / 2;
    Duration::from_millis(millis).clamp(MEMORY_INTERVAL_MIN, MEMORY_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn level(in_use: u64) -> MemoryLevel {
        MemoryLevel {
            resident: in_use,
            sockets: 0,
            in_use,
            backlog_reserve: 0,
            watermark: 600,
            limit: 1_000,
        }
    }

    #[test]
    fn alarm_begins_at_the_watermark_and_ends_a_tenth_below() {
        let low = |used, low| {
            next_state(
                level(used),
                AlarmState {
                    low,
                    hard_stop: false,
                },
            )
            .low
        };
        assert!(!low(599, false) && low(600, false));
        assert!(low(540, true) && !low(539, true));
    }

    #[test]
    fn hard_stop_begins_and_ends_at_85_percent_and_includes_the_alarm() {
        let state_at = |used, before| {
            next_state(
                level(used),
                AlarmState {
                    low: before,
                    hard_stop: before,
                },
            )
        };
        assert_eq!(
            state_at(849, false),
            AlarmState {
                low: true,
                hard_stop: false
            }
        );
        assert_eq!(
            state_at(850, false),
            AlarmState {
                low: true,
                hard_stop: true
            }
        );
        assert_eq!(
            state_at(850, true),
            AlarmState {
                low: true,
                hard_stop: true
            }
        );
        assert_eq!(
            state_at(849, true),
            AlarmState {
                low: true,
                hard_stop: false
            }
        );
        assert_eq!(
            state_at(539, true),
            AlarmState {
                low: false,
                hard_stop: false
            }
        );
    }

    #[test]
    fn backlog_reserve_blocks_publishers_and_causes_no_hard_stop() {
        let off = AlarmState {
            low: false,
            hard_stop: false,
        };
        for (backlog_reserve, low) in [(299, false), (300, true), (900, true)] {
            let level = MemoryLevel {
                backlog_reserve,
                ..level(300)
            };
            assert_eq!(next_state(level, off), AlarmState { low, ..off });
        }
    }

    #[test]
    fn node_stops_reading_until_the_allocator_has_returned_free_memory() {
        let state_at = |resident, is_on| {
            let level = MemoryLevel {
                resident,
                ..level(100)
            };
            let before = AlarmState {
                low: is_on,
                hard_stop: is_on,
            };
            next_state(level, before)
        };
        assert!(!state_at(919, false).low && state_at(920, false).hard_stop);
        assert!(state_at(920, true).hard_stop && !state_at(919, true).low);
    }

    #[test]
    fn sockets_of_blocked_publishers_keep_no_alarm_on() {
        let level = MemoryLevel {
            sockets: 430,
            ..level(500)
        };
        let state = |is_on| AlarmState {
            low: is_on,
            hard_stop: is_on,
        };
        assert_eq!(next_state(level, state(true)), state(false));
    }

    #[test]
    fn measurements_notice_the_watermark_at_one_gibibyte_a_second() {
        let level = |in_use| MemoryLevel {
            resident: in_use,
            sockets: 0,
            in_use,
            backlog_reserve: 0,
            watermark: 300 * MIB,
            limit: 512 * MIB,
        };
        let pause = |used| measurement_pause(level(used), false);
        assert_eq!(pause(0), Duration::from_millis(146));
        assert_eq!(pause(299 * MIB), Duration::from_millis(20));
        assert_eq!(pause(300 * MIB), Duration::from_millis(66));
        let large = MemoryLevel {
            resident: 0,
            sockets: 0,
            in_use: 0,
            backlog_reserve: 0,
            watermark: 1 << 40,
            limit: 1 << 41,
        };
        assert_eq!(measurement_pause(large, false), MEMORY_INTERVAL);
    }

    #[test]
    fn resident_set_of_this_process_is_measured() {
        static SOCKETS: AtomicU64 = AtomicU64::new(0);
        let alarms = Arc::new(Alarms::new(
            warren_telemetry::metrics::Metrics::new().expect("names differ"),
        ));
        MemoryMonitor::new(alarms.clone(), MemoryWatermark::default(), &SOCKETS).expect("Linux");
        let MemoryLevel {
            resident: used,
            watermark,
            limit,
            ..
        } = alarms.memory();
        assert!(
            (MIB..1 << 40).contains(&used) && watermark < limit && watermark > limit / 2,
            "{used} {watermark}"
        );
        MemoryMonitor::new(alarms.clone(), MemoryWatermark::Bytes(1 << 60), &SOCKETS)
            .expect("it is lowered");
        assert_eq!(alarms.memory().watermark, limit / 1_000 * 800);
    }
}
