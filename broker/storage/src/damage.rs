//! Damage to records that were synced: the disk returns other bytes than the log has written.
//!
//! Checksums detect the damage, and only a second copy repairs it. The log never guesses bytes.
//!
//! - A record with valid checksums is damaged, too, if the log knows another term for its place.
//! - A damaged copy of a segment's header is written again.
//! - [`LogReader::damaged_parts`] finds damaged records in a segment. Other nodes of a cluster have the
//!   same bytes at the same places, so one of them can [provide](LogReader::intact_records) the
//!   records, and [`LogReader::replace`] writes them over the damaged ones.
//! - Without another node, [recovery](crate::recovery) can skip the damaged records.

use std::io::IoSlice;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use warren_consensus::RecordId;

use crate::damaged_part::DamagedPart;
use crate::disk::Disk;
use crate::error::{LogError, OpenError};
use crate::reader::LogReader;
use crate::recovery::{UNKNOWN_END, is_replayable, repair_header};
use crate::segment::{
    Kind, RECORD_HEADER_LEN, RecordHeader, RecordHeaders, SEGMENT_HEADER_LEN, Segment,
    SegmentReader, file_name,
};

/// The reason why a log has none of the records that another node asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missing {
    /// The log ends before the records, and may get them later.
    Behind,
    /// The checkpoint of the log contains the effect of the records, so the log does not need them.
    Checkpointed,
    /// The log is damaged at the same place.
    Damaged,
    /// The log has other records there, or not this segment.
    Absent,
}

impl<D: Disk> LogReader<D> {
    /// Verifies all records of a segment, and repairs its header. Returns the parts that are
    /// damaged. A deleted segment has none. Reads the whole segment, so do not call this from async
    /// tasks.
    ///
    /// # Errors
    /// The disk fails.
    pub fn damaged_parts(&self, segment: u32) -> Result<Vec<DamagedPart>, LogError> {
        self.check_slowly(segment, |_| ())
    }

