//! Works out which periods a backup can restore, by reading all of its manifests.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::{Context, ensure};
use futures::TryStreamExt;
use serde::Serialize;
pub use warren_contract::backup::Gap;
use warren_platform::wall_clock::rfc3339;

use crate::bucket::{Bucket, CORRUPT, PARTS};
use crate::catalog::{Catalog, FOLLOWS_GAP, FOLLOWS_RESTART};
use crate::heartbeat::{Beat, Written};
use crate::location::Location;
use crate::manifest::{CORRUPT_RECORDS, Manifest, Part, RecoveryPoint};

/// Maximum number of gaps to report. Further gaps are merged into the last one.
const GAPS_MAX: usize = 10_000;

/// The reason for the gap before a manifest with [`Manifest::follows_loss`].
const FOLLOWS_LOSS: &str = "the broker dropped records that were corrupt on its disk. Later recovery points may be \
    missing messages that earlier ones have";

/// What a backup can restore, as printed by `warren backup list`.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// Id of the cluster that writes the backup.
    pub cluster: String,
    /// The release of Warren that wrote the last manifest.
    pub release: String,
    /// The earliest recovery point, in RFC 3339.
    pub earliest: Option<String>,
    /// The latest recovery point, in RFC 3339.
    pub latest: Option<String>,
    /// The time of the writer's last heartbeat, in RFC 3339.
    pub last_heartbeat: Option<String>,
    /// The time of the writer's last change according to that heartbeat, in RFC 3339. `None` if the backup includes the
    /// change.
    pub missing_until: Option<String>,
    /// Total size of all objects in bytes.
    pub bytes: u64,
    /// The promotion token for a standby, if the cluster is demoted.
    pub demotion_token: Option<String>,
    /// The periods that cannot be restored, oldest first.
    pub gaps: Vec<Gap>,
}

/// How thoroughly a survey checks the parts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Depth {
    /// Finds missing parts from a listing, and downloads only those that are marked corrupt or have the wrong size.
    Listing,
    /// Also downloads every part once to verify its checksum.
    Download,
}

/// The result of a survey.
#[derive(Debug)]
pub(crate) struct Survey {
    /// The first and last restorable times, in Unix milliseconds.
    pub(crate) period: Option<(u64, u64)>,
    pub(crate) gaps: Vec<Gap>,
    /// The corruption that prevents restoring the latest recovery point, if any.
    pub(crate) corrupt_end: Option<String>,
    /// The last intact manifest.
    pub(crate) last: Manifest,
    /// Number of the last listed manifest.
    pub(crate) last_number: u64,
    /// Names of the needed parts that fail their checksums.
    pub(crate) corrupt_parts: BTreeSet<String>,
    /// Total size of all objects in bytes.
    pub(crate) bytes: u64,
}

/// Summarizes what a backup can restore. This finds missing parts, but only [`verify`](crate::verify()) finds all
/// altered ones.
///
/// # Errors
/// There is no backup, or it cannot be read.
pub async fn list(location: &Location) -> anyhow::Result<Summary> {
    let bucket = Bucket::open(location)?;
    let beat = Beat::read(&bucket).await?;
    let survey = Survey::of(&bucket, Depth::Listing).await?;
    Ok(Summary {
        last_heartbeat: beat.map(|beat| rfc3339(beat.time)),
        missing_until: beat.and_then(|beat| beat.missing_until(&survey.last)),
        earliest: survey.period.map(|(first, _)| rfc3339(first)),
        latest: survey.period.map(|(_, last)| rfc3339(last)),
        bytes: survey.bytes,
        demotion_token: survey.last.token(),
        cluster: survey.last.cluster,
        release: survey.last.release,
        gaps: survey.gaps,
    })
}

impl Survey {
    pub(crate) async fn of(bucket: &Bucket, depth: Depth) -> anyhow::Result<Self> {
        let mut parts = Parts {
            bucket,
            depth,
            known: BTreeMap::new(),
            corrupt: BTreeSet::new(),
            bytes: 0,
        };
        loop {
            let written = Written::read(bucket).await?;
            let catalog = Catalog::read(bucket).await?;
            // Parts are written before their manifest, so listing them second covers every listed manifest.
            parts.list().await?;
            let mut walk = Walk::default();
            if catalog.oldest > catalog.window_start {
                walk.lose_manifest(catalog.window_start);
            }
            let mut manifests = bucket.intact_manifests(catalog.listed.clone().into_iter());
            while let Some((number, manifest)) = manifests.try_next().await? {
                walk.add(number, manifest, &mut parts).await?;
            }
            if let Some((written, last)) = written.zip(walk.previous.as_ref()) {
                if let Err(corrupt) = written.check_timeline(&last.end) {
                    walk.break_chain(corrupt.0);
                } else if written.is_after(&last.end) {
                    walk.lose_manifest(last.number + 1);
                }
            }
            let Timeline { period, gaps, .. } = walk.timeline.finish();
            // Objects that retention deleted during the survey look like corruption.
            if gaps.iter().any(|gap| gap.corrupt) && catalog.is_outdated().await? {
                continue;
            }
            return Ok(Self {
                period,
                gaps,
                corrupt_end: walk.fault,
                last: walk.previous.context("all manifests are corrupt")?,
                last_number: catalog.last(),
                corrupt_parts: parts.corrupt,
                bytes: catalog.bytes.saturating_add(parts.bytes),
            });
        }
    }

