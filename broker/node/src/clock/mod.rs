//! The clocks of a node: the time that queues use, the time of the consensus, and the lease and downtime of a leader.

pub(crate) mod boot_time;
pub(crate) mod downtime;
pub(crate) mod lease;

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

/// The file in the data directory with the milliseconds by which the time of the queues is ahead of the wall clock, or
/// behind it if they are negative. It exists only while they differ by [`CLOCK_PRECISION`] or more.
const OFFSET_FILE: &str = "clock-offset";

/// The time of the queues, in milliseconds since the Unix epoch. Clones have the same time.
///
/// The log contains deadlines in this time, so a jump would expire messages. The time therefore advances with the
/// monotonic clock:
///
/// - A process starts with the wall clock plus the stored offset, so downtime counts.
/// - A follower adopts the leader's time, and continues it if it becomes the next leader.
/// - The leader's time approaches its wall clock by running `CLOCK_SLEW_PERCENT` faster or slower.
/// - A machine may set its wall clock forward within `CLOCK_SYNC_TIME` after its boot. That is downtime which the
///   process could not measure at its start, so the time follows, unless it is from another node.
#[derive(Debug, Clone)]
pub struct Clock {
    course: Arc<ArcSwap<Course>>,
    /// Notified when an adopted time changes the offset.
    adopted: Arc<Notify>,
    offset_file: Arc<PathBuf>,
    /// See [`Self::started_ms`].
    started_ms: u64,
}

/// The time of the queues in a message to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ClockReading {
    unix_ms: u64,
    /// False if the sender has the time from another node.
    is_of_leader: bool,
}

impl Clock {
    /// Starts with the wall clock and the offset in `data_dir`.
    pub(crate) fn start(data_dir: &Path) -> Self {
        let offset_file = data_dir.join(OFFSET_FILE);
        let course = Course::start(Instant::now(), wall_clock_ms(), read_offset(&offset_file));
        Self {
            started_ms: millis(course.time),
            course: Arc::new(ArcSwap::from_pointee(course)),
            adopted: Arc::default(),
            offset_file: Arc::new(offset_file),
        }
    }

    /// Returns the clock for a node that begins to serve clients. It adopts no other time from now on.
    pub(crate) fn lead(self) -> Self {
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

    /// Returns the time for other nodes, or `None` if this node has only its own wall clock.
    pub(crate) fn reading(&self) -> Option<ClockReading> {
        self.course.load().reading(Instant::now())
    }

    /// Continues with the time of another node, unless this node has a better one.
    pub(crate) fn adopt(&self, reading: ClockReading) {
        let before_ms = self.unix_millis();
        self.course
            .rcu(|course| course.adopt(Instant::now(), reading));
        if self.unix_millis().abs_diff(before_ms) >= millis(CLOCK_PRECISION) {
            self.adopted.notify_one();
        }
    }

    /// Compares the time with the wall clock at regular intervals, and stores the offset. Never returns.
    pub(crate) async fn follow_wall_clock(self) {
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
                    "the time of the queues differs from the clock of this machine, so the times in x-death and streams \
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
                    "cannot store the offset of the clock; after a restart, messages may expire early or late"
                ),
            }
        }
    }
}

/// The time of the queues as a function of the monotonic clock.
#[derive(Debug, Clone, Copy)]
struct Course {
    since: Instant,
    /// Time since the Unix epoch at `since`.
    time: Duration,
    /// Speed of the time in percent of the monotonic clock's.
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
        // A node that has just started can win an election before it hears a leader. It gets the time with the votes.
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

    /// Returns the course until the next comparison with the wall clock.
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
        // A smaller difference would change its sign before the next comparison.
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

/// Returns 0 if there is no valid file. The file has the offset twice, because a changed digit could expire all messages.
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
        "the offset of the clock is damaged, so the queues use the time of this machine; delete the file"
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
    // A kill or a full volume must not leave an empty file.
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

    /// The right time when a test begins.
    const BEGIN_MS: u64 = 1_000 * HOUR;

    fn leader(course: Course) -> Course {
        Course {
            leads: true,
            ..course
        }
    }

    /// Runs `course` for `duration` beside a wall clock that begins at `wall_ms`. Returns the milliseconds by which the time
    /// has advanced.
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
    fn damaged_offset_is_ignored() {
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
