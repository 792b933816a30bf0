//! Changes of a running MessageQueue.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, Secret, Service};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::runtime::wait::await_condition;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use warren_operator::api::MessageQueue;
use warren_operator::message_queue::reconcile::{Outcome, reconcile};
use warren_operator::message_queue::resources::owned::is_controlled_by;
use warren_operator::message_queue::status::{DEGRADED, PAUSED, READY, UPGRADE_PENDING, find};
use warren_operator::message_queue::volumes::expansion::requested_size;

use crate::kubernetes::within;
use crate::test_namespace::{TestNamespace, killed_after};

impl TestNamespace {
    /// Annotates a MessageQueue as a user does. `Null` removes the annotation.
    async fn annotate(&self, name: &str, key: &str, value: Value) {
        let annotations = json!({"metadata": {"annotations": {key: value}}});
        self.api::<MessageQueue>()
            .patch(name, &PatchParams::default(), &Patch::Merge(annotations))
            .await
            .unwrap();
    }

    /// Reasons of the Events about the MessageQueue `name`.
    async fn event_reasons(&self, name: &str) -> Vec<String> {
        let events = self
            .api::<Event>()
            .list(&ListParams::default())
            .await
            .unwrap();
        let is_about = |event: &Event| {
            event
                .regarding
                .as_ref()
                .is_some_and(|about| about.name.as_deref() == Some(name))
        };
        events
            .into_iter()
            .filter(is_about)
            .filter_map(|event| event.reason)
            .collect()
    }
}

#[tokio::test]
async fn a_paused_message_queue_is_unchanged_until_the_annotation_is_removed() {
    let setup = TestNamespace::new("paused").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 0).await;
    setup.reconcile("hello").await;
    setup
        .annotate("hello", "warrenmq.dev/paused", json!("true"))
        .await;
    setup
        .apply(
            "hello",
            json!({"replicas": 0, "image": "localhost:1/other"}),
        )
        .await
        .unwrap();
    let services = setup.api::<Service>();
    services
        .delete("hello", &DeleteParams::default())
        .await
        .unwrap();
    let version = async || {
        setup
            .api::<StatefulSet>()
            .get("hello")
            .await
            .unwrap()
            .resource_version()
    };
    let before = version().await;

    assert_eq!(setup.reconcile("hello").await, Outcome::Paused);
    assert_eq!(
        setup.writes_of_reconcile("hello").await,
        0,
        "the pause is told once"
    );
    let status = setup.status("hello").await;
    assert_eq!(find(&status, PAUSED).unwrap().status, "True");
    assert_eq!(find(&status, READY).unwrap().reason, "Stopped");
    assert_eq!(
        status.observed_generation,
        Some(1),
        "the second generation was not carried out"
    );
    assert_eq!(
        (
            version().await,
            services.get_opt("hello").await.unwrap().is_some()
        ),
        (before, false)
    );

    setup
        .annotate("hello", "warrenmq.dev/paused", Value::Null)
        .await;
    setup.reconcile("hello").await;
    assert_eq!(
        setup.pod("hello").await.containers[0].image.as_deref(),
        Some("localhost:1/other")
    );
    assert!(services.get_opt("hello").await.unwrap().is_some());
    let status = setup.status("hello").await;
    assert_eq!(
        (find(&status, PAUSED), status.observed_generation),
        (None, Some(2))
    );
    let reasons = setup.event_reasons("hello").await;
    assert!(
        ["Paused", "Resumed"]
            .iter()
            .all(|reason| reasons.contains(&(*reason).to_owned())),
        "{reasons:?}"
    );
    setup.end().await;
}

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
    assert_eq!(degraded.reason, "VolumeCannotGrow");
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
        "VolumeCannotGrow"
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
async fn the_deletion_needs_neither_operator_nor_broker() {
    let setup = TestNamespace::new("finalizers").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    assert_eq!(
        setup
            .api::<MessageQueue>()
            .get("hello")
            .await
            .unwrap()
            .finalizers(),
        Vec::<String>::new()
    );
    // From here on, no operator runs, and no broker has started.
    setup
        .api::<MessageQueue>()
        .delete("hello", &DeleteParams::foreground())
        .await
        .unwrap();
    setup.await_absence::<MessageQueue>("hello").await;
    setup.await_absence::<StatefulSet>("hello").await;
    setup.await_absence::<Secret>("hello-ca").await;
    setup.end().await;
}

#[tokio::test]
async fn an_operator_upgrade_restarts_no_broker_until_requested() {
    let mut setup = TestNamespace::new("release").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    // An earlier release has created the StatefulSet with another probe.
    let container = json!({"name": "broker", "startupProbe": {"periodSeconds": 9}});
    let earlier = json!({
        "metadata": {"annotations": {"warrenmq.dev/release": "0.0.1"}},
        "spec": {"template": {"spec": {"containers": [container]}}},
    });
    let sets = setup.api::<StatefulSet>();
    sets.patch("hello", &PatchParams::default(), &Patch::Strategic(earlier))
        .await
        .unwrap();
    let period = async || {
        setup.pod("hello").await.containers[0]
            .startup_probe
            .clone()
            .unwrap()
            .period_seconds
    };
    let made = async || sets.get("hello").await.unwrap().metadata.generation;
    let before = made().await;
    setup.await_stateful_set("hello", 0).await;

    setup.reconcile("hello").await;
    setup.reconcile("hello").await;
    assert_eq!((period().await, made().await), (Some(9), before));
    assert_eq!(setup.writes_of_reconcile("hello").await, 0);
    assert_eq!(
        find(&setup.status("hello").await, UPGRADE_PENDING)
            .unwrap()
            .reason,
        "OtherRelease"
    );
    assert!(
        setup
            .event_reasons("hello")
            .await
            .contains(&"UpgradePending".to_owned())
    );

    setup
        .annotate("hello", "warrenmq.dev/restart", json!("today"))
        .await;
    setup.reconcile("hello").await;
    assert_eq!(period().await, Some(1));
    assert_eq!(find(&setup.status("hello").await, UPGRADE_PENDING), None);

    // The chart now has another default image.
    let before = made().await;
    setup.context.settings.broker_image = "localhost:1/warren/next:test".into();
    setup.reconcile("hello").await;
    assert_eq!(made().await, before);
    assert!(find(&setup.status("hello").await, UPGRADE_PENDING).is_some());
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
