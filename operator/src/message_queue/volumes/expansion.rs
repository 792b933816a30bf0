//! Online volume expansion, and size or StorageClass changes before the first PVC is bound.
//!
//! `volumeClaimTemplates` is immutable, so `expand_volume` deletes the StatefulSet and the same reconcile recreates it:
//!
//! - Bound PVC: expand it first, then orphan-delete the StatefulSet. The new one adopts the pods.
//! - Unbound PVC: it can't be modified, so make the StatefulSet its owner, then cascade-delete StatefulSet, pod and PVC. If other
//!   brokers have bound PVCs, replace only the StatefulSet and leave the PVC for the user to delete.
//! - No PVC (rejected by a quota, for example): replace only the StatefulSet.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions, PropagationPolicy};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::message_queue::apply::{ApplyError, Writer, write_error};
use crate::message_queue::observe::Observed;
use crate::message_queue::validate::Plan;
use crate::platform::api_server::error_message;
use warren_crds::names::FIELD_MANAGER;
use warren_crds::quantity;

/// How long to wait for the garbage collector to orphan the pods before leaving it to the next reconcile.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Result of a volume expansion.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct VolumeExpansion {
    /// The volume claim of the first broker pod after the expansion.
    pub(crate) claim: Option<PersistentVolumeClaim>,
    /// Error message of the API server, if it rejected the expansion.
    pub(crate) rejection: Option<String>,
    /// True if the StatefulSet was deleted and must be created again.
    pub(crate) is_set_deleted: bool,
    /// True if the PVC is unbound and must be replaced, which requires the StatefulSet to own it first.
    pub(crate) must_own_claim: bool,
    /// True if the PVC is unbound, differs from the spec, and must be deleted by the user.
    pub(crate) must_delete_claim: bool,
}

