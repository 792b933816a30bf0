//! Simulates a cluster in one thread: real logs on faulty disks, the real consensus, and the real
//! shards on the leader. One seed determines all events.
//!
//! `broker/replication` makes the decisions, as in the broker. The files here perform the tasks of `broker/src/cluster/`,
//! step by step:
//! - [`process`]: a node, from its start until it leads. Its directory has the member file, copies and repairs of the log;
//! - [`follower`], [`links`]: copies of the log;
//! - [`membership`]: nodes that join and leave;
//! - [`network`]: connections that delay, lose and break;
//! - [`world`]: the machines. `world/faults.rs` has their faults. `world/invariants.rs` and `world/probes.rs` have the checks
//!   after each step.

mod follower;
mod links;
mod membership;
mod network;
mod process;
mod tests;
mod world;

use std::cell::Cell;

/// An error in the rules of a node, which the simulation must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// A follower acknowledges records before it has synced them.
    AcknowledgeBeforeSync,
    /// A node votes before its vote is on the disk.
    VoteBeforeSync,
    /// After a checkpoint, the replay begins behind the last synced record.
    ReplayFromSyncedEnd,
    /// A node continues without the damaged records of its log.
    IgnoreDamage,
}

thread_local! {
    static PLANTED: Cell<Option<Mistake>> = const { Cell::new(None) };
}

impl Mistake {
    /// Returns whether the nodes of this simulation make the mistake.
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }
}
