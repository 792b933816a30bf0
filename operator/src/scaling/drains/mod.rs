//! Drains pods before a scale-in, so that removing them causes no redeliveries. The scaler calls [`Drains::update`] before it
//! lowers the replica count, and [`Drains::end`] when it exits.
//!
//! ```text
//! pick surplus pods ─▶ drain at the broker ─▶ idle ─▶ lowest deletion cost ─▶ PATCH …/scale
//!                        └─ unacked messages ─▶ check again
//! ```
//!
//! A drained pod gets no new messages from the scaled queues, so once idle it stays idle. Its reply and control queues keep
//! working. Terminating pods are drained too, since another job may not fit in their grace period.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kube::ResourceExt;
use tokio::time::Instant;
use tracing::warn;

use super::listener::RETRY_DELAY_MAX;
use super::pods::{
    CONCURRENCY, Resize, TargetPods, alive, clients, grace_period, has_ordinals, is_running,
    is_starting, is_terminating, ordinal, removal_rank, surplus_pods,
};
use super::report::REPORTED_FAILURES;
use super::scale::TargetScale;
use crate::platform::api_server::error_message;
use crate::platform::backoff::Retry;
use warren_autoscaler::DesiredReplicas;
use warren_autoscaler::QueueSelector;
use warren_autoscaler::Reason;
use warren_autoscaler::{Peer, Statistics};
use warren_client::{BrokerApi, BrokerError};

/// A drain expires after this long unless renewed.
const DRAIN_TIME: Duration = Duration::from_secs(120);

/// Time between two checks of pods that should be removed.
const CHECK_PERIOD: Duration = Duration::from_secs(2);

/// Limit for drained pods of one target, including terminating ones. A broker supports a thousand
/// drains.
const DRAINED_PODS_MAX: usize = 200;

/// How long a terminating pod stays drained past its grace period. A Pod on a lost node can linger for days while its IP is
/// reused.
const OVERDUE_SECONDS: i64 = 60;

/// The queues of a target, and their state.
#[derive(Clone, Copy)]
pub(super) struct ScaledQueues<'a> {
    pub(super) selectors: &'a [QueueSelector],
    /// The sum of their statistics.
    pub(super) statistics: &'a Statistics,
    /// The clients with consumers, for each queue.
    pub(super) consuming_clients: &'a [BTreeSet<String>],
    /// True if a pod can be at work without an unacknowledged message.
    pub(super) acknowledges_early: bool,
    /// Time for which the queues have had no messages.
    pub(super) idle_time: Duration,
    /// True if the user has paused the consumer.
    pub(super) is_paused: bool,
}

/// Error while draining pods.
#[derive(Debug, thiserror::Error)]
pub(super) enum DrainError {
    /// The API server does not respond, or rejects a request.
    #[error("failed to read or annotate the pods or their controller: {}", error_message(.0))]
    ApiServer(#[from] kube::Error),
    /// The broker does not respond, or rejects a request.
    #[error("the broker request to drain pods failed: {0}")]
    Broker(#[from] BrokerError),
}

/// Drains for the pods of one target.
#[derive(Debug)]
pub(super) struct Drains {
    /// Drained pod UIDs and IPs. `None` until we have fetched any drains left by a previous operator process.
    clients: Option<BTreeSet<String>>,
    /// Time of the last check, and the reason why pods had to remain.
    checked_at: Option<Instant>,
    reason: Reason,
    /// Number of pods that should remain, at the last check.
    desired: u32,
    /// UIDs of the pods that were last seen terminating.
    terminating: BTreeSet<String>,
    /// True if no check has succeeded since a pod began to terminate.
    has_new_terminating: bool,
    /// Times since which drained pods have held no messages, by name.
    empty_since: HashMap<String, Instant>,
    retry: Retry,
    /// The error of the last failed check.
    error: Option<DrainError>,
}

/// A pod that should be removed.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    pod: &'a Pod,
    /// True if the pod has no messages and cannot get new ones.
    is_idle: bool,
}

impl Drains {
    pub(super) fn new() -> Self {
        Self {
            clients: None,
            checked_at: None,
            reason: Reason::Draining,
            desired: 0,
            terminating: BTreeSet::new(),
            has_new_terminating: false,
            empty_since: HashMap::new(),
            retry: Retry::at_least_every(RETRY_DELAY_MAX),
            error: None,
        }
    }

