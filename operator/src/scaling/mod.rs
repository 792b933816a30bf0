//! Scales worker pods with the load of their queues.
//!
//! `warren-autoscaler` decides how many pods a workload needs, and this module does the IO around that decision:
//!
//! - [`tasks`] runs a `listener` for each MessageQueue, which feeds it the broker's `statistics_streams`.
//! - A `consumer_scaler` for each workload updates the target's `scale` subresource.
//! - Before a scale-in, `drains` waits until the pods to remove have finished their jobs. `protection` keeps node autoscalers
//!   away from busy pods.
//! - `report` and `metrics` publish the result in the status and to Prometheus.

mod broker_report;
mod consumer_scaler;
mod drains;
mod listener;
pub(crate) mod metrics;
mod pod_watch;
mod pods;
mod protection;
mod report;
mod scale;
mod statistics_streams;
mod target_claims;
pub mod tasks;

pub use target_claims::Claims;
use warren_crds::names::MessageQueueKey;

/// An entry of `spec.consumers`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ConsumerRef {
    /// MessageQueue of the entry.
    pub(crate) queue: MessageQueueKey,
    /// Name of the entry.
    pub(crate) name: String,
}
