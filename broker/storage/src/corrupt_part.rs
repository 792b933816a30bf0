//! Describes a range of corrupt records, for repair requests between nodes.

use std::fmt;

use serde::{Deserialize, Serialize};
use warren_consensus::RecordId;

use crate::segment::{LogPoint, file_name};

/// A contiguous range of corrupt records in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorruptPart {
    /// The segment's sequence number.
    pub segment: u32,
    /// The segment's epoch, which identifies the same segment on other nodes.
    pub epoch: u64,
    /// Offset of the first corrupt record.
    pub start: u32,
    /// Offset just past the last corrupt record.
    pub end: u32,
    /// ID of the last corrupt record, if known. If a peer has this record or `next` at the same
    /// offset, all earlier records match too (Log Matching, Raft §5.3).
    pub last: Option<RecordId>,
    /// ID of the record after the range, or `None` if the range reaches the end of the segment or
    /// log.
    pub next: Option<RecordId>,
    /// The number of a later segment and the ID of the last record before it. Used to match logs
    /// when `last` and `next` are unknown, because the range ends the segment and a checkpoint has
    /// deleted the following one.
    pub later_segment: Option<(u32, RecordId)>,
}

impl CorruptPart {
    /// Length in bytes.
    #[expect(
        clippy::len_without_is_empty,
        reason = "a part has at least one record"
    )]
    pub fn len(&self) -> u32 {
        self.end - self.start
    }

    pub(crate) fn end_point(&self) -> LogPoint {
        LogPoint {
            segment: self.segment,
            offset: self.end,
        }
    }

    pub(crate) fn contains(&self, point: LogPoint) -> bool {
        point.segment == self.segment && (self.start..self.end).contains(&point.offset)
    }
}

impl fmt::Display for CorruptPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = file_name(self.segment);
        write!(f, "bytes {} to {} of {file}", self.start, self.end)
    }
}
