//! Checks Raft and the six rules of the specification after each step, against the [ledger](super::ledger).
//!
//! These checks find a mistake at once, and not only when other faults turn it into a lost message.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use warren_replication::{
    Ballot, Event, Membership, Node, NodeId, OldRecords, RecordId, Resignation, SharedMember, Stop,
    WAIT,
};
use warren_storage::quarantined_names;

use super::World;
use super::ledger::{ProcessHistory, Term, Vote};
use crate::cluster::process::{Process, Report, open_log};

/// Time in which all nodes learn of each other when the faults have ended.
const CONTACT_MAX: Duration = Duration::from_secs(5);

impl World {
    /// Checks that a new process finds all synced records on a good volume.
    pub(super) fn check_start(&mut self, number: usize, has_proof: bool) {
        let Some(process) = self.process(number) else {
            return;
        };
        let machine = &self.machines[number];
        let end = process.durable.end();
        let has_log = process.log().is_some();
        // The corruption of a single broker stays in its log until a checkpoint. With listed nodes, it asks them before it opens
        // that log.
        let has_old_corruption =
            self.ledger.has_accepted_loss && !has_log && process.node == self.members.founder;
        assert!(
            machine.is_bad
                || has_old_corruption
                || process.saved.pending_copy.is_some()
                || end >= machine.durable,
            "machine {number} has lost synced records: {}",
            self.describe()
        );
        assert!(
            process.view().term >= end.term,
            "machine {number} begins in an earlier term than its log"
        );
        let terms = self.ledger.terms.iter();
        let history = ProcessHistory {
            node: process.node,
            has_proof,
            written_before: terms.map(|(term, it)| (*term, it.written)).collect(),
            synced: BTreeMap::new(),
        };
        self.ledger
            .processes
            .insert(process.endpoint.process, history);
        if has_log {
            self.machines[number].durable = end;
        }
        self.trace(
            number,
            &if has_proof {
                "starts with a proof"
            } else {
                "starts"
            },
        );
    }

    /// Checks a process after its step.
    pub(super) fn check_step(&mut self, number: usize, reports: &[Report]) {
        for report in reports {
            if let Report::Event(event, _) = report {
                self.trace(number, event);
            }
        }
        if self.process(number).is_none() {
            return;
        }
        for report in reports {
            match report {
                Report::Event(event, end) => self.check_event(number, event, *end),
                Report::Vote { term, candidate } => self.note_vote(number, *term, *candidate),
            }
        }
        self.check_cut(number);
        self.note_records(number);
        self.check_commit(number);
        self.check_member(number);
        self.check_members(number);
        self.note_recovery(number);
    }

    /// Returns the process of a machine that has just taken a step.
    pub(super) fn running(&self, number: usize) -> &Process {
        self.process(number).expect("it has just taken a step")
    }

    fn check_event(&mut self, number: usize, event: &Event, end: RecordId) {
        let process = self.running(number);
        let node = process.node;
        match event {
            Event::BecameCandidate { term, .. } => {
                let waited = process.now - process.heard_at;
                let election = self.ledger.elections.entry((*term, node)).or_default();
                election.last_process = self.counter;
                election.waited = waited;
            }
            Event::BecameLeader {
                term,
                ballot,
                votes,
            } => {
                self.note_vote(number, *term, node);
                self.check_election(number, *term, *ballot, votes, end);
            }
            Event::SteppedDown {
                reason: Resignation::Transferred(successor),
                ..
            } => self.check_successor(*successor, end),
            Event::Stopped(Stop::LeaderLacksRecords { .. }) => {
                assert!(
                    self.ledger.is_remaining_case || self.ledger.has_accepted_loss,
                    "machine {number} stops needlessly: {}",
                    self.describe()
                );
                self.coverage.add("stops for lost records", 1);
            }
            Event::Stopped(Stop::Twin) => {
                // The original can lose against its copy.
                self.machines[number].is_bad = true;
                self.coverage.add("twins with a new id", 1);
            }
            _ => {}
        }
    }

