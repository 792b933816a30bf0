//! Damage to records that were synced: the disk returns other bytes than the log has written.
//!
//! - A single flipped bit is repaired on the disk, wherever the log reads the record. So are two bits of a payload that has
//!   checksums of its own.
//! - [`LogReader::damaged_parts`] finds other damage in a segment. Other nodes of a cluster have the
//!   same bytes at the same places, so one of them can [provide](LogReader::intact_records) the
//!   records, and [`LogReader::replace`] writes them over the damaged ones.
//! - Without another node, [recovery](crate::recovery) can skip the damaged records.

use std::collections::BTreeSet;
use std::fmt;
use std::io::IoSlice;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::{Bytes, BytesMut};
use serde::{Deserialize, Serialize};
use warren_consensus::RecordId;

use crate::bit_flip;
use crate::disk::Disk;
use crate::folder::Segment;
use crate::log::LogError;
use crate::reader::LogReader;
use crate::recovery::OpenError;
use crate::segment::{
    Decoded, Kind, LogPoint, RECORD_HEADER_LEN, RecordHeader, RecordHeaders, SEGMENT_HEADER_LEN,
    Tag, file_name,
};
use crate::segment_reader::SegmentReader;

/// Returns whether a payload is valid, although a bit of it was repaired.
pub type CheckPayload = fn(Tag, &[u8]) -> bool;

/// Consecutive damaged records of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DamagedPart {
    /// The segment's sequence number.
    pub segment: u32,
    /// The segment's epoch. Segments of other nodes with the same epoch have the same records.
    pub epoch: u64,
    /// Offset of the first damaged record.
    pub start: u32,
    /// Offset behind the last damaged record.
    pub end: u32,
    /// The last damaged record, if this is known. If another log has this record or the `next` one at
    /// the same place, all earlier records are equal, too (Raft §5.3).
    pub last: Option<RecordId>,
    /// The record behind the part. `None`: the segment or the log ends with the part.
    pub next: Option<RecordId>,
    /// Identifies the end of a segment if a checkpoint has deleted the next one, so that `last` and `next` are unknown. It has
    /// the number of a later segment, and the last record before that segment.
    #[serde(default)]
    pub later_segment: Option<(u32, RecordId)>,
}

impl DamagedPart {
    /// Length in bytes.
    #[expect(
        clippy::len_without_is_empty,
        reason = "a part has at least one record"
    )]
    pub fn len(&self) -> u32 {
        self.end - self.start
    }
}

impl fmt::Display for DamagedPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, start, end) = (file_name(self.segment), self.start, self.end);
        write!(f, "bytes {start} to {end} of {file}")
    }
}

/// Repairs flipped bits, and counts them.
#[derive(Debug)]
pub(crate) struct BitRepairs {
    is_valid: CheckPayload,
    count: AtomicU64,
    /// The expected and the actual checksum of each payload without a repair. A second search would take up to half a second.
    failed: Mutex<BTreeSet<(u32, u32)>>,
}

