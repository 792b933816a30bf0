//! Computes the final desired objects, without I/O.
//!
//! [`Objects::build`] only sees the plan. Before the workload is applied, `Desired::new` adjusts that output to the live objects,
//! for example to preserve immutable fields.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt;
use warren_crds::MessageQueue;

use crate::message_queue::observe::Observed;
use crate::message_queue::replication::next_restart;
use crate::message_queue::resources::pod_disruption_budget::forbid_evictions;
use crate::message_queue::resources::stateful_set::set_account_uid;
use crate::message_queue::resources::{Objects, route};
use crate::message_queue::status::{self, AVAILABLE, Problem, UPGRADE_PENDING};
use crate::message_queue::upgrade::keep_release;
use crate::message_queue::validate::{Plan, omit_foreign_monitoring};
use crate::message_queue::volumes::expansion::{VolumeExpansion, keep_claim_template, own_claims};
use crate::message_queue::volumes::retention::{delete_surplus_volumes, deleted_claims};

/// What a reconcile has learnt since it observed the cluster.
pub(super) struct Preparation<'a> {
    pub(super) expansion: &'a VolumeExpansion,
    /// UID of the brokers' ServiceAccount, which may just have been created.
    pub(super) account_uid: Option<String>,
    /// The broker pods. Only read if some are unready or their ServiceAccount is about to be pruned.
    pub(super) pods: &'a [Pod],
    /// True if Kubernetes refuses to create any broker pod.
    pub(super) are_pods_refused: bool,
}

/// The objects to apply.
pub(super) struct Desired {
    pub(super) objects: Objects,
    /// The earlier release whose pod template and configuration are kept, if any.
    pub(super) kept_release: Option<String>,
    /// Why an optional object is left out.
    pub(super) omission: Option<Problem>,
}

impl Desired {
    /// Completes `objects`, which were built from `plan`.
    pub(super) fn new(
        mut objects: Objects,
        plan: &Plan,
        observed: &Observed,
        preparation: &Preparation<'_>,
    ) -> Self {
        let found = &observed.objects;
        let foreign_monitoring = omit_foreign_monitoring(&mut objects, found);
        let omission = deleted_claims(plan, observed)
            .or(foreign_monitoring)
            .or_else(|| route::missing_api(plan));

        // Don't pin a broker that never started to the old release: the new one may contain the fix.
        let has_failed_start = preparation.are_pods_refused
            || preparation.pods.iter().any(status::pods::has_failed_start);
        let mut kept_release = None;
        if !has_failed_start || was_available(&observed.queue, found.stateful_set.as_ref()) {
            kept_release = keep_release(&mut objects, plan, found);
        }
        if let Some(set) = &mut objects.stateful_set {
            adapt_claims(set, observed, preparation.expansion);
            if let (Some(_), Some(uid)) = (&objects.service_account, &preparation.account_uid) {
                set_account_uid(set, uid.clone());
            }
        }

        // Block evictions, so that a node drain can't overlap with the restart at the end of this reconcile.
        if let (Some(budget), Some(set)) = (&mut objects.disruption_budget, &found.stateful_set)
            && next_restart(observed, set).is_some()
        {
            forbid_evictions(budget);
        }

        // Keep the ServiceAccount while pods use it. Deleting it invalidates their tokens, even if it is recreated.
        if objects.service_account.is_none()
            && let Some(account) = &found.service_account
            && uses_account(preparation.pods, &account.name_any())
        {
            objects.service_account = Some(account.clone());
        }
        Self {
            objects,
            kept_release,
            omission,
        }
    }
}

/// Keeps the immutable claim template of an existing StatefulSet, and sets what happens to its volumes.
fn adapt_claims(set: &mut StatefulSet, observed: &Observed, expansion: &VolumeExpansion) {
    let found = observed.objects.stateful_set.as_ref();
    let Some(found) = found.filter(|_| !expansion.is_set_deleted) else {
        return;
    };
    keep_claim_template(set, found);
    delete_surplus_volumes(set, found, observed.replication.is_some());
    if expansion.must_own_claim {
        own_claims(set);
    }
}

fn uses_account(pods: &[Pod], name: &str) -> bool {
    let mut specs = pods.iter().flat_map(|pod| &pod.spec);
    specs.any(|spec| spec.service_account_name.as_deref() == Some(name))
}

/// Returns whether the current pod template has ever worked, in which case a failing pod may be the node's fault.
fn was_available(queue: &MessageQueue, set: Option<&StatefulSet>) -> bool {
    let Some(status) = &queue.status else {
        return false;
    };
    let is_true = |type_: &str| {
        status::find(status, type_).is_some_and(|condition| condition.status == "True")
    };
    // An earlier release's template is only kept if it works.
    let was_kept = status.joined_replicas.is_some() && is_true(UPGRADE_PENDING);
    let pods = set.and_then(|set| set.status.as_ref());
    let are_current = pods.is_some_and(|pods| pods.updated_replicas == Some(pods.replicas));
    was_kept || are_current && is_true(AVAILABLE)
}
