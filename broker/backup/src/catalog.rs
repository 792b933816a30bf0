//! Finds the manifests and parts needed to restore a point in time.

use std::ops::RangeInclusive;

use anyhow::{Context, bail, ensure};
use futures::TryStreamExt;
use warren_platform::wall_clock::rfc3339;

use crate::bucket::{Bucket, MANIFESTS};
use crate::manifest::{Contents, Corrupt, MANIFESTS_PER_BASE, Manifest, RecoveryPoint};

const NO_BACKUP: &str =
    "there is no backup at this URL. Use the destination of the broker that writes the backup";

/// Reasons for a gap before a manifest.
pub(crate) const FOLLOWS_GAP: &str = "the broker could not upload its message log in time, replaced corrupt objects, or was restored";
pub(crate) const FOLLOWS_RESTART: &str = "the broker restarted or its leader changed";

/// A listing of a backup's manifests.
#[derive(Debug)]
pub(crate) struct Catalog {
    bucket: Bucket,
    /// The newest run of consecutive manifest numbers.
    numbers: RangeInclusive<u64>,
    /// All listed manifest numbers, in ascending order.
    pub(crate) listed: Vec<u64>,
    /// The oldest manifest number. It lies before `numbers` if a manifest is missing.
    pub(crate) oldest: u64,
    /// See [`Bucket::window_start`].
    pub(crate) window_start: u64,
    /// Total size of the manifests in bytes.
    pub(crate) bytes: u64,
}

/// A recovery point and the files needed to restore it.
#[derive(Debug, Clone)]
pub(crate) struct RestorePlan {
    /// The manifest that contains the recovery point.
    pub(crate) manifest: Manifest,
    pub(crate) recovery_point: RecoveryPoint,
    pub(crate) contents: Contents,
    /// See [`apply`].
    pub(crate) contents_bytes: u64,
}

