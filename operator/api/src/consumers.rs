//! `spec.consumers`: workloads that consume queues, scaled by their load.

#![expect(
    unreachable_pub,
    reason = "the derive KubeSchema copies each struct into a function, where pub has no effect"
)]

use std::collections::HashSet;
use std::fmt;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A workload that consumes queues, scaled by their load.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new("has(self.queue) != has(self.queues)").message(
    "consumers: set either queue or queues"
), validation = Rule::new("has(self.target) || !has(self.protectBusyPods) || !self.protectBusyPods").message(
    "consumers: protectBusyPods needs a target"
))]
pub struct Consumer {
    /// Name of the entry. It must be unique in the MessageQueue.
    #[schemars(length(min = 1, max = 63))]
    pub name: String,

    /// Virtual host of the queues. Default: /
    #[serde(default = "default_vhost")]
    #[schemars(length(min = 1, max = 255))]
    pub vhost: String,

    /// Name of the queue. Cannot be combined with `queues`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 255))]
    pub queue: Option<String>,

    /// Names or patterns of the queues. In a pattern, `*` stands for any characters. A pattern
    /// selects up to 256 queues, and no exclusive queue, auto-delete queue or stream. Cannot be
    /// combined with `queue`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1, max = 32), inner(length(min = 1, max = 255)))]
    pub queues: Vec<String>,

    /// Object that the operator scales, in the same namespace. It must have a scale subresource.
    /// Several entries can name the same target, and their needs add up. Without a target, the
    /// operator only reports the desired number of pods in the status and as a metric.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<Target>,

    /// Bounds and goal for the number of pods.
    #[serde(flatten)]
    pub scaling: Scaling,
}

/// Bounds and goal for the number of pods that consume a queue.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("has(self.depthPerReplica) != has(self.drainWithin)").message(
        "consumers: set either depthPerReplica or drainWithin"
    ),
    validation = Rule::new("!has(self.minReplicas) || self.minReplicas <= self.maxReplicas").message(
        "consumers: minReplicas must not be greater than maxReplicas"
    )
)]
pub struct Scaling {
    /// Minimum number of pods. With 0, no pod runs while the queue is empty. Default: 0.
    #[serde(default)]
    #[schemars(range(min = 0, max = 10_000))]
    pub min_replicas: i32,

    /// Maximum number of pods.
    #[schemars(range(min = 1, max = 10_000))]
    pub max_replicas: i32,

    /// Number of messages for each pod, including unacknowledged messages. Cannot be combined with
    /// `drainWithin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 1_000_000_000))]
    pub depth_per_replica: Option<i64>,

    /// Time within which waiting messages must be consumed, for example 30s. The operator measures
    /// the arrival rate and the throughput of a pod, and computes the number of pods from them.
    /// Cannot be combined with `depthPerReplica`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) >= duration('1s') && duration(self) <= duration('24h')").message(
        "consumers: drainWithin must be a time from 1s to 24h, for example 30s"
    ))]
    pub drain_within: Option<String>,

    /// Time that the queue must be idle before the last pods are removed. Default: 60s.
    #[serde(default = "default_cooldown")]
    #[schemars(length(max = 32))]
    #[x_kube(validation = Rule::new("self.matches('^([0-9]+(h|m|s))+$') && duration(self) <= duration('24h')").message(
        "consumers: cooldown must be a time of at most 24h, for example 60s"
    ))]
    pub cooldown: String,

    /// True to protect pods with unacknowledged messages from Karpenter and the Cluster Autoscaler.
    /// The operator sets `karpenter.sh/do-not-disrupt` and
    /// `cluster-autoscaler.kubernetes.io/safe-to-evict` on these pods. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protect_busy_pods: bool,

    /// Stops the workers, for example during maintenance. They get no new messages, and the target
    /// scales to zero as running jobs finish, even below `minReplicas`. The queue keeps accepting
    /// messages. Entries that share a target pause together. Default: false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
}

/// An object with a scale subresource.
#[derive(KubeSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, Hash)]
#[serde(rename_all = "camelCase")]
pub struct Target {
    /// API version of the object. Default: apps/v1.
    #[serde(default = "default_api_version")]
    #[schemars(length(min = 1, max = 317))]
    #[x_kube(validation = Rule::new("self.matches('^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?v[0-9][a-z0-9]*$')").message(
        "consumers: target.apiVersion must be a version, or a group and a version, for example apps/v1"
    ))]
    pub api_version: String,

    /// Kind of the object, such as Deployment or StatefulSet.
    #[schemars(length(min = 1, max = 63))]
    #[x_kube(validation = Rule::new("self.matches('^[A-Za-z][A-Za-z0-9]*$')").message(
        "consumers: target.kind must be the name of a kind, for example Deployment"
    ))]
    pub kind: String,

    /// Name of the object.
    #[schemars(length(min = 1, max = 253))]
    #[x_kube(validation = Rule::new("self.matches('^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$')").message(
        "consumers: target.name must be the name of an object: lower-case letters, digits, - and ."
    ))]
    pub name: String,
}

impl Target {
    /// Returns whether the target is safe to use in a URL path. The schema checks this too, but a tenant who got past it
    /// could scale workloads in other namespaces.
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

/// Whether `text` consists of letters, digits and `others`, and is safe as a part of a URL path.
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

/// State of a consumer.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ConsumerStatus {
    /// Name of the entry in `spec.consumers`.
    pub name: String,

    /// Number of pods that the target requests. Without a target, the desired number.
    pub current_replicas: i32,

    /// Desired number of pods.
    pub desired_replicas: i32,

    /// Reason for the desired number: Idle, Paused, Depth, Backlog, Load, Unacked, Measuring, MinReplicas,
    /// MaxReplicas, DownstreamSaturated, SingleActiveConsumer, OrderingKeys, Gathering, Stabilizing,
    /// Draining, RollingOut or CoolingDown. Problems have a message: StatisticsMissing, QueueMissing, TooManyQueues,
    /// StreamQueue, TargetMissing, TargetTaken, TargetContested, RolloutFailed, ConsumersMissing or ScaleRefused.
    pub reason: String,

    /// Problem with the consumer, and its solution.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,

    /// Risks for jobs. They do not prevent scaling.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<ConsumerWarning>,

    /// Number of messages that wait for a consumer. While the queue has messages, the value is at
    /// most a minute old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages_ready: Option<i64>,

    /// Number of unacknowledged messages at the same time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages_unacked: Option<i64>,

    /// Age of the oldest ready or unacknowledged message at the same time, in seconds. Absent without
    /// messages. After a restart or failover of the broker, it begins at 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_message_age_seconds: Option<i64>,

    /// Number of messages that arrive per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub arrivals_per_second: Option<String>,

    /// Number of messages that consumers complete per second.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completions_per_second: Option<String>,

    /// Number of messages that one pod completes per second, as measured. The operator reads the
    /// value after a restart. Absent for an entry with several queues or a pattern.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub completions_per_second_per_pod: Option<String>,
}

/// Totals over all `consumers` entries, as `kubectl get` shows them.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ConsumerTotals {
    /// Ready and unacknowledged messages in the consumed queues. Absent while the broker sends no statistics.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages: Option<i64>,

    /// Worker pods that the targets request.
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

/// A risk for the running jobs of a consumer.
#[derive(JsonSchema, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ConsumerWarning {
    /// Kind of the risk: EarlyAcknowledgements, GracePeriodTooShort, ConsumerTimedOut, PrefetchHidesBacklog, PodsNotConsuming, DrainFailed or ProtectionFailed.
    pub reason: String,

    /// The risk, and its solution.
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
