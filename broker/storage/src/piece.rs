//! Reads records for replication. A follower stores each record at the same offset as the leader.
//!
//! Each replication link has its own [`PieceReader`], which tails the segment files as the log
//! thread writes them. The leader therefore buffers nothing for a slow follower, and fast followers
//! are served from the page cache.

use std::cmp::Ordering;
use std::io::ErrorKind;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use warren_consensus::{Members, RecordId};

use crate::directory::Directory;
use crate::disk::Disk;
use crate::error::LogError;
use crate::reader::{LogReader, ReadError};
use crate::segment::{
    Decoded, Kind, LogPoint, Position, RECORD_HEADER_LEN, RecordHeader, RecordHeaders,
    SEGMENT_HEADER_LEN, Segment,
};

/// Records longer than this many bytes are not loaded into a piece. See [`Piece::rest`].
const LONG_RECORD_BYTES: u32 = 1 << 20;

/// A batch of consecutive records from one segment, for
/// [`Log::append_copy`](crate::Log::append_copy). All records have the same term, and only the last
/// may be a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// Location of the first record.
    pub start: LogPoint,
    /// The record before the piece.
    pub previous: RecordId,
    /// The last record of the piece.
    pub last: RecordId,
    /// The segment header, if this is the segment's first piece.
    pub header: Option<Bytes>,
    /// The records as they are in the segment.
    pub records: Bytes,
    /// Where to read the bytes that follow `records`, if the piece is a single record of more than
    /// 1 MiB. The leader streams them [in parts](LogReader::read_part) rather than hold a copy per
    /// follower in memory. Always `None` in a received piece.
    pub rest: Option<Position>,
    /// The new membership, if the last record is a membership change.
    pub members: Option<Members>,
}

/// Reads the log in order, starting after a given record.
pub struct PieceReader<D: Disk> {
    directory: Arc<Directory<D>>,
    segment: Arc<Segment<D::File>>,
    end: End,
}

/// How far a [`PieceReader`] has read.
#[derive(Debug, Clone, Copy)]
struct End {
    /// Offset in the segment.
    offset: u32,
    last: RecordId,
    /// True if the last record is a seal, so that the next one is in the next segment.
    is_sealed: bool,
}

impl End {
    /// Returns the position after `record`, which must start at this position.
    fn after(self, record: &RecordHeader) -> Self {
        Self {
            offset: self.offset + record.record_len() as u32,
            last: record.id,
            is_sealed: record.tag.kind == Kind::Seal,
        }
    }
}

impl<D: Disk> LogReader<D> {
    /// Returns the segment that should contain `record`. If [`pieces_after`](Self::pieces_after)
    /// can't find the record, check this segment for corruption.
    pub fn segment_with(&self, record: RecordId) -> Option<u32> {
        self.directory()
            .continuous_segments()
            .iter()
            .rfind(|segment| segment.previous.index < record.index)
            .map(|segment| segment.seq)
    }

    /// Returns the last record of a segment, or `None` if the segment is still active or is no
    /// longer available to followers.
    pub fn end_of_segment(&self, seq: u32) -> Option<RecordId> {
        let segments = self.directory().continuous_segments();
        let segment = segments.iter().position(|segment| segment.seq == seq)?;
        Some(segments.get(segment + 1)?.previous)
    }

    /// Returns a reader for the records after `last`. Returns `None` if the log does not contain
    /// `last`, or has deleted a later record. The follower then needs a checkpoint.
    pub fn pieces_after(&self, last: RecordId) -> Result<Option<PieceReader<D>>, LogError> {
        let place = self.directory().find(last)?;
        Ok(place.map(|place| PieceReader {
            directory: Arc::clone(self.directory()),
            end: End {
                offset: place.end,
                last,
                is_sealed: place.kind == Some(Kind::Seal),
            },
            segment: place.segment,
        }))
    }
}

impl<D: Disk> PieceReader<D> {
    /// Returns the next records that the log has written, which may not be synced yet. Returns
    /// `None` at the end of the log.
    ///
    /// Returns at most `max_bytes` of records, but always at least one. Blocks on the disk if they
    /// are not in the page cache.
    ///
    /// # Errors
    /// After [`ReadError::Deleted`] the follower needs a checkpoint.
    pub fn next(&mut self, max_bytes: u32) -> Result<Option<Piece>, ReadError> {
        self.read_next(max_bytes, true)
    }

