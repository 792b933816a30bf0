//! Plans a restore that skips corrupt objects, for users who accept the loss.
//!
//! The restored files contain zeros where those objects would be, and the log skips them as it does corruption on its
//! own disk.

use std::collections::BTreeSet;

use anyhow::{Context, ensure};
use futures::TryStreamExt;
use warren_platform::wall_clock::rfc3339;

use crate::bucket::{Bucket, PARTS};
use crate::catalog::{Catalog, RestorePlan};
use crate::heartbeat::{Beat, Written};
use crate::manifest::{CORRUPT_RECORDS, Contents, Corrupt, Manifest, Part};

/// How many manifests a restore may step back to find an intact end.
const STEPS_MAX: usize = 256;

/// A restore plan, and a description of everything that it leaves out.
pub(crate) struct Salvaged {
    pub(crate) plan: RestorePlan,
    pub(crate) losses: Vec<String>,
    /// See [`Beat::missing_until`]. Only set when restoring the latest recovery point.
    pub(crate) missing_until: Option<String>,
}

impl Salvaged {
    /// `beat` must have been read before the manifests.
    pub(crate) fn new(plan: RestorePlan, losses: Vec<String>, beat: Option<Beat>) -> Self {
        Self {
            missing_until: beat.and_then(|beat| beat.missing_until(&plan.manifest)),
            plan,
            losses,
        }
    }

    /// Describes the skipped objects, and any messages that the writer had already lost.
    pub(crate) fn describe_losses(&self) -> Vec<String> {
        let mut losses = self.losses.clone();
        losses.extend(
            self.plan
                .manifest
                .recent_loss
                .iter()
                .map(ToString::to_string),
        );
        losses
    }
}

/// Plans a restore of the last recovery point at or before `time`, or of the latest one. With `accepts_loss`, downloads
/// every part and leaves out the corrupt ones.
pub(crate) async fn find(
    bucket: &Bucket,
    time: Option<u64>,
    accepts_loss: bool,
) -> anyhow::Result<Salvaged> {
    let mut salvage = Salvage {
        bucket,
        intact: BTreeSet::new(),
        losses: Vec::new(),
    };
    let beat = match time {
        Some(_) => None,
        None => Beat::read(bucket).await?,
    };
    // The time of the requested recovery point, if its manifests are intact.
    let mut wanted = None;
    let mut plan = match find_complete(bucket, time, beat.and_then(|beat| beat.written)).await {
        Ok(plan) if !accepts_loss => {
            return Ok(Salvaged::new(plan, Vec::new(), beat));
        }
        Ok(plan) => {
            wanted = Some(plan.recovery_point.time);
            plan
        }
        Err(error) if accepts_loss && error.is::<Corrupt>() => {
            salvage.until(time.unwrap_or(u64::MAX)).await?
        }
        Err(error) => return Err(error),
    };
    for _ in 0..STEPS_MAX {
        let Some(part) = salvage.corrupt_essential_part(&plan).await? else {
            salvage.omit_corrupt_parts(&mut plan.contents).await?;
            if !salvage.losses.is_empty() {
                let queues =
                    "any queue declared only in these objects, including its later messages";
                salvage.losses.push(queues.to_owned());
            }
            if plan.contents.has_corrupt_records() {
                salvage.losses.push(CORRUPT_RECORDS.to_owned());
            }
            if wanted != Some(plan.recovery_point.time) {
                salvage.losses.push(format!(
                    "any changes after {}",
                    rfc3339(plan.recovery_point.time)
                ));
            }
            return Ok(Salvaged::new(plan, salvage.losses, beat));
        };
        salvage.losses.clear();
        plan = salvage
            .until(plan.recovery_point.time.saturating_sub(1))
            .await
            .with_context(|| format!("no restore is possible without {part}"))?;
    }
    anyhow::bail!(
        "the last {STEPS_MAX} manifests are missing their checkpoint or their last records. Choose an earlier time"
    )
}

/// Like [`RestorePlan::find`], but fails if the bucket ends before `written`.
async fn find_complete(
    bucket: &Bucket,
    time: Option<u64>,
    written: Option<Written>,
) -> anyhow::Result<RestorePlan> {
    let plan = RestorePlan::find(bucket, time).await?;
    if let Some(written) = written {
        written.check_timeline(&plan.recovery_point)?;
        ensure!(
            !written.is_after(&plan.recovery_point),
            Corrupt(format!(
                "manifest {} is missing, so the backup lacks the changes up to {}. Choose the time {}, or accept the loss",
                plan.manifest.number + 1,
                rfc3339(written.time),
                rfc3339(plan.recovery_point.time)
            ))
        );
    }
    Ok(plan)
}

