//! Computes a MessageQueue's status at the end of a reconcile, without I/O. The entry point is `compute`.
//!
//! Conditions follow `metav1.Condition`: `lastTransitionTime` changes only with `status`. Messages avoid running clocks and
//! counters, so a steady state causes no writes.

mod alarms;
mod backup;
mod consumers;
mod declarations;
mod leader;
mod members;
pub(crate) mod pods;
mod progress;
mod reason;
mod tls;
mod volume;

use std::collections::BTreeSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::jiff::Timestamp;

use crate::declarations::backup::BackupReport;
use crate::declarations::tasks::DeclarationStatus;
use crate::message_queue::replication::leaderless::Leaderless;
use crate::message_queue::replication::members::BrokerMember;
use crate::message_queue::resources::config_map::CaConfigMap;
use crate::message_queue::resources::owned::OwnedResource;
use crate::message_queue::resources::secret::DefaultUserSecret;
use crate::message_queue::tls::cert_manager::Issuance;
use crate::message_queue::upgrade::RESTART_ANNOTATION;
use crate::message_queue::validate::PlannedTls;
use crate::message_queue::volumes::expansion::{VolumeExpansion, is_bound, requested_size};
use progress::Progress;
pub(crate) use reason::Reason;
use warren_client::Alarm;
use warren_contract::problems::Problem as BrokerProblem;
use warren_crds::names::MessageQueueKey;
use warren_crds::{
    Binding, CertificateAuthority, ConsumerStatus, ConsumerTotals, MessageQueue,
    MessageQueueStatus, ObjectProblem, PAUSED_ANNOTATION,
};

/// Condition type: the broker matches the spec, and clients can connect. It is also true
/// for a broker that the spec stops.
pub const READY: &str = "Ready";
/// Condition type: at least one broker pod is ready.
pub(crate) const AVAILABLE: &str = "Available";
/// Condition type: the operator or the cluster works on a change.
pub(crate) const PROGRESSING: &str = "Progressing";
/// Condition type: there is a problem that a user must solve.
pub const DEGRADED: &str = "Degraded";

/// Condition type: the broker has the users of `spec.auth`, with their permissions.
pub const USERS_READY: &str = "UsersReady";
/// Condition type: the broker has the objects of `spec.topology`.
pub(crate) const TOPOLOGY_READY: &str = "TopologyReady";

/// Condition type: the broker reports the load of all consumers, and their targets can be scaled.
/// Absent without consumers.
pub(crate) const CONSUMERS_READY: &str = "ConsumersReady";

/// Condition type: the broker uploads new messages. Absent without a backup.
pub(crate) const BACKUP_READY: &str = "BackupReady";

/// Condition type: the broker was bootstrapped from a backup. Absent unless it restores one.
pub(crate) const RESTORED: &str = "Restored";

/// Condition type: connections are encrypted.
pub const TLS_READY: &str = "TLSReady";

/// Condition type: an alarm of the broker blocks publishers. Absent otherwise.
pub(crate) const PUBLISHERS_BLOCKED: &str = "PublishersBlocked";

/// Condition type: the operator cannot apply the spec until a user changes the cluster.
/// Absent otherwise. Tools that use kstatus, such as Flux, then report a failure.
pub const STALLED: &str = "Stalled";

/// Condition type: the user has paused the operator for this MessageQueue. Absent otherwise.
pub const PAUSED: &str = "Paused";

/// Condition type: the broker pods come from another release of the operator. Absent otherwise.
pub const UPGRADE_PENDING: &str = "UpgradePending";

/// Reason for a difference between a MessageQueue and its spec.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Reason in conditions and Events.
    pub(crate) reason: Reason,
    /// Message for users.
    pub(crate) message: String,
}

impl Problem {
    /// Appends the messages of unrelated problems, keeping this problem's reason.
    fn with_further(mut self, problems: impl IntoIterator<Item = Self>) -> Self {
        for further in problems {
            self.message = format!("{}. Also: {}", self.message, further.message);
        }
        self
    }
}

