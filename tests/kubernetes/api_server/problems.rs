//! Problems that only the cluster reports, and changes of the cluster that must not stop the operator.

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim, Pod, ResourceQuota, Service, ServiceAccount,
};
use kube::api::{Patch, PatchParams, PostParams};
use kube::runtime::wait::await_condition;
use kube::{Api, ResourceExt};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use warren_crds::MessageQueue;
use warren_operator::message_queue::reconcile::Outcome;
use warren_operator::message_queue::status::{DEGRADED, READY, STALLED, find};

use crate::kubernetes::{HANG, within};
use crate::test_namespace::{Controller, TestNamespace};

impl TestNamespace {
    /// Reconciles until the condition Degraded has this reason, and returns its message.
    async fn await_problem(&self, name: &str, reason: &str) -> String {
        let end = Instant::now() + HANG;
        loop {
            self.reconcile(name).await;
            let status = self.status(name).await;
            let degraded = find(&status, DEGRADED).unwrap();
            if degraded.reason == reason {
                return degraded.message.clone();
            }
            assert!(Instant::now() < end, "{}", degraded.reason);
            sleep(Duration::from_millis(500)).await;
        }
    }

    /// Reports the broker container of the pod `hello-0`, as the kubelet does: it runs, or its image cannot be pulled.
    async fn report_container(&self, is_ready: bool) {
        let state = if is_ready {
            json!({"running": {}, "waiting": null})
        } else {
            json!({"running": null, "waiting": {"reason": "ImagePullBackOff"}})
        };
        let container = json!({
            "name": "broker", "image": "x", "imageID": "", "ready": is_ready, "restartCount": 0, "state": state,
        });
        let phase = if is_ready { "Running" } else { "Pending" };
        let ready = json!({"type": "Ready", "status": if is_ready { "True" } else { "False" }});
        let status =
            json!({"phase": phase, "containerStatuses": [container], "conditions": [ready]});
        let pods = self.api::<Pod>();
        let exists = |pod: Option<&Pod>| pod.is_some();
        within(await_condition(pods.clone(), "hello-0", exists))
            .await
            .unwrap();
        let status = Patch::Merge(json!({ "status": status }));
        pods.patch_status("hello-0", &PatchParams::default(), &status)
            .await
            .unwrap();
    }

    /// Creates a ResourceQuota and waits until the API server enforces it.
    async fn create_quota(&self, hard: Value) {
        let quota = json!({"metadata": {"name": "compute"}, "spec": {"hard": hard}});
        let quota: ResourceQuota = serde_json::from_value(quota).unwrap();
        let quotas = self.api::<ResourceQuota>();
        quotas.create(&PostParams::default(), &quota).await.unwrap();
        let has_status = |quota: Option<&ResourceQuota>| {
            quota.is_some_and(|quota| quota.status.as_ref().is_some_and(|it| it.hard.is_some()))
        };
        within(await_condition(quotas, "compute", has_status))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn a_pod_refused_by_a_quota_is_reported() {
    let setup = TestNamespace::new("quota").await;
    setup.create_quota(json!({"requests.cpu": "10m"})).await;
    setup.apply("hello", json!({})).await.unwrap();
    let message = setup.await_problem("hello", "PodRefused").await;
    assert!(message.contains("exceeded quota: compute"), "{message}");
    setup.end().await;
}

#[tokio::test]
async fn a_refused_pod_is_reported_beside_other_pods() {
    let setup = TestNamespace::new("third-pod").await;
    setup.create_quota(json!({"pods": "2"})).await;
    setup.apply("hello", json!({"replicas": 3})).await.unwrap();
    let message = setup.await_problem("hello", "PodRefused").await;
    assert!(message.contains("exceeded quota: compute"), "{message}");
    setup.end().await;
}

#[tokio::test]
async fn the_service_account_stays_until_its_last_pod_has_ended() {
    let setup = TestNamespace::new("used-account").await;
    let controller = Controller::start(&setup).await;
    setup
        .apply("hello", json!({"serviceAccount": {}}))
        .await
        .unwrap();
    let pods = setup.api::<Pod>();
    let exists = |pod: Option<&Pod>| pod.is_some();
    within(await_condition(pods.clone(), "hello-0", exists))
        .await
        .unwrap();
    let set_finalizers = async |finalizers: Value| {
        let patch = Patch::Merge(json!({"metadata": {"finalizers": finalizers}}));
        pods.patch("hello-0", &PatchParams::default(), &patch)
            .await
            .unwrap();
    };
    set_finalizers(json!(["example.org/slow-shutdown"])).await;
    let edited = setup.apply("hello", json!({})).await.unwrap();
    let is_reconciled = |queue: Option<&MessageQueue>| {
        queue.and_then(|it| it.status.as_ref()?.observed_generation) == edited.metadata.generation
    };
    within(await_condition(setup.api(), "hello", is_reconciled))
        .await
        .unwrap();
    setup
        .api::<ServiceAccount>()
        .get("hello-broker")
        .await
        .unwrap();

    set_finalizers(Value::Null).await;
    setup.await_absence::<ServiceAccount>("hello-broker").await;
    controller.end().await;
    setup.end().await;
}

#[tokio::test]
async fn a_stopped_message_queue_is_ready_and_a_refused_one_is_stalled() {
    let setup = TestNamespace::new("kstatus").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 0).await;
    setup.reconcile("hello").await;
    let status = setup.status("hello").await;
    let ready = find(&status, READY).unwrap();
    assert_eq!(
        (ready.status.as_str(), ready.reason.as_str()),
        ("True", "Stopped")
    );
    let tls = json!({"mode": "Secret", "secretName": "missing"});
    let refused = setup
        .apply("hello", json!({"replicas": 0, "tls": tls}))
        .await
        .unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Refused);
    let status = setup.status("hello").await;
    assert_eq!(status.observed_generation, refused.metadata.generation);
    let stalled = find(&status, STALLED).unwrap();
    assert_eq!(
        (stalled.status.as_str(), stalled.reason.as_str()),
        ("True", "CertificateMissing")
    );
    setup.end().await;
}

