//! Tracks the term of every record in a log, which is all that's needed to compare two logs.

use alloc::vec;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

/// Identifies a log record by term and index.
///
/// If two logs contain the same record, they are identical up to that record (Raft §5.3). Ids are ordered by term, then by index,
/// so the log with the higher last id is the more up to date (Raft §5.4.1).
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct RecordId {
    /// Term of the leader that created the record, or 0 for the position before the first record.
    pub term: u64,
    /// Position in the log, starting at 1. Index 0 is the position before the first record.
    pub index: u64,
}

impl fmt::Display for RecordId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of term {}", self.index, self.term)
    }
}

/// The term of each record in a log, stored as the first record of each term.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "ReceivedTerms")]
pub struct LogTerms {
    /// The oldest known record, then the first record of each later term.
    first: Vec<RecordId>,
    /// Index of the last record.
    last: u64,
}

/// A [`LogTerms`] received from another node and not yet validated.
#[derive(Deserialize)]
struct ReceivedTerms {
    first: Vec<RecordId>,
    last: u64,
}

impl TryFrom<ReceivedTerms> for LogTerms {
    type Error = &'static str;

    fn try_from(received: ReceivedTerms) -> Result<Self, Self::Error> {
        let ReceivedTerms { first, last } = received;
        let ascends = first.is_sorted_by(|earlier, later| {
            earlier.term < later.term && earlier.index < later.index
        });
        match first.last() {
            Some(newest) if ascends && newest.index <= last => Ok(Self { first, last }),
            _ => Err("log terms must be non-empty and in ascending order"),
        }
    }
}

impl Default for LogTerms {
    /// Returns the terms of an empty log.
    fn default() -> Self {
        Self::new(RecordId::default())
    }
}

impl LogTerms {
    /// Creates the terms of a log whose oldest known record is `oldest`.
    pub fn new(oldest: RecordId) -> Self {
        Self {
            first: vec![oldest],
            last: oldest.index,
        }
    }

    /// Returns the oldest known record.
    pub fn oldest(&self) -> RecordId {
        self.first[0]
    }

    /// Returns the last record. Raft compares it in elections.
    pub fn end(&self) -> RecordId {
        let term = self.first[self.first.len() - 1].term;
        RecordId {
            term,
            index: self.last,
        }
    }

    /// Appends records of `last.term`, up to the index of `last`.
    pub fn extend(&mut self, last: RecordId) {
        if last.term != self.end().term {
            self.first.push(RecordId {
                term: last.term,
                index: self.last + 1,
            });
        }
        self.last = last.index;
    }

    /// Appends the records of `log` up to `last`, then drops all but the newest `terms_max` terms. `log` must contain `last`.
    ///
    /// If `log` isn't a continuation of `self`, the existing records are discarded first.
    pub(crate) fn extend_from(&mut self, log: &Self, last: RecordId, terms_max: usize) {
        // `log` may have been trimmed past our end. If the term is the same on both sides, the gap belongs to that term too.
        if self.end().term == log.oldest().term && self.last < log.oldest().index {
            self.last = log.oldest().index;
        }
        if !log.contains(self.end()) {
            *self = Self::new(log.oldest());
        }
        let later = log.first.partition_point(|first| first.index <= self.last);
        for first in &log.first[later..] {
            if first.index <= last.index {
                self.first.push(*first);
            }
        }
        self.last = self.last.max(last.index);
        let surplus = self.first.len().saturating_sub(terms_max);
        self.first.drain(..surplus);
    }

    /// Returns the oldest known record, and the first record of each later term.
    pub(crate) fn first_records(&self) -> &[RecordId] {
        &self.first
    }

    /// Rebuilds the terms from their [first records](Self::first_records) and the last index. Returns `None` unless they are in
    /// ascending order.
    pub(crate) fn from_first_records(first: Vec<RecordId>, last: u64) -> Option<Self> {
        Self::try_from(ReceivedTerms { first, last }).ok()
    }

    /// Returns whether the log contains `record`. Always false for records before the oldest known one.
    pub fn contains(&self, record: RecordId) -> bool {
        self.run_of(record.term)
            .is_some_and(|run| (run.first..=run.last).contains(&record.index))
    }

    /// Returns the id of the record at `index`, or `None` if that is outside the known range.
    pub fn at(&self, index: u64) -> Option<RecordId> {
        let number = self.first.partition_point(|first| first.index <= index);
        let first = self.first.get(number.checked_sub(1)?)?;
        let term = first.term;
        (index <= self.last).then_some(RecordId { term, index })
    }

    /// Returns one page of terms: the newest `count` after skipping the newest `skipped`. Returns `None` if no terms are left.
    ///
    /// After many elections a log can span a million terms, so a follower sends them in pages, newest first, until the leader
    /// finds a common record.
    pub fn part(&self, skipped: usize, count: usize) -> Option<Self> {
        let end = self.first.len().checked_sub(skipped)?;
        let last = self.run(end.checked_sub(1)?).last;
        let first = self.first[end.saturating_sub(count)..end].to_vec();
        Some(Self { first, last })
    }

    /// Truncates the log after `last`, which it must contain.
    pub fn cut(&mut self, last: RecordId) {
        self.first.retain(|first| first.index <= last.index);
        self.last = last.index;
    }

    /// Drops all records before `oldest`, which the log must contain. Call this after deleting old segments.
    pub fn trim(&mut self, oldest: RecordId) {
        self.first.retain(|first| first.index > oldest.index);
        self.first.insert(0, oldest);
    }

