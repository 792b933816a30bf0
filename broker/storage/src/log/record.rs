//! Builds records for appending to the log.

use std::sync::Arc;

use bytes::Bytes;

use crate::segment::{Kind, MAX_PAYLOAD_LEN, Position, RECORD_HEADER_LEN, Tag, padded};

/// A record to append. [`new`](Self::new) computes the checksum up front, which keeps that work off
/// the log thread. The checksum of a [placed](Self::placed) record is computed when it is appended.
#[derive(Debug, Clone)]
pub struct Record {
    pub(crate) tag: Tag,
    pub(crate) len: u32,
    pub(super) content: Content,
}

/// A record's payload: either fixed, or built once its position is known.
#[derive(Clone)]
pub(super) enum Content {
    Final { payload: Vec<Bytes>, crc: u32 },
    Placed(Arc<dyn Fn(Position, u32) -> Vec<Bytes> + Send + Sync>),
}

impl std::fmt::Debug for Content {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Final { payload, .. } => formatter.debug_tuple("Final").field(payload).finish(),
            Self::Placed(_) => formatter.write_str("Placed"),
        }
    }
}

/// Errors from creating a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The payload exceeds [`MAX_PAYLOAD_LEN`].
    #[error("a record of {len} bytes exceeds the message log's limit of {MAX_PAYLOAD_LEN} bytes")]
    TooLong {
        /// Length of the payload in bytes.
        len: usize,
    },
    /// Only the log itself writes records of this kind.
    #[error("cannot append a record of kind {kind:?}: it is reserved for internal use")]
    Internal {
        /// The requested kind.
        kind: Kind,
    },
}

impl Record {
    /// Creates a record whose payload is the concatenation of all parts. Writing the record copies
    /// parts of up to 4 KiB, and writes larger parts without a copy.
    pub fn new(tag: Tag, payload: Vec<Bytes>) -> Result<Self, RecordError> {
        let crc = checksum(&payload);
        let len = payload.iter().map(Bytes::len).sum();
        Self::with_content(tag, len, Content::Final { payload, crc })
    }

    /// Creates a record whose payload of `len` bytes depends on its position. When appending the
    /// record, the log calls `place` with the position and its [stamp](crate::StampedRange::stamp).
    /// This lets [parts of the payload](crate::LogReader::read_part) carry their own
    /// position-dependent checksums.
    pub fn placed(
        tag: Tag,
        len: usize,
        place: impl Fn(Position, u32) -> Vec<Bytes> + Send + Sync + 'static,
    ) -> Result<Self, RecordError> {
        Self::with_content(tag, len, Content::Placed(Arc::new(place)))
    }

    fn with_content(tag: Tag, len: usize, content: Content) -> Result<Self, RecordError> {
        if tag.kind.is_internal() {
            return Err(RecordError::Internal { kind: tag.kind });
        }
        if len > MAX_PAYLOAD_LEN as usize {
            return Err(RecordError::TooLong { len });
        }
        Ok(Self {
            tag,
            len: len as u32,
            content,
        })
    }

    /// Creates the empty record with which a leader begins its term. When it is committed, all earlier
    /// records are committed too.
    pub fn first_of_term() -> Self {
        Self {
            tag: Tag::of_node(Kind::Term),
            len: 0,
            content: Content::Final {
                payload: Vec::new(),
                crc: 0,
            },
        }
    }

    /// Returns the record's kind and shard.
    pub fn tag(&self) -> Tag {
        self.tag
    }

    /// Length of the record in the log, in bytes.
    pub fn disk_len(&self) -> u32 {
        RECORD_HEADER_LEN + padded(self.len)
    }
}

/// Returns the checksum of a payload.
pub(super) fn checksum(parts: &[Bytes]) -> u32 {
    parts
        .iter()
        .fold(0, |crc, part| crc32c::crc32c_append(crc, part))
}