/// State from which a status is computed.
pub(crate) struct StatusInput<'a> {
    /// The MessageQueue, with its previous status.
    pub(crate) queue: &'a MessageQueue,
    /// Number of broker pods that the MessageQueue needs now.
    pub(crate) replicas: i32,
    /// Members that the brokers report, or `None` for a single broker.
    pub(crate) members: Option<&'a [BrokerMember]>,
    /// The report of a broker that has found no leader.
    pub(crate) leaderless: Option<&'a Leaderless>,
    /// StatefulSet of the brokers, if it exists.
    pub(crate) stateful_set: Option<&'a StatefulSet>,
    /// All broker pods, if there are several or if one is not ready.
    pub(crate) pods: &'a [Pod],
    /// Reason why Kubernetes does not create a broker pod.
    pub(crate) pod_refusal: Option<&'a str>,
    /// Active alarms of the broker.
    pub(crate) alarms: BTreeSet<Alarm>,
    /// Problems that the brokers report.
    pub(crate) broker_problems: Vec<BrokerProblem>,
    /// Why the operator can't clean up after a deleted Migration.
    pub(crate) deleted_migration: Option<String>,
    /// State of the backup or restore, if it is known.
    pub(crate) backup: Option<BackupReport>,
    /// Volume claim of the first broker, and the result of its expansion.
    pub(crate) expansion: &'a VolumeExpansion,
    /// Release that made the broker pods, if it is not this one.
    pub(crate) kept_release: Option<&'a str>,
    /// Reason why the spec is not applied.
    pub(crate) problem: Option<Problem>,
    /// Reason why an optional object is not applied.
    pub(crate) omission: Option<Problem>,
    /// Expiry of the broker certificate if its renewal is overdue, as Unix time.
    pub(crate) overdue: Option<i64>,
    /// Encryption of connections, if it is known.
    pub(crate) tls: Option<&'a PlannedTls>,
    /// State of the certificate, if cert-manager issues it.
    pub(crate) issuance: Option<&'a Issuance>,
    /// Differences between the broker and the declarations, if they are known.
    pub(crate) declarations: Option<&'a DeclarationStatus>,
    /// Whether the broker has the TokenReview access it needs, or why not. `None` if unknown.
    pub(crate) token_reviews: Option<Result<(), String>>,
    /// Token issuers whose keys the broker cannot read.
    pub(crate) issuers: Vec<ObjectProblem>,
    /// State of the consumers, if it is known.
    pub(crate) consumers: Vec<ConsumerStatus>,
    /// Namespaces whose virtual host belongs to somebody else.
    pub(crate) locked_out: BTreeSet<String>,
    /// True if the Services and the default user's Secret exist.
    pub(crate) is_provisioned: bool,
    /// Transition time of conditions that change.
    pub(crate) now: Timestamp,
}

impl StatusInput<'_> {
    /// Makes a condition. It keeps its transition time if its status has not changed.
    fn condition(&self, type_: &str, is_true: bool, reason: Reason, message: &str) -> Condition {
        let status = if is_true { "True" } else { "False" };
        let unchanged = self
            .previous_condition(type_)
            .filter(|previous| previous.status == status);
        Condition {
            type_: type_.into(),
            status: status.into(),
            reason: reason.to_string(),
            message: message.into(),
            observed_generation: described_generation(self.queue),
            last_transition_time: unchanged.map_or(Time(self.now), |previous| {
                previous.last_transition_time.clone()
            }),
        }
    }

    fn previous_condition(&self, type_: &str) -> Option<&Condition> {
        find(self.queue.status.as_ref()?, type_)
    }
}

/// Computes the status of a MessageQueue.
pub(crate) fn compute(input: &StatusInput<'_>) -> MessageQueueStatus {
    let queue = MessageQueueKey::of(input.queue);
    let set = input.stateful_set.and_then(|set| set.status.as_ref());
    let ready_replicas = set.and_then(|set| set.ready_replicas).unwrap_or(0);
    let claim = input.expansion.claim.as_ref();
    MessageQueueStatus {
        observed_generation: described_generation(input.queue),
        replicas: set.map_or(0, |set| set.replicas),
        ready_replicas,
        joined_replicas: members::joined_replicas(input, ready_replicas),
        members: members::members(input),
        address: address(input, &queue),
        volume_size: claim
            .filter(|claim| is_bound(claim))
            .and_then(|claim| Some(requested_size(claim)?.0.clone())),
        binding: input.is_provisioned.then(|| Binding {
            name: DefaultUserSecret::name(&queue),
        }),
        certificate_authority: certificate_authority(input, &queue),
        consumers: input.consumers.clone(),
        consumer_totals: ConsumerTotals::new(&input.queue.spec.consumers, &input.consumers),
        topology: declarations::topology_problems(input),
        backup: backup::status(input),
        restore: backup::restore_status(input),
        conditions: conditions(input, ready_replicas),
    }
}

