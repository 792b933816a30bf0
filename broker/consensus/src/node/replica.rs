//! The leader's view of a follower (rules 2 and 3 of the specification).
//!
//! An unproven process may have forgotten about a newer leader. Its heartbeat responses and acknowledgements therefore don't
//! count towards the lease or commits, unless this leader needed its vote to win.

use core::time::Duration;

use crate::message::{ProcessId, Standing};
use crate::node_id::NodeId;

/// The leader's view of one follower's replication progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The follower's id.
    pub node: NodeId,
    /// Index of the last record that the follower acknowledged in this term and still holds (Raft's `matchIndex`).
    pub synced: u64,
    /// Time at which the node acknowledged `synced`.
    pub synced_at: Duration,
    /// The highest acknowledged index that counts towards commits.
    pub(super) counted: u64,
    /// The number of the follower's latest replication link.
    pub(super) link: u64,
    /// The follower process on the latest link.
    linked: Option<LinkedProcess>,
    /// The last process that is known to be proven.
    pub(super) proven: Option<ProcessId>,
    /// The follower process whose vote this leader needed to win.
    pub(super) elector: Option<ProcessId>,
    /// The process that responded to the most recent heartbeat.
    pub answering: Option<ProcessId>,
    /// When the last answered heartbeat was sent, or else the first heartbeat, in running time.
    pub(super) silent_since: Duration,
    /// When the last answered heartbeat was sent, in real time.
    pub(super) answered: Option<Duration>,
    /// Like `answered`, but only for responses that count towards the lease.
    pub(super) leased: Option<Duration>,
    /// Since when the follower has been behind and idle without receiving any records, in running time.
    pub(super) starves_since: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LinkedProcess {
    process: ProcessId,
    /// Index of the first record written after this process connected. Committing it, once acknowledged, proves the process.
    proof: u64,
}

impl Replica {
    pub(super) fn new(node: NodeId, now: Duration, running_time: Duration) -> Self {
        Self {
            node,
            synced: 0,
            synced_at: now,
            counted: 0,
            link: 0,
            linked: None,
            proven: None,
            elector: None,
            answering: None,
            silent_since: running_time,
            answered: None,
            leased: None,
            starves_since: None,
        }
    }

    /// Returns whether the follower's current process is proven, and so counts towards majorities.
    pub fn is_proven(&self) -> bool {
        self.proven.is_some() && self.proven == self.answering
    }

    /// Opens a link to a process whose log matches the leader's up to `common`. `next` is the index of the leader's next record.
    pub(super) fn connect(&mut self, process: ProcessId, link: u64, common: u64, next: u64) {
        self.link = link;
        // Leave `counted` alone: earlier acknowledgements still count. A process that lost those records can't vote as proven
        // until it has them again.
        self.synced = self.synced.min(common);
        if self.linked.is_none_or(|linked| linked.process != process) {
            // A new process may be running on a stale volume, so only a record written from now on can prove it.
            self.synced = 0;
            self.linked = Some(LinkedProcess {
                process,
                proof: next,
            });
        }
    }

    /// Records the response to the heartbeat that was sent at time `sent`.
    pub(super) fn answer(&mut self, sent: Duration, process: ProcessId, standing: Standing) {
        // Ignore a delayed response, which would shorten the lease or bring back an earlier process.
        if self.answered.is_some_and(|answered| sent < answered) {
            return;
        }
        self.answered = Some(sent);
        self.answering = Some(process);
        match standing {
            Standing::Unproven => {}
            Standing::Proven => self.proven = Some(process),
            Standing::Stopped => {
                self.proven = None;
                self.elector = None;
                self.linked = None;
            }
        }
        if self.is_trusted(process) {
            self.leased = Some(sent);
        }
        self.count();
    }

    /// Records an acknowledgement received on the current link.
    pub(super) fn acknowledge(&mut self, index: u64, now: Duration) {
        if index > self.synced {
            self.synced = index;
            self.synced_at = now;
            self.starves_since = None;
            self.count();
        }
    }

    /// Returns the index that must commit to prove the connected process, or `None` if no process is waiting for that.
    pub(super) fn awaited_proof(&self) -> Option<u64> {
        let linked = self.linked?;
        if self.proven == Some(linked.process) {
            return None;
        }
        Some(linked.proof)
    }

    /// Checks the new commit index, and returns true if it has just proven the connected process.
    pub(super) fn prove(&mut self, committed: u64) -> bool {
        let Some(proof) = self.awaited_proof() else {
            return false;
        };
        // An acknowledgement isn't enough, because this leader may have been deposed. Only a commit rules that out.
        if committed < proof || self.synced < proof {
            return false;
        }
        self.proven = self.linked.map(|linked| linked.process);
        self.count();
        true
    }

    /// Counts the acknowledged records towards commits, provided that the process is trusted (rule 2 of the specification).
    fn count(&mut self) {
        if self.linked.is_some_and(|it| self.is_trusted(it.process)) {
            self.counted = self.counted.max(self.synced);
        }
    }

    fn is_trusted(&self, process: ProcessId) -> bool {
        self.proven == Some(process) || self.elector == Some(process)
    }
}
