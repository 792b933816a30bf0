//! Migrates virtual hosts from a running RabbitMQ or Warren (the *source*) to this broker.
//!
//! A migration goes one way: plan, prepare, cutover, finish. It can be aborted until this broker admits clients. A virtual host
//! is never active on both brokers, because events, replies and retries wouldn't cross between them.
//!
//! # Order of calls
//!
//! The node creates a [`Migration`] and spawns [`Migration::run`]. The management API then calls [`Migration::request`] for each
//! step, and the background task repeats short *passes* until that step is complete. Every pass starts from the stored state and
//! from what both brokers contain right now, so a migration continues after any crash or failover.
//!
//! Start reading at `phase`, which holds all transitions.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `coordinator` | request handling and the loop of passes |
//! | `prepare`, `cutover`, `abort`, `finish` | the steps |
//! | `plan` | the checks before a migration |
//! | `risks`, `tenants`, `backlog` | what could lose messages; rules for the operator's tenants; counting and moving messages |
//! | `copy`, `lockout` | copying definitions; keeping clients out of the source |
//! | `users` | copying users and permissions |
//! | `run` | the context of one pass or request |
//! | `ledger`, `retries` | detecting messages that vanish at the source; backoff for failing queues |
//! | `movers`, `policies` | the AMQP connections that carry messages; comparing effective policies |
//! | `snapshot` | the source's definitions |
//! | `outage`, `links`, `difference` | failed nodes, shovels and federation at the source; comparing topologies |
//! | `source` | the source's management API |
//! | `state` | what survives a restart |
//! | `phase`, `address`, `report`, `handles` | the state machine; where the source is; results of a pass; access to this node |
//! | `limits`, `names` | sizes and timeouts; formatting names for messages |

mod abort;
mod address;
mod backlog;
mod coordinator;
mod copy;
mod cutover;
mod difference;
mod finish;
mod handles;
mod ledger;
mod limits;
mod links;
mod lockout;
mod movers;
mod names;
mod outage;
mod phase;
mod plan;
mod policies;
mod prepare;
mod report;
mod retries;
mod risks;
mod run;
mod snapshot;
mod source;
mod state;
mod tenants;
mod users;

pub use coordinator::Migration;
pub use handles::MigrationHandles;
pub use tenants::role;
