//! Diagnoses broker pod failures that won't resolve on their own.

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use serde_json::Value;

use super::{Problem, Reason};
use crate::message_queue::resources::BROKER_CONTAINER;
use crate::message_queue::upgrade::RESTART_ANNOTATION;

/// Grace period for scheduling. A pod is briefly unschedulable while its volume is provisioned.
const SCHEDULING_TIMEOUT: SignedDuration = SignedDuration::from_secs(15);

/// Time that the kubelet has to prepare volumes and network of a pod.
const PREPARATION_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// No broker becomes ready this soon after pod start, so an earlier Ready transition is just the kubelet's first report.
const FIRST_REPORT_TIME: SignedDuration = SignedDuration::from_secs(2);

/// Exit code of a single broker whose volume belongs to a cluster with other brokers.
const HAS_OTHER_NODES: i32 = 4;

/// Exit codes from this one on mean that a signal ended the process.
const SIGNALLED: i32 = 128;

/// Returns whether the broker container fails and has never been ready in its pod.
pub(crate) fn has_failed_start(pod: &Pod) -> bool {
    container_problem(pod).is_some() && !was_ready(pod)
}

/// Returns whether clients can use the pod.
pub(crate) fn is_ready(pod: &Pod) -> bool {
    pod.status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// For an unready pod, returns whether it was ready earlier.
fn was_ready(pod: &Pod) -> bool {
    let Some(status) = &pod.status else {
        return false;
    };
    let mut conditions = status.conditions.iter().flatten();
    let ready = conditions.find(|condition| condition.type_ == "Ready");
    let changed_at = ready.and_then(|ready| ready.last_transition_time.as_ref());
    match (&status.start_time, changed_at) {
        (Some(start), Some(change)) => change.0.duration_since(start.0) > FIRST_REPORT_TIME,
        _ => false,
    }
}

/// The first problem of the first pod that has one. `refusal` is the reason why Kubernetes creates
/// no pod.
pub(super) fn problem(pods: &[Pod], refusal: Option<&str>, now: Timestamp) -> Option<Problem> {
    let of_pod = pods.iter().find_map(|pod| {
        node_lost(pod)
            .or_else(|| unschedulable(pod, now))
            .or_else(|| container_problem(pod))
            .or_else(|| unprepared(pod, now))
    });
    match refusal {
        Some(refusal) => Some(refused(refusal).with_further(of_pod)),
        None => of_pod,
    }
}

fn refused(refusal: &str) -> Problem {
    Problem {
        reason: Reason::PodRefused,
        message: format!(
            "Kubernetes refused to create a broker pod: {refusal}. Change the quota or policy, or adjust the pod with spec.resources, \
             spec.storage, spec.priorityClassName, spec.runtimeClassName, spec.podLabels or spec.podAnnotations. After changing the \
             quota or policy, wait for Kubernetes to retry, or change the annotation {RESTART_ANNOTATION} to retry now"
        ),
    }
}

/// Detects an unresponsive node: Kubernetes marks the pod unready while the kubelet's last report still says ContainersReady.
fn node_lost(pod: &Pod) -> Option<Problem> {
    let is_silent = condition(pod, "Ready", "False").is_some()
        && condition(pod, "ContainersReady", "True").is_some();
    let is_evicted = condition(pod, "DisruptionTarget", "True")
        .is_some_and(|target| target.reason.as_deref() == Some("DeletionByTaintManager"));
    if !is_silent && !is_evicted {
        return None;
    }
    let name = pod.name_any();
    let node = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.node_name.as_deref())
        .unwrap_or("unknown");
    Some(Problem {
        reason: Reason::NodeLost,
        message: format!(
            "node {node}, which runs pod {name}, is unresponsive. Restart the node. If it is permanently lost, delete it or run \
             `kubectl taint node {node} node.kubernetes.io/out-of-service=lost:NoExecute` so that the broker can start on another node"
        ),
    })
}

fn unschedulable(pod: &Pod, now: Timestamp) -> Option<Problem> {
    let scheduled = false_condition(pod, "PodScheduled", now, SCHEDULING_TIMEOUT)?;
    let message = scheduled
        .message
        .as_deref()
        .unwrap_or("the scheduler gave no reason");
    Some(Problem {
        reason: Reason::Unschedulable,
        message: format!("cannot schedule pod {}: {message}", pod.name_any()),
    })
}

/// Detects a pod stuck on volume or network setup. The kubelet gives the reason only in Events.
fn unprepared(pod: &Pod, now: Timestamp) -> Option<Problem> {
    if pod.metadata.deletion_timestamp.is_some() {
        return None;
    }
    false_condition(pod, "PodReadyToStartContainers", now, PREPARATION_TIMEOUT)?;
    let name = pod.name_any();
    Some(Problem {
        reason: Reason::BrokerNotStarted,
        message: format!(
            "the node cannot set up the volumes or network for pod {name}; see `kubectl describe pod {name}`. If a Secret or ConfigMap \
             is missing, create it or revert the change, because the other broker pods would also fail to restart"
        ),
    })
}

