//! Rolling updates: picks the next pod to restart once the StatefulSet has been applied.
//!
//! The update strategy is OnDelete, so the operator drives the rollout. It restarts one pod at a time and the leader last,
//! because every leader change disconnects all clients.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;

use crate::message_queue::resources::BROKER_CONTAINER;
use crate::message_queue::status::pods::is_ready;

/// Label of a pod with the revision of its template.
const REVISION_LABEL: &str = "controller-revision-hash";

/// State of the pods of a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pods<'a> {
    /// The pods that exist, in the order of their ordinals.
    pub(crate) all: &'a [Pod],
    /// Number of brokers that have joined. Higher ordinals needn't be ready: they may be waiting for the leader to restart and
    /// admit them.
    pub(crate) joined: i32,
    /// True if no broker has been ready yet.
    pub(crate) is_new: bool,
    /// Ordinal of the leader, if it is known.
    pub(crate) leader: Option<i32>,
    /// True if a follower reports a problem. It may lack messages, so no other broker can restart.
    pub(crate) has_problem: bool,
}

impl<'a> Pods<'a> {
    /// Returns the pod that the operator must delete next, so that it starts with the template of `set`.
    pub(crate) fn next_restart(self, set: &StatefulSet) -> Option<&'a Pod> {
        let status = set.status.as_ref()?;
        // `update_revision` still belongs to the previous template.
        if status.observed_generation < set.metadata.generation {
            return None;
        }
        let revision = status.update_revision.as_ref()?;
        let mut outdated: Vec<&Pod> = self.all.iter().collect();
        outdated.retain(|pod| !is_terminating(pod) && has_other_revision(pod, revision));
        // Restarting a broker that is already down costs nothing, and the new template may fix it.
        for pod in &outdated {
            if !is_running(pod) {
                return Some(pod);
            }
        }
        // In a new cluster, brokers waiting for or downloading a backup aren't ready yet, and may need the new template to get
        // there.
        if self.is_new && !self.all.iter().any(is_ready) {
            return outdated.first().copied();
        }
        if self.has_problem || !self.has_all_joined_brokers() {
            return None;
        }
        for pod in outdated.iter().rev() {
            if Some(ordinal(pod)) != self.leader {
                return Some(pod);
            }
        }
        outdated.first().copied()
    }

    fn has_all_joined_brokers(self) -> bool {
        let mut running = 0;
        for pod in self.all {
            if ordinal(pod) < self.joined && !is_terminating(pod) && is_ready(pod) {
                running += 1;
            }
        }
        running >= self.joined
    }
}

fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Returns whether `pod` has another template than that of `revision`.
pub(crate) fn has_other_revision(pod: &Pod, revision: &str) -> bool {
    match pod.labels().get(REVISION_LABEL) {
        Some(label) => label != revision,
        None => true,
    }
}

/// Returns whether the broker's process runs, ready or not.
pub(super) fn is_running(pod: &Pod) -> bool {
    let Some(status) = &pod.status else {
        return false;
    };
    let mut containers = status.container_statuses.iter().flatten();
    let broker = containers.find(|container| container.name == BROKER_CONTAINER);
    broker
        .and_then(|broker| broker.state.as_ref())
        .is_some_and(|state| state.running.is_some())
}

