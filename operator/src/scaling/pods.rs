//! The pods of a target, and the order in which its controller removes them.
//!
//! A ReplicaSet first removes pods that are not ready, and then those with the lowest deletion cost
//! ([`removal_rank`]). A StatefulSet removes the highest ordinals.

use std::cmp::Reverse;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use k8s_openapi::jiff::Timestamp;
use kube::api::{ListParams, Patch, PatchParams};
use kube::{Api, Client, ResourceExt};
use serde_json::{Value, json};

use super::scale::TIMEOUT;
use crate::platform::api_server::with_timeout;
use warren_autoscaler::START_MAX_MS;
use warren_autoscaler::{Peer, Statistics};
use warren_crds::Target;
use warren_crds::names::FIELD_MANAGER;

/// Annotation with the deletion cost of a pod. ReplicaSets read it.
pub(super) const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The lowest deletion cost.
const LOWEST_COST: &str = "-2147483648";

/// Concurrent requests about single pods.
pub(super) const CONCURRENCY: usize = 8;

/// How long a scheduled pod may take to get an IP, in seconds. This can include the image pull.
const START_SECONDS: i64 = 300;

/// Kubernetes' default for `terminationGracePeriodSeconds`.
const GRACE_SECONDS: u64 = 30;

/// Label that distinguishes the ReplicaSets of a Deployment. It is also the suffix of their names.
const TEMPLATE_HASH: &str = "pod-template-hash";

/// Access to the pods of a target.
pub(super) struct TargetPods<'a> {
    pub(super) client: &'a Client,
    pub(super) namespace: &'a str,
    pub(super) target: &'a Target,
    /// Label selector from the scale subresource.
    pub(super) selector: &'a str,
}

