//! Buffered, sequential reading of a segment's records.

use std::io;

use bytes::{Bytes, BytesMut};

use crate::disk::{Files, read_around_bad_sectors};
use crate::error::{LogError, OpenError};
use crate::segment::{
    Decoded, RECORD_HEADER_LEN, RecordHeader, RecordHeaderBytes, Segment, file_name,
};

/// Bytes per read.
const READ_LEN: u32 = 1 << 20;

/// Reads a segment sequentially through a buffer.
pub(crate) struct SegmentReader<'a, F: Files> {
    files: &'a F,
    segment: &'a Segment<F::File>,
    start: u32,
    bytes: Bytes,
}

impl<'a, F: Files> SegmentReader<'a, F> {
    pub(crate) fn new(files: &'a F, segment: &'a Segment<F::File>) -> Self {
        Self {
            files,
            segment,
            start: 0,
            bytes: Bytes::new(),
        }
    }

    /// Returns the record header at `offset`. Returns `None` if there is no valid header, the
    /// record exceeds the segment, or it is [stale](Segment::is_stale).
    pub(crate) fn header(&mut self, offset: u32) -> Result<Option<RecordHeader>, OpenError> {
        let Some(bytes) = self.header_bytes(offset)? else {
            return Ok(None);
        };
        let header = match RecordHeader::decode(&bytes, self.segment.salt, offset) {
            Decoded::Header(header) => header,
            Decoded::Invalid => return Ok(None),
            Decoded::Unknown => {
                return Err(OpenError::Version {
                    file: file_name(self.segment.seq),
                    reason: format!("unknown record kind at byte {offset}"),
                });
            }
        };
        if !self.segment.contains(offset, header.record_len())
            || self.segment.is_stale(offset, header.id)
        {
            return Ok(None);
        }
        Ok(Some(header))
    }

    /// Returns the bytes of a record header at `offset`. Returns `None` if they exceed the segment.
    pub(crate) fn header_bytes(
        &mut self,
        offset: u32,
    ) -> Result<Option<RecordHeaderBytes>, OpenError> {
        if !self.segment.contains(offset, RECORD_HEADER_LEN.into()) {
            return Ok(None);
        }
        self.fill(offset, RECORD_HEADER_LEN)?;
        let at = (offset - self.start) as usize;
        Ok(self.bytes[at..].first_chunk().copied())
    }

    /// Returns the header and the payload of the record at `offset`, or `None` if it does not match its checksums.
    pub(crate) fn record(
        &mut self,
        offset: u32,
    ) -> Result<Option<(RecordHeader, Bytes)>, OpenError> {
        let Some(header) = self.header(offset)? else {
            return Ok(None);
        };
        let payload = self.bytes(offset + RECORD_HEADER_LEN, header.len)?;
        if crc32c::crc32c(&payload) != header.crc_payload {
            return Ok(None);
        }
        Ok(Some((header, payload)))
    }

    /// Returns the first valid record header at or after `offset`, and its offset.
    pub(crate) fn next_header(
        &mut self,
        offset: u32,
    ) -> Result<Option<(u32, RecordHeader)>, OpenError> {
        let mut at = offset;
        while self.segment.contains(at, RECORD_HEADER_LEN.into()) {
            if let Some(header) = self.header(at)? {
                return Ok(Some((at, header)));
            }
            at += 8;
        }
        Ok(None)
    }

    pub(crate) fn bytes(&mut self, offset: u32, len: u32) -> Result<Bytes, OpenError> {
        self.fill(offset, len)?;
        let start = (offset - self.start) as usize;
        let end = start + len as usize;
        Ok(self.bytes.slice(start..end))
    }

    /// Reads `len` bytes at `offset` into the buffer. They must be inside the segment.
    fn fill(&mut self, offset: u32, len: u32) -> Result<(), OpenError> {
        if offset >= self.start {
            let end = (offset - self.start) as usize + len as usize;
            if end <= self.bytes.len() {
                return Ok(());
            }
        }
        let rest = self.segment.len - offset;
        let count = len.max(READ_LEN).min(rest);
        self.bytes = self
            .read(offset, count)
            .map_err(LogError::io("read", &file_name(self.segment.seq)))?;
        self.start = offset;
        Ok(())
    }

    fn read(&self, offset: u32, count: u32) -> io::Result<Bytes> {
        let mut bytes = BytesMut::zeroed(count as usize);
        read_around_bad_sectors(self.files, &self.segment.file, &mut bytes, offset.into())?;
        Ok(bytes.freeze())
    }
}
