//! Changes of the operator's objects by other clients, and APIs that are installed while it runs.

use std::time::{Duration, Instant};

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::api::{DeleteParams, DynamicObject, Patch, PatchParams};
use kube::core::{ApiResource, GroupVersionKind};
use kube::runtime::wait::await_condition;
use kube::{Api, Client, CustomResourceExt, ResourceExt};
use serde_json::json;
use tokio::time::sleep;
use warren_operator::message_queue::resources::prometheus_rule::PrometheusRule;
use warren_operator::message_queue::resources::service_monitor::ServiceMonitor;

use crate::kubernetes::{
    administrator, apply, define, make_namespace, operator_client, remove_namespace, within,
};
use crate::operator::Operator;
use crate::proxy::Proxy;

fn api(
    client: &Client,
    namespace: &str,
    (group, version, kind): (&str, &str, &str),
) -> Api<DynamicObject> {
    let resource = ApiResource::from_gvk(&GroupVersionKind::gvk(group, version, kind));
    Api::namespaced_with(client.clone(), namespace, &resource)
}

/// Waits until the object `name` exists, and returns its uid.
async fn uid(api: &Api<DynamicObject>, name: &str) -> String {
    let exists = |object: Option<&DynamicObject>| object.is_some();
    within(await_condition(api.clone(), name, exists))
        .await
        .unwrap()
        .unwrap()
        .uid()
        .unwrap()
}

async fn is_gone(api: &Api<DynamicObject>, name: &str) {
    within(await_condition(
        api.clone(),
        name,
        |object: Option<&DynamicObject>| object.is_none(),
    ))
    .await
    .unwrap();
}

