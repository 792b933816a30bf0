//! The terms of a segment's records, by their offsets.
//!
//! A disk that loses a write returns earlier bytes. If a follower has replaced records of a former leader, these bytes are
//! records with valid checksums at their own places. Only their term shows that they are stale. So the log knows the term
//! of each place without reading it: it notes the term when it appends, copies or recovers a record, and the checkpoint
//! stores the terms of the records that recovery does not read.

use std::ops::Range;

use crate::random::mix;
use crate::segment::Position;

/// The term of bytes whose records were lost between two terms. Real terms begin with 1.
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
    /// Notes that the segment ends with `bytes`, which belong to `term`.
    pub(crate) fn add(&mut self, bytes: Range<u32>, term: u64) {
        self.cut(bytes.start);
        if self.starts.last().is_none_or(|(_, last)| *last != term) {
            self.starts.push((bytes.start, term));
        }
        self.end = bytes.end;
    }

    /// Notes the term of a lost record that another node has supplied.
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

    /// Returns the offset at which each term begins, with this term.
    pub(crate) fn starts(&self) -> &[(u32, u64)] {
        &self.starts
    }

    /// Returns the term at `offset` with all its bytes, if it is known.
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
    /// A hash of the term and of the segment's random epoch. All nodes, backups and restores have the same one. A checksum
    /// that includes it fails for bytes that another leader or another log has written to the same place.
    pub stamp: u32,
    /// The bytes of the records that the log has so far.
    pub position: Position,
}

impl StampedRange {
    /// Returns whether `part` begins in these records.
    pub fn contains(&self, part: Position) -> bool {
        let own = self.position;
        own.segment == part.segment && (own.offset..own.offset + own.len).contains(&part.offset)
    }
}
