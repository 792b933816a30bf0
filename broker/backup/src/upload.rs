//! Uploads the log bytes that the bucket doesn't have yet.

use std::io::Read;
use std::pin::pin;

use anyhow::Context;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use warren_storage::{FileDisk, Position, RecoveryFiles, Retention};
use warren_telemetry::metrics::BackupMetrics;

use crate::bucket::Bucket;
use crate::manifest::{
    Contents, Corrupt, PART_BYTES, Part, RecoveryPoint, StoredCheckpoint, StoredFile,
};

/// Parts below this size in bytes are candidates for merging.
const SMALL_BYTES: u32 = 128 << 10;

/// If a segment has more small parts than this, the next base re-uploads them as large ones. Otherwise, restoring a
/// quiet broker would take one request for every interval that it ever ran.
const SMALL_PARTS_MAX: usize = 64;

/// The uploads for one manifest. Reading the log blocks the thread.
pub(crate) struct Upload<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) log: &'a Retention<FileDisk>,
    pub(crate) metrics: &'a BackupMetrics,
    /// Number of the manifest.
    pub(crate) number: u64,
    /// The manifest's last recovery point.
    pub(crate) end: RecoveryPoint,
    /// Number of concurrent part uploads.
    pub(crate) concurrency: usize,
}

impl Upload<'_> {
    /// Uploads the missing bytes of `segments` and adds them to `staged`. After an error, `staged` keeps the parts that
    /// succeeded.
    ///
    /// # Errors
    /// [`ReadError::Deleted`](warren_storage::ReadError::Deleted) if a checkpoint deleted a segment during the upload.
    pub(crate) async fn segments(
        &self,
        staged: &mut Contents,
        segments: impl Iterator<Item = u32>,
    ) -> anyhow::Result<()> {
        for seq in segments {
            let file = staged.segments.entry(seq).or_default();
            self.segment(seq, file).await?;
        }
        Ok(())
    }

    /// Uploads every file needed to open the log, and returns them.
    pub(crate) async fn base(
        &self,
        staged: &mut Contents,
        mut files: RecoveryFiles<FileDisk>,
    ) -> anyhow::Result<Contents> {
        let mut needed = std::mem::take(&mut files.retained);
        needed.extend(files.replay_from.point.segment..=self.end.segment);
        self.segments(staged, needed.iter().copied()).await?;
        self.checkpoint(staged, files).await?;
        let mut base = staged.clone();
        base.segments.retain(|seq, _| needed.contains(seq));
        for (seq, file) in &mut base.segments {
            if let Some(first) = first_part_to_merge(file)
                && self.log.segment_len(*seq).is_ok()
                && self.is_intact(*seq, file)
            {
                file.parts.truncate(first);
                self.segment(*seq, file).await?;
            }
        }
        Ok(base)
    }

    /// Re-uploads one segment in `staged` that still has parts from before manifest `number`. Returns false if there is
    /// none left.
    pub(crate) async fn renew_segment(
        &self,
        staged: &mut Contents,
        number: u64,
    ) -> anyhow::Result<bool> {
        // Skip segments that the log has deleted: the next base won't list them.
        let is_old = |seq: u32, file: &StoredFile| {
            file.parts.iter().any(|part| part.number() < number)
                && self.log.segment_len(seq).is_ok()
        };
        let mut segments = staged.segments.iter_mut();
        let Some((seq, file)) = segments.find(|(seq, file)| is_old(**seq, file)) else {
            return Ok(false);
        };
        let mut renewed = StoredFile::default();
        if !self.is_intact(*seq, file) {
            // The bucket may have received the segment before it was corrupted on disk.
            match self.copy_in_bucket(file).await {
                Err(error) if error.is::<Corrupt>() => {}
                copy => renewed = copy?,
            }
        }
        self.segment(*seq, &mut renewed).await?;
        *file = renewed;
        Ok(true)
    }

    /// Returns whether the uploaded range of a segment is still intact on disk.
    fn is_intact(&self, segment: u32, file: &StoredFile) -> bool {
        let corrupt = self.log.corrupt_ranges(segment, 0..file.end() as u32);
        corrupt.is_ok_and(|ranges| ranges.is_empty())
    }

    /// Copies the parts of a file to new objects.
    async fn copy_in_bucket(&self, file: &StoredFile) -> anyhow::Result<StoredFile> {
        let mut copy = StoredFile {
            len: file.len,
            parts: Vec::new(),
        };
        let chunks = stream::iter(&file.parts)
            .then(async |part| Ok((part.offset, self.bucket.part(part).await?.to_vec())));
        self.parts(&mut copy, pin!(chunks)).await?;
        for (new, original) in copy.parts.iter_mut().zip(&file.parts) {
            new.has_corrupt_records = original.has_corrupt_records;
        }
        Ok(copy)
    }

    async fn segment(&self, segment: u32, file: &mut StoredFile) -> anyhow::Result<()> {
        if file.len == 0 {
            file.len = self.log.segment_len(segment)?.into();
        }
        let start = file.end();
        let end = self.end.used_len(segment, file.len);
        if start >= end {
            return Ok(());
        }
        let corrupt = self.log.corrupt_ranges(segment, start as u32..end as u32)?;
        let chunks = stream::iter(ranges(start, end)).map(|(offset, len)| {
            let position = Position {
                segment,
                offset: offset as u32,
                len: len as u32,
            };
            Ok((offset, self.log.read_bytes(position)?))
        });
        let known = file.parts.len();
        let uploaded = self.parts(file, chunks).await;
        for part in &mut file.parts[known..] {
            part.has_corrupt_records = corrupt
                .iter()
                .any(|range| u64::from(range.start) < part.end() && part.offset < range.end.into());
        }
        uploaded
    }

    async fn checkpoint(
        &self,
        staged: &mut Contents,
        files: RecoveryFiles<FileDisk>,
    ) -> anyhow::Result<()> {
        let id = checkpoint_id(&files);
        if staged.checkpoint.as_ref().map(|stored| stored.id) == id {
            return Ok(());
        }
        let (Some(id), Some(mut source)) = (id, files.checkpoint) else {
            staged.checkpoint = None;
            return Ok(());
        };
        let mut file = StoredFile {
            len: source.file_len(),
            parts: Vec::new(),
        };
        let chunks = stream::iter(ranges(0, file.len)).map(|(offset, len)| {
            let mut bytes = vec![0; len as usize];
            let read = source.read_exact(&mut bytes);
            read.context("cannot read the checkpoint")?;
            Ok((offset, bytes))
        });
        self.parts(&mut file, chunks).await?;
        for part in &mut file.parts {
            part.has_corrupt_records = files.lost_segments > 0;
        }
        staged.checkpoint = Some(StoredCheckpoint { id, file });
        Ok(())
    }

    /// Uploads consecutive `(offset, bytes)` chunks, and appends their parts to `file`.
    async fn parts(
        &self,
        file: &mut StoredFile,
        chunks: impl Stream<Item = anyhow::Result<(u64, Vec<u8>)>> + Unpin,
    ) -> anyhow::Result<()> {
        let mut uploads = chunks
            .map_ok(|(offset, bytes)| self.bucket.put_part(self.number, offset, bytes))
            .try_buffered(self.concurrency);
        while let Some((part, len)) = uploads.try_next().await? {
            self.metrics.uploaded(len);
            file.parts.push(part);
        }
        Ok(())
    }
}