/// Returns the newest manifest number, if any. Uses an exponential search instead of a full listing, because the
/// default retention allows up to 242,000 manifests.
pub(crate) async fn last_number(bucket: &Bucket) -> anyhow::Result<Option<u64>> {
    let Some(any) = bucket.list(MANIFESTS).try_next().await? else {
        return Ok(None);
    };
    let mut last = any.number;
    let mut step = 1_u64;
    while bucket.has_manifest(last.saturating_add(step)).await? {
        last = last.saturating_add(step);
        step = step.saturating_mul(2);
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

/// Returns the newest intact manifest up to `number`, which identifies the backup's owner.
pub(crate) async fn last_intact(bucket: &Bucket, number: u64) -> anyhow::Result<Manifest> {
    for earlier in (1..=number).rev().take(MANIFESTS_PER_BASE as usize) {
        if let Some(manifest) = bucket.intact_manifest(earlier).await? {
            return Ok(manifest);
        }
    }
    bail!(
        "the newest manifests are corrupt, so the owner of this backup is unknown. Choose an empty destination"
    )
}

impl Catalog {
    /// Lists the manifests. Returns `None` if there are none.
    async fn find(bucket: &Bucket) -> anyhow::Result<Option<Self>> {
        let mut numbers = Vec::new();
        let mut bytes = 0_u64;
        let mut listed = bucket.list(MANIFESTS);
        while let Some(manifest) = listed.try_next().await? {
            // At this limit, the numbers take four times the memory budget of one manifest.
            let limit = bucket.manifest_bytes / 2;
            ensure!(
                (numbers.len() as u64) < limit,
                "the directory {MANIFESTS} has more than {limit} objects. Increase the memory limit, or delete the \
                 objects that Warren did not write"
            );
            numbers.push(manifest.number);
            bytes = manifest.bytes.saturating_add(bytes);
        }
        numbers.sort_unstable();
        let (Some(&oldest), Some(&last)) = (numbers.first(), numbers.last()) else {
            return Ok(None);
        };
        let mut first = last;
        for &number in numbers.iter().rev() {
            // A listing can miss a manifest that is written concurrently.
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
            listed: numbers,
            oldest,
            // Retention updates this before deleting manifests, so read it after the listing.
            window_start: bucket.window_start().await?,
            bytes,
        }))
    }

    /// Lists the manifests, failing if there are none.
    pub(crate) async fn read(bucket: &Bucket) -> anyhow::Result<Self> {
        Self::find(bucket).await?.context(NO_BACKUP)
    }

    /// Returns whether retention has deleted manifests since the listing, which would explain a missing one.
    pub(crate) async fn is_outdated(&self) -> anyhow::Result<bool> {
        Ok(!self.bucket.has_manifest(self.oldest).await?)
    }

    pub(crate) fn last(&self) -> u64 {
        *self.numbers.end()
    }

    /// Returns the newest manifest number that is missing from the middle of the sequence.
    pub(crate) fn missing(&self) -> Option<u64> {
        let first = *self.numbers.start();
        (self.oldest != first).then(|| first - 1)
    }

    /// Returns the oldest base that can be restored.
    pub(crate) async fn first_base(&self) -> anyhow::Result<Manifest> {
        let mut first = *self.numbers.start();
        loop {
            let found = self.bucket.intact_manifest(first).await?;
            if let Some(base) = found.filter(|manifest| manifest.base == first) {
                return Ok(base);
            }
            let number = self.search(|manifest| manifest.base > first).await?;
            ensure!(
                number <= self.last(),
                "the base of manifest {first} is missing or corrupt, and there is no later one"
            );
            first = self.bucket.manifest(number).await?.base;
        }
    }

    /// Returns the oldest base needed to restore any time after `time`.
    pub(crate) async fn base_for(&self, time: u64) -> anyhow::Result<Manifest> {
        let first = self.first_base().await?;
        if first.end.time >= time {
            return Ok(first);
        }
        let later = self.search(|manifest| manifest.end.time > time).await?;
        let base = match self.bucket.intact_manifest(later - 1).await? {
            Some(before) => self.bucket.intact_manifest(before.base).await?,
            None => None,
        };
        // With corruption, keep everything until the retention window starts at a later base.
        Ok(base.unwrap_or(first))
    }

    /// Returns the last recovery point at or before `time`. Fails unless the backup proves that nothing changed in
    /// between.
    async fn restore_plan(&self, time: u64) -> anyhow::Result<RestorePlan> {
        let before = self.last_intact_until(time).await?;
        let Some(before) = before.filter(|before| before.base >= self.oldest) else {
            bail!(
                "{} is before the earliest recovery point of the backup. Choose {} or a later time",
                rfc3339(time),
                rfc3339(self.first_base().await?.end.time)
            );
        };
        let mut plan = RestorePlan::at_end(&self.bucket, before.number).await?;
        loop {
            let number = plan.manifest.number + 1;
            let nearest = rfc3339(plan.recovery_point.time);
            match self.bucket.intact_manifest(number).await? {
                // This manifest was written after the listing.
                Some(next) if next.end.time <= time => plan.advance(&self.bucket, next)?,
                _ if plan.recovery_point.time == time => return Ok(plan),
                Some(next) => return plan.advance_until(next, time).map(|()| plan),
                None if number > self.last() => bail!(
                    "{} is after the latest recovery point of the backup, so later changes may be missing. Choose {nearest}",
                    rfc3339(time)
                ),
                None => bail!(Corrupt(format!(
                    "manifest {number} is missing or corrupt, so the changes after {nearest} are unknown. Choose that time"
                ))),
            }
        }
    }

    /// Returns the last intact manifest that ends at or before `time`.
    pub(crate) async fn last_intact_until(&self, time: u64) -> anyhow::Result<Option<Manifest>> {
        let mut candidates = &self.listed[..];
        let mut found = None;
        while !candidates.is_empty() {
            let (earlier, mut later) = candidates.split_at(candidates.len() / 2);
            let mut middle = None;
            while middle.is_none()
                && let Some(number) = later.split_off_first()
            {
                middle = self.bucket.intact_manifest(*number).await?;
            }
            candidates = earlier;
            if let Some(manifest) = middle.filter(|manifest| manifest.end.time <= time) {
                candidates = later;
                found = Some(manifest);
            }
        }
        Ok(found)
    }

    /// Binary-searches for the first intact manifest that satisfies `is_late`. Returns one past the last number if none
    /// does.
    async fn search(&self, is_late: impl Fn(&Manifest) -> bool) -> anyhow::Result<u64> {
        let mut low = *self.numbers.start();
        let mut high = self.last().saturating_add(1);
        let mut found = high;
        while low < high {
            let middle = low + (high - low) / 2;
            let mut numbers = middle..high;
            let mut intact = None;
            while intact.is_none()
                && let Some(number) = numbers.next()
            {
                intact = self.bucket.intact_manifest(number).await?;
            }
            match intact {
                Some(manifest) if is_late(&manifest) => (high, found) = (middle, manifest.number),
                Some(manifest) => low = manifest.number + 1,
                None => high = middle,
            }
        }
        Ok(found)
    }
}

