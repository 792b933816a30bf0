//! Detects and repairs corruption: synced data that reads back differently from how it was written.
//!
//! Checksums detect corruption, and repairs always come from another copy. The log never guesses.
//!
//! - A record with valid checksums also counts as corrupt if the log expects a different term at
//!   its offset.
//! - A corrupt copy of a segment header is rewritten from the other copy.
//! - [`LogReader::corrupt_parts`] finds the corrupt records in a segment. All nodes store the same
//!   records at the same offsets, so a peer can [provide](LogReader::intact_records) them, and
//!   [`LogReader::replace`] writes them back in place.
//! - If there is no peer, [recovery](crate::recovery) can skip the corrupt records.

use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_consensus::RecordId;

use crate::corrupt_part::CorruptPart;
use crate::disk::Disk;
use crate::error::{LogError, OpenError};
use crate::reader::LogReader;
use crate::recovery::{UNKNOWN_END, is_replayable, repair_header};
use crate::segment::{
    Kind, RECORD_HEADER_LEN, RecordHeader, RecordHeaders, SEGMENT_HEADER_LEN, Segment,
    SegmentReader, file_name,
};

/// Why a log can't supply any of the records that a peer requested for a repair.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missing {
    /// The log hasn't reached these records yet, but may receive them later.
    Behind,
    /// The records are covered by this log's checkpoint, so it no longer needs them.
    Checkpointed,
    /// This log is corrupt in the same range.
    Corrupt,
    /// The log holds different records in that range, or doesn't have the segment.
    Absent,
}

