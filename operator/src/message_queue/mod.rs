//! The controller of MessageQueues: it turns each one into a StatefulSet of brokers with its
//! Services, Secrets and ConfigMaps.
//!
//! [`controller`] receives changes from [`watch`], and calls [`reconcile`] for each MessageQueue
//! that may have changed. A reconcile runs these steps:
//!
//! | step | result |
//! | --- | --- |
//! | [`observe`] | the MessageQueue and its objects, as found in the cluster |
//! | [`validate`] | a plan, or a refusal with a message for the user |
//! | [`resources`] | the objects that the plan needs |
//! | [`apply`] | changed objects are written, and obsolete ones are deleted |
//! | [`status`], `events` | conditions and Events |
//!
//! `validate`, `resources` and `status` are pure, so unit tests cover them without a cluster.
//!
//! `resources` describes only Kubernetes objects. Changes that take several reconciles have their
//! own modules: `aliases`, [`auth`], [`tls`], [`volumes`], `replication`, `upgrade` and [`managing_operator`].
//!
//! Through its [`context`], a reconcile also starts the tasks of [`crate::declarations`] and
//! [`crate::scaling`], and offers its broker to tenants in [`shared_brokers`].

mod aliases;
pub mod apply;
pub mod auth;
pub mod context;
pub mod controller;
pub(crate) mod events;
pub mod managing_operator;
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