    /// Describes the first corrupt period and counts the rest.
    pub(crate) fn corruption(&self) -> Option<String> {
        let mut corrupt = self.gaps.iter().filter(|gap| gap.corrupt);
        let first = corrupt.next()?;
        Some(match corrupt.count() {
            0 => first.to_string(),
            more => format!("{first}; {more} later periods are also corrupt"),
        })
    }
}

/// The parts in a bucket, keyed by a hash of their names to save memory: a long retention period can hold millions.
struct Parts<'a> {
    bucket: &'a Bucket,
    depth: Depth,
    known: BTreeMap<u64, PartState>,
    /// Names of the corrupt parts that some manifest needs.
    corrupt: BTreeSet<String>,
    /// Total size of all parts in bytes.
    bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PartState {
    /// Assumed intact if this size in bytes matches the manifest.
    Listed(u32),
    NeedsDownload,
    Intact,
    Corrupt,
}

impl Parts<'_> {
    /// Lists the parts again, keeping the results of earlier downloads.
    async fn list(&mut self) -> anyhow::Result<()> {
        let earlier = std::mem::take(&mut self.known);
        self.bytes = 0;
        let mut listed = self.bucket.list(PARTS);
        while let Some(part) = listed.try_next().await? {
            // At this limit, the map takes about six times the memory budget of one manifest.
            let limit = self.bucket.manifest_bytes / 4;
            ensure!(
                (self.known.len() as u64) < limit,
                "the directory {PARTS} has more than {limit} objects. Increase the memory limit, or shorten the \
                 retention period"
            );
            let key = hash(&part.name);
            let state = match self.depth {
                Depth::Listing => PartState::Listed(part.bytes.try_into().unwrap_or(u32::MAX)),
                Depth::Download => earlier
                    .get(&key)
                    .copied()
                    .unwrap_or(PartState::NeedsDownload),
            };
            self.known.insert(key, state);
            self.bytes = self.bytes.saturating_add(part.bytes);
        }
        if self.depth == Depth::Listing {
            let mut marks = self.bucket.list(CORRUPT);
            while let Some(mark) = marks.try_next().await? {
                if let Some(state) = self.known.get_mut(&hash(&mark.name)) {
                    // Don't trust the marker: an administrator may have recovered the part since.
                    *state = PartState::NeedsDownload;
                }
            }
        }
        Ok(())
    }

    /// Returns why a restore can't use `part`, or `None` if it can.
    async fn fault(&mut self, part: &Part) -> anyhow::Result<Option<String>> {
        let name = &part.object;
        let Some(state) = self.known.get_mut(&hash(name)) else {
            return Ok(Some(format!("the object {PARTS}/{name} is missing")));
        };
        let needs_download = match *state {
            PartState::Listed(bytes) => !part.fits_object(bytes.into()),
            other => other == PartState::NeedsDownload,
        };
        if needs_download {
            let is_intact = self.bucket.has_intact_part(part).await?;
            *state = if is_intact {
                PartState::Intact
            } else {
                PartState::Corrupt
            };
        }
        if *state != PartState::Corrupt {
            return Ok(None);
        }
        if self.corrupt.len() < GAPS_MAX {
            self.corrupt.insert(name.clone());
        }
        Ok(Some(format!(
            "the object {PARTS}/{name} does not match its checksum"
        )))
    }
}

