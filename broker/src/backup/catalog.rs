//! Finds the manifests and parts for a moment.

use std::ops::RangeInclusive;

use anyhow::{Context, bail, ensure};
use futures::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::Location;
use super::bucket::{Bucket, MANIFESTS, PARTS};
use super::manifest::{Contents, Manifest, Moment};
use crate::clock::rfc3339;

/// Number of manifests that are downloaded at once.
const DOWNLOADS: usize = 16;

const NO_BACKUP: &str =
    "there is no backup at this URL. Use the destination of the broker that writes the backup";

/// The manifests of a backup at one time.
#[derive(Debug)]
pub(super) struct Catalog {
    bucket: Bucket,
    /// The last manifests without a hole.
    numbers: RangeInclusive<u64>,
    /// The number of the oldest manifest. It is lower than all `numbers` if one is missing.
    pub(super) oldest: u64,
    /// Length of all manifests in bytes.
    pub(super) bytes: u64,
}

/// A moment with all files that it needs.
#[derive(Debug, Clone)]
pub(super) struct RestorePoint {
    /// The manifest with the moment.
    pub(super) manifest: Manifest,
    pub(super) moment: Moment,
    pub(super) contents: Contents,
}

/// The moments that a backup can restore.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// Id of the cluster that writes the backup.
    pub cluster: String,
    /// The release of Warren that wrote the last manifest.
    pub release: String,
    /// The earliest moment, in RFC 3339.
    pub earliest: String,
    /// The latest moment, in RFC 3339.
    pub latest: String,
    /// Length of all objects in bytes.
    pub bytes: u64,
    /// The token for a standby, if the cluster is demoted.
    pub demotion_token: Option<String>,
}

/// Returns the moments that a backup can restore.
///
/// # Errors
/// There is no backup, or it cannot be read.
pub async fn list(location: &Location) -> anyhow::Result<Summary> {
    let bucket = Bucket::open(location)?;
    let (catalog, first) = loop {
        let catalog = Catalog::read(&bucket).await?;
        let first = catalog.first_base().await;
        if first.is_ok() || !catalog.is_outdated().await? {
            break (catalog, first?);
        }
    };
    let last = bucket.manifest(catalog.last()).await?;
    let parts = bucket.list(PARTS);
    let bytes = parts.try_fold(catalog.bytes, async |sum, part| Ok(sum + part.bytes));
    Ok(Summary {
        earliest: rfc3339(first.end.time),
        latest: rfc3339(last.end.time),
        bytes: bytes.await?,
        demotion_token: last.token(),
        cluster: last.cluster,
        release: last.release,
    })
}

/// Returns the number of the last manifest, or `None` if there are none. Does not list all of them, because the default
/// window has up to 242,000.
pub(super) async fn last_number(bucket: &Bucket) -> anyhow::Result<Option<u64>> {
    let Some(any) = bucket.list(MANIFESTS).try_next().await? else {
        return Ok(None);
    };
    let (mut last, mut step) = (any.number, 1_u64);
    while bucket.has_manifest(last.saturating_add(step)).await? {
        (last, step) = (last.saturating_add(step), step.saturating_mul(2));
    }
    while step > 1 {
        step /= 2;
        if bucket.has_manifest(last.saturating_add(step)).await? {
            last = last.saturating_add(step);
        }
    }
    // The search may have ended at a hole.
    let mut later = bucket.list_manifests_after(last);
    while let Some(manifest) = later.try_next().await? {
        last = last.max(manifest.number);
    }
    Ok(Some(last))
}

impl Catalog {
    /// Lists the manifests. Returns `None` if there are none.
    async fn find(bucket: &Bucket) -> anyhow::Result<Option<Self>> {
        let (mut numbers, mut bytes) = (Vec::new(), 0);
        let mut listed = bucket.list(MANIFESTS);
        while let Some(manifest) = listed.try_next().await? {
            numbers.push(manifest.number);
            bytes += manifest.bytes;
        }
        numbers.sort_unstable();
        let (Some(&oldest), Some(&last)) = (numbers.first(), numbers.last()) else {
            return Ok(None);
        };
        let mut first = last;
        for number in numbers.into_iter().rev() {
            // A listing can skip a manifest that is written meanwhile.
            while number < first && (number == first - 1 || bucket.has_manifest(first - 1).await?) {
                first -= 1;
            }
            if number < first {
                break;
            }
        }
        Ok(Some(Self {
            bucket: bucket.clone(),
            numbers: first..=last,
            oldest,
            bytes,
        }))
    }

