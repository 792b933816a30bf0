//! Replays records during recovery, skipping corrupt ones where loss is accepted.

use std::io::IoSlice;
use std::ops::Range;

use bytes::Bytes;
use warren_consensus::{LogTerms, RecordId};

use super::{Recovered, corrupt};
use crate::checkpoint;
use crate::corrupt_part::CorruptPart;
use crate::directory::Directory;
use crate::disk::{Disk, Files};
use crate::error::{LogError, OpenError};
use crate::segment::{
    LogPoint, Position, RECORD_HEADER_LEN, RecordHeader, RecordHeaderBytes, RecordSequence,
    SEGMENT_HEADER_LEN, Segment, SegmentReader, UNKNOWN_TERM, check_previous, file_name, padded,
    stamp,
};
use crate::synced_end::SyncedEnd;

/// Visits all records of the open segments from `start` on, and adds them to `replayed`. Returns
/// the end of the last one.
pub(super) fn visit_records<D: Disk>(
    directory: &Directory<D>,
    start: LogPoint,
    replayed: &mut Replayed,
    visit: &mut impl FnMut(Recovered),
) -> Result<LogPoint, OpenError> {
    let mut end = start;
    for segment in directory
        .segments()
        .into_iter()
        .skip_while(|segment| segment.seq < start.segment)
    {
        if segment.seq > start.segment {
            let continues =
                check_finished(end, replayed).and_then(|()| check_continued(&segment, replayed));
            if let Err(error) = continues {
                if !replayed.accepts_loss && !replayed.has_lost_seal {
                    return Err(error);
                }
                // Resume from this segment's header, which names the last lost record.
                replayed.skip_to(segment.previous);
            }
            end.offset = SEGMENT_HEADER_LEN;
        } else if start.offset > segment.len {
            let file = file_name(segment.seq);
            return Err(OpenError::Corrupt {
                file: checkpoint::FILE_NAME.to_owned(),
                offset: 0,
                reason: format!("the replay position is after the end of {file}"),
            });
        }
        end = LogPoint {
            segment: segment.seq,
            offset: scan(directory, &segment, end.offset, replayed, visit)?,
        };
    }
    Ok(end)
}

/// Checks that the segment ending at `end` is sealed, as it must be when another segment follows.
fn check_finished(end: LogPoint, replayed: &Replayed) -> Result<(), OpenError> {
    if replayed.records.is_sealed() {
        return Ok(());
    }
    let reason =
        "a record does not match its checksum, although its segment was finished and synced";
    Err(corrupt(end.segment, end.offset, reason))
}

/// Checks that a segment begins after the last record.
fn check_continued<F>(segment: &Segment<F>, replayed: &Replayed) -> Result<(), OpenError> {
    check_previous(segment.previous, replayed.records.last())
        .map_err(|reason| corrupt(segment.seq, 0, reason))
}

/// The state of a replay.
pub(crate) struct Replayed {
    pub(crate) records: RecordSequence,
    /// Length of the records in bytes.
    pub(crate) len: u64,
    /// See [`Options::accepts_loss`](crate::Options::accepts_loss).
    pub(super) accepts_loss: bool,
    /// See [`Options::lost_parts`](crate::Options::lost_parts).
    pub(super) lost_parts: Vec<CorruptPart>,
    /// The log is known to have been synced at least this far.
    synced: SyncedEnd,
    /// Whether the log is already open, in which case `synced` is its exact end.
    is_open: bool,
    /// True if the rest of the current segment was skipped.
    has_lost_seal: bool,
    /// Unsynced records past the end of the log, cached if recovery has already scanned for them.
    pub(super) unsynced: Option<LaterRecords>,
}

impl Replayed {
    /// Starts a replay. `earlier` holds the terms of the records before the replay position.
    pub(super) fn new(earlier: LogTerms, synced: SyncedEnd) -> Self {
        Self {
            records: RecordSequence::new(earlier),
            len: 0,
            accepts_loss: false,
            lost_parts: Vec::new(),
            synced,
            is_open: false,
            has_lost_seal: false,
            unsynced: None,
        }
    }

    /// Starts a replay of an open log, after the record `previous`.
    pub(super) fn of_open_log<D: Disk>(directory: &Directory<D>, previous: RecordId) -> Self {
        let written = SyncedEnd {
            end: directory.ends().written,
            is_sealed: false,
        };
        Self {
            is_open: true,
            ..Self::new(LogTerms::new(previous), written)
        }
    }

    /// Returns whether the log may continue without the corrupt record at `point`.
    fn may_skip(&self, point: LogPoint) -> bool {
        self.accepts_loss || self.lost_parts.iter().any(|part| part.contains(point))
    }

