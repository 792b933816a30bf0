//! Reports mismatches between the PVC and the spec.
//!
//! A PVC can predate its MessageQueue, because a StatefulSet reuses any PVC with the right name. The operator expands an
//! undersized one if the StorageClass allows it.

use kube::ResourceExt;

use super::{Problem, Reason};
use crate::message_queue::volumes::expansion::{
    VolumeExpansion, is_bound, is_smaller, requested_size, volume_size,
};
use warren_crds::{MessageQueue, quantity};

/// The fix for a PVC that the operator can't replace.
const REPLACE_CLAIM: &str =
    "Delete the PVC and its pod so that both are recreated from the current spec";

/// Reports how the PVC differs from the spec, if at all. A spec without a StorageClass matches any.
pub(super) fn problem(queue: &MessageQueue, expansion: &VolumeExpansion) -> Option<Problem> {
    let claim = expansion.claim.as_ref()?;
    let name = claim.name_any();
    if expansion.must_delete_claim {
        return Some(Problem {
            reason: Reason::VolumeMismatch,
            message: format!(
                "PersistentVolumeClaim {name} is unbound and does not match spec.storage. {REPLACE_CLAIM}"
            ),
        });
    }
    let storage = &queue.spec.storage;
    let size = &requested_size(claim)?.0;
    let desired_size = &storage.size.0;
    if let Some(rejection) = &expansion.rejection {
        return Some(Problem {
            reason: Reason::VolumeExpansionFailed,
            message: format!(
                "cannot expand PersistentVolumeClaim {name} from {size} to {desired_size}: {rejection}. Set spec.storage.size back to \
                 {size}, or allow volume expansion in the StorageClass if the storage supports it"
            ),
        });
    }
    let class = claim
        .spec
        .as_ref()?
        .storage_class_name
        .as_deref()
        .unwrap_or_default();
    let mut differences = Vec::new();
    let mut kept_settings = Vec::new();
    if !quantity::equal(size, desired_size) {
        differences.push(format!(
            "requests {size}, but spec.storage.size is {desired_size}"
        ));
        kept_settings.push(format!("size {size}"));
    }
    if let Some(desired_class) = &storage.storage_class_name
        && desired_class != class
    {
        differences.push(format!(
            "uses StorageClass {class:?}, but spec.storage.storageClassName is {desired_class:?}"
        ));
        kept_settings.push(format!("storageClassName {class:?}"));
    }
    (!differences.is_empty()).then(|| Problem {
        reason: Reason::VolumeMismatch,
        message: format!(
            "PersistentVolumeClaim {name} {}; the broker is using it unchanged. To keep the messages, delete the MessageQueue with \
             deletionPolicy Retain and recreate it with storage {}. To start with an empty volume, delete the MessageQueue and all its \
             PVCs, then recreate the MessageQueue",
            differences.join(" and "),
            kept_settings.join(" and "),
        ),
    })
}

/// Adds the StorageClass to the problem of an unschedulable pod whose claim has no volume.
pub(super) fn explain(problem: Problem, expansion: &VolumeExpansion) -> Problem {
    if problem.reason != Reason::Unschedulable {
        return problem;
    }
    let Some(claim) = expansion.claim.as_ref().filter(|claim| !is_bound(claim)) else {
        return problem;
    };
    let class = claim
        .spec
        .as_ref()
        .and_then(|spec| spec.storage_class_name.as_deref());
    let cause = match class {
        Some(class) => format!("StorageClass {class:?} has not provisioned a volume"),
        None => "the cluster has no default StorageClass".to_owned(),
    };
    let remedy = if expansion.must_delete_claim {
        REPLACE_CLAIM
    } else {
        "You can still change spec.storage.storageClassName"
    };
    Problem {
        message: format!(
            "{}. PersistentVolumeClaim {} is unbound: {cause}. {remedy}",
            problem.message.trim_end_matches('.'),
            claim.name_any()
        ),
        ..problem
    }
}

/// Message while the volume is smaller than its claim.
pub(super) fn expansion_progress(expansion: &VolumeExpansion) -> Option<String> {
    let claim = expansion.claim.as_ref()?;
    let desired = requested_size(claim)?;
    let current = volume_size(claim).filter(|current| is_smaller(Some(current), desired))?;
    Some(format!(
        "PersistentVolumeClaim {} is being expanded from {} to {}",
        claim.name_any(),
        current.0,
        desired.0
    ))
}

#[cfg(test)]
pub(super) mod tests {
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::{
        PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeClaimStatus,
        VolumeResourceRequirements,
    };
    use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    use super::*;
    use warren_crds::{MessageQueueSpec, Storage};

