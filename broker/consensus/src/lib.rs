//! Raft-based consensus: decides which node leads a cluster and which log records are committed.
//!
//! All nodes share one replicated log. The leader appends records and the followers replicate them. A record is committed once a
//! majority of the voters, including the leader, has synced it to disk.
//!
//! The crate is sans-IO: it has no threads, clock or randomness, and never sees record payloads. [`Node`] is the state machine.
//! The `spec` directory holds a model of the rules that Warren adds to Raft, and shows why each one is needed.
//!
//! # Terminology
//!
//! Unlike plain Raft, Warren doesn't assume that a node's volume survives a restart intact: it may be corrupt, or restored from
//! an old snapshot. Every process therefore starts *unproven*. It becomes *proven* once it holds a committed record that was
//! written after it started. A *link* is one replication stream from the leader to a follower.
//!
//! # Order of calls
//!
//! 1. Call [`Node::start`] with the [`MemberFile`] from disk and the log's [`LogTerms`].
//! 2. Pass each incoming [`Message`] to [`Node::receive`], and call [`Node::tick`] when [`Node::next_tick`] is due.
//! 3. After each call, handle everything from [`Node::next_output`] in order, and log everything from [`Node::next_event`]. Call
//!    [`Node::saved`] once the member file is synced, because votes and acknowledgements are held back until then.
//! 4. After [`Output::Lead`], use [`Node::append`] to assign ids to new records and [`Node::connect`] to find the first record
//!    that a follower needs. On a follower, pass each [`Batch`] to [`Node::accept`] before writing it.
//! 5. On both sides, report each sync with [`Node::synced`]. The leader may confirm records up to [`Node::committed`] as long as
//!    [`Node::serves`] returns true.
//!
//! # Modules
//!
//! | modules | contents |
//! | --- | --- |
//! | `node` | the [`Node`] state machine |
//! | `event` | [`Event`]s for the caller to log |
//! | `message` | the [`Message`]s that nodes exchange |
//! | `member_file`, `auditor` | persistent Raft state; [`CommitAuditor`], which cross-checks the commit index |
//! | `log_terms`, `era` | record ids and log comparison; term ranges that mark a potentially lossy election |
//! | `node_id`, `timing` | [`NodeId`]; heartbeat, lease and timeout constants |

#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod auditor;
mod era;
mod event;
mod log_terms;
mod member_file;
mod message;
mod node;
mod node_id;
mod timing;

pub use auditor::CommitAuditor;
pub use era::is_later_era;
pub use event::{Event, Rejection, Resignation, Stop, Wait, WaitReason};
pub use log_terms::{LogTerms, RecordId};
pub use member_file::{
    Corruption, MEMBERS_MAX, MemberFile, MemberFileError, Members, Membership, OldRecords, SLOT_LEN,
};
pub use message::{Ballot, Batch, Body, Message, ProcessId, Standing, Support};
pub use node::{
    Accepted, ChangeError, ConnectError, History, Listed, Node, NotLeader, Output, Proof, Replica,
    Stalls, Start,
};
pub use node_id::NodeId;
pub use timing::{ELECTION_TIMEOUT, HEARTBEAT, LEASE, SILENCE, WAIT};
