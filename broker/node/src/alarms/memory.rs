//! The memory alarm. It compares the memory in use with the watermark.
//!
//! The alarm is based on the resident set, which is the memory for which the kernel ends a process.
//! A control group also counts the page cache of the log. The kernel reclaims that cache first, and
//! on a busy disk it would keep the alarm on forever. A measurement reads `/proc/self/statm`, which
//! takes no kernel lock.
//!
//! The buffers of sockets cause no alarm either. Blocked publishers fill them, so they would keep their own alarm on.
//! These buffers have a limit of their own.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use tracing::{info, warn};
use warren_config::MemoryWatermark;
use warren_core::queue::DeadLetterReason;

use super::memory_limit::{MemoryLimit, find_memory_limit, process_memory_limit};
use super::{Alarms, MemoryLevel, allocator};
#[cfg(doc)]
use crate::limits::DEAD_LETTER_MEMORY_INTERVAL;
use crate::limits::{
    MEASUREMENTS_PER_LIMIT_READ, MEMORY_FILL_BYTES, MEMORY_INTERVAL, MEMORY_INTERVAL_MIN,
};

/// Share of the memory limit, in thousandths, at which the node stops reading from publishers.
const HARD_STOP: u64 = 850;

/// Share of the memory limit, in thousandths, that may be in use or reserved before dead letters wait. It is above the
/// share that publishers can fill, because some backlogs reach their consumers only as dead letters.
const DEAD_LETTER_STOP: u64 = 875;

/// The same for an expired or delayed message to one queue, which needs about as much as it frees. It is higher, so that dead
/// letters can leave the retry queues that they have filled.
const DUE_MESSAGE_STOP: u64 = 925;

/// Resident share of the memory limit, in thousandths, at which the node stops reading from publishers
/// although a part of that memory is free. The allocator returns free memory within a second.
const RESIDENT_STOP: u64 = 900;

/// The minimum time between two warnings about the hard stop, which can begin with each large delivery.
const HARD_STOP_WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// The fields of `/proc/self/statm` with the resident pages, and with those among them that belong to files.
const RESIDENT_FIELD: usize = 1;
const SHARED_FIELD: usize = 2;

/// The minimum of [`dead_letter_allowance`] below the hard stop.
const SLOW_DEAD_LETTER_BYTES: u64 = 16 << 10;

