//! Changes of a running MessageQueue.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Secret, Service};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use warren_crds::MessageQueue;
use warren_operator::message_queue::reconcile::Outcome;
use warren_operator::message_queue::status::{PAUSED, READY, UPGRADE_PENDING, find};

use crate::test_namespace::TestNamespace;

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
        "OperatorVersionChanged"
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
