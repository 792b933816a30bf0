//! Scales worker pods with the load of their queues.
//!
//! `warren-autoscaler` decides how many pods a workload needs, and this module does the IO around that decision:
//!
//! - [`tasks`] runs a `listener` for each MessageQueue, which feeds it the broker's `statistics_streams`.
//! - A `consumer_scaler` for each workload updates the target's `scale` subresource.
//! - Before a scale-in, `drains` waits until the pods to remove have finished their jobs. `protection` keeps node autoscalers
//!   away from busy pods.
//! - If the target is a CronJob, `jobs` takes the place of all that, and starts one Job per message.
//! - A `publisher` puts the result into the status, through a `report`, and into the `metrics`.

mod broker_report;
mod consumer_scaler;
mod drains;
mod jobs;
mod listener;
pub(crate) mod metrics;
mod pod_watch;
mod pods;
mod protection;
mod publisher;
mod report;
mod scale;
mod statistics_streams;
mod target_claims;
pub mod tasks;

pub use jobs::JobRole;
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
