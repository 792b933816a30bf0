//! The operator with a real API server and its controllers. KUBECONFIG names the cluster.
//!
//! Each test has its own namespace. The broker image cannot be pulled, because these tests need no
//! running broker.

mod certificates;
mod consumers;
mod day_two;
mod kubernetes;
mod long;
mod ownership;
mod problems;
mod refused;
mod replicas;
mod test_namespace;
mod tls;
mod writers;

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Secret, Service};
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use kube::api::{
    ApiResource, DeleteParams, ListParams, Patch, PatchParams, PostParams, PropagationPolicy,
};
use kube::runtime::wait::await_condition;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use warren_crds::MessageQueue;
use warren_operator::message_queue::reconcile::{Outcome, reconcile};
use warren_operator::message_queue::resources::owned::is_controlled_by;
use warren_operator::message_queue::resources::service_monitor::ServiceMonitor;
use warren_operator::message_queue::status::{DEGRADED, READY, TLS_READY, USERS_READY, find};
use warren_operator::message_queue::watch::Watches;
use warren_operator::message_queue::watch::optional_apis::InstalledApis;

use kubernetes::within;
use test_namespace::{Controller, TestNamespace, killed_after};

#[tokio::test]
async fn a_message_queue_gets_its_objects() {
    let setup = TestNamespace::new("objects").await;
    setup.apply("hello", json!({})).await.unwrap();
    assert_eq!(setup.reconcile("hello").await, Outcome::Progressing);
    setup.api::<StatefulSet>().get("hello").await.unwrap();
    setup.api::<Service>().get("hello").await.unwrap();
    setup.api::<Service>().get("hello-nodes").await.unwrap();
    setup
        .api::<PodDisruptionBudget>()
        .get("hello")
        .await
        .unwrap();
    let config = setup
        .api::<ConfigMap>()
        .get("hello-config")
        .await
        .unwrap()
        .data
        .unwrap();
    assert!(config["hello-0.toml"].contains("data_dir"));
    let status = setup.status("hello").await;
    assert_eq!(
        status.address,
        Some(format!("hello.{}.svc:5671", setup.namespace))
    );
    assert_eq!(status.binding.unwrap().name, "hello-default-user");
    assert_eq!(status.observed_generation, Some(1));
    setup.end().await;
}

#[tokio::test]
async fn a_second_reconcile_writes_nothing() {
    let setup = TestNamespace::new("idempotent").await;
    let all_fields = include_str!("../../../deploy/samples/messagequeue-all-fields.yaml");
    let mut spec = serde_saphyr::from_str::<Value>(all_fields).unwrap()["spec"].take();
    spec["replicas"] = json!(0);
    setup.apply("stopped", spec).await.unwrap();
    setup.reconcile("stopped").await;
    setup.await_stateful_set("stopped", 0).await;
    // It names a target that is not there, which its own task finds out.
    let queue = setup.api::<MessageQueue>().get("stopped").await.unwrap();
    setup.until_reason(&queue, "TargetMissing").await;
    setup.reconcile("stopped").await;
    assert_eq!(setup.writes_of_reconcile("stopped").await, 0);
    assert_eq!(
        find(&setup.status("stopped").await, READY).unwrap().reason,
        "Stopped"
    );
    setup.end().await;
}

#[tokio::test]
async fn a_lost_default_user_is_created_again() {
    let setup = TestNamespace::new("user").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    let user = async || {
        setup
            .api::<Secret>()
            .get("hello-default-user")
            .await
            .unwrap()
            .data
            .unwrap()
    };
    setup.reconcile("hello").await;
    let first = user().await;
    setup
        .apply(
            "hello",
            json!({"replicas": 0, "image": "localhost:1/other"}),
        )
        .await
        .unwrap();
    setup.reconcile("hello").await;
    assert_eq!(user().await, first);
    setup
        .api::<Secret>()
        .delete("hello-default-user", &DeleteParams::default())
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let second = user().await;
    assert_ne!(second["password"], first["password"]);
    assert_ne!(second["username"], first["username"]);
    setup.end().await;
}