/// The status of a MessageQueue whose objects cannot be read because of `problem`. Only the
/// Degraded condition changes.
pub(crate) fn unreadable(
    queue: &MessageQueue,
    problem: &Problem,
    now: Timestamp,
) -> MessageQueueStatus {
    let status = queue.status.clone().unwrap_or_default();
    with_degradation(queue, status, problem, now)
}

/// Replaces the Degraded condition of `status`.
fn with_degradation(
    queue: &MessageQueue,
    mut status: MessageQueueStatus,
    problem: &Problem,
    now: Timestamp,
) -> MessageQueueStatus {
    let previous = queue
        .status
        .as_ref()
        .and_then(|status| find(status, DEGRADED))
        .filter(|degraded| degraded.status == "True");
    let degraded = Condition {
        type_: DEGRADED.into(),
        status: "True".into(),
        reason: problem.reason.to_string(),
        message: problem.message.clone(),
        observed_generation: status.observed_generation,
        last_transition_time: previous
            .map_or(Time(now), |previous| previous.last_transition_time.clone()),
    };
    status
        .conditions
        .retain(|condition| condition.type_ != DEGRADED);
    status.conditions.push(degraded);
    status
}

/// Marks `status` as Degraded because the installed CRD is outdated and lacks `fields`. An existing degradation takes priority.
pub(crate) fn outdated_definition(
    queue: &MessageQueue,
    status: &MessageQueueStatus,
    fields: &[String],
    now: Timestamp,
) -> MessageQueueStatus {
    let is_degraded = find(status, DEGRADED).is_some_and(|degraded| degraded.status == "True");
    if is_degraded {
        return status.clone();
    }
    let problem = Problem {
        reason: Reason::CRDOutdated,
        message: format!(
            "the installed CustomResourceDefinition is older than the operator and lacks {}. Run `kubectl apply --server-side \
             --force-conflicts -f crds/` with the files from the operator's release",
            fields.join(", ")
        ),
    };
    with_degradation(queue, status.clone(), &problem, now)
}

/// Returns whether the operator or the cluster works on a change.
pub(crate) fn is_progressing(status: &MessageQueueStatus) -> bool {
    find(status, PROGRESSING).is_some_and(|condition| condition.status == "True")
}

/// The condition of this type.
pub fn find<'a>(status: &'a MessageQueueStatus, type_: &str) -> Option<&'a Condition> {
    status
        .conditions
        .iter()
        .find(|condition| condition.type_ == type_)
}

/// Address for clients. It keeps its value while TLS settings are unknown.
fn address(input: &StatusInput<'_>, queue: &MessageQueueKey) -> Option<String> {
    match input.tls {
        Some(tls) => input
            .is_provisioned
            .then(|| format!("{}:{}", queue.client_host(), tls.amqp_port())),
        None => input.queue.status.as_ref()?.address.clone(),
    }
}

/// ConfigMap with the CA certificates for clients. It keeps its value while TLS settings are
/// unknown.
fn certificate_authority(
    input: &StatusInput<'_>,
    queue: &MessageQueueKey,
) -> Option<CertificateAuthority> {
    let Some(tls) = input.tls else {
        return input.queue.status.as_ref()?.certificate_authority.clone();
    };
    (input.is_provisioned && tls.trust_bundle().is_some()).then(|| CertificateAuthority {
        name: CaConfigMap::name(queue),
    })
}

/// Generation that the status describes. A paused MessageQueue keeps the one that was applied last.
fn described_generation(queue: &MessageQueue) -> Option<i64> {
    if queue.is_paused() {
        queue.status.as_ref()?.observed_generation
    } else {
        queue.metadata.generation
    }
}

fn conditions(input: &StatusInput<'_>, ready_replicas: i32) -> Vec<Condition> {
    let progress = Progress::new(input);
    let declarations = declarations::conditions(input);
    let mut conditions = vec![
        progress.ready(input),
        available(input, ready_replicas),
        progress.progressing(input),
        degraded(input, &progress, &declarations, ready_replicas),
        tls::condition(input),
    ];
    conditions.extend(alarms::condition(input));
    conditions.extend(stalled(input));
    conditions.extend(declarations);
    conditions.extend(consumers::condition(input));
    conditions.extend(backup::conditions(input));
    conditions.extend(upgrade_pending(input));
    conditions.extend(paused(input));
    conditions
}

fn available(input: &StatusInput<'_>, ready_replicas: i32) -> Condition {
    if ready_replicas == 0 {
        input.condition(
            AVAILABLE,
            false,
            Reason::NoBrokerReady,
            "no broker pod is ready",
        )
    } else {
        let message = "at least one broker pod is ready";
        input.condition(AVAILABLE, true, Reason::BrokerReady, message)
    }
}

