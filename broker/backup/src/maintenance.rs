//! Enforces the retention period, looks for corruption, and verifies the backup on a schedule.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, anyhow};
use futures::{StreamExt, TryStreamExt};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};
use warren_platform::wall_clock::wall_clock_ms;
use warren_telemetry::problems::ProblemKind;

use crate::bucket::{Bucket, CORRUPT, MANIFESTS, PARTS, VERIFIED, numbered};
use crate::catalog::{Catalog, RestorePlan};
use crate::location::Location;
use crate::manifest::{Contents, Corrupt, Manifest, Part};
use crate::status::{Backup, catch_panic, reason};
use crate::survey::{Depth, Survey};
use crate::verify::inspect_latest;

/// Maximum time between retention runs. Each run lists every object.
const DELETION_PERIOD: Duration = Duration::from_secs(3_600);

/// Retention runs per survey. Surveys are rarer because they read every manifest.
const DELETIONS_PER_SURVEY: u32 = 24;

/// Maximum delay before retrying a failed retention run.
const DELETION_RETRY: Duration = Duration::from_secs(60);

/// Backoff after a failed verification. It doubles, because each attempt may download every object.
const VERIFICATION_RETRY_MIN: Duration = Duration::from_secs(10);
const VERIFICATION_RETRY_MAX: Duration = Duration::from_secs(600);

/// Parts per delete request.
const DELETED_AT_ONCE: usize = 1_000;

/// How far the last recovery point may be ahead of the store's clock, in milliseconds.
const CLOCK_SKEW_MS: u64 = 3_600_000;

/// The retention window: the part of a backup that must be kept.
struct Window {
    /// The cluster that wrote the last manifest.
    cluster: String,
    /// The oldest base still needed. `None` means that nothing may be deleted.
    base: Option<Manifest>,
    /// Why part of the retention period cannot be restored, and how to fix it.
    problem: Option<String>,
}

/// Runs retention and verification whenever this log owns the backup. Never returns.
pub(crate) async fn maintain(backup: &Backup) {
    tokio::join!(enforce_retention(backup), verify_on_schedule(backup));
}

async fn enforce_retention(backup: &Backup) {
    let retention = Duration::from_secs(backup.config.retention_seconds);
    let period = (retention / 10).clamp(Duration::from_secs(1), DELETION_PERIOD);
    let problems = &backup.metrics.problems;
    let destination = &backup.config.destination;
    let mut next_survey = Instant::now();
    loop {
        backup.owns_backup().await;
        let round = async {
            let bucket = Bucket::open(&Location::of_backup(&backup.config))?;
            // Defer the error, so that a store that rejects deletions still gets surveyed.
            let problem = delete_old_objects(backup, &bucket).await;
            if Instant::now() >= next_survey {
                survey(backup, &bucket, Depth::Listing).await?;
                next_survey = Instant::now() + period * DELETIONS_PER_SURVEY;
            }
            Ok(problem?.or_else(|| Some(format!("is corrupt: {}", backup.corruption()?))))
        };
        let (problem, pause) = match catch_panic(round).await {
            Ok(problem) => (problem, period),
            Err(error) => {
                let problem = format!(
                    "has objects that cannot be checked or deleted: {}",
                    reason(&error)
                );
                (Some(problem), period.min(DELETION_RETRY))
            }
        };
        match problem {
            Some(problem) => problems.set(
                ProblemKind::BackupWindowBroken,
                format!("the backup at {destination} {problem}"),
            ),
            None => problems.clear(ProblemKind::BackupWindowBroken),
        }
        if timeout(pause, backup.has_new_gaps.notified()).await.is_ok() {
            next_survey = Instant::now();
        }
    }
}

/// Publishes the backup's gaps, and triggers a re-upload of the log if the latest recovery point is corrupt.
async fn survey(backup: &Backup, bucket: &Bucket, depth: Depth) -> anyhow::Result<Survey> {
    let survey = Survey::of(bucket, depth).await?;
    if let Some(corruption) = &survey.corrupt_end {
        backup.set_corrupt(survey.last_number, &anyhow!("{corruption}"));
    }
    backup.set_surveyed(&survey);
    Ok(survey)
}

