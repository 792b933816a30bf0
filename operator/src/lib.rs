//! The Kubernetes operator for the kinds MessageQueue, Queue and QueueAccess.
//!
//! Read [`api`] first, then [`message_queue`], which creates the brokers. Two kinds of tasks run
//! beside its reconciles: [`declarations`] keeps users and topology in the brokers, and [`scaling`]
//! scales consumers. `teams` uses both for the Queues and QueueAccesses of other namespaces.
//!
//! The operator does not depend on the crates of the broker. It uses the broker's image,
//! configuration file and management API.
//!
//! # Modules
//!
//! A module imports only from the rows below its own.
//!
//! | modules | contain |
//! | --- | --- |
//! | [`run`] | the process: its flags, its health endpoints, and the start of all controllers |
//! | `teams` | the controller of Queues and QueueAccesses |
//! | [`message_queue`] | the controller of MessageQueues: observe, validate, resources, apply, status |
//! | [`metrics`] | the Prometheus metrics of both controllers |
//! | [`declarations`], [`scaling`] | tasks that talk to a running broker: users and topology; the number of consumer pods |
//! | [`broker_api`] | the client of a broker's management API |
//! | [`platform`] | parts that any operator needs: leader election, logging, retries |
//! | [`api`] | the custom resources, and the names and labels that follow from them |

pub mod api;
pub mod broker_api;
pub mod declarations;
pub mod message_queue;
pub mod metrics;
pub mod platform;
pub mod run;
pub mod scaling;
mod teams;