    /// Skips lost records, resuming after `last`.
    pub(super) fn skip_to(&mut self, last: RecordId) {
        self.records = RecordSequence::new(LogTerms::new(last));
    }

    /// Records the term of `bytes` in `segment`. Does nothing for an open log, whose in-memory
    /// terms are more trustworthy than the disk.
    fn note_term<F>(&self, segment: &Segment<F>, bytes: Range<u32>, term: u64) {
        if !self.is_open {
            segment.note_term(bytes, term);
        }
    }

    /// Adds the record at `point`.
    fn add(&mut self, point: LogPoint, header: &RecordHeader) -> Result<(), OpenError> {
        header
            .check_order(self.records.last())
            .map_err(|reason| corrupt(point.segment, point.offset, reason))?;
        self.records.add(header.id, header.tag.kind, point);
        self.len += header.record_len();
        Ok(())
    }
}

/// Visits the valid records of a segment, starting at `from`, and adds them to `replayed`. Stops at
/// the first invalid record or after the seal, and returns the end of the last record.
fn scan<D: Disk>(
    directory: &Directory<D>,
    segment: &Segment<D::File>,
    from: u32,
    replayed: &mut Replayed,
    visit: &mut impl FnMut(Recovered),
) -> Result<u32, OpenError> {
    let mut segment_reader = SegmentReader::new(&directory.disk, segment);
    let mut end = from;
    replayed.records.begin_segment();
    replayed.has_lost_seal = false;
    while !replayed.records.is_sealed() {
        let point = segment.point(end);
        let Some((header, payload)) = segment_reader.record(end)? else {
            if !replayed.may_skip(point)
                || !was_synced(directory, segment, &mut segment_reader, end, replayed)?
            {
                break;
            }
            let corruption = Corruption::find(&mut segment_reader, end)?;
            let has_header = corruption.record.is_some();
            let term_before = replayed.records.last().term;
            end = corruption.skip(segment, replayed, visit)?;
            let mut term = replayed.records.last().term;
            if replayed.has_lost_seal {
                let next = directory.segment(segment.seq.saturating_add(1));
                term = next.map_or(UNKNOWN_TERM, |next| next.previous.term);
            }
            if !has_header && term != term_before {
                // The term changed somewhere within the lost records.
                term = UNKNOWN_TERM;
            }
            replayed.note_term(segment, point.offset..end, term);
            continue;
        };
        let position = payload_position(point, &header);
        replayed.add(point, &header)?;
        if !header.tag.kind.is_internal() {
            visit(Recovered::Record {
                tag: header.tag,
                id: header.id,
                position,
                stamp: stamp(segment.epoch, header.id.term),
                payload,
            });
        }
        end = position.offset + padded(header.len);
        replayed.note_term(segment, point.offset..end, header.id.term);
    }
    Ok(end)
}

fn payload_position(record: LogPoint, header: &RecordHeader) -> Position {
    Position {
        segment: record.segment,
        offset: record.offset + RECORD_HEADER_LEN,
        len: header.len,
    }
}

/// Returns whether the data at `offset` is known to have been synced.
fn was_synced<D: Disk>(
    directory: &Directory<D>,
    segment: &Segment<D::File>,
    segment_reader: &mut SegmentReader<'_, D>,
    offset: u32,
    replayed: &mut Replayed,
) -> Result<bool, OpenError> {
    if !segment.contains(offset, RECORD_HEADER_LEN.into()) {
        return Ok(false);
    }
    if segment.point(offset) < replayed.synced.end.point {
        return Ok(true);
    }
    if replayed.is_open {
        return Ok(false);
    }
    let segments = directory.segments();
    // The log syncs a whole segment before it creates the next one.
    if segments.last().is_some_and(|last| last.seq > segment.seq) {
        return Ok(true);
    }
    let later = later_records(segment_reader, offset)?;
    let was_synced = later.synced_upto > offset;
    replayed.unsynced = (!was_synced).then_some(later);
    Ok(was_synced)
}

/// A run of synced but corrupt records that recovery is allowed to skip.
struct Corruption {
    /// Offset of the first corrupt record.
    start: u32,
    /// The header and the corrupt payload, if the header is readable.
    record: Option<(RecordHeader, Bytes)>,
    /// The next readable record in this segment. Only looked up if the header is unreadable.
    next: Option<(u32, RecordHeader)>,
}

