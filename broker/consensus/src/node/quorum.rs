//! Election quorums (rules 1, 4 and 6 of the specification). A candidate can win in three ways:
//!
//! 1. A majority of the voters, all of them proven, vote for it. This is plain Raft.
//! 2. Every voter and every configured node votes for it, so each confirmed record is on a node that has compared logs with it.
//! 3. A majority with no known corruption votes for it after waiting [`WAIT`] for the others. Only this case can lose confirmed
//!    records.

use alloc::borrow::ToOwned;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use core::time::Duration;

use super::{Node, Role};
use crate::message::{Ballot, ProcessId, Support};
use crate::node_id::NodeId;
use crate::timing::WAIT;

/// If a voter's pre-votes pause for longer than this, its wait starts over. Candidates request them five times per second.
const SUPPORT_GAP_MAX: Duration = Duration::from_secs(2);

/// The result of probing a configured address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listed {
    /// No node of this cluster responds.
    Silent,
    /// A node responds but holds no data for this cluster, for example because its volume is new.
    Empty,
    /// The node with this id responds.
    Node(NodeId),
}

/// The state of a candidate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Candidacy {
    pub(super) ballot: Ballot,
    pub(super) votes: BTreeMap<NodeId, Support>,
    /// The processes that granted the pre-vote, and so were already running when the election began.
    processes: BTreeMap<NodeId, ProcessId>,
    /// The configured addresses that were [empty](Listed::Empty) during the pre-vote.
    empty: BTreeSet<String>,
}

/// An unbroken run of pre-votes from one process. Times are running times.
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

    /// Returns the candidacy for the real election that follows this successful pre-vote.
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

    /// Returns whether another node's vote may be counted.
    ///
    /// A process that started during the election may have forgotten voting for another candidate. A proven process is safe
    /// regardless: a majority holds the record that proved it, and no earlier candidate does.
    pub(super) fn accepts(&self, voter: NodeId, vote: Support) -> bool {
        self.ballot == Ballot::PreVote
            || vote.is_proven
            || self.processes.get(&voter) == Some(&vote.process)
    }

    /// Returns whether the election relies on an empty node, whose former volume may still hold records elsewhere.
    pub(super) fn has_empty_nodes(&self) -> bool {
        !self.empty.is_empty()
    }

    /// Counts the votes from `voters` that satisfy `condition`.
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
    /// Sets the addresses of all configured nodes, including this one.
    pub fn configure(&mut self, addresses: &[String]) {
        self.listed.retain(|address, _| addresses.contains(address));
        for address in addresses {
            self.listed.entry(address.clone()).or_insert(Listed::Silent);
        }
    }

    /// Reports the result of probing a configured address. Report [`Listed::Empty`] several times per second, because an election
    /// only counts the reports made during its pre-vote.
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

    /// Returns the configured addresses, with the latest probe result for each.
    pub fn listed(&self) -> &BTreeMap<String, Listed> {
        &self.listed
    }

    /// Returns the nodes that a candidate asks for votes: all other members and configured nodes.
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

    /// Returns whether the proven voters that voted form a majority.
    ///
    /// A sole voter never qualifies, because its log may be missing the record that added more voters.
    pub(super) fn has_proven_majority(&self, candidacy: &Candidacy) -> bool {
        let voters = &self.members().voters;
        let proven = candidacy.count(voters, |_, vote| vote.is_proven);
        voters.len() > 1 && proven > voters.len() / 2
    }

    /// Returns whether every voter has voted, and every other configured node has either voted or is empty.
    ///
    /// The configuration is checked because a stale volume also has a stale membership. An empty node never stands in for a
    /// voter, because that voter may still be running at another address.
    pub(super) fn has_all_votes(&self, candidacy: &Candidacy) -> bool {
        let voters = &self.members().voters;
        if candidacy.count(voters, |_, _| true) < voters.len() {
            return false;
        }
        // If a majority has lost all or the tail of its log, a confirmed record may be gone.
        let compared = candidacy.count(voters, |_, vote| vote.has_compared);
        if voters.len() - compared > voters.len() / 2 {
            return false;
        }
        self.listed_answers(candidacy) >= self.listed.len()
    }

    /// Counts the configured nodes that have voted or are empty.
    fn listed_answers(&self, candidacy: &Candidacy) -> usize {
        let mut answers = candidacy.empty.len();
        for node in candidacy.votes.keys() {
            let is_listed = self
                .listed
                .values()
                .any(|listed| *listed == Listed::Node(*node));
            // Always count ourselves, because our own hostname may not resolve yet.
            if *node == self.id() || is_listed {
                answers += 1;
            }
        }
        answers
    }

    /// Returns whether a majority of the voters is willing to elect this node without the others once [`WAIT`] has elapsed.
    pub(super) fn has_willing_majority(&self, candidacy: &Candidacy) -> bool {
        let voters = &self.members().voters;
        let willing = candidacy.count(voters, |_, vote| vote.may_omit_others);
        // Also require most configured nodes, because stale volumes may list the voters from before a scale-up.
        let has_listed_majority = self.listed_answers(candidacy) > self.listed.len() / 2;
        voters.len() > 1 && willing > voters.len() / 2 && has_listed_majority
    }

    /// Returns whether a willing majority has been granting pre-votes continuously for [`WAIT`].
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

    /// Records a pre-vote from another node. The wait starts at the first one, so that the remaining nodes get the full time to
    /// return after a cluster-wide power failure or partition.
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
