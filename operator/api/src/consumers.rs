//! Autoscaling for consumer workloads (`spec.consumers`).

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::HashSet;
use std::fmt;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A consumer workload to autoscale based on queue load.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.queue) != has(self.queues)").message(
    "consumers: set either queue or queues"
), validation = Rule::new("has(self.target) || !has(self.protectBusyPods) || !self.protectBusyPods").message(
    "consumers: protectBusyPods needs a target"
), validation = Rule::new("has(self.target) || !has(self.paused) || !self.paused").message(
    "consumers: paused needs a target"
), validation = Rule::new("!has(self.target) || self.target.kind != 'CronJob' || !has(self.queues)").message(
    "consumers: a Job takes its message from one queue, so set queue instead of queues"
), validation = goal_rule(), validation = job_rule())]
pub struct Consumer {
    /// Name for this entry, unique within the MessageQueue.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Virtual host that contains the queues. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 255))]
    pub vhost: String,

    /// Queue to scale on. Mutually exclusive with `queues`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub queue: Option<String>,

    /// Queue names or patterns to scale on, with `*` as a wildcard. A pattern matches up to 256
    /// queues and skips exclusive queues, auto-delete queues and streams. Mutually exclusive with
    /// `queue`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 32), inner(length(min = 1, max = 255)))]
    pub queues: Vec<String>,

    /// Workload to scale, in the same namespace. It must have a scale subresource, or be a suspended
    /// CronJob, from which the operator starts one Job per message. If entries share a scaled
    /// target, their demand is summed. Omit it to only report the desired replica count in the
    /// status and as a metric.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,

    /// Replica bounds and scaling goal.
    #[serde(flatten)]
    pub scaling: Scaling,
}

/// Requires a scaling goal, except for Jobs.
pub(crate) fn goal_rule() -> kube::core::Rule {
    kube::core::Rule::new("has(self.target) && self.target.kind == 'CronJob' || has(self.depthPerReplica) != has(self.drainWithin)")
        .message("consumers: set either depthPerReplica or drainWithin")
}

/// Refuses the settings that have no effect on Jobs.
pub(crate) fn job_rule() -> kube::core::Rule {
    kube::core::Rule::new(
        "!has(self.target) || self.target.kind != 'CronJob' || \
         !has(self.depthPerReplica) && !has(self.drainWithin) && !has(self.cooldown) && \
         (!has(self.minReplicas) || self.minReplicas == 0) && (!has(self.protectBusyPods) || !self.protectBusyPods)",
    )
    .message(
        "consumers: a CronJob target starts one Job per message, so remove depthPerReplica, drainWithin, minReplicas, cooldown and protectBusyPods",
    )
}

/// Replica bounds and scaling goal.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.minReplicas) || self.minReplicas <= self.maxReplicas").message(
        "consumers: minReplicas must not be greater than maxReplicas"
    )
)]
pub struct Scaling {
    /// Minimum number of pods. 0 scales to zero while the queue is empty. Default: 0.
    #[serde(default)]
    #[schemars(range(min = 0, max = 10_000))]
    pub min_replicas: i32,

    /// Maximum number of pods, or of unfinished Jobs if the target is a CronJob.
    #[schemars(range(min = 1, max = 10_000))]
    pub max_replicas: i32,

    /// Target queue depth per pod, including unacknowledged messages. Mutually exclusive with
    /// `drainWithin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000_000))]
    pub depth_per_replica: Option<i64>,

