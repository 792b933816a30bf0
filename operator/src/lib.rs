//! The Kubernetes operator for MessageQueue resources.
//!
//! Reading order: [`api`] defines the resource. [`controller`] watches MessageQueues and calls
//! [`reconcile`] for each change. A reconcile runs the steps [`observe`], [`validate`],
//! [`resources`], [`apply`], [`status`] and [`events`]. `validate`, `resources` and
//! `status` are pure, so unit tests cover them without a cluster.
//!
//! Two kinds of tasks run beside the reconciles. [`declarations`] keeps users and topology in the
//! brokers, and [`scaling`] scales consumers. [`teams`] uses both for the Queues and QueueAccesses
//! of other namespaces.
//!
//! [`resources`] describes only Kubernetes objects. Changes of them that take several steps have
//! their own modules: [`volumes`], [`upgrade`] and [`managing_operator`]. [`platform`] does not
//! depend on MessageQueues, and imports no other module.
//!
//! The operator does not depend on the crates of the broker. It uses the broker's image,
//! configuration file and management API.

pub mod api;
pub mod apply;
pub mod auth;
pub mod broker_api;
pub mod config;
pub mod context;
pub mod controller;
pub mod declarations;
pub mod events;
pub mod health;
pub mod managing_operator;
pub mod metrics;
pub mod names;
pub mod observe;
pub mod placement;
pub mod platform;
pub mod reconcile;
pub mod replication;
pub mod resources;
pub mod run;
pub mod scaling;
pub mod status;
pub mod teams;
pub mod tls;
pub mod upgrade;
pub mod validate;
pub mod volumes;
pub mod watch;
