//! The consensus of a cluster: which node leads, and which records of the log are committed.
//!
//! All nodes of a cluster have the same log. The leader appends records, and the followers copy them.
//! A record is committed when a majority of the voters that includes the leader has synced it.
//!
//! This crate has no IO, thread, clock or randomness, and does not know the payloads of records.
//! [`Node`] is a state machine that follows Raft. The directory `spec` has a model of the rules beyond Raft, and shows why
//! each is needed.
//!
//! # Order of calls
//!
//! 1. [`Node::start`] takes the [`MemberFile`] from the disk and the [`LogTerms`] of the log.
//! 2. Pass each [`Message`] to [`Node::receive`], and call [`Node::tick`] at the time of [`Node::next_tick`].
//! 3. After each call, perform the tasks of [`Node::next_output`] in their order, and log those of [`Node::next_event`].
//!    Report a saved member file with [`Node::saved`], because votes and acknowledgements wait for it.
//! 4. After [`Output::Lead`], [`Node::append`] numbers new records, and [`Node::connect`] finds the first record that a
//!    follower needs. A follower offers each [`Batch`] to [`Node::accept`] before it writes the records.
//! 5. Both report their syncs with [`Node::synced`]. The leader may confirm the records up to [`Node::committed`], while
//!    [`Node::serves`] is true.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `node` | the state machine [`Node`] |
//! | `event` | its decisions as [`Event`]s, for the log of the process |
//! | `message` | the [`Message`]s between nodes |
//! | `member_file`, `auditor` | the durable state beside the log; [`CommitAuditor`], which counts commits independently of [`Node`] |
//! | `log_terms`, `era` | the ids of records and the comparison of two logs; the terms that mark an election without all nodes |
//! | `node_id`, `timing` | [`NodeId`]; the durations of heartbeats, leases and waits |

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
    Damage, MEMBERS_MAX, MemberFile, MemberFileError, Members, Membership, OldRecords, SLOT_LEN,
};
pub use message::{Ballot, Batch, Body, Message, ProcessId, Standing, Support};
pub use node::{
    Accepted, ChangeError, ConnectError, History, Listed, Node, NotLeader, Output, Proof, Replica,
    Stalls, Start,
};
pub use node_id::NodeId;
pub use timing::{ELECTION_TIMEOUT, HEARTBEAT, LEASE, SILENCE, WAIT};
