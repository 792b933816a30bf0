//! A follower, as its leader knows it (rules 2 and 3 of the specification).
//!
//! A process that is not proven may have forgotten a later leader. Its answers and acknowledgements therefore count neither
//! for the lease nor for commits, unless the election of this leader needed its vote.

use core::time::Duration;

use crate::message::{ProcessId, Standing};
use crate::node_id::NodeId;

/// The state of another node's log, as its leader knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    /// The node.
    pub node: NodeId,
    /// Index of the last record that the node has acknowledged in this term, and still has.
    pub synced: u64,
    /// Time at which the node acknowledged `synced`.
    pub synced_at: Duration,
    /// Index of the last record whose acknowledgement counts for commits.
    pub(super) counted: u64,
    /// Number of the node's last link.
    pub(super) link: u64,
    /// The process at the other end of that link.
    linked: Option<LinkedProcess>,
    /// The last process that is known to be proven.
    pub(super) proven: Option<ProcessId>,
    /// The process whose vote the election needed.
    pub(super) elector: Option<ProcessId>,
    /// The process that has answered the newest heartbeat.
    pub answering: Option<ProcessId>,
    /// Running time of the last heartbeat that the node answered, or else of the first one.
    pub(super) silent_since: Duration,
    /// Time at which the leader sent the last heartbeat that the node answered.
    pub(super) answered: Option<Duration>,
    /// The same time for answers that count for the lease.
    pub(super) leased: Option<Duration>,
    /// Running time since which the node lacks records and waits for them, without receiving any.
    pub(super) starves_since: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct LinkedProcess {
    process: ProcessId,
    /// Index of the first record that the leader wrote after it had met the process.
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

    /// Returns whether the node's current process is proven, so that it counts for majorities.
    pub fn is_proven(&self) -> bool {
        self.proven.is_some() && self.proven == self.answering
    }

    /// Starts a link to a process whose log is equal to the leader's up to `common`. `next`: the index of the leader's next
    /// record.
    pub(super) fn connect(&mut self, process: ProcessId, link: u64, common: u64, next: u64) {
        self.link = link;
        // Earlier acknowledgements keep counting. A process that has lost these records cannot vote as a proven one before it
        // has them again.
        self.synced = self.synced.min(common);
        if self.linked.is_none_or(|linked| linked.process != process) {
            // The volume of a new process can be an old copy, so only a record that is written from now on proves it.
            self.synced = 0;
            self.linked = Some(LinkedProcess {
                process,
                proof: next,
            });
        }
    }

    /// Notes the answer to the heartbeat that the leader has `sent` at this time.
    pub(super) fn answer(&mut self, sent: Duration, process: ProcessId, standing: Standing) {
        // A delayed answer must neither shorten the lease nor bring back an earlier process.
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

    /// Notes an acknowledgement on the current link.
    pub(super) fn acknowledge(&mut self, index: u64, now: Duration) {
        if index > self.synced {
            self.synced = index;
            self.synced_at = now;
            self.starves_since = None;
            self.count();
        }
    }

    /// Returns the index of the record that the linked process needs for its proof. `None`: it needs none.
    pub(super) fn awaited_proof(&self) -> Option<u64> {
        let linked = self.linked?;
        if self.proven == Some(linked.process) {
            return None;
        }
        Some(linked.proof)
    }

    /// Notes the last committed record. Returns true if this proves the linked process.
    pub(super) fn prove(&mut self, committed: u64) -> bool {
        let Some(proof) = self.awaited_proof() else {
            return false;
        };
        // The acknowledgement alone is no proof, because this leader may be deposed. Only the commit shows that it was not.
        if committed < proof || self.synced < proof {
            return false;
        }
        self.proven = self.linked.map(|linked| linked.process);
        self.count();
        true
    }

    /// Lets the acknowledged records count for commits, if they are from a trusted process (rule 2).
    fn count(&mut self) {
        if self.linked.is_some_and(|it| self.is_trusted(it.process)) {
            self.counted = self.counted.max(self.synced);
        }
    }

    fn is_trusted(&self, process: ProcessId) -> bool {
        self.proven == Some(process) || self.elector == Some(process)
    }
}