    /// Returns the last record that both logs contain, or `None` if their known records don't overlap.
    pub fn last_common(&self, other: &Self) -> Option<RecordId> {
        for number in (0..self.first.len()).rev() {
            let run = self.run(number);
            if let Some(other_run) = other.run_of(run.term)
                && let Some(common) = run.last_common(&other_run)
            {
                return Some(common);
            }
        }
        None
    }

    /// Returns the known records of a term.
    fn run_of(&self, term: u64) -> Option<Run> {
        let number = self
            .first
            .binary_search_by_key(&term, |first| first.term)
            .ok()?;
        Some(self.run(number))
    }

    fn run(&self, number: usize) -> Run {
        let first = self.first[number];
        let last = match self.first.get(number + 1) {
            Some(next) => next.index - 1,
            None => self.last,
        };
        Run {
            term: first.term,
            first: first.index,
            last,
        }
    }
}

/// Consecutive records of one term.
struct Run {
    term: u64,
    first: u64,
    last: u64,
}

impl Run {
    /// Returns the last record that both runs contain. The runs must belong to the same term.
    fn last_common(&self, other: &Self) -> Option<RecordId> {
        let first = self.first.max(other.first);
        let last = self.last.min(other.last);
        if last < first {
            return None;
        }
        Some(RecordId {
            term: self.term,
            index: last,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(term: u64, index: u64) -> RecordId {
        RecordId { term, index }
    }

    /// Creates a log from the last record of each term.
    fn log(last_of_terms: &[(u64, u64)]) -> LogTerms {
        let mut log = LogTerms::default();
        for (term, index) in last_of_terms {
            log.extend(id(*term, *index));
        }
        log
    }

    #[test]
    fn records_are_found_by_term_and_index() {
        let mut log = log(&[(1, 3), (4, 5), (4, 6)]);
        assert_eq!(log.end(), id(4, 6));
        assert!(log.contains(id(0, 0)) && log.contains(id(1, 3)) && log.contains(id(4, 4)));
        assert!(!log.contains(id(1, 4)) && !log.contains(id(4, 7)) && !log.contains(id(2, 2)));
        log.trim(id(1, 2));
        assert_eq!(log.oldest(), id(1, 2));
        assert!(!log.contains(id(1, 1)) && log.contains(id(1, 3)));
        log.cut(id(1, 3));
        assert_eq!(log.end(), id(1, 3));
        assert!(!log.contains(id(4, 4)));
    }

    #[test]
    fn last_common_record_is_in_the_highest_common_term() {
        let leader = log(&[(1, 3), (3, 8)]);
        for (follower, common) in [
            (log(&[]), Some(id(0, 0))),
            (log(&[(1, 2)]), Some(id(1, 2))),
            (log(&[(1, 5)]), Some(id(1, 3))),
            (log(&[(1, 3), (2, 9)]), Some(id(1, 3))),
            (log(&[(1, 3), (3, 5)]), Some(id(3, 5))),
            (log(&[(1, 3), (3, 9)]), Some(id(3, 8))),
        ] {
            assert_eq!(leader.last_common(&follower), common, "{follower:?}");
            assert_eq!(follower.last_common(&leader), common, "{follower:?}");
        }
    }

    #[test]
    fn logs_with_many_terms_are_compared_in_parts() {
        const PART: usize = 1_000;
        let common = (1..=3_500).map(|term| (term, 2 * term));
        let mut leader = log(&common.collect::<Vec<_>>());
        let mut follower = leader.clone();
        for term in 3_501..=9_300 {
            follower.extend(id(term, follower.end().index + 1));
        }
        leader.extend(id(9_301, 9_000));
        let parts = (0..).map_while(|part| follower.part(part * PART, PART));
        let found: Vec<_> = parts.map(|part| leader.last_common(&part)).collect();
        assert_eq!(found.len(), 10, "the log has 9,301 terms with term 0");
        assert_eq!(found[..5], [None; 5]);
        assert_eq!(found[5], Some(id(3_500, 7_000)));
        assert_eq!(leader.last_common(&follower), found[5]);
    }

    #[test]
    fn records_are_found_by_index() {
        let mut log = log(&[(1, 3), (4, 5)]);
        let found = [0, 1, 3, 4, 5, 6].map(|index| log.at(index));
        let terms = found.map(|record| record.map(|record| record.term));
        assert_eq!(terms, [Some(0), Some(1), Some(1), Some(4), Some(4), None]);
        log.trim(id(1, 2));
        assert_eq!((log.at(1), log.at(2)), (None, Some(id(1, 2))));
    }

    #[test]
    fn history_outlives_the_deleted_records_of_a_log() {
        let mut history = log(&[(1, 3), (2, 4)]);
        let mut trimmed = log(&[(1, 3), (2, 6), (5, 8), (6, 9)]);
        trimmed.trim(id(2, 6));
        history.extend_from(&trimmed, id(5, 7), 10);
        assert_eq!(history, log(&[(1, 3), (2, 6), (5, 7)]));
        history.extend_from(&trimmed, id(6, 9), 2);
        assert_eq!((history.oldest(), history.end()), (id(5, 7), id(6, 9)));

        let mut with_gap = log(&[(1, 2)]);
        with_gap.extend_from(&trimmed, id(6, 9), 10);
        assert_eq!(with_gap, trimmed, "the end of term 1 is unknown");
    }

    #[test]
    fn follower_behind_the_oldest_record_has_no_common_record() {
        let mut leader = log(&[(1, 3), (3, 8)]);
        leader.trim(id(3, 6));
        assert_eq!(leader.last_common(&log(&[(1, 3), (3, 5)])), None);
        assert_eq!(leader.last_common(&log(&[(1, 3), (3, 6)])), Some(id(3, 6)));
    }
}