#[tokio::test]
async fn a_wrong_storage_class_can_be_corrected() {
    let setup = TestNamespace::new("class").await;
    let storage = |class: &str| json!({"storage": {"size": "64Mi", "storageClassName": class}});
    setup.apply("hello", storage("missing")).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 1).await;
    setup.reconcile("hello").await;
    assert_eq!(setup.status("hello").await.volume_size, None);

    setup.apply("hello", storage("corrected")).await.unwrap();
    let end = Instant::now() + HANG;
    let claims = setup.api::<PersistentVolumeClaim>();
    loop {
        setup.reconcile("hello").await;
        let claim = claims.get_opt("data-hello-0").await.unwrap();
        let found = claim.and_then(|claim| claim.spec?.storage_class_name);
        if found.as_deref() == Some("corrected") {
            break;
        }
        assert!(Instant::now() < end, "the claim has {found:?}");
        sleep(Duration::from_millis(500)).await;
    }
    setup.end().await;
}

#[tokio::test]
async fn a_volume_that_a_quota_refuses_can_be_made_smaller() {
    let setup = TestNamespace::new("volume-quota").await;
    setup
        .create_quota(json!({"requests.storage": "512Mi"}))
        .await;
    let storage = |size: &str| json!({"storage": {"size": size}});
    setup.apply("hello", storage("1Gi")).await.unwrap();
    let message = setup.await_problem("hello", "PodRefused").await;
    assert!(message.contains("exceeded quota: compute"), "{message}");

    setup.apply("hello", storage("64Mi")).await.unwrap();
    setup.reconcile("hello").await;
    let claims = setup.api::<PersistentVolumeClaim>();
    let exists = |claim: Option<&PersistentVolumeClaim>| claim.is_some();
    within(await_condition(claims, "data-hello-0", exists))
        .await
        .unwrap();
    setup.end().await;
}

#[tokio::test]
async fn a_broker_that_never_started_takes_the_image_of_the_next_release() {
    let mut setup = TestNamespace::new("heal").await;
    setup.apply("hello", json!({})).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 1).await;
    setup.report_container(false).await;
    setup.context.settings.broker_image = "localhost:1/corrected".into();
    setup.reconcile("hello").await;
    let image = setup.pod("hello").await.containers.remove(0).image;
    assert_eq!(image.as_deref(), Some("localhost:1/corrected"));
    setup.end().await;
}

#[tokio::test]
async fn a_node_that_cannot_pull_the_image_upgrades_no_broker() {
    let mut setup = TestNamespace::new("pull").await;
    setup.apply("hello", json!({})).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 1).await;
    setup.report_container(true).await;
    let is_ready = |set: Option<&StatefulSet>| {
        let status = set.and_then(|set| set.status.as_ref());
        status.is_some_and(|status| status.ready_replicas == Some(1))
    };
    within(await_condition(setup.api(), "hello", is_ready))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let before = setup.pod("hello").await.containers.remove(0).image;

    setup.context.settings.broker_image = "localhost:1/next".into();
    setup.report_container(false).await;
    for _ in 0..3 {
        setup.reconcile("hello").await;
    }
    let after = setup.pod("hello").await.containers.remove(0).image;
    assert_eq!(after, before);
    setup.end().await;
}

