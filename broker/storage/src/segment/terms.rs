//! Maps offsets in a segment to Raft terms, in order to detect lost writes.
//!
//! A disk that loses a write returns the previous bytes. If a follower has overwritten a former
//! leader's records, those bytes are records with valid checksums, and only their term reveals that
//! they are stale. The log therefore tracks the expected term at every offset as it appends,
//! replicates or recovers records. The checkpoint stores the terms of records that recovery doesn't
//! replay.

use std::ops::Range;

use crate::random::mix;
use crate::segment::Position;

/// Marks lost records whose term can't be determined. Real terms start at 1.
pub(crate) const UNKNOWN_TERM: u64 = 0;

/// The known terms of one segment.
#[derive(Debug, Clone, Default)]
pub(crate) struct SegmentTerms {
    /// Offset and term of the first record, and of the first record of each later term.
    starts: Vec<(u32, u64)>,
    /// End of the last known record.
    end: u32,
}

impl SegmentTerms {
    /// Records that `bytes`, the new end of the segment, were written in `term`.
    pub(crate) fn add(&mut self, bytes: Range<u32>, term: u64) {
        self.cut(bytes.start);
        if self.starts.last().is_none_or(|(_, last)| *last != term) {
            self.starts.push((bytes.start, term));
        }
        self.end = bytes.end;
    }

    /// Records the term of a lost record that was repaired from a peer.
    pub(crate) fn restore(&mut self, bytes: Range<u32>, term: u64) {
        if bytes.end > self.end || self.at(bytes.start).is_some() {
            return;
        }
        self.starts.retain(|(start, _)| *start != bytes.start);
        self.starts.push((bytes.start, term));
        if self.starts.iter().all(|(start, _)| *start != bytes.end) {
            self.starts.push((bytes.end, UNKNOWN_TERM));
        }
        self.starts.sort_unstable();
        self.starts.dedup_by_key(|(_, term)| *term);
    }

    /// Forgets the terms from offset `end` on.
    pub(crate) fn cut(&mut self, end: u32) {
        while self.starts.last().is_some_and(|(start, _)| *start >= end) {
            self.starts.pop();
        }
        self.end = self.end.min(end);
    }

    /// Returns the start offset and number of each term.
    pub(crate) fn starts(&self) -> &[(u32, u64)] {
        &self.starts
    }

    /// Returns the term at `offset` and the byte range that it covers, if known.
    pub(crate) fn at(&self, offset: u32) -> Option<(u64, Range<u32>)> {
        let next = self.starts.partition_point(|(start, _)| *start <= offset);
        let (start, term) = self.starts[next.checked_sub(1)?];
        let end = self.starts.get(next).map_or(self.end, |(end, _)| *end);
        if offset >= end || term == UNKNOWN_TERM {
            return None;
        }
        Some((term, start..end))
    }
}

/// Returns the [stamp](StampedRange::stamp) of the records of `term` in the segment with this `epoch`.
pub(crate) fn stamp(epoch: u64, term: u64) -> u32 {
    (mix(epoch ^ mix(term)) >> 32) as u32
}

/// The records of one term in one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StampedRange {
    /// A hash of the term and the segment's random epoch, identical on all nodes and in backups. A
    /// checksum that includes the stamp rejects bytes that another leader or another log wrote at
    /// the same offset.
    pub stamp: u32,
    /// The range that these records cover so far.
    pub position: Position,
}

impl StampedRange {
    /// Returns whether `part` begins in these records.
    pub fn contains(&self, part: Position) -> bool {
        let own = self.position;
        own.segment == part.segment && (own.offset..own.offset + own.len).contains(&part.offset)
    }
}
