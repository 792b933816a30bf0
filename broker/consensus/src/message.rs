//! The messages between the nodes of a cluster.

use core::time::Duration;

use serde::{Deserialize, Serialize};

use crate::log_terms::RecordId;
use crate::member_file::Members;

/// A message between two nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The sender's term. A receiver with a lower term adopts it (Raft §5.1).
    pub term: u64,
    /// Content of the message.
    pub body: Body,
}

/// Content of a [`Message`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Body {
    /// A candidate requests a vote.
    RequestVote {
        /// Type of the requested vote.
        ballot: Ballot,
        /// The last record in the candidate's log.
        end: RecordId,
        /// True if the receiver is a voter according to the candidate's log.
        is_voter: bool,
    },
    /// The sender votes for the receiver.
    Vote {
        /// Type of the vote.
        ballot: Ballot,
        /// The weight of the vote.
        support: Support,
    },
    /// The sender leads. A leader sends this message every [`HEARTBEAT`](crate::HEARTBEAT).
    Heartbeat {
        /// The time of sending on the leader's clock.
        sent: Duration,
        /// The last record that the leader has committed in its term. Index 0: none.
        committed: RecordId,
        /// The receiver's process, if it has acknowledged a committed record that is newer than the process.
        proves: Option<ProcessId>,
    },
    /// Answers a heartbeat.
    HeartbeatAnswer {
        /// The time in the heartbeat.
        sent: Duration,
        /// The sender's process.
        process: ProcessId,
        /// The trust in this process.
        standing: Standing,
        /// True if the sender has stored all records that it has received, and could store more.
        is_idle: bool,
    },
    /// Acknowledges records. The follower's log is equal to the leader's up to `index`, and synced.
    Acknowledge {
        /// Number of the link on which the records arrived.
        link: u64,
        /// Index of the last acknowledged record.
        index: u64,
    },
    /// The leader has resigned, and asks the receiver to start an election at once (thesis §3.10).
    TakeOver,
    /// Answers a request with a lower term.
    Outdated,
    /// The leader has resigned without a successor, so the receiver need not wait for the election timeout.
    Resigned,
}

impl Body {
    /// Returns whether the sender needs to know if its term is outdated.
    pub(crate) fn is_request(&self) -> bool {
        matches!(self, Self::RequestVote { .. } | Self::Heartbeat { .. })
    }

    /// Returns whether the sender has to save its term and its vote first.
    ///
    /// A vote must not be forgotten, and acknowledged records must not be replaced by those of an older leader. The other
    /// messages do not wait for the disk, because the leader's lease depends on them.
    pub(crate) fn is_binding(&self) -> bool {
        match self {
            Self::Vote { ballot, .. } => *ballot != Ballot::PreVote,
            Self::Acknowledge { .. } => true,
            _ => false,
        }
    }
}

/// A random number that identifies one run of the broker. A node has another one after each restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProcessId(pub u64);

/// The trust in a follower's process, which decides whether it counts for its leader's majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The process counts only if the leader has proven it, or has needed its vote.
    Unproven,
    /// See [`Node::is_proven`](crate::Node::is_proven).
    Proven,
    /// The process has [stopped](crate::Node::stopped), and never counts again.
    Stopped,
}

/// The weight of a vote, which depends on the trust in the voter's volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Support {
    /// The voter's process.
    pub process: ProcessId,
    /// See [`Node::is_proven`](crate::Node::is_proven).
    pub is_proven: bool,
    /// True if the vote counts in an election [after the wait](Ballot::AfterWait). The voter's configuration allows it, its log
    /// isn't corrupt, and it knows of no newer log than the candidate's.
    pub may_omit_others: bool,
    /// False if the voter has lost records that the candidate may lack.
    pub has_compared: bool,
}

/// Type of a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ballot {
    /// A promise to vote in the next term. It does not bind the voter (thesis §9.6).
    PreVote,
    /// A vote after the followers have not heard from a leader.
    Election,
    /// A vote after the leader of the previous term has resigned. It does not wait for silence.
    HandOver,
    /// A vote after a majority that is not proven has [waited](crate::WAIT) for the other nodes in vain.
    AfterWait,
    /// The vote of the only voter, which asks no other node: the configuration lists none, or a person has decided so.
    Alone,
}

/// Describes consecutive records that a leader sends to a follower. All of them have the same term,
/// and only the last one may change the members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The leader's term.
    pub term: u64,
    /// Number of the link. The leader's process uses each number once.
    pub link: u64,
    /// The record before the batch.
    pub previous: RecordId,
    /// The last record of the batch.
    pub last: RecordId,
    /// The members in the last record, if it changes them.
    pub members: Option<Members>,
}
