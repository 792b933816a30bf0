//! A broker node: the tasks, sockets, files and clocks around the state machines of `warren-core`
//! and `warren-replication`.
//!
//! ```text
//! listener ─▶ connection (one task each) ──▶ shard (one task each) ──▶ log thread (one)
//!                │      ▲                        │  ▲                       │
//!                │      └──────── events ────────┘  └────── synced ─────────┘
//!                └─▶ metadata (one task) ─▶ topology snapshot, read by all
//! ```
//!
//! The state machines implement all rules of AMQP. This crate does their I/O, and enforces the
//! memory budget that `warren-budget` keeps.
//!
//! A shard never waits for a connection, because delivery credit limits the messages that it sends.
//! A connection waits for busy shards and stops reading from its client in the meantime. This
//! applies backpressure to publishers when a queue, the disk or a socket is full.
//!
//! The management API and backups are in `warren-management` and `warren-backup`, which depend on
//! this crate.
//!
//! # Order of calls
//!
//! 1. [`Startup::prepare`](lifecycle::Startup::prepare) binds the ports.
//! 2. [`recover`](lifecycle::Startup::recover) replays the log. A member of a cluster stays here as a follower until it leads.
//! 3. [`start_tasks`](lifecycle::Startup::start_tasks) returns the [`Node`](lifecycle::Node). Other crates now take the
//!    [`Handles`](lifecycle::Handles) that they need.
//! 4. [`serve`](lifecycle::Node::serve) accepts clients.
//! 5. [`stop`](lifecycle::Node::stop) closes the connections and flushes the message log.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | `lifecycle` | startup, shutdown, and wiring the tasks together |
//! | `amqp_server`, `metrics_server` | a task for each AMQP connection; Kubernetes probes and Prometheus metrics |
//! | `cluster`, `metadata` | connections to other nodes, and the work of a follower; the task that changes the topology |
//! | `shard` | the tasks that own the queues, and the one that routes dead letters |
//! | `node_log`, `paging` | replay, checkpoints, compaction and repair of the message log; transient messages on disk |
//! | `overload` | memory budget enforcement for input and large messages; virtual host quotas |
//! | `statistics` | queue and connection statistics, collected on request |
//! | `connections` | the registry of open connections, with their unread output |
//! | `authentication`, `consensus` | passwords and tokens; this node's role, and the commit of records |
//! | `mailbox`, `network` | the channels between tasks; accepted sockets, TLS and the HTTP server |
//! | `alarms`, `cluster_name` | memory measurement, and the memory and disk alarms; the name that administrators give the cluster |
//! | `observability`, `throttling`, `clock` | metrics, health issues, traces and the audit log; rate limiters and permits; the clocks and the lease |
//! | `limits` | sizes and timeouts, with the effect of reaching each |

pub mod alarms;
pub mod amqp_server;
pub mod authentication;
pub mod clock;
pub mod cluster;
pub mod cluster_name;
pub mod connections;
pub mod consensus;
pub mod lifecycle;
pub mod limits;
pub mod mailbox;
mod metadata;
pub mod metrics_server;
pub mod network;
pub mod node_log;
pub mod observability;
pub mod overload;
mod paging;
pub mod shard;
pub mod statistics;
pub mod throttling;