/// Deletes the manifests before the window's base, and the parts that only they list. Returns the window's health
/// issue, if any.
async fn delete_old_objects(backup: &Backup, bucket: &Bucket) -> anyhow::Result<Option<String>> {
    let catalog = Catalog::read(bucket).await?;
    match find_missing_objects(bucket, catalog.last()).await {
        Err(error) if error.is::<Corrupt>() => backup.set_corrupt(catalog.last(), &error),
        found => found?,
    }
    let retention = backup.config.retention_seconds * 1_000;
    let window = Window::find(bucket, &catalog, wall_clock_ms(), retention).await?;
    // Since our last manifest, the destination may have been emptied and taken over by another cluster.
    if window.cluster != backup.cluster {
        return Ok(window.problem);
    }
    let Some(base) = window.base else {
        return Ok(window.problem);
    };
    backup.set_oldest_kept(base.end.time);
    // Marker, then manifests oldest first, then parts: an interruption never leaves a hole or a manifest without its
    // parts.
    if base.number != catalog.window_start {
        bucket.put_window_start(base.number).await?;
    }
    for number in catalog
        .listed
        .iter()
        .take_while(|number| **number < base.number)
    {
        bucket.delete(MANIFESTS, &[numbered(*number)]).await?;
    }
    let bytes = delete_parts(bucket, &base).await?;
    let size = &backup.metrics.backup.bytes;
    size.set(bytes.saturating_add(catalog.bytes) as i64);
    Ok(window.problem)
}

/// Fails with [`Corrupt`] if an object needed for the end of manifest `number` is missing. Downloads only parts of the
/// wrong size.
pub(crate) async fn find_missing_objects(bucket: &Bucket, number: u64) -> anyhow::Result<()> {
    let contents = RestorePlan::at_end(bucket, number).await?.contents;
    let mut missing: BTreeMap<&str, &Part> = contents
        .parts()
        .map(|part| (part.object.as_str(), part))
        .collect();
    let mut listed = bucket.list(PARTS);
    while let Some(object) = listed.try_next().await? {
        if let Some(part) = missing.remove(object.name.as_str())
            && !part.fits_object(object.bytes)
        {
            bucket.part(part).await?;
        }
    }
    match missing.keys().next() {
        Some(name) => Err(Corrupt(format!("the object {PARTS}/{name} is missing")).into()),
        None => Ok(()),
    }
}

impl Window {
    /// Finds the window for a retention period. `now` and `retention` are in milliseconds.
    async fn find(
        bucket: &Bucket,
        catalog: &Catalog,
        now: u64,
        retention: u64,
    ) -> anyhow::Result<Self> {
        let last = bucket.manifest(catalog.last()).await?;
        let stored = bucket
            .manifest_time(last.number)
            .await?
            .context("the last manifest was deleted")?;
        // Cap by the store's clock. Otherwise a leader whose clock is ahead would delete the whole window.
        let start = now.min(stored).saturating_sub(retention);
        let base = catalog.base_for(start).await;
        let mut missing = catalog.missing();
        if base
            .as_ref()
            .is_ok_and(|base| base.number > catalog.window_start)
        {
            missing.get_or_insert(catalog.window_start);
        }
        if let Some(number) = missing
            && !base.as_ref().is_ok_and(|base| base.end.time <= start)
        {
            let problem = format!(
                "is missing manifest {number}, so some earlier recovery points cannot be restored. Recover the object \
                 from a replica or an older version. The broker deletes nothing until you do, or until those \
                 recovery points expire"
            );
            return Ok(Self {
                cluster: last.cluster,
                base: None,
                problem: Some(problem),
            });
        }
        let problem = (last.end.time > stored + CLOCK_SKEW_MS).then(|| {
            "has recovery points in the future, so a point-in-time restore cannot find recent ones. Correct the \
             clocks of the nodes and the store. If that doesn't help, choose an empty destination"
                .to_owned()
        });
        Ok(Self {
            cluster: last.cluster,
            base: Some(base?),
            problem,
        })
    }
}