/// Removes the API server's own words between the field and our message. Kubernetes 1.36 shows the value there, and 1.34 its type.
fn without_value(refusal: &str) -> String {
    let mut pieces = refusal.split("Invalid value: ");
    let mut text = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        text += piece.split_once(": ").map_or(piece, |(_, message)| message);
    }
    text
}

#[tokio::test]
async fn the_api_server_refuses_an_invalid_specification_with_a_reason() {
    let setup = TestNamespace::new("refused").await;
    let replicas = "spec.replicas: replicas must be 0, 1, 3 or 5: a majority of the pods must run";
    let size = "spec.storage.size: storage.size must be a number of bytes and at least 64Mi";
    let cpu = "spec.resources.limits.cpu: cpu must be a positive number of CPUs";
    for (name, spec, sentence) in [
        ("hello", json!({"replicas": 2}), replicas),
        (
            "hello",
            json!({"replicas": -1}),
            "replicas must be 0, 1, 3 or 5",
        ),
        ("hello", json!({"storage": {"size": "-1Gi"}}), size),
        (
            "hello",
            json!({"storage": {"size": "63Mi"}}),
            "storage.size must be a number of bytes and at least 64Mi",
        ),
        (
            "hello",
            json!({"storage": {"size": 1024}}),
            "storage.size must be a number of bytes and at least 64Mi",
        ),
        (
            "hello",
            json!({"storage": {"size": "big"}}),
            "storage.size must be a number of bytes and at least 64Mi",
        ),
        (
            "hello",
            json!({"resources": {"limits": {"cpu": "much"}}}),
            cpu,
        ),
        (
            "hello",
            json!({"resources": {"requests": {"cpu": "1500m"}, "limits": {"cpu": 1}}}),
            "resources.requests.cpu must not be above resources.limits.cpu",
        ),
        (
            "hello",
            json!({"resources": {"requests": {"memory": "1Gi"}, "limits": {"memory": "1G"}}}),
            "resources.requests.memory must not be above resources.limits.memory",
        ),
        (
            "hello",
            json!({"tolerations": [{"operator": "Exist"}]}),
            "tolerations: operator must be Exists or Equal",
        ),
        (
            "hello",
            json!({"storage": {"deletionPolicy": "Keep"}}),
            "supported values: \"Retain\", \"Delete\"",
        ),
        (
            "hello",
            json!({"monitoring": {"interval": "often"}}),
            "monitoring.interval must be a number of seconds or minutes",
        ),
        ("hello", json!({"networkPolicy": {"client": []}}), "client"),
        ("hello", json!({"tlss": {}}), "tlss"),
        (
            "hello",
            json!({"tls": {"mode": "Off"}}),
            "supported values: \"Managed\", \"CertManager\", \"Secret\", \"Disabled\"",
        ),
        (
            "hello",
            json!({"tls": {"mode": "Secret"}}),
            "tls.secretName is required with mode Secret",
        ),
        (
            "hello",
            json!({"tls": {"secretName": "s"}}),
            "tls.secretName is required with mode Secret",
        ),
        (
            "hello",
            json!({"tls": {"mode": "Secret", "secretName": "../x"}}),
            "tls.secretName must be the name of a Secret",
        ),
        (
            "hello",
            json!({"tls": {"dnsNames": ["Orders"]}}),
            "tls.dnsNames must be lower-case DNS names",
        ),
        (
            "hello",
            json!({"tls": {"ipAddresses": ["10.0.0"]}}),
            "tls.ipAddresses must be IP addresses",
        ),
        (
            "hello",
            json!({"tls": {"certificateDuration": "90d"}}),
            "tls.certificateDuration must be a time of at least 10m",
        ),
        (
            "hello",
            json!({"tls": {"certificateDuration": "9m"}}),
            "tls.certificateDuration must be a time of at least 10m",
        ),
        (
            "hello",
            json!({"tls": {"caDuration": "59m"}}),
            "tls.caDuration must be a time of at least 1h",
        ),
        (
            "hello",
            json!({"tls": {"caOverlap": "4m59s"}}),
            "tls.caOverlap must be a time of at least 5m",
        ),
        (
            "hello",
            json!({"tls": {"caOverlap": "6571h"}}),
            "tls.caDuration must be at least four times tls.caOverlap",
        ),
        (
            "hello",
            json!({"tls": {"caDuration": "2159h", "caOverlap": "1h"}}),
            "tls.caDuration must not be less than tls.certificateDuration",
        ),
        (
            &"a".repeat(53),
            json!({}),
            "metadata.name must have at most 52 characters",
        ),
        (
            "9lives",
            json!({}),
            "metadata.name must start with a letter",
        ),
        ("a.b", json!({}), "metadata.name must start with a letter"),
    ] {
        let refusal = setup
            .apply(name, spec.clone())
            .await
            .map(|_| ())
            .unwrap_err()
            .to_string();
        assert!(
            without_value(&refusal).contains(sentence),
            "{spec}: {refusal}"
        );
    }
    let allowed = json!({
        "replicas": 0,
        "storage": {"size": 67_108_864},
        "resources": {"requests": {"cpu": 1, "memory": "1G"}, "limits": {"cpu": "1000m", "memory": "1Gi"}},
        "tls": {"dnsNames": ["*.mq.example.com", "mq"], "ipAddresses": ["::1"], "caOverlap": "1h30m"},
        "tolerations": [{"operator": "Exists"}, {"key": "a", "operator": "Equal", "value": "b"}, {"key": "c"}],
    });
    setup.apply(&"a".repeat(52), allowed).await.unwrap();
    setup.end().await;
}