    fn note_vote(&mut self, number: usize, term: u64, candidate: NodeId) {
        let process = self.running(number);
        let vote = Vote {
            machine: number,
            node: process.node,
            process: process.endpoint.process,
            is_corrupt: process.consensus.node(Node::corruption).is_some(),
            has_bad_volume: self.machines[number].is_bad,
        };
        let election = self.ledger.elections.entry((term, candidate));
        election.or_default().votes.push(vote);
    }

    /// Checks a new leader. `counted`: the nodes whose votes it has counted. `end`: its last record.
    fn check_election(
        &mut self,
        number: usize,
        term: u64,
        ballot: Ballot,
        counted: &[NodeId],
        end: RecordId,
    ) {
        let leader = self.running(number);
        let process = leader.endpoint.process;
        let vote = (leader.saved.term, leader.saved.vote);
        assert_eq!(vote, (term, Some(leader.node)), "the vote is not saved");
        let election = &self.ledger.elections[&(term, leader.node)];
        let mut votes = election.votes.clone();
        votes.retain(|vote| {
            let ran_before = vote.process <= election.last_process;
            counted.contains(&vote.node) && (ran_before || self.ledger.is_proven(vote.process))
        });
        if self.check_quorum(number, &votes, election.waited) || ballot == Ballot::AfterWait {
            self.coverage.add("elections after the wait", 1);
            self.note_remaining_case(end, &votes);
        }
        self.ledger.has_begun = true;
        let new = Term {
            leader: process,
            previous: end,
            written: end.index,
            committed: 0,
            electors: votes.iter().map(|vote| vote.process).collect(),
            has_mark: ballot == Ballot::AfterWait,
        };
        let other = self.ledger.terms.insert(term, new);
        assert!(other.is_none(), "term {term} has two leaders");
        // Late votes can elect the leader of an old term, which commits no record.
        let is_newest = self.ledger.terms.range(term + 1..).next().is_none();
        if is_newest && !self.ledger.is_remaining_case {
            self.check_newest_leader(number, end);
        }
    }

    /// Checks that these votes elect a leader (rules 1, 4 and 6). Returns whether they do so only after the wait.
    fn check_quorum(&self, number: usize, votes: &[Vote], waited: Duration) -> bool {
        let leader = self.running(number);
        let voters = leader.consensus.members().voters;
        let is_majority = |counts: &dyn Fn(&Vote) -> bool| {
            let counted = votes
                .iter()
                .filter(|it| voters.contains(&it.node) && counts(it));
            let nodes: BTreeSet<NodeId> = counted.map(|vote| vote.node).collect();
            nodes.len() > voters.len() / 2
        };
        // The clock of the leader can be slow.
        let silence = (leader.now - leader.heard_at) * 10 / 9 + Duration::from_millis(100);
        let heard_at = self.network.now.saturating_sub(silence);
        let has_answered = |machine: usize| {
            // A twin can take the place of a node that has just voted.
            let node = self.machines[machine].node;
            votes
                .iter()
                .any(|vote| vote.machine == machine || Some(vote.node) == node)
                || self.machines[machine].empty_at >= Some(heard_at)
        };
        if is_majority(&|_| true) && (0..self.listed).all(has_answered) {
            return false;
        }
        if voters.len() == 1 {
            assert!(!self.ledger.has_begun, "the only voter omits listed nodes");
            return false;
        }
        if is_majority(&|vote| self.ledger.is_proven(vote.process)) {
            return false;
        }
        assert!(
            waited >= WAIT && is_majority(&|vote| !vote.is_corrupt),
            "machine {number} leads after {waited:?} with {votes:?}: {}",
            self.describe()
        );
        true
    }

