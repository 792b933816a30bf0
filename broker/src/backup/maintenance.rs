//! Deletes the objects that no moment of the window needs, and verifies the backup on a schedule.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use futures::TryStreamExt;
use tokio::time::sleep;
use tracing::{info, warn};

use super::bucket::{Bucket, MANIFESTS, PARTS, VERIFIED, numbered};
use super::catalog::Catalog;
use super::manifest::{Contents, Manifest};
use super::status::{Backup, catch_panic, reason};
use super::verify::inspect_latest;
use crate::clock::wall_clock_ms;
use crate::observability::problems::ProblemKind;

/// Maximum time between two deletions of old objects. Each of them lists all objects.
const DELETION_PERIOD: Duration = Duration::from_secs(3_600);

/// Maximum time after a failed deletion until the next attempt.
const DELETION_RETRY: Duration = Duration::from_secs(60);

/// Maximum time after a failed verification until the next attempt. Each of them downloads the whole log.
const VERIFICATION_RETRY: Duration = Duration::from_secs(600);

/// Number of parts that one request deletes.
const DELETED_AT_ONCE: usize = 1_000;

/// Time by which the last moment may be ahead of the store's clock, in milliseconds.
const CLOCK_SKEW_MS: u64 = 3_600_000;

/// The part of a backup that the maintenance keeps.
struct Window {
    /// The oldest base that is needed. `None`: all objects stay.
    base: Option<Manifest>,
    /// The reason why the backup cannot restore each moment of the period, and the remedy.
    problem: Option<String>,
}

/// Maintains the backup while it belongs to this log. Never returns.
pub(super) async fn maintain(backup: &Backup) {
    tokio::join!(keep_window(backup), verify_on_schedule(backup));
}

async fn keep_window(backup: &Backup) {
    let keep = Duration::from_secs(backup.config.keep_seconds);
    let period = (keep / 10).clamp(Duration::from_secs(1), DELETION_PERIOD);
    loop {
        backup.owns_backup().await;
        match catch_panic(delete_old_objects(backup)).await {
            Ok(()) => sleep(period).await,
            Err(error) => {
                let reason = reason(&error);
                warn!(reason, "cannot delete old objects of the backup");
                sleep(period.min(DELETION_RETRY)).await;
            }
        }
    }
}

/// Deletes all manifests before the base of the window, and the parts that only they name.
async fn delete_old_objects(backup: &Backup) -> anyhow::Result<()> {
    let bucket = Bucket::open(&backup.config.location())?;
    let catalog = Catalog::read(&bucket).await?;
    let keep = backup.config.keep_seconds * 1_000;
    let window = Window::find(&bucket, &catalog, wall_clock_ms(), keep).await?;
    let (problems, destination) = (&backup.metrics.problems, &backup.config.destination);
    match window.problem {
        Some(problem) => problems.set(
            ProblemKind::BackupWindowBroken,
            format!("the backup at {destination} {problem}"),
        ),
        None => problems.clear(ProblemKind::BackupWindowBroken),
    }
    let Some(base) = window.base else {
        return Ok(());
    };
    // The destination may have been emptied and used by another cluster since the last manifest of this one.
    if base.cluster != backup.cluster {
        return Ok(());
    }
    backup.set_earliest(base.end.time);
    // In this order, an interruption leaves no hole and no manifest without its parts.
    for number in catalog.oldest..base.number {
        bucket.delete(MANIFESTS, &[numbered(number)]).await?;
    }
    let bytes = delete_parts(&bucket, &base).await?;
    let size = &backup.metrics.backup.bytes;
    size.set((bytes + catalog.bytes) as i64);
    Ok(())
}

impl Window {
    /// `now` and `keep` are in milliseconds.
    async fn find(bucket: &Bucket, catalog: &Catalog, now: u64, keep: u64) -> anyhow::Result<Self> {
        let last = bucket.manifest(catalog.last()).await?;
        let stored = bucket.manifest_time(last.number).await?;
        let stored = stored.context("the last manifest was deleted")?;
        // A leader whose clock is ahead would otherwise delete the whole window.
        let start = now.min(stored).saturating_sub(keep);
        let base = catalog.base_for(start).await;
        if let Some(number) = catalog.missing()
            && !base.as_ref().is_ok_and(|base| base.end.time <= start)
        {
            let problem = format!(
                "lacks manifest {number}, so earlier moments cannot be restored. Recover this object from a copy or \
                 an older version. The broker deletes no objects until then, or until these moments have expired"
            );
            return Ok(Self {
                base: None,
                problem: Some(problem),
            });
        }
        let problem = (last.end.time > stored + CLOCK_SKEW_MS).then(|| {
            "has moments in the future, so a restore to a time cannot find recent ones. Correct the clocks of the \
             nodes and the store. If the problem remains, choose an empty destination"
                .to_owned()
        });
        Ok(Self {
            base: Some(base?),
            problem,
        })
    }
}

