//! The time of day that shards use.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use tracing::warn;

use crate::limits::{CLOCK_INTERVAL, CLOCK_SYNC_TIME, CLOCK_TOLERANCE};

/// The file in the data directory with the node's time, in milliseconds since the Unix epoch. It exists only
/// while that is ahead of the wall clock.
const CLOCK_FILE: &str = "clock";

/// The time of day, computed from the wall clock at the node's start and the monotonic time since.
/// Later changes of the wall clock therefore do not affect message expiry, delays and consumer timeouts.
///
/// If the wall clock was wrong at the start, the node follows its correction:
///
/// - It was slow: the node's time moves forward, within [`CLOCK_SYNC_TIME`] after the start.
/// - It was fast: the node's time stays ahead, also after a restart, because the log already contains
///   expiry times that depend on it. Messages then live as long as their publishers requested.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    started: Instant,
    /// The node's time at the start, in milliseconds since the Unix epoch.
    started_ms: u64,
    /// Milliseconds by which the time has moved forward since the start.
    correction_ms: Arc<AtomicU64>,
}

/// How the node's time relates to the wall clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Deviation {
    /// They agree.
    None,
    /// The wall clock was slow at the start, and the node's time has moved forward by these
    /// milliseconds.
    Corrected(u64),
    /// The node's time is ahead by these milliseconds.
    Ahead(u64),
}

impl Clock {
    /// Reads the wall clock. A time before the Unix epoch becomes 0.
    pub(crate) fn start(data_dir: &Path) -> Self {
        let last_ms = std::fs::read_to_string(data_dir.join(CLOCK_FILE))
            .ok()
            .and_then(|text| text.trim().parse::<u64>().ok())
            .unwrap_or_default();
        Self::starting_at(wall_clock_ms().max(last_ms))
    }

    fn starting_at(started_ms: u64) -> Self {
        Self {
            started: Instant::now(),
            started_ms,
            correction_ms: Arc::default(),
        }
    }

    /// Returns the start time of the process in milliseconds since the Unix epoch. It never changes.
    pub(crate) fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Returns the milliseconds since the Unix epoch. The value never decreases.
    pub(crate) fn unix_millis(&self) -> u64 {
        let elapsed = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.started_ms
            .saturating_add(elapsed)
            .saturating_add(self.correction_ms.load(Ordering::Relaxed))
    }

    /// Compares the time with the wall clock at regular intervals, and never returns.
    pub(crate) async fn follow_wall_clock(self, data_dir: PathBuf) {
        let mut stored = Deviation::None;
        loop {
            tokio::time::sleep(CLOCK_INTERVAL).await;
            let deviation = self.compare(wall_clock_ms(), self.started.elapsed());
            if std::mem::discriminant(&stored) != std::mem::discriminant(&deviation) {
                report(deviation);
            } else if !matches!(deviation, Deviation::Ahead(_)) {
                continue;
            }
            stored = deviation;
            if let Err(error) = self.store(deviation, &data_dir.join(CLOCK_FILE)) {
                warn!(%error, "cannot store the time, which is ahead of the wall clock; after a restart, messages may expire late");
            }
        }
    }

    /// Compares the time with the wall clock, and corrects it if the wall clock was slow at the start.
    fn compare(&self, wall_ms: u64, since_start: Duration) -> Deviation {
        let now_ms = self.unix_millis();
        if now_ms.abs_diff(wall_ms) < millis(CLOCK_TOLERANCE) {
            return Deviation::None;
        }
        let Some(behind_ms) = wall_ms.checked_sub(now_ms) else {
            return Deviation::Ahead(now_ms - wall_ms);
        };
        if since_start > CLOCK_SYNC_TIME {
            return Deviation::None;
        }
        self.correction_ms.fetch_add(behind_ms, Ordering::Relaxed);
        Deviation::Corrected(behind_ms)
    }

