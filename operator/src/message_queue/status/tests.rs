//! Conditions for different states of the cluster.

use k8s_openapi::api::apps::v1::{StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{
    ContainerState, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus,
    PersistentVolumeClaim, PodCondition, PodStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::*;
use crate::message_queue::tls::cert_manager::NotReady;
use warren_crds::{MessageQueueSpec, Role};

const NOW: i64 = 1_000_000;

fn queue(replicas: i32) -> MessageQueue {
    let mut queue = MessageQueue::new(
        "hello",
        MessageQueueSpec {
            replicas,
            ..MessageQueueSpec::default()
        },
    );
    queue.metadata.namespace = Some("default".into());
    queue.metadata.generation = Some(7);
    queue
}

/// A StatefulSet whose status describes its current generation.
fn set(replicas: i32, ready: i32, updated: i32) -> StatefulSet {
    StatefulSet {
        metadata: ObjectMeta {
            generation: Some(3),
            ..ObjectMeta::default()
        },
        spec: None,
        status: Some(StatefulSetStatus {
            observed_generation: Some(3),
            replicas,
            ready_replicas: Some(ready),
            updated_replicas: Some(updated),
            ..StatefulSetStatus::default()
        }),
    }
}

fn not_observed(mut set: StatefulSet) -> StatefulSet {
    set.metadata.generation = Some(4);
    set
}

/// A StatefulSet whose controller is replacing pods of an older revision.
fn updating(mut set: StatefulSet) -> StatefulSet {
    let status = set.status.as_mut().unwrap();
    status.current_revision = Some("hello-1".into());
    status.update_revision = Some("hello-2".into());
    set
}

fn pod(conditions: Vec<PodCondition>, broker: ContainerStatus) -> Pod {
    Pod {
        metadata: ObjectMeta {
            name: Some("hello-0".into()),
            ..ObjectMeta::default()
        },
        spec: None,
        status: Some(PodStatus {
            conditions: Some(conditions),
            container_statuses: Some(vec![ContainerStatus {
                name: "broker".into(),
                ..broker
            }]),
            ..PodStatus::default()
        }),
    }
}

/// A condition of a pod that has been false for this time.
fn false_for(seconds: i64, type_: &str) -> PodCondition {
    PodCondition {
        type_: type_.into(),
        status: "False".into(),
        message: Some("0/1 nodes are available".into()),
        last_transition_time: Some(Time(Timestamp::from_second(NOW - seconds).unwrap())),
        ..PodCondition::default()
    }
}

fn waiting(reason: &str) -> ContainerStatus {
    let waiting = ContainerStateWaiting {
        reason: Some(reason.into()),
        message: None,
    };
    ContainerStatus {
        image: "warrenmq/broker:test".into(),
        state: Some(ContainerState {
            waiting: Some(waiting),
            ..ContainerState::default()
        }),
        ..ContainerStatus::default()
    }
}

fn exited(exit_code: i32, ready: bool) -> ContainerStatus {
    let terminated = ContainerStateTerminated {
        exit_code,
        reason: Some("Error".into()),
        ..Default::default()
    };
    ContainerStatus {
        ready,
        last_state: Some(ContainerState {
            terminated: Some(terminated),
            ..ContainerState::default()
        }),
        ..ContainerStatus::default()
    }
}

static NO_EXPANSION: VolumeExpansion = VolumeExpansion {
    claim: None,
    rejection: None,
    is_set_deleted: false,
    must_own_claim: false,
    must_delete_claim: false,
};

impl<'a> StatusInput<'a> {
    /// Input for a MessageQueue with all objects except the StatefulSet, and without problems.
    pub(super) fn of(queue: &'a MessageQueue) -> Self {
        Self {
            queue,
            replicas: queue.spec.replicas,
            members: None,
            leaderless: None,
            stateful_set: None,
            pods: &[],
            pod_refusal: None,
            alarms: BTreeSet::new(),
            broker_problems: Vec::new(),
            deleted_migration: None,
            backup: None,
            expansion: &NO_EXPANSION,
            kept_release: None,
            omission: None,
            overdue: None,
            tls: Some(&PlannedTls::Disabled),
            issuance: None,
            declarations: None,
            token_reviews: Some(Ok(())),
            issuers: Vec::new(),
            consumers: Vec::new(),
            problem: None,
            locked_out: BTreeSet::new(),
            is_provisioned: true,
            now: Timestamp::from_second(NOW).unwrap(),
        }
    }
}

fn compute_with(
    queue: &MessageQueue,
    set: Option<&StatefulSet>,
    pods: &[Pod],
    problem: Option<Problem>,
) -> MessageQueueStatus {
    compute(&StatusInput {
        stateful_set: set,
        pods,
        problem,
        ..StatusInput::of(queue)
    })
}

/// `Ready Available Progressing Degraded` as `T` or `F`, and the reason of Ready.
fn summary(status: &MessageQueueStatus) -> String {
    let flags: String = [READY, AVAILABLE, PROGRESSING, DEGRADED]
        .map(|type_| &find(status, type_).unwrap().status[..1])
        .concat();
    format!("{flags} {}", find(status, READY).unwrap().reason)
}

#[test]
fn conditions_follow_the_rollout() {
    for (replicas, set, expected) in [
        (1, None, "FFTF Starting"),
        (1, Some(not_observed(set(0, 0, 0))), "FFTF Starting"),
        (1, Some(set(1, 0, 1)), "FFTF Starting"),
        (1, Some(set(1, 1, 1)), "TTFF Ready"),
        // The status describes the previous specification.
        (1, Some(not_observed(set(1, 1, 1))), "FTTF Updating"),
        (1, Some(updating(set(1, 1, 0))), "FTTF Updating"),
        (1, Some(updating(set(1, 0, 1))), "FFTF Updating"),
        // The controller does not count a pod that is being deleted as updated.
        (1, Some(set(1, 1, 0)), "FTTF Restarting"),
        (1, Some(set(1, 0, 0)), "FFTF Restarting"),
        (0, Some(not_observed(set(1, 1, 1))), "FTTF Stopping"),
        (0, Some(set(1, 0, 0)), "FFTF Stopping"),
        (0, Some(set(0, 0, 0)), "TFFF Stopped"),
    ] {
        let status = compute_with(&queue(replicas), set.as_ref(), &[], None);
        assert_eq!(summary(&status), expected, "{replicas} replicas, {set:?}");
    }
}

#[test]
fn only_another_revision_is_called_a_new_specification() {
    let message = |set: StatefulSet| {
        let status = compute_with(&queue(1), Some(&set), &[], None);
        find(&status, PROGRESSING).unwrap().message.clone()
    };
    assert_eq!(
        message(updating(set(1, 1, 0))),
        "the broker is restarting to apply a new specification"
    );
    assert_eq!(
        message(not_observed(set(1, 1, 1))),
        "a new specification is being applied"
    );
    assert_eq!(message(set(1, 1, 0)), "the broker is restarting");
}

#[test]
fn eviction_from_a_cluster_is_no_update() {
    for (revision, expected) in [("hello-1", "Updating"), ("hello-2", "Restarting")] {
        let mut pod = Pod::default();
        pod.metadata.labels = Some([("controller-revision-hash".into(), revision.into())].into());
        let status = compute_with(&queue(3), Some(&updating(set(3, 2, 2))), &[pod], None);
        assert_eq!(find(&status, PROGRESSING).unwrap().reason, expected);
    }
}

#[test]
fn the_status_has_address_and_binding() {
    let status = compute_with(&queue(1), Some(&set(1, 1, 1)), &[], None);
    assert_eq!(status.observed_generation, Some(7));
    assert_eq!((status.replicas, status.ready_replicas), (1, 1));
    assert_eq!(status.address.as_deref(), Some("hello.default.svc:5672"));
    assert_eq!(
        status.binding,
        Some(Binding {
            name: "hello-default-user".into()
        })
    );
}

#[test]
fn address_and_binding_are_absent_before_their_objects_exist() {
    let queue = queue(1);
    let status = compute(&StatusInput {
        is_provisioned: false,
        ..StatusInput::of(&queue)
    });
    assert_eq!((status.address, status.binding), (None, None));
}

#[test]
fn problems_of_pods_are_reported() {
    for (broker, reason) in [
        (waiting("ErrImagePull"), "FFTT ImagePullFailed"),
        (waiting("ImagePullBackOff"), "FFTT ImagePullFailed"),
        (
            waiting("CreateContainerConfigError"),
            "FFTT BrokerNotStarted",
        ),
        (waiting("ContainerCreating"), "FFTF Starting"),
        (exited(1, false), "FFTT BrokerFailed"),
        (exited(0, false), "FFTF Starting"),
        (exited(1, true), "FFTF Starting"),
    ] {
        let status = compute_with(&queue(1), Some(&set(1, 0, 1)), &[pod(vec![], broker)], None);
        assert_eq!(summary(&status), reason);
    }
}

#[test]
fn a_repeated_problem_gives_the_same_status() {
    let status = |reason: &str| {
        compute_with(
            &queue(1),
            Some(&set(1, 0, 1)),
            &[pod(vec![], waiting(reason))],
            None,
        )
    };
    assert_eq!(status("ErrImagePull"), status("ImagePullBackOff"));
}

#[test]
fn an_earlier_exit_is_no_problem_once_the_broker_is_ready() {
    let status = compute_with(
        &queue(1),
        Some(&set(1, 1, 1)),
        &[pod(vec![], exited(137, true))],
        None,
    );
    assert_eq!(summary(&status), "TTFF Ready");
}

#[test]
fn the_scheduler_has_15_seconds_to_find_a_node() {
    let status = |seconds| {
        let pod = pod(
            vec![false_for(seconds, "PodScheduled")],
            ContainerStatus::default(),
        );
        compute_with(&queue(1), Some(&set(1, 0, 1)), &[pod], None)
    };
    assert_eq!(summary(&status(14)), "FFTF Starting");
    assert_eq!(summary(&status(15)), "FFTT Unschedulable");
}

#[test]
fn a_node_has_a_minute_to_prepare_a_pod() {
    let problem = |seconds, is_deleted: bool| {
        let mut pod = pod(
            vec![false_for(seconds, "PodReadyToStartContainers")],
            waiting("ContainerCreating"),
        );
        pod.metadata.deletion_timestamp =
            is_deleted.then(|| Time(Timestamp::from_second(NOW).unwrap()));
        pods::problem(&[pod], None, Timestamp::from_second(NOW).unwrap())
            .map(|problem| problem.message)
    };
    assert_eq!(problem(59, false), None);
    assert_eq!(problem(60, true), None);
    let message = "the node cannot set up the volumes or network for pod hello-0; see `kubectl describe pod hello-0`. If a Secret or \
                   ConfigMap is missing, create it or revert the change, because the other broker pods would also fail to restart";
    assert_eq!(problem(60, false).as_deref(), Some(message));
}

#[test]
fn a_broker_that_was_ready_has_not_failed_to_start() {
    let has_failed = |broker: ContainerStatus, ready_until: i64| {
        let at = |seconds| Some(Time(Timestamp::from_second(seconds).unwrap()));
        let ready = PodCondition {
            type_: "Ready".into(),
            status: "False".into(),
            last_transition_time: at(ready_until),
            ..PodCondition::default()
        };
        let mut pod = pod(vec![ready], broker);
        pod.status.as_mut().unwrap().start_time = at(1_000);
        pods::has_failed_start(&pod)
    };
    assert!(has_failed(waiting("ImagePullBackOff"), 1_001));
    assert!(has_failed(exited(1, false), 1_001));
    assert!(!has_failed(exited(1, false), 1_060));
    assert!(!has_failed(waiting("ContainerCreating"), 1_001));
}

#[test]
fn a_refused_pod_is_reported_with_the_reason() {
    let queue = queue(1);
    let set = set(0, 0, 0);
    let status = compute(&StatusInput {
        stateful_set: Some(&set),
        pod_refusal: Some("exceeded quota: compute"),
        ..StatusInput::of(&queue)
    });
    assert_eq!(summary(&status), "FFTT PodRefused");
    let message = &find(&status, DEGRADED).unwrap().message;
    assert!(message.contains("exceeded quota: compute"), "{message}");
}

#[test]
fn a_lost_node_is_reported() {
    let is_ready = |type_: &str, status: &str| PodCondition {
        type_: type_.into(),
        status: status.into(),
        ..PodCondition::default()
    };
    let reason = |conditions| {
        let pod = pod(conditions, ContainerStatus::default());
        summary(&compute_with(&queue(1), Some(&set(1, 0, 1)), &[pod], None))
    };
    let containers = |status| is_ready("ContainersReady", status);
    let lost = vec![containers("True"), is_ready("Ready", "False")];
    assert_eq!(reason(lost), "FFTT NodeLost");
    let starting = vec![containers("False"), is_ready("Ready", "False")];
    assert_eq!(reason(starting), "FFTF Starting");
    let evicted = PodCondition {
        reason: Some("DeletionByTaintManager".into()),
        ..is_ready("DisruptionTarget", "True")
    };
    assert_eq!(reason(vec![evicted]), "FFTT NodeLost");
}

#[test]
fn only_a_refused_specification_is_stalled() {
    let is_stalled = |problem| {
        let status = compute_with(&queue(1), Some(&set(1, 1, 1)), &[], problem);
        assert_eq!(status.observed_generation, Some(7));
        find(&status, STALLED).is_some_and(|stalled| stalled.status == "True")
    };
    assert!(!is_stalled(None));
    assert!(is_stalled(Some(Problem {
        reason: Reason::InvalidSpec,
        message: "spec.replicas is 3".into(),
    })));
}

#[test]
fn a_container_that_never_ran_has_no_logs_to_see() {
    let mut broker = exited(128, false);
    let last = broker
        .last_state
        .as_mut()
        .unwrap()
        .terminated
        .as_mut()
        .unwrap();
    last.reason = Some("StartError".into());
    broker.state = waiting("CrashLoopBackOff").state;
    let problem = pods::problem(
        &[pod(vec![], broker)],
        None,
        Timestamp::from_second(NOW).unwrap(),
    )
    .unwrap();
    assert_eq!(problem.reason, Reason::BrokerNotStarted);
    assert_eq!(
        problem.message,
        "the broker container in pod hello-0 cannot start (StartError); see `kubectl describe pod hello-0`"
    );
}

#[test]
fn a_refusal_stops_progress_and_keeps_the_broker() {
    let problem = Problem {
        reason: Reason::OwnershipConflict,
        message: "Service hello exists".into(),
    };
    let status = compute_with(&queue(1), Some(&set(1, 1, 1)), &[], Some(problem));
    assert_eq!(summary(&status), "FTFT OwnershipConflict");
    assert_eq!(
        find(&status, DEGRADED).unwrap().message,
        "Service hello exists"
    );
}

#[test]
fn another_volume_than_specified_degrades_a_ready_broker() {
    let queue = queue(1);
    let set = set(1, 1, 1);
    let status_with = |claim: PersistentVolumeClaim| {
        let expansion = VolumeExpansion {
            claim: Some(claim),
            ..VolumeExpansion::default()
        };
        compute(&StatusInput {
            stateful_set: Some(&set),
            expansion: &expansion,
            ..StatusInput::of(&queue)
        })
    };
    let status = status_with(volume::tests::claim("1Gi", None));
    assert_eq!(summary(&status), "TTFT Ready");
    assert_eq!(find(&status, DEGRADED).unwrap().reason, "VolumeMismatch");
    assert_eq!(
        summary(&status_with(volume::tests::claim("10240Mi", None))),
        "TTFF Ready"
    );
}

fn seconds_ago(seconds: i64) -> Option<Time> {
    Some(Time(Timestamp::from_second(NOW - seconds).unwrap()))
}

/// The status of a MessageQueue whose certificate cert-manager issues.
fn with_issuance(issuance: &Issuance) -> MessageQueueStatus {
    let is_issued = issuance.is_issued;
    let tls = PlannedTls::Secret {
        name: "hello-cert-manager".into(),
        trust_bundle: None,
        issuance: Some(issuance.clone()),
    };
    compute(&StatusInput {
        stateful_set: is_issued.then(|| set(1, 1, 1)).as_ref(),
        tls: is_issued.then_some(&tls),
        issuance: Some(issuance),
        is_provisioned: is_issued,
        ..StatusInput::of(&queue(1))
    })
}

#[test]
fn cert_manager_has_a_minute_to_issue_a_certificate() {
    for (is_issued, seconds, expected) in [
        (false, 59, "FFTF CertificatePending"),
        (false, 60, "FFFT CertificatePending"),
        (true, 59, "TTFF Ready"),
        (true, 60, "TTFT Ready"),
    ] {
        let not_ready = Some(NotReady {
            message: "no issuer".into(),
            since: seconds_ago(seconds),
        });
        let status = with_issuance(&Issuance {
            is_issued,
            not_after: None,
            renewal_time: None,
            not_ready,
        });
        assert_eq!(summary(&status), expected, "{is_issued} {seconds}");
        let encryption = find(&status, TLS_READY).unwrap();
        assert_eq!(encryption.status, "False");
        assert!(
            encryption.message.contains("no issuer"),
            "{}",
            encryption.message
        );
    }
}

#[test]
fn a_missed_renewal_is_reported_before_the_certificate_expires() {
    for (late, expected) in [(99, "TTFF Ready"), (100, "TTFT Ready"), (500, "TTFT Ready")] {
        let renewal_time = seconds_ago(late);
        let not_after = seconds_ago(late - 400);
        let status = with_issuance(&Issuance {
            is_issued: true,
            not_after,
            renewal_time,
            not_ready: None,
        });
        assert_eq!(summary(&status), expected, "{late}");
        let reason = &find(&status, TLS_READY).unwrap().reason;
        assert_eq!(
            reason,
            if late < 100 {
                "CertManager"
            } else {
                "RenewalOverdue"
            }
        );
    }
}

#[test]
fn the_transition_time_changes_only_with_the_status() {
    let mut queue = queue(1);
    let mut before = compute_with(&queue, Some(&set(1, 0, 1)), &[], None);
    for condition in &mut before.conditions {
        condition.last_transition_time = Time(Timestamp::from_second(1).unwrap());
    }
    queue.status = Some(before);
    let after = compute_with(&queue, Some(&set(1, 1, 1)), &[], None);
    let since = |type_: &str| {
        find(&after, type_)
            .unwrap()
            .last_transition_time
            .0
            .as_second()
    };
    assert_eq!([READY, AVAILABLE, PROGRESSING].map(since), [NOW; 3]);
    assert_eq!(since(DEGRADED), 1);
}

#[test]
fn results_of_earlier_declarations_are_unknown_for_new_ones() {
    let mut queue = queue(1);
    queue.spec.topology.queues =
        vec![serde_json::from_value(serde_json::json!({"name": "q"})).unwrap()];
    let set = set(1, 1, 1);
    let status_of = |queue: &MessageQueue, declarations: Option<&DeclarationStatus>| {
        compute(&StatusInput {
            stateful_set: Some(&set),
            declarations,
            ..StatusInput::of(queue)
        })
    };
    queue.status = Some(status_of(&queue, Some(&DeclarationStatus::default())));
    let of = |status: &MessageQueueStatus| find(status, TOPOLOGY_READY).unwrap().clone();
    assert_eq!(of(queue.status.as_ref().unwrap()).status, "True");
    assert_eq!(
        of(&status_of(&queue, None)).status,
        "True",
        "an operator that has just started"
    );
    queue.metadata.generation = Some(8);
    let unknown = status_of(&queue, None);
    assert_eq!(
        (
            of(&unknown).status.as_str(),
            find(&unknown, DEGRADED).unwrap().status.as_str()
        ),
        ("Unknown", "False")
    );
}

#[test]
fn an_unchanged_state_gives_the_same_status() {
    let mut queue = queue(1);
    queue.status = Some(compute_with(&queue, Some(&set(1, 1, 1)), &[], None));
    let later = Timestamp::from_second(NOW + 60).unwrap();
    let set = set(1, 1, 1);
    let again = compute(&StatusInput {
        stateful_set: Some(&set),
        now: later,
        ..StatusInput::of(&queue)
    });
    assert_eq!(queue.status, Some(again));
}

#[test]
fn a_paused_message_queue_keeps_the_status_of_its_last_applied_specification() {
    let mut queue = queue(1);
    let complete = StatefulSet {
        spec: Some(StatefulSetSpec {
            replicas: Some(1),
            ..Default::default()
        }),
        ..set(1, 1, 1)
    };
    queue.status = Some(compute_with(&queue, Some(&complete), &[], None));
    queue.metadata.generation = Some(8);
    queue.spec.replicas = 0;
    let status_of = |queue: &MessageQueue| {
        compute(&StatusInput {
            stateful_set: Some(&complete),
            tls: None,
            ..StatusInput::of(queue)
        })
    };
    for (annotation, is_paused) in [("true", true), ("false", false)] {
        queue.metadata.annotations =
            Some([(PAUSED_ANNOTATION.to_owned(), annotation.to_owned())].into());
        let status = status_of(&queue);
        assert_eq!(find(&status, PAUSED).is_some(), is_paused, "{annotation}");
        assert_eq!(
            status.observed_generation,
            Some(if is_paused { 7 } else { 8 })
        );
        assert_eq!(
            summary(&status),
            if is_paused {
                "TTFF Ready"
            } else {
                "FTTF Stopping"
            }
        );
        assert_eq!(
            status.address.as_deref(),
            Some("hello.default.svc:5672"),
            "unknown values stay"
        );
    }
}

#[test]
fn a_problem_of_a_broker_degrades_the_message_queue() {
    let queue = queue(3);
    let set = set(3, 3, 3);
    let problem = |node: &str, message: &str| BrokerProblem {
        node: node.to_owned(),
        kind: "volume_full".to_owned(),
        message: message.to_owned(),
        since: 0,
        lacks_messages: true,
    };
    let status = compute(&StatusInput {
        stateful_set: Some(&set),
        broker_problems: vec![
            problem("warren@hello-1", "the volume is full"),
            problem("warren@hello-2", "x".repeat(1 << 20).as_str()),
        ],
        ..StatusInput::of(&queue)
    });
    let degraded = find(&status, DEGRADED).unwrap();
    assert_eq!(
        (degraded.status.as_str(), degraded.reason.as_str()),
        ("True", "BrokerUnhealthy")
    );
    assert!(
        degraded
            .message
            .starts_with("hello-1: the volume is full; hello-2: x")
    );
    assert!(
        degraded.message.len() < 32 << 10,
        "Kubernetes would reject it"
    );
}

#[test]
fn a_loss_of_a_migration_hides_no_other_problem() {
    let queue = queue(3);
    let set = set(3, 3, 3);
    let loss = BrokerProblem {
        node: "warren@hello-0".to_owned(),
        kind: "migration_loss".to_owned(),
        message: "messages are lost".to_owned(),
        since: 0,
        lacks_messages: false,
    };
    let omission = Problem {
        reason: Reason::InvalidSpec,
        message: "a setting is left out".to_owned(),
    };
    let status = compute(&StatusInput {
        stateful_set: Some(&set),
        broker_problems: vec![loss],
        omission: Some(omission),
        ..StatusInput::of(&queue)
    });
    let message = &find(&status, DEGRADED).unwrap().message;
    assert!(message.starts_with("a setting is left out"), "{message}");
    assert!(message.contains("hello-0: messages are lost"), "{message}");
}

#[test]
fn a_new_broker_that_copies_the_messages_is_progress() {
    let queue = queue(3);
    let set = set(3, 2, 3);
    let learner = BrokerMember {
        node: "7".to_owned(),
        ordinal: Some(2),
        role: Role::Learner,
        answers: true,
        problems: Vec::new(),
    };
    let status = compute(&StatusInput {
        stateful_set: Some(&set),
        members: Some(&[learner]),
        ..StatusInput::of(&queue)
    });
    assert_eq!(summary(&status), "FTTF Replicating");
}

#[test]
fn a_broker_without_a_leader_degrades_the_message_queue() {
    let queue = queue(3);
    let set = set(3, 2, 3);
    let running = ContainerStatus::default();
    let reason = |seconds, answers| {
        let member = BrokerMember {
            node: "7".to_owned(),
            ordinal: Some(0),
            role: Role::Follower,
            answers,
            problems: Vec::new(),
        };
        let status = compute(&StatusInput {
            stateful_set: Some(&set),
            pods: &[pod(vec![false_for(seconds, "Ready")], running.clone())],
            members: Some(&[member]),
            ..StatusInput::of(&queue)
        });
        find(&status, DEGRADED).unwrap().reason.clone()
    };
    assert_eq!(reason(60, false), "BrokerDisconnected");
    assert_eq!(reason(59, false), "AsExpected", "it may still start");
    assert_eq!(reason(60, true), "AsExpected", "it copies the messages");
}