    /// Decides whether an election after the wait may lose records: one of its voters has not detected its bad volume, and an
    /// absent node has a newer log.
    fn note_remaining_case(&mut self, end: RecordId, votes: &[Vote]) {
        let is_deceived = |vote: &Vote| vote.has_bad_volume && !vote.is_corrupt;
        let is_missed = |number: usize| {
            let machine = &self.machines[number];
            let written = machine.process.as_ref().map(|it| it.consensus.last());
            let is_absent = votes.iter().all(|vote| vote.machine != number);
            is_absent && written.unwrap_or_default().max(machine.durable) > end
        };
        if self.ledger.is_remaining_case
            || !votes.iter().any(is_deceived)
            || !(0..self.machines.len()).any(is_missed)
        {
            return;
        }
        assert!(
            self.healed_at
                .is_none_or(|at| self.network.now < at + CONTACT_MAX),
            "an election omits a running node with a newer log: {}",
            self.describe()
        );
        self.trace(0, &"the remaining case");
        self.ledger.is_remaining_case = true;
        self.coverage.add("remaining cases", 1);
    }

    /// Checks that a new leader has all committed records, and that no other node may still serve clients.
    fn check_newest_leader(&self, number: usize, end: RecordId) {
        let committed = self.ledger.committed;
        assert!(
            self.ledger.contains(end, committed),
            "machine {number} leads without record {committed}: {}",
            self.describe()
        );
        for other in (0..self.machines.len()).filter(|other| *other != number) {
            assert!(
                !self.process(other).is_some_and(Process::has_lease),
                "machine {other} has a lease when {number} begins to lead"
            );
        }
    }

    fn check_successor(&mut self, successor: NodeId, end: RecordId) {
        let mut histories = self.ledger.processes.values();
        let has_records = histories.any(|history| {
            history.node == successor && history.synced.get(&end.term) >= Some(&end.index)
        });
        assert!(has_records, "{successor:?} takes over without record {end}");
        self.coverage.add("hand-overs", 1);
    }

    /// Checks the records that a node has removed from its log (rule 5).
    fn check_cut(&self, number: usize) {
        let machine = &self.machines[number];
        let process = self.running(number);
        let end = process.durable.end();
        if process.log().is_none() || self.ledger.contains(end, machine.durable) {
            return;
        }
        // A copy of the leader's log can be shorter than the replaced log, whose remaining records follow.
        if process.consensus.node(Node::corruption).is_some() {
            return;
        }
        assert!(
            self.ledger.contains(end, machine.known_commit),
            "machine {number} removes record {}, and knows that it is committed",
            machine.known_commit
        );
        let quarantined = quarantined_names(&machine.disk).expect("the disk works");
        let removed_terms = self.ledger.other_terms(machine.durable, end);
        assert!(
            removed_terms.iter().all(|term| !term.has_mark) || !quarantined.is_empty(),
            "machine {number} deletes the records of an election after the wait"
        );
    }

    /// Checks a node that has just decided to replace its log by a copy of the leader's (rule 5).
    pub(super) fn check_replaced_log(&self, number: usize) {
        let Some(process) = self.process(number) else {
            return;
        };
        let term = process.view().term;
        let Some(leadership) = self.ledger.terms.get(&term) else {
            return;
        };
        let index = leadership.written.max(leadership.previous.index + 1);
        let leader_end = RecordId { term, index };
        let end = process.durable.end();
        let leader_terms = self.ledger.other_terms(leader_end, end);
        // A twin does not compare its log with the leader's.
        let may_lose_records = !self.machines[number].is_bad
            && process.view().stopped.is_none()
            && !self.ledger.contains(leader_end, end)
            && leader_terms.last().is_some_and(|term| term.has_mark);
        let quarantined = quarantined_names(&self.machines[number].disk).expect("the disk works");
        let keeps_records = !quarantined.is_empty()
            || process.consensus.node(Node::pending_copy) == Some(OldRecords::Quarantine);
        assert!(
            keeps_records || !may_lose_records,
            "machine {number} deletes a log whose last record {end} the leader lacks"
        );
    }

