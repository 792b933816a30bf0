//! The leaders, votes and commits that have really happened. No node knows all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use warren_replication::{NodeId, RecordId};

/// The history of the latest generation of the cluster.
#[derive(Default)]
pub(super) struct Ledger {
    pub(super) generation: u64,
    /// The terms that have had a leader.
    pub(super) terms: BTreeMap<u64, Term>,
    /// All processes by number, also those that have ended.
    pub(super) processes: BTreeMap<u64, ProcessHistory>,
    /// The elections by term and candidate.
    pub(super) elections: BTreeMap<(u64, NodeId), Election>,
    /// The committed record with the highest id.
    pub(super) committed: RecordId,
    /// The committed records that shards have received, so that clients may have seen their effects.
    pub(super) confirmed: BTreeSet<RecordId>,
    /// True after an election that may lose confirmed records.
    pub(super) is_remaining_case: bool,
    /// True if the cluster has continued without records that an old copy can still have.
    pub(super) has_accepted_loss: bool,
    /// True if the generation has had a leader, so that no node may lead without asking the others.
    pub(super) has_begun: bool,
}

/// A term with a leader.
pub(super) struct Term {
    /// The leader's process.
    pub(super) leader: u64,
    /// The last record before those of this term.
    pub(super) previous: RecordId,
    /// Index of the last record that the leader has written.
    pub(super) written: u64,
    /// Index of the last record that the leader has committed, or 0.
    pub(super) committed: u64,
    /// The processes that have elected the leader.
    pub(super) electors: BTreeSet<u64>,
    /// True if the leader was elected after the wait.
    pub(super) has_mark: bool,
}

pub(super) struct ProcessHistory {
    pub(super) node: NodeId,
    /// True if the program has replaced a proven one in the same process.
    pub(super) has_proof: bool,
    /// [`Term::written`] of each term at the start of the process.
    pub(super) written_before: BTreeMap<u64, u64>,
    /// The last index of each term that the process has synced.
    pub(super) synced: BTreeMap<u64, u64>,
}

#[derive(Default)]
pub(super) struct Election {
    /// Processes with a higher number have started after the candidacy.
    pub(super) last_process: u64,
    /// Time for which the candidate had not heard a leader, on its clock.
    pub(super) waited: Duration,
    pub(super) votes: Vec<Vote>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Vote {
    pub(super) machine: usize,
    pub(super) node: NodeId,
    pub(super) process: u64,
    /// True if the node knows of corruption in its log.
    pub(super) is_corrupt: bool,
    pub(super) has_bad_volume: bool,
}

impl Ledger {
    /// Returns the number of elected leaders.
    pub(super) fn leaders(&self) -> usize {
        self.terms.len()
    }

    /// Returns whether the log that ends with `end` contains a record, or has deleted it after a checkpoint.
    pub(super) fn contains(&self, mut end: RecordId, record: RecordId) -> bool {
        while end.term > record.term {
            end = self.terms[&end.term].previous;
        }
        end.term == record.term && end.index >= record.index
    }

    /// Returns the terms that begin in the log that ends with `end`, and not in the one that ends with `other`, newest first.
    pub(super) fn other_terms(&self, mut end: RecordId, other: RecordId) -> Vec<&Term> {
        let mut terms = Vec::new();
        while let Some(term) = self.terms.get(&end.term) {
            let first = RecordId {
                term: end.term,
                index: term.previous.index + 1,
            };
            if self.contains(other, first) {
                break;
            }
            terms.push(term);
            end = term.previous;
        }
        terms
    }

    /// Returns whether a process has synced a committed record that is newer than the process (rule 3).
    pub(super) fn is_proven(&self, process: u64) -> bool {
        let history = &self.processes[&process];
        let is_proof = |(number, synced): (&u64, &u64)| {
            let term = &self.terms[number];
            let before = history.written_before.get(number);
            term.committed.min(*synced) > *before.unwrap_or(&term.previous.index)
        };
        history.has_proof || history.synced.iter().any(is_proof)
    }

    /// Returns the last index of a term that a majority of these voters has synced in processes that count (rule 2).
    pub(super) fn majority_index(&self, number: u64, voters: &[NodeId]) -> u64 {
        let electors = &self.terms[&number].electors;
        let mut indexes = vec![0; voters.len()];
        for (process, history) in &self.processes {
            if let Some(synced) = history.synced.get(&number)
                && let Some(voter) = voters.iter().position(|it| *it == history.node)
                && (electors.contains(process) || self.is_proven(*process))
            {
                indexes[voter] = indexes[voter].max(*synced);
            }
        }
        indexes.sort_unstable();
        indexes[(voters.len() - 1) / 2]
    }

    /// Notes that the only voter continues with the records that it can still read.
    pub(super) fn accept_loss(&mut self) {
        self.committed = RecordId::default();
        self.confirmed.clear();
        self.has_accepted_loss = true;
    }

    /// Begins the next generation with a log that ends with `last`.
    pub(super) fn begin_generation(&mut self, last: RecordId) {
        let mut terms = mem::take(&mut self.terms);
        terms.retain(|term, _| *term <= last.term);
        *self = Self {
            generation: self.generation + 1,
            terms,
            ..Self::default()
        };
    }
}
