//! Notices a standby that falls behind its writer, whether the uploads, the copy of the bucket or the downloads are the cause.

use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use tokio::time::Instant;
use warren_platform::wall_clock::{rfc3339, wall_clock_ms};

use crate::bucket::Bucket;
use crate::heartbeat::{Beat, Written};
use crate::location::Location;
use crate::manifest::RecoveryPoint;

/// Maximum number of awaited moments. A period of the heartbeat adds at most two, so the oldest one is overdue then.
const AWAITED_MAX: usize = 16;

/// Compares the moment of a standby with the heartbeats of its source.
#[derive(Default)]
pub(crate) struct LagWatch {
    /// `None`: the next check reads the credentials again.
    bucket: Option<Bucket>,
    /// `None`: this process has read no valid heartbeat.
    writer: Option<Writer>,
    /// Committed moments that the standby lacks, oldest first, each with the time since which it is known.
    awaited: Vec<(Written, Instant)>,
    /// The time since which the backup ends with a demotion.
    demoted: Option<Instant>,
}

/// The last valid heartbeat. Only a later one ends a silence: neither its loss does, nor a failure of the store.
#[derive(Clone, Copy)]
struct Writer {
    beat: Beat,
    /// The last time at which the bucket had this heartbeat.
    read: Instant,
    /// The time from which the writer is silent.
    deadline: Instant,
    /// The heartbeat that has set the deadline. It can return after an older version of the object.
    counted: Beat,
}

impl Writer {
    /// Judges a heartbeat by its time. If only a clock is wrong, the next heartbeat corrects the result.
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

    /// Continues with the heartbeat that the bucket has now.
    fn update(&mut self, beat: Beat) {
        if beat != self.beat && beat != self.counted && beat.time >= self.beat.time {
            self.counted = beat;
            // After a long time without a read, a new heartbeat can be old already.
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
    /// Fails if the writer is silent or demoted for too long, or if its moments take too long to become the standby's `own`.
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
            "it has no valid heartbeat, so this standby may lack recent messages. Check the other broker, and the \
             replication of the bucket",
        )?;
        if let Some(written) = beat.written {
            written.check_timeline(own).map_err(|corrupt| {
                anyhow!("{corrupt}. Compare the bucket with that of the writer")
            })?;
        }
        let patience = beat.timeout();
        let seconds = patience.as_secs();
        if is_demoted {
            ensure!(
                self.demoted.get_or_insert_with(Instant::now).elapsed() < patience,
                "its writer has been demoted for more than {seconds} s, and serves no clients. Give this standby the token, \
                 or cancel the demotion"
            );
            return Ok(());
        }
        self.demoted = None;
        ensure!(
            Instant::now() < deadline,
            "its writer has been silent for more than {seconds} s, so this standby may lack recent messages. Check the other \
             broker, and the replication of the bucket"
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
            "the changes up to {} have not arrived for more than {seconds} s, so this standby lacks messages. Check the \
             backup of the other broker, the replication of the bucket, and the speed of the network",
            rfc3339(awaited.time)
        );
        Ok(())
    }

    /// Reads a valid heartbeat at most twice in each of its periods.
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
        // A new cluster can continue the backup without the last records of a lost one.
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
