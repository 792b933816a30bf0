//! Scaling of consumers by the load of their queues.
//!
//! The broker streams [`figures`] of each queue. [`rates`] derives arrival and service rates from
//! them. [`desired_replicas`] computes the number of pods.
//!
//! [`tasks`] runs a listener for each MessageQueue (`listener`) and a scaler for each of its
//! consumers (`consumer_scaler`). A scaler updates the scale subresource of its target (`scale`).
//! Before it removes pods, it drains them (`drains`). [`report`] formats the result for the status,
//! and [`metrics`] for Prometheus.

mod absence;
mod backlog;
mod broker_report;
mod claims;
mod consumer_scaler;
pub mod desired_replicas;
mod drains;
pub mod figures;
mod history;
mod listener;
pub mod metrics;
mod pods;
pub mod rates;
pub mod reason;
pub mod report;
mod saturation;
mod scale;
pub mod tasks;

use crate::names::QueueRef;
pub use claims::Claims;

/// An entry of `spec.consumers`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConsumerRef {
    /// MessageQueue of the entry.
    pub queue: QueueRef,
    /// Name of the entry.
    pub name: String,
}