impl Corruption {
    /// Determines the extent of the corruption at `start`.
    fn find<F: Files>(
        segment_reader: &mut SegmentReader<'_, F>,
        start: u32,
    ) -> Result<Self, OpenError> {
        if let Some(header) = segment_reader.header(start)? {
            let payload = segment_reader.bytes(start + RECORD_HEADER_LEN, header.len)?;
            return Ok(Self {
                start,
                record: Some((header, payload)),
                next: None,
            });
        }
        Ok(Self {
            start,
            record: None,
            next: segment_reader.next_header(start + 8)?,
        })
    }

    /// Reports the corruption to `visit`, and returns the offset just past it.
    fn skip<F>(
        self,
        segment: &Segment<F>,
        replayed: &mut Replayed,
        visit: &mut impl FnMut(Recovered),
    ) -> Result<u32, OpenError> {
        let point = LogPoint {
            segment: segment.seq,
            offset: self.start,
        };
        if let Some((header, payload)) = self.record {
            replayed.add(point, &header)?;
            let position = payload_position(point, &header);
            visit(Recovered::Corrupt {
                tag: Some(header.tag),
                position,
                stamp: stamp(segment.epoch, header.id.term),
                payload,
            });
            return Ok(position.offset + padded(header.len));
        }
        let end = self.skip_without_header(segment, replayed);
        visit(Recovered::lost(segment.seq, self.start, end - self.start));
        Ok(end)
    }

    /// Skips to the next offset at which the record ID is known, and returns that offset.
    fn skip_without_header<F>(&self, segment: &Segment<F>, replayed: &mut Replayed) -> u32 {
        let next_offset = self.next.map_or(segment.len, |(offset, _)| offset);
        let SyncedEnd { end, is_sealed } = replayed.synced;
        let contains_synced_end = end.point.segment == segment.seq
            && (self.start + 1..=next_offset).contains(&end.point.offset);
        if contains_synced_end {
            // Resume at the synced end, so that new records reuse neither the IDs nor the offsets
            // of lost ones.
            replayed.skip_to(end.last);
            if is_sealed {
                replayed.records.add_lost_seal();
            }
            return end.point.offset;
        }
        match self.next {
            Some((_, next)) => replayed.skip_to(RecordId {
                index: next.id.index.saturating_sub(1),
                ..next.id
            }),
            None => replayed.has_lost_seal = true,
        }
        next_offset
    }
}

/// The valid records found after an invalid one.
pub(super) struct LaterRecords {
    offsets: Vec<u32>,
    /// The highest `synced_upto` among these records.
    pub(super) synced_upto: u32,
    /// Offset of the record with the highest `synced_upto`.
    witness: u32,
    /// The bytes of the invalid record's header.
    header: RecordHeaderBytes,
}

pub(super) fn later_records<F: Files>(
    segment_reader: &mut SegmentReader<'_, F>,
    invalid: u32,
) -> Result<LaterRecords, OpenError> {
    let mut later = LaterRecords {
        offsets: Vec::new(),
        synced_upto: 0,
        witness: 0,
        header: segment_reader
            .header_bytes(invalid)?
            .unwrap_or([0; RECORD_HEADER_LEN as usize]),
    };
    let mut from = invalid;
    while let Some((offset, header)) = segment_reader.next_header(from)? {
        if header.synced_upto > later.synced_upto {
            later.synced_upto = header.synced_upto;
            later.witness = offset;
        }
        later.offsets.push(offset);
        from = offset + 8;
    }
    Ok(later)
}

/// Erases all records after `tail` in the last segment. Fails if one of them proves that the data
/// at `tail` had been synced.
pub(super) fn erase_unsynced_records<D: Disk>(
    disk: &D,
    segment: &Segment<D::File>,
    tail: u32,
    later: &LaterRecords,
) -> Result<(), OpenError> {
    if later.synced_upto > tail {
        let reason = format!(
            "the record does not match its checksum, and the record at byte {} shows that it was synced",
            later.witness
        );
        return Err(corrupt(segment.seq, tail, reason));
    }
    let zeros = [0; RECORD_HEADER_LEN as usize];
    // Also erase a torn header at `tail`. The next record goes there, and a power cut during that
    // write could complete the old header.
    let has_part = segment.contains(tail, RECORD_HEADER_LEN.into()) && later.header != zeros;
    for offset in later.offsets.iter().chain(has_part.then_some(&tail)) {
        disk.write_at(
            &segment.file,
            &mut [IoSlice::new(&zeros)],
            u64::from(*offset),
        )
        .map_err(LogError::io(
            "erase unsynced records in",
            &file_name(segment.seq),
        ))?;
    }
    Ok(())
}