#[tokio::test]
async fn a_retained_volume_of_another_size_is_reported() {
    let setup = TestNamespace::new("volume").await;
    setup
        .apply("hello", json!({"storage": {"size": "65Mi"}}))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 1).await;
    setup
        .api::<MessageQueue>()
        .delete("hello", &DeleteParams::background())
        .await
        .unwrap();
    setup.await_absence::<StatefulSet>("hello").await;
    setup.await_absence::<Secret>("hello-default-user").await;

    setup
        .apply("hello", json!({"replicas": 0, "storage": {"size": "64Mi"}}))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 0).await;
    setup.reconcile("hello").await;
    let degraded = find(&setup.status("hello").await, DEGRADED)
        .unwrap()
        .clone();
    assert_eq!(
        (degraded.status.as_str(), degraded.reason.as_str()),
        ("True", "VolumeMismatch")
    );
    let sentence =
        "PersistentVolumeClaim data-hello-0 requests 65Mi, but spec.storage.size is 64Mi; ";
    assert!(
        degraded.message.starts_with(sentence),
        "{}",
        degraded.message
    );
    assert_eq!(setup.writes_of_reconcile("hello").await, 0);
    setup.end().await;
}

#[tokio::test]
async fn a_queue_is_stopped_by_its_scale() {
    let setup = TestNamespace::new("scale").await;
    setup
        .apply("hello", json!({"storage": {"size": "64Mi"}}))
        .await
        .unwrap();
    let scale = Patch::Merge(json!({"spec": {"replicas": 0}}));
    setup
        .api::<MessageQueue>()
        .patch_scale("hello", &PatchParams::default(), &scale)
        .await
        .unwrap();
    assert_eq!(
        setup
            .api::<MessageQueue>()
            .get("hello")
            .await
            .unwrap()
            .spec
            .replicas,
        0
    );
    let scale = Patch::Merge(json!({"spec": {"replicas": 2}}));
    let refusal = setup
        .api::<MessageQueue>()
        .patch_scale("hello", &PatchParams::default(), &scale)
        .await;
    assert!(
        refusal
            .map(|_| ())
            .unwrap_err()
            .to_string()
            .contains("replicas must be 0, 1, 3 or 5")
    );
    setup.end().await;
}

