//! Events of the consensus for the log of the node.

use alloc::vec::Vec;
use core::time::Duration;

use crate::log_terms::RecordId;
use crate::message::Ballot;
use crate::node_id::NodeId;

mod wait;

pub use wait::{Wait, WaitReason};

/// A change of the leadership, or a decision about a vote. The caller of [`Node`](crate::Node) logs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The node has no leader, and asks the other voters whether they would elect it.
    AsksForPreVotes {
        /// The current term.
        term: u64,
    },
    /// The node is a candidate.
    BecameCandidate {
        /// The new term.
        term: u64,
        /// Type of the election.
        ballot: Ballot,
    },
    /// The node has voted for another one.
    Voted {
        /// The current term.
        term: u64,
        /// The candidate.
        candidate: NodeId,
    },
    /// The node does not vote for a candidate.
    RejectedVote {
        /// The current term.
        term: u64,
        /// The candidate.
        candidate: NodeId,
        /// Type of the requested vote.
        ballot: Ballot,
        /// The reason.
        reason: Rejection,
    },
    /// The node has won an election.
    BecameLeader {
        /// The current term.
        term: u64,
        /// Type of the election.
        ballot: Ballot,
        /// The nodes that voted for it.
        votes: Vec<NodeId>,
    },
    /// The node follows another leader.
    Follows {
        /// The current term.
        term: u64,
        /// The leader.
        leader: NodeId,
    },
    /// The node does not lead any more.
    SteppedDown {
        /// The term that it led.
        term: u64,
        /// The reason.
        reason: Resignation,
    },
    /// This process has not run for a while.
    Stalled {
        /// The delay of its timer. The stall can be up to one [`HEARTBEAT`](crate::HEARTBEAT) longer.
        duration: Duration,
    },
    /// The lease of this leader had lapsed because no majority answered, and is valid again.
    LeaseRenewed {
        /// The time without a lease.
        after: Duration,
    },
    /// Another node has a term that no elections explain. The node ignores its message.
    IgnoredTerm {
        /// The other node.
        node: NodeId,
        /// Its term.
        term: u64,
    },
    /// The log of a follower ends before a record that the follower has acknowledged.
    LostRecords {
        /// The follower.
        node: NodeId,
        /// Index of its last record.
        end: u64,
        /// Index of the last acknowledged record.
        acknowledged: u64,
    },
    /// A rule prevents the election of a leader.
    Waits(Wait),
    /// The log ends before a committed record that it has had. The node is damaged from now on.
    ShortLog {
        /// The last record of the log.
        end: RecordId,
        /// The committed record.
        committed: RecordId,
    },
    /// The node was damaged, and has all committed records again.
    Recovered,
    /// The node takes no further part in its cluster.
    Stopped(Stop),
}

/// The reason why a node neither votes nor stores records. Its text contains the remedy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Stop {
    /// The leader lacks a record that this node knows to be committed.
    #[error(
        "Confirmed messages are lost: the leader lacks record {committed}, which this node has. The other nodes elected it \
         while this node was away, and one of their volumes was an old copy. This node keeps its log and takes no part in the \
         cluster. Save a copy of its data directory, and then start it with an empty one"
    )]
    LeaderLacksRecords {
        /// The last committed record of this node.
        committed: RecordId,
    },
    /// A person has continued the cluster without this node.
    #[error(
        "The cluster has continued without this node after `warren cluster recover`, as generation {generation}. This \
         node serves no clients, and may have messages that the cluster lacks. Save a copy of its data directory if you need \
         them, and then start it with an empty one"
    )]
    Superseded {
        /// The later generation.
        generation: u64,
    },
    /// Another running node has the same id.
    #[error(
        "The volume of this node is a copy of another running node's volume. This node restarts and joins with a new id"
    )]
    Twin,
}

/// The reason why a node does not vote for a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Rejection {
    /// A leader may still have its lease.
    #[error("this node has heard from a leader or started less than a second ago")]
    HasLeader,
    /// The node might be unable to save a vote.
    #[error("this node waits for its disk")]
    Saving,
    /// The candidate could lack committed records.
    #[error("the candidate's log ends at record {candidate}, before record {required}")]
    LogBehind {
        /// The last record of the candidate.
        candidate: RecordId,
        /// The record that the candidate needs.
        required: RecordId,
    },
    /// A node votes once in a term.
    #[error("this node has voted for node {} in this term", .0.0)]
    HasVoted(NodeId),
    /// See [`Stop`].
    #[error("this node takes no part in the cluster")]
    Stopped,
}

/// The reason for the end of a leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Resignation {
    /// The lease has lapsed, and was not renewed.
    #[error("no majority has answered heartbeats within the election timeout")]
    NoMajority,
    /// Another node has a higher term.
    #[error("node {} has the higher term {term}", .node.0)]
    HigherTerm {
        /// The node.
        node: NodeId,
        /// Its term.
        term: u64,
    },
    /// Another node takes over, as requested.
    #[error("node {} takes over", .0.0)]
    HandedOver(NodeId),
    /// A majority answers heartbeats and waits for records, which do not arrive.
    #[error(
        "the followers answer heartbeats, but receive no records; check whether the network drops large packets (MTU), \
         and whether the disk of this node is readable. If this node is elected again, stop it"
    )]
    RecordsDoNotArrive,
    /// A majority stores records, but includes a follower that is not proven.
    #[error(
        "a follower stores no records, and another one has restarted and counts only after an election; check the volumes of \
         the followers"
    )]
    ProofIsMissing,
    /// See [`Stop`].
    #[error("this node takes no further part in the cluster")]
    Stopped,
    /// The disk does not contain records for which the node was elected.
    #[error("the disk has not accepted the last records of this node's log")]
    LostRecords,
}
