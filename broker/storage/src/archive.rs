//! File-level access to a log, for taking backups and adopting restored ones.
//!
//! A backup copies the checkpoint and the raw segment bytes up to a committed record. All nodes
//! store the same records at the same offsets, but the record headers differ in `synced_upto`, so a
//! backup may switch to another node only at a record boundary.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use crate::checkpoint::{self, CheckpointReader, FILE_NAME, Head, UNFINISHED_NAME};
use crate::disk::{Disk, Files};
use crate::error::{LogError, OpenError};
use crate::log_files::LogFile;
use crate::reader::{LogReader, ReadError};
use crate::recovery::{read_header, repair_header, sequence_numbers};
use crate::retention::Retention;
use crate::segment::{
    Kind, LogEnd, LogPoint, Position, SEGMENT_HEADER_LEN, Segment, SegmentHeader, SegmentReader,
};

/// The files that recovery would need if the log were opened now. This value does not prevent
/// segments from being deleted.
pub struct RecoveryFiles<D: Disk> {
    /// The checkpoint file, or `None` if the log has no checkpoint yet.
    pub checkpoint: Option<LogFile<D>>,
    /// The checkpoint's number, or 0 if there is no checkpoint.
    pub number: u64,
    /// Where replay starts. Every record from here on is needed.
    pub replay_from: LogEnd,
    /// Segments before `replay_from` that still hold live records.
    pub retained: BTreeSet<u32>,
    /// See [`lost_segments`].
    pub lost_segments: u32,
}

impl<D: Disk> Retention<D> {
    /// Returns the current checkpoint and the segments it depends on.
    ///
    /// # Errors
    /// A disk operation fails, or the head of the checkpoint is corrupt.
    pub fn recovery_files(&self) -> Result<RecoveryFiles<D>, OpenError> {
        let checkpoints = self.directory().checkpoints();
        let mut files = RecoveryFiles {
            checkpoint: self.open_checkpoint(&checkpoints)?,
            number: 0,
            replay_from: LogEnd::default(),
            retained: BTreeSet::new(),
            lost_segments: 0,
        };
        if let Some(last) = checkpoints.last {
            let head = CheckpointReader::open(&self.directory().disk)?.head;
            files.retained = head.retained.into_keys().collect();
            files.lost_segments = head.lost_segments;
            files.number = last.number;
            files.replay_from = last.replay_from;
        }
        Ok(files)
    }

    /// Returns the length of a segment's file, in bytes.
    ///
    /// # Errors
    /// The segment was deleted.
    pub fn segment_len(&self, segment: u32) -> Result<u32, ReadError> {
        match self.directory().segment(segment) {
            Some(found) => Ok(found.len),
            None => Err(ReadError::Deleted { segment }),
        }
    }

    /// Returns the ranges of corrupt records that overlap `bytes`. Empty if the segment was
    /// deleted.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn corrupt_ranges(
        &self,
        segment: u32,
        bytes: Range<u32>,
    ) -> Result<Vec<Range<u32>>, LogError> {
        if self.are_intact_records(segment, bytes.clone()) {
            return Ok(Vec::new());
        }
        // The quick check also fails if `bytes` doesn't start at a record boundary, so scan the
        // whole segment to be sure.
        let reader = LogReader::new(Arc::clone(self.directory()));
        let mut parts = reader.corrupt_parts(segment)?;
        parts.retain(|part| part.start < bytes.end && bytes.start < part.end);
        Ok(parts.iter().map(|part| part.start..part.end).collect())
    }

    /// Returns whether `bytes` starts at a record boundary and holds only records with valid
    /// checksums.
    fn are_intact_records(&self, segment: u32, bytes: Range<u32>) -> bool {
        let Some(segment) = self.directory().segment(segment) else {
            return false;
        };
        let mut reader = SegmentReader::new(&self.directory().disk, &segment);
        let mut offset = bytes.start;
        while offset < bytes.end {
            match reader.record(offset) {
                Ok(Some((header, _))) if header.tag.kind == Kind::Seal => break,
                Ok(Some((header, _))) => offset += header.record_len() as u32,
                Ok(None) | Err(_) => return false,
            }
        }
        true
    }

    /// Returns bytes of a segment's file without verifying them.
    ///
    /// # Errors
    /// The segment was deleted, or a disk operation fails.
    pub fn read_bytes(&self, position: Position) -> Result<Vec<u8>, ReadError> {
        let segment = position.segment;
        let found = self
            .directory()
            .segment(segment)
            .ok_or(ReadError::Deleted { segment })?;
        let mut bytes = vec![0; position.len as usize];
        let disk = &self.directory().disk;
        disk.read_at(&found.file, &mut bytes, position.offset.into())
            .map_err(|source| ReadError::Io { position, source })?;
        Ok(bytes)
    }

    /// Returns a checksum over the records of `end.segment` up to `end`, or `None` if the segment
    /// was deleted. The digest is the same on all nodes of a cluster, but differs between diverged
    /// timelines.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn digest(&self, end: LogPoint) -> Result<Option<u32>, OpenError> {
        let Some(segment) = self.directory().segment(end.segment) else {
            return Ok(None);
        };
        digest_of_segment(&self.directory().disk, &segment, end.offset).map(Some)
    }
}

