//! The description of damaged records, which nodes send to each other.

use std::fmt;

use serde::{Deserialize, Serialize};
use warren_consensus::RecordId;

use crate::segment::{LogPoint, file_name};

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

impl fmt::Display for DamagedPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = file_name(self.segment);
        write!(f, "bytes {} to {} of {file}", self.start, self.end)
    }
}
