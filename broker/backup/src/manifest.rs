//! The backup format. Manifests and parts are immutable once written.
//!
//! ```text
//! manifests/<number>        a `Manifest` as JSON, then a line with its crc32c; numbered consecutively from 1
//! parts/<number>-<random>   up to 4 MiB of a log file, uploaded for manifest <number>
//! corrupt/<part>            empty marker: a leader found this part corrupt
//! heartbeat/writer          JSON that the leader rewrites periodically, see `heartbeat`
//! heartbeat/probe           one byte, written by a new broker to check that the store accepts writes
//! window/start              number of the oldest manifest within retention; absent means 1
//! verified/<time>           empty marker: Unix time in milliseconds of the last scheduled verification
//! ```
//!
//! The archiver uploads the parts first and then creates the next manifest with a conditional write. If two archivers
//! race, one loses, and its parts are never referenced.
//!
//! Each manifest lists the parts appended since the previous one. A *base* also lists every part needed for its last
//! recovery point: the checkpoint, older segments that still hold messages, and the log after the checkpoint. A restore
//! reads one base and the manifests that follow it.
//!
//! If a bucket loses its newest manifests, the writer reuses their numbers and so starts a new *timeline*. A replica of
//! the bucket can end up with manifests from both timelines. To detect that, each manifest records where the previous
//! one ended.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use warren_replication::RecordId;
use warren_storage::{LogEnd, LogPoint};

use crate::disk_loss::DiskLoss;

/// Version of this format.
pub(crate) const FORMAT: u32 = 1;

/// Maximum part size in bytes. Uploads split files at multiples of this size.
pub(crate) const PART_BYTES: u64 = 4 << 20;

/// Length of a part name in bytes. Names appear in reports, so manifests with longer ones are rejected.
const PART_NAME_BYTES: usize = 37;

/// Maximum number of manifests after a base, which bounds how many a restore has to read.
pub(crate) const MANIFESTS_PER_BASE: u64 = 256;

/// Why a restore needs `accept_loss` even though every object is intact.
pub(crate) const CORRUPT_RECORDS: &str = "some records were already corrupt on the writer's disk";

/// The fault reported for a checkpoint with [lost segments](warren_storage::lost_segments).
pub(crate) const LOST_SEGMENT: &str = "queues have messages in a segment that the writer has lost";

/// An object is missing or differs from what was written. Unlike a store outage, retrying won't help.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Corrupt(pub(crate) String);

/// Describes one upload: the recovery points and parts that it adds to the backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// See [`FORMAT`].
    pub(crate) format: u32,
    /// The release of Warren that wrote the manifest.
    pub(crate) release: String,
    /// Cluster id in hexadecimal.
    pub(crate) cluster: String,
    /// Random id of the process that wrote the manifest.
    #[serde(default)]
    pub(crate) process: u64,
    pub(crate) number: u64,
    /// Number of the newest base, which may be this manifest.
    pub(crate) base: u64,
    /// Number of the newest base that shares no parts with earlier manifests.
    pub(crate) origin: u64,
    /// Whether records are missing between the previous manifest and this one, which is then a base with a single
    /// recovery point. On manifest 1, it means that the destination lost an earlier backup.
    pub(crate) follows_gap: bool,
    /// Whether the records between the previous manifest and the first recovery point of this one have no timestamps,
    /// because of a restart or leader change.
    #[serde(default)]
    pub(crate) follows_restart: bool,
    /// Whether the writer dropped corrupt records since the previous manifest, which may still contain their messages.
    #[serde(default)]
    pub(crate) follows_loss: bool,
    /// Id of the most recent such loss.
    pub(crate) loss: Option<String>,
    /// The most recent such loss within the retention period.
    pub(crate) recent_loss: Option<DiskLoss>,
    /// When the last completed full backup started, in Unix milliseconds. No part that is still needed is older.
    #[serde(default)]
    #[serde(rename = "copied")]
    pub(crate) full_backup_started: u64,
    /// Id of the demotion that this manifest completes. The cluster accepts no messages after it.
    pub(crate) demotion: Option<String>,
    /// End of the last intact manifest that the writer found, or `None` if the destination was empty.
    pub(crate) start: Option<RecoveryPoint>,
    /// Recovery points between the previous manifest and `end`, oldest first. They build on the previous manifest's
    /// base.
    pub(crate) earlier: Vec<RecoveryPoint>,
    /// The last recovery point.
    pub(crate) end: RecoveryPoint,
    /// See [`Retention::digest`](warren_storage::Retention::digest). `None` if the segment had already been deleted.
    pub(crate) digest: Option<u32>,
    /// The log between the end of the previous manifest and `end`.
    pub(crate) appended: Segments,
    /// Every file needed to restore `end`. Only a base has this.
    pub(crate) contents: Option<Contents>,
}

