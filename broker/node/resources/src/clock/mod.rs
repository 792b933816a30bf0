//! A node's clocks: the queue clock, the consensus clock, and the leader's lease and downtime.

pub mod boot_time;
pub mod downtime;
pub mod lease;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::timeout;
use tracing::warn;
use warren_platform::wall_clock::wall_clock_ms;

use crate::limits::{
    CLOCK_INTERVAL, CLOCK_PRECISION, CLOCK_SLEW_PERCENT, CLOCK_SYNC_TIME, CLOCK_TOLERANCE,
};

/// File in the data directory that stores how many milliseconds the queue clock is ahead of the wall clock (negative if behind).
/// It only exists while the offset is at least [`CLOCK_PRECISION`].
const OFFSET_FILE: &str = "clock-offset";

/// The queue clock, in milliseconds since the Unix epoch. Clones share the same time.
///
/// Deadlines in the log are expressed in this time, so a jump would expire messages. It therefore advances with the monotonic
/// clock:
///
/// - A process starts from the wall clock plus the stored offset, so downtime counts.
/// - A follower adopts the leader's time, and carries on from it if elected.
/// - The leader slews towards its wall clock by running `CLOCK_SLEW_PERCENT` faster or slower.
/// - If the wall clock steps forward within `CLOCK_SYNC_TIME` of boot, the step is downtime that wasn't visible at startup. The
///   queue clock follows it, unless its time came from another node.
#[derive(Debug, Clone)]
pub struct Clock {
    course: Arc<ArcSwap<Course>>,
    /// Notified when an adopted time changes the offset.
    adopted: Arc<Notify>,
    offset_file: Arc<PathBuf>,
    /// See [`Self::started_ms`].
    started_ms: u64,
}

/// A queue clock reading, as sent to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReading {
    unix_ms: u64,
    /// False if the sender is relaying a time that it adopted from another node.
    is_of_leader: bool,
}

impl Clock {
    /// Starts with the wall clock and the offset in `data_dir`.
    pub fn start(data_dir: &Path) -> Self {
        let offset_file = data_dir.join(OFFSET_FILE);
        let course = Course::start(Instant::now(), wall_clock_ms(), read_offset(&offset_file));
        Self {
            started_ms: millis(course.time),
            course: Arc::new(ArcSwap::from_pointee(course)),
            adopted: Arc::default(),
            offset_file: Arc::new(offset_file),
        }
    }

    /// Returns the clock to use once this node serves clients. From then on, it ignores other nodes' readings.
    pub fn lead(self) -> Self {
        self.course.rcu(|course| Course {
            leads: true,
            ..**course
        });
        Self {
            started_ms: self.unix_millis(),
            ..self
        }
    }

    /// Returns the time at which the node began to serve clients. It never changes.
    pub fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Returns the milliseconds since the Unix epoch. On a leader, the value does not decrease.
    pub fn unix_millis(&self) -> u64 {
        millis(self.course.load().time_at(Instant::now()))
    }

    /// Returns a reading to send to other nodes, or `None` if this node only has its own wall clock to go by.
    pub fn reading(&self) -> Option<ClockReading> {
        self.course.load().reading(Instant::now())
    }

    /// Adopts another node's reading, unless this node's time is more authoritative.
    pub fn adopt(&self, reading: ClockReading) {
        let before_ms = self.unix_millis();
        self.course
            .rcu(|course| course.adopt(Instant::now(), reading));
        if self.unix_millis().abs_diff(before_ms) >= millis(CLOCK_PRECISION) {
            self.adopted.notify_one();
        }
    }

    /// Periodically slews towards the wall clock and persists the offset. Never returns.
    pub async fn follow_wall_clock(self) {
        let mut stored_ms = read_offset(&self.offset_file);
        let mut is_reported = false;
        loop {
            let _ = timeout(CLOCK_INTERVAL, self.adopted.notified()).await;
            let has_just_booted = uptime().is_some_and(|uptime| uptime < CLOCK_SYNC_TIME);
            self.course
                .rcu(|course| course.compare(Instant::now(), wall_clock_ms(), has_just_booted));

            let offset_ms = offset(self.unix_millis(), wall_clock_ms());
            let deviates = offset_ms.unsigned_abs() >= millis(CLOCK_TOLERANCE);
            if deviates && !is_reported {
                warn!(
                    offset_ms,
                    "the clock used by the queues differs from this machine's clock, so timestamps in x-death and streams \
                     may be wrong; synchronise the clocks of all nodes"
                );
            }
            is_reported = deviates;

            if offset_ms.abs_diff(stored_ms) < millis(CLOCK_PRECISION) {
                continue;
            }
            match store_offset(&self.offset_file, offset_ms) {
                Ok(()) => stored_ms = read_offset(&self.offset_file),
                Err(error) => warn!(
                    %error,
                    offset_ms,
                    "cannot store the clock offset; after a restart, messages may expire early or late"
                ),
            }
        }
    }
}

