//! The results and errors of a reconcile.

use std::time::Duration;

use crate::message_queue::apply::ApplyError;
use crate::message_queue::observe::ObserveError;
use crate::message_queue::resources::route;
use crate::message_queue::status::{Problem, Reason};
use crate::metrics::GONE;

/// Result of a reconcile that did not fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reconciled {
    /// State of the MessageQueue after the reconcile.
    pub outcome: Outcome,
    /// Time until the next scheduled work: certificate renewal, password expiry, scale-down, or a leader or alias check.
    pub(crate) due_in: Option<Duration>,
}

/// State of a MessageQueue after a reconcile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The cluster matches the spec.
    Settled,
    /// All objects are applied, but the rollout hasn't finished.
    Progressing,
    /// The user has paused the operator for this MessageQueue.
    Paused,
    /// The operator refuses the spec. The status contains the reason.
    Refused,
    /// The MessageQueue does not exist. Kubernetes deletes its objects.
    Gone,
}

impl Outcome {
    /// Value of the metric label `result`.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Settled => "settled",
            Self::Progressing => "progressing",
            Self::Paused => "paused",
            Self::Refused => "refused",
            Self::Gone => GONE,
        }
    }
}

/// Error of a reconcile, with a variant for each step that sends requests.
#[derive(Debug, thiserror::Error)]
pub enum ReconcileError {
    /// The state of the cluster cannot be read.
    #[error(transparent)]
    Observe(#[from] ObserveError),
    /// An object cannot be written.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// An object that is no longer needed cannot be deleted.
    #[error(transparent)]
    Prune(ApplyError),
    /// The request to cert-manager cannot be written.
    #[error(transparent)]
    Certificate(ApplyError),
    /// The objects for Prometheus cannot be written.
    #[error(transparent)]
    Monitoring(ApplyError),
    /// The route to the management UI cannot be written.
    #[error(transparent)]
    Route(ApplyError),
    /// The status cannot be written.
    #[error(transparent)]
    Status(ApplyError),
    /// The reconcile took too long.
    #[error("the reconcile timed out after {} s: the API server or the network is unresponsive", after.as_secs())]
    Timeout {
        /// Limit for a reconcile.
        after: Duration,
    },
}

impl ReconcileError {
    /// Value of the metric label `step`.
    pub fn step(&self) -> &'static str {
        match self {
            Self::Observe(_) => "observe",
            Self::Apply(_) => "apply",
            Self::Prune(_) => "prune",
            Self::Certificate(_) => "certificate",
            Self::Monitoring(_) => "monitoring",
            Self::Route(_) => "route",
            Self::Status(_) => "status",
            Self::Timeout { .. } => "timeout",
        }
    }

    /// The status problem if the API server rejected a required object. Other errors are transient.
    pub(super) fn problem(&self) -> Option<Problem> {
        match self {
            Self::Apply(error) | Self::Prune(error) if error.is_rejection() => Some(Problem {
                reason: Reason::ApplyFailed,
                message: error.to_string(),
            }),
            _ => None,
        }
    }

    /// The status problem if only an optional object failed.
    pub(super) fn omission(&self) -> Option<Problem> {
        match self {
            Self::Certificate(error) => Some(Problem {
                reason: Reason::CertificateRequestFailed,
                message: error.to_string(),
            }),
            Self::Monitoring(error) => Some(Problem {
                reason: Reason::MonitoringFailed,
                message: error.to_string(),
            }),
            Self::Route(error) => Some(route::failure(error)),
            _ => None,
        }
    }
}