impl RestorePlan {
    /// Plans a restore of the last recovery point at or before `time`, or of the latest one.
    pub(crate) async fn find(bucket: &Bucket, time: Option<u64>) -> anyhow::Result<Self> {
        let Some(time) = time else {
            return Self::latest(bucket).await;
        };
        loop {
            let catalog = Catalog::read(bucket).await?;
            let plan = catalog.restore_plan(time).await;
            if plan.is_ok() || !catalog.is_outdated().await? {
                return plan;
            }
        }
    }

    async fn latest(bucket: &Bucket) -> anyhow::Result<Self> {
        loop {
            let last = last_number(bucket).await?.context(NO_BACKUP)?;
            let plan = Self::at_end(bucket, last).await;
            // Retention can delete these manifests only once a later base exists, so retry only if the backup has
            // grown.
            if plan.is_ok() || last_number(bucket).await? == Some(last) {
                return plan;
            }
        }
    }

    /// Plans a restore to the end of manifest `number`.
    pub(crate) async fn at_end(bucket: &Bucket, number: u64) -> anyhow::Result<Self> {
        let manifest = bucket.manifest(number).await?;
        if manifest.base == number {
            return Self::at_base(bucket, manifest);
        }
        let missing = |number| Corrupt(format!("manifest {number} is missing or corrupt"));
        let base = bucket.intact_manifest(manifest.base).await?;
        let mut plan = Self::at_base(bucket, base.with_context(|| missing(manifest.base))?)?;
        let mut chain = bucket.intact_manifests(manifest.base + 1..number);
        while let Some((number, next)) = chain.try_next().await? {
            plan.advance(bucket, next.with_context(|| missing(number))?)?;
        }
        plan.advance(bucket, manifest)?;
        Ok(plan)
    }

    /// Plans a restore to the end of a base.
    pub(crate) fn at_base(bucket: &Bucket, manifest: Manifest) -> anyhow::Result<Self> {
        let mut contents = Contents::default();
        let mut contents_bytes = 0;
        apply(bucket, &manifest, &mut contents, &mut contents_bytes)?;
        Ok(Self {
            recovery_point: manifest.end,
            manifest,
            contents,
            contents_bytes,
        })
    }

    /// Advances to the end of a later manifest. Records in any skipped manifests are left out.
    pub(crate) fn advance(&mut self, bucket: &Bucket, next: Manifest) -> anyhow::Result<()> {
        if next.number == self.manifest.number + 1 {
            next.check_start(&self.recovery_point)?;
        }
        apply(bucket, &next, &mut self.contents, &mut self.contents_bytes)?;
        self.recovery_point = next.end;
        self.manifest = next;
        Ok(())
    }

