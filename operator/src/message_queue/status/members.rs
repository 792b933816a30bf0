//! `status.members`, `status.joinedReplicas`, and detection of disconnected brokers.

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::SignedDuration;
use kube::ResourceExt;

use super::{Problem, Reason, StatusInput, backup, pods};
use crate::message_queue::replication::restart::ordinal;
use warren_crds::Member;

/// Returns how many brokers have joined. It grows once all pods are ready, since a ready broker has caught up and is a voter.
pub(super) fn joined_replicas(input: &StatusInput<'_>, ready_replicas: i32) -> Option<i32> {
    let status = input.queue.status.as_ref();
    let joined = status.and_then(|status| status.joined_replicas);
    match joined {
        _ if input.replicas > 0 && ready_replicas >= input.replicas => Some(input.replicas),
        None if ready_replicas > 0 => Some(1),
        Some(joined) if input.replicas > 0 => Some(joined.min(input.replicas)),
        joined => joined,
    }
}

/// Time allowed for a broker to connect to its peers. A replacement waits ten seconds to take a lost broker's slot.
const CONNECTION_TIMEOUT: SignedDuration = SignedDuration::from_secs(60);

/// Reports a broker that is cut off from its peers, for example by an expired certificate or lost quorum. The leader can't reach
/// it, so we can only point to its logs.
pub(super) fn disconnected(input: &StatusInput<'_>) -> Option<Problem> {
    // While the first broker downloads a backup, the others wait for it.
    if backup::is_downloading(input) {
        return None;
    }
    let members = input.members?;
    let is_disconnected = |pod: &&Pod| {
        let mut members = members.iter();
        pods::is_unready_for(pod, input.now, CONNECTION_TIMEOUT)
            && !members.any(|member| member.answers && member.ordinal == Some(ordinal(pod)))
    };
    let pod = input.pods.iter().find(is_disconnected)?.name_any();
    Some(Problem {
        reason: Reason::BrokerDisconnected,
        message: format!(
            "the broker in pod {pod} is not connected to a leader; see `kubectl logs {pod}` for the cause and how to fix it"
        ),
    })
}

/// The broker pods with their roles. Empty for a single broker.
pub(super) fn members(input: &StatusInput<'_>) -> Vec<Member> {
    let Some(members) = input.members else {
        return Vec::new();
    };
    let mut pods = Vec::new();
    for pod in input.pods {
        let mut members = members.iter();
        let member = members.find(|member| member.ordinal == Some(ordinal(pod)));
        pods.push(Member {
            name: pod.name_any(),
            role: member.map(|member| member.role),
            ready: pods::is_ready(pod),
        });
    }
    pods
}

#[cfg(test)]
mod tests {
    use super::*;
    use warren_crds::{MessageQueue, MessageQueueSpec, MessageQueueStatus};

    fn joined(before: Option<i32>, replicas: i32, ready: i32) -> Option<i32> {
        let mut queue = MessageQueue::new("orders", MessageQueueSpec::default());
        queue.status = Some(MessageQueueStatus {
            joined_replicas: before,
            ..MessageQueueStatus::default()
        });
        let input = StatusInput {
            replicas,
            ..StatusInput::of(&queue)
        };
        joined_replicas(&input, ready)
    }

    #[test]
    fn the_first_ready_broker_has_created_the_cluster() {
        assert_eq!(joined(None, 3, 0), None);
        assert_eq!(joined(None, 3, 1), Some(1));
        assert_eq!(joined(Some(1), 3, 2), Some(1));
        assert_eq!(joined(Some(1), 3, 3), Some(3));
    }

    #[test]
    fn a_cluster_exists_for_ever() {
        assert_eq!(joined(Some(3), 3, 0), Some(3));
        assert_eq!(joined(Some(3), 0, 0), Some(3), "the brokers are stopped");
        assert_eq!(joined(Some(5), 3, 1), Some(3), "two brokers were removed");
    }
}
