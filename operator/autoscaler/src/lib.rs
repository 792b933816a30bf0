//! Decides how many worker pods a set of queues needs.
//!
//! The rules are pure: the caller passes in the broker's statistics and the time, so the tests can replay recorded loads.
//! The operator uses this crate in four steps:
//!
//! 1. [`Workload::all`] groups the `consumers` entries that scale the same Deployment or StatefulSet.
//! 2. [`Demand::record`] takes each batch of [`Line`]s from the broker's statistics stream.
//! 3. [`Demand::desired_replicas`] returns a pod count, and the [`Reason`] for it.
//! 4. [`warnings()`] lists settings and symptoms that put jobs at risk.
//!
//! Draining pods and updating the target's scale are left to the operator. A consumer that runs one Job per message
//! needs none of the load history, and uses [`jobs_to_start`] instead of steps 3 and 4.
//!
//! # Modules
//!
//! | modules | contain |
//! | --- | --- |
//! | `jobs` | how many Jobs to start, and the back-off for a broken Job template |
//! | `warnings` | risks that don't prevent scaling |
//! | `desired_replicas` | the decision for a workload: when to scale out and in |
//! | `queues` | the queues that a workload's names and patterns select |
//! | `queue_load` | the pods that one queue needs |
//! | `rates`, `need` | measured arrival and service rates; a fractional pod count with its reason |
//! | `absence`, `backlog`, `history`, `postponed`, `rate_limit`, `saturation` | detectors for missing consumers, bursts, idle time, postponed jobs, a reached rate limit and a saturated downstream |
//! | `workload`, `statistics` | the inputs from the user and from the broker |
//! | `queue_selector` | queue names and patterns |

mod absence;
mod backlog;
mod desired_replicas;
mod history;
mod jobs;
mod need;
mod postponed;
mod queue_load;
mod queue_selector;
mod queues;
mod rate_limit;
mod rates;
mod saturation;
mod statistics;
mod warnings;
mod workload;

pub use absence::START_MAX_MS;
pub use desired_replicas::{Demand, DesiredReplicas, STATISTICS_AGE_MAX_MS, Traffic};
pub use jobs::{JobHealth, UnfinishedJob, jobs_to_start};
pub use queue_selector::QueueSelector;
pub use queues::QueueProblem;
pub use statistics::{Line, Peer, Statistics};
pub use warnings::{PodFacts, warnings};
pub use warren_contract::scaling::Reason;
pub use workload::{Entry, Goal, ScalingRule, Workload};
