//! Detects whether a backup is still on the timeline that a restore or standby has downloaded.
//!
//! Cluster ids and record ids can't answer this. If the writer's volume and the bucket are both rolled back to a
//! snapshot, the writer doesn't notice, and may reuse the same ids for different records.

use serde::{Deserialize, Serialize};
use warren_platform::blocking;

use crate::bucket::Bucket;
use crate::catalog::{Catalog, RestorePlan};
use crate::manifest::{Corrupt, RecoveryPoint};
use crate::stored_log::StoredLog;

/// A downloaded recovery point, with the manifest fields that identify its timeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Downloaded {
    #[serde(rename = "moment")]
    pub(crate) recovery_point: RecoveryPoint,
    #[serde(default)]
    number: u64,
    #[serde(default)]
    process: u64,
    digest: Option<u32>,
}

/// How a recovery point in the backup relates to a downloaded one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Relation {
    /// The backup's log includes every downloaded record.
    Continues,
    /// The backup has fewer records.
    Shorter,
    /// The backup has different records in place of the downloaded ones.
    Diverged,
    /// The backup has no object left to compare with.
    Unknown,
}

impl Downloaded {
    pub(crate) fn of(plan: &RestorePlan) -> Self {
        let manifest = &plan.manifest;
        let is_end = plan.recovery_point == manifest.end;
        Self {
            recovery_point: plan.recovery_point,
            number: manifest.number,
            process: manifest.process,
            digest: if is_end { manifest.digest } else { None },
        }
    }

    /// Compares `plan` with this recovery point. Downloads at most one segment.
    pub(crate) async fn compare(
        &self,
        bucket: &Bucket,
        plan: &RestorePlan,
    ) -> anyhow::Result<Relation> {
        if plan.recovery_point.index < self.recovery_point.index {
            return Ok(Relation::Shorter);
        }
        if plan.recovery_point == self.recovery_point
            || plan.manifest.start == Some(self.recovery_point)
        {
            return Ok(Relation::Continues);
        }
        // Neither check is enough on its own: a bucket replica can keep manifests from an abandoned timeline, and a VM
        // snapshot can preserve the process id.
        let is_in_chain = self.is_in_chain(bucket, plan).await?;
        let is_same_process = self.process == plan.manifest.process;
        if is_in_chain && is_same_process {
            return Ok(Relation::Continues);
        }
        if let Some(own) = self.digest
            && plan
                .contents
                .segments
                .contains_key(&self.recovery_point.segment)
        {
            match self.stored_digest(bucket, plan).await {
                Ok(stored) if stored == own => return Ok(Relation::Continues),
                Ok(_) => return Ok(Relation::Diverged),
                // Corruption in parts that we already downloaded doesn't matter.
                Err(error) if error.is::<Corrupt>() && (is_in_chain || is_same_process) => {}
                Err(error) => return Err(error),
            }
        }
        if is_in_chain || is_same_process {
            return Ok(Relation::Continues);
        }
        Ok(Relation::Unknown)
    }

    /// Returns whether the chain of manifests leading to `plan` passes through this recovery point.
    async fn is_in_chain(&self, bucket: &Bucket, plan: &RestorePlan) -> anyhow::Result<bool> {
        // The first version of the state file had no manifest number.
        if self.number == 0 {
            let own = Catalog::read(bucket)
                .await?
                .last_intact_until(self.recovery_point.time)
                .await?;
            return Ok(own.is_some_and(|own| own.end == self.recovery_point));
        }
        if plan.manifest.number <= self.number {
            return Ok(false);
        }
        if let Some(next) = bucket.intact_manifest(self.number + 1).await? {
            return Ok(next.start == Some(self.recovery_point));
        }
        let own = bucket.intact_manifest(self.number).await?;
        Ok(own.is_some_and(|own| own.end == self.recovery_point))
    }

    /// Computes the digest of `plan`'s files at this recovery point's log position.
    async fn stored_digest(&self, bucket: &Bucket, plan: &RestorePlan) -> anyhow::Result<u32> {
        let files = StoredLog::new(bucket, plan.clone());
        let end = self.recovery_point.point();
        let digest = move || {
            warren_storage::digest(&files, end).map_err(|error| files.explain(error.into()))
        };
        blocking::run(digest).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::tests::{backup, empty_bucket};
    use crate::manifest::Manifest;
    use crate::manifest::tests::{manifest, recovery_point};

    #[tokio::test]
    async fn backup_without_the_last_segment_needs_the_next_manifest_or_the_same_process() {
        for (start, process, expected) in [
            (10, 1, Relation::Continues),
            (9, 0, Relation::Continues),
            (9, 1, Relation::Unknown),
        ] {
            let (_directory, bucket) = empty_bucket();
            let own = RestorePlan::at_base(&bucket, manifest(1, 1, &[10])).unwrap();
            let next = Manifest {
                start: Some(recovery_point(start)),
                ..manifest(2, 1, &[20])
            };
            bucket.create_manifest(&next).await.unwrap();
            let last = Manifest {
                process,
                ..manifest(3, 3, &[30])
            };
            let plan = RestorePlan::at_base(&bucket, last).unwrap();
            let relation = Downloaded::of(&own).compare(&bucket, &plan).await.unwrap();
            assert_eq!(relation, expected);
        }
    }

    #[tokio::test]
    async fn download_without_a_number_is_found_by_its_time() {
        let (_directory, bucket) = backup().await;
        let mut plan = RestorePlan::find(&bucket, None).await.unwrap();
        plan.manifest.process = 1;
        for (time, expected) in [(20, Relation::Continues), (21, Relation::Unknown)] {
            let own: Downloaded =
                serde_json::from_value(serde_json::json!({"moment": recovery_point(time)}))
                    .unwrap();
            assert_eq!(own.compare(&bucket, &plan).await.unwrap(), expected);
        }
    }
}