/// Reports the most severe problem. The first three checks cover clients being unable to connect; the fourth, unable to publish.
fn degraded(
    input: &StatusInput<'_>,
    progress: &Progress,
    declarations: &[Condition],
    ready_replicas: i32,
) -> Condition {
    // Migration losses can stay reported for days, so keep them from masking other broker problems.
    let (losses, broker_problems): (Vec<_>, Vec<_>) = input
        .broker_problems
        .iter()
        .partition(|it| it.kind == "migration_loss");
    let problem = tls::overdue(input)
        .or_else(|| leader::overdue(input, progress.blocker.as_ref()))
        .or_else(|| progress.blocker.clone())
        .or_else(|| alarms::problem(input))
        .or_else(|| broker_problem(&broker_problems))
        .or_else(|| members::disconnected(input))
        .or_else(|| volume::problem(input.queue, input.expansion))
        .or_else(|| tls::problem(input))
        .or_else(|| input.omission.clone())
        .or_else(|| declarations::problem(declarations));
    let migration = match input.deleted_migration.clone() {
        Some(message) => Some(Problem {
            reason: Reason::MigrationDeleted,
            message,
        }),
        None => broker_problem(&losses),
    };
    // Migration and lockout problems are independent of the main one, so report them alongside it.
    let mut problems = [problem, migration, locked_out(input)]
        .into_iter()
        .flatten();
    if let Some(problem) = problems.next().or_else(|| consumers::problem(input)) {
        let problem = problem.with_further(problems);
        return input.condition(DEGRADED, true, problem.reason, &problem.message);
    }
    match leader::awaited(input, ready_replicas) {
        Some(message) => input.condition(DEGRADED, false, Reason::AwaitingLeader, &message),
        None => input.condition(
            DEGRADED,
            false,
            Reason::AsExpected,
            "there are no known problems",
        ),
    }
}

/// Limit for the problems of brokers in a condition, in bytes. Kubernetes rejects messages above 32 KiB.
const BROKER_PROBLEMS_LENGTH_MAX: usize = 16 << 10;

/// Joins the health issues that the brokers report, each with its fix.
fn broker_problem(problems: &[&BrokerProblem]) -> Option<Problem> {
    let mut messages = Vec::new();
    for BrokerProblem { node, message, .. } in problems {
        let pod = node.strip_prefix("warren@").unwrap_or(node);
        messages.push(format!("{pod}: {message}"));
    }
    let mut message = messages.join("; ");
    message.truncate(message.floor_char_boundary(BROKER_PROBLEMS_LENGTH_MAX));
    (!message.is_empty()).then_some(Problem {
        reason: Reason::BrokerUnhealthy,
        message,
    })
}

/// Reports tenants that are locked out of their virtual host until an administrator steps in.
fn locked_out(input: &StatusInput<'_>) -> Option<Problem> {
    const NAMES_MAX: usize = 20;
    if input.locked_out.is_empty() {
        return None;
    }
    let names: Vec<&str> = input
        .locked_out
        .iter()
        .take(NAMES_MAX)
        .map(String::as_str)
        .collect();
    Some(Problem {
        reason: Reason::NamespacesLockedOut,
        message: format!(
            "{} of the allowed namespaces cannot use the broker because their virtual host has another owner: {}. See the conditions \
             on their Queues and QueueAccesses for how to fix this",
            input.locked_out.len(),
            names.join(", ")
        ),
    })
}

fn stalled(input: &StatusInput<'_>) -> Option<Condition> {
    let problem = input.problem.as_ref()?;
    Some(input.condition(STALLED, true, problem.reason, &problem.message))
}

fn upgrade_pending(input: &StatusInput<'_>) -> Option<Condition> {
    let release = input.kept_release?;
    let message = format!(
        "the broker pods were configured by operator {release}. They will be upgraded with the next change that restarts the broker. \
         To upgrade now, change the annotation {RESTART_ANNOTATION} or set spec.upgradePolicy to Automatic"
    );
    Some(input.condition(
        UPGRADE_PENDING,
        true,
        Reason::OperatorVersionChanged,
        &message,
    ))
}

fn paused(input: &StatusInput<'_>) -> Option<Condition> {
    let message = format!(
        "the annotation {PAUSED_ANNOTATION} is \"true\": the operator makes no changes until the annotation is removed"
    );
    input
        .queue
        .is_paused()
        .then(|| input.condition(PAUSED, true, Reason::ReconciliationPaused, &message))
}

#[cfg(test)]
mod tests;
