//! Consensus events, which the caller turns into log lines.

use alloc::vec::Vec;
use core::time::Duration;

use crate::log_terms::RecordId;
use crate::message::Ballot;
use crate::node_id::NodeId;

mod wait;

pub use wait::{Wait, WaitReason};

/// A leadership change, voting decision or fault that the caller of [`Node`](crate::Node) should log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// This node has no leader and started a pre-vote.
    AsksForPreVotes {
        /// The current term.
        term: u64,
    },
    /// This node started an election.
    BecameCandidate {
        /// The new term.
        term: u64,
        /// Type of the election.
        ballot: Ballot,
    },
    /// This node voted for another node.
    Voted {
        /// The current term.
        term: u64,
        /// The candidate.
        candidate: NodeId,
    },
    /// This node refused to vote for a candidate.
    RejectedVote {
        /// The current term.
        term: u64,
        /// The candidate.
        candidate: NodeId,
        /// Type of the requested vote.
        ballot: Ballot,
        /// Why the vote was refused.
        reason: Rejection,
    },
    /// This node won an election.
    BecameLeader {
        /// The current term.
        term: u64,
        /// Type of the election.
        ballot: Ballot,
        /// The nodes that voted for it.
        votes: Vec<NodeId>,
    },
    /// This node started following a new leader.
    Follows {
        /// The current term.
        term: u64,
        /// The leader.
        leader: NodeId,
    },
    /// This node is no longer the leader.
    SteppedDown {
        /// The term that it led.
        term: u64,
        /// Why it stepped down.
        reason: Resignation,
    },
    /// This process was paused or starved of CPU time.
    Stalled {
        /// How late the timer fired. The stall itself can be up to one [`HEARTBEAT`](crate::HEARTBEAT) longer.
        duration: Duration,
    },
    /// The leader renewed a lease that had expired because no majority was responding.
    LeaseRenewed {
        /// How long the leader was without a lease.
        after: Duration,
    },
    /// A message was ignored because its term is implausibly high.
    IgnoredTerm {
        /// The sender.
        node: NodeId,
        /// The term in the message.
        term: u64,
    },
    /// A follower lost records that it had already acknowledged.
    LostRecords {
        /// The follower.
        node: NodeId,
        /// Index of the last record in the follower's log.
        end: u64,
        /// Index of the last acknowledged record.
        acknowledged: u64,
    },
    /// A safety rule is blocking the election.
    Waits(Wait),
    /// This node's log has lost committed records, so the node is now marked as corrupt.
    ShortLog {
        /// The last record of the log.
        end: RecordId,
        /// The last record that the node knew to be committed.
        committed: RecordId,
    },
    /// This node recovered from corruption and holds all committed records again.
    Recovered,
    /// This node stopped participating in the cluster.
    Stopped(Stop),
}

/// Why a node has stopped voting and storing records. The error message tells the administrator how to fix it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The leader is missing a record that this node knows to be committed.
    #[error(
        "Confirmed messages were lost: the leader is missing record {committed}, which this node has. The leader was elected \
         while this node was unreachable and another node was running on a stale volume. This node has kept its message log and \
         stopped participating in the cluster. Back up its data directory, then restart it with an empty one"
    )]
    LeaderLacksRecords {
        /// The last record that this node knows to be committed.
        committed: RecordId,
    },
    /// An administrator force-recovered the cluster without this node.
    #[error(
        "The cluster has continued without this node since `warren cluster recover` was run (now generation {generation}). This \
         node no longer serves clients, and may hold messages that the cluster is missing. Back up its data directory if you \
         need them, then restart it with an empty one"
    )]
    Superseded {
        /// The generation of the recovered cluster.
        generation: u64,
    },
    /// Another running node has the same id.
    #[error(
        "Another running node has the same id, because one node's volume was cloned from the other's. No action is needed: this \
         node restarts automatically and joins with a new id"
    )]
    Twin,
}

/// Why a node refused to vote for a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Rejection {
    /// The current leader may still hold its lease.
    #[error("this node started or heard from a leader less than a second ago")]
    HasLeader,
    /// A member file write is still pending, so the node might be unable to persist a vote.
    #[error("this node is still waiting for a disk write to complete")]
    Saving,
    /// The candidate may be missing committed records.
    #[error(
        "the candidate's message log is behind: it ends at record {candidate}, but must reach record {required}"
    )]
    LogBehind {
        /// The last record of the candidate.
        candidate: RecordId,
        /// The record that the candidate's log must reach.
        required: RecordId,
    },
    /// The node has already voted for someone else in this term.
    #[error("this node already voted for node {} in this term", .0.0)]
    HasVoted(NodeId),
    /// See [`Stop`].
    #[error("this node has stopped participating in the cluster")]
    Stopped,
}

/// Why a leader stepped down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Resignation {
    /// The lease expired and wasn't renewed within the election timeout.
    #[error("a majority of the voters did not respond to heartbeats within the election timeout")]
    NoMajority,
    /// Another node has a higher term.
    #[error("node {} has a higher term ({term})", .node.0)]
    HigherTerm {
        /// The other node.
        node: NodeId,
        /// The other node's term.
        term: u64,
    },
    /// Leadership was transferred to this other node.
    #[error("leadership was transferred to node {}", .0.0)]
    Transferred(NodeId),
    /// A majority responds to heartbeats, but records aren't reaching it.
    #[error(
        "the followers respond to heartbeats but are not receiving records; check whether the network drops large packets (MTU) \
         and whether this node's disk is readable. If this node is elected again, shut it down"
    )]
    RecordsDoNotArrive,
    /// Commits are stuck because the only majority that stores records includes an unproven follower.
    #[error(
        "commits are blocked: one follower is not storing records, and another has restarted and cannot count towards the \
         majority until after an election; check the followers' volumes"
    )]
    ProofIsMissing,
    /// See [`Stop`].
    #[error("this node has stopped participating in the cluster")]
    Stopped,
    /// The node was elected on the strength of records that it then failed to write to disk.
    #[error("failed to write the latest records to this node's message log")]
    LostRecords,
}