/// Maps the monotonic clock to queue time.
#[derive(Debug, Clone, Copy)]
struct Course {
    since: Instant,
    /// Time since the Unix epoch at `since`.
    time: Duration,
    /// Rate relative to the monotonic clock, in percent.
    percent: u32,
    source: Source,
    /// True if this node serves clients.
    leads: bool,
}

/// The origin of a node's time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Source {
    /// The wall clock at the start of the process, plus the stored offset.
    WallClock { offset_ms: i64 },
    /// A leader, directly or through another follower.
    Leader,
}

impl Course {
    fn start(now: Instant, wall_ms: u64, offset_ms: i64) -> Self {
        Self {
            since: now,
            time: Duration::from_millis(wall_ms.saturating_add_signed(offset_ms)),
            percent: 100,
            source: Source::WallClock { offset_ms },
            leads: false,
        }
    }

    fn time_at(&self, now: Instant) -> Duration {
        let elapsed = now.saturating_duration_since(self.since);
        self.time.saturating_add(elapsed * self.percent / 100)
    }

    fn reading(&self, now: Instant) -> Option<ClockReading> {
        if !self.leads && self.source != Source::Leader {
            return None;
        }
        Some(ClockReading {
            unix_ms: millis(self.time_at(now)),
            is_of_leader: self.leads,
        })
    }

    fn adopt(&self, now: Instant, reading: ClockReading) -> Self {
        if self.leads {
            return *self;
        }
        // Accept a follower's reading only if there is nothing better. A node that has just started can win an election without
        // hearing from a leader, and then gets the time from its voters.
        if !reading.is_of_leader && self.source == Source::Leader {
            return *self;
        }
        Self {
            since: now,
            time: Duration::from_millis(reading.unix_ms),
            source: Source::Leader,
            ..*self
        }
    }

