//! The node's log on disk: writing, checkpoints and recovery.
//!
//! [`warren_storage`] stores opaque records. This module connects them with the shards and the topology.
//!
//! # Checkpoints and disk space
//!
//! A checkpoint is due after 64 MiB (`checkpointer`). It contains a snapshot of all shards, the topology and the cluster's members,
//! without message bodies. A restart reads the last checkpoint and the records after it (`recovery`).
//!
//! Segments without live messages are deleted. While the log is much larger than its live messages, *compaction* writes the live
//! messages of the emptiest segments again (`compactor`). It also gathers the scattered messages of waiting queues, within a budget
//! (`compaction_schedule`). All shards apply each compaction record, so a message that they share is copied once.
//!
//! # Reads
//!
//! Queues keep only the locations of their messages, and read them for each delivery (`body_reader`). If a message is not in
//! the page cache, other threads wait for the disk while the shard serves other queues (`loader`).
//!
//! # Damage
//!
//! Each record and each message has a checksum. The log thread binds the checksum of a message to its place, which includes the
//! epoch of the segment and the term of the record. The broker treats a message at another place as damaged.
//!
//! The node replaces damaged records with those of another node, also before there is a leader (`repair`). A single broker
//! continues without them, and so does a cluster after every node has answered that it lacks them.

pub mod backup_needs;
pub(crate) mod body_reader;
pub(crate) mod checkpointer;
pub(crate) mod compaction_schedule;
pub(crate) mod compactor;
pub(crate) mod damage_report;
pub mod data_directory;
pub(crate) mod loader;
pub mod log;
pub(crate) mod log_check;
pub mod recovery;
pub(crate) mod repair;
pub(crate) mod sizes;
pub(crate) mod stalled_disk;
