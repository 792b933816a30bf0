//! Simulates a cluster in one thread: real logs on faulty disks, the real consensus, and the real
//! shards on the leader. One seed determines all events.
//!
//! `broker/replication` makes the decisions, as in the broker. These modules perform the tasks of `broker/node/cluster/src/`,
//! step by step:
//! - [`process`]: a node, from its start until it leads;
//! - [`follower`], [`links`]: copies of the log;
//! - [`network`]: connections that delay, lose and break.
//!
//! [`world`] has the machines, their faults and all checks. `tests/simulation/mistakes.txt` has the bugs that it must find.

mod follower;
mod links;
mod network;
mod process;
mod tests;
mod world;