/// Expands the PVCs to the size in `plan`, and deletes the StatefulSet if its claim template is out of date.
///
/// # Errors
/// The API server does not respond. A rejected expansion is not an error; see
/// [`VolumeExpansion::rejection`].
pub(crate) async fn expand_volume(
    writer: &mut Writer<'_>,
    plan: &Plan,
    observed: &Observed,
) -> Result<VolumeExpansion, ApplyError> {
    let size = &plan.spec.storage.size;
    let mut expansion = VolumeExpansion {
        claim: observed.volume_claim.clone(),
        ..VolumeExpansion::default()
    };
    if let (Some(claim), Some(set)) = (&observed.volume_claim, &observed.objects.stateful_set)
        && plan.spec.replicas > 0
        && !is_bound(claim)
        && (differs(claim, plan) || has_other_class(set, plan))
    {
        if other_claims(observed).any(is_bound) {
            // Don't cascade: that would also delete the other brokers' PVCs, which hold messages.
            expansion.must_delete_claim = differs(claim, plan);
            if has_other_template(set, plan) {
                writer.delete_set(set, PropagationPolicy::Orphan).await?;
                expansion.is_set_deleted = true;
            }
            return Ok(expansion);
        }
        let mut owners = claim.owner_references().iter();
        if owners.any(|owner| Some(&owner.uid) == set.uid().as_ref()) {
            writer
                .delete_set(set, PropagationPolicy::Background)
                .await?;
            expansion.claim = None;
            expansion.is_set_deleted = true;
        } else {
            expansion.must_own_claim = true;
        }
        return Ok(expansion);
    }
    if let (None, Some(set)) = (&observed.volume_claim, &observed.objects.stateful_set)
        && has_other_template(set, plan)
    {
        writer.delete_set(set, PropagationPolicy::Orphan).await?;
        expansion.is_set_deleted = true;
        return Ok(expansion);
    }
    let claims = observed.volume_claim.iter().chain(other_claims(observed));
    for claim in claims {
        if !is_smaller(requested_size(claim), size) {
            continue;
        }
        match writer.expand_claim(claim, size).await {
            Ok(expanded) if Some(claim) == observed.volume_claim.as_ref() => {
                expansion.claim = Some(expanded);
            }
            Ok(_) => {}
            Err(ApplyError::Write { source, .. }) if is_rejection(&source) => {
                expansion.rejection = Some(error_message(&source));
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(set) = &observed.objects.stateful_set
        && is_smaller(template_size(set), size)
        && expansion.rejection.is_none()
    {
        writer.delete_set(set, PropagationPolicy::Orphan).await?;
        expansion.is_set_deleted = true;
    }
    Ok(expansion)
}

fn other_claims(observed: &Observed) -> impl Iterator<Item = &PersistentVolumeClaim> {
    observed.replication.iter().flat_map(|it| &it.claims)
}

/// Copies size and StorageClass of the claims of `found` to `desired`, because the templates of an
/// existing StatefulSet are immutable.
pub(crate) fn keep_claim_template(desired: &mut StatefulSet, found: &StatefulSet) {
    let Some(size) = template_size(found) else {
        return;
    };
    let templates = desired
        .spec
        .as_mut()
        .and_then(|spec| spec.volume_claim_templates.as_mut());
    for template in templates.into_iter().flatten() {
        let Some(spec) = &mut template.spec else {
            continue;
        };
        spec.storage_class_name = template_class(found).cloned();
        let resources = spec.resources.as_mut();
        if let Some(requests) = resources.and_then(|resources| resources.requests.as_mut()) {
            requests.insert(STORAGE.to_owned(), size.clone());
        }
    }
}

/// Makes Kubernetes delete the claims of `set` together with it.
pub(crate) fn own_claims(set: &mut StatefulSet) {
    if let Some(spec) = &mut set.spec
        && let Some(policy) = &mut spec.persistent_volume_claim_retention_policy
    {
        policy.when_deleted = Some("Delete".into());
    }
}

/// Returns whether the PVC is bound, and so may hold messages.
pub(crate) fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    if let Some(spec) = &claim.spec
        && spec.volume_name.is_some()
    {
        return true;
    }
    let phase = claim
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    phase.is_some_and(|phase| phase != "Pending")
}

/// Returns whether a claim has another size or StorageClass than the spec names.
fn differs(claim: &PersistentVolumeClaim, plan: &Plan) -> bool {
    if is_other_size(requested_size(claim), plan) {
        return true;
    }
    let found = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.storage_class_name.as_ref());
    plan.spec
        .storage
        .storage_class_name
        .as_ref()
        .is_some_and(|class| found != Some(class))
}

/// Returns whether `set` creates claims with another size or StorageClass than the spec
/// names.
fn has_other_template(set: &StatefulSet, plan: &Plan) -> bool {
    is_other_size(template_size(set), plan) || has_other_class(set, plan)
}

fn is_other_size(size: Option<&Quantity>, plan: &Plan) -> bool {
    let desired = &plan.spec.storage.size;
    size.is_some_and(|size| !quantity::equal(&size.0, &desired.0))
}

/// Returns whether `set` creates claims with another StorageClass than the spec names.
fn has_other_class(set: &StatefulSet, plan: &Plan) -> bool {
    template_class(set) != plan.spec.storage.storage_class_name.as_ref()
}

fn template_class(set: &StatefulSet) -> Option<&String> {
    let templates = set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    templates
        .first()?
        .spec
        .as_ref()?
        .storage_class_name
        .as_ref()
}

const STORAGE: &str = "storage";

/// Size that a claim requests.
pub fn requested_size(claim: &PersistentVolumeClaim) -> Option<&Quantity> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    resources.requests.as_ref()?.get(STORAGE)
}

/// Current size of the volume of a claim.
pub(crate) fn volume_size(claim: &PersistentVolumeClaim) -> Option<&Quantity> {
    claim.status.as_ref()?.capacity.as_ref()?.get(STORAGE)
}

/// Returns whether `size` is known and less than `other`.
pub(crate) fn is_smaller(size: Option<&Quantity>, other: &Quantity) -> bool {
    size.is_some_and(|size| quantity::less(&size.0, &other.0))
}

fn template_size(set: &StatefulSet) -> Option<&Quantity> {
    let templates = set.spec.as_ref()?.volume_claim_templates.as_ref()?;
    requested_size(templates.first()?)
}

fn is_rejection(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if [403, 422].contains(&status.code))
}

