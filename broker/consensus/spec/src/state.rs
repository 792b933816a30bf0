//! The state of the modelled cluster.
//!
//! The network isn't modelled. One step delivers a request and its response, and the sender acts on the response in a later step.
//! A candidate or leader can therefore count a response that the other node has since forgotten.

use crate::log::{Index, Log, RecordIds, Term, Terms};
use crate::nodes::{IDS, Id, Nodes};

/// The nodes, and the facts that only the checker knows.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(crate) nodes: [Node; IDS],
    pub(crate) history: History,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    /// The persisted term. A node only votes for a higher term, so the model doesn't need to store the vote.
    pub(crate) term: Term,
    /// The log, on the volume.
    pub(crate) log: Log,
    /// The records that the node has truncated, quarantined and reported as a possible loss.
    pub(crate) quarantined: RecordIds,
    pub(crate) standing: Standing,
    pub(crate) role: Role,
    /// The last record that the process knows to be committed. A restart forgets it, and only a proven process learns it.
    pub(crate) commit: Index,
}

/// How far a node trusts its own volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Standing {
    /// The volume looks consistent but may be stale. Every process starts here unless it detects corruption.
    #[default]
    Unproven,
    /// The node has detected that its volume lacks data. It remembers this across restarts.
    Corrupt,
    /// The node holds everything that it ever promised. This lasts until the process exits.
    Proven,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) enum Role {
    /// The volume is lost, or does not exist yet.
    #[default]
    Absent,
    /// A follower or a learner.
    Follower,
    Candidate(Candidacy),
    Leader(Leadership),
    /// The node has reported a loss. It keeps its log and waits for an administrator.
    Stopped,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Candidacy {
    pub(crate) votes: Nodes,
    /// The nodes that were proven when they voted.
    pub(crate) proven_votes: Nodes,
    /// The nodes whose process has started after the candidacy began.
    pub(crate) restarted: Nodes,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Leadership {
    /// The last acknowledged record of each node, or 0 if that record is committed. A restart of the node does not reset it.
    pub(crate) acknowledged: [Index; IDS],
    /// The length of the leader's log when each unproven process started, or 0 if it started before the election.
    pub(crate) started_at: [Index; IDS],
    /// The unproven processes whose votes the election needed.
    pub(crate) electors: Nodes,
}

/// Ghost state for the properties and the faults. No rule reads it, except to choose a random term.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct History {
    /// The records that any leader has committed.
    pub(crate) confirmed: RecordIds,
    /// The terms that have had a leader.
    pub(crate) led_terms: Terms,
    /// The terms that had a leader when an election after the wait chose a lower one.
    pub(crate) distant_terms: Terms,
    pub(crate) has_reused_term: bool,
    pub(crate) has_cut_known_commit: bool,
    /// True once two nodes, one with an undetected stale volume, have elected a leader while the third had a newer log.
    pub(crate) is_remaining_case: bool,
    /// Number of volume faults so far.
    pub(crate) faults: u8,
    /// The node, if any, that has yet to recover from a volume fault.
    pub(crate) bad_volume: Nodes,
    /// Each node's log before its last truncation. Restoring a stale volume can bring it back.
    pub(crate) log_before_cut: [Log; IDS],
}

impl State {
    /// Returns the three nodes that the configuration lists.
    pub(crate) fn listed(&self) -> Nodes {
        Nodes::of((0..IDS).filter(|id| self.nodes[*id].role != Role::Absent))
    }

    /// Returns the listed nodes that have not stopped.
    pub(crate) fn running(&self) -> Nodes {
        let listed = self.listed().iter();
        Nodes::of(listed.filter(|id| self.nodes[*id].role != Role::Stopped))
    }

    pub(crate) fn has_bad_volume(&self, id: Id) -> bool {
        self.history.bad_volume.contains(id)
    }
}

impl Node {
    pub(crate) fn is_proven(&self) -> bool {
        self.standing == Standing::Proven
    }

    pub(crate) fn leads(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }
}
