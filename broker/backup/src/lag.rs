//! Detects a standby falling behind its writer, whether the cause is slow uploads, bucket replication or downloads.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::time::Instant;
use warren_platform::wall_clock::{rfc3339, wall_clock_ms};

use crate::bucket::Bucket;
use crate::heartbeat::{Beat, Written};
use crate::location::Location;
use crate::manifest::RecoveryPoint;

/// Maximum number of recovery points to wait for. Each heartbeat period adds at most two, so the oldest is overdue by
/// then.
const AWAITED_MAX: usize = 16;

/// Compares a standby's recovery point with the heartbeats of its source.
#[derive(Default)]
pub(crate) struct LagWatch {
    /// `None` makes the next check reload the credentials.
    bucket: Option<Bucket>,
    /// `None` until a valid heartbeat has been read.
    writer: Option<Writer>,
    /// Committed recovery points that the standby is missing, oldest first, each with when we learned of it.
    awaited: Vec<(Written, Instant)>,
    /// When we first saw the backup end in a demotion.
    demoted: Option<Instant>,
}

/// The last valid heartbeat. Only a newer one makes the writer count as alive again; a lost heartbeat or a store outage
/// doesn't.
#[derive(Clone, Copy)]
struct Writer {
    beat: Beat,
    /// When this heartbeat was last seen.
    read: Instant,
    /// When the writer starts to count as unresponsive.
    deadline: Instant,
    /// The heartbeat that set the deadline. It may reappear after a stale version of the object, and must not count
    /// twice.
    counted: Beat,
}

impl Writer {
    /// Derives the deadline from the heartbeat's timestamp. If that is off because of clock skew, the next heartbeat
    /// corrects it.
    fn new(beat: Beat) -> Self {
        let age = Duration::from_millis(wall_clock_ms().saturating_sub(beat.time));
        let read = Instant::now();
        let deadline = read + beat.timeout().saturating_sub(age);
        Self {
            beat,
            read,
            deadline,
            counted: beat,
        }
    }

    /// Records the heartbeat that was just read.
    fn update(&mut self, beat: Beat) {
        if beat != self.beat && beat != self.counted && beat.time >= self.beat.time {
            self.counted = beat;
            // If we haven't read for a long time, a heartbeat that is new to us may already be stale.
            self.deadline = if self.read.elapsed() > beat.timeout() {
                Self::new(beat).deadline
            } else {
                Instant::now() + beat.timeout()
            };
        }
        self.beat = beat;
        self.read = Instant::now();
    }
}

impl LagWatch {
    /// Fails if the writer has been unresponsive or demoted for too long, or if the standby's `own` recovery point lags
    /// too far behind.
    pub(crate) async fn check(
        &mut self,
        source: &Location,
        own: &RecoveryPoint,
        is_demoted: bool,
    ) -> anyhow::Result<()> {
        let bucket = match self.bucket.take() {
            Some(bucket) => bucket,
            None => Bucket::open(source)?,
        };
        self.read_heartbeat(&bucket).await?;
        self.bucket = Some(bucket);
        let Writer { beat, deadline, .. } = self.writer.context(
            "it has no valid heartbeat, so this standby may be missing recent messages. Check the source broker and \
             bucket replication",
        )?;
        if let Some(written) = beat.written {
            written
                .check_timeline(own)
                .map_err(|corrupt| anyhow!("{corrupt}. Compare this bucket with the writer's"))?;
        }
        let patience = beat.timeout();
        let seconds = patience.as_secs();
        if is_demoted {
            ensure!(
                self.demoted.get_or_insert_with(Instant::now).elapsed() < patience,
                "its writer has been demoted for more than {seconds} s and is not serving clients. Give this standby \
                 the promotion token, or cancel the demotion"
            );
            return Ok(());
        }
        self.demoted = None;
        ensure!(
            Instant::now() < deadline,
            "its writer has been unresponsive for more than {seconds} s, so this standby may be missing recent \
             messages. Check the source broker and bucket replication"
        );
        if let Some(newest) = beat.committed {
            self.note(newest);
        }
        self.awaited
            .retain(|(recovery_point, _)| recovery_point.is_after(own));
        let Some((awaited, since)) = self.awaited.first() else {
            return Ok(());
        };
        ensure!(
            since.elapsed() < patience,
            "the changes up to {} have not arrived for more than {seconds} s, so this standby is missing messages. \
             Check the source broker's backup, bucket replication and network throughput",
            rfc3339(awaited.time)
        );
        Ok(())
    }

    /// Reads the heartbeat, at most twice per period once a valid one is known.
    async fn read_heartbeat(&mut self, bucket: &Bucket) -> anyhow::Result<()> {
        if self
            .writer
            .is_some_and(|it| it.read.elapsed() < it.beat.period() / 2)
        {
            return Ok(());
        }
        if let Some(beat) = Beat::read(bucket).await? {
            self.writer
                .get_or_insert_with(|| Writer::new(beat))
                .update(beat);
        }
        Ok(())
    }

    fn note(&mut self, newest: Written) {
        // The index can go backwards: a replacement cluster may continue the backup without the lost cluster's last
        // records.
        self.awaited
            .retain(|(recovery_point, _)| recovery_point.index <= newest.index);
        if self
            .awaited
            .last()
            .is_none_or(|(last, _)| last.index < newest.index)
        {
            self.awaited.push((newest, Instant::now()));
        }
        if self.awaited.len() > AWAITED_MAX {
            self.awaited.remove(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::catalog::tests::empty_bucket;
    use crate::heartbeat::Heartbeat;
    use crate::manifest::tests::recovery_point;

    #[tokio::test(start_paused = true)]
    async fn old_or_corrupt_heartbeat_fails_at_once_and_until_a_later_one() {
        let (_directory, bucket) = empty_bucket();
        let unused = Location {
            url: String::new(),
            credentials: None,
        };
        let mut watch = LagWatch {
            bucket: Some(bucket.clone()),
            ..LagWatch::default()
        };
        // A heartbeat without an id is invalid.
        let beats = [
            (None, true),
            (Some(5), true),
            (None, true),
            (Some(4), true),
            (Some(5), true),
            (Some(6), false),
            (None, false),
        ];
        for (time, is_unresponsive) in beats {
            let beat = serde_json::json!({"id": time, "time": time, "period_seconds": 30});
            bucket.put_heartbeat(beat.to_string().into()).await.unwrap();
            assert_eq!(
                watch
                    .check(&unused, &recovery_point(1), false)
                    .await
                    .is_err(),
                is_unresponsive
            );
            advance(Duration::from_secs(30)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn standby_at_half_the_speed_of_its_writer_fails_until_it_catches_up() {
        let (directory, bucket) = empty_bucket();
        let source = Location {
            url: format!("file://{}", directory.path().display()),
            credentials: None,
        };
        let mut heartbeat = Heartbeat::new(20);
        let mut watch = LagWatch::default();
        for minute in 0..=60 {
            heartbeat
                .write_if_due(&bucket, &recovery_point(minute))
                .await
                .unwrap();
            let own = if minute < 60 { minute / 2 } else { minute };
            let result = watch.check(&source, &recovery_point(own), false).await;
            assert_eq!(result.is_err(), (9..60).contains(&minute), "{minute}");
            advance(Duration::from_secs(60)).await;
        }
    }
}
