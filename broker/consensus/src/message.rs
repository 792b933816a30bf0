//! The consensus messages that nodes exchange.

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
        /// True if the candidate's membership lists the receiver as a voter.
        is_voter: bool,
    },
    /// The sender votes for the receiver.
    Vote {
        /// Type of the vote.
        ballot: Ballot,
        /// Which kinds of majority the vote can count towards.
        support: Support,
    },
    /// Sent by the leader every [`HEARTBEAT`](crate::HEARTBEAT) to hold off elections and renew its lease.
    Heartbeat {
        /// When the heartbeat was sent, on the leader's clock.
        sent: Duration,
        /// The last record that the leader has committed in its term, or index 0 if there is none yet.
        committed: RecordId,
        /// The receiver's process, if the leader knows it to be [proven](crate::Node::is_proven).
        proves: Option<ProcessId>,
    },
    /// A follower's response to a heartbeat.
    HeartbeatAnswer {
        /// The heartbeat's `sent` time, echoed back.
        sent: Duration,
        /// The sender's process.
        process: ProcessId,
        /// Whether the sender's process counts towards the leader's majority.
        standing: Standing,
        /// True if the sender has stored every record it received and is ready for more.
        is_idle: bool,
    },
    /// The follower's log matches the leader's up to `index`, and is synced that far.
    Acknowledge {
        /// The replication link on which the records arrived.
        link: u64,
        /// Index of the last acknowledged record.
        index: u64,
    },
    /// Leadership transfer: the leader has stepped down and asks the receiver to start an election immediately (`TimeoutNow` in
    /// the Raft thesis, §3.10).
    TakeOver,
    /// Rejects a request with a stale term.
    Outdated,
    /// The leader stepped down without a successor, so the receiver needn't wait for the election timeout.
    Resigned,
}

impl Body {
    /// Returns whether the sender expects a reply, and so should be told if its term is stale.
    pub(crate) fn is_request(&self) -> bool {
        matches!(self, Self::RequestVote { .. } | Self::Heartbeat { .. })
    }

    /// Returns whether the sender must persist its term and vote before sending this message.
    ///
    /// A vote must survive a crash, and an older leader must not be able to overwrite acknowledged records. Other messages don't
    /// wait for the disk, because the leader's lease depends on them.
    pub(crate) fn is_binding(&self) -> bool {
        match self {
            Self::Vote { ballot, .. } => *ballot != Ballot::PreVote,
            Self::Acknowledge { .. } => true,
            _ => false,
        }
    }
}

/// A random id for one run of the broker. It changes on every restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProcessId(pub u64);

/// Whether a follower's process is trusted to count towards the leader's majority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The process counts only once the leader has proven it, or if the leader needed its vote to win.
    Unproven,
    /// See [`Node::is_proven`](crate::Node::is_proven).
    Proven,
    /// The process has [stopped](crate::Node::stopped), and never counts again.
    Stopped,
}

/// Accompanies a vote and says how far the voter's volume can be trusted, which determines the majorities it counts towards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Support {
    /// The voter's process.
    pub process: ProcessId,
    /// See [`Node::is_proven`](crate::Node::is_proven).
    pub is_proven: bool,
    /// True if the vote counts in an election [after the wait](Ballot::AfterWait). The voter's configuration allows it, its log
    /// isn't corrupt, and it knows of no newer log than the candidate's.
    pub may_omit_others: bool,
    /// False if the voter has lost records, and can't verify that the candidate has them.
    pub has_compared: bool,
}

/// Type of a vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ballot {
    /// Asks whether the voter would vote in the next term. Not binding (Raft thesis §9.6).
    PreVote,
    /// An ordinary election, held when followers stop hearing from the leader.
    Election,
    /// An election for a leadership transfer. The old leader has stepped down, so voters needn't wait for its lease to expire.
    LeadershipTransfer,
    /// An election by an unproven majority that has given up [waiting](crate::WAIT) for the other nodes.
    AfterWait,
    /// A sole voter elects itself, because no other nodes are configured or it has been allowed to lead without them.
    Alone,
}

/// Describes a run of consecutive records sent from the leader to a follower. They all have the same term, and only the last one
/// may be a membership change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The leader's term.
    pub term: u64,
    /// Identifies the replication link. Unique within the leader's process.
    pub link: u64,
    /// The record before the batch.
    pub previous: RecordId,
    /// The last record of the batch.
    pub last: RecordId,
    /// The new members, if the last record is a membership change.
    pub members: Option<Members>,
}