/// A point in time that can be restored: a timestamp, and where the committed log ended then.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryPoint {
    /// Unix time in milliseconds.
    pub(crate) time: u64,
    pub(crate) segment: u32,
    pub(crate) offset: u32,
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// The files of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub(crate) checkpoint: Option<StoredCheckpoint>,
    pub(crate) segments: Segments,
}

/// Segment files by sequence number.
pub(crate) type Segments = BTreeMap<u32, StoredFile>;

/// A checkpoint in the bucket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredCheckpoint {
    /// The checkpoint's number, and the index of the last record before its replay position.
    pub(crate) id: (u64, u64),
    pub(crate) file: StoredFile,
}

/// A file in the bucket. Bytes after the last part are zeros.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoredFile {
    pub(crate) len: u64,
    /// Consecutive parts.
    pub(crate) parts: Vec<Part>,
}

/// An object that holds a byte range of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// Object name under `parts/`.
    pub(crate) object: String,
    /// Offset in the file.
    pub(crate) offset: u64,
    /// Uncompressed length in bytes.
    pub(crate) len: u32,
    /// Checksum of the uncompressed bytes.
    pub(crate) crc32c: u32,
    /// Whether the object is an LZ4 block.
    pub(crate) lz4: bool,
    /// Compressed length in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lz4_len: Option<u32>,
    /// Whether some of the bytes were already corrupt on the leader's disk. For a checkpoint, whether it refers to a
    /// segment that the leader has lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_corrupt_records: bool,
}

/// The fields common to all format versions.
#[derive(Deserialize)]
struct Version {
    format: u32,
    release: String,
}

