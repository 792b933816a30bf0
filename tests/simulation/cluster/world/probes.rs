//! Sends copies of the nodes the messages that a candidate could send at any moment.
//!
//! A wrong vote rarely meets the other faults that turn it into a lost message. These checks find it without them.

use warren_replication::{Ballot, Body, Message, Node, NodeId, Output, RecordId, SharedMember};

use super::World;
use crate::cluster::process::Process;

const CANDIDATE: NodeId = NodeId(u64::MAX);

/// The end of a log with all records.
const COMPLETE: RecordId = RecordId {
    term: 1 << 60,
    index: 1,
};

impl World {
    /// Checks that a voter rejects a candidate that lacks one of its records, and votes once in a term.
    pub(super) fn probe_votes(&self, number: usize) {
        let Some(process) = self.process(number) else {
            return;
        };
        let term = process.view().term;
        let last = process.consensus.last();
        if last.index > 0 {
            let shorter = RecordId {
                term: last.term,
                index: last.index - 1,
            };
            let older = RecordId {
                term: last.term - 1,
                index: last.index + 9,
            };
            for end in [shorter, older] {
                assert!(
                    !votes(process, term + 1, Ballot::LeadershipTransfer, end),
                    "machine {number} has record {last} and votes for {end}"
                );
            }
        }
        let has_voted = process.saved.term == term && process.saved.vote.is_some();
        let votes_twice = has_voted && votes(process, term, Ballot::LeadershipTransfer, COMPLETE);
        assert!(!votes_twice, "machine {number} votes twice in term {term}");
        assert!(
            process.log().is_some() || after(process, term, Body::TakeOver).term() == term,
            "machine {number} wants to lead without a log"
        );
    }

    /// Checks that no candidate can depose or replace a leader during its lease.
    pub(super) fn probe_lease(&self, leader: usize) {
        let Some(process) = self.process(leader).filter(|it| it.has_lease()) else {
            return;
        };
        let is_deposed = votes(process, process.view().term, Ballot::PreVote, COMPLETE);
        assert!(!is_deposed, "a leader grants a pre-vote");
        let voters = process.consensus.members().voters;
        let mut granting = Vec::new();
        for number in 0..self.machines.len() {
            // Only the original of two twins may have answered the leader.
            if let Some(other) = self.process(number)
                && voters.contains(&other.node)
                && !self.machines[number].is_bad
                && votes(other, other.view().term + 1, Ballot::Election, COMPLETE)
                && number != leader
            {
                granting.push(number);
            }
        }
        assert!(
            granting.len() <= voters.len() / 2,
            "the machines {granting:?} vote during the lease of machine {leader}"
        );
    }
}

/// Returns a copy of the node after a message of the candidate.
fn after(process: &Process, term: u64, body: Body) -> Node {
    let mut node = process.consensus.node(Node::clone);
    node.receive(process.now, CANDIDATE, Message { term, body });
    node
}

/// Returns whether the node would vote for a candidate whose log has this end.
fn votes(process: &Process, term: u64, ballot: Ballot, end: RecordId) -> bool {
    let request = Body::RequestVote {
        ballot,
        end,
        is_voter: true,
    };
    let mut node = after(process, term, request);
    loop {
        match node.next_output() {
            Some(Output::Send {
                to: CANDIDATE,
                message,
            }) => return matches!(message.body, Body::Vote { .. }),
            Some(_) => {}
            None if node.is_saved() => return false,
            None => node.saved(process.now),
        }
    }
}
