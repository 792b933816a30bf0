//! Explains why a node has no leader, and what a person can do.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::Stop;
use crate::timing::WAIT;

/// The reason why this node neither has a leader nor can elect one. Its text contains the remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait {
    /// The rule that prevents an election.
    pub reason: WaitReason,
    /// The listed addresses at which no node answers.
    pub absent: Vec<String>,
}

/// A rule that prevents an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// The node takes no part in elections.
    Stopped(Stop),
    /// The log of this node is damaged.
    Damaged,
    /// The node has to copy the log of a leader first.
    NoLog,
    /// This node lacks records that it knows to be committed.
    Behind,
    /// This node is the only voter, and the configuration lists others.
    LoneVoter,
    /// A majority would elect this node, but some of its processes are not proven. The wait ends by itself.
    Unproven,
    /// Like [`Unproven`](Self::Unproven), but the configuration makes the wait last until all nodes answer.
    AllNodes,
    /// A majority would elect this node, but one of them is damaged or knows of a newer log, or most listed nodes are absent.
    Doubtful,
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.reason {
            WaitReason::Stopped(stop) => return stop.fmt(f),
            WaitReason::Unproven => return self.explain_timed_wait(f),
            WaitReason::Damaged => {
                "The log of this node is damaged, so its vote counts only together with those of all other nodes"
            }
            WaitReason::NoLog => "This node is new or far behind, and needs a leader whose log it can copy",
            WaitReason::Behind => {
                "This node lacks confirmed records, and votes only for a node that has them"
            }
            WaitReason::LoneVoter => {
                "This node is the only voter according to its volume, which may be an old copy. It leads when all nodes in \
                 cluster.nodes answer and none has newer records"
            }
            WaitReason::AllNodes => {
                "A restarted node can't prove that its volume is current, and cluster.wait_for_all_nodes is set"
            }
            WaitReason::Doubtful => {
                "Most voters answer, but may lack confirmed records: one of their logs is damaged, another node has a newer \
                 log, or most nodes in cluster.nodes are absent"
            }
        })?;
        if !self.absent.is_empty() {
            write!(f, ". Start the nodes at {}", self.absent.join(", "))?;
        }
        f.write_str(
            ". If no node with the newest records can return, `warren cluster recover` continues without them",
        )
    }
}

impl Wait {
    fn explain_timed_wait(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "A majority answers, but one of its nodes has restarted and cannot prove that its volume is current. The \
             election waits up to {} s for the other nodes",
            WAIT.as_secs()
        )?;
        if !self.absent.is_empty() {
            write!(f, " at {}", self.absent.join(", "))?;
        }
        Ok(())
    }
}