impl<D: Disk> LogReader<D> {
    /// Verifies every record in a segment, repairs the segment header if needed, and returns the
    /// corrupt ranges (none for a deleted segment). Blocks while it reads the whole segment, so do
    /// not call it from async tasks.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn corrupt_parts(&self, segment: u32) -> Result<Vec<CorruptPart>, LogError> {
        self.check_slowly(segment, |_| ())
    }

    /// Like [`Self::corrupt_parts`], but calls `pause` with the length in bytes of each intact
    /// record, so that the caller can throttle the scan.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn check_slowly(
        &self,
        segment: u32,
        mut pause: impl FnMut(u32),
    ) -> Result<Vec<CorruptPart>, LogError> {
        let directory = self.directory();
        let Some(segment) = directory.segment(segment) else {
            return Ok(Vec::new());
        };
        repair_header(&directory.disk, &segment.file, &segment.header())?;
        let written = directory.ends().written.point;
        let end = if written.segment == segment.seq {
            written.offset
        } else {
            segment.len
        };
        let mut segment_reader = SegmentReader::new(&directory.disk, &segment);
        let mut parts: Vec<CorruptPart> = Vec::new();
        let mut offset = SEGMENT_HEADER_LEN;
        while offset < end {
            let found = disk_error(segment_reader.record(offset))?;
            if let Some((header, _)) = found.flatten() {
                offset += header.record_len() as u32;
                pause(header.record_len() as u32);
                if header.tag.kind == Kind::Seal {
                    break;
                }
                continue;
            }
            let next = next_record(&mut segment_reader, offset, end)?;
            match parts.last_mut() {
                Some(last) if last.end == offset => last.end = next,
                _ => parts.push(CorruptPart {
                    segment: segment.seq,
                    epoch: segment.epoch,
                    start: offset,
                    end: next,
                    last: None,
                    next: None,
                    later_segment: None,
                }),
            }
            offset = next;
        }
        for part in &mut parts {
            part.last = self.known_last(&segment, part.end);
            part.next = record_at(&mut segment_reader, part.end)?;
            if part.last.is_none() && part.end == segment.len {
                let later = directory
                    .segments()
                    .into_iter()
                    .find(|it| it.seq > segment.seq);
                part.later_segment = later.map(|later| (later.seq, later.previous));
            }
        }
        Ok(parts)
    }

    /// Returns the ID of the record that ends at `offset`, for [`CorruptPart::last`]. It is known
    /// only at the end of the log or of the segment.
    fn known_last(&self, segment: &Segment<D::File>, offset: u32) -> Option<RecordId> {
        let written = self.directory().ends().written;
        if written.point == segment.point(offset) {
            return Some(written.last);
        }
        let next = self.directory().segment(segment.seq.saturating_add(1))?;
        if offset != segment.len || !next.continues(segment) {
            return None;
        }
        // The header of the next segment names the last record of this one.
        Some(next.previous)
    }

    /// Returns whether this log has yet to catch up with `part`, and so may receive its records
    /// later.
    pub fn is_before(&self, part: &CorruptPart) -> bool {
        let end = part.end_point();
        let written = self.directory().ends().written;
        if written.point < end {
            return true;
        }
        // This log may end with conflicting records, which the leader has yet to replace.
        if written.point == end && part.last != Some(written.last) {
            return true;
        }
        // Without record IDs, only the later segment can prove that the records match, and this log
        // may not have received it yet.
        match part.later_segment {
            Some((later, _)) => written.point.segment < later && !self.has_same_segment(part),
            None => false,
        }
    }

    /// Returns whether this log's copy of the segment is known to match the requester's, when a
    /// checkpoint has deleted the requester's following segment.
    ///
    /// The requester's segment is committed, but on a former leader the same segment can end with
    /// different records.
    fn has_same_segment(&self, part: &CorruptPart) -> bool {
        let Some((later, previous)) = part.later_segment else {
            return false;
        };
        let directory = self.directory();
        let last = directory.segments().pop().map_or(0, |last| last.seq);
        if directory
            .segment(later)
            .is_some_and(|segment| segment.previous == previous)
        {
            return true;
        }
        // If a checkpoint deleted one of these later segments here, our copy is committed too.
        [later, part.segment.saturating_add(1)]
            .into_iter()
            .any(|seq| seq < last && directory.segment(seq).is_none())
    }

    /// Returns the records of `part`, so that a peer can repair its log. Returns `None` unless this
    /// log holds exactly those records, all intact.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn intact_records(&self, part: &CorruptPart) -> Result<Option<Bytes>, LogError> {
        let Some(segment) = self.segment_of(part) else {
            return Ok(None);
        };
        if self.is_before(part) {
            return Ok(None);
        }
        let mut segment_reader = SegmentReader::new(&self.directory().disk, &segment);
        let Some(records) = disk_error(segment_reader.bytes(part.start, part.len()))? else {
            return Ok(None);
        };
        let Some(last) = last_of_intact(&segment, part, &records) else {
            return Ok(None);
        };
        // Valid checksums are not enough: a former leader may hold different records at the same
        // offsets.
        let is_equal = self.has_same_segment(part)
            || part.last == Some(last)
            || (part.next.is_some() && part.next == record_at(&mut segment_reader, part.end)?);
        Ok(is_equal.then_some(records))
    }

    /// Answers a peer's repair request with the bytes of `part`, zeroing any records that this log
    /// can't supply. If it can supply none, the inner error says why.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn offer(&self, part: &CorruptPart) -> Result<Result<Bytes, Missing>, LogError> {
        if let Some(records) = self.intact_records(part)? {
            return Ok(Ok(records));
        }
        if let Some(records) = self.some_records(part)? {
            return Ok(Ok(records));
        }
        if self.is_before(part) {
            return Ok(Err(Missing::Behind));
        }
        let checkpoint = self.directory().checkpoints().last;
        if checkpoint.is_some_and(|checkpoint| part.end_point() <= checkpoint.replay_from.point) {
            return Ok(Err(Missing::Checkpointed));
        }
        // A log that was not opened has no known end, so corrupt records are indistinguishable from
        // unused space.
        let has_end = self.directory().ends().written.point != UNKNOWN_END;
        if has_end && self.segment_of(part).is_some() {
            let own_parts = self.corrupt_parts(part.segment)?;
            if own_parts
                .iter()
                .any(|own| own.start < part.end && part.start < own.end)
            {
                return Ok(Err(Missing::Corrupt));
            }
        }
        Ok(Err(Missing::Absent))
    }

    /// Returns the bytes of `part` with the records that this log can vouch for, and zeros
    /// elsewhere.
    fn some_records(&self, part: &CorruptPart) -> Result<Option<Bytes>, LogError> {
        let Some(segment) = self.segment_of(part) else {
            return Ok(None);
        };
        let mut segment_reader = SegmentReader::new(&self.directory().disk, &segment);
        let Some(bytes) = disk_error(segment_reader.bytes(part.start, part.len()))? else {
            return Ok(None);
        };
        // All records of a term come from one leader. If the requester has a later record of the
        // same term, it must also have had this one.
        let later_records = [part.last, part.next];
        let mut records = intact_ranges(&segment, part, &bytes);
        records.retain(|(header, _)| {
            later_records
                .iter()
                .flatten()
                .any(|later| later.term == header.id.term && later.index >= header.id.index)
        });
        if records.is_empty() {
            return Ok(None);
        }
        let mut offered = vec![0; bytes.len()];
        for (_, range) in records {
            offered[range.clone()].copy_from_slice(&bytes[range]);
        }
        Ok(Some(offered.into()))
    }

    /// Overwrites corrupt records with `records` from a peer, skipping any that are not valid at
    /// their offset. Returns false if nothing was written.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn replace(&self, part: &CorruptPart, records: &[u8]) -> Result<bool, LogError> {
        let directory = self.directory();
        // Hold the lock so that no checkpoint or truncation deletes or shortens the segment between
        // the checks below and the writes.
        let _checkpoints = directory.checkpoints();
        let Some(segment) = self.segment_of(part) else {
            return Ok(false);
        };
        // The log may have been truncated since. Records written past its end could reappear after
        // a power cut.
        let is_behind_end = part.end_point() > directory.ends().written.point;
        if is_behind_end || records.len() != part.len() as usize {
            return Ok(false);
        }
        let mut ranges = Vec::new();
        if last_of_intact(&segment, part, records).is_some() {
            ranges.push(0..records.len());
        } else {
            let intact = intact_ranges(&segment, part, records);
            ranges.extend(intact.into_iter().map(|(_, range)| range));
        }
        if ranges.is_empty() {
            return Ok(false);
        }
        let name = file_name(part.segment);
        for range in ranges {
            let offset = u64::from(part.start) + range.start as u64;
            directory
                .disk
                .write_at(&segment.file, &mut [IoSlice::new(&records[range])], offset)
                .map_err(LogError::io("repair", &name))?;
        }
        directory
            .disk
            .sync_data(&segment.file)
            .map_err(LogError::io("repair", &name))?;
        for (header, range) in intact_ranges(&segment, part, records) {
            let bytes = part.start + range.start as u32..part.start + range.end as u32;
            segment.restore_term(bytes, header.id.term);
        }
        Ok(true)
    }

    /// Returns whether another node could open a copy of this log: no segment that the checkpoint
    /// needs is lost, and every record after the checkpoint is intact. Reads all of those records.
    ///
    /// # Errors
    /// A disk operation fails.
    pub fn is_intact_behind_checkpoint(&self) -> Result<bool, LogError> {
        Ok(disk_error(is_replayable(self.directory()))? == Some(true))
    }

    /// Returns whether the segment exists and its header was intact when it was opened.
    pub fn has_segment(&self, segment: u32) -> bool {
        self.directory().segment(segment).is_some()
    }

    fn segment_of(&self, part: &CorruptPart) -> Option<Arc<Segment<D::File>>> {
        let segment = self.directory().segment(part.segment)?;
        let is_inside =
            part.start >= SEGMENT_HEADER_LEN && part.start < part.end && part.end <= segment.len;
        (segment.epoch == part.epoch && is_inside).then_some(segment)
    }
}