impl Manifest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("a manifest always serializes to JSON");
        format!("{json}\n{}\n", crc32c::crc32c(json.as_bytes())).into_bytes()
    }

    /// Decodes manifest `number` and checks its checksum, format version and consistency.
    pub(crate) fn decode(number: u64, bytes: &[u8]) -> anyhow::Result<Self> {
        let text = std::str::from_utf8(bytes).unwrap_or_default();
        let (json, crc) = text.trim_end().rsplit_once('\n').unwrap_or_default();
        ensure!(
            crc.parse() == Ok(crc32c::crc32c(json.as_bytes())),
            Corrupt(format!("manifest {number} does not match its checksum"))
        );
        let invalid = || format!("manifest {number} is invalid");
        let Version { format, release } = serde_json::from_str(json).with_context(invalid)?;
        if format != FORMAT {
            bail!(
                "manifest {number} has format {format}, but this release reads format {FORMAT}. Use release {release}, \
                 which wrote it"
            );
        }
        let manifest: Self = serde_json::from_str(json).with_context(invalid)?;
        let is_base = manifest.base == number;
        let is_consistent = manifest.number == number
            && (1..=number).contains(&manifest.base)
            && is_base == manifest.contents.is_some()
            && manifest
                .parts()
                .all(|part| part.object.len() <= PART_NAME_BYTES);
        ensure!(is_consistent, Corrupt(invalid()));
        Ok(manifest)
    }

    /// Fails if this manifest is on a different timeline from its predecessor in the bucket, which ends at `previous`.
    pub(crate) fn check_start(&self, previous: &RecoveryPoint) -> Result<(), Corrupt> {
        if self.follows_gap || self.start.is_none_or(|start| start == *previous) {
            return Ok(());
        }
        Err(Corrupt(format!(
            "the timeline of manifest {} has diverged from manifest {}",
            self.number,
            self.number - 1
        )))
    }

    fn parts(&self) -> impl Iterator<Item = &Part> {
        let appended = self.appended.values().flat_map(|file| &file.parts);
        appended.chain(self.contents.iter().flat_map(Contents::parts))
    }

    /// Estimates how many bytes of memory this manifest's files and parts add to [`Contents`].
    pub(crate) fn contents_bytes(&self) -> u64 {
        let (segments, checkpoint) = match &self.contents {
            Some(contents) => (&contents.segments, contents.checkpoint.as_ref()),
            None => (&self.appended, None),
        };
        let files = segments
            .values()
            .chain(checkpoint.map(|checkpoint| &checkpoint.file));
        let mut bytes = 0;
        for file in files {
            let names: usize = file.parts.iter().map(|part| part.object.len()).sum();
            bytes += size_of::<StoredFile>() + file.parts.len() * size_of::<Part>() + names;
        }
        bytes as u64
    }

    /// Returns the promotion token for a standby, if the cluster was demoted without losing messages.
    pub(crate) fn token(&self) -> Option<String> {
        if self.has_loss_in_demotion() {
            return None;
        }
        Some(format!("{}-{}", self.number, self.demotion.as_ref()?))
    }

    /// Returns whether this manifest completes a demotion during which the writer reported a loss.
    pub(crate) fn has_loss_in_demotion(&self) -> bool {
        self.demotion.is_some()
            && self
                .recent_loss
                .as_ref()
                .is_some_and(|loss| loss.demotion == self.demotion)
    }

    /// Returns whether this manifest completes the demotion that issued `token`. The manifest number in the token is
    /// ignored, because a repair changes it.
    pub(crate) fn accepts_token(&self, token: &str) -> bool {
        token
            .split_once('-')
            .is_some_and(|(_, id)| self.demotion.as_deref() == Some(id))
    }
}

impl RecoveryPoint {
    pub(crate) fn new(time: u64, end: LogEnd) -> Self {
        Self {
            time,
            segment: end.point.segment,
            offset: end.point.offset,
            term: end.last.term,
            index: end.last.index,
        }
    }

    pub(crate) fn point(&self) -> LogPoint {
        LogPoint {
            segment: self.segment,
            offset: self.offset,
        }
    }

    pub(crate) fn last(&self) -> RecordId {
        RecordId {
            term: self.term,
            index: self.index,
        }
    }

    /// Returns how many bytes of `segment` belong to this recovery point.
    pub(crate) fn used_len(&self, segment: u32, file_len: u64) -> u64 {
        if segment == self.segment {
            self.offset.into()
        } else {
            file_len
        }
    }
}

impl Contents {
    /// Applies the next manifest.
    pub(crate) fn apply(&mut self, manifest: &Manifest) {
        match &manifest.contents {
            Some(contents) => self.clone_from(contents),
            None => self.append(&manifest.appended),
        }
    }

    /// Adds the parts that continue the log.
    pub(crate) fn append(&mut self, appended: &Segments) {
        for (seq, more) in appended {
            let file = self.segments.entry(*seq).or_default();
            file.len = more.len;
            file.parts.extend_from_slice(&more.parts);
        }
    }

    /// Drops the parts after a recovery point. The last remaining part may extend past it.
    pub(crate) fn cut(&mut self, recovery_point: &RecoveryPoint) {
        self.segments
            .retain(|seq, _| *seq <= recovery_point.segment);
        if let Some(file) = self.segments.get_mut(&recovery_point.segment) {
            file.parts
                .retain(|part| part.offset < recovery_point.offset.into());
        }
    }

