//! A broker node: starts the tasks of the crates below it, wires them together and shuts them down.
//!
//! | crate | contains |
//! | --- | --- |
//! | [`warren_server`] | a task for each AMQP connection |
//! | [`warren_cluster`] | connections to other nodes, and the work of a follower |
//! | [`warren_engine`] | the tasks that own the queues, the topology and the message log |
//! | [`warren_auth`] | passwords, tokens and client certificates |
//! | [`warren_net`] | accepted sockets, TLS and the HTTP server |
//! | [`warren_resources`] | memory and disk alarms, clocks and rate limiters |
//! | [`warren_telemetry`] | metrics, health issues, traces and the audit log |
//!
//! This crate also serves [Kubernetes probes and Prometheus metrics](metrics_server), because they report on all of
//! the above. The management API and backups are in `warren-management` and `warren-backup`, which depend on this crate.
//!
//! # Order of calls
//!
//! 1. [`Startup::prepare`](lifecycle::Startup::prepare) binds the ports.
//! 2. [`recover`](lifecycle::Startup::recover) replays the log. A member of a cluster stays here as a follower until it leads.
//! 3. [`start_tasks`](lifecycle::Startup::start_tasks) returns the [`Node`](lifecycle::Node). Other crates now take the
//!    [`Handles`](lifecycle::Handles) that they need.
//! 4. [`serve`](lifecycle::Node::serve) accepts clients.
//! 5. [`stop`](lifecycle::Node::stop) closes the connections and flushes the message log.

pub mod cluster_name;
pub mod lifecycle;
pub mod limits;
pub mod metrics_server;