    /// Stores the time for the next start while it is ahead, and otherwise removes the file.
    fn store(&self, deviation: Deviation, path: &Path) -> std::io::Result<()> {
        if let Deviation::Ahead(_) = deviation {
            return std::fs::write(path, self.unix_millis().to_string());
        }
        match std::fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn report(deviation: Deviation) {
    match deviation {
        Deviation::None => {}
        Deviation::Corrected(behind_ms) => warn!(
            behind_ms,
            "the clock of this machine was slow when the broker started; message expiry follows the corrected clock"
        ),
        Deviation::Ahead(ahead_ms) => warn!(
            ahead_ms,
            "the clock of this machine was fast when the broker started; the times in x-death and streams stay ahead"
        ),
    }
}

/// Returns the current wall clock in milliseconds since the Unix epoch. Used for the expiry of
/// credentials, which other machines have set by their own clocks.
pub(crate) fn wall_clock_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since the Unix epoch as RFC 3339 in UTC, such as
/// `2026-11-23T14:14:08.067Z`.
pub(crate) fn rfc3339(unix_ms: u64) -> String {
    format!("{}Z", date_time(unix_ms))
}

/// Like [`rfc3339`], without the time zone.
pub(crate) fn date_time(unix_ms: u64) -> String {
    let (days, of_day) = (unix_ms / 86_400_000, unix_ms % 86_400_000);
    // Counts days from 1 March of year 0 in eras of 400 years, so that a leap day is the last day
    // of its year.
    let days = days + 719_468;
    let (era, of_era) = (days / 146_097, days % 146_097);
    let year = (of_era - of_era / 1_460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let (month, year) = (
        if month < 10 { month + 3 } else { month - 9 },
        year + era * 400,
    );
    let year = year + u64::from(month <= 2);
    let (hour, minute, second) = (
        of_day / 3_600_000,
        of_day / 60_000 % 60,
        of_day / 1_000 % 60,
    );
    format!(
        "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{:03}",
        of_day % 1_000
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected texts are the output of `date --utc`.
    #[test]
    fn times_have_the_format_of_rfc_3339() {
        for (unix_ms, expected) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_709_164_800_000, "2024-02-29T00:00:00.000Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (1_735_689_600_000, "2025-01-01T00:00:00.000Z"),
            (1_798_761_600_001, "2027-01-01T00:00:00.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ] {
            assert_eq!(rfc3339(unix_ms), expected);
        }
    }

    const HOUR: u64 = 3_600_000;

    #[test]
    fn clock_ignores_later_changes_of_the_wall_clock() {
        let clock = Clock::starting_at(10 * HOUR);
        for wall_ms in [0, 9 * HOUR, 10 * HOUR, 11 * HOUR] {
            clock.compare(wall_ms, CLOCK_SYNC_TIME * 2);
            assert!((10 * HOUR..10 * HOUR + 60_000).contains(&clock.unix_millis()));
        }
    }

    #[test]
    fn slow_clock_is_corrected_after_the_start() {
        let clock = Clock::starting_at(5_000);
        let deviation = clock.compare(100 * HOUR, Duration::from_secs(30));
        assert!(matches!(deviation, Deviation::Corrected(_)));
        assert!(clock.unix_millis().abs_diff(100 * HOUR) < 60_000);
        assert_eq!(clock.started_ms(), 5_000);
        let again = clock.compare(clock.unix_millis(), Duration::from_secs(40));
        assert_eq!(again, Deviation::None);
    }

    #[test]
    fn fast_clock_stays_ahead_after_a_restart() {
        let folder = tempfile::tempdir().expect("a data directory");
        let file = folder.path().join(CLOCK_FILE);
        assert!(
            Clock::start(folder.path())
                .unix_millis()
                .abs_diff(wall_clock_ms())
                < 60_000
        );
        let clock = Clock::starting_at(wall_clock_ms() + 24 * HOUR);
        let deviation = clock.compare(wall_clock_ms(), Duration::from_secs(30));
        clock.store(deviation, &file).expect("written");
        let restarted = Clock::start(folder.path());
        assert!(restarted.unix_millis().abs_diff(clock.unix_millis()) < 60_000);
        clock.store(Deviation::None, &file).expect("removed");
        clock
            .store(Deviation::None, &file)
            .expect("there is nothing to remove");
        assert!(
            Clock::start(folder.path())
                .unix_millis()
                .abs_diff(wall_clock_ms())
                < 60_000
        );
    }
}
