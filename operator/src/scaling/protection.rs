//! Annotates busy pods so that node autoscalers don't evict them.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use futures::{StreamExt, stream};
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use serde_json::{Map, Value};
use tokio::time::Instant;
use tracing::warn;

use super::drains::is_known_to_broker;
use super::listener::RETRY_DELAY_MAX;
use super::pods::{CONCURRENCY, TargetPods, alive, unacked};
use crate::platform::api_server::error_message;
use crate::platform::backoff::Retry;
use warren_autoscaler::Statistics;

/// The annotations of Karpenter and of the Cluster Autoscaler, with the values that protect a pod.
const ANNOTATIONS: [(&str, &str); 2] = [
    ("karpenter.sh/do-not-disrupt", "true"),
    ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
];

/// Records which [`ANNOTATIONS`] the operator added, so that those from the pod template are left alone.
const PROTECTED: &str = "warrenmq.dev/protected";

/// Time without messages after which a pod loses its protection. Short jobs would otherwise cost two writes each.
const IDLE_TIME: Duration = Duration::from_secs(10);

/// Protects the busy pods of one target.
pub(super) struct Protection {
    /// Times since which the statistics have shown pods without messages, by name.
    idle_since: HashMap<String, Instant>,
    /// Resource versions we have already patched, by pod name. Avoids patching again before the watch catches up.
    replaced: HashMap<String, Option<String>>,
    retry: Retry,
    /// Error of the last change.
    pub(super) error: Option<String>,
}

impl Protection {
    pub(super) fn new() -> Self {
        Self {
            idle_since: HashMap::new(),
            replaced: HashMap::new(),
            retry: Retry::at_least_every(RETRY_DELAY_MAX),
            error: None,
        }
    }

    /// Protects the pods that hold messages, and releases the others.
    pub(super) async fn protect(
        &mut self,
        target: &TargetPods<'_>,
        pods: &[Pod],
        statistics: &Statistics,
    ) {
        let protected = self.pods_to_protect(pods, statistics, Instant::now());
        self.annotate(target, pods, &protected).await;
    }

    /// Returns the names of the busy pods, and of the protected ones that have been idle for less than [`IDLE_TIME`].
    fn pods_to_protect(
        &mut self,
        pods: &[Pod],
        statistics: &Statistics,
        now: Instant,
    ) -> HashSet<String> {
        let before = std::mem::take(&mut self.idle_since);
        let mut protected = HashSet::new();
        for pod in pods {
            let name = pod.name_any();
            if unacked(pod, statistics) > 0 || !is_known_to_broker(pod, pods, statistics) {
                protected.insert(name);
                continue;
            }
            // Don't count an outage as idle time: afterwards, a busy pod looks idle until its sidecar has resumed its messages.
            let since = before.get(&name).copied().unwrap_or(now);
            if pod.annotations().contains_key(PROTECTED) && now.duration_since(since) < IDLE_TIME {
                protected.insert(name.clone());
            }
            self.idle_since.insert(name, since);
        }
        protected
    }

    /// Releases all pods.
    pub(super) async fn release(&mut self, target: &TargetPods<'_>, pods: &[Pod]) {
        self.idle_since.clear();
        self.annotate(target, pods, &HashSet::new()).await;
    }

    async fn annotate(
        &mut self,
        target: &TargetPods<'_>,
        pods: &[Pod],
        protected: &HashSet<String>,
    ) {
        if !self.retry.is_due(Instant::now()) {
            return;
        }
        let mut calls = Vec::new();
        for pod in alive(pods) {
            let name = pod.name_any();
            let version = pod.resource_version();
            if let Some(changes) = changes(pod, protected.contains(&name))
                && self.replaced.get(&name) != Some(&version)
            {
                calls.push(async move {
                    let result = target.annotate(name.clone(), changes).await;
                    result.map(|()| (name, version))
                });
            }
        }
        let mut results = stream::iter(calls).buffer_unordered(CONCURRENCY);
        while let Some(result) = results.next().await {
            match result {
                Ok((name, version)) => drop(self.replaced.insert(name, version)),
                Err(error) => return self.record_failure(target, &error),
            }
        }
        self.replaced.retain(|name, _| {
            pods.iter()
                .any(|pod| pod.metadata.name.as_ref() == Some(name))
        });
        self.retry.succeeded();
        self.error = None;
    }

    fn record_failure(&mut self, target: &TargetPods<'_>, error: &kube::Error) {
        let error = error_message(error);
        let delay = self.retry.failed(Instant::now());
        warn!(namespace = target.namespace, workload = %target.target, error, ?delay, "failed to update a pod's busy protection; retrying after a delay");
        self.error = Some(error);
    }
}

/// Returns whether the protection of a pod depends on the annotation with this key.
pub(super) fn is_about_protection(key: &str) -> bool {
    key == PROTECTED || ANNOTATIONS.iter().any(|(known, _)| *known == key)
}

/// The annotations to set or remove, or `None` if the pod has the right ones.
fn changes(pod: &Pod, is_busy: bool) -> Option<Value> {
    let annotations = pod.annotations();
    let mut changes = Map::new();
    match (annotations.get(PROTECTED), is_busy) {
        (None, true) => {
            let mut added = Vec::new();
            for (key, value) in ANNOTATIONS {
                if !annotations.contains_key(key) {
                    changes.insert(key.to_owned(), value.into());
                    added.push(key);
                }
            }
            if added.is_empty() {
                return None;
            }
            changes.insert(PROTECTED.to_owned(), added.join(",").into());
        }
        (Some(added), false) => {
            for key in added.split(',').filter(|key| is_about_protection(key)) {
                changes.insert(key.to_owned(), Value::Null);
            }
            changes.insert(PROTECTED.to_owned(), Value::Null);
        }
        (None, false) | (Some(_), true) => return None,
    }
    Some(Value::Object(changes))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(annotations: &Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap()
    }

    #[test]
    fn idle_time_of_a_protected_pod_begins_with_the_first_statistics_that_show_it() {
        let pods = [pod(&json!({PROTECTED: ANNOTATIONS[0].0}))];
        let idle = Statistics::default();
        let mut protection = Protection::new();
        let now = Instant::now();
        assert_eq!(protection.pods_to_protect(&pods, &idle, now).len(), 1);
        assert!(
            protection
                .pods_to_protect(&pods, &idle, now + IDLE_TIME)
                .is_empty()
        );
    }

    #[test]
    fn annotations_of_the_template_are_neither_changed_nor_removed() {
        let [(karpenter, _), (autoscaler, _)] = ANNOTATIONS;
        let own = pod(&json!({autoscaler: "true"}));
        assert_eq!(changes(&own, false), None);
        let added = json!({karpenter: "true", PROTECTED: karpenter});
        assert_eq!(changes(&own, true), Some(added));
        let protected = pod(&json!({autoscaler: "true", karpenter: "true", PROTECTED: karpenter}));
        assert_eq!(changes(&protected, true), None);
        let removed = json!({karpenter: null, PROTECTED: null});
        assert_eq!(changes(&protected, false), Some(removed));
        let both = pod(&json!({autoscaler: "false", karpenter: "true"}));
        assert_eq!(changes(&both, true), None);
    }
}
