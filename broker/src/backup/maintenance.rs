//! Deletes the objects that no moment of the window needs, and verifies the backup on a schedule.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::TryStreamExt;
use tokio::time::sleep;
use tracing::{info, warn};

use super::bucket::{Bucket, MANIFESTS, PARTS, VERIFIED, numbered};
use super::catalog::Catalog;
use super::manifest::{Contents, Manifest};
use super::status::{Backup, reason};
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

/// Maintains the backup while it belongs to this log. Never returns.
pub(super) async fn maintain(backup: &Backup) {
    tokio::join!(keep_window(backup), verify_on_schedule(backup));
}

async fn keep_window(backup: &Backup) {
    let keep = Duration::from_secs(backup.config.keep_seconds);
    let period = (keep / 10).clamp(Duration::from_secs(1), DELETION_PERIOD);
    loop {
        backup.owns_backup().await;
        match delete_old_objects(backup).await {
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
    let start = wall_clock_ms().saturating_sub(backup.config.keep_seconds * 1_000);
    let base = catalog.base_for(start).await?;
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
        match verify_if_due(backup, period).await {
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
