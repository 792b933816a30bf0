//! The MessageQueue controller, which turns each MessageQueue into a StatefulSet of brokers and its supporting objects.
//!
//! [`controller`] receives changes from [`watch`] and calls [`reconcile`], which runs these steps in order:
//!
//! 1. [`observe`] reads the MessageQueue and its objects from the API server.
//! 2. [`validate`] produces a plan, or a refusal with a message for the user.
//! 3. [`resources`] builds the desired objects from the plan.
//! 4. [`apply`] writes the objects that changed and prunes obsolete ones.
//! 5. [`status`] and `events` report the result.
//!
//! `validate`, `resources` and `status` do no I/O, so they are unit-tested without a cluster. Operations that span several
//! reconciles live in `aliases`, `migrations`, [`auth`], [`tls`], [`volumes`], `replication`, `upgrade` and [`managing_operator`].
//!
//! Through its [`context`], a reconcile also starts the background tasks in [`crate::declarations`] and [`crate::scaling`], and
//! registers the broker for tenants in [`shared_brokers`].

mod aliases;
pub mod apply;
pub mod auth;
pub mod context;
pub mod controller;
pub(crate) mod events;
pub mod managing_operator;
pub(crate) mod migrations;
pub mod observe;
mod placement;
pub mod reconcile;
mod replication;
pub mod resources;
pub mod settings;
pub mod shared_brokers;
pub mod status;
pub mod tls;
mod upgrade;
pub mod validate;
pub mod volumes;
pub mod watch;