    /// Returns the parts from `point` onwards. `point` must be the start of a part or segment.
    pub(crate) fn after(&self, point: LogPoint) -> Segments {
        let mut later: Segments = self
            .segments
            .range(point.segment..)
            .map(|(seq, file)| (*seq, file.clone()))
            .collect();
        if let Some(file) = later.get_mut(&point.segment) {
            file.parts.retain(|part| part.offset >= point.offset.into());
        }
        later
    }

    /// Returns whether any part was already corrupt when the leader uploaded it.
    pub(crate) fn has_corrupt_records(&self) -> bool {
        self.parts().any(|part| part.has_corrupt_records)
    }

    pub(crate) fn parts(&self) -> impl Iterator<Item = &Part> {
        let checkpoint = self.checkpoint.iter().map(|checkpoint| &checkpoint.file);
        let files = checkpoint.chain(self.segments.values());
        files.flat_map(|file| &file.parts)
    }
}

impl StoredFile {
    /// Returns the offset after the last part.
    pub(crate) fn end(&self) -> u64 {
        self.parts.last().map_or(0, Part::end)
    }
}

impl Part {
    /// Returns whether `bytes` is a plausible size for this part's object.
    pub(crate) fn fits_object(&self, bytes: u64) -> bool {
        let expected = if self.lz4 {
            self.lz4_len
        } else {
            Some(self.len)
        };
        expected.is_none_or(|expected| u64::from(expected) == bytes)
    }

    /// Returns the number of the manifest for which the part was uploaded.
    pub(crate) fn number(&self) -> u64 {
        let digits = self.object.split('-').next().unwrap_or_default();
        digits.parse().unwrap_or_default()
    }

    pub(crate) fn end(&self) -> u64 {
        self.offset.saturating_add(self.len.into())
    }
}

/// Formats a cluster id the way manifests store it.
pub(crate) fn cluster_name(id: u128) -> String {
    format!("{id:032x}")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a recovery point at which segment 0 ends after `time` blocks of 4096 bytes.
    pub(crate) fn recovery_point(time: u64) -> RecoveryPoint {
        RecoveryPoint {
            time,
            segment: 0,
            offset: 4096 * time as u32,
            term: 1,
            index: time,
        }
    }

    /// Returns a manifest without parts.
    pub(crate) fn manifest(number: u64, base: u64, times: &[u64]) -> Manifest {
        let (end, earlier) = times.split_last().unwrap();
        Manifest {
            format: FORMAT,
            release: "1.2.3".to_owned(),
            cluster: cluster_name(7),
            process: 0,
            number,
            base,
            origin: 1,
            follows_gap: false,
            follows_restart: false,
            follows_loss: false,
            recent_loss: None,
            loss: None,
            full_backup_started: 0,
            demotion: None,
            start: None,
            earlier: earlier.iter().copied().map(recovery_point).collect(),
            end: recovery_point(*end),
            digest: None,
            appended: Segments::new(),
            contents: (base == number).then(Contents::default),
        }
    }

    #[test]
    fn each_flipped_bit_of_a_manifest_is_noticed() {
        let original = manifest(2, 1, &[5, 6]);
        let bytes = original.encode();
        assert_eq!(Manifest::decode(2, &bytes).unwrap(), original);
        // The last byte is the line break after the checksum.
        for bit in 0..8 * (bytes.len() - 1) {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(2, &changed).is_err(), "bit {bit}");
        }
        assert!(Manifest::decode(3, &bytes).is_err());
    }

    #[test]
    fn manifest_of_another_format_names_its_release() {
        let newer = Manifest {
            format: FORMAT + 1,
            ..manifest(1, 1, &[5])
        };
        let error = Manifest::decode(1, &newer.encode()).unwrap_err();
        assert!(error.to_string().contains("Use release 1.2.3"), "{error}");
    }
}
