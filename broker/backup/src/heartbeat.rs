//! The heartbeat tells readers of a backup that its writer is alive, since an idle broker writes nothing else.
//!
//! It also carries the last uploaded recovery point, without which a backup that lost its newest manifests would look
//! complete, and the last committed one, which lets a standby measure its lag even while uploads fail.
//!
//! A broker that might replace the writer never compares clocks. It measures how long the heartbeat stays unchanged.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use warren_platform::random::random;
use warren_platform::wall_clock::{rfc3339, wall_clock_ms};

use crate::bucket::Bucket;
use crate::manifest::{Corrupt, Manifest, RecoveryPoint};

/// Backup intervals per heartbeat.
const INTERVALS_PER_BEAT: u64 = 3;

/// Missed heartbeats after which the writer counts as unresponsive.
const MISSED_BEATS: u32 = 4;

/// Heartbeat period to assume if the backup has no valid heartbeat. Matches the default interval.
const DEFAULT_SECONDS: u64 = 30;

/// Heartbeat period for the longest allowed interval.
const SECONDS_MAX: u64 = 3_600 * INTERVALS_PER_BEAT;

/// Minimum time between heartbeats that announce new recovery points. Google Cloud Storage allows one update per object
/// per second.
const SPACING: Duration = Duration::from_secs(1);

/// The contents of the heartbeat object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Beat {
    /// Random, so that no two heartbeats are equal.
    id: u64,
    /// Unix time in milliseconds, by the writer's clock.
    #[serde(default)]
    pub(crate) time: u64,
    /// Seconds until the next heartbeat.
    period_seconds: u64,
    /// End of the last manifest, or `None` during the first upload.
    pub(crate) written: Option<Written>,
    /// The end of the writer's log.
    pub(crate) committed: Option<Written>,
}

impl Beat {
    /// Returns `None` if the backup has no valid heartbeat.
    pub(crate) async fn read(bucket: &Bucket) -> anyhow::Result<Option<Self>> {
        let bytes = bucket.heartbeat().await?.unwrap_or_default();
        Ok(serde_json::from_slice(&bytes).ok())
    }

    /// Returns the time of the writer's last change in RFC 3339, if the backup up to `last` doesn't include it.
    pub(crate) fn missing_until(&self, last: &Manifest) -> Option<String> {
        let committed = self.committed?;
        // The records after a demotion contain no messages.
        let is_missing = last.demotion.is_none() && committed.is_after(&last.end);
        is_missing.then(|| rfc3339(committed.time))
    }

    /// Returns the time until the next heartbeat.
    pub(crate) fn period(&self) -> Duration {
        Duration::from_secs(self.period_seconds.clamp(1, SECONDS_MAX))
    }

    /// Returns how long to wait for the next heartbeat before the writer counts as unresponsive.
    pub(crate) fn timeout(&self) -> Duration {
        self.period() * MISSED_BEATS
    }
}

/// A recovery point that the writer has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Written {
    /// Index of its last record.
    pub(crate) index: u64,
    /// Unix time in milliseconds.
    pub(crate) time: u64,
}

impl Written {
    fn of(recovery_point: &RecoveryPoint) -> Self {
        Self {
            index: recovery_point.index,
            time: recovery_point.time,
        }
    }

    /// Returns where the heartbeat says the last manifest ends. Call this before reading the manifests: the writer
    /// writes them first, so the opposite order could report a manifest as missing.
    pub(crate) async fn read(bucket: &Bucket) -> anyhow::Result<Option<Self>> {
        Ok(Beat::read(bucket).await?.and_then(|beat| beat.written))
    }

    pub(crate) fn is_after(self, recovery_point: &RecoveryPoint) -> bool {
        self.index > recovery_point.index
    }

    /// Fails if this point is later than `end` but has fewer records, which means that the timelines have diverged.
    pub(crate) fn check_timeline(self, end: &RecoveryPoint) -> Result<(), Corrupt> {
        if self.time > end.time && self.index < end.index {
            return Err(Corrupt(format!(
                "the last manifest ends at {}, and its timeline has diverged from the writer's upload at {}",
                rfc3339(end.time),
                rfc3339(self.time)
            )));
        }
        Ok(())
    }
}

