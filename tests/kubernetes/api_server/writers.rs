//! Other clients that write the operator's objects: webhooks and a second operator.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use http::{Method, Request};
use k8s_openapi::api::core::v1::{Secret, Service};
use kube::api::{Patch, PatchParams};
use kube::client::Body;
use kube::{Client, ResourceExt};
use serde_json::{Value, json};
use tower::service_fn;
use warren_crds::{MessageQueue, MessageQueueStatus};
use warren_operator::message_queue::apply::write_status;
use warren_operator::message_queue::context::Context;
use warren_operator::message_queue::reconcile::reconcile;

use crate::test_namespace::{TestNamespace, context, metered};

const COMPONENT: &str = "app.kubernetes.io/component";

/// A client of an API server whose webhook changes a label of each applied Service.
fn through_webhook(inner: &Client) -> Client {
    let inner = inner.clone();
    let service = service_fn(move |request: Request<Body>| {
        let inner = inner.clone();
        async move {
            let (head, body) = request.into_parts();
            let mut body = body
                .collect_bytes()
                .await
                .map_err(std::io::Error::other)?
                .to_vec();
            if head.method == Method::PATCH && head.uri.path().contains("/services/") {
                let mut manifest: Value = serde_json::from_slice(&body)?;
                if let Some(labels) = manifest["metadata"].get_mut("labels") {
                    labels[COMPONENT] = json!("changed");
                }
                body = manifest.to_string().into_bytes();
            }
            inner
                .send(Request::from_parts(head, Body::from(body)))
                .await
                .map_err(std::io::Error::other)
        }
    });
    Client::new(service, "default")
}

#[tokio::test]
async fn changes_of_webhooks_stay_and_those_of_other_clients_are_reverted() {
    let setup = TestNamespace::new("webhook").await;
    let writes = Arc::<AtomicUsize>::default();
    let client = metered(&through_webhook(&setup.admin), writes.clone(), None);
    let context = context(client);
    let writes_of_reconcile = async || {
        let before = writes.load(Ordering::SeqCst);
        reconcile(&context, &setup.queue("hello")).await.unwrap();
        writes.load(Ordering::SeqCst) - before
    };
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    writes_of_reconcile().await;
    setup.await_stateful_set("hello", 0).await;
    writes_of_reconcile().await;
    assert_eq!(writes_of_reconcile().await, 0);

    let services = setup.api::<Service>();
    let other = Patch::Merge(json!({"spec": {"selector": {"warrenmq.dev/messagequeue": "other"}}}));
    services
        .patch("hello", &PatchParams::default(), &other)
        .await
        .unwrap();
    assert_ne!(writes_of_reconcile().await, 0);
    assert_eq!(writes_of_reconcile().await, 0);
    let service = services.get("hello").await.unwrap();
    assert_eq!(service.labels()[COMPONENT], "changed");
    assert_eq!(
        service.spec.unwrap().selector.unwrap()["warrenmq.dev/messagequeue"],
        "hello"
    );
    setup.end().await;
}

/// An operator that reads all objects before another one writes them.
fn overtaken(setup: &TestNamespace) -> Context {
    let inner = setup.admin.clone();
    let queue = setup.queue("hello");
    let faster = Arc::new(context(inner.clone()));
    let is_overtaken = Arc::<AtomicBool>::default();
    let service = service_fn(move |request: Request<Body>| {
        let inner = inner.clone();
        let queue = queue.clone();
        let faster = faster.clone();
        let is_overtaken = is_overtaken.clone();
        async move {
            if request.method() != Method::GET && !is_overtaken.swap(true, Ordering::SeqCst) {
                reconcile(&faster, &queue)
                    .await
                    .map_err(std::io::Error::other)?;
            }
            inner.send(request).await.map_err(std::io::Error::other)
        }
    });
    let client = Client::new(service, "default");
    context(client)
}

#[tokio::test]
async fn simultaneous_operators_create_credentials_once() {
    let setup = TestNamespace::new("two").await;
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    // The first write creates all objects. Then one Secret must be created again.
    for lost in [
        None,
        Some(("hello-tls", "tls.crt")),
        Some(("hello-default-user", "password")),
    ] {
        if let Some((secret, entry)) = lost {
            let emptied = Patch::Merge(json!({"data": {entry: ""}}));
            setup
                .api::<Secret>()
                .patch(secret, &PatchParams::default(), &emptied)
                .await
                .unwrap();
        }
        let failure = reconcile(&overtaken(&setup), &setup.queue("hello"))
            .await
            .unwrap_err();
        assert!(
            failure
                .to_string()
                .starts_with("cannot apply Secret hello-"),
            "{failure}"
        );
        setup.await_stateful_set("hello", 0).await;
        setup.reconcile("hello").await;
        assert_eq!(
            setup.writes_of_reconcile("hello").await,
            0,
            "everything fits together"
        );
    }
    setup.end().await;
}

#[tokio::test]
async fn an_outdated_status_does_not_replace_a_newer_one() {
    let setup = TestNamespace::new("status").await;
    let queues = setup.api::<MessageQueue>();
    setup.apply("hello", json!({"replicas": 0})).await.unwrap();
    let read = queues.get("hello").await.unwrap();
    setup.reconcile("hello").await;
    setup.await_stateful_set("hello", 0).await;
    setup.reconcile("hello").await;

    let context = context(setup.admin.clone());
    let outdated = MessageQueueStatus {
        ready_replicas: 7,
        ..MessageQueueStatus::default()
    };
    let refused = write_status(&context.client, &context.metrics, &read, &outdated, &[]).await;
    assert!(refused.unwrap_err().is_conflict());

    // The status is the only difference, so the faster operator writes it before the slower one.
    let changed = Patch::Merge(json!({"status": {"readyReplicas": 7}}));
    queues
        .patch_status("hello", &PatchParams::default(), &changed)
        .await
        .unwrap();
    reconcile(&overtaken(&setup), &setup.queue("hello"))
        .await
        .unwrap();
    let status = queues.get("hello").await.unwrap().status.unwrap();
    assert_eq!(status.ready_replicas, 0);
    setup.end().await;
}