    /// Lists the manifests of a backup that has to exist.
    pub(super) async fn read(bucket: &Bucket) -> anyhow::Result<Self> {
        Self::find(bucket).await?.context(NO_BACKUP)
    }

    /// Returns whether the maintenance has deleted manifests since the listing. That explains a missing one.
    pub(super) async fn is_outdated(&self) -> anyhow::Result<bool> {
        Ok(!self.bucket.has_manifest(self.oldest).await?)
    }

    pub(super) fn last(&self) -> u64 {
        *self.numbers.end()
    }

    /// Returns the number of the last manifest that is missing between others.
    pub(super) fn missing(&self) -> Option<u64> {
        let first = *self.numbers.start();
        (self.oldest != first).then(|| first - 1)
    }

    /// Checks that no manifest is missing between others, and that this release can read the oldest one.
    pub(super) async fn check(&self) -> anyhow::Result<()> {
        if let Some(number) = self.missing() {
            bail!("manifest {number} is missing, so earlier moments cannot be restored");
        }
        self.first_base().await.map(drop)
    }

    /// Returns the base with the earliest moment that can be restored.
    pub(super) async fn first_base(&self) -> anyhow::Result<Manifest> {
        let first = *self.numbers.start();
        let oldest = self.bucket.manifest(first).await?;
        if oldest.base == first {
            return Ok(oldest);
        }
        let number = self.search(|manifest| manifest.base >= first).await?;
        ensure!(number <= self.last(), "manifest {} is missing", first - 1);
        self.bucket.manifest(number).await
    }

    /// Returns the oldest base that restores after `time` need.
    pub(super) async fn base_for(&self, time: u64) -> anyhow::Result<Manifest> {
        let first = self.first_base().await?;
        if first.end.time >= time {
            return Ok(first);
        }
        let later = self.search(|manifest| manifest.end.time > time).await?;
        let before = self.bucket.manifest(later - 1).await?;
        self.bucket.manifest(before.base).await
    }

    /// Returns the last moment up to `time`.
    async fn restore_point(&self, time: u64) -> anyhow::Result<RestorePoint> {
        let earliest = self.first_base().await?.end.time;
        ensure!(
            earliest <= time,
            "{} is before the earliest moment of the backup. Choose {} or a later time",
            rfc3339(time),
            rfc3339(earliest)
        );
        let later = self.search(|manifest| manifest.end.time > time).await?;
        let mut point = RestorePoint::at_end(&self.bucket, later - 1).await?;
        if later <= self.last() && point.moment.time < time {
            point.advance_until(self.bucket.manifest(later).await?, time)?;
        }
        Ok(point)
    }