struct Salvage<'a> {
    bucket: &'a Bucket,
    /// Objects that passed their checksum.
    intact: BTreeSet<String>,
    losses: Vec<String>,
}

impl Salvage<'_> {
    /// Returns the end of the last intact manifest at or before `time` that also has an intact base.
    async fn until(&mut self, mut time: u64) -> anyhow::Result<RestorePlan> {
        let catalog = Catalog::read(self.bucket).await?;
        loop {
            let manifest = catalog.last_intact_until(time).await?;
            let manifest =
                manifest.context("the backup has no earlier recovery point with an intact base")?;
            if let Some(base) = self.bucket.intact_manifest(manifest.base).await?
                && base.contents.is_some()
            {
                return self.at_end(base, manifest.number).await;
            }
            ensure!(
                manifest.end.time > 0,
                "the base of manifest {} is missing",
                manifest.number
            );
            time = manifest.end.time - 1;
        }
    }

    /// Advances from `base` to the end of manifest `last`, stopping early if the timeline diverges.
    async fn at_end(&mut self, base: Manifest, last: u64) -> anyhow::Result<RestorePlan> {
        let mut chain = self.bucket.intact_manifests(base.number + 1..=last);
        let mut plan = RestorePlan::at_base(self.bucket, base)?;
        while let Some((number, next)) = chain.try_next().await? {
            let Some(next) = next else {
                self.losses
                    .push(format!("manifest {number}{}", self.period(number).await?));
                continue;
            };
            // After a missing manifest, these fields are the only evidence of a diverged timeline.
            if next.base != plan.manifest.base || next.end.time < plan.recovery_point.time {
                break;
            }
            match plan.advance(self.bucket, next) {
                Err(error) if error.is::<Corrupt>() => break,
                advanced => advanced?,
            }
        }
        Ok(plan)
    }

    /// Names a corrupt object without which the log wouldn't open, or wouldn't end at the recovery point.
    async fn corrupt_essential_part(
        &mut self,
        plan: &RestorePlan,
    ) -> anyhow::Result<Option<String>> {
        let contents = &plan.contents;
        let mut essential: Vec<&Part> = contents
            .checkpoint
            .iter()
            .flat_map(|it| &it.file.parts)
            .collect();
        let last = contents.segments.get(&plan.recovery_point.segment);
        let parts = last.map_or(&[][..], |file| &file.parts);
        // The first part holds the segment header.
        let Some(first) = parts.first().filter(|part| part.offset == 0) else {
            return Ok(Some(format!(
                "the start of segment {}",
                plan.recovery_point.segment
            )));
        };
        essential.extend([first].into_iter().chain(parts.last()));
        for part in essential {
            if !self.is_intact(part).await? {
                return Ok(Some(format!("the object {PARTS}/{}", part.object)));
            }
        }
        Ok(None)
    }

    async fn omit_corrupt_parts(&mut self, contents: &mut Contents) -> anyhow::Result<()> {
        for (segment, mut file) in std::mem::take(&mut contents.segments) {
            for part in std::mem::take(&mut file.parts) {
                if self.is_intact(&part).await? {
                    file.parts.push(part);
                } else {
                    let object = &part.object;
                    let len = part.len;
                    self.losses.push(format!(
                        "{PARTS}/{object} with {len} bytes of segment {segment}"
                    ));
                }
            }
            if file.parts.first().is_some_and(|part| part.offset == 0) {
                contents.segments.insert(segment, file);
            } else {
                self.losses.push(format!(
                    "the rest of segment {segment}, which cannot be read without its start"
                ));
            }
        }
        Ok(())
    }

    async fn is_intact(&mut self, part: &Part) -> anyhow::Result<bool> {
        if !self.intact.contains(&part.object) && self.bucket.has_intact_part(part).await? {
            self.intact.insert(part.object.clone());
        }
        Ok(self.intact.contains(&part.object))
    }

    /// Describes the period that a lost manifest covered, as far as its predecessor reveals it.
    async fn period(&self, number: u64) -> anyhow::Result<String> {
        let previous = self.bucket.intact_manifest(number - 1).await?;
        let period =
            previous.map(|previous| format!(" with changes after {}", rfc3339(previous.end.time)));
        Ok(period.unwrap_or_default())
    }
}