    /// Target time to drain the backlog, such as 30s. The operator sizes the workload from the
    /// measured arrival rate and per-pod throughput. Mutually exclusive with `depthPerReplica`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1s') && duration(self) <= duration('24h')").message(
        "consumers: drainWithin must be a time from 1s to 24h, for example 30s"
    ))]
    pub drain_within: Option<String>,

    /// How long the queue must be idle before the last pods are removed. Default: 60s.
    #[serde(default = "default_cooldown")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) <= duration('24h')").message(
        "consumers: cooldown must be a time of at most 24h, for example 60s"
    ))]
    pub cooldown: String,

    /// Keeps Karpenter and the Cluster Autoscaler from evicting pods with unacknowledged messages,
    /// by setting `karpenter.sh/do-not-disrupt` and
    /// `cluster-autoscaler.kubernetes.io/safe-to-evict` on them. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protect_busy_pods: bool,

    /// Stops the workers, for example during maintenance. They get no new messages, and the target
    /// scales to zero as running jobs finish, even below `minReplicas`. The queue keeps accepting
    /// messages. Entries that share a target pause together. With a CronJob target, no more Jobs
    /// start, but existing ones still take their message. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// Reference to a workload with a scale subresource, or to a CronJob that serves as a Job template.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("self.kind != 'CronJob' || !has(self.apiVersion) || self.apiVersion == 'batch/v1'").message(
    "consumers: the apiVersion of a CronJob must be batch/v1"
))]
pub struct Target {
    /// API version of the workload. Default: apps/v1, or batch/v1 for a CronJob.
    #[serde(default = "default_api_version")]
    #[schemars(length(min = 1, max = 317))]
    #[x_kube(validation = Rule::new("self.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?v[0-9][a-z0-9]*$')").message(
        "consumers: target.apiVersion must be a version, or a group and a version, for example apps/v1"
    ))]
    pub api_version: String,

    /// Kind of workload, such as Deployment, StatefulSet or CronJob.
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z][A-Za-z0-9]*$')").message(
        "consumers: target.kind must be the name of a kind, for example Deployment"
    ))]
    pub kind: String,

    /// Name of the workload.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "consumers: target.name must be the name of an object: lower-case letters, digits, - and ."
    ))]
    pub name: String,
}

impl Target {
    /// Returns whether the operator starts one Job per message from the target, instead of scaling it.
    pub fn is_job_template(&self) -> bool {
        self.kind == "CronJob"
    }

    /// Applies the default API version of a CronJob, so that two references to it are equal.
    #[must_use]
    pub fn normalized(mut self) -> Self {
        if self.is_job_template() {
            self.api_version = "batch/v1".into();
        }
        self
    }

    /// Returns whether the target is safe to use in a URL path. This duplicates the schema check on
    /// purpose: a tenant who bypassed it could scale workloads in other namespaces.
    pub fn is_valid(&self) -> bool {
        let (group, version) = self
            .api_version
            .split_once('/')
            .unwrap_or(("v", &self.api_version));
        consists_of(group, "-.")
            && consists_of(version, "")
            && consists_of(&self.kind, "")
            && consists_of(&self.name, "-.")
    }
}

/// Returns whether `text` is a safe URL path segment made of letters, digits and `others`.
fn consists_of(text: &str, others: &str) -> bool {
    !text.is_empty()
        && !text.contains("..")
        && text
            .chars()
            .all(|letter| letter.is_ascii_alphanumeric() || others.contains(letter))
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.name)
    }
}

/// Autoscaling status of one consumer.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ConsumerStatus {
    /// Name of the entry in `spec.consumers`.
    pub name: String,

    /// Replica count currently set on the target, or the number of unfinished Jobs. Without a target,
    /// the desired count.
    pub current_replicas: i32,

    /// Replica count the autoscaler wants.
    pub desired_replicas: i32,

    /// Why this replica count was chosen: Idle, Paused, Depth, Backlog, Load, Unacked, Measuring,
    /// MinReplicas, MaxReplicas, DownstreamSaturated, SingleActiveConsumer, OrderingKeys,
    /// QueueLimits, Gathering, Stabilizing, Draining, RollingOut, CoolingDown or JobPerMessage.
    /// These reasons indicate a problem and come with a message: StatisticsMissing, QueueMissing, TooManyQueues,
    /// StreamQueue, TargetMissing, TargetTaken, TargetContested, RolloutFailed, ConsumersMissing,
    /// ScaleRefused, JobsForbidden, TemplateInvalid or JobsFailing.
    pub reason: String,

    /// What is wrong and how to fix it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,

    /// Issues that put jobs at risk but don't block scaling.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ConsumerWarning>,

    /// Messages waiting for a consumer. Updated at least once a minute while the queue isn't empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages_ready: Option<i64>,

    /// Messages delivered but not yet acknowledged, sampled with `messagesReady`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages_unacked: Option<i64>,

    /// Age in seconds of the oldest ready or unacknowledged message. Unset if the queue is empty.
    /// Resets to 0 after a broker restart or failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_message_age_seconds: Option<i64>,

    /// Messages arriving per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrivals_per_second: Option<String>,

    /// Messages completed per second across all consumers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completions_per_second: Option<String>,

    /// Measured throughput of one pod, in messages per second. The operator resumes from this value
    /// after a restart. Unset for entries with multiple queues or a pattern.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completions_per_second_per_pod: Option<String>,
}