#[tokio::test]
async fn of_two_operators_only_one_manages_a_message_queue() {
    let mut setup = TestNamespace::new("two").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 0).await;
    setup.reconcile("hello").await;
    let image = async |setup: &TestNamespace| setup.pod("hello").await.containers.remove(0).image;
    let before = image(&setup).await;

    let first = std::mem::replace(
        &mut setup.context.settings.operator_name,
        "other/other".into(),
    );
    let spec = json!({"replicas": 0, "image": "localhost:1/second"});
    setup.apply("hello", spec).await.unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Refused);
    assert_eq!(image(&setup).await, before, "it only asks");

    setup.context.settings.operator_name = first;
    setup.reconcile("hello").await;
    assert_eq!(image(&setup).await.as_deref(), Some("localhost:1/second"));
    let set = setup.api::<StatefulSet>().get("hello").await.unwrap();
    let request = set.annotations().get("warrenmq.dev/operator-request");
    assert_eq!(request, None, "the first operator has answered");
    setup.end().await;
}

/// Fields that the API server adds to an applied object.
fn added(applied: &Value, stored: &Value, path: &str, found: &mut Vec<String>) {
    match (applied, stored) {
        (Value::Object(applied), Value::Object(stored)) => {
            for (name, value) in stored {
                let path = format!("{path}.{name}");
                match applied.get(name) {
                    Some(applied) => added(applied, value, &path, found),
                    None => found.push(path),
                }
            }
        }
        (Value::Array(applied), Value::Array(stored)) => {
            for (applied, stored) in applied.iter().zip(stored) {
                added(applied, stored, &format!("{path}[]"), found);
            }
        }
        _ => assert_eq!(applied, stored, "{path}"),
    }
}

#[tokio::test]
async fn the_api_server_adds_no_defaults_to_lists() {
    let setup = TestNamespace::new("defaults").await;
    let user = json!({
        "name": "app", "passwordSecretRef": {"name": "p"}, "permissions": [{"read": ".*"}],
        "topicPermissions": [{"exchange": "e"}],
    });
    let spec = json!({
        "replicas": 0,
        "auth": {
            "users": [user],
            "serviceAccounts": [{"name": "billing"}],
            "oauth": [{"issuer": "https://login.example.com", "audience": "a", "caConfigMapRef": {"name": "ca"}}],
        },
        "consumers": [{"name": "c", "queue": "q", "maxReplicas": 1, "depthPerReplica": 1, "target": {"kind": "Deployment", "name": "d"}}],
        "topology": {
            "exchanges": [{"name": "e"}], "queues": [{"name": "q"}], "bindings": [{"source": "e", "destination": "q"}],
            "policies": [{"name": "p", "pattern": ".*", "definition": {"max-length": 1}}],
        },
    });
    setup.apply("hello", spec.clone()).await.unwrap();
    let queues: Api<kube::api::DynamicObject> = Api::namespaced_with(
        setup.admin.clone(),
        &setup.namespace,
        &kube::api::ApiResource::erase::<MessageQueue>(&()),
    );
    let stored = queues.get("hello").await.unwrap();
    let mut found = Vec::new();
    added(&spec, &stored.data["spec"], "", &mut found);
    found.retain(|path| path.contains("[]"));
    assert_eq!(found, Vec::<String>::new());
    setup.end().await;
}

#[tokio::test]
async fn the_api_server_stores_the_definition_as_it_is() {
    use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
    use kube::CustomResourceExt;

    let setup = TestNamespace::new("definition").await;
    let applied = serde_json::to_value(MessageQueue::crd()).unwrap();
    let api: Api<CustomResourceDefinition> = Api::all(setup.admin.clone());
    let stored = api.get("messagequeues.warrenmq.dev").await.unwrap();
    let stored = serde_json::to_value(stored).unwrap();
    let versions = |crd: &Value| crd["spec"]["versions"].clone();
    assert_eq!(versions(&applied), versions(&stored));
    setup.end().await;
}

#[tokio::test]
async fn a_load_balancer_is_a_problem_until_it_has_an_address() {
    let setup = TestNamespace::new("load-balancer").await;
    setup
        .apply(
            "hello",
            json!({"replicas": 0, "service": {"type": "LoadBalancer"}}),
        )
        .await
        .unwrap();
    setup.await_problem("hello", "LoadBalancerPending").await;
    let address = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    setup
        .api::<Service>()
        .patch_status("hello", &PatchParams::default(), &Patch::Merge(address))
        .await
        .unwrap();
    setup.await_problem("hello", "AsExpected").await;
    setup.end().await;
}
