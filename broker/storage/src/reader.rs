//! Reads payloads by their position, from any thread, while the log is being written.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use warren_consensus::RecordId;

use crate::checkpoint::CheckpointReader;
use crate::directory::Directory;
use crate::disk::Disk;
use crate::segment::{
    Decoded, Position, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, Segment, StampedRange,
    file_name, stamp,
};

/// Read size for [`LogReader::load`], in bytes.
const LOAD_STEP: u32 = 128 << 10;

/// Reads payloads. Cheap to clone. Every read is one `pread` and blocks until the disk answers,
/// except for [`read_part_now`](Self::read_part_now).
///
/// A position is readable from the time its record is reported as synced or recovered, until
/// [`Retention::checkpoint`](crate::Retention::checkpoint) deletes its segment.
pub struct LogReader<D: Disk> {
    directory: Arc<Directory<D>>,
}

impl<D: Disk> Clone for LogReader<D> {
    fn clone(&self) -> Self {
        Self {
            directory: Arc::clone(&self.directory),
        }
    }
}

/// Errors from reading a payload.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The segment was deleted, or never existed.
    #[error("segment {} was deleted from the message log", file_name(*segment))]
    Deleted {
        /// The segment's sequence number.
        segment: u32,
    },
    /// The position is out of bounds for its segment, so it can't have come from this log.
    #[error("{position:?} is outside the message log")]
    Outside {
        /// The requested position.
        position: Position,
    },
    /// The checksum does not match the bytes on the disk.
    #[error(
        "{} is corrupt at byte {}: the record does not match its checksum. The disk returned different bytes than \
         were written. Save a copy of the data directory, then restore a backup", file_name(position.segment), position.offset
    )]
    Corrupt {
        /// The requested position.
        position: Position,
    },
    /// The disk returned an error.
    #[error("cannot read {} at byte {}: {source}", file_name(position.segment), position.offset)]
    Io {
        /// The requested position.
        position: Position,
        /// The operating system's error.
        source: io::Error,
    },
}

impl<D: Disk> LogReader<D> {
    pub(crate) fn new(directory: Arc<Directory<D>>) -> Self {
        Self { directory }
    }

    pub(crate) fn directory(&self) -> &Arc<Directory<D>> {
        &self.directory
    }

    /// Returns the payload of a record and verifies its checksums. `position` must be the one that
    /// the log reported.
    pub fn read(&self, position: Position) -> Result<Bytes, ReadError> {
        let segment = self.segment(position)?;
        let start = position.offset - RECORD_HEADER_LEN;
        let header_len = RECORD_HEADER_LEN as usize;
        let mut record = BytesMut::zeroed(header_len + position.len as usize);
        self.directory
            .disk
            .read_at(&segment.file, &mut record, start.into())
            .map_err(|source| ReadError::Io { position, source })?;
        let payload = record.split_off(header_len).freeze();
        let Some(head) = record.first_chunk() else {
            return Err(ReadError::Outside { position });
        };
        let Decoded::Header(header) = RecordHeader::decode(head, segment.salt, start) else {
            return Err(ReadError::Corrupt { position });
        };
        if header.len != position.len
            || segment.is_stale(start, header.id)
            || header.crc_payload != crc32c::crc32c(&payload)
        {
            return Err(ReadError::Corrupt { position });
        }
        Ok(payload)
    }

    /// Reads part of a payload (see [`Position::part`]) without read-ahead. The data is not
    /// verified, because the checksum covers only the whole payload.
    pub fn read_part(&self, part: Position) -> Result<Bytes, ReadError> {
        let segment = self.segment(part)?;
        let mut bytes = BytesMut::zeroed(part.len as usize);
        self.directory
            .disk
            .read_at(self.random_file(&segment), &mut bytes, part.offset.into())
            .map_err(|source| ReadError::Io {
                position: part,
                source,
            })?;
        Ok(bytes.freeze())
    }

    /// Like [`read_part`](Self::read_part), but returns `None` if the data is not in memory, so
    /// that async tasks can call it. If the file system does not support this, it may wait for the
    /// disk.
    pub fn read_part_now(&self, part: Position) -> Result<Option<Bytes>, ReadError> {
        let segment = self.segment(part)?;
        let mut bytes = BytesMut::zeroed(part.len as usize);
        let is_cached = self
            .directory
            .disk
            .read_cached_at(self.random_file(&segment), &mut bytes, part.offset.into())
            .map_err(|source| ReadError::Io {
                position: part,
                source,
            })?;
        if !is_cached {
            return Ok(None);
        }
        Ok(Some(bytes.freeze()))
    }

    /// Starts prefetching a range into the page cache; see [`Disk::start_read`]. Ranges outside the
    /// log are ignored.
    pub fn start_read(&self, range: Position) {
        if let Ok(segment) = self.segment(range) {
            let file = self.random_file(&segment);
            let disk = &self.directory.disk;
            disk.start_read(file, range.offset.into(), range.len.into());
        }
    }

    /// Reads a range of the log into the page cache, and waits until it is there. Needs at most 128 KiB of memory.
    pub fn load(&self, range: Position) -> Result<(), ReadError> {
        self.start_read(range);
        for start in (0..range.len).step_by(LOAD_STEP as usize) {
            self.read_part(Position {
                segment: range.segment,
                offset: range.offset.saturating_add(start),
                len: LOAD_STEP.min(range.len - start),
            })?;
        }
        Ok(())
    }

    /// Returns the stamp that `part` was [placed](crate::Record::placed) with, and the range of
    /// bytes that share it. Returns `None` if there is no record there or it was lost. Does not
    /// access the disk.
    pub fn stamp(&self, part: Position) -> Option<StampedRange> {
        let segment = self.directory.segment(part.segment)?;
        let (term, bytes) = segment.terms().at(part.offset)?;
        Some(StampedRange {
            stamp: stamp(segment.epoch, term),
            position: Position {
                segment: segment.seq,
                offset: bytes.start,
                len: bytes.end - bytes.start,
            },
        })
    }

    /// See [`Disk::has_stalled_read`].
    pub fn has_stalled_read(&self) -> bool {
        self.directory.disk.has_stalled_read()
    }

    /// Returns the length of a segment in bytes.
    pub fn segment_len(&self, segment: u32) -> Result<u32, ReadError> {
        match self.directory.segment(segment) {
            Some(segment) => Ok(segment.len),
            None => Err(ReadError::Deleted { segment }),
        }
    }

    /// Returns the last record covered by the checkpoint, or `None` if there is no readable
    /// checkpoint. Reads only headers, but blocks on the disk.
    pub fn last_in_checkpoint(&self) -> Option<RecordId> {
        CheckpointReader::open(&self.directory.disk)
            .and_then(CheckpointReader::last_record)
            .ok()
    }

    fn random_file<'a>(&self, segment: &'a Segment<D::File>) -> &'a D::File {
        let disk = &self.directory.disk;
        let file = segment.random_file.get_or_init(|| {
            let name = file_name(segment.seq);
            let file = disk.open_for_random_reads(&name)?;
            disk.has_name(&segment.file, &name).then_some(file)
        });
        file.as_ref().unwrap_or(&segment.file)
    }

    fn segment(&self, position: Position) -> Result<Arc<Segment<D::File>>, ReadError> {
        let segment = self
            .directory
            .segment(position.segment)
            .ok_or(ReadError::Deleted {
                segment: position.segment,
            })?;
        let first = SEGMENT_HEADER_LEN + RECORD_HEADER_LEN;
        if position.offset < first || !segment.contains(position.offset, position.len.into()) {
            return Err(ReadError::Outside { position });
        }
        Ok(segment)
    }
}