#[tokio::test]
async fn the_storage_class_of_a_volume_is_immutable_and_its_deletion_policy_is_not() {
    let setup = TestNamespace::new("immutable").await;
    setup
        .apply("hello", json!({"replicas": 0, "storage": {"size": "1Gi"}}))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let status = Patch::Merge(json!({"status": {"volumeSize": "1Gi"}}));
    setup
        .api::<MessageQueue>()
        .patch_status("hello", &PatchParams::default(), &status)
        .await
        .unwrap();
    let storage = json!({"size": "1Gi", "storageClassName": "fast"});
    let refusal = setup
        .apply("hello", json!({"replicas": 0, "storage": storage}))
        .await
        .map(|_| ())
        .unwrap_err();
    assert!(
        refusal
            .to_string()
            .contains("storage.storageClassName cannot be changed"),
        "{refusal}"
    );
    let storage = json!({"size": "1Gi", "deletionPolicy": "Delete"});
    setup
        .apply("hello", json!({"replicas": 0, "storage": storage}))
        .await
        .unwrap();
    setup.reconcile("hello").await;
    let set = setup
        .api::<StatefulSet>()
        .get("hello")
        .await
        .unwrap()
        .spec
        .unwrap();
    assert_eq!(
        set.persistent_volume_claim_retention_policy
            .unwrap()
            .when_deleted
            .as_deref(),
        Some("Delete")
    );
    setup.end().await;
}

#[tokio::test]
async fn an_operator_killed_at_any_write_converges() {
    let setup = TestNamespace::new("killed").await;
    let mut writes = 0;
    loop {
        let name = format!("queue-{writes}");
        setup.apply(&name, json!({"replicas": 0})).await.unwrap();
        let killed = killed_after(writes, &setup.admin);
        let completed = reconcile(&killed, &setup.queue(&name)).await.is_ok();
        check_convergence(&setup, &name).await;
        if completed {
            break;
        }
        writes += 1;
    }
    // Nine objects, the status, and two more writes for each of the three Secrets. They are created
    // before they are applied, so that two operators do not overwrite each other's. A lost Event
    // does not fail a reconcile.
    assert_eq!(writes, 16);
    setup.end().await;
}

/// After an interruption, the next reconciles converge, and keep the default user and the CA.
async fn check_convergence(setup: &TestNamespace, name: &str) {
    let secrets = setup.api::<Secret>();
    let made = [format!("{name}-default-user"), format!("{name}-ca")];
    let mut before = Vec::new();
    for secret in &made {
        before.push(secrets.get_opt(secret).await.unwrap());
    }
    setup.reconcile(name).await;
    setup.check_no_more_writes(name).await;
    for (secret, before) in made.iter().zip(before) {
        let after = secrets.get(secret).await.unwrap();
        // The Secret of the binding also contains the CA, so only the user is compared.
        let kept = |secret: &Secret| {
            let data = secret.data.clone().unwrap_or_default();
            ["username", "password", "tls.crt", "tls.key"].map(|key| data.get(key).cloned())
        };
        assert!(
            before.is_none_or(|before| kept(&before) == kept(&after)),
            "{name}: {secret} has changed"
        );
    }
}

#[tokio::test]
async fn rejected_monitoring_objects_are_reported_and_do_not_block_the_broker() {
    let mut setup = TestNamespace::new("unmonitored").await;
    // The API was removed from the cluster a moment ago.
    let mut apis = InstalledApis::default();
    apis.insert(&ApiResource::erase::<ServiceMonitor>(&()));
    setup.context.watches = Watches::empty(tokio::sync::watch::channel(apis).1);
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    let failure = reconcile(&setup.context, &setup.queue("hello"))
        .await
        .unwrap_err();
    assert_eq!(failure.step(), "monitoring");
    setup.await_stateful_set("hello", 0).await;
    reconcile(&setup.context, &setup.queue("hello"))
        .await
        .unwrap_err();
    let status = setup.status("hello").await;
    assert_eq!(find(&status, READY).unwrap().reason, "Stopped");
    assert_eq!(find(&status, DEGRADED).unwrap().reason, "MonitoringFailed");
    setup.end().await;
}