/// Returns the ordinal at the end of the pod's name.
pub(crate) fn ordinal(pod: &Pod) -> i32 {
    let name = pod.name_any();
    let ordinal = name.rsplit_once('-').and_then(|(_, end)| end.parse().ok());
    ordinal.unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const NEW: &str = "orders-2";
    const OLD: &str = "orders-1";

    fn pod(ordinal: i32, revision: &str, is_ready: bool) -> Pod {
        let ready = if is_ready { "True" } else { "False" };
        let pod = json!({
            "metadata": {"name": format!("orders-{ordinal}"), "labels": {REVISION_LABEL: revision}},
            "status": {
                "conditions": [{"type": "Ready", "status": ready}],
                "containerStatuses": [container(json!({"running": {}}))],
            },
        });
        serde_json::from_value(pod).unwrap()
    }

    fn container(state: serde_json::Value) -> serde_json::Value {
        json!({"name": "broker", "image": "a", "imageID": "", "ready": false, "restartCount": 0, "state": state})
    }

    fn set(observed_generation: i64) -> StatefulSet {
        let set = json!({
            "metadata": {"generation": 2},
            "spec": {"selector": {}, "template": {}},
            "status": {"replicas": 3, "observedGeneration": observed_generation, "updateRevision": NEW},
        });
        serde_json::from_value(set).unwrap()
    }

    /// Ordinal of the pod that restarts next.
    fn next(all: &[Pod], leader: Option<i32>) -> Option<i32> {
        let joined = 3;
        let pods = Pods {
            all,
            joined,
            is_new: false,
            leader,
            has_problem: false,
        };
        pods.next_restart(&set(2)).map(ordinal)
    }

    #[test]
    fn followers_restart_before_the_leader() {
        let mut pods = [0, 1, 2].map(|ordinal| pod(ordinal, OLD, true));
        let mut order = Vec::new();
        while let Some(ordinal) = next(&pods, Some(2)) {
            order.push(ordinal);
            pods[usize::try_from(ordinal).unwrap()] = pod(ordinal, NEW, true);
        }
        assert_eq!(order, [1, 0, 2]);
        let outdated = [0, 1, 2].map(|ordinal| pod(ordinal, OLD, true));
        assert_eq!(next(&outdated, None), Some(2), "the leader is unknown");
    }

    #[test]
    fn the_next_pod_waits_until_all_are_ready() {
        let starting = [pod(0, OLD, true), pod(1, OLD, true), pod(2, NEW, false)];
        assert_eq!(next(&starting, None), None);
        assert_eq!(next(&starting[..2], None), None, "a pod is missing");
        let mut ending = [0, 1, 2].map(|ordinal| pod(ordinal, OLD, true));
        let now = serde_json::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        ending[2].metadata.deletion_timestamp = Some(now);
        assert_eq!(next(&ending, None), None, "a pod is ending");
    }

    #[test]
    fn new_brokers_do_not_delay_the_restart_that_accepts_them() {
        let all = [pod(0, OLD, true), pod(1, NEW, false), pod(2, NEW, false)];
        let pods = Pods {
            all: &all,
            joined: 1,
            is_new: false,
            leader: Some(0),
            has_problem: false,
        };
        assert_eq!(pods.next_restart(&set(2)).map(ordinal), Some(0));
    }

    #[test]
    fn brokers_that_wait_for_a_restore_get_the_new_template() {
        let all = [0, 1, 2].map(|ordinal| pod(ordinal, OLD, false));
        let pods = Pods {
            all: &all,
            joined: 1,
            is_new: true,
            leader: None,
            has_problem: false,
        };
        assert_eq!(pods.next_restart(&set(2)).map(ordinal), Some(0));
    }

    #[test]
    fn a_broker_that_does_not_run_is_replaced_at_once() {
        let mut pods = [0, 1, 2].map(|ordinal| pod(ordinal, OLD, false));
        assert_eq!(next(&pods, None), None);
        let waiting = container(json!({"waiting": {"reason": "ImagePullBackOff"}}));
        let status = pods[1].status.as_mut().unwrap();
        status.container_statuses = Some(vec![serde_json::from_value(waiting).unwrap()]);
        assert_eq!(next(&pods, None), Some(1));
        pods[1].status = None;
        assert_eq!(next(&pods, None), Some(1), "no node can run the pod");
    }

    #[test]
    fn an_outdated_status_restarts_nothing() {
        let all = [0, 1, 2].map(|ordinal| pod(ordinal, OLD, true));
        let pods = Pods {
            all: &all,
            joined: 3,
            is_new: false,
            leader: None,
            has_problem: false,
        };
        assert!(pods.next_restart(&set(1)).is_none());
    }

    #[test]
    fn no_broker_restarts_while_a_follower_has_a_problem() {
        let all = [0, 1, 2].map(|ordinal| pod(ordinal, OLD, true));
        let next = |has_problem| {
            let pods = Pods {
                all: &all,
                joined: 3,
                is_new: false,
                leader: Some(0),
                has_problem,
            };
            pods.next_restart(&set(2)).map(ordinal)
        };
        assert_eq!((next(true), next(false)), (None, Some(2)));
    }
}
