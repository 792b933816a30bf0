//! The broker process: tasks, sockets, files and clocks around the state machines of `warren-core`.
//!
//! ```text
//! listener ─▶ connection (one task each) ──▶ shard (one task each) ──▶ log thread (one)
//!                │      ▲                        │  ▲                       │
//!                │      └──────── events ────────┘  └────── synced ─────────┘
//!                └─▶ metadata (one task) ─▶ topology snapshot, read by all
//! ```
//!
//! The state machines implement all rules of AMQP. This crate moves their inputs and outputs.
//!
//! A shard never waits for a connection, because delivery credit limits the messages that it sends.
//! A connection waits for busy shards and does not read from its client meanwhile. This slows down
//! publishers when a queue, the disk or a socket is full.

mod amqp_client;
mod authentication;
pub mod backup;
mod blocking;
mod clock;
mod cluster;
pub mod config;
mod definitions;
mod limits;
mod management;
mod metadata;
mod migration;
mod network;
pub mod node;
mod node_log;
mod observability;
mod overload;
mod random;
mod shard;
mod shovel;
pub mod sidecar;
mod sync;
mod timer;

pub use authentication::{LocalAccess, password_hash};
pub use cluster::{MustRestart, recover_cluster};
pub use config::Config;
pub use definitions::{check as check_definitions, check_files as check_definitions_files};
pub use network::https_client;
pub use node::Node;
pub use observability::logging;
pub use observability::scaling_report::explanation as scaling_explanation;
pub use overload::alarms::memory_limit::process_memory_limit;