    /// As [`Self::damaged_parts`], but calls `pause` with the length of each record in bytes.
    ///
    /// # Errors
    /// The disk fails.
    pub fn check_slowly(
        &self,
        segment: u32,
        mut pause: impl FnMut(u32),
    ) -> Result<Vec<DamagedPart>, LogError> {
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
        let mut parts: Vec<DamagedPart> = Vec::new();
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
                _ => parts.push(DamagedPart {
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

    /// Returns the [`DamagedPart::last`] of a part that ends at `offset`, if the log or the segment ends there.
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

    /// Returns whether this log may get the records of a part later.
    pub fn is_before(&self, part: &DamagedPart) -> bool {
        let end = part.end_point();
        let written = self.directory().ends().written;
        if written.point < end {
            return true;
        }
        // A log that ends with other records has to replace them.
        if written.point == end && part.last != Some(written.last) {
            return true;
        }
        // Without ids, only the later segment shows that the records are equal, and this log can still get it.
        match part.later_segment {
            Some((later, _)) => written.point.segment < later && !self.has_same_segment(part),
            None => false,
        }
    }

    /// Returns whether this log has the same segment as a node that has deleted the next one after a checkpoint.
    ///
    /// The segment of that node is committed. In the log of a former leader, it can end with other records.
    fn has_same_segment(&self, part: &DamagedPart) -> bool {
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
        // After a checkpoint of this log, its own segment is committed, too.
        [later, part.segment.saturating_add(1)]
            .into_iter()
            .any(|seq| seq < last && directory.segment(seq).is_none())
    }

    /// Returns the records at this place for a node on whose disk they are damaged. Returns `None` if
    /// this log does not have exactly these records, or has damaged ones.
    ///
    /// # Errors
    /// The disk fails.
    pub fn intact_records(&self, part: &DamagedPart) -> Result<Option<Bytes>, LogError> {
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
        // Valid checksums are not sufficient, because a former leader can have other records at the same place.
        let is_equal = self.has_same_segment(part)
            || part.last == Some(last)
            || (part.next.is_some() && part.next == record_at(&mut segment_reader, part.end)?);
        Ok(is_equal.then_some(records))
    }

    /// Returns the bytes of a part for a node on whose disk it is damaged, with zeros instead of the records that this log
    /// lacks. If it has none of them, returns the reason.
    ///
    /// # Errors
    /// The disk fails.
    pub fn offer(&self, part: &DamagedPart) -> Result<Result<Bytes, Missing>, LogError> {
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
        // A log without a known end waits for a copy. Without that end, damaged records look like unused space.
        let has_end = self.directory().ends().written.point != UNKNOWN_END;
        if has_end && self.segment_of(part).is_some() {
            let own_parts = self.damaged_parts(part.segment)?;
            if own_parts
                .iter()
                .any(|own| own.start < part.end && part.start < own.end)
            {
                return Ok(Err(Missing::Damaged));
            }
        }
        Ok(Err(Missing::Absent))
    }

    /// Returns the bytes of a part of which this log has only some records, with zeros instead of the others.
    fn some_records(&self, part: &DamagedPart) -> Result<Option<Bytes>, LogError> {
        let Some(segment) = self.segment_of(part) else {
            return Ok(None);
        };
        let mut segment_reader = SegmentReader::new(&self.directory().disk, &segment);
        let Some(bytes) = disk_error(segment_reader.bytes(part.start, part.len()))? else {
            return Ok(None);
        };
        // One leader has written all records of a term. So if the other log has a later record of the same term, it also had
        // this one.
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

    /// Replaces damaged records by the `records` of another node, as far as these are valid at this place. Returns false if
    /// none of them is.
    ///
    /// # Errors
    /// The disk fails.
    pub fn replace(&self, part: &DamagedPart, records: &[u8]) -> Result<bool, LogError> {
        let directory = self.directory();
        // Checkpoints and cuts hold this lock, too. They could otherwise delete or shorten the segment between the checks
        // below and the writes.
        let _checkpoints = directory.checkpoints();
        let Some(segment) = self.segment_of(part) else {
            return Ok(false);
        };
        // The log may have been cut meanwhile. Records behind its end could return after a power cut.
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

    /// Returns whether another node could open a copy of this log, because no segment of the checkpoint is lost, and no
    /// later record is damaged. Reads all these records.
    ///
    /// # Errors
    /// The disk fails.
    pub fn is_intact_behind_checkpoint(&self) -> Result<bool, LogError> {
        Ok(disk_error(is_replayable(self.directory()))? == Some(true))
    }

    /// Returns whether this log has a segment with an intact header.
    pub fn has_segment(&self, segment: u32) -> bool {
        self.directory().segment(segment).is_some()
    }

    fn segment_of(&self, part: &DamagedPart) -> Option<Arc<Segment<D::File>>> {
        let segment = self.directory().segment(part.segment)?;
        let is_inside =
            part.start >= SEGMENT_HEADER_LEN && part.start < part.end && part.end <= segment.len;
        (segment.epoch == part.epoch && is_inside).then_some(segment)
    }
}

/// Returns the last one of `records`. Returns `None` if they are not consecutive valid records that fill this part.
fn last_of_intact<F>(segment: &Segment<F>, part: &DamagedPart, records: &[u8]) -> Option<RecordId> {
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
    // The rest of a segment behind its seal has no records.
    let is_filled = len == u64::from(part.len()) || (is_sealed && part.end == segment.len);
    if !is_filled || records.len() != part.len() as usize {
        return None;
    }
    last
}

/// Returns the valid records among the `bytes` of a part, each with its range in them.
fn intact_ranges<F>(
    segment: &Segment<F>,
    part: &DamagedPart,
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
            // A damaged header has no usable length, but each record begins at a multiple of 8.
            _ => start += 8,
        }
    }
    records
}

/// Returns the id of the record at `offset`, if there is a valid one.
fn record_at<D: Disk>(
    segment_reader: &mut SegmentReader<'_, D>,
    offset: u32,
) -> Result<Option<RecordId>, LogError> {
    let header = disk_error(segment_reader.header(offset))?.flatten();
    Ok(header.map(|header| header.id))
}

/// Returns the offset of the record behind the damaged one at `offset`, or `end`.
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

/// Returns `None` for content that this binary has not written.
fn disk_error<T>(result: Result<T, OpenError>) -> Result<Option<T>, LogError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(OpenError::Disk(error)) => Err(error),
        Err(_) => Ok(None),
    }
}