    /// The last error, if several checks have failed in a row.
    pub(super) fn error(&self) -> Option<&DrainError> {
        if self.retry.failures() < REPORTED_FAILURES {
            return None;
        }
        self.error.as_ref()
    }

    /// Makes the next update check the pods.
    pub(super) fn make_due(&mut self) {
        self.checked_at = None;
    }

    /// Makes the next update drain those of `pods` that have begun to terminate.
    pub(super) fn notice_terminating(&mut self, pods: &[Pod]) {
        let mut terminating = BTreeSet::new();
        for pod in pods.iter().filter(|pod| is_terminating(pod)) {
            let uid = pod.uid().unwrap_or_default();
            let is_drained = self
                .clients
                .as_ref()
                .is_some_and(|it| has_client_in(pod, it));
            if !self.terminating.contains(&uid) && !is_drained {
                self.has_new_terminating = true;
                self.make_due();
            }
            terminating.insert(uid);
        }
        self.terminating = terminating;
    }

    /// Drains the pods beyond `desired` and ends all other drains. Returns the lowest replica count that is safe right now, which
    /// is the current one if the check isn't due or fails.
    pub(super) async fn update(
        &mut self,
        scale: &TargetScale,
        broker: Option<&BrokerApi>,
        queues: ScaledQueues<'_>,
        desired: u32,
    ) -> DesiredReplicas {
        let current = scale.last().map_or(0, |scale| scale.replicas);
        let (Some(pods), Some(broker)) = (scale.pods(), broker) else {
            // We can't drain individual pods, so scale in only if nothing is unacked.
            let replicas = match queues.statistics.unacked {
                0 => desired,
                _ => current,
            };
            return DesiredReplicas::new(replicas, Reason::Draining);
        };
        let now = Instant::now();
        // A new message must not wait for the next check while all pods are drained.
        let needs_more = desired > self.desired;
        let is_due = needs_more
            || self
                .checked_at
                .is_none_or(|at| now.duration_since(at) >= CHECK_PERIOD);
        if is_due && self.retry.is_due(now) {
            self.checked_at = Some(now);
            self.desired = desired;
            let resize = Resize { current, desired };
            match self.check(&pods, broker, queues, resize).await {
                Ok(remaining) => {
                    self.retry.succeeded();
                    self.has_new_terminating = false;
                    self.reason = remaining.reason;
                    return remaining;
                }
                Err(error) => {
                    let delay = self.retry.failed(now);
                    warn!(namespace = pods.namespace, workload = %pods.target, %error, ?delay, "failed to drain pods; retrying after a delay");
                    self.error = Some(error);
                }
            }
        }
        DesiredReplicas::new(current, self.reason)
    }

    /// Ends the drains of all pods that stay, because this operator no longer scales the target.
    pub(super) async fn end(
        &mut self,
        scale: &TargetScale,
        broker: &BrokerApi,
        selectors: &[QueueSelector],
    ) {
        if self.clients.is_none() {
            return;
        }
        let Some(pods) = scale.pods() else {
            return;
        };
        // Keep surplus pods drained: a StatefulSet deletes them one at a time, and the rest must not pick up jobs meanwhile.
        let current = scale.last().map_or(0, |scale| scale.replicas);
        let resize = Resize {
            current,
            desired: current,
        };
        let queues = ScaledQueues {
            selectors,
            statistics: &Statistics::default(),
            consuming_clients: &[],
            acknowledges_early: false,
            idle_time: Duration::ZERO,
            is_paused: false,
        };
        if let Err(error) = self.check(&pods, broker, queues, resize).await {
            warn!(namespace = pods.namespace, workload = %pods.target, %error, "failed to cancel the pod drains; leaving them to expire");
        }
    }

