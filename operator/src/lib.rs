//! The Kubernetes operator for the MessageQueue, Queue and QueueAccess resources.
//!
//! Start with the types in `warren-crds`, then read [`message_queue`], which creates the brokers. Two kinds of long-running
//! tasks work alongside its reconciles: [`declarations`] keeps users and topology in sync, and [`scaling`] applies the decisions
//! of `warren-autoscaler` to worker pods. `tenants` uses both for namespaces that share a broker.
//!
//! The operator doesn't depend on the broker's crates. It knows a broker only through its image, its configuration file, and
//! the management API in `warren-client`.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | [`run`] | the process: flags, health endpoints, and starting the controllers |
//! | `tenants`, [`webhook`] | the controller for Queues and QueueAccesses; sidecar injection for older clusters |
//! | [`message_queue`] | the controller for MessageQueues: observe, validate, build, apply, report |
//! | [`metrics`] | the Prometheus metrics of both controllers |
//! | [`declarations`], [`scaling`] | tasks that talk to a running broker: users and topology; worker pods |
//! | [`platform`] | what any operator needs: leader election, logging, retries |

pub mod declarations;
pub mod message_queue;
pub mod metrics;
pub mod platform;
pub mod run;
pub mod scaling;
mod tenants;
pub mod webhook;
