//! Watches a target's pods, so terminating ones are noticed immediately.
//!
//! [`PodWatch::follow`] starts or stops the watch, and polling [`PodWatch::changed`] keeps [`PodWatch::pods`] up to date.

use std::future::pending;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodSpec, PodStatus};
use kube::api::ObjectMeta;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event};
use tracing::warn;

use super::pods::{alive, grace_period, is_current_pod_of, restarts};
use super::protection::is_about_protection;
use super::scale::TargetScale;
use warren_crds::Target;

/// Pods in one response of the API server. The operator keeps only a small part of each.
const PAGE_SIZE: u32 = 100;

/// The pods of a target. A target without pods needs no connection to the API server.
#[derive(Default)]
pub(super) struct PodWatch {
    watch: Option<Watch>,
    pods: Vec<Pod>,
    /// The pods of a list that is not complete yet.
    listed: Vec<Pod>,
    /// The shortest grace period among the pods. Retained after scaling to zero.
    grace_period: Option<Duration>,
    error: Option<String>,
}

struct Watch {
    target: Target,
    selector: String,
    events: BoxStream<'static, Result<Event<Pod>, watcher::Error>>,
}

impl PodWatch {
    /// Starts or ends the watch, as the last scale of the target requires.
    pub(super) fn follow(&mut self, scale: &TargetScale) {
        let has_pods = scale.last().is_some_and(|it| it.replicas > 0) || !self.pods.is_empty();
        let (Some(pods), true) = (scale.pods(), has_pods) else {
            *self = Self {
                grace_period: self.grace_period,
                ..Self::default()
            };
            return;
        };
        if self
            .watch
            .as_ref()
            .is_some_and(|it| it.selector == pods.selector)
        {
            return;
        }
        let config = watcher::Config::default()
            .labels(pods.selector)
            .page_size(PAGE_SIZE);
        self.watch = Some(Watch {
            target: pods.target.clone(),
            selector: pods.selector.to_owned(),
            events: watcher::watcher(pods.api(), config)
                .default_backoff()
                .boxed(),
        });
    }

    /// The pods, with only the fields that drains and their protection need.
    pub(super) fn pods(&self) -> &[Pod] {
        &self.pods
    }

    /// The shortest grace period of the pods, or `None` if the target has had none yet.
    pub(super) fn grace_period(&self) -> Option<Duration> {
        self.grace_period
    }

    /// The error that has interrupted the watch.
    pub(super) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Waits for a pod to change. Cancel safe.
    pub(super) async fn changed(&mut self) {
        loop {
            let Some(watch) = &mut self.watch else {
                return pending().await;
            };
            match watch.events.next().await {
                Some(Ok(Event::Init)) => self.listed.clear(),
                Some(Ok(Event::InitApply(pod))) => self.listed.extend(own(pod, &watch.target)),
                Some(Ok(Event::InitDone)) => {
                    self.pods = std::mem::take(&mut self.listed);
                    break;
                }
                Some(Ok(Event::Apply(pod))) => {
                    self.pods.retain(|it| it.metadata.name != pod.metadata.name);
                    self.pods.extend(own(pod, &watch.target));
                    break;
                }
                Some(Ok(Event::Delete(pod))) => {
                    self.pods.retain(|it| it.metadata.name != pod.metadata.name);
                    break;
                }
                // The watcher resumes an interrupted or expired watch by itself.
                Some(Err(watcher::Error::InitialListFailed(error))) => {
                    if self.error.replace(error.to_string()).is_none() {
                        warn!(workload = %watch.target, %error, "failed to list the target's pods; retrying");
                    }
                }
                Some(Err(_)) => {}
                None => self.watch = None,
            }
        }
        self.error = None;
        let shortest = alive(&self.pods).into_iter().map(grace_period).min();
        self.grace_period = shortest.or(self.grace_period);
    }
}

/// Returns the pod if it belongs to the target and has not ended.
fn own(pod: Pod, target: &Target) -> Option<Pod> {
    is_current_pod_of(&pod, target).then(|| trimmed(pod))
}

/// Drops all fields that the operator does not read. Anyone who can create pods could otherwise fill the operator's memory.
fn trimmed(pod: Pod) -> Pod {
    let restart_count = restarts(&pod);
    let mut annotations = pod.metadata.annotations.unwrap_or_default();
    annotations.retain(|key, _| is_about_protection(key));
    for value in annotations.values_mut() {
        *value = value.chars().take(256).collect();
    }
    let mut owners = pod.metadata.owner_references.unwrap_or_default();
    owners.retain(|owner| owner.controller == Some(true));
    let spec = pod.spec.unwrap_or_default();
    let status = pod.status.unwrap_or_default();
    let containers = status.container_statuses.into_iter().flatten();
    let running = containers
        .filter_map(|container| container.state)
        .find(|state| state.running.is_some());
    Pod {
        metadata: ObjectMeta {
            name: pod.metadata.name,
            uid: pod.metadata.uid,
            resource_version: pod.metadata.resource_version,
            deletion_timestamp: pod.metadata.deletion_timestamp,
            annotations: Some(annotations),
            owner_references: Some(owners),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            host_network: spec.host_network,
            termination_grace_period_seconds: spec.termination_grace_period_seconds,
            ..PodSpec::default()
        }),
        status: Some(PodStatus {
            pod_ip: status.pod_ip,
            pod_ips: status.pod_ips,
            container_statuses: Some(vec![ContainerStatus {
                state: running,
                restart_count,
                ..ContainerStatus::default()
            }]),
            ..PodStatus::default()
        }),
    }
}
