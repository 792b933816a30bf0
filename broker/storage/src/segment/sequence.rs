//! Tracks the terms and the tail of the log's record sequence.

use warren_consensus::{LogTerms, RecordId};

use crate::segment::{Kind, LogEnd, LogPoint};

/// What the log knows about its records, updated for each one that is appended, replicated or
/// replayed.
#[derive(Debug, Clone)]
pub(crate) struct RecordSequence {
    terms: LogTerms,
    /// Kind of the last record in the current segment, or `None` if the segment has no known
    /// records.
    last_kind: Option<Kind>,
    /// If the log ends with one or more seals, the end of the log before them.
    before_seal: Option<LogEnd>,
}

impl RecordSequence {
    pub(crate) fn new(terms: LogTerms) -> Self {
        Self {
            terms,
            last_kind: None,
            before_seal: None,
        }
    }

    pub(crate) fn terms(&self) -> &LogTerms {
        &self.terms
    }

    pub(crate) fn last(&self) -> RecordId {
        self.terms.end()
    }

    /// Returns whether the last record is a seal, so that the next one starts a new segment.
    pub(crate) fn is_sealed(&self) -> bool {
        self.last_kind == Some(Kind::Seal)
    }

    /// Returns whether the last record is a mark, so that all records before it are synced.
    pub(crate) fn is_marked(&self) -> bool {
        self.last_kind == Some(Kind::Mark)
    }

    /// Adds the next record, which begins at `point`.
    pub(crate) fn add(&mut self, id: RecordId, kind: Kind, point: LogPoint) {
        let last = self.last();
        if kind == Kind::Seal {
            self.before_seal.get_or_insert(LogEnd { point, last });
        } else {
            self.before_seal = None;
        }
        self.last_kind = Some(kind);
        self.terms.extend(id);
    }

    /// Treats the segment as sealed although the seal itself is unreadable.
    pub(crate) fn add_lost_seal(&mut self) {
        self.last_kind = Some(Kind::Seal);
    }

    /// Continues in the next segment.
    pub(crate) fn begin_segment(&mut self) {
        self.last_kind = None;
    }

    /// Truncates the sequence after `last`. `kind` and `before_seal` describe that record.
    pub(crate) fn cut(&mut self, last: RecordId, kind: Option<Kind>, before_seal: Option<LogEnd>) {
        self.terms.cut(last);
        self.last_kind = kind;
        self.before_seal = before_seal;
    }

    /// Returns the end from which replay can start, if the last record ends at `point`.
    ///
    /// A trailing seal is excluded, because replay must read the seal to learn that the segment is
    /// full. Starting in the next segment is not an option: it may be absent or different on other
    /// nodes.
    pub(crate) fn end(&self, point: LogPoint) -> LogEnd {
        self.before_seal.unwrap_or_else(|| LogEnd {
            point,
            last: self.last(),
        })
    }
}
