//! The PodDisruptionBudget that protects broker pods from voluntary evictions.

use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;

use super::metadata;
use super::owned::OwnedResource;
use crate::message_queue::validate::Plan;
use warren_crds::names::MessageQueueKey;

const NO_PODS: IntOrString = IntOrString::Int(0);

/// Allows one unavailable pod. With zero, a single broker would block a node drain forever.
pub(crate) struct BrokerDisruptionBudget;

impl OwnedResource for BrokerDisruptionBudget {
    type Object = PodDisruptionBudget;

    fn name(queue: &MessageQueueKey) -> String {
        queue.name.clone()
    }

    fn build(plan: &Plan) -> Option<PodDisruptionBudget> {
        if !plan.spec.has_disruption_budget() {
            return None;
        }
        Some(PodDisruptionBudget {
            metadata: metadata::<Self>(plan),
            spec: Some(PodDisruptionBudgetSpec {
                max_unavailable: Some(IntOrString::Int(1)),
                selector: Some(LabelSelector {
                    match_labels: Some(plan.queue.selector()),
                    ..LabelSelector::default()
                }),
                unhealthy_pod_eviction_policy: Some(unhealthy_eviction(plan).into()),
                ..PodDisruptionBudgetSpec::default()
            }),
            status: None,
        })
    }
}

/// Forbids all evictions. The operator and a node drain could otherwise stop two brokers at the same time.
pub(crate) fn forbid_evictions(budget: &mut PodDisruptionBudget) {
    if let Some(spec) = &mut budget.spec {
        spec.max_unavailable = Some(NO_PODS);
    }
}

/// Returns whether the budget forbids evictions, and no earlier one is in progress.
pub(crate) fn has_no_evictions(budget: &PodDisruptionBudget) -> bool {
    let spec = budget.spec.as_ref();
    let status = budget.status.as_ref();
    let evicted = status.and_then(|status| status.disrupted_pods.as_ref());
    spec.is_some_and(|spec| spec.max_unavailable == Some(NO_PODS))
        && evicted.is_none_or(|pods| pods.is_empty())
}

/// An unready single broker must not block a drain. In a cluster, though, it may hold a message's only other replica.
fn unhealthy_eviction(plan: &Plan) -> &'static str {
    match plan.replication {
        Some(_) => "IfHealthyBudget",
        None => "AlwaysAllow",
    }
}