fn condition<'a>(pod: &'a Pod, type_: &str, status: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|condition| condition.type_ == type_ && condition.status == status)
}

/// Returns whether the pod has not been ready for at least `timeout`.
pub(super) fn is_unready_for(pod: &Pod, now: Timestamp, timeout: SignedDuration) -> bool {
    false_condition(pod, "Ready", now, timeout).is_some()
}

/// The condition of this type, if it has been false for at least `timeout`.
fn false_condition<'a>(
    pod: &'a Pod,
    type_: &str,
    now: Timestamp,
    timeout: SignedDuration,
) -> Option<&'a PodCondition> {
    let condition = condition(pod, type_, "False")?;
    let since = condition.last_transition_time.as_ref()?.0;
    if now.duration_since(since) < timeout {
        return None;
    }
    Some(condition)
}

fn container_problem(pod: &Pod) -> Option<Problem> {
    let statuses = pod.status.as_ref()?.container_statuses.as_ref()?;
    let broker = statuses
        .iter()
        .find(|status| status.name == BROKER_CONTAINER && !status.ready)?;
    let name = pod.name_any();
    let waiting = broker
        .state
        .as_ref()
        .and_then(|state| state.waiting.as_ref());
    match waiting.and_then(|waiting| waiting.reason.as_deref()) {
        // The kubelet alternates between these reasons while it tries again.
        Some("ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull" | "InvalidImageName") => {
            Some(image_pull_failed(&name, &broker.image))
        }
        Some(
            reason @ ("CreateContainerConfigError" | "CreateContainerError" | "RunContainerError"),
        ) => Some(not_started(&name, reason)),
        _ => exit(&name, broker),
    }
}

fn image_pull_failed(pod: &str, image: &str) -> Problem {
    Problem {
        reason: Reason::ImagePullFailed,
        message: format!(
            "pod {pod} cannot pull image {image}; see `kubectl describe pod {pod}` for the error. Fix spec.image or the chart value \
             brokerImage. For a private registry, add its credentials to spec.imagePullSecrets"
        ),
    }
}

/// A container that never ran. It has no logs.
fn not_started(pod: &str, reason: &str) -> Problem {
    Problem {
        reason: Reason::BrokerNotStarted,
        message: format!(
            "the broker container in pod {pod} cannot start ({reason}); see `kubectl describe pod {pod}`"
        ),
    }
}

/// A broker that exited with an error, until it is ready again.
fn exit(pod: &str, broker: &ContainerStatus) -> Option<Problem> {
    let states = [&broker.state, &broker.last_state];
    let last = states
        .into_iter()
        .flatten()
        .find_map(|state| state.terminated.as_ref())?;
    let reason = last.reason.as_deref().unwrap_or("Error");
    if let "StartError" | "ContainerCannotRun" = reason {
        return Some(not_started(pod, reason));
    }
    if last.exit_code == 0 {
        return None;
    }
    if last.exit_code == HAS_OTHER_NODES {
        return Some(Problem {
            reason: Reason::ReplicasMissing,
            message: format!(
                "pod {pod} cannot run alone: its volume belongs to a cluster of several brokers and may be missing messages. Set \
                 spec.replicas back to its previous value (3 or 5). You can scale down once the MessageQueue is ready"
            ),
        });
    }
    // A broker killed by a signal couldn't log why, so its last line is unrelated.
    let log = last
        .message
        .as_deref()
        .filter(|_| last.exit_code < SIGNALLED);
    let cause = match log.and_then(last_error) {
        Some(error) => format!(": {}. See", error.trim_end_matches('.')),
        None => "; see".to_owned(),
    };
    Some(Problem {
        reason: Reason::BrokerFailed,
        message: format!(
            "the broker in pod {pod} exited with code {} ({reason}){cause} `kubectl logs {pod} --previous`",
            last.exit_code
        ),
    })
}

/// Extracts the final error message from a broker's logs, which may be JSON or plain text.
fn last_error(log: &str) -> Option<String> {
    let lines: Vec<&str> = log.trim().lines().collect();
    let last = lines.last()?;
    if let Ok(line) = serde_json::from_str::<Value>(last) {
        let fields = line.get("fields").unwrap_or(&line);
        return Some(fields["message"].as_str()?.to_owned());
    }
    // An error about the configuration takes several lines.
    let start = lines.iter().rposition(|line| line.starts_with("error: "));
    let error = lines[start.unwrap_or(lines.len() - 1)..].join(" ");
    Some(error.trim_start_matches("error: ").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_error_is_found_in_text_and_json_logs() {
        for (log, error) in [
            ("started\nerror: no disk\n", Some("no disk")),
            ("error: two mistakes:\na\nb", Some("two mistakes: a b")),
            (r#"{"level":"ERROR","message":"no disk"}"#, Some("no disk")),
            ("thread panicked", Some("thread panicked")),
            ("", None),
        ] {
            assert_eq!(last_error(log).as_deref(), error);
        }
    }
}
