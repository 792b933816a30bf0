//! The API types, names and formats that the broker shares with its CLI and operator.
//!
//! This crate imports no other Warren crate, so clients build without the server. The two sides can be of different releases, so
//! change a format only as CONTRIBUTING.md describes. For the types of `/api/warren`, that means:
//!
//! - Responses ignore unknown fields. A field that you add needs a default, because older brokers don't send it.
//! - An enum in a response has an `Unknown` variant, unless a client can't safely go on without understanding the value.
//! - Doc comments end up in `docs/reference/openapi.json`, which `tests/openapi.rs` in `warren-management` generates.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `backup`, `drains`, `history`, `members`, `memory`, `messages`, `migration`, `queue_restore`, `queues`, `scaling`, `session`, `statistics`, `topology` | the requests and responses of `/api/warren` |
//! | `declared`, `problems` | API types that other responses embed |
//! | `queue_policy` | the policy of a single queue, which the operator and the CLI both write |
//! | `local_access`, `survey`, `names`, `node` | the token for commands on a node's host; the state of a cluster without a leader; names of objects; the node's name |

pub mod backup;
pub mod declared;
pub mod drains;
pub mod history;
pub mod local_access;
pub mod members;
pub mod memory;
pub mod messages;
pub mod migration;
pub mod names;
pub mod node;
pub mod problems;
pub mod queue_policy;
pub mod queue_restore;
pub mod queues;
pub mod scaling;
pub mod session;
pub mod statistics;
pub mod survey;
pub mod topology;

#[cfg(test)]
mod tests;