/// Returns the [id](StoredCheckpoint::id) of the log's checkpoint.
pub(crate) fn checkpoint_id(files: &RecoveryFiles<FileDisk>) -> Option<(u64, u64)> {
    let id = (files.number, files.replay_from.last.index);
    files.checkpoint.as_ref().map(|_| id)
}

/// Splits the byte range `start..end` into the `(offset, length)` of each part.
fn ranges(mut start: u64, end: u64) -> impl Iterator<Item = (u64, u64)> {
    std::iter::from_fn(move || {
        let offset = start;
        start = (offset + 1).next_multiple_of(PART_BYTES).min(end);
        (offset < end).then(|| (offset, start - offset))
    })
}

/// Returns the index of the first small part, if there are enough of them to merge.
fn first_part_to_merge(file: &StoredFile) -> Option<usize> {
    let mut small = Vec::new();
    for (index, part) in file.parts.iter().enumerate() {
        if part.len < SMALL_BYTES && begins_between_records(part) {
            small.push(index);
        }
    }
    if small.len() <= SMALL_PARTS_MAX {
        return None;
    }
    Some(small[0])
}

/// Returns whether this node may re-upload a segment starting at `part`.
///
/// An earlier leader may have uploaded the preceding parts. All nodes have the same records, but the record headers
/// differ in `synced_upto` and checksum, so a header spliced from two nodes would be corrupt. Parts end on record
/// boundaries, except where [`ranges`] splits at a multiple of [`PART_BYTES`].
fn begins_between_records(part: &Part) -> bool {
    part.offset == 0 || !part.offset.is_multiple_of(PART_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_end_at_multiples_of_their_maximum() {
        let parts: Vec<_> = ranges(8, 2 * PART_BYTES + 16).collect();
        let expected = [
            (8, PART_BYTES - 8),
            (PART_BYTES, PART_BYTES),
            (2 * PART_BYTES, 16),
        ];
        assert_eq!(parts, expected);
        assert_eq!(ranges(8, 8).count(), 0);
    }
}