/// Returns the ID of the last record in `records`, provided that they are valid, contiguous and
/// exactly fill `part`.
fn last_of_intact<F>(segment: &Segment<F>, part: &CorruptPart, records: &[u8]) -> Option<RecordId> {
    let mut len = 0;
    let mut is_sealed = false;
    let mut last = None;
    for (header, payload) in RecordHeaders::new(records, segment.salt, part.start) {
        let is_stale = segment.is_stale(part.start + len as u32, header.id);
        if is_stale || crc32c::crc32c(payload) != header.crc_payload {
            return None;
        }
        len += header.record_len();
        is_sealed = header.tag.kind == Kind::Seal;
        last = Some(header.id);
    }
    // The space after a seal is unused.
    let is_filled = len == u64::from(part.len()) || (is_sealed && part.end == segment.len);
    if !is_filled || records.len() != part.len() as usize {
        return None;
    }
    last
}

/// Returns the valid records in `bytes`, the content of `part`, each with its range within `bytes`.
fn intact_ranges<F>(
    segment: &Segment<F>,
    part: &CorruptPart,
    bytes: &[u8],
) -> Vec<(RecordHeader, Range<usize>)> {
    let mut records = Vec::new();
    let mut start = 0;
    while start + RECORD_HEADER_LEN as usize <= bytes.len() {
        let offset = part.start + start as u32;
        match RecordHeaders::new(&bytes[start..], segment.salt, offset).next() {
            Some((header, payload))
                if crc32c::crc32c(payload) == header.crc_payload
                    && !segment.is_stale(offset, header.id) =>
            {
                let end = start + header.record_len() as usize;
                records.push((header, start..end));
                start = end;
            }
            // A corrupt header's length can't be trusted, so try the next 8-byte boundary.
            _ => start += 8,
        }
    }
    records
}

/// Returns the ID of the record at `offset`, if there is a valid one.
fn record_at<D: Disk>(
    segment_reader: &mut SegmentReader<'_, D>,
    offset: u32,
) -> Result<Option<RecordId>, LogError> {
    let header = disk_error(segment_reader.header(offset))?.flatten();
    Ok(header.map(|header| header.id))
}

/// Returns the offset of the record after the corrupt one at `offset`, or `end` if there is none.
fn next_record<D: Disk>(
    segment_reader: &mut SegmentReader<'_, D>,
    offset: u32,
    end: u32,
) -> Result<u32, LogError> {
    if let Some(Some(header)) = disk_error(segment_reader.header(offset))? {
        return Ok(offset + header.record_len() as u32);
    }
    let next = disk_error(segment_reader.next_header(offset + 8))?.flatten();
    Ok(next.map_or(end, |(next, _)| next.min(end)))
}

/// Propagates I/O errors, and maps errors about unrecognized content to `None`.
fn disk_error<T>(result: Result<T, OpenError>) -> Result<Option<T>, LogError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(OpenError::Disk(error)) => Err(error),
        Err(_) => Ok(None),
    }
}