    /// Updates all drains and returns the lowest safe replica count. Cancel safe: the next call picks up where this one stopped.
    async fn check(
        &mut self,
        target: &TargetPods<'_>,
        broker: &BrokerApi,
        queues: ScaledQueues<'_>,
        resize: Resize,
    ) -> Result<DesiredReplicas, DrainError> {
        let statistics = queues.statistics;
        let has_no_drains = self.clients.as_ref().is_some_and(BTreeSet::is_empty);
        if has_no_drains && !self.has_new_terminating && resize.desired >= resize.current {
            return Ok(DesiredReplicas::new(resize.desired, Reason::Draining));
        }
        let pods = target.list().await?;
        let drained = self.known_drains(broker, &pods).await?;
        let terminating = terminating_to_drain(&pods, &drained);
        let is_rolling_out = target.is_rolling_out(&pods, resize).await?;
        let first_ordinal = target.first_ordinal(&pods, resize.current).await?;
        let during_rollout = replicas_during_rollout(resize, queues, &pods);
        let mut leaving = if !is_rolling_out {
            pods_to_remove(&pods, resize, first_ordinal, queues, &drained)
        } else if during_rollout < resize.current {
            // The controller spreads a scale-in over its ReplicaSets, so any pod could go.
            alive(&pods)
        } else {
            Vec::new()
        };
        let leaving_max = DRAINED_PODS_MAX.saturating_sub(terminating.len());
        leaving.truncate(leaving_max);
        let all = [leaving.as_slice(), &terminating].concat();
        let unacked = self.drain(broker, &all, queues.selectors).await?;
        let mut candidates = candidates(&leaving, &unacked, &pods, statistics);
        self.await_hidden_jobs(&mut candidates, queues);
        let removable = if is_rolling_out {
            Vec::new()
        } else {
            removable(&candidates, &pods)
        };
        // Update costs before ending drains, so a pod that is first in line for deletion never gets new messages.
        target.set_costs(&alive(&pods), &removable).await?;
        self.end_other_drains(broker, &all).await?;
        if is_rolling_out {
            let idle = candidates.iter().filter(|it| it.is_idle).count();
            let replicas = if idle == alive(&pods).len() {
                during_rollout
            } else {
                resize.current
            };
            return Ok(DesiredReplicas::new(replicas, Reason::RollingOut));
        }
        Ok(remaining(&candidates, &pods, first_ordinal))
    }

