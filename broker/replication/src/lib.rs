//! Log replication and cluster membership for one node, without sockets, threads or clocks.
//!
//! All nodes share one replicated log. The leader serves clients and appends records, and the followers replicate them. Both the
//! broker and the cluster simulation drive this code and perform the actions that it asks for.
//!
//! # Order of calls
//!
//! 1. Read the member file with [`Slots::read`], open the log with [`LogAtStart::find`], and pass both to [`Member::start`].
//! 2. Call [`Member::set_time`] before every other method. [`Member::next_tick`] says when the next timer is due.
//! 3. After each call, check [`Member::next_output`] for what to save and send, [`Member::next_committed`] for records that the
//!    shards may apply, and [`Member::view`] for whether this node leads, follows or must restart.
//! 4. If the log is corrupt at startup, open it as a [`CorruptLog`] and repair it from the other nodes' [`OfferedLog`]s.
//! 5. As a follower, write the leader's records with [`FollowerLog`].
//! 6. Once elected, write the [`FirstRecord`], and start serving clients when it commits.
//! 7. As the leader, report the log's progress to [`Member::written`] and [`Member::synced`], and run one [`RecordSender`] per
//!    follower. Add and remove members with [`Member::prepare_change`].
//!
//! Elections and the commit index are handled by [`warren_consensus`], which also defines the terms *proven* and *link*. This
//! crate re-exports its types.
//!
//! # Modules
//!
//! | modules | contents |
//! | --- | --- |
//! | `record_sender` | the leader's end of a replication link |
//! | `follower_log`, `first_record` | the follower's end of a link; a new leader's first record |
//! | `repair`, `lost_leader` | repairing corrupt records from other nodes; detecting that the leader has exited |
//! | `member` | [`Member`]: the node's role, commits, membership changes, duplicate node ids and slow leaders |
//! | `slots`, `log_at_start` | loading the member file and the log at startup |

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
    CorruptLog, FoundRecords, MemberAnswer, NextStep, OfferedLog, OtherLogs, Repaired, Source,
    ask_members, repair_segment,
};
pub use slots::{SlotWrite, Slots};
pub use warren_consensus::*;
