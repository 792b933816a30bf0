//! The votes that elect a leader (rules 1, 4 and 6 of the specification). A candidate wins in one of three ways:
//!
//! 1. A majority of proven voters has voted for it, as in Raft.
//! 2. All voters and all listed nodes have voted for it. Then each confirmed record is on a node that has compared its log.
//! 3. A majority without detected damage has waited [`WAIT`] for the others. Only this can lose confirmed records.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use core::time::Duration;

use super::{Node, Role};
use crate::message::{Ballot, ProcessId, Support};
use crate::node_id::NodeId;
use crate::timing::WAIT;

/// Time without a pre-vote after which the wait of its voter begins again. Candidates ask five times per second.
const SUPPORT_GAP_MAX: Duration = Duration::from_secs(2);

/// The answer from an address in the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listed {
    /// No node of this cluster answers.
    Silent,
    /// The node has no data of this cluster, for example because its volume is new.
    Empty,
    /// This node of the cluster answers.
    Node(NodeId),
}

/// The state of a candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Candidacy {
    pub(super) ballot: Ballot,
    pub(super) votes: BTreeMap<NodeId, Support>,
    /// The processes that have answered the pre-vote, and so were running when the election began.
    processes: BTreeMap<NodeId, ProcessId>,
    /// The listed addresses that were [empty](Listed::Empty) during the pre-vote.
    empty: BTreeSet<String>,
}

/// The pre-votes of a process without interruption, in running time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Supporter {
    process: ProcessId,
    since: Duration,
    last: Duration,
}

impl Candidacy {
    pub(super) fn new(ballot: Ballot) -> Self {
        Self {
            ballot,
            votes: BTreeMap::new(),
            processes: BTreeMap::new(),
            empty: BTreeSet::new(),
        }
    }

    /// Returns the election that follows this successful pre-vote.
    pub(super) fn followed_by(&self, ballot: Ballot) -> Self {
        Self {
            ballot,
            votes: BTreeMap::new(),
            processes: self
                .votes
                .iter()
                .map(|(node, vote)| (*node, vote.process))
                .collect(),
            empty: self.empty.clone(),
        }
    }

    /// Returns whether the vote of another node counts.
    ///
    /// A process that has started during the election may have forgotten a vote for another candidate. A proven one has not:
    /// a majority has the record of its proof, which no earlier candidate has.
    pub(super) fn accepts(&self, voter: NodeId, vote: Support) -> bool {
        self.ballot == Ballot::PreVote
            || vote.is_proven
            || self.processes.get(&voter) == Some(&vote.process)
    }

    /// Returns whether the election counts an empty node. The records that this address once had may be elsewhere.
    pub(super) fn has_empty_nodes(&self) -> bool {
        !self.empty.is_empty()
    }

    /// Counts the `voters` that have voted, and whose vote meets the condition.
    fn count(&self, voters: &[NodeId], condition: impl Fn(NodeId, &Support) -> bool) -> usize {
        let mut count = 0;
        for (node, vote) in &self.votes {
            if voters.contains(node) && condition(*node, vote) {
                count += 1;
            }
        }
        count
    }
}

impl Node {
    /// Reports the addresses of all nodes in the configuration, including this one.
    pub fn configure(&mut self, addresses: &[String]) {
        self.listed.retain(|address, _| addresses.contains(address));
        for address in addresses {
            self.listed.entry(address.clone()).or_insert(Listed::Silent);
        }
    }

    /// Reports the answer from a listed address. Repeat [`Listed::Empty`] several times per second, because an election
    /// counts only the answers during its pre-vote.
    pub fn found(&mut self, now: Duration, address: &str, answer: Listed) {
        self.now = self.now.max(now);
        let Some(listed) = self.listed.get_mut(address) else {
            return;
        };
        *listed = answer;
        if let Role::Candidate(candidacy) = &mut self.role
            && candidacy.ballot == Ballot::PreVote
        {
            if answer == Listed::Empty {
                candidacy.empty.insert(address.to_owned());
            } else {
                candidacy.empty.remove(address);
            }
            self.finish_ballot();
        }
    }