    /// Treats a pod that acknowledges early as busy until its grace period has passed since its last message.
    fn await_hidden_jobs(&mut self, candidates: &mut [Candidate<'_>], queues: ScaledQueues<'_>) {
        let now = Instant::now();
        let before = std::mem::take(&mut self.empty_since);
        for candidate in candidates.iter_mut().filter(|it| it.is_idle) {
            let name = candidate.pod.name_any();
            let since = before.get(&name).copied().unwrap_or(now);
            self.empty_since.insert(name, since);
            if queues.acknowledges_early && is_running(candidate.pod) {
                let empty_time = now.duration_since(since).max(queues.idle_time);
                candidate.is_idle = empty_time >= grace_period(candidate.pod);
            }
        }
    }

    /// Drained clients of these pods.
    async fn known_drains(
        &mut self,
        broker: &BrokerApi,
        pods: &[Pod],
    ) -> Result<BTreeSet<String>, BrokerError> {
        if let Some(known) = &self.clients {
            return Ok(known.clone());
        }
        let of_pods = clients_of(pods);
        let mut drains = broker.drains().await?;
        drains.retain(|client| of_pods.contains(client));
        self.clients = Some(drains.clone());
        Ok(drains)
    }

    /// Drains these pods. Returns the unacknowledged messages of each of them.
    async fn drain(
        &mut self,
        broker: &BrokerApi,
        pods: &[&Pod],
        queues: &[QueueSelector],
    ) -> Result<Vec<u64>, BrokerError> {
        let clients = clients_of(pods.iter().copied());
        self.clients.get_or_insert_default().extend(clients);
        let calls: Vec<_> = pods
            .iter()
            .map(|pod| drain_pod(broker, pod, queues))
            .collect();
        stream::iter(calls)
            .buffered(CONCURRENCY)
            .try_collect()
            .await
    }

    /// Ends the drains of all pods except these.
    async fn end_other_drains(
        &mut self,
        broker: &BrokerApi,
        pods: &[&Pod],
    ) -> Result<(), BrokerError> {
        let drained = self.clients.get_or_insert_default();
        let kept = clients_of(pods.iter().copied());
        let ended: Vec<String> = drained.difference(&kept).cloned().collect();
        for client in ended {
            broker.end_drain(&client).await?;
            drained.remove(&client);
        }
        Ok(())
    }
}

/// Returns how far a target may scale in during a rollout, once all its pods are idle.
fn replicas_during_rollout(resize: Resize, queues: ScaledQueues<'_>, pods: &[Pod]) -> u32 {
    let may_run_a_job = |pod| queues.acknowledges_early && queues.idle_time < grace_period(pod);
    if queues.is_paused {
        resize.desired
    } else if queues.statistics.depth() > 0 || pods.iter().any(may_run_a_job) {
        // Draining every pod would hold up the queue.
        resize.current
    } else {
        // From zero, a Deployment starts only its new version. The last pod keeps the old one in case the rollout fails.
        resize.desired.max(1).min(resize.current)
    }
}

/// The pods that the controller should remove, in its order. Unless all pods go, each queue keeps a pod that consumes it.
fn pods_to_remove<'a>(
    pods: &'a [Pod],
    resize: Resize,
    first_ordinal: Option<u32>,
    queues: ScaledQueues<'_>,
    drained: &BTreeSet<String>,
) -> Vec<&'a Pod> {
    let beyond = |replicas| {
        surplus_pods(pods, replicas, first_ordinal, queues.statistics, |pod| {
            has_client_in(pod, drained)
        })
    };
    let mut leaving = beyond(resize.desired);
    if resize.desired == 0 {
        return leaving;
    }
    // Pods beyond the current replica count get deleted whatever we do.
    let unavoidable = beyond(resize.current).len();
    let mut staying = &clients_of(alive(pods)) - &clients_of(leaving.iter().copied());
    for consuming in queues.consuming_clients {
        if consuming.is_disjoint(&staying)
            && let Some(last) = leaving
                .iter()
                .rposition(|pod| has_client_in(pod, consuming))
            && last >= unavoidable
        {
            staying.extend(clients_of(leaving.split_off(last)));
        }
    }
    leaving
}

/// Terminating pods to drain, with the already `drained` ones first.
fn terminating_to_drain<'a>(pods: &'a [Pod], drained: &BTreeSet<String>) -> Vec<&'a Pod> {
    let now = Timestamp::now().as_second();
    let mut terminating = Vec::new();
    for pod in pods {
        // The timestamp is the end of the grace period.
        let Some(end) = &pod.metadata.deletion_timestamp else {
            continue;
        };
        if now - end.0.as_second() <= OVERDUE_SECONDS {
            terminating.push(pod);
        }
    }
    terminating.sort_by_key(|pod| !has_client_in(pod, drained));
    terminating.truncate(DRAINED_PODS_MAX);
    terminating
}

fn has_client_in(pod: &Pod, set: &BTreeSet<String>) -> bool {
    clients(pod).into_iter().any(|client| set.contains(client))
}

async fn drain_pod(
    broker: &BrokerApi,
    pod: &Pod,
    queues: &[QueueSelector],
) -> Result<u64, BrokerError> {
    let mut unacked: u64 = 0;
    for client in clients(pod) {
        unacked = unacked.saturating_add(broker.drain(client, queues, DRAIN_TIME).await?);
    }
    Ok(unacked)
}

fn clients_of<'a>(pods: impl IntoIterator<Item = &'a Pod>) -> BTreeSet<String> {
    pods.into_iter()
        .flat_map(|pod| clients(pod))
        .map(ToOwned::to_owned)
        .collect()
}