#[tokio::test]
async fn rejected_service_is_reported_and_does_not_block_the_broker() {
    let setup = TestNamespace::new("serviceless").await;
    let spec = json!({"replicas": 0, "service": {"labels": {"tenant": "a b"}}});
    setup.apply("hello", spec).await.unwrap();
    reconcile(&setup.context, &setup.queue("hello"))
        .await
        .unwrap_err();
    setup.await_stateful_set("hello", 0).await;
    let status = setup.status("hello").await;
    assert_eq!(find(&status, READY).unwrap().reason, "ApplyFailed");
    setup.end().await;
}

#[tokio::test]
async fn events_tell_what_happened_once() {
    let setup = TestNamespace::new("events").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    for _ in 0..3 {
        setup.reconcile("hello").await;
    }
    let events = setup
        .api::<Event>()
        .list(&ListParams::default())
        .await
        .unwrap();
    let created: Vec<_> = events
        .iter()
        .filter(|event| {
            event
                .regarding
                .as_ref()
                .is_some_and(|about| about.kind.as_deref() == Some("MessageQueue"))
        })
        .filter(|event| event.reason.as_deref() == Some("Created"))
        .collect();
    assert_eq!(created.len(), 1);
    assert!(created[0].series.is_none());
    assert!(
        created[0]
            .note
            .as_deref()
            .unwrap()
            .contains("StatefulSet hello")
    );
    setup.end().await;
}

#[tokio::test]
async fn the_controller_repairs_prunes_and_ends_when_asked() {
    let setup = TestNamespace::new("controller").await;
    let controller = Controller::start(&setup).await;

    let queue = setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    let stopped = |queue: Option<&MessageQueue>| {
        let status = queue.and_then(|queue| queue.status.as_ref());
        status
            .and_then(|status| find(status, READY))
            .is_some_and(|ready| ready.reason == "Stopped")
    };
    within(await_condition(
        setup.api::<MessageQueue>(),
        "hello",
        stopped,
    ))
    .await
    .unwrap();

    let configs = setup.api::<ConfigMap>();
    let old_uid = configs.get("hello-config").await.unwrap().uid();
    configs
        .delete("hello-config", &DeleteParams::default())
        .await
        .unwrap();
    let replaced =
        move |config: Option<&ConfigMap>| config.is_some_and(|config| config.uid() != old_uid);
    within(await_condition(configs.clone(), "hello-config", replaced))
        .await
        .unwrap();

    let mut leftover = configs.get("hello-config").await.unwrap();
    leftover.metadata = kube::core::ObjectMeta {
        name: Some("hello-of-an-older-release".into()),
        labels: leftover.metadata.labels,
        owner_references: Some(vec![queue.controller_owner_ref(&()).unwrap()]),
        ..Default::default()
    };
    configs
        .create(&PostParams::default(), &leftover)
        .await
        .unwrap();
    setup
        .await_absence::<ConfigMap>("hello-of-an-older-release")
        .await;

    // Its deletion changes no owned object, so no reconcile reports it.
    let count_is = async |count: &str| {
        let line = format!("warren_operator_message_queues{{result=\"settled\"}} {count}");
        while !String::from_utf8(controller.metrics.encode(true).unwrap())
            .unwrap()
            .contains(&line)
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    within(count_is("1")).await;
    let orphan = DeleteParams {
        propagation_policy: Some(PropagationPolicy::Orphan),
        ..DeleteParams::default()
    };
    setup
        .api::<MessageQueue>()
        .delete("hello", &orphan)
        .await
        .unwrap();
    within(count_is("0")).await;

    controller.end().await;
    setup.end().await;
}