/// Deletes the parts uploaded up to `base` that it doesn't list, which no later manifest can list either. Returns the
/// total size of the remaining parts in bytes.
async fn delete_parts(bucket: &Bucket, base: &Manifest) -> anyhow::Result<u64> {
    let parts = base.contents.iter().flat_map(Contents::parts);
    let needed: BTreeSet<&str> = parts.map(|part| part.object.as_str()).collect();
    let mut obsolete = Vec::new();
    let mut bytes = 0;
    let mut listed = bucket.list(PARTS);
    while let Some(part) = listed.try_next().await? {
        if part.number > base.number || needed.contains(part.name.as_str()) {
            bytes = part.bytes.saturating_add(bytes);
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
    let mut retry = VERIFICATION_RETRY_MIN;
    loop {
        backup.owns_backup().await;
        match catch_panic(verify_if_due(backup, period)).await {
            Ok(rest) => {
                problems.clear(ProblemKind::BackupUnverified);
                retry = VERIFICATION_RETRY_MIN;
                sleep(rest).await;
            }
            Err(error) => {
                let destination = &backup.config.destination;
                let reason = reason(&error);
                let message = format!(
                    "the verification of the backup at {destination} failed: {reason}. The broker replaces corrupt \
                     objects automatically. If records are corrupt, check its volume with `warren doctor`, then run \
                     `warren backup full-backup`"
                );
                problems.set(ProblemKind::BackupUnverified, message);
                let next_period = Instant::now() + period;
                sleep(period.min(retry)).await;
                // Downloading again would only find the same corrupt records.
                while backup.has_corrupt_records() && Instant::now() < next_period {
                    sleep(VERIFICATION_RETRY_MIN).await;
                }
                retry = VERIFICATION_RETRY_MAX.min(2 * retry);
            }
        }
    }
}

/// Verifies the backup if that is due, and returns the time until the next verification. The schedule is kept in the
/// bucket so that it survives leader changes.
async fn verify_if_due(backup: &Backup, period: Duration) -> anyhow::Result<Duration> {
    let bucket = Bucket::open(&Location::of_backup(&backup.config))?;
    // There is normally just one marker, since each verification deletes the ones that it listed.
    let listed = bucket.list(VERIFIED).take(DELETED_AT_ONCE);
    let earlier: Vec<_> = listed.try_collect().await?;
    // Ignore a marker from the future, so that a wrong clock can't suspend verification.
    if let Some(last) = earlier.iter().map(|object| object.number).max()
        && let Some(age) = wall_clock_ms().checked_sub(last)
    {
        backup.set_verified(last);
        if let Some(rest) = period.checked_sub(Duration::from_millis(age)) {
            return Ok(rest);
        }
    }
    let survey = survey(backup, &bucket, Depth::Download).await?;
    mark_corrupt_parts(&bucket, &survey.corrupt_parts).await?;
    backup.has_new_gaps.notify_one();
    // Intact objects can still contain records that were corrupt on the leader's disk.
    let bytes = inspect_latest(&bucket).await?;
    match survey.corruption() {
        Some(corruption) => warn!(
            bytes,
            corruption,
            "the latest recovery point of the backup is intact, but earlier ones are corrupt"
        ),
        None => info!(bytes, "backup verified"),
    }
    let now = wall_clock_ms();
    bucket.put(VERIFIED, &numbered(now), Vec::new()).await?;
    backup.set_verified(now);
    let names: Vec<_> = earlier.into_iter().map(|object| object.name).collect();
    if let Err(error) = bucket.delete(VERIFIED, &names).await {
        warn!(
            reason = reason(&error),
            "cannot delete old verification markers from the backup"
        );
    }
    Ok(period)
}

/// Replaces the markers for corrupt parts, so that later leaders and `backup list` find them without downloading
/// everything.
async fn mark_corrupt_parts(bucket: &Bucket, parts: &BTreeSet<String>) -> anyhow::Result<()> {
    for name in parts {
        bucket.put(CORRUPT, name, Vec::new()).await?;
    }
    let marks = bucket.list(CORRUPT).map_ok(|mark| mark.name);
    let outdated: Vec<String> = marks
        .try_filter(|name| std::future::ready(!parts.contains(name)))
        .take(DELETED_AT_ONCE)
        .try_collect()
        .await?;
    bucket.delete(CORRUPT, &outdated).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{backup, empty_bucket};
    use crate::manifest::tests::manifest;

    const DAY: u64 = 86_400_000;

    /// Returns the number of the window's base, and its problem.
    async fn window(bucket: &Bucket, now: u64, retention: u64) -> (Option<u64>, String) {
        let catalog = Catalog::read(bucket).await.unwrap();
        let window = Window::find(bucket, &catalog, now, retention)
            .await
            .unwrap();
        let base = window.base.map(|base| base.number);
        (base, window.problem.unwrap_or_default())
    }

    async fn add_base(bucket: &Bucket, number: u64, time: u64) {
        let mut base = manifest(number, number, &[number]);
        base.end.time = time;
        bucket.create_manifest(&base).await.unwrap();
    }

    #[tokio::test]
    async fn missing_manifest_stops_deletions_until_earlier_recovery_points_expire() {
        let (_directory, bucket) = backup().await;
        assert_eq!(window(&bucket, 100, 80).await, (Some(1), String::new()));
        bucket.delete(MANIFESTS, &[numbered(3)]).await.unwrap();
        let (base, problem) = window(&bucket, 100, 80).await;
        assert_eq!(base, None);
        assert!(problem.contains("is missing manifest 3"), "{problem}");
        assert_eq!(window(&bucket, 170, 80).await, (Some(5), String::new()));
    }

    #[tokio::test]
    async fn oldest_manifest_is_missed_until_its_recovery_points_expire() {
        let (_directory, bucket) = backup().await;
        bucket.delete(MANIFESTS, &[numbered(1)]).await.unwrap();
        let (base, problem) = window(&bucket, 100, 80).await;
        assert_eq!(base, None);
        assert!(problem.contains("is missing manifest 1"), "{problem}");
        assert_eq!(window(&bucket, 110, 80).await, (Some(3), String::new()));
        // Extending the retention period must not report already expired manifests as missing.
        bucket.put_window_start(3).await.unwrap();
        assert_eq!(window(&bucket, 110, 100).await, (Some(3), String::new()));
    }

    #[tokio::test]
    async fn clock_that_is_ahead_does_not_move_the_window() {
        let (_directory, bucket) = empty_bucket();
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
