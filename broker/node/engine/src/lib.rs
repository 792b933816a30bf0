//! The tasks that own a leader's state: its queues, its topology and its message log.
//!
//! ```text
//! connections ──▶ shard (one task each) ──▶ log thread (one)
//!   │    ▲            │  ▲                       │
//!   │    └── events ──┘  └────── synced ─────────┘
//!   └─▶ metadata (one task) ─▶ topology snapshot, read by all
//! ```
//!
//! The rules are in `warren-queue` and `warren-topology`. This crate does their I/O, and knows nothing about a client's
//! socket or frames.
//!
//! A shard never waits for a connection, because delivery credit limits the messages that it sends. A connection waits
//! for busy shards and stops reading from its client in the meantime. This applies backpressure to publishers when a
//! queue, the disk or a socket is full.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | [`metadata`] | the task that changes the topology |
//! | [`shard`] | the tasks that own the queues, and the one that routes dead letters |
//! | [`node_log`], [`paging`] | replay, checkpoints, compaction and repair of the message log; transient messages on disk |
//! | [`overload`] | memory budget enforcement for input and large messages; virtual host quotas |
//! | [`statistics`] | queue and connection statistics, collected on request |
//! | [`connections`] | the registry of open connections, with their unread output |
//! | [`consensus`] | this node's role, and the commit of records |
//! | [`mailbox`] | the channels between tasks |

pub mod connections;
pub mod consensus;
pub mod limits;
pub mod mailbox;
pub mod metadata;
pub mod node_log;
pub mod overload;
pub mod paging;
pub mod shard;
pub mod statistics;