    /// Advances into the next manifest, to its last recovery point at or before `time`.
    fn advance_until(&mut self, next: Manifest, time: u64) -> anyhow::Result<()> {
        next.check_start(&self.recovery_point)?;
        let mut recovery_points = next.earlier.iter().copied();
        if let Some(recovery_point) =
            recovery_points.rfind(|recovery_point| recovery_point.time <= time)
        {
            self.contents.append(&next.appended);
            self.contents.cut(&recovery_point);
            self.recovery_point = recovery_point;
            self.manifest = next;
            return Ok(());
        }
        let cause = if next.follows_gap {
            FOLLOWS_GAP
        } else {
            FOLLOWS_RESTART
        };
        ensure!(
            !next.follows_gap && !next.follows_restart,
            "the backup has no recovery points between {} and {}, because {cause}. Choose one of these two times",
            rfc3339(self.recovery_point.time),
            rfc3339(next.earlier.first().unwrap_or(&next.end).time)
        );
        Ok(())
    }
}

/// Applies the next manifest to `contents`, and updates the memory estimate in `bytes`.
///
/// # Errors
/// The manifests since the last base list more parts than would fit in two manifests of the maximum size.
fn apply(
    bucket: &Bucket,
    next: &Manifest,
    contents: &mut Contents,
    bytes: &mut u64,
) -> anyhow::Result<()> {
    let kept = if next.contents.is_some() { 0 } else { *bytes };
    let total = kept + next.contents_bytes();
    ensure!(
        total <= 2 * bucket.manifest_bytes,
        "manifests {} to {} list too many parts for this process's memory. If Warren wrote them, increase the memory limit",
        next.base,
        next.number
    );
    contents.apply(next);
    *bytes = total;
    Ok(())
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::bucket::numbered;
    use crate::location::Location;
    use crate::manifest::tests::manifest;
    use crate::manifest::{Part, StoredFile};

    pub(crate) fn empty_bucket() -> (tempfile::TempDir, Bucket) {
        let directory = tempfile::tempdir().unwrap();
        let location = Location {
            url: format!("file://{}", directory.path().display()),
            credentials: None,
        };
        (directory, Bucket::open(&location).unwrap())
    }

    /// Returns a backup with the bases 1, 3 and 5, and a gap before the last one.
    pub(crate) async fn backup() -> (tempfile::TempDir, Bucket) {
        let (directory, bucket) = empty_bucket();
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
        (directory, bucket)
    }

    async fn restored(catalog: &Catalog, time: u64) -> Result<u64, String> {
        let plan = catalog.restore_plan(time).await;
        plan.map(|plan| plan.recovery_point.time)
            .map_err(|error| error.to_string())
    }

    #[tokio::test]
    async fn restore_uses_the_last_recovery_point_up_to_its_time() {
        let (_directory, bucket) = backup().await;
        let catalog = Catalog::read(&bucket).await.unwrap();
        let recovery_points = [10, 12, 16, 20, 25, 30, 40, 90];
        for time in (10..=40).chain([90]) {
            let expected = recovery_points
                .iter()
                .rfind(|recovery_point| **recovery_point <= time)
                .unwrap();
            assert_eq!(restored(&catalog, time).await, Ok(*expected));
        }
        let too_early = restored(&catalog, 9).await.unwrap_err();
        assert!(too_early.contains("00.010Z or a later time"), "{too_early}");
        let in_gap = restored(&catalog, 41).await.unwrap_err();
        assert!(in_gap.contains("no recovery points between"), "{in_gap}");
        let too_late = restored(&catalog, 91).await.unwrap_err();
        assert!(
            too_late.contains("Choose 1970-01-01T00:00:00.090Z"),
            "{too_late}"
        );
    }

    #[tokio::test]
    async fn times_before_the_first_recovery_point_of_a_restart_are_refused() {
        let (_directory, bucket) = backup().await;
        let restarted = Manifest {
            follows_restart: true,
            ..manifest(6, 5, &[95, 99])
        };
        bucket.create_manifest(&restarted).await.unwrap();
        let catalog = Catalog::read(&bucket).await.unwrap();
        let error = restored(&catalog, 94).await.unwrap_err();
        assert!(
            error.contains("00.090Z and 1970-01-01T00:00:00.095Z"),
            "{error}"
        );
        assert_eq!(restored(&catalog, 90).await, Ok(90));
        assert_eq!(restored(&catalog, 96).await, Ok(95));
    }

    #[tokio::test]
    async fn lost_or_corrupt_manifests_cost_only_the_recovery_points_that_need_them() {
        // Each recovery point with the manifests that it needs.
        let recovery_points: [(u64, &[u64]); 8] = [
            (10, &[1]),
            (12, &[1, 2]),
            (16, &[1, 2]),
            (20, &[1, 2]),
            (25, &[1, 2, 3]),
            (30, &[3]),
            (40, &[3, 4]),
            (90, &[5]),
        ];
        for faults in 0..3_u64.pow(5) {
            let (directory, bucket) = backup().await;
            let fault = |number: u64| faults / 3_u64.pow(number as u32 - 1) % 3;
            for number in 1..=5 {
                let path = directory.path().join(MANIFESTS).join(numbered(number));
                match fault(number) {
                    1 => std::fs::remove_file(path).unwrap(),
                    2 => std::fs::write(path, "corrupt").unwrap(),
                    _ => {}
                }
            }
            for (time, needed) in recovery_points {
                let plan = RestorePlan::find(&bucket, Some(time)).await;
                let is_intact = needed.iter().all(|number| fault(*number) == 0);
                let restored = plan.ok().map(|plan| plan.recovery_point.time);
                assert_eq!(restored, is_intact.then_some(time), "{faults}");
            }
        }
    }

    #[tokio::test]
    async fn window_keeps_the_newest_base_before_its_start() {
        let (_directory, bucket) = backup().await;
        let catalog = Catalog::read(&bucket).await.unwrap();
        for (time, base) in [(0, 1), (10, 1), (29, 1), (30, 3), (89, 3), (1_000, 5)] {
            assert_eq!(catalog.base_for(time).await.unwrap().number, base, "{time}");
        }
    }

    #[tokio::test]
    async fn window_begins_with_the_first_base_after_a_missing_manifest() {
        let (_directory, bucket) = backup().await;
        bucket.delete(MANIFESTS, &[numbered(3)]).await.unwrap();
        let catalog = Catalog::read(&bucket).await.unwrap();
        assert_eq!(catalog.missing(), Some(3));
        assert_eq!(catalog.first_base().await.unwrap().number, 5);
    }

    #[tokio::test]
    async fn window_begins_after_a_corrupt_oldest_base() {
        let (directory, bucket) = backup().await;
        std::fs::write(directory.path().join(MANIFESTS).join(numbered(1)), "").unwrap();
        let catalog = Catalog::read(&bucket).await.unwrap();
        assert_eq!(catalog.first_base().await.unwrap().number, 3);
        assert_eq!(catalog.base_for(1_000).await.unwrap().number, 5);
    }

    #[tokio::test]
    async fn manifest_after_the_listing_counts_for_a_restore() {
        let (_directory, bucket) = backup().await;
        let catalog = Catalog::read(&bucket).await.unwrap();
        bucket
            .create_manifest(&manifest(6, 5, &[95, 99]))
            .await
            .unwrap();
        assert_eq!(restored(&catalog, 99).await, Ok(99));
        assert!(restored(&catalog, 100).await.is_err());
    }

    #[tokio::test]
    async fn last_manifest_is_found_with_any_holes() {
        let (directory, bucket) = empty_bucket();
        let manifests = directory.path().join(MANIFESTS);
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

    #[tokio::test]
    async fn parts_of_many_manifests_are_limited_together() {
        let (_directory, mut bucket) = empty_bucket();
        bucket.manifest_bytes = 16 << 10;
        let part = Part {
            object: "x".to_owned(),
            offset: 0,
            len: 0,
            crc32c: 0,
            lz4: false,
            lz4_len: None,
            has_corrupt_records: false,
        };
        for number in 1..=6 {
            let mut next = manifest(number, 1, &[number]);
            let parts = vec![part.clone(); 150];
            next.appended.insert(1, StoredFile { len: 0, parts });
            bucket.create_manifest(&next).await.unwrap();
        }
        assert!(RestorePlan::at_end(&bucket, 3).await.is_ok());
        let error = RestorePlan::at_end(&bucket, 6).await.unwrap_err();
        assert!(error.to_string().contains("too many parts"), "{error}");
    }
}
