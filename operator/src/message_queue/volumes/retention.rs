//! Decides which PVCs survive a deletion or scale-down.
//!
//! The StatefulSet controller keeps PVC owner references in line with `deletionPolicy`, but only for pods that exist. A stopped
//! broker's PVC could keep a stale owner and be garbage-collected, so `retain_volume` removes that owner.
//!
//! A broker removed from a cluster can never rejoin with its old volume, so `delete_surplus_volumes` has it deleted with the pod.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::{Patch, PatchParams};
use kube::{Api, Resource, ResourceExt};
use serde_json::json;

use crate::message_queue::apply::{ApplyError, Writer, write_error};
use crate::message_queue::observe::Observed;
use crate::message_queue::resources::owned::OwnedResource;
use crate::message_queue::resources::stateful_set::BrokerStatefulSet;
use crate::message_queue::status::{Problem, Reason};
use crate::message_queue::validate::Plan;
use warren_crds::DeletionPolicy;
use warren_crds::names::FIELD_MANAGER;

/// Removes the StatefulSet from the owners of `claim` if the broker is stopped and its volume must
/// be retained.
///
/// # Errors
/// The API server does not respond, or another client has changed the claim since it was read.
pub(crate) async fn retain_volume(
    writer: &mut Writer<'_>,
    plan: &Plan,
    claim: &PersistentVolumeClaim,
) -> Result<(), ApplyError> {
    let must_retain = plan.spec.storage.deletion_policy == DeletionPolicy::Retain;
    if !must_retain || plan.spec.replicas > 0 {
        return Ok(());
    }
    let owners = without_stateful_set(
        claim.owner_references(),
        &BrokerStatefulSet::name(&plan.queue),
    );
    if owners == claim.owner_references() {
        return Ok(());
    }
    let kind = PersistentVolumeClaim::kind(&());
    let name = claim.name_any();
    let api: Api<PersistentVolumeClaim> = Api::namespaced(writer.client.clone(), writer.namespace);
    // The resourceVersion precondition keeps us from dropping a concurrently added owner.
    let metadata = json!({"uid": claim.uid(), "resourceVersion": claim.resource_version(), "ownerReferences": owners});
    let patch = Patch::Merge(json!({"metadata": metadata}));
    let parameters = PatchParams {
        field_manager: Some(FIELD_MANAGER.into()),
        ..PatchParams::default()
    };
    api.patch_metadata(&name, &parameters, &patch)
        .await
        .map_err(|source| write_error("retain", &kind, &name, source))?;
    writer.record_update(&kind, &name);
    Ok(())
}

/// Sets `whenScaled: Delete` during a cluster's scale-down, so that the removed pods' PVCs are deleted.
///
/// PVCs are kept when scaling to zero, and when someone else has scaled up a single broker's StatefulSet (`is_cluster` is false).
pub(crate) fn delete_surplus_volumes(
    desired: &mut StatefulSet,
    found: &StatefulSet,
    is_cluster: bool,
) {
    let pods = found.status.as_ref().map_or(0, |status| status.replicas);
    // After a scale-down to one broker, `is_cluster` may be false while the other pods are still terminating.
    let was_cluster = when_scaled(found) == Some(DELETE);
    let Some(spec) = &mut desired.spec else {
        return;
    };
    let needed = spec.replicas.unwrap_or(0);
    if needed > 0
        && pods > needed
        && (is_cluster || was_cluster)
        && let Some(policy) = &mut spec.persistent_volume_claim_retention_policy
    {
        policy.when_scaled = Some(DELETE.into());
    }
}

/// Reports terminating PVCs that `plan` still needs. Each one lasts only as long as its pod.
pub(crate) fn deleted_claims(plan: &Plan, observed: &Observed) -> Option<Problem> {
    // For a single broker, validation refuses the spec instead.
    plan.replication.as_ref()?;
    let deleted = observed.deleted_claims(plan.pods());
    (!deleted.is_empty()).then(|| Problem {
        reason: Reason::VolumeDeleted,
        message: format!(
            "these PersistentVolumeClaims are being deleted and will be removed when their pods terminate: {}. Delete the affected \
             pods one at a time, waiting for each replacement to catch up and become ready",
            deleted.join(", ")
        ),
    })
}

const DELETE: &str = "Delete";

fn when_scaled(set: &StatefulSet) -> Option<&str> {
    let spec = set.spec.as_ref()?;
    let policy = spec.persistent_volume_claim_retention_policy.as_ref()?;
    policy.when_scaled.as_deref()
}

/// All owners except the StatefulSet of this name.
fn without_stateful_set(owners: &[OwnerReference], name: &str) -> Vec<OwnerReference> {
    owners
        .iter()
        .filter(|owner| owner.kind != StatefulSet::kind(&()) || owner.name != name)
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_smaller_cluster_deletes_volumes() {
        let policy = |replicas: i32, found: &str, is_cluster: bool| {
            let set = json!({
                "spec": {
                    "selector": {}, "template": {}, "replicas": replicas,
                    "persistentVolumeClaimRetentionPolicy": {"whenScaled": found},
                },
                "status": {"replicas": 3},
            });
            let found: StatefulSet = serde_json::from_value(set).unwrap();
            let mut desired = found.clone();
            let policy = &mut desired.spec.as_mut().unwrap();
            let policy = &mut policy.persistent_volume_claim_retention_policy;
            policy.as_mut().unwrap().when_scaled = Some("Retain".into());
            delete_surplus_volumes(&mut desired, &found, is_cluster);
            when_scaled(&desired).unwrap().to_owned()
        };
        assert_eq!(policy(1, "Retain", true), "Delete");
        assert_eq!(policy(1, "Delete", false), "Delete", "the pods are ending");
        assert_eq!(policy(1, "Retain", false), "Retain", "a single broker");
        assert_eq!(policy(0, "Retain", true), "Retain", "a stopped cluster");
        assert_eq!(policy(3, "Delete", true), "Retain");
        assert_eq!(policy(5, "Retain", true), "Retain");
    }

    #[test]
    fn a_claim_loses_its_stateful_set_and_no_other_owner() {
        let owner = |kind: &str, name: &str| OwnerReference {
            kind: kind.into(),
            name: name.into(),
            ..Default::default()
        };
        let owners = [
            owner("StatefulSet", "hello"),
            owner("StatefulSet", "other"),
            owner("Backup", "hello"),
        ];
        assert_eq!(without_stateful_set(&owners, "hello"), owners[1..]);
    }
}
