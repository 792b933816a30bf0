//! The Ready and Progressing conditions, derived from the StatefulSet's rollout.

use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;

use super::{PROGRESSING, Problem, READY, Reason, StatusInput, backup, leader, pods, tls, volume};
use crate::message_queue::replication::restart::has_other_revision;
use warren_crds::Role;

/// State of the StatefulSet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Rollout {
    Stopped,
    Stopping,
    Starting,
    /// The StatefulSet controller hasn't observed the latest generation, which may not need a restart.
    Applying,
    /// The controller replaces pods of an older spec.
    Updating,
    /// The controller replaces a deleted pod.
    Restarting,
    Complete,
}

/// Progress of a MessageQueue towards its spec.
pub(super) struct Progress {
    rollout: Rollout,
    /// The certificate that the broker needs to start, while cert-manager has not issued it.
    missing_certificate: Option<Problem>,
    /// Reason why the spec is not applied, or why a broker pod does not start.
    pub(super) blocker: Option<Problem>,
    /// Reason why a running broker serves no clients: it restores a backup, is a standby, or is demoted.
    idle: Option<Problem>,
    /// True while a new broker is catching up, and so isn't ready.
    has_learner: bool,
    /// True while a change is rolling out. A refused change doesn't count.
    is_underway: bool,
}

impl Progress {
    pub(super) fn new(input: &StatusInput<'_>) -> Self {
        let rollout = rollout(desired_replicas(input), input.stateful_set, input.pods);
        let missing_certificate = tls::missing_certificate(input);
        let refusal = match &input.problem {
            None if missing_certificate.is_some() => tls::problem(input),
            problem => problem.clone(),
        };
        let refusal = leader::lost_volumes(input).or(refusal);
        let is_settled =
            matches!(rollout, Rollout::Complete | Rollout::Stopped) || backup::is_standby(input);
        let is_underway = refusal.is_none() && (missing_certificate.is_some() || !is_settled);
        let blocker = match rollout {
            Rollout::Complete | Rollout::Stopped | Rollout::Stopping => refusal,
            Rollout::Starting | Rollout::Applying | Rollout::Updating | Rollout::Restarting => {
                let of_pods = pods::problem(input.pods, input.pod_refusal, input.now);
                let problem = match refusal {
                    // The rejected object may be unrelated to the pod failures, so report both.
                    Some(refusal) if refusal.reason == Reason::ApplyFailed => {
                        Some(refusal.with_further(of_pods))
                    }
                    refusal => refusal.or(of_pods),
                };
                problem
                    .map(|problem| volume::explain(problem, input.expansion))
                    .or_else(|| backup::problem(input))
            }
        };
        let mut members = input.members.into_iter().flatten();
        Self {
            rollout,
            has_learner: members.any(|member| member.role == Role::Learner),
            idle: backup::state(input),
            missing_certificate,
            blocker,
            is_underway,
        }
    }

    /// Condition Ready.
    pub(super) fn ready(&self, input: &StatusInput<'_>) -> Condition {
        let (reason, message) = self.explanation();
        let is_ready = self.blocker.is_none()
            && self.missing_certificate.is_none()
            && self.idle.is_none()
            && matches!(self.rollout, Rollout::Complete | Rollout::Stopped);
        input.condition(READY, is_ready, reason, message)
    }

    /// Condition Progressing.
    pub(super) fn progressing(&self, input: &StatusInput<'_>) -> Condition {
        if self.is_underway {
            let (reason, message) = self.state();
            return input.condition(PROGRESSING, true, reason, message);
        }
        if let Some(message) = volume::expansion_progress(input.expansion) {
            return input.condition(PROGRESSING, true, Reason::VolumeExpanding, &message);
        }
        let (reason, message) = self.explanation();
        input.condition(PROGRESSING, false, reason, message)
    }

    /// Reason and message of the blocker, or else of the state.
    fn explanation(&self) -> (Reason, &str) {
        match &self.blocker {
            Some(problem) => (problem.reason, &problem.message),
            None => self.state(),
        }
    }

    /// Reason and message of the current step.
    fn state(&self) -> (Reason, &str) {
        if let Some(state) = self.missing_certificate.as_ref().or(self.idle.as_ref()) {
            return (state.reason, &state.message);
        }
        match self.rollout {
            Rollout::Stopped => (
                Reason::Stopped,
                "spec.replicas is 0: the broker is stopped, and its volume is kept",
            ),
            Rollout::Stopping => (
                Reason::Stopping,
                "the broker is stopping; its volume is kept",
            ),
            Rollout::Complete => (Reason::Ready, "clients can connect"),
            _ if self.has_learner => (
                Reason::Replicating,
                "a new broker is catching up with the leader; wait until it is ready before you stop or replace another one",
            ),
            Rollout::Starting => (Reason::Starting, "the broker is starting"),
            Rollout::Applying => (Reason::Updating, "a new specification is being applied"),
            Rollout::Updating => (
                Reason::Updating,
                "the broker is restarting to apply a new specification",
            ),
            Rollout::Restarting => (Reason::Restarting, "the broker is restarting"),
        }
    }
}

/// Number of brokers that the StatefulSet must have. While the operator is paused, that is the
/// number that was applied last.
fn desired_replicas(input: &StatusInput<'_>) -> i32 {
    if !input.queue.is_paused() {
        return input.replicas;
    }
    input
        .stateful_set
        .and_then(|set| set.spec.as_ref()?.replicas)
        .unwrap_or(input.replicas)
}

fn rollout(desired: i32, set: Option<&StatefulSet>, pods: &[Pod]) -> Rollout {
    let status = set.and_then(|set| set.status.clone()).unwrap_or_default();
    let StatefulSetStatus {
        replicas,
        ready_replicas,
        updated_replicas,
        observed_generation,
        ..
    } = status;
    let ready = ready_replicas.unwrap_or(0);
    let updated = updated_replicas.unwrap_or(0);
    // Otherwise the status describes an earlier spec.
    let is_current = set.is_some_and(|set| observed_generation >= set.metadata.generation);
    match (is_current, desired) {
        (true, 0) if replicas == 0 => Rollout::Stopped,
        (_, 0) => Rollout::Stopping,
        (true, _) if [replicas, ready, updated] == [desired; 3] => Rollout::Complete,
        (true, _) if is_updating(&status, desired, pods) => Rollout::Updating,
        (true, _) if updated < replicas => Rollout::Restarting,
        (false, _) if replicas > 0 => Rollout::Applying,
        _ => Rollout::Starting,
    }
}

/// Returns whether pods of an earlier template are being replaced.
fn is_updating(status: &StatefulSetStatus, desired: i32, pods: &[Pod]) -> bool {
    match &status.update_revision {
        // Clusters use OnDelete, under which Kubernetes never advances `currentRevision`.
        Some(revision) if desired > 1 => pods.iter().any(|pod| has_other_revision(pod, revision)),
        revision => *revision != status.current_revision,
    }
}