/// Combines the pods to remove with their unacknowledged messages.
fn candidates<'a>(
    leaving: &[&'a Pod],
    held: &[u64],
    pods: &[Pod],
    statistics: &Statistics,
) -> Vec<Candidate<'a>> {
    let now = Timestamp::now();
    leaving
        .iter()
        .zip(held)
        .map(|(pod, held)| Candidate {
            pod,
            is_idle: *held == 0
                // A starting application may miss SIGTERM and keep consuming until it is killed.
                && !is_starting(pod, now)
                && is_known_to_broker(pod, pods, statistics),
        })
        .collect()
}

/// Returns whether the broker's unacked count for this pod can be trusted. Behind a mesh or NAT, or with `hostNetwork`, the
/// broker only identifies pods that log in with their token. Any other pod is idle only if no unknown address holds messages.
pub(super) fn is_known_to_broker(pod: &Pod, pods: &[Pod], statistics: &Statistics) -> bool {
    if !is_running(pod) {
        return true;
    }
    let own = clients(pod);
    let mut peers = statistics.peers.iter();
    if peers.any(|peer| own.contains(&peer.client.as_str())) {
        return true;
    }
    let known = clients_of(pods);
    let mut peers = statistics.peers.iter();
    !peers.any(|peer| peer.unacked > 0 && is_unknown_address(peer, &known))
}

/// Number of pods that consume. All running pods count if the statistics cannot show it: behind a mesh, or if they poll.
pub(super) fn consuming_pods(pods: &[Pod], statistics: &Statistics) -> usize {
    let mut consuming = alive(pods);
    consuming.retain(|pod| is_running(pod));
    let peers = &statistics.peers;
    let known = clients_of(pods);
    if peers.iter().any(|peer| peer.consumers > 0)
        && !peers.iter().any(|peer| is_unknown_address(peer, &known))
    {
        let present: BTreeSet<&str> = peers.iter().map(|peer| peer.client.as_str()).collect();
        consuming.retain(|pod| clients(pod).iter().any(|client| present.contains(client)));
    }
    consuming.len()
}

fn is_unknown_address(peer: &Peer, known: &BTreeSet<String>) -> bool {
    let is_address = peer.client.parse::<IpAddr>().is_ok();
    is_address && !known.contains(&peer.client)
}

/// The pods that get the lowest deletion cost. A pod is left out if the controller would remove a
/// busy pod before it.
fn removable<'a>(candidates: &[Candidate<'a>], pods: &[Pod]) -> Vec<&'a Pod> {
    if has_ordinals(pods) {
        return Vec::new();
    }
    let first_busy = candidates
        .iter()
        .filter(|candidate| !candidate.is_idle)
        .map(|candidate| removal_rank(candidate.pod))
        .min();
    let mut removable = Vec::new();
    for candidate in candidates {
        let rank = removal_rank(candidate.pod);
        if candidate.is_idle && first_busy.is_none_or(|first| rank <= first) {
            removable.push(candidate.pod);
        }
    }
    removable
}

/// The lowest replica count that removes only idle pods.
fn remaining(
    candidates: &[Candidate<'_>],
    pods: &[Pod],
    first_ordinal: Option<u32>,
) -> DesiredReplicas {
    let replicas = if let Some(first) = first_ordinal {
        remaining_ordinals(candidates, pods, first)
    } else {
        let count = alive(pods).len() - removable(candidates, pods).len();
        u32::try_from(count).unwrap_or(u32::MAX)
    };
    DesiredReplicas::new(replicas, Reason::Draining)
}

/// Number of pods of a StatefulSet that must remain: all up to the highest one that is busy or was
/// not checked.
fn remaining_ordinals(candidates: &[Candidate<'_>], pods: &[Pod], first: u32) -> u32 {
    let last_idle = candidates
        .iter()
        .take_while(|candidate| candidate.is_idle)
        .last();
    match last_idle {
        Some(candidate) => ordinal(candidate.pod) - first,
        None => {
            let ends = alive(pods)
                .into_iter()
                .map(|pod| ordinal(pod).saturating_add(1));
            ends.max().map_or(0, |end| end.saturating_sub(first))
        }
    }
}

#[cfg(test)]
mod tests;
