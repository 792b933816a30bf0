//! The management HTTP API and the web UI. Paths, fields and status codes under `/api` match RabbitMQ's.
//!
//! Handlers read from a topology snapshot, ask the metadata task to make changes on the caller's behalf, and move messages over
//! in-process AMQP connections. HTTP clients are therefore subject to the same access rules as AMQP clients, and nothing here is on
//! the message path.
//!
//! # Order of calls
//!
//! 1. [`Admin::new`] takes the handles of a running node.
//! 2. [`Admin::create_configured`] applies the configured definitions.
//! 3. The node serves [`Admin::router`].
//! 4. [`Admin::start_moves`] starts the shovels and the migration, which run until the node stops.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `startup` | wiring the API, shovels and migration to a node |
//! | `router` | the HTTP router |
//! | `dispatch`, `quarantine`, `ui` | authentication and limits for each request; export of quarantined messages; the UI's files |
//! | `request_body`, `routes` | reading bodies; the handlers, one file per resource |
//! | `route_types` | the description of a route |
//! | `request` | what a handler receives |
//! | `caller`, `form`, `listing`, `memory`, `vhost_warnings` | access checks; uploads; pagination; memory budgets; quota warnings |
//! | `handles`, `query` | the parts of the node that handlers use; query strings |
//! | `diagnosis`, `response`, `scaling_report`, `sessions`, `statistics_json` | state and response formats |
//! | `limits` | size limits and timeouts |

mod caller;
mod diagnosis;
mod dispatch;
mod form;
mod handles;
mod limits;
mod listing;
mod memory;
mod quarantine;
mod query;
mod request;
mod request_body;
mod response;
mod route_types;
mod router;
mod routes;
mod scaling_report;
mod sessions;
mod startup;
mod statistics_json;
#[cfg(test)]
mod tests;
mod ui;
mod vhost_warnings;

pub use quarantine::{Omitted, export_quarantined};
pub use startup::Admin;