/// Totals over all `consumers` entries, as `kubectl get` shows them.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerTotals {
    /// Ready and unacknowledged messages in the consumed queues. Unset while broker statistics are
    /// unavailable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,

    /// Total replicas set on the targets.
    pub workers: i32,
}

impl ConsumerTotals {
    /// Adds up `statuses`, counting a target once even if several `consumers` share it. Returns `None` without statuses.
    pub fn new(consumers: &[Consumer], statuses: &[ConsumerStatus]) -> Option<Self> {
        if statuses.is_empty() {
            return None;
        }
        let mut totals = Self::default();
        let mut targets = HashSet::new();
        for status in statuses {
            if let (Some(ready), Some(unacked)) = (status.messages_ready, status.messages_unacked) {
                let messages = totals.messages.unwrap_or(0);
                totals.messages = Some(messages.saturating_add(ready).saturating_add(unacked));
            }
            let consumer = consumers.iter().find(|it| it.name == status.name);
            if let Some(target) = consumer.and_then(|it| it.target.as_ref())
                && targets.insert(target)
            {
                totals.workers = totals.workers.saturating_add(status.current_replicas);
            }
        }
        Some(totals)
    }
}

/// An issue that puts a consumer's running jobs at risk.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ConsumerWarning {
    /// Type of warning: EarlyAcknowledgements, GracePeriodTooShort, ConsumerTimedOut,
    /// PrefetchHidesBacklog, PodsNotConsuming, DrainFailed or ProtectionFailed.
    pub reason: String,

    /// What is at risk and how to fix it.
    pub message: String,
}

fn default_vhost() -> String {
    "/".into()
}

fn default_cooldown() -> String {
    "60s".into()
}

fn default_api_version() -> String {
    "apps/v1".into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_count_a_shared_target_once() {
        let entry = |name: &str, target: &str| {
            let target = serde_json::json!({"kind": "Deployment", "name": target});
            let entry = serde_json::json!({"name": name, "maxReplicas": 9, "target": target});
            let status = ConsumerStatus {
                name: name.into(),
                current_replicas: 3,
                messages_ready: Some(10),
                messages_unacked: Some(1),
                ..ConsumerStatus::default()
            };
            (serde_json::from_value::<Consumer>(entry).unwrap(), status)
        };
        let entries = [entry("a", "web"), entry("b", "web"), entry("c", "mail")];
        let (consumers, statuses): (Vec<_>, Vec<_>) = entries.into_iter().unzip();
        let totals = ConsumerTotals::new(&consumers, &statuses).unwrap();
        assert_eq!((totals.messages, totals.workers), (Some(33), 6));
    }

    #[test]
    fn a_target_is_an_object_of_its_own_namespace() {
        let other_namespace = "apps/v1/namespaces/other/deployments/web/scale?x=";
        for (api_version, kind, name, is_valid) in [
            ("apps/v1", "Deployment", "web", true),
            ("v1", "ReplicationController", "web.2", true),
            ("argoproj.io/v1alpha1", "Rollout", "web", true),
            (other_namespace, "Deployment", "web", false),
            (
                "apps/v1",
                "Deployment",
                "../../other/deployments/web",
                false,
            ),
            ("apps/v1", "Deployment", "..", false),
            ("apps/v1", "Deployment/..", "web", false),
            ("apps/v1", "Deployment", "web?x=", false),
            ("..", "Deployment", "", false),
        ] {
            let target = Target {
                api_version: api_version.into(),
                kind: kind.into(),
                name: name.into(),
            };
            assert_eq!(target.is_valid(), is_valid, "{target:?}");
        }
    }
}
