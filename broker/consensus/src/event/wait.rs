//! Explains to an administrator why no leader can be elected, and what to do about it.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use super::Stop;
use crate::timing::WAIT;

/// Why this node has no leader and can't elect one. The `Display` text includes the fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait {
    /// The rule that is blocking the election.
    pub reason: WaitReason,
    /// The configured addresses at which no node responds.
    pub absent: Vec<String>,
}

/// A safety rule that blocks an election.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitReason {
    /// This node has stopped participating in the cluster.
    Stopped(Stop),
    /// This node's log is corrupt.
    Corrupt,
    /// This node must first copy the log from a leader.
    NoLog,
    /// This node is missing records that it knows to be committed.
    Behind,
    /// This node is the only voter, but the configuration lists other nodes.
    LoneVoter,
    /// A majority would elect this node, but some of those voters are unproven. The election goes ahead after [`WAIT`].
    Unproven,
    /// Like [`Unproven`](Self::Unproven), but the node is configured to wait until every node responds.
    AllNodes,
    /// A majority would elect this node, but one of those voters is corrupt or has seen a newer log, or most of the configured
    /// nodes are unreachable.
    Doubtful,
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.reason {
            WaitReason::Stopped(stop) => return stop.fmt(f),
            WaitReason::Unproven => return self.explain_timed_wait(f),
            WaitReason::Corrupt => {
                "This node's message log is corrupt, so it can only help elect a leader if all other nodes vote too"
            }
            WaitReason::NoLog => "This node is new or too far behind, and is waiting for a leader to copy the message log from",
            WaitReason::Behind => {
                "This node is missing committed records, and can only vote for a node that has them"
            }
            WaitReason::LoneVoter => {
                "This node is the only voter according to its volume, but the volume may be stale. It will become the leader \
                 once all nodes in cluster.nodes respond and none of them has newer records"
            }
            WaitReason::AllNodes => {
                "The election is waiting for every node, because cluster.wait_for_all_nodes is set and a restarted node cannot \
                 prove that its volume is up to date"
            }
            WaitReason::Doubtful => {
                "A majority of the voters is reachable, but electing a leader could lose confirmed messages: one of them has a \
                 corrupt message log, another node has a newer one, or most nodes in cluster.nodes are unreachable"
            }
        })?;
        if !self.absent.is_empty() {
            write!(f, ". Start the nodes at {}", self.absent.join(", "))?;
        }
        f.write_str(
            ". If the nodes with the newest records are gone for good, run `warren cluster recover` to continue without them",
        )
    }
}

impl Wait {
    fn explain_timed_wait(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "A majority is reachable, but one of those nodes has restarted and cannot prove that its volume is up to date. The \
             election will wait up to {} s for the other nodes",
            WAIT.as_secs()
        )?;
        if !self.absent.is_empty() {
            write!(f, " at {}", self.absent.join(", "))?;
        }
        Ok(())
    }
}
