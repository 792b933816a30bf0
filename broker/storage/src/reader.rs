//! Reads payloads by their position, from any thread, while the log is being written.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::disk::Disk;
use crate::folder::{Folder, Segment};
use crate::segment::{
    Decoded, Position, RECORD_HEADER_LEN, RecordHeader, SEGMENT_HEADER_LEN, file_name,
};

/// Reads payloads. Cheap to clone. Every call is one `pread` and blocks until the disk answers,
/// except for [`read_part_now`](Self::read_part_now).
///
/// A position is readable when its record was reported as synced or recovered, and until
/// [`Retention::checkpoint`](crate::Retention::checkpoint) deletes its segment.
pub struct LogReader<D: Disk> {
    folder: Arc<Folder<D>>,
}

impl<D: Disk> Clone for LogReader<D> {
    fn clone(&self) -> Self {
        Self {
            folder: Arc::clone(&self.folder),
        }
    }
}

/// Errors from reading a payload.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The segment was deleted, or never existed.
    #[error("segment {} was deleted from the log", file_name(*segment))]
    Deleted {
        /// The segment's sequence number.
        segment: u32,
    },
    /// The position is not inside its segment, so this log did not create it.
    #[error("{position:?} is outside the log")]
    Outside {
        /// The requested position.
        position: Position,
    },
    /// The checksum does not match the bytes on the disk.
    #[error(
        "{} is damaged at byte {}: the record does not match its checksum. The disk returned different bytes than \
         were written. Copy the data directory, then restore a backup", file_name(position.segment), position.offset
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
    pub(crate) fn new(folder: Arc<Folder<D>>) -> Self {
        Self { folder }
    }

    pub(crate) fn folder(&self) -> &Arc<Folder<D>> {
        &self.folder
    }

    /// Returns the payload of a record and verifies its checksums. `position` must be the one that
    /// the log reported.
    pub fn read(&self, position: Position) -> Result<Bytes, ReadError> {
        let segment = self.segment(position)?;
        let start = position.offset - RECORD_HEADER_LEN;
        let header_len = RECORD_HEADER_LEN as usize;
        let mut record = BytesMut::zeroed(header_len + position.len as usize);
        self.folder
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
        if header.len != position.len || header.crc_payload != crc32c::crc32c(&payload) {
            return Err(ReadError::Corrupt { position });
        }
        Ok(payload)
    }

    /// Returns a part of a payload, such as one from [`Position::part`]. Its checksum is not
    /// verified, because it covers the whole payload.
    pub fn read_part(&self, part: Position) -> Result<Bytes, ReadError> {
        let segment = self.segment(part)?;
        let mut bytes = BytesMut::zeroed(part.len as usize);
        self.folder
            .disk
            .read_at(&segment.file, &mut bytes, part.offset.into())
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
            .folder
            .disk
            .read_cached_at(&segment.file, &mut bytes, part.offset.into())
            .map_err(|source| ReadError::Io {
                position: part,
                source,
            })?;
        if !is_cached {
            return Ok(None);
        }
        Ok(Some(bytes.freeze()))
    }

    /// Returns the length of a segment in bytes.
    pub fn segment_len(&self, segment: u32) -> Result<u32, ReadError> {
        match self.folder.segment(segment) {
            Some(segment) => Ok(segment.len),
            None => Err(ReadError::Deleted { segment }),
        }
    }

    fn segment(&self, position: Position) -> Result<Arc<Segment<D::File>>, ReadError> {
        let segment = self
            .folder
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
