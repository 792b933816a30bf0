//! Sends copies of the nodes the messages that a candidate could send at any moment.
//!
//! A wrong vote rarely meets the other faults that turn it into a lost message. These checks find it without them.

use warren_replication::{Ballot, Body, Message, Output};

use super::*;

const CANDIDATE: NodeId = NodeId(u64::MAX);

/// The end of a log with all records.
const COMPLETE: RecordId = RecordId {
    term: 1 << 60,
    index: 1,
};

impl World {
    /// Checks that a node neither votes nor leads without a committed record that it knows, and votes once in a term.
    pub(super) fn probe_votes(&self, number: usize) {
        let Some(process) = self.process(number) else {
            return;
        };
        let term = process.view().term;
        let required = self.machines[number]
            .had_committed
            .max(process.known_commit.unwrap_or_default());
        let RecordId { term: last, index } = required;
        let shorter = index
            .checked_sub(1)
            .map(|index| RecordId { term: last, index });
        let older = last.checked_sub(1).map(|term| RecordId {
            term,
            index: index + 9,
        });
        let node = process.consensus.node(Node::clone);
        // A leader that has lost its majority can send a shorter log.
        let mut copied = node.clone();
        copied.begin_installation(LogTerms::default(), node.membership().clone());
        copied.finish_installation();
        let is_known = node.stored_end() != Some(UNKNOWN_END);
        for end in shorter.into_iter().chain(older) {
            let votes = |node| votes(node, term + 1, Ballot::HandOver, end);
            assert!(
                !(votes(&node) || is_known && votes(&copied)),
                "machine {number} knows {required} and votes for {end}: {}",
                self.describe()
            );
        }
        let asked = after(&node, term, Body::TakeOver);
        assert!(
            asked.term() == term || process.log().is_some() && node.log().end() >= required,
            "machine {number} wants to lead without {required} or without a log"
        );
        let has_voted = process.saved.term == term && process.saved.vote.is_some();
        let votes_twice = has_voted && votes(&node, term, Ballot::HandOver, COMPLETE);
        assert!(!votes_twice, "machine {number} votes twice in term {term}");
    }

    /// Checks that no candidate can depose or replace a leader during its lease.
    pub(super) fn probe_lease(&self, leader: usize) {
        let process = self.process(leader);
        let Some(process) = process.filter(|process| process.has_lease(clock::now())) else {
            return;
        };
        let (voters, term) = (process.consensus.members().voters, process.view().term);
        let is_deposed = process
            .consensus
            .node(|it| votes(it, term, Ballot::PreVote, COMPLETE));
        assert!(!is_deposed, "a leader grants a pre-vote");
        for (ballot, later) in [(Ballot::PreVote, 0), (Ballot::Election, 1)] {
            let others = (0..self.machines.len()).filter(|number| *number != leader);
            let granting = others
                .filter_map(|number| self.process(number))
                .filter(|it| {
                    let votes = |node: &Node| votes(node, node.term() + later, ballot, COMPLETE);
                    voters.contains(&it.node) && it.consensus.node(votes)
                });
            let is_elected = granting.count() > voters.len() / 2;
            assert!(!is_elected, "a majority grants {ballot:?} during a lease");
        }
    }
}

/// Returns a copy of the node after a message of the candidate.
fn after(node: &Node, term: u64, body: Body) -> Node {
    let mut node = node.clone();
    node.receive(clock::now(), CANDIDATE, Message { term, body });
    node
}

/// Returns whether the node would vote for a candidate whose log has this end.
fn votes(node: &Node, term: u64, ballot: Ballot, end: RecordId) -> bool {
    let mut node = after(node, term, Body::RequestVote { ballot, end });
    loop {
        match node.next_output() {
            Some(Output::Send {
                to: CANDIDATE,
                message,
            }) => return message.body == Body::Vote { ballot },
            Some(_) => {}
            None if node.is_saved() => return false,
            None => node.saved(clock::now()),
        }
    }
}