impl BitRepairs {
    pub(crate) fn new(is_valid: CheckPayload) -> Self {
        Self {
            is_valid,
            count: AtomicU64::new(0),
            failed: Mutex::default(),
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    pub(crate) fn add(&self) {
        self.count.fetch_add(1, Relaxed);
    }

    /// Returns the header and the payload of the synced record at `offset`, and repairs a flipped bit on
    /// the disk. Returns `None` if the record does not match its checksums.
    pub(crate) fn record<D: Disk>(
        &self,
        segment_reader: &mut SegmentReader<'_, D>,
        offset: u32,
    ) -> Result<Option<(RecordHeader, Bytes)>, OpenError> {
        match self.header(segment_reader, offset)? {
            Some(header) => self.payload_of(header, segment_reader, offset),
            None => Ok(None),
        }
    }

    /// As [`Self::record`], for a record that may not be synced. It needs an intact header: a power cut
    /// can leave a mixture of two headers, of which a repair would return the wrong one.
    pub(crate) fn unsynced_record<D: Disk>(
        &self,
        segment_reader: &mut SegmentReader<'_, D>,
        offset: u32,
    ) -> Result<Option<(RecordHeader, Bytes)>, OpenError> {
        match segment_reader.header(offset)? {
            Some(header) => self.payload_of(header, segment_reader, offset),
            None => Ok(None),
        }
    }

    fn payload_of<D: Disk>(
        &self,
        header: RecordHeader,
        segment_reader: &mut SegmentReader<'_, D>,
        offset: u32,
    ) -> Result<Option<(RecordHeader, Bytes)>, OpenError> {
        let start = offset + RECORD_HEADER_LEN;
        let payload = segment_reader.bytes(start, header.len)?;
        if crc32c::crc32c(&payload) == header.crc_payload {
            return Ok(Some((header, payload)));
        }
        let mut repaired = BytesMut::from(payload);
        let Some(changed) = self.repair(&header, &mut repaired) else {
            return Ok(None);
        };
        for index in changed {
            segment_reader.write(start + index as u32, &repaired[index..=index])?;
            self.add();
        }
        Ok(Some((header, repaired.freeze())))
    }

    /// Repairs one or two flipped bits of a payload, and returns the indexes of their bytes.
    fn repair(&self, header: &RecordHeader, payload: &mut [u8]) -> Option<Vec<usize>> {
        let is_valid = |payload: &[u8]| (self.is_valid)(header.tag, payload);
        let checksums = (header.crc_payload, crc32c::crc32c(payload));
        if let Some(index) = bit_flip::repair(payload, header.crc_payload) {
            return is_valid(payload).then(|| vec![index]);
        }
        let mut failed = self.failed.lock().unwrap_or_else(PoisonError::into_inner);
        if !failed.insert(checksums) {
            return None;
        }
        let pair = bit_flip::repair_pair(payload, header.crc_payload, is_valid)?;
        failed.remove(&checksums);
        Some(pair.into())
    }

    /// Returns the header at `offset`, as [`SegmentReader::header`] does, and repairs a flipped bit on
    /// the disk.
    fn header<D: Disk>(
        &self,
        segment_reader: &mut SegmentReader<'_, D>,
        offset: u32,
    ) -> Result<Option<RecordHeader>, OpenError> {
        let damaged = match segment_reader.header(offset) {
            Ok(None) => segment_reader.header_bytes(offset)?,
            // A flipped bit can also look like a later version.
            Err(OpenError::Newer { .. }) => segment_reader.header_bytes(offset)?,
            header => return header,
        };
        let Some(mut bytes) = damaged else {
            return Ok(None);
        };
        let salt = segment_reader.salt();
        for bit in 0..8 * bytes.len() {
            let mask = 1 << (bit % 8);
            bytes[bit / 8] ^= mask;
            if matches!(
                RecordHeader::decode(&bytes, salt, offset),
                Decoded::Header(_)
            ) {
                segment_reader.write(offset, &bytes)?;
                self.add();
                return segment_reader.header(offset);
            }
            bytes[bit / 8] ^= mask;
        }
        segment_reader.header(offset)
    }
}

impl<D: Disk> LogReader<D> {
    /// Returns the number of flipped bits that the log has repaired since it was opened.
    pub fn repaired_bits(&self) -> u64 {
        self.folder().bit_repairs.count()
    }

    /// Verifies all records of a segment, and repairs flipped bits. Returns the parts that are still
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
        let folder = self.folder();
        let Some(segment) = folder.segment(segment) else {
            return Ok(Vec::new());
        };
        let written = folder.ends().written.point;
        let end = if written.segment == segment.seq {
            written.offset
        } else {
            segment.len
        };
        let mut segment_reader = SegmentReader::new(&folder.disk, &segment);
        let mut parts: Vec<DamagedPart> = Vec::new();
        let mut offset = SEGMENT_HEADER_LEN;
        while offset < end {
            let found = disk_error(folder.bit_repairs.record(&mut segment_reader, offset))?;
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
                let later = folder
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
        let written = self.folder().ends().written;
        if written.point == segment.point(offset) {
            return Some(written.last);
        }
        let next = self.folder().segment(segment.seq.saturating_add(1))?;
        (offset == segment.len && next.continues(segment)).then_some(next.previous)
    }

    /// Returns whether this log may get the records of a part later.
    pub fn is_before(&self, part: &DamagedPart) -> bool {
        let end = LogPoint {
            segment: part.segment,
            offset: part.end,
        };
        let written = self.folder().ends().written;
        // A log that ends with other records has to replace them.
        let has_other_end = written.point == end && part.last != Some(written.last);
        let lacks_proof = part.later_segment.is_some_and(|(later, _)| {
            written.point.segment < later && !self.has_same_segment(part)
        });
        written.point < end || has_other_end || lacks_proof
    }

    /// Returns whether this log has the same segment as a node that has deleted the next one after a checkpoint.
    ///
    /// The segment of that node is committed. In the log of a former leader, it can end with other records.
    fn has_same_segment(&self, part: &DamagedPart) -> bool {
        let Some((later, previous)) = part.later_segment else {
            return false;
        };
        let folder = self.folder();
        let last = folder.segments().pop().map_or(0, |last| last.seq);
        // After a checkpoint of this log, its own segment is committed, too.
        let is_deleted = |seq| seq < last && folder.segment(seq).is_none();
        let has_later = folder
            .segment(later)
            .is_some_and(|it| it.previous == previous);
        has_later || is_deleted(later) || is_deleted(part.segment.saturating_add(1))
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
        let mut segment_reader = SegmentReader::new(&self.folder().disk, &segment);
        let Some(records) = disk_error(segment_reader.bytes(part.start, part.len()))? else {
            return Ok(None);
        };
        let Some(last) = last_of_intact(&segment, part, &records) else {
            return Ok(None);
        };
        let is_equal = self.has_same_segment(part)
            || part.last == Some(last)
            || (part.next.is_some() && part.next == record_at(&mut segment_reader, part.end)?);
        Ok(is_equal.then_some(records))
    }

    /// Replaces damaged records by the `records` of another node. Returns false if these are not
    /// valid at this place.
    ///
    /// # Errors
    /// The disk fails.
    pub fn replace(&self, part: &DamagedPart, records: &[u8]) -> Result<bool, LogError> {
        let folder = self.folder();
        // Only one of them changes the files of the log at a time.
        let _checkpoints = folder.checkpoints();
        let Some(segment) = self.segment_of(part) else {
            return Ok(false);
        };
        let end = LogPoint {
            segment: part.segment,
            offset: part.end,
        };
        // The log may have been cut meanwhile. Records behind its end could return after a power cut.
        let is_behind_end = end > folder.ends().written.point;
        if is_behind_end || last_of_intact(&segment, part, records).is_none() {
            return Ok(false);
        }
        let slices = &mut [IoSlice::new(records)];
        folder
            .disk
            .write_at(&segment.file, slices, part.start.into())
            .and_then(|()| folder.disk.sync_data(&segment.file))
            .map_err(LogError::io("repair", &file_name(part.segment)))?;
        Ok(true)
    }

    /// Returns whether this log has a segment with an intact header.
    pub fn has_segment(&self, segment: u32) -> bool {
        self.folder().segment(segment).is_some()
    }

    fn segment_of(&self, part: &DamagedPart) -> Option<Arc<Segment<D::File>>> {
        let segment = self.folder().segment(part.segment)?;
        let is_inside =
            part.start >= SEGMENT_HEADER_LEN && part.start < part.end && part.end <= segment.len;
        (segment.epoch == part.epoch && is_inside).then_some(segment)
    }
}

/// Returns the last one of `records`. Returns `None` if they are not consecutive valid records that fill this part.
fn last_of_intact<F>(segment: &Segment<F>, part: &DamagedPart, records: &[u8]) -> Option<RecordId> {
    let (mut len, mut is_sealed, mut last) = (0, false, None);
    for (header, payload) in RecordHeaders::new(records, segment.salt, part.start) {
        if crc32c::crc32c(payload) != header.crc_payload {
            return None;
        }
        len += header.record_len();
        is_sealed = header.tag.kind == Kind::Seal;
        last = Some(header.id);
    }
    // The rest of a segment behind its seal has no records.
    let is_filled = len == u64::from(part.len()) || (is_sealed && part.end == segment.len);
    last.filter(|_| is_filled && records.len() == part.len() as usize)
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

/// Returns `None` for content that this program has not written.
fn disk_error<T>(result: Result<T, OpenError>) -> Result<Option<T>, LogError> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(OpenError::Disk(error)) => Err(error),
        Err(_) => Ok(None),
    }
}
