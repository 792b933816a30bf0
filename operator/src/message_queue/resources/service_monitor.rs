//! The ServiceMonitor: scrape configuration for a Prometheus of the Prometheus operator.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use kube::CustomResource;
use serde::{Deserialize, Serialize};

use super::metadata;
use super::owned::{OwnedResource, Stage};
use super::secret::{DefaultUserSecret, METRICS_TOKEN_ENTRY};
use crate::message_queue::validate::Plan;
use warren_crds::SecretKey;
use warren_crds::names::{MessageQueueKey, NAME_LABEL};

/// Metric families that dashboards and alerts need for single queues.
const QUEUE_FAMILIES: [&str; 4] = [
    "queue_coarse_metrics",
    "queue_metrics",
    "queue_consumer_count",
    "queue_delivery_metrics",
];

/// Scrape configuration for the brokers. It exists unless `spec.monitoring.enabled` is false.
pub(crate) struct BrokerServiceMonitor;

impl OwnedResource for BrokerServiceMonitor {
    type Object = ServiceMonitor;

    const STAGE: Stage = Stage::Monitoring;
    const HAS_OPTIONAL_API: bool = true;

    fn name(queue: &MessageQueueKey) -> String {
        queue.name.clone()
    }

    fn build(plan: &Plan) -> Option<ServiceMonitor> {
        let monitoring = &plan.spec.monitoring;
        if !monitoring.enabled {
            return None;
        }
        let mut endpoints = vec![endpoint(plan, "/metrics")];
        if monitoring.queues {
            endpoints.push(queue_endpoint(plan));
        }
        Some(ServiceMonitor {
            metadata: monitoring_metadata::<Self>(plan),
            spec: ServiceMonitorSpec {
                // Only one of the selected Services has a port called metrics.
                selector: LabelSelector {
                    match_labels: Some(plan.queue.selector()),
                    ..LabelSelector::default()
                },
                job_label: NAME_LABEL.into(),
                endpoints,
            },
        })
    }
}

fn endpoint(plan: &Plan, path: &str) -> Endpoint {
    Endpoint {
        port: "metrics".into(),
        path: path.into(),
        interval: plan.spec.monitoring.interval.clone(),
        // The dashboards select a broker by this label and the namespace.
        relabelings: vec![Relabeling::set("messagequeue", &plan.queue.name)],
        authorization: plan.spec.has_metrics_token().then(|| Authorization {
            credentials: SecretKey {
                name: DefaultUserSecret::name(&plan.queue),
                key: METRICS_TOKEN_ENTRY.into(),
            },
        }),
        ..Endpoint::default()
    }
}

/// The endpoint for per-queue metrics.
fn queue_endpoint(plan: &Plan) -> Endpoint {
    let families = QUEUE_FAMILIES.map(str::to_owned).to_vec();
    let mut endpoint = endpoint(plan, "/metrics/detailed");
    endpoint.params.insert("family".to_owned(), families);
    // Both endpoints are on the same pod, so their `up` series would collide without this label.
    endpoint
        .relabelings
        .push(Relabeling::set("page", "detailed"));
    endpoint
}

/// Metadata with the labels of `spec.monitoring.labels`, by which a Prometheus selects objects. The
/// operator's own labels win, because it finds its objects by them.
pub(super) fn monitoring_metadata<R: OwnedResource>(plan: &Plan) -> ObjectMeta {
    let metadata = metadata::<R>(plan);
    let mut labels = plan.spec.monitoring.labels.clone();
    labels.extend(metadata.labels.unwrap_or_default());
    ObjectMeta {
        labels: Some(labels),
        ..metadata
    }
}

/// Specification of a ServiceMonitor (`monitoring.coreos.com/v1`), with the fields that the
/// operator sets.
#[derive(CustomResource, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[kube(
    group = "monitoring.coreos.com",
    version = "v1",
    kind = "ServiceMonitor",
    namespaced,
    schema = "disabled"
)]
#[kube(derive = "PartialEq")]
#[serde(rename_all = "camelCase", default)]
#[expect(
    missing_docs,
    reason = "the Prometheus operator's API reference describes the fields"
)]
pub struct ServiceMonitorSpec {
    pub selector: LabelSelector,
    pub job_label: String,
    pub endpoints: Vec<Endpoint>,
}

/// A scrape endpoint.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[expect(
    missing_docs,
    reason = "the Prometheus operator's API reference describes the fields"
)]
pub struct Endpoint {
    pub port: String,
    pub path: String,
    pub interval: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub params: BTreeMap<String, Vec<String>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub relabelings: Vec<Relabeling>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authorization: Option<Authorization>,
}

/// The bearer token that Prometheus sends.
#[derive(Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Authorization {
    /// Entry of a Secret with the token.
    pub credentials: SecretKey,
}

/// A label that Prometheus sets to a fixed text.
#[derive(Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
#[serde(rename_all = "camelCase", default)]
#[expect(
    missing_docs,
    reason = "the Prometheus operator's API reference describes the fields"
)]
pub struct Relabeling {
    pub action: String,
    pub target_label: String,
    pub replacement: String,
}

impl Relabeling {
    fn set(label: &str, value: &str) -> Self {
        Self {
            action: "replace".into(),
            target_label: label.into(),
            replacement: value.into(),
        }
    }
}
