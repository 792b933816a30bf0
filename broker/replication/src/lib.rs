//! A member of a cluster, without sockets, threads and clocks.
//!
//! All nodes of a cluster have the same log. One of them leads: it serves clients and appends records, and the others copy
//! them. The broker and the simulation of clusters both run this code, and perform its tasks.
//!
//! # Order of calls
//!
//! 1. [`Slots::read`] reads the member file, [`LogAtStart::find`] opens the log, and [`Member::start`] takes both.
//! 2. Call [`Member::set_time`] before each other function. Timers are due at [`Member::next_tick`].
//! 3. After each call, [`Member::next_output`] returns what to save and to send, [`Member::next_committed`] the records that
//!    the shards may apply, and [`Member::view`] whether this node leads, follows or has to start again.
//! 4. A log that is damaged at the start becomes a [`DamagedLog`], which other nodes repair with their [`OfferedLog`].
//! 5. While the node follows, [`FollowerLog`] copies the leader's records.
//! 6. When it is elected, it writes its [`FirstRecord`], and serves clients after the commit.
//! 7. While it leads, the log reports each record to [`Member::written`] and [`Member::synced`], and a [`RecordSender`] for each
//!    follower reads them. [`Member::prepare_change`] adds and removes members.
//!
//! [`warren_consensus`] elects the leader and counts the commits. This crate exports its types.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `record_sender` | the leader's end of a link to a follower |
//! | `follower_log`, `first_record` | the log of a follower; the first record of a new leader |
//! | `repair`, `lost_leader` | the repair of damaged records by other nodes; the detection of a leader that has ended |
//! | `member` | [`Member`]: the role of the node, commits, changes of the members, twins and slow leaders |
//! | `slots`, `log_at_start` | the member file and the log, as a starting process finds them |

#![cfg_attr(not(test), no_std)]

extern crate alloc;

mod first_record;
mod follower_log;
mod log_at_start;
mod lost_leader;
mod member;
mod record_sender;
mod repair;
mod slots;

pub use first_record::FirstRecord;
pub use follower_log::{FollowerLog, ReceivedPiece};
pub use log_at_start::{LogAtStart, note_lost_synced_end};
pub use lost_leader::LostLeader;
pub use member::{Change, MEMBERS_SHARD, Member, Progress, Rank, SharedMember, Timeouts, View};
pub use record_sender::{FromLeader, LinkError, RecordSender, last_for_checkpoint};
pub use repair::{
    DamagedLog, FoundRecords, MemberAnswer, NextStep, OfferedLog, OtherLogs, Repaired, Source,
    ask_members, repair_segment,
};
pub use slots::{SlotWrite, Slots};
pub use warren_consensus::*;
