//! The format of a backup. No manifest and no part changes after it is written.
//!
//! ```text
//! manifests/<number>        JSON of a `Manifest`, then a line with its crc32c. Numbers count from 1 without holes
//! parts/<number>-<random>   up to 4 MiB of a file of the log, uploaded for the manifest with this number
//! damaged/<part>            empty; a leader has found this part damaged
//! heartbeat/writer          JSON that the leader replaces regularly, see `heartbeat`
//! heartbeat/probe           one byte from a new broker that waits for the silence of the writer
//! window/start              the number of the oldest manifest that has not expired; absent for 1
//! verified/<time>           empty; the time of the last scheduled verification in milliseconds since 1970
//! ```
//!
//! An archiver writes the parts first, and then creates the next manifest only if it is absent. Of two archivers, one
//! fails, and no manifest names its parts.
//!
//! Each manifest names the parts that continue the log of the previous one. A *base* also names all parts that its last
//! moment needs: the checkpoint, older segments with live messages, and the log after the checkpoint. A restore reads a
//! base and the manifests after it.
//!
//! If a bucket loses its last manifests, the writer uses their numbers again. This begins another *history*, and a copy of the
//! bucket can have manifests of both. So each manifest also names the end of the previous one.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Serialize};
use warren_replication::RecordId;
use warren_storage::{LogEnd, LogPoint};

use crate::disk_loss::DiskLoss;

/// Version of this format.
pub(crate) const FORMAT: u32 = 1;

/// Maximum length of a part in bytes. An upload cuts a file at multiples of it.
pub(crate) const PART_BYTES: u64 = 4 << 20;

/// Length of the name of a part in bytes. Reports contain these names, so a manifest must not have longer ones.
const PART_NAME_BYTES: usize = 37;

/// Maximum number of manifests after a base. A restore reads all of them.
pub(crate) const MANIFESTS_PER_BASE: u64 = 256;

/// The reason why a restore needs an accepted loss although all objects are intact.
pub(crate) const CORRUPT_RECORDS: &str = "some records were already damaged on the writer's disk";

/// The fault of a checkpoint with [lost segments](warren_storage::lost_segments).
pub(crate) const LOST_SEGMENT: &str = "queues have messages in a segment that the writer has lost";

/// An object is missing or differs from what was written. Unlike a failure of the store, this does not pass.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Corrupt(pub(crate) String);

/// One step of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// See [`FORMAT`].
    pub(crate) format: u32,
    /// The release of Warren that wrote the manifest.
    pub(crate) release: String,
    /// Id of the cluster, in hexadecimal digits.
    pub(crate) cluster: String,
    /// Random id of the process that wrote the manifest.
    #[serde(default)]
    pub(crate) process: u64,
    pub(crate) number: u64,
    /// Number of the newest base, which may be this manifest.
    pub(crate) base: u64,
    /// Number of the last base that shares no parts with earlier manifests.
    pub(crate) origin: u64,
    /// True if records after the previous manifest are missing. Such a manifest is a base without earlier moments.
    /// In the first manifest, it shows that the destination has lost an earlier backup.
    pub(crate) follows_gap: bool,
    /// True if the records between the previous manifest and the first moment of this one have no times, because the
    /// broker has restarted or the leader has changed.
    #[serde(default)]
    pub(crate) follows_restart: bool,
    /// True if the writer has dropped damaged records since the previous manifest, which may still have their messages.
    #[serde(default)]
    pub(crate) follows_loss: bool,
    /// Id of the last such loss.
    pub(crate) loss: Option<String>,
    /// The last such loss within the period `keep`.
    pub(crate) recent_loss: Option<DiskLoss>,
    /// The time at which the last complete full copy began, in milliseconds since 1970. No needed part is older.
    #[serde(default)]
    #[serde(rename = "copied")]
    pub(crate) full_backup_started: u64,
    /// Id of the demotion after which the cluster accepts no more messages.
    pub(crate) demotion: Option<String>,
    /// The end of the last intact manifest that the writer has found. `None`: the destination was empty.
    pub(crate) start: Option<RecoveryPoint>,
    /// Moments after the previous manifest, oldest first. They need the base of the previous manifest.
    pub(crate) earlier: Vec<RecoveryPoint>,
    /// The last moment.
    pub(crate) end: RecoveryPoint,
    /// See [`Retention::digest`](warren_storage::Retention::digest). `None`: the segment was deleted meanwhile.
    pub(crate) digest: Option<u32>,
    /// The log between the end of the previous manifest and `end`.
    pub(crate) appended: Segments,
    /// Only in a base: all files for `end`.
    pub(crate) contents: Option<Contents>,
}