/// Deletes the parts up to a base that it does not name. Later manifests name only those and later parts. Returns the
/// bytes of the remaining ones.
async fn delete_parts(bucket: &Bucket, base: &Manifest) -> anyhow::Result<u64> {
    let parts = base.contents.iter().flat_map(Contents::parts);
    let needed: BTreeSet<&str> = parts.map(|part| part.object.as_str()).collect();
    let (mut obsolete, mut bytes) = (Vec::new(), 0);
    let mut listed = bucket.list(PARTS);
    while let Some(part) = listed.try_next().await? {
        if part.number > base.number || needed.contains(part.name.as_str()) {
            bytes += part.bytes;
        } else {
            obsolete.push(part.name);
        }
        if obsolete.len() == DELETED_AT_ONCE {
            bucket.delete(PARTS, &std::mem::take(&mut obsolete)).await?;
        }
    }
    bucket.delete(PARTS, &obsolete).await?;
    Ok(bytes)
}

async fn verify_on_schedule(backup: &Backup) {
    let Some(period) = backup.config.verify_seconds.map(Duration::from_secs) else {
        return;
    };
    let problems = &backup.metrics.problems;
    loop {
        backup.owns_backup().await;
        match catch_panic(verify_if_due(backup, period)).await {
            Ok(rest) => {
                problems.clear(ProblemKind::BackupUnverified);
                sleep(rest).await;
            }
            Err(error) => {
                let (destination, reason) = (&backup.config.destination, reason(&error));
                let message = format!(
                    "the verification of the backup at {destination} failed: {reason}. If objects are damaged or missing, \
                     choose an empty destination for a new backup"
                );
                problems.set(ProblemKind::BackupUnverified, message);
                sleep(period.min(VERIFICATION_RETRY)).await;
            }
        }
    }
}

/// Returns the time until the next verification. The bucket has the time of the last one, because leaders change.
async fn verify_if_due(backup: &Backup, period: Duration) -> anyhow::Result<Duration> {
    let bucket = Bucket::open(&backup.config.location())?;
    let earlier: Vec<_> = bucket.list(VERIFIED).try_collect().await?;
    if let Some(last) = earlier.iter().map(|object| object.number).max() {
        backup.set_verified(last);
        let age = Duration::from_millis(wall_clock_ms().saturating_sub(last));
        if let Some(rest) = period.checked_sub(age) {
            return Ok(rest);
        }
    }
    let bytes = inspect_latest(&bucket).await?;
    info!(bytes, "the backup is verified");
    let now = wall_clock_ms();
    bucket.put(VERIFIED, &numbered(now), Vec::new()).await?;
    backup.set_verified(now);
    let names: Vec<_> = earlier.into_iter().map(|object| object.name).collect();
    bucket.delete(VERIFIED, &names).await?;
    Ok(period)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::catalog::tests::{backup, empty_bucket};
    use crate::backup::manifest::tests::manifest;

    const DAY: u64 = 86_400_000;

    /// Returns the number of the window's base, and its problem.
    async fn window(bucket: &Bucket, now: u64, keep: u64) -> (Option<u64>, String) {
        let catalog = Catalog::read(bucket).await.unwrap();
        let window = Window::find(bucket, &catalog, now, keep).await.unwrap();
        let base = window.base.map(|base| base.number);
        (base, window.problem.unwrap_or_default())
    }

    async fn add_base(bucket: &Bucket, number: u64, time: u64) {
        let mut base = manifest(number, number, &[number]);
        base.end.time = time;
        bucket.create_manifest(&base).await.unwrap();
    }

    #[tokio::test]
    async fn missing_manifest_stops_deletions_until_earlier_moments_expire() {
        let (_folder, bucket) = backup().await;
        assert_eq!(window(&bucket, 100, 80).await, (Some(1), String::new()));
        bucket.delete(MANIFESTS, &[numbered(3)]).await.unwrap();
        let (base, problem) = window(&bucket, 100, 80).await;
        assert_eq!(base, None);
        assert!(problem.contains("lacks manifest 3"), "{problem}");
        assert_eq!(window(&bucket, 170, 80).await, (Some(5), String::new()));
    }

    #[tokio::test]
    async fn clock_that_is_ahead_does_not_move_the_window() {
        let (_folder, bucket) = empty_bucket();
        let now = wall_clock_ms();
        for (number, days) in [(1, 30), (2, 20), (3, 10), (4, 1)] {
            add_base(&bucket, number, now - days * DAY).await;
        }
        let ahead = now + 365 * DAY;
        assert_eq!(
            window(&bucket, ahead, 14 * DAY).await,
            (Some(2), String::new())
        );
        add_base(&bucket, 5, ahead).await;
        let (base, problem) = window(&bucket, ahead, 14 * DAY).await;
        assert_eq!(base, Some(2));
        assert!(problem.contains("in the future"), "{problem}");
    }
}
