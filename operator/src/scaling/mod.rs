//! Scaling of consumers by the load of their queues.
//!
//! The entries with the same target are a `workload`. The broker streams the statistics of its queues (`queues`).
//! `queue_load` computes the pods that each queue needs, from its `rates`. `desired_replicas` adds them up, and decides.
//!
//! [`tasks`] runs a listener for each MessageQueue (`listener`) and a scaler for each of its
//! workloads (`consumer_scaler`). Listeners of the same broker share `StatisticsStreams`. A scaler updates the scale subresource of its target (`scale`).
//! It drains pods before it removes them, and those that others delete (`drains`, `pod_watch`). `protection` keeps node
//! autoscalers away from busy pods. `report` and `warnings` format the result for the status, and `metrics` for Prometheus.

mod absence;
mod backlog;
mod broker_report;
mod consumer_scaler;
mod desired_replicas;
mod drains;
mod history;
mod listener;
pub(crate) mod metrics;
mod need;
mod pod_watch;
mod pods;
mod protection;
mod queue_load;
mod queues;
mod rates;
pub(crate) mod reason;
mod report;
mod saturation;
mod scale;
mod statistics_streams;
mod target_claims;
pub mod tasks;
mod warnings;
mod workload;

use crate::api::names::QueueRef;
pub(crate) use statistics_streams::StatisticsStreams;
pub use target_claims::Claims;

/// An entry of `spec.consumers`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConsumerRef {
    /// MessageQueue of the entry.
    pub(crate) queue: QueueRef,
    /// Name of the entry.
    pub(crate) name: String,
}
