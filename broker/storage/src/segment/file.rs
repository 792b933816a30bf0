//! An open segment file, which the log and its readers share.

use std::ops::Range;
use std::sync::{OnceLock, PoisonError, RwLock, RwLockReadGuard};

use warren_consensus::RecordId;

use super::terms::SegmentTerms;
use super::{LogPoint, Salt, SegmentHeader};

/// An open segment file.
pub(crate) struct Segment<F> {
    pub(crate) seq: u32,
    /// Length of the whole file, in bytes.
    pub(crate) len: u32,
    pub(crate) epoch: u64,
    pub(crate) salt: Salt,
    /// Epoch of the previous segment.
    pub(crate) prev_epoch: u64,
    /// The last record before the segment.
    pub(crate) previous: RecordId,
    cluster_id: u128,
    /// End of the part that had been zero-filled or written before the segment was started. The
    /// rest is only preallocated, and syncs there are slower because the file system must also
    /// persist its extent metadata.
    pub(crate) filled: u32,
    pub(crate) file: F,
    /// A second handle [without read-ahead](crate::Disk::open_for_random_reads), opened on the
    /// first random read. Sequential readers use `file`.
    pub(crate) random_file: OnceLock<Option<F>>,
    terms: RwLock<SegmentTerms>,
}

impl<F> Segment<F> {
    pub(crate) fn new(header: &SegmentHeader, file: F) -> Self {
        Self {
            seq: header.seq,
            len: header.segment_len,
            epoch: header.epoch,
            salt: Salt::new(header.seq, header.epoch),
            prev_epoch: header.prev_epoch,
            previous: header.previous,
            cluster_id: header.cluster_id,
            filled: header.segment_len,
            file,
            random_file: OnceLock::new(),
            terms: RwLock::default(),
        }
    }

    /// Returns this segment truncated to `end` bytes of data, backed by the replacement `file`.
    pub(crate) fn shortened(&self, file: F, end: u32) -> Self {
        let mut terms = self.terms().clone();
        terms.cut(end);
        Self {
            file,
            random_file: OnceLock::new(),
            terms: RwLock::new(terms),
            ..*self
        }
    }

    pub(crate) fn terms(&self) -> RwLockReadGuard<'_, SegmentTerms> {
        self.terms.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that `bytes`, the new end of the segment, were written in `term`.
    pub(crate) fn note_term(&self, bytes: Range<u32>, term: u64) {
        let mut terms = self.terms.write().unwrap_or_else(PoisonError::into_inner);
        terms.add(bytes, term);
    }

    /// Records the term of a lost record that was repaired from a peer.
    pub(crate) fn restore_term(&self, bytes: Range<u32>, term: u64) {
        let mut terms = self.terms.write().unwrap_or_else(PoisonError::into_inner);
        terms.restore(bytes, term);
    }

    /// Returns whether the log expects a different term at `offset` than that of `found`, which
    /// reveals a lost write.
    pub(crate) fn is_stale(&self, offset: u32, found: RecordId) -> bool {
        self.terms()
            .at(offset)
            .is_some_and(|(term, _)| term != found.term)
    }

    pub(crate) fn header(&self) -> SegmentHeader {
        SegmentHeader {
            segment_len: self.len,
            cluster_id: self.cluster_id,
            seq: self.seq,
            epoch: self.epoch,
            prev_epoch: self.prev_epoch,
            previous: self.previous,
        }
    }

    /// Returns whether `len` bytes at `offset` are inside the file.
    pub(crate) fn contains(&self, offset: u32, len: u64) -> bool {
        let end = u64::from(offset) + len;
        end <= u64::from(self.len)
    }

    /// Returns the location of a byte in this segment.
    pub(crate) fn point(&self, offset: u32) -> LogPoint {
        LogPoint {
            segment: self.seq,
            offset,
        }
    }

    /// Returns whether this segment directly follows `before` in the same log.
    pub(crate) fn continues(&self, before: &Self) -> bool {
        before.seq.checked_add(1) == Some(self.seq) && self.prev_epoch == before.epoch
    }
}