    /// Returns the mapping to use until the next comparison with the wall clock.
    fn compare(&self, now: Instant, wall_ms: u64, has_just_booted: bool) -> Self {
        let mut time = self.time_at(now);
        if let Source::WallClock { offset_ms } = self.source
            && has_just_booted
        {
            let corrected = Duration::from_millis(wall_ms.saturating_add_signed(offset_ms));
            if corrected.saturating_sub(time) >= CLOCK_TOLERANCE {
                time = corrected;
            }
        }
        // Don't slew for less than one step, which would overshoot before the next comparison.
        let step = CLOCK_INTERVAL * CLOCK_SLEW_PERCENT / 100;
        let wall = Duration::from_millis(wall_ms);
        let percent = if !self.leads || time.abs_diff(wall) < step {
            100
        } else if time < wall {
            100 + CLOCK_SLEW_PERCENT
        } else {
            100 - CLOCK_SLEW_PERCENT
        };
        Self {
            since: now,
            time,
            percent,
            ..*self
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns the milliseconds by which `time_ms` is ahead of `wall_ms`.
fn offset(time_ms: u64, wall_ms: u64) -> i64 {
    time_ms.wrapping_sub(wall_ms).cast_signed()
}

/// Reads the stored offset, or 0 if the file is missing or invalid. The value is stored twice to detect corruption, because one
/// wrong digit could expire every message.
fn read_offset(path: &Path) -> i64 {
    let Ok(bytes) = std::fs::read(path) else {
        return 0;
    };
    let text = String::from_utf8_lossy(&bytes);
    if let Some((first, second)) = text.trim().split_once(' ')
        && first == second
        && let Ok(offset_ms) = first.parse()
    {
        return offset_ms;
    }
    warn!(
        file = %path.display(),
        "the clock offset file is corrupt, so the queues are using this machine's clock; delete the file"
    );
    0
}

fn store_offset(path: &Path, offset_ms: i64) -> std::io::Result<()> {
    if offset_ms.unsigned_abs() < millis(CLOCK_PRECISION) {
        return match std::fs::remove_file(path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
    }
    // Write and rename, so that a crash or a full volume can't leave an empty file.
    let unfinished = path.with_extension("new");
    std::fs::write(&unfinished, format!("{offset_ms} {offset_ms}"))?;
    std::fs::rename(unfinished, path)
}

/// Returns the time since the boot of the machine.
fn uptime() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/uptime").ok()?;
    let (seconds, _) = text.split_once('.')?;
    seconds.parse().ok().map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// The true time at the start of each test.
    const BEGIN_MS: u64 = 1_000 * HOUR;

    fn leader(course: Course) -> Course {
        Course {
            leads: true,
            ..course
        }
    }

    /// Runs `course` for `duration` against a wall clock that starts at `wall_ms`. Returns how many milliseconds it advanced.
    fn run(course: &mut Course, wall_ms: u64, has_just_booted: bool, duration: Duration) -> u64 {
        let begin = course.since;
        let before = course.time;
        let mut elapsed = Duration::ZERO;
        while elapsed <= duration {
            *course = course.compare(begin + elapsed, wall_ms + millis(elapsed), has_just_booted);
            elapsed += CLOCK_INTERVAL;
        }
        millis(course.time.saturating_sub(before))
    }

    #[test]
    fn next_leader_continues_the_time_whatever_its_wall_clock_shows() {
        let now = Instant::now();
        let old_leader = leader(Course::start(now, BEGIN_MS, 0));
        let reading = old_leader.reading(now).expect("it leads");
        for (wall_ms, expected_ms) in [
            (BEGIN_MS + 24 * HOUR, 101_000),
            (BEGIN_MS, 100_000),
            (BEGIN_MS - 24 * HOUR, 99_000),
        ] {
            let mut next = leader(Course::start(now, wall_ms, 0).adopt(now, reading));
            assert_eq!(millis(next.time), BEGIN_MS);
            let advanced_ms = run(&mut next, wall_ms, true, Duration::from_secs(100));
            assert_eq!(advanced_ms, expected_ms);
        }
    }

    #[test]
    fn node_that_has_heard_no_leader_gets_the_time_from_a_follower() {
        let now = Instant::now();
        let old_leader = leader(Course::start(now, BEGIN_MS, 0));
        let started = Course::start(now, BEGIN_MS + HOUR, 0);
        assert_eq!(started.reading(now), None);
        let follower = started.adopt(now, old_leader.reading(now).expect("it leads"));

        let later = now + Duration::from_secs(5);
        let reading = follower.reading(later).expect("it has the leader's time");
        assert_eq!(millis(started.adopt(later, reading).time), BEGIN_MS + 5_000);

        let other = |is_of_leader| ClockReading {
            unix_ms: 7,
            is_of_leader,
        };
        assert_eq!(millis(follower.adopt(now, other(false)).time), BEGIN_MS);
        assert_eq!(millis(follower.adopt(now, other(true)).time), 7);
        assert_eq!(millis(old_leader.adopt(now, other(true)).time), BEGIN_MS);
    }

    #[test]
    fn time_approaches_a_wall_clock_that_has_stepped() {
        for (wall_ms, expected_ms) in [(BEGIN_MS + HOUR, 101_000), (BEGIN_MS - HOUR, 99_000)] {
            let mut course = leader(Course::start(Instant::now(), BEGIN_MS, 0));
            let advanced_ms = run(&mut course, wall_ms, false, Duration::from_secs(100));
            assert_eq!(advanced_ms, expected_ms);

            run(
                &mut course,
                wall_ms + 100_000,
                false,
                Duration::from_hours(101),
            );
            let wall_ms = wall_ms + 100_000 + 101 * HOUR;
            assert!(millis(course.time).abs_diff(wall_ms) < 100);
            assert_eq!(course.percent, 100);
        }
    }

    #[test]
    fn time_follows_a_machine_that_sets_its_clock_forward_after_its_boot() {
        let now = Instant::now();
        let course = leader(Course::start(now, 5 * HOUR, -3_600_000));
        assert_eq!(millis(course.compare(now, 5 * HOUR, true).time), 4 * HOUR);
        assert_eq!(millis(course.compare(now, 0, true).time), 4 * HOUR);
        let corrected = course.compare(now, BEGIN_MS, true);
        assert_eq!(millis(corrected.time), BEGIN_MS - HOUR);
    }

    #[test]
    fn corrupt_offset_is_ignored() {
        let directory = tempfile::tempdir().expect("a data directory");
        let file = directory.path().join(OFFSET_FILE);
        for text in ["", "86400000", "86400000 -6400000"] {
            std::fs::write(&file, text).expect("written");
            assert_eq!(read_offset(&file), 0, "{text}");
        }
    }

    #[test]
    fn restart_continues_with_the_stored_offset() {
        let directory = tempfile::tempdir().expect("a data directory");
        let file = directory.path().join(OFFSET_FILE);
        for offset_ms in [0, 86_400_000, -86_400_000, 0] {
            store_offset(&file, offset_ms).expect("stored");
            assert_eq!(file.exists(), offset_ms != 0);
            let clock = Clock::start(directory.path());
            let found_ms = offset(clock.unix_millis(), wall_clock_ms());
            assert!(found_ms.abs_diff(offset_ms) < 60_000, "{found_ms}");
        }
    }
}