impl TargetPods<'_> {
    /// Pods that are pending, running or terminating.
    pub(super) async fn list(&self) -> Result<Vec<Pod>, kube::Error> {
        let api = self.api();
        let parameters = ListParams::default().labels(self.selector);
        let mut pods = with_timeout(TIMEOUT, api.list(&parameters)).await?.items;
        pods.retain(|pod| is_current_pod_of(pod, self.target));
        Ok(pods)
    }

    /// Returns whether a rollout is in progress, in which case we can't predict which `pods` a scale-in removes.
    pub(super) async fn is_rolling_out(
        &self,
        pods: &[Pod],
        resize: Resize,
    ) -> Result<bool, kube::Error> {
        if has_several_owners(pods) {
            return Ok(true);
        }
        if resize.desired >= resize.current || has_ordinals(pods) {
            return Ok(false);
        }
        // Check ReplicaSets too: a quota or admission policy may have rejected every pod of the new one.
        let api: Api<ReplicaSet> = Api::namespaced(self.client.clone(), self.namespace);
        let parameters = ListParams::default().labels(self.selector);
        let mut sets = with_timeout(TIMEOUT, api.list(&parameters)).await?.items;
        sets.retain(|set| {
            let replicas = set.spec.as_ref().and_then(|spec| spec.replicas);
            replicas != Some(0) && is_controlled_by(set, &self.target.kind, &self.target.name)
        });
        Ok(sets.len() > 1)
    }

    /// Returns whether the target is a Deployment whose rollout has exceeded `progressDeadlineSeconds`.
    pub(super) async fn has_failed_rollout(&self) -> Result<bool, kube::Error> {
        if self.target.api_version != "apps/v1" || self.target.kind != "Deployment" {
            return Ok(false);
        }
        let api: Api<Deployment> = Api::namespaced(self.client.clone(), self.namespace);
        let deployment = with_timeout(TIMEOUT, api.get(&self.target.name)).await?;
        let conditions = deployment.status.and_then(|status| status.conditions);
        let mut conditions = conditions.iter().flatten();
        Ok(conditions.any(|it| it.reason.as_deref() == Some("ProgressDeadlineExceeded")))
    }

    /// Returns the first ordinal of the StatefulSet that runs `pods` and requests `replicas`, or `None` for another controller.
    pub(super) async fn first_ordinal(
        &self,
        pods: &[Pod],
        replicas: u32,
    ) -> Result<Option<u32>, kube::Error> {
        let Some(owner) = stateful_set(pods) else {
            return Ok(None);
        };
        // We may lack permission to read third-party StatefulSets, such as OpenKruise's.
        if owner.api_version != "apps/v1" {
            return Ok(Some(estimated_first_ordinal(pods, replicas)));
        }
        let api: Api<StatefulSet> = Api::namespaced(self.client.clone(), self.namespace);
        let set = with_timeout(TIMEOUT, api.get(&owner.name)).await?;
        let start = set.spec.and_then(|spec| spec.ordinals?.start);
        Ok(Some(start.map_or(0, i32::unsigned_abs)))
    }

    /// Gives the `removable` pods the lowest deletion cost, and removes that cost from all other
    /// pods.
    pub(super) async fn set_costs(
        &self,
        pods: &[&Pod],
        removable: &[&Pod],
    ) -> Result<(), kube::Error> {
        let mut changes = Vec::new();
        for pod in pods {
            let name = pod.name_any();
            let is_removable = removable.iter().any(|other| other.name_any() == name);
            if has_lowest_cost(pod) != is_removable {
                let cost = is_removable.then_some(LOWEST_COST);
                changes.push(self.annotate(name, json!({DELETION_COST: cost})));
            }
        }
        stream::iter(changes)
            .buffer_unordered(CONCURRENCY)
            .try_collect()
            .await
    }

    /// Sets annotations of a pod. The value `null` removes one.
    pub(super) async fn annotate(
        &self,
        pod: String,
        annotations: Value,
    ) -> Result<(), kube::Error> {
        let parameters = PatchParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        let metadata = json!({ "annotations": annotations });
        let patch = Patch::Merge(json!({"metadata": metadata}));
        let api = self.api();
        match with_timeout(TIMEOUT, api.patch_metadata(&pod, &parameters, &patch)).await {
            Ok(_) => Ok(()),
            // The pod was deleted in the meantime.
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) fn api(&self) -> Api<Pod> {
        Api::namespaced(self.client.clone(), self.namespace)
    }
}

fn has_lowest_cost(pod: &Pod) -> bool {
    pod.annotations()
        .get(DELETION_COST)
        .is_some_and(|cost| cost == LOWEST_COST)
}

/// Returns whether the pod belongs to the target, and is pending, running or terminating.
pub(super) fn is_current_pod_of(pod: &Pod, target: &Target) -> bool {
    !has_ended(pod) && belongs_to(pod, target)
}

/// Time between SIGTERM and SIGKILL for the containers of a pod.
pub(super) fn grace_period(pod: &Pod) -> Duration {
    let spec = pod.spec.as_ref();
    let seconds = spec.and_then(|spec| spec.termination_grace_period_seconds?.try_into().ok());
    Duration::from_secs(seconds.unwrap_or(GRACE_SECONDS))
}

/// Returns whether the target created the pod. Pods of a Job or of another Deployment can have the
/// same labels.
fn belongs_to(pod: &Pod, target: &Target) -> bool {
    // Other kinds, such as Argo's Rollout, can own their pods in any way.
    if target.api_version != "apps/v1" {
        return true;
    }
    match target.kind.as_str() {
        "Deployment" => {
            let Some(hash) = pod.labels().get(TEMPLATE_HASH) else {
                return false;
            };
            let replica_set = format!("{}-{hash}", target.name);
            is_controlled_by(pod, "ReplicaSet", &replica_set)
        }
        kind @ ("StatefulSet" | "ReplicaSet") => is_controlled_by(pod, kind, &target.name),
        _ => true,
    }
}

fn is_controlled_by(object: &impl ResourceExt, kind: &str, name: &str) -> bool {
    controller(object).is_some_and(|owner| owner.kind == kind && owner.name == name)
}