/// Measures the process's memory and sets the memory alarm.
pub(crate) struct MemoryMonitor {
    alarms: Arc<Alarms>,
    watermark: MemoryWatermark,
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
    /// Reads the memory limit and measures for the first time.
    ///
    /// # Errors
    /// The memory limit or the used memory cannot be read.
    pub(crate) fn new(alarms: Arc<Alarms>, watermark: MemoryWatermark) -> anyhow::Result<Self> {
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

    /// Measures at regular intervals, and calls `measured` each time. Before each pause, it calls `limit_output` with the
    /// memory limit in bytes. Never returns.
    pub(crate) async fn run(mut self, mut limit_output: impl FnMut(u64), measured: impl Fn()) {
        let mut measurements = 0_u32;
        let mut has_failed = false;
        loop {
            limit_output(self.limit);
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

    /// Updates the alarm with the resident bytes. Returns its state before and now.
    fn update(&self, resident: u64) -> (AlarmState, AlarmState) {
        let used = resident + self.alarms.metrics.socket_memory.get().cast_unsigned();
        let in_use = resident.saturating_sub(allocator::free_bytes());
        // A reduced memory limit also reduces the watermark.
        let watermark = self.watermark.bytes(self.limit);
        let level = MemoryLevel {
            resident,
            used,
            in_use,
            backlog_reserve: self.alarms.metrics.backlog_reserve.get().cast_unsigned(),
            watermark,
            limit: self.limit,
        };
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
        let MemoryLevel {
            used,
            in_use,
            backlog_reserve,
            watermark,
            limit,
            ..
        } = self.alarms.memory();
        let metrics = &self.alarms.metrics;
        if now.low && !before.low {
            warn!(
                used,
                in_use,
                watermark,
                limit,
                topology = metrics.topology_memory.get(),
                incomplete_input = metrics.input_memory.get(),
                backlog_reserve,
                unread_output = metrics.output_memory.get(),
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

/// Returns the bytes up to which deliveries and sockets may fill `memory_limit`. The rest is for growth between two measurements.
pub(crate) fn usable_memory(memory_limit: u64) -> u64 {
    memory_limit - memory_limit / 16
}

/// Returns the resident memory of this process in bytes.
///
/// # Errors
/// `/proc` is not mounted.
pub(crate) fn resident_bytes() -> io::Result<u64> {
    let page_bytes = rustix::param::page_size() as u64;
    read_resident_bytes(&File::open("/proc/self/statm")?, page_bytes)
}

/// Returns the resident memory that the kernel cannot reclaim, because no file contains it.
///
/// # Errors
/// `/proc` is not mounted.
pub(crate) fn anonymous_bytes() -> io::Result<u64> {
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

/// The bytes by which dead letters may grow in each [`DEAD_LETTER_MEMORY_INTERVAL`] of a memory alarm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct DeadLetterAllowance {
    /// For messages from a publisher or consumer.
    pub(crate) first: u64,
    /// For messages that pass from one dead-letter queue to the next without a client.
    pub(crate) repeated: u64,
}

impl Alarms {
    /// Returns the memory for dead letters that grow. `None`: no limit, because there is no memory alarm.
    pub(crate) fn dead_letter_allowance(&self) -> Option<DeadLetterAllowance> {
        self.current()
            .memory()
            .map(|_| dead_letter_allowance(self.memory()))
    }

    /// Returns the bytes that the node may still use without a memory alarm.
    pub fn free_memory(&self) -> u64 {
        let level = self.memory();
        level.watermark.saturating_sub(level.committed())
    }

    pub(crate) fn set_memory_level(&self, level: MemoryLevel) {
        let levels = &self.levels;
        levels
            .memory_resident
            .store(level.resident, Ordering::Relaxed);
        levels.memory_used.store(level.used, Ordering::Relaxed);
        levels.memory_in_use.store(level.in_use, Ordering::Relaxed);
        levels
            .backlog_reserve
            .store(level.backlog_reserve, Ordering::Relaxed);
        levels
            .memory_watermark
            .store(level.watermark, Ordering::Relaxed);
        let input = self.metrics.input_memory.get().cast_unsigned();
        let without_input = (level.in_use + level.sockets()).saturating_sub(input);
        levels
            .memory_without_input
            .store(without_input, Ordering::Relaxed);
        levels.memory_limit.store(level.limit, Ordering::Relaxed);
        let measured_ms = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        levels.measured_ms.store(measured_ms, Ordering::Relaxed);
    }
}

/// Returns the memory for dead letters that grow during a memory alarm. They use a third of the memory between the
/// watermark and the hard stop, because clients need the rest. Beyond it, messages from clients continue slowly,
/// because the consumers of their next queues may be the ones that free memory.
fn dead_letter_allowance(level: MemoryLevel) -> DeadLetterAllowance {
    let hard_stop = thousandths(level.limit, HARD_STOP);
    if level.in_use >= hard_stop {
        return DeadLetterAllowance::default();
    }
    let end = level.watermark + hard_stop.saturating_sub(level.watermark) / 3;
    let bytes = end.saturating_sub(level.committed()) / 32;
    DeadLetterAllowance {
        first: bytes.max(SLOW_DEAD_LETTER_BYTES),
        repeated: bytes,
    }
}

/// Returns whether the lists of queues have memory for another dead letter or delayed message to a number of `queues`.
pub(crate) fn has_list_memory(level: MemoryLevel, reason: DeadLetterReason, queues: usize) -> bool {
    let stop = match reason {
        DeadLetterReason::Expired | DeadLetterReason::DelayElapsed if queues == 1 => {
            DUE_MESSAGE_STOP
        }
        _ => DEAD_LETTER_STOP,
    };
    level.committed() <= thousandths(level.limit, stop)
}

/// Returns the state of the alarm at a memory level.
///
/// Unlike the alarm, the hard stop has no lower threshold for its end. One large delivery can begin it, and a backlog without
/// consumers would then keep light users blocked.
fn next_state(level: MemoryLevel, before: AlarmState) -> AlarmState {
    let MemoryLevel {
        resident,
        in_use,
        watermark,
        limit,
        ..
    } = level;
    let hard_stop =
        in_use >= thousandths(limit, HARD_STOP) || resident >= thousandths(limit, RESIDENT_STOP);
    AlarmState {
        low: hard_stop || is_reached(level.committed(), watermark, before.low),
        hard_stop,
    }
}

/// Returns whether the backlog reserve leaves no memory for the publishes of light users.
pub(super) fn is_committed(level: MemoryLevel) -> bool {
    let hard_stop = thousandths(level.limit, HARD_STOP);
    level.backlog_reserve > 0 && level.committed() >= hard_stop
}

/// Returns the time until the next measurement. It is half of the time in which
/// [`MEMORY_FILL_BYTES`] a second would reach the next threshold, from 20 ms to
/// [`MEMORY_INTERVAL`].
fn measurement_pause(level: MemoryLevel, hard_stop: bool) -> Duration {
    let MemoryLevel {
        resident,
        watermark,
        limit,
        ..
    } = level;
    let in_use = level.committed();
    let next = match in_use {
        _ if hard_stop => limit,
        in_use if in_use < watermark => watermark,
        _ => thousandths(limit, HARD_STOP),
    };
    let resident_stop = thousandths(limit, RESIDENT_STOP);
    let room = next
        .saturating_sub(in_use)
        .min(resident_stop.saturating_sub(resident));
    let millis = room.saturating_mul(1_000) / MEMORY_FILL_BYTES / 2;
    Duration::from_millis(millis).clamp(MEMORY_INTERVAL_MIN, MEMORY_INTERVAL)
}

fn thousandths(limit: u64, parts: u64) -> u64 {
    // Divides first, so that large limits do not overflow. Limits below 1,000 bytes do not occur.
    limit / 1_000 * parts
}

/// Returns whether a threshold is reached. An active alarm ends a tenth below its threshold, so
/// that it does not flicker.
fn is_reached(in_use: u64, threshold: u64, is_on: bool) -> bool {
    let end = threshold - threshold / 10;
    in_use >= if is_on { end } else { threshold }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn level(in_use: u64) -> MemoryLevel {
        MemoryLevel {
            resident: in_use,
            used: in_use,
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
        for (backlog_reserve, low, blocks_all) in
            [(299, false, false), (300, true, false), (900, true, true)]
        {
            let level = MemoryLevel {
                backlog_reserve,
                ..level(300)
            };
            assert_eq!(next_state(level, off), AlarmState { low, ..off });
            assert_eq!(is_committed(level), blocks_all);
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
        assert!(!state_at(899, false).low && state_at(900, false).hard_stop);
        assert!(state_at(900, true).hard_stop && !state_at(899, true).low);
    }

    #[test]
    fn sockets_of_blocked_publishers_keep_no_alarm_on() {
        let level = MemoryLevel {
            used: 930,
            ..level(500)
        };
        let state = |is_on| AlarmState {
            low: is_on,
            hard_stop: is_on,
        };
        assert_eq!(next_state(level, state(true)), state(false));
    }

    #[test]
    fn dead_letters_slow_down_before_they_reach_the_hard_stop() {
        let allowance = |in_use| {
            dead_letter_allowance(MemoryLevel {
                resident: in_use * MIB,
                used: in_use * MIB,
                in_use: in_use * MIB,
                backlog_reserve: 0,
                watermark: 600 * MIB,
                limit: 1_000 * MIB,
            })
        };
        assert!((2 * MIB..3 * MIB).contains(&allowance(600).repeated));
        assert_eq!(allowance(700).first, SLOW_DEAD_LETTER_BYTES);
        assert_eq!(allowance(700).repeated, 0);
        assert_eq!(allowance(850), DeadLetterAllowance::default());
    }

    #[test]
    fn backlog_reserve_stops_publishers_then_rejected_and_then_expired_messages() {
        let level = |reserve| MemoryLevel {
            resident: 400 * MIB,
            used: 400 * MIB,
            in_use: 400 * MIB,
            backlog_reserve: reserve * MIB,
            watermark: 600 * MIB,
            limit: 1_000 * MIB,
        };
        let reasons = [DeadLetterReason::Rejected, DeadLetterReason::Expired];
        let continuing = |reserve| reasons.map(|reason| has_list_memory(level(reserve), reason, 1));
        assert!(is_committed(level(470)));
        assert_eq!(continuing(470), [true, true]);
        assert_eq!(continuing(480), [false, true]);
        assert!(!has_list_memory(level(480), DeadLetterReason::Expired, 2));
        assert_eq!(continuing(530), [false, false]);
    }

    #[test]
    fn measurements_notice_the_watermark_at_one_gibibyte_a_second() {
        let level = |in_use| MemoryLevel {
            resident: in_use,
            used: in_use,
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
            used: 0,
            in_use: 0,
            backlog_reserve: 0,
            watermark: 1 << 40,
            limit: 1 << 41,
        };
        assert_eq!(measurement_pause(large, false), MEMORY_INTERVAL);
    }

    #[test]
    fn resident_set_of_this_process_is_measured() {
        let alarms = Arc::new(Alarms::new(
            crate::observability::metrics::Metrics::new().expect("names differ"),
        ));
        MemoryMonitor::new(alarms.clone(), MemoryWatermark::default()).expect("Linux");
        let MemoryLevel {
            used,
            watermark,
            limit,
            ..
        } = alarms.memory();
        assert!(
            (MIB..1 << 40).contains(&used) && watermark < limit && watermark > limit / 2,
            "{used} {watermark}"
        );
        MemoryMonitor::new(alarms.clone(), MemoryWatermark::Bytes(1 << 60)).expect("it is lowered");
        assert_eq!(alarms.memory().watermark, limit / 1_000 * 800);
    }
}