    /// Notes the records that a process has written and synced.
    fn note_records(&mut self, number: usize) {
        let machine = &mut self.machines[number];
        let Some(process) = &machine.process else {
            return;
        };
        let Some(log) = process.log() else {
            if process.saved.pending_copy.is_some() {
                machine.durable = RecordId::default();
            }
            return;
        };
        let end = process.durable.end();
        machine.durable = end;
        let known_commit = process.consensus.node(Node::known_commit);
        // As in the specification, a proven process learns of a commit from a heartbeat.
        let learns = process.heard_at == process.now && process.consensus.node(Node::is_proven);
        if (learns || process.view().leads) && process.durable.contains(known_commit) {
            machine.known_commit = known_commit;
        }
        let id = process.endpoint.process;
        if let Some(history) = self.ledger.processes.get_mut(&id)
            && end.term > 0
        {
            let synced = history.synced.entry(end.term).or_default();
            *synced = end.index.max(*synced);
        }
        if let Some(term) = self.ledger.terms.get_mut(&log.last().term)
            && term.leader == id
        {
            term.written = log.last().index;
        }
    }

    /// Checks a new commit of a leader.
    fn check_commit(&mut self, number: usize) {
        let process = self.running(number);
        let record = process.consensus.node(|node| match node.committed() {
            // A leader can commit a record and resign in one step.
            0 => node.known_commit(),
            index => RecordId {
                term: node.term(),
                index,
            },
        });
        let RecordId { term, index } = record;
        let is_new = |it: &Term| it.leader == process.endpoint.process && it.committed < index;
        if !self.ledger.terms.get(&term).is_some_and(is_new) {
            return;
        }
        let is_own = index > self.ledger.terms[&term].previous.index;
        assert!(is_own, "a leader commits {index} before its own record");
        let is_synced = process.durable.end() >= record;
        assert!(is_synced, "the leader has not synced record {record}");
        let membership = process.consensus.membership();
        self.check_majority(record, &membership);
        let older = record.min(self.ledger.committed);
        let newer = record.max(self.ledger.committed);
        assert!(
            self.ledger.contains(newer, older) || self.ledger.is_remaining_case,
            "the log with the committed record {newer} lacks the committed record {older}"
        );
        self.ledger.committed = newer;
        if membership.changed_by <= record {
            self.members.note_commit(&membership, self.machines.len());
        }
    }

    /// Checks that a majority of processes that count has synced a record (rule 2).
    fn check_majority(&mut self, record: RecordId, membership: &Membership) {
        // One commit can prove a process, which then counts for the next one.
        loop {
            let mut reached = self
                .ledger
                .majority_index(record.term, &membership.current.voters);
            // The members can have changed after the commit.
            if record < membership.changed_by {
                let previous = &membership.previous.voters;
                reached = reached.max(self.ledger.majority_index(record.term, previous));
            }
            let term = self.ledger.terms.get_mut(&record.term).expect("it leads");
            let is_further = reached > term.committed.max(term.previous.index);
            term.committed = reached.min(record.index);
            if reached >= record.index {
                return;
            }
            assert!(
                is_further,
                "record {record} is committed, but a majority that counts has only {reached}: {}",
                self.describe()
            );
        }
    }

    /// Checks the state of the member of a process.
    fn check_member(&self, number: usize) {
        let process = self.running(number);
        let view = process.view();
        assert!(
            !(view.must_restart && view.leads),
            "machine {number} leads although its process must restart"
        );
        process.check_log();
        process.consensus.read(|member| {
            let node = member.node();
            assert!(
                !view.leads || member.last_released().index <= node.committed(),
                "machine {number} uses uncommitted records"
            );
            assert!(
                !view.must_restart || process.saved.pending_copy == node.pending_copy(),
                "machine {number} restarts and forgets that it has to copy a log"
            );
            assert!(
                !node.is_proven() || self.ledger.is_proven(process.endpoint.process),
                "machine {number} is proven without a new committed record"
            );
        });
    }

    /// Cuts the power of a copy of a machine's disk. It must open with all synced records.
    pub(super) fn check_power_cut(&mut self, number: usize) {
        let options = self.options();
        let machine = &self.machines[number];
        let has_log = self.process(number).is_some_and(|it| it.log().is_some());
        if machine.is_bad || !has_log || self.ledger.has_accepted_loss {
            return;
        }
        let left = machine.disk.crash(&mut |_| 0);
        let log = open_log(&left, options, &mut Membership::default());
        let found = log.expect("the copy of the disk has free space").last();
        assert!(
            found >= machine.durable,
            "machine {number} loses {} and has only {found}",
            machine.durable
        );
    }
}
