//! Reads the log for a follower, which copies every record to the same place of its own log.
//!
//! A [`PieceReader`] belongs to one link. It reads records from the files while the log thread
//! writes them, so that a slow link needs no memory of the log. Recent records are in the page
//! cache.

use std::cmp::Ordering;
use std::io::ErrorKind;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use warren_consensus::{Members, RecordId};

use crate::disk::Disk;
use crate::error::LogError;
use crate::folder::Folder;
use crate::reader::{LogReader, ReadError};
use crate::segment::{
    Decoded, Kind, LogPoint, Position, RECORD_HEADER_LEN, RecordHeader, RecordHeaders,
    SEGMENT_HEADER_LEN, Segment,
};

/// Consecutive records of one segment, for [`Log::append_copy`](crate::Log::append_copy). All of
/// them have the same term, and only the last one may change the members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// Place of the first record.
    pub start: LogPoint,
    /// The record before the piece.
    pub previous: RecordId,
    /// The last record of the piece.
    pub last: RecordId,
    /// Header of the segment, if the piece begins it.
    pub header: Option<Bytes>,
    /// The records as they are in the segment.
    pub records: Bytes,
    /// The members in the last record, if it changes them.
    pub members: Option<Members>,
}

/// Reads the records after a certain one, in their order.
pub struct PieceReader<D: Disk> {
    folder: Arc<Folder<D>>,
    segment: Arc<Segment<D::File>>,
    end: End,
}

/// The end of the records that a link has read.
#[derive(Debug, Clone, Copy)]
struct End {
    /// Offset in the segment.
    offset: u32,
    last: RecordId,
    /// True if the last record is a seal, so that the next one is in the next segment.
    is_sealed: bool,
}

impl<D: Disk> LogReader<D> {
    /// Returns the segment that should contain a record. If [`pieces_after`](Self::pieces_after) does not find the record, an
    /// earlier one in this segment may be damaged.
    pub fn segment_with(&self, record: RecordId) -> Option<u32> {
        self.folder()
            .continuous_segments()
            .iter()
            .rfind(|segment| segment.previous.index < record.index)
            .map(|segment| segment.seq)
    }

    /// Returns the last record of a segment. `None`: the log writes to the segment, or has deleted it.
    pub fn end_of_segment(&self, seq: u32) -> Option<RecordId> {
        let segments = self.folder().continuous_segments();
        let segment = segments.iter().position(|segment| segment.seq == seq)?;
        Some(segments.get(segment + 1)?.previous)
    }

    /// Returns a reader for the records after `last`. Returns `None` if the log does not contain
    /// `last`, or has deleted a later record. The follower then needs a checkpoint.
    pub fn pieces_after(&self, last: RecordId) -> Result<Option<PieceReader<D>>, LogError> {
        let place = self.folder().find(last)?;
        Ok(place.map(|place| PieceReader {
            folder: Arc::clone(self.folder()),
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
    /// The records have at most `max_bytes` in total, but at least one record is returned. Blocks
    /// until the disk answers, if the records are not in the page cache.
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

    /// `can_wait`: whether a read may wait for the disk. Otherwise it fails with [`ErrorKind::WouldBlock`].
    fn read_next(&mut self, max_bytes: u32, can_wait: bool) -> Result<Option<Piece>, ReadError> {
        let written = self.folder.ends().written.point;
        if self.end.is_sealed && self.segment.seq < written.segment {
            self.begin_next_segment()?;
        }
        let End {
            offset, is_sealed, ..
        } = self.end;
        let limit = match self.segment.seq.cmp(&written.segment) {
            Ordering::Less => self.segment.len,
            Ordering::Equal => written.offset,
            // The log was cut.
            Ordering::Greater => 0,
        };
        if is_sealed || offset >= limit {
            return Ok(None);
        }
        let mut len = limit - offset;
        if len > max_bytes {
            len = self.first_len(can_wait)?.max(max_bytes);
        }
        let records = self.read(offset, len, can_wait)?;
        let header = if offset == SEGMENT_HEADER_LEN {
            Some(self.segment.header().encode().into())
        } else {
            None
        };
        self.piece(header, records).map(Some)
    }

    /// Returns the last record that was read.
    pub fn last(&self) -> RecordId {
        self.end.last
    }

    fn begin_next_segment(&mut self) -> Result<(), ReadError> {
        let segment = self.segment.seq + 1;
        self.segment = self
            .folder
            .segment(segment)
            .ok_or(ReadError::Deleted { segment })?;
        self.end.offset = SEGMENT_HEADER_LEN;
        self.end.is_sealed = false;
        Ok(())
    }

    /// Returns the length of the next record, in bytes on disk.
    fn first_len(&self, can_wait: bool) -> Result<u32, ReadError> {
        let offset = self.end.offset;
        let bytes = self.read(offset, RECORD_HEADER_LEN, can_wait)?;
        let Some(bytes) = bytes.first_chunk() else {
            return Err(self.corrupt(offset));
        };
        let Decoded::Header(header) = RecordHeader::decode(bytes, self.segment.salt, offset) else {
            return Err(self.corrupt(offset));
        };
        let len = header.record_len();
        if !self.segment.contains(offset, len) {
            return Err(self.corrupt(offset));
        }
        Ok(len as u32)
    }

    /// Creates a piece from the first of these records, and continues behind it.
    fn piece(&mut self, header: Option<Bytes>, mut records: Bytes) -> Result<Piece, ReadError> {
        let start = self.end;
        let mut end = start;
        let mut members = None;
        for (header, payload) in RecordHeaders::new(&records, self.segment.salt, start.offset) {
            let is_first = end.offset == start.offset;
            // The consensus sees only the last record of a piece, so a new term or new members end the piece.
            if !is_first && header.id.term != end.last.term {
                break;
            }
            let is_intact = crc32c::crc32c(payload) == header.crc_payload
                && !self.segment.is_stale(end.offset, header.id);
            if !is_intact || header.check_order(end.last).is_err() {
                return Err(self.corrupt(end.offset));
            }
            if header.tag.kind == Kind::Members {
                members = Members::decode(payload);
                if members.is_none() {
                    return Err(self.corrupt(end.offset));
                }
            }
            end = End {
                offset: end.offset + header.record_len() as u32,
                last: header.id,
                is_sealed: header.tag.kind == Kind::Seal,
            };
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
            members,
        })
    }

    fn read(&self, offset: u32, len: u32, can_wait: bool) -> Result<Bytes, ReadError> {
        let mut bytes = BytesMut::zeroed(len as usize);
        let disk = &self.folder.disk;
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