impl Writer<'_> {
    async fn expand_claim(
        &mut self,
        claim: &PersistentVolumeClaim,
        size: &Quantity,
    ) -> Result<PersistentVolumeClaim, ApplyError> {
        let kind = PersistentVolumeClaim::kind(&());
        let name = claim.name_any();
        let api: Api<PersistentVolumeClaim> = Api::namespaced(self.client.clone(), self.namespace);
        let requests = BTreeMap::from([(STORAGE, size)]);
        // The UID precondition fails if the PVC was recreated in the meantime.
        let patch = json!({
            "metadata": {"uid": claim.uid()},
            "spec": {"resources": {"requests": requests}},
        });
        let parameters = PatchParams {
            field_manager: Some(FIELD_MANAGER.into()),
            ..PatchParams::default()
        };
        let expanded = api
            .patch(&name, &parameters, &Patch::Merge(patch))
            .await
            .map_err(|source| write_error("enlarge", &kind, &name, source))?;
        self.record_update(&kind, &name);
        Ok(expanded)
    }

    /// Deletes `set` and waits until it is gone. `propagation` decides about its pods and claims.
    async fn delete_set(
        &mut self,
        set: &StatefulSet,
        propagation: PropagationPolicy,
    ) -> Result<(), ApplyError> {
        let kind = StatefulSet::kind(&());
        let name = set.name_any();
        let api: Api<StatefulSet> = Api::namespaced(self.client.clone(), self.namespace);
        let parameters = DeleteParams {
            preconditions: Some(Preconditions {
                uid: set.uid(),
                resource_version: None,
            }),
            propagation_policy: Some(propagation),
            ..DeleteParams::default()
        };
        match api.delete(&name, &parameters).await {
            Ok(_) => self.count_write(&kind),
            Err(kube::Error::Api(status)) if status.is_not_found() => return Ok(()),
            Err(source) => return Err(write_error("replace", &kind, &name, source)),
        }
        let start = Instant::now();
        while start.elapsed() < ORPHAN_TIMEOUT {
            match api.get_metadata_opt(&name).await {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => sleep(POLL_PERIOD).await,
                Err(source) => return Err(write_error("replace", &kind, &name, source)),
            }
        }
        Err(ApplyError::StillExists {
            kind: kind.into_owned(),
            name,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::apps::v1::StatefulSetSpec;
    use k8s_openapi::api::core::v1::{PersistentVolumeClaimSpec, VolumeResourceRequirements};

    fn set(size: &str) -> StatefulSet {
        let requests = BTreeMap::from([(STORAGE.to_owned(), Quantity(size.into()))]);
        let resources = VolumeResourceRequirements {
            requests: Some(requests),
            ..Default::default()
        };
        let spec = PersistentVolumeClaimSpec {
            resources: Some(resources),
            ..Default::default()
        };
        let template = PersistentVolumeClaim {
            spec: Some(spec),
            ..Default::default()
        };
        let spec = StatefulSetSpec {
            volume_claim_templates: Some(vec![template]),
            ..Default::default()
        };
        StatefulSet {
            spec: Some(spec),
            ..StatefulSet::default()
        }
    }

    #[test]
    fn sizes_are_compared_by_value() {
        let quantity = |text: &str| Quantity(text.into());
        assert!(is_smaller(Some(&quantity("1Gi")), &quantity("1025Mi")));
        assert!(!is_smaller(Some(&quantity("1Gi")), &quantity("1024Mi")));
        assert!(!is_smaller(Some(&quantity("2Gi")), &quantity("1Gi")));
        assert!(!is_smaller(None, &quantity("1Gi")));
    }

    #[test]
    fn a_claim_without_a_volume_is_not_bound() {
        let claim = |phase: &str| -> PersistentVolumeClaim {
            serde_json::from_value(json!({"status": {"phase": phase}})).unwrap()
        };
        assert!(!is_bound(&claim("Pending")));
        assert!(is_bound(&claim("Bound")) && is_bound(&claim("Lost")));
        let bound = json!({"spec": {"volumeName": "pv-1"}, "status": {"phase": "Pending"}});
        assert!(is_bound(&serde_json::from_value(bound).unwrap()));
    }

    #[test]
    fn another_size_or_class_is_a_difference() {
        let claim = |class: Option<&str>, size: &str| -> PersistentVolumeClaim {
            let resources = json!({"requests": {"storage": size}});
            let spec = json!({"storageClassName": class, "resources": resources});
            serde_json::from_value(json!({"spec": spec})).unwrap()
        };
        let mut plan =
            crate::message_queue::resources::tests::plan(warren_crds::MessageQueueSpec::default());
        assert!(
            !differs(&claim(Some("standard"), "10Gi"), &plan),
            "any class"
        );
        assert!(differs(&claim(Some("standard"), "1Gi"), &plan));
        plan.spec.storage.storage_class_name = Some("fast".into());
        assert!(!differs(&claim(Some("fast"), "10240Mi"), &plan));
        assert!(differs(&claim(Some("fats"), "10Gi"), &plan));
        assert!(differs(&claim(None, "10Gi"), &plan));
    }

    #[test]
    fn a_template_that_stays_keeps_its_size() {
        let mut wanted = set("2Gi");
        keep_claim_template(&mut wanted, &set("1Gi"));
        assert_eq!(wanted, set("1Gi"));
    }
}