fn controller(object: &impl ResourceExt) -> Option<&OwnerReference> {
    object
        .owner_references()
        .iter()
        .find(|owner| owner.controller == Some(true))
}

/// Pods that are not terminating.
pub(super) fn alive(pods: &[Pod]) -> Vec<&Pod> {
    pods.iter().filter(|pod| !is_terminating(pod)).collect()
}

/// Returns whether the pods belong to more than one ReplicaSet, as they do during a rollout.
pub(super) fn has_several_owners(pods: &[Pod]) -> bool {
    let mut owners = alive(pods).into_iter().map(owner_uid);
    let first = owners.next();
    owners.any(|owner| Some(owner) != first)
}

fn owner_uid(pod: &Pod) -> Option<&str> {
    let owner = controller(pod)?;
    Some(&owner.uid)
}

/// Returns whether a StatefulSet runs the pods. It can belong to a target of another kind.
pub(super) fn has_ordinals(pods: &[Pod]) -> bool {
    stateful_set(pods).is_some()
}

fn stateful_set(pods: &[Pod]) -> Option<&OwnerReference> {
    controller(pods.first()?).filter(|owner| owner.kind == "StatefulSet")
}

/// Number at the end of the pod's name.
pub(super) fn ordinal(pod: &Pod) -> u32 {
    pod.name_any()
        .rsplit('-')
        .next()
        .and_then(|number| number.parse().ok())
        .unwrap_or(0)
}

/// First ordinal of a StatefulSet that requests `replicas` pods, from the names of its pods. The result is too high only if
/// the first pod is missing while a surplus pod exists.
fn estimated_first_ordinal(pods: &[Pod], replicas: u32) -> u32 {
    let lowest = pods.iter().map(ordinal).min().unwrap_or(0);
    let highest = alive(pods).into_iter().map(ordinal).max().unwrap_or(0);
    let end = highest.saturating_add(1);
    lowest.min(end.saturating_sub(replicas))
}

/// Numbers of pods before and after a change of the scale.
#[derive(Clone, Copy, Debug)]
pub(super) struct Resize {
    /// Number of pods that the target requests.
    pub(super) current: u32,
    /// Number of pods that should remain.
    pub(super) desired: u32,
}

/// The pods beyond `desired`, in removal order. Within a [`removal_rank`], idle pods go first, starting with the fewest
/// consumers. Ties go to already drained pods, which keeps the selection stable.
pub(super) fn surplus_pods<'a>(
    pods: &'a [Pod],
    desired: u32,
    first_ordinal: Option<u32>,
    statistics: &Statistics,
    is_drained: impl Fn(&Pod) -> bool,
) -> Vec<&'a Pod> {
    let mut alive = alive(pods);
    if let Some(first) = first_ordinal {
        alive.retain(|pod| ordinal(pod) >= first.saturating_add(desired));
        alive.sort_by_key(|pod| Reverse(ordinal(pod)));
        return alive;
    }
    let surplus = alive.len().saturating_sub(desired as usize);
    alive.sort_by_cached_key(|pod| {
        let is_busy = unacked(pod, statistics) > 0;
        (
            removal_rank(pod),
            is_busy,
            // A changing number of consumers must not move a drain between busy pods.
            if is_busy {
                0
            } else {
                consumers(pod, statistics)
            },
            !is_drained(pod),
            unacked(pod, statistics),
            pod.name_any(),
        )
    });
    alive.truncate(surplus);
    alive
}

/// Unacknowledged messages of a pod.
pub(super) fn unacked(pod: &Pod, statistics: &Statistics) -> u64 {
    peers(pod, statistics)
        .map(|peer| peer.unacked)
        .fold(0, u64::saturating_add)
}

/// Consumers that a pod has on the scaled queues.
fn consumers(pod: &Pod, statistics: &Statistics) -> u64 {
    peers(pod, statistics)
        .map(|peer| peer.consumers)
        .fold(0, u64::saturating_add)
}