/// The end of the committed log at one time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecoveryPoint {
    /// Milliseconds since 1970.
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
    /// Its number, and the index of the last record before its replay position.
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

/// An object with bytes of a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Part {
    /// Name below `parts/`.
    pub(crate) object: String,
    /// Offset in the file.
    pub(crate) offset: u64,
    /// Number of bytes in the file.
    pub(crate) len: u32,
    /// Checksum of these bytes.
    pub(crate) crc32c: u32,
    /// True if the object is a block of LZ4.
    pub(crate) lz4: bool,
    /// The length of that block in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) lz4_len: Option<u32>,
    /// True if some of the bytes were already damaged on the leader's disk. In a checkpoint: it needs a segment that the leader has lost.
    #[serde(
        rename = "has_damaged_records",
        default,
        skip_serializing_if = "std::ops::Not::not"
    )]
    pub(crate) has_corrupt_records: bool,
}

/// The fields that all formats have.
#[derive(Deserialize)]
struct Version {
    format: u32,
    release: String,
}

impl Manifest {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("texts and numbers are valid in JSON");
        format!("{json}\n{}\n", crc32c::crc32c(json.as_bytes())).into_bytes()
    }

    /// Decodes the object with the manifest `number`.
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

    /// Fails if this manifest continues another one than the previous one in the bucket, which ends with `previous`.
    pub(crate) fn check_start(&self, previous: &RecoveryPoint) -> Result<(), Corrupt> {
        if self.follows_gap || self.start.is_none_or(|start| start == *previous) {
            return Ok(());
        }
        Err(Corrupt(format!(
            "manifest {} belongs to another history than manifest {}",
            self.number,
            self.number - 1
        )))
    }

    fn parts(&self) -> impl Iterator<Item = &Part> {
        let appended = self.appended.values().flat_map(|file| &file.parts);
        appended.chain(self.contents.iter().flat_map(Contents::parts))
    }

    /// Estimates the memory of the files and parts that the manifest adds to [`Contents`], in bytes.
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

    /// Returns the token with which a standby takes over, if the cluster was demoted without a loss.
    pub(crate) fn token(&self) -> Option<String> {
        if self.has_loss_in_demotion() {
            return None;
        }
        Some(format!("{}-{}", self.number, self.demotion.as_ref()?))
    }

    /// Returns whether this manifest ends a demotion during which the writer has reported a loss.
    pub(crate) fn has_loss_in_demotion(&self) -> bool {
        self.demotion.is_some()
            && self
                .recent_loss
                .as_ref()
                .is_some_and(|loss| loss.demotion == self.demotion)
    }

    /// Returns whether this manifest ends the demotion of a token. After a repair, it has another number than the token.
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

    /// Returns the number of bytes of a segment that belong to this moment.
    pub(crate) fn used_len(&self, segment: u32, file_len: u64) -> u64 {
        if segment == self.segment {
            self.offset.into()
        } else {
            file_len
        }
    }
}

impl Contents {
    /// Continues with the next manifest.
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

    /// Removes the parts after a moment. The last part may still have later bytes.
    pub(crate) fn cut(&mut self, recovery_point: &RecoveryPoint) {
        self.segments
            .retain(|seq, _| *seq <= recovery_point.segment);
        if let Some(file) = self.segments.get_mut(&recovery_point.segment) {
            file.parts
                .retain(|part| part.offset < recovery_point.offset.into());
        }
    }

    /// Returns the parts from `point` on, which is the start of a part or of a segment.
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

    /// Returns whether the leader has uploaded damaged records of these files.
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
    /// Returns whether the intact object can have this length in bytes.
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

/// Returns the id of a cluster as manifests contain it.
pub(crate) fn cluster_name(id: u128) -> String {
    format!("{id:032x}")
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns a moment at which segment 0 ends after `time` blocks of 4096 bytes.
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