fn hash(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// A survey's state as it walks the manifests. Must agree with [`RestorePlan::find`](crate::catalog::RestorePlan::find)
/// on what is restorable.
#[derive(Default)]
struct Walk {
    timeline: Timeline,
    /// The last intact manifest, without its parts.
    previous: Option<Manifest>,
    /// Why the end of the last manifest cannot be restored.
    fault: Option<String>,
    /// Whether that end includes records that were corrupt before upload, which uploading again can't fix.
    has_corrupt_records: bool,
    /// True if the walk has seen a base.
    has_base: bool,
}

impl Walk {
    /// Adds the next manifest, which is `None` if it is corrupt.
    async fn add(
        &mut self,
        number: u64,
        manifest: Option<Manifest>,
        parts: &mut Parts<'_>,
    ) -> anyhow::Result<()> {
        let Some(mut manifest) = manifest else {
            self.lose_manifest(number);
            return Ok(());
        };
        if number == 1 && manifest.follows_gap {
            self.timeline
                .interrupt("the destination has lost all earlier manifests", true);
        }
        if let Some(previous) = &self.previous {
            if previous.number + 1 < number {
                self.lose_manifest(previous.number + 1);
            } else if let Err(corrupt) = manifest.check_start(&previous.end) {
                self.break_chain(corrupt.0);
            } else if manifest.follows_loss {
                self.timeline.interrupt(FOLLOWS_LOSS, true);
            } else if manifest.follows_gap {
                self.timeline.interrupt(FOLLOWS_GAP, false);
            } else if manifest.follows_restart {
                self.timeline.interrupt(FOLLOWS_RESTART, false);
            }
        }
        // Retention may have deleted the base that the oldest manifests build on.
        if self.has_base {
            self.add_earlier_recovery_points(&manifest, parts).await?;
        }
        if let Some(contents) = manifest.contents.take() {
            self.has_base = true;
            self.fault = None;
            self.has_corrupt_records = false;
            for part in contents.parts() {
                self.check(part, parts).await?;
            }
        }
        if self.has_base {
            self.add_recovery_point(manifest.end.time);
        }
        manifest.appended.clear();
        self.previous = Some(manifest);
        Ok(())
    }

    /// Adds the recovery points before a manifest's end, and checks the appended parts.
    async fn add_earlier_recovery_points(
        &mut self,
        manifest: &Manifest,
        parts: &mut Parts<'_>,
    ) -> anyhow::Result<()> {
        let mut recovery_points = manifest.earlier.iter().peekable();
        for (segment, file) in &manifest.appended {
            for part in &file.parts {
                let precedes_part = |recovery_point: &&RecoveryPoint| {
                    (recovery_point.segment, u64::from(recovery_point.offset))
                        <= (*segment, part.offset)
                };
                while let Some(recovery_point) = recovery_points.next_if(precedes_part) {
                    self.add_recovery_point(recovery_point.time);
                }
                self.check(part, parts).await?;
            }
        }
        for recovery_point in recovery_points {
            self.add_recovery_point(recovery_point.time);
        }
        Ok(())
    }

    async fn check(&mut self, part: &Part, parts: &mut Parts<'_>) -> anyhow::Result<()> {
        self.has_corrupt_records |= part.has_corrupt_records;
        // Keep checking after the first corrupt part, so that later ones get markers too. An administrator may recover
        // only the first.
        if let Some(fault) = parts.fault(part).await? {
            self.fault.get_or_insert(fault);
        }
        Ok(())
    }

    fn add_recovery_point(&mut self, time: u64) {
        let records = self.has_corrupt_records.then_some(CORRUPT_RECORDS);
        self.timeline.add(time, self.fault.as_deref().or(records));
    }

    fn lose_manifest(&mut self, number: u64) {
        self.break_chain(format!("manifest {number} is missing or corrupt"));
    }

    /// Records that nothing can be restored until the next base.
    fn break_chain(&mut self, reason: String) {
        self.timeline.interrupt(&reason, true);
        self.fault.get_or_insert(reason);
    }
}

/// Turns a chronological sequence of recovery points into gaps.
#[derive(Default)]
struct Timeline {
    /// The first and the last time that can be restored.
    period: Option<(u64, u64)>,
    gaps: Vec<Gap>,
    /// The gap after `period`, which has no end yet.
    open: Option<Gap>,
}

impl Timeline {
    /// Adds a recovery point. `fault` is why it cannot be restored, if so.
    fn add(&mut self, time: u64, fault: Option<&str>) {
        if let Some(reason) = fault {
            // The previous recovery point stays valid until just before this one.
            if let (None, Some((_, last))) = (&self.open, &mut self.period) {
                *last = time.saturating_sub(1);
            }
            return self.interrupt(reason, true);
        }
        if let Some(mut gap) = self.open.take() {
            gap.before = Some(rfc3339(time));
            self.push(gap);
        }
        self.period.get_or_insert((time, time)).1 = time;
    }

    /// Opens a gap after the last recovery point.
    fn interrupt(&mut self, reason: &str, corrupt: bool) {
        if self
            .open
            .as_ref()
            .is_some_and(|gap| gap.corrupt || !corrupt)
        {
            return;
        }
        self.open = Some(Gap {
            after: self.period.map(|(_, last)| rfc3339(last)),
            before: None,
            reason: reason.to_owned(),
            corrupt,
        });
    }

    fn finish(mut self) -> Self {
        if let Some(gap) = self.open.take() {
            self.push(gap);
        }
        self
    }

    fn push(&mut self, gap: Gap) {
        if self.gaps.len() < GAPS_MAX {
            self.gaps.push(gap);
        } else if let Some(last) = self.gaps.last_mut() {
            last.before = gap.before;
            last.corrupt |= gap.corrupt;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use warren_storage::Random;

    use super::*;
    use crate::bucket::{MANIFESTS, numbered};
    use crate::catalog::RestorePlan;
    use crate::catalog::tests::empty_bucket;
    use crate::manifest::tests::{manifest, recovery_point};
    use crate::manifest::{Contents, StoredFile};

    /// Writes eight manifests with two recovery points each, and a part for each recovery point.
    async fn write_backup(bucket: &Bucket, random: &mut Random) {
        let mut contents = Contents::default();
        let mut base = 1;
        for number in 1..=8 {
            let mut file = StoredFile::default();
            for offset in [number * 8 - 8, number * 8 - 4] {
                let (part, _) = bucket
                    .put_part(number, offset * 4096, vec![1])
                    .await
                    .unwrap();
                file.parts.push(part);
            }
            let is_fresh = number == 1 || random.once_in(5);
            if is_fresh || random.once_in(3) {
                base = number;
            }
            let times = [number * 8 - 4, number * 8];
            let mut next = manifest(number, base, &times[usize::from(is_fresh)..]);
            next.follows_gap = is_fresh && number > 1;
            next.follows_restart = random.once_in(4);
            let has_diverged = random.once_in(12);
            next.start = Some(recovery_point(number * 8 - 8 + u64::from(has_diverged)));
            if is_fresh {
                contents = Contents::default();
                contents.segments.insert(0, file);
            } else {
                next.appended.insert(0, file);
                contents.append(&next.appended);
            }
            next.contents = next.contents.map(|_| contents.clone());
            bucket.create_manifest(&next).await.unwrap();
        }
    }

    async fn can_restore(bucket: &Bucket, time: u64) -> bool {
        let Ok(plan) = RestorePlan::find(bucket, Some(time)).await else {
            return false;
        };
        for part in plan.contents.parts() {
            if !bucket.has_intact_part(part).await.unwrap() {
                return false;
            }
        }
        true
    }

    #[tokio::test]
    async fn survey_names_exactly_the_times_that_a_restore_accepts() {
        for seed in 0..60 {
            let (directory, bucket) = empty_bucket();
            let mut random = Random(seed);
            write_backup(&bucket, &mut random).await;
            for prefix in [MANIFESTS, PARTS] {
                let entries = fs::read_dir(directory.path().join(prefix)).unwrap();
                let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
                paths.sort();
                for path in paths {
                    match random.below(24) {
                        0 => fs::remove_file(path).unwrap(),
                        1 => fs::write(path, "corrupt").unwrap(),
                        _ => {}
                    }
                }
            }
            let survey = Survey::of(&bucket, Depth::Download).await.unwrap();
            for time in 0..70 {
                let text = Some(rfc3339(time));
                let is_in_gap =
                    |gap: &Gap| gap.after < text && (gap.before.is_none() || text < gap.before);
                let is_listed = survey
                    .period
                    .is_some_and(|(first, last)| (first..=last).contains(&time))
                    && !survey.gaps.iter().any(is_in_gap);
                assert_eq!(
                    is_listed,
                    can_restore(&bucket, time).await,
                    "seed {seed}, time {time}: {survey:?}"
                );
            }
        }
    }

    #[tokio::test]
    async fn missing_oldest_manifests_are_corruption_unless_they_have_expired() {
        let (_directory, bucket) = crate::catalog::tests::backup().await;
        bucket.delete(MANIFESTS, &[numbered(1)]).await.unwrap();
        let survey = Survey::of(&bucket, Depth::Listing).await.unwrap();
        assert!(
            survey
                .corruption()
                .unwrap()
                .contains("manifest 1 is missing")
        );
        bucket.put_window_start(3).await.unwrap();
        let survey = Survey::of(&bucket, Depth::Listing).await.unwrap();
        assert_eq!(survey.period, Some((30, 90)));
        assert_eq!(survey.corruption(), None);
    }
}