/// Returns how many segments with live records were already lost when the checkpoint was written.
/// Recovery does not expect those segments.
///
/// # Errors
/// The checkpoint is missing or cannot be read, or its head is corrupt.
pub fn lost_segments<F: Files>(files: &F) -> Result<u32, OpenError> {
    Ok(CheckpointReader::open(files)?.head.lost_segments)
}

/// Like [`Retention::digest`], for the files of a log that is not open.
///
/// # Errors
/// The segment is missing or cannot be read, or its header is corrupt.
pub fn digest<F: Files>(files: &F, end: LogPoint) -> Result<u32, OpenError> {
    let (header, file) = read_header(files, end.segment)?;
    digest_of_segment(files, &Segment::new(&header, file), end.offset)
}

fn digest_of_segment<F: Files>(
    files: &F,
    segment: &Segment<F::File>,
    end: u32,
) -> Result<u32, OpenError> {
    let mut reader = SegmentReader::new(files, segment);
    let mut digest = crc32c::crc32c(&segment.epoch.to_le_bytes());
    let mut offset = SEGMENT_HEADER_LEN;
    while offset < end
        && let Some(header) = reader.header(offset)?
    {
        // Leave out the header checksum: it covers `synced_upto`, which differs between nodes.
        for field in [header.id.term, header.id.index, header.crc_payload.into()] {
            digest = crc32c::crc32c_append(digest, &field.to_le_bytes());
        }
        offset += header.record_len() as u32;
    }
    Ok(digest)
}

/// Rewrites the cluster ID in the files of a closed log. Not atomic, so call it again after a
/// crash.
///
/// # Errors
/// A disk operation fails, or the checkpoint or the header of a segment is corrupt.
pub fn change_owner<D: Disk>(disk: &D, cluster_id: u128) -> Result<(), OpenError> {
    let names = disk.list().map_err(LogError::io(
        "list the files of",
        "the message log directory",
    ))?;
    for seq in sequence_numbers(&names) {
        let (header, file) = read_header(disk, seq)?;
        let header = SegmentHeader {
            cluster_id,
            ..header
        };
        repair_header(disk, &file, &header)?;
    }
    if names.iter().any(|name| name == FILE_NAME) {
        change_owner_of_checkpoint(disk, cluster_id)?;
    }
    Ok(())
}

/// Rewrites the whole checkpoint, because its checksums are chained starting from the head.
fn change_owner_of_checkpoint<D: Disk>(disk: &D, cluster_id: u128) -> Result<(), OpenError> {
    let restored = checkpoint::read(disk)?;
    let head = Head {
        cluster_id,
        kept_from: None,
        ..restored.head
    };
    disk.create(UNFINISHED_NAME, head.file_len(&restored.snapshots))
        .and_then(|file| checkpoint::write(disk, &file, &head, &restored.snapshots))
        .and_then(|()| disk.rename(UNFINISHED_NAME, FILE_NAME))
        .and_then(|()| disk.sync_dir())
        .map_err(LogError::io("write", FILE_NAME))?;
    Ok(())
}