fn peers<'a>(pod: &'a Pod, statistics: &'a Statistics) -> impl Iterator<Item = &'a Peer> {
    let clients = clients(pod);
    statistics
        .peers
        .iter()
        .filter(move |peer| clients.contains(&peer.client.as_str()))
}

/// The IDs the broker may know this pod by: its UID if it logged in with its token, otherwise its IPs.
pub(super) fn clients(pod: &Pod) -> Vec<&str> {
    let uid = pod.metadata.uid.as_deref();
    uid.into_iter().chain(addresses(pod)).collect()
}

/// IP addresses that only this pod has.
fn addresses(pod: &Pod) -> Vec<&str> {
    let mut addresses = Vec::new();
    let uses_host_network = pod.spec.as_ref().and_then(|spec| spec.host_network);
    if uses_host_network == Some(true) {
        return addresses;
    }
    if let Some(status) = &pod.status {
        addresses.extend(status.pod_ip.as_deref());
        for address in status.pod_ips.iter().flatten() {
            addresses.push(&address.ip);
        }
    }
    addresses.sort_unstable();
    addresses.dedup();
    addresses
}

/// Returns whether a container of the pod runs. It can have a connection to the broker.
pub(super) fn is_running(pod: &Pod) -> bool {
    let Some(status) = &pod.status else {
        return false;
    };
    let mut containers = status.container_statuses.iter().flatten();
    containers.any(|container| {
        container
            .state
            .as_ref()
            .is_some_and(|state| state.running.is_some())
    })
}

/// Number of pods that have had the time to consume, including those that crash or terminate.
pub(super) fn started_pods(pods: &[Pod], now: Timestamp) -> usize {
    let latest = now - Duration::from_millis(START_MAX_MS);
    pods.iter()
        .filter(|pod| restarts(pod) > 0 || running_since(pod).is_some_and(|since| since <= latest))
        .count()
}

/// The most restarts of one of the pod's containers.
pub(super) fn restarts(pod: &Pod) -> i32 {
    let Some(status) = &pod.status else {
        return 0;
    };
    let containers = status.container_statuses.iter().flatten();
    containers
        .map(|container| container.restart_count)
        .max()
        .unwrap_or(0)
}

/// Start time of the pod's first running container.
fn running_since(pod: &Pod) -> Option<Timestamp> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    let running = containers
        .iter()
        .find_map(|container| container.state.as_ref()?.running.as_ref())?;
    Some(running.started_at.as_ref()?.0)
}

/// Returns whether the pod can connect to the broker from an address that is not known yet.
pub(super) fn is_starting(pod: &Pod, now: Timestamp) -> bool {
    if let Some(status) = &pod.status
        && status.pod_ip.is_some()
    {
        return false;
    }
    let scheduled = true_condition(pod, "PodScheduled")
        .and_then(|condition| condition.last_transition_time.as_ref());
    scheduled.is_some_and(|at| now.as_second() - at.0.as_second() < START_SECONDS)
}

/// A ReplicaSet removes the lowest rank first, and breaks ties by deletion cost.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RemovalRank {
    is_scheduled: bool,
    is_running: bool,
    is_ready: bool,
}

pub(super) fn removal_rank(pod: &Pod) -> RemovalRank {
    let spec = pod.spec.as_ref();
    RemovalRank {
        is_scheduled: spec.is_some_and(|spec| spec.node_name.is_some()),
        is_running: phase(pod) == Some("Running"),
        is_ready: true_condition(pod, "Ready").is_some(),
    }
}

fn true_condition<'a>(pod: &'a Pod, type_: &str) -> Option<&'a PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions
        .iter()
        .find(|condition| condition.type_ == type_ && condition.status == "True")
}

pub(super) fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

fn has_ended(pod: &Pod) -> bool {
    matches!(phase(pod), Some("Succeeded" | "Failed"))
}

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}
