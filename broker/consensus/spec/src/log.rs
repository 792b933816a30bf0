//! Logs and records. A record has no payload, because term and index identify it.

use crate::nodes::Nodes;

/// A Raft term, starting at 1.
pub(crate) type Term = u8;

/// The position of a record in a log, starting at 1.
pub(crate) type Index = u8;

/// Upper limit for the bound on terms.
pub(crate) const TERMS_MAX: Term = 6;

/// Upper limit for the bound on the length of a log.
pub(crate) const RECORDS_MAX: Index = 5;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Record {
    pub(crate) term: Term,
    /// The voters from this record on.
    pub(crate) voters: Nodes,
    /// True for the first record of a leader that was elected after the wait.
    pub(crate) is_marked: bool,
}

/// A log, stored as a fixed-size array because the checker copies each state many times.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Log {
    records: [Record; RECORDS_MAX as usize],
    len: Index,
}

impl Log {
    pub(crate) fn len(&self) -> Index {
        self.len
    }

    /// Returns a record. Index 0 has term 0 and no voters.
    pub(crate) fn at(&self, index: Index) -> Record {
        match index {
            0 => Record::default(),
            _ => self.records[usize::from(index - 1)],
        }
    }

    pub(crate) fn last(&self) -> Record {
        self.at(self.len)
    }

    /// Returns the current voters. A change takes effect as soon as its record is in the log (Raft thesis §4.1).
    pub(crate) fn voters(&self) -> Nodes {
        self.last().voters
    }

    pub(crate) fn push(&mut self, record: Record) {
        self.records[usize::from(self.len)] = record;
        self.len += 1;
    }

    /// Returns the log of the first `len` records.
    pub(crate) fn prefix(&self, len: Index) -> Self {
        let mut prefix = Self::default();
        for index in 1..=len {
            prefix.push(self.at(index));
        }
        prefix
    }

    /// Returns whether this log is more up to date than `other` (Raft §5.4.1).
    pub(crate) fn is_ahead_of(&self, other: &Self) -> bool {
        (self.last().term, self.len) > (other.last().term, other.len)
    }

    /// Returns the index of the last record that has the same term in both logs.
    pub(crate) fn last_common(&self, other: &Self) -> Index {
        let mut index = self.len.min(other.len);
        while self.at(index).term != other.at(index).term {
            index -= 1;
        }
        index
    }

    pub(crate) fn has_mark_after(&self, index: Index) -> bool {
        (index + 1..=self.len).any(|later| self.at(later).is_marked)
    }

    pub(crate) fn ids(&self) -> RecordIds {
        let mut ids = RecordIds::default();
        for index in 1..=self.len {
            let bit = (self.at(index).term - 1) * RECORDS_MAX + (index - 1);
            ids.0 |= 1 << bit;
        }
        ids
    }
}

/// A set of terms, with one bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Terms(u8);

impl Terms {
    pub(crate) fn insert(&mut self, term: Term) {
        self.0 |= 1 << term;
    }

    pub(crate) fn contains(self, term: Term) -> bool {
        self.0 & (1 << term) != 0
    }
}

/// A set of records, with one bit for each pair of term and index.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct RecordIds(u32);

impl RecordIds {
    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn add(&mut self, others: Self) {
        self.0 |= others.0;
    }

    pub(crate) fn without(self, others: Self) -> Self {
        Self(self.0 & !others.0)
    }

    pub(crate) fn contains_all(self, others: Self) -> bool {
        others.without(self).is_empty()
    }
}