    /// Like [`next`](Self::next), but never waits for the disk, so that async tasks can call it. Returns `None` if
    /// the records are not in the page cache.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub fn next_now(&mut self, max_bytes: u32) -> Result<Option<Option<Piece>>, ReadError> {
        match self.read_next(max_bytes, false) {
            Err(ReadError::Io { source, .. }) if source.kind() == ErrorKind::WouldBlock => Ok(None),
            piece => piece.map(Some),
        }
    }

    /// Reads the next piece. Unless `can_wait` is set, fails with [`ErrorKind::WouldBlock`] instead
    /// of waiting for the disk.
    fn read_next(&mut self, max_bytes: u32, can_wait: bool) -> Result<Option<Piece>, ReadError> {
        let written = self.directory.ends().written.point;
        if self.end.is_sealed && self.segment.seq < written.segment {
            self.begin_next_segment()?;
        }
        let End {
            offset, is_sealed, ..
        } = self.end;
        let limit = match self.segment.seq.cmp(&written.segment) {
            Ordering::Less => self.segment.len,
            Ordering::Equal => written.offset,
            // The log has been truncated.
            Ordering::Greater => 0,
        };
        if is_sealed || offset >= limit {
            return Ok(None);
        }
        let header = if offset == SEGMENT_HEADER_LEN {
            Some(self.segment.header().encode().into())
        } else {
            None
        };
        let mut len = limit - offset;
        if len > max_bytes {
            let (first, encoded) = self.first_header(can_wait)?;
            let first_len = first.record_len() as u32;
            if first_len > LONG_RECORD_BYTES && first.tag.kind != Kind::Members {
                self.check_long_record(&first, can_wait)?;
                return Ok(Some(self.long_piece(header, &first, encoded)));
            }
            len = first_len.max(max_bytes);
        }
        let records = self.read(offset, len, can_wait)?;
        self.piece(header, records).map(Some)
    }

    /// Returns the last record that was read.
    pub fn last(&self) -> RecordId {
        self.end.last
    }

    fn begin_next_segment(&mut self) -> Result<(), ReadError> {
        let segment = self.segment.seq + 1;
        self.segment = self
            .directory
            .segment(segment)
            .ok_or(ReadError::Deleted { segment })?;
        self.end.offset = SEGMENT_HEADER_LEN;
        self.end.is_sealed = false;
        Ok(())
    }

    /// Returns the header of the next record, and its bytes.
    fn first_header(&self, can_wait: bool) -> Result<(RecordHeader, Bytes), ReadError> {
        let offset = self.end.offset;
        let encoded = self.read(offset, RECORD_HEADER_LEN, can_wait)?;
        let Some(bytes) = encoded.first_chunk() else {
            return Err(self.corrupt(offset));
        };
        let Decoded::Header(header) = RecordHeader::decode(bytes, self.segment.salt, offset) else {
            return Err(self.corrupt(offset));
        };
        if !self.segment.contains(offset, header.record_len()) {
            return Err(self.corrupt(offset));
        }
        Ok((header, encoded))
    }

    /// Verifies the record that starts at `end`. `crc` is the checksum computed from its payload.
    fn check_record(&self, end: End, record: &RecordHeader, crc: u32) -> Result<(), ReadError> {
        let is_intact = crc == record.crc_payload && !self.segment.is_stale(end.offset, record.id);
        if !is_intact || record.check_order(end.last).is_err() {
            return Err(self.corrupt(end.offset));
        }
        Ok(())
    }

    /// Verifies the next record in chunks. The follower would reject a corrupt record anyway, but
    /// the leader has to notice in order to start a repair.
    fn check_long_record(&self, record: &RecordHeader, can_wait: bool) -> Result<(), ReadError> {
        let payload = self.end.offset + RECORD_HEADER_LEN;
        let mut crc = 0;
        for start in (0..record.len).step_by(LONG_RECORD_BYTES as usize) {
            let len = LONG_RECORD_BYTES.min(record.len - start);
            crc = crc32c::crc32c_append(crc, &self.read(payload + start, len, can_wait)?);
        }
        self.check_record(self.end, record, crc)
    }

    /// Builds a piece that holds only the `encoded` header of the next record, and advances past
    /// that record.
    fn long_piece(
        &mut self,
        header: Option<Bytes>,
        record: &RecordHeader,
        encoded: Bytes,
    ) -> Piece {
        let start = self.end;
        self.end = start.after(record);
        let payload = start.offset + RECORD_HEADER_LEN;
        Piece {
            start: self.segment.point(start.offset),
            previous: start.last,
            last: record.id,
            header,
            records: encoded,
            rest: Some(self.position(payload, self.end.offset - payload)),
            members: None,
        }
    }

    /// Builds a piece from a prefix of `records`, and advances past it.
    fn piece(&mut self, header: Option<Bytes>, mut records: Bytes) -> Result<Piece, ReadError> {
        let start = self.end;
        let mut end = start;
        let mut members = None;
        for (header, payload) in RecordHeaders::new(&records, self.segment.salt, start.offset) {
            let is_first = end.offset == start.offset;
            // Raft only sees the last record of each piece, so a term change or membership change
            // must end the piece.
            if !is_first && header.id.term != end.last.term {
                break;
            }
            self.check_record(end, &header, crc32c::crc32c(payload))?;
            if header.tag.kind == Kind::Members {
                members = Members::decode(payload);
                if members.is_none() {
                    return Err(self.corrupt(end.offset));
                }
            }
            end = end.after(&header);
            if end.is_sealed || members.is_some() {
                break;
            }
        }
        if end.offset == start.offset {
            return Err(self.corrupt(start.offset));
        }
        records.truncate((end.offset - start.offset) as usize);
        self.end = end;
        Ok(Piece {
            start: LogPoint {
                segment: self.segment.seq,
                offset: start.offset,
            },
            previous: start.last,
            last: end.last,
            header,
            records,
            rest: None,
            members,
        })
    }

    fn read(&self, offset: u32, len: u32, can_wait: bool) -> Result<Bytes, ReadError> {
        let mut bytes = BytesMut::zeroed(len as usize);
        let disk = &self.directory.disk;
        let file = &self.segment.file;
        let is_read = if can_wait {
            disk.read_at(file, &mut bytes, offset.into()).map(|()| true)
        } else {
            disk.read_cached_at(file, &mut bytes, offset.into())
        };
        let source = match is_read {
            Ok(true) => return Ok(bytes.freeze()),
            Ok(false) => ErrorKind::WouldBlock.into(),
            Err(source) => source,
        };
        Err(ReadError::Io {
            position: self.position(offset, len),
            source,
        })
    }

    fn corrupt(&self, offset: u32) -> ReadError {
        ReadError::Corrupt {
            position: self.position(offset, RECORD_HEADER_LEN),
        }
    }

    fn position(&self, offset: u32, len: u32) -> Position {
        Position {
            segment: self.segment.seq,
            offset,
            len,
        }
    }
}
