//! The node's message log: writing, checkpoints and recovery.
//!
//! [`warren_storage`] stores opaque records. This module connects them to the shards and the topology.
//!
//! # Checkpoints and disk space
//!
//! A checkpoint is due after 64 MiB of records (`checkpointer`). It holds a snapshot of all shards, the topology and the cluster
//! membership, but no message bodies. On restart, the node loads the latest checkpoint and replays the records after it
//! (`replay`, `recovery`).
//!
//! Segments with no live messages are deleted. While the log is much larger than its live data, *compaction* rewrites the live
//! messages from the emptiest segments (`compactor`). Within a budget, it also defragments the backlogs of waiting queues
//! (`compaction_schedule`). Every shard applies each compaction record, so a message shared between shards is copied only once.
//!
//! # Reads
//!
//! Queues keep only message locations, and read each message on delivery (`body_reader`). On a page cache miss, a background
//! thread waits for the disk while the shard serves other queues (`loader`).
//!
//! # Corruption
//!
//! Every record and every message has a checksum. The log thread binds a message's checksum to its location, including the
//! segment's epoch and the record's term, so a message found anywhere else counts as corrupt.
//!
//! Corrupt records are repaired from other nodes, even before a leader is elected (`repair`). A standalone broker carries on
//! without them, as does a cluster once every node has confirmed that it has no copy.
//!
//! A record that is intact but can't be replayed stops the node, until an administrator gives it up (`quarantine`).

pub mod backup_needs;
pub(crate) mod body_reader;
pub mod checkpointer;
pub mod compaction_schedule;
pub mod compactor;
pub mod corruption_report;
pub mod data_directory;
pub mod format;
pub(crate) mod loader;
pub mod log;
pub mod log_check;
pub mod quarantine;
pub mod recovery;
pub mod repair;
pub mod replay;
pub(crate) mod sizes;
pub mod stalled_disk;