/// Writes the heartbeats of a leader.
pub(crate) struct Heartbeat {
    period: Duration,
    /// When the next heartbeat is due.
    due: Instant,
    /// The earliest time at which a new recovery point may be announced.
    earliest: Instant,
    /// `None` until this leader has written a manifest.
    written: Option<Written>,
}

impl Heartbeat {
    /// Creates the heartbeat for a backup with the given upload interval.
    pub(crate) fn new(interval_seconds: u64) -> Self {
        Self {
            period: Duration::from_secs(interval_seconds * INTERVALS_PER_BEAT),
            due: Instant::now(),
            earliest: Instant::now(),
            written: None,
        }
    }

    /// Schedules a heartbeat that announces a new manifest. It is due immediately if `is_last`, as the archiver may be
    /// about to exit.
    pub(crate) fn set_written(&mut self, end: &RecoveryPoint, is_last: bool) {
        self.written = Some(Written::of(end));
        self.due = if is_last {
            Instant::now()
        } else {
            self.earliest
        };
    }

    pub(crate) async fn write_if_due(
        &mut self,
        bucket: &Bucket,
        committed: &RecoveryPoint,
    ) -> anyhow::Result<()> {
        if Instant::now() < self.due {
            return Ok(());
        }
        let written = match self.written {
            Some(own) => Some(own),
            None => Written::read(bucket).await?,
        };
        let beat = Beat {
            id: random() as u64,
            time: wall_clock_ms(),
            period_seconds: self.period.as_secs(),
            written,
            committed: Some(Written::of(committed)),
        };
        bucket.put_heartbeat(serde_json::to_vec(&beat)?).await?;
        self.due = Instant::now() + self.period;
        self.earliest = Instant::now() + SPACING;
        Ok(())
    }
}

/// Watches the heartbeat of a broker that this one may replace.
#[derive(Clone, Default)]
pub(crate) struct WriterWatch(Option<Observation>);

#[derive(Clone)]
struct Observation {
    /// `None` if the backup has no valid heartbeat.
    beat: Option<Beat>,
    /// When this heartbeat was first and last seen.
    first: Instant,
    last: Instant,
}

impl WriterWatch {
    /// Returns whether the writer has missed several heartbeats. Makes at most two requests per heartbeat period.
    ///
    /// # Errors
    /// The store is unavailable. This resets the timer, because the writer may have been unable to write too.
    pub(crate) async fn is_unresponsive(&mut self, bucket: &Bucket) -> anyhow::Result<bool> {
        let observation = match self.0.take() {
            Some(known) if known.last.elapsed() < known.period() / 2 => known,
            known => {
                let last = Instant::now();
                let beat = Beat::read(bucket).await?;
                let first = match known {
                    Some(known) if known.beat == beat => known.first,
                    _ => Instant::now(),
                };
                Observation { beat, first, last }
            }
        };
        let unchanged = observation
            .last
            .saturating_duration_since(observation.first);
        self.0 = Some(observation);
        Ok(unchanged >= self.timeout())
    }

    /// Returns how long the heartbeat must stay unchanged before the writer counts as unresponsive.
    pub(crate) fn timeout(&self) -> Duration {
        let period = self.0.as_ref().map(Observation::period);
        period.unwrap_or(Duration::from_secs(DEFAULT_SECONDS)) * MISSED_BEATS
    }
}

impl Observation {
    fn period(&self) -> Duration {
        self.beat
            .map_or(Duration::from_secs(DEFAULT_SECONDS), |beat| beat.period())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::catalog::tests::empty_bucket;
    use crate::manifest::tests::recovery_point;

    #[tokio::test(start_paused = true)]
    async fn writer_is_unresponsive_after_four_missed_heartbeats() {
        let (_directory, bucket) = empty_bucket();
        let mut heartbeat = Heartbeat::new(20);
        let mut watch = WriterWatch::default();
        for minute in 0..20 {
            if minute <= 10 || minute == 19 {
                heartbeat
                    .write_if_due(&bucket, &recovery_point(1))
                    .await
                    .unwrap();
            }
            let is_unresponsive = watch.is_unresponsive(&bucket).await.unwrap();
            assert_eq!(is_unresponsive, (14..19).contains(&minute), "{minute}");
            advance(Duration::from_secs(60)).await;
        }
    }
}