    pub(in crate::message_queue::status) fn claim(
        size: &str,
        class: Option<&str>,
    ) -> PersistentVolumeClaim {
        let requests = BTreeMap::from([("storage".into(), Quantity(size.into()))]);
        PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some("data-hello-0".into()),
                ..ObjectMeta::default()
            },
            spec: Some(PersistentVolumeClaimSpec {
                storage_class_name: class.map(Into::into),
                resources: Some(VolumeResourceRequirements {
                    requests: Some(requests),
                    ..Default::default()
                }),
                ..PersistentVolumeClaimSpec::default()
            }),
            status: None,
        }
    }

    fn message(size: &str, class: Option<&str>, claim: &PersistentVolumeClaim) -> Option<String> {
        let storage = Storage {
            size: Quantity(size.into()),
            storage_class_name: class.map(Into::into),
            ..Storage::default()
        };
        let queue = MessageQueue::new(
            "hello",
            MessageQueueSpec {
                storage,
                ..MessageQueueSpec::default()
            },
        );
        let expansion = VolumeExpansion {
            claim: Some(claim.clone()),
            ..VolumeExpansion::default()
        };
        problem(&queue, &expansion).map(|problem| problem.message)
    }

    #[test]
    fn another_size_is_reported_with_the_remedy() {
        let message = message("3Gi", None, &claim("1Gi", Some("standard"))).unwrap();
        assert_eq!(
            message,
            "PersistentVolumeClaim data-hello-0 requests 1Gi, but spec.storage.size is 3Gi; the broker is using it unchanged. To keep \
             the messages, delete the MessageQueue with deletionPolicy Retain and recreate it with storage size 1Gi. To start with \
             an empty volume, delete the MessageQueue and all its PVCs, then recreate the MessageQueue"
        );
    }

    #[test]
    fn another_class_is_reported() {
        let message = message("1Gi", Some("fast"), &claim("1Gi", Some("standard"))).unwrap();
        let difference =
            r#"uses StorageClass "standard", but spec.storage.storageClassName is "fast""#;
        assert!(message.contains(difference), "{message}");
        assert!(
            message.contains(r#"with storage storageClassName "standard""#),
            "{message}"
        );
    }

    #[test]
    fn a_volume_as_specified_is_no_problem() {
        assert_eq!(
            message("1Gi", None, &claim("1024Mi", Some("standard"))),
            None
        );
        assert_eq!(
            message("1Gi", Some("fast"), &claim("1Gi", Some("fast"))),
            None
        );
    }

    #[test]
    fn a_rejected_expansion_is_reported_with_the_remedy() {
        let storage = Storage {
            size: Quantity("3Gi".into()),
            ..Storage::default()
        };
        let queue = MessageQueue::new(
            "hello",
            MessageQueueSpec {
                storage,
                ..MessageQueueSpec::default()
            },
        );
        let expansion = VolumeExpansion {
            claim: Some(claim("1Gi", None)),
            rejection: Some("not allowed".to_owned()),
            ..VolumeExpansion::default()
        };
        let problem = problem(&queue, &expansion).unwrap();
        assert_eq!(problem.reason, Reason::VolumeExpansionFailed);
        let beginning = "cannot expand PersistentVolumeClaim data-hello-0 from 1Gi to 3Gi: not allowed. Set spec.storage.size back";
        assert!(
            problem.message.starts_with(beginning),
            "{}",
            problem.message
        );
    }

    #[test]
    fn an_unschedulable_pod_without_a_volume_names_the_storage_class() {
        let explained = |class: Option<&str>, reason| {
            let problem = Problem {
                reason,
                message: "cannot schedule pod hello-0: not found.".into(),
            };
            let expansion = VolumeExpansion {
                claim: Some(claim("1Gi", class)),
                ..VolumeExpansion::default()
            };
            explain(problem, &expansion).message
        };
        let message = explained(Some("fats"), Reason::Unschedulable);
        let cause =
            "not found. PersistentVolumeClaim data-hello-0 is unbound: StorageClass \"fats\"";
        assert!(message.contains(cause), "{message}");
        assert!(explained(None, Reason::Unschedulable).contains("no default StorageClass"));
        let other = explained(Some("fats"), Reason::ImagePullFailed);
        assert!(other.ends_with("not found."), "{other}");
    }

    #[test]
    fn an_expansion_lasts_until_the_volume_has_the_size_of_its_claim() {
        let progress = |capacity: Option<&str>| {
            let capacity =
                capacity.map(|size| BTreeMap::from([("storage".into(), Quantity(size.into()))]));
            let status = Some(PersistentVolumeClaimStatus {
                capacity,
                ..Default::default()
            });
            let claim = Some(PersistentVolumeClaim {
                status,
                ..claim("2Gi", None)
            });
            expansion_progress(&VolumeExpansion {
                claim,
                ..VolumeExpansion::default()
            })
        };
        let message = "PersistentVolumeClaim data-hello-0 is being expanded from 1Gi to 2Gi";
        assert_eq!(progress(Some("1Gi")).as_deref(), Some(message));
        assert_eq!(
            (progress(Some("2Gi")), progress(Some("3Gi")), progress(None)),
            (None, None, None)
        );
    }
}