    /// Returns the number of the first manifest that `is_late` accepts, or the number after the last one.
    async fn search(&self, is_late: impl Fn(&Manifest) -> bool) -> anyhow::Result<u64> {
        let (mut low, mut high) = (*self.numbers.start(), self.last().saturating_add(1));
        while low < high {
            let middle = low + (high - low) / 2;
            if is_late(&self.bucket.manifest(middle).await?) {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }
}

impl RestorePoint {
    /// Returns the last moment up to `time`, or the latest one.
    pub(super) async fn find(bucket: &Bucket, time: Option<u64>) -> anyhow::Result<Self> {
        let Some(time) = time else {
            return Self::latest(bucket).await;
        };
        loop {
            let catalog = Catalog::read(bucket).await?;
            let point = catalog.restore_point(time).await;
            if point.is_ok() || !catalog.is_outdated().await? {
                return point;
            }
        }
    }

    async fn latest(bucket: &Bucket) -> anyhow::Result<Self> {
        loop {
            let last = last_number(bucket).await?.context(NO_BACKUP)?;
            let point = Self::at_end(bucket, last).await;
            // The maintenance can only delete these manifests after a later base.
            if point.is_ok() || last_number(bucket).await? == Some(last) {
                return point;
            }
        }
    }

    /// Returns the last moment of a manifest.
    pub(super) async fn at_end(bucket: &Bucket, number: u64) -> anyhow::Result<Self> {
        let manifest = bucket.manifest(number).await?;
        let mut contents = Contents::default();
        let earlier = stream::iter(manifest.base..number).map(|number| bucket.manifest(number));
        let mut earlier = earlier.buffered(DOWNLOADS);
        while let Some(earlier) = earlier.try_next().await? {
            contents.apply(&earlier);
        }
        contents.apply(&manifest);
        Ok(Self {
            moment: manifest.end,
            manifest,
            contents,
        })
    }

    /// Moves from the end of a manifest to the end of the next one.
    pub(super) fn advance(&mut self, next: Manifest) {
        self.contents.apply(&next);
        (self.moment, self.manifest) = (next.end, next);
    }

    /// Moves from the end of a manifest to the last moment up to `time` in the next one.
    fn advance_until(&mut self, next: Manifest, time: u64) -> anyhow::Result<()> {
        if next.follows_gap {
            bail!(
                "the backup has no moments between {} and {}, because the broker could not upload its log in time. \
                 Choose one of these two times",
                rfc3339(self.moment.time),
                rfc3339(next.end.time)
            );
        }
        let mut moments = next.earlier.iter().copied();
        if let Some(moment) = moments.rfind(|moment| moment.time <= time) {
            self.contents.append(&next.appended);
            self.contents.cut(&moment);
            (self.moment, self.manifest) = (moment, next);
        }
        Ok(())
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::backup::bucket::numbered;
    use crate::backup::manifest::tests::manifest;

    pub(in crate::backup) fn empty_bucket() -> (tempfile::TempDir, Bucket) {
        let folder = tempfile::tempdir().unwrap();
        let location = Location {
            url: format!("file://{}", folder.path().display()),
            credentials: None,
        };
        (folder, Bucket::open(&location).unwrap())
    }

    /// Returns a backup with the bases 1, 3 and 5, and a gap before the last one.
    pub(in crate::backup) async fn backup() -> (tempfile::TempDir, Bucket) {
        let (folder, bucket) = empty_bucket();
        let after_gap = Manifest {
            follows_gap: true,
            ..manifest(5, 5, &[90])
        };
        let manifests = [
            manifest(1, 1, &[10]),
            manifest(2, 1, &[12, 16, 20]),
            manifest(3, 3, &[25, 30]),
            manifest(4, 3, &[40]),
            after_gap,
        ];
        for manifest in &manifests {
            assert!(bucket.create_manifest(manifest).await.unwrap().is_some());
            assert!(bucket.create_manifest(manifest).await.unwrap().is_none());
        }
        (folder, bucket)
    }

    async fn restored(catalog: &Catalog, time: u64) -> Result<u64, String> {
        let point = catalog.restore_point(time).await;
        point
            .map(|point| point.moment.time)
            .map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn restore_uses_the_last_moment_up_to_its_time() {
        let (_folder, bucket) = backup().await;
        let catalog = Catalog::read(&bucket).await.unwrap();
        let moments = [10, 12, 16, 20, 25, 30, 40, 90];
        for time in (10..=40).chain([90, 1_000]) {
            let expected = moments.iter().rfind(|moment| **moment <= time).unwrap();
            assert_eq!(restored(&catalog, time).await, Ok(*expected));
        }
        let too_early = restored(&catalog, 9).await.unwrap_err();
        assert!(too_early.contains("00.010Z or a later time"), "{too_early}");
        let in_gap = restored(&catalog, 41).await.unwrap_err();
        assert!(in_gap.contains("no moments between"), "{in_gap}");
    }

    #[tokio::test]
    async fn window_keeps_the_newest_base_before_its_start() {
        let (_folder, bucket) = backup().await;
        let catalog = Catalog::read(&bucket).await.unwrap();
        for (time, base) in [(0, 1), (10, 1), (29, 1), (30, 3), (89, 3), (1_000, 5)] {
            assert_eq!(catalog.base_for(time).await.unwrap().number, base, "{time}");
        }
    }

    #[tokio::test]
    async fn window_begins_with_the_first_base_after_a_missing_manifest() {
        let (_folder, bucket) = backup().await;
        bucket.delete(MANIFESTS, &[numbered(3)]).await.unwrap();
        let catalog = Catalog::read(&bucket).await.unwrap();
        let error = catalog.check().await.unwrap_err().to_string();
        assert!(error.contains("manifest 3 is missing"), "{error}");
        assert_eq!(catalog.first_base().await.unwrap().number, 5);
    }

    #[tokio::test]
    async fn last_manifest_is_found_with_any_holes() {
        let (folder, bucket) = empty_bucket();
        let manifests = folder.path().join(MANIFESTS);
        for present in 0..512_u64 {
            std::fs::create_dir(&manifests).unwrap();
            let numbers = (1..=9).filter(|number| (present >> (number - 1)) & 1 == 1);
            for number in numbers.clone() {
                std::fs::write(manifests.join(numbered(number)), "").unwrap();
            }
            assert_eq!(last_number(&bucket).await.unwrap(), numbers.max());
            std::fs::remove_dir_all(&manifests).unwrap();
        }
    }
}
