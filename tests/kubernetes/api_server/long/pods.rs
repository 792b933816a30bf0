//! Behaviour that depends on a kubelet: image pulls, and volumes that are bound, grown and deleted.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{DeleteParams, PostParams};
use kube::runtime::wait::await_condition;
use kube::{Api, ResourceExt};
use serde_json::json;
use warren_crds::MessageQueue;
use warren_operator::message_queue::reconcile::reconcile;
use warren_operator::message_queue::resources::owned::is_controlled_by;
use warren_operator::message_queue::status::{DEGRADED, READY, find};
use warren_operator::message_queue::volumes::expansion::requested_size;

use crate::kubernetes::within;
use crate::test_namespace::{IMAGE, TestNamespace, killed_after};

impl TestNamespace {
    /// Creates a StorageClass with volume expansion for this test, named after the namespace.
    async fn make_growing_class(&self) -> String {
        let class = json!({
            "apiVersion": "storage.k8s.io/v1", "kind": "StorageClass", "metadata": {"name": self.namespace},
            "provisioner": "warrenmq.dev/local-directory", "volumeBindingMode": "WaitForFirstConsumer",
            "allowVolumeExpansion": true,
        });
        let class: StorageClass = serde_json::from_value(class).unwrap();
        Api::all(self.admin.clone())
            .create(&PostParams::default(), &class)
            .await
            .unwrap()
            .name_any()
    }

    /// Waits until the first broker has a volume.
    async fn await_volume(&self, name: &str) {
        let is_bound = |claim: Option<&PersistentVolumeClaim>| {
            let phase = claim.and_then(|claim| claim.status.as_ref()?.phase.as_deref());
            phase == Some("Bound")
        };
        within(await_condition(
            self.api(),
            &format!("data-{name}-0"),
            is_bound,
        ))
        .await
        .unwrap();
    }

    async fn claim_size(&self, name: &str) -> String {
        let claim: PersistentVolumeClaim = self.api().get(&format!("data-{name}-0")).await.unwrap();
        requested_size(&claim).unwrap().0.clone()
    }
}

#[tokio::test]
async fn a_failed_image_pull_is_reported() {
    let setup = TestNamespace::new("image").await;
    setup
        .apply("hello", json!({"storage": {"size": "64Mi"}}))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let failed = |pod: Option<&Pod>| {
        let statuses = pod
            .and_then(|pod| pod.status.clone()?.container_statuses)
            .unwrap_or_default();
        let waiting = statuses
            .first()
            .and_then(|broker| broker.state.clone()?.waiting?.reason);
        matches!(
            waiting.as_deref(),
            Some("ErrImagePull" | "ImagePullBackOff")
        )
    };
    within(await_condition(setup.api::<Pod>(), "hello-0", failed))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let ready = find(&setup.status("hello").await, READY).unwrap().clone();
    assert_eq!(
        (ready.status.as_str(), ready.reason.as_str()),
        ("False", "ImagePullFailed")
    );
    assert!(ready.message.contains(IMAGE), "{}", ready.message);
    setup.end().await;
}

#[tokio::test]
async fn a_volume_grows_under_the_same_pod() {
    let setup = TestNamespace::new("growth").await;
    let class = setup.make_growing_class().await;
    let storage = |size: &str| json!({"storage": {"size": size, "storageClassName": class}});
    setup.apply("hello", storage("64Mi")).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_volume("hello").await;
    let pods = setup.api::<Pod>();
    let sets = setup.api::<StatefulSet>();
    let pod = pods.get("hello-0").await.unwrap().uid();
    let set = sets.get("hello").await.unwrap().uid();

    setup.apply("hello", storage("128Mi")).await.unwrap();
    setup.reconcile("hello").await;
    assert_eq!(setup.claim_size("hello").await, "128Mi");
    let next = sets.get("hello").await.unwrap();
    assert_ne!(next.uid(), set, "a template cannot be changed");
    let template = next
        .spec
        .as_ref()
        .unwrap()
        .volume_claim_templates
        .as_ref()
        .unwrap()[0]
        .clone();
    assert_eq!(requested_size(&template).unwrap().0, "128Mi");
    let owner = next.uid().unwrap();
    let is_taken_over =
        move |pod: Option<&Pod>| pod.is_some_and(|pod| is_controlled_by(&pod.metadata, &owner));
    let kept = within(await_condition(pods, "hello-0", is_taken_over))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        (kept.uid(), kept.metadata.deletion_timestamp),
        (pod, None),
        "the pod is the one that was there"
    );

    setup.reconcile("hello").await;
    assert_eq!(
        setup.status("hello").await.volume_size.as_deref(),
        Some("128Mi")
    );
    let refusal = setup
        .apply("hello", storage("64Mi"))
        .await
        .map(|_| ())
        .unwrap_err()
        .to_string();
    assert!(
        refusal.contains("spec.storage.size cannot be less than the size of the volume"),
        "{refusal}"
    );
    Api::<StorageClass>::all(setup.admin.clone())
        .delete(&class, &DeleteParams::default())
        .await
        .unwrap();
    setup.end().await;
}

