//! Explains why a cluster has no leader: lost quorum, an overdue election, or one still in progress.

use super::{Problem, Reason, StatusInput, backup};
use crate::message_queue::replication::leaderless::{LeaderProblem, Leaderless};
use warren_crds::names::MessageQueueKey;

/// Reports that too many volumes were lost to elect a leader.
pub(super) fn lost_volumes(input: &StatusInput<'_>) -> Option<Problem> {
    const RESTORE: &str = "Create a new MessageQueue with spec.restore to restore a backup";
    let report = report(input)?;
    let MessageQueueKey { namespace, name } = MessageQueueKey::of(input.queue);
    let brokers = &report.message;
    let (reason, message) = match (report.problem?, &report.survivor) {
        (LeaderProblem::NoLeader, _) => return None,
        (LeaderProblem::QuorumLost, Some(survivor)) => {
            let pod = survivor.split('.').next().unwrap_or_default();
            let message = format!(
                "cannot elect a leader because most brokers have lost their data. Run `kubectl warren recover -m {name} -n \
                 {namespace}` to continue from the volume of {pod}; recent messages may be lost. Brokers: {brokers}"
            );
            (Reason::QuorumLost, message)
        }
        (LeaderProblem::QuorumLost, None) => (
            Reason::QuorumLost,
            format!(
                "most brokers have lost their data, and none of the reachable ones has all the messages. {RESTORE}. Brokers: {brokers}"
            ),
        ),
        (LeaderProblem::NoCluster, _) if input.queue.spec.backup.is_some() => (
            Reason::AllVolumesLost,
            "the volumes of all brokers are empty. To restore the backup, delete this MessageQueue and its PersistentVolumeClaims, \
             then recreate it with spec.backup.ifExists: Restore".to_owned(),
        ),
        (LeaderProblem::NoCluster, _) => (
            Reason::AllVolumesLost,
            format!(
                "the volumes of all brokers are empty, so the messages are lost. {RESTORE}. To start empty instead, delete this \
                 MessageQueue and its PersistentVolumeClaims, then recreate it"
            ),
        ),
    };
    Some(Problem { reason, message })
}

/// Reports an overdue election. If there is a `blocker`, such as a pod that can't start, its reason takes priority.
pub(super) fn overdue(input: &StatusInput<'_>, blocker: Option<&Problem>) -> Option<Problem> {
    let report = report(input)?;
    if report.problem != Some(LeaderProblem::NoLeader) {
        return None;
    }
    let MessageQueueKey { namespace, name } = MessageQueueKey::of(input.queue);
    let message = format!(
        "the cluster has no leader, so clients cannot connect. If most pods are permanently lost, run `kubectl warren recover -m \
         {name} -n {namespace} --force`. A broker reports: {}",
        report.message
    );
    Some(match blocker {
        Some(blocker) => Problem {
            reason: blocker.reason,
            message: format!("{}; {message}", blocker.message),
        },
        None => Problem {
            reason: Reason::NoLeader,
            message,
        },
    })
}

/// Describes an election in progress, which is normal after a start and needs no action.
pub(super) fn awaited(input: &StatusInput<'_>, ready_replicas: i32) -> Option<String> {
    if let Some(report) = report(input) {
        return Some(format!(
            "no leader has been elected yet: {}",
            report.message
        ));
    }
    let is_unknown = ready_replicas == 0 && input.members.is_some_and(<[_]>::is_empty);
    (is_unknown && needs_leader(input)).then(|| "no leader is known yet".to_owned())
}

fn report<'a>(input: &StatusInput<'a>) -> Option<&'a Leaderless> {
    if !needs_leader(input) {
        return None;
    }
    input.leaderless
}

/// Stopped brokers have no leader, and neither have those that wait for the download of a backup.
fn needs_leader(input: &StatusInput<'_>) -> bool {
    input.replicas > 0 && !backup::is_downloading(input)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::message_queue::status::{DEGRADED, READY, compute, find};
    use warren_crds::{MessageQueue, MessageQueueSpec};

    /// Returns the condition of this type as `status reason: message`, for three brokers with this report.
    fn condition(type_: &str, report: Value) -> String {
        let mut queue = MessageQueue::new("orders", MessageQueueSpec::default());
        queue.metadata.namespace = Some("shop".to_owned());
        let report: Option<Leaderless> = serde_json::from_value(report).unwrap();
        let status = compute(&StatusInput {
            replicas: 3,
            members: Some(&[]),
            leaderless: report.as_ref(),
            ..StatusInput::of(&queue)
        });
        let found = find(&status, type_).unwrap();
        format!("{} {}: {}", found.status, found.reason, found.message)
    }

    fn report(problem: Option<&str>, survivor: Option<&str>) -> Value {
        json!({"problem": problem, "message": "orders-0 is empty", "survivor": survivor})
    }

    #[test]
    fn lost_volumes_name_their_remedy() {
        let lost = report(Some("quorum_lost"), Some("orders-1.orders-nodes:5680"));
        let degraded = condition(DEGRADED, lost.clone());
        assert!(degraded.starts_with("True QuorumLost"), "{degraded}");
        let remedy =
            "`kubectl warren recover -m orders -n shop` to continue from the volume of orders-1; ";
        assert!(degraded.contains(remedy), "{degraded}");
        assert!(condition(READY, lost).starts_with("False QuorumLost"));
        for (problem, reason) in [
            ("quorum_lost", "QuorumLost"),
            ("no_cluster", "AllVolumesLost"),
        ] {
            let degraded = condition(DEGRADED, report(Some(problem), None));
            assert!(
                degraded.starts_with(&format!("True {reason}")),
                "{degraded}"
            );
            assert!(degraded.contains("spec.restore") && !degraded.contains("warren recover"));
        }
    }

    #[test]
    fn cluster_without_a_leader_is_never_as_expected() {
        let starting = condition(DEGRADED, Value::Null);
        assert!(starting.starts_with("False AwaitingLeader"), "{starting}");
        for (problem, begin) in [
            (None, "False AwaitingLeader"),
            (Some("no_leader"), "True NoLeader"),
        ] {
            let degraded = condition(DEGRADED, report(problem, None));
            assert!(degraded.starts_with(begin), "{degraded}");
            assert!(degraded.ends_with("orders-0 is empty"), "{degraded}");
        }
    }
}
