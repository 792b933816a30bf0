//! Creates, truncates and deletes segment files.

use std::io::{self};
use std::sync::{Arc, PoisonError};

use super::Directory;
use super::spares::UnfinishedFile;
use crate::disk::{Disk, write_synced};
use crate::error::LogError;
use crate::segment::{Segment, SegmentHeader, file_name};

/// Bytes copied between syncs.
const STEP: usize = 1 << 20;

impl<D: Disk> Directory<D> {
    /// Durably creates an empty segment from a spare or new file. The file is renamed to `wal-*`
    /// last, so every segment file has a complete header. If the disk is full, no segment is
    /// created.
    pub(crate) fn create_segment(
        &self,
        header: &SegmentHeader,
    ) -> Result<Arc<Segment<D::File>>, LogError> {
        let name = file_name(header.seq);
        let UnfinishedFile {
            name: unfinished,
            file,
            filled,
        } = self.unfinished_file(header.segment_len)?;
        let created = write_synced(&self.disk, &file, &header.encode(), 0)
            .and_then(|()| self.disk.rename(&unfinished, &name));
        if let Err(source) = created {
            let action = "create the segment";
            return Err(self.creation_error(&unfinished, action, &name, source));
        }
        self.sync_name(&name)?;
        let mut segment = Segment::new(header, file);
        segment.filled = filled;
        Ok(self.insert(segment))
    }

    /// Deletes the segments for which `needed` returns false, and returns how many there were.
    /// Files that no reader has open are recycled as spares, up to a limit.
    pub(crate) fn delete_segments(&self, needed: impl Fn(u32) -> bool) -> Result<u32, LogError> {
        let deleted: Vec<_> = {
            let mut segments = self
                .segments
                .write()
                .unwrap_or_else(PoisonError::into_inner);
            segments
                .extract_if(.., |seq, _| !needed(*seq))
                .map(|(_, segment)| segment)
                .collect()
        };
        let count = deleted.len() as u32;
        for segment in deleted {
            self.recycle_or_delete(segment)?;
        }
        // No directory sync is needed. If a crash brings back a deleted segment, recovery ignores
        // it because the checkpoint doesn't list it.
        Ok(count)
    }

    /// Deletes all segments after `seq`, newest first. The files are not recycled: the leader may
    /// have a segment with the same number and epoch, in which the old records would pass their
    /// checksums.
    pub(crate) fn delete_segments_after(&self, seq: u32) -> Result<(), LogError> {
        let segments = self.segments();
        for segment in segments.iter().rev().take_while(|last| last.seq > seq) {
            let name = file_name(segment.seq);
            // Make each removal durable before the next, because recovery treats a gap between
            // segments as corruption.
            self.remove(&name)?;
            self.sync_name(&name)?;
            self.segments
                .write()
                .unwrap_or_else(PoisonError::into_inner)
                .remove(&segment.seq);
        }
        Ok(())
    }

    /// Truncates a segment by replacing its file with a copy that is zeroed from `end` on. If the
    /// disk is full, the segment is left unchanged.
    pub(crate) fn shorten_segment(
        &self,
        segment: &Segment<D::File>,
        end: u32,
    ) -> Result<Arc<Segment<D::File>>, LogError> {
        let name = file_name(segment.seq);
        let unfinished = self.unfinished_name();
        let file = self
            .create_with_reserve(&unfinished, segment.len.into())
            .and_then(|file| {
                self.copy(&segment.file, &file, end)?;
                self.disk.rename(&unfinished, &name)?;
                Ok(file)
            })
            .map_err(|source| {
                self.creation_error(&unfinished, "truncate the segment", &name, source)
            })?;
        self.sync_name(&name)?;
        Ok(self.insert(segment.shortened(file, end)))
    }

    /// Copies the first `end` bytes of a file to another file, and syncs them.
    fn copy(&self, from: &D::File, to: &D::File, end: u32) -> io::Result<()> {
        let end = u64::from(end);
        let mut buffer = vec![0; STEP];
        for offset in (0..end).step_by(STEP) {
            let len = (end - offset).min(STEP as u64);
            let bytes = &mut buffer[..len as usize];
            self.disk.read_at(from, bytes, offset)?;
            write_synced(&self.disk, to, bytes, offset)?;
        }
        Ok(())
    }
}