/// Waits until the operator has read the metadata of all Secrets of `queue` once. It reads them in turn, again and again.
async fn await_look_at_secrets(proxy: &Proxy, queue: &str) {
    let mut expected = ["default-user", "ca", "tls", "default-user"]
        .map(|secret| format!("/secrets/{queue}-{secret}"))
        .into_iter()
        .peekable();
    proxy.take_calls();
    within(async {
        while expected.peek().is_some() {
            for call in proxy.take_calls() {
                let is_next = |path: &String| call.is_for_metadata && call.path.ends_with(path);
                expected.next_if(is_next);
            }
            sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_is_deleted_or_changed_is_restored() {
    let admin = administrator().await;
    let namespace = make_namespace(&admin, "drift").await;
    let proxy = Proxy::start(operator_client(&admin).await).await;
    let _operator = Operator::start(&proxy, &namespace, &["--watch-namespaces", &namespace]);
    apply(
        &admin,
        &namespace,
        "hello",
        json!({"replicas": 0, "networkPolicy": {}}),
    )
    .await
    .unwrap();
    let kinds = [
        (("", "v1", "Secret"), "hello-default-user"),
        (("", "v1", "Secret"), "hello-ca"),
        (("", "v1", "Secret"), "hello-tls"),
        (("", "v1", "ConfigMap"), "hello-ca"),
        (("", "v1", "ConfigMap"), "hello-config"),
        (("", "v1", "Service"), "hello"),
        (("", "v1", "Service"), "hello-nodes"),
        (("policy", "v1", "PodDisruptionBudget"), "hello"),
        (("networking.k8s.io", "v1", "NetworkPolicy"), "hello"),
        (("apps", "v1", "StatefulSet"), "hello"),
    ];
    for (kind, name) in kinds {
        uid(&api(&admin, &namespace, kind), name).await;
    }
    await_look_at_secrets(&proxy, "hello").await;
    // Secrets are deleted alone, so that no other change causes a reconcile.
    let (secrets, others) = kinds.split_at(3);
    for group in [secrets, others] {
        delete_and_await(&admin, &namespace, group).await;
    }

    let services = api(&admin, &namespace, ("", "v1", "Service"));
    let other = json!({"spec": {"selector": {"warrenmq.dev/messagequeue": "other"}}});
    services
        .patch("hello", &PatchParams::default(), &Patch::Merge(other))
        .await
        .unwrap();
    let begun = Instant::now();
    let is_repaired = |object: Option<&DynamicObject>| {
        object.is_some_and(|object| {
            object.data["spec"]["selector"]["warrenmq.dev/messagequeue"] == "hello"
        })
    };
    within(await_condition(services, "hello", is_repaired))
        .await
        .unwrap();
    eprintln!("the Service is as before after {:?}", begun.elapsed());
    remove_namespace(&admin, &namespace).await;
}

/// Deletes objects and measures the time until the operator has created them again.
async fn delete_and_await(
    admin: &Client,
    namespace: &str,
    objects: &[((&str, &str, &'static str), &'static str)],
) {
    let checks = objects.iter().map(|&(kind, name)| {
        let api = api(admin, namespace, kind);
        async move {
            let before = uid(&api, name).await;
            let begun = Instant::now();
            api.delete(name, &DeleteParams::background()).await.unwrap();
            let is_new = |object: Option<&DynamicObject>| {
                object.is_some_and(|object| object.uid().unwrap() != before)
            };
            within(await_condition(api.clone(), name, is_new))
                .await
                .unwrap();
            (kind.2, name, begun.elapsed())
        }
    });
    for (kind, name, elapsed) in futures::future::join_all(checks).await {
        eprintln!("{kind} {name} is back after {elapsed:?}");
    }
}

/// A definition of a kind of the Prometheus operator, with a schema that accepts all fields.
fn definition<K: CustomResourceExt>() -> CustomResourceDefinition {
    let mut definition = K::crd();
    let open = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    definition.spec.versions[0].schema = serde_json::from_value(open).unwrap();
    definition
}

#[tokio::test(flavor = "multi_thread")]
async fn monitoring_begins_when_its_kinds_appear_and_ends_when_it_is_switched_off() {
    let _kinds = crate::lock_kinds();
    let admin = administrator().await;
    let namespace = make_namespace(&admin, "monitoring").await;
    let proxy = Proxy::start(operator_client(&admin).await).await;
    let _operator = Operator::start(&proxy, &namespace, &["--watch-namespaces", &namespace]);
    apply(&admin, &namespace, "hello", json!({"replicas": 0}))
        .await
        .unwrap();
    uid(
        &api(&admin, &namespace, ("apps", "v1", "StatefulSet")),
        "hello",
    )
    .await;

    let definitions: Api<CustomResourceDefinition> = Api::all(admin.clone());
    let begun = Instant::now();
    let kinds = [
        definition::<ServiceMonitor>(),
        definition::<PrometheusRule>(),
    ];
    for kind in &kinds {
        define(&admin, "warren-tests", kind).await;
    }
    let monitors = api(
        &admin,
        &namespace,
        ("monitoring.coreos.com", "v1", "ServiceMonitor"),
    );
    let rules = api(
        &admin,
        &namespace,
        ("monitoring.coreos.com", "v1", "PrometheusRule"),
    );
    let monitor = uid(&monitors, "hello").await;
    uid(&rules, "hello").await;
    eprintln!(
        "ServiceMonitor and PrometheusRule were there {:?} after their kinds",
        begun.elapsed()
    );

    let begun = Instant::now();
    monitors
        .delete("hello", &DeleteParams::default())
        .await
        .unwrap();
    let is_new = |object: Option<&DynamicObject>| {
        object.is_some_and(|object| object.uid().unwrap() != monitor)
    };
    within(await_condition(monitors.clone(), "hello", is_new))
        .await
        .unwrap();
    eprintln!("the ServiceMonitor is back after {:?}", begun.elapsed());

    apply(
        &admin,
        &namespace,
        "hello",
        json!({"replicas": 0, "monitoring": {"alerts": false}}),
    )
    .await
    .unwrap();
    is_gone(&rules, "hello").await;
    monitors.get("hello").await.unwrap();
    apply(
        &admin,
        &namespace,
        "hello",
        json!({"replicas": 0, "monitoring": {"enabled": false}}),
    )
    .await
    .unwrap();
    is_gone(&monitors, "hello").await;
    for kind in &kinds {
        definitions
            .delete(&kind.name_any(), &DeleteParams::default())
            .await
            .unwrap();
    }
    remove_namespace(&admin, &namespace).await;
}