#[tokio::test]
async fn a_rejected_volume_expansion_is_reported_and_can_be_reverted() {
    let setup = TestNamespace::new("rigid").await;
    let apply = async |size: &str| {
        setup
            .apply("hello", json!({"storage": {"size": size}}))
            .await
    };
    apply("64Mi").await.unwrap();
    setup.reconcile("hello").await;
    setup.await_volume("hello").await;
    let set = setup.api::<StatefulSet>().get("hello").await.unwrap().uid();

    apply("1Gi").await.unwrap();
    setup.reconcile("hello").await;
    let degraded = find(&setup.status("hello").await, DEGRADED)
        .unwrap()
        .clone();
    assert_eq!(degraded.reason, "VolumeExpansionFailed");
    assert!(
        degraded.message.contains("must support resize"),
        "{}",
        degraded.message
    );
    assert_eq!(
        (
            setup.claim_size("hello").await.as_str(),
            setup.status("hello").await.volume_size.as_deref()
        ),
        ("64Mi", Some("64Mi"))
    );

    apply("64Mi").await.unwrap();
    setup.reconcile("hello").await;
    assert_ne!(
        find(&setup.status("hello").await, DEGRADED).unwrap().reason,
        "VolumeExpansionFailed"
    );
    assert_eq!(
        setup.api::<StatefulSet>().get("hello").await.unwrap().uid(),
        set
    );
    setup.end().await;
}

#[tokio::test]
async fn a_stopped_broker_starts_again_with_the_same_volume() {
    let setup = TestNamespace::new("sleep").await;
    let apply = async |replicas: i32| {
        setup
            .apply(
                "hello",
                json!({"replicas": replicas, "storage": {"size": "64Mi"}}),
            )
            .await
            .unwrap();
        setup.reconcile("hello").await;
        setup.await_stateful_set("hello", replicas).await;
    };
    apply(1).await;
    setup.await_volume("hello").await;
    let claims = setup.api::<PersistentVolumeClaim>();
    let claim = claims.get("data-hello-0").await.unwrap().uid();
    apply(0).await;
    setup.await_absence::<Pod>("hello-0").await;
    setup.reconcile("hello").await;
    assert_eq!(
        find(&setup.status("hello").await, READY).unwrap().reason,
        "Stopped"
    );
    apply(1).await;
    assert_eq!(claims.get("data-hello-0").await.unwrap().uid(), claim);
    setup.end().await;
}

#[tokio::test]
async fn a_deletion_policy_applies_to_the_volume_of_a_stopped_broker() {
    let setup = TestNamespace::new("policy").await;
    let apply = async |replicas: i32, policy: &str| {
        let storage = json!({"size": "64Mi", "deletionPolicy": policy});
        setup
            .apply("hello", json!({"replicas": replicas, "storage": storage}))
            .await
            .unwrap();
        setup.reconcile("hello").await;
        setup.await_stateful_set("hello", replicas).await;
    };
    apply(1, "Delete").await;
    setup.await_volume("hello").await;
    let claims = setup.api::<PersistentVolumeClaim>();
    let is_owned = |claim: Option<&PersistentVolumeClaim>| {
        claim.is_some_and(|claim| !claim.owner_references().is_empty())
    };
    within(await_condition(claims.clone(), "data-hello-0", is_owned))
        .await
        .unwrap();
    apply(0, "Delete").await;
    setup.await_absence::<Pod>("hello-0").await;
    apply(0, "Retain").await;
    // The new status of the StatefulSet reaches the status of the MessageQueue.
    setup.reconcile("hello").await;
    assert_eq!(setup.writes_of_reconcile("hello").await, 0);
    setup
        .api::<MessageQueue>()
        .delete("hello", &DeleteParams::background())
        .await
        .unwrap();
    setup.await_absence::<StatefulSet>("hello").await;
    let kept = claims.get("data-hello-0").await.unwrap();
    assert_eq!(
        (
            kept.owner_references().len(),
            &kept.metadata.deletion_timestamp
        ),
        (0, &None)
    );
    assert!(
        !kept.labels().contains_key("app.kubernetes.io/instance"),
        "by that, Argo CD would take it for its own"
    );
    setup.end().await;
}

#[tokio::test]
async fn an_operator_killed_while_a_volume_grows_converges_under_the_same_pod() {
    let setup = TestNamespace::new("growth-killed").await;
    let class = setup.make_growing_class().await;
    let apply = async |size: usize| {
        let storage = json!({"size": format!("{size}Mi"), "storageClassName": class});
        setup
            .apply("hello", json!({"storage": storage}))
            .await
            .unwrap();
    };
    apply(64).await;
    setup.reconcile("hello").await;
    setup.await_volume("hello").await;
    let pod = setup.api::<Pod>().get("hello-0").await.unwrap().uid();
    let mut size = 64;
    let mut writes = 0;
    let mut completed = false;
    while !completed {
        size += 1;
        apply(size).await;
        let killed = killed_after(writes, &setup.admin);
        completed = reconcile(&killed, &setup.queue("hello")).await.is_ok();
        setup.reconcile("hello").await;
        let size = format!("{size}Mi");
        let context = format!("killed after {writes} writes");
        assert_eq!(setup.claim_size("hello").await, size, "{context}");
        let set = setup.api::<StatefulSet>().get("hello").await.unwrap();
        let template = set.spec.unwrap().volume_claim_templates.unwrap().remove(0);
        assert_eq!(requested_size(&template).unwrap().0, size, "{context}");
        let after = setup.api::<Pod>().get("hello-0").await.unwrap().uid();
        assert_eq!(after, pod, "{context}");
        writes += 1;
    }
    // The operator enlarges the claim, replaces the StatefulSet and writes the status.
    assert!(writes > 4, "{writes}");
    Api::<StorageClass>::all(setup.admin.clone())
        .delete(&class, &DeleteParams::default())
        .await
        .unwrap();
    setup.end().await;
}