    /// Returns the addresses in the configuration with their last answers.
    pub fn listed(&self) -> &BTreeMap<String, Listed> {
        &self.listed
    }

    /// Returns the other nodes whose votes a candidate requests: all members and all listed nodes.
    pub(super) fn electorate(&self) -> BTreeSet<NodeId> {
        let mut nodes: BTreeSet<NodeId> = self.members().all().collect();
        for listed in self.listed.values() {
            if let Listed::Node(node) = listed {
                nodes.insert(*node);
            }
        }
        nodes.remove(&self.id());
        nodes
    }

    /// Returns whether a majority of proven voters has voted.
    ///
    /// The only voter of a cluster is no such majority. Its log can lack the record that has added other voters.
    pub(super) fn has_proven_majority(&self, candidacy: &Candidacy) -> bool {
        let voters = &self.members().voters;
        let proven = candidacy.count(voters, |_, vote| vote.is_proven);
        voters.len() > 1 && proven > voters.len() / 2
    }

    /// Returns whether all voters have voted, and all other listed nodes have voted or are empty.
    ///
    /// The configuration counts, because an old volume also has old members. An empty node never stands for a voter, which
    /// may still run at another address.
    pub(super) fn has_all_votes(&self, candidacy: &Candidacy) -> bool {
        let voters = &self.members().voters;
        if candidacy.count(voters, |_, _| true) < voters.len() {
            return false;
        }
        // A confirmed record can be lost if a majority has lost its log, or the end of its log.
        let compared = candidacy.count(voters, |_, vote| vote.has_compared);
        if voters.len() - compared > voters.len() / 2 {
            return false;
        }
        self.listed_answers(candidacy) >= self.listed.len()
    }

    /// Counts the listed nodes that have voted or are empty.
    fn listed_answers(&self, candidacy: &Candidacy) -> usize {
        let mut answers = candidacy.empty.len();
        for node in candidacy.votes.keys() {
            let is_listed = self
                .listed
                .values()
                .any(|listed| *listed == Listed::Node(*node));
            // The name of this node may not resolve yet.
            if *node == self.id() || is_listed {
                answers += 1;
            }
        }
        answers
    }

    /// Returns whether a majority of the voters would elect this node without the others, after they have waited for them.
    pub(super) fn has_willing_majority(&self, candidacy: &Candidacy) -> bool {
        let voters = &self.members().voters;
        let willing = candidacy.count(voters, |_, vote| vote.may_omit_others);
        // Old volumes can have the voters from before the growth of the cluster.
        let has_listed_majority = self.listed_answers(candidacy) > self.listed.len() / 2;
        voters.len() > 1 && willing > voters.len() / 2 && has_listed_majority
    }

    /// Returns whether such a majority has given its pre-votes for [`WAIT`].
    pub(super) fn has_waited(&self, candidacy: &Candidacy) -> bool {
        let voters = &self.members().voters;
        let waited = candidacy.count(voters, |node, vote| {
            let supporter = self.supporters.get(&node);
            let has_waited =
                supporter.is_some_and(|it| it.since + WAIT <= self.running_time(self.now));
            vote.may_omit_others && (node == self.id() || has_waited)
        });
        voters.len() > 1 && waited > voters.len() / 2
    }

    /// Notes the pre-vote of another node. The wait begins with the first one, so that the other nodes have the whole time
    /// after a power failure or a partition of all nodes.
    pub(super) fn note_supporter(&mut self, node: NodeId, process: ProcessId) {
        let now = self.running_time(self.now);
        let since = match self.supporters.get(&node) {
            Some(known) if known.process == process && now <= known.last + SUPPORT_GAP_MAX => {
                known.since
            }
            _ => now,
        };
        let supporter = Supporter {
            process,
            since,
            last: now,
        };
        self.supporters.insert(node, supporter);
    }
}
